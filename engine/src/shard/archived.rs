//! The seqs that this process has sent to the archive. Pure.

use std::collections::VecDeque;
use std::ops::Range;

use ankusa_wal::Seq;

const RANGES_MAX: usize = 1 << 14;

/// It can forget a seq, which only makes a search read that hook.
#[derive(Default)]
pub(crate) struct ArchivedSeqs(VecDeque<Range<u64>>);

impl ArchivedSeqs {
    pub(crate) fn extend(&mut self, seqs: &[Seq]) {
        for &Seq(seq) in seqs {
            match self.0.back_mut() {
                Some(last) if seq <= last.end => last.end = last.end.max(seq + 1),
                _ => self.0.push_back(seq..seq + 1),
            }
        }
        self.0.drain(..self.0.len().saturating_sub(RANGES_MAX));
    }

    pub(crate) fn contains(&self, Seq(seq): Seq) -> bool {
        let at = self.0.partition_point(|range| range.end <= seq);
        self.0.get(at).is_some_and(|range| range.start <= seq)
    }
}
