//! Obeys the [`Committer`]: builds groups, hands them to the store (and the log), and passes on
//! what they settle as. One task per shard, on the shard's core; each poll of it is one turn.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Disk, HookRoom, Host, Lsn, Record, Refusal, Seq, Store, TaskClass, mutations};

use super::build::{Build, Marks};
use super::driver::{GroupLimits, Listener};
use super::log_half::LogHalf;
use super::own::OwnGroups;
use super::usage::Usage;
use super::{Carried, Committer, Verdict};

/// Records that no one waits for (delivery outcomes, marks) start a group of their own after
/// this, or when there are [`QUEUED_RECORDS`] of them.
const QUEUED_LINGER: Duration = Duration::from_millis(10);
const QUEUED_RECORDS: usize = 1024;

/// Answers of the log taken before others get the core: each may mean a copy of its record.
const ANSWERS_MAX: usize = 256;

/// With so many bytes waiting the next group begins while as many as may be are in flight. With a log
/// half it begins with the first hook, which is published at once.
const AHEAD_BYTES: usize = 16 << 10;

/// A group as large as this is with the kernel before the next one is built. Its write is handed
/// over once no task runs, and building as much again would put that off by tens of microseconds
/// and more.
const HAND_OVER_BYTES: usize = 64 << 10;

/// How often deadlines are looked at.
const SWEEP: Duration = Duration::from_millis(100);

/// Claims are renewed at every so many of those looks: six times before one of a fleet expires.
const SWEEPS_TO_RENEW: u32 = 50;

/// After so many looks at hooks that wait for room it is said, and then every so many.
const SWEEPS_HELD: u32 = 50;
const SWEEPS_TO_SAY: u32 = 600;

/// What became of an attempt to start a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Begun {
    Started,
    /// The store has no room for it yet.
    NoRoom,
    /// There was nothing to write.
    Nothing,
}

/// What the handles of one commit share.
pub(super) struct Inner<D: Disk> {
    pub(super) store: Store<D>,
    pub(super) host: Rc<dyn Host>,
    pub(super) committer: RefCell<Committer>,
    /// `None` if the shard does not share limits with others.
    pub(super) usage: RefCell<Option<Usage>>,
    pub(super) own: RefCell<OwnGroups<D>>,
    /// A group of hooks that is not submitted yet.
    pub(super) build: RefCell<Option<Build<D>>>,
    /// Bytes of the last group of hooks: what the next one is planned for when it begins early.
    pub(super) last_bytes: Cell<usize>,
    pub(super) group: GroupLimits,
    pub(super) log: Option<Rc<dyn LogHalf>>,
    pub(super) listener: Rc<dyn Listener>,
    pub(super) waker: RefCell<Option<Waker>>,
    pub(super) started: RefCell<VecDeque<(Lsn, u64)>>,
    pub(super) lingering: Cell<bool>,
    pub(super) linger_over: Cell<bool>,
    /// The queued hooks have been waiting for a new slot.
    pub(super) awaited_slot: Cell<bool>,
    pub(super) closing: Cell<bool>,
    /// The marks are to be written although nothing else is.
    pub(super) marks_due: Cell<bool>,
    /// Ends when the kernel has the large group that was submitted last.
    pub(super) hand_over: RefCell<Option<LocalFuture<()>>>,
}

pub(super) async fn run<D: Disk>(inner: Rc<Inner<D>>) {
    poll_fn(|cx| inner.poll(cx)).await
}

/// Upper bound of the bytes that a mark takes in a group.
fn mark_bytes(mark: &Record) -> usize {
    match mark {
        Record::Watermark(mark) => 128 + 8 * mark.exceptions.len(),
        _ => 128,
    }
}

pub(super) async fn sweep<D: Disk>(inner: Rc<Inner<D>>) {
    let (mut sweeps, mut held_for) = (0, 0);
    loop {
        inner.host.sleep(SWEEP).await;
        let now_us = inner.host.mono_us();
        let mut committer = inner.committer.borrow_mut();
        committer.expire(now_us);
        sweeps += 1;
        if sweeps >= SWEEPS_TO_RENEW {
            sweeps = 0;
            committer.renew();
        }
        if !inner.store.is_fenced() {
            committer.cut();
        }
        drop(committer);
        inner.give_back();
        let hooks = inner.own.borrow().hooks_bytes();
        let room = hooks.map(|bytes| inner.store.room_for_hooks(bytes));
        held_for = match room {
            None | Some(HookRoom::Free) => 0,
            Some(HookRoom::Kept | HookRoom::None) => held_for + 1,
        };
        if hooks.is_some() {
            // Nothing else tells that there is room again.
            inner.wake();
        }
        if held_for % SWEEPS_TO_SAY == SWEEPS_HELD {
            tracing::warn!(
                shard = %inner.store.shard(),
                "the store is full: hooks from the intake log wait until deliveries free space \
                 or you add some"
            );
        }
    }
}

