//! The task that retries a shard's carried hooks. The *reconciler* decides what is due, and this task republishes
//! those hooks to the intake log or writes them to the WAL.
//!
//! It also handles a new *epoch*, which begins whenever the log is found to have lost records. The watermark and
//! the offset must then stop at once and be reset durably, or a restart would trust confirmations of records that
//! are gone. After that, all live hooks are published again. The *feeder* reads them from the store for that.
//!
//! There is one task per shard, woken by a newly carried record, a publish result or the core's timer. It and the
//! tasks that it spawns run on the shard's core.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_wal::{
    Disk, GroupBuilder, HookId, Host, IntakeOffset, Outcome, Record, Seq, State, Store, TaskClass,
    Watermark, mutations,
};

use super::feeder::{self, RepublishRequest};
use super::pending::Kept;
use super::shard_log::ShardLog;
use crate::group::driver::Commit;

/// The retry interval while handling a loss of log records.
const AGAIN: Duration = Duration::from_millis(100);

/// The allowance for a hook record's size in addition to its sinks and its *envelope*, the encoded request.
const RECORD_BYTES: usize = 128;

/// The state of a shard's reconciler task.
pub struct Work<D: Disk> {
    /// The state on which the tasks work.
    pub log: Rc<ShardLog>,
    pub(super) commit: Commit<D>,
    pub(super) host: Rc<dyn Host>,
    /// The store's key for hashing dedupe keys.
    pub(super) hash_key: [u8; 16],
    /// A `start_over` task is running.
    is_resetting: Cell<bool>,
    /// The latest epoch for which the watermark and offset were frozen.
    frozen_in: Cell<Option<u64>>,
    is_retrying_parked: Cell<bool>,
}

impl<D: Disk> Work<D> {
    /// Creates the task's state. [`Work::start`] runs it.
    pub fn new(
        log: Rc<ShardLog>,
        commit: Commit<D>,
        host: Rc<dyn Host>,
        hash_key: [u8; 16],
    ) -> Rc<Work<D>> {
        Rc::new(Work {
            log,
            commit,
            host,
            hash_key,
            is_resetting: Cell::new(false),
            frozen_in: Cell::new(None),
            is_retrying_parked: Cell::new(false),
        })
    }

    /// Spawns the reconciler task.
    pub fn start(self: &Rc<Self>) {
        let task = run(Rc::clone(self));
        self.host.spawn(TaskClass::Commit, Box::pin(task));
    }

    pub(super) fn store(&self) -> &Store<D> {
        self.commit.store()
    }

    fn turn(self: &Rc<Self>) {
        self.follow_epoch();
        self.retry_parked_if_due();
        if self.log.take_flush() {
            self.commit.write_marks();
            mutations::point("dual.marks_due");
        }
        let actions = self.log.decide();
        self.log.release_fleet(&actions.release);
        if actions.more {
            self.log.wake_work();
        }
        if !actions.republish.is_empty() {
            self.log
                .republish(&actions.republish, &self.store().state());
        }
        if !actions.complete_local.is_empty() {
            let task = complete_local(Rc::clone(self), actions.complete_local);
            self.host.spawn(TaskClass::Commit, Box::pin(task));
        }
    }

    /// Starts a retry of the *parked* hooks, which the log has rejected permanently, if one is due.
    fn retry_parked_if_due(self: &Rc<Self>) {
        if self.log.is_parked_retry_due() && !self.is_retrying_parked.replace(true) {
            let task = republish_parked(Rc::clone(self));
            self.host.spawn(TaskClass::Commit, Box::pin(task));
        }
    }

    /// If the log has lost records, freezes the watermark and offset immediately and starts a full
    /// republish.
    fn follow_epoch(self: &Rc<Self>) {
        let epoch = self.log.core().epoch();
        if self.log.epoch.get() == epoch {
            return;
        }
        let limit = self.store().next_seq();
        // Stop the marks and discard the old confirmations now, even if the republish for an earlier loss is still
        // running.
        if self.frozen_in.replace(Some(epoch)) != Some(epoch) {
            self.log.freeze(limit);
            self.commit.log_went_back();
        }
        if self.is_resetting.replace(true) {
            return;
        }
        let task = start_over(Rc::clone(self), epoch, limit);
        self.host.spawn(TaskClass::Commit, Box::pin(task));
    }
}

async fn republish_parked<D: Disk>(work: Rc<Work<D>>) {
    feeder::republish_parked(&work).await;
    work.is_retrying_parked.set(false);
}

