//! Keeps a [`Sequence`] for each sink that has `debounce` or `ordered`, and answers questions about its groups.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! The rows of a sink with either setting go to its sequence instead of the scheduler. The sequence
//! keeps them in their groups, and decides when each may be delivered. A task of its own, in
//! `sequence_task`, carries that out.
//!
//! On a node with several shards, such a sink also has a `SharedOrder`. A row that is first in its
//! group on this shard is *offered* to it, and waits there for the earlier hooks of the other shards.
//!
//! Invariant: a sink has at most one current sequence, which has the sink's current settings. A reload
//! that changes them replaces the sequence. The old one gives up all its rows, and they are scheduled
//! again as if they had just been found in the store.
//!
//! Runs on the shard's core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Waker;

use ankusa_routing::order::Grouping;
use ankusa_routing::yield_if_due;
use ankusa_wal::state::{RowId, RowState};
use ankusa_wal::{HookId, Seq, SinkName, SinkNo, TaskClass, planted};

use super::{Dispatch, Dispatcher};
use crate::dispatch::queue::sequence::Sequence;
use crate::dispatch::queue::shared_order::{Local, SharedOrder};
use crate::dispatch::scheduler::Start;
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::store::backlog::Backlog;
use crate::end::End;

/// What a new sequence must still *adopt*: find in the store, because the dispatcher will not pass
/// those rows to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Adoption {
    /// It must find the dead letters that block their groups.
    DeadLetters,
    /// It must also take over the sink's backlog, which the scheduler got before the sink had this order.
    Backlog,
    Done,
}

/// The sequence of one sink, and the state of its task.
pub(super) struct Sequenced {
    pub(super) sink: SinkNo,
    pub(super) grouping: Grouping,
    pub(super) sequence: RefCell<Sequence>,
    /// Set if the node has other shards.
    pub(super) shared: Option<RefCell<SharedOrder>>,
    /// The waker of the task, while it sleeps.
    waker: Cell<Option<Waker>>,
    is_replaced: Cell<bool>,
    adoption: Cell<Adoption>,
}

/// The groups of one sink on one shard, for `status`.
pub struct GroupStatus {
    pub sink: SinkName,
    pub blocked: Option<BlockedGroups>,
    /// The sink is at its limit of ordered groups with unfinished hooks, so later hooks wait until a
    /// group has finished.
    pub is_full: bool,
}

/// The groups that wait behind a dead letter, because their sink has `on_dead_letter: block`.
#[derive(Clone, Copy)]
pub struct BlockedGroups {
    pub count: usize,
    /// The oldest of those dead letters.
    pub oldest: HookId,
}

impl Sequenced {
    /// Changes the sequence, and wakes its task to act on the change.
    pub(super) fn change(&self, change: impl FnOnce(&mut Sequence)) {
        change(&mut self.sequence.borrow_mut());
        self.wake();
    }

    pub(super) fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn set_waker(&self, waker: Option<Waker>) {
        self.waker.set(waker);
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.get()
    }

    /// Whether the scheduler may still have rows of the sink that have not passed through this sequence.
    pub(super) fn is_adopting_backlog(&self) -> bool {
        self.adoption.get() == Adoption::Backlog
    }

    pub(super) fn has_adopted(&self) -> bool {
        self.adoption.get() == Adoption::Done
    }

    pub(super) fn end_adoption(&self) {
        self.adoption.set(Adoption::Done);
    }

    /// The number of rows that wait here, outside the scheduler.
    pub(super) fn waiting(&self) -> u32 {
        let offered = self
            .shared
            .as_ref()
            .map_or(0, |shared| shared.borrow().waiting());
        (self.sequence.borrow().waiting() + offered) as u32
    }

    /// The number of rows that wait only for an earlier hook of their group.
    pub(super) fn followers(&self) -> u64 {
        self.sequence.borrow().followers() as u64
    }

    /// The number of groups that a dead letter blocks.
    pub(super) fn blocked(&self) -> u64 {
        self.sequence.borrow().blocked().len() as u64
    }
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Whether the sink is `ordered` or has `debounce`.
    pub fn keeps_order(&self, sink: SinkNo) -> bool {
        self.sink_state(sink) != LaneState::Gone && self.inner.sequence(sink).is_some()
    }

