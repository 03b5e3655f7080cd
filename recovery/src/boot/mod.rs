//! The startup steps of `dual` mode, which run before the node accepts hooks.
//!
//! 1. Check that the store belongs to this node id ([`identity`]).
//! 2. Check that the log is the one that the store has used ([`log_identity`]).
//! 3. Check that the log reaches back to the store's offset ([`truncation`]).
//! 4. Replay the records after the offset ([`crate::apply`]), and end the deliveries that a lost
//!    host has made ([`crate::resume`]).
//! 5. Republish the hooks that exist only on this host.
//!
//! The decisions are the pure functions in this module, and [`run`] carries them out. Runs at
//! startup and in `ankusa recover`.

mod run;
#[cfg(test)]
mod tests;

pub use run::{run, run_with};

use std::fmt;
use std::time::Duration;

use ankusa_intake::{AskError, Expected, Finding, Skip};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::planted;
use thiserror::Error;

use crate::apply::Applied;
use crate::port::{NodeState, PortError};

/// Where a replay starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// After the store's offset, or at the start of the log if the store has none.
    #[default]
    Stored,
    /// At the first position that the log still holds.
    Earliest,
    /// At this position, which must not skip unread records.
    Position(u64),
}

/// The options of a recovery run.
#[derive(Clone, Debug)]
pub struct Options {
    /// `intake.node_id`.
    pub node: String,
    /// The values that the log's settings are checked against.
    pub expected: Expected,
    /// Whether wrong log settings stop the run. If false, they are ignored.
    pub verify: bool,
    /// Whether to wait while the log is unavailable or misconfigured. If false, the run fails.
    pub wait: bool,
    /// The retry interval while waiting for the log.
    pub probe: Duration,
    /// Where the replay starts.
    pub start: Start,
    /// If false, step 4 is left to `ankusa recover`. That is allowed only for a store that has
    /// completed a startup and has not been repaired since.
    pub replay: bool,
    /// Continue past a gap in the log, and permanently skip records that need a newer release.
    pub allow_gap: bool,
    /// Count the records without writing anything.
    pub dry_run: bool,
    /// The maximum number of records read in one chunk.
    pub chunk_records: usize,
    /// The approximate size limit of a chunk.
    pub chunk_bytes: usize,
    /// The maximum number of batches that have been passed to shards and are not durable yet.
    pub inflight: usize,
    /// The memory for the ends that progress records name.
    pub ended_bytes_max: usize,
    /// Opens the records of quarantined requests.
    pub keys: crate::quarantine::QuarantineKeys,
}

/// What the operator and the backups say about the past of a node id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The id was never used, so a store without a partition starts at the end of the log. A
    /// restored store ignores this.
    pub is_new_node: bool,
    /// The log identity and the lowest shard offset in the newest backup of this store.
    pub backup_offset: Option<(String, u64)>,
    /// Other nodes have taken over all hooks of the id, so the store needs no record of the log.
    pub is_retired: bool,
    /// Other nodes have copied the hooks of these logs and partitions below these positions.
    pub rescued: Vec<(String, u32, u64)>,
    /// The operator has restored a backup in order to get its hooks back, so the deliveries and purges since that
    /// backup do not count. Erasures do.
    pub repeats_deliveries: bool,
}

/// A range of records that the store needs and the log does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The node id whose records may be missing.
    pub node: String,
    /// The first position that the store needs.
    pub wanted: u64,
    /// The first position that the log holds.
    pub earliest: u64,
    /// The number of missing positions. Unknown if the log was recreated, because the positions of
    /// the two logs are unrelated.
    pub lost: Option<u64>,
    /// The cause of the gap, for messages.
    pub why: &'static str,
}

impl Gap {
    /// The number of missing positions as text, or `unknown`.
    pub fn extent(&self) -> String {
        match self.lost {
            Some(lost) => lost.to_string(),
            None => "unknown".into(),
        }
    }
}

