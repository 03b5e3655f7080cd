//! A number for each of the most recent hooks of each source, shared by the cores without a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ankusa_wal::HookId;

use super::element_id;

const SLOTS: usize = 1 << 16;
/// A source uses only this many adjacent slots, so a busy one does not evict the hooks of all others.
const SOURCE_SLOTS: usize = 1 << 11;

/// A slot has a tag of the hook ID in its upper half, and the value in its lower half. A new hook can evict any
/// other of its source. The elements of a batch share one slot.
pub struct RecentHooks(Box<[AtomicU64]>);

impl Default for RecentHooks {
    fn default() -> RecentHooks {
        RecentHooks((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl RecentHooks {
    /// `source` is a hash of the source's name.
    #[inline]
    pub fn insert(&self, source: u32, id: HookId, value: u32) {
        let (slot, tag) = self.locate(source, id);
        slot.store(tag << 32 | u64::from(value), Relaxed);
    }

    pub fn get(&self, source: u32, id: HookId) -> Option<u32> {
        let (slot, tag) = self.locate(source, id);
        let entry = slot.load(Relaxed);
        (entry >> 32 == tag).then_some(entry as u32)
    }

    #[inline]
    fn locate(&self, source: u32, id: HookId) -> (&AtomicU64, u64) {
        const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
        let bits = element_id::shared_bits(id);
        let hash = (((bits >> 64) as u64).wrapping_mul(ODD) ^ bits as u64).wrapping_mul(ODD);
        let slot = source as usize + (hash >> (64 - SOURCE_SLOTS.ilog2())) as usize;
        (&self.0[slot % SLOTS], hash >> 21 & u64::from(u32::MAX))
    }
}
