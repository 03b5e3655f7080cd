//! Applies WAL records to the state. Every record sets absolute values.
//!
//! A record about something that the state does not contain, such as a delivery of a finished hook, has no
//! effect. This is normal at startup, where the checkpoint can be newer than the record.

use crate::format::envelope::writer_of;
use crate::format::record::RECORD_FLAG_QUARANTINED;
use crate::format::{filter_mark, mismatch};
use crate::hook::{HookExtra, HookFacts};
use crate::ids::{Lsn, Seq, WriterId};
use crate::record::{DedupeRow, Delivery, DeliveryState, Location, Record, Resequenced};

use super::table::NewHook;
use super::{Deferred, Holds, HookEnd, HookSlot, Inserted, RowState, State};

/// Limit on the hooks that one call of [`State::free_confirmed_hooks`] releases, which takes a few tenths of a
/// millisecond.
const RELEASED_AT_ONCE: usize = 256;

impl State {
    /// Applies the hook record at `at`, and records the writer named in its envelope. Records must be applied in LSN
    /// order. If the hook is already live (a relocation or a second copy), its location moves to `at` once the group is
    /// durable.
    ///
    /// An ordinary hook replaces the quarantined hook with the same id, which makes a release atomic.
    pub fn apply_hook(
        &mut self,
        writer: Option<WriterId>,
        is_quarantined: bool,
        facts: &HookFacts,
        extra: &HookExtra<'_>,
        at: Location,
    ) -> Inserted {
        let unused_from = self.meta.next_seq;
        let mut holds = Holds::NONE;
        if is_quarantined {
            holds = Holds::QUARANTINE;
        }
        if extra.archive {
            holds = holds.and(Holds::ARCHIVE);
        }
        if extra.log && !self.meta.is_confirmed(facts.seq) {
            holds = holds.and(Holds::LOG);
        }
        let inserted = self.insert_hook(&NewHook {
            seq: facts.seq,
            id: facts.id,
            location: at,
            sinks: extra.sinks,
            holds,
        });
        if matches!(inserted, Inserted::New(_) | Inserted::Passed) {
            self.meta.writers.assign(facts.seq, writer, unused_from);
        }
        match (is_quarantined, inserted) {
            (true, Inserted::New(_)) => self.defer(Deferred::Quarantined(facts.id), at.lsn),
            (true, _) | (false, Inserted::Collision(_)) => {}
            (false, _) => self.end_quarantine(facts.id, at.lsn),
        }
        if let Some(hash) = extra.dedupe_hash
            && !facts.relocated
            && !matches!(inserted, Inserted::Collision(_))
        {
            let expires_at_s = facts.received_at_ms / 1000 + u64::from(facts.dedupe_ttl_s);
            let row = DedupeRow {
                hash,
                id: facts.id,
                seq: facts.seq,
                expires_at_s,
            };
            self.note_dedupe(at.lsn, row);
        }
        inserted
    }

    /// Applies and counts a hook record that has these header `flags`.
    pub(crate) fn apply_hook_record(
        &mut self,
        envelope: &[u8],
        flags: u8,
        facts: &HookFacts,
        extra: &HookExtra<'_>,
        at: Location,
    ) {
        let is_quarantined = flags & RECORD_FLAG_QUARANTINED != 0;
        let is_release =
            self.quarantined_bytes > 0 && !is_quarantined && self.quarantined(facts.id).is_some();
        let inserted = self.apply_hook(writer_of(envelope), is_quarantined, facts, extra, at);
        if matches!(inserted, Inserted::New(_) | Inserted::Passed) {
            self.count_hook(envelope, flags, extra.sinks, is_release, at.lsn);
        }
        if let Inserted::New(slot) = inserted {
            if mismatch::is_marked(envelope) {
                self.keep_as_dead(slot, facts.received_at_ms, mismatch::DEAD_REASON);
            } else if filter_mark::is_unwanted(envelope) {
                self.keep_as_dead(slot, facts.received_at_ms, filter_mark::DEAD_REASON);
            }
        }
    }

    /// Makes the deliveries of a new hook dead letters, before anything can see them as due.
    #[cold]
    fn keep_as_dead(&mut self, slot: HookSlot, received_at_ms: u64, reason: u8) {
        let dead = mismatch::dead_since(received_at_ms, reason);
        for row in Vec::from_iter(self.rows(slot)) {
            self.set_row(row, 0, dead);
        }
    }

    /// Applies a record of the group `lsn`. Records must be applied in LSN order.
    pub fn apply(&mut self, record: &Record, lsn: Lsn) {
        let mut has_more = self.apply_in_steps(record, lsn);
        while has_more {
            has_more = self.free_confirmed_hooks();
        }
    }

