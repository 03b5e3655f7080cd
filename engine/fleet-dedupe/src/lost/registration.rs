//! Detects that a node runs on another store than before, whose hooks may therefore be lost.
//!
//! `<namespace>:node:<name>` holds the UUID of the node's store. Each data directory compares it
//! once and then only writes it, so two running nodes with one name do not keep reporting losses.
//!
//! A loss is recorded as a *period* of receive times, whose dedupe keys then count as absent. Runs on the Redis thread.

use std::cell::RefCell;

use redis::RedisResult;

use super::{Connection, Holder, LostKeys, Periods, get};

/// A callback that is told whether Redis named another store. It records that durably, and returns the node's lost
/// periods.
pub type RecordComparison = Box<dyn FnOnce(bool) -> Periods + Send>;

/// The name and store of this node.
pub struct Registration {
    /// The node, its store, and the leases of its earlier processes.
    pub holder: Holder,
    /// The callback for the comparison with the store that Redis names. `None` once that has been made.
    pub record: RefCell<Option<RecordComparison>>,
}

impl LostKeys {
    /// Writes the node's store to Redis, after recording the loss of the store that it replaces.
    pub(crate) async fn register(
        &self,
        connection: &Connection,
        node: &Registration,
    ) -> RedisResult<()> {
        let holder = &node.holder;
        self.node.get_or_init(|| holder.node.clone());
        let key = format!("{}:node:{}", self.namespace, holder.node);
        if node.record.borrow().is_some() {
            let known = get(connection, key.clone()).await?;
            if let Some(record) = node.record.take() {
                // The callback blocks the Redis thread while it writes to disk. No claim waits for it, because claims
                // use a connection only after its first check, of which this call is a part.
                let periods = record(!known.is_empty() && known != holder.store.as_bytes());
                self.periods
                    .borrow_mut()
                    .merge(periods.0, self.system.expiry_ms());
            }
        }
        let mut set = redis::cmd("SET");
        connection.query(set.arg(key).arg(&holder.store)).await
    }
}
