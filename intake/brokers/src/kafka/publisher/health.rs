//! Decides when a *publisher*, one core's producer for the intake log, replaces its librdkafka client, and what becomes
//! of the old one. No I/O; the publisher's core supplies the time.
//!
//! A client is replaced for one of two reasons:
//!
//! - It is *broken*. Either it has raised a fatal error, or it has only failed for a minute although the
//!   partition has a leader. librdkafka can keep stale metadata after a rolling restart of the brokers.
//! - It is *outdated*, for example because a certificate file has changed.
//!
//! Invariant: the failures of a replaced client do not count against its successor. Otherwise the new client would be
//! replaced too before it has had its minute.

use crate::kafka::raw::FATAL;

/// A client is broken after a run of failures of this length, if the partition has a leader.
const BROKEN_AFTER_US: u64 = 60_000_000;
/// A run of failures ends if there is no further failure for this long.
const RUN_GAP_US: u64 = 10_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Broken,
    Outdated,
}

/// What the background thread that watches the topic and the certificate files has found.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogState {
    pub(super) has_leader: bool,
    /// It rises whenever all clients become outdated.
    pub(super) generation: u64,
}

#[derive(Debug)]
pub(super) struct ClientHealth {
    /// The start of the current run of failures. A confirmation ends the run.
    failing_since_us: Option<u64>,
    last_failure_us: u64,
    /// The client has reported a failure since the last tick. Reports come without a time.
    has_new_failure: bool,
    is_fatal: bool,
    /// The [`LogState::generation`] when the newest client was requested.
    generation: u64,
    /// Why a new client was requested, until it takes over.
    requested: Option<Reason>,
}

impl ClientHealth {
    pub(super) fn new(generation: u64) -> ClientHealth {
        ClientHealth {
            failing_since_us: None,
            last_failure_us: 0,
            has_new_failure: false,
            is_fatal: false,
            generation,
            requested: None,
        }
    }

    /// Notes the current client's *report*, its result for one record. The code of a confirmation is 0.
    pub(super) fn note_report(&mut self, code: i32) {
        if code == 0 {
            self.failing_since_us = None;
        } else {
            self.has_new_failure = true;
            self.note_error(code);
        }
    }

    /// Notes an error of the client as a whole. Only a fatal one counts, because it reconnects by itself.
    pub(super) fn note_error(&mut self, code: i32) {
        self.is_fatal |= code == FATAL;
    }

    /// Notes that the client has not accepted a record.
    pub(super) fn note_refusal(&mut self, code: i32, now_us: u64) {
        self.note_error(code);
        self.note_failure(now_us);
    }

    /// Counts the failures since the last tick, and returns whether there were any.
    pub(super) fn tick(&mut self, has_timeouts: bool, now_us: u64) -> bool {
        let has_failed = std::mem::take(&mut self.has_new_failure) || has_timeouts;
        if has_failed {
            self.note_failure(now_us);
        }
        has_failed
    }

    fn note_failure(&mut self, now_us: u64) {
        if self.run_start_us(now_us).is_none() {
            self.failing_since_us = Some(now_us);
        }
        self.last_failure_us = now_us;
    }

    /// The start of the run of failures, unless it has ended.
    fn run_start_us(&self, now_us: u64) -> Option<u64> {
        let is_recent = now_us.saturating_sub(self.last_failure_us) < RUN_GAP_US;
        self.failing_since_us.filter(|_| is_recent)
    }

    pub(super) fn wants_replacement(&self, log: LogState, now_us: u64) -> Option<Reason> {
        let run_start_us = self.run_start_us(now_us).unwrap_or(now_us);
        // Without a leader, a new client would fail too.
        let keeps_failing =
            log.has_leader && now_us.saturating_sub(run_start_us) >= BROKEN_AFTER_US;
        if self.is_fatal || keeps_failing {
            Some(Reason::Broken)
        } else {
            (log.generation != self.generation).then_some(Reason::Outdated)
        }
    }

    /// Notes that a new client is being created. If the creation fails, a run of failures leads to another request only
    /// after another minute. A fatal error leads to one at once.
    pub(super) fn requested(&mut self, reason: Reason, log: LogState, now_us: u64) {
        self.requested = Some(reason);
        self.generation = log.generation;
        self.failing_since_us = (reason == Reason::Broken).then_some(now_us);
    }

    /// Notes that the new client has taken over, and returns what is wrong with the old one. The records of a broken
    /// client fail at once, and an outdated one may finish its own. The reason can be worse than at the request, if the
    /// old client has raised a fatal error since.
    pub(super) fn replaced(&mut self) -> Reason {
        debug_assert!(
            !self.has_new_failure,
            "the next tick would count a failure of the old client"
        );
        let was_broken = self.requested.take() == Some(Reason::Broken);
        self.failing_since_us = None;
        match std::mem::take(&mut self.is_fatal) || was_broken {
            true => Reason::Broken,
            false => Reason::Outdated,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Reason::{Broken, Outdated};
    use super::{ClientHealth, FATAL, LogState};

    const TIMED_OUT: i32 = -192;
    const SECOND_US: u64 = 1_000_000;

    #[test]
    fn every_row_of_the_decision() {
        // The code of each second's report from 0 to 60, that of the last one, and the log's state.
        for (code, last_code, has_leader, generation, expected) in [
            (0, 0, true, 0, None),
            (0, TIMED_OUT, true, 0, None),
            (TIMED_OUT, 0, true, 0, None),
            (TIMED_OUT, TIMED_OUT, false, 0, None),
            (TIMED_OUT, TIMED_OUT, true, 0, Some(Broken)),
            (0, FATAL, false, 0, Some(Broken)),
            (0, 0, false, 1, Some(Outdated)),
            (TIMED_OUT, TIMED_OUT, false, 1, Some(Outdated)),
            (TIMED_OUT, TIMED_OUT, true, 1, Some(Broken)),
        ] {
            let mut health = ClientHealth::new(0);
            for second in 0..=60 {
                health.note_report(if second < 60 { code } else { last_code });
                health.tick(false, second * SECOND_US);
            }
            let log = LogState {
                has_leader,
                generation,
            };
            let found = health.wants_replacement(log, 60 * SECOND_US);
            assert_eq!(found, expected, "{code} {last_code} {log:?}");
        }
    }

    #[test]
    fn a_fatal_error_after_the_request_counts_only_against_the_old_client() {
        let log = LogState {
            has_leader: true,
            generation: 1,
        };
        let mut health = ClientHealth::new(0);
        health.requested(Outdated, log, 0);
        health.note_error(FATAL);
        assert_eq!(health.replaced(), Broken);
        assert_eq!(health.wants_replacement(log, 0), None);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "a failure of the old client")]
    fn clients_cannot_switch_between_a_failure_and_its_tick() {
        let mut health = ClientHealth::new(0);
        health.note_report(TIMED_OUT);
        health.replaced();
    }
}
