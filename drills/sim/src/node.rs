//! A simulated node: its cores, startup and clean stop. The cores are assembled as in the real node, on
//! simulated disks.

use std::cell::{Cell, RefCell};
use std::io::Write as _;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ankusa_commit::claims::{ClaimRouter, ClaimStore};
use ankusa_commit::dual::NodeLog;
use ankusa_commit::group::{GroupLimits, QueueLimits};
use ankusa_config::{Config, Env, load};
use ankusa_cores::ingest::{Ingest, IngestLimits, IngestParts, Readiness, SourceTable};
use ankusa_cores::shard::{CoreObserver, Shard, ShardParts};
use ankusa_delivery::dispatch::Limits;
use ankusa_limits::budget::Budgets;
use ankusa_recovery::Refusal;
use ankusa_runtime::metrics::{MetricsConfig, Registry};
use ankusa_wal::disk::sim::SimDisk;
use ankusa_wal::sim::{SimHost, SimWorld};
use ankusa_wal::{Host, OpenError, ShardId, StoreConfig, SyncMode, TaskClass};

use super::dual::Dual;
use super::sinks::Sinks;
use super::wire::Wires;

/// Shards of the simulated store.
pub const SHARDS: usize = 2;

const STORE_UUID: [u8; 16] = *b"simulated store!";
const HASH_KEY: [u8; 16] = *b"0123456789abcdef";
const DEADLINE_US: u64 = 15_000_000;
const SWEEP: Duration = Duration::from_millis(100);

const CONFIG: &str = "\
http: { ip: 127.0.0.1 }
sources:
  plain:
    verify: { type: none }
    sinks: [ { name: first, type: log } ]
  keyed:
    verify: { type: none }
    # The client's requests with one key stand for retries, although their bodies and URLs differ.
    dedupe: { header: x-key, on_mismatch: ignore, per_url: false }
    sinks: [ { name: first, type: log }, { name: second, type: log } ]
";

/// The node settings that a seed determines. They stay the same across restarts.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The segment size in bytes.
    pub segment_bytes: u64,
    /// The maximum number of groups in flight.
    pub groups_inflight: usize,
    /// How a group is made durable.
    pub sync: SyncMode,
    /// The size of the cache that serves reads right after an ack.
    pub cache_bytes_max: usize,
    /// A checkpoint is due after this many segments.
    pub checkpoint_segments: u32,
    /// Whether hooks are archived.
    pub archive: bool,
}

impl Shape {
    /// The store's settings.
    pub fn store(&self, shard: usize) -> StoreConfig {
        StoreConfig {
            shard: ShardId(shard as u16),
            store_uuid: STORE_UUID,
            hash_key: HASH_KEY,
            segment_bytes: self.segment_bytes,
            sync: self.sync,
            groups_inflight: self.groups_inflight,
            group_bytes_max: 16 << 10,
            group_records_max: 32,
            min_free_bytes: 0,
            cache_bytes_max: self.cache_bytes_max,
            checkpoint_segments: self.checkpoint_segments,
            checkpoint_log_bytes: 1 << 20,
            relocate_below_percent: 40,
            ..StoreConfig::default()
        }
    }
}

fn config(shape: Shape) -> &'static Arc<Config> {
    static CONFIG_READ: [OnceLock<Arc<Config>>; 2] = [const { OnceLock::new() }; 2];
    CONFIG_READ[usize::from(shape.archive)].get_or_init(|| {
        let read = || {
            let mut file = tempfile::NamedTempFile::new()?;
            file.write_all(CONFIG.as_bytes())?;
            anyhow::Ok(load(Some(file.path()), &Env::of(&[]))?.config)
        };
        match read() {
            Ok(mut config) => {
                config.archive.enabled = shape.archive;
                Arc::new(config)
            }
            Err(error) => panic!("the simulation's configuration: {error:#}"),
        }
    })
}

/// The progress of a node's startup.
pub enum Stage {
    /// Some core does not serve yet.
    Booting,
    /// All cores serve.
    Serving,
    /// A core failed to start.
    Failed(Failure),
}

