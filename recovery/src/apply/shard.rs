//! One shard taking batches: each becomes a durable group that carries its hooks and the offset.
//!
//! Invariants:
//! * batches are encoded in the order of their turns, also after a fence, which takes the turn back
//!   to the first batch it undid: an offset is never written in front of a record below it;
//! * what is looked up is looked up while the group is built, in one slice: nothing comes between
//!   the look and the write;
//! * the offset never falls, but under a hold, and never passes one.
//!
//! Nothing is allocated per record but what the group keeps. How a group is built is in [`group`],
//! what goes beside a hook in [`beside`]. Runs on a shard core and offline.

mod group;

mod beside;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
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

use super::lookup::is_here;
use super::routes::{Routes, Today};
use super::{Applied, Batch, lower};
use crate::port::{PortError, ShardEnd, ShardMark};

/// Room that is kept for the records that follow a hook.
const AFTER_BYTES: usize = 256;

/// Encodes into a group that was begun for it.
pub type Encode<D> = Box<dyn FnOnce(&mut GroupBuilder<D>)>;

/// What a group is begun for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Bytes of its records, about.
    pub bytes: usize,
    /// Of these, the first record's.
    pub first: usize,
    /// There are hooks among them.
    pub has_hooks: bool,
}

/// Groups of the caller's own through the shard's one writer.
pub trait Groups<D: Disk> {
    /// The store.
    fn store(&self) -> &Store<D>;

    /// Begins a group with this room, encodes and submits it, and completes with its fate. Called
    /// again after a fence, which it then waits out. Several may wait; they are begun in the order of
    /// the calls, but that those with hooks wait for room on a full disk, and let the others by.
    fn write(&self, room: Room, encode: Encode<D>) -> LocalFuture<Result<Outcome, PortError>>;
}

/// What a shard's run is told.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Which shard.
    pub shard: ShardId,
    /// The name of the sink that stands for a source that is not configured.
    pub unroutable_sink: &'static [u8],
    /// Why its deliveries are dead.
    pub unroutable_reason: u8,
    /// Where the content came from: a store that is not an existing one learns incarnations.
    pub origin: StoreOrigin,
    /// Live hooks whose record cannot be read: written again when the log has them.
    pub damaged: Vec<Seq>,
    /// Ranges of seqs that were lost, first and one past the last, rising and apart: what comes
    /// back is noted.
    pub lost: Vec<(Seq, Seq)>,
    /// What only a newer version can read is given up: nothing holds the offset.
    pub give_up: bool,
    /// Most bytes of a group.
    pub group_bytes: usize,
}

/// What the log has, where seqs were lost.
#[derive(Clone, Debug, Default)]
pub struct Back {
    /// Written in this run.
    pub written: SeqSet,
    /// Of the lost ones, those in the store, or delivered, before this run.
    pub there: SeqSet,
}

/// One shard's side of a run. A clone is the same.
pub struct ShardApply<D: Disk>(Rc<Inner<D>>);

impl<D: Disk> Clone for ShardApply<D> {
    fn clone(&self) -> Self {
        ShardApply(Rc::clone(&self.0))
    }
}

struct Inner<D: Disk> {
    groups: Rc<dyn Groups<D>>,
    today: Rc<dyn Today>,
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
    /// What this group has at a seq.
    in_group: HashMap<Seq, HookId, foldhash::fast::RandomState>,
    marks_in_group: Vec<Resequenced>,
    scratch: Vec<u8>,
    seq_max: Seq,
    /// What the store had handed out when the run began.
    seq_end: Seq,
    /// Restored bytes of damaged hooks are written once.
    restored: SeqSet,
    named: u64,
    /// See [`ShardApply::apply_while_serving`].
    is_serving: bool,
}

/// What one group took of a batch.
#[derive(Default)]
struct Part {
    in_turn: bool,
    end: usize,
    is_whole: bool,
    counts: Applied,
    rows: Vec<DedupeRow>,
    /// Records that must follow a hook of this group and have no room in it.
    follow: Vec<Record>,
    error: Option<PortError>,
}

impl<D: Disk> ShardApply<D> {
    /// Over a shard that is open and takes no requests yet.
    pub fn new(groups: Rc<dyn Groups<D>>, today: Rc<dyn Today>, settings: Settings) -> Self {
        let seq_end = groups.store().state().next_seq();
        ShardApply(Rc::new(Inner {
            groups,
            today,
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
                is_serving: false,
            }),
        }))
    }

    /// Applies a batch; completes when all of it is durable.
    ///
    /// # Cancel safety
    /// Dropping it leaves a prefix of the batch applied; the batches behind it then wait for ever.
    pub async fn apply(&self, batch: Batch) -> Result<Applied, PortError> {
        let inner = &self.0;
        let batch = Rc::new(batch);
        let (mut done, mut sum) = (0, Applied::default());
        // What follows hooks of a durable group; undone with nobody.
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
            inner.today.remember(&part.rows);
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

    /// The end of a replay: the offset, the leap of seqs, the incarnation's first seq, the
    /// identity. One durable group; once more changes nothing but the leap.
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
            // A restore wrote the number down where the backup ended; what the replay brought may lie
            // above that, and is of the one before.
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

    /// What the shard says about itself.
    pub fn mark(&self) -> ShardMark {
        let store = self.0.groups.store();
        ShardMark::new(self.0.settings.shard, &store.state(), store.next_seq())
    }

    /// Gives a shard without a row of incarnations its first one. What a restored store held was
    /// handed out before the restore.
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

    /// The log lost what it held: offset none, watermark 0.
    pub async fn forget_log(&self) -> Result<(), PortError> {
        let records = vec![
            Record::Offset(IntakeOffset::default()),
            Record::Watermark(Watermark::default()),
        ];
        self.write(records).await
    }

    /// Writes records in one group, again after each fence, and completes when it is durable.
    pub async fn write(&self, records: Vec<Record>) -> Result<(), PortError> {
        let bytes: usize = records.iter().map(record_len).sum();
        let room = Room {
            bytes,
            first: bytes,
            has_hooks: false,
        };
        loop {
            let records = records.clone();
            let encode: Encode<D> = Box::new(move |group| {
                for record in records {
                    group.record(record);
                }
            });
            if self.0.groups.write(room, encode).await? == Outcome::Durable {
                return Ok(());
            }
        }
    }

    /// Seqs of this shard whose record the log was seen to hold.
    pub fn seen(&self) -> SeqSet {
        self.0.cells.borrow().seen.clone()
    }

    /// What came back, where something was lost.
    pub fn back(&self) -> Back {
        self.0.cells.borrow().back.clone()
    }

    /// The store.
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

/// The offset after a batch. It falls only under a hold; `is_end` takes an old hold away.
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

/// Bytes that a record may take in a group, about.
fn room_of(record: &Replayed) -> usize {
    record.value.len() + AFTER_BYTES
}

impl<D: Disk> Inner<D> {
    /// What the next group takes of these records.
    fn room(&self, records: &[Replayed]) -> Room {
        // What is here already takes none, and mostly that is all: on a full disk such a batch must not
        // wait for room.
        let state = self.groups.store().state();
        let missing = |record: &Replayed| match is_here(&state, record, &self.settings.damaged) {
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

    /// A group was undone: the turn goes back.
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

    /// Where something was lost: nobody knows all of its seqs for sure, so that whatever is written
    /// came back.
    fn note_back(&mut self, lost: &[(Seq, Seq)], seq: Seq, wrote: bool) {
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
