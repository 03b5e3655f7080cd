//! Group commit: decides the result of every admitted hook, as a function of state and time.
//!
//! A hook waits in a queue until a group starts, and is written with that group. It is *settled*,
//! which means that its result is reported, once every half of its commit has an outcome. The local
//! half is the group's write to the store. In `dual` mode each record also has a log half, its
//! publish to the intake log.
//!
//! Invariants, checked by assertions:
//!
//! - A hook is settled exactly once. It gets [`Verdict::Committed`] only after its group is durable
//!   and, if it has a log half, its record is confirmed.
//! - Local halves complete in LSN order.
//! - No record that was written or published is forgotten. If a half is missing, the record is
//!   passed on as *carried*, with the state of both halves.
//!
//! A hook may be published while its group is still being built, so that a slow disk does not delay
//! the publish. If a fence invalidates such a group, the published hooks are carried like any other
//! record without a local half. The others exist nowhere and are rejected.
//!
//! The `Committer` in this file owns one shard's queue and groups in flight, and does no I/O. The commit task in
//! `task.rs` carries out its decisions, on the shard's core. The *pending limits* are those of `intake.pending`, on
//! the hooks that do not have both copies yet.

mod build;
pub(crate) mod driver;
mod headroom;
mod in_flight;
mod internal;
mod item;
mod join;
pub(crate) mod log_half;
mod spacing;
mod task;
#[cfg(test)]
mod tests;
mod timing;
mod usage;

use std::collections::VecDeque;
use std::rc::Rc;

use ankusa_limits::budget::{Amount, Lease};
use ankusa_wal::{LogOffset, Lsn, Outcome, Seq, planted};
pub use driver::{Commit, GroupLimits, IntakeRefusal, Listener, LogAnswer, LogHalf, NotTaken};
pub(crate) use item::{Carried, Carry, InFlight, LogOutcome, Open};
pub use item::{Item, OutageShare, StoredState, Verdict};
use join::{BUILDING, Entry, Group, Half, abandon_if_late, free, join};

/// The limits of one shard's commit queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// The maximum number of hooks that wait for a group.
    pub records_max: usize,
    /// The maximum total size of the hooks that wait for a group.
    pub bytes_max: usize,
    /// The time allowed between receiving a complete request and responding. A hook that is still
    /// queued then is rejected. If its group is in flight, the request gets an error and the commit
    /// continues.
    pub deadline_us: u64,
}

struct Waiting {
    item: Rc<dyn Item>,
    bytes: usize,
    /// What the hook uses of the queue's limits.
    limited: Amount,
    since_us: u64,
    /// The hook was admitted to the intake log, and counts against the pending limits.
    logged: bool,
    /// The source has `on_intake_down: keep` and the breaker has refused the hook. It is carried without a first
    /// publish.
    skips_publish: bool,
    /// Counts the hook in its tenant's backlog until the store does.
    reservation: Option<Lease>,
}

/// The queue and the groups in flight of one shard.
pub(crate) struct Committer {
    limits: QueueLimits,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// What the waiting hooks use of the queue's limits. Hooks of background jobs, such as a release from
    /// quarantine, do not count, because each job limits its own.
    limited: Amount,
    /// The reservations that count the hooks of the group being built in their tenants' backlogs, until the store
    /// counts them.
    reservations: Vec<Lease>,
    groups: VecDeque<Group>,
    /// The last group whose outcome the store has reported.
    last_local: Lsn,
    /// Empty vectors of earlier groups, kept to save allocations.
    spare: Vec<Vec<Entry>>,
    /// Records and bytes that no longer count against the pending limits and are not yet returned.
    freed: Amount,
    /// Hooks rolled back by a fence whose new segment is not durable yet. Bounded by the hooks that
    /// were in flight.
    undone: Vec<Rc<dyn Item>>,
}

impl Committer {
    /// Creates a committer with an empty queue.
    pub(crate) fn new(limits: QueueLimits) -> Committer {
        Committer {
            limits,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            limited: Amount::default(),
            reservations: Vec::new(),
            groups: VecDeque::new(),
            last_local: Lsn(0),
            spare: Vec::new(),
            freed: Amount::default(),
            undone: Vec::new(),
        }
    }

