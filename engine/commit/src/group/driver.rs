//! The handle through which the rest of the engine writes to a shard. It queues the hooks of requests, and
//! *internal groups*, whose records the caller encodes itself, for example during recovery.
//!
//! The shard's commit task in `task.rs` builds and submits the groups. A queued hook is *settled*, which means that
//! it gets its result, exactly once. All handles are used only on the shard's core.
//!
//! Records that no request waits for, such as the results of deliveries, wait in the *store's queue*, and the next
//! group takes them first. Hooks refer to their sinks by number, and the *sink name* records in that queue define
//! the numbers.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_limits::budget::{Budgets, Lease};
use ankusa_wal::format::record::record_len;
use ankusa_wal::{Disk, GroupBuilder, Host, Outcome, Record, Refusal, Seq, Store, TaskClass};
use futures_lite::FutureExt;

use super::internal::Encode;
use super::task::{CommitTask, run, sweep};
use super::usage::Usage;
use super::{Committer, Item, QueueLimits};
use crate::rows::Upgrade;

pub(crate) use super::internal::Written;
pub(crate) use super::log_half::Admitted;
pub use super::log_half::{IntakeRefusal, LogAnswer, LogHalf, NotTaken};

/// Receives the events of a shard's commit.
pub trait Listener {
    /// The hook is durable and may now be delivered.
    fn durable(&self, seq: Seq);

    /// Like [`Listener::durable`], for the hook of a request.
    fn accepted(&self, seq: Seq) {
        self.durable(seq);
    }

    /// Whether deliveries are still to come. Their results finish hooks, and so can free space in a full WAL.
    fn makes_room(&self) -> bool;

    /// A group was submitted to the store.
    fn group_started(&self, records: usize, bytes: usize);

    /// A group became durable or was fenced, `micros` after its submission.
    fn group_settled(&self, outcome: Outcome, micros: u64);
}

/// The size limits of one group.
#[derive(Clone, Copy, Debug)]
pub struct GroupLimits {
    /// The maximum size in bytes.
    pub bytes_max: usize,
    /// The maximum number of records.
    pub records_max: usize,
}

/// A handle to the commit of one shard. Clones share the same state.
pub struct Commit<D: Disk> {
    pub(super) task: Rc<CommitTask<D>>,
    /// Raises the store's format version on disk, before `rows` writes records that need the new version.
    pub upgrade: Rc<OnceCell<Upgrade>>,
}

impl<D: Disk> Clone for Commit<D> {
    fn clone(&self) -> Self {
        Commit {
            task: Rc::clone(&self.task),
            upgrade: Rc::clone(&self.upgrade),
        }
    }
}

impl<D: Disk> Commit<D> {
    /// Creates the commit for `store`. Call [`Commit::start`] to run it.
    pub(crate) fn new(
        store: Store<D>,
        host: Rc<dyn Host>,
        queue: QueueLimits,
        group: GroupLimits,
        log: Option<Rc<dyn LogHalf>>,
        listener: Rc<dyn Listener>,
    ) -> Commit<D> {
        let task = CommitTask::new(store, host, Committer::new(queue), group, log, listener);
        Commit {
            task: Rc::new(task),
            upgrade: Rc::default(),
        }
    }

    /// Starts the commit task, and the task that enforces the deadlines of requests.
    pub(crate) fn start(&self) {
        let host = &self.task.host;
        host.spawn(TaskClass::Commit, Box::pin(run(Rc::clone(&self.task))));
        host.spawn(TaskClass::Commit, Box::pin(sweep(Rc::clone(&self.task))));
    }

