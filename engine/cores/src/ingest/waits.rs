//! Divides a hook's wait for its acknowledgement into stages, for the metrics.
//!
//! In `dual` mode the write and the publish overlap. The time counts for the disk until the hook is durable, and for
//! the intake log only after that, so that the stages add up to the whole wait. Pure.

/// The moments of a hook's commit, in microseconds on the core's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moments {
    /// The complete request was received.
    pub(super) received_us: u64,
    /// The hook was queued for its commit.
    pub(super) queued_us: u64,
    /// The hook became durable on this node. `None` if that has not happened.
    pub(super) durable_us: Option<u64>,
    /// The commit had a result, or the request reached its deadline.
    pub(super) decided_us: u64,
    /// The request's task saw that result.
    pub(super) resumed_us: u64,
}

/// How long a hook has waited at each stage, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waits {
    /// In the commit queue, and for the write and the sync.
    pub disk_us: u64,
    /// For the intake log, after the hook was durable.
    pub intake_log_us: u64,
    /// For verification, dedupe and the core.
    pub other_us: u64,
}

impl Moments {
    pub(super) fn waits(self) -> Waits {
        debug_assert!(self.queued_us <= self.decided_us && self.decided_us <= self.resumed_us);
        // A hook can become durable after its request has reached the deadline.
        let durable_us = self.durable_us.unwrap_or(u64::MAX).min(self.decided_us);
        Waits {
            disk_us: durable_us.saturating_sub(self.queued_us),
            intake_log_us: self.decided_us - durable_us,
            other_us: self.queued_us.saturating_sub(self.received_us)
                + self.resumed_us.saturating_sub(self.decided_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_add_up_wherever_the_hook_has_waited() {
        for (durable_us, disk_us, intake_log_us) in [
            (Some(130), 20, 370),
            (Some(500), 390, 0),
            (Some(502), 390, 0),
            (None, 390, 0),
        ] {
            let moments = Moments {
                received_us: 100,
                queued_us: 110,
                durable_us,
                decided_us: 500,
                resumed_us: 505,
            };
            let expected = Waits {
                disk_us,
                intake_log_us,
                other_us: 15,
            };
            assert_eq!(moments.waits(), expected);
        }
    }
}