    /// Queues a hook whose request was fully received at `since_us`, so that earlier waits count
    /// against its deadline. `logged` is true if it was admitted to the intake log. Returns the
    /// item as an error if the queue is at its count or size limit.
    #[cfg(test)]
    pub(crate) fn offer(
        &mut self,
        item: Rc<dyn Item>,
        since_us: u64,
        logged: bool,
    ) -> Result<(), Rc<dyn Item>> {
        let bytes = item.record_bytes();
        self.offer_sized(item, bytes, since_us, logged)
    }

    /// Like [`Committer::offer`], for a caller that already has the item's [`Item::record_bytes`].
    fn offer_sized(
        &mut self,
        item: Rc<dyn Item>,
        bytes: usize,
        since_us: u64,
        logged: bool,
    ) -> Result<(), Rc<dyn Item>> {
        let mut limited = Amount::default();
        if !item.is_background() {
            limited = Amount::new(1, bytes as u64);
            let total = self.limited.plus(limited);
            if total.count > self.limits.records_max as u64
                || (total.bytes > self.limits.bytes_max as u64 && total.count > 1)
            {
                return Err(item);
            }
            self.limited = total;
        }
        self.waiting_bytes += bytes;
        self.waiting.push_back(Waiting {
            item,
            bytes,
            limited,
            since_us,
            logged,
            skips_publish: false,
            reservation: None,
        });
        Ok(())
    }

    /// Treats the publish of the hook that was just queued as failed, so that the hook is carried.
    fn skip_publish(&mut self) {
        if let Some(last) = self.waiting.back_mut() {
            assert!(
                last.logged,
                "a carried hook counts against the pending limits"
            );
            last.skips_publish = true;
        }
    }

    /// Lets the hook that was just queued keep `reservation` until the store counts the hook.
    fn attach(&mut self, reservation: Lease) {
        if let Some(last) = self.waiting.back_mut() {
            last.reservation = Some(reservation);
        }
    }

    /// The number of hooks that wait for a group.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The total size of the hooks that wait for a group.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// The number of submitted groups that still wait for a half.
    pub(crate) fn inflight(&self) -> usize {
        self.groups.len() - usize::from(self.building().is_some())
    }

    /// The size of the next group if it took as many queued hooks as the limits allow.
    pub(crate) fn next_group_bytes(&self, bytes_max: usize, records_max: usize) -> usize {
        let mut total = 0;
        for waiting in self.waiting.iter().take(records_max) {
            if total > 0 && total + waiting.bytes > bytes_max {
                break;
            }
            total += waiting.bytes;
        }
        total
    }

