//! Waiting for a budget without starvation.
//!
//! A shard that finishes an item would always be first to take the freed unit again. Therefore a
//! shard that has less than an equal share joins a queue, and freed units go to the queue first.
//! They are granted directly, so a stalled shard does not block the waiters behind it. Once the
//! shares are equal the queue is empty, and no lock is taken.
//!
//! A *budget* is a limit that all shards share, and a *lease* is the part of it that one shard holds. Each lease
//! belongs to one core. Any thread that frees units can grant a queued request, and then raises that core's signal.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use atomic_waker::AtomicWaker;

use super::{Amount, Budget, Lease};

/// Tells a shard that one of its requests was granted.
#[derive(Debug, Default)]
pub struct Signal {
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

impl Signal {
    /// Whether the signal is raised. If not, `waker` is woken when it is.
    pub fn poll(&self, waker: &Waker) -> bool {
        self.waker.register(waker);
        self.is_raised.load(SeqCst)
    }

    /// Sets the signal and wakes the task that last polled it. Any thread may call this.
    pub fn raise(&self) {
        self.is_raised.store(true, SeqCst);
        self.waker.wake();
    }

    /// Clears the signal and returns whether it was raised.
    pub fn take(&self) -> bool {
        self.is_raised.swap(false, SeqCst)
    }
}

#[derive(Debug)]
struct Request {
    item: Amount,
    slot: usize,
    is_granted: AtomicBool,
    signal: Arc<Signal>,
}

/// The queue of a budget: at most one request per lease.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    queue: Mutex<VecDeque<Arc<Request>>>,
    any: AtomicBool,
    /// Leases that hold or wait for something.
    active: AtomicU64,
}

impl Waiters {
    fn queue(&self) -> MutexGuard<'_, VecDeque<Arc<Request>>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Budget {
    /// Grants queued requests in order while they fit.
    pub(super) fn grant(&self) {
        while self.waiters.any.load(SeqCst) {
            let mut queue = self.waiters.queue();
            let fits = (queue.front()).is_some_and(|first| self.take(first.slot, first.item));
            let granted = if fits { queue.pop_front() } else { None };
            self.waiters.any.store(!queue.is_empty(), SeqCst);
            let Some(request) = granted else { return };
            request.is_granted.store(true, SeqCst);
            // Waking another core is a system call, so release the lock first.
            drop(queue);
            request.signal.raise();
        }
    }
}

/// A lease for items that wait at the limit. Each item is reserved, started and finished.
///
/// A reservation stays until it is started or cancelled. Callers that need several budgets must
/// reserve them in the same order, or they can deadlock.
#[derive(Debug)]
pub struct FairLease {
    /// The started items plus the reservation.
    lease: Lease,
    started: Amount,
    queued: Option<Arc<Request>>,
    signal: Arc<Signal>,
    is_active: bool,
}

impl FairLease {
    /// Creates a lease that holds nothing. `signal` is raised whenever a queued request of this lease is granted.
    pub fn new(budget: Arc<Budget>, signal: &Arc<Signal>) -> FairLease {
        FairLease {
            lease: Lease::new(budget),
            started: Amount::default(),
            queued: None,
            signal: Arc::clone(signal),
            is_active: false,
        }
    }

    /// Sets the limit and reserves one item of `bytes`. After `false`, try again when the signal is
    /// raised, when an item finishes, and periodically: a lease above its share is not signalled.
    pub fn reserve(&mut self, bytes: u64, limit: Amount) -> bool {
        self.lease.budget.set_limit(limit);
        if !self.collect_grant() {
            return false;
        }
        let reserved = self.lease.held.minus(self.started);
        if reserved.count > 0 && reserved.bytes >= bytes {
            return true;
        }
        self.lease.set(self.started);
        self.set_active(true);
        let item = Amount::new(1, bytes);
        if !self.lease.budget.waiters.any.load(SeqCst) && self.lease.take(item) {
            return true;
        }
        let waiters = &self.lease.budget.waiters;
        let (wanted, active) = (self.started.plus(item), waiters.active.load(SeqCst));
        let exceeds_share =
            wanted.count > limit.count / active || wanted.bytes > limit.bytes / active;
        if exceeds_share && self.started.count > 0 {
            return false;
        }
        let request = Arc::new(Request {
            item,
            slot: self.lease.slot,
            is_granted: AtomicBool::new(false),
            signal: Arc::clone(&self.signal),
        });
        waiters.queue().push_back(Arc::clone(&request));
        waiters.any.store(true, SeqCst);
        self.queued = Some(request);
        self.collect_grant()
    }

    /// Starts the reserved item. Without a reservation, the item starts regardless of the limit.
    pub fn start(&mut self, bytes: u64) {
        self.started = self.started.plus(Amount::new(1, bytes));
        self.cancel();
    }

    /// Gives back a started item. `bytes` must be the size that was passed to [`FairLease::start`].
    pub fn finish(&mut self, bytes: u64) {
        let item = Amount::new(1, bytes);
        self.started = self.started.minus(item);
        self.lease.give(item);
        self.set_active(self.started.count > 0 || self.is_pending());
    }

    /// The items that all leases of the budget have started or reserved.
    pub fn used(&self) -> Amount {
        self.lease.budget.used()
    }

    /// Whether there is a reservation or a queued request.
    pub fn is_pending(&self) -> bool {
        self.queued.is_some() || self.lease.held != self.started
    }

    /// Leaves the queue and gives back everything except the started items.
    pub fn cancel(&mut self) {
        if let Some(request) = &self.queued {
            let waiters = &self.lease.budget.waiters;
            waiters.queue().retain(|other| !Arc::ptr_eq(other, request));
            self.collect_grant();
            self.queued = None;
        }
        self.lease.set(self.started);
        self.set_active(self.started.count > 0);
    }

    /// Turns a granted request into a reservation. Returns false while a request is still queued.
    fn collect_grant(&mut self) -> bool {
        if self.queued.is_some() {
            self.lease.budget.grant();
        }
        if let Some(request) = self.queued.take_if(|r| r.is_granted.load(SeqCst)) {
            self.lease.held = self.lease.held.plus(request.item);
        }
        self.queued.is_none()
    }

    fn set_active(&mut self, is_active: bool) {
        let active = &self.lease.budget.waiters.active;
        match (std::mem::replace(&mut self.is_active, is_active), is_active) {
            (false, true) => active.fetch_add(1, SeqCst),
            (true, false) => active.fetch_sub(1, SeqCst),
            _ => 0,
        };
    }
}

impl Drop for FairLease {
    fn drop(&mut self) {
        self.started = Amount::default();
        self.cancel();
    }
}
