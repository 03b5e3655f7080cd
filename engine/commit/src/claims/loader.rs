//! Loads the dedupe keys that the shards have stored into one core's table at startup. A *row* is one such key with its
//! hook and its expiry.
//!
//! Indexing rows in file order costs a cache miss per key. They are therefore collected, and each large batch is
//! indexed in the order of the index's internal tables.
//!
//! For one shard, the result is the same as that of [`Claims::restore`] for each row in order. Rows from several shards
//! are *mixed*: they do not arrive oldest first, which eviction relies on. They are sorted before any is evicted, and
//! again at the end. They are indexed only then, unless a lookup or a removal needs them earlier.
//!
//! Runs on the core that owns the keys.

use ankusa_wal::HookId;

use super::table::CHUNK_ROWS;
use super::table::reorder::sort_by_age;
use super::{Claims, KeyHash};

/// Rows that are indexed together, which takes 60 MiB.
pub(super) const BATCH_ROWS: usize = 3 << 20;

/// A key, its hook, and its expiry in Unix seconds. An expiry of 0 removes the key, because a repair of the store has
/// taken it from this hook.
pub(crate) type StoredKey = (KeyHash, HookId, u32);

/// Rows that were read but are not in the table yet.
#[derive(Debug, Default)]
pub(super) struct Loader {
    rows: Vec<StoredKey>,
    /// The rows that precede `rows`, in full *runs* of [`CHUNK_ROWS`] each.
    runs: Vec<Vec<StoredKey>>,
    now_s: u32,
    /// Whether the rows come from more than one shard.
    pub(super) is_mixed: bool,
}

impl Loader {
    /// A loader for the rows of several shards.
    pub(super) fn mixed() -> Loader {
        Loader {
            is_mixed: true,
            ..Loader::default()
        }
    }

    fn len(&self) -> usize {
        self.runs.len() * CHUNK_ROWS + self.rows.len()
    }

    /// Adds a row. It takes effect by the next [`Loader::flush`] at the latest.
    #[inline]
    pub(super) fn push(&mut self, claims: &mut Claims, row: StoredKey, now_s: u32) {
        let (key, id, expiry_s) = row;
        self.now_s = now_s;
        // A removal, or a row that causes an eviction, depends on the rows before it, so those are indexed first.
        if expiry_s == 0 || !self.is_mixed && self.len() >= claims.rows.room() {
            self.flush(claims);
            claims.restore(key, id, expiry_s, now_s);
        } else if expiry_s > now_s {
            self.rows.push(row);
            if claims.rows.would_overflow(self.len()) {
                self.sort(claims);
            } else if self.rows.len() == CHUNK_ROWS {
                self.end_run();
            }
        }
    }

    /// Moves `rows` to `runs`. Mixed rows are sorted now, while they are in the CPU cache.
    fn end_run(&mut self) {
        let mut run = std::mem::replace(&mut self.rows, Vec::with_capacity(CHUNK_ROWS));
        if self.is_mixed {
            sort_by_age(&mut run);
        }
        self.runs.push(run);
    }

    /// Moves the pending rows into the table, and leaves it in order of age and within its limit on the number of keys.
    pub(super) fn sort(&mut self, claims: &mut Claims) {
        if !self.is_mixed {
            return self.flush(claims);
        }
        self.end_run();
        claims
            .rows
            .keep_newest(std::mem::take(&mut self.runs), self.now_s);
    }

    /// Moves the pending rows into the table.
    pub(super) fn flush(&mut self, claims: &mut Claims) {
        if !self.runs.is_empty() {
            claims.rows.reserve(self.len());
        }
        while !self.runs.is_empty() {
            let batch = self
                .runs
                .drain(..self.runs.len().min(BATCH_ROWS / CHUNK_ROWS));
            claims.rows.load_all(batch.flatten(), self.now_s);
        }
        claims.rows.load_all(self.rows.drain(..), self.now_s);
    }
}