    /// Begins the next group. It takes hooks until it is [submitted](Committer::submitted) or
    /// [invalidated by a fence](Committer::overtaken).
    pub(crate) fn begin(&mut self, now_us: u64) {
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

    /// An upper bound on the encoded size of the next queued hook.
    pub(crate) fn next_bytes(&self) -> Option<usize> {
        self.waiting.front().map(|next| next.bytes)
    }

    /// Moves the next queued hook, if any, into the group that is being built. `encode` encodes it
    /// and returns its seq.
    ///
    /// # Panics
    /// If no group was [begun](Committer::begin).
    pub(crate) fn take(&mut self, encode: impl FnOnce(&dyn Item) -> Seq) {
        let Some(next) = self.waiting.pop_front() else {
            return;
        };
        self.waiting_bytes -= next.bytes;
        self.limited = self.limited.minus(next.limited);
        self.reservations.extend(next.reservation);
        let seq = encode(next.item.as_ref());
        let Some(group) = self.groups.back_mut().filter(|g| g.lsn == BUILDING) else {
            panic!("a hook is taken into a group that is being built");
        };
        assert!(group.last < seq, "seqs are increasing");
        let log = match next.logged {
            true if next.skips_publish => Half::Failed,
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

    /// The hook most recently added to the group that is being built.
    pub(crate) fn taken_last(&self) -> Option<&dyn Item> {
        self.building()?.entries.last()?.item.as_deref()
    }

    /// The hook with this seq in the group that is being built.
    fn taken_at(&self, seq: Seq) -> Option<&dyn Item> {
        let entries = &self.building()?.entries;
        let at = entries.binary_search_by_key(&seq, |entry| entry.seq).ok()?;
        entries[at].item.as_deref()
    }

    /// The first and the last seq of the group that is being built.
    pub(crate) fn taken_seqs(&self) -> Option<(Seq, Seq)> {
        let entries = &self.building()?.entries;
        Some((entries.first()?.seq, entries.last()?.seq))
    }

    /// The hooks of the group that is being built that have not been passed to the log yet, in
    /// order. Yields each seq and whether the hook needs publishing.
    pub(crate) fn unpublished(&self) -> impl Iterator<Item = (Seq, bool)> + '_ {
        let group = self.building();
        let entries = group.map_or(&[][..], |group| &group.entries[group.published..]);
        entries.iter().map(|e| (e.seq, e.log == Half::Open))
    }

    /// Records that all hooks of the group that is being built have been passed to the log. `floor` is the known
    /// end of the log at that time, so their records cannot lie below it.
    pub(crate) fn published(&mut self, floor: LogOffset, now_us: u64) {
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

    /// Records that the group that was being built has been submitted to the store as `lsn`.
    pub(crate) fn submitted(&mut self, lsn: Lsn) {
        let before = self.groups.iter().rev().nth(1);
        assert!(
            before.is_none_or(|g| g.lsn < lsn) && self.last_local < lsn,
            "groups start in LSN order"
        );
        if let Some(group) = self.groups.back_mut().filter(|g| g.lsn == BUILDING) {
            group.lsn = lsn;
        }
    }

    /// Abandons the group that was being built, because a fence invalidated it before submission.
    /// Hooks that were published are carried once their publish result is known. The others are
    /// rejected.
    pub(crate) fn overtaken(&mut self, carry: Carry<'_>) {
        let Some(at) = self.groups.len().checked_sub(1) else {
            return;
        };
        if self.groups[at].lsn != BUILDING {
            return;
        }
        // The group never got an LSN. It reuses that of the previous group, which may still be
        // open, so that `groups` stays sorted.
        let before = at.checked_sub(1).and_then(|at| self.groups.get(at));
        let lsn = before.map_or(self.last_local, |g| g.lsn);
        let group = &mut self.groups[at];
        (group.lsn, group.local) = (lsn, Half::Failed);
        for (index, entry) in group.entries.iter_mut().enumerate() {
            let is_issued = index < group.published && entry.log != Half::Absent;
            let is_issued = is_issued && !planted!(ForgetPublishedEarly);
            if is_issued {
                let joined = join(entry, Half::Failed, group.floor, &mut self.freed, carry);
                group.unsettled -= usize::from(joined.is_some());
            } else if let Some(item) = entry.item.take() {
                free(&mut self.freed, entry.log != Half::Absent, entry.bytes);
                item.settle(Seq(0), Verdict::StoreUnavailable, StoredState::Nothing);
                group.unsettled -= 1;
            }
        }
        self.remove_if_settled(at);
    }

    /// Acknowledges the group that is being built before it is written. This deliberate bug lets
    /// the drills prove that they detect a premature ack.
    #[cfg(feature = "mutations")]
    pub(crate) fn lie(&mut self) {
        let Some(group) = self.groups.back_mut().filter(|g| g.lsn == BUILDING) else {
            return;
        };
        for entry in &mut group.entries {
            if let Some(item) = entry.item.take() {
                item.settle(entry.seq, Verdict::Committed, StoredState::Complete);
                group.unsettled -= 1;
            }
        }
    }

    fn building(&self) -> Option<&Group> {
        self.groups.back().filter(|g| g.lsn == BUILDING)
    }

    /// Handles the store's outcome for group `lsn`. If the group is durable, calls `durable` for
    /// each of its seqs, which may then be delivered.
    pub(crate) fn local(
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
        // Take the first match, because an abandoned group shares the LSN of the group before it.
        let at = self.groups.partition_point(|g| g.lsn < lsn);
        let Some(group) = self.groups.get_mut(at).filter(|g| g.lsn == lsn) else {
            return;
        };
        assert_eq!(group.local, Half::Open, "a group settles once");
        group.local = match outcome {
            Outcome::Durable => Half::Done,
            Outcome::Fenced => Half::Failed,
        };
        if group.entries.len() > 1 {
            let items = group.entries.iter().filter_map(|e| e.item.as_deref());
            items.for_each(Item::prefetch);
        }
        for entry in &mut group.entries {
            if group.local == Half::Done {
                durable(entry.seq);
                if let Some(item) = &entry.item {
                    item.durable();
                }
            }
            if let Some(item) = join(entry, group.local, group.floor, &mut self.freed, carry) {
                group.unsettled -= 1;
                if entry.is_undone(group.local) {
                    self.undone.push(item);
                }
            }
        }
        self.remove_if_settled(at);
    }

    /// Tells rolled-back hooks that their rollback is durable, so that they free their claims. Call only while the
    /// store is not fenced, because a fence ends when the new segment's header is durable.
    pub(crate) fn cut(&mut self) {
        for item in self.undone.drain(..) {
            item.cut();
        }
    }

    /// Handles the publish result of one record. Returns `None` if no group waits for it, as with any result for a
    /// hook that is already carried. A confirmation that follows a failure still counts while the local half is
    /// open.
    pub(crate) fn log(
        &mut self,
        seq: Seq,
        outcome: LogOutcome,
        carry: Carry<'_>,
    ) -> Option<InFlight> {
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
        self.remove_if_settled(at);
        Some(in_flight)
    }

    /// The log lost records: discards the confirmations of hooks whose local half is still open.
    /// Those hooks will be carried and republished.
    pub(crate) fn log_went_back(&mut self) {
        for group in &mut self.groups {
            group.confirmed = 0;
            let open = group.entries.iter_mut().filter(|e| !e.is_settled());
            for entry in open.filter(|e| e.log == Half::Done) {
                entry.log = Half::Failed;
            }
        }
    }

    /// The bounds that the unsettled groups put on the watermark and the offset.
    pub(crate) fn open(&mut self) -> Open {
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
            // A group's floor is the known end of the log at its first publish. That end only rises unless the log
            // loses records, so the first floor is the lowest.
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

    /// The records and bytes that have stopped counting against the pending limits since the last
    /// call. Carried records still count, so they are not included.
    pub(crate) fn take_freed(&mut self) -> (u64, u64) {
        let freed = std::mem::take(&mut self.freed);
        (freed.count, freed.bytes)
    }

    /// Enforces request deadlines. Queued hooks that are late are rejected. Late hooks in a group
    /// get an error response, but their commit continues.
    pub(crate) fn expire(&mut self, now_us: u64) {
        let deadline_us = self.limits.deadline_us;
        let is_late = |since_us: u64| now_us.saturating_sub(since_us) >= deadline_us;
        // Scan the whole queue. It is not sorted by age, because a hook may first have waited for a
        // claim.
        if self.waiting.iter().any(|w| is_late(w.since_us)) {
            let (bytes, freed) = (&mut self.waiting_bytes, &mut self.freed);
            self.waiting.retain(|waiting| {
                let late = is_late(waiting.since_us);
                if late {
                    *bytes -= waiting.bytes;
                    self.limited = self.limited.minus(waiting.limited);
                    free(freed, waiting.logged, waiting.bytes);
                    waiting
                        .item
                        .settle(Seq(0), Verdict::Overload, StoredState::Nothing);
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

    fn keep_spare(&mut self, mut entries: Vec<Entry>) {
        entries.clear();
        if self.spare.len() < 4 {
            self.spare.push(entries);
        }
    }

    /// Rejects all queued hooks, for example because the store is fenced or closed. None of them
    /// was written or published.
    pub(crate) fn refuse_waiting(&mut self, verdict: Verdict) {
        self.waiting_bytes = 0;
        self.limited = Amount::default();
        for waiting in self.waiting.drain(..) {
            free(&mut self.freed, waiting.logged, waiting.bytes);
            waiting.item.settle(Seq(0), verdict, StoredState::Nothing);
        }
    }

    /// Removes a group once its local half has an outcome and all its records are settled. Groups
    /// leave out of order, so that one missing confirmation does not keep all later groups in
    /// memory.
    fn remove_if_settled(&mut self, at: usize) {
        let group = &self.groups[at];
        if group.local != Half::Open
            && group.unsettled == 0
            && let Some(done) = self.groups.remove(at)
        {
            self.keep_spare(done.entries);
        }
    }
}
