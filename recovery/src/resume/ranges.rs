//! Maps ranges of seqs to numbers. No I/O.

use std::collections::BTreeMap;

use ankusa_wal::Seq;

#[derive(Clone, Copy, Debug)]
struct Range {
    count: u32,
    value: u32,
}

/// Disjoint ranges, by their first seq.
#[derive(Clone, Debug, Default)]
pub(super) struct Ranges(BTreeMap<u64, Range>);

impl Ranges {
    pub(super) fn get(&self, seq: Seq) -> Option<u32> {
        let (first, range) = self.0.range(..=seq.0).next_back()?;
        (seq.0 - first < u64::from(range.count)).then_some(range.value)
    }

    /// Gives `value` to the seqs from `first` to `last` that have none. Returns the number of new ranges.
    ///
    /// It ignores what exceeds 2^32 seqs, which no shard ends within one progress record.
    pub(super) fn fill(&mut self, first: Seq, last: Seq, value: u32) -> usize {
        let end = (last.0 + 1).min(first.0 + u64::from(u32::MAX));
        let end_of = |(first, range): (&u64, &Range)| first + u64::from(range.count);
        let (mut next, ranges_before) = (first.0, self.0.len());
        while next < end {
            let covered_until = self.0.range(..=next).next_back().map_or(0, end_of);
            if covered_until > next {
                next = covered_until;
                continue;
            }
            let gap_end = self
                .0
                .range(next..end)
                .next()
                .map_or(end, |(first, _)| *first);
            let count = (gap_end - next) as u32;
            self.0.insert(next, Range { count, value });
            next = gap_end;
        }
        self.0.len() - ranges_before
    }
}

#[cfg(test)]
mod tests {
    use ankusa_wal::sim::SimWorld;

    use super::*;

    #[test]
    fn each_seq_keeps_the_first_value_that_it_was_given() {
        for seed in 0..200 {
            let world = SimWorld::new(seed);
            let (mut ranges, mut model) = (Ranges::default(), [None; 64]);
            for value in 0..8 {
                let first = world.random() % 48;
                let last = first + world.random() % 16;
                ranges.fill(Seq(first), Seq(last), value);
                for seq in first..=last {
                    model[seq as usize].get_or_insert(value);
                }
            }
            let found = Vec::from_iter((0..64).map(|seq| ranges.get(Seq(seq))));
            assert_eq!(found, model, "seed {seed}");
        }
    }
}
