//! The commit task of a shard. It builds groups from the [`Committer`]'s queue, submits them to the
//! store and the intake log, and passes the results back.
//!
//! There is one task per shard, on the shard's core. Each poll of the task is one *turn*.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Disk, HookRoom, Host, Lsn, Record, Refusal, Seq, Store, TaskClass, mutations};

use super::build::{Build, Marks};
use super::deferred::Deferred;
use super::driver::{GroupLimits, Listener};
use super::internal::InternalGroups;
use super::log_half::LogHalf;
use super::spacing::Spacing;
use super::usage::Usage;
use super::{Carried, Committer, Verdict};
use crate::commit::group::log_half::name_sinks;
use crate::platform::runtime::next_tick;

/// Records that no request waits for, such as delivery results, get a group of their own after this
/// delay, or as soon as [`QUEUED_RECORDS`] of them are queued. For a [`Deferred`] record, it begins later.
const QUEUED_LINGER: Duration = Duration::from_millis(10);
const QUEUED_RECORDS: usize = 1024;

/// The maximum number of publish results handled before yielding. Each may require copying its
/// record.
const ANSWERS_MAX: usize = 256;

/// While the limit of groups in flight is reached, the next group is built ahead once this many
/// bytes are queued. In `dual` mode one hook is enough, so that it is published immediately.
const AHEAD_BYTES: usize = 16 << 10;

/// A group of at least this size must reach the kernel before the next one is built. The executor
/// submits I/O only when no task is running, so building another large group first would delay the
/// write by tens of microseconds or more.
const HAND_OVER_BYTES: usize = 64 << 10;

/// From this size on, a write takes long enough that it should overlap the previous sync on any disk.
const OVERLAP_BYTES: usize = 64 << 10;

/// While more requests are known to follow, a smaller group waits for them, up to this time.
const GATHER_HOOKS: usize = 96;
const GATHER_US_MAX: u64 = 5_000;

/// The interval between checks of request deadlines.
const SWEEP: Duration = Duration::from_millis(100);

/// Claims are renewed once per this many sweeps, which is six times within a fleet claim's
/// lifetime.
const SWEEPS_TO_RENEW: u32 = 50;

/// Warn after this many sweeps in which hooks wait for free space, then every [`SWEEPS_BETWEEN_WARNINGS`]
/// sweeps.
const SWEEPS_HELD: u32 = 50;
const SWEEPS_BETWEEN_WARNINGS: u32 = 600;

/// The result of an attempt to start a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Begun {
    Started,
    /// The store cannot take the group yet.
    NoRoom,
    /// There was nothing to write.
    Nothing,
}

/// What the commit task is doing. Groups in flight do not affect it.
#[derive(Default)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would be an allocation per group"
)]
pub(super) enum Phase<D: Disk> {
    /// A group can be begun.
    #[default]
    Ready,
    /// The queued hooks wait for a new slot.
    AwaitingSlot,
    /// A group of hooks is begun and not yet submitted.
    Building(Build<D>),
    /// A large group is on its way to the kernel. The future completes when it is there.
    HandingOver(LocalFuture<()>),
}

/// The state of the delay after which the store's queued records get a group of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Linger {
    Off,
    Running,
    Over,
}

