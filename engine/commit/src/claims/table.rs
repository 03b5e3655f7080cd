//! The table of *promoted* dedupe keys, those whose hooks are fully committed. It takes 48 bytes per key at every size,
//! also while growing. Each key has a *row* of 36 bytes with its hook and its expiry. Rows are stored in chunks, in
//! arrival order, and a hash index holds their four-byte positions.
//!
//! Each source has its own queue of chunks. When the table is full, the largest source of the largest tenant loses its
//! oldest key, so that one busy source cannot evict the keys of the others. Keys that are loaded at startup have no
//! source, and one of those is evicted instead if it is older.
//!
//! A removed row leaves a *gap*. The *sweep* is a cursor that removes expired rows, and compacts each chunk that it has
//! passed. Each insert advances it by a few rows, so memory stays proportional to the live rows at any insert rate. A
//! queue's oldest chunk is not compacted: if all keys have the same TTL, it is the only chunk with gaps and will soon
//! be empty. An empty chunk is freed at once.
//!
//! Each core has one table for the keys that hash to it, and only that core uses it. The caller passes the time.

pub(super) mod reorder;

use std::collections::{BTreeMap, VecDeque};

use ankusa_wal::HookId;
use ankusa_wal::hash_index::{Compact, Index};

use super::{KeyHash, SourceTag, StoredKey};

/// Bytes of one row; the index adds at most 9.
pub(crate) const ROW_BYTES: usize = 36;

/// Rows of one chunk.
pub(super) const CHUNK_ROWS: usize = 1024;

/// The sweep does not compact a chunk with fewer gaps, unless its rows fit into the previous chunk.
const GAPS_MIN: usize = CHUNK_ROWS / 16;

/// Rows that the sweep checks per insert. With four, the table holds at most a third more rows than are live.
const SWEEP_STEP: usize = 4;

/// One row, packed to [`ROW_BYTES`]. `expiry_s == 0` is a gap.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
struct Row {
    key: [u8; 16],
    id: [u8; 16],
    expiry_s: u32,
}

const _: () = assert!(size_of::<Row>() == ROW_BYTES);

impl Row {
    fn hash(&self) -> u64 {
        KeyHash(self.key).table_hash()
    }
}

/// Rows in arrival order. A chunk in use has at most [`CHUNK_ROWS`], and at least one that is not a gap.
#[derive(Debug, Default)]
struct Chunk {
    rows: Vec<Row>,
    gaps: usize,
    /// The index of its queue.
    queue: usize,
}

/// The chunks of one source.
#[derive(Debug, Default)]
struct Queue {
    /// Numbers of chunks, oldest first. The last one takes new rows.
    order: VecDeque<u32>,
    /// The number of leading gaps in the oldest chunk that eviction has already skipped.
    passed: usize,
    keys: usize,
}

/// The queue of the keys whose source is unknown.
const UNKNOWN: usize = 0;

#[derive(Debug, Default)]
struct Chunks(Vec<Chunk>);

impl Chunks {
    fn row(&self, position: u32) -> &Row {
        let at = position as usize;
        &self.0[at / CHUNK_ROWS].rows[at % CHUNK_ROWS]
    }

    fn push(&mut self, number: u32, row: Row) -> u32 {
        let rows = &mut self.0[number as usize].rows;
        rows.push(row);
        number * CHUNK_ROWS as u32 + rows.len() as u32 - 1
    }

    fn has_room(&self, number: u32) -> bool {
        self.0[number as usize].rows.len() < CHUNK_ROWS
    }
}

/// Promoted keys.
#[derive(Debug)]
pub(crate) struct KeyTable {
    /// Indexed by chunk number. A position encodes a chunk number and a row in that chunk.
    chunks: Chunks,
    /// Numbers of chunks that are not in use.
    free: Vec<u32>,
    queues: Vec<Queue>,
    queue_of: BTreeMap<SourceTag, usize>,
    /// The queue of the largest source.
    largest: usize,
    /// The number of evictions until `largest` is computed again.
    evictions_left: usize,
    /// Where the sweep continues: a queue, an index into its `order`, and a row.
    sweep_queue: usize,
    sweep_chunk: usize,
    sweep_row: usize,
    index: Index<Compact>,
    keys_max: usize,
    evicted_count: u64,
    /// The newest hook whose key was evicted before it expired.
    newest_evicted: Option<HookId>,
}

