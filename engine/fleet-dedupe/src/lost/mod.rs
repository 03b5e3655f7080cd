//! Keeps the Redis keys of lost hooks from turning a provider's resend into a duplicate.
//!
//! A node that may have lost hooks publishes the period in which they were received. A key whose hook ID is from that
//! period counts as absent. The ends of a period come from two clocks and have a margin, so hooks that are committed
//! after the loss can fall into it too. A node that knows the period therefore writes a *confirmation* for such a hook,
//! and its key stays valid. A node that was declared lost but still runs writes no confirmations for that period.
//!
//! A host that is lost for good publishes nothing. Each node therefore also holds a *lease*, and one
//! that has lapsed counts as a period.
//!
//! | key | value |
//! |---|---|
//! | `<namespace>:lost` | the periods, each as `<period id>:<from>:<to>`, separated by spaces |
//! | `<namespace>:confirmed:<hook id>` | the IDs of the periods that were known at the hook's commit |
//! | `<namespace>:node:<name>` | the UUID of the node's store |
//! | `<namespace>:leases` | a JSON array with the `id`, `node`, `store` and `to_ms` of each lease |
//! | `<namespace>:lease:<lease id>` | `held`, `stopped` or `ended`; the lease has lapsed if the key has expired |
//!
//! No command names more than one of these keys, so they need not share a cluster slot.

mod leases;
mod periods;
mod registration;
mod renewal;

use std::cell::{Cell, LazyCell, OnceCell, RefCell};

use ankusa_runtime::system::System;
use ankusa_wal::HookId;
use futures_util::future::{try_join, try_join_all};
use redis::RedisResult;

use self::leases::Leases;
use super::connection::Connection;

pub use leases::Holder;
pub use periods::{Period, Periods, Successor, wall_ms};
pub use registration::{RecordComparison, Registration};

/// Sets `KEYS[1]` to `ARGV[2]` if it holds `ARGV[1]`. An empty string stands for no value.
const COMPARE_AND_SET: &str = "if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end \
    if ARGV[2] == '' then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], ARGV[2]) end \
    return 1";

/// This process's copy of the lost periods. It is written back whenever Redis lacks one of them.
pub(super) struct LostKeys {
    system: System,
    namespace: String,
    periods: RefCell<Periods>,
    /// The periods that this node's store has recorded.
    own: Periods,
    /// The name of this node.
    node: OnceCell<String>,
    /// The periods that were known when this process first reached Redis.
    first_ids: OnceCell<Vec<u32>>,
    leases: RefCell<Leases>,
    /// Set once this process no longer renews its lease.
    is_stopped: Cell<bool>,
}

impl LostKeys {
    pub(super) fn new(system: &System, namespace: &str, periods: Periods) -> LostKeys {
        LostKeys {
            system: system.clone(),
            namespace: namespace.into(),
            own: periods.clone(),
            periods: RefCell::new(periods),
            node: OnceCell::new(),
            first_ids: OnceCell::new(),
            leases: RefCell::default(),
            is_stopped: Cell::new(false),
        }
    }

    /// Merges the periods of this process and of Redis, and stores the result in both.
    pub(super) async fn synchronize(&self, connection: &Connection) -> RedisResult<()> {
        loop {
            let stored = self.read(connection).await?;
            let merged = self.periods.borrow().encode();
            if compare_and_set(connection, &self.list_key(), &stored, merged.as_bytes()).await? {
                return Ok(());
            }
        }
    }

    /// Returns, for each hook that holds a key, whether it may be lost.
    ///
    /// The periods are read again, because a resend can follow their publication at once. The
    /// lapsed leases are read in the same round trip, because a retry can follow a node's return at once.
    pub(super) async fn are_lost(
        &self,
        connection: &Connection,
        holders: &[HookId],
    ) -> RedisResult<Vec<bool>> {
        let (_, lapsed) = try_join(self.read(connection), self.still_lapsed(connection)).await?;
        let periods = self.periods.borrow().and(lapsed);
        let is_lost = async |id: HookId| {
            if !periods.cover(id) {
                return Ok(false);
            }
            let confirmation = get(connection, self.confirmation_key(id)).await?;
            let confirmation = String::from_utf8_lossy(&confirmation);
            Ok(periods.is_lost(id, &confirmation))
        };
        try_join_all(holders.iter().map(|id| is_lost(*id))).await
    }

    /// Confirms those of the newly committed hooks whose IDs are in a period. Each has a TTL in
    /// milliseconds.
    pub(super) async fn confirm(
        &self,
        connection: &Connection,
        hooks: impl Iterator<Item = (HookId, u64)>,
    ) -> RedisResult<()> {
        let periods = LazyCell::new(|| self.periods.borrow().and(self.leases.borrow().lapsed()));
        let writes = hooks
            .filter(|(id, _)| !self.is_given_up(*id))
            .filter_map(|(id, ttl_ms)| {
                let confirmation = periods.confirmation(id)?;
                let mut set = redis::cmd("SET");
                set.arg(self.confirmation_key(id)).arg(confirmation);
                set.arg("PX").arg(ttl_ms);
                Some(async move { connection.query::<()>(&set).await })
            });
        try_join_all(writes).await.map(drop)
    }

    /// Whether a hook must get no confirmation, because another host may have replaced this one. The hook could then be
    /// lost with this host, and no further period would be published for it.
    ///
    /// This applies in two cases. The hook is in the period of a restore or rescue of this node that was published
    /// while this process ran. Or this host was itself restored, and the hook is in the period of another restore of
    /// the same node, from a backup that is at least as new.
    fn is_given_up(&self, id: HookId) -> bool {
        let (Some(node), Some(first_ids)) = (self.node.get(), self.first_ids.get()) else {
            return false;
        };
        self.periods.borrow().covering(id).any(|period| {
            (period.is_of(node) && !first_ids.contains(&period.id))
                || self.own.has_rival_in(period, node)
        })
    }

    /// Adds the periods in Redis to those of this process, and returns the value that was read.
    async fn read(&self, connection: &Connection) -> RedisResult<Vec<u8>> {
        let stored = get(connection, self.list_key()).await?;
        let text = String::from_utf8_lossy(&stored).into_owned();
        let mut periods = self.periods.borrow_mut();
        periods.merge(Periods::decode(&text), self.system.expiry_ms());
        self.first_ids
            .get_or_init(|| periods.0.iter().map(|period| period.id).collect());
        Ok(stored)
    }

    fn list_key(&self) -> String {
        format!("{}:lost", self.namespace)
    }

    fn confirmation_key(&self, id: HookId) -> String {
        format!("{}:confirmed:{id}", self.namespace)
    }
}

/// Replaces the value `old` with `new`. Returns false if the key has another value by now.
async fn compare_and_set(
    connection: &Connection,
    key: &str,
    old: &[u8],
    new: &[u8],
) -> RedisResult<bool> {
    if old == new {
        return Ok(true);
    }
    let mut command = redis::cmd("EVAL");
    command.arg(COMPARE_AND_SET).arg(1).arg(key);
    connection.query(command.arg(old).arg(new)).await
}

async fn get(connection: &Connection, key: String) -> RedisResult<Vec<u8>> {
    let value: Option<Vec<u8>> = connection.query(redis::cmd("GET").arg(key)).await?;
    Ok(value.unwrap_or_default())
}
