//! Keeps the order of a group whose hooks are on several shards.
//!
//! A *row* is the delivery of one hook to one sink. A *slice* is the limited amount of work that a task
//! does before it lets other tasks run. A hook is *reported* when the dispatcher is told that it is
//! durable, and is scheduled later. A sink's *sequence* keeps this shard's rows in their groups. For
//! each group, a shard publishes its *head*, which is its oldest unfinished hook. The shard with the
//! oldest head has the group's *turn*, the right to deliver.
//!
//! A hook stays on the shard that has accepted it, so each shard may have a part of a group. The
//! *stamp* in a hook's ID gives its place among all hooks of the node. `queue::shared_order` decides
//! when a row may start. This file connects it to the store, the replay jobs and the other shards. The
//! protocol is in `docs/internals/decisions/0013-shards-take-turns-in-an-ordered-group.md`.
//!
//! Invariant: from its acknowledgement until its result is synced, a hook is visible to the other
//! shards. It is first covered by its shard's *progress*, a stamp below which the shard has passed all
//! hooks to the sequences of their sinks. Without that, this could happen:
//!
//! 1. Shard 1 acknowledges hook A, but has not yet read A's group.
//! 2. The provider sends hook B of the same group, which reaches shard 2.
//! 3. Shard 2 sees no earlier hook of that group, and delivers B before A.
//!
//! Shard 1 therefore publishes its progress before step 1, and shard 2 starts no hook with a higher
//! stamp. A node with one shard needs none of this. Runs on the shard's core.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::grouping::SequenceRules;
use ankusa_routing::order::{CAUGHT_UP, Grouping, NOT_STARTED, NodeOrder, Replays, stamp_of};
use ankusa_routing::yield_if_due;
use ankusa_runtime::names::SinkId;
use ankusa_wal::state::RowState;
use ankusa_wal::{HookId, Seq, ShardId, SinkNo, State, TaskClass};

use super::sequences::Sequenced;
use super::state::unscheduled::Arrival;
use super::{Dispatch, Dispatcher, SLICE_ROWS, removal};
use crate::ReplayId;
use crate::dispatch::queue::sequence::Sequence;
use crate::dispatch::queue::shared_order::{Late, Local, SharedOrder};
use crate::dispatch::store::backlog::Backlog;

/// Shards do not wake each other, so one that waits for the others polls. The interval is a
/// sixteenth of the time since their last change, within this range.
const LOOK_MS_MIN: u64 = 1;
const LOOK_MS_MAX: u64 = 50;
/// How often the results of ordered hooks are synced, which lets the shard withdraw their heads. If
/// another shard waits for one, it is synced at once.
const SYNC_INTERVAL_MS: u64 = 1_000;
/// The limit on the hooks that are remembered between their release from quarantine and their
/// scheduling.
const FROM_QUARANTINE_MAX: usize = 1_024;
/// The longest time for which a replay waits until the groups of its rows have been read.
const READ_WAIT_MS: u64 = 5_000;

/// The shard may publish the progress `stamp` once it has scheduled the hook `after`.
#[derive(Clone, Copy)]
struct NextProgress {
    after: Seq,
    stamp: u64,
}

/// A hook that `replay` is releasing from quarantine.
struct FromQuarantine {
    stamp: u64,
    replay: ReplayId,
}

/// This shard's part in the order of the node.
pub(super) struct ShardOrder {
    node: Arc<NodeOrder>,
    shard: ShardId,
    /// A copy of the progress that the shard has published. It is `NOT_STARTED`, the lowest value,
    /// until the startup scan has found the due rows in the store. It is `CAUGHT_UP`, the highest,
    /// while no reported hook waits to be scheduled.
    progress: Cell<u64>,
    have_all_started: Cell<bool>,
    /// Under steady traffic, the shard may never catch up. It then advances its progress in steps,
    /// and this is the next one.
    next_progress: Cell<Option<NextProgress>>,
    /// The newest comes first.
    from_quarantine: RefCell<VecDeque<FromQuarantine>>,
}