    /// Like [`State::apply`], but does a bounded amount of work, for a core that serves requests. A watermark
    /// can pass every live hook at once, so only some are released. Returns true if [`State::free_confirmed_hooks`]
    /// must be called for the rest.
    ///
    /// Correctness does not depend on when that happens. A hook that is released late only stays live longer.
    /// If a checkpoint includes it, loading the checkpoint applies the same watermark.
    #[must_use]
    pub(crate) fn apply_in_steps(&mut self, record: &Record, lsn: Lsn) -> bool {
        self.applied = self.applied.max(lsn);
        match record {
            Record::Delivery(delivery) => {
                self.apply_delivery(delivery, lsn);
            }
            Record::Finished { first, last } => self.finish_range(*first, *last),
            Record::Dedupe(row) => self.note_dedupe(lsn, *row),
            Record::DedupeGone { hash, id } => {
                let gone = DedupeRow {
                    hash: *hash,
                    id: *id,
                    seq: Seq(0),
                    expires_at_s: 0,
                };
                self.note_dedupe(lsn, gone);
            }
            Record::Archived(seq) => {
                if let Some(slot) = self.slot_of_seq(*seq) {
                    self.release(slot, Holds::ARCHIVE);
                }
            }
            Record::Watermark(mark) => {
                self.meta.watermark = mark.clone();
                return self.free_confirmed_hooks();
            }
            Record::SinkName(name) => {
                self.tally.forget_sink(name.sink);
                self.names.put(name);
            }
            Record::GivenUp(seq) => {
                self.count_damaged(*seq, lsn);
                self.give_up(*seq);
            }
            Record::Audit(row) if row.no == 0 => self.tally.load(&row.body),
            other => self.meta.apply(other),
        }
        false
    }

    /// For an offset or watermark record, returns the current value, which a fence restores. Returns `None`
    /// for other records.
    pub fn before(&self, record: &Record) -> Option<Record> {
        match record {
            Record::Offset(_) => Some(Record::Offset(self.meta.offset)),
            Record::Watermark(_) => Some(Record::Watermark(self.meta.watermark.clone())),
            _ => None,
        }
    }

    /// Removes a re-sequenced record of a fenced group. Its hook was rolled back, so a replay must not treat
    /// it as stored.
    pub fn forget_resequenced(&mut self, mark: &Resequenced) {
        self.meta.forget_resequenced(mark);
    }

    fn apply_delivery(&mut self, delivery: &Delivery, lsn: Lsn) -> HookEnd {
        let Some(row) = self.row_of(delivery.seq, delivery.sink) else {
            return HookEnd::Lives;
        };
        // IMPORTANT: a finished row stays finished. Otherwise an older record applied over a newer checkpoint
        // could create a state that never existed and finish the hook wrongly.
        let old = self.row(row);
        if old.state == RowState::Finished {
            return HookEnd::Lives;
        }
        self.count_end(old.slot, delivery, lsn);
        let state = match delivery.state {
            DeliveryState::Due if delivery.attempts > 0 && crate::planted!(FailureEndsDelivery) => {
                RowState::Finished
            }
            DeliveryState::Due => RowState::Due {
                due_ms: delivery.due_ms,
            },
            DeliveryState::Dead => mismatch::dead_since(delivery.due_ms, delivery.reason),
            DeliveryState::Delivered | DeliveryState::Discarded => RowState::Finished,
        };
        self.set_row(row, delivery.attempts, state)
    }

    fn finish_range(&mut self, first: Seq, last: Seq) {
        // NOTE: for a long range, such as a seq gap at startup, scan the table instead of looking up each
        // seq. This blocks the core for a time proportional to the size of the table.
        const LOOKUPS_MAX: u64 = 1 << 12;
        if last.0 - first.0 < LOOKUPS_MAX {
            for seq in first.0..=last.0 {
                self.finish_seq(Seq(seq));
            }
            return;
        }
        let entries = self.hooks().map(|slot| self.hooks.at(slot));
        let within = entries.filter(|e| (first..=last).contains(&e.seq()));
        let live: Vec<(Seq, bool)> = within.map(|e| (e.seq(), e.in_flight)).collect();
        for &(seq, _) in &live {
            self.finish_seq(seq);
        }
        self.finished.insert_range(first, last);
        for (seq, _) in live.into_iter().filter(|&(_, in_flight)| in_flight) {
            self.finished.remove(seq);
        }
    }

    /// Releases the intake log hold of a batch of hooks that the watermark has passed. Returns true if there
    /// may be more.
    #[must_use]
    pub(crate) fn free_confirmed_hooks(&mut self) -> bool {
        let passed = self.log_held.range(..=self.meta.watermark.seq).copied();
        let passed = passed.filter(|&seq| self.meta.is_confirmed(seq));
        let passed: Vec<Seq> = passed.take(RELEASED_AT_ONCE).collect();
        let mut last = HookSlot(0);
        for &seq in &passed {
            if let Some(slot) = self.slot_behind(last, seq) {
                self.release(slot, Holds::LOG);
                last = slot;
            }
        }
        passed.len() == RELEASED_AT_ONCE
    }
}
