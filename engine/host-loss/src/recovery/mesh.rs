//! Startup recovery across the cores of a node. Core 0 drives it, and each shard's work runs on its own core.
//!
//! Invariants: the per-shard recovery state exists only during a run. A request to another core goes through the
//! *mesh*, the cores' inboxes, and always completes, with an error if that core stops. Runs on shard cores.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::log::{Intake, Obstacle};
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::{Core, PerCore};
use ankusa_intake::question;
use ankusa_recovery::boot::{History, run_with};
use ankusa_recovery::port::{PortError, PortFuture, Progress};
use ankusa_recovery::{Applied, Refusal, Summary};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::erased::ErasedIds;
use ankusa_runtime::metrics::{Metric, ReplayResult};
use ankusa_runtime::with_polling;
use ankusa_storage::recover::{Facts, Part, RecoveryPort, RecoveryTarget, ShardRecovery, failed};
use ankusa_wal::data_dir::{StoreFacts, StoreOrigin};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Host, ShardId, TaskClass};

use super::current_sources::serving_sources;
use super::heal::{self, Healing};
use super::{options, subject_bytes_max};

/// The interval between progress log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Opens an additional shard on a core. Its error is a message for the operator.
pub type OpenShard =
    Arc<dyn Fn(&Core, StoreFacts, ShardId) -> LocalFuture<Result<(), String>> + Send + Sync>;

/// The state of each shard of a core during the recovery.
type Recovering = PerCore<RefCell<BTreeMap<ShardId, Rc<ShardRecovery<NodeDisk>>>>>;

/// Runs startup recovery. Call it on core 0, after every core has opened its shards and its log producer. On `Ok`, the
/// node may start serving. `history` tells whether the node ID is new, and which log position its newest backup has
/// reached.
///
/// # Cancel safety
/// Dropping the future is like a crash: applied records stay, and the next startup continues.
pub async fn at_boot(
    core: &Rc<Core>,
    erased: &Arc<ErasedIds>,
    intake: &Arc<Intake>,
    home: &HomeKeeper,
    history: History,
    open_shard: OpenShard,
) -> Result<Summary, Refusal> {
    let config = core.config();
    let Some(settings) = &config.intake else {
        return Ok(Summary::default());
    };
    let options = options(&config, settings, usize::from(home.facts().shards));
    let healing = Healing::of(&home.facts());
    let target = MeshTarget {
        core: Rc::clone(core),
        intake: Arc::clone(intake),
        home: home.clone(),
        open_shard,
        erased: Arc::clone(erased),
        recovering: PerCore::new(core.cores()),
        replays: options.replay,
        logged_us: Cell::new(core.host().mono_us()),
        counted: Cell::new(Applied::default()),
    };
    let port = Rc::new(RecoveryPort(target));
    let (driving, log) = (Rc::clone(&port), Arc::clone(intake));
    let host = core.shared_host();
    let driven = core.host().within(TaskClass::Commit, async move {
        with_polling(
            &*host,
            run_with(log.adapter.log(), &*driving, &options, &history),
        )
        .await
    });
    let gone = || Err(Refusal::Node(failed("the commit queue is closed")));
    let summary = driven.await.unwrap_or_else(gone);
    if let Ok(summary) = &summary {
        port.0.count(summary.counts);
        let result = ReplayResult::SkippedUnknown as usize;
        let registry = core.registry();
        // Records in an unknown format are skipped either by the reader of the log or by a shard. `count` has already
        // added those that the shards skipped (`held`), so add only the others.
        let by_headers = summary.skipped_unknown() - summary.counts.held;
        registry.node_add(Metric::IntakeReplay, result, by_headers);
        port.0.log_repairs(&healing).await;
    }
    let recovering = port.0.recovering.clone();
    port.0
        .on_every_core(move |core| recovering.get(core).borrow_mut().clear());
    summary
}

struct MeshTarget {
    core: Rc<Core>,
    intake: Arc<Intake>,
    home: HomeKeeper,
    open_shard: OpenShard,
    erased: Arc<ErasedIds>,
    recovering: Recovering,
    replays: bool,
    logged_us: Cell<u64>,
    counted: Cell<Applied>,
}

/// The recovery state of one shard of this core, created on first use.
fn part(
    core: &Rc<Core>,
    erased: &Arc<ErasedIds>,
    recovering: &Recovering,
    shard: ShardId,
    origin: StoreOrigin,
    replays: bool,
) -> Result<Rc<ShardRecovery<NodeDisk>>, PortError> {
    let known = recovering.get(core).borrow().get(&shard).cloned();
    if let Some(part) = known {
        return Ok(part);
    }
    let made = Rc::new(new_part(core, erased, shard, origin, replays)?);
    (recovering.get(core).borrow_mut()).insert(shard, Rc::clone(&made));
    Ok(made)
}

/// Prepares an open shard of this core for applying records with the current configuration.
pub(crate) fn new_part(
    core: &Rc<Core>,
    erased: &Arc<ErasedIds>,
    shard: ShardId,
    origin: StoreOrigin,
    replays: bool,
) -> Result<ShardRecovery<NodeDisk>, PortError> {
    let shards = core.shards();
    let open = shards.iter().find(|open| open.id == shard);
    let open = open.ok_or_else(|| failed(format_args!("shard {shard} is not open")))?;
    let config = core.config();
    let host = core.shared_host();
    let (hash_key, router) = (core.hash_key(), Rc::clone(core.claims()));
    let mut sources = serving_sources(&config, hash_key, host.clone(), router);
    sources.erased = Arc::clone(erased);
    let (damaged, lost) = heal::watched(&Healing::of(&core.store().facts()), shard);
    let settings = Part {
        origin,
        give_up: false,
        replays,
        damaged,
        lost,
        group_bytes: config.wal.group_max_bytes as usize,
        subject_bytes_max: subject_bytes_max(&config, core.store().facts().shards),
        patience: None,
    };
    Ok(ShardRecovery::new(
        open.clone(),
        host,
        Rc::new(sources),
        settings,
    ))
}

