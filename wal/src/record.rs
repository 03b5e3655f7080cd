//! The records that a frame can contain besides hooks.
//!
//! They hold absolute values, never deltas, so applying one twice has no further effect. Their encoding is in
//! [`crate::format::record`].

use crate::ids::{HookId, LogOffset, Lsn, SegmentId, Seq, SinkNo};

/// The position of a hook record in the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// The segment that contains the record.
    pub segment: SegmentId,
    /// Byte offset of the record's header in the segment.
    pub offset: u64,
    /// Length of the record in bytes, header included.
    pub len: u32,
    /// The LSN of the record's frame. Compare it with the durable LSN to see whether the record is durable.
    pub lsn: Lsn,
}

/// The state of the delivery of one hook to one sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum DeliveryState {
    /// To be delivered at `due_ms`.
    Due = 0,
    /// The sink confirmed it: the row is finished.
    Delivered = 1,
    /// A dead letter: no longer retried, and kept until it is replayed or purged.
    Dead = 2,
    /// Purged or no longer wanted: the row is finished.
    Discarded = 3,
}

impl DeliveryState {
    /// Decodes the stored value. Returns `None` if it is unknown.
    pub fn from_u8(value: u8) -> Option<DeliveryState> {
        Some(match value {
            0 => DeliveryState::Due,
            1 => DeliveryState::Delivered,
            2 => DeliveryState::Dead,
            3 => DeliveryState::Discarded,
            _ => return None,
        })
    }

    /// Whether the delivery needs no further work: it was delivered or discarded.
    pub fn is_finished(self) -> bool {
        matches!(self, DeliveryState::Delivered | DeliveryState::Discarded)
    }
}

/// The state of the delivery of `seq` to `sink`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The hook being delivered.
    pub seq: Seq,
    /// The destination of the delivery.
    pub sink: SinkNo,
    /// Attempts made so far.
    pub attempts: u16,
    /// The time of the next attempt, or of the last one if the delivery is finished or dead, in milliseconds
    /// since the Unix epoch.
    pub due_ms: u64,
    /// Whether the delivery is due, delivered, dead or discarded.
    pub state: DeliveryState,
    /// For a dead letter or a discarded delivery, a reason code that the engine defines. Otherwise 0.
    pub reason: u8,
}

/// Maps a dedupe key to its hook. Until the row expires, a retry is answered with `id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupeRow {
    /// The keyed hash of (tenant, source, key).
    pub hash: [u8; 16],
    /// The id of the hook that was stored with this key.
    pub id: HookId,
    /// The hook's seq.
    pub seq: Seq,
    /// The expiry time in seconds since the Unix epoch.
    pub expires_at_s: u64,
}

/// The value of a persistent counter that the engine maintains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter {
    /// The number by which the engine identifies the counter.
    pub counter: u16,
    /// Its absolute value.
    pub value: u64,
}

/// Maps a [`SinkNo`] to the sink's tenant, source and name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinkName {
    /// The sink's number in this shard. After the name is freed, `reuse_sink_numbers` can make the number available
    /// to another sink.
    pub sink: SinkNo,
    /// The tenant that owns the source.
    pub tenant: Box<[u8]>,
    /// The source that the sink belongs to.
    pub source: Box<[u8]>,
    /// The sink's name.
    pub name: Box<[u8]>,
}

/// States that every admitted seq up to `seq`, apart from the exceptions, is confirmed in the intake log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watermark {
    /// The highest seq that the watermark covers.
    pub seq: Seq,
    /// The seqs of stuck hooks below the watermark, ascending. At most 1,024.
    pub exceptions: Vec<Seq>,
}

/// Limit on the exceptions in a [`Watermark`].
pub const WATERMARK_EXCEPTIONS_MAX: usize = 1024;

/// The position in the intake log up to which this shard has all its records locally.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IntakeOffset {
    /// Every record of this shard up to this position is in the store. With `None`, a replay starts at the
    /// beginning of the intake log.
    pub offset: Option<LogOffset>,
    /// The position of the first record that recovery has skipped because only a newer release can read it. The offset
    /// stays below it, so that the record is read again after an upgrade.
    pub hold: Option<LogOffset>,
}

/// Records that an incarnation of the store assigned the seqs from `first_seq` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnation {
    /// The number of the incarnation. Each restore increases it.
    pub incarnation: u32,
    /// The first seq that this incarnation assigns.
    pub first_seq: Seq,
}

/// Which node, partition and log this shard belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntakeIdentity {
    /// The node id.
    pub node: Box<[u8]>,
    /// The partition to which the shard's hooks are published.
    pub partition: u32,
    /// The log's own identity (for Kafka: the topic id).
    pub log: Box<[u8]>,
}

/// Records that a replayed hook got a new seq because another hook had its original one. Later replays use it
/// to recognize that the hook is already stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resequenced {
    /// The seq in the hook's intake log record.
    pub old: Seq,
    /// The id of the replayed hook.
    pub id: HookId,
    /// The seq of the hook in this store.
    pub new: Seq,
}

/// An entry of the audit trail or the lifecycle trail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrailRow {
    /// The row's number, ascending within its trail. A later row with the same number replaces it.
    pub no: u64,
    /// The time of the event in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The content, in an encoding that the engine defines.
    pub body: Box<[u8]>,
}

/// A WAL record other than a hook. Hooks are encoded directly from the request
/// ([`crate::GroupBuilder::hook`]) and read in place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// State of one delivery.
    Delivery(Delivery),
    /// The seqs `first..=last` are finished. The range must not include seqs that were rolled back or
    /// skipped: the intake log may hold their hooks, and recovery would treat them as delivered.
    Finished {
        /// First seq of the range.
        first: Seq,
        /// Last seq of the range.
        last: Seq,
    },
    /// Adds a dedupe key.
    Dedupe(DedupeRow),
    /// Removes a dedupe key, because its hook was discarded or its claim was released.
    DedupeGone {
        /// The key's hash.
        hash: [u8; 16],
        /// The key is removed only if it still maps to this hook.
        id: HookId,
    },
    /// Sets the values of counters.
    Counters(Vec<Counter>),
    /// Assigns a number to a sink.
    SinkName(SinkName),
    /// Sets which seqs are confirmed in the intake log.
    Watermark(Watermark),
    /// Sets the position in the intake log up to which the shard has all its records.
    Offset(IntakeOffset),
    /// Raises the next seq to at least this value.
    NextSeq(Seq),
    /// Records the first seq of an incarnation.
    Incarnation(Incarnation),
    /// Records the node, partition and intake log that the shard belongs to.
    IntakeIdentity(IntakeIdentity),
    /// Records that a replayed hook got a new seq.
    Resequenced(Resequenced),
    /// The hook is in the archive, so the archive no longer keeps it live.
    Archived(Seq),
    /// Adds a row to the audit trail.
    Audit(TrailRow),
    /// Adds a row to the lifecycle trail.
    Lifecycle(TrailRow),
    /// Audit rows up to and including this number are no longer kept.
    AuditTrim(u64),
    /// A repair discarded this hook because it is unreadable. The hook is no longer live, but its seq is not
    /// finished, so recovery can still restore it from the intake log.
    GivenUp(Seq),
}