impl ShardOrder {
    fn set_progress(&self, stamp: u64) {
        self.progress.set(stamp);
        self.node.set_progress(self.shard, stamp);
    }

    /// A shard that was caught up has a hook to schedule again, so hooks with later stamps must wait
    /// for it. The node's `counter` is the newest stamp so far.
    fn note_report(&self) {
        if self.progress.get() == CAUGHT_UP {
            self.set_progress(self.node.counter());
        }
    }
}

/// What the task of one sink remembers between two calls of [`Dispatcher::advance_order`].
#[derive(Default)]
pub(super) struct Watch {
    /// The version of the state that the shards share, and when it last changed.
    version: u64,
    changed_ms: u64,
    /// When the next periodic sync is due.
    sync_ms: u64,
    /// A buffer for the rows whose turn has come.
    due: Vec<Seq>,
}

impl Watch {
    /// When the task must look at the other shards again. `None` if nothing waits for them.
    pub(super) fn next_look_ms(&self, sequenced: &Sequenced, now_ms: u64) -> Option<u64> {
        let interval_ms =
            (now_ms.saturating_sub(self.changed_ms) / 16).clamp(LOOK_MS_MIN, LOOK_MS_MAX);
        sequenced
            .shared
            .as_ref()?
            .borrow()
            .must_poll()
            .then_some(now_ms + interval_ms)
    }
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Keeps the order together with the other shards of `node`. Call it before `start`.
    pub fn share_order(&self, node: &Arc<NodeOrder>) {
        if self.inner.order.get().is_some() || !node.has_shard(self.inner.shard.get()) {
            return;
        }
        self.inner.order.get_or_init(|| ShardOrder {
            node: Arc::clone(node),
            shard: self.inner.shard.get(),
            progress: Cell::new(NOT_STARTED),
            have_all_started: Cell::new(false),
            next_progress: Cell::new(None),
            from_quarantine: RefCell::default(),
        });
        // An operator's command can have used a sink during the recovery, before this call. Its
        // sequence does not know the other shards, so it is replaced.
        for sequenced in self.inner.all_sequences() {
            self.inner.set_grouping(sequenced.sink, None);
            self.inner.configure_sink(sequenced.sink);
        }
    }

    /// Makes the stamps of new hooks exceed those of the unfinished hooks of ordered sinks, even if the clock
    /// has been set back.
    pub async fn observe_stored_ids(&self) {
        let inner = &self.inner;
        let Some(order) = inner.order.get() else {
            return;
        };
        let mut sinks = BTreeSet::new();
        for sink in inner.backlog.sinks() {
            let counts = inner
                .backlog
                .with_state(|state| Some(state.sink_counts(sink)));
            if counts.is_some_and(|counts| counts.waiting + counts.failed > 0)
                && inner.rules(sink).keeps_order()
            {
                sinks.insert(sink);
            }
            yield_if_due(&*inner.host).await;
        }
        let scan = |state: &State, mut from| {
            for _ in 0..SLICE_ROWS {
                let slot = match state.next_hook(from) {
                    Ok(slot) => slot?,
                    Err(next) => return Some(next),
                };
                from = slot.0 + 1;
                let mut rows = state.rows(slot).map(|row| state.row(row));
                if rows.any(|row| row.state != RowState::Finished && sinks.contains(&row.sink)) {
                    order.node.observe(stamp_of(state.hook(slot)?.id));
                }
            }
            Some(from)
        };
        let mut next = (!sinks.is_empty()).then_some(0);
        while let Some(from) = next {
            next = inner.backlog.with_state(|state| scan(state, from));
            yield_if_due(&*inner.host).await;
        }
    }

    /// Announces that `replay` is about to release a hook from quarantine. The hook has an old ID,
    /// but must go last in its group.
    pub fn expect_release(&self, id: HookId, replay: ReplayId) {
        if let Some(order) = self.inner.order.get() {
            let mut from_quarantine = order.from_quarantine.borrow_mut();
            from_quarantine.truncate(FROM_QUARANTINE_MAX - 1);
            from_quarantine.push_front(FromQuarantine {
                stamp: stamp_of(id),
                replay,
            });
        }
    }

