//! The keys and values stored in Redis, and the script call that changes them.
//!
//! | key | value |
//! |---|---|
//! | `<namespace>:dedupe:<digest>` | `pending:<process>:<hook id>`, or `<hook id>` once committed |
//! | `<namespace>:marker:<number>` | a random ID, which changes only if Redis loses its data |
//! | `<namespace>:check:<process>:<number>` | the number of the process's last check, written as an ID |
//!
//! Nodes of different versions share these, so the format must not change. [`super::lost`] has
//! further keys.
//!
//! A *lost period* is a range of receive times whose dedupe keys count as absent, because those hooks may be lost with
//! a host. A *confirmation* keeps the key of a hook valid that was committed after such a period became known.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use ankusa_commit::claims::{FleetAnswer, FleetKey};
use ankusa_config::DedupeConfig;
use ankusa_runtime::system::System;
use ankusa_wal::HookId;
use aws_lc_rs::digest;
use futures_util::future::try_join_all;
use redis::{Cmd, ErrorKind, RedisResult, Script, ServerErrorKind};

use super::FleetError;
use super::connection::Connection;
use super::lost::{Holder, LostKeys, Periods, Registration};
use super::timer::within;

const SCRIPT: &str = include_str!("claims.lua");
const PENDING: &str = "pending:";

/// The counters of a process that has ended are removed after a day.
const COUNTER_TTL_MS: u64 = 24 * 3600 * 1000;

/// Operations per script call. Redis serves no other client during a call.
pub(super) const CALL_OPS_MAX: usize = 256;

/// The first 128 bits of the SHA-256 of tenant, source and key, each prefixed with its length.
/// Unlike the hash stored on disk, it is the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digest(pub(super) [u8; 16]);

impl Digest {
    pub(super) fn of(key: &FleetKey<'_>) -> Digest {
        let mut sha256 = digest::Context::new(&digest::SHA256);
        for part in [key.tenant, key.source, key.key] {
            sha256.update(&(part.len() as u32).to_le_bytes());
            sha256.update(part);
        }
        let sha256 = sha256.finish();
        Digest(std::array::from_fn(|at| sha256.as_ref()[at]))
    }
}

/// What to do with a key. No action changes a key that another node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Claim,
    /// A claim that also takes the key from this lost hook.
    Replace(HookId),
    Renew,
    /// Makes a claim a committed key. The expiry is on the clock of [`Protocol::now_ms`].
    Promote {
        expiry_ms: u64,
    },
    /// A promotion that is repeated after Redis lost keys. It writes no confirmation, because the hook may be older
    /// than a lost period.
    Rewrite {
        expiry_ms: u64,
    },
    Release,
    /// Creates a marker unless it exists. The first byte of the digest is the marker's number.
    Mark,
    /// Replaces a counter of this process, numbered like a marker. The reply is its previous value.
    Count,
}

/// One operation on one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Op {
    pub(super) action: Action,
    pub(super) digest: Digest,
    pub(super) id: HookId,
}

impl Op {
    pub(super) fn new(action: Action, digest: Digest, id: HookId) -> Op {
        Op { action, digest, id }
    }

    /// Claims and releases an unused key. This fails whenever a real claim would fail.
    pub(super) fn test_claim(id: HookId) -> [Op; 2] {
        [Action::Claim, Action::Release].map(|action| Op::new(action, Digest(id.0), id))
    }
}

/// Encodes and runs operations for one process.
pub(super) struct Protocol {
    pub(super) system: System,
    namespace: String,
    process: String,
    pending_prefix: String,
    /// Set once a server with a single address has refused keys from several slots.
    is_sharded: Cell<bool>,
    pub(super) pending_ttl_ms: u64,
    timeout: Duration,
    script: Script,
    started: Instant,
    lost: LostKeys,
}

impl Protocol {
    pub(super) fn new(system: &System, config: &DedupeConfig, lost: Periods) -> Protocol {
        let process = hex::encode(&unique_id().0[8..]);
        Protocol {
            namespace: config.fleet.namespace.clone(),
            pending_prefix: format!("{PENDING}{process}:"),
            process,
            is_sharded: Cell::new(false),
            pending_ttl_ms: config.pending_ttl_ms,
            timeout: config.fleet.timeout,
            script: Script::new(SCRIPT),
            started: system.now(),
            system: system.clone(),
            lost: LostKeys::new(system, &config.fleet.namespace, lost),
        }
    }

