//! The commit task of a shard. It builds groups from the [`Committer`]'s queue, submits them to the store and the
//! intake log, and passes the results back. It also writes the *internal groups*, whose records a caller encodes
//! itself, for example during recovery. Records that no request waits for, such as the results of deliveries, wait
//! in the *store's queue*, and the next group takes them first.
//!
//! There is one task per shard, on the shard's core, so one group is built at a time. Each poll is one *turn*:
//!
//! 1. Report the results that the store and the intake log have for earlier groups.
//! 2. Continue the current [`Phase`], for example by adding hooks to the group that is being built.
//! 3. If no group is being built, ask [`super::timing`] whether one begins.
//!
//! The watermark and the offset are computed in the same step that submits their group, with no yield in between.
//! Suppose that they were computed earlier:
//!
//! 1. A group is begun, and its watermark says that the log has all hooks up to seq 900.
//! 2. The task yields, and the node learns that the log has lost its records.
//! 3. The group is written. A restart would now trust the watermark, and not publish those hooks again.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ankusa_wal::host::LocalFuture;
use ankusa_wal::host::next_tick;
use ankusa_wal::{Disk, HookRoom, Host, Record, Refusal, Seq, Store, TaskClass, mutations};

use super::build::{Build, Marks};
use super::driver::{GroupLimits, Listener};
use super::in_flight::InFlightGroups;
use super::internal::InternalGroups;
use super::log_half::LogHalf;
use super::timing::{self, Deferral, GroupAction, GroupTiming, Internal, QueuedWork};
use super::usage::Usage;
use super::{Carried, Committer, Verdict};
use crate::group::log_half::name_sinks;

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

/// The interval between checks of request deadlines.
const SWEEP: Duration = Duration::from_millis(100);

/// If an internal group with hooks waits for space in the WAL, the task warns after this many checks of the
/// deadlines, and then every [`SWEEPS_BETWEEN_WARNINGS`] checks.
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
enum Phase<D: Disk> {
    /// A group can be begun.
    #[default]
    Ready,
    /// The queued hooks wait until a slot is prepared for the next segment.
    AwaitingSlot,
    /// A group of hooks is begun and not yet submitted.
    Building(Build<D>),
    /// A large group is on its way to the kernel. The future completes when it is there.
    HandingOver(LocalFuture<()>),
}

