//! Asks GitHub to send again the deliveries that never succeeded. They then arrive like any other hook.
//!
//! Each source with `backfill` has a worker. It runs when the node becomes ready or becomes the fleet's
//! leader, and then periodically. Its position is a row of shard 0. Runs on core 0.

mod github;
mod plan;
mod worker;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_config::{Config, managed};
use ankusa_cores::Core;
use ankusa_fleet::Membership;
use ankusa_health::{Health, readiness};
use ankusa_runtime::metrics::{BackfillFault, Metric};
use ankusa_runtime::names::SourceId;
use ankusa_wal::{Host, TaskClass};

pub use plan::GIVEN_UP_MAX;
pub use worker::{Run, Worker};

const TICK: Duration = Duration::from_secs(1);
/// A ready node is checked only at this interval, because each check syncs the disk.
const READY_CHECK_US: u64 = 5_000_000;

/// The backfills of a node.
pub struct Backfills {
    core: Rc<Core>,
    health: Health,
    membership: Membership,
    workers: RefCell<BTreeMap<SourceId, Rc<Worker>>>,
    /// Whether the node accepts hooks. No redelivery is requested while it does not, because that would fail and use up
    /// one of the event's attempts.
    is_ready: Cell<bool>,
    /// The number of checks that found the node unready. A change makes each worker run as soon as the node is
    /// ready.
    unready_checks: Cell<u64>,
}

impl Backfills {
    /// Starts the task that keeps one worker running for each source with `backfill`. Call it on core 0.
    pub fn start(core: &Rc<Core>, health: &Health, membership: &Membership) -> Rc<Backfills> {
        let backfills = Rc::new(Backfills {
            health: health.clone(),
            membership: membership.clone(),
            core: Rc::clone(core),
            workers: RefCell::default(),
            is_ready: Cell::new(false),
            unready_checks: Cell::new(0),
        });
        core.host()
            .start(TaskClass::Dispatch, Rc::clone(&backfills).supervise());
        backfills
    }

    /// The current workers, sorted by tenant and source.
    pub fn workers(&self) -> Vec<Rc<Worker>> {
        self.workers.borrow().values().cloned().collect()
    }

    /// The worker of a source, under the current configuration.
    pub fn worker(self: &Rc<Self>, tenant: &str, source: &str) -> Option<Rc<Worker>> {
        if self.core.is_serving() {
            self.configure(&self.core.config());
        }
        self.workers
            .borrow()
            .get(&SourceId::owned(tenant, source))
            .cloned()
    }

    /// Checks whether the node accepts hooks, and tells the workers and the fleet. The check syncs the disk.
    pub async fn check_readiness(&self) -> bool {
        let is_ready = readiness::whole(&self.core, &self.health).await.is_ready;
        self.is_ready.set(is_ready);
        if let Some(fleet) = self.membership.shared() {
            fleet.registry.report_readiness(is_ready);
        }
        self.unready_checks
            .set(self.unready_checks.get() + u64::from(!is_ready));
        is_ready
    }

    async fn supervise(self: Rc<Self>) {
        let (core, mut applied, mut check_us) = (&self.core, std::sync::Weak::new(), 0);
        let mut raised = Vec::new();
        while !core.is_stopping() {
            let current = Arc::downgrade(&core.config());
            if core.is_serving() && !current.ptr_eq(&applied) {
                applied = current;
                self.configure(&core.config());
                self.delete_unused_rows().await;
            }
            let is_due = !self.is_ready.get() || core.host().mono_us() >= check_us;
            if is_due && !self.workers.borrow().is_empty() {
                self.check_readiness().await;
                check_us = core.host().mono_us() + READY_CHECK_US;
            }
            self.set_gauges(&mut raised);
            core.host().sleep(TICK).await;
        }
    }

    /// Sets the fault gauge of each source. `raised` lists the series that the previous call set to 1, so that this
    /// call can clear them.
    fn set_gauges(&self, raised: &mut Vec<usize>) {
        let (metrics, now_ms) = (self.core.metrics(), self.core.host().wall_ms());
        for series in raised.drain(..) {
            metrics.set_at(Metric::SourceBackfillFault, series, 0);
        }
        for (SourceId { source, .. }, worker) in self.workers.borrow().iter() {
            let first = metrics.registry().source(source).index() * BackfillFault::ALL.len();
            for fault in BackfillFault::ALL.iter().copied() {
                if worker.has_fault(fault, now_ms) {
                    raised.push(first + fault as usize);
                    metrics.set_at(Metric::SourceBackfillFault, first + fault as usize, 1);
                }
            }
        }
    }

    /// Starts a worker for each source with `backfill` in `config`, and stops those whose settings have changed or
    /// are gone.
    fn configure(self: &Rc<Self>, config: &Config) {
        let Ok(home) = self.core.home() else { return };
        let mut old = self.workers.take();
        for source in &config.catalog().in_file {
            let Some(settings) = &source.as_written().backfill else {
                continue;
            };
            let name = SourceId::owned(&source.tenant, &source.name);
            let is_unchanged = old
                .get(&name)
                .is_some_and(|worker| worker.config == *settings);
            let worker = is_unchanged
                .then(|| old.remove(&name))
                .flatten()
                .unwrap_or_else(|| {
                    let (state, key) = (
                        home.store.state(),
                        managed::key(&source.tenant, &source.name),
                    );
                    let stored = state.table(table::BACKFILL).get(key.as_bytes());
                    let worker = Rc::new(Worker::new(name.clone(), Arc::clone(settings), stored));
                    drop(state);
                    self.core.host().start(
                        TaskClass::Dispatch,
                        Rc::clone(&worker).serve(Rc::clone(self)),
                    );
                    worker
                });
            self.workers.borrow_mut().insert(name, worker);
        }
        old.values().for_each(|worker| worker.is_retired.set(true));
    }

    async fn delete_unused_rows(&self) {
        let Ok(home) = self.core.home() else { return };
        let used: Vec<_> = (self.workers.borrow().keys())
            .map(|SourceId { tenant, source }| managed::key(tenant, source))
            .collect();
        let mut batch = Batch::default();
        for (key, _) in home.store.state().table(table::BACKFILL).iter() {
            if !used.iter().any(|used| used.as_bytes() == key) {
                batch.delete(table::BACKFILL, key);
            }
        }
        if batch.bytes() > 0 {
            // The store reports its own faults, and the next reload or start repeats the write.
            let _ = home.commit.write_rows(batch).await;
        }
    }
}
