//! Attributes the timeouts of publishes to the intake log to a broker quota, so that they are
//! reported as throttling. No I/O; each core has its own state.
//!
//! A broker enforces a quota by not reading requests for a time, which it states in the preceding
//! response. A record that times out meanwhile has no error code that tells it from an outage.

use ankusa_intake::attempts::DEADLINE;
use ankusa_intake::log::{Answer, Class, Failure};

/// Requests that queued behind a quota delay may still time out this long after it.
const AFTERMATH_US: u64 = 3_000_000;

const THROTTLED: Failure = Failure {
    class: Class::Throttled {
        retry_after_ms: None,
    },
    reason: "a timeout caused by a broker quota",
};

#[derive(Default)]
pub(super) struct QuotaDelay {
    /// While set, timeouts are attributed to the quota.
    until_us: Option<u64>,
}

impl QuotaDelay {
    /// Notes the longest delay that the brokers have stated since the last tick, or 0.
    pub(super) fn tick(&mut self, delay_ms: u32, now_us: u64) {
        let running = self.until_us.filter(|until_us| *until_us > now_us);
        let new = (delay_ms > 0).then(|| now_us + u64::from(delay_ms) * 1000 + AFTERMATH_US);
        self.until_us = running.max(new);
    }

    /// Changes the timeouts among `answers` to throttling, if there is a delay.
    pub(super) fn reclassify(&self, answers: &mut [Answer]) {
        if self.until_us.is_none() {
            return;
        }
        for answer in answers {
            if let Answer::Failed { failure, .. } = answer
                && is_timeout(*failure)
            {
                *failure = THROTTLED;
            }
        }
    }
}

fn is_timeout(failure: Failure) -> bool {
    failure == DEADLINE
        || matches!(
            failure.reason,
            "_TIMED_OUT" | "_TIMED_OUT_QUEUE" | "_MSG_TIMED_OUT"
        )
}

#[cfg(test)]
mod tests {
    use super::{Answer, DEADLINE, QuotaDelay, THROTTLED};
    use crate::kafka::codes::failure_of;

    #[test]
    fn only_a_timeout_during_or_soon_after_a_delay_is_throttling() {
        let disconnected = failure_of(-195);
        for (failure, now_us, expected) in [
            (DEADLINE, 3_999_999, THROTTLED),
            (failure_of(-192), 0, THROTTLED),
            (DEADLINE, 4_000_000, DEADLINE),
            (disconnected, 0, disconnected),
        ] {
            let mut delay = QuotaDelay::default();
            delay.tick(1_000, 0);
            delay.tick(0, now_us);
            let answer = |failure| Answer::Failed { token: 1, failure };
            let mut answers = [answer(failure)];
            delay.reclassify(&mut answers);
            assert_eq!(answers, [answer(expected)], "{now_us}");
        }
    }
}
