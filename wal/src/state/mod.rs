//! The in-memory state of one shard: the result of applying its records in order.
//!
//! It holds the table of live hooks and their delivery rows, the finished seqs, the dead letters and some
//! small metadata tables. Invariants:
//! - Applying a record twice has no further effect. Nor has applying an old record again, if a newer one
//!   follows. Every counter equals the result of a scan of the table.
//! - A hook is live while it has an unfinished delivery row or a hold. When the last one ends, the hook
//!   leaves the table and its seq is permanently *finished*. A rolled-back hook leaves no trace.
//! - `durable ≤ applied`, and only groups above `durable` can be rolled back. The store calls
//!   [`State::settle`] whenever its durable LSN advances, and [`State::undo_above`] at a fence. At startup it
//!   calls `settle` with a group's LSN before it applies the group.
//! - A hook takes at most 92 bytes with one sink and 12 more per further sink, at the worst load of the hash
//!   indexes. That leaves 4 bytes per row of the memory budget for a parallel array.
//! - The time of a call depends on its input (a hook, a group), not on the size of the table: no call
//!   rehashes, copies or scans the whole table. Exceptions are documented.
//!
//! The state does no I/O, reads no clock and does not schedule deliveries. It is used at startup, by the
//! offline tools and on the shard core, where it has one owner and is never borrowed across an await.

mod apply;
mod backlog;
mod dead;
mod finished;
mod hooks;
mod in_flight;
mod keyed;
mod load;
#[cfg(test)]
pub(crate) mod memory_use;
mod meta;
#[cfg(test)]
pub(crate) mod model;
mod names;
mod rows;
mod segments;
pub(crate) mod sink_counts;
mod table;
pub mod tally;
#[cfg(test)]
mod tests;
mod writers;

pub use backlog::{Backlog, SinkBacklog};
pub use dead::DeadCursor;
pub use finished::SeqSet;
pub use hooks::{HOOKS_ADMITTED_MAX, HOOKS_MAX, HookSlot};
pub(crate) use keyed::Deferred;
pub use keyed::Table;
pub(crate) use load::LoadBatch;
pub use meta::{Meta, RESEQUENCED_MAX, RecordCursor, TRAIL_ROWS_MAX};
pub use names::{NamesFull, SinkNames};
pub use rows::{ATTEMPTS_MAX, RowId, SINKS_PER_HOOK_MAX};
pub use segments::SegmentLive;
pub use sink_counts::SinkCounts;

use std::collections::{BTreeMap, BTreeSet};

use foldhash::quality::FixedState;

use crate::format::row::TableId;
use crate::hash_index::{Fast, Index};
use crate::ids::{HookId, Lsn, SegmentId, Seq, SinkNo};
use crate::record::{DedupeRow, Location, Record};

use dead::DeadLog;
use hooks::HookSlab;
use in_flight::InFlight;
use rows::RowSlab;
use segments::LiveBytes;

/// The reasons, other than unfinished deliveries, for which a hook stays live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holds(u8);

impl Holds {
    /// The empty set of holds.
    pub const NONE: Holds = Holds(0);
    /// The hook is not yet in a confirmed archive object.
    pub const ARCHIVE: Holds = Holds(1);
    /// The intake log has not confirmed the hook yet.
    pub const LOG: Holds = Holds(2);
    /// The hook failed verification and waits to be released or purged. It has no deliveries.
    pub const QUARANTINE: Holds = Holds(4);

    /// The union of both sets.
    pub fn and(self, other: Holds) -> Holds {
        Holds(self.0 | other.0)
    }

    /// This set without the holds in `other`.
    pub fn without(self, other: Holds) -> Holds {
        Holds(self.0 & !other.0)
    }

    /// Whether this set contains every hold in `other`.
    pub fn has(self, other: Holds) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether the set is empty.
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// The encoding used in checkpoints.
    pub fn to_bits(self) -> u8 {
        self.0
    }

    /// Decodes the stored bits, ignoring unknown ones.
    pub fn from_bits(bits: u8) -> Holds {
        Holds(bits & 7)
    }
}

/// The effect of applying a hook record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inserted {
    /// The hook is new and now live. Its deliveries are due immediately.
    New(HookSlot),
    /// The hook was already live. Its location moves to this record once that is durable, and its delivery
    /// rows are unchanged.
    Again(HookSlot),
    /// The seq is already finished, so the record has no effect.
    Finished,
    /// The hook has no sinks and no holds. Its seq is finished once the group is durable.
    Passed,
    /// A live hook with another id has this seq. Nothing was changed.
    Collision(HookSlot),
}

/// A live hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hook {
    /// The hook's number within its shard.
    pub seq: Seq,
    /// The hook's id.
    pub id: HookId,
    /// The position of the hook's record. Its `lsn` is always 0; use [`State::location`] to get it.
    pub location: Location,
    /// What keeps the hook live besides its deliveries.
    pub holds: Holds,
    /// The number of delivery rows, including finished ones.
    pub rows: u16,
    /// The number of unfinished delivery rows, including dead letters.
    pub rows_open: u16,
    /// Whether its group is durable.
    pub is_durable: bool,
}

