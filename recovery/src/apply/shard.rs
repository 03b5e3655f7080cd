//! Applies replayed batches to one shard. Each group holds hooks together with the offset that
//! covers them.
//!
//! Invariants:
//!
//! - Batches are encoded in the order of their `turn`. A fence rewinds to the first batch that it
//!   rolled back, so an offset is never written before a record below it.
//! - Records are looked up while their group is built, with no yield between the lookup and the
//!   write.
//! - The offset never passes a hold, and only a hold can lower it.
//!
//! Nothing is allocated per record except what the group keeps. [`group`] builds the groups, and
//! [`extra_records`] derives the records that accompany a hook. Runs on a shard core and offline.

mod group;

mod extra_records;

mod resume;

mod subjects;

pub use resume::Resumed;
pub use subjects::Subject;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use ankusa_intake::Replayed;
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::format::record::record_len;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::SeqSet;
use ankusa_wal::{
    DedupeRow, Disk, GroupBuilder, HookId, Incarnation, IntakeIdentity, IntakeOffset, LogOffset,
    Outcome, Record, Resequenced, Seq, ShardId, State, Store, Watermark, mutations,
};

use self::subjects::Subjects;
use super::lookup::is_present;
use super::routes::{CurrentSources, Routes};
use super::{Applied, Batch, lower};
use crate::port::{PortError, ShardEnd, ShardMark};

/// The space reserved for the records that accompany a hook.
const AFTER_BYTES: usize = 256;

/// A closure that adds records to a newly begun group.
pub type Encode<D> = Box<dyn FnOnce(&mut GroupBuilder<D>)>;

/// The space that a group needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The approximate total size of its records.
    pub bytes: usize,
    /// The size of its first record.
    pub first: usize,
    /// Whether the group contains hooks.
    pub has_hooks: bool,
}

/// Writes a replay's groups through the shard's single writer.
pub trait Groups<D: Disk> {
    /// The store that the groups are written to.
    fn store(&self) -> &Store<D>;

    /// Begins a group with this much room, encodes and submits it, and resolves to its outcome. A
    /// call made after a fence waits until the store accepts writes again.
    ///
    /// Concurrent calls are served in order, except that on a full disk groups with hooks wait for
    /// space and let the others pass.
    fn write(&self, room: Room, encode: Encode<D>) -> LocalFuture<Result<Outcome, PortError>>;

    /// Records on disk that the store may have keyed rows, unless that is recorded already.
    fn allow_rows(&self) -> LocalFuture<Result<(), PortError>> {
        Box::pin(async { Ok(()) })
    }

    /// Lets other tasks run, if they have waited long enough.
    fn pause(&self) -> LocalFuture<()> {
        Box::pin(async {})
    }

    /// Reports deliveries that a lost host had ended, once those ends are durable here.
    fn resumed(&self, _deliveries: &[Resumed]) {}
}

/// The settings for replaying into one shard.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The shard to replay into.
    pub shard: ShardId,
    /// The name of the placeholder sink for hooks whose source is not configured.
    pub unroutable_sink: &'static [u8],
    /// The dead-letter reason code for those hooks.
    pub unroutable_reason: u8,
    /// How the store was created. A new or restored store learns past incarnations from the log.
    pub origin: StoreOrigin,
    /// The sorted seqs of live hooks whose stored copy is damaged. They are rewritten if the log
    /// has them.
    pub damaged: Vec<Seq>,
    /// The lost seqs, as ascending, disjoint, half-open ranges. If there are any, the replay
    /// records which seqs it recovers.
    pub lost: Vec<(Seq, Seq)>,
    /// Skip records that need a newer release permanently, without holding back the offset.
    pub give_up: bool,
    /// The size limit of a group.
    pub group_bytes: usize,
    /// The memory for the [`Subject`] of stored hooks. The others are read from the disk when they are needed.
    pub subject_bytes_max: usize,
}

/// The seqs that a replay found in the log for a shard that lost data.
#[derive(Clone, Debug, Default)]
pub struct Back {
    /// Seqs whose records this run wrote.
    pub written: SeqSet,
    /// Seqs in the lost ranges that were already stored or delivered before this run.
    pub there: SeqSet,
}

/// The replay state of one shard. Clones share the same state.
pub struct ShardApply<D: Disk>(Rc<Inner<D>>);

