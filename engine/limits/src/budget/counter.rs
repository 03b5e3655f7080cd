//! A node-wide counter with a limit, leased to shards in chunks.
//!
//! A shard takes from its own spare units, which are on a cache line that only it normally writes.
//! When the pool is empty, the shard reclaims the spare units of all others. One shard can therefore
//! use the whole limit, and an idle or stalled shard withholds nothing.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// A shard keeps up to two chunks, so all spare units together are at most an eighth of the limit.
const CHUNKS_PER_SHARD: u64 = 16;

#[derive(Debug, Default)]
#[repr(align(128))]
struct Spare(AtomicU64);

/// One dimension of a budget.
#[derive(Debug)]
pub(crate) struct Counter {
    limit: AtomicU64,
    /// Units in use plus all spare units.
    leased: AtomicU64,
    spares: Box<[Spare]>,
}

impl Counter {
    /// Creates a counter. With 0 `shards` nothing is leased, and every call updates the pool.
    pub(crate) fn new(limit: u64, shards: usize) -> Counter {
        Counter {
            limit: AtomicU64::new(limit),
            leased: AtomicU64::new(0),
            spares: (0..shards).map(|_| Spare::default()).collect(),
        }
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit.load(SeqCst)
    }

    pub(super) fn set_limit(&self, limit: u64) {
        // Avoid a write to the shared cache line if nothing changes.
        if self.limit() != limit {
            self.limit.store(limit, SeqCst);
        }
    }

    /// Units in use. Approximate while other shards lease or return a chunk.
    pub(super) fn used(&self) -> u64 {
        let spare = self.spares.iter().map(|spare| spare.0.load(SeqCst)).sum();
        self.leased.load(SeqCst).saturating_sub(spare)
    }

    /// Takes `units` if they fit, or if nothing is in use.
    pub(super) fn take(&self, slot: usize, units: u64) -> bool {
        if units == 0 {
            return true;
        }
        let limit = self.limit();
        // Above the limit (after `force` or a reload), spare units are no longer valid.
        if let Some(spare) = self.spare(slot)
            && self.leased.load(SeqCst) <= limit
        {
            let subtract = |left: u64| left.checked_sub(units);
            if spare.try_update(SeqCst, SeqCst, subtract).is_ok() {
                return true;
            }
            let chunk = self.chunk();
            if self.lease(units + chunk, limit) {
                spare.fetch_add(chunk, SeqCst);
                return true;
            }
        }
        if self.lease(units, limit) {
            return true;
        }
        for spare in self.spares.iter().filter(|spare| spare.0.load(SeqCst) > 0) {
            self.leased.fetch_sub(spare.0.swap(0, SeqCst), SeqCst);
        }
        self.lease(units, limit.max(units))
    }

    /// Takes `units` regardless of the limit.
    pub(super) fn force(&self, units: u64) {
        if units > 0 {
            self.leased.fetch_add(units, SeqCst);
        }
    }

    pub(super) fn give(&self, slot: usize, units: u64) {
        if units == 0 {
            return;
        }
        let Some(spare) = self.spare(slot) else {
            self.leased.fetch_sub(units, SeqCst);
            return;
        };
        let chunk = self.chunk();
        if spare.fetch_add(units, SeqCst) + units > 2 * chunk {
            let surplus = spare.fetch_min(chunk, SeqCst).saturating_sub(chunk);
            self.leased.fetch_sub(surplus, SeqCst);
        }
    }

    fn lease(&self, units: u64, limit: u64) -> bool {
        let add = |leased: u64| leased.checked_add(units).filter(|sum| *sum <= limit);
        self.leased.try_update(SeqCst, SeqCst, add).is_ok()
    }

    fn spare(&self, slot: usize) -> Option<&AtomicU64> {
        Some(&self.spares[slot.checked_rem(self.spares.len())?].0)
    }

    fn chunk(&self) -> u64 {
        self.limit() / (CHUNKS_PER_SHARD * self.spares.len() as u64)
    }
}
