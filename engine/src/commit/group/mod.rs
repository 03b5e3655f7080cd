//! Group commit: what becomes of every admitted hook, decided as functions of state and time.
//!
//! A hook waits here until a group starts, is written with its group, and is settled when every
//! half of its commit is known. A group has a local half (the store) and, in a mode that asks for
//! it, a log half per record behind a seam; without one the join is the local half alone.
//!
//! Invariants, asserted:
//! * a hook is settled exactly once, and [`Verdict::Committed`] only after its group settled
//!   durable and, where there is a log half, its record was confirmed;
//! * local halves arrive in LSN order;
//! * nothing that was issued is forgotten: a record with one half missing is handed on as
//!   *carried* with the halves it has.
//!
//! A hook may be published while its group is still being built, so that a slow disk does not put
//! its log half off. When a fence overtakes such a group, what was published is carried like any
//! other record without a local half; what was not is nowhere, and refused.
//!
//! This file is pure and runs anywhere; [`driver`] and `turn` obey it on a shard core.

mod build;
pub mod driver;
mod item;
mod join;
mod log_half;
mod own;
#[cfg(test)]
mod tests;
mod turn;
mod usage;

use std::collections::VecDeque;
use std::rc::Rc;

use ankusa_wal::{LogOffset, Lsn, Outcome, Seq, mutations};

use crate::platform::budget::Lease;
pub use item::{Carried, Carry, InFlight, Item, LogOutcome, Open, Remains, Verdict};
use join::{BUILDING, Entry, Group, Half, abandon_if_late, free, join};

/// Ceilings of one shard's queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// Most hooks waiting for a group.
    pub records_max: usize,
    /// Most bytes of hooks waiting for a group.
    pub bytes_max: usize,
    /// From a whole request to its answer. A hook that still waits then is refused; one whose group
    /// is in flight is answered while the commit goes on.
    pub deadline_us: u64,
}

struct Waiting {
    item: Rc<dyn Item>,
    bytes: usize,
    since_us: u64,
    /// It was admitted to the log, and will be published.
    logged: bool,
    /// Counts the hook in its tenant's backlog until the store does.
    reservation: Option<Lease>,
}

/// The queue and the groups in flight of one shard.
pub struct Committer {
    limits: QueueLimits,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// The backlog reservations of the group that is being built.
    reservations: Vec<Lease>,
    groups: VecDeque<Group>,
    last_local: Lsn,
    spare: Vec<Vec<Entry>>,
    /// What was admitted to the log and is settled for good: records, bytes.
    freed: (u64, u64),
    /// Undone by a fence whose cut is not durable yet: at most what was in flight.
    undone: Vec<Rc<dyn Item>>,
}

impl Committer {
    /// An empty one.
    pub fn new(limits: QueueLimits) -> Committer {
        Committer {
            limits,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            reservations: Vec::new(),
            groups: VecDeque::new(),
            last_local: Lsn(0),
            spare: Vec::new(),
            freed: (0, 0),
            undone: Vec::new(),
        }
    }

    /// Queues a hook whose request was whole at `since_us`: what it waited for elsewhere counts
    /// against its deadline. `logged`: it was admitted to the log. `Err`: the queue is full by
    /// count or bytes; nothing is kept.
    pub fn offer(
        &mut self,
        item: Rc<dyn Item>,
        since_us: u64,
        logged: bool,
    ) -> Result<(), Rc<dyn Item>> {
        let bytes = item.record_bytes();
        let over = self.waiting.len() >= self.limits.records_max
            || (self.waiting_bytes + bytes > self.limits.bytes_max && !self.waiting.is_empty());
        if over {
            return Err(item);
        }
        self.waiting_bytes += bytes;
        self.waiting.push_back(Waiting {
            item,
            bytes,
            since_us,
            logged,
            reservation: None,
        });
        Ok(())
    }

    /// Hooks waiting for a group.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Bytes of hooks waiting for a group.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Groups handed over and not settled in both halves.
    pub fn inflight(&self) -> usize {
        self.groups.len() - usize::from(self.building().is_some())
    }

    /// How many bytes the next group would take if it took all it may.
    pub fn next_group_bytes(&self, bytes_max: usize, records_max: usize) -> usize {
        let mut total = 0;
        for waiting in self.waiting.iter().take(records_max) {
            if total > 0 && total + waiting.bytes > bytes_max {
                break;
            }
            total += waiting.bytes;
        }
        total
    }