impl<D: Disk> Clone for ShardApply<D> {
    fn clone(&self) -> Self {
        ShardApply(Rc::clone(&self.0))
    }
}

struct Inner<D: Disk> {
    groups: Rc<dyn Groups<D>>,
    sources: Rc<dyn CurrentSources>,
    settings: Settings,
    cells: RefCell<Cells>,
}

struct Cells {
    turn: u64,
    waiting: Vec<Waker>,
    hold: Option<u64>,
    seen: SeqSet,
    back: Back,
    routes: Routes,
    /// Incarnations learned in this run, and their first seqs.
    learned: BTreeMap<u32, Seq>,
    /// The hooks in the group that is being built, by seq.
    in_group: HashMap<Seq, HookId, foldhash::fast::RandomState>,
    marks_in_group: Vec<Resequenced>,
    scratch: Vec<u8>,
    seq_max: Seq,
    /// The store's next seq when the run began.
    seq_end: Seq,
    /// Damaged hooks that this run has rewritten, so that each is rewritten only once.
    restored: SeqSet,
    named: u64,
    /// The details of the hooks that this run has stored, which save reading them again.
    subjects: Subjects,
    /// The quarantined requests that this run has stored. The limits of the quarantine bound their number.
    quarantined: HashSet<HookId>,
    /// See [`ShardApply::apply_while_serving`].
    is_serving: bool,
}

/// The part of a batch that fitted into one group.
#[derive(Default)]
struct Part {
    in_turn: bool,
    end: usize,
    is_whole: bool,
    counts: Applied,
    rows: Vec<DedupeRow>,
    /// Records that must follow a hook of this group but did not fit into it.
    follow: Vec<Record>,
    error: Option<PortError>,
    /// The time spent in the filters of sinks.
    filter_ms: u64,
}

impl<D: Disk> ShardApply<D> {
    /// Creates the replay state for an open shard that does not accept hooks yet.
    pub fn new(
        groups: Rc<dyn Groups<D>>,
        sources: Rc<dyn CurrentSources>,
        settings: Settings,
    ) -> Self {
        let seq_end = groups.store().state().next_seq();
        let subject_bytes_max = settings.subject_bytes_max;
        ShardApply(Rc::new(Inner {
            groups,
            sources,
            settings,
            cells: RefCell::new(Cells {
                turn: 0,
                waiting: Vec::new(),
                hold: None,
                seen: SeqSet::new(),
                back: Back::default(),
                routes: Routes::default(),
                learned: BTreeMap::new(),
                in_group: HashMap::default(),
                marks_in_group: Vec::new(),
                scratch: Vec::new(),
                seq_max: Seq(0),
                seq_end,
                restored: SeqSet::new(),
                named: 0,
                subjects: Subjects::new(subject_bytes_max),
                quarantined: HashSet::new(),
                is_serving: false,
            }),
        }))
    }

    /// Applies a batch and returns when all of it is durable.
    ///
    /// # Cancel safety
    /// Dropping the future leaves a prefix of the batch applied, and later batches then wait
    /// indefinitely.
    pub async fn apply(&self, batch: Batch) -> Result<Applied, PortError> {
        let inner = &self.0;
        if (batch.records.iter()).any(|record| record.quarantine.is_some()) {
            inner.groups.allow_rows().await?;
        }
        let batch = Rc::new(batch);
        let (mut done, mut sum) = (0, Applied::default());
        // Records still owed for hooks of a durable group. They are kept if the next group is
        // fenced.
        let mut follow: Vec<Record> = Vec::new();
        loop {
            self.turn(batch.turn).await;
            let room = inner.room(&batch.records[done..]);
            let part = Rc::new(RefCell::new(Part::default()));
            let encode: Encode<D> = {
                let (inner, batch, part) = (Rc::clone(inner), Rc::clone(&batch), Rc::clone(&part));
                let follow = follow.clone();
                Box::new(move |group| {
                    *part.borrow_mut() = inner.encode(&batch, done, follow, group)
                })
            };
            let outcome = inner.groups.write(room, encode).await?;
            let part = part.take();
            if outcome == Outcome::Fenced {
                inner.rewind(batch.turn);
                continue;
            }
            if !part.in_turn {
                continue;
            }
            mutations::point("recover.applied");
            inner.sources.remember(&part.rows);
            sum += part.counts;
            done = part.end;
            follow = part.follow;
            if let Some(error) = part.error {
                return Err(error);
            }
            if part.is_whole {
                return Ok(sum);
            }
        }
    }

