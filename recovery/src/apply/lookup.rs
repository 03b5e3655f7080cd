//! Validates a replayed record and looks up what the shard has at its seq. Also counts the results
//! of a dry run.
//!
//! Record bytes are untrusted input until they have been validated here. No I/O.

use std::collections::HashSet;

use ankusa_intake::Replayed;
use ankusa_intake::record::SEQ_END;
use ankusa_wal::format::envelope::{ENVELOPE_VERSION, writer_of};
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Envelope, HookId, Resequenced, Seq, State, WriterId, planted};

use super::{Applied, Batch, CurrentSources, Place, Readable, Row, decide};
use crate::quarantine::is_sealed;

const NO_KEY: &str = "it is a quarantined request that no key in backup.signing_key opens";

/// Limit on the hook ids that a dry run remembers per shard.
const DRY_IDS_MAX: usize = 1 << 20;

/// A validated record that borrows its bytes.
pub(super) struct Read<'a> {
    pub(super) seq: Seq,
    pub(super) id: HookId,
    /// `None` in records of release 0.1.0.
    pub(super) writer: Option<WriterId>,
    pub(super) envelope: Envelope<'a>,
    /// The entry in the index of the quarantine, if the request failed verification.
    pub(super) quarantine: Option<&'a [u8]>,
}

impl Read<'_> {
    /// The mark that records which hook the shard stored under this seq. It is written only for
    /// hooks without a writer id. No hook has seq 0, so the key is free.
    pub(super) fn id_mark(&self) -> Resequenced {
        Resequenced {
            old: Seq(0),
            id: self.id,
            new: self.seq,
        }
    }

    /// Whether the hook that the shard stored under this seq is provably this one.
    pub(super) fn is_proved(&self, state: &State) -> bool {
        let (meta, mark) = (state.meta(), self.id_mark());
        meta.writer_of(self.seq) == self.writer
            && (self.writer.is_some() || meta.resequenced(mark.old, mark.id) == Some(mark.new))
    }

    /// The seq under which an earlier replay stored this hook, unless a repair dropped that copy.
    pub(super) fn resequenced(&self, state: &State) -> Option<Seq> {
        let new = state.meta().resequenced(self.seq, self.id)?;
        let live = state.slot_of_seq(new).and_then(|slot| state.hook(slot));
        (live.is_some_and(|hook| hook.id == self.id) || state.finished().contains(new))
            .then_some(new)
    }
}

/// Parses and validates a record. The error classifies a record that must not be applied.
pub(super) fn read(record: &Replayed) -> Result<Read<'_>, (Readable, &'static str)> {
    let envelope = match Envelope::parse(&record.value) {
        Ok(envelope) => envelope,
        Err(error) => {
            let version = record.value.first_chunk::<2>();
            let is_newer = version.is_some_and(|v| u16::from_le_bytes(*v) > ENVELOPE_VERSION);
            return Err(match is_newer {
                true if is_sealed(&record.value) => (Readable::Newer, NO_KEY),
                true => (Readable::Newer, "envelope version"),
                false => (Readable::Broken, error.what),
            });
        }
    };
    let (seq, id) = (Seq(record.seq), HookId(record.id));
    let what = if envelope.seq != seq {
        "the seq in its headers differs from its envelope"
    } else if envelope.id != id {
        "the hook id in its headers differs from its envelope"
    } else if seq.0 == 0 || seq.0 >= SEQ_END {
        "the seq is out of range"
    } else {
        return Ok(Read {
            seq,
            id,
            writer: writer_of(&record.value),
            envelope,
            quarantine: record.quarantine.as_deref(),
        });
    };
    Err((Readable::Broken, what))
}

/// Why a record must not be applied to any shard, or `None` if it is valid.
pub(crate) fn rejected(record: &Replayed) -> Option<(Readable, &'static str)> {
    read(record).err()
}

/// Whether applying the record would write no hook.
pub fn is_present(state: &State, record: &Replayed, damaged: &[Seq]) -> bool {
    let Ok(read) = read(record) else {
        return true;
    };
    let is_damaged = damaged.binary_search(&read.seq).is_ok();
    let place = place(state, &read, is_damaged);
    matches!(place, Place::SameHook | Place::FinishedHere) || read.resequenced(state).is_some()
}

