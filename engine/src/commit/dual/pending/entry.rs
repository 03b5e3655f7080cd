//! One carried record: what is kept of it, which halves are done, how its log half goes on.
//!
//! Plain data; [`super::PendingSet`] changes it.

use ankusa_wal::{HookExtra, HookId, LogOffset, SinkNo};
use bytes::Bytes;

use crate::dedupe::claims::Held;

/// Which halves of a record are done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done {
    /// Neither.
    BothPending,
    /// The local half.
    HalfLocal,
    /// The log half.
    HalfLog,
}

impl Done {
    /// The word for it in the admin API.
    pub fn word(self) -> &'static str {
        match self {
            Done::BothPending => "both_pending",
            Done::HalfLocal => "half_local",
            Done::HalfLog => "half_log",
        }
    }
}

/// What is kept of a record: enough for either half.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The hook's id.
    pub id: HookId,
    /// The envelope, in an allocation of its own.
    pub envelope: Bytes,
    /// Its sinks.
    pub sinks: Box<[SinkNo]>,
    /// Its dedupe hash.
    pub dedupe_hash: Option<[u8; 16]>,
    /// Whether the archive wants it.
    pub archive: bool,
    /// When its request was whole (or it was fed), microseconds of the core.
    pub first_us: u64,
    /// The head of the log as known when it was first handed over: it lies nowhere below.
    pub floor: LogOffset,
    /// What it counts against the ceiling of bytes; 0 where it holds no place at all.
    pub quota_bytes: u64,
}

impl Kept {
    /// What the store keeps beside the envelope.
    pub fn extra(&self) -> HookExtra<'_> {
        HookExtra {
            sinks: &self.sinks,
            dedupe_hash: self.dedupe_hash,
            archive: self.archive,
            log: true,
        }
    }
}

/// How its log half goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// With others.
    Together,
    /// By itself: it, or one that travelled with it, was refused for good.
    Alone,
    /// It was refused by itself: again at this time.
    Refused(u64),
}

/// After so many attempts by itself that the log did not answer for, it may be the record: one that is
/// too large to get through in time looks like a log that is down.
pub(super) const DOUBTS_MAX: u8 = 3;

/// What speaks for it that a record fails, and not the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Doubts {
    /// Attempts by itself that failed for a reason that need not be its own.
    failures: u8,
    /// Of them those before which the log had confirmed something since the last one.
    outrun: u8,
    /// How far the log reached then.
    head: Option<LogOffset>,
}

impl Doubts {
    /// It was found out before that it is the record.
    pub(super) const CERTAIN: Doubts = Doubts {
        failures: DOUBTS_MAX,
        outrun: DOUBTS_MAX,
        head: None,
    };

    /// One more.
    pub(super) fn add(&mut self, head: Option<LogOffset>) {
        self.failures = self.failures.saturating_add(1);
        let before = std::mem::replace(&mut self.head, head);
        if before.is_some() && head > before {
            self.outrun = self.outrun.saturating_add(1);
        }
    }

    /// It says nothing of the log any more whether this record gets through.
    pub(super) fn is_any(&self) -> bool {
        self.failures >= DOUBTS_MAX
    }

    /// It is the record: others get through.
    pub(super) fn are_certain(&self) -> bool {
        self.outrun >= DOUBTS_MAX
    }
}

/// A carried record.
#[derive(Clone, Debug)]
pub struct Entry {
    /// What is kept of it.
    pub kept: Kept,
    pub(super) local: bool,
    pub(super) log: bool,
    pub(super) way: Way,
    pub(super) doubts: Doubts,
    /// Being published, or written, now.
    pub(super) busy: bool,
    pub(super) stuck: bool,
    pub(super) held: Option<Held>,
}

impl Entry {
    /// Which halves are done.
    pub fn done(&self) -> Done {
        match (self.local, self.log) {
            (true, _) => Done::HalfLocal,
            (false, true) => Done::HalfLog,
            (false, false) => Done::BothPending,
        }
    }

    /// Past its deadline, or refused for good.
    pub fn is_stuck(&self) -> bool {
        self.stuck
    }

    /// The log refused it for good, by itself, or never confirms it while it confirms others; it is
    /// tried again now and then.
    pub fn is_refused(&self) -> bool {
        matches!(self.way, Way::Refused(_))
    }

    /// The claim to promote now that it is complete.
    pub fn claim(&self) -> Option<Held> {
        self.held
    }
}