/// The state of a delivery row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowState {
    /// To be delivered at or after `due_ms`. Times from 2026 to 2060 are stored exactly; any other time means
    /// immediately.
    Due {
        /// The due time in milliseconds since the Unix epoch, or 0 for immediately.
        due_ms: u64,
    },
    /// A dead letter whose sink was owed the hook.
    Failed {
        /// When the delivery became a dead letter, in seconds since the Unix epoch.
        at_s: u32,
        /// A reason code that the caller defines.
        reason: u8,
    },
    /// A dead letter that keeps a [mismatch](crate::format::mismatch). No sink has ever been owed it, so it blocks
    /// nothing, counts toward no backlog, and is sent only if an operator names it.
    Mismatch {
        /// When the hook was received, in seconds since the Unix epoch.
        at_s: u32,
    },
    /// Delivered, purged or permanently discarded.
    Finished,
}

/// A dead letter of either kind, as it is stored and listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// When it became one, in seconds since the Unix epoch.
    pub at_s: u32,
    /// The stored reason code.
    pub reason: u8,
}

impl RowState {
    /// The state of a dead letter with this stored reason code.
    #[inline]
    pub fn dead(at_s: u32, reason: u8) -> RowState {
        match reason {
            crate::format::mismatch::DEAD_REASON => RowState::Mismatch { at_s },
            _ => RowState::Failed { at_s, reason },
        }
    }

    /// For code that stores, lists or counts both kinds of dead letter alike.
    #[inline]
    pub fn dead_letter(self) -> Option<DeadLetter> {
        let (at_s, reason) = match self {
            RowState::Failed { at_s, reason } => (at_s, reason),
            RowState::Mismatch { at_s } => (at_s, crate::format::mismatch::DEAD_REASON),
            RowState::Due { .. } | RowState::Finished => return None,
        };
        Some(DeadLetter { at_s, reason })
    }

    /// Whether it is a dead letter of either kind.
    #[inline]
    pub fn is_dead_letter(self) -> bool {
        self.dead_letter().is_some()
    }
}

/// The delivery of one hook to one sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The hook being delivered.
    pub slot: HookSlot,
    /// The destination of the delivery.
    pub sink: SinkNo,
    /// Attempts made, counted up to [`ATTEMPTS_MAX`].
    pub attempts: u16,
    /// Whether the delivery is due, dead or finished.
    pub state: RowState,
}

/// Whether a hook is still in the table after one of its rows or holds ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookEnd {
    /// The hook has an unfinished delivery or a hold, or its group is not yet durable. In the last case,
    /// [`State::settle`] finishes it.
    Lives,
    /// The hook with this seq left the table. Its slot and row ids are no longer valid.
    Gone(Seq),
}

/// Totals that are maintained incrementally and always equal a scan of the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Live hooks.
    pub hooks: u64,
    /// Deliveries that wait for their first attempt.
    pub rows_pending: u64,
    /// Deliveries that are scheduled for a retry.
    pub rows_scheduled: u64,
    /// Dead letters.
    pub rows_dead: u64,
    /// Hooks that wait to be archived.
    pub held_by_archive: u64,
    /// Hooks that wait for confirmation by the intake log.
    pub held_by_log: u64,
}

/// A hook that was rolled back because its group failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Undone {
    /// The hook's seq, which is never assigned to another hook.
    pub seq: Seq,
    /// The hook's id.
    pub id: HookId,
}

const RECENT_HOOKS: usize = 2048;

/// The state of one shard.
pub struct State {
    hooks: HookSlab,
    rows: RowSlab,
    by_seq: Index<Fast>,
    /// The probable slots of recent hooks, by the low bits of the seq.
    recent: Box<[u32; RECENT_HOOKS]>,
    by_id: Index<Fast>,
    hasher: FixedState,
    finished: SeqSet,
    dead: DeadLog,
    live_bytes: LiveBytes,
    backlogs: backlog::Backlogs,
    in_flight: InFlight,
    durable: Lsn,
    applied: Lsn,
    counts: Counts,
    by_sink: Vec<sink_counts::SinkRows>,
    dedupe_ready: Vec<DedupeRow>,
    /// Live hooks that wait for the watermark. The limit on pending hooks also bounds this set.
    log_held: BTreeSet<Seq>,
    meta: Meta,
    tables: BTreeMap<TableId, Table>,
    pub(crate) tally: tally::Tally,
    quarantined_bytes: u64,
    names: SinkNames,
    /// One past the highest sink number that any hook or freed name has used.
    sinks_end: u32,
    watch: Option<Watch>,
    fences: u64,
}

/// Tracks the hooks that finish after a running checkpoint has written their entries.
#[derive(Debug, Default)]
struct Watch {
    /// The checkpoint has written the hook slots below this number.
    cursor: u32,
    /// The hooks that finished after their entry was written. Grows only while a checkpoint runs.
    gone: Vec<Seq>,
}

