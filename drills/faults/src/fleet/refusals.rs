//! A valid request that is not acknowledged fails the drill, unless the drill has caused a reason for that.

use std::cell::Cell;
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::provider::Attempt;

/// How long a node may refuse hooks after its intake log has returned.
pub(super) const LOG_RECOVERY: Duration = Duration::from_secs(5);

/// Checks and counts the requests of all sequences. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct Refusals {
    requests: Rc<Cell<usize>>,
    excused: Rc<Cell<usize>>,
}

impl Refusals {
    /// Returns whether the request was acknowledged.
    pub(super) fn check(&self, status: u16, body: &str, has_cause: bool) -> Result<bool> {
        self.requests.update(|count| count + 1);
        let is_ack = (200..300).contains(&status);
        ensure!(
            is_ack || has_cause,
            "a request was refused without a cause: {status} {body}"
        );
        self.excused.update(|count| count + usize::from(!is_ack));
        Ok(is_ack)
    }

    /// Each period in `faults` includes its time to recover. Returns the number of excused attempts.
    pub(super) fn check_attempts(
        &self,
        attempts: &[Attempt],
        faults: &[Range<Instant>],
    ) -> Result<usize> {
        let has_cause = |attempt: &&Attempt| {
            faults
                .iter()
                .any(|fault| attempt.sent < fault.end && fault.start < attempt.ended)
        };
        let refused = attempts.iter().filter(|attempt| !attempt.is_ack());
        let (excused, unexcused): (Vec<_>, Vec<_>) = refused.partition(has_cause);
        self.requests.update(|count| count + attempts.len());
        self.excused.update(|count| count + excused.len());
        ensure!(
            unexcused.is_empty(),
            "{} of {} requests were refused without a cause, the first with {}",
            unexcused.len(),
            attempts.len(),
            unexcused[0].error().unwrap_or("no response"),
        );
        Ok(excused.len())
    }
}

impl fmt::Display for Refusals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let requests = self.requests.get();
        let excused = self.excused.get();
        let percent = 100.0 * excused as f64 / requests.max(1) as f64;
        write!(f, "requests={requests} excused={excused} ({percent:.1} %)")
    }
}
