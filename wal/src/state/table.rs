//! Adds, updates and removes live hooks and their delivery rows.
//!
//! This is the only module that changes the slabs, hash indexes, totals and per-segment counts together,
//! which keeps them consistent.

use std::hash::BuildHasher;

use crate::ids::{HookId, Lsn, Seq, SinkNo};
use crate::planted;
use crate::record::{DedupeRow, Location};

use super::dead::{DeadCursor, DeadPlace};
use super::hooks::{HookEntry, HookSlot};
use super::in_flight::Change;
use super::rows::{ATTEMPTS_MAX, RowFields, RowId, RowTag};
use super::{Counts, DeadLetter, Holds, Hook, HookEnd, Inserted, Row, RowState, State, Undone};

/// Due times are stored in 40 bits, as milliseconds since this epoch, 2026-01-01T00:00Z.
const DUE_EPOCH_MS: u64 = 1_767_225_600_000;

const VALUE_MAX: u64 = (1 << 40) - 1;

/// A hook to be inserted into the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewHook<'a> {
    pub(super) seq: Seq,
    pub(super) id: HookId,
    pub(super) location: Location,
    pub(super) sinks: &'a [SinkNo],
    pub(super) holds: Holds,
}

impl State {
    /// Inserts a hook, or moves it if it is already live. If its LSN is already durable, as at startup, the
    /// change takes full effect immediately.
    pub(super) fn insert_hook(&mut self, hook: &NewHook<'_>) -> Inserted {
        let lsn = hook.location.lsn;
        self.applied = self.applied.max(lsn);
        let is_durable = lsn <= self.durable;
        // Every live hook is below the next seq, and most inserted hooks are not. For those, skip the lookup,
        // which is expensive in a large table.
        let is_known = hook.seq < self.meta.next_seq;
        debug_assert!(is_known || self.slot_of_seq(hook.seq).is_none());
        self.meta.next_seq = self.meta.next_seq.max(hook.seq.next());
        if is_known && let Some(slot) = self.slot_of_seq(hook.seq) {
            if self.hooks.at(slot).id != hook.id {
                return Inserted::Collision(slot);
            }
            if is_durable || planted!(MoveBeforeDurable) {
                self.move_hook(slot, hook.location);
            } else {
                let change = Change::Copied(hook.seq, hook.location);
                self.in_flight.group(lsn).changes.push(change);
            }
            return Inserted::Again(slot);
        }
        if self.finished.contains(hook.seq) {
            return Inserted::Finished;
        }
        if hook.sinks.is_empty() && hook.holds.is_none() {
            if is_durable {
                self.finished.insert(hook.seq);
            } else {
                self.in_flight
                    .group(lsn)
                    .changes
                    .push(Change::Passed(hook.seq));
            }
            return Inserted::Passed;
        }
        let slot = self.add_hook(hook, is_durable);
        if !is_durable {
            self.in_flight
                .group(lsn)
                .changes
                .push(Change::Came(slot, hook.seq));
        }
        Inserted::New(slot)
    }

    fn add_hook(&mut self, hook: &NewHook<'_>, is_durable: bool) -> HookSlot {
        let slot = self.place_hook(hook, is_durable);
        self.recent[hook.seq.0 as usize % super::RECENT_HOOKS] = slot.0;
        let (hooks, hasher) = (&self.hooks, &self.hasher);
        self.by_seq.insert(hash_seq(hasher, hook.seq), slot.0, |s| {
            hash_seq(hasher, hooks.at(HookSlot(s)).seq())
        });
        self.by_id.insert(hash_id(hasher, hook.id), slot.0, |s| {
            hash_id(hasher, hooks.at(HookSlot(s)).id)
        });
        slot
    }