    /// Begins the next group: hooks are taken into it until it is
    /// [handed to the store](Committer::submitted) or [overtaken](Committer::overtaken).
    pub fn begin(&mut self, now_us: u64) {
        let before = self.groups.back();
        assert!(
            before.is_none_or(|g| g.lsn != BUILDING),
            "one group is built at a time"
        );
        self.groups.push_back(Group {
            lsn: BUILDING,
            local: Half::Open,
            unsettled: 0,
            last: before.map_or(Seq(0), |g| g.last),
            entries: self.spare.pop().unwrap_or_default(),
            published: 0,
            confirmed: 0,
            floor: LogOffset(u64::MAX),
            begun_us: now_us,
            has_failed: false,
        });
    }

    /// Upper bound of the bytes that the next waiting hook takes.
    pub fn next_bytes(&self) -> Option<usize> {
        self.waiting.front().map(|next| next.bytes)
    }

    /// Takes the next hook, encodes it with `encode` and notes its seq. Nothing when none waits.
    ///
    /// # Panics
    /// When no group was [begun](Committer::begin).
    pub fn take(&mut self, encode: impl FnOnce(&dyn Item) -> Seq) {
        let Some(next) = self.waiting.pop_front() else {
            return;
        };
        self.waiting_bytes -= next.bytes;
        self.reservations.extend(next.reservation);
        let seq = encode(next.item.as_ref());
        let Some(group) = self.groups.back_mut().filter(|g| g.lsn == BUILDING) else {
            panic!("a hook is taken into a group that is being built");
        };
        assert!(group.last < seq, "seqs are increasing");
        let log = match next.logged {
            true => Half::Open,
            false => Half::Absent,
        };
        group.last = seq;
        group.unsettled += 1;
        group.entries.push(Entry {
            item: Some(next.item),
            bytes: next.bytes,
            since_us: next.since_us,
            seq,
            log,
            abandoned: false,
            published_after_us: 0,
        });
    }

    /// The hook taken last into the group that is being built.
    pub fn taken_last(&self) -> Option<&dyn Item> {
        self.building()?.entries.last()?.item.as_deref()
    }

    /// The first and the last seq of the group that is being built.
    pub fn taken_seqs(&self) -> Option<(Seq, Seq)> {
        let entries = &self.building()?.entries;
        Some((entries.first()?.seq, entries.last()?.seq))
    }