impl KeyTable {
    /// An empty table for at most `keys_max` keys.
    pub(crate) fn new(keys_max: usize) -> KeyTable {
        KeyTable {
            chunks: Chunks::default(),
            free: Vec::new(),
            queues: vec![Queue::default()],
            queue_of: [(SourceTag::UNKNOWN, UNKNOWN)].into(),
            largest: UNKNOWN,
            evictions_left: 0,
            sweep_queue: UNKNOWN,
            sweep_chunk: 0,
            sweep_row: 0,
            index: Index::default(),
            keys_max: keys_max.clamp(1, u32::MAX as usize / 2),
            evicted_count: 0,
            newest_evicted: None,
        }
    }

    /// The hook that holds `key` at `now_s`.
    pub(crate) fn get(&self, key: KeyHash, now_s: u32) -> Option<HookId> {
        let is_it = |p| self.chunks.row(p).key == key.0;
        let position = self.index.find(key.table_hash(), is_it)?;
        let row = self.chunks.row(position);
        (row.expiry_s > now_s).then_some(HookId(row.id))
    }

    /// Writes `key`, replacing an older row of it. At `keys_max`, an old row is evicted.
    pub(crate) fn insert(&mut self, key: KeyHash, id: HookId, expiry_s: u32, now_s: u32) {
        self.insert_for(SourceTag::UNKNOWN, key, id, expiry_s, now_s);
    }

    pub(super) fn insert_for(
        &mut self,
        source: SourceTag,
        key: KeyHash,
        id: HookId,
        expiry_s: u32,
        now_s: u32,
    ) {
        let queue = *self.queue_of.entry(source).or_insert_with(|| {
            self.queues.push(Queue::default());
            self.queues.len() - 1
        });
        self.sweep(now_s, SWEEP_STEP);
        self.remove(key);
        if self.room() == 0 {
            self.evict_oldest(now_s);
        }
        let position = self.push_row(queue, key, id, expiry_s);
        let hash_of = |p| self.chunks.row(p).hash();
        self.index.insert(key.table_hash(), position, hash_of);
    }

    /// Adds unexpired rows at startup. Of two rows with the same key, the newer hook's is kept. If the
    /// rows exceed [`KeyTable::room`], [`KeyTable::keep_newest`] must follow.
    pub(super) fn load_all(&mut self, rows: impl Iterator<Item = StoredKey>, now_s: u32) {
        let positions: Vec<u32> = rows
            .map(|(key, id, expiry_s)| self.push_row(UNKNOWN, key, id, expiry_s))
            .collect();
        let hash_of = |p| self.chunks.row(p).hash();
        for (hash, position) in self.index.sorted_by_table(&positions, hash_of) {
            let row = |p| self.chunks.row(p);
            if let Some(held) = self.index.find(hash, |p| row(p).key == row(position).key) {
                let (held, new) = (*row(held), row(position));
                if held.expiry_s > now_s && HookId(held.id) >= HookId(new.id) {
                    self.drop_row(position);
                    continue;
                }
                self.remove(KeyHash(held.key));
            }
            let hash_of = |p| self.chunks.row(p).hash();
            self.index.insert(hash, position, hash_of);
        }
    }

    /// How many keys can be added before one is evicted.
    pub(super) fn room(&self) -> usize {
        self.keys_max.saturating_sub(self.len())
    }

    /// Prepares the index for about `more` additional keys.
    pub(super) fn reserve(&mut self, more: usize) {
        let keys = self.len().saturating_add(more).min(self.keys_max);
        self.index.reserve(keys, |p| self.chunks.row(p).hash());
    }

    /// Frees index memory that was reserved and not needed. Only for startup: it does not yield.
    pub(super) fn shrink(&mut self) {
        self.index.shrink(|p| self.chunks.row(p).hash());
    }

