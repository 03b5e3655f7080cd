//! One shard's commit as the rest of the core uses it: hooks and groups go in, waits for what is
//! durable. [`super::turn`] does the work. On the shard's core.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_wal::format::record::record_len;
use ankusa_wal::{Disk, GroupBuilder, Host, Outcome, Record, Refusal, Seq, Store, TaskClass};
use futures_lite::FutureExt;

pub use super::log_half::{Admitted, LogAnswer, LogHalf, NotTaken};
use super::own::Encode;
pub use super::own::Written;
use super::turn::{Inner, run, sweep};
use super::usage::Usage;
use super::{Committer, Item, QueueLimits};
use crate::commit::rows::Upgrade;
use crate::platform::budget::{Budgets, Lease};

/// What a shard's commit tells the rest of the core.
pub trait Listener {
    /// These hooks may be delivered from now on.
    fn durable(&self, seq: Seq);

    /// Whether deliveries are to come, whose outcomes free slots.
    fn makes_room(&self) -> bool;

    /// A group was handed to the store.
    fn group_started(&self, records: usize, bytes: usize);

    /// A group settled after so long.
    fn group_settled(&self, outcome: Outcome, micros: u64);
}

/// Ceilings of one group.
#[derive(Clone, Copy, Debug)]
pub struct GroupLimits {
    /// Most bytes.
    pub bytes_max: usize,
    /// Most records.
    pub records_max: usize,
}

/// The commit of one shard. A clone is the same commit.
pub struct Commit<D: Disk> {
    inner: Rc<Inner<D>>,
    pub(in crate::commit) upgrade: Rc<OnceCell<Upgrade>>,
}

impl<D: Disk> Clone for Commit<D> {
    fn clone(&self) -> Self {
        Commit {
            inner: Rc::clone(&self.inner),
            upgrade: Rc::clone(&self.upgrade),
        }
    }
}

impl<D: Disk> Commit<D> {
    /// The commit over `store`. Call [`Commit::start`] to run it.
    pub fn new(
        store: Store<D>,
        host: Rc<dyn Host>,
        queue: QueueLimits,
        group: GroupLimits,
        log: Option<Rc<dyn LogHalf>>,
        listener: Rc<dyn Listener>,
    ) -> Commit<D> {
        Commit {
            upgrade: Rc::default(),
            inner: Rc::new(Inner {
                store,
                host,
                committer: RefCell::new(Committer::new(queue)),
                usage: RefCell::new(None),
                own: RefCell::default(),
                build: RefCell::new(None),
                last_bytes: Cell::new(0),
                group,
                log,
                listener,
                waker: RefCell::new(None),
                started: RefCell::default(),
                lingering: Cell::new(false),
                linger_over: Cell::new(false),
                awaited_slot: Cell::new(false),
                closing: Cell::new(false),
                marks_due: Cell::new(false),
                hand_over: RefCell::new(None),
            }),
        }
    }

    /// Starts the driving task and the deadline sweep.
    pub fn start(&self) {
        let host = &self.inner.host;
        host.spawn(TaskClass::Commit, Box::pin(run(Rc::clone(&self.inner))));
        host.spawn(TaskClass::Commit, Box::pin(sweep(Rc::clone(&self.inner))));
    }