/// The state shared by a shard's commit task and its handles.
pub(super) struct CommitTask<D: Disk> {
    pub(super) store: Store<D>,
    pub(super) host: Rc<dyn Host>,
    pub(super) committer: RefCell<Committer>,
    /// `None` if the shard does not share limits with others.
    pub(super) usage: RefCell<Option<Usage>>,
    pub(super) internal: RefCell<InternalGroups<D>>,
    pub(super) phase: RefCell<Phase<D>>,
    /// The size of the previous group of hooks, used as the size estimate for a group built ahead.
    pub(super) last_bytes: Cell<usize>,
    pub(super) group: GroupLimits,
    pub(super) log: Option<Rc<dyn LogHalf>>,
    pub(super) listener: Rc<dyn Listener>,
    pub(super) waker: RefCell<Option<Waker>>,
    pub(super) started: RefCell<VecDeque<(Lsn, u64)>>,
    pub(super) linger: Cell<Linger>,
    pub(super) deferred: Deferred,
    /// Only a group that is full or has [`OVERLAP_BYTES`] starts while another is in flight.
    pub(super) is_serial: Cell<bool>,
    pub(super) spacing: RefCell<Option<Spacing>>,
    /// No more hooks are admitted. This can be requested in any phase, like `marks_due`.
    pub(super) closing: Cell<bool>,
    /// Write the watermark and offset even if there is nothing else to write.
    pub(super) marks_due: Cell<bool>,
    /// Received requests wait for a later turn.
    pub(super) expects_more: Cell<bool>,
    /// Since when a small group has waited for them.
    pub(super) gathering_since_us: Cell<Option<u64>>,
}

pub(super) async fn run<D: Disk>(task: Rc<CommitTask<D>>) {
    poll_fn(|cx| task.poll(cx)).await
}

/// An upper bound on the encoded size of a watermark or offset record.
fn mark_bytes(mark: &Record) -> usize {
    match mark {
        Record::Watermark(mark) => 128 + 8 * mark.exceptions.len(),
        _ => 128,
    }
}

pub(super) async fn sweep<D: Disk>(task: Rc<CommitTask<D>>) {
    let (mut sweeps, mut held_for) = (0, 0);
    loop {
        next_tick(&*task.host, SWEEP).await;
        let now_us = task.host.mono_us();
        let mut committer = task.committer.borrow_mut();
        committer.expire(now_us);
        sweeps += 1;
        if sweeps >= SWEEPS_TO_RENEW {
            sweeps = 0;
            committer.renew();
        }
        if !task.store.is_fenced() {
            committer.cut();
        }
        drop(committer);
        task.return_capacity();
        let hooks = task.internal.borrow().hooks_bytes();
        let room = hooks.map(|bytes| task.store.room_for_hooks(bytes));
        held_for = match room {
            None | Some(HookRoom::Free) => 0,
            Some(HookRoom::Kept | HookRoom::None) => held_for + 1,
        };
        if hooks.is_some() {
            // No other event wakes the commit task when space becomes free.
            task.wake();
        }
        if held_for % SWEEPS_BETWEEN_WARNINGS == SWEEPS_HELD {
            tracing::warn!(
                shard = %task.store.shard(),
                "the store is full: hooks from the intake log wait until deliveries free space \
                 or you add some"
            );
        }
    }
}

