//! The steps of a boot under the dual commit, up to the moment the node serves.
//!
//! 1. Identity: whose store is it ([`identity`]).
//! 2. The log: is it the one this store knows ([`log_identity`]).
//! 3. Truncation: does it reach back far enough ([`truncation`]).
//! 4. The tail is replayed ([`crate::apply`]).
//! 5. What only this host has is republished.
//!
//! The decisions are pure functions here; [`run`] obeys them. Runs at boot and offline.

mod run;
#[cfg(test)]
mod tests;

pub use run::{run, run_with};

use std::fmt;
use std::time::Duration;

use ankusa_intake::{AskError, Expected, Finding, Skip};
use ankusa_wal::data_dir::StoreOrigin;
use thiserror::Error;

use crate::apply::Applied;
use crate::port::{NodeState, PortError};

/// Where a replay starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// After the store's offset; the first position held where it has none.
    #[default]
    Stored,
    /// The first position held.
    Earliest,
    /// This position.
    Position(u64),
}

/// How a run is made.
#[derive(Clone, Debug)]
pub struct Options {
    /// `intake.node_id`.
    pub node: String,
    /// What the log must be.
    pub expected: Expected,
    /// False: a log that cannot be asked, or has findings, is taken as it is.
    pub verify: bool,
    /// True: a log that does not answer or has findings is waited for; false: it ends the run.
    pub wait: bool,
    /// Between two questions.
    pub probe: Duration,
    /// Where to start.
    pub start: Start,
    /// False: step 4 is left to `ankusa recover`; only for a store that has been through a boot and
    /// gave up nothing since.
    pub replay: bool,
    /// Go on over a gap; also gives up what only a newer version can read.
    pub allow_gap: bool,
    /// Look, count, write nothing.
    pub dry_run: bool,
    /// Records in a chunk.
    pub chunk_records: usize,
    /// Bytes in a chunk, about.
    pub chunk_bytes: usize,
    /// Batches handed to shards and not durable yet.
    pub inflight: usize,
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
}

/// Records that the log no longer holds, or never was sure to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The node.
    pub node: String,
    /// The first position that was wanted.
    pub wanted: u64,
    /// The first position held.
    pub earliest: u64,
    /// Positions that are gone. Unknown where the log is not the one that was wanted: its positions
    /// say nothing of what the other one held.
    pub lost: Option<u64>,
    /// What else there is to say.
    pub why: &'static str,
}

impl Gap {
    /// How many positions are gone, for people.
    pub fn extent(&self) -> String {
        match self.lost {
            Some(lost) => lost.to_string(),
            None => "unknown".into(),
        }
    }
}

/// Why a run ends before its time. The word at the front is for programs.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The store is another node's.
    #[error(
        "intake_node_mismatch: this store belongs to intake node `{store}`, and intake.node_id is \
         `{config}`. Set intake.node_id to `{store}`, or use an empty \
         data directory"
    )]
    NodeMismatch {
        /// The node that the store names.
        store: String,
        /// The node that the configuration names.
        config: String,
    },
    /// The log does not reach back to what the store has.
    #[error(
        "intake_truncated: this store needs the intake log from position {wanted}, but the log starts \
         at {earliest}. The {} deleted positions may have held hooks of this node. If `ankusa backup \
         list` shows a newer backup, move the data directory away and run `ankusa restore`. Otherwise \
         stop the node and run `ankusa recover --allow-gap` to continue without them",
        earliest.saturating_sub(*wanted)
    )]
    Truncated {
        /// The first position wanted.
        wanted: u64,
        /// The first position held.
        earliest: u64,
    },
    /// The log lost what it held, and this store is no witness of it.
    #[error(
        "intake_recreated: the intake log was recreated or lost records (this store read `{known}` up \
         to position {offset}; the log is now `{found}` and ends at {head}). Hooks acked since the \
         backup may be missing, unless the previous host republished them. Stop the node and run \
         `ankusa recover --allow-gap` to replay the current log and republish the stored hooks"
    )]
    Recreated {
        /// The identity that the store names.
        known: String,
        /// The log's.
        found: String,
        /// The highest offset of a shard, or 0.
        offset: u64,
        /// Where the log ends.
        head: u64,
    },
    /// A start above what the store holds.
    #[error(
        "from_above_offset: --from {from} would skip records that this store has not read. Use \
         position {wanted} or lower, or omit --from"
    )]
    StartAbove {
        /// The start asked for.
        from: u64,
        /// Where it must start at the latest.
        wanted: u64,
    },
    /// A store that must be recovered by hand first.
    #[error(
        "intake_not_recovered: this store is new, restored or repaired and must replay the intake log, \
         but intake.recover_on_boot is false. Stop the node and run `ankusa recover`"
    )]
    NotRecovered,
    /// The log's settings are not as they must be.
    #[error("intake topic: {}", findings(.0))]
    Findings(Vec<Finding>),
    /// The log does not answer, or refuses.
    #[error("{0}")]
    Log(AskError),
    /// The node could not do its part.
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
    /// The word for programs and metrics.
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

