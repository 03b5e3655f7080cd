//! Remembers which hooks a shard has sent to the archive, so that a search need not read them from the WAL.
//!
//! A *seq* is the number of a hook within its shard, and consecutive seqs are kept as one [`Run`]. The number of runs
//! is limited. Forgetting a seq is safe, because the search then only reads that hook. Pure; it belongs to the
//! shard's core.

use std::collections::VecDeque;
use std::ops::Range;

use ankusa_wal::Seq;

const RUNS_MAX: usize = 1 << 14;
/// The most seqs in one run. A run is no longer trusted once its oldest hook has expired from the archive, so it
/// must not grow for ever.
const RUN_SEQS_MAX: u64 = 1 << 14;

/// Consecutive seqs whose hooks were all sent to the archive.
#[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Run {
    seqs: Range<u64>,
    /// No hook of the run was received earlier.
    pub oldest_ms: u64,
}

/// The seqs that one shard has sent to the archive. The oldest runs are forgotten at a limit.
#[derive(Default)]
pub struct ArchivedSeqs {
    runs: VecDeque<Run>,
    /// The lowest seq that was sent, but may not be stored yet.
    pub first_pending: Option<Seq>,
}

impl ArchivedSeqs {
    /// Records that the hooks with these seqs were sent. None of them was received before `oldest_ms`.
    pub fn extend(&mut self, seqs: &[Seq], oldest_ms: u64) {
        for &Seq(seq) in seqs {
            // Seqs can arrive out of order, because an older hook can be sent to the archive after newer ones.
            let at = self.runs.partition_point(|run| run.seqs.start <= seq);
            match at.checked_sub(1).map(|before| &mut self.runs[before]) {
                Some(run) if seq < run.seqs.end => {}
                Some(run) if seq == run.seqs.end && seq - run.seqs.start < RUN_SEQS_MAX => {
                    run.seqs.end += 1;
                    run.oldest_ms = run.oldest_ms.min(oldest_ms);
                }
                _ => self.runs.insert(
                    at,
                    Run {
                        seqs: seq..seq + 1,
                        oldest_ms,
                    },
                ),
            }
        }
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
    }

    /// Returns the runs that the archive has stored, without the seqs below `oldest_live`, the oldest hook that the WAL
    /// still holds.
    pub fn stored(&self, oldest_live: Seq) -> Vec<Run> {
        let end = self.first_pending.map_or(u64::MAX, |seq| seq.0);
        let runs = self.runs.iter().map(|run| Run {
            seqs: run.seqs.start.max(oldest_live.0)..run.seqs.end.min(end),
            oldest_ms: run.oldest_ms,
        });
        runs.filter(|run| !run.seqs.is_empty()).collect()
    }

    /// Adds the runs that `stored` returned in an earlier process.
    pub fn restore(&mut self, earlier: Vec<Run>) {
        for mut run in earlier.into_iter().rev() {
            run.seqs.end = self
                .runs
                .front()
                .map_or(run.seqs.end, |next| next.seqs.start.min(run.seqs.end));
            if !run.seqs.is_empty() {
                self.runs.push_front(run);
            }
        }
    }

    /// Whether the hook is known to have been sent. The archive may not have stored it yet.
    pub fn contains(&self, Seq(seq): Seq) -> bool {
        let at = self.runs.partition_point(|run| run.seqs.end <= seq);
        self.runs.get(at).is_some_and(|run| run.seqs.start <= seq)
    }

    /// The parts of `all` that may be missing from an archive which keeps the hooks since `kept_since_ms`.
    pub fn gaps(&self, all: Range<u64>, kept_since_ms: u64) -> Vec<Range<u64>> {
        let stored_end = self.first_pending.map_or(all.end, |seq| seq.0);
        let mut gaps = Vec::new();
        let mut from = all.start;
        for run in &self.runs {
            if run.oldest_ms >= kept_since_ms && run.seqs.start < stored_end {
                gaps.push(from..run.seqs.start);
                from = from.max(run.seqs.end.min(stored_end));
            }
        }
        gaps.push(from..all.end);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seqs_that_are_sent_late_are_remembered() {
        let mut archived = ArchivedSeqs::default();
        archived.extend(&[5, 6].map(Seq), 200);
        archived.extend(&[2, 3, 4, 5].map(Seq), 100);
        assert_eq!(archived.gaps(1..8, 0), [1..2, 7..8]);
    }

    #[test]
    fn unsent_pending_and_expired_seqs_are_gaps() {
        let mut archived = ArchivedSeqs::default();
        archived.extend(&[3, 4].map(Seq), 100);
        archived.extend(&[6, 7, 8, 10].map(Seq), 200);
        assert_eq!(archived.gaps(1..12, 100), [1..3, 5..6, 9..10, 11..12]);
        assert_eq!(archived.gaps(4..11, 101), [4..6, 9..10]);
        archived.first_pending = Some(Seq(7));
        assert_eq!(archived.gaps(4..11, 0), [5..6, 7..11]);

        let mut restarted = ArchivedSeqs::default();
        restarted.extend(&[Seq(10)], 200);
        restarted.restore(archived.stored(Seq(4)));
        assert_eq!(restarted.gaps(4..11, 0), [5..6, 7..10]);
    }
}
