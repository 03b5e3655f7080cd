//! A group of hooks in flight: its entries, each with two halves, and what a record is settled as when
//! both are known.
//!
//! Pure; part of the [`super::Committer`], which alone changes them.

use std::rc::Rc;

use ankusa_wal::{LogOffset, Lsn, Seq, mutations};

use super::{Carried, Carry, Item, QueueLimits, Remains, Verdict};

/// One half of a record's commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Half {
    /// The mode has no such half.
    Absent,
    /// Issued, not known yet.
    Open,
    Done,
    Failed,
}

pub(super) struct Entry {
    /// Until it is settled: with it go the bytes of its request, which count nowhere from then on.
    pub(super) item: Option<Rc<dyn Item>>,
    pub(super) bytes: usize,
    pub(super) since_us: u64,
    pub(super) seq: Seq,
    pub(super) log: Half,
    pub(super) abandoned: bool,
    /// When it was handed to the log, counted from [`Group::begun_us`].
    pub(super) published_after_us: u32,
}

/// The LSN of the group that is being built: it is above all others.
pub(super) const BUILDING: Lsn = Lsn(u64::MAX);

pub(super) struct Group {
    pub(super) lsn: Lsn,
    pub(super) local: Half,
    pub(super) unsettled: usize,
    pub(super) entries: Vec<Entry>,
    /// Entries before it were handed to the log, or need none.
    pub(super) published: usize,
    /// Entries before it are confirmed, carried, or need no log.
    pub(super) confirmed: usize,
    /// The highest seq in it or before it.
    pub(super) last: Seq,
    /// The head of the log when its first record was handed over.
    pub(super) floor: LogOffset,
    pub(super) begun_us: u64,
    pub(super) has_failed: bool,
}

impl Entry {
    pub(super) fn is_settled(&self) -> bool {
        self.item.is_none()
    }

    /// Without a log half nothing carries what a fence undid.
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

pub(super) fn free(freed: &mut (u64, u64), logged: bool, bytes: usize) {
    freed.0 += u64::from(logged);
    freed.1 += if logged { bytes as u64 } else { 0 };
}

/// Settles the record if both its halves are known. Its item, when it was settled by this call.
pub(super) fn join(
    entry: &mut Entry,
    local: Half,
    floor: LogOffset,
    freed: &mut (u64, u64),
    carry: Carry<'_>,
) -> Option<Rc<dyn Item>> {
    if mutations::is("ack_before_confirm") && local == Half::Done && entry.log == Half::Open {
        entry.log = Half::Done;
    }
    if local == Half::Open || entry.log == Half::Open {
        return None;
    }
    let item = entry.item.take()?;
    let (verdict, remains) = decide(local, entry.log);
    match remains {
        // IMPORTANT: carried first, then settled: the item hands its claim to what carries it.
        Remains::Carried { local, log } => carry(&Carried {
            item: item.as_ref(),
            seq: entry.seq,
            local,
            log,
            since_us: entry.since_us,
            floor,
            bytes: entry.bytes,
        }),
        Remains::Complete | Remains::Undone | Remains::Nothing => {
            free(freed, entry.log != Half::Absent, entry.bytes);
        }
    }
    item.settle(entry.seq, verdict, remains);
    Some(item)
}

/// The four outcomes, and the two of a mode without a log half.
pub(super) fn decide(local: Half, log: Half) -> (Verdict, Remains) {
    let carried = |local, log| Remains::Carried { local, log };
    match (local, log) {
        (Half::Done, Half::Done | Half::Absent) => (Verdict::Committed, Remains::Complete),
        (Half::Done, _) => (Verdict::IntakeUnavailable, carried(true, false)),
        (_, Half::Absent) => (Verdict::StoreUnavailable, Remains::Undone),
        (_, Half::Done) => (Verdict::StoreUnavailable, carried(false, true)),
        (_, _) if mutations::is("assume_failed_absent") => {
            (Verdict::StoreUnavailable, Remains::Nothing)
        }
        (_, _) => (Verdict::StoreUnavailable, carried(false, false)),
    }
}
