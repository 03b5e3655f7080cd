//! The state of one carried record: its data, how it is republished, and which *halves* of its commit are complete.
//! The local half is the write to the WAL, and the log half is the publish to the intake log. The log's *head* is
//! its known end.
//!
//! Only [`super::PendingSet`] changes it.
//!
//! Runs on the shard's core.

use ankusa_wal::{HookExtra, HookId, LogOffset, SinkNo};
use bytes::Bytes;

use crate::claims::CarriedClaim;

/// Which halves of a record are done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Done {
    /// Neither half is done.
    BothPending,
    /// The record is locally durable, but the log has not confirmed it.
    HalfLocal,
    /// The log has confirmed the record, but it is not locally durable.
    HalfLog,
}

impl Done {
    /// The name of this state in the admin API.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Done::BothPending => "both_pending",
            Done::HalfLocal => "half_local",
            Done::HalfLog => "half_log",
        }
    }
}

/// The data needed to retry either half of a record.
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    /// The hook's id.
    pub id: HookId,
    /// The *envelope*, the hook's encoded request. It has an allocation of its own, so that it does not keep the
    /// buffer of its whole commit group alive.
    pub envelope: Bytes,
    /// The sinks to deliver the hook to.
    pub sinks: Box<[SinkNo]>,
    /// The hash of the hook's dedupe key, if it has one.
    pub dedupe_hash: Option<[u8; 16]>,
    /// Whether the hook must be archived.
    pub archive: bool,
    /// When the request was fully received or the stored hook was queued for a republish, in microseconds on the
    /// core's monotonic clock.
    pub first_us: u64,
    /// The log's known head when the record was first published. No copy of it is below this
    /// position. It is 0 for a stored hook that is published again.
    pub floor: LogOffset,
    /// The bytes counted against `intake.pending`, or 0 if the record was allowed to exceed those limits uncounted.
    pub quota_bytes: u64,
}

impl Kept {
    /// The metadata that the store writes with the envelope.
    pub(crate) fn extra(&self) -> HookExtra<'_> {
        HookExtra {
            sinks: &self.sinks,
            dedupe_hash: self.dedupe_hash,
            archive: self.archive,
            log: true,
        }
    }
}

/// How a record is republished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryMode {
    /// In a batch with other records.
    Together,
    /// Alone, because a batch that contained it was rejected permanently.
    Alone,
    /// Alone, at the given monotonic time in microseconds. The log has rejected this record itself, or keeps timing
    /// out on it while it confirms others.
    Refused(u64),
}

/// After this many timeouts of a record published alone, the record itself is suspect. One that is
/// too large to transfer in time looks the same as an outage of the log.
pub(super) const EVIDENCE_MAX: u8 = 3;

/// Evidence that a record, and not the log, causes its publish failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Evidence {
    /// How often the record was published alone and failed for an unknown cause.
    failures: u8,
    /// How many of those failures came after the log's head had advanced since the previous one.
    outrun: u8,
    /// The log's known head at the last of those failures.
    head: Option<LogOffset>,
}

impl Evidence {
    /// The state of a record that is already known to cause its failures.
    pub(super) const CERTAIN: Evidence = Evidence {
        failures: EVIDENCE_MAX,
        outrun: EVIDENCE_MAX,
        head: None,
    };

    /// Counts a failure. `head` is the log's currently known head.
    pub(super) fn add(&mut self, head: Option<LogOffset>) {
        self.failures = self.failures.saturating_add(1);
        let before = std::mem::replace(&mut self.head, head);
        if before.is_some() && head > before {
            self.outrun = self.outrun.saturating_add(1);
        }
    }

    /// Whether the record is suspect, so that its failures no longer count for the breaker. Otherwise one bad
    /// record could make the node refuse all new hooks.
    pub(super) fn is_any(&self) -> bool {
        self.failures >= EVIDENCE_MAX
    }

    /// Whether the record is the cause: it keeps failing while others are confirmed.
    pub(super) fn are_certain(&self) -> bool {
        self.outrun >= EVIDENCE_MAX
    }
}

/// A carried record.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The data needed to retry either half.
    pub kept: Kept,
    pub(super) local: bool,
    pub(super) log: bool,
    pub(super) mode: RetryMode,
    pub(super) evidence: Evidence,
    /// A republish or local write of the record is in progress.
    pub(super) busy: bool,
    pub(super) stuck: bool,
    pub(super) held: Option<CarriedClaim>,
}

impl Entry {
    /// Which halves are done.
    pub(crate) fn done(&self) -> Done {
        match (self.local, self.log) {
            (true, _) => Done::HalfLocal,
            (false, true) => Done::HalfLog,
            (false, false) => Done::BothPending,
        }
    }

    /// Whether the record has been carried for longer than `intake.reconcile_deadline_ms`, or the log rejects it
    /// permanently.
    pub(crate) fn is_stuck(&self) -> bool {
        self.stuck
    }

    /// Whether the log rejected the record when it was published alone, or lets it time out while
    /// confirming others. Such a record is retried periodically.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.mode, RetryMode::Refused(_))
    }

    /// The claim to promote when both halves are complete.
    pub(crate) fn claim(&self) -> Option<CarriedClaim> {
        self.held
    }
}