    /// Each shard runs its own part of a replay. This tells the others that this shard's part has
    /// handled the hooks before the stamp `reached`.
    pub fn report_replay(&self, replay: ReplayId, reached: u64) {
        if let Some(ShardOrder { node, shard, .. }) = self.inner.order.get() {
            let stamp = || node.stamp_after(node.counter());
            node.replays
                .report(replay.0, *shard, reached, self.inner.now_ms(), stamp);
        }
    }

    /// Tells the other shards not to wait for this shard's part of a replay, which has ended
    /// without a report.
    pub fn skip_replay(&self, replay: ReplayId) {
        if let Some(ShardOrder { node, shard, .. }) = self.inner.order.get() {
            node.replays.skip(replay.0, *shard);
        }
    }

    /// The board on which the parts of each replay are merged. `None` if this shard runs its part alone.
    pub fn replays(&self) -> Option<&Replays> {
        Some(&self.inner.order.get()?.node.replays)
    }

    /// Waits until the other shards can see the rows of ordered sinks that `replay` has reported so far.
    pub async fn until_published(&self, replay: ReplayId) {
        let inner = &self.inner;
        let Some(order) = inner.order.get().filter(|order| order.node.is_in_use()) else {
            return;
        };
        let end = inner.backlog.next_seq();
        let until_ms = inner.now_ms() + READ_WAIT_MS;
        let is_reading = |sequenced: &Sequenced| {
            sequenced.shared.is_some()
                && sequenced
                    .sequence
                    .borrow()
                    .next_unread()
                    .is_some_and(|seq| seq < end)
        };
        let is_pending = || {
            inner.unscheduled.borrow().has_row_or_hook_below(end) || inner.any_sequence(is_reading)
        };
        inner.unscheduled.borrow_mut().fill_batch();
        inner.wake();
        while is_pending() && inner.now_ms() < until_ms && !inner.is_stopping() {
            inner.host.sleep(Duration::from_millis(LOOK_MS_MIN)).await;
        }
        order
            .from_quarantine
            .borrow_mut()
            .retain(|hook| hook.replay != replay);
        for sequenced in inner.all_sequences() {
            if sequenced.sequence.borrow().has_chains() {
                inner.publish_heads(&sequenced);
            }
        }
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    fn rules(&self, sink: SinkNo) -> SequenceRules {
        let grouping = self
            .backlog
            .sink_name(sink)
            .and_then(|name| self.table().grouping(&name));
        grouping.map(|grouping| grouping.rules).unwrap_or_default()
    }

    /// Whether the sink has a dead letter that can block its group on other shards. They must see
    /// it, so this shard must configure the sink even if it has no due row for it.
    pub(super) fn may_block_others(&self, sink: SinkNo) -> bool {
        self.order.get().is_some()
            && self
                .backlog
                .with_state(|state| Some(state.sink_counts(sink).failed))
                > Some(0)
            && self.rules(sink).blocks
    }

    /// IMPORTANT: call it for each reported hook, before that hook is acknowledged. Otherwise another shard
    /// would not know of the hook, and could deliver a later hook of its group first.
    #[inline]
    pub(super) fn note_report_for_order(&self) {
        if let Some(order) = self.order.get() {
            order.note_report();
        }
    }

    /// Tells the other shards how far this one has scheduled its hooks. Call it after each slice of
    /// reported hooks, with whether the dispatcher's task `has_more` work.
    #[inline]
    pub(super) fn publish_progress(&self, has_more: bool) {
        let Some(order) = self
            .order
            .get()
            .filter(|order| order.progress.get() != CAUGHT_UP)
        else {
            return;
        };
        let unscheduled = self.unscheduled.borrow();
        let is_starting =
            || unscheduled.is_scanning() || self.plans.borrow().first_outdated().is_some();
        if order.progress.get() == NOT_STARTED && is_starting() {
            return;
        }
        let Some(after) = unscheduled.last_hook() else {
            order.next_progress.set(None);
            return order.set_progress(CAUGHT_UP);
        };
        match order.next_progress.get() {
            None if has_more => {
                let stamp = order.node.counter();
                order.next_progress.set(Some(NextProgress { after, stamp }));
            }
            Some(next) if !unscheduled.has_hook(next.after) => {
                order.next_progress.set(None);
                order.set_progress(next.stamp);
            }
            _ => {}
        }
    }

    /// Whether this sink may read its hooks, to find their groups. A resent hook is ranked after all
    /// stored hooks, so the other shards must first have found theirs in their startup scans.
    pub(super) fn have_other_shards_started(&self, sequenced: &Sequenced) -> bool {
        let order = self
            .order
            .get()
            .filter(|order| !order.have_all_started.get());
        let Some(order) = order.filter(|_| sequenced.shared.is_some()) else {
            return true;
        };
        order
            .have_all_started
            .set(order.node.progress_beside(order.shard) != NOT_STARTED);
        order.have_all_started.get()
    }

    /// Adds this shard to those that order the sink's groups. `None` if the node has one shard.
    pub(super) fn join_order(
        &self,
        sink: SinkNo,
        grouping: &Grouping,
        sequence: &mut Sequence,
    ) -> Option<SharedOrder> {
        let ShardOrder { node, shard, .. } = self.order.get()?;
        let name = SinkId::of(&self.backlog.sink_name(sink)?);
        let seat = node.join(name, grouping.clone());
        Some(SharedOrder::join(node, *shard, seat, sequence))
    }

    /// Withdraws the group heads of a sequence that a reload has replaced. If the sink was removed,
    /// other shards may still deliver to it for a short grace period, and must not overtake this
    /// shard's hooks. The heads then stay for twice that period.
    pub(super) async fn leave_order(&self, sequenced: &Sequenced) {
        let Some(shared) = &sequenced.shared else {
            return;
        };
        let until_ms = self.now_ms() + 2 * removal::GRACE_MS;
        while self.sequence(sequenced.sink).is_none()
            && self.now_ms() < until_ms
            && !self.is_stopping()
            && !ankusa_wal::planted!(OrderIgnoresRemovals)
        {
            shared.borrow().seat().abandon();
            self.host.sleep(Duration::from_millis(LOOK_MS_MAX)).await;
        }
        while shared.borrow_mut().withdraw() {
            yield_if_due(&*self.host).await;
        }
    }

    fn stamp(&self, seq: Seq) -> Option<u64> {
        self.backlog
            .with_state(|state| Some(stamp_of(state.hook(state.slot_of_seq(seq)?)?.id)))
    }

    /// Calls `change` with the sink's shared order and this shard's rows. `None` if the sink is not
    /// ordered, or the node has one shard.
    pub(super) fn with_shared<T>(
        &self,
        sequenced: &Sequenced,
        change: impl FnOnce(&mut SharedOrder, Local<'_>) -> T,
    ) -> Option<T> {
        let mut shared = sequenced.shared.as_ref()?.borrow_mut();
        let local = Local {
            sequence: &sequenced.sequence.borrow(),
            stamp_of: &|seq| self.stamp(seq),
        };
        Some(change(&mut shared, local))
    }

    /// Makes the other shards wait until the group of this row has been read. Call it before the
    /// sequence gets the row. A hook that a replay has stored has an old ID, so it gets a later
    /// stamp here, and goes last.
    pub(super) fn announce(&self, sequenced: &Sequenced, seq: Seq, arrival: Arrival) {
        let (Some(order), Some(shared)) = (self.order.get(), &sequenced.shared) else {
            return;
        };
        let Some(stamp) = self.stamp(seq) else { return };
        let replay = match arrival {
            Arrival::New => {
                let from_quarantine = order.from_quarantine.borrow();
                from_quarantine
                    .iter()
                    .find(|hook| hook.stamp == stamp)
                    .map(|hook| hook.replay)
            }
            // `Copied` normally means that a replay, a rescue or the recovery has just stored the
            // hook. During the startup scan, a replayed dead letter also arrives as `Copied`. It
            // must keep its own stamp, so no `Copied` row gets a later one then.
            Arrival::Copied if !self.unscheduled.borrow().is_scanning() => {
                self.replayed.of(seq, sequenced.sink)
            }
            Arrival::Copied | Arrival::Stored => None,
        };
        let late = replay.map(|replay| match order.node.replays.stamp(replay.0) {
            Some(stamp) => Late {
                stamp,
                replay: Some(replay.0),
            },
            None => Late {
                stamp: order
                    .node
                    .stamp_after(order.progress.get().min(order.node.counter())),
                replay: None,
            },
        });
        shared.borrow_mut().add(seq, stamp, late);
    }

    /// Asks for the group's turn for a row that is first on this shard. Returns true if the row may
    /// be scheduled now. Otherwise [`Dispatcher::advance_order`] schedules it later.
    pub(super) fn offer(&self, sequenced: &Sequenced, seq: Seq) -> bool {
        self.publish_heads(sequenced);
        let offer = |shared: &mut SharedOrder, local: Local<'_>| {
            shared.offer(
                seq,
                self.replayed.of(seq, sequenced.sink).map(|replay| replay.0),
                local,
            )
        };
        self.with_shared(sequenced, offer).unwrap_or(true)
    }

    /// Shows the other shards the first hook that this shard has of each changed group. A new
    /// sequence does so only after it has *adopted* the sink's stored rows, that is, found them all.
    fn publish_heads(&self, sequenced: &Sequenced) {
        if sequenced.shared.is_some() && sequenced.has_adopted() {
            let changes = SharedOrder::changes(&mut sequenced.sequence.borrow_mut());
            self.with_shared(sequenced, |shared, local| shared.publish(changes, local));
        }
    }

    /// Publishes what has changed, and schedules the rows whose turn has come. Returns true if more may remain.
    pub(super) fn advance_order(
        &self,
        sequenced: &Rc<Sequenced>,
        watch: &mut Watch,
        now_ms: u64,
    ) -> bool {
        let Some(shared) = &sequenced.shared else {
            return false;
        };
        // The sink was removed, and another shard has already made dead letters of its hooks. This
        // shard would still deliver for a grace period, but its later hooks would break the order, so
        // that period ends now. One replay then delivers the whole backlog in order.
        if self.is_in_grace(sequenced.sink) && shared.borrow().seat().is_any_abandoned() {
            self.end_grace(sequenced.sink);
            return true;
        }
        self.publish_heads(sequenced);
        let advance = |shared: &mut SharedOrder, local: Local<'_>| {
            shared.advance(local, now_ms, SLICE_ROWS as usize, &mut watch.due)
        };
        let has_more = self.with_shared(sequenced, advance) == Some(true) || !watch.due.is_empty();
        for seq in watch.due.drain(..) {
            if let Some(due) = self.due_or_end(sequenced, seq) {
                self.schedule(due, self.clocks());
                self.wake();
            }
        }
        let mut shared = shared.borrow_mut();
        if std::mem::replace(&mut watch.version, shared.version()) != watch.version {
            watch.changed_ms = now_ms;
        }
        // Another shard may go on with a group only when this shard's results are durable.
        // Otherwise a crash could repeat the earlier hook, but not the later one.
        if let Some(unsynced) = shared.begin_sync(now_ms >= watch.sync_ms) {
            watch.sync_ms = now_ms + SYNC_INTERVAL_MS;
            let sequenced = Rc::clone(sequenced);
            let sync = self.backlog.sync();
            let task = async move {
                if let (true, Some(shared)) = (sync.await, &sequenced.shared) {
                    shared.borrow_mut().end_sync(unsynced);
                    sequenced.wake();
                }
            };
            self.host.spawn(TaskClass::Dispatch, Box::pin(task));
        }
        has_more
    }
}