    /// Appends a row without indexing it, and returns its position.
    #[inline]
    fn push_row(&mut self, queue: usize, key: KeyHash, id: HookId, expiry_s: u32) -> u32 {
        self.queues[queue].keys += 1;
        let last = self.queues[queue].order.back().copied();
        let number = match last.filter(|&n| self.chunks.has_room(n)) {
            Some(number) => number,
            None => self.begin_chunk(queue),
        };
        let row = Row {
            key: key.0,
            id: id.0,
            expiry_s: expiry_s.max(1),
        };
        self.chunks.push(number, row)
    }

    fn begin_chunk(&mut self, queue: usize) -> u32 {
        let number = self.free.pop().unwrap_or_else(|| {
            self.chunks.0.push(Chunk::default());
            self.chunks.0.len() as u32 - 1
        });
        let order = &mut self.queues[queue].order;
        // The first chunk grows as needed, because most sources have few keys.
        let rows = Vec::with_capacity(if order.is_empty() { 0 } else { CHUNK_ROWS });
        self.chunks.0[number as usize] = Chunk {
            rows,
            gaps: 0,
            queue,
        };
        order.push_back(number);
        number
    }

    /// Removes `key` if it is present.
    pub(super) fn remove(&mut self, key: KeyHash) {
        let is_it = |p| self.chunks.row(p).key == key.0;
        let hash_of = |p| self.chunks.row(p).hash();
        if let Some(position) = self.index.remove(key.table_hash(), is_it, hash_of) {
            self.drop_row(position);
        }
    }

    /// Turns a row that is not in the index into a gap.
    fn drop_row(&mut self, position: u32) {
        let at = position as usize;
        let chunk = &mut self.chunks.0[at / CHUNK_ROWS];
        chunk.rows[at % CHUNK_ROWS].expiry_s = 0;
        chunk.gaps += 1;
        self.queues[chunk.queue].keys -= 1;
        if chunk.gaps == chunk.rows.len() {
            self.end_chunk((at / CHUNK_ROWS) as u32);
        }
    }

    /// Frees an empty chunk.
    fn end_chunk(&mut self, number: u32) {
        let index = std::mem::take(&mut self.chunks.0[number as usize]).queue;
        self.free.push(number);
        let queue = &mut self.queues[index];
        let Some(at) = queue.order.iter().position(|&n| n == number) else {
            return;
        };
        queue.order.remove(at);
        if at == 0 {
            queue.passed = 0;
        }
        if index != self.sweep_queue {
            return;
        }
        if at < self.sweep_chunk {
            self.sweep_chunk -= 1;
        } else if at == self.sweep_chunk {
            self.sweep_row = 0;
        }
    }

    fn oldest_row(&mut self, queue: usize) -> Option<Row> {
        let queue = &mut self.queues[queue];
        let rows = &self.chunks.0[*queue.order.front()? as usize].rows;
        while rows[queue.passed].expiry_s == 0 {
            queue.passed += 1;
        }
        Some(rows[queue.passed])
    }

    /// The queue of the largest source of the largest tenant. To save time, the queues are compared again only after as
    /// many evictions as a sixteenth of that queue's keys, or one chunk if that is less.
    fn largest_queue(&mut self) -> usize {
        if self.evictions_left == 0 || self.queues[self.largest].keys == 0 {
            let size = |queue: usize| self.queues[queue].keys;
            let known = Vec::from_iter(
                self.queue_of
                    .iter()
                    .skip(1)
                    .map(|(tag, queue)| (tag.tenant(), *queue)),
            );
            let tenants = known.chunk_by(|a, b| a.0 == b.0);
            let largest =
                tenants.max_by_key(|own| own.iter().map(|(_, queue)| size(*queue)).sum::<usize>());
            let sizes = largest
                .into_iter()
                .flatten()
                .map(|(_, queue)| (size(*queue), *queue));
            let (keys, queue) = sizes.max().unwrap_or((0, UNKNOWN));
            self.largest = queue;
            self.evictions_left = (keys / 16).clamp(1, CHUNK_ROWS);
        }
        self.evictions_left -= 1;
        self.largest
    }

    /// Evicts the oldest key of the largest source, or an older one whose source is unknown.
    fn evict_oldest(&mut self, now_s: u32) {
        let rows = [UNKNOWN, self.largest_queue()].map(|queue| self.oldest_row(queue));
        let Some(row) = rows.into_iter().flatten().min_by_key(|row| row.id) else {
            return;
        };
        if row.expiry_s > now_s {
            self.evicted_count += 1;
            self.newest_evicted = self.newest_evicted.max(Some(HookId(row.id)));
        }
        self.remove(KeyHash(row.key));
    }

