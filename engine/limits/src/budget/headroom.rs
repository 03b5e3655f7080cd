//! The rule by which the node's own work yields to new hooks.
//!
//! Work that takes disk space or memory asks first, and pauses at a *reserve* that lies before the limit at which
//! hooks are refused. Work that frees space, such as backups, archiving and relocation, does not ask.
//!
//! The shards and the memory thread supply the measurements. There is no I/O here.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ankusa_ring::lock;
use ankusa_wal::ShardId;
use ankusa_wal::store::ShardSpace;

use super::Budget;

/// The segments that each shard can still start above `wal.min_free_bytes` when work pauses.
pub const RESERVE_SEGMENTS: u64 = 2;
/// The use of the memory, and of the limit on stored hooks, at which work pauses.
pub const PAUSE_PERCENT: u64 = 80;
/// The backlog that is allowed without free memory. Refusing hooks that are delivered at once would free none.
pub const HOOKS_MIN: u64 = 1000;

/// Why work must pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    /// The free space of the data volume has fallen to the reserve.
    #[error("the remaining disk space is reserved for new hooks")]
    Disk,
    /// The memory in use has reached [`PAUSE_PERCENT`] of its limit.
    #[error("the remaining memory is reserved for new hooks")]
    Memory,
    /// The stored hooks have reached [`PAUSE_PERCENT`] of `wal.max_live_hooks`.
    #[error("the rest of wal.max_live_hooks is reserved for new hooks")]
    Hooks,
}

/// The disk space and memory of a node. The lock is held briefly, and never on the path of a verified hook.
#[derive(Debug, Default)]
pub struct Headroom(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    reserve_bytes: u64,
    segment_bytes: u64,
    shards: BTreeMap<ShardId, ShardSpace>,
    /// The disk space that an erasure has taken in each shard, and will return.
    loans: BTreeMap<ShardId, u64>,
    /// The memory that is left below [`PAUSE_PERCENT`], if the limit is known.
    memory_bytes: Option<u64>,
}

impl State {
    /// A slot serves only its own shard, so it counts only towards that shard's part of the reserve.
    fn counted(&self, shard: &ShardSpace) -> u64 {
        shard
            .unused_bytes
            .min(RESERVE_SEGMENTS * self.segment_bytes)
    }

    fn usable(&self, free_bytes: u64) -> u64 {
        let slots = self.shards.values().map(|shard| self.counted(shard)).sum();
        let checkpoints = self
            .shards
            .values()
            .map(|shard| shard.checkpoint_bytes)
            .sum();
        free_bytes.saturating_add(slots).saturating_sub(checkpoints)
    }

    fn disk_bytes(&self) -> u64 {
        let free_bytes = self.shards.values().map(|shard| shard.free_bytes).min();
        self.usable(free_bytes.unwrap_or(u64::MAX))
            .saturating_sub(self.reserve_bytes)
    }

    fn check_disk(&self, bytes: u64) -> Result<(), Shortage> {
        (bytes < self.disk_bytes())
            .then_some(())
            .ok_or(Shortage::Disk)
    }
}

impl Headroom {
    /// Sets the free disk space at which work pauses, and the size of a WAL segment.
    pub fn set_reserve(&self, reserve_bytes: u64, segment_bytes: u64) {
        let mut state = lock(&self.0);
        state.reserve_bytes = reserve_bytes;
        state.segment_bytes = segment_bytes;
    }

    /// Replaces the last measurement of a shard's disk space.
    pub fn set_space(&self, shard: ShardId, space: ShardSpace) {
        lock(&self.0).shards.insert(shard, space);
    }

    /// Replaces the last measurement of the memory. Before the first call, the memory counts as unlimited.
    pub fn set_memory(&self, used_bytes: u64, limit_bytes: u64) {
        lock(&self.0).memory_bytes =
            Some((limit_bytes / 100 * PAUSE_PERCENT).saturating_sub(used_bytes));
    }

    /// Corrects the free space of the data volume for unused slots, the needs of checkpoints, and a loan that
    /// reaches into the reserve.
    pub fn usable(&self, free_bytes: u64) -> u64 {
        let state = lock(&self.0);
        let lent: u64 = state.loans.values().sum();
        state
            .usable(free_bytes)
            .saturating_add(lent.min(state.segment_bytes))
    }

    /// The disk space that returns without further action: loans, and surplus slots.
    pub fn returning_bytes(&self) -> u64 {
        let state = lock(&self.0);
        let surplus = state
            .shards
            .values()
            .map(|shard| shard.unused_bytes - state.counted(shard));
        surplus.chain(state.loans.values().copied()).sum()
    }

    /// The disk space above the reserve.
    pub fn disk_bytes(&self) -> u64 {
        lock(&self.0).disk_bytes()
    }

