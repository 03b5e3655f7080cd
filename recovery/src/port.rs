//! The interface through which the recovery driver operates on a node: a running service, a stopped
//! store under `ankusa recover`, or a simulation.
//!
//! Every implementation must guarantee that a change is durable when it returns `Ok`, and that the
//! batches of a shard are applied in the order of their `turn`.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::{IntakeOffset, Seq, ShardId, State};
use thiserror::Error;

use crate::apply::{Applied, Batch};
use crate::boot::{Gap, Refusal};
use crate::resume::order::Member;
use crate::resume::{Ended, SinkNames};

/// The future that a [`NodePort`] method returns.
pub type PortFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, PortError>> + 'a>>;

/// Why an operation on the node failed. No data is lost, and a later run can continue.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PortError {
    /// A record does not fit in a segment.
    #[error(
        "shard {shard}: the record at position {position} has {bytes} bytes, but the segment limit is {max}: \
         raise wal.segment_bytes"
    )]
    TooLarge {
        /// The shard that the record belongs to.
        shard: ShardId,
        /// The record's position in the log.
        position: u64,
        /// The record's size in the WAL.
        bytes: usize,
        /// The size of the largest record that fits in a segment.
        max: usize,
    },
    /// The shard has used all its sink numbers.
    #[error("shard {0}: the limit on distinct sink names is reached")]
    NamesFull(ShardId),
    /// The log confirmed no republished hook within the timeout.
    #[error(
        "intake_unavailable: the intake log confirmed none of the hooks that shard {0} republished. They \
         remain in the store. Check that enough brokers are up, then run the command again"
    )]
    Unconfirmed(ShardId),
    /// Any other failure, such as a core that does not respond or a file that cannot be written.
    #[error("{0}")]
    Failed(String),
}

/// The store's node-wide metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    /// The recorded node id.
    pub node: Option<String>,
    /// The recorded partition.
    pub partition: Option<u32>,
    /// The recorded identity of the log.
    pub log: Option<String>,
    /// Whether the store is new, restored or existing.
    pub origin: StoreOrigin,
    /// The incarnation that assigns new seqs.
    pub incarnation: u32,
    /// A repair dropped acknowledged data, so the log must be read from its start whatever the
    /// offsets are.
    pub gave_up: bool,
}

/// One shard's position relative to the intake log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardMark {
    /// The shard's id.
    pub shard: ShardId,
    /// The position up to which the shard has all its records, and any hold.
    pub offset: IntakeOffset,
    /// The next seq to assign. The shard has never assigned this seq or a higher one.
    pub next_seq: Seq,
    /// The shard has never served in `dual` mode, so the log has none of its records.
    pub is_blank: bool,
}

impl ShardMark {
    /// Derives the mark from a shard's state.
    pub fn new(shard: ShardId, state: &State, next_seq: Seq) -> ShardMark {
        let meta = state.meta();
        // IMPORTANT: having no hooks does not make a shard new. A power loss may have taken its
        // first hooks, which the log still has. Its log identity was durable before it served, so
        // that tells the two cases apart.
        let has_served = meta.intake.is_some() || meta.offset.offset.is_some();
        ShardMark {
            shard,
            offset: meta.offset,
            next_seq,
            is_blank: !has_served,
        }
    }
}

/// A change to the store's node-wide metadata. Fields that are `None` stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The node id to record.
    pub node: Option<String>,
    /// The partition to record.
    pub partition: Option<u32>,
    /// The log identity to record.
    pub log: Option<String>,
    /// The incarnation to record.
    pub incarnation: Option<u32>,
    /// The origin to record.
    pub origin: Option<StoreOrigin>,
    /// Clears [`NodeState::gave_up`], because the log has been replayed for the dropped data.
    pub healed: bool,
}

/// What a shard records at the end of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardEnd {
    /// Every record below this position has been applied, so the offset rises to one less. `None`
    /// leaves the offset unchanged.
    pub offset: Option<u64>,
    /// The lowest position that was skipped for a newer release.
    pub hold: Option<u64>,
    /// The incarnation that assigns seqs from now on.
    pub incarnation: Option<u32>,
    /// The node id, partition and log identity.
    pub identity: Option<(String, u32, String)>,
}

/// The result of republishing a shard's hooks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Republished {
    /// The number of hooks that were republished.
    pub published: u64,
    /// How many of them the log rejected permanently. They do not block startup.
    pub stuck: u64,
}

/// A progress event of a recovery run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The log is unavailable or misconfigured, and the run will retry. Holds the error with which
    /// a run that does not wait would fail.
    Waiting(Refusal),
    /// A partition is being replayed.
    Replaying {
        /// The partition that is being read.
        partition: u32,
        /// Everything below this position has been read.
        read_below: u64,
        /// The position at which the replay will end.
        head: u64,
        /// The counts of the run so far.
        counts: Applied,
    },
    /// This shard's hooks are being republished.
    Republishing(ShardId),
    /// A warning for the operator.
    Warning(String),
}

/// The operations that the recovery driver needs from a node.
pub trait NodePort {
    /// Reads the store's node-wide metadata.
    fn node(&self) -> PortFuture<'_, NodeState>;

    /// Reads the mark of every shard, in shard order.
    fn shards(&self) -> PortFuture<'_, Vec<ShardMark>>;

    /// Changes the node-wide metadata atomically and durably.
    fn stamp(&self, stamp: Stamp) -> PortFuture<'_, ()>;

    /// Writes the first incarnation row of every shard that has none.
    fn number_incarnations(&self, origin: StoreOrigin, incarnation: u32) -> PortFuture<'_, ()>;

    /// Durably resets the offset and the watermark of every shard.
    fn forget_log(&self) -> PortFuture<'_, ()>;

    /// Adds empty shards, durably, so that there are `shards` of them.
    fn add_shards(&self, shards: u16) -> PortFuture<'_, ()>;

    /// Applies a batch; see [`crate::ShardApply::apply`].
    fn apply(&self, shard: ShardId, batch: Batch) -> PortFuture<'_, Applied>;

    /// Lists a shard's deliveries to sinks with groups; see [`crate::ShardApply::members`].
    fn members(
        &self,
        shard: ShardId,
        ended: Arc<Ended>,
    ) -> PortFuture<'_, BTreeMap<SinkNames, Vec<Member>>>;

    /// Finds the groups of some of those deliveries; see [`crate::ShardApply::find_groups`].
    fn find_groups(
        &self,
        shard: ShardId,
        sink: SinkNames,
        members: Vec<Member>,
    ) -> PortFuture<'_, Vec<Member>>;

    /// Ends the deliveries that a lost host has made; see [`crate::ShardApply::resume`].
    fn resume(&self, shard: ShardId, ended: Arc<Ended>) -> PortFuture<'_, u64>;

    /// Ends a shard's replay; see [`crate::ShardApply::end`].
    fn end(&self, shard: ShardId, end: ShardEnd) -> PortFuture<'_, ()>;

    /// Durably writes the audit record for a gap that the operator allowed.
    fn audit_gap(&self, gap: Gap) -> PortFuture<'_, ()>;

    /// Republishes the hooks that are above the shard's watermark or are its exceptions, unless the
    /// replay saw them. Returns when each is confirmed or permanently rejected.
    fn republish(&self, shard: ShardId) -> PortFuture<'_, Republished>;

    /// Waits for `time` on the node's clock.
    fn sleep(&self, time: Duration) -> PortFuture<'_, ()>;

    /// Reports progress. Must be cheap.
    fn progress(&self, progress: Progress);
}