    /// Removes expired rows among the next `rows_max`, and closes the gaps. Moves at most `rows_max` rows
    /// plus one chunk.
    pub(crate) fn sweep(&mut self, now_s: u32, rows_max: usize) {
        let mut left = rows_max;
        while left > 0 {
            left -= 1;
            let at = self.sweep_chunk;
            let offset = self.sweep_row;
            let Some(&number) = self.queues[self.sweep_queue].order.get(at) else {
                self.sweep_queue = (self.sweep_queue + 1) % self.queues.len();
                self.sweep_chunk = 0;
                self.sweep_row = 0;
                if self.sweep_queue == 0 {
                    return;
                }
                continue;
            };
            let Some(rows @ [_, ..]) = self.chunks.0[number as usize].rows.get(offset..) else {
                self.sweep_chunk = at + 1;
                self.sweep_row = 0;
                self.close_gaps(at);
                continue;
            };
            let rows = &rows[..rows.len().min(left + 1)];
            let expired = rows
                .iter()
                .position(|row| (1..=now_s).contains(&row.expiry_s));
            let last = expired.unwrap_or(rows.len() - 1);
            self.sweep_row += last + 1;
            left -= last;
            if expired.is_some() {
                self.remove(KeyHash(rows[last].key));
            }
        }
    }

    /// Compacts the chunk at `at`, moving as many rows as fit into the previous chunk.
    fn close_gaps(&mut self, at: usize) {
        let order = &self.queues[self.sweep_queue].order;
        let (number, is_last) = (order[at], at + 1 == order.len());
        let Some(before) = at.checked_sub(1).map(|b| order[b]) else {
            return;
        };
        let chunk = &self.chunks.0[number as usize];
        let room = CHUNK_ROWS - self.chunks.0[before as usize].rows.len();
        let fits = chunk.rows.len() - chunk.gaps <= room;
        if is_last || chunk.gaps < GAPS_MIN && !fits {
            return;
        }
        let fresh = Chunk {
            rows: Vec::with_capacity(CHUNK_ROWS),
            gaps: 0,
            queue: self.sweep_queue,
        };
        let old = std::mem::replace(&mut self.chunks.0[number as usize], fresh);
        let first = number * CHUNK_ROWS as u32;
        for (row, from) in old.rows.into_iter().zip(first..) {
            if row.expiry_s != 0 {
                let has_room = self.chunks.has_room(before);
                let to = self
                    .chunks
                    .push(if has_room { before } else { number }, row);
                self.index.replace(row.hash(), from, to);
            }
        }
        if self.chunks.0[number as usize].rows.is_empty() {
            self.end_chunk(number);
        }
    }

    /// Keys in the index.
    pub(crate) fn len(&self) -> usize {
        self.index.len()
    }

    /// Whether there is no key.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of keys that were evicted at `keys_max` before they expired.
    pub(crate) fn evicted_count(&self) -> u64 {
        self.evicted_count
    }

    /// The hook of the oldest key, and the newest hook whose key was evicted before it expired.
    pub(super) fn oldest_and_evicted(&self) -> (Option<HookId>, Option<HookId>) {
        let first = |queue: &Queue| {
            let rows = &self.chunks.0[*queue.order.front()? as usize].rows;
            rows[queue.passed..]
                .iter()
                .find(|row| row.expiry_s != 0)
                .copied()
        };
        let oldest = self
            .queues
            .iter()
            .filter_map(first)
            .min_by_key(|row| row.id);
        (oldest.map(|row| HookId(row.id)), self.newest_evicted)
    }

    /// Heap bytes of rows and index. Each chunk counts with its full size.
    pub(crate) fn memory_bytes(&self) -> usize {
        let numbers: usize = self.queues.iter().map(|queue| queue.order.capacity()).sum();
        (self.chunks.0.len() - self.free.len()) * CHUNK_ROWS * ROW_BYTES
            + self.chunks.0.capacity() * size_of::<Chunk>()
            + (self.free.capacity() + numbers) * size_of::<u32>()
            + self.index.memory_bytes()
    }
}
