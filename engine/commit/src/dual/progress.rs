//! Collects the deliveries that a shard has ended, and decides when to publish them as a progress record. A host that
//! replaces this one then need not repeat them. `docs/internals/decisions/0014-progress-goes-to-the-intake-log.md` has the
//! design.
//!
//! Invariants:
//!
//! - A record names only seqs whose end was noted here, and whose hook was durable then.
//! - At most one record is unconfirmed. It is published again until the log confirms it or rejects it permanently.
//! - An end that exceeds a limit is forgotten, which only repeats its delivery after a host loss.
//!
//! No I/O. Runs on the shard's core.

use std::collections::BTreeMap;

use ankusa_intake::record::progress::{Ends, Progress, SinkNames};
use ankusa_intake::{Class, Failure, PermanentAbout};
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Seq, SinkNo, State, planted};
use bytes::Bytes;

/// How long ends are collected for one record.
const COLLECT_US: u64 = 300_000;
/// How long a record waits for hooks with which it can share a request.
const WAIT_FOR_HOOKS_US: u64 = 300_000;
/// The limits on the collected entries, and on the ranges of seqs in all of them. A record has no room for more.
const ENTRIES_MAX: usize = 2_048;
const RANGES_MAX: usize = 65_536;

/// The sink number, the writer id and the number of the end.
type Key = (SinkNo, u32, u8);

/// A progress record that the log has not confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unconfirmed {
    /// Counts the records of this shard since it was opened.
    pub(super) number: u64,
    pub(super) value: Bytes,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Waiting {
        record: Unconfirmed,
        /// From this time on, it is published without hooks.
        due_us: u64,
    },
    InFlight(Unconfirmed),
}

/// The progress of one shard that is not in the intake log yet.
#[derive(Default)]
pub(super) struct ShardProgress {
    /// The ends since the last tick. A sink's number can be reused later, so each tick moves them to `named`.
    recent: BTreeMap<Key, Ends>,
    named: BTreeMap<(SinkNames, u32, u8), SeqSet>,
    ranges: usize,
    /// The store's incarnation.
    incarnation: u32,
    /// The wall-clock time of the last tick that left no end collected.
    since_ms: u64,
    /// When a tick first found ends that are in no record.
    collected_since_us: Option<u64>,
    stage: Stage,
    records: u64,
}

impl ShardProgress {
    /// Notes that a delivery has ended. Call it while `state` still has the hook.
    pub(super) fn note(&mut self, state: &State, seq: Seq, sink: SinkNo, end: u8) {
        // A fence can roll back a hook that is not durable.
        let hook = state.slot_of_seq(seq).and_then(|slot| state.hook(slot));
        let writer = hook.filter(|hook| hook.is_durable);
        let Some(writer) = writer.and_then(|_| state.meta().writer_of(seq)) else {
            return;
        };
        if self.recent.is_empty() {
            let known = state.meta().incarnations().map(|row| row.incarnation);
            self.incarnation = known.max().unwrap_or(0);
        }
        self.add((sink, writer.get(), end), seq, || {
            state.names().get(sink).map(SinkNames::of)
        });
    }

    fn add(&mut self, key: Key, seq: Seq, names: impl FnOnce() -> Option<SinkNames>) {
        if self.ranges >= RANGES_MAX {
            return;
        }
        if let Some(ends) = self.recent.get_mut(&key) {
            self.ranges += usize::from(!ends.seqs.contains(Seq(seq.0 - 1)));
            ends.seqs.insert(seq);
        } else if let Some(names) = names().filter(|_| self.recent.len() < ENTRIES_MAX) {
            let ((_, writer, end), mut seqs) = (key, SeqSet::new());
            seqs.insert(seq);
            let ends = Ends {
                writer,
                names,
                end,
                seqs,
            };
            self.recent.insert(key, ends);
            self.ranges += 1;
        }
    }

    /// Makes a record of at most `bytes_max`, if one is due.
    pub(super) fn tick(&mut self, now_us: u64, wall_ms: u64, bytes_max: usize) {
        for ends in std::mem::take(&mut self.recent).into_values() {
            let key = (ends.names, ends.writer, ends.end);
            if self.named.len() < ENTRIES_MAX || self.named.contains_key(&key) {
                let seqs = self.named.entry(key).or_default();
                for (first, last) in ends.seqs.ranges() {
                    let first = match seqs.ranges().next() {
                        Some((lowest, _)) if planted!(ProgressFillsGaps) => lowest.min(first),
                        _ => first,
                    };
                    seqs.insert_range(first, last);
                }
            }
        }
        if self.named.is_empty() {
            self.since_ms = wall_ms;
            return;
        }
        let since_us = *self.collected_since_us.get_or_insert(now_us);
        if now_us < since_us + COLLECT_US || !matches!(self.stage, Stage::Idle) {
            return;
        }
        let ends = std::mem::take(&mut self.named).into_iter();
        let progress = Progress {
            at_ms: wall_ms,
            since_ms: std::mem::replace(&mut self.since_ms, wall_ms),
            incarnation: self.incarnation,
            ends: Vec::from_iter(ends.map(|((names, writer, end), seqs)| Ends {
                writer,
                names,
                end,
                seqs,
            })),
        };
        (self.ranges, self.collected_since_us) = (0, None);
        self.records += 1;
        let record = Unconfirmed {
            number: self.records,
            value: progress.encode(bytes_max),
        };
        self.stage = Stage::Waiting {
            record,
            // Ends that have waited for the previous record do not wait again.
            due_us: since_us + COLLECT_US + WAIT_FOR_HOOKS_US,
        };
    }

