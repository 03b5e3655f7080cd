//! The interface of every adapter: one [`Publisher`] per reactor core and one [`IntakeLog`] per
//! node.
//!
//! The conformance tests check that every adapter keeps these invariants:
//!
//! - Each record passed to [`Publisher::publish`] gets exactly one result by its deadline: a
//!   confirmation, a failure or a timeout. Only a late confirmation can follow. A late failure is
//!   dropped.
//! - A failure does not mean that the record is absent. The log may store it once or twice, then or
//!   later.
//! - A confirmation means that the log's quorum has the record. No order is guaranteed.
//! - No call blocks the calling core. A result wakes the task that polled last.
//!
//! There are no retries, no breaker and no exactly-once delivery. Both traits can be used as trait
//! objects, so that a simulation can replace the log. They are called on reactor cores, and
//! background threads do the work.

use std::fmt;
use std::task::{Context, Poll};

use bytes::Bytes;

pub use crate::ask::Asked;
use crate::record::Kind;
use crate::record::sinks::{SinksOf, WantedSinks};
use crate::verify::{Expected, Verified};

/// A record to publish, which is usually a hook.
#[derive(Clone, Debug)]
pub struct Outgoing<'a> {
    /// What the record's value is.
    pub kind: Kind,
    /// An opaque value that identifies this attempt in its results.
    pub token: u64,
    /// Shard number.
    pub shard: u16,
    /// Seq within the shard.
    pub seq: u64,
    /// Hook id.
    pub id: [u8; 16],
    /// The incarnation of the store that assigned the seq, or 0 if unknown.
    pub incarnation: u32,
    /// The hook's tenant, or `default` if it has none.
    pub tenant: &'a [u8],
    /// The name of the hook's source.
    pub source: &'a [u8],
    /// The encoded hook. It is not copied, and is kept until the client is done with it, even after
    /// a timeout.
    pub value: Bytes,
}

/// The kind of a publish failure, which tells the caller how to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// The topic or partition does not exist. Back off and retry; never drop the record.
    NotFound,
    /// The log did not respond, or has no quorum. Back off and retry.
    Unavailable,
    /// The log is limiting the node's rate. Back off for the stated time.
    Throttled {
        /// The requested delay, if the log gave one.
        retry_after_ms: Option<u32>,
    },
    /// Repeating the same attempt cannot succeed.
    Permanent(PermanentAbout),
}

/// The cause of a permanent failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PermanentAbout {
    /// This record, or one in the same batch, is too large or invalid.
    Record,
    /// Permissions or credentials are wrong, which affects every record.
    Access,
}

impl Class {
    /// The label used by metrics.
    pub fn label(self) -> &'static str {
        match self {
            Class::NotFound => "not_found",
            Class::Unavailable => "unavailable",
            Class::Throttled { .. } => "throttled",
            Class::Permanent(_) => "permanent",
        }
    }
}

/// A failed attempt. Whether the record is in the log is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The kind of failure.
    pub class: Class,
    /// A short description for log messages, such as the client's error name.
    pub reason: &'static str,
}

/// A confirmed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirm {
    /// The record's position, or `None` if the log reported none. Such a confirmation never moves
    /// an offset.
    pub position: Option<u64>,
    /// The partition's known head when this attempt started.
    pub floor: u64,
}

impl Confirm {
    /// Whether the record was stored below the known head. If so, the log lost its newest records
    /// or was recreated under the same name.
    pub fn log_went_back(self) -> bool {
        self.position.is_some_and(|position| position < self.floor)
    }
}

/// The result of one publish attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The log's quorum has the record.
    Confirmed {
        /// [`Outgoing::token`].
        token: u64,
        /// The record's position, and the head known before.
        confirm: Confirm,
        /// True if this attempt was already reported as timed out.
        late: bool,
    },
    /// The attempt failed. The log may have stored the record anyway.
    Failed {
        /// [`Outgoing::token`].
        token: u64,
        /// The class and cause of the failure.
        failure: Failure,
    },
}

