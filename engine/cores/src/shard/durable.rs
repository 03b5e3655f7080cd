//! Writes the records of operator actions and waits until they are durable.
//!
//! A record is first *applied* to the shard's state in memory, and then synced. After a failed write, the store is
//! *fenced* and rolls back what was not durable, so a caller must not report success before this wait has ended.
//!
//! Runs on a shard core, outside the request path.

use std::time::Duration;

use ankusa_wal::{Disk, Host, Record, State};

use super::Shard;

impl<D: Disk> Shard<D> {
    /// Queues `records` in order and returns true when they are durable. `is_applied` must report from the
    /// state whether the last record was applied. The timeout `within` applies separately to applying and to
    /// syncing. Returns false on a timeout, if the store refused a record, or if it was fenced meanwhile. The
    /// records may then still be written later.
    ///
    /// # Cancel safety
    /// Dropping the future stops the wait, but not the write.
    pub async fn write(
        &self,
        host: &dyn Host,
        records: Vec<Record>,
        is_applied: impl Fn(&State) -> bool,
        within: Duration,
    ) -> bool {
        let fences = self.store.stats().fences;
        for record in records {
            if !self.store.enqueue(record) {
                return false;
            }
        }
        self.commit.nudge();
        self.store
            .wait_until(within, || is_applied(&self.store.state()))
            .await
            && self.settled(host, within).await
            && self.store.stats().fences == fences
    }

    /// Waits until everything applied so far is durable or rolled back by a fence. Returns false after
    /// `within`.
    pub async fn settled(&self, _host: &dyn Host, within: Duration) -> bool {
        let applied = self.store.applied_lsn();
        self.store
            .wait_until(within, || self.store.durable_lsn() >= applied)
            .await
    }
}