    /// Monotonic time. Redis is only given durations, so clocks need not agree between hosts.
    pub(super) fn now_ms(&self) -> u64 {
        (self.system.now() - self.started).as_millis() as u64
    }

    /// Runs `ops` and returns the script's reply to each. After an error, any of them may or may not
    /// have been applied.
    pub(super) async fn run(
        &self,
        connection: &Connection,
        ops: &[Op],
    ) -> Result<Vec<Vec<u8>>, FleetError> {
        let steps = async {
            // Confirmations go first, so that no node sees a new key without its confirmation.
            let now_ms = self.now_ms();
            let promoted = ops.iter().filter_map(|op| match op.action {
                Action::Promote { expiry_ms } if expiry_ms > now_ms => {
                    Some((op.id, expiry_ms - now_ms))
                }
                _ => None,
            });
            self.lost.confirm(connection, promoted).await?;
            let mut replies = self.apply(connection, ops).await?;
            self.replace_lost(connection, ops, &mut replies).await?;
            RedisResult::Ok(replies)
        };
        within(&self.system, self.timeout, steps).await
    }

    /// Tells Redis which store this node runs on.
    pub(super) async fn register(
        &self,
        connection: &Connection,
        node: &Registration,
    ) -> Result<(), FleetError> {
        within(
            &self.system,
            self.timeout,
            self.lost.register(connection, node),
        )
        .await
    }

    /// Exchanges the lost periods with Redis.
    pub(super) async fn share_lost(&self, connection: &Connection) -> Result<(), FleetError> {
        within(
            &self.system,
            self.timeout,
            self.lost.synchronize(connection),
        )
        .await
    }

    /// Renews the lease of `holder`, and returns the names of the nodes whose lease has lapsed.
    pub(super) async fn renew_lease(
        &self,
        connection: &Connection,
        holder: Option<&Holder>,
    ) -> Result<Vec<String>, FleetError> {
        self.lost
            .renew_lease(connection, holder, self.now_ms(), self.timeout)
            .await?;
        Ok(self.lost.absent_nodes())
    }

    /// Stops renewing the lease, and returns the leases that the next process may end.
    pub(super) async fn stop_lease(
        &self,
        connection: Option<&Connection>,
        is_drained: bool,
    ) -> Vec<u32> {
        let write = self.lost.stop_lease(connection, is_drained);
        if let Err(error) = within(&self.system, self.timeout, write).await {
            tracing::warn!("cannot tell Redis that this node has stopped: {error}");
        }
        self.lost.own_leases()
    }

    /// Repeats the claims that found the key of a lost hook, and updates their replies.
    async fn replace_lost(
        &self,
        connection: &Connection,
        ops: &[Op],
        replies: &mut [Vec<u8>],
    ) -> RedisResult<()> {
        let claims = ops.iter().zip(replies);
        let duplicates = claims.filter_map(|(op, reply)| match (op.action, parse_reply(reply)) {
            (Action::Claim, Ok(FleetAnswer::Duplicate(holder))) => {
                let replace = Op::new(Action::Replace(holder), op.digest, op.id);
                Some((holder, (replace, reply)))
            }
            _ => None,
        });
        let (holders, duplicates): (Vec<_>, Vec<_>) = duplicates.unzip();
        if holders.is_empty() {
            return Ok(());
        }
        let are_lost = self.lost.are_lost(connection, &holders).await?;
        let (ops, replies): (Vec<_>, Vec<_>) = (duplicates.into_iter().zip(are_lost))
            .filter_map(|(duplicate, is_lost)| is_lost.then_some(duplicate))
            .unzip();
        for (reply, new) in replies.into_iter().zip(self.apply(connection, &ops).await?) {
            // A reply that is not empty means that another hook took the key meanwhile. The claim is answered as
            // pending, and the provider's next attempt finds out whether that hook is lost too.
            *reply = if new.is_empty() { new } else { PENDING.into() };
        }
        Ok(())
    }

    async fn apply(&self, connection: &Connection, ops: &[Op]) -> RedisResult<Vec<Vec<u8>>> {
        if !connection.is_cluster() && !self.is_sharded.get() {
            match self.calls(connection, ops, CALL_OPS_MAX).await {
                Err(error) if is_cross_slot(&error) => self.is_sharded.set(true),
                result => return result,
            }
        }
        // In a cluster, all keys of one script call must be in the same hash slot. Each operation therefore gets its
        // own call, and the calls are pipelined.
        self.calls(connection, ops, 1).await
    }

