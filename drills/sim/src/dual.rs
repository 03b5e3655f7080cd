//! The `dual` mode parts of the simulated node: publishers, log monitor and recovery. They are assembled as
//! in the real node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::ready;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::claims::{Asked, Claim, ClaimRouter, ClaimStore, Claimed};
use ankusa_commit::dual::{CoreLog, CoreLogParts, DualSettings, NodeLog};
use ankusa_config::Config;
use ankusa_cores::log::LogMetrics;
use ankusa_host_loss::recovery::serving_sources;
use ankusa_intake::{Expected, IntakeLog, Publisher, question};
use ankusa_recovery::boot::may_deliver;
use ankusa_recovery::port::{NodeState, PortError, PortFuture, Progress, Stamp};
use ankusa_recovery::{Options, Refusal, Start, Summary};
use ankusa_runtime::metrics::CoreMetrics;
use ankusa_storage::recover::{Facts, Part, RecoveryPort, RecoveryTarget, ShardRecovery};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::disk::sim::SimDisk;
use ankusa_wal::sim::SimHost;
use ankusa_wal::{Host, IntakeIdentity, ShardId, TaskClass};

use super::book::Book;
use super::log::{NODE, SimLog};
use super::node::Core;

/// The interval between the log monitor's rounds.
const ASK: Duration = Duration::from_secs(1);

/// The topic is verified every n-th round, more often than in the real node.
const VERIFY_ROUNDS: u32 = 5;

/// The number of tries to read the log's identity after it has lost records.
const WHICH_LOG_TRIES: u32 = 10;

/// The state that survives restarts: the intake log and the store's node-wide metadata.
#[derive(Clone)]
pub struct Dual {
    /// The log.
    pub log: SimLog,
    /// The store's node-wide metadata.
    pub home: Rc<RefCell<NodeState>>,
    /// The record of the run.
    pub book: Rc<Book>,
}

impl Dual {
    /// Creates the state of a node that has never run.
    pub fn new(log: SimLog, book: &Rc<Book>) -> Dual {
        Dual {
            log,
            home: Rc::new(RefCell::new(blank())),
            book: Rc::clone(book),
        }
    }

    /// Resets the metadata, as after a host loss.
    pub fn forget_host(&self) {
        *self.home.borrow_mut() = blank();
    }

    /// Whether startup may deliver stored hooks before it has read the log.
    pub fn may_deliver(&self) -> bool {
        may_deliver(&self.home.borrow(), NODE)
    }

    /// Creates the log state that the cores share during one life.
    pub fn node_log(&self, cores: usize) -> Arc<NodeLog> {
        NodeLog::new(
            DualSettings {
                publish_timeout_us: 2_000_000,
                reconcile_deadline_us: 20_000_000,
                breaker_failures: 3,
                probe_us: 1_000_000,
                offset_flush_us: 1_000_000,
                pending_max_records: 200,
                pending_max_bytes: 4 << 20,
                max_record_bytes: 60_000,
                group_bytes_max: 16 << 10,
            },
            cores,
        )
    }

    /// Creates and starts one core's log client.
    pub fn core_log(
        &self,
        node: &Arc<NodeLog>,
        core: usize,
        host: &Rc<SimHost>,
        desk: &Rc<ClaimRouter>,
        metrics: &Rc<CoreMetrics>,
    ) -> Rc<CoreLog> {
        let claims = Rc::new(Claims {
            desk: Rc::downgrade(desk),
            book: Rc::clone(&self.book),
        });
        let way = CoreLog::new(CoreLogParts {
            node: Arc::clone(node),
            core,
            publisher: self.log.publisher() as Rc<dyn Publisher>,
            host: Rc::clone(host) as Rc<dyn Host>,
            claims,
            observer: Rc::new(LogMetrics(Rc::clone(metrics))),
        });
        way.start();
        way
    }

    /// Runs startup recovery on the first of `cores`. All shards must be open.
    pub async fn recover(
        &self,
        cores: Vec<Rc<Core>>,
        config: &Arc<Config>,
        hash_key: [u8; 16],
    ) -> Result<Summary, Refusal> {
        let options = Options {
            keys: Default::default(),
            node: NODE.into(),
            expected: EXPECTED,
            verify: true,
            wait: true,
            probe: Duration::from_millis(500),
            start: Start::Stored,
            replay: true,
            allow_gap: false,
            dry_run: false,
            chunk_records: 16,
            ended_bytes_max: 1 << 20,
            chunk_bytes: 8 << 10,
            inflight: 4,
        };
        let target = SimTarget {
            dual: self.clone(),
            config: Arc::clone(config),
            hash_key,
            cores,
            parts: RefCell::default(),
        };
        ankusa_recovery::run(&self.log, &RecoveryPort::from(target), &options).await
    }

