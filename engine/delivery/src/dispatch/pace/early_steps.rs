//! Remembers the *early steps* by which a sink's window has grown without waiting for a timeout.
//!
//! The *window* is a limit on attempts in flight, which the sink's *pacer* sets when the consumer is
//! overloaded. Whether a larger window makes the consumer hang is known only after a whole timeout.
//! Waiting that long for each step would make the recovery from an outage very slow, so after the
//! consumer's first *hang*, a time in which all attempts time out, the window grows without waiting.
//!
//! If the load had caused that hang, the consumer hangs again during the growth. None of the steps
//! has then been tested, so the pacer's controller returns to the size before the first. There is no
//! I/O and no clock.
//!
//! The state belongs to the sink's pacer, which all cores share behind a lock.

#[derive(Clone, Copy, Debug)]
pub(super) struct EarlySteps {
    /// The size of the window before the first step.
    pub(super) from_size: u32,
    /// The number of the first attempt after that step. Attempts are numbered in the order of their
    /// start.
    pub(super) first_serial: u64,
    /// The time of the latest step.
    pub(super) last_ms: u64,
}

impl EarlySteps {
    /// Whether the steps may have caused a timeout after `took_ms`. They may if that attempt
    /// started within one such timeout of the latest step.
    pub(super) fn are_recent(&self, took_ms: u64, now_ms: u64) -> bool {
        let started_ms = now_ms.saturating_sub(took_ms);
        started_ms < self.last_ms + took_ms
    }
}