/// The state that a shard's commit task shares with its handles.
pub(super) struct CommitTask<D: Disk> {
    pub(super) store: Store<D>,
    pub(super) host: Rc<dyn Host>,
    pub(super) log: Option<Rc<dyn LogHalf>>,
    pub(super) committer: RefCell<Committer>,
    /// `None` if the shard does not share limits with others.
    pub(super) usage: RefCell<Option<Usage>>,
    pub(super) internal: RefCell<InternalGroups<D>>,
    pub(super) timing: RefCell<GroupTiming>,
    in_flight: RefCell<InFlightGroups>,
    phase: RefCell<Phase<D>>,
    /// The size of the previous group of hooks, used as the size estimate for a group built ahead.
    last_bytes: Cell<usize>,
    group: GroupLimits,
    listener: Rc<dyn Listener>,
    waker: RefCell<Option<Waker>>,
    /// No more hooks are admitted. This is final.
    closing: Cell<bool>,
    /// Write the watermark and offset even if there is nothing else to write.
    marks_due: Cell<bool>,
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

/// Periodically enforces the deadlines of requests, so that no request needs a timer of its own.
pub(super) async fn sweep<D: Disk>(task: Rc<CommitTask<D>>) {
    let mut held_for = 0;
    loop {
        next_tick(&*task.host, SWEEP).await;
        let now_us = task.host.mono_us();
        let mut committer = task.committer.borrow_mut();
        committer.expire(now_us);
        if !task.store.is_fenced() {
            // The rollback of any fence is durable now, so its hooks free their claims.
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
    pub(super) fn new(
        store: Store<D>,
        host: Rc<dyn Host>,
        committer: Committer,
        group: GroupLimits,
        log: Option<Rc<dyn LogHalf>>,
        listener: Rc<dyn Listener>,
    ) -> CommitTask<D> {
        CommitTask {
            store,
            host,
            log,
            committer: RefCell::new(committer),
            usage: RefCell::new(None),
            internal: RefCell::default(),
            timing: RefCell::default(),
            in_flight: RefCell::default(),
            phase: RefCell::default(),
            last_bytes: Cell::new(0),
            group,
            listener,
            waker: RefCell::new(None),
            closing: Cell::new(false),
            marks_due: Cell::new(false),
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.get()
    }

    pub(super) fn close(&self) {
        self.closing.set(true);
        self.wake();
    }

    pub(super) fn request_marks(&self) {
        self.marks_due.set(true);
        self.wake();
    }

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
        if !may_begin {
            return Poll::Pending;
        }
        self.hold_hooks();
        let work = self.queued_work();
        let action = (self.timing.borrow_mut()).decide(work, self.group, || self.host.mono_us());
        match action {
            GroupAction::BeginInternal => self.begin(true, cx),
            GroupAction::BeginAfterInterval if self.is_within_interval(cx) => {}
            GroupAction::Begin | GroupAction::BeginAfterInterval => self.begin(false, cx),
            GroupAction::Gather | GroupAction::AwaitPrevious => {}
            GroupAction::Linger => self.linger(),
        }
        Poll::Pending
    }

    fn queued_work(&self) -> QueuedWork {
        let committer = self.committer.borrow();
        QueuedWork {
            hooks: committer.waiting(),
            hook_bytes: committer.waiting_bytes(),
            records: self.store.queued(),
            internal: self.internal.borrow().turn(),
            groups_in_flight: self.in_flight.borrow().len(),
            are_marks_due: self.marks_due.get(),
            is_closing: self.closing.get(),
        }
    }

    /// Whether a small group must wait for the minimum interval after the previous one. That interval applies with
    /// an intake log in a bucket.
    fn is_within_interval(&self, cx: &mut Context<'_>) -> bool {
        self.timing.borrow_mut().is_within_interval(&*self.host, cx)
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
            // No slot could be made, and the rest of the segment is reserved for delivery results.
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

    /// Holds back the internal groups that have hooks, if the store is full or the results of deliveries need the
    /// remaining space. Only those results can free space. During a shutdown the groups fail instead. That loses
    /// nothing, because their hooks are copies, for example of records in the intake log.
    fn hold_hooks(&self) {
        let mut internal = self.internal.borrow_mut();
        let Some(bytes) = internal.hooks_bytes() else {
            return;
        };
        // `Kept` means that the group would use a part of the space that is reserved for delivery results. It may
        // do that only if no such result is queued or still to come.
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
            let submitted_us = self.in_flight.borrow_mut().settled(settled.lsn);
            if let Some(at_us) = submitted_us {
                let took_us = now_us.saturating_sub(at_us);
                self.listener.group_settled(settled.outcome, took_us);
            }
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
            // A fence fails all groups in flight at once, and each carried hook is copied. Yield between groups so
            // that this does not stall the core.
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
        let open = committer.open();
        let taken = committer.taken_seqs();
        drop(committer);
        let next_seq = taken.map_or_else(|| self.store.next_seq(), |(first, _)| first);
        log.marks(&self.store.state(), open, next_seq)
    }

    pub(super) fn have_marks_moved(&self) -> bool {
        self.marks().iter().any(Option::is_some)
    }

    /// Starts the timer after which the records in the store's queue, such as delivery results, are written even if
    /// no hook has arrived.
    fn linger(self: &Rc<Self>) {
        if !self
            .timing
            .borrow_mut()
            .start_lingering(self.store.queued())
        {
            return;
        }
        let task = Rc::clone(self);
        let sleep = self.host.sleep(timing::LINGER);
        let timer = async move {
            sleep.await;
            task.stop_lingering();
        };
        self.host.spawn(TaskClass::Commit, Box::pin(timer));
    }

    /// Ends that wait, so that the queued records are written with the next possible group.
    pub(super) fn stop_lingering(&self) {
        self.timing.borrow_mut().end_lingering();
        self.wake();
    }

    /// Lets the record that was just queued wait for the next hook. Returns false if it must not wait.
    pub(super) fn defer(self: &Rc<Self>, shards: u32) -> bool {
        if self.closing.get() {
            return false;
        }
        let now_us = || self.host.mono_us();
        let deferral = self.timing.borrow_mut().defer(shards, now_us);
        if deferral == Deferral::NeedsTimer {
            let timer = Rc::clone(self).expire_deferred();
            self.host.spawn(TaskClass::Commit, Box::pin(timer));
        }
        deferral != Deferral::Refused
    }

    async fn expire_deferred(self: Rc<Self>) {
        let until_us = || self.timing.borrow().deferred_until_us();
        while let left_us @ 1.. = until_us().saturating_sub(self.host.mono_us()) {
            self.host.sleep(Duration::from_micros(left_us)).await;
        }
        if self.timing.borrow_mut().end_deferring() {
            self.wake();
        }
    }

    /// Begins the next group: an internal group if `is_internal`, otherwise a group of queued hooks.
    fn begin(&self, is_internal: bool, cx: &mut Context<'_>) {
        // The store wakes this task when it has room for the size that was last requested. The group that requested
        // it may be gone, so the size is set again.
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
                if internal.turn() != Internal::None {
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
        let queued = self.store.queued();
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
        let records = builder.records();
        let bytes = builder.bytes();
        if records == 0 {
            ticket.complete_empty();
            return Begun::Started;
        }
        (self.timing.borrow_mut()).records_taken(queued, self.store.queued());
        let now_us = self.host.mono_us();
        let lsn = self.store.submit(builder);
        self.internal.borrow_mut().started(lsn, ticket);
        self.in_flight.borrow_mut().submitted(lsn, now_us);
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
        let queued = self.store.queued();
        let is_alone = marks.is_due && committer.waiting() == 0 && queued == 0;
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
        (self.timing.borrow_mut()).records_taken(queued, self.store.queued());
        let now_us = self.host.mono_us();
        if committer.waiting() > 0 {
            self.timing.borrow_mut().hooks_begun(now_us);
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
        // IMPORTANT: no yield between this and the submit. The module's header shows why.
        for mark in self.marks().into_iter().flatten() {
            if builder.fits(mark_bytes(&mark)) {
                builder.record(mark);
            }
        }
        let records = builder.records();
        let bytes = builder.bytes();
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
        self.in_flight.borrow_mut().submitted(lsn, now_us);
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
        // Each restore of the store increases the *incarnation*, which goes into every published record.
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
        let floor = log.publish(incarnation, new.most, new.copied, &mut records, &sinks);
        drop(records);
        committer.published(floor, now_us);
        true
    }

    #[cfg(feature = "mutations")]
    fn mutate(&self) {
        if ankusa_wal::planted!(AckBeforeWrite) {
            self.committer.borrow_mut().lie();
        }
    }

    #[cfg(not(feature = "mutations"))]
    fn mutate(&self) {}
}