    /// Like [`State::add_hook`], but does not add the hook to the hash indexes.
    pub(super) fn place_hook(&mut self, hook: &NewHook<'_>, is_durable: bool) -> HookSlot {
        let mut entry = HookEntry::new(hook.seq, hook.id, hook.location, hook.holds);
        entry.in_flight = !is_durable;
        entry.rows = hook.sinks.len() as u16;
        entry.rows_open = entry.rows;
        if !hook.sinks.is_empty() {
            entry.first_row = self.rows.alloc(hook.sinks.len());
        }
        let slot = self.hooks.insert(entry);
        for (i, &sink) in hook.sinks.iter().enumerate() {
            self.sinks_end = self.sinks_end.max(u32::from(sink.0) + 1);
            let row = RowId(entry.first_row + i as u32);
            let fields = RowFields {
                slot,
                sink,
                attempts: 0,
                tag: RowTag::Due,
                value: 0,
            };
            self.rows.set(row, fields);
            self.count_for_sink(fields, 1);
        }
        self.count_backlog(slot, 1);
        self.live_bytes.add(hook.location);
        self.counts.hooks += 1;
        self.counts.rows_pending += u64::from(entry.rows);
        self.counts.held_by_archive += u64::from(hook.holds.has(Holds::ARCHIVE));
        if hook.holds.has(Holds::QUARANTINE) {
            self.quarantined_bytes += u64::from(hook.location.len);
        }
        if hook.holds.has(Holds::LOG) {
            self.counts.held_by_log += 1;
            self.log_held.insert(hook.seq);
        }
        slot
    }

    /// The hook in `slot`, if it is live.
    #[inline]
    pub fn hook(&self, slot: HookSlot) -> Option<Hook> {
        self.hooks.get(slot).map(|entry| Hook {
            seq: entry.seq(),
            id: entry.id,
            location: entry.location(),
            holds: entry.holds,
            rows: entry.rows,
            rows_open: entry.rows_open,
            is_durable: !entry.in_flight,
        })
    }

    /// The location of a live hook. Its `lsn` is 0 once the hook is durable. Until then it is the LSN of the
    /// hook's group, found by scanning the groups in flight.
    pub fn location(&self, seq: Seq) -> Option<Location> {
        let entry = self.hooks.at(self.slot_of_seq(seq)?);
        let mut location = entry.location();
        if entry.in_flight {
            location.lsn = self.in_flight.lsn_of(seq).unwrap_or(self.applied);
        }
        Some(location)
    }

    /// The live hook at `seq`.
    #[inline]
    pub fn slot_of_seq(&self, seq: Seq) -> Option<HookSlot> {
        let recent = HookSlot(self.recent[seq.0 as usize % super::RECENT_HOOKS]);
        if self
            .hooks
            .get(recent)
            .is_some_and(|entry| entry.seq() == seq)
        {
            return Some(recent);
        }
        let hash = hash_seq(&self.hasher, seq);
        let slot = self
            .by_seq
            .find(hash, |s| self.hooks.at(HookSlot(s)).seq() == seq);
        slot.map(HookSlot)
    }

    /// Like [`State::slot_of_seq`], but first tries the slot after `last`. Consecutive hooks usually have
    /// consecutive slots, so this avoids a lookup in an index that is too large for the CPU caches.
    pub fn slot_behind(&self, last: HookSlot, seq: Seq) -> Option<HookSlot> {
        let next = HookSlot(last.0.wrapping_add(1));
        match self.hooks.get(next) {
            Some(entry) if entry.seq() == seq => Some(next),
            _ => self.slot_of_seq(seq),
        }
    }

    /// A live hook with this id that is not quarantined. If several seqs have the id, any of them.
    pub fn slot_of_id(&self, id: HookId) -> Option<HookSlot> {
        // A replay can store a copy while the finished original still waits for the archive.
        let unfinished = self.by_id.find(hash_id(&self.hasher, id), |slot| {
            let is_open = |row| self.row(row).state != RowState::Finished;
            self.hooks.at(HookSlot(slot)).id == id && self.rows(HookSlot(slot)).any(is_open)
        });
        unfinished.map(HookSlot).or_else(|| self.find_id(id, false))
    }

    pub(super) fn find_id(&self, id: HookId, is_quarantined: bool) -> Option<HookSlot> {
        let slot = self.by_id.find(hash_id(&self.hasher, id), |slot| {
            let entry = self.hooks.at(HookSlot(slot));
            entry.id == id && entry.holds.has(Holds::QUARANTINE) == is_quarantined
        });
        slot.map(HookSlot)
    }

    /// The rows of the hook in `slot`, finished ones included.
    #[inline]
    pub fn rows(&self, slot: HookSlot) -> impl Iterator<Item = RowId> + use<> {
        let (first, count) = match self.hooks.get(slot) {
            Some(entry) if entry.rows > 0 => (entry.first_row, u32::from(entry.rows)),
            _ => (0, 0),
        };
        (first..first + count).map(RowId)
    }

    /// The row of `seq` for `sink`, if the hook is live and has one.
    pub fn row_of(&self, seq: Seq, sink: SinkNo) -> Option<RowId> {
        let slot = self.slot_of_seq(seq)?;
        self.rows(slot).find(|&row| self.rows.get(row).sink == sink)
    }

