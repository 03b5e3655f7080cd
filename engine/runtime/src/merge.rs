//! Puts stored hooks in order, in limited memory. Whatever sends hooks again uses it. Pure.
//!
//! A *run* is a part of the input that can be read on its own, and more than once, such as a frame of an archive
//! object. Runs may overlap, and need not be sorted. The merge asks for a run only when the run's lowest key is next.
//! At its size limit, it forgets the items with the highest keys, and later asks for their runs again. Input that is
//! nearly sorted is therefore read once or twice. Shuffled input is read once for each time that it fills the limit.

use std::collections::{BTreeMap, BTreeSet};

/// What the caller must do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Next<K, R, T> {
    /// Handle this item. No other has a lower key.
    Item { key: K, item: T },
    /// Read this run, and [add](Merge::add) each of its items whose key is at least `from`.
    Read { run: R, from: K },
}

struct Kept<R, T> {
    run: R,
    size: usize,
    item: T,
}

/// Sorts items `T` by their keys `K`. `R` identifies a run. Of several items with one key, it returns one.
pub struct Merge<K, R, T> {
    items: BTreeMap<K, Kept<R, T>>,
    /// For each run that must still be read, the lowest key that it may have.
    bounds: BTreeMap<R, K>,
    /// The same, by that key.
    runs: BTreeSet<(K, R)>,
    size: usize,
    size_max: usize,
}

impl<K: Ord + Copy, R: Ord + Copy, T> Merge<K, R, T> {
    /// The sizes of the items in memory add up to at most `size_max`, unless there is only one.
    pub fn new(size_max: usize) -> Self {
        Merge {
            items: BTreeMap::new(),
            bounds: BTreeMap::new(),
            runs: BTreeSet::new(),
            size: 0,
            size_max,
        }
    }

    /// Notes that a run may have items from this key on.
    pub fn add_run(&mut self, run: R, from: K) {
        if self.bounds.get(&run).is_some_and(|bound| *bound <= from) {
            return;
        }
        if let Some(higher) = self.bounds.insert(run, from) {
            self.runs.remove(&(higher, run));
        }
        self.runs.insert((from, run));
    }

    /// Adds an item of the run that is being read. `item` is called only if there is room for it.
    pub fn add(&mut self, run: R, key: K, size: usize, item: impl FnOnce() -> T) {
        let is_last = (self.items.last_key_value()).is_some_and(|(last, _)| *last < key);
        if is_last && self.size + size > self.size_max {
            return self.add_run(run, key);
        }
        self.items.entry(key).or_insert_with(|| {
            self.size += size;
            let item = item();
            Kept { run, size, item }
        });
        while self.size > self.size_max
            && self.items.len() > 1
            && let Some((key, forgotten)) = self.items.pop_last()
        {
            self.size -= forgotten.size;
            self.add_run(forgotten.run, key);
        }
    }

    /// The item that [`Merge::pop`] would return, unless a run must be read first.
    pub fn peek(&self) -> Option<&T> {
        let (key, kept) = self.items.first_key_value()?;
        let is_next = self.runs.first().is_none_or(|(from, _)| key < from);
        is_next.then_some(&kept.item)
    }

    pub fn pop(&mut self) -> Option<Next<K, R, T>> {
        if self.peek().is_none() {
            let (from, run) = self.runs.pop_first()?;
            self.bounds.remove(&run);
            return Some(Next::Read { run, from });
        }
        let (key, Kept { size, item, .. }) = self.items.pop_first()?;
        self.size -= size;
        Some(Next::Item { key, item })
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty() && self.runs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the keys in the order of the merge, and the number of reads.
    fn merge(runs: &[Vec<u64>], size_max: usize) -> (Vec<u64>, usize) {
        let mut merge = Merge::new(size_max);
        for (run, keys) in runs.iter().enumerate() {
            merge.add_run(run, keys.iter().copied().min().unwrap_or(0));
        }
        let (mut sorted, mut reads) = (Vec::new(), 0);
        while let Some(next) = merge.pop() {
            match next {
                Next::Item { key, item: () } => sorted.push(key),
                Next::Read { run, from } => {
                    reads += 1;
                    for key in runs[run].iter().filter(|key| **key >= from) {
                        merge.add(run, *key, 1 + (*key % 3) as usize, || ());
                        assert!(merge.size <= size_max || merge.items.len() == 1);
                    }
                }
            }
        }
        (sorted, reads)
    }

    #[test]
    fn any_runs_give_each_key_once_in_order_within_the_limit() {
        let mut state = 1u64;
        let mut below = |limit: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % limit
        };
        for _ in 0..300 {
            let runs = Vec::from_iter(
                (0..below(8)).map(|_| Vec::from_iter((0..below(30)).map(|_| below(100)))),
            );
            let expected = Vec::from_iter(BTreeSet::from_iter(runs.concat()));
            assert_eq!(merge(&runs, below(40) as usize).0, expected, "{runs:?}");
        }
    }

    #[test]
    fn runs_that_overlap_only_their_neighbors_are_read_once() {
        let runs =
            Vec::from_iter((0..100).map(|run| Vec::from_iter((run * 10..run * 10 + 15).rev())));
        assert_eq!(merge(&runs, 60), (Vec::from_iter(0..1005), 100));
    }
}
