//! Decides when a sink's outage is over, and which rows need not wait for their next retry. Pure.
//!
//! A 502 or a 404 can come from a proxy whose handler is down, or from a handler that has acted on the hook.
//! A probe carries no hook, so if it fails too, the hook was not the cause. A row is retried early only if a
//! probe has failed, and a later one has succeeded.

use std::collections::{BTreeMap, BTreeSet};

use super::RowId;
use super::outcome::{Cause, Outcome};
use super::verdict::Persistence;

/// The limit of each set of rows. Further rows keep their delay.
const ROWS_MAX: usize = 4096;
/// A hook that crashes its handler causes an outage and a recovery with each attempt.
const EARLY_FAILURES_MAX: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// A connection without a request.
    Connection,
    /// An `OPTIONS` request.
    Request,
}

impl Probe {
    /// The probe that follows an attempt.
    pub(super) fn after(outcome: Outcome, sink: &Persistence) -> Option<Probe> {
        let cause = outcome.failure().filter(|_| sink.is_probed)?;
        if outcome == Outcome::retry(Cause::Connect) {
            return Some(Probe::Connection);
        }
        // Some proxies remove the route of a handler that is down, and then respond with 404.
        let may_be_down = matches!(
            cause,
            Cause::Status(404 | 500..600)
                | Cause::Connect
                | Cause::Resolve
                | Cause::Tls
                | Cause::Protocol
                | Cause::Timeout
        );
        (may_be_down && sink.handler.is_adopted && outcome.requested_pause_ms().unwrap_or(0) == 0)
            .then_some(Probe::Request)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    Failed,
    Connected,
    /// The content type often distinguishes a proxy's 404 from the handler's.
    Response {
        status: u16,
        content_type: Vec<u8>,
    },
}

impl ProbeResult {
    /// Cloudflare uses the statuses from 520.
    fn is_unavailable(&self) -> bool {
        matches!(self, ProbeResult::Failed | ProbeResult::Response { status: 502..=504 | 520..=530, .. })
    }
}

/// The failures that the current probes examine.
struct Failures {
    probe: Probe,
    last_status: Option<u16>,
    rows: BTreeSet<RowId>,
    /// The last result that showed the sink to be down.
    down: Option<ProbeResult>,
    has_opened_breaker: bool,
    /// A delivery has succeeded since the last failure.
    has_succeeded: bool,
    /// The value of `has_succeeded` when the current probe began. `None` after a newer failure.
    had_succeeded: Option<bool>,
}

/// The end of an outage.
pub(super) struct Recovery {
    pub(super) rows: BTreeSet<RowId>,
    /// No delivery has succeeded yet.
    pub(super) is_untried: bool,
}

#[derive(Default)]
struct EarlyRetries {
    failures: u8,
    is_pending: bool,
}

/// The state of one sink on one shard.
#[derive(Default)]
pub(super) struct Outage {
    pub(super) has_task: bool,
    failures: Option<Box<Failures>>,
    /// The working handler's response to a probe, if that looks like a failure.
    usual: Option<ProbeResult>,
    early: BTreeMap<RowId, EarlyRetries>,
    /// The rows that only `outage_ms` keeps from becoming dead letters.
    pub(super) suspended: BTreeSet<RowId>,
}

impl Outage {
    pub(super) fn needs_task(&self) -> bool {
        self.failures.is_some() || !self.suspended.is_empty()
    }

    pub(super) fn suspend(&mut self, row: RowId) {
        if self.suspended.len() < ROWS_MAX {
            self.suspended.insert(row);
        }
    }

    pub(super) fn is_early(&self, row: RowId) -> bool {
        self.early.get(&row).is_some_and(|early| early.is_pending)
    }

    /// Returns whether the row may be retried early, and records that.
    pub(super) fn allow_early(&mut self, row: RowId) -> bool {
        if self.early.len() >= ROWS_MAX && !self.early.contains_key(&row) {
            return false;
        }
        let early = self.early.entry(row).or_default();
        early.is_pending = early.failures < EARLY_FAILURES_MAX;
        early.is_pending
    }

    /// Forgets the rows that were finished without an attempt.
    pub(super) fn prune(&mut self, is_due: impl Fn(RowId) -> bool) {
        self.early.retain(|row, _| is_due(*row));
    }

    /// Records any attempt.
    pub(super) fn note_attempt(&mut self, row: RowId, outcome: Outcome, is_retried: bool) {
        if !is_retried {
            self.early.remove(&row);
            self.suspended.remove(&row);
        } else if let Some(early) = self.early.get_mut(&row) {
            let was_sent = outcome.failure().is_some_and(Cause::may_depend_on_hook);
            early.failures += u8::from(std::mem::take(&mut early.is_pending) && was_sent);
        }
        if let Some(failures) = &mut self.failures {
            failures.rows.remove(&row);
            failures.has_succeeded |= outcome == Outcome::Delivered;
        }
    }

