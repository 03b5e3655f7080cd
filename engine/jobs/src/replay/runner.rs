//! Starts one task for each unfinished replay job of a shard. Runs on the shard's core.
//!
//! [`supervise`] reads the shard's jobs at every tick, so whoever stores a job need not notify it. The archive, the
//! history and the backups are in other crates, and a job reaches them through [`Environment`].

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::group::Commit;
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::ReplayId;
use ankusa_delivery::dispatch::{Dispatch, StoreBacklog};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::erased::ErasedIds;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::{Disk, Host, Record, ShardId, Store, TaskClass};

use super::dead_letters::DeadLetters;
use super::job::{self, Replayer, Selection};
use super::pace::TICK;
use super::task::Task;
use super::{ReplayState, parts, restored};
use crate::revive::Reviver;

/// What the jobs need from the other services of the node.
pub trait Environment {
    /// Returns the implementation of a job that stores a cursor, or `None` if its kind is not configured.
    fn replayer(
        &self,
        core: &Rc<Core>,
        shard: &Rc<Shard<NodeDisk>>,
        selection: &Selection,
    ) -> Option<Rc<dyn Replayer>>;

    /// The hooks that no job may store again.
    fn erased(&self) -> &Arc<ErasedIds>;

    /// Whether backups are enabled.
    fn has_backups(&self) -> bool;

    /// Requests a backup ahead of the schedule. Returns, for each backup store, the number of backups that had begun
    /// before the request.
    fn request_backup(&self) -> Vec<u64>;

    /// The outcome of the backups that began after `request_backup` returned `begun`. `None` until one has succeeded or
    /// all have failed.
    fn backup_outcome(&self, begun: &[u64]) -> Option<Result<(), String>>;
}

/// The components of a shard that a job uses.
pub struct Handles<D: Disk> {
    pub(super) id: ShardId,
    pub(super) store: Store<D>,
    pub(super) commit: Commit<D>,
    pub(super) dispatch: Dispatch<StoreBacklog<D>>,
}

impl<D: Disk> Handles<D> {
    /// Clones the handles of `shard`, so that a task can keep them.
    pub fn of(shard: &Shard<D>) -> Handles<D> {
        Handles {
            id: shard.id,
            store: shard.store.clone(),
            commit: shard.commit.clone(),
            dispatch: shard.dispatch.clone(),
        }
    }

    /// Queues a record for the shard's next commit. If the queue is full, the record is dropped, and the caller finds
    /// the job unchanged at its next tick.
    pub(super) fn put(&self, record: Record) {
        self.store.enqueue(record);
        self.commit.nudge();
    }
}

/// The core and the shard on which a job runs, and the services of their node.
#[derive(Clone)]
pub struct Site {
    /// The core that owns the shard.
    pub core: Rc<Core>,
    /// The shard that stores this part of the job.
    pub shard: Rc<Shard<NodeDisk>>,
    /// Gives the job the kinds of replay, the erasures and the backups of other crates.
    pub environment: Rc<dyn Environment>,
}

/// The runner of one shard.
pub(crate) struct Runner {
    shards: u64,
    reviver: Option<Reviver>,
    /// Where the jobs run. If it is `None`, only the jobs that resend dead letters to their own sinks run.
    site: Option<Site>,
    unfinished: HashSet<ReplayId>,
}

/// Runs the jobs of a shard until the core stops, and reports those that a restore has paused.
pub async fn supervise(
    core: Rc<Core>,
    shard: Rc<Shard<NodeDisk>>,
    environment: Rc<dyn Environment>,
) {
    for id in restored::jobs(&shard.store.state()) {
        let id = id.to_string();
        let text = format!("{} {}", restored::message(&id), restored::advice(&id));
        let text = core.config().in_commands(&text);
        tracing::warn!(replay = %id, shard = %shard.id, "replay_restored: {text}");
    }
    let mut runner = Runner {
        site: Some(Site {
            core: Rc::clone(&core),
            shard: Rc::clone(&shard),
            environment,
        }),
        ..Runner::new(
            core.store().facts().shards.into(),
            Some(Reviver::of_core(&core)),
        )
    };
    while !core.is_stopping() {
        core.host().sleep(TICK).await;
        publish_restored(&core);
        runner.tick(&shard, core.host().wall_ms());
    }
}

fn publish_restored(core: &Core) {
    let has_jobs = |shard: &Rc<Shard<_>>| !restored::jobs(&shard.store.state()).is_empty();
    let has_jobs = core.shards().iter().any(has_jobs);
    let metrics = core.metrics();
    metrics.set_at(Metric::ReplayRestored, 0, has_jobs.into());
}

impl Runner {
    /// Creates the runner for one of `shards` shards, which share each job's rate. Without a reviver, hooks
    /// whose source was unknown are skipped.
    pub(crate) fn new(shards: u64, reviver: Option<Reviver>) -> Runner {
        Runner {
            shards: shards.max(1),
            reviver,
            site: None,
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
        if let Some(Site { environment, .. }) = &self.site
            // A job has ended since the last tick. A backup records that, so that a restore does not bring the job
            // back.
            && !previous.is_subset(&self.unfinished)
        {
            environment.request_backup();
        }
    }

    fn start<D: Disk>(&self, shard: &Shard<D>, id: ReplayId, selection: Selection) {
        let replayer = match &self.site {
            None if selection.skips_decisions => return,
            _ if !selection.stores_cursor() => {
                let mut own = DeadLetters::new(Handles::of(shard), self.reviver.clone());
                own.site = self.site.clone();
                Some(Rc::new(own) as Rc<dyn Replayer>)
            }
            Some(Site {
                core,
                shard,
                environment,
            }) => environment.replayer(core, shard, &selection),
            None => return,
        };
        let core = self.site.as_ref().map(|Site { core, .. }| Rc::clone(core));
        let environment = self.site.as_ref().map(|site| Rc::clone(&site.environment));
        let task = Task::new(
            Handles::of(shard),
            core,
            environment,
            id,
            selection,
            replayer,
        );
        (shard.commit.host()).spawn(TaskClass::Dispatch, Box::pin(task.run(self.shards)));
    }
}
