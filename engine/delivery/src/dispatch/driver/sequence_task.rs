//! The task of a sink with `debounce` or `ordered`. The sink's *sequence* keeps its rows in their
//! groups, and decides when each may be delivered. This task carries that out.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. The *store's queue* has the records that wait for
//! a commit group, and that the index does not show yet.
//!
//! The store's index does not have a hook's group, so the task reads each hook once to find it. It
//! then schedules the rows that the sequence lets go, and ends those that a newer hook has superseded.
//!
//! If the sink has hooks on several shards, a row that is first in its group here must also wait
//! for the earlier hooks of the others. `offer` asks for that permission, and `advance_order` schedules
//! the rows that get it later. Both are in `order`.
//!
//! Invariant: the hooks are read in the order of their seqs, and only after the dispatcher's startup
//! scan of the store has found them all. Otherwise a later hook could become the first of its group.
//!
//! Runs on the shard's core, until a reload replaces the sequence or the dispatcher stops.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use ankusa_config::routing::RoutingConfig;
use ankusa_routing::order::stamp_of;
use ankusa_routing::{GroupKey, yield_if_due};
use ankusa_wal::format::filter_mark::FilterMark;
use ankusa_wal::hook::Verification;
use ankusa_wal::state::{RowState, State};
use ankusa_wal::{Envelope, HookId, Host, ReadError, Seq, replay_mark};
use futures_lite::FutureExt;

use super::enqueue::DueRow;
use super::order::Watch;
use super::sequences::Sequenced;
use super::state::timer::Timer;
use super::{Dispatcher, SLICE_ROWS, SWEEP_MS};
use crate::dispatch::queue::sequence::Step;
use crate::dispatch::store::backlog::Backlog;
use crate::end::End;
use crate::reply::deciding_sink;

/// An erasure or a purge ends a row without telling its group. Every `SWEEP_MS`, the task therefore
/// checks whether the first rows of this many groups are still due, or have a successor on another shard.
const CHECKED_HEADS: usize = 1024;
/// A hook that cannot be read for this long loses its place in the order, so that the others can go on.
const UNREADABLE_MS_MAX: u64 = 30_000;

/// What the sequence needs to know of a stored hook.
struct Placement {
    id: HookId,
    key: GroupKey,
    /// A replay has stored the hook again. It has an old ID, but goes last in its group.
    is_resent: bool,
}

/// A hook that could not be read because of an I/O error.
struct Unreadable {
    seq: Seq,
    since_ms: u64,
}

/// The group in which a sink with `debounce` or `ordered` keeps a hook. Without a `host`, it never yields.
pub async fn group_of(
    routing: &RoutingConfig,
    hook: &Envelope<'_>,
    host: Option<&dyn Host>,
) -> GroupKey {
    // Two kinds of hook get the empty group key, which `debounce` ignores, so that they cannot
    // supersede an event: one that failed verification, because anyone could have sent it, and a
    // decision, because it is not retried.
    if hook.verification == Verification::Flagged || deciding_sink(hook).is_some() {
        return GroupKey::default();
    }
    let pause = || async {
        if let Some(host) = host {
            yield_if_due(host).await;
        }
    };
    let request = ankusa_routing::Request::stored(hook).on(host);
    let mut reading = ankusa_routing::Reading::new(routing, request);
    reading.group(pause).await.unwrap_or_default()
}

