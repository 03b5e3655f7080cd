//! Decides whether a shard has room for writes other than verified new hooks, such as quarantined requests and the
//! copies that a replay makes. They must stop at a *reserve* of disk space and memory, so that they do not cause
//! new hooks to be refused.
//!
//! Runs on the shard's core. All cores share the measurements, in `ankusa_limits::budget`.

use std::sync::Arc;

use ankusa_limits::budget::{Amount, Budgets, Resource, Shortage};
use ankusa_wal::Disk;
use ankusa_wal::store::ShardSpace;

use super::driver::Commit;

impl<D: Disk> Commit<D> {
    /// The node's budgets, or `None` if this shard shares no limits with others. Every check then passes.
    fn budgets(&self) -> Option<Arc<Budgets>> {
        self.task
            .usage
            .borrow()
            .as_ref()
            .map(|usage| Arc::clone(&usage.budgets))
    }

    /// Reports the shard's disk space to the node.
    pub fn report_space(&self) {
        if let Some(budgets) = self.budgets() {
            budgets
                .headroom
                .set_space(self.store().shard(), ShardSpace::of(self.store()));
        }
    }

    /// Like `check_disk`, for a quarantined request, which cannot wait until the free space has been measured.
    ///
    /// A shard reports zero free bytes until its first measurement, so a request is also admitted while any shard
    /// reports zero. If the disk really is full, the WAL refuses the request.
    pub fn admits_unverified(&self, bytes: u64) -> bool {
        self.report_space();
        self.budgets()
            .is_none_or(|budgets| budgets.headroom.admits(bytes))
    }

    /// Whether half of `wal.max_live_hooks` stays free with these hooks, and as much disk space as the shard uses.
    pub fn stays_half_empty(&self, size: Amount) -> bool {
        let used_bytes = self.store().state().live_bytes();
        self.admits_unverified(used_bytes + size.bytes)
            && (self.budgets())
                .is_none_or(|budgets| budgets.get(Resource::LiveHooks).stays_half_empty(size))
    }

    /// The hooks that the node keeps as a mismatch.
    pub fn mismatches(&self) -> Amount {
        (self.budgets()).map_or_else(Amount::default, |budgets| {
            budgets.get(Resource::Mismatches).used()
        })
    }

    /// Checks that `bytes` fit on the disk without using the reserve.
    fn check_disk(&self, bytes: u64) -> Result<(), Shortage> {
        self.report_space();
        self.budgets()
            .map_or(Ok(()), |budgets| budgets.headroom.check_disk(bytes))
    }

    /// How many hooks a replay or a rescue may add now. If they may add none, the error names what is short.
    pub async fn room_for_copies(&self) -> Result<u64, Shortage> {
        if self.check_disk(0).is_err() {
            self.store().free_finished_segments().await;
            self.report_space();
        }
        self.budgets().map_or(Ok(u64::MAX), |budgets| {
            budgets.headroom.hooks(&budgets.get(Resource::LiveHooks))
        })
    }

    /// Checks that stored hooks may be replaced with copies, as in a release from quarantine or a replay of dead
    /// letters. Such work frees the segments of the originals. It may therefore use the reserve, unless a backup
    /// or an error keeps those segments from being freed.
    pub async fn room_for_moves(&self) -> Result<(), Shortage> {
        if self.check_disk(0).is_ok() || self.store().free_finished_segments().await {
            return Ok(());
        }
        Err(Shortage::Disk)
    }
}