    /// One past the highest row id in use. An array indexed by row id needs this length.
    pub fn row_ids_end(&self) -> u32 {
        self.rows.ids_end()
    }

    /// Reads a delivery row. An id that belongs to no live hook reads as a finished row without a hook.
    #[inline]
    pub fn row(&self, row: RowId) -> Row {
        let fields = self.rows.get(row);
        let state = match fields.tag {
            RowTag::Due if fields.value == 0 => RowState::Due { due_ms: 0 },
            RowTag::Due => RowState::Due {
                due_ms: DUE_EPOCH_MS + fields.value,
            },
            RowTag::Dead => RowState::dead(
                self.dead.died_at_s(DeadPlace(fields.value as u32)),
                fields.dead_reason(),
            ),
            RowTag::Finished => RowState::Finished,
        };
        Row {
            slot: fields.slot,
            sink: fields.sink,
            attempts: fields.attempts,
            state,
        }
    }

    /// Sets the attempt count and state of a live hook's row. Finishing the last row may finish the hook.
    pub fn set_row(&mut self, row: RowId, attempts: u16, state: RowState) -> HookEnd {
        let old = self.rows.get(row);
        let attempts = attempts.min(ATTEMPTS_MAX);
        self.uncount(old);
        if old.tag == RowTag::Dead && !state.is_dead_letter() {
            self.leave_dead(old);
        }
        let (tag, value) = match (state, state.dead_letter()) {
            (RowState::Due { due_ms }, _) => (RowTag::Due, pack_due(due_ms)),
            (_, Some(DeadLetter { at_s, reason })) => {
                let place = self.enter_dead(row, old, at_s);
                (RowTag::Dead, u64::from(reason) << 32 | u64::from(place.0))
            }
            (_, None) => (RowTag::Finished, 0),
        };
        let new = RowFields {
            slot: old.slot,
            sink: old.sink,
            attempts,
            tag,
            value,
        };
        self.rows.set(row, new);
        self.count(new);
        self.count_backlog(old.slot, -1);
        let entry = self.hooks.at_mut(old.slot);
        let was_open = u16::from(old.tag != RowTag::Finished);
        entry.rows_open = entry.rows_open + u16::from(tag != RowTag::Finished) - was_open;
        self.count_backlog(old.slot, 1);
        self.end_if_done(old.slot)
    }

    /// Finishes a row of a live hook, because it was delivered, purged or permanently discarded.
    pub fn finish_row(&mut self, row: RowId) -> HookEnd {
        self.set_row(row, self.rows.get(row).attempts, RowState::Finished)
    }

    /// Releases a hold on a live hook, which finishes the hook if nothing else keeps it live.
    pub fn release(&mut self, slot: HookSlot, hold: Holds) -> HookEnd {
        let entry = self.hooks.at_mut(slot);
        let ended = entry.holds.without(entry.holds.without(hold));
        entry.holds = entry.holds.without(hold);
        let entry = *entry;
        self.uncount_holds(&entry, ended);
        self.end_if_done(slot)
    }

    /// Marks a seq as finished, regardless of any unfinished rows or holds of its hook.
    pub(super) fn finish_seq(&mut self, seq: Seq) {
        let Some(slot) = self.slot_of_seq(seq) else {
            self.finished.insert(seq);
            return;
        };
        // Finishing the last row or releasing the holds removes the hook, whichever completes it.
        let rows: Vec<RowId> = self.rows(slot).collect();
        let holds = self.hooks.at(slot).holds;
        let mut end = HookEnd::Lives;
        for row in rows {
            if self.rows.get(row).tag != RowTag::Finished {
                end = self.finish_row(row);
            }
        }
        if end == HookEnd::Lives {
            self.release(slot, holds);
        }
    }

    /// Removes a hook that a repair discarded, without finishing its seq.
    pub(super) fn give_up(&mut self, seq: Seq) {
        if let Some(slot) = self.slot_of_seq(seq) {
            let entry = *self.hooks.at(slot);
            self.remove_hook(slot);
            if entry.holds.has(Holds::QUARANTINE) {
                self.end_quarantine(entry.id, self.durable);
            }
        }
    }

    /// The highest timestamp of any dead letter, in seconds since the Unix epoch by the clock at that time,
    /// or 0 if there has been none.
    pub fn last_death_s(&self) -> u32 {
        self.dead.latest_s()
    }