/// Why a recovery run stopped. [`Refusal::word`] gives the error code.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The store belongs to another node id.
    #[error(
        "intake_node_mismatch: this store belongs to intake node `{store}`, and intake.node_id is \
         `{config}`. Set intake.node_id to `{store}`. To change the ID, move the data directory away, \
         start the node and run `ankusa node rescue {store}`"
    )]
    NodeMismatch {
        /// The node id recorded in the store.
        store: String,
        /// The configured node id.
        config: String,
    },
    /// Retention removed records that the store has not read.
    #[error(
        "intake_truncated: this store needs the intake log from position {wanted}, but the log starts \
         at {earliest}. The {} deleted positions may have held hooks of this node. If `ankusa backup \
         list` shows a newer backup, move the data directory away and run `ankusa restore`. Otherwise \
         stop the node and run `ankusa recover --allow-gap` to continue without them",
        earliest.saturating_sub(*wanted)
    )]
    Truncated {
        /// The first position that the store needs.
        wanted: u64,
        /// The first position that the log holds.
        earliest: u64,
    },
    /// The log was recreated or lost records, and a new or restored store may lack hooks that were
    /// in it.
    #[error(
        "intake_recreated: the intake log was recreated or lost records (this store read `{known}` up \
         to position {offset}; the log is now `{found}` and ends at {head}). Hooks acked since the \
         backup may be missing, unless the previous host republished them. Stop the node and run \
         `ankusa recover --allow-gap` to replay the current log and republish the stored hooks"
    )]
    Recreated {
        /// The log identity recorded in the store.
        known: String,
        /// The current identity of the log.
        found: String,
        /// The highest offset of a shard, or 0.
        offset: u64,
        /// The position of the log's next record.
        head: u64,
    },
    /// The requested start would skip records that the store has not read.
    #[error(
        "from_above_offset: --from {from} would skip records that this store has not read. Use \
         position {wanted} or lower, or omit --from"
    )]
    StartAbove {
        /// The requested start position.
        from: u64,
        /// The highest position at which the replay may start.
        wanted: u64,
    },
    /// The store needs a replay, but replay at startup is disabled.
    #[error(
        "intake_not_recovered: this store is new, restored or repaired and must replay the intake log, \
         but intake.recover_on_boot is false. Stop the node and run `ankusa recover`"
    )]
    NotRecovered,
    /// The log has wrong settings.
    #[error("intake topic: {}", findings(.0))]
    Findings(Vec<Finding>),
    /// A request to the log failed.
    #[error("{0}")]
    Log(AskError),
    /// An operation on the node or its store failed.
    #[error("{0}")]
    Node(PortError),
}

fn findings(all: &[Finding]) -> String {
    let all: Vec<String> = all.iter().map(Finding::to_string).collect();
    all.join("; ")
}

impl From<PortError> for Refusal {
    fn from(error: PortError) -> Refusal {
        Refusal::Node(error)
    }
}

impl Refusal {
    /// The error code, for programs and metrics.
    pub fn word(&self) -> &'static str {
        match self {
            Refusal::NodeMismatch { .. } => "intake_node_mismatch",
            Refusal::Truncated { .. } => "intake_truncated",
            Refusal::Recreated { .. } => "intake_recreated",
            Refusal::StartAbove { .. } => "from_above_offset",
            Refusal::NotRecovered => "intake_not_recovered",
            Refusal::Findings(_) => "intake_topic",
            Refusal::Log(_) | Refusal::Node(PortError::Unconfirmed(_)) => "intake_unavailable",
            Refusal::Node(_) => "store",
        }
    }
}

/// The result of a recovery run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The replayed records, counted by result.
    pub counts: Applied,
    /// The records that the log's reader skipped, counted by reason.
    pub skipped: Vec<(&'static str, u64)>,
    /// How many of the skipped records are hooks that need a newer release. The offset stays below
    /// the first of them.
    pub newer: u64,
    /// The number of deliveries that are not repeated, because a progress record names them.
    pub resumed: u64,
    /// The number of stored hooks that were republished.
    pub republished: u64,
    /// How many of the republished hooks the log rejected permanently.
    pub stuck: u64,
    /// Everything below this position was read.
    pub read_below: u64,
    /// The gap that `allow_gap` skipped, if any.
    pub gap: Option<Gap>,
    /// The log had lost records, so all stored hooks that it lacked were republished.
    pub log_went_back: bool,
}

impl Summary {
    /// The number of records whose headers or envelope have a version or kind unknown to this
    /// release.
    pub fn skipped_unknown(&self) -> u64 {
        let by_headers: u64 = self.unknown().map(|(_, count)| count).sum();
        by_headers + self.counts.held
    }

    /// The records skipped for an unknown version or kind in their headers, counted by reason.
    fn unknown(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let skipped = self.skipped.iter().copied();
        skipped.filter(|(label, _)| Skip::UNKNOWN.contains(label))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let c = &self.counts;
        write!(
            f,
            "records={} applied={} present={} collided={} unroutable={} republished={}",
            c.records, c.applied, c.present, c.collided, c.unroutable, self.republished
        )?;
        let more = [
            ("already_ended", self.resumed),
            ("restored", c.restored),
            ("malformed", c.malformed),
            ("skipped_unknown", self.skipped_unknown()),
            ("stuck", self.stuck),
        ];
        for (name, count) in more.into_iter().filter(|(_, count)| *count > 0) {
            write!(f, " {name}={count}")?;
        }
        if let Some(gap) = &self.gap {
            write!(f, " positions_lost={}", gap.extent())?;
        }
        Ok(())
    }
}