/// One core.
pub struct Core {
    budgets: Arc<Budgets>,
    /// The core's simulated clock and task scheduler.
    pub host: Rc<SimHost>,
    /// Its shards, the home shard first.
    pub shards: RefCell<Vec<Rc<Shard<SimDisk>>>>,
    /// The pipeline, once it serves.
    pub ingest: RefCell<Option<Rc<Ingest<SimDisk>>>>,
    desk: Rc<ClaimRouter>,
    failure: RefCell<Option<Failure>>,
    is_open: Cell<bool>,
    may_serve: Cell<bool>,
}

impl Core {
    /// The core's dedupe claims.
    pub fn desk(&self) -> &Rc<ClaimRouter> {
        &self.desk
    }
}

/// Why a core failed to start.
pub enum Failure {
    /// A shard does not open.
    Open(usize, OpenError),
    /// Recovery refused to continue.
    Recovery(Refusal),
}

/// One run of the node process.
pub struct Node {
    /// Its cores.
    pub cores: Vec<Rc<Core>>,
    log: Option<(Dual, Arc<NodeLog>)>,
    world: SimWorld,
    is_alive: Rc<Cell<bool>>,
    stopped: Rc<Cell<usize>>,
    unclean: Rc<Cell<usize>>,
    _wires: Rc<Wires>,
}

impl Node {
    /// Starts a node with `cores` cores on `disks`, one disk per shard.
    pub fn start(
        world: &SimWorld,
        shape: Shape,
        disks: &[SimDisk],
        sinks: &Rc<Sinks>,
        cores: usize,
        dual: Option<&Dual>,
    ) -> Node {
        let is_alive = Rc::new(Cell::new(true));
        let wires = Wires::new(world, cores, Rc::clone(&is_alive));
        let registry = Registry::new(MetricsConfig {
            cores,
            sources: vec!["plain".into(), "keyed".into()],
            sinks: vec!["first".into(), "second".into()],
            with_intake: dual.is_some(),
        });
        let budgets = Budgets::new(disks.len());
        let cores: Vec<Rc<Core>> = (0..cores)
            .map(|index| {
                let host = world.host();
                let (send, from) = (Rc::clone(&wires), Rc::clone(&host));
                let desk = Rc::new(ClaimRouter::new(
                    index as u16,
                    cores,
                    1 << 20,
                    DEADLINE_US,
                    Box::new(move |to, message| send.send(&from, (index, to), message)),
                ));
                wires.plug(index, &desk);
                Rc::new(Core {
                    host,
                    desk,
                    budgets: Arc::clone(&budgets),
                    shards: RefCell::default(),
                    ingest: RefCell::default(),
                    failure: RefCell::default(),
                    is_open: Cell::new(false),
                    may_serve: Cell::new(dual.is_none()),
                })
            })
            .collect();
        let log = dual.map(|dual| (dual.clone(), dual.node_log(cores.len())));
        for (index, core) in cores.iter().enumerate() {
            let own: Vec<(usize, SimDisk)> = (index..disks.len())
                .step_by(cores.len())
                .map(|shard| (shard, disks[shard].clone()))
                .collect();
            let boot = boot(
                Rc::clone(core),
                index,
                shape,
                own,
                Rc::clone(sinks),
                Arc::clone(&registry),
                log.clone(),
            );
            core.host.spawn(TaskClass::Ingest, Box::pin(boot));
            core.host
                .spawn(TaskClass::Ingest, Box::pin(sweep(Rc::clone(core))));
        }
        if let Some((dual, node_log)) = &log {
            let (dual, node_log) = (dual.clone(), Arc::clone(node_log));
            let all = cores.clone();
            node_log.will_ask();
            let lead = async move {
                let host = Rc::clone(&all[0].host);
                while !all.iter().all(|core| core.is_open.get()) {
                    host.sleep(Duration::from_millis(1)).await;
                }
                let recovered = dual.recover(all.clone(), config(shape), HASH_KEY).await;
                if let Err(refusal) = recovered {
                    *all[0].failure.borrow_mut() = Some(Failure::Recovery(refusal));
                    return;
                }
                for core in &all {
                    core.may_serve.set(true);
                }
                let cores = all.iter().map(Rc::downgrade).collect();
                drop(all);
                dual.keep(host, node_log, cores).await;
            };
            cores[0].host.spawn(TaskClass::Dispatch, Box::pin(lead));
        }
        Node {
            cores,
            log,
            world: world.clone(),
            is_alive,
            stopped: Rc::default(),
            unclean: Rc::default(),
            _wires: wires,
        }
    }