impl<D: Disk> CommitTask<D> {
    pub(super) fn wake(&self) {
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    fn poll(self: &Rc<Self>, cx: &mut Context<'_>) -> Poll<()> {
        *self.waker.borrow_mut() = Some(cx.waker().clone());
        self.settle_local(cx);
        self.settle_log(cx);
        if self.store.is_fenced() {
            // Queued work has not been written or published, so it is safe to reject it now.
            let mut committer = self.committer.borrow_mut();
            committer.refuse_waiting(Verdict::StoreUnavailable);
            drop(committer);
            self.internal.borrow_mut().refuse_waiting();
        } else {
            self.committer.borrow_mut().cut();
        }
        let may_begin = self.continue_phase(cx);
        self.return_capacity();
        if !may_begin || self.is_gathering() {
            return Poll::Pending;
        }
        self.hold_hooks();
        let others = self.wants_group();
        let is_internal = self.internal.borrow().is_due(others);
        if is_internal || (others && !self.awaits_previous() && !self.is_too_early(cx)) {
            self.begin(is_internal, cx);
        } else if !others {
            self.linger();
        }
        Poll::Pending
    }

    /// Whether the next group waits for the result of the previous one, which wakes this task.
    fn awaits_previous(&self) -> bool {
        self.is_serial.get()
            && !self.started.borrow().is_empty()
            && self.committer.borrow().waiting_bytes() < OVERLAP_BYTES
            && self.committer.borrow().waiting() < self.group.records_max
            && self.store.queued() < QUEUED_RECORDS
    }

    fn is_too_early(&self, cx: &mut Context<'_>) -> bool {
        self.spacing.borrow_mut().as_mut().is_some_and(|spacing| {
            let committer = self.committer.borrow();
            // A full group must not wait, or the interval would limit the throughput.
            (1..GATHER_HOOKS.min(self.group.records_max)).contains(&committer.waiting())
                && committer.waiting_bytes() < self.group.bytes_max / 4
                && spacing.must_wait(&*self.host, cx)
        })
    }

    fn is_gathering(&self) -> bool {
        let is_small = self.expects_more.get()
            && (1..GATHER_HOOKS).contains(&self.committer.borrow().waiting());
        let now_us = is_small.then(|| self.host.mono_us());
        let since_us = now_us.map(|now_us| self.gathering_since_us.get().unwrap_or(now_us));
        self.gathering_since_us.set(since_us);
        now_us < since_us.map(|since_us| since_us + GATHER_US_MAX)
    }

    /// Does the work of the current phase. Returns true if a group can be begun in this turn.
    fn continue_phase(&self, cx: &mut Context<'_>) -> bool {
        let had_no_slot = match self.phase.take() {
            Phase::Building(build) => {
                self.continue_group(build, cx);
                return false;
            }
            Phase::HandingOver(mut submitted) => {
                if submitted.as_mut().poll(cx).is_pending() {
                    self.phase.replace(Phase::HandingOver(submitted));
                    return false;
                }
                false
            }
            Phase::AwaitingSlot => true,
            Phase::Ready => false,
        };
        let mut committer = self.committer.borrow_mut();
        let slot = match committer.waiting() {
            0 => Poll::Ready(true),
            _ => self.store.poll_slot(cx),
        };
        match slot {
            Poll::Pending => drop(self.phase.replace(Phase::AwaitingSlot)),
            // No slot could be made, and the rest of the segment is reserved for delivery outcomes.
            Poll::Ready(false) if had_no_slot => {
                committer.refuse_waiting(Verdict::StoreUnavailable)
            }
            Poll::Ready(_) => {}
        }
        slot.is_ready()
    }

    pub(super) fn is_building(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Building(_))
    }

    /// Records that a group took the store's queued records.
    fn end_linger(&self) {
        self.deferred.count.set(0);
        if self.linger.get() == Linger::Over {
            self.linger.set(Linger::Off);
        }
    }

    /// Defers internal groups with hooks if the store is full, or if pending delivery results need
    /// the remaining space. During shutdown they are rejected instead: their hooks remain in the
    /// intake log or wherever else they came from.
    fn hold_hooks(&self) {
        let mut internal = self.internal.borrow_mut();
        let Some(bytes) = internal.hooks_bytes() else {
            return;
        };
        let are_held = match self.store.room_for_hooks(bytes) {
            HookRoom::Free => false,
            HookRoom::Kept => self.store.queued() > 0 || self.listener.makes_room(),
            HookRoom::None => true,
        };
        internal.hold_hooks(are_held);
        if are_held && self.closing.get() {
            internal.refuse_hooks();
        }
    }

    fn settle_local(&self, cx: &mut Context<'_>) {
        while let Poll::Ready(settled) = self.store.poll_settled(cx) {
            mutations::point("commit.settled");
            let now_us = self.host.mono_us();
            let mut started = self.started.borrow_mut();
            while let Some((lsn, at_us)) = started.front().copied() {
                if lsn > settled.lsn {
                    break;
                }
                started.pop_front();
                if lsn == settled.lsn {
                    self.listener
                        .group_settled(settled.outcome, now_us.saturating_sub(at_us));
                }
            }
            drop(started);
            // Internal groups are reported to the committer too, which only checks their LSN order.
            let mut internal = self.internal.borrow_mut();
            internal.settled(settled.lsn, settled.outcome, &mut |seq| {
                self.listener.durable(seq)
            });
            drop(internal);
            self.committer.borrow_mut().local(
                settled.lsn,
                settled.outcome,
                &mut |seq| self.listener.accepted(seq),
                &mut |carried| self.carry(carried),
            );
            // A fence settles all groups in flight at once, and each carried hook is copied. Yield
            // between groups so that this does not stall the core.
            if self.host.must_yield() {
                cx.waker().wake_by_ref();
                return;
            }
        }
    }