    /// Checks whether the shard can accept a hook now. Call it before doing any work for a request.
    pub fn admit(&self) -> Result<(), Refusal> {
        if self.task.is_closing() {
            return Err(Refusal::Closed);
        }
        self.task.store.admit_queued()?;
        let is_full = self
            .task
            .usage
            .borrow_mut()
            .as_mut()
            .is_some_and(Usage::is_full);
        if is_full { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Whether the limit of live hooks allows this many more.
    pub fn has_room(&self, hooks: u64) -> bool {
        let mut usage = self.task.usage.borrow_mut();
        usage.as_mut().is_none_or(|usage| usage.has_room(hooks))
    }

    /// Applies the queue limits and `live_max`, the limit of live hooks, to all shards with the same `budgets`
    /// together.
    pub fn share_limits(&self, budgets: &Arc<Budgets>, live_max: u64) {
        let usage = Usage::new(budgets, &self.task.committer.borrow(), live_max);
        *self.task.usage.borrow_mut() = Some(usage);
        self.task.update_usage();
    }

    /// Keeps `reservation`, which counts the hook that was just submitted in its tenant's backlog, until the store
    /// counts the hook or it is refused.
    pub fn hold_until_stored(&self, reservation: Lease) {
        self.task.committer.borrow_mut().attach(reservation);
    }

    /// Queues a hook whose request was fully received at `since_us`. After `Ok` it is settled
    /// exactly once. After `Err` nothing was written, and it is never settled.
    pub fn submit(&self, item: Rc<dyn Item>, since_us: u64) -> Result<(), NotTaken> {
        let task = &self.task;
        let bytes = item.record_bytes();
        let log = task.log.as_ref().filter(|_| item.wants_log());
        let mut is_carried = false;
        let admitted = match log {
            None => None,
            Some(log) => {
                let exact = || exact_bytes(item.as_ref());
                let admitted = match log.admit(bytes, &exact) {
                    Err(IntakeRefusal::Breaker) if let Some(share) = item.outage_share() => {
                        is_carried = true;
                        log.admit_to_carry(bytes, share)
                    }
                    other => other,
                };
                Some((log, admitted.map_err(NotTaken::Intake)?))
            }
        };
        let fits = task
            .usage
            .borrow_mut()
            .as_mut()
            .is_none_or(|usage| usage.reserve(&*item, bytes));
        let offer = || {
            task.committer
                .borrow_mut()
                .offer_sized(item, bytes, since_us, admitted.is_some())
        };
        if !fits || offer().is_err() {
            task.update_usage();
            if let Some((log, admitted)) = admitted {
                log.unadmit(bytes, admitted);
            }
            return Err(NotTaken::Queue);
        }
        if is_carried {
            task.committer.borrow_mut().skip_publish();
        }
        task.wake();
        Ok(())
    }

    /// The shard's interface to the intake log, in `dual` mode.
    pub fn log(&self) -> Option<&Rc<dyn LogHalf>> {
        self.task.log.as_ref()
    }

    /// Reports that the log lost records, so that no hook is acknowledged on an earlier
    /// confirmation.
    pub fn log_went_back(&self) {
        self.task.committer.borrow_mut().log_went_back();
    }

    /// Requests a write of the watermark and offset if they have advanced, with the next group or
    /// in a group of their own.
    pub fn write_marks(&self) {
        self.task.request_marks();
    }

    /// Waits until the current watermark and offset are durable. Returns false after the timeout
    /// `within`.
    pub async fn settle_marks(&self, within: Duration) -> bool {
        let task = &self.task;
        let are_settled = || {
            // The marks can advance again while a write is in flight, and a fence rolls them back.
            if task.have_marks_moved() {
                self.write_marks();
                return false;
            }
            task.store.durable_lsn() >= task.store.applied_lsn()
        };
        task.store.wait_until(within, are_settled).await
    }

    /// Makes a small group wait until none is in flight. On a disk with a volatile cache, an overlapping sync ends
    /// no sooner, and delays the earlier group. This does nothing in `dual` mode, where waiting would also delay
    /// the publish.
    pub fn serialize_small_groups(&self) {
        self.task
            .timing
            .borrow_mut()
            .set_serial(self.task.log.is_none());
    }

    /// Keeps a minimum interval between small groups of hooks, so that they share a sync. This is for an intake log
    /// in a bucket, which writes only a few times per second, so the hooks have to wait anyway.
    pub fn space_small_groups(&self) {
        self.task.timing.borrow_mut().enable_spacing();
    }

    /// Says whether the core is holding back received requests, so that its deliveries can keep up. A small group
    /// waits briefly for their hooks. While there are any, call this in every round of the core's event loop.
    pub fn expect_more(&self, has_more: bool) {
        if self.task.timing.borrow_mut().expect_more(has_more) {
            self.task.wake();
        }
    }

    /// Tells the commit task that records were put in the store's queue.
    pub fn nudge(&self) {
        if !self.task.timing.borrow().is_lingering() {
            self.task.wake();
        }
    }

    /// Like [`Commit::nudge`], for records that a caller waits for. They go into the next group, even if it has no hook.
    pub fn hurry(&self) {
        self.task.stop_lingering();
    }

    /// Like [`Commit::nudge`], for one record that can wait to share a sync with the next hook. The longest wait
    /// grows with `shards`, the node's number of shards, because each of them gets fewer hooks.
    pub fn defer(&self, shards: u32) {
        if !self.task.defer(shards) {
            self.nudge();
        }
    }

    /// Writes an internal group when its turn comes. Nothing is published to the intake log.
    ///
    /// `encode` adds the records and may read the store's state: the group is begun, encoded and
    /// applied with no yield in between. `bytes` is the planned total size, and `first_bytes` the
    /// size of the first record. Sink names and other queued records may take space first, so
    /// `encode` must check [`GroupBuilder::fits`] before each record and keep the rest for another
    /// group. An empty group causes no write and resolves to [`Outcome::Durable`].
    ///
    /// After [`Outcome::Fenced`], none of the group's hooks is in the store. The store writes its other records
    /// again, except those that the documentation of that outcome lists as rolled back. The result is also `Fenced`
    /// if the store was already fenced or closed.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the write.
    pub fn write_group(
        &self,
        bytes: usize,
        first_bytes: usize,
        encode: impl FnOnce(&mut GroupBuilder<D>) + 'static,
    ) -> Written {
        self.push(false, bytes, first_bytes, Box::new(encode))
    }

    /// Like [`Commit::write_group`], for a group with hooks. They are delivered once it is durable.
    /// While the store is full, the group waits and lets others pass, so that delivery results can
    /// free space.
    pub fn write_hooks(
        &self,
        bytes: usize,
        first_bytes: usize,
        encode: impl FnOnce(&mut GroupBuilder<D>) + 'static,
    ) -> Written {
        self.push(true, bytes, first_bytes, Box::new(encode))
    }

    fn push(&self, has_hooks: bool, bytes: usize, first: usize, encode: Encode<D>) -> Written {
        let written = {
            let mut internal = self.task.internal.borrow_mut();
            internal.push(has_hooks, bytes, first, encode)
        };
        self.task.wake();
        written
    }

    /// The number of queued hooks, their total size, and the number of groups in flight.
    pub fn depth(&self) -> (usize, usize, usize) {
        let committer = self.task.committer.borrow();
        (
            committer.waiting(),
            committer.waiting_bytes(),
            committer.inflight(),
        )
    }

    /// The host of the shard's core.
    pub fn host(&self) -> &Rc<dyn Host> {
        &self.task.host
    }

    /// The store that this commit writes to.
    pub fn store(&self) -> &Store<D> {
        &self.task.store
    }

    /// Tests the disk by writing and syncing a no-op record. Returns false if the store is fenced
    /// meanwhile or the timeout `within` expires.
    pub async fn probe(&self, within: Duration) -> bool {
        let task = &self.task;
        let fences = task.store.stats().fences;
        let applied = task.store.applied_lsn();
        let next = task.store.state().next_seq();
        task.store.enqueue(Record::NextSeq(next));
        task.stop_lingering();
        let was_fenced = || task.store.stats().fences != fences;
        let has_ended = || task.store.durable_lsn() > applied || was_fenced();
        task.store.wait_until(within, has_ended).await && !was_fenced()
    }

    /// Waits until the records that define all sink numbers assigned so far are durable. Returns false after the
    /// timeout `within`. It does not wait for later writes, so it also completes under load.
    pub async fn flush(&self, within: Duration) -> bool {
        let store = &self.task.store;
        let is_open = self.task.is_building() || store.durable_lsn() < store.applied_lsn();
        if !is_open && !store.has_names_queued() {
            return true;
        }
        let written = async {
            while self.write_names().await == Outcome::Fenced || store.has_names_queued() {
                self.task.host.sleep(Duration::from_millis(1)).await;
            }
            true
        };
        let late = async {
            self.task.host.sleep(within).await;
            false
        };
        written.or(late).await
    }

    /// Waits until the records that are queued now are durable. Returns false if the store is closed first.
    pub async fn sync_queued(&self) -> bool {
        let store = &self.task.store;
        let is_writing = self.task.is_building() || store.durable_lsn() < store.applied_lsn();
        let mut is_synced = store.queued() == 0 && !is_writing && !store.is_fenced();
        while !is_synced {
            if self.admit() == Err(Refusal::Closed) {
                return false;
            }
            // A group takes only some of the queued records, and a fence returns them to the queue.
            let has_all = Rc::new(Cell::new(false));
            let (own_store, own_has_all) = (store.clone(), Rc::clone(&has_all));
            let bytes = record_len(&Record::NextSeq(Seq(0)));
            let written = self.write_group(bytes, bytes, move |group| {
                own_has_all.set(own_store.queued() == 0);
                if group.fits(bytes) {
                    group.record(Record::NextSeq(own_store.next_seq()));
                }
            });
            match written.await {
                Outcome::Durable => is_synced = has_all.get(),
                Outcome::Fenced => self.task.host.sleep(Duration::from_millis(10)).await,
            }
        }
        true
    }

    /// Writes a no-op record. Queued sink names go into the same group, and that group settles
    /// after any earlier group that holds names.
    fn write_names(&self) -> Written {
        let store = self.task.store.clone();
        let bytes = record_len(&Record::NextSeq(Seq(0)));
        self.write_group(bytes, bytes, move |group| {
            if group.fits(bytes) {
                group.record(Record::NextSeq(store.next_seq()));
            }
        })
    }

    /// Stops admitting hooks and waits until nothing is queued or in flight. Leaves the store open.
    pub async fn drain(&self) {
        self.task.close();
        loop {
            let idle = {
                let committer = self.task.committer.borrow();
                let internal = self.task.internal.borrow();
                let is_built = self.task.is_building();
                committer.waiting() == 0
                    && committer.inflight() == 0
                    && internal.is_idle()
                    && !is_built
            };
            if idle {
                return;
            }
            self.task.host.sleep(Duration::from_millis(1)).await;
        }
    }
}

/// The exact encoded size of the hook's envelope.
fn exact_bytes(item: &dyn Item) -> usize {
    let mut bytes = 0;
    item.draft(&mut |draft| bytes = ankusa_wal::format::envelope::encoded_len(draft));
    bytes
}
