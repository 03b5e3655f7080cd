//! Executes the decisions of a [`Sequence`], with one task per sink that has `debounce` or `ordered`.
//!
//! The task reads each hook once to find its group. Runs on the shard's core.

use ankusa_wal::hook::Verification;
use ankusa_wal::state::{RowState, State};
use ankusa_wal::{Envelope, HookId, SinkName};
use futures_lite::FutureExt;

use super::plan::Grouping;
use super::*;
use crate::delivery::dispatch::queue::sequence::{Sequence, Step};
use crate::delivery::dispatch::queue::shared_order::SharedOrder;
use crate::delivery::dispatch::retry::dead_code::CANCELLED;
use crate::ingest::reply::deciding_sink;
use crate::routing::order::stamp_of;
use crate::routing::{self, GroupKey};

/// The chains that are checked in one sweep.
const CHECKED_HEADS: usize = 1024;
/// A hook that cannot be read for this long loses its place in the order.
const UNREADABLE_MS_MAX: u64 = 30_000;

/// The sequence of one sink.
pub(super) struct Sequenced {
    pub(super) sink: SinkNo,
    grouping: Grouping,
    pub(super) sequence: RefCell<Sequence>,
    /// Set if the sink is ordered and the node has other shards.
    pub(super) shared: Option<RefCell<SharedOrder>>,
    waker: Cell<Option<Waker>>,
    is_replaced: Cell<bool>,
    /// The scheduler may still have rows from before the sink became ordered.
    is_adopting: Cell<bool>,
    /// Its task has found the stored rows that nothing reports.
    pub(super) has_adopted: Cell<bool>,
}

/// What the order needs of a stored hook.
struct Placement {
    id: HookId,
    key: GroupKey,
    is_resent: bool,
}

/// The rows of a replaced sequence that have not been scheduled again.
pub(super) type Ungrouped = (SinkNo, Box<dyn Iterator<Item = Option<Seq>>>);

/// The groups of one sink on one shard, for `status`.
pub(crate) struct GroupStatus {
    pub(crate) sink: SinkName,
    /// The number of blocked groups, and the oldest dead letter that blocks one.
    pub(crate) blocked: Option<(usize, HookId)>,
    pub(crate) is_full: bool,
}

impl Sequenced {
    pub(super) fn change(&self, change: impl FnOnce(&mut Sequence)) {
        change(&mut self.sequence.borrow_mut());
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn waiting(&self) -> u32 {
        let offered = self
            .shared
            .as_ref()
            .map_or(0, |shared| shared.borrow().waiting());
        (self.sequence.borrow().waiting() + offered) as u32
    }

    pub(super) fn followers(&self) -> u64 {
        self.sequence.borrow().followers() as u64
    }

    pub(super) fn blocked(&self) -> u64 {
        self.sequence.borrow().blocked().len() as u64
    }
}

impl<B: Backlog + 'static> Dispatch<B> {
    pub(crate) fn is_ordered(&self, sink: SinkNo) -> bool {
        self.sink_state(sink) != LaneState::Gone
            && self
                .inner
                .sequence(sink)
                .is_some_and(|sequenced| sequenced.grouping.rules.is_ordered)
    }

    /// The sinks with `debounce`, each with the longest time of a burst.
    pub(crate) fn debouncing_sinks(&self) -> BTreeMap<SinkNo, u64> {
        let max_ms = |sequenced: &Rc<Sequenced>| {
            Some((sequenced.sink, sequenced.grouping.rules.debounce?.max_ms))
        };
        self.inner
            .sequences
            .borrow()
            .values()
            .filter_map(max_ms)
            .collect()
    }

    /// Whether any of the selected sinks is `ordered`.
    pub(crate) async fn has_ordered(&self, is_selected: impl Fn(&SinkName) -> bool) -> bool {
        let inner = &self.inner;
        for sink in inner.backlog.sinks() {
            let name = inner.backlog.sink_name(sink).filter(&is_selected);
            let grouping = name.and_then(|name| inner.table.borrow().grouping(&name));
            if grouping.is_some_and(|grouping| grouping.rules.is_ordered) {
                return true;
            }
            routing::yield_if_due(&*inner.host).await;
        }
        false
    }