impl MeshTarget {
    fn core_of(&self, shard: ShardId) -> usize {
        usize::from(shard.0) % self.core.cores().max(1)
    }

    /// Runs `work` on core `to`. The work starts immediately, not when the returned future is first polled.
    fn on<T, W>(&self, to: usize, work: W) -> PortFuture<'_, T>
    where
        T: Send + 'static,
        W: FnOnce(&Rc<Core>) -> LocalFuture<Result<T, PortError>> + Send + 'static,
    {
        let (answering, asked) = question();
        let call = move |core: &Rc<Core>| {
            let done = work(core);
            core.host().start(TaskClass::Commit, async move {
                answering.answer(Ok(done.await));
            });
        };
        if to == self.core.index() {
            call(&self.core);
        } else {
            self.core.send(to, call);
        }
        Box::pin(async move {
            asked
                .await
                .map_err(|_| failed(format_args!("core {to} stopped")))?
        })
    }

    /// Logs which hooks the replay has recovered, and which are lost, in each shard whose damaged data was discarded
    /// earlier by `wal repair` or by an interrupted `recover`.
    async fn log_repairs(&self, healing: &[Healing]) {
        for healing in healing {
            let back = self.on_shard(healing.shard(), |part| {
                Box::pin(std::future::ready(Ok(part.apply.back())))
            });
            let lines = back.await.map(|back| healing.report(&back));
            for line in lines.unwrap_or_default() {
                tracing::warn!("{line}");
            }
        }
    }

    fn on_every_core(&self, work: impl Fn(&Rc<Core>) + Clone + Send + 'static) {
        for to in 0..self.core.cores() {
            let work = work.clone();
            self.core.send(to, move |core| work(core));
        }
    }

    /// Advances the replay metrics to these totals.
    fn count(&self, now: Applied) {
        let before = self.counted.replace(now);
        let registry = self.core.registry();
        let results = [
            (ReplayResult::Applied, now.applied - before.applied),
            (ReplayResult::Present, now.present - before.present),
            (ReplayResult::Collision, now.collided - before.collided),
            (ReplayResult::Unroutable, now.unroutable - before.unroutable),
            (ReplayResult::SkippedUnknown, now.held - before.held),
        ];
        for (result, by) in results.into_iter().filter(|(_, by)| *by > 0) {
            registry.node_add(Metric::IntakeReplay, result as usize, by);
        }
    }
}

impl RecoveryTarget for MeshTarget {
    type Disk = NodeDisk;

    fn host(&self) -> &dyn Host {
        self.core.host()
    }

    fn facts(&self) -> &dyn Facts {
        &self.home
    }

    fn shard_count(&self) -> u16 {
        self.home.facts().shards
    }

    fn open_shard(&self, shard: ShardId) -> PortFuture<'_, ()> {
        let (facts, open_shard) = (self.home.facts(), Arc::clone(&self.open_shard));
        self.on(self.core_of(shard), move |core| {
            let opened = open_shard(core, facts, shard);
            Box::pin(async move { opened.await.map_err(failed) })
        })
    }

    fn on_shard<T, W>(&self, shard: ShardId, work: W) -> PortFuture<'_, T>
    where
        T: Send + 'static,
        W: FnOnce(Rc<ShardRecovery<NodeDisk>>) -> PortFuture<'static, T> + Send + 'static,
    {
        let (origin, replays) = (self.home.facts().origin, self.replays);
        let (erased, recovering) = (Arc::clone(&self.erased), self.recovering.clone());
        self.on(self.core_of(shard), move |core| {
            match part(core, &erased, &recovering, shard, origin, replays) {
                Ok(part) => work(part),
                Err(error) => Box::pin(std::future::ready(Err(error))),
            }
        })
    }

    fn progress(&self, progress: Progress) {
        match progress {
            Progress::Waiting(refusal) => {
                let why = self.intake.topic.way_on(&refusal);
                if self
                    .intake
                    .status
                    .set_obstacle(Obstacle::of(&refusal), Some(why.clone()))
                {
                    tracing::warn!("not ready: {why}");
                }
            }
            Progress::Replaying {
                partition,
                read_below,
                head,
                counts,
            } => {
                self.intake.status.set_boot_reason(None);
                self.count(counts);
                let now_us = self.core.host().mono_us();
                if now_us.saturating_sub(self.logged_us.get()) > LOG_INTERVAL.as_micros() as u64 {
                    self.logged_us.set(now_us);
                    tracing::info!(
                        partition,
                        read_below,
                        head,
                        records = counts.records,
                        "replaying the intake log"
                    );
                }
            }
            Progress::Republishing(shard) => {
                // Republishing logs its own progress.
                let why = format!("shard {shard} is republishing stored hooks to the intake log");
                self.intake.status.set_boot_reason(Some(why));
            }
            // The warning was already logged where it arose.
            Progress::Warning(_) => {}
        }
    }
}
