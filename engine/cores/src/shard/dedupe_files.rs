//! Keeps the dedupe rows on disk within `dedupe.max_keys` for all shards together.
//!
//! A *row* is one stored dedupe key, and rows can be dropped only a whole file at a time. Each shard counts its rows
//! except those in its oldest file. When the sum over all shards reaches the limit, the node's oldest file is no longer
//! needed, and its shard drops it. The newest keys of the node therefore survive a restart, whichever shards received
//! them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ankusa_limits::budget::{Amount, Budget, Budgets, Lease, Resource};
use ankusa_wal::{Disk, Host, Store};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The dedupe files of all shards of a node.
pub(crate) struct DedupeFiles {
    rows: Arc<Budget>,
    /// For each shard, when the last row of its oldest file expires. `None` if it has no such file.
    oldest: Mutex<BTreeMap<u16, Option<u64>>>,
}

impl DedupeFiles {
    pub(crate) fn new(budgets: &Budgets, rows_max: u64) -> Arc<DedupeFiles> {
        let rows = budgets.get(Resource::DedupeRows);
        rows.set_limit(Amount::new(rows_max, u64::MAX));
        Arc::new(DedupeFiles {
            rows,
            oldest: Mutex::default(),
        })
    }

    /// Enforces the limit on one store until it is closed.
    pub(crate) async fn trim<D: Disk>(self: Arc<Self>, host: Rc<dyn Host>, store: Store<D>) {
        let (shard, mut lease) = (store.shard(), Lease::new(Arc::clone(&self.rows)));
        while let Some(usage) = store.dedupe_usage().await {
            lease.set(Amount::new(usage.newer_rows, 0));
            let is_oldest = self.publish(shard.0, usage.oldest.map(|file| file.last_expiry_s));
            let is_full = lease.budget().used().count >= lease.budget().limit().count;
            if let Some(file) = usage.oldest.filter(|_| is_oldest && is_full)
                && let Err(error) = store.drop_dedupe_file(file.number).await
            {
                tracing::warn!(%shard, %error, "checkpoint after dropping old dedupe keys failed");
            }
            host.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Records a shard's oldest file and returns whether it is the oldest of the node.
    fn publish(&self, shard: u16, expiry_s: Option<u64>) -> bool {
        let mut oldest = self.oldest.lock().unwrap_or_else(PoisonError::into_inner);
        oldest.insert(shard, expiry_s);
        let files = oldest
            .iter()
            .filter_map(|(shard, at)| Some(((*at)?, *shard)));
        files.min().is_some_and(|(_, owner)| owner == shard)
    }
}