    /// The sinks with `debounce`, each with the longest time for which it holds a hook.
    pub fn debouncing_sinks(&self) -> BTreeMap<SinkNo, u64> {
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

    /// Whether any of the selected sinks is `ordered` or has `debounce`.
    pub async fn has_ordered(&self, is_selected: impl Fn(&SinkName) -> bool) -> bool {
        let inner = &self.inner;
        for sink in inner.backlog.sinks() {
            let name = inner.backlog.sink_name(sink).filter(&is_selected);
            let grouping = name.and_then(|name| inner.table().grouping(&name));
            if grouping.is_some_and(|grouping| grouping.rules.keeps_order()) {
                return true;
            }
            yield_if_due(&*inner.host).await;
        }
        false
    }

    /// What a row waits for in its group, as a code of the admin API: `debounce`, `earlier_hook` or
    /// `dead_letter`.
    pub fn group_wait(&self, seq: Seq, sink: SinkNo) -> Option<&'static str> {
        self.inner.group_wait(seq, sink)
    }

    /// The sinks that have ordered groups with unfinished hooks.
    pub fn group_status(&self) -> Vec<GroupStatus> {
        let backlog = &self.inner.backlog;
        let id =
            |seq: &Seq| backlog.with_state(|state| Some(state.hook(state.slot_of_seq(*seq)?)?.id));
        let status = |sequenced: &Rc<Sequenced>| {
            let sequence = sequenced.sequence.borrow();
            (sequence.has_chains() || sequence.is_full()).then_some(())?;
            let count = sequence.blocked().len();
            let oldest = sequence.blocked().first().and_then(id);
            Some(GroupStatus {
                sink: backlog.sink_name(sequenced.sink)?,
                blocked: oldest.map(|oldest| BlockedGroups { count, oldest }),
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

    pub(super) fn all_sequences(&self) -> Vec<Rc<Sequenced>> {
        self.sequences.borrow().values().cloned().collect()
    }

    pub(super) fn any_sequence(&self, holds: impl Fn(&Sequenced) -> bool) -> bool {
        self.sequences
            .borrow()
            .values()
            .any(|sequenced| holds(sequenced))
    }

    /// The number of rows of all sinks that wait in their groups.
    pub(super) fn sequenced_rows(&self) -> u32 {
        self.sequences
            .borrow()
            .values()
            .map(|sequenced| sequenced.waiting())
            .sum()
    }

    /// Applies a sink's settings for groups. Call it before the lane gets its new state, because the scheduler
    /// may have rows of the sink already unless the old state is `Unknown`.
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
            self.retire_sequence(&old);
        }
        if let Some(grouping) = grouping {
            self.start_sequence(sink, grouping);
        }
    }

    /// Ends a sequence's task, and lets its rows be scheduled again.
    fn retire_sequence(&self, old: &Sequenced) {
        self.sequences.borrow_mut().remove(&old.sink);
        old.is_replaced.set(true);
        old.change(|sequence| {
            let seqs = std::mem::take(sequence).into_rows();
            self.unscheduled.borrow_mut().add_ungrouped(old.sink, seqs);
        });
        self.wake();
    }

    fn start_sequence(&self, sink: SinkNo, grouping: Grouping) {
        let Some(this) = self.this.upgrade() else {
            return;
        };
        let adoption = match self.lane_state(sink) {
            LaneState::Unknown => Adoption::DeadLetters,
            _ => Adoption::Backlog,
        };
        let mut sequence = Sequence::new(grouping.rules);
        let shared = self.join_order(sink, &grouping, &mut sequence);
        let sequenced = Rc::new(Sequenced {
            sink,
            grouping,
            sequence: RefCell::new(sequence),
            shared: shared.map(RefCell::new),
            waker: Cell::new(None),
            is_replaced: Cell::new(false),
            adoption: Cell::new(adoption),
        });
        self.sequences
            .borrow_mut()
            .insert(sink, Rc::clone(&sequenced));
        self.host
            .spawn(TaskClass::Dispatch, Box::pin(this.sequence_task(sequenced)));
    }

    /// Lets the dead letters of a hook block their groups, if their sinks have `on_dead_letter: block`. A
    /// rescue can store a hook that has some already.
    pub(super) fn add_dead_letters(&self, seq: Seq) {
        if planted!(CopiedDeadLetterDoesNotBlock) {
            return;
        }
        self.backlog.with_state(|state| {
            for row in state
                .rows(state.slot_of_seq(seq)?)
                .map(|row| state.row(row))
            {
                if let (RowState::Failed { .. }, Some(sequenced)) =
                    (row.state, self.sequence(row.sink))
                    && sequenced.grouping.rules.blocks
                {
                    sequenced.change(|sequence| sequence.add(seq, false));
                }
            }
            Some(())
        });
    }

    /// Returns the delivery, unless an earlier row of its group may have to go first. A replay can have made
    /// such a row due since this one was scheduled. In that case, this row goes back to its group.
    pub(super) fn keep_order(&self, start: Start) -> Option<Start> {
        let mut gives_way = false;
        if let Some(sequenced) = self.sequence(start.sink)
            && let Some(seq) = self.backlog.seq_of(start.row)
        {
            gives_way = sequenced.is_adopting_backlog();
            sequenced.change(|sequence| match gives_way {
                true => sequence.add(seq, false),
                false => gives_way = sequence.gives_way(seq),
            });
            let ask_others =
                |shared: &mut SharedOrder, local: Local<'_>| shared.gives_way(seq, local);
            gives_way = gives_way || self.with_shared(&sequenced, ask_others) == Some(true);
        }
        if !gives_way {
            return Some(start);
        }
        self.withdraw_start(start);
        None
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

    /// Whether later hooks of its ordered group wait for this row, on any shard.
    pub(super) fn has_followers(&self, seq: Seq, sink: SinkNo) -> bool {
        self.sequence(sink).is_some_and(|sequenced| {
            sequenced.sequence.borrow().has_followers(seq)
                || self.with_shared(&sequenced, |shared, local| shared.has_followers(seq, local))
                    == Some(true)
        })
    }

    /// Ends a row that waits for a retry, if its sink has `debounce` without `ordered`, and a newer hook of its group
    /// waits behind it.
    pub(super) fn supersede_failed(&self, row: RowId, sink: SinkNo) {
        let Some(sequenced) = self.sequence(sink) else {
            return;
        };
        let hook =
            |seq| (self.backlog).with_state(|state| Some(state.hook(state.slot_of_seq(seq)?)?.id));
        let own = self
            .backlog
            .seq_of(row)
            .and_then(|seq| Some((seq, hook(seq)?)));
        let Some((seq, id)) = own.filter(|_| !sequenced.grouping.rules.is_ordered) else {
            return;
        };
        let is_due =
            |seq: &Seq| matches!(self.row_state(*seq, sink), Some((_, RowState::Due { .. })));
        let last = sequenced.sequence.borrow().last_follower(seq);
        // A resent hook follows the others, although it is older.
        let newer = last.filter(is_due).and_then(hook).filter(|last| *last > id);
        let elsewhere = |shared: &mut SharedOrder, local: Local<'_>| shared.has_newer(seq, local);
        if (newer.is_some() || self.with_shared(&sequenced, elsewhere) == Some(true))
            && self.backlog.has_room()
            && self.leases.borrow().get(sink, row, seq).is_none()
            // A row in flight is not removed.
            && !self.scheduler.borrow_mut().remove(&[(row, sink)]).is_empty()
        {
            let (attempts, at_ms) = (self.attempts_of(row), self.host.wall_ms());
            self.end_row(row, sink, attempts, End::Superseded, newer, at_ms);
        }
    }

    /// Ends the waits of `debounce` at a shutdown. Which hooks wait together is not stored, so the next
    /// start would otherwise deliver all of them instead of the newest of each group.
    pub(super) fn end_bursts(&self) {
        for sequenced in self.all_sequences() {
            while self.take_step(&sequenced, u64::MAX) {}
            sequenced.wake();
        }
    }
}