    fn settle_log(&self, cx: &mut Context<'_>) {
        let Some(log) = &self.log else {
            return;
        };
        for _ in 0..ANSWERS_MAX {
            let Poll::Ready(answer) = log.poll_answer(cx) else {
                return;
            };
            let mut committer = self.committer.borrow_mut();
            let carry = &mut |carried: &Carried<'_>| self.carry(carried);
            let in_flight = committer.log(answer.seq, answer.outcome(), carry);
            drop(committer);
            log.answered(&answer, in_flight);
            if self.host.must_yield() {
                break;
            }
        }
        cx.waker().wake_by_ref();
    }

    fn carry(&self, carried: &Carried<'_>) {
        if let Some(log) = &self.log {
            log.carry(carried);
        }
    }

    /// Reports what this shard holds to the node's budgets.
    pub(super) fn update_usage(&self) {
        if let Some(usage) = self.usage.borrow_mut().as_mut() {
            usage.update(
                &mut self.committer.borrow_mut(),
                &mut self.store.state_mut(),
            );
        }
    }

    /// Returns freed capacity to the node's budgets, including that of the intake log.
    fn return_capacity(&self) {
        self.update_usage();
        if let Some(log) = &self.log {
            let (records, bytes) = self.committer.borrow_mut().take_freed();
            if records > 0 {
                log.free(records, bytes);
            }
        }
    }

    /// The watermark and offset records, where they have advanced. Neither covers the hooks of a
    /// group that is not submitted yet.
    fn marks(&self) -> [Option<Record>; 2] {
        let Some(log) = &self.log else {
            return [None, None];
        };
        let mut committer = self.committer.borrow_mut();
        let (open, taken) = (committer.open(), committer.taken_seqs());
        drop(committer);
        let next_seq = taken.map_or_else(|| self.store.next_seq(), |(first, _)| first);
        log.marks(&self.store.state(), open, next_seq)
    }

    pub(super) fn have_marks_moved(&self) -> bool {
        self.marks().iter().any(Option::is_some)
    }

    fn wants_group(&self) -> bool {
        if self.committer.borrow().waiting() > 0 || self.marks_due.get() {
            return true;
        }
        let queued = self.store.queued();
        queued >= QUEUED_RECORDS
            || (queued > 0 && (self.linger.get() == Linger::Over || self.closing.get()))
    }

    /// Starts the timer after which queued records get a group of their own.
    fn linger(self: &Rc<Self>) {
        if self.store.queued() <= self.deferred.count.get() || self.linger.get() != Linger::Off {
            return;
        }
        self.linger.set(Linger::Running);
        let task = Rc::clone(self);
        let sleep = self.host.sleep(QUEUED_LINGER);
        self.host.spawn(
            TaskClass::Commit,
            Box::pin(async move {
                sleep.await;
                task.linger.set(Linger::Over);
                task.wake();
            }),
        );
    }

