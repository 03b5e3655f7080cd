//! A hierarchical timer wheel for rows that are due later.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! There are six levels of 512 slots, and a slot of level `l` is `16 ms · 8^l` wide. A row goes to the lowest
//! level that reaches its due time, into the first slot that expires at or after that time. Rows never move
//! between levels, so the wheel does not store due times and a waiting row costs only its *link*, the 4 bytes
//! in `Links` that chain it into the list of its slot.
//!
//! A row is never early, but can be late by one slot width, about 1/60 of its delay: 16 ms for delays up to 8
//! s, 128 ms up to a minute, 1 s up to nine minutes, and 8.2 s up to a little over an hour.
//!
//! Time comes from the caller's monotonic clock, so wall-clock jumps have no effect. Runs on the shard's
//! core.

use super::links::{Links, Place, Position, RowList};

/// Width of a slot of the finest level, milliseconds.
pub(crate) const TICK_MS: u64 = 16;
const LEVELS: usize = 6;
const SLOTS: u64 = 512;
const WORDS: usize = SLOTS as usize / 64;
/// Each level is eight times as coarse as the one below.
const LEVEL_SHIFT: u32 = 3;
/// The longest delay the wheel can hold: over six days.
pub(crate) const DELAY_MS_MAX: u64 = ((SLOTS - 2) << (LEVEL_SHIFT * (LEVELS as u32 - 1))) * TICK_MS;

struct Level {
    slots: [RowList; SLOTS as usize],
    /// One bit per slot, set if the slot has rows.
    occupied: [u64; WORDS],
}

/// Rows waiting for their due time.
pub(crate) struct Wheel {
    /// Distinguishes the wheels of a scheduler, which has several while it moves rows out of an old one.
    /// The lists of waiting rows record the ID, so it may change only while the wheel is empty.
    pub(crate) id: u16,
    levels: Box<[Level]>,
    /// All rows due before this tick have been removed.
    tick: u64,
    count: u32,
}

impl Wheel {
    /// An empty wheel whose time starts at `now_ms`.
    pub(crate) fn new(now_ms: u64) -> Wheel {
        let levels = (0..LEVELS)
            .map(|_| Level {
                slots: [RowList::default(); SLOTS as usize],
                occupied: [0; WORDS],
            })
            .collect();
        Wheel {
            id: 0,
            levels,
            tick: now_ms / TICK_MS,
            count: 0,
        }
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// The memory used by the slots, in bytes.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&*self.levels)
    }

    /// Schedules `row` for `due_ms`, at most [`DELAY_MS_MAX`] ahead. Does nothing and returns false if that
    /// time is not in the future.
    pub(crate) fn insert(&mut self, links: &mut Links, row: u32, due_ms: u64, now_ms: u64) -> bool {
        if due_ms <= now_ms {
            return false;
        }
        self.catch_up(now_ms);
        let due_tick = due_ms.min(now_ms + DELAY_MS_MAX).div_ceil(TICK_MS);
        if due_tick <= self.tick {
            return false;
        }
        for (l, level) in self.levels.iter_mut().enumerate() {
            let shift = LEVEL_SHIFT * l as u32;
            let from = self.tick >> shift;
            let mut slot_tick = due_tick.div_ceil(1 << shift);
            if l == LEVELS - 1 {
                // The wheel's time lags while due rows wait to be removed, so the longest delays may then lie
                // beyond the last slot. They go into that slot.
                slot_tick = slot_tick.min(from + SLOTS - 1);
            }
            if slot_tick - from < SLOTS {
                let slot = (slot_tick % SLOTS) as usize;
                let place = Place::Timer {
                    wheel: self.id,
                    level: l as u8,
                    slot: slot as u16,
                };
                level.slots[slot].push_front(links, row, place);
                level.occupied[slot / 64] |= 1 << (slot % 64);
                self.count += 1;
                return true;
            }
        }
        false
    }

    /// Removes and returns one row that is due.
    pub(crate) fn pop_due(&mut self, links: &mut Links, now_ms: u64) -> Option<u32> {
        let (tick, l) = self.catch_up(now_ms)?;
        let slot = ((tick >> (LEVEL_SHIFT * l as u32)) % SLOTS) as usize;
        let level = &mut self.levels[l];
        let row = level.slots[slot].pop(links);
        if level.slots[slot].is_empty() {
            level.occupied[slot / 64] &= !(1 << (slot % 64));
        }
        self.count -= u32::from(row.is_some());
        row
    }

    /// Removes a row from its slot.
    pub(crate) fn remove(&mut self, links: &mut Links, at: Position, level: usize, slot: usize) {
        let level = &mut self.levels[level];
        level.slots[slot].remove(links, at);
        if level.slots[slot].is_empty() {
            level.occupied[slot / 64] &= !(1 << (slot % 64));
        }
        self.count -= 1;
    }

    /// When the next slot is due, on the clock of `insert`.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.next_slot().map(|(tick, _)| tick * TICK_MS)
    }

    /// Advances the wheel's time towards `now_ms`. Returns the tick and level of a due slot, if any.
    ///
    /// IMPORTANT: the time never passes an occupied slot. Otherwise the slot's index would be reused for a
    /// later time, and its rows would wait for another revolution.
    fn catch_up(&mut self, now_ms: u64) -> Option<(u64, usize)> {
        let now_tick = now_ms / TICK_MS;
        let due = self.next_slot().filter(|(tick, _)| *tick <= now_tick);
        self.tick = self.tick.max(due.map_or(now_tick, |(tick, _)| tick));
        due
    }

    /// The tick and level of the earliest slot that is not empty.
    fn next_slot(&self) -> Option<(u64, usize)> {
        if self.count == 0 {
            return None;
        }
        let mut best: Option<(u64, usize)> = None;
        for (l, level) in self.levels.iter().enumerate() {
            let shift = LEVEL_SHIFT * l as u32;
            let from = self.tick >> shift;
            if let Some(ahead) = first_occupied(&level.occupied, (from % SLOTS) as usize) {
                let tick = (from + ahead) << shift;
                if best.is_none_or(|(t, _)| tick < t) {
                    best = Some((tick, l));
                }
            }
        }
        best
    }
}

/// The distance from slot `from` to the first occupied slot, wrapping around.
fn first_occupied(occupied: &[u64; WORDS], from: usize) -> Option<u64> {
    for step in 0..=WORDS {
        let word_at = (from / 64 + step) % WORDS;
        let mut word = occupied[word_at];
        if step == 0 {
            word &= u64::MAX << (from % 64);
        } else if step == WORDS {
            word &= !(u64::MAX << (from % 64));
        }
        if word != 0 {
            let slot = word_at * 64 + word.trailing_zeros() as usize;
            return Some(((slot + SLOTS as usize - from) % SLOTS as usize) as u64);
        }
    }
    None
}
