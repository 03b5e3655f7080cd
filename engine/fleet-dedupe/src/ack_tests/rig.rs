//! The test fixture: one core with one shard in `dual` mode, assembled as in a node.

use std::cell::{Cell, OnceCell, RefCell};
use std::io::Write as _;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Once, OnceLock};
use std::time::Duration;

use ankusa_commit::claims::{ClaimRouter, ClaimStore};
use ankusa_commit::dual::{CoreLog, CoreLogParts, DualSettings, NodeLog, ShardLog};
use ankusa_commit::testing::{Mode, Script, ScriptPublisher};
use ankusa_config::{Config, Env, load};
use ankusa_cores::ingest::{Ingest, IngestLimits, IngestParts, Observer, Readiness, SourceTable};
use ankusa_cores::log::LogMetrics;
use ankusa_cores::shard::Shard;
use ankusa_cores::shard::fixture::{self, Given};
use ankusa_net::server::{Handler, HeadDecision, Request};
use ankusa_runtime::metrics::{CoreMetrics, MetricsConfig, Registry};
use ankusa_wal::disk::sim::{Fate, Fault, SimDisk, SimDiskConfig};
use ankusa_wal::sim::{SimHost, SimWorld};
use ankusa_wal::{HookId, Host, TaskClass};

use crate::testing::Member;

pub(super) use ankusa_commit::testing::{UNAVAILABLE, settings};

const CONFIG: &str = "\
http: { ip: 127.0.0.1 }
sources:
  keyed:
    verify: { type: none }
    dedupe: { header: x-key }
    sinks: [ { name: out, type: log } ]
  plain:
    verify: { type: none }
    sinks: [ { name: out, type: log } ]
  kept:
    verify: { type: none }
    on_intake_down: keep
    dedupe: { header: x-key }
    sinks: [ { name: out, type: log } ]
  batches:
    verify: { type: none }
    on_intake_down: keep
    split: { json: $ }
    dedupe: { json: id }
    sinks: [ { name: out, type: log } ]
  flagged:
    verify: { type: github, secret: sixteen-byte-key }
    on_verify_failure: accept_flag
    on_intake_down: keep
    sinks: [ { name: out, type: log } ]
";

const HASH_KEY: [u8; 16] = [3; 16];

fn config() -> &'static Arc<Config> {
    static READ: OnceLock<Arc<Config>> = OnceLock::new();
    READ.get_or_init(|| {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(CONFIG.as_bytes()).unwrap();
        Arc::new(load(Some(file.path()), &Env::of(&[])).unwrap().config)
    })
}

/// A request in flight, and its response once there is one.
#[derive(Default)]
pub(super) struct Sent {
    pub answer: RefCell<Option<Answered>>,
    pub answered_us: Cell<u64>,
}

/// The response to the provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answered {
    pub status: u16,
    pub word: String,
    pub id: Option<HookId>,
    pub duplicate: bool,
    pub retry_after_s: Option<u64>,
}

impl Sent {
    pub(super) fn answered(&self) -> Answered {
        self.answer.borrow().clone().expect("an answer")
    }

    pub(super) fn is_open(&self) -> bool {
        self.answer.borrow().is_none()
    }

    /// The response's status and error code.
    pub(super) fn response(&self) -> (u16, String) {
        let answered = self.answered();
        (answered.status, answered.word)
    }

    pub(super) fn id(&self) -> HookId {
        self.answered().id.expect("an id")
    }
}