/// One core's publisher for a fixed partition. Single-threaded.
pub trait Publisher {
    /// Starts one attempt for each record. Each gets a result by `deadline_us`, on the caller's
    /// monotonic clock. Never blocks and never fails: a record that cannot be sent is reported as
    /// failed by the next poll. `sinks` names the sinks of each record.
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        sinks: SinksOf<'_>,
        now_us: u64,
        deadline_us: u64,
    );

    /// Appends a bounded number of available results to `out`, and registers the waker for more.
    /// Returns `Ready` if it appended any.
    ///
    /// # Cancel safety
    /// No result is lost: each is either in `out` or still queued.
    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()>;

    /// Appends a timeout for each attempt whose deadline has passed, and does the client's periodic
    /// maintenance. Call it every 10 to 50 ms.
    fn tick(&self, now_us: u64, out: &mut Vec<Answer>);

    /// The number and total size of the attempts that the client still holds.
    fn outstanding(&self) -> (usize, usize);

    /// Raises the known head (from [`IntakeLog::bounds`]). Never lowers it.
    fn note_head(&self, head: u64);

    /// Resets the known head, after the caller has handled a loss of log records. Earlier attempts
    /// keep their floor.
    fn forget_head(&self);
}

/// The positions a partition still holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The first position that the partition holds, or `head` if it is empty.
    pub earliest: u64,
    /// The position the next record will take.
    pub head: u64,
}

/// Whether the log can accept records, according to the latest check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Readiness {
    /// The client is connected and the partition has a leader.
    Up = 0,
    /// No check has completed yet.
    Unknown = 1,
    /// No broker answers.
    Unreachable = 2,
    /// The partition has no leader.
    NoLeader = 3,
    /// The topic or partition does not exist.
    NotFound = 4,
    /// The log denies this node access.
    Denied = 5,
}

/// Why a request to the log failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// No broker responded in time. Wait and retry.
    #[error("the intake log does not answer: {0}")]
    Unreachable(String),
    /// The topic or partition does not exist.
    #[error("the intake topic or stream {0} does not exist")]
    NotFound(String),
    /// The log rejected the credentials, or a permission is missing.
    #[error("cannot access the intake log: {0}")]
    Denied(String),
    /// Retention has removed the requested position.
    #[error("position {wanted} is no longer in the intake log, which starts at {earliest}")]
    Truncated {
        /// The requested position.
        wanted: u64,
        /// The first position that the log holds.
        earliest: u64,
    },
    /// The requested position is above the head, so the log has lost records.
    #[error("position {wanted} is past the end of the intake log ({head})")]
    AboveHead {
        /// The requested position.
        wanted: u64,
        /// The position of the log's next record.
        head: u64,
    },
    /// The memory log's file is unreadable or corrupt, or a stream was recreated during a replay.
    #[error("the intake log is damaged: {0}")]
    Damaged(String),
    /// Too many requests are queued.
    #[error("too many requests to the intake log are queued")]
    Busy,
    /// The adapter is being closed.
    #[error("the intake log's client is closed")]
    Closed,
}

/// Where a replay starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// At the first position that the partition holds.
    Earliest,
    /// At this position, which the partition must still hold, or which must be the head.
    Position(u64),
}

/// The parameters of a replay.
#[derive(Clone, Debug)]
pub struct ReplayRequest {
    /// The node id whose hooks to read.
    pub node: String,
    /// The partition to read. A node with no recorded partition replays each one in turn.
    pub partition: u32,
    /// Where the replay starts.
    pub from: From,
    /// The replay reads every position below this one, which should come from
    /// [`IntakeLog::confirmed_head`]. `None` uses the head that the log currently reports, which
    /// can be too low.
    pub below: Option<u64>,
    /// The maximum number of records per chunk, normally 500.
    pub chunk_records: usize,
    /// A chunk ends once its values reach this many bytes.
    pub chunk_bytes: usize,
    /// Whether hooks wait for this replay. A log in a bucket then spends more requests to save time.
    pub is_urgent: bool,
}

/// One hook read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The record's position in the log.
    pub position: u64,
    /// Shard number.
    pub shard: u16,
    /// Seq within the shard.
    pub seq: u64,
    /// Hook id.
    pub id: [u8; 16],
    /// The incarnation that assigned the seq, or 0 if unknown.
    pub incarnation: u32,
    /// The encoded hook.
    pub value: Bytes,
    /// The sinks that wanted the hook when it was accepted.
    pub sinks: WantedSinks,
    /// For a quarantined request whose value has been decrypted, its entry in the index of the quarantine.
    pub quarantine: Option<Box<[u8]>>,
}