impl<B: Backlog + 'static> Dispatcher<B> {
    pub(super) async fn sequence_task(self: Rc<Self>, sequenced: Rc<Sequenced>) {
        // The code that has spawned this task has not finished configuring the sink.
        self.host.yield_now().await;
        self.adopt(&sequenced).await;
        self.run_sequence(&sequenced).await;
        if sequenced.is_replaced() {
            self.leave_order(&sequenced).await;
        }
    }

    /// Gives a new sequence the stored rows that the dispatcher would not pass to it: the dead letters
    /// that block their groups because of `on_dead_letter: block`, and the backlog of a sink that a
    /// reload has made keep an order.
    async fn adopt(&self, sequenced: &Sequenced) {
        let sink = sequenced.sink;
        let counts = self
            .backlog
            .with_state(|state| Some(state.sink_counts(sink)));
        let wants_due =
            sequenced.is_adopting_backlog() && counts.is_some_and(|counts| counts.waiting > 0);
        let wants_dead =
            sequenced.grouping.rules.blocks && counts.is_some_and(|counts| counts.failed > 0);
        let scan = |state: &State, mut at| {
            for _ in 0..SLICE_ROWS {
                let slot = match state.next_hook(at) {
                    Ok(slot) => slot?,
                    Err(next) => return Some(next),
                };
                at = slot.0 + 1;
                let Some(row) = state.rows(slot).find(|row| state.row(*row).sink == sink) else {
                    continue;
                };
                let is_wanted = match state.row(row).state {
                    RowState::Due { .. } => wants_due,
                    RowState::Failed { .. } => wants_dead,
                    RowState::Mismatch { .. } | RowState::Finished => false,
                };
                if let Some(hook) = state.hook(slot).filter(|hook| is_wanted && hook.is_durable) {
                    sequenced.sequence.borrow_mut().add(hook.seq, false);
                    if wants_due {
                        self.scheduler.borrow_mut().remove(&[(row, sink)]);
                    }
                }
            }
            Some(at)
        };
        let mut from = (wants_due || wants_dead).then_some(0);
        while let Some(at) = from.filter(|_| !sequenced.is_replaced()) {
            from = self.backlog.with_state(|state| scan(state, at));
            self.host.yield_now().await;
        }
        if sequenced.is_adopting_backlog() && self.run_state.is_started() {
            while self.unscheduled.borrow().has_ungrouped() && !self.is_stopping() {
                self.host.sleep(Duration::from_millis(1)).await;
            }
            // A row that has just ended looks due until the store has applied its result, and would be sent again.
            self.backlog.sync().await;
        }
        sequenced.end_adoption();
    }

    async fn run_sequence(&self, sequenced: &Rc<Sequenced>) {
        let mut watch = Watch::default();
        let mut timer = Timer::default();
        let mut sweep_ms = 0;
        let mut unreadable = None;
        let mut read_at_ms = 0;
        while !sequenced.is_replaced() && !self.is_stopping() {
            let now_ms = self.now_ms();
            if now_ms >= sweep_ms {
                sweep_ms = now_ms + SWEEP_MS;
                let heads = sequenced
                    .sequence
                    .borrow_mut()
                    .heads_to_check(CHECKED_HEADS);
                for seq in heads {
                    self.review_head(sequenced, seq);
                }
            }
            if self.advance_order(sequenced, &mut watch, now_ms) | self.take_step(sequenced, now_ms)
            {
                yield_if_due(&*self.host).await;
                continue;
            }
            // The startup scan finds the rows in any order, so an earlier row may still be missing.
            let may_read = self.run_state.is_started()
                && !self.unscheduled.borrow().is_scanning()
                && now_ms >= read_at_ms
                && self.have_other_shards_started(sequenced);
            let unread = sequenced.sequence.borrow().next_unread();
            if let Some(seq) = unread.filter(|_| may_read) {
                unreadable = self
                    .read_and_place(sequenced, seq, unreadable, now_ms)
                    .await;
                if unreadable.is_some() {
                    read_at_ms = sweep_ms;
                }
                yield_if_due(&*self.host).await;
                continue;
            }
            let has_room = self.backlog.has_room();
            let must_poll =
                unread.is_some() || !has_room || sequenced.sequence.borrow().has_chains();
            let times_ms = [
                sequenced
                    .sequence
                    .borrow()
                    .next_end_ms()
                    .filter(|_| has_room),
                must_poll.then_some(sweep_ms),
                watch.next_look_ms(sequenced, now_ms),
            ];
            let wake_at_ms = times_ms.into_iter().flatten().min();
            self.wait_for_change(sequenced, &mut timer, wake_at_ms)
                .await;
        }
    }

    /// Sleeps until the sequence changes or the timer fires.
    async fn wait_for_change(
        &self,
        sequenced: &Sequenced,
        timer: &mut Timer,
        wake_at_ms: Option<u64>,
    ) {
        let mut has_waited = false;
        let woken = poll_fn(|cx| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(()),
            false => {
                sequenced.set_waker(Some(cx.waker().clone()));
                Poll::Pending
            }
        });
        timer.until(&*self.host, wake_at_ms).or(woken).await;
        sequenced.set_waker(None);
    }

    /// Reads a hook and puts its row into its group. Returns the failure if the read must be tried again;
    /// pass that to the next call as `before`.
    async fn read_and_place(
        &self,
        sequenced: &Sequenced,
        seq: Seq,
        before: Option<Unreadable>,
        now_ms: u64,
    ) -> Option<Unreadable> {
        let before = before.filter(|before| before.seq == seq);
        let since_ms = before.map_or(now_ms, |before| before.since_ms);
        match self.read_group(sequenced, seq).await {
            Ok(Some(Placement { id, key, is_resent })) => {
                // An earlier row can have been added during the read. That one must be placed first, so
                // this one is then read again later.
                if sequenced.sequence.borrow().first_unread() == Some(seq) {
                    self.with_shared(sequenced, |shared, _| {
                        shared.note_read(seq, stamp_of(id), is_resent)
                    });
                }
                sequenced.sequence.borrow_mut().place(seq, id, key, now_ms);
            }
            Err(error @ ReadError::Io { .. }) if now_ms < since_ms + UNREADABLE_MS_MAX => {
                self.log_unreadable(seq, &error);
                return Some(Unreadable { seq, since_ms });
            }
            _ => sequenced.sequence.borrow_mut().skip(seq),
        }
        None
    }

    /// `None` if the hook has no place in a group, because it cannot be parsed, is a mismatch or is unwanted. A mismatch
    /// may be forged, and an unwanted hook is not meant for the sink, so neither may block or supersede another hook.
    async fn read_group(
        &self,
        sequenced: &Sequenced,
        seq: Seq,
    ) -> Result<Option<Placement>, ReadError> {
        let bytes = self.backlog.read(seq).await?;
        let hook = Envelope::parse(&bytes).ok();
        let is_unwanted = |hook: &Envelope<'_>| hook.filter_mark() == Some(FilterMark::Unwanted);
        let Some(hook) = hook.filter(|hook| !hook.is_mismatch() && !is_unwanted(hook)) else {
            return Ok(None);
        };
        if sequenced.grouping.rules.debounce.is_some() && self.is_held_back(sequenced, &hook).await
        {
            return Ok(None);
        }
        let key = group_of(&sequenced.grouping.routing, &hook, Some(&*self.host)).await;
        Ok(Some(Placement {
            id: hook.id,
            key,
            is_resent: replay_mark::is_replayed(&hook),
        }))
    }

    /// Whether the sink's filter will make the hook a dead letter. It must then not supersede one that has matched.
    async fn is_held_back(&self, sequenced: &Sequenced, hook: &Envelope<'_>) -> bool {
        let plan =
            (hook.filter_mark()).and_then(|_| self.plans.borrow().plan(sequenced.sink).cloned());
        match plan.as_ref().and_then(|plan| plan.target.as_named_sink()) {
            Some(sink) => sink.check_filter(hook).await.is_err(),
            None => false,
        }
    }

    /// Returns the row if it is still due. Otherwise tells the sequence that it has ended.
    pub(super) fn due_or_end(&self, sequenced: &Sequenced, seq: Seq) -> Option<DueRow> {
        let sink = sequenced.sink;
        let is_dead = match self.row_state(seq, sink) {
            Some((row, RowState::Due { due_ms })) => return Some(DueRow { row, sink, due_ms }),
            other => matches!(other, Some((_, RowState::Failed { .. }))),
        };
        sequenced.sequence.borrow_mut().end(seq, is_dead);
        None
    }

    /// Ends the head of a chain if its row is gone, or if it has failed and a newer hook may supersede it.
    fn review_head(&self, sequenced: &Sequenced, seq: Seq) {
        if let Some(due) = self.due_or_end(sequenced, seq)
            && self.attempts_of(due.row) > 0
        {
            self.supersede_failed(due.row, due.sink);
        }
    }

    /// Carries out the sequence's next step, which delivers or supersedes a row. Returns false if it
    /// has none, or if the store's queue has no room for a result.
    pub(super) fn take_step(&self, sequenced: &Sequenced, now_ms: u64) -> bool {
        if !self.backlog.has_room() {
            return false;
        }
        let is_due = |seq| {
            matches!(
                self.row_state(seq, sequenced.sink),
                Some((_, RowState::Due { .. }))
            )
        };
        let Some(step) = sequenced.sequence.borrow_mut().next(now_ms, is_due) else {
            return false;
        };
        let (Step::Deliver(seq) | Step::Supersede(seq, _) | Step::Review(seq)) = step;
        let Some(due) = self.due_or_end(sequenced, seq) else {
            return true;
        };
        match step {
            Step::Deliver(_) => {
                if self.offer(sequenced, seq) {
                    self.schedule(due, self.clocks());
                    self.wake();
                }
            }
            Step::Review(_) => self.review_head(sequenced, seq),
            Step::Supersede(_, newest) => {
                let at_ms = self.host.wall_ms();
                self.end_row(due.row, due.sink, 0, End::Superseded, Some(newest), at_ms);
            }
        }
        true
    }
}