impl<D: Disk> Inner<D> {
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
            // Nothing of what waits was issued: it is refused, not held back.
            let mut committer = self.committer.borrow_mut();
            committer.refuse_waiting(Verdict::StoreUnavailable);
            drop(committer);
            self.own.borrow_mut().refuse_waiting();
        } else {
            self.committer.borrow_mut().cut();
        }
        if self.is_handing_over(cx) {
            self.give_back();
            return Poll::Pending;
        }
        if self.build.borrow().is_some() {
            self.go_on(cx);
            self.give_back();
            return Poll::Pending;
        }
        let awaits_slot = self.awaits_slot(cx);
        self.give_back();
        if awaits_slot {
            return Poll::Pending;
        }
        self.hold_hooks();
        let others = self.wants_group();
        let is_own = self.own.borrow().is_due(others);
        if is_own || others {
            self.begin(is_own, cx);
        } else {
            self.linger();
        }
        Poll::Pending
    }

    /// Hooks of a caller's own wait while there is no room for them, or only what outcomes have, and some
    /// are to come. On the way down nobody waits for room: they are in the log, or wherever they came
    /// from.
    fn hold_hooks(&self) {
        let mut own = self.own.borrow_mut();
        let Some(bytes) = own.hooks_bytes() else {
            return;
        };
        let are_held = match self.store.room_for_hooks(bytes) {
            HookRoom::Free => false,
            HookRoom::Kept => self.store.queued() > 0 || self.listener.makes_room(),
            HookRoom::None => true,
        };
        own.hold_hooks(are_held);
        if are_held && self.closing.get() {
            own.refuse_hooks();
        }
    }

    /// Whether the queued hooks must wait for a new slot. If it cannot be made they are refused,
    /// because the rest of the segment is reserved for delivery outcomes.
    fn awaits_slot(&self, cx: &mut Context<'_>) -> bool {
        let mut committer = self.committer.borrow_mut();
        let slot = match committer.waiting() {
            0 => Poll::Ready(true),
            _ => self.store.poll_slot(cx),
        };
        if self.awaited_slot.replace(slot.is_pending()) && slot == Poll::Ready(false) {
            committer.refuse_waiting(Verdict::StoreUnavailable);
        }
        slot.is_pending()
    }

    fn is_handing_over(&self, cx: &mut Context<'_>) -> bool {
        let mut hand_over = self.hand_over.borrow_mut();
        if hand_over
            .as_mut()
            .is_some_and(|ended| ended.as_mut().poll(cx).is_pending())
        {
            return true;
        }
        *hand_over = None;
        false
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
            // A group of a caller's own is none of the committer's; it only keeps the order.
            let mut own = self.own.borrow_mut();
            own.settled(settled.lsn, settled.outcome, &mut |seq| {
                self.listener.durable(seq)
            });
            drop(own);
            self.committer.borrow_mut().local(
                settled.lsn,
                settled.outcome,
                &mut |seq| self.listener.durable(seq),
                &mut |carried| self.carry(carried),
            );
            // NOTE: all groups in flight settle at once at a fence, and each of their hooks is carried
            // with a copy of its bytes.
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
    fn give_back(&self) {
        self.update_usage();
        if let Some(log) = &self.log {
            let (records, bytes) = self.committer.borrow_mut().take_freed();
            if records > 0 {
                log.free(records, bytes);
            }
        }
    }

    /// The marks that moved. Nothing of them speaks of the hooks of a group that is not handed over
    /// yet.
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
        queued >= QUEUED_RECORDS || (queued > 0 && (self.linger_over.get() || self.closing.get()))
    }

    /// Arms the linger for records that no one waits for.
    fn linger(self: &Rc<Self>) {
        if self.store.queued() == 0 || self.lingering.replace(true) {
            return;
        }
        let inner = Rc::clone(self);
        let sleep = self.host.sleep(QUEUED_LINGER);
        self.host.spawn(
            TaskClass::Commit,
            Box::pin(async move {
                sleep.await;
                inner.lingering.set(false);
                inner.linger_over.set(true);
                inner.wake();
            }),
        );
    }

    /// Begins the next group, one of a caller's own or one of hooks.
    fn begin(&self, is_own: bool, cx: &mut Context<'_>) {
        // What wanted room last may have given up waiting for it.
        let next = self.own.borrow().next_bytes().filter(|_| is_own);
        if next.is_some() || self.committer.borrow().waiting() == 0 {
            self.store.want(next.map_or(0, |(bytes, _)| bytes));
        }
        let is_ready = self.store.poll_ready(cx).is_ready();
        let begun = match (is_ready, is_own) {
            (true, true) => self.start_own(),
            (true, false) => self.begin_group(false),
            (false, true) => return,
            // NOTE: whatever comes of it, this task is woken when there is room.
            (false, false) if self.begin_group(true) == Begun::Started => Begun::Started,
            (false, false) => return,
        };
        match begun {
            Begun::Started if is_own => cx.waker().wake_by_ref(),
            Begun::Started => self.go_on(cx),
            // NOTE: the store knows only now how much room was wanted: ask again, or nobody would
            // wake this task when there is as much.
            Begun::NoRoom if self.store.poll_ready(cx).is_ready() => cx.waker().wake_by_ref(),
            Begun::NoRoom => {}
            Begun::Nothing => {
                let mut own = self.own.borrow_mut();
                own.others_went();
                if own.is_due(false) {
                    // It was not its turn, and nothing else would wake this task for it.
                    cx.waker().wake_by_ref();
                }
            }
        }
    }

    fn start_own(&self) -> Begun {
        let Some((bytes, first)) = self.own.borrow().next_bytes() else {
            return Begun::Nothing;
        };
        let Some(mut builder) = self.store.try_begin_with(bytes, first) else {
            if self.store.admit() == Err(Refusal::Closed) {
                self.own.borrow_mut().refuse_waiting();
            }
            return Begun::NoRoom;
        };
        let Some(waiting) = self.own.borrow_mut().take() else {
            return Begun::Nothing;
        };
        let ticket = waiting.encode(&mut builder);
        let (records, bytes) = (builder.records(), builder.bytes());
        if records == 0 {
            ticket.nothing();
            return Begun::Started;
        }
        self.linger_over.set(false);
        let now_us = self.host.mono_us();
        let lsn = self.store.submit(builder);
        self.own.borrow_mut().started(lsn, ticket);
        self.started.borrow_mut().push_back((lsn, now_us));
        self.listener.group_started(records, bytes);
        Begun::Started
    }

    /// Begins a group of hooks; `ahead`: before there is room for it in flight.
    fn begin_group(&self, ahead: bool) -> Begun {
        // NOTE: never without a hook. An empty group that stays open was planned for none, and the next
        // hook may be larger than what its segment has left.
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
            // More will come before its turn.
            let planned = planned.max(self.last_bytes.get().min(bytes_max));
            self.store.try_begin_ahead(planned, first)
        } else {
            self.store.try_begin_with(planned, first)
        };
        let Some(builder) = builder else {
            self.marks_due.set(marks.is_due);
            return Begun::NoRoom;
        };
        self.linger_over.set(false);
        committer.begin(self.host.mono_us());
        *self.build.borrow_mut() = Some(Build::new(builder, marks));
        Begun::Started
    }

    /// Fills the group that is being built and submits it once it may go.
    fn go_on(&self, cx: &mut Context<'_>) {
        let Some(mut build) = self.build.take() else {
            return;
        };
        let may_go = self.store.poll_submit(&build.builder, cx);
        if may_go == Poll::Ready(false) {
            self.give_up(build);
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
        // The log half need not wait for the turn of the group at the disk.
        let is_filled = self.publish(&mut build) && is_filled;
        if is_filled && may_go.is_ready() {
            self.submit_group(build);
        } else {
            *self.build.borrow_mut() = Some(build);
            if is_filled {
                // Woken when there is room, and when more hooks wait.
                return;
            }
        }
        // One group, or one slice of it, then let others run.
        cx.waker().wake_by_ref();
    }

    /// A fence overtook the group: its own records go back into the store's queue. Of its hooks those
    /// that were published are carried, the others were never issued.
    fn give_up(&self, build: Build<D>) {
        if build.marks.is_due {
            self.marks_due.set(true);
        }
        drop(build.builder);
        let mut committer = self.committer.borrow_mut();
        committer.overtaken(&mut |carried| self.carry(carried));
    }

    fn submit_group(&self, build: Build<D>) {
        let mut builder = build.builder;
        // IMPORTANT: as they are in this slice, and before its own hooks: until now the log may
        // have been lost, and what it had confirmed with it.
        for mark in self.marks().into_iter().flatten() {
            if builder.fits(mark_bytes(&mark)) {
                builder.record(mark);
            }
        }
        let (records, bytes) = (builder.records(), builder.bytes());
        self.last_bytes.set(bytes);
        if bytes >= HAND_OVER_BYTES {
            // Timers are looked at where I/O is handed over.
            *self.hand_over.borrow_mut() = Some(self.host.sleep(Duration::ZERO));
        }
        let now_us = self.host.mono_us();
        mutations::point("commit.built");
        let lsn = self.store.submit(builder);
        mutations::point("commit.submitted");
        self.committer.borrow_mut().submitted(lsn);
        self.update_usage();
        self.started.borrow_mut().push_back((lsn, now_us));
        self.listener.group_started(records, bytes);
        self.own.borrow_mut().others_went();
    }

    /// Hands what is new in the group to the log, from the same bytes as go to the disk. False when
    /// others are to have the core before it does.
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
        let floor = log.publish(incarnation.unwrap_or(0), new.most, new.copied, &mut records);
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