async fn run<D: Disk>(work: Rc<Work<D>>) {
    loop {
        poll_fn(|cx| work.log.poll_work(cx)).await;
        if work.log.is_closed() {
            return;
        }
        work.turn();
        // Each turn does a bounded amount of work. Yield before the next.
        work.host.yield_now().await;
    }
}

/// Whether the hook is in the store, live or finished. It need not be durable yet.
fn is_stored(state: &State, seq: Seq, id: HookId) -> bool {
    match state.slot_of_seq(seq).and_then(|slot| state.hook(slot)) {
        Some(hook) => {
            assert_eq!(hook.id, id, "another hook at the seq of a carried one");
            true
        }
        None => state.finished().contains(seq),
    }
}

/// Whether the hook is in the store and durable.
fn is_stored_durably(state: &State, seq: Seq, id: HookId) -> bool {
    let hook = state.slot_of_seq(seq).and_then(|slot| state.hook(slot));
    is_stored(state, seq, id) && hook.is_none_or(|hook| hook.is_durable)
}

/// Writes carried hooks that are missing from the WAL in one group, under their original seqs. Each is looked up in
/// the index with no yield before the write, so none can be applied twice.
async fn complete_local<D: Disk>(work: Rc<Work<D>>, seqs: Vec<Seq>) {
    let kept: Vec<(Seq, Kept)> = {
        let pending = work.log.pending();
        let entries = seqs
            .iter()
            .filter_map(|seq| Some((*seq, pending.get(*seq)?)));
        entries.map(|(seq, e)| (seq, e.kept.clone())).collect()
    };
    let record_bytes = |kept: &Kept| RECORD_BYTES + kept.envelope.len() + 2 * kept.sinks.len();
    let bytes = kept.iter().map(|(_, kept)| record_bytes(kept)).sum();
    let first = kept.first().map_or(0, |(_, kept)| record_bytes(kept));
    let ids: Vec<(Seq, HookId)> = kept.iter().map(|(seq, kept)| (*seq, kept.id)).collect();
    let store = work.store().clone();
    let encode = move |builder: &mut GroupBuilder<D>| {
        for (seq, kept) in &kept {
            let is_there = is_stored(&store.state(), *seq, kept.id);
            if !is_there && builder.fits(record_bytes(kept)) {
                builder.hook_again(*seq, &kept.envelope, &kept.extra());
            }
        }
    };
    work.commit.write_hooks(bytes, first, encode).await;
    let durable: Vec<Seq> = {
        let state = work.store().state();
        let here = ids
            .iter()
            .filter(|(seq, id)| is_stored_durably(&state, *seq, *id));
        here.map(|(seq, _)| *seq).collect()
    };
    // A hook that another group applied but has not synced yet is checked again after a backoff.
    // Without the backoff, the reconciler would spin until that sync ends.
    work.log.wrote(&seqs, &durable);
}

/// Durably resets the watermark and offset, then republishes all stored hooks.
async fn start_over<D: Disk>(work: Rc<Work<D>>, epoch: u64, limit: Seq) {
    loop {
        // The *identity*, such as the topic's ID, is set if the log was replaced by another one.
        let identity = work.log.core().node().identity();
        // `hold` keeps the offset below a record that only a newer release can read. It still applies unless the
        // log was replaced.
        let hold = match identity {
            None => work.store().state().meta().offset.hold,
            Some(_) => None,
        };
        let written = work.commit.write_group(1024, 1024, move |builder| {
            builder.record(Record::Offset(IntakeOffset { offset: None, hold }));
            builder.record(Record::Watermark(Watermark::default()));
            if let Some(identity) = identity {
                builder.record(Record::IntakeIdentity(identity));
            }
        });
        if written.await == Outcome::Durable {
            break;
        }
        if work.log.is_closed() {
            return;
        }
        work.host.sleep(AGAIN).await;
    }
    mutations::point("dual.log_forgotten");
    work.log.epoch.set(epoch);
    let node = Arc::clone(work.log.core().node());
    // Wait until the node has checked whether the log was replaced. If that were found only after the republish,
    // every hook would be published twice.
    while node.is_unsure() && !work.log.is_closed() {
        work.host.sleep(AGAIN).await;
    }
    // If the log lost records again meanwhile, the next turn starts over.
    if node.epoch() == epoch {
        let order = RepublishRequest {
            limit,
            read_in: epoch,
            seen: &|_| false,
            timeout: None,
        };
        let fed = feeder::feed(&work, order).await;
        tracing::info!(
            shard = %work.log.id(), records = fed.records, refused = fed.refused,
            unreadable = fed.unreadable,
            "republished the stored hooks to the intake log"
        );
    }
    mutations::point("dual.published_again");
    work.is_resetting.set(false);
    work.log.wake_work();
}
