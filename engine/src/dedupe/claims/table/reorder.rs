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

    /// Adds `pending`, sorts the rows by age, and evicts the oldest beyond the limit. It merges the chunks into
    /// a new table and frees each one that is empty. Only for startup: it does not yield.
    pub(in super::super) fn keep_newest(
        &mut self,
        pending: Vec<Vec<(KeyHash, HookId, u32)>>,
        now_s: u32,
    ) {
        let old = std::mem::replace(self, KeyTable::new(self.keys_max));
        drop(old.index);
        let mut runs: Vec<Vec<Row>> = old.chunks.0.into_iter().map(|chunk| chunk.rows).collect();
        for run in pending {
            let rows = run.into_iter().map(|(key, id, expiry_s)| Row {
                key: key.0,
                id: id.0,
                expiry_s,
            });
            runs.push(rows.collect());
        }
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
        self.evicted_count = old.evicted_count;
        self.newest_evicted = old.newest_evicted;
        self.reserve(count);
        // Only the index shows which rows repeat a key, so the excess is not known before. Small batches
        // at the limit keep the index at its size.
        loop {
            let batch = Vec::from_iter(
                rows.by_ref()
                    .take(self.room().clamp(CHUNK_ROWS, BATCH_ROWS)),
            );
            if batch.is_empty() {
                return;
            }
            self.load_all(&batch, now_s);
            while self.len() > self.keys_max {
                self.evict_oldest(now_s);
            }
        }
    }
}