    /// Runs the log monitor forever: polls the log's readiness, head and identity, as a serving node does.
    pub async fn keep(self, host: Rc<SimHost>, node: Arc<NodeLog>, cores: Vec<Weak<Core>>) {
        let (mut unsure_rounds, mut said) = (0, None);
        for round in 1..=u32::MAX {
            host.sleep(ASK).await;
            let readiness = self.log.ready();
            if said.replace(readiness) != Some(readiness) {
                node.set_readiness(readiness);
            }
            let asked = node.ask_head();
            if let Ok(bounds) = self.log.bounds(0).await {
                node.note_head(bounds.head, asked);
            }
            if node.is_unsure() {
                unsure_rounds += 1;
                self.which_log(&node, unsure_rounds == WHICH_LOG_TRIES)
                    .await;
            } else {
                unsure_rounds = 0;
            }
            self.stamp_identity(&node, &cores);
            if round.is_multiple_of(VERIFY_ROUNDS) {
                let epoch = node.epoch();
                if let Ok(verified) = self.log.verify(EXPECTED).await {
                    self.judge(&node, &verified.identity, epoch);
                }
            }
        }
    }

    /// After the log has lost records, checks whether it was recreated.
    async fn which_log(&self, node: &NodeLog, is_last: bool) {
        let epoch = node.epoch();
        match self.log.verify(EXPECTED).await {
            Ok(verified) => self.judge(node, &verified.identity, epoch),
            Err(_) if !is_last => return,
            Err(_) => {}
        }
        if node.epoch() == epoch {
            node.is_sure();
        }
    }

    /// Stores the log's current identity once every shard has switched to the current epoch.
    fn stamp_identity(&self, node: &NodeLog, cores: &[Weak<Core>]) {
        let Some(identity) = node.identity() else {
            return;
        };
        let epoch = node.epoch();
        let have_begun = cores.iter().filter_map(Weak::upgrade).all(|core| {
            let shards = core.shards.borrow();
            let mut logs = shards.iter().filter_map(|shard| shard.log());
            logs.all(|log| log.is_in(epoch))
        });
        if have_begun {
            let log = String::from_utf8_lossy(&identity.log).into_owned();
            self.home.borrow_mut().log = Some(log);
        }
    }

    /// Reads the log's head, so that a clean stop can advance the offsets.
    pub async fn ask_head(&self, node: &NodeLog) {
        let asked = node.ask_head();
        if let Ok(bounds) = self.log.bounds(0).await {
            node.note_head(bounds.head, asked);
        }
    }

    fn judge(&self, node: &NodeLog, found: &str, epoch: u64) {
        let told = node.identity();
        let told = told.map(|told| String::from_utf8_lossy(&told.log).into_owned());
        let known = told.or_else(|| self.home.borrow().log.clone());
        if known.as_deref() == Some(found) {
            return;
        }
        node.log_went_back(
            Some(IntakeIdentity {
                node: NODE.as_bytes().into(),
                partition: 0,
                log: found.as_bytes().into(),
            }),
            epoch,
        );
    }
}

const EXPECTED: Expected = Expected {
    backup_max_age_ms: 1,
    max_record_bytes: 60_000,
};

fn blank() -> NodeState {
    NodeState {
        node: None,
        partition: None,
        log: None,
        origin: StoreOrigin::Fresh,
        incarnation: 0,
        gave_up: false,
    }
}

/// Wraps the core's claim router, and records every claim that a carried hook gives up.
struct Claims {
    desk: Weak<ClaimRouter>,
    book: Rc<Book>,
}

impl Claims {
    fn desk(&self, f: impl FnOnce(&ClaimRouter)) {
        if let Some(desk) = self.desk.upgrade() {
            f(&desk);
        }
    }
}

impl ClaimStore for Claims {
    fn claim(
        &self,
        _names: [&[u8]; 2],
        Claim { key, id }: Claim,
        now_s: u32,
        now_us: u64,
    ) -> Asked<'_> {
        Box::pin(async move {
            match self.desk.upgrade() {
                Some(desk) => desk.claim(key, id, now_s, now_us).await,
                None => Claimed::TimedOut,
            }
        })
    }

    fn release(&self, claim: Claim) {
        self.desk(|desk| desk.release(claim));
    }

    fn carry(&self, claim: Claim) {
        self.desk(|desk| desk.carry(claim));
    }

    fn promote(&self, claim: Claim, expiry_s: u32, now_s: u32) {
        self.desk(|desk| desk.promote(claim, expiry_s, now_s));
    }

    fn give_up(&self, claim: Claim, now_s: u32) {
        self.book.gave_up(claim.id.0);
        self.desk(|desk| desk.give_up(claim, now_s));
    }
}