    /// Up to `limit` dead letters from newest to oldest, and the cursor of the next page.
    pub fn dead_letters(&self, cursor: DeadCursor, limit: usize) -> (Vec<RowId>, DeadCursor) {
        self.dead.newest(cursor, limit)
    }

    /// Finds the first live hook at or after slot number `from`. `Err(next)` means that only free slots were
    /// scanned, and the caller should continue at `next`, possibly after yielding.
    pub fn next_hook(&self, from: u32) -> Result<Option<HookSlot>, u32> {
        self.hooks.next_live(from)
    }

    /// Every live hook, not ordered by seq. It does not yield, so it is meant for tests and offline tools.
    pub fn hooks(&self) -> impl Iterator<Item = HookSlot> + '_ {
        let mut from = 0;
        std::iter::from_fn(move || {
            loop {
                match self.next_hook(from) {
                    Ok(found) => {
                        from = found?.0 + 1;
                        return found;
                    }
                    Err(next) => from = next,
                }
            }
        })
    }

    /// Keeps a dedupe row of the group `lsn` until [`State::take_dedupe_ready`] can return it.
    pub(super) fn note_dedupe(&mut self, lsn: Lsn, row: DedupeRow) {
        if lsn <= self.durable {
            self.dedupe_ready.push(row);
        } else {
            self.in_flight.group(lsn).dedupe.push(row);
        }
    }

    /// Dedupe rows of groups that became durable since the last call.
    pub fn take_dedupe_ready(&mut self) -> Vec<DedupeRow> {
        std::mem::take(&mut self.dedupe_ready)
    }

    /// Like [`State::take_dedupe_ready`], but appends to `rows` and keeps the buffer.
    pub(crate) fn move_dedupe_ready(&mut self, rows: &mut Vec<DedupeRow>) {
        rows.append(&mut self.dedupe_ready);
    }

    /// Records that all groups up to `durable` are on disk, and applies their deferred changes.
    pub fn settle(&mut self, durable: Lsn) {
        assert!(durable >= self.durable, "durable never falls");
        self.durable = durable;
        self.tally.settle(durable);
        self.applied = self.applied.max(durable);
        while let Some(mut group) = self.in_flight.pop_durable(durable) {
            for change in group.changes.drain(..) {
                match change {
                    Change::Came(slot, seq) => {
                        if self.holds(slot, seq) {
                            self.hooks.at_mut(slot).in_flight = false;
                            self.end_if_done(slot);
                        }
                    }
                    Change::Passed(seq) => {
                        self.finished.insert(seq);
                    }
                    Change::Copied(seq, location) => {
                        if let Some(slot) = self.slot_of_seq(seq) {
                            self.move_hook(slot, location);
                        }
                    }
                }
            }
            self.dedupe_ready.append(&mut group.dedupe);
            for change in std::mem::take(&mut group.deferred) {
                self.defer(change, group.lsn);
            }
            self.in_flight.recycle(group);
        }
    }

    /// Rolls back the groups above `durable`: removes the hooks that they added, and drops their relocated
    /// copies and dedupe rows. Their other applied records stay in effect. `durable` is the durable LSN at
    /// the time of the failure. Groups up to it are settled first and are never rolled back.
    pub fn undo_above(&mut self, durable: Lsn) -> Vec<Undone> {
        self.settle(durable);
        self.fences += 1;
        self.tally.roll_back();
        let mut undone = Vec::new();
        while let Some(group) = self.in_flight.pop_newest() {
            assert!(group.lsn > self.durable, "a durable group is never undone");
            for change in group.changes.iter().rev() {
                if let Change::Came(slot, seq) = *change
                    && self.holds(slot, seq)
                {
                    undone.push(Undone {
                        seq,
                        id: self.hooks.at(slot).id,
                    });
                    self.remove_hook(slot);
                }
            }
        }
        // The rolled-back LSNs are never assigned again, so nothing may wait for them to become durable.
        self.applied = self.durable;
        undone.reverse();
        undone
    }

    /// The group that holds the hook at `seq`, while that group is not durable.
    pub fn lsn_in_flight(&self, seq: Seq) -> Option<Lsn> {
        self.in_flight.lsn_of(seq)
    }

    fn holds(&self, slot: HookSlot, seq: Seq) -> bool {
        self.hooks.get(slot).is_some_and(|entry| entry.seq() == seq)
    }

    fn move_hook(&mut self, slot: HookSlot, location: Location) {
        self.count_backlog(slot, -1);
        let entry = self.hooks.at_mut(slot);
        self.live_bytes.sub(entry.location());
        entry.set_location(location);
        self.live_bytes.add(location);
        self.count_backlog(slot, 1);
    }

    fn end_if_done(&mut self, slot: HookSlot) -> HookEnd {
        let entry = self.hooks.at(slot);
        // IMPORTANT: do not finish a hook whose group is not durable. If the group fails, the hook must be
        // insertable again under the same seq. `settle` finishes it later.
        if entry.rows_open > 0 || !entry.holds.is_none() || entry.in_flight {
            return HookEnd::Lives;
        }
        let seq = entry.seq();
        self.remove_hook(slot);
        self.finished.insert(seq);
        if let Some(watch) = self.watch.as_mut().filter(|w| slot.0 < w.cursor) {
            watch.gone.push(seq);
        }
        HookEnd::Gone(seq)
    }

    fn remove_hook(&mut self, slot: HookSlot) {
        self.count_backlog(slot, -1);
        for row in self.rows(slot) {
            let fields = self.rows.get(row);
            self.uncount(fields);
            if fields.tag == RowTag::Dead {
                self.leave_dead(fields);
            }
        }
        let entry = *self.hooks.at(slot);
        let (hooks, hasher) = (&self.hooks, &self.hasher);
        let seq_hash = hash_seq(hasher, entry.seq());
        let is_match = |s| s == slot.0;
        let by_seq = self.by_seq.remove(seq_hash, is_match, |s| {
            hash_seq(hasher, hooks.at(HookSlot(s)).seq())
        });
        let id_hash = hash_id(hasher, entry.id);
        let by_id = self.by_id.remove(id_hash, is_match, |s| {
            hash_id(hasher, hooks.at(HookSlot(s)).id)
        });
        assert!(
            by_seq.is_some() && by_id.is_some(),
            "a live hook is found by its seq and its id"
        );
        self.hooks.remove(slot);
        if entry.rows > 0 {
            self.rows.free(entry.first_row);
        }
        self.live_bytes.sub(entry.location());
        self.uncount_holds(&entry, entry.holds);
        self.counts.hooks -= 1;
    }

    fn enter_dead(&mut self, row: RowId, old: RowFields, at_s: u32) -> DeadPlace {
        if old.tag == RowTag::Dead {
            let place = DeadPlace(old.value as u32);
            if self.dead.died_at_s(place) == at_s {
                return place;
            }
            self.leave_dead(old);
        }
        self.dead.push(row, at_s)
    }

    fn leave_dead(&mut self, old: RowFields) {
        let rows = &mut self.rows;
        self.dead.remove(DeadPlace(old.value as u32), |row, place| {
            rows.set_dead_place(row, place.0);
        });
    }

    fn count(&mut self, row: RowFields) {
        self.count_for_sink(row, 1);
        if let Some(count) = count_of(&mut self.counts, row) {
            *count += 1;
        }
    }

    fn uncount(&mut self, row: RowFields) {
        self.count_for_sink(row, -1);
        if let Some(count) = count_of(&mut self.counts, row) {
            *count -= 1;
        }
    }

    fn uncount_holds(&mut self, entry: &HookEntry, ended: Holds) {
        if ended.has(Holds::QUARANTINE) {
            self.quarantined_bytes -= u64::from(entry.location().len);
        }
        self.counts.held_by_archive -= u64::from(ended.has(Holds::ARCHIVE));
        if ended.has(Holds::LOG) {
            self.counts.held_by_log -= 1;
            self.log_held.remove(&entry.seq());
        }
    }
}

fn count_of(counts: &mut Counts, row: RowFields) -> Option<&mut u64> {
    match row.tag {
        RowTag::Due if row.attempts == 0 => Some(&mut counts.rows_pending),
        RowTag::Due => Some(&mut counts.rows_scheduled),
        RowTag::Dead => Some(&mut counts.rows_dead),
        RowTag::Finished => None,
    }
}

fn pack_due(due_ms: u64) -> u64 {
    match due_ms.checked_sub(DUE_EPOCH_MS) {
        Some(since) if since <= VALUE_MAX => since,
        _ => 0,
    }
}

pub(super) fn hash_seq(hasher: &impl BuildHasher, seq: Seq) -> u64 {
    hasher.hash_one(seq.0)
}

pub(super) fn hash_id(hasher: &impl BuildHasher, id: HookId) -> u64 {
    hasher.hash_one(u128::from_le_bytes(id.0))
}