/// What a run came to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// What became of the records.
    pub counts: Applied,
    /// Skipped by the log's reader, by reason.
    pub skipped: Vec<(&'static str, u64)>,
    /// Hooks of newer versions among them: the offset stays below the first.
    pub newer: u64,
    /// Hooks published from the local tail.
    pub republished: u64,
    /// Of these, refused for good.
    pub stuck: u64,
    /// Everything below this position was read.
    pub read_below: u64,
    /// A gap that was passed over.
    pub gap: Option<Gap>,
    /// The log had lost what it held: everything local was published again.
    pub log_went_back: bool,
}

impl Summary {
    /// Records of a version or kind that this release does not know, by their headers or their envelope.
    pub fn skipped_unknown(&self) -> u64 {
        let by_headers: u64 = self.unknown().map(|(_, count)| count).sum();
        by_headers + self.counts.held
    }

    /// Those by their headers, by reason.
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

/// Step 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// The store has none: it gets this one.
    Stamp,
    /// It is ours.
    Same,
    /// It is another's.
    Mismatch,
}

/// Whose store it is.
pub fn identity(stored: Option<&str>, ours: &str) -> Identity {
    match stored {
        None => Identity::Stamp,
        Some(stored) if stored == ours => Identity::Same,
        Some(_) => Identity::Mismatch,
    }
}

/// Whether what the store holds may be delivered before the steps are through. A store that goes on
/// where it stopped owes its sinks what it has, whatever the log says; and on a full disk deliveries
/// alone bring room for what the log has. One that is new, restored or damaged waits until it is known
/// to be whole.
pub fn may_deliver(node: &NodeState, ours: &str) -> bool {
    identity(node.node.as_deref(), ours) != Identity::Mismatch
        && node.origin == StoreOrigin::Existing
        && !node.gave_up
}

/// Step 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogIdentity {
    /// The store knows none yet.
    First,
    /// It is the one.
    Same,
    /// It lost what it held; what this store has is published again.
    Republish,
    /// It lost what it held, and so did this store.
    Refuse,
    /// The same, and the operator goes on.
    AllowedGap,
}

/// Whether the log is the one the store knows. `head` is the position of its next record, `offset`
/// the highest of a shard.
pub fn log_identity(
    known: Option<&str>,
    found: &str,
    offset: Option<u64>,
    head: u64,
    origin: StoreOrigin,
    allow_gap: bool,
) -> LogIdentity {
    // An identity that could not be asked for says nothing.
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

/// What step 3 looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The position after the lowest offset; `None` when a shard has none.
    pub wanted: Option<u64>,
    /// The first position held.
    pub earliest: u64,
    /// Where the store's content came from.
    pub origin: StoreOrigin,
    /// Whether the store was ever in this log: it has an offset or an identity of it.
    pub is_known: bool,
    /// Whether the log holds a record of this node at all.
    pub holds_ours: bool,
    /// The store is an older copy: it never assigned the seq of the first record held, or it is
    /// behind its own backup.
    pub first_is_beyond: bool,
    /// The operator goes on.
    pub allow_gap: bool,
}

/// Step 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truncation {
    /// It reaches back far enough.
    Whole,
    /// It does not, and every hook in the gap is local.
    Warn,
    /// It does not, and what is in the gap may be nowhere else.
    Refuse,
    /// The same, and the operator goes on.
    AllowedGap,
}

/// Whether the log reaches back far enough.
pub fn truncation(reach: &Reach) -> Truncation {
    if reach.earliest <= reach.wanted.unwrap_or(0) {
        return Truncation::Whole;
    }
    let is_lost = match reach.origin {
        // A node that is new to the log misses nothing; one that was in it before does.
        StoreOrigin::Fresh => reach.holds_ours,
        StoreOrigin::Restored => reach.is_known || reach.holds_ours,
        // An older copy of itself is no better than a restored one.
        StoreOrigin::Existing if reach.first_is_beyond => true,
        StoreOrigin::Existing if reach.wanted.is_none() => return Truncation::Whole,
        StoreOrigin::Existing => return Truncation::Warn,
    };
    match (is_lost, reach.allow_gap) {
        (false, _) => Truncation::Whole,
        (true, false) => Truncation::Refuse,
        (true, true) => Truncation::AllowedGap,
    }
}