    /// Begins the next group: an internal group if `is_internal`, otherwise a group of queued hooks.
    fn begin(&self, is_internal: bool, cx: &mut Context<'_>) {
        // Reset the requested size, because the group that last asked for space may be gone.
        let next = self.internal.borrow().next_bytes().filter(|_| is_internal);
        if next.is_some() || self.committer.borrow().waiting() == 0 {
            self.store.want(next.map_or(0, |(bytes, _)| bytes));
        }
        let is_ready = self.store.poll_ready(cx).is_ready();
        let begun = match (is_ready, is_internal) {
            (true, true) => self.start_internal(),
            (true, false) => self.begin_group(false),
            (false, true) => return,
            // If this fails, `poll_ready` above has registered a wakeup for when there is room.
            (false, false) if self.begin_group(true) == Begun::Started => Begun::Started,
            (false, false) => return,
        };
        match begun {
            Begun::Started if is_internal => cx.waker().wake_by_ref(),
            Begun::Started => {
                self.continue_phase(cx);
            }
            // The store has only now learned the required size. Poll again, or nothing would wake
            // this task when that much space is free.
            Begun::NoRoom if self.store.poll_ready(cx).is_ready() => cx.waker().wake_by_ref(),
            Begun::NoRoom => {}
            Begun::Nothing => {
                let mut internal = self.internal.borrow_mut();
                internal.queue_had_turn();
                if internal.is_due(false) {
                    // An internal group was waiting for its turn, and no other event would wake
                    // this task.
                    cx.waker().wake_by_ref();
                }
            }
        }
    }

    fn start_internal(&self) -> Begun {
        let Some((bytes, first)) = self.internal.borrow().next_bytes() else {
            return Begun::Nothing;
        };
        let Some(mut builder) = self.store.try_begin_with(bytes, first) else {
            if self.store.admit() == Err(Refusal::Closed) {
                self.internal.borrow_mut().refuse_waiting();
            }
            return Begun::NoRoom;
        };
        let Some(waiting) = self.internal.borrow_mut().take() else {
            return Begun::Nothing;
        };
        let ticket = waiting.encode(&mut builder);
        let (records, bytes) = (builder.records(), builder.bytes());
        if records == 0 {
            ticket.complete_empty();
            return Begun::Started;
        }
        self.end_linger();
        let now_us = self.host.mono_us();
        let lsn = self.store.submit(builder);
        self.internal.borrow_mut().started(lsn, ticket);
        self.started.borrow_mut().push_back((lsn, now_us));
        self.listener.group_started(records, bytes);
        Begun::Started
    }

    /// Begins a group of hooks. With `ahead`, it is built while the limit of groups in flight is
    /// reached.
    fn begin_group(&self, ahead: bool) -> Begun {
        // Never build ahead without a hook. An empty group reserves no space for one, and the next
        // hook to join it might not fit in the rest of its segment.
        let least = if self.log.is_some() { 1 } else { AHEAD_BYTES };
        if ahead && self.committer.borrow().waiting_bytes() < least {
            return Begun::NoRoom;
        }
        let moved = self.marks();
        let marks = Marks {
            records: moved.iter().flatten().count(),
            bytes: moved.iter().flatten().map(mark_bytes).sum(),
            is_due: self.marks_due.replace(false),
        };
        let mut committer = self.committer.borrow_mut();
        let is_alone = marks.is_due && committer.waiting() == 0 && self.store.queued() == 0;
        if is_alone && marks.records == 0 {
            return Begun::Nothing;
        }
        let bytes_max = self.group.bytes_max;
        let planned = committer.next_group_bytes(bytes_max, self.group.records_max);
        let first = committer.next_bytes().unwrap_or(0);
        let builder = if ahead {
            // Expect more hooks to arrive before the group can be submitted.
            let planned = planned.max(self.last_bytes.get().min(bytes_max));
            self.store.try_begin_ahead(planned, first)
        } else {
            self.store.try_begin_with(planned, first)
        };
        let Some(builder) = builder else {
            self.marks_due.set(marks.is_due);
            return Begun::NoRoom;
        };
        self.end_linger();
        let now_us = self.host.mono_us();
        if let Some(spacing) = self.spacing.borrow_mut().as_mut()
            && committer.waiting() > 0
        {
            spacing.group_begun(now_us);
        }
        committer.begin(now_us);
        self.phase
            .replace(Phase::Building(Build::new(builder, marks)));
        Begun::Started
    }