    /// What a row waits for in its group, as a code of the admin API.
    pub(crate) fn group_wait(&self, seq: Seq, sink: SinkNo) -> Option<&'static str> {
        self.inner.group_wait(seq, sink)
    }

    pub(crate) fn group_status(&self) -> Vec<GroupStatus> {
        let backlog = &self.inner.backlog;
        let status = |sequenced: &Rc<Sequenced>| {
            let sequence = sequenced.sequence.borrow();
            let id = |seq: &Seq| {
                backlog.with_state(|state| Some(state.hook(state.slot_of_seq(*seq)?)?.id))
            };
            (sequence.has_chains() || sequence.is_full()).then_some(())?;
            Some(GroupStatus {
                sink: backlog.sink_name(sequenced.sink)?,
                blocked: sequence
                    .blocked()
                    .first()
                    .and_then(id)
                    .map(|id| (sequence.blocked().len(), id)),
                is_full: sequence.is_full(),
            })
        };
        self.inner
            .sequences
            .borrow()
            .values()
            .filter_map(status)
            .collect()
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    pub(super) fn sequence(&self, sink: SinkNo) -> Option<Rc<Sequenced>> {
        self.sequences.borrow().get(&sink).cloned()
    }

    /// The rows of all sinks that wait outside the scheduler.
    pub(super) fn sequenced_rows(&self) -> u32 {
        self.sequences
            .borrow()
            .values()
            .map(|sequenced| sequenced.waiting())
            .sum()
    }

    /// Applies a sink's settings. Call it before the lane gets its new state.
    pub(super) fn set_grouping(&self, sink: SinkNo, grouping: Option<Grouping>) {
        let is_fair = grouping
            .as_ref()
            .is_some_and(|grouping| grouping.routing.group_by.is_some());
        let is_ordered = grouping
            .as_ref()
            .is_some_and(|grouping| grouping.rules.is_ordered);
        self.scheduler
            .borrow_mut()
            .set_grouped(sink, is_fair, is_ordered);
        let grouping = grouping.filter(|grouping| grouping.rules != Default::default());
        let old = self.sequence(sink);
        if old.as_ref().map(|old| &old.grouping) == grouping.as_ref() {
            return;
        }
        if let Some(old) = old {
            self.sequences.borrow_mut().remove(&sink);
            old.is_replaced.set(true);
            old.change(|sequence| {
                let rows = std::mem::take(sequence).into_rows();
                self.ungrouped
                    .borrow_mut()
                    .push_back((sink, Box::new(rows)));
            });
            self.wake();
        }
        let (Some(grouping), Some(inner)) = (grouping, self.this.upgrade()) else {
            return;
        };
        let was_in_use = self.scheduler.borrow().sink(sink) != LaneState::Unknown;
        let mut sequence = Sequence::new(grouping.rules);
        let shared = is_ordered
            .then(|| self.join_order(sink, &grouping, &mut sequence))
            .flatten();
        let sequenced = Rc::new(Sequenced {
            sink,
            sequence: RefCell::new(sequence),
            shared: shared.map(RefCell::new),
            grouping,
            waker: Cell::new(None),
            is_replaced: Cell::new(false),
            is_adopting: Cell::new(is_ordered && was_in_use),
            has_adopted: Cell::new(false),
        });
        self.sequences
            .borrow_mut()
            .insert(sink, Rc::clone(&sequenced));
        let task = async move {
            // The caller has not finished with the sink.
            inner.host.yield_now().await;
            inner.adopt(&sequenced).await;
            inner.run_sequence(&sequenced).await;
            if sequenced.is_replaced.get() {
                inner.leave_order(&sequenced).await;
            }
        };
        self.host.spawn(TaskClass::Dispatch, Box::pin(task));
    }

    /// Lets the dead letters of a hook that was stored with them, as by a rescue, block their groups.
    pub(super) fn add_dead_letters(&self, seq: Seq) {
        if ankusa_wal::mutations::is("copied_dead_letter_does_not_block") {
            return;
        }
        self.backlog.with_state(|state| {
            for row in state
                .rows(state.slot_of_seq(seq)?)
                .map(|row| state.row(row))
            {
                if let (RowState::Dead { .. }, Some(sequenced)) =
                    (row.state, self.sequence(row.sink))
                    && sequenced.grouping.rules.blocks
                {
                    sequenced.change(|sequence| sequence.add(seq, false));
                }
            }
            Some(())
        });
    }

    /// Returns the delivery, unless an earlier row of its group must go first.
    pub(super) fn keep_order(&self, start: Start) -> Option<Start> {
        let mut gives_way = false;
        if let Some(sequenced) = self.sequence(start.sink)
            && let Some(seq) = self.backlog.seq_of(start.row)
        {
            gives_way = sequenced.is_adopting.get();
            sequenced.change(|sequence| match gives_way {
                true => sequence.add(seq, false),
                false => gives_way = sequence.gives_way(seq),
            });
            gives_way = gives_way
                || self.with_shared(&sequenced, |shared, local| shared.gives_way(seq, local))
                    == Some(true);
        }
        if !gives_way {
            return Some(start);
        }
        self.withdraw_start(start);
        None
    }

    /// Takes a row out of the scheduler instead of making its attempt.
    pub(super) fn withdraw_start(&self, start: Start) {
        self.scheduler
            .borrow_mut()
            .end_attempt(start, ForSink::NOTHING, self.now_ms());
    }

    /// Queues a batch of the rows of replaced sequences for scheduling. Returns true if more may remain.
    pub(super) fn requeue_ungrouped(&self) -> bool {
        let mut ungrouped = self.ungrouped.borrow_mut();
        for _ in 0..SLICE_ROWS {
            let Some((sink, rows)) = ungrouped.front_mut() else {
                return false;
            };
            match rows.next() {
                Some(seq) => self
                    .requeued
                    .borrow_mut()
                    .extend(seq.map(|seq| (seq, *sink))),
                None => drop(ungrouped.pop_front()),
            }
        }
        true
    }

    fn group_wait(&self, seq: Seq, sink: SinkNo) -> Option<&'static str> {
        let sequenced = self.sequence(sink)?;
        let elsewhere = self.with_shared(&sequenced, |shared, local| shared.waits_for(seq, local));
        elsewhere
            .flatten()
            .or_else(|| sequenced.sequence.borrow().waits_for(seq))
    }

    pub(super) fn waits_in_group(&self, seq: Seq, sink: SinkNo) -> bool {
        self.group_wait(seq, sink).is_some()
    }

    pub(super) fn has_followers(&self, seq: Seq, sink: SinkNo) -> bool {
        self.sequence(sink).is_some_and(|sequenced| {
            sequenced.sequence.borrow().has_followers(seq)
                || self.with_shared(&sequenced, |shared, local| shared.has_followers(seq, local))
                    == Some(true)
        })
    }

    /// Ends all bursts at a shutdown, so that the next start delivers only their newest hooks.
    pub(super) fn end_bursts(&self) {
        for sequenced in self.sequences.borrow().clone().into_values() {
            while self.take_step(&sequenced, u64::MAX) {}
            sequenced.change(|_| {});
        }
    }

    /// A cancelled row is dead even before the store has applied that.
    pub(super) fn row_state(&self, seq: Seq, sink: SinkNo) -> Option<(RowId, RowState)> {
        let is_cancelled = self.cancellations.borrow().unapplied.contains(&(seq, sink));
        self.backlog.with_state(|state| {
            let row = state.row_of(seq, sink)?;
            Some(match state.row(row).state {
                RowState::Due { .. } if is_cancelled => (
                    row,
                    RowState::Dead {
                        at_s: 0,
                        reason: CANCELLED,
                    },
                ),
                stored => (row, stored),
            })
        })
    }

    /// Takes the stored rows that nothing else reports: dead letters that block, and the backlog of a sink that
    /// a reload has made ordered.
    async fn adopt(&self, sequenced: &Sequenced) {
        let (rules, sink) = (sequenced.grouping.rules, sequenced.sink);
        let counts = self
            .backlog
            .with_state(|state| Some(state.sink_counts(sink)));
        let (waiting, dead) = counts.map_or((0, 0), |counts| (counts.waiting, counts.dead));
        let (wants_due, wants_dead) = (
            sequenced.is_adopting.get() && waiting > 0,
            rules.blocks && dead > 0,
        );
        let scan = |state: &State, mut at| {
            for _ in 0..SLICE_ROWS {
                let slot = match state.next_hook(at) {
                    Ok(slot) => slot?,
                    Err(next) => return Some(next),
                };
                at = slot.0 + 1;
                let mut rows = state.rows(slot).map(|row| state.row(row));
                let is_wanted = match rows.find(|row| row.sink == sink).map(|row| row.state) {
                    Some(RowState::Due { .. }) => wants_due,
                    Some(RowState::Dead { .. }) => wants_dead,
                    _ => false,
                };
                if let Some(hook) = state.hook(slot).filter(|hook| is_wanted && hook.is_durable) {
                    sequenced.sequence.borrow_mut().add(hook.seq, false);
                    if let Some(row) = state
                        .rows(slot)
                        .find(|row| wants_due && state.row(*row).sink == sink)
                    {
                        self.scheduler.borrow_mut().remove(&[(row, sink)]);
                    }
                }
            }
            Some(at)
        };
        let mut from = (wants_due || wants_dead).then_some(0);
        while let Some(at) = from.filter(|_| !sequenced.is_replaced.get()) {
            from = self.backlog.with_state(|state| scan(state, at));
            self.host.yield_now().await;
        }
        if sequenced.is_adopting.get() && self.is_started.get() {
            while !self.ungrouped.borrow().is_empty() && !self.is_stopping.get() {
                self.host.sleep(Duration::from_millis(1)).await;
            }
            // A row that has just ended looks due until the store has applied its result.
            self.backlog.sync().await;
        }
        sequenced.is_adopting.set(false);
        sequenced.has_adopted.set(true);
    }

    async fn run_sequence(&self, sequenced: &Rc<Sequenced>) {
        let mut watch = order::Watch::default();
        let (mut sweep_ms, mut timer) = (0, None);
        let mut failing: Option<(Seq, u64)> = None;
        let mut read_at_ms = 0;
        while !sequenced.is_replaced.get() && !self.is_stopping.get() {
            let now_ms = self.now_ms();
            if now_ms >= sweep_ms {
                sweep_ms = now_ms + SWEEP_MS;
                let heads = sequenced
                    .sequence
                    .borrow_mut()
                    .heads_to_check(CHECKED_HEADS);
                for seq in heads {
                    self.due_or_end(sequenced, seq);
                }
            }
            if self.advance_order(sequenced, &mut watch, now_ms) | self.take_step(sequenced, now_ms)
            {
                routing::yield_if_due(&*self.host).await;
                continue;
            }
            // The startup scan finds the rows in any order.
            let may_read = self.is_started.get()
                && self.scan_skips.borrow().is_none()
                && now_ms >= read_at_ms
                && self.have_other_shards_started(sequenced);
            let unread = sequenced.sequence.borrow().next_unread();
            if let Some(seq) = unread.filter(|_| may_read) {
                let since_ms = failing
                    .take()
                    .filter(|(of, _)| *of == seq)
                    .map_or(now_ms, |(_, ms)| ms);
                match self.read_group(sequenced, seq).await {
                    Ok(Some(Placement { id, key, is_resent })) => {
                        if sequenced.sequence.borrow().first_unread() == Some(seq) {
                            self.with_shared(sequenced, |shared, _| {
                                shared.note_read(seq, stamp_of(id), is_resent)
                            });
                        }
                        sequenced.sequence.borrow_mut().place(seq, id, key, now_ms);
                    }
                    Err(error @ ReadError::Io { .. }) if now_ms < since_ms + UNREADABLE_MS_MAX => {
                        self.log_unreadable(seq, &error);
                        (failing, read_at_ms) = (Some((seq, since_ms)), sweep_ms);
                    }
                    _ => sequenced.sequence.borrow_mut().skip(seq),
                }
                routing::yield_if_due(&*self.host).await;
                continue;
            }
            let has_room = self.backlog.has_room();
            let must_poll =
                unread.is_some() || !has_room || sequenced.sequence.borrow().has_chains();
            let end_ms = sequenced
                .sequence
                .borrow()
                .next_end_ms()
                .filter(|_| has_room);
            let wake_at_ms = end_ms
                .into_iter()
                .chain(must_poll.then_some(sweep_ms))
                .chain(watch.next_look_ms(sequenced, now_ms))
                .min();
            let mut has_waited = false;
            let woken = poll_fn(|cx| match std::mem::replace(&mut has_waited, true) {
                true => Poll::Ready(()),
                false => {
                    sequenced.waker.set(Some(cx.waker().clone()));
                    Poll::Pending
                }
            });
            self.until(&mut timer, wake_at_ms).or(woken).await;
            sequenced.waker.set(None);
        }
    }

    /// `None` if the hook cannot be parsed.
    async fn read_group(
        &self,
        sequenced: &Sequenced,
        seq: Seq,
    ) -> Result<Option<Placement>, ReadError> {
        let bytes = self.backlog.read(seq).await?;
        let Ok(hook) = Envelope::parse(&bytes) else {
            return Ok(None);
        };
        let (request, pause) = (routing::Request::stored(&hook), || {
            routing::yield_if_due(&*self.host)
        });
        let key = routing::Reading::new(&sequenced.grouping.routing, request.on(Some(&*self.host)))
            .group(pause)
            .await
            .ok();
        // A decision is not retried, so it must not supersede an event.
        let key = key.filter(|_| {
            hook.verification != Verification::Flagged && deciding_sink(&hook).is_none()
        });
        Ok(Some(Placement {
            id: hook.id,
            key: key.unwrap_or_default(),
            is_resent: crate::commit::replay_mark::is_replayed(&hook),
        }))
    }

    /// The row and its due time. If it is not due, the sequence learns of its end.
    pub(super) fn due_or_end(&self, sequenced: &Sequenced, seq: Seq) -> Option<(RowId, u64)> {
        let is_dead = match self.row_state(seq, sequenced.sink) {
            Some((row, RowState::Due { due_ms })) => return Some((row, due_ms)),
            other => matches!(other, Some((_, RowState::Dead { .. }))),
        };
        sequenced.sequence.borrow_mut().end(seq, is_dead);
        None
    }

    /// Returns false if there is nothing to do, or no room for an outcome.
    fn take_step(&self, sequenced: &Sequenced, now_ms: u64) -> bool {
        let is_due = |seq| {
            matches!(
                self.row_state(seq, sequenced.sink),
                Some((_, RowState::Due { .. }))
            )
        };
        let step = self
            .backlog
            .has_room()
            .then(|| sequenced.sequence.borrow_mut().next(now_ms, is_due));
        let Some(step @ (Step::Deliver(seq) | Step::Supersede(seq, _))) = step.flatten() else {
            return false;
        };
        match (self.due_or_end(sequenced, seq), step) {
            (None, _) => {}
            (Some(_), Step::Deliver(_)) if !self.offer(sequenced, seq) => {}
            (Some((row, due_ms)), Step::Deliver(_)) => {
                self.schedule(row, sequenced.sink, due_ms, self.clocks());
                self.wake();
            }
            (Some((row, _)), Step::Supersede(_, newest)) => self.end_row(
                row,
                sequenced.sink,
                0,
                End::Superseded,
                Some(newest),
                self.host.wall_ms(),
            ),
        }
        true
    }
}
