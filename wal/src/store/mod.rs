//! The API through which the node, in the crate `engine`, uses the store of one shard.
//!
//! The store owns the shard's WAL and its index, which the code calls the *state*. One caller writes to it. That
//! caller begins a group, adds records, submits the group, and polls until the group *settles* as durable or
//! fenced. The index shows a group as soon as it is submitted, so a hook must not be acknowledged or delivered
//! until its group is durable.
//!
//! Records that nobody waits for, such as delivery results, go into the store's *queue*, from which later groups
//! take them.
//!
//! All handles share one `Rc`, and are used only on the shard's core.

pub(crate) mod inner;

mod submit;

mod settle;

mod fence;
pub(crate) mod fill;

pub(crate) mod housekeeping;

mod reserve;

mod shrink;

mod supply;

pub(crate) mod sink_names;

pub(crate) mod empty_frame;

pub(crate) mod scrub;
pub(crate) mod space;

mod relocate;

pub(crate) mod checkpoint;

pub mod backup;

pub(crate) mod read;

mod spans;

mod close;

pub(crate) mod wait;

#[cfg(test)]
mod tests;

pub use read::envelope_of_record;
pub use scrub::{Scrub, ScrubError, ScrubSpace};
pub use space::ShardSpace;

use std::cell::{Ref, RefMut};
use std::rc::Rc;
use std::task::{Context, Poll};

use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::error::{OpenError, Refusal};
use crate::host::Host;
use crate::ids::{Lsn, Seq, ShardId};
use crate::record::Record;
use crate::state::State;
use crate::writer::GroupBuilder;

pub use checkpoint::Pin;
pub use read::StoredHook;
pub use submit::HookRoom;

pub(crate) use inner::OpenStore;

/// The outcome of a submitted group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The group is on disk, so its hooks may be acked.
    Durable,
    /// The write or sync of a group failed before this group was durable. Its hooks, offsets, watermarks and
    /// `Resequenced` records, which note that recovery has stored a hook under a new seq, are rolled back.
    /// Changes that take effect only once the group is durable, which `GroupBuilder::row` and
    /// `record_with_rows` add, are dropped. Its other records return to the store's queue.
    Fenced,
}

/// Reports the outcome of one submitted group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settled {
    /// The group's LSN, as [`Store::submit`] returned it.
    pub lsn: Lsn,
    /// Whether the group is durable or was rolled back.
    pub outcome: Outcome,
}

/// Statistics about opening a shard.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// True when the directory held no store.
    pub fresh: bool,
    /// The highest LSN that an intact frame, segment header or checkpoint recorded as durable.
    pub durable_claimed: Lsn,
    /// The last LSN kept.
    pub last_lsn: Lsn,
    /// Intact frames above `durable_claimed` that were kept and rewritten.
    pub frames_rewritten: u64,
    /// Frames above `durable_claimed` that were dropped because of a torn frame.
    pub frames_dropped: u64,
    /// Frames read.
    pub frames_scanned: u64,
    /// Segments read.
    pub segments_scanned: usize,
    /// The number of the checkpoint that was loaded, if any.
    pub checkpoint: Option<u64>,
    /// The number of damaged checkpoints that were skipped.
    pub checkpoints_bad: u32,
    /// Bytes read.
    pub bytes_scanned: u64,
    /// The number of live hooks after the open.
    pub live_hooks: u64,
    /// The first seq that the opened store will assign.
    pub next_seq: Seq,
}

/// An open that had to read more segments than this takes a checkpoint before it serves, so that the next
/// open reads less.
const SEGMENTS_SCANNED_MAX: usize = 8;

/// The result of a checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckpointReport {
    /// The checkpoint reflects every group up to this LSN.
    pub lsn: Lsn,
    /// The size of the checkpoint file.
    pub bytes: u64,
    /// Slots that became free.
    pub slots_freed: u32,
}

