//! Limits that all shards of a node share.
//!
//! A `Budget` limits a number of items and their bytes. One shard can use all of it. An item that
//! is larger than the byte limit is admitted when it is alone. Work that is rejected at the limit
//! holds a `Lease`; work that waits holds a `FairLease`.
//!
//! There is no clock, randomness or I/O here, so the simulation runs this code unchanged.

mod counter;
mod fair;
pub(crate) mod headroom;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

pub(crate) use counter::Counter;
pub use fair::{FairLease, Signal};
pub use headroom::{HOOKS_MIN, Headroom, PAUSE_PERCENT, RESERVE_SEGMENTS, Shortage};

/// A number of items and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// The number of items, such as hooks or delivery attempts.
    pub count: u64,
    /// Their total size. A budget that limits only the number passes 0.
    pub bytes: u64,
}

impl Amount {
    /// A limit that is never reached.
    pub const UNLIMITED: Amount = Amount::new(u64::MAX, u64::MAX);

    /// An amount of `count` items that have `bytes` in total.
    pub const fn new(count: u64, bytes: u64) -> Amount {
        Amount { count, bytes }
    }

    /// Adds both dimensions. It does not saturate, so do not add to [`Amount::UNLIMITED`].
    pub fn plus(self, other: Amount) -> Amount {
        Amount::new(self.count + other.count, self.bytes + other.bytes)
    }

    /// Subtracts, saturating at zero in each dimension.
    pub fn minus(self, other: Amount) -> Amount {
        Amount::new(
            self.count.saturating_sub(other.count),
            self.bytes.saturating_sub(other.bytes),
        )
    }
}

/// One node-wide limit.
#[derive(Debug)]
pub struct Budget {
    count: Counter,
    bytes: Counter,
    next_slot: AtomicUsize,
    waiters: fair::Waiters,
}

impl Budget {
    /// Creates a budget that is leased in chunks to `shards` holders, or not in chunks if that is 0.
    pub fn new(limit: Amount, shards: usize) -> Budget {
        Budget {
            count: Counter::new(limit.count, shards),
            bytes: Counter::new(limit.bytes, shards),
            next_slot: AtomicUsize::new(0),
            waiters: fair::Waiters::default(),
        }
    }

    /// The current limit, which [`Budget::set_limit`] can change at any time.
    pub fn limit(&self) -> Amount {
        Amount::new(self.count.limit(), self.bytes.limit())
    }

    /// Changes the limit. Usage above a lower limit stays until it is given back.
    pub fn set_limit(&self, limit: Amount) {
        self.count.set_limit(limit.count);
        self.bytes.set_limit(limit.bytes);
    }

    /// What all holders use together. Other threads can change it while it is read.
    pub fn used(&self) -> Amount {
        Amount::new(self.count.used(), self.bytes.used())
    }

    /// Whether at most half of the limit is used after `amount` is added. Always true while nothing is used.
    pub fn stays_half_empty(&self, amount: Amount) -> bool {
        let (used, limit) = (self.used(), self.limit());
        let half = Amount::new(limit.count / 2, limit.bytes / 2);
        used.count == 0 || used.plus(amount).minus(half) == Amount::default()
    }

    /// Assigns a holder the slot for its spare units.
    pub fn new_slot(&self) -> usize {
        self.next_slot.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes all of `amount` or nothing.
    pub fn take(&self, slot: usize, amount: Amount) -> bool {
        if !self.count.take(slot, amount.count) {
            return false;
        }
        let fits = self.bytes.take(slot, amount.bytes);
        if !fits {
            self.count.give(slot, amount.count);
        }
        fits
    }

    /// Returns units that were taken, and grants the waiting requests that now fit.
    pub fn give(&self, slot: usize, amount: Amount) {
        self.count.give(slot, amount.count);
        self.bytes.give(slot, amount.bytes);
        self.grant();
    }
}

/// The part of a budget that one holder uses. Dropping the lease gives it back.
#[derive(Debug)]
pub struct Lease {
    budget: Arc<Budget>,
    slot: usize,
    held: Amount,
}

impl Lease {
    /// Creates a lease that holds nothing yet.
    pub fn new(budget: Arc<Budget>) -> Lease {
        Lease {
            slot: budget.new_slot(),
            budget,
            held: Amount::default(),
        }
    }