    /// Also records an attempt that `probe` follows. `row` is `None` if it is not retried.
    pub(super) fn note_failure(
        &mut self,
        row: Option<RowId>,
        cause: Cause,
        probe: Probe,
        has_opened_breaker: bool,
    ) {
        let failures = self.failures.get_or_insert_with(|| {
            Box::new(Failures {
                probe,
                last_status: None,
                rows: BTreeSet::new(),
                down: None,
                has_opened_breaker,
                has_succeeded: false,
                had_succeeded: None,
            })
        });
        failures.probe = probe;
        failures.last_status = cause.status();
        failures.has_opened_breaker |= has_opened_breaker;
        failures.has_succeeded = false;
        failures.had_succeeded = None;
        if probe == Probe::Connection {
            failures.down = Some(ProbeResult::Failed);
        }
        // After a timeout, the handler may still be processing the hook.
        if cause != Cause::Timeout && failures.rows.len() < ROWS_MAX {
            failures.rows.extend(row);
        }
    }

    pub(super) fn stop_probes(&mut self) {
        self.failures = None;
    }

    /// Returns the probe to send, if a row or the breaker waits for one.
    pub(super) fn begin_probe(
        &mut self,
        is_breaker_open: bool,
        is_due: impl Fn(RowId) -> bool,
    ) -> Option<Probe> {
        self.failures
            .take_if(|failures| !is_breaker_open && !failures.rows.iter().copied().any(is_due));
        let failures = self.failures.as_mut()?;
        failures.had_succeeded = Some(failures.has_succeeded);
        Some(failures.probe)
    }

    pub(super) fn end_probe(&mut self, result: ProbeResult) -> Option<Recovery> {
        let failures = self.failures.as_mut()?;
        let was_unavailable = failures
            .down
            .as_ref()
            .is_some_and(ProbeResult::is_unavailable);
        let fails_like_hook = match (&failures.down, &result) {
            (Some(down), _) => *down == result,
            (None, ProbeResult::Response { status, .. }) => {
                Some(*status) == failures.last_status && self.usual.as_ref() != Some(&result)
            }
            (None, _) => false,
        };
        if result.is_unavailable() || fails_like_hook {
            if failures.had_succeeded != Some(true) {
                failures.down = Some(result);
                return None;
            }
            // Hooks succeed, so this is how the handler treats probes.
            failures.down.take_if(|_| !was_unavailable);
            self.usual = Some(result);
        }
        if failures.down.is_none() && failures.had_succeeded.is_none() {
            // An outage may have begun during this probe.
            return None;
        }
        let failures = self.failures.take()?;
        match failures.down {
            Some(_) => Some(Recovery {
                rows: failures.rows,
                is_untried: !failures.has_succeeded,
            }),
            // A proxy may answer probes by itself. Then only the breaker can find the end of the outage.
            None => failures.has_opened_breaker.then(|| Recovery {
                rows: BTreeSet::new(),
                is_untried: false,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_retried_early_only_after_a_probe_has_failed_and_one_has_succeeded() {
        // `h` is a status for the hook, and a dot the success of another. `p` and `j` are responses to
        // probes, with different content types.
        for (history, early_retries) in [
            ("h502 p405 h502 p405", 0),
            ("h502 p502 p503 p405 p405", 1),
            ("h502 p502 h404 p404", 1),
            ("h404 p404 h500 p404 . p404", 0),
            ("h502 p502 p501", 1),
            ("h502 p502 . p502", 1),
            ("h404 p404 p404 p200", 1),
            ("h404 p404 j404", 1),
            ("h404 p404 . p404 h404 p404 p200", 0),
            ("h500 p200", 0),
            (&"h502 p502 p200 ".repeat(10), 3),
        ] {
            let mut outage = Outage::default();
            let mut count = 0;
            for step in history.split_whitespace() {
                let (kind, status) = step.split_at(1);
                let status = status.parse().unwrap_or(200);
                if kind == "." {
                    outage.note_attempt(RowId(2), Outcome::Delivered, false);
                } else if kind == "h" {
                    let cause = Cause::Status(status);
                    outage.note_attempt(RowId(1), Outcome::retry(cause), true);
                    outage.note_failure(Some(RowId(1)), cause, Probe::Request, false);
                } else if outage.begin_probe(false, |_| true).is_some() {
                    let content_type = kind.into();
                    let recovery = outage.end_probe(ProbeResult::Response {
                        status,
                        content_type,
                    });
                    let rows = recovery.into_iter().flat_map(|recovery| recovery.rows);
                    count += rows.filter(|row| outage.allow_early(*row)).count();
                }
            }
            assert_eq!(count, early_retries, "{history}");
            assert!(!outage.needs_task(), "{history}");
        }
    }
}