/// Gauges and counters of a store.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreStats {
    /// Groups submitted, including those that a fence has rolled back.
    pub groups: u64,
    /// Records in those groups.
    pub records: u64,
    /// Bytes appended, padding included.
    pub bytes: u64,
    /// The part of `bytes` taken by hook records, not counting relocated copies.
    pub hook_bytes: u64,
    /// Bytes of checkpoints written.
    pub checkpoint_bytes: u64,
    /// Writes and syncs that failed.
    pub io_failures: u64,
    /// Failures to read a live hook for relocation. An unreadable hook is retried and counted once a minute.
    pub read_failures: u64,
    /// Fences so far.
    pub fences: u64,
    /// Groups in flight.
    pub inflight: usize,
    /// How long the oldest group in flight has been waiting, in milliseconds.
    pub stalled_ms: u64,
    /// The time that the last group's write and sync took, in microseconds.
    pub last_group_us: u64,
    /// The total number of slots.
    pub slots: u32,
    /// Slots ready for use.
    pub slots_spare: u32,
    /// WAL bytes that no live hook needs: finished or relocated hooks, other records, and padding.
    /// Checkpoints and relocation reclaim them.
    pub dead_bytes: u64,
    /// Bytes of the files of dedupe keys, as of the last write to them.
    pub dedupe_bytes: u64,
    /// Dedupe keys that were dropped before they expired.
    pub dedupe_rows_dropped: u64,
    /// Free bytes of the file system at the last check.
    pub free_bytes: u64,
    /// The size of the cache of recent groups, which serves reads right after an ack.
    pub cache_bytes: usize,
    /// Reads served from the cache of recent groups.
    pub cache_hits: u64,
    /// Reads that missed the cache of recent groups.
    pub cache_misses: u64,
}

/// The store of one shard. Clones refer to the same store.
pub struct Store<D: Disk> {
    pub(crate) inner: Rc<OpenStore<D>>,
}

impl<D: Disk> Clone for Store<D> {
    fn clone(&self) -> Self {
        Store {
            inner: Rc::clone(&self.inner),
        }
    }
}

impl<D: Disk> Store<D> {
    /// Opens the store in `disk`'s directory, or creates one if the directory is empty. Everything in the
    /// returned store is durable. A failed open changes no acked data.
    ///
    /// # Cancel safety
    /// The future may be dropped at any point, which is equivalent to a crash.
    pub async fn open(
        disk: D,
        host: Rc<dyn Host>,
        config: StoreConfig,
    ) -> Result<(Store<D>, OpenReport), OpenError> {
        let (inner, report) = crate::open::open(disk, host, config).await?;
        let inner = Rc::new(inner);
        housekeeping::start(&inner);
        inner.start_idle_timer();
        let store = Store { inner };
        if report.segments_scanned > SEGMENTS_SCANNED_MAX
            && let Err(error) = store.checkpoint().await
        {
            tracing::warn!(shard = %store.inner.config.shard, %error, "checkpoint after startup failed");
        }
        Ok((store, report))
    }

    /// Checks whether the store can accept a new hook now. It is cheap enough to call for every request.
    pub fn admit(&self) -> Result<(), Refusal> {
        self.inner.admit()
    }

    /// The number of this store's shard.
    pub fn shard(&self) -> ShardId {
        self.inner.config.shard
    }

    /// Reports whether there is space for a group of about `bytes` of hooks. On a full disk, only writing
    /// delivery results can free space, so a caller that writes hooks without [`Store::admit`] must use this
    /// to leave space for those results.
    pub fn room_for_hooks(&self, bytes: usize) -> HookRoom {
        self.inner.room_for_hooks(bytes)
    }

    /// Sets the approximate size of the caller's next group, so that [`Store::poll_ready`] waits only for
    /// that much space.
    pub fn want(&self, planned_bytes: usize) {
        self.inner.writer.borrow_mut().wanted_bytes = planned_bytes;
    }

    /// Begins a group. Returns `None` while `groups_inflight` groups are in flight, another group is being built,
    /// the shard is fenced or closed, or the group needs a new segment that cannot be started yet.
    /// [`Store::poll_ready`] signals when to retry.
    pub fn try_begin(&self) -> Option<GroupBuilder<D>> {
        self.inner.begin(0, 0, submit::Purpose::Caller)
    }

    /// Like [`Store::try_begin`], but sizes the buffer for `planned_bytes` of records (see
    /// [`crate::HookDraft::record_bytes`]), so that it need not grow. Limits the queued records that are added first, to leave space
    /// for a first record of `first_bytes`. One large queued record may still be added, so check
    /// [`GroupBuilder::fits`].
    pub fn try_begin_with(
        &self,
        planned_bytes: usize,
        first_bytes: usize,
    ) -> Option<GroupBuilder<D>> {
        let purpose = submit::Purpose::Caller;
        self.inner.begin(planned_bytes, first_bytes, purpose)
    }

    /// Like [`Store::try_begin_with`], but also succeeds while the maximum number of groups is in flight.
    /// Build the group in the meantime, and submit it once [`Store::poll_submit`] is ready.
    pub fn try_begin_ahead(
        &self,
        planned_bytes: usize,
        first_bytes: usize,
    ) -> Option<GroupBuilder<D>> {
        let purpose = submit::Purpose::Ahead;
        self.inner.begin(planned_bytes, first_bytes, purpose)
    }