/// The simulated node as a target of the engine's recovery adapter.
struct SimTarget {
    dual: Dual,
    config: Arc<Config>,
    hash_key: [u8; 16],
    cores: Vec<Rc<Core>>,
    parts: RefCell<BTreeMap<ShardId, Rc<ShardRecovery<SimDisk>>>>,
}

impl SimTarget {
    /// The host of the shard's core, and the shard's recovery state, which is created on first use.
    fn part(&self, id: ShardId) -> Result<(Rc<SimHost>, Rc<ShardRecovery<SimDisk>>), PortError> {
        let found = self.cores.iter().find_map(|core| {
            let shard = core.shards.borrow().iter().find(|s| s.id == id).cloned();
            Some((core, shard?))
        });
        let (core, shard) =
            found.ok_or_else(|| PortError::Failed(format!("shard {id} is not open")))?;
        let mut parts = self.parts.borrow_mut();
        let part = parts.entry(id).or_insert_with(|| {
            let host = Rc::clone(&core.host) as Rc<dyn Host>;
            let router = Rc::clone(core.desk());
            // As during a rollout, the recovering node's file lacks the second sink.
            let mut config = Config::clone(&self.config);
            (config.sources.iter_mut()).for_each(|source| source.sinks.truncate(1));
            let sources = serving_sources(&config, self.hash_key, Rc::clone(&host), router);
            let part = Part {
                origin: self.dual.home.borrow().origin,
                give_up: false,
                replays: true,
                damaged: Vec::new(),
                lost: Vec::new(),
                group_bytes: 16 << 10,
                subject_bytes_max: 1 << 10,
                patience: None,
            };
            Rc::new(ShardRecovery::new(shard, host, Rc::new(sources), part))
        });
        Ok((Rc::clone(&core.host), Rc::clone(part)))
    }
}

impl Facts for SimTarget {
    fn state(&self) -> NodeState {
        self.dual.home.borrow().clone()
    }

    fn stamp(&self, stamp: Stamp) -> PortFuture<'static, ()> {
        let mut home = self.dual.home.borrow_mut();
        home.node = stamp.node.or(home.node.take());
        home.partition = stamp.partition.or(home.partition);
        home.log = stamp.log.or(home.log.take());
        home.incarnation = stamp.incarnation.unwrap_or(home.incarnation);
        home.origin = stamp.origin.unwrap_or(home.origin);
        home.gave_up &= !stamp.healed;
        Box::pin(ready(Ok(())))
    }

    fn grow(&self, shards: u16) -> PortFuture<'static, ()> {
        let error = PortError::Failed(format!("there are no {shards} shards"));
        Box::pin(ready(Err(error)))
    }
}

impl RecoveryTarget for SimTarget {
    type Disk = SimDisk;

    fn host(&self) -> &dyn Host {
        &*self.cores[0].host
    }

    fn facts(&self) -> &dyn Facts {
        self
    }

    fn shard_count(&self) -> u16 {
        let counts = self.cores.iter().map(|core| core.shards.borrow().len());
        counts.sum::<usize>() as u16
    }

    fn open_shard(&self, shard: ShardId) -> PortFuture<'_, ()> {
        Box::pin(ready(self.part(shard).map(drop)))
    }

    /// Starts the work at once, in a task of the shard's core, as the real node does.
    fn on_shard<T, W>(&self, shard: ShardId, work: W) -> PortFuture<'_, T>
    where
        T: Send + 'static,
        W: FnOnce(Rc<ShardRecovery<SimDisk>>) -> PortFuture<'static, T> + Send + 'static,
    {
        let (host, part) = match self.part(shard) {
            Ok(found) => found,
            Err(error) => return Box::pin(ready(Err(error))),
        };
        let (sender, answer) = question();
        let done = work(part);
        let task = async move { sender.answer(Ok(done.await)) };
        host.spawn(TaskClass::Commit, Box::pin(task));
        Box::pin(async move {
            let stopped = |_| PortError::Failed(format!("the core of shard {shard} stopped"));
            answer.await.map_err(stopped)?
        })
    }

    fn progress(&self, progress: Progress) {
        if matches!(progress, Progress::Republishing(_)) {
            self.dual.log.boot_publishes();
        }
        self.dual.log.note(format_args!("recovery: {progress:?}"));
    }
}