/// One progress record read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgressRecord {
    /// The record's position in the log.
    pub position: u64,
    /// The shard that has written it.
    pub shard: u16,
    /// The encoded [`crate::record::progress::Progress`].
    pub value: Bytes,
}

/// A hook record that only a newer release can read. The offset must stay below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SkippedNewer {
    /// The record's position in the log.
    pub position: u64,
    /// The record's format version.
    pub version: u32,
}

/// A part of a replay, in position order. A hook may appear twice, and seqs may be in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// This node's hooks.
    pub records: Vec<Replayed>,
    /// This node's progress records.
    pub progress: Vec<ProgressRecord>,
    /// Every position below this one has been read, in this chunk or an earlier one.
    pub read_below: u64,
    /// The records skipped since the last chunk, counted by [`crate::Skip::label`]. Includes those
    /// of other nodes.
    pub skipped: Vec<(&'static str, u64)>,
    /// The skipped hooks that need a newer release.
    pub newer: Vec<SkippedNewer>,
    /// The skipped malformed records of this node: the position and the invalid header of each.
    pub malformed: Vec<(u64, &'static str)>,
}

/// A running replay: a bounded stream of chunks. Dropping it ends the replay.
pub trait Replay {
    /// Polls for the next chunk. Gives `None` at the end of the replay.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Chunk, AskError>>>;
}

impl dyn Replay + '_ {
    /// The next chunk, or `None` at the end of the replay.
    ///
    /// # Cancel safety
    /// No chunk is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Chunk, AskError>> {
        std::future::poll_fn(|cx| self.poll_chunk(cx)).await
    }
}

/// The node-wide operations on the log. Requests run on background threads, except `ready` and
/// `describe`, which return cached values at once.
pub trait IntakeLog {
    /// Reads the log's identity and settings, and reports every setting that does not meet
    /// `expected`. Call it at boot and periodically.
    fn verify(&self, expected: Expected) -> Asked<Verified>;

    /// The positions that a partition holds, according to its leader. A newly elected or deposed
    /// leader can report a head below confirmed records. Use [`IntakeLog::confirmed_head`] where
    /// that matters.
    fn bounds(&self, partition: u32) -> Asked<Bounds>;

    /// A head that is above every record confirmed before this call. May append a record that
    /// readers skip, and fails while the log cannot confirm records.
    fn confirmed_head(&self, partition: u32) -> Asked<u64>;

    /// Starts reading one node's hooks from a partition.
    fn replay(&self, request: ReplayRequest) -> Box<dyn Replay>;

    /// Chooses a partition for a node that has none: [`partition_of`] with the current partition
    /// count. The caller must record it and never ask again, because the count can change.
    fn assign_partition(&self, node: &str) -> Asked<u32>;

    /// Makes [`IntakeLog::ready`] refer to this partition from now on.
    fn watch(&self, partition: u32);

    /// The readiness as of the last check, about a second ago. It is never tested by publishing.
    fn ready(&self) -> Readiness;

    /// Describes the log for the startup line, as of the last [`IntakeLog::verify`].
    fn describe(&self) -> String;
}

/// CRC-32 of the node id modulo the number of partitions (what librdkafka's `consistent`
/// partitioner would choose for the record's key).
pub fn partition_of(node: &str, partitions: u32) -> u32 {
    crc32fast::hash(node.as_bytes()) % partitions.max(1)
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Readiness::Up => "up",
            Readiness::Unknown => "not checked yet",
            Readiness::Unreachable => "no broker answers",
            Readiness::NoLeader => "the partition has no leader",
            Readiness::NotFound => "the topic or partition does not exist",
            Readiness::Denied => "the log denied access",
        })
    }
}

impl Readiness {
    /// The inverse of `as u8`, for a readiness that is kept in an atomic.
    pub fn from_u8(value: u8) -> Readiness {
        match value {
            0 => Readiness::Up,
            2 => Readiness::Unreachable,
            3 => Readiness::NoLeader,
            4 => Readiness::NotFound,
            5 => Readiness::Denied,
            _ => Readiness::Unknown,
        }
    }
}