    /// The budget from which the lease takes, for reading or changing its limit.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Adds `amount` to the lease if the limit allows it.
    pub fn take(&mut self, amount: Amount) -> bool {
        let fits = self.budget.take(self.slot, amount);
        if fits {
            self.held = self.held.plus(amount);
        }
        fits
    }

    /// Gives back `amount`, or all that the lease holds if that is less.
    pub fn give(&mut self, amount: Amount) {
        self.set(self.held.minus(amount));
    }

    /// Records the holder's actual usage, even above the limit: stored data counts in any case.
    pub fn set(&mut self, usage: Amount) {
        if usage == self.held {
            return;
        }
        let more = usage.minus(self.held);
        self.budget.count.force(more.count);
        self.budget.bytes.force(more.bytes);
        self.budget.give(self.slot, self.held.minus(usage));
        self.held = usage;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.set(Amount::default());
    }
}

/// Names a budget. A sink is named by tenant, source and sink name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Resource {
    /// The hooks that wait for their commit, within `queue.max_records` and `queue.max_bytes`.
    CommitQueue,
    /// The hooks that the stores hold or are about to write, within `wal.max_live_hooks`.
    LiveHooks,
    /// The dedupe keys in the shards' files, within `dedupe.max_keys`.
    DedupeRows,
    /// The delivery attempts in flight to all sinks.
    Deliveries,
    /// The hooks that are kept as a mismatch. It has no limit of its own.
    Mismatches,
    /// The undelivered hooks of this tenant, within its quota.
    TenantBacklog(Box<[u8]>),
    /// Its limit is the tenant's quota, of which mismatches may use half beside the backlog.
    TenantMismatches(Box<[u8]>),
    /// The delivery attempts in flight for this tenant.
    TenantDeliveries(Box<[u8]>),
    /// The delivery attempts in flight to this sink.
    SinkDeliveries([Box<[u8]>; 3]),
    /// Those attempts in flight to this sink that are retries.
    SinkRetries([Box<[u8]>; 3]),
}

/// The budgets of one node. Locked when a lease is created, not when it is used.
#[derive(Debug)]
pub struct Budgets {
    shards: usize,
    all: Mutex<HashMap<Resource, Arc<Budget>>>,
    /// The free disk space and memory, for which background work asks before it takes any.
    pub headroom: Arc<headroom::Headroom>,
}

impl Budgets {
    /// Creates the budgets of a node with this many shards.
    pub fn new(shards: usize) -> Arc<Budgets> {
        Arc::new(Budgets {
            shards,
            all: Mutex::default(),
            headroom: Arc::default(),
        })
    }

    /// Returns the budget of a resource. A new one has no limit.
    pub fn get(&self, resource: Resource) -> Arc<Budget> {
        // There may be thousands of tenants and sinks: too many for a cache line per shard each.
        let shards = match resource {
            Resource::CommitQueue | Resource::LiveHooks | Resource::Deliveries => self.shards,
            _ => 0,
        };
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        prune(&mut all, |_| true);
        let new = || Arc::new(Budget::new(Amount::UNLIMITED, shards));
        Arc::clone(all.entry(resource).or_insert_with(new))
    }
}

/// Before `map` grows, removes the idle entries that nothing else refers to. Amortized O(1).
pub fn prune<K: Eq + std::hash::Hash, V>(
    map: &mut HashMap<K, Arc<V>>,
    is_idle: impl Fn(&V) -> bool,
) {
    if map.len() == map.capacity() {
        map.retain(|_, value| Arc::strong_count(value) > 1 || !is_idle(value));
        map.reserve(map.len());
    }
}