    /// Applies records of other writers to a shard that is accepting hooks. Each missing hook gets
    /// a new seq, so the records may come from any shard. The offset does not change.
    ///
    /// # Cancel safety
    /// Dropping it leaves a prefix of the records applied.
    pub async fn apply_while_serving(self, records: Vec<Replayed>) -> Result<Applied, PortError> {
        self.0.cells.borrow_mut().is_serving = true;
        let turn = self.0.cells.borrow().turn;
        self.apply(Batch {
            turn,
            records,
            ..Batch::default()
        })
        .await
    }

    /// Ends a replay with one durable group that holds the offset, the next seq, the incarnation's
    /// first seq and the log identity. Calling it again changes nothing, except that the next seq
    /// may leap further.
    pub async fn end(&self, end: ShardEnd) -> Result<(), PortError> {
        let records = {
            let cells = self.0.cells.borrow();
            let store = self.0.groups.store();
            let next = if cells.seq_max >= cells.seq_end {
                store.next_seq().max(cells.seq_max.next().leap())
            } else {
                store.next_seq()
            };
            let state = store.state();
            let mut records = vec![Record::NextSeq(next)];
            // A restore recorded the new incarnation at the end of the backup. Replayed seqs above
            // that point belong to the previous incarnation, so the start must move up.
            let is_restored = self.0.settings.origin == StoreOrigin::Restored;
            let has_row = |incarnation| {
                let mut rows = state.meta().incarnations();
                rows.any(|row| row.incarnation == incarnation)
            };
            if let Some(incarnation) = end.incarnation
                && (is_restored || !has_row(incarnation))
            {
                let is_first = state.meta().incarnations().next().is_none() && cells.seq_max.0 == 0;
                let first_seq = if is_first { Seq(0) } else { next };
                records.push(Record::Incarnation(Incarnation {
                    incarnation,
                    first_seq,
                }));
            }
            if let Some((node, partition, log)) = end.identity {
                let identity = IntakeIdentity {
                    node: node.into_bytes().into(),
                    partition,
                    log: log.into_bytes().into(),
                };
                if state.meta().intake.as_ref() != Some(&identity) {
                    records.push(Record::IntakeIdentity(identity));
                }
            }
            if let Some(offset) = end.offset {
                let hold = lower(end.hold, cells.hold);
                records.push(Record::Offset(next_offset(
                    &state,
                    Some(offset),
                    hold,
                    true,
                )));
            }
            records
        };
        self.write(records).await
    }

    /// The shard's current offset and next seq.
    pub fn mark(&self) -> ShardMark {
        let store = self.0.groups.store();
        ShardMark::new(self.0.settings.shard, &store.state(), store.next_seq())
    }

    /// Writes the first incarnation row of a shard that has none. The hooks of a restored store
    /// belong to the incarnation before the restore.
    pub async fn number_incarnation(&self, incarnation: u32) -> Result<(), PortError> {
        let has_none = {
            let state = self.0.groups.store().state();
            state.meta().incarnations().next().is_none()
        };
        if has_none && self.0.settings.origin != StoreOrigin::Fresh {
            let before = match self.0.settings.origin {
                StoreOrigin::Restored => incarnation.saturating_sub(1).max(1),
                _ => incarnation,
            };
            let row = Incarnation {
                incarnation: before,
                first_seq: Seq(0),
            };
            self.write(vec![Record::Incarnation(row)]).await?;
        }
        Ok(())
    }

    /// Durably resets the offset and the watermark, because the log lost records.
    pub async fn forget_log(&self) -> Result<(), PortError> {
        let records = vec![
            Record::Offset(IntakeOffset::default()),
            Record::Watermark(Watermark::default()),
        ];
        self.write(records).await
    }

