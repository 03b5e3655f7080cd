//! What `INFO` says about a server's ability to keep keys.
//!
//! The supervisor compares successive results to detect a restart or an eviction, either of which can lose dedupe keys.

use redis::{InfoDict, RedisResult, Value};

use super::connection::Connection;

/// One primary. A field is `None` if the server does not report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    /// The address of a cluster member.
    pub member: Option<String>,
    /// Changes at each restart, and differs between a primary and its replicas.
    pub(crate) run_id: Option<String>,
    /// How many keys the server has dropped to stay within `maxmemory`.
    pub evicted_keys: Option<u64>,
    /// Its `maxmemory-policy`. Any policy but `noeviction` can drop dedupe keys early.
    pub eviction_policy: Option<String>,
    /// Whether it logs writes to an append-only file, so that keys survive a restart.
    pub has_append_only_file: Option<bool>,
}

impl ServerInfo {
    /// Asks the server, or every primary of a cluster.
    pub(super) async fn read(connection: &Connection) -> RedisResult<Vec<ServerInfo>> {
        match connection.query(&redis::cmd("INFO")).await? {
            Value::Map(members) => (members.into_iter())
                .map(|(member, info)| Self::parse(redis::from_redis_value(member).ok(), info))
                .collect(),
            info => Ok(vec![Self::parse(None, info)?]),
        }
    }

    fn parse(member: Option<String>, info: Value) -> RedisResult<ServerInfo> {
        let info: InfoDict = redis::from_redis_value(info.extract_error()?)?;
        Ok(ServerInfo {
            member,
            run_id: info.get("run_id"),
            evicted_keys: info.get("evicted_keys"),
            eviction_policy: info.get("maxmemory_policy"),
            has_append_only_file: info.get::<u8>("aof_enabled").map(|enabled| enabled != 0),
        })
    }

    /// Whether the server drops keys when it is full.
    pub(crate) fn evicts(&self) -> bool {
        (self.eviction_policy.as_deref()).is_some_and(|policy| policy != "noeviction")
    }
}
