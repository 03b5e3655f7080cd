//! A hash index from a key's hash to the position of its row, which grows a little at a time.
//!
//! One big table would move every key in the insert that doubles it, and until then be half
//! empty. Here a directory points at small tables (extendible hashing, as in the wal's index of
//! hooks), and a full one is split alone: no insert or removal moves more than
//! [`TABLE_ENTRIES_MAX`] positions. Tables of equal shares would all be full at the same time and
//! half empty soon after; so their shares are unequal ([`place`]), and at every size about as
//! many have just been split as are nearly full: 8.1 to 8.6 bytes an entry while growing.
//!
//! Tables shrink with what is in them, the directory does not: the largest size ever leaves less
//! than a quarter of a byte an entry. Pure.

use ankusa_wal::state::counting_sort;
use hashbrown::HashTable;

/// A table of 1,024 buckets is full with this many entries.
pub(super) const TABLE_ENTRIES_MAX: usize = 896;

/// A full table with fewer entries than this is full of deletion marks and is rebuilt instead of
/// split; the gap to `TABLE_ENTRIES_MAX` is what pays for a rebuild.
const SPLIT_ENTRIES_MIN: usize = TABLE_ENTRIES_MAX / 16 * 15;

/// Bits of a place.
const PLACE_BITS: u32 = 30;

/// Where in the directory a hash belongs, as a fraction of 2^30. Places at the beginning are twice
/// as likely as at the end, falling evenly between: a table there fills when one at the end is
/// half full, whatever the size.
fn place(hash: u64) -> usize {
    // The tables use the low bits for the bucket and the top seven for the tag.
    let even = (hash >> 16) & ((1 << PLACE_BITS) - 1);
    ((even * even + (even << (PLACE_BITS + 1))) / (3 << PLACE_BITS)) as usize
}

/// The share of all hashes whose [`place`] is below `place`.
fn share_below(place: usize) -> f64 {
    (1.0 + 3.0 * place as f64 / f64::from(1 << PLACE_BITS)).sqrt() - 1.0
}

/// With their hashes, read in one go: each is somewhere else in memory, and so they are waited for
/// together.
fn hashed(positions: &HashTable<u32>, hash_of: impl Fn(u32) -> u64) -> Vec<(u64, u32)> {
    positions.iter().map(|&p| (hash_of(p), p)).collect()
}

#[derive(Debug)]
struct Table {
    /// How many leading bits all places in here share.
    depth: u32,
    positions: HashTable<u32>,
}

/// Positions by hash.
#[derive(Debug)]
pub(super) struct Index {
    depth: u32,
    /// The number of the table, by the first `depth` bits of the place.
    directory: Vec<u32>,
    tables: Vec<Table>,
    len: usize,
    tables_bytes: usize,
}

impl Index {
    pub(super) fn new() -> Index {
        Index {
            depth: 0,
            directory: vec![0],
            tables: vec![Table {
                depth: 0,
                positions: HashTable::new(),
            }],
            len: 0,
            tables_bytes: 0,
        }
    }

    fn table_number(&self, hash: u64) -> usize {
        self.directory[place(hash) >> (PLACE_BITS - self.depth)] as usize
    }

    pub(super) fn find(&self, hash: u64, mut is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        let table = &self.tables[self.table_number(hash)];
        table.positions.find(hash, |&p| is_it(p)).copied()
    }

    /// Adds a position. `hash_of` gives the hash of a position already in the index.
    pub(super) fn insert(&mut self, hash: u64, position: u32, hash_of: impl Fn(u32) -> u64) {
        let mut number = self.table_number(hash);
        loop {
            let positions = &self.tables[number].positions;
            let len = positions.len();
            if len < positions.capacity() {
                break;
            }
            if len >= SPLIT_ENTRIES_MIN {
                self.split(number, place(hash), &hash_of);
                number = self.table_number(hash);
            } else {
                let want = (len + len / 8 + 1).min(TABLE_ENTRIES_MAX);
                self.rebuild(number, want, &hash_of);
            }
        }
        let positions = &mut self.tables[number].positions;
        positions.insert_unique(hash, position, |&p| hash_of(p));
        self.len += 1;
    }

    /// Returns the positions with their hashes, ordered by table so that each table is in the CPU
    /// cache while it is filled. Equal hashes keep their order.
    pub(super) fn sorted_by_table(
        &self,
        positions: &[u32],
        hash_of: impl Fn(u32) -> u64,
    ) -> Vec<(u64, u32)> {
        let entries = positions.iter().map(|&p| (hash_of(p), p));
        counting_sort(entries, self.tables.len(), |hash| self.table_number(hash))
    }