    /// The progress of the startup.
    pub fn stage(&self) -> Stage {
        for core in &self.cores {
            if let Some(failure) = core.failure.borrow_mut().take() {
                return Stage::Failed(failure);
            }
        }
        if self.cores.iter().all(|core| core.ingest.borrow().is_some()) {
            Stage::Serving
        } else {
            Stage::Booting
        }
    }

    /// Every shard that is open.
    pub fn shards(&self) -> Vec<Rc<Shard<SimDisk>>> {
        let all = self
            .cores
            .iter()
            .flat_map(|core| core.shards.borrow().clone());
        all.collect()
    }

    /// The number of log losses that the node has detected, and the number that all shards have durably
    /// recorded.
    pub fn log_losses(&self) -> (u64, u64) {
        let Some((_, log)) = &self.log else {
            return (0, 0);
        };
        let seen = log.epoch();
        let shards = self.shards();
        let mut logs = shards.iter().filter_map(|shard| shard.log());
        let is_noted = logs.all(|log| log.is_in(seen));
        (seen, seen.saturating_sub(u64::from(!is_noted)))
    }

    /// Begins a clean stop.
    pub fn stop(&self) {
        for core in &self.cores {
            let (core, stopped, unclean) = (
                Rc::clone(core),
                Rc::clone(&self.stopped),
                Rc::clone(&self.unclean),
            );
            let (host, log) = (Rc::clone(&core.host), self.log.clone());
            let end = async move {
                if let Some(ingest) = core.ingest.borrow().as_ref() {
                    ingest.close();
                }
                let shards = core.shards.borrow().clone();
                for shard in &shards {
                    let was_quiet = shard.dispatch.stop(Duration::from_secs(5)).await;
                    shard.commit.drain().await;
                    unclean.set(unclean.get() + usize::from(!was_quiet));
                }
                if let Some((dual, node_log)) = &log {
                    dual.ask_head(node_log).await;
                }
                for shard in shards {
                    if log.is_some() {
                        shard.commit.settle_marks(Duration::from_secs(2)).await;
                    }
                    if shard.store.close().await.is_err() {
                        unclean.set(unclean.get() + 1);
                    }
                }
                stopped.set(stopped.get() + 1);
            };
            host.spawn(TaskClass::Ingest, Box::pin(end));
        }
    }

    /// `None` until the stop has finished, and then whether it was clean, with all state written.
    pub fn is_stopped(&self) -> Option<bool> {
        (self.stopped.get() == self.cores.len()).then(|| self.unclean.get() == 0)
    }

    /// Kills the process immediately.
    pub fn kill(self) {
        self.is_alive.set(false);
        for core in &self.cores {
            self.world.kill(&core.host);
        }
        self.forget();
    }

    /// Releases the node's state. Call it after the node's tasks have been removed from the world.
    pub fn forget(self) {
        self.is_alive.set(false);
        for core in &self.cores {
            core.ingest.borrow_mut().take();
            core.shards.borrow_mut().clear();
        }
    }
}

