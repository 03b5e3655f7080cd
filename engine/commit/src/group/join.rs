//! The state of a group in flight, and the rule that combines the two halves of a hook's commit into its result.
//!
//! The local half is the write to the WAL, and the log half is the publish to the intake log. They can end in
//! either order. A hook is *settled*, which means that it gets its result, when both have ended, and is
//! acknowledged only if both have succeeded. [`decide`] is the table of the four outcomes.
//!
//! Does no I/O. Only the [`super::Committer`] changes this state, on the shard's core.

use std::rc::Rc;

use ankusa_limits::budget::Amount;
use ankusa_wal::{LogOffset, Lsn, Seq, planted};

use super::{Carried, Carry, Item, QueueLimits, StoredState, Verdict};

/// One half of a record's commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Half {
    /// The record is not published, so it has no log half.
    Absent,
    /// The outcome is not known yet.
    Open,
    Done,
    Failed,
}

/// One hook of a group.
pub(super) struct Entry {
    /// `None` once the hook is settled. The request's bytes then count against no limit, so they must not stay in
    /// memory until the rest of the group is settled.
    pub(super) item: Option<Rc<dyn Item>>,
    pub(super) bytes: usize,
    pub(super) since_us: u64,
    pub(super) seq: Seq,
    pub(super) log: Half,
    /// The request has got an error at its deadline. Its commit continues.
    pub(super) abandoned: bool,
    /// When the record was published, relative to [`Group::begun_us`].
    pub(super) published_after_us: u32,
}

/// The placeholder LSN of the group that is being built. It sorts after all others.
pub(super) const BUILDING: Lsn = Lsn(u64::MAX);

pub(super) struct Group {
    pub(super) lsn: Lsn,
    pub(super) local: Half,
    pub(super) unsettled: usize,
    pub(super) entries: Vec<Entry>,
    /// Entries before this index have been published or need no publish.
    pub(super) published: usize,
    /// Entries before this index are confirmed, are carried or need no publish.
    pub(super) confirmed: usize,
    /// The highest seq in this group or an earlier one.
    pub(super) last: Seq,
    /// The known end of the log when the group's first record was published.
    pub(super) floor: LogOffset,
    pub(super) begun_us: u64,
    /// A publish of this group has already counted as a failure for the breaker. Only one does, because one failed
    /// request fails many records.
    pub(super) has_failed: bool,
}

impl Entry {
    pub(super) fn is_settled(&self) -> bool {
        self.item.is_none()
    }

    /// Whether a fence rolled the hook back permanently. A hook with a log half is carried instead, because the
    /// log may have its record.
    pub(super) fn is_undone(&self, local: Half) -> bool {
        local == Half::Failed && self.log == Half::Absent
    }
}

pub(super) fn abandon_if_late(
    entry: &mut Entry,
    limits: &QueueLimits,
    now_us: u64,
    verdict: Verdict,
) {
    let is_late = now_us.saturating_sub(entry.since_us) >= limits.deadline_us;
    if let Some(item) = entry.item.as_ref().filter(|_| is_late && !entry.abandoned) {
        entry.abandoned = true;
        item.abandon(verdict);
    }
}

/// Adds a hook to `freed`, the capacity to return to the limits of `intake.pending`. Only a hook that was admitted
/// to the intake log, a `logged` one, has counted against them.
pub(super) fn free(freed: &mut Amount, logged: bool, bytes: usize) {
    if logged {
        *freed = freed.plus(Amount::new(1, bytes as u64));
    }
}

/// Settles the record if both halves have an outcome. Returns its item if this call settled it.
pub(super) fn join(
    entry: &mut Entry,
    local: Half,
    floor: LogOffset,
    freed: &mut Amount,
    carry: Carry<'_>,
) -> Option<Rc<dyn Item>> {
    if planted!(AckBeforeConfirm) && local == Half::Done && entry.log == Half::Open {
        entry.log = Half::Done;
    }
    if local == Half::Open || entry.log == Half::Open {
        return None;
    }
    let item = entry.item.take()?;
    let (verdict, stored) = decide(local, entry.log);
    match stored {
        // IMPORTANT: carry before settling, because `settle` attaches the claim to the carried
        // record.
        StoredState::Carried { local, log } => carry(&Carried {
            item: item.as_ref(),
            seq: entry.seq,
            local,
            log,
            since_us: entry.since_us,
            floor,
            bytes: entry.bytes,
        }),
        StoredState::Complete | StoredState::Undone | StoredState::Nothing => {
            free(freed, entry.log != Half::Absent, entry.bytes);
        }
    }
    item.settle(entry.seq, verdict, stored);
    Some(item)
}

/// Maps the outcomes of the halves to a result: four cases with a log half and two without.
pub(super) fn decide(local: Half, log: Half) -> (Verdict, StoredState) {
    let carried = |local, log| StoredState::Carried { local, log };
    match (local, log) {
        (Half::Done, Half::Done | Half::Absent) => (Verdict::Committed, StoredState::Complete),
        (Half::Done, _) => (Verdict::IntakeUnavailable, carried(true, false)),
        (_, Half::Absent) => (Verdict::StoreUnavailable, StoredState::Undone),
        (_, Half::Done) => (Verdict::StoreUnavailable, carried(false, true)),
        (_, _) if planted!(AssumeFailedAbsent) => (Verdict::StoreUnavailable, StoredState::Nothing),
        (_, _) => (Verdict::StoreUnavailable, carried(false, false)),
    }
}