    /// Writes records in one group, whatever the limits of a group are, and returns when it is durable. It retries
    /// after a fence, and if queued records have taken the rest of the segment.
    pub async fn write(&self, records: Vec<Record>) -> Result<(), PortError> {
        let bytes: usize = records.iter().map(record_len).sum();
        let room = Room {
            bytes,
            first: bytes,
            has_hooks: false,
        };
        loop {
            let (records, has_room) = (records.clone(), Rc::new(Cell::new(false)));
            let reserved = Rc::clone(&has_room);
            let encode: Encode<D> = Box::new(move |group| {
                reserved.set(group.reserve(bytes));
                if reserved.get() {
                    records.into_iter().for_each(|record| group.record(record));
                }
            });
            if self.0.groups.write(room, encode).await? == Outcome::Durable && has_room.get() {
                return Ok(());
            }
        }
    }

    /// The seqs of this shard that the replay found in the log.
    pub fn seen(&self) -> SeqSet {
        self.0.cells.borrow().seen.clone()
    }

    /// The seqs recovered so far. Empty unless [`Settings::lost`] is set.
    pub fn back(&self) -> Back {
        self.0.cells.borrow().back.clone()
    }

    /// The store that the replay writes to.
    pub fn store(&self) -> &Store<D> {
        self.0.groups.store()
    }

    #[cfg(test)]
    pub(crate) fn groups_for_tests(&self) -> &dyn Groups<D> {
        &*self.0.groups
    }

    async fn turn(&self, turn: u64) {
        poll_fn(|cx| {
            let mut cells = self.0.cells.borrow_mut();
            if cells.turn == turn {
                return Poll::Ready(());
            }
            cells.waiting.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// The offset to write after a batch. Only a hold can lower it. With `is_end`, `hold` replaces the
/// stored hold even if it is `None`.
fn next_offset(state: &State, below: Option<u64>, hold: Option<u64>, is_end: bool) -> IntakeOffset {
    let now = state.meta().offset;
    let read = below.and_then(|below| below.checked_sub(1)).map(LogOffset);
    let mut offset = now.offset.max(read);
    if let Some(hold) = hold {
        offset = offset.min(hold.checked_sub(1).map(LogOffset));
    }
    let hold = hold.map(LogOffset);
    IntakeOffset {
        offset,
        hold: if is_end { hold } else { hold.or(now.hold) },
    }
}

/// The limit on the size of a row in the index of the quarantine, without its value.
const INDEX_ROW_BYTES: usize = 64;

/// The approximate space that a record needs in a group.
fn room_of(record: &Replayed) -> usize {
    let entry_bytes = record.quarantine.as_ref().map_or(0, |entry| entry.len());
    record.value.len() + entry_bytes + INDEX_ROW_BYTES + AFTER_BYTES
}

impl<D: Disk> Inner<D> {
    /// The space that the next group needs for these records.
    fn room(&self, records: &[Replayed]) -> Room {
        // Records that are already stored need no space, and usually all are. Such a batch must not
        // wait for space on a full disk.
        let state = self.groups.store().state();
        let missing = |record: &Replayed| match is_present(&state, record, &self.settings.damaged) {
            true => 0,
            false => room_of(record),
        };
        let first = records.first().map_or(0, missing).max(AFTER_BYTES);
        let bytes: usize = records.iter().map(missing).sum();
        Room {
            bytes: (bytes + AFTER_BYTES)
                .min(self.settings.group_bytes)
                .max(first),
            first,
            has_hooks: bytes > 0,
        }
    }

    /// Returns to batch `turn` after a fence rolled back its group.
    fn rewind(&self, turn: u64) {
        let mut cells = self.cells.borrow_mut();
        cells.restored = SeqSet::new();
        if turn < cells.turn {
            cells.turn = turn;
            cells.wake();
        }
    }
}

impl Cells {
    fn wake(&mut self) {
        for waker in self.waiting.drain(..) {
            waker.wake();
        }
    }

    /// Records a recovered seq if the shard lost data. The lost ranges may be incomplete, so every
    /// written seq counts as recovered.
    fn record_recovered(&mut self, lost: &[(Seq, Seq)], seq: Seq, wrote: bool) {
        if lost.is_empty() {
            return;
        }
        let at = lost.partition_point(|(first, _)| *first <= seq);
        let is_lost = at > 0 && seq < lost[at - 1].1;
        if wrote {
            self.back.written.insert(seq);
        } else if is_lost && !self.back.written.contains(seq) {
            self.back.there.insert(seq);
        }
    }
}