impl State {
    /// Creates an empty state. `seed` keys the hash indexes and should be random.
    pub fn new(seed: u64) -> State {
        State::with_expected(seed, 0)
    }

    /// Creates an empty state with indexes sized for `hooks` live hooks, so that loading them is fast.
    pub fn with_expected(seed: u64, hooks: usize) -> State {
        State {
            hooks: HookSlab::default(),
            rows: RowSlab::default(),
            by_seq: Index::with_expected(hooks),
            recent: Box::new([0; RECENT_HOOKS]),
            by_id: Index::with_expected(hooks),
            hasher: FixedState::with_seed(seed),
            finished: SeqSet::new(),
            dead: DeadLog::default(),
            live_bytes: LiveBytes::default(),
            backlogs: backlog::Backlogs::default(),
            in_flight: InFlight::default(),
            durable: Lsn(0),
            applied: Lsn(0),
            counts: Counts::default(),
            by_sink: Vec::new(),
            tally: tally::Tally::default(),
            dedupe_ready: Vec::new(),
            log_held: BTreeSet::new(),
            meta: Meta::default(),
            tables: BTreeMap::new(),
            quarantined_bytes: 0,
            names: SinkNames::default(),
            sinks_end: 0,
            watch: None,
            fences: 0,
        }
    }

    /// The totals of live hooks, deliveries and holds.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The newest group applied.
    pub fn applied(&self) -> Lsn {
        self.applied
    }

    /// The newest group known to be durable.
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// The metadata tables: watermark, intake offset, incarnations, trails and counters.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The mapping between sink numbers and names.
    pub fn names(&self) -> &SinkNames {
        &self.names
    }

    /// Returns the number of a sink, assigning one if the sink is new. For a new sink it also returns a
    /// record, which the caller must write before the first hook that uses the number.
    pub fn sink_no(
        &mut self,
        tenant: &[u8],
        source: &[u8],
        name: &[u8],
    ) -> Result<(SinkNo, Option<Record>), NamesFull> {
        let has_rows = |no: SinkNo| {
            self.by_sink
                .get(usize::from(no.0))
                .is_some_and(|sink| sink.rows > 0)
        };
        let (sink, new) = self
            .names
            .assign(tenant, source, name, self.sinks_end, has_rows)?;
        Ok((sink, new.map(Record::SinkName)))
    }

    /// The next seq to assign.
    pub fn next_seq(&self) -> Seq {
        self.meta.next_seq
    }

    /// The number of live hooks.
    pub fn live_hooks(&self) -> u64 {
        self.counts.hooks
    }

    /// The finished seqs.
    pub fn finished(&self) -> &SeqSet {
        &self.finished
    }

    /// The number and total size of the live hooks in `segment`.
    pub fn live_in(&self, segment: SegmentId) -> SegmentLive {
        self.live_bytes.of(segment)
    }

    /// Every segment with a live hook, in ascending order.
    pub fn segments_live(&self) -> impl Iterator<Item = (SegmentId, SegmentLive)> + '_ {
        self.live_bytes.iter()
    }

    /// Bytes of the records of all live hooks.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes.bytes()
    }

    /// The oldest live seq. After many hooks finish at once, the next few calls may return a lower bound.
    pub fn oldest_live(&mut self) -> Option<Seq> {
        self.hooks.oldest()
    }

    /// The number of rollbacks so far. A checkpoint is invalid if it changes while the checkpoint is built.
    pub fn fences(&self) -> u64 {
        self.fences
    }

    /// Starts recording, for a checkpoint, the hooks that finish in slots below the [`State::watch_at`]
    /// cursor.
    pub(crate) fn watch_begin(&mut self) {
        self.watch = Some(Watch::default());
    }

    pub(crate) fn watch_at(&mut self, cursor: u32) {
        if let Some(watch) = &mut self.watch {
            watch.cursor = cursor;
        }
    }

    /// Stops recording finished hooks for a checkpoint, and returns their seqs.
    pub(crate) fn watch_take(&mut self) -> Vec<Seq> {
        self.watch.take().unwrap_or_default().gone
    }

    /// Returns the next sink name, re-sequenced or trail record for a checkpoint. Together with
    /// [`Meta::marks`], these records describe everything except hooks, keyed rows and finished seqs.
    pub fn next_record(&self, cursor: &mut RecordCursor) -> Option<Record> {
        cursor.next(&self.names, &self.meta)
    }

    /// Bytes this state holds on the heap.
    pub fn memory_bytes(&self) -> usize {
        self.hooks.memory_bytes()
            + self.rows.memory_bytes()
            + self.by_seq.memory_bytes()
            + self.by_id.memory_bytes()
            + self.dead.memory_bytes()
            + self.by_sink.capacity() * size_of::<sink_counts::SinkRows>()
            + self.finished.memory_bytes()
            + self.in_flight.memory_bytes()
            + self.meta.memory_bytes()
            + self.table_bytes()
            + self.tally.memory_bytes()
            + self.names.memory_bytes()
            + self.log_held.len() * 16
            + self.dedupe_ready.capacity() * size_of::<DedupeRow>()
    }
}