/// The log lines that contain `words` and are emitted during `run`.
///
/// `tracing` caches whether a call site is enabled, based on the first thread that reaches it. A
/// parallel test without a subscriber could disable the line for this test too. A global subscriber
/// prevents that.
pub(super) fn logged_while(words: &str, run: impl FnOnce()) -> Vec<String> {
    static LISTENS: Once = Once::new();
    LISTENS.call_once(|| {
        tracing::subscriber::set_global_default(tracing_subscriber::registry()).unwrap();
        tracing::callsite::rebuild_interest_cache();
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(Mutex::new(file.reopen().unwrap()))
        .with_ansi(false)
        .finish();
    tracing::subscriber::with_default(subscriber, run);
    let text = std::fs::read_to_string(file.path()).unwrap();
    let said = text.lines().filter(|line| line.contains(words));
    said.map(str::to_owned).collect()
}

/// One run of a core with one shard, from startup until a crash.
pub(super) struct Rig {
    pub world: SimWorld,
    pub host: Rc<SimHost>,
    pub disk: SimDisk,
    pub shard: Rc<Shard<SimDisk>>,
    pub node: Arc<NodeLog>,
    pub desk: Rc<ClaimRouter>,
    pub script: Rc<Script>,
    pub given: Rc<Given>,
    pub registry: Arc<Registry>,
    pub metrics: Rc<CoreMetrics>,
    /// The other node, under fleet scope.
    pub peer: OnceCell<Member>,
    ingest: Rc<Ingest<SimDisk>>,
}

pub(super) fn rig() -> Rig {
    rig_with(settings())
}

pub(super) fn rig_with(settings: DualSettings) -> Rig {
    let world = SimWorld::new(1).in_order();
    let disk = SimDisk::new(&world, SimDiskConfig::new(1));
    let script = Script::new(&world);
    Rig::boot(world, disk, script, settings)
}

impl Rig {
    /// Starts from the disk's content, without replaying the log.
    pub(super) fn boot(
        world: SimWorld,
        disk: SimDisk,
        script: Rc<Script>,
        settings: DualSettings,
    ) -> Rig {
        Rig::boot_with(world, disk, script, settings, None)
    }

    /// Like `boot`, optionally with a claim store other than the core's own.
    pub(super) fn boot_with(
        world: SimWorld,
        disk: SimDisk,
        script: Rc<Script>,
        settings: DualSettings,
        claims: Option<Rc<dyn ClaimStore>>,
    ) -> Rig {
        Rig::boot_as(world, disk, script, settings, claims, true)
    }

    /// Boots in dual mode or in disk mode.
    pub(super) fn boot_as(
        world: SimWorld,
        disk: SimDisk,
        script: Rc<Script>,
        settings: DualSettings,
        claims: Option<Rc<dyn ClaimStore>>,
        is_dual: bool,
    ) -> Rig {
        let host = world.host();
        let host_dyn = Rc::clone(&host) as Rc<dyn Host>;
        let registry = Registry::new(MetricsConfig {
            cores: 1,
            sources: Vec::from_iter(config().sources.iter().map(|source| source.name.clone())),
            with_intake: true,
            ..MetricsConfig::default()
        });
        let given = Rc::new(Given::default());
        let mut parts = fixture::parts(&host, &disk, &given, &registry, config());
        let observer = Rc::clone(&parts.observer);
        let metrics = Rc::clone(&observer.metrics);
        let desk = Rc::new(ClaimRouter::new(
            0,
            1,
            1000,
            15_000_000,
            Box::new(|_, _| {}),
        ));
        desk.rows_done();
        let node = NodeLog::new(settings, 1);
        node.note_head(script.head(), node.ask_head());
        let claims = claims.unwrap_or_else(|| Rc::clone(&desk) as Rc<dyn ClaimStore>);
        let core = CoreLog::new(CoreLogParts {
            node: Arc::clone(&node),
            core: 0,
            publisher: Rc::new(ScriptPublisher(Rc::clone(&script))),
            host: Rc::clone(&host_dyn),
            claims: Rc::clone(&claims),
            observer: Rc::new(LogMetrics(Rc::clone(&observer.metrics))),
        });
        core.start();
        parts.store.hash_key = HASH_KEY;
        parts.queue.records_max = 1000;
        parts.queue.bytes_max = 8 << 20;
        parts.log = is_dual.then(|| Rc::clone(&core));
        let shard = Rc::new(world.block_on(Shard::open(parts)).unwrap().unwrap());
        let restored = shard.restore_claims(&desk, host.steady_ms() / 1000, || async {});
        world.block_on(restored).unwrap().unwrap();
        let sources = SourceTable::build(config(), |tenant, source, name| {
            let no = shard.sink_no(tenant, source, name);
            no.map_err(|e| e.to_string())
        });
        let ingest = Rc::new(Ingest::new(IngestParts {
            host: host_dyn,
            sources: Rc::new(sources.unwrap()),
            claims,
            commit: shard.commit.clone().into(),
            core: 0,
            hash_key: HASH_KEY,
            limits: IngestLimits {
                body_bytes_max: 1 << 20,
                intake_retry_after_s: 2,
            },
            observer: observer as Rc<dyn Observer>,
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
        }));
        let rig = Rig {
            world,
            host,
            disk,
            shard,
            node,
            desk,
            script,
            given,
            registry,
            metrics,
            peer: OnceCell::new(),
            ingest,
        };
        if let Ok(url) = std::env::var(super::with_valkey::URL_VARIABLE) {
            rig.peer.get_or_init(|| rig.join_fleet(&url));
        }
        let flush = rig.shard.commit.flush(Duration::from_secs(5));
        assert!(rig.world.block_on(flush).unwrap());
        rig
    }

    /// Completes startup: republishes the hooks that the log lacks, then starts delivery.
    pub(super) fn serve(self) -> Rig {
        self.log().offset_may_move();
        let republished = self.shard.republish_local(None, |_| false);
        self.world.block_on(republished).unwrap();
        self.shard.dispatch.start();
        self.run_ms(50);
        self
    }

    /// Simulates a crash and restarts from the data that was durable.
    pub(super) fn crash(&self) -> Rig {
        let world = SimWorld::new(2).in_order();
        let snapshot = self.disk.snapshot();
        let image = snapshot.image(&snapshot.modes(0, 4)[0]);
        let disk = SimDisk::with_image(&world, SimDiskConfig::new(2), &image);
        let script = Script::new(&world);
        *script.landed.borrow_mut() = self.script.landed.borrow().clone();
        Rig::boot(world, disk, script, settings())
    }

    pub(super) fn log(&self) -> &Rc<ShardLog> {
        self.shard.log().unwrap()
    }

    pub(super) fn run_ms(&self, ms: u64) {
        self.world.run_for(Duration::from_millis(ms));
    }

    pub(super) fn post(&self, key: &str) -> Rc<Sent> {
        self.send("keyed", key, b"body")
    }

    pub(super) fn send(&self, source: &str, key: &str, body: &[u8]) -> Rc<Sent> {
        let head = format!(
            "POST /webhooks/{source} HTTP/1.1\r\nhost: node\r\nx-key: {key}\r\ncontent-length: \
             {}\r\n\r\n",
            body.len(),
        );
        let peer = ([127, 0, 0, 1], 40_000).into();
        let request = Request::of(head.into(), body.to_vec().into(), peer).unwrap();
        let sent = Rc::new(Sent::default());
        let (ingest, shared, host) = (
            Rc::clone(&self.ingest),
            Rc::clone(&sent),
            Rc::clone(&self.host),
        );
        let task = async move {
            let response = match ingest.on_head(&request.head()) {
                HeadDecision::Body { admitted, .. } => ingest.handle(request, admitted).await,
                HeadDecision::Refuse(response) => response,
            };
            let json: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
            shared.answered_us.set(host.mono_us());
            *shared.answer.borrow_mut() = Some(Answered {
                status: response.status(),
                word: json["error"].as_str().unwrap_or_default().to_owned(),
                id: json["id"].as_str().and_then(HookId::parse),
                duplicate: json["duplicate"] == true,
                retry_after_s: response.retry_after_s(),
            });
        };
        self.host.spawn(TaskClass::Ingest, Box::pin(task));
        sent
    }

    /// Posts a hook and runs the simulation until the response arrives.
    pub(super) fn posted(&self, key: &str) -> Rc<Sent> {
        let sent = self.post(key);
        self.until(|| !sent.is_open());
        self.check_peer(key, &sent.answered());
        sent
    }

    pub(super) fn until(&self, reached: impl FnMut() -> bool) {
        self.world.run_until(reached).unwrap();
    }

    /// Injects these faults into the next file syncs, one per sync.
    pub(super) fn syncs_meet(&self, faults: &[Fault]) {
        ankusa_commit::testing::syncs_meet(&self.disk, faults);
    }

    /// Fails the next sync, which fences its group.
    pub(super) fn next_sync_fails(&self) {
        self.syncs_meet(&[Fault::Error(libc::EIO, Fate::Kept)]);
    }

    /// The ids of the delivered hooks, in delivery order.
    pub(super) fn delivered(&self) -> Vec<HookId> {
        self.given.0.borrow().clone()
    }

    /// Ids in the log, in order.
    pub(super) fn logged(&self) -> Vec<HookId> {
        self.script.landed.borrow().iter().map(|r| r.id).collect()
    }

    /// Makes every publish fail after a millisecond.
    pub(super) fn log_down(&self) {
        self.script.set(Mode::Fail(UNAVAILABLE, 1));
    }

    pub(super) fn log_up(&self) {
        self.script.set(Mode::Confirm(1));
    }

    /// A counter or gauge as rendered.
    pub(super) fn metric(&self, line: &str) -> f64 {
        let text = self.registry.render();
        let found = text.lines().find_map(|l| l.strip_prefix(line));
        found.map_or(0.0, |value| value.trim().parse().unwrap())
    }
}

impl Rig {
    /// The number of the sink of both sources.
    pub(super) fn sink(&self) -> ankusa_wal::SinkNo {
        self.shard.sink_no(b"default", b"keyed", b"out").unwrap()
    }

    /// Asserts that the store has written only `records` records, and that no claim, carried hook,
    /// log record or delivery exists.
    pub(super) fn nothing_was_written(&self, records: u64) {
        self.run_ms(100);
        assert_eq!(self.shard.store.stats().records, records);
        assert_eq!(self.desk.counts().1, 0, "no claim is open");
        assert_eq!(self.log().facts().carried, 0);
        assert!(self.logged().is_empty() && self.delivered().is_empty());
    }

    /// Runs until `count` hooks are delivered, and returns their ids.
    pub(super) fn delivered_after(&self, count: usize) -> Vec<HookId> {
        self.until(|| self.given.0.borrow().len() >= count);
        self.delivered()
    }
}