    /// Fails unless work can write `bytes` and still leave more than the reserve free.
    pub fn check_disk(&self, bytes: u64) -> Result<(), Shortage> {
        lock(&self.0).check_disk(bytes)
    }

    /// Like [`Headroom::check_disk`] for a request, which cannot wait for a measurement. A shard reports no free
    /// space until its first one. If there really is none, the WAL refuses the request.
    pub fn admits(&self, bytes: u64) -> bool {
        let state = lock(&self.0);
        state.shards.values().any(|shard| shard.free_bytes == 0) || state.check_disk(bytes).is_ok()
    }

    /// The memory that is left below [`PAUSE_PERCENT`] of the limit.
    pub fn memory_bytes(&self) -> u64 {
        lock(&self.0).memory_bytes.unwrap_or(u64::MAX)
    }

    /// Fails unless work can allocate `bytes` and still stay below [`PAUSE_PERCENT`] of the memory limit.
    pub fn check_memory(&self, bytes: u64) -> Result<(), Shortage> {
        let fits = lock(&self.0).memory_bytes.is_none_or(|left| bytes < left);
        fits.then_some(()).ok_or(Shortage::Memory)
    }

    /// Sets a shard's loan to `held`, and adds `more` if possible. A slow backup can delay the return, so all
    /// loans together take about half of the space above the reserve. A single segment may reach into the reserve, as
    /// any other write does that starts a segment.
    pub fn lend(&self, shard: ShardId, held: u64, more: u64) -> Result<(), Shortage> {
        let memory = self.check_memory(0);
        let mut state = lock(&self.0);
        state.loans.insert(shard, held);
        memory?;
        let lent: u64 = state.loans.values().sum();
        state.check_disk(if lent == 0 { 0 } else { lent + more })?;
        state.loans.insert(shard, held + more);
        Ok(())
    }

    /// How many hooks a replay or a rescue may add to those that `live` counts. At least 1.
    pub fn hooks(&self, live: &Budget) -> Result<u64, Shortage> {
        self.check_disk(0)?;
        let (limit, shortage) = match self.check_memory(0) {
            Ok(()) => (live.limit().count, Shortage::Hooks),
            Err(shortage) => (HOOKS_MIN, shortage),
        };
        match (limit.saturating_mul(PAUSE_PERCENT) / 100).saturating_sub(live.used().count) {
            0 => Err(shortage),
            left => Ok(left),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Amount;

    /// Two shards with segments of 10 bytes. Only the first has unused slots.
    fn node(free_bytes: u64, unused_bytes: u64) -> Headroom {
        let headroom = Headroom::default();
        headroom.set_reserve(80, 10);
        for (shard, unused_bytes) in [(0, unused_bytes), (1, 0)] {
            let space = ShardSpace {
                free_bytes,
                unused_bytes,
                checkpoint_bytes: 1,
            };
            headroom.set_space(ShardId(shard), space);
        }
        headroom
    }

    #[test]
    fn unused_slots_count_as_free_but_not_for_another_shard() {
        assert_eq!(node(100, 0).disk_bytes(), 18);
        assert_eq!(node(80, 20).disk_bytes(), 18);
        assert_eq!(node(50, 500).check_disk(0), Err(Shortage::Disk));
        assert_eq!(node(50, 500).returning_bytes(), 480);
    }

    #[test]
    fn only_background_work_waits_for_the_first_measurement() {
        assert_eq!(node(0, 0).check_disk(1), Err(Shortage::Disk));
        assert!(node(0, 0).admits(1));
        assert!(!node(50, 0).admits(1));
    }

    #[test]
    fn two_shards_cannot_borrow_the_same_space() {
        let headroom = node(100, 0);
        assert_eq!(headroom.lend(ShardId(0), 0, 10), Ok(()));
        assert_eq!(headroom.lend(ShardId(1), 0, 10), Err(Shortage::Disk));
        assert_eq!(headroom.lend(ShardId(0), 0, 0), Ok(()));
        assert_eq!(headroom.lend(ShardId(1), 0, 10), Ok(()));
    }

    #[test]
    fn copies_pause_before_hooks_are_refused_and_trickle_without_memory() {
        for (stored, memory, expected) in [
            (7999, 799, Ok(1)),
            (8000, 799, Err(Shortage::Hooks)),
            (800, 800, Err(Shortage::Memory)),
            (0, 950, Ok(800)),
        ] {
            let headroom = node(100, 0);
            headroom.set_memory(memory, 1000);
            let live = Budget::new(Amount::new(10_000, u64::MAX), 0);
            assert!(live.take(0, Amount::new(stored, 0)));
            assert_eq!(headroom.hooks(&live), expected);
        }
    }
}