/// What the shard has at the record's seq.
pub(super) fn place(state: &State, read: &Read<'_>, is_damaged: bool) -> Place {
    let (seq, id) = (read.seq, read.id);
    if planted!(ReplayTrustsOrder) && seq < state.next_seq() {
        return Place::SameHook;
    }
    // The quarantine has one hook for each ID. A repair can have copied it from a backup to another seq.
    if read.quarantine.is_some() && state.quarantined(id).is_some_and(|own| own != seq) {
        return Place::FinishedHere;
    }
    if let Some(hook) = state.slot_of_seq(seq).and_then(|slot| state.hook(slot)) {
        return match (hook.id == id, is_damaged) {
            (true, false) => Place::SameHook,
            (true, true) => Place::SameDamaged,
            (false, _) => Place::OtherHook,
        };
    }
    if !state.finished().contains(seq) {
        return Place::Nothing;
    }
    let is_proved = read.is_proved(state) || planted!(ReplayIgnoresWriter);
    if is_proved && !planted!(ReplayFinishedAsNew) {
        Place::FinishedHere
    } else {
        Place::FinishedElsewhere
    }
}

/// A read-only shard for a dry run.
pub struct DryShard {
    state: State,
    /// Seqs that a real run would have written by now.
    written: SeqSet,
    /// Hooks that a real run would have written, up to [`DRY_IDS_MAX`].
    written_ids: HashSet<HookId>,
    /// Seqs of live hooks that the replay found in the log.
    seen: SeqSet,
}

impl DryShard {
    /// Wraps a state from [`ankusa_wal::open::read_only`], or an empty state for a shard that a
    /// real run would add.
    pub fn new(state: State) -> DryShard {
        DryShard {
            state,
            written: SeqSet::new(),
            written_ids: HashSet::new(),
            seen: SeqSet::new(),
        }
    }

    /// The number of live hooks that a real run would republish.
    pub fn unseen(&self) -> u64 {
        let state = &self.state;
        let hooks = state.hooks().filter_map(|slot| state.hook(slot));
        let hooks = hooks.filter(|hook| !hook.holds.has(ankusa_wal::state::Holds::QUARANTINE));
        let is_due = |seq| !state.meta().is_confirmed(seq) && !self.seen.contains(seq);
        hooks.filter(|hook| is_due(hook.seq)).count() as u64
    }

    /// The shard's state, which the dry run does not change.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Counts what a real run would do. A real run can count more collisions, because a
    /// re-sequenced hook may take the seq of a later record.
    pub fn count(&mut self, batch: &Batch, sources: &dyn CurrentSources) -> Applied {
        let mut counts = Applied::default();
        for record in &batch.records {
            counts.records += 1;
            counts.incarnation = counts.incarnation.max(record.incarnation);
            let row = match read(record) {
                Err((readable, _)) => decide(readable, Place::Nothing, false, true).0,
                Ok(read) if self.written_ids.contains(&read.id) => Row::Present,
                Ok(read) => {
                    let (tenant, source) = (read.envelope.tenant, read.envelope.source);
                    let place = match self.written.contains(read.seq) {
                        true => Place::OtherHook,
                        false => place(&self.state, &read, false),
                    };
                    let marked = read.resequenced(&self.state).is_some();
                    let known = sources.source(tenant, source).is_some();
                    let row = decide(Readable::Whole, place, marked, known).0;
                    if place == Place::SameHook {
                        self.seen.insert(read.seq);
                    }
                    if matches!(row, Row::Apply | Row::Unroutable) {
                        self.written.insert(read.seq);
                    }
                    if row != Row::Present && self.written_ids.len() < DRY_IDS_MAX {
                        self.written_ids.insert(read.id);
                    }
                    row
                }
            };
            count(&mut counts, row, record.position);
        }
        counts
    }
}

/// Counts the action taken for one record.
pub(super) fn count(counts: &mut Applied, row: Row, position: u64) {
    match row {
        Row::Apply => counts.applied += 1,
        Row::Unroutable => counts.unroutable += 1,
        Row::Present => counts.present += 1,
        Row::Restore => counts.restored += 1,
        Row::Resequence => counts.collided += 1,
        Row::ResequenceUnroutable => {
            counts.collided += 1;
            counts.unroutable += 1;
        }
        Row::Hold => {
            counts.held += 1;
            counts.hold = super::lower(counts.hold, Some(position));
        }
        Row::Reject => counts.malformed += 1,
    }
}
