//! Starts one task for each unfinished job of a shard. Runs on the shard's core.

use std::collections::HashSet;
use std::rc::Rc;

use ankusa_commit::group::Commit;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, Trigger};
use ankusa_delivery::ReplayId;
use ankusa_delivery::dispatch::{Dispatch, StoreBacklog};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::{Disk, Host, Record, ShardId, Store, TaskClass};

use super::dead_letters::DeadLetters;
use super::job::{self, Replayer, Selection};
use super::pace::TICK;
use super::task::Task;
use super::{ReplayState, parts, restored};
use crate::revive::Reviver;

/// Returns the implementation of a job that keeps a cursor, or `None` if its kind is not configured.
pub type Replayers = fn(&Rc<Core>, &Rc<Shard<NodeDisk>>, &Selection) -> Option<Rc<dyn Replayer>>;

/// The parts of a shard that a job uses.
pub struct Handles<D: Disk> {
    pub(super) id: ShardId,
    pub(super) store: Store<D>,
    pub(super) commit: Commit<D>,
    pub(super) dispatch: Dispatch<StoreBacklog<D>>,
}

impl<D: Disk> Handles<D> {
    pub fn of(shard: &Shard<D>) -> Handles<D> {
        Handles {
            id: shard.id,
            store: shard.store.clone(),
            commit: shard.commit.clone(),
            dispatch: shard.dispatch.clone(),
        }
    }

    /// If the queue is full, the caller finds the job unchanged at its next tick.
    pub(super) fn put(&self, record: Record) {
        self.store.enqueue(record);
        self.commit.nudge();
    }
}

/// The runner of one shard.
pub(crate) struct Runner {
    shards: u64,
    reviver: Option<Reviver>,
    /// Without a core, only the jobs that resend dead letters to their own sinks run.
    core: Option<(Rc<Core>, Rc<Shard<NodeDisk>>, Replayers)>,
    unfinished: HashSet<ReplayId>,
}

/// Runs the jobs of a shard until the core stops, and reports those that a restore has paused.
pub async fn supervise(core: Rc<Core>, shard: Rc<Shard<NodeDisk>>, replayers: Replayers) {
    for id in restored::jobs(&shard.store.state()) {
        let id = id.to_string();
        let text = format!("{} {}", restored::message(&id), restored::advice(&id));
        let text = core.config.borrow().in_commands(&text);
        tracing::warn!(replay = %id, shard = %shard.id, "replay_restored: {text}");
    }
    let mut runner = Runner {
        core: Some((Rc::clone(&core), Rc::clone(&shard), replayers)),
        ..Runner::new(
            core.keeper.facts().shards.into(),
            Some(Reviver::of_core(&core)),
        )
    };
    while !core.is_stopping() {
        core.host.sleep(TICK).await;
        publish_restored(&core);
        runner.tick(&shard, core.host.wall_ms());
    }
}

fn publish_restored(core: &Core) {
    let has_jobs = |shard: &Rc<Shard<_>>| !restored::jobs(&shard.store.state()).is_empty();
    let has_jobs = core.shards.borrow().iter().any(has_jobs);
    let metrics = &core.observer.metrics;
    metrics.set_at(Metric::ReplayRestored, 0, has_jobs.into());
}

impl Runner {
    /// Creates the runner for one of `shards` shards, which share each job's rate. Without a reviver, hooks
    /// whose source was unknown are skipped.
    pub(crate) fn new(shards: u64, reviver: Option<Reviver>) -> Runner {
        Runner {
            shards: shards.max(1),
            reviver,
            core: None,
            unfinished: HashSet::new(),
        }
    }

    /// Starts the jobs that were added since the last call. They run on the shard's host.
    pub(crate) fn tick<D: Disk>(&mut self, shard: &Shard<D>, now_ms: u64) {
        let previous = std::mem::take(&mut self.unfinished);
        for (_, part) in parts(&shard.store.state()).filter(|(_, part)| part.state.is_ended()) {
            shard.dispatch.skip_replay(part.id);
        }
        let unfinished: Vec<_> = parts(&shard.store.state())
            .filter(|(_, part)| !part.state.is_ended())
            .collect();
        for (slot, mut part) in unfinished {
            if !previous.contains(&part.id) {
                let selection = job::selection_of(&shard.store.state(), &part);
                let Some(selection) = selection else {
                    // The job selects nothing in this shard.
                    part.state = ReplayState::Done;
                    Handles::of(shard).put(part.state_record(slot, now_ms));
                    continue;
                };
                self.start(shard, part.id, selection);
            }
            self.unfinished.insert(part.id);
        }
        if let Some((core, ..)) = &self.core
            && !previous.is_subset(&self.unfinished)
        {
            core.backups.request_early(Trigger::Admin);
        }
    }

    fn start<D: Disk>(&self, shard: &Shard<D>, id: ReplayId, selection: Selection) {
        let replayer = match &self.core {
            None if selection.skips_decisions => return,
            _ if !selection.stores_cursor() => {
                let mut own = DeadLetters::new(Handles::of(shard), self.reviver.clone());
                own.core = self.core.clone().map(|(core, shard, _)| (core, shard));
                Some(Rc::new(own) as Rc<dyn Replayer>)
            }
            Some((core, shard, replayers)) => replayers(core, shard, &selection),
            None => return,
        };
        let core = self.core.as_ref().map(|(core, ..)| Rc::clone(core));
        let task = Task::new(Handles::of(shard), core, id, selection, replayer);
        (shard.commit.host()).spawn(TaskClass::Dispatch, Box::pin(task.run(self.shards)));
    }
}
