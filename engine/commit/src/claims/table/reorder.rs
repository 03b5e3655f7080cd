//! Sorts the dedupe keys that were loaded from several shards at startup by the age of their hooks. A full table evicts
//! from its front, so unsorted keys would make it evict recent ones. A *row* is one key with its hook and its expiry. A
//! *run* is a list of rows that is sorted by age. The table's *limit* is `keys_max`.
//!
//! Runs on the core that owns the keys.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use ankusa_wal::HookId;

use super::super::loader::BATCH_ROWS;
use super::super::{KeyHash, StoredKey};
use super::{CHUNK_ROWS, KeyTable};

/// Hook ids increase with time.
fn age_order((_, id, _): &StoredKey) -> u128 {
    u128::from_be_bytes(id.0)
}

pub(in super::super) fn sort_by_age(run: &mut [StoredKey]) {
    run.sort_by_key(age_order);
}

impl KeyTable {
    /// Whether `more` rows would take the table so far above its limit that it must be trimmed.
    pub(in super::super) fn would_overflow(&self, more: usize) -> bool {
        self.len() + more >= self.keys_max + (self.keys_max / 8).max(CHUNK_ROWS)
    }

    /// Adds `runs`, each of which must be sorted by age, sorts all rows by age, and evicts the oldest beyond the limit.
    /// It merges the rows into a new table, and frees each run when it is used up. Only for startup: it does not yield.
    pub(in super::super) fn keep_newest(&mut self, mut runs: Vec<Vec<StoredKey>>, now_s: u32) {
        let old = std::mem::replace(self, KeyTable::new(self.keys_max));
        drop(old.index);
        for chunk in old.chunks.0 {
            let live = chunk.rows.into_iter().filter(|row| row.expiry_s > now_s);
            let mut run =
                Vec::from_iter(live.map(|row| (KeyHash(row.key), HookId(row.id), row.expiry_s)));
            sort_by_age(&mut run);
            runs.push(run);
        }
        let count: usize = runs.iter().map(Vec::len).sum();
        let mut oldest = BinaryHeap::new();
        for (at, run) in runs.iter().enumerate() {
            debug_assert!(run.is_sorted_by_key(age_order));
            oldest.extend(run.first().map(|row| (Reverse(age_order(row)), at)));
        }
        let mut runs = Vec::from_iter(runs.into_iter().map(Vec::into_iter));
        let mut rows = std::iter::from_fn(|| {
            let mut top = oldest.peek_mut()?;
            let run = &mut runs[top.1];
            let row = run.next()?;
            match run.as_slice().first() {
                Some(next) => top.0 = Reverse(age_order(next)),
                None => {
                    drop(std::mem::take(run));
                    PeekMut::pop(top);
                }
            }
            Some(row)
        });
        self.evicted_count = old.evicted_count;
        self.newest_evicted = old.newest_evicted;
        self.reserve(count);
        // Only the index shows which rows repeat a key, so the number to evict is not known in advance. At the limit,
        // small batches alternate with evictions, so that the index does not grow far beyond it.
        let mut left = count;
        while left > 0 {
            let batch = self.room().clamp(CHUNK_ROWS, BATCH_ROWS).min(left);
            left -= batch;
            self.load_all(rows.by_ref().take(batch), now_s);
            while self.len() > self.keys_max {
                self.evict_oldest(now_s);
            }
        }
    }
}