    /// Whether a record waits to be published.
    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting { .. })
    }

    /// Whether a record has waited so long that it must be published without hooks.
    pub(super) fn is_overdue(&self, now_us: u64) -> bool {
        matches!(self.stage, Stage::Waiting { due_us, .. } if now_us >= due_us)
    }

    /// Returns the waiting record, which the caller must publish.
    pub(super) fn take(&mut self) -> Option<Unconfirmed> {
        let Stage::Waiting { record, .. } = &self.stage else {
            return None;
        };
        let record = record.clone();
        self.stage = Stage::InFlight(record.clone());
        Some(record)
    }

    /// Handles the result of the publish.
    pub(super) fn answered(&mut self, result: Result<(), Failure>, now_us: u64) {
        let Stage::InFlight(record) = &self.stage else {
            return;
        };
        self.stage = match result.map_err(|failure| failure.class) {
            Ok(()) | Err(Class::Permanent(PermanentAbout::Record)) => Stage::Idle,
            Err(_) => Stage::Waiting {
                record: record.clone(),
                due_us: now_us + WAIT_FOR_HOOKS_US,
            },
        };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const TIMEOUT: Failure = Failure {
        class: Class::Unavailable,
        reason: "timeout",
    };

    fn add(progress: &mut ShardProgress, sink: &str, seqs: impl IntoIterator<Item = u64>) {
        for seq in seqs {
            let names = || Some(SinkNames::new(b"t", b"s", sink.as_bytes()));
            progress.add((SinkNo(0), 7, 0), Seq(seq), names);
        }
    }

    /// Ticks until a record is due, and returns the ranges of each of its sinks.
    fn publish(progress: &mut ShardProgress) -> Vec<(String, Vec<(u64, u64)>)> {
        progress.tick(0, 0, usize::MAX);
        progress.tick(COLLECT_US, 0, usize::MAX);
        let record = Progress::parse(&progress.take().unwrap().value).unwrap();
        Vec::from_iter(record.ends.into_iter().map(|ends| {
            let ranges = ends.seqs.ranges().map(|(first, last)| (first.0, last.0));
            (ends.names.sink, ranges.collect())
        }))
    }

    #[test]
    fn a_record_names_no_seq_between_those_that_have_ended() {
        let mut progress = ShardProgress::default();
        add(&mut progress, "app", [5, 1, 2, 7]);
        let expected = vec![(1, 2), (5, 5), (7, 7)];
        assert_eq!(publish(&mut progress), [("app".into(), expected)]);
    }

    #[test]
    fn a_record_has_the_period_in_which_its_ends_were_noted() {
        let mut progress = ShardProgress::default();
        progress.tick(0, 1_000, usize::MAX);
        add(&mut progress, "app", [1]);
        progress.tick(0, 1_100, usize::MAX);
        progress.tick(COLLECT_US, 1_400, usize::MAX);
        let record = Progress::parse(&progress.take().unwrap().value).unwrap();
        assert_eq!((record.since_ms, record.at_ms), (1_000, 1_400));
    }

    #[test]
    fn an_idle_shard_has_no_record() {
        let mut progress = ShardProgress::default();
        add(&mut progress, "app", [1]);
        publish(&mut progress);
        progress.answered(Ok(()), 0);
        for second in 1..5 {
            progress.tick(second * 1_000_000, 0, usize::MAX);
            assert_eq!(progress.take(), None);
        }
    }

    #[test]
    fn a_failed_record_is_published_again_before_the_later_ends() {
        let mut progress = ShardProgress::default();
        add(&mut progress, "app", [1]);
        let first = publish(&mut progress);
        add(&mut progress, "app", [2]);
        progress.answered(Err(TIMEOUT), 0);
        assert!(!progress.is_overdue(0) && progress.is_overdue(WAIT_FOR_HOOKS_US));
        assert_eq!(publish(&mut progress), first);
        progress.answered(Ok(()), 0);
        assert_eq!(publish(&mut progress), [("app".into(), vec![(2, 2)])]);
    }

    #[test]
    fn a_sink_number_that_is_reused_keeps_the_ends_of_both_names_apart() {
        let mut progress = ShardProgress::default();
        add(&mut progress, "old", [1]);
        progress.tick(0, 0, usize::MAX);
        add(&mut progress, "new", [2]);
        let expected = [("new".into(), vec![(2, 2)]), ("old".into(), vec![(1, 1)])];
        assert_eq!(publish(&mut progress), expected);
    }

    #[test]
    fn ends_beyond_the_limit_are_forgotten_until_the_next_record() {
        let mut progress = ShardProgress::default();
        add(&mut progress, "app", (1..3 * RANGES_MAX as u64).step_by(2));
        assert_eq!(progress.ranges, RANGES_MAX);
        assert!(publish(&mut progress)[0].1.len() > RANGES_MAX * 9 / 10);
        progress.answered(Ok(()), 0);
        add(&mut progress, "app", [1 << 30]);
        assert_eq!(publish(&mut progress)[0].1, [(1 << 30, 1 << 30)]);
    }
}