    /// Hooks of the group that is being built which the log was not told of yet, in order: their
    /// seqs, and whether they are to be published.
    pub fn unpublished(&self) -> impl Iterator<Item = (Seq, bool)> + '_ {
        let group = self.building();
        let entries = group.map_or(&[][..], |group| &group.entries[group.published..]);
        entries.iter().map(|e| (e.seq, e.log == Half::Open))
    }

    /// All of them were handed to the log, whose head was known to be `floor`.
    pub fn published(&mut self, floor: LogOffset, now_us: u64) {
        let Some(group) = self.groups.back_mut().filter(|g| g.lsn == BUILDING) else {
            return;
        };
        let after_us = now_us.saturating_sub(group.begun_us);
        for entry in &mut group.entries[group.published..] {
            entry.published_after_us = u32::try_from(after_us).unwrap_or(u32::MAX);
        }
        group.published = group.entries.len();
        group.floor = group.floor.min(floor);
    }

    /// The group that was being built was handed to the store under `lsn`.
    pub fn submitted(&mut self, lsn: Lsn) {
        let before = self.groups.iter().rev().nth(1);
        assert!(
            before.is_none_or(|g| g.lsn < lsn) && self.last_local < lsn,
            "groups start in LSN order"
        );
        if let Some(group) = self.groups.back_mut().filter(|g| g.lsn == BUILDING) {
            group.lsn = lsn;
        }
    }

    /// A fence overtook the group that was being built: it will not be handed to the store. What of
    /// it the log was told is carried once its answer is known; the rest was never issued.
    pub fn overtaken(&mut self, carry: Carry<'_>) {
        let Some(at) = self.groups.len().checked_sub(1) else {
            return;
        };
        if self.groups[at].lsn != BUILDING {
            return;
        }
        // It never had one: behind the group before it, which may be open still, and before all
        // that follow.
        let before = at.checked_sub(1).and_then(|at| self.groups.get(at));
        let lsn = before.map_or(self.last_local, |g| g.lsn);
        let group = &mut self.groups[at];
        (group.lsn, group.local) = (lsn, Half::Failed);
        for (index, entry) in group.entries.iter_mut().enumerate() {
            let is_issued = index < group.published && entry.log != Half::Absent;
            let is_issued = is_issued && !mutations::is("forget_published_early");
            if is_issued {
                let joined = join(entry, Half::Failed, group.floor, &mut self.freed, carry);
                group.unsettled -= usize::from(joined.is_some());
            } else if let Some(item) = entry.item.take() {
                free(&mut self.freed, entry.log != Half::Absent, entry.bytes);
                item.settle(Seq(0), Verdict::StoreUnavailable, Remains::Nothing);
                group.unsettled -= 1;
            }
        }
        self.let_go(at);
    }

    /// Settles the group that is being built as committed. Only for the negative control of the
    /// drills.
    #[cfg(feature = "mutations")]
    pub fn lie(&mut self) {
        let Some(group) = self.groups.back_mut().filter(|g| g.lsn == BUILDING) else {
            return;
        };
        for entry in &mut group.entries {
            if let Some(item) = entry.item.take() {
                item.settle(entry.seq, Verdict::Committed, Remains::Complete);
                group.unsettled -= 1;
            }
        }
    }

    fn building(&self) -> Option<&Group> {
        self.groups.back().filter(|g| g.lsn == BUILDING)
    }

    /// The store settled the group `lsn`. `durable` is called with the group's seqs when it is
    /// durable: from now on they may be delivered.
    pub fn local(
        &mut self,
        lsn: Lsn,
        outcome: Outcome,
        durable: &mut dyn FnMut(Seq),
        carry: Carry<'_>,
    ) {
        assert!(
            self.last_local < lsn,
            "the local half completes in LSN order"
        );
        self.last_local = lsn;
        // The first of it: one that was overtaken has the LSN of the group before it.
        let at = self.groups.partition_point(|g| g.lsn < lsn);
        let Some(group) = self.groups.get_mut(at).filter(|g| g.lsn == lsn) else {
            return;
        };
        assert_eq!(group.local, Half::Open, "a group settles once");
        group.local = match outcome {
            Outcome::Durable => Half::Done,
            Outcome::Fenced => Half::Failed,
        };
        for entry in &mut group.entries {
            if group.local == Half::Done {
                durable(entry.seq);
            }
            if let Some(item) = join(entry, group.local, group.floor, &mut self.freed, carry) {
                group.unsettled -= 1;
                if entry.is_undone(group.local) {
                    self.undone.push(item);
                }
            }
        }
        self.let_go(at);
    }

    /// The store is not fenced, so whatever was undone is behind a durable cut.
    pub fn cut(&mut self) {
        for item in self.undone.drain(..) {
            item.cut();
        }
    }

    /// The log's answer for one record. What the group learns from it, when it was one that the
    /// group waits for: an answer for a record that is settled (a late confirm, the answer to a
    /// republish) is not. A confirm that comes after a failure, while the local half is open, counts.
    pub fn log(&mut self, seq: Seq, outcome: LogOutcome, carry: Carry<'_>) -> Option<InFlight> {
        let at = self.groups.partition_point(|group| group.last < seq);
        let group = self.groups.get_mut(at)?;
        let index = group.entries.binary_search_by_key(&seq, |e| e.seq).ok()?;
        let entry = &mut group.entries[index];
        let (is_confirmed, is_own) = match outcome {
            LogOutcome::Confirmed => (true, false),
            LogOutcome::Failed { is_own } => (false, is_own),
        };
        let is_awaited = entry.log == Half::Open || (entry.log == Half::Failed && is_confirmed);
        if entry.is_settled() || !is_awaited {
            return None;
        }
        entry.log = match is_confirmed {
            true => Half::Done,
            false => Half::Failed,
        };
        let counts = !is_confirmed && !is_own;
        let in_flight = InFlight {
            started_us: group.begun_us + u64::from(entry.published_after_us),
            is_first_failure: counts && !std::mem::replace(&mut group.has_failed, counts),
        };
        if join(entry, group.local, group.floor, &mut self.freed, carry).is_some() {
            group.unsettled -= 1;
        }
        self.let_go(at);
        Some(in_flight)
    }

    /// The log lost what it held: what it confirmed of records whose local half is open counts no more.
    /// They are carried, and published again.
    pub fn log_went_back(&mut self) {
        for group in &mut self.groups {
            group.confirmed = 0;
            let open = group.entries.iter_mut().filter(|e| !e.is_settled());
            for entry in open.filter(|e| e.log == Half::Done) {
                entry.log = Half::Failed;
            }
        }
    }

    /// What is not settled of the groups in flight.
    pub fn open(&mut self) -> Open {
        let mut open = Open::default();
        for group in &mut self.groups {
            let is_settled =
                |e: &Entry| e.is_settled() || matches!(e.log, Half::Done | Half::Absent);
            if open.unconfirmed.is_none() {
                while group.entries.get(group.confirmed).is_some_and(is_settled) {
                    group.confirmed += 1;
                }
                open.unconfirmed = group.entries.get(group.confirmed).map(|e| e.seq);
            }
            // NOTE: floors rise from group to group, so the first is the lowest.
            let is_local_open = group.local != Half::Done && group.unsettled > 0;
            if is_local_open && open.floor.is_none() {
                let first = group.entries.first().map_or(group.last, |e| e.seq);
                open.floor = Some((first, group.floor));
            }
            if open.unconfirmed.is_some() && open.floor.is_some() {
                break;
            }
        }
        open
    }

    /// Records and bytes that were admitted to the log and are settled for good since the last
    /// call; what is carried is not among them.
    pub fn take_freed(&mut self) -> (u64, u64) {
        std::mem::take(&mut self.freed)
    }

    /// Refuses what waits past its deadline, and answers the requests past it whose group is in
    /// flight; those go on.
    pub fn expire(&mut self, now_us: u64) {
        let deadline_us = self.limits.deadline_us;
        let is_late = |since_us: u64| now_us.saturating_sub(since_us) >= deadline_us;
        // Not in the order of their requests: one may have waited for a claim before it came here.
        if self.waiting.iter().any(|w| is_late(w.since_us)) {
            let (bytes, freed) = (&mut self.waiting_bytes, &mut self.freed);
            self.waiting.retain(|waiting| {
                let late = is_late(waiting.since_us);
                if late {
                    *bytes -= waiting.bytes;
                    free(freed, waiting.logged, waiting.bytes);
                    waiting
                        .item
                        .settle(Seq(0), Verdict::Overload, Remains::Nothing);
                }
                !late
            });
        }
        for group in &mut self.groups {
            let verdict = match group.local {
                Half::Done => Verdict::IntakeUnavailable,
                _ => Verdict::StoreUnavailable,
            };
            for entry in &mut group.entries {
                abandon_if_late(entry, &self.limits, now_us, verdict);
            }
        }
    }

    /// Every hook whose commit is open, or whose undoing is not durable, still needs its claim.
    pub fn renew(&self) {
        let waiting = self.waiting.iter().map(|waiting| &waiting.item);
        let issued = self.groups.iter().flat_map(|group| &group.entries);
        let issued = issued.filter_map(|entry| entry.item.as_ref());
        for item in waiting.chain(issued).chain(&self.undone) {
            item.renew();
        }
    }

    fn keep_spare(&mut self, mut entries: Vec<Entry>) {
        entries.clear();
        if self.spare.len() < 4 {
            self.spare.push(entries);
        }
    }

    /// Refuses everything that waits (the store is fenced or closed): nothing of it was issued.
    pub fn refuse_waiting(&mut self, verdict: Verdict) {
        self.waiting_bytes = 0;
        for waiting in self.waiting.drain(..) {
            free(&mut self.freed, waiting.logged, waiting.bytes);
            waiting.item.settle(Seq(0), verdict, Remains::Nothing);
        }
    }

    /// A group leaves once its local half is known and every record is settled, also from between
    /// others: one confirm that does not come would have all that follow wait behind it.
    fn let_go(&mut self, at: usize) {
        let group = &self.groups[at];
        if group.local != Half::Open
            && group.unsettled == 0
            && let Some(done) = self.groups.remove(at)
        {
            self.keep_spare(done.entries);
        }
    }
}