async fn boot(
    core: Rc<Core>,
    index: usize,
    shape: Shape,
    own: Vec<(usize, SimDisk)>,
    sinks: Rc<Sinks>,
    registry: Arc<Registry>,
    log: Option<(Dual, Arc<NodeLog>)>,
) {
    let config = config(shape);
    let host = Rc::clone(&core.host) as Rc<dyn Host>;
    let observer = match CoreObserver::new(&registry, index, config) {
        Ok(observer) => observer,
        Err(why) => panic!("{why}"),
    };
    let way = log
        .as_ref()
        .map(|(dual, node)| dual.core_log(node, index, &core.host, &core.desk, &observer.metrics));
    for (shard, disk) in own {
        let opened = Shard::open(ShardParts {
            disk,
            host: Rc::clone(&host),
            store: shape.store(shard),
            queue: QueueLimits {
                records_max: 256,
                bytes_max: 1 << 20,
                deadline_us: DEADLINE_US,
            },
            group: GroupLimits {
                bytes_max: 16 << 10,
                records_max: 32,
            },
            deliveries: Limits {
                inflight_max: 32,
                ..Limits::default()
            },
            sinks: sinks.of_shard(shard as u16),
            observer: Rc::clone(&observer),
            log: way.clone(),
        })
        .await;
        match opened {
            Ok(open) => {
                open.share_limits(&core.budgets, shape.store(shard).max_live_hooks);
                core.shards.borrow_mut().push(Rc::new(open));
            }
            Err(error) => {
                *core.failure.borrow_mut() = Some(Failure::Open(shard, error));
                return;
            }
        }
    }
    let shards = core.shards.borrow().clone();
    for shard in &shards {
        let rest = || host.yield_now();
        let now_s = host.steady_ms() / 1000;
        if let Err(error) = shard.restore_claims(&core.desk, now_s, rest).await {
            *core.failure.borrow_mut() = Some(Failure::Open(usize::from(shard.id.0), error));
            return;
        }
    }
    core.is_open.set(true);
    let start_archive = || {
        for shard in shards.iter().filter(|_| shape.archive) {
            super::archive::start(&host, shard.commit.clone(), &sinks.book);
        }
    };
    let starts_early = log.as_ref().is_some_and(|(dual, _)| dual.may_deliver());
    if starts_early {
        start_archive();
        shards.iter().for_each(|shard| shard.dispatch.start());
    }
    while !core.may_serve.get() {
        host.sleep(Duration::from_millis(1)).await;
    }
    for shard in &shards {
        shard.restore_deferred(&core.desk, host.steady_ms() / 1000);
    }
    // IMPORTANT: recovery also restores dedupe keys, so this must follow it. Each core's rows must be sent
    // before this message.
    core.desk.rows_done();
    while !core.desk.has_all_rows() {
        host.sleep(Duration::from_millis(1)).await;
    }
    if !starts_early {
        start_archive();
    }
    let Some(home) = shards.first() else { return };
    let sources = SourceTable::build(config, |tenant, source, name| {
        home.sink_no(tenant, source, name)
            .map_err(|e| e.to_string())
    });
    let sources = match sources {
        Ok(sources) => sources,
        Err(why) => panic!("{why}"),
    };
    let ingest = Ingest::new(IngestParts {
        host,
        sources: Rc::new(sources),
        claims: Rc::clone(&core.desk) as Rc<dyn ClaimStore>,
        commit: home.commit.clone().into(),
        core: index as u8,
        hash_key: HASH_KEY,
        limits: IngestLimits {
            body_bytes_max: 1 << 20,
            intake_retry_after_s: 2,
        },
        observer: observer as Rc<dyn ankusa_cores::ingest::Observer>,
        health_body: "{}",
        ready: Box::new(|| {
            Box::pin(async {
                Readiness {
                    ready: true,
                    body: String::new(),
                }
            })
        }),
        congested: Box::new(|| false),
        services: Default::default(),
    });
    for shard in &shards {
        shard.dispatch.start();
    }
    *core.ingest.borrow_mut() = Some(Rc::new(ingest));
}

async fn sweep(core: Rc<Core>) {
    loop {
        core.host.sleep(SWEEP).await;
        let now_s = (core.host.steady_ms() / 1000) as u32;
        core.desk.sweep(now_s, core.host.mono_us());
    }
}