    /// Takes out the position that `is_it`.
    pub(super) fn remove(
        &mut self,
        hash: u64,
        is_it: impl Fn(u32) -> bool,
        hash_of: impl Fn(u32) -> u64,
    ) -> Option<u32> {
        let number = self.table_number(hash);
        let positions = &mut self.tables[number].positions;
        let (position, _) = positions.find_entry(hash, |&p| is_it(p)).ok()?.remove();
        self.len -= 1;
        self.shrink_table(number, hash_of);
        Some(position)
    }

    /// The row at `from` is at `to` now.
    pub(super) fn replace(&mut self, hash: u64, from: u32, to: u32) {
        let number = self.table_number(hash);
        let positions = &mut self.tables[number].positions;
        if let Some(position) = positions.find_mut(hash, |&p| p == from) {
            *position = to;
        }
    }

    fn rebuild(&mut self, number: usize, capacity: usize, hash_of: impl Fn(u32) -> u64) {
        let mut fresh = HashTable::with_capacity(capacity);
        for (hash, position) in hashed(&self.tables[number].positions, &hash_of) {
            fresh.insert_unique(hash, position, |&p| hash_of(p));
        }
        self.tables_bytes += fresh.allocation_size();
        self.tables_bytes -= self.tables[number].positions.allocation_size();
        self.tables[number].positions = fresh;
    }

    /// Splits tables until `entries` are expected to fit. Splitting a full table later costs a cache
    /// miss for each of its entries.
    pub(super) fn reserve(&mut self, entries: usize, hash_of: impl Fn(u32) -> u64) {
        let mut start = 0;
        while start < 1 << PLACE_BITS {
            let number = self.directory[start >> (PLACE_BITS - self.depth)] as usize;
            let end = start + (1 << (PLACE_BITS - self.tables[number].depth));
            let expected = (share_below(end) - share_below(start)) * entries as f64;
            if expected > TABLE_ENTRIES_MAX as f64 {
                self.split(number, start, &hash_of);
            } else {
                start = end;
            }
        }
    }

    /// Shrinks the tables that are mostly empty because [`Index::reserve`] was given too many entries.
    pub(super) fn shrink(&mut self, hash_of: impl Fn(u32) -> u64) {
        for number in 0..self.tables.len() {
            self.shrink_table(number, &hash_of);
        }
    }

    fn shrink_table(&mut self, number: usize, hash_of: impl Fn(u32) -> u64) {
        let positions = &self.tables[number].positions;
        let len = positions.len();
        if len * 3 < positions.capacity() {
            self.rebuild(number, len + len / 3, hash_of);
        }
    }

    /// Splits the table `number`, which contains the place `within`.
    fn split(&mut self, number: usize, within: usize, hash_of: impl Fn(u32) -> u64) {
        let depth = self.tables[number].depth + 1;
        assert!(depth < PLACE_BITS, "equal hashes without end");
        if depth > self.depth {
            self.directory = self.directory.iter().flat_map(|&n| [n, n]).collect();
            self.depth = depth;
        }
        let prefix = |place: usize| place >> (PLACE_BITS - depth);
        let full = std::mem::take(&mut self.tables[number].positions);
        // Both get the room of a full one: they will need it by the next split.
        let mut lower = HashTable::with_capacity(TABLE_ENTRIES_MAX);
        let mut upper = HashTable::with_capacity(TABLE_ENTRIES_MAX);
        self.tables_bytes += lower.allocation_size() + upper.allocation_size();
        self.tables_bytes -= full.allocation_size();
        for (hash, position) in hashed(&full, &hash_of) {
            let half = if prefix(place(hash)) & 1 == 1 {
                &mut upper
            } else {
                &mut lower
            };
            half.insert_unique(hash, position, |&p| hash_of(p));
        }
        let shared = self.depth - depth;
        let first_upper = (prefix(within) | 1) << shared;
        self.directory[first_upper..][..1 << shared].fill(self.tables.len() as u32);
        self.tables[number] = Table {
            depth,
            positions: lower,
        };
        self.tables.push(Table {
            depth,
            positions: upper,
        });
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.tables_bytes
            + self.tables.capacity() * size_of::<Table>()
            + self.directory.capacity() * size_of::<u32>()
    }
}
