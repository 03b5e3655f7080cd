//! The steps by which a window has grown without waiting for a timeout. Pure.
//!
//! After a hang, the window grows quickly, because the hang may have been an outage. If the load had caused it,
//! the consumer hangs again during that growth, and none of its steps has been tested.

#[derive(Clone, Copy, Debug)]
pub(super) struct EarlySteps {
    /// The size of the window before the first step.
    pub(super) from_size: u32,
    /// The first attempt after that step.
    pub(super) first_serial: u64,
    pub(super) last_ms: u64,
}

impl EarlySteps {
    /// Whether they may have caused the timeout of an attempt that started after the first of them.
    pub(super) fn are_recent(&self, took_ms: u64, now_ms: u64) -> bool {
        let started_ms = now_ms.saturating_sub(took_ms);
        started_ms < self.last_ms + took_ms
    }
}