    /// Whether a request may be taken now; asked before anything is done for it.
    pub fn admit(&self) -> Result<(), Refusal> {
        if self.inner.closing.get() {
            return Err(Refusal::Closed);
        }
        self.inner.store.admit_queued()?;
        let is_full = self
            .inner
            .usage
            .borrow_mut()
            .as_mut()
            .is_some_and(Usage::is_full);
        if is_full { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Applies the queue limits and `live_max` to all commits with the same `budgets` together.
    pub(crate) fn share_limits(&self, budgets: &Arc<Budgets>, live_max: u64) {
        let usage = Usage::new(budgets, &self.inner.committer.borrow(), live_max);
        *self.inner.usage.borrow_mut() = Some(usage);
        self.inner.update_usage();
    }

    /// Keeps `reservation` until the hook that was just submitted is in the store or is rejected.
    pub(crate) fn hold_until_stored(&self, reservation: Lease) {
        if let Some(last) = self.inner.committer.borrow_mut().waiting.back_mut() {
            last.reservation = Some(reservation);
        }
    }

    /// Queues a hook for the next group; its request was whole at `since_us`. It is settled exactly
    /// once after `Ok`, and never after an `Err`: then nothing was written.
    pub fn submit(&self, item: Rc<dyn Item>, since_us: u64) -> Result<(), NotTaken> {
        let inner = &self.inner;
        let bytes = item.record_bytes();
        let log = inner.log.as_ref().filter(|_| item.wants_log());
        let admitted = match log {
            None => None,
            Some(log) => {
                let exact = || exact_bytes(item.as_ref());
                Some((log, log.admit(bytes, &exact).map_err(NotTaken::Intake)?))
            }
        };
        let fits = inner
            .usage
            .borrow_mut()
            .as_mut()
            .is_none_or(|usage| usage.reserve(bytes));
        let offer = || {
            inner
                .committer
                .borrow_mut()
                .offer(item, since_us, admitted.is_some())
        };
        if !fits || offer().is_err() {
            inner.update_usage();
            if let Some((log, admitted)) = admitted {
                log.unadmit(bytes, admitted);
            }
            return Err(NotTaken::Queue);
        }
        inner.wake();
        Ok(())
    }

    /// The log half, where the mode has one.
    pub fn log(&self) -> Option<&Rc<dyn LogHalf>> {
        self.inner.log.as_ref()
    }

    /// The log lost what it held: no hook is acked for what it confirmed before.
    pub fn log_went_back(&self) {
        self.inner.committer.borrow_mut().log_went_back();
    }

    /// Has the marks written with the next group, or in one of their own, where they moved.
    pub fn write_marks(&self) {
        self.inner.marks_due.set(true);
        self.inner.wake();
    }

    /// Completes when the marks are durable as they stand; false when that was not so `within` that
    /// time.
    pub async fn settle_marks(&self, within: Duration) -> bool {
        let inner = &self.inner;
        let end_us = inner.host.mono_us() + within.as_micros() as u64;
        while inner.have_marks_moved() || inner.store.durable_lsn() < inner.store.applied_lsn() {
            if inner.host.mono_us() > end_us {
                return false;
            }
            self.write_marks();
            inner.host.sleep(Duration::from_millis(1)).await;
        }
        true
    }

    /// Tells the driver that records were put in the store's queue.
    pub fn nudge(&self) {
        if !self.inner.lingering.get() {
            self.inner.wake();
        }
    }

    /// Writes a group of the caller's own, in its turn: `encode` puts records into the builder in
    /// the slice in which the group is begun, when the state may be looked at, and the group is
    /// applied at once. `bytes` is what it means to put in, `first_bytes` what its first record
    /// takes. Names of sinks and other queued records may go ahead: it must ask
    /// [`GroupBuilder::fits`] before each record and keep what does not fit for another group. An
    /// `encode` that puts nothing in costs no write, and is [`Outcome::Durable`].
    ///
    /// [`Outcome::Fenced`]: nothing of its hooks is in the store (other records of it are written
    /// again, offsets and watermarks excepted); also when the store is fenced or closed already.
    /// Nothing goes to the log.
    ///
    /// # Cancel safety
    /// Dropping the future stops the waiting, not the writing.
    pub fn write_group(
        &self,
        bytes: usize,
        first_bytes: usize,
        encode: impl FnOnce(&mut GroupBuilder<D>) + 'static,
    ) -> Written {
        self.push(false, bytes, first_bytes, Box::new(encode))
    }

    /// The same for a group with hooks, which are delivered once it is durable. While the store is full
    /// it waits and lets others by: the outcomes of deliveries bring the room back.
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
            let mut own = self.inner.own.borrow_mut();
            own.push(has_hooks, bytes, first, encode)
        };
        self.inner.wake();
        written
    }

    /// Hooks waiting, their bytes, groups in flight.
    pub fn depth(&self) -> (usize, usize, usize) {
        let committer = self.inner.committer.borrow();
        (
            committer.waiting(),
            committer.waiting_bytes(),
            committer.inflight(),
        )
    }

    /// The store.
    pub fn store(&self) -> &Store<D> {
        &self.inner.store
    }

    /// Writes and syncs a record that changes nothing. False when it was not durable `within` that
    /// time, or the store was fenced meanwhile.
    pub async fn probe(&self, within: Duration) -> bool {
        let inner = &self.inner;
        let (fences, started_us) = (inner.store.stats().fences, inner.host.mono_us());
        let applied = inner.store.applied_lsn();
        let next = inner.store.state().next_seq();
        inner.store.enqueue(Record::NextSeq(next));
        inner.linger_over.set(true);
        inner.wake();
        while inner.store.durable_lsn() <= applied {
            let waited_us = inner.host.mono_us().saturating_sub(started_us);
            if u128::from(waited_us) > within.as_micros() || inner.store.stats().fences != fences {
                return false;
            }
            inner.host.sleep(Duration::from_millis(1)).await;
        }
        true
    }

    /// True when the names of sinks given out so far are durable, false when that was not so `within`
    /// that time. Waits for nothing that comes later, so it ends under load as well.
    pub async fn flush(&self, within: Duration) -> bool {
        let store = &self.inner.store;
        let is_open =
            self.inner.build.borrow().is_some() || store.durable_lsn() < store.applied_lsn();
        if !is_open && !store.has_names_queued() {
            return true;
        }
        let written = async {
            while self.write_names().await == Outcome::Fenced || store.has_names_queued() {
                self.inner.host.sleep(Duration::from_millis(1)).await;
            }
            true
        };
        let late = async {
            self.inner.host.sleep(within).await;
            false
        };
        written.or(late).await
    }

    /// Writes a record that changes nothing: names that wait ride in front of it, and it settles behind
    /// the groups that took names before.
    fn write_names(&self) -> Written {
        let store = self.inner.store.clone();
        let bytes = record_len(&Record::NextSeq(Seq(0)));
        self.write_group(bytes, bytes, move |group| {
            if group.fits(bytes) {
                group.record(Record::NextSeq(store.next_seq()));
            }
        })
    }

    /// Takes no more, and completes when nothing waits and nothing is in flight. The store is
    /// not closed.
    pub async fn drain(&self) {
        self.inner.closing.set(true);
        self.inner.wake();
        loop {
            let idle = {
                let committer = self.inner.committer.borrow();
                let own = self.inner.own.borrow();
                let is_built = self.inner.build.borrow().is_some();
                committer.waiting() == 0 && committer.inflight() == 0 && own.is_idle() && !is_built
            };
            if idle {
                return;
            }
            self.inner.host.sleep(Duration::from_millis(1)).await;
        }
    }
}

/// What the hook's envelope takes, exactly.
fn exact_bytes(item: &dyn Item) -> usize {
    let mut bytes = 0;
    item.draft(&mut |draft| bytes = ankusa_wal::format::envelope::encoded_len(draft));
    bytes
}