/// The result of step 1, the check of the node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// The store has no node id yet, and gets the configured one.
    Stamp,
    /// The store has the configured node id.
    Same,
    /// The store belongs to another node id.
    Mismatch,
}

/// Compares the store's node id with the configured one.
pub fn identity(stored: Option<&str>, ours: &str) -> Identity {
    match stored {
        None => Identity::Stamp,
        Some(stored) if stored == ours => Identity::Same,
        Some(_) => Identity::Mismatch,
    }
}

/// Whether the store's hooks may be delivered before recovery is complete.
///
/// An existing store must deliver its hooks whatever the log contains, and on a full disk only
/// deliveries can free space for the replay. A new, restored or repaired store waits until it is
/// known to be complete.
pub fn may_deliver(node: &NodeState, ours: &str) -> bool {
    identity(node.node.as_deref(), ours) != Identity::Mismatch
        && node.origin == StoreOrigin::Existing
        && !node.gave_up
}

/// The result of step 2, the check of the log's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogIdentity {
    /// The store has not used a log yet.
    First,
    /// The log is the one that the store has used.
    Same,
    /// The log was recreated or lost records. The store is complete and republishes its hooks.
    Republish,
    /// The log was recreated or lost records, and the store is new or restored, so hooks may be
    /// lost.
    Refuse,
    /// Like `Refuse`, but the operator has allowed the gap.
    AllowedGap,
}

/// Checks whether the log is the one that the store has used. `head` is the position of the log's
/// next record, and `offset` is the highest offset of any shard.
pub fn log_identity(
    known: Option<&str>,
    found: &str,
    offset: Option<u64>,
    head: u64,
    origin: StoreOrigin,
    allow_gap: bool,
) -> LogIdentity {
    // An identity that could not be queried does not count as a different log.
    let is_other = known.is_some_and(|known| ankusa_intake::verify::is_other_log(known, found));
    let is_behind = offset.is_some_and(|offset| head <= offset);
    match (known, is_other || is_behind, origin, allow_gap) {
        (None, false, ..) => LogIdentity::First,
        (Some(_), false, ..) => LogIdentity::Same,
        (_, true, StoreOrigin::Existing, _) => LogIdentity::Republish,
        (_, true, _, true) => LogIdentity::AllowedGap,
        (_, true, _, false) => LogIdentity::Refuse,
    }
}

/// The inputs of step 3, the check for a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The position after the lowest offset; `None` when a shard has none.
    pub wanted: Option<u64>,
    /// The first position that the log holds.
    pub earliest: u64,
    /// Whether the store is new, restored or existing.
    pub origin: StoreOrigin,
    /// Whether the store has used the log before: it has recorded a log identity or a partition.
    pub is_known: bool,
    /// Whether the log holds a record of this node at all.
    pub holds_ours: bool,
    /// The store is an older copy: it never assigned the seq of the first record held, or it is
    /// behind its own backup.
    pub first_is_beyond: bool,
    /// The operator allows continuing past a gap.
    pub allow_gap: bool,
}

/// The result of step 3, the check for a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truncation {
    /// No record that the store needs is missing from the log.
    Whole,
    /// There is a gap, but the store already has every hook that was in it.
    Warn,
    /// There is a gap, and its hooks may exist nowhere else.
    Refuse,
    /// Like `Refuse`, but the operator has allowed the gap.
    AllowedGap,
}

/// Whether the log reaches back far enough.
pub fn truncation(check_gap: &Reach) -> Truncation {
    if check_gap.earliest <= check_gap.wanted.unwrap_or(0) || planted!(ReplayIgnoresTruncation) {
        return Truncation::Whole;
    }
    let is_lost = match check_gap.origin {
        // A new store misses records only if its node id has used the log before.
        StoreOrigin::Fresh => check_gap.holds_ours,
        StoreOrigin::Restored => check_gap.is_known || check_gap.holds_ours,
        // An older copy of a store may lack hooks, just as a restored store may.
        StoreOrigin::Existing if check_gap.first_is_beyond => true,
        StoreOrigin::Existing if check_gap.wanted.is_none() => return Truncation::Whole,
        StoreOrigin::Existing => return Truncation::Warn,
    };
    match (is_lost, check_gap.allow_gap) {
        (false, _) => Truncation::Whole,
        (true, false) => Truncation::Refuse,
        (true, true) => Truncation::AllowedGap,
    }
}
