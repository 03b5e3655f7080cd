//! Decides what to do with each replayed record, based on its seq and hook id.
//!
//! [`decide`] is the decision table. [`ShardApply`] looks each record up, carries out the decision,
//! and commits each batch together with the new offset. Runs on a shard core and offline.

mod lookup;
pub(crate) mod routes;
mod shard;
#[cfg(test)]
mod tests;

pub(crate) use lookup::rejected;
pub use lookup::{DryShard, is_present};
pub use routes::{CurrentSource, CurrentSources, Grouping, SinkFilter};
pub use shard::{Back, Encode, Groups, Resumed, Room, Settings, ShardApply, Subject};

use ankusa_intake::Replayed;

/// Whether a replayed record is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readable {
    /// The envelope is intact and matches the record's headers.
    Whole,
    /// The envelope's version needs a newer release.
    Newer,
    /// The value is not an envelope, or contradicts the record's headers.
    Broken,
}

/// What the shard has at the record's seq.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The seq is unused: its hook was never stored, was rolled back or was lost.
    Nothing,
    /// The same hook is live.
    SameHook,
    /// The same hook is live, but its stored copy is damaged.
    SameDamaged,
    /// A different hook is live.
    OtherHook,
    /// A finished hook that is proved to be the record's hook.
    FinishedHere,
    /// A finished hook that cannot be proved to be the record's hook.
    FinishedElsewhere,
}

/// The action for a replayed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Row {
    /// Store it under its original seq, for the source's current sinks.
    Apply,
    /// Store it under its original seq as a dead letter, because its source is not configured.
    Unroutable,
    /// Skip it, because the shard already has or had the hook. This is the common case, and covers
    /// duplicate records in any order.
    Present,
    /// Rewrite its bytes under its seq, and keep its delivery state.
    Restore,
    /// Store it under a new seq, with a mark that makes the next replay count it as present.
    Resequence,
    /// Like `Resequence`, but as a dead letter, because its source is not configured.
    ResequenceUnroutable,
    /// Skip it, and keep the offset below it until a newer release applies it.
    Hold,
    /// Skip it permanently, because no release can read it as a hook.
    Reject,
}

/// Returns the action for a record, and a label for the rule that applied. `marked` is true if an
/// earlier replay resequenced the record, and `known` if its source is configured.
pub fn decide(readable: Readable, place: Place, marked: bool, known: bool) -> (Row, &'static str) {
    match (readable, place, marked, known) {
        (Readable::Newer, ..) => (Row::Hold, "a version above ours"),
        (Readable::Broken, ..) => (Row::Reject, "not a hook, whatever reads it"),
        (_, Place::SameDamaged, ..) => (Row::Restore, "its bytes here are damaged"),
        (_, Place::SameHook, ..) => (Row::Present, "the same hook is live"),
        (_, Place::FinishedHere, ..) => (Row::Present, "the same hook is finished"),
        (_, Place::OtherHook | Place::FinishedElsewhere, true, _) => {
            (Row::Present, "re-sequenced before")
        }
        (_, Place::OtherHook | Place::FinishedElsewhere, false, true) => {
            (Row::Resequence, "the seq is another hook's")
        }
        (_, Place::OtherHook | Place::FinishedElsewhere, false, false) => (
            Row::ResequenceUnroutable,
            "the seq is another hook's, and no source",
        ),
        (_, Place::Nothing, true, _) => (Row::Present, "re-sequenced, its neighbour undone"),
        (_, Place::Nothing, false, true) => (Row::Apply, "not there"),
        (_, Place::Nothing, false, false) => (Row::Unroutable, "not there, and no source"),
    }
}

/// Replayed records of one shard, in log order.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The batch's sequence number within its shard, counted from 0 without gaps.
    pub turn: u64,
    /// The records to apply. May be empty if the batch only advances the offset.
    pub records: Vec<Replayed>,
    /// Every record of the shard below this position is in this batch or an earlier one. `None`
    /// leaves the offset unchanged.
    pub below: Option<u64>,
    /// The lowest position that was skipped for a newer release. The offset stays below it.
    pub hold: Option<u64>,
}

/// Counts of replayed records by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// All records that were examined.
    pub records: u64,
    /// Records stored under their original seq.
    pub applied: u64,
    /// Records skipped because the shard already has or had the hook.
    pub present: u64,
    /// Records stored under a new seq.
    pub collided: u64,
    /// Records stored as dead letters because their source is not configured.
    pub unroutable: u64,
    /// Records rewritten because the stored copy was damaged.
    pub restored: u64,
    /// Invalid records, which are skipped permanently.
    pub malformed: u64,
    /// Records skipped because they need a newer release.
    pub held: u64,
    /// The lowest position of the records counted in `held`.
    pub hold: Option<u64>,
    /// The highest incarnation in any record.
    pub incarnation: u32,
}

impl std::ops::AddAssign for Applied {
    fn add_assign(&mut self, other: Applied) {
        self.records += other.records;
        self.applied += other.applied;
        self.present += other.present;
        self.collided += other.collided;
        self.unroutable += other.unroutable;
        self.restored += other.restored;
        self.malformed += other.malformed;
        self.held += other.held;
        self.hold = lower(self.hold, other.hold);
        self.incarnation = self.incarnation.max(other.incarnation);
    }
}

/// The lower of two optional positions. `None` only if both are `None`.
pub fn lower(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

/// Why a record of the intake log is not a hook that this release can read.
pub fn why_unreadable(record: &ankusa_intake::Replayed) -> Option<&'static str> {
    rejected(record).map(|(_, what)| what)
}
