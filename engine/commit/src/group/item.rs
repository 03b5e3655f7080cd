//! The interface of a hook during its commit, and the types that describe its result.
//!
//! A commit has a *local half*, the write to the WAL. In `dual` mode it also has a *log half*, the publish to the
//! intake log. A hook is *settled* exactly once, when it is refused or each of its halves has an outcome. The log's
//! *head* is the position of its next record, as far as the node knows.
//!
//! These types are used only on the shard's core.

use ankusa_wal::hook::HookDraft;
use ankusa_wal::{LogOffset, Seq};

/// The result of a commit, which determines the response to the provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The hook is durable everywhere that the mode requires.
    Committed,
    /// Nothing was written, because the hook waited too long or the queue is full.
    Overload,
    /// The local half failed. In `dual` mode a published record is carried.
    StoreUnavailable,
    /// The local half is durable, but the log has not confirmed the record. It is carried.
    IntakeUnavailable,
}

/// The state of a record when it is settled, which determines what happens to its claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredState {
    /// Every half succeeded.
    Complete,
    /// The hook is stored nowhere. The claim is freed, so that a retry can store it.
    Nothing,
    /// A fence rolled its group back. If the write reached the disk, a restart would still find the
    /// hook until the next segment is durable, so the claim is held until [`Item::cut`].
    Undone,
    /// At least one half failed after it was started. The node retries until both are complete.
    Carried {
        /// The local half is durable.
        local: bool,
        /// The log has confirmed the record.
        log: bool,
    },
}

/// How much of the pending limits may be in use if a hook is to be kept during an outage of the intake log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutageShare {
    /// The other half stays free for the hooks that arrive when the log returns.
    Half,
    /// For a hook whose provider retries, so that it leaves room for those whose providers do not.
    Eighth,
}

/// A hook during its commit. It is one allocation, shared by the commit task and the request handler.
pub trait Item {
    /// Calls `f` with the hook's fields and body, for encoding.
    fn draft(&self, f: &mut dyn FnMut(&HookDraft<'_>));

    /// An upper bound on the size of the hook's record in a group.
    fn record_bytes(&self) -> usize;

    /// Whether to publish the hook in `dual` mode. A hook whose source has no sink and no archive is not published,
    /// because a replacement host would have nothing to deliver or archive.
    fn wants_log(&self) -> bool {
        true
    }

    /// `Some` if the hook is to be stored and carried while the breaker is open, as `on_intake_down: keep` does.
    fn outage_share(&self) -> Option<OutageShare> {
        None
    }

    /// Whether a background job, such as a release from quarantine, has submitted the hook, and not a request. A
    /// job limits its own hooks, so that the queue's limits are left to requests.
    fn is_background(&self) -> bool {
        false
    }

    /// Loads what [`Item::settle`] will look up into the CPU cache. Called for a whole group in a tight loop, so
    /// that the cache misses overlap.
    fn prefetch(&self) {}

    /// Reports that the local half is durable. [`Item::settle`] follows when the log half has an outcome too.
    fn durable(&self) {}

    /// Reports the result, exactly once. Must wake the request and must not block.
    fn settle(&self, seq: Seq, verdict: Verdict, stored: StoredState);

    /// Called once after [`StoredState::Undone`], when the rollback is durable and the hook cannot reappear. The
    /// item then frees its claim.
    fn cut(&self);

    /// Responds with `verdict` because the request's deadline passed. The commit continues, the
    /// claim stays held, and [`Item::settle`] is still called later.
    fn abandon(&self, verdict: Verdict);
}

/// A record with a missing half, as it is handed over for retries just before its item is settled.
pub struct Carried<'a> {
    /// The hook. Its draft can be encoded again for either half.
    pub item: &'a dyn Item,
    /// The seq that the hook was assigned, and keeps.
    pub seq: Seq,
    /// The local half is durable.
    pub local: bool,
    /// The log has confirmed the record.
    pub log: bool,
    /// When the request was fully received.
    pub since_us: u64,
    /// The log's known head when the record was published. The record cannot be below it.
    pub floor: LogOffset,
    /// The value of [`Item::record_bytes`] at admission.
    pub bytes: usize,
}

/// A callback for each record that becomes carried.
pub(crate) type Carry<'a> = &'a mut dyn FnMut(&Carried<'_>);

/// The outcome of publishing one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogOutcome {
    /// The log has stored the record.
    Confirmed,
    /// The attempt failed or timed out. The log may have stored the record anyway.
    Failed {
        /// This record, or one in the same batch, is too large or invalid.
        is_own: bool,
    },
}

/// Details of a publish result that a group was waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlight {
    /// When the record was published.
    pub started_us: u64,
    /// This is the group's first failure that no record caused. Only that one counts for the breaker, because one
    /// failed request to the log fails many records.
    pub(crate) is_first_failure: bool,
}

/// The bounds that the groups in flight put on the watermark and the offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Open {
    /// The lowest seq in flight that the log has not confirmed.
    pub unconfirmed: Option<Seq>,
    /// The first seq of the oldest group that is not locally durable, and the log's known head when
    /// that group was published.
    pub floor: Option<(Seq, LogOffset)>,
}