    /// Fills the group that is being built, and submits it once the store allows that.
    fn continue_group(&self, mut build: Build<D>, cx: &mut Context<'_>) {
        let may_go = self.store.poll_submit(&build.builder, cx);
        if may_go == Poll::Ready(false) {
            self.discard_group(build);
            cx.waker().wake_by_ref();
            return;
        }
        let is_filled = {
            let mut committer = self.committer.borrow_mut();
            let records_max = self.group.records_max;
            build.fill(&mut committer, &self.store, records_max, &*self.host)
        };
        if is_filled {
            self.mutate();
        }
        // Publish now, even if the local write has to wait for earlier groups.
        let is_filled = self.publish(&mut build) && is_filled;
        if is_filled && may_go.is_ready() {
            self.submit_group(build);
        } else {
            self.phase.replace(Phase::Building(build));
            if is_filled {
                // The task is woken when the store has room or more hooks are queued.
                return;
            }
        }
        // Yield after each group, or each step of a large one.
        cx.waker().wake_by_ref();
    }

    /// Discards a group that a fence invalidated before it was submitted. Its queued records return
    /// to the store's queue. Hooks that were already published are carried, and the others are
    /// rejected.
    fn discard_group(&self, build: Build<D>) {
        if build.marks.is_due {
            self.marks_due.set(true);
        }
        drop(build.builder);
        let mut committer = self.committer.borrow_mut();
        committer.overtaken(&mut |carried| self.carry(carried));
    }

    fn submit_group(&self, build: Build<D>) {
        let mut builder = build.builder;
        // IMPORTANT: compute the watermark and offset here, with no yield before the submit, and
        // exclude this group's hooks. The log may have lost confirmed records while the group was
        // being built.
        for mark in self.marks().into_iter().flatten() {
            if builder.fits(mark_bytes(&mark)) {
                builder.record(mark);
            }
        }
        let (records, bytes) = (builder.records(), builder.bytes());
        self.last_bytes.set(bytes);
        if bytes >= HAND_OVER_BYTES {
            // The executor fires timers when it submits I/O, so a zero sleep ends after the
            // submission.
            self.phase
                .replace(Phase::HandingOver(self.host.sleep(Duration::ZERO)));
        }
        let now_us = self.host.mono_us();
        mutations::point("commit.built");
        let lsn = self.store.submit(builder);
        mutations::point("commit.submitted");
        self.committer.borrow_mut().submitted(lsn);
        self.update_usage();
        self.started.borrow_mut().push_back((lsn, now_us));
        self.listener.group_started(records, bytes);
        self.internal.borrow_mut().queue_had_turn();
    }

    /// Publishes the hooks added to the group since the last call, with the same bytes as the local
    /// write. Returns false if the task must yield first.
    fn publish(&self, build: &mut Build<D>) -> bool {
        let Some(log) = &self.log else {
            return true;
        };
        let mut committer = self.committer.borrow_mut();
        let is_first_logged = committer.unpublished().next().is_some_and(|(_, is)| is);
        if is_first_logged && !build.copy_large(&*self.host) {
            return false;
        }
        let Some((hooks, new)) = build.take_new() else {
            return true;
        };
        let newest = committer.taken_seqs().map_or(Seq(0), |(_, last)| last);
        let incarnation = self.store.state().meta().incarnation_of(newest);
        let hooks = hooks.zip(committer.unpublished());
        let mut records = hooks
            .filter(|(_, (_, logged))| *logged)
            .map(|(hook, _)| hook);
        let now_us = self.host.mono_us();
        let sinks = |record: &ankusa_intake::Outgoing<'_>, out: &mut Vec<u8>| {
            if let Some(item) = committer.taken_at(Seq(record.seq)) {
                let state = self.store.state();
                item.draft(&mut |draft| name_sinks(&state, draft.extra.sinks.iter().copied(), out));
            }
        };
        let incarnation = incarnation.unwrap_or(0);
        let floor = log.publish_with_sinks(incarnation, new.most, new.copied, &mut records, &sinks);
        drop(records);
        committer.published(floor, now_us);
        true
    }

    #[cfg(feature = "mutations")]
    fn mutate(&self) {
        if mutations::is("ack_before_write") {
            self.committer.borrow_mut().lie();
        }
    }

    #[cfg(not(feature = "mutations"))]
    fn mutate(&self) {}
}
