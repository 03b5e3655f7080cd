//! Handles the intake log's result for a publish, by updating the metrics, the breaker and the carried record. A
//! *late* confirmation is one that arrives after its attempt was reported as timed out. It still completes the
//! publish. A commit has two *halves*, the write to the WAL and the publish. The *reconciler* republishes carried
//! hooks in batches. A hook that the log rejects permanently is *parked*: it stays in the store, but no longer
//! takes memory or counts against `intake.pending`.
//!
//! Runs in the commit task, on the shard's core. All cores share the breaker.

use ankusa_intake::{Class, PermanentAbout};

use super::super::UNCOUNTED_FAILURE;
use super::super::breaker::Event;
use super::super::pending::{Progress, Refused};
use super::super::reconciler::Stuck;
use super::ShardLog;
use crate::dual::Half;
use crate::group::driver::LogAnswer;

impl ShardLog {
    pub(super) fn count(&self, answer: &LogAnswer, started_us: u64) {
        let us = self.now_us().saturating_sub(started_us);
        let result = answer.result.map_err(|failure| failure.class);
        self.core.observer().published(result, us);
    }

    /// Reports the outcome of a publish to the breaker. Denied access always opens it. Another failure counts only
    /// if `counts`, which the caller sets for at most one failure of a group or batch, because one failed request
    /// fails all its records. `UNCOUNTED_FAILURE` marks such repeats for an intake log in a bucket.
    pub(super) fn report_to_breaker(&self, answer: &LogAnswer, counts: bool) {
        let node = self.core.node();
        match answer.result {
            Ok(()) => {
                node.breaker_on(Event::Confirmed);
            }
            Err(failure) if failure.class == Class::Permanent(PermanentAbout::Access) => {
                node.publish_failed(Event::Denied, failure.reason);
            }
            Err(failure) if counts && failure != UNCOUNTED_FAILURE => {
                node.publish_failed(Event::Failed, failure.reason);
            }
            Err(_) => {}
        }
    }

    /// Handles a result that no group waits for: that of a republish, or a late confirmation.
    pub(super) fn answered_carried(&self, answer: &LogAnswer) {
        let (now_us, pause_us) = (self.now_us(), self.core.node().settings().probe_us);
        let is_batch = !answer.is_late && self.reconciler.borrow().is_republishing(answer.seq);
        match answer.result {
            Ok(()) => {
                self.report_to_breaker(answer, false);
                let progress = self.pending.borrow_mut().confirmed(answer.seq);
                let was_parked = self.confirm_parked(answer.seq);
                if !matches!(progress, Progress::Unknown) || was_parked {
                    self.core.observer().reconciled(Half::Log);
                }
                self.progressed(progress);
                if is_batch {
                    let mut reconciler = self.reconciler.borrow_mut();
                    reconciler.confirmed(answer.seq, now_us, pause_us);
                }
            }
            Err(failure) if is_batch => {
                let failed = self.reconciler.borrow_mut().failed(
                    &mut self.pending.borrow_mut(),
                    answer.seq,
                    (failure.class, self.core.node().head()),
                    now_us,
                    pause_us,
                );
                self.report_to_breaker(answer, failed.counts);
                // `release_fleet` frees the claim in Redis, so that another node can accept the provider's retry.
                // `make_room` parks the hook if it is stuck.
                match failed.refused {
                    Refused::Stuck(claim) => {
                        self.warn_of_stuck(answer.seq, Stuck::Refused, failure.reason);
                        self.release_fleet(claim.as_slice());
                        self.make_room(answer.seq);
                    }
                    Refused::Unanswered => {
                        self.warn_of_stuck(answer.seq, Stuck::Unanswered, failure.reason);
                        self.make_room(answer.seq);
                    }
                    Refused::No | Refused::RetryAlone => {}
                }
            }
            Err(_) => {}
        }
        self.wake_work();
    }
}