    async fn calls(
        &self,
        connection: &Connection,
        ops: &[Op],
        per_call: usize,
    ) -> RedisResult<Vec<Vec<u8>>> {
        let calls = try_join_all(ops.chunks(per_call).map(|ops| self.call(connection, ops)));
        Ok(calls.await?.into_iter().flatten().collect())
    }

    async fn call(&self, connection: &Connection, ops: &[Op]) -> RedisResult<Vec<Vec<u8>>> {
        if let [op] = ops
            && op.action == Action::Claim
            && self.claim_if_free(connection, op).await?
        {
            return Ok(vec![Vec::new()]);
        }
        match connection
            .query(&self.command("EVALSHA", self.script.get_hash(), ops))
            .await
        {
            Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => {
                connection.query(&self.command("EVAL", SCRIPT, ops)).await
            }
            result => result,
        }
    }

    /// Claims a free key with a plain `SET`, which is cheaper than the script. False if the script
    /// must decide: the key exists, or the server is out of memory and can only report duplicates.
    async fn claim_if_free(&self, connection: &Connection, op: &Op) -> RedisResult<bool> {
        let mut set = redis::cmd("SET");
        set.arg(self.key(op))
            .arg(format!("{}{}", self.pending_prefix, op.id));
        set.arg("NX").arg("PX").arg(self.pending_ttl_ms);
        match connection.query(&set).await {
            Err(error) if error.code() == Some("OOM") => Ok(false),
            result => result,
        }
    }

    fn key(&self, op: &Op) -> String {
        match op.action {
            Action::Mark => format!("{}:marker:{}", self.namespace, op.digest.0[0]),
            Action::Count => format!(
                "{}:check:{}:{}",
                self.namespace, self.process, op.digest.0[0]
            ),
            _ => format!(
                "{}:dedupe:{:032x}",
                self.namespace,
                u128::from_be_bytes(op.digest.0)
            ),
        }
    }

    fn command(&self, name: &str, script: &str, ops: &[Op]) -> Cmd {
        let mut command = redis::cmd(name);
        command.arg(script).arg(ops.len());
        for op in ops {
            command.arg(self.key(op));
        }
        command.arg(&self.pending_prefix);
        let (now_ms, mut id) = (self.now_ms(), [0; 36]);
        for op in ops {
            let replace;
            let (action, ttl_ms) = match op.action {
                Action::Claim => ("claim", self.pending_ttl_ms),
                Action::Replace(holder) => {
                    replace = format!("replace:{holder}");
                    (replace.as_str(), self.pending_ttl_ms)
                }
                Action::Renew => ("renew", self.pending_ttl_ms),
                Action::Promote { expiry_ms } | Action::Rewrite { expiry_ms }
                    if expiry_ms > now_ms =>
                {
                    ("promote", expiry_ms - now_ms)
                }
                Action::Promote { .. } | Action::Rewrite { .. } | Action::Release => ("release", 0),
                Action::Mark => ("mark", 0),
                Action::Count => ("count", COUNTER_TTL_MS),
            };
            op.id.write_text(&mut id);
            command.arg(action).arg(&id[..]).arg(ttl_ms);
        }
        command
    }
}

/// Whether the server refused keys from several slots. Some proxies report this under the code `ERR`.
fn is_cross_slot(error: &redis::RedisError) -> bool {
    error.code() == Some("CROSSSLOT") || error.to_string().contains("CROSSSLOT")
}

/// Interprets the script's reply to one operation. An unknown value is never taken for a duplicate.
pub(super) fn parse_reply(reply: &[u8]) -> Result<FleetAnswer, FleetError> {
    let text = String::from_utf8_lossy(&reply[..reply.len().min(200)]);
    if text.is_empty() {
        Ok(FleetAnswer::Granted)
    } else if text.starts_with(PENDING) {
        Ok(FleetAnswer::Pending)
    } else {
        let id = HookId::parse(&text).ok_or_else(|| FleetError::UnexpectedValue(text.into_owned()));
        id.map(FleetAnswer::Duplicate)
    }
}

/// A random ID. The standard library seeds `RandomState` from the operating system.
pub fn unique_id() -> HookId {
    let state = RandomState::new();
    HookId(std::array::from_fn(|at| state.hash_one(at) as u8))
}
