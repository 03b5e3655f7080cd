//! Applies the oracle to a run, and counts the outcomes that the product documents separately.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use super::Wal;
use super::provider::{Attempt, Provider};
use super::replace::Loss;
use crate::ledger::{Sent, number_of};
use crate::oracle::{Delivered, Verdict, judge};
use crate::sink::Sink;

/// Events that may have a second hook id, and the name of the reason.
pub(super) type Exception = (&'static str, BTreeSet<u64>);

/// The events with a request in flight at some time in `period`.
pub(super) fn in_flight(attempts: &[Attempt], period: &Range<Instant>) -> BTreeSet<u64> {
    let overlaps = |a: &&Attempt| a.sent <= period.end && a.ended >= period.start;
    attempts.iter().filter(overlaps).map(|a| a.event).collect()
}

/// The events that were acked before the end of `period`, and sent again after its start.
pub(super) fn repeated_across(attempts: &[Attempt], period: &Range<Instant>) -> BTreeSet<u64> {
    let mut acked = BTreeSet::new();
    let mut repeated = BTreeSet::new();
    for attempt in attempts {
        if acked.contains(&attempt.event) && attempt.ended >= period.start {
            repeated.insert(attempt.event);
        }
        if attempt.is_ack() && attempt.sent <= period.end {
            acked.insert(attempt.event);
        }
    }
    repeated
}

/// Everything that was sent and delivered in a run.
pub(super) struct Outcome {
    sent: BTreeMap<u64, Sent>,
    delivered: Vec<Delivered>,
    /// Events sent between a host's last backup and its loss.
    not_backed_up: BTreeSet<u64>,
    redeliveries_max: usize,
}

impl Outcome {
    pub(super) fn new(provider: &Provider, sink: &Sink, losses: &[Loss]) -> Outcome {
        let attempts = provider.attempts();
        Outcome {
            sent: provider.ledger().rows(),
            delivered: sink.delivered(),
            not_backed_up: losses
                .iter()
                .flat_map(|loss| in_flight(&attempts, &loss.since_backup))
                .collect(),
            redeliveries_max: losses.iter().map(|loss| loss.redeliveries_max).sum(),
        }
    }

    /// Prints the verdict and returns whether the drill passed. In `disk` mode hooks must be
    /// missing, and only hooks that were sent after the last backup.
    pub(super) fn report(&self, drill: &str, wal: Wal, exceptions: &[Exception]) -> bool {
        let is_covered = |event: u64| wal == Wal::Dual || !self.not_backed_up.contains(&event);
        let mut verdict = self.judge(is_covered);
        let mut counted = BTreeSet::<u64>::new();
        for (reason, events) in exceptions {
            let part =
                self.judge(|e| is_covered(e) && events.contains(&e) && !counted.contains(&e));
            verdict.duplicate_hooks -= part.duplicate_hooks;
            counted.extend(events);
            println!(
                "{drill}: allowed second ids, {reason}: {} in {} events",
                part.duplicate_hooks, part.acked
            );
        }
        let scope = if wal == Wal::Disk {
            "all other hooks: "
        } else {
            ""
        };
        let lost = self.judge(|event| !is_covered(event));
        if wal == Wal::Disk {
            let result = if lost.missing > 0 { "caught" } else { "MISSED" };
            println!(
                "{drill}: control disk: {result}: hooks since the last backup: acked={} missing={} altered={}",
                lost.acked, lost.missing, lost.altered
            );
        }
        println!("{drill}: {scope}{verdict}");
        if !verdict.holds() {
            let unexplained = self.judge(|e| is_covered(e) && !counted.contains(&e));
            let shown = if unexplained.holds() {
                &verdict
            } else {
                &unexplained
            };
            for example in &shown.examples {
                println!("{drill}:   {example}");
            }
        }
        verdict.holds() && lost.altered == 0 && (wal == Wal::Dual || lost.missing > 0)
    }

    /// The number of events that were acked with a hook id that was not delivered.
    pub(super) fn missing(&self) -> usize {
        self.judge(|_| true).missing
    }

    /// Judges the selected events. A delivery that belongs to no event is always included.
    fn judge(&self, selected: impl Fn(u64) -> bool) -> Verdict {
        let sent = self.sent.iter().filter(|(event, _)| selected(**event));
        let sent = sent.map(|(event, row)| (*event, row.clone())).collect();
        let delivered = self
            .delivered
            .iter()
            .filter(|hook| number_of(&hook.body).is_none_or(&selected));
        judge(
            &sent,
            &delivered.cloned().collect::<Vec<_>>(),
            self.redeliveries_max,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::ledger::{Answer, Ledger, body, content_type, mark};

    fn accepted(id: &str) -> Answer {
        Answer {
            status: 201,
            id: Some(id.into()),
            duplicate: false,
            error: None,
            retry_after: None,
        }
    }

    /// Event 1 is acked as `a` before the backup, and event 2 as `b` after it.
    fn passes(wal: Wal, delivered: &[(u64, &str)], excepted: &[u64]) -> bool {
        let ledger = Ledger::default();
        for (event, id) in [(1, "a"), (2, "b")] {
            ledger.sending(event, &body(event, 64), Some(&event.to_string()));
            ledger.ended(event, Some(accepted(id)));
        }
        let delivery = |&(event, id): &(u64, &str)| Delivered {
            id: id.into(),
            body: body(event, 64),
            idempotency_key: format!("default:keyed:{event}"),
            content_type: content_type(event),
            mark: mark(event),
        };
        let outcome = Outcome {
            sent: ledger.rows(),
            delivered: delivered.iter().map(delivery).collect(),
            not_backed_up: [2].into(),
            redeliveries_max: 0,
        };
        let exception: Exception = ("test", excepted.iter().copied().collect());
        outcome.report("test", wal, &[exception.clone(), exception])
    }

    #[test]
    fn disk_mode_must_lose_hooks_and_only_those_after_the_backup() {
        assert!(passes(Wal::Disk, &[(1, "a")], &[]));
        assert!(!passes(Wal::Disk, &[(1, "a"), (2, "b")], &[]));
        assert!(!passes(Wal::Disk, &[], &[]));
        assert!(!passes(Wal::Dual, &[(1, "a")], &[]));
    }

    #[test]
    fn exception_allows_a_second_id_of_its_own_events_and_no_loss() {
        let doubled = [(1, "a"), (2, "b"), (2, "c")];
        assert!(passes(Wal::Dual, &doubled, &[2]));
        assert!(!passes(Wal::Dual, &doubled, &[1]));
        assert!(!passes(Wal::Dual, &[(1, "a"), (2, "c")], &[2]));
    }

    #[test]
    fn only_an_acked_event_that_is_sent_again_counts_as_repeated_across_a_period() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let is_repeated = |seconds: &[u64], answer: Option<Answer>| {
            let attempts = Vec::from_iter(seconds.iter().map(|&second| Attempt {
                event: 1,
                sent: at(second),
                ended: at(second + 1),
                answer: answer.clone(),
            }));
            repeated_across(&attempts, &(at(10)..at(20))).contains(&1)
        };
        for seconds in [[5, 25], [5, 15], [15, 25]] {
            assert!(is_repeated(&seconds, Some(accepted("a"))), "{seconds:?}");
        }
        for seconds in [&[2, 5][..], &[22, 25], &[15]] {
            assert!(!is_repeated(seconds, Some(accepted("a"))), "{seconds:?}");
        }
        assert!(!is_repeated(&[5, 25], None));
    }
}
