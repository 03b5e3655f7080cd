//! Puts the rows that several shards loaded at startup in order of age, which eviction relies on.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use ankusa_wal::HookId;

use super::super::KeyHash;
use super::super::loader::BATCH_ROWS;
use super::{CHUNK_ROWS, KeyTable, Row};

/// Hook ids increase with time.
fn newest_first(row: &Row) -> Reverse<u128> {
    Reverse(u128::from_be_bytes(row.id))
}

impl KeyTable {
    /// Whether `more` rows would take the table so far above its limit that it must be trimmed.
    pub(in super::super) fn would_overflow(&self, more: usize) -> bool {
        self.len() + more >= self.keys_max + (self.keys_max / 8).max(CHUNK_ROWS)
    }

    /// Sorts the rows by age, and evicts the oldest beyond the limit. It merges the chunks into a new table
    /// and frees each one that is empty. Only for startup: it does not yield.
    pub(in super::super) fn keep_newest(&mut self, now_s: u32) {
        let old = std::mem::replace(self, KeyTable::new(self.keys_max));
        drop(old.index);
        let mut runs: Vec<Vec<Row>> = old.chunks.0.into_iter().map(|chunk| chunk.rows).collect();
        let mut oldest = BinaryHeap::new();
        for (at, run) in runs.iter_mut().enumerate() {
            run.retain(|row| row.expiry_s > now_s);
            run.sort_by_key(newest_first);
            oldest.extend(run.last().map(|row| (newest_first(row), at)));
        }
        let count: usize = runs.iter().map(Vec::len).sum();
        let mut rows = std::iter::from_fn(|| {
            let mut top = oldest.peek_mut()?;
            let run = &mut runs[top.1];
            let row = run.pop()?;
            match run.last() {
                Some(next) => top.0 = newest_first(next),
                None => {
                    run.shrink_to_fit();
                    PeekMut::pop(top);
                }
            }
            Some((KeyHash(row.key), HookId(row.id), row.expiry_s))
        });
        let excess = count.saturating_sub(self.keys_max);
        let evicted = rows.by_ref().take(excess).last().map(|row| row.1);
        self.evicted_count = old.evicted_count + excess as u64;
        self.newest_evicted = old.newest_evicted.max(evicted);
        self.reserve(count);
        for _ in 0..(count - excess).div_ceil(BATCH_ROWS) {
            self.load_all(&Vec::from_iter(rows.by_ref().take(BATCH_ROWS)), now_s);
        }
    }
}