    /// Ready when the group may be submitted. Required for a group that was held across an await, or begun
    /// with `try_begin_ahead`. False means that the shard was fenced or closed in the meantime: drop the
    /// group, none of which was applied or written. Only the task that calls [`Store::poll_ready`] may call
    /// this, because the two share one waker.
    pub fn poll_submit(&self, group: &GroupBuilder<D>, cx: &mut Context<'_>) -> Poll<bool> {
        match self.inner.can_submit(group) {
            None => Poll::Ready(false),
            Some(true) => Poll::Ready(true),
            Some(false) => {
                self.inner.wake_when_ready(cx.waker());
                Poll::Pending
            }
        }
    }

    /// Applies the group to the state and starts writing it. It is durable only when it settles as durable.
    pub fn submit(&self, group: GroupBuilder<D>) -> Lsn {
        let lsn = self.inner.submit(group, false);
        self.inner.progress.signal();
        lsn
    }

    /// Returns the outcome of each submitted group exactly once, in LSN order. Only one task may call this.
    /// It is woken once for groups that settle together, so it must poll until the result is pending.
    pub fn poll_settled(&self, cx: &mut Context<'_>) -> Poll<Settled> {
        let settled = self.inner.writer.borrow_mut().pipeline.take_settled();
        match settled {
            Some(settled) => Poll::Ready(settled),
            None => {
                self.inner.wake_when_settled(cx.waker());
                Poll::Pending
            }
        }
    }

    /// Ready when a group can be begun. Its size is the one that was last passed to [`Store::want`], or planned in
    /// a failed attempt to begin a group. Only one task may call this.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.inner.can_begin() {
            return Poll::Ready(());
        }
        self.inner.wake_when_ready(cx.waker());
        Poll::Pending
    }

    /// The durable LSN. Every group up to it is durable or was rolled back by a fence.
    pub fn durable_lsn(&self) -> Lsn {
        self.inner.writer.borrow().pipeline.durable()
    }

    /// The LSN of the newest group in the state, or the durable LSN if no group is in flight. It is never
    /// the LSN of a group that a fence has rolled back, so callers can wait for it to become durable.
    pub fn applied_lsn(&self) -> Lsn {
        self.inner.writer.borrow().pipeline.visible()
    }

    /// True from a failed write or sync until a new segment has been started.
    pub fn is_fenced(&self) -> bool {
        self.inner.writer.borrow().pipeline.is_frozen()
    }

    /// The size of the largest record (see [`crate::HookDraft::record_bytes`]) that fits into a segment.
    pub fn record_bytes_max(&self) -> usize {
        let data = self.inner.config.segment_bytes - 2 * crate::disk::BLOCK_BYTES as u64;
        usize::try_from(data).unwrap_or(usize::MAX)
    }

    /// Queues a record, which is applied and written with the next group. If that group is fenced, the record
    /// returns to the queue, with the exceptions that `Outcome::Fenced` names. A queued record is not
    /// durable. Returns false and drops the record if `queued_records_max` records are already waiting.
    pub fn enqueue(&self, record: Record) -> bool {
        let mut writer = self.inner.writer.borrow_mut();
        let has_room = writer.queue.len() < self.inner.config.queued_records_max;
        if has_room {
            writer.queue.push(record);
        }
        has_room
    }

    /// Whether a record that gives a sink its number is waiting in the queue. A group that was begun earlier does
    /// not contain it. Hooks for that sink must not be added to such a group, or they could reach the disk with an
    /// undefined number.
    pub fn has_names_queued(&self) -> bool {
        self.inner.writer.borrow().queue.has_names()
    }

    /// Records waiting in the queue.
    pub fn queued(&self) -> usize {
        self.inner.writer.borrow().queue.len()
    }

    /// Borrows the in-memory state. Never hold the borrow across an await.
    pub fn state(&self) -> Ref<'_, State> {
        self.inner.state.borrow()
    }

    /// Borrows the state mutably, for the changes that the node makes without a record, such as to its
    /// hourly counters. Never hold the borrow across an await.
    pub fn state_mut(&self) -> RefMut<'_, State> {
        self.inner.state.borrow_mut()
    }

    /// The next seq that a new hook would take.
    pub fn next_seq(&self) -> Seq {
        self.inner.next_seq()
    }

    /// The writer id of the hooks that this open of the shard creates.
    pub fn writer_id(&self) -> crate::WriterId {
        self.inner.writer_id
    }

    /// Gauges and counters.
    pub fn stats(&self) -> StoreStats {
        self.inner.stats()
    }
}
