//! Opens a [`Storage`]: its directory, its engine and its keys, and then the recovery from the log.

use std::cell::RefCell;
use std::future::ready;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ankusa_commit::claims::{ClaimRouter, dedupe_hash};
use ankusa_commit::dual::{CoreLog, CoreLogParts, DualSettings, Half, LogObserver, NodeLog};
use ankusa_commit::group::{GroupLimits, Listener, QueueLimits};
use ankusa_commit::{Engine, EngineParts};
use ankusa_intake::{AskError, Class, Expected};
use ankusa_recovery::{CurrentSource, CurrentSources, NodeState, PortError, Refusal, Stamp, Start};
use ankusa_wal::data_dir::{Home, StoreFacts};
use ankusa_wal::disk::WriteCache;
use ankusa_wal::disk::glommio::GlommioDisk;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::simple_host::SimpleHost;
use ankusa_wal::{DedupeRow, Host, OpenError, Outcome, Seq, ShardId, StoreConfig, TaskClass};

use crate::connection::{Connection, LogClient};
use crate::hook::RECORD_FIXED_BYTES;
use crate::recover::{Facts, LocalParts, LocalPort, Part, apply_stamp, failed, node_state};
use crate::storage::{SINK, SOURCE, Shared, TENANT};
use crate::{Error, Hook, Log, Options, Storage};

/// How long a commit may wait.
const DEADLINE: Duration = Duration::from_secs(10);
const QUEUE: QueueLimits = QueueLimits {
    records_max: 10_000,
    bytes_max: 64 << 20,
    deadline_us: DEADLINE.as_micros() as u64,
};
const GROUP: GroupLimits = GroupLimits {
    bytes_max: 1 << 20,
    records_max: 4096,
};
const DUAL: DualSettings = DualSettings {
    publish_timeout_us: 2_000_000,
    reconcile_deadline_us: 20_000_000,
    breaker_failures: 5,
    probe_us: 1_000_000,
    offset_flush_us: 1_000_000,
    pending_max_records: QUEUE.records_max as u64,
    pending_max_bytes: QUEUE.bytes_max as u64,
    max_record_bytes: Hook::BODY_BYTES_MAX
        + Hook::KEY_BYTES_MAX
        + RECORD_FIXED_BYTES
        + ankusa_intake::record::OVERHEAD_BYTES_MAX,
    group_bytes_max: GROUP.bytes_max,
};
const EXPECTED: Expected = Expected {
    backup_max_age_ms: 0,
    max_record_bytes: DUAL.max_record_bytes as u64,
};
/// The most keys that are remembered. Beyond that, the oldest are forgotten early.
const KEYS_MAX: usize = 20_000_000;
/// The interval at which expired keys are removed.
const SWEEP: Duration = Duration::from_millis(100);

impl Storage {
    /// Opens the store, or creates it. With a log, it first recovers the hooks that only the log has, and publishes those
    /// that only the disk has. It must run inside [`on_core`](crate::on_core), and blocks that core briefly.
    ///
    /// A log that is new to the store counts as a replacement for a lost one, and gets the unfinished hooks.
    ///
    /// # Errors
    /// It fails rather than open a store that may lack a committed hook. If the directory is locked, even by this process,
    /// it blocks the core for two seconds and then fails, so await [`Storage::close`] before you open a store again.
    pub async fn open(options: Options) -> Result<Storage, Error> {
        let host: Rc<dyn Host> = Rc::new(SimpleHost::default());
        let random =
            |bytes: &mut [u8]| aws_lc_rs::rand::fill(bytes).expect("the kernel has random bytes");
        let home = Home::open(&options.dir, 1, random)?;
        let facts = home.facts().clone();
        if facts.shards != 1 {
            return Err(Error::SeveralShards(facts.shards));
        }
        if facts.intake_node.is_some() && options.log.is_none() {
            return Err(Error::NeedsLog);
        }
        let claims = Rc::new(ClaimRouter::new(
            0,
            1,
            KEYS_MAX,
            QUEUE.deadline_us,
            Box::new(|_, _| {}),
        ));
        let client = match &options.log {
            Some(log) => {
                let connected = connect(&**log, &options.name, &facts, &host, &claims).await;
                Some(connected.map_err(|error| Box::new(Refusal::Log(error)))?)
            }
            None => None,
        };
        let disk = GlommioDisk::open(&home.shard_dir(ShardId(0)));
        let engine = Engine::open(EngineParts {
            disk: disk.map_err(|source| OpenError::Io {
                doing: "opening the directory",
                source,
            })?,
            host: Rc::clone(&host),
            store: StoreConfig {
                store_uuid: facts.uuid.0,
                hash_key: facts.hash_key.0,
                sync: WriteCache::of_nearest(&options.dir).sync_mode(None),
                segment_bytes: options.segment_bytes,
                min_free_bytes: 2 * options.segment_bytes,
                dedupe_keys_max: KEYS_MAX as u64,
                ..StoreConfig::default()
            },
            queue: QUEUE,
            group: GROUP,
            log: client.as_ref().map(|client| Rc::clone(&client.core_log)),
            listener: Rc::new(Unobserved),
        })
        .await?;
        client.iter().for_each(|client| client.core_log.start());
        let shared = Rc::new(Shared {
            sink: engine
                .sink_no(TENANT, SOURCE, SINK)
                .expect("one name is below the limit"),
            log: engine.commit.log().cloned(),
            hash_key: facts.hash_key.0,
            key_ttl_s: options.key_ttl.as_secs().try_into().unwrap_or(u32::MAX),
            claims,
            host,
        });
        let mut storage = Storage {
            engine: Rc::new(engine),
            shared,
            client,
            recovered: 0,
            is_closed: false,
            directory: Rc::new(Directory(RefCell::new(home))),
        };
        match storage.load(&options).await {
            Ok(()) => Ok(storage),
            Err(error) => {
                // This unlocks the directory, so that the caller can try again at once.
                let _ = storage.close().await;
                Err(error)
            }
        }
    }

    /// Loads the keys, and recovers from the log.
    async fn load(&mut self, options: &Options) -> Result<(), Error> {
        let (engine, shared) = (Rc::clone(&self.engine), Rc::clone(&self.shared));
        if !engine.commit.flush(DEADLINE).await {
            return Err(Error::DiskFailed);
        }
        let now_s = u64::from(shared.now_s());
        engine
            .restore_claims(&shared.claims, now_s, || shared.host.yield_now())
            .await?;
        if let Some(log) = &options.log {
            self.recovered = self
                .recover(&**log, &options.name)
                .await
                .map_err(Box::new)?;
        }
        engine.restore_deferred(&shared.claims, now_s);
        shared.claims.rows_done();
        let sweep = sweep_keys(Rc::downgrade(&shared));
        shared.host.spawn(TaskClass::Maintenance, Box::pin(sweep));
        Ok(())
    }

    /// Returns the number of hooks that only the log had.
    async fn recover(&self, log: &dyn Log, name: &str) -> Result<u64, Refusal> {
        let part = Part {
            origin: self.directory.state().origin,
            give_up: false,
            replays: true,
            damaged: Vec::new(),
            lost: Vec::new(),
            group_bytes: GROUP.bytes_max,
            subject_bytes_max: 0,
            patience: Some(DEADLINE),
        };
        let parts = LocalParts {
            host: Rc::clone(&self.shared.host),
            facts: self.directory.clone(),
            today: self.shared.clone(),
            part_of: Box::new(move |_| part.clone()),
            open: Box::new(|_| unreachable!("the directory adds no shard")),
            told: Box::new(|_| {}),
        };
        let options = ankusa_recovery::Options {
            node: name.into(),
            expected: EXPECTED,
            verify: true,
            wait: false,
            probe: Duration::from_micros(DUAL.probe_us),
            start: Start::Stored,
            replay: true,
            allow_gap: false,
            dry_run: false,
            chunk_records: 500,
            chunk_bytes: GROUP.bytes_max / 4 * 3,
            inflight: 4,
            ended_bytes_max: 1 << 20,
            keys: Default::default(),
        };
        let port = LocalPort::new(parts, vec![Rc::new(Rc::clone(&self.engine))]);
        let counts = ankusa_recovery::run(log.reader(), &port, &options)
            .await?
            .counts;
        Ok(counts.applied + counts.collided)
    }
}

/// Creates the core's client of the log, for the partition that recovery will read.
async fn connect(
    log: &dyn Log,
    name: &str,
    facts: &StoreFacts,
    host: &Rc<dyn Host>,
    claims: &Rc<ClaimRouter>,
) -> Result<LogClient, AskError> {
    let reader = log.reader();
    let partition = match reader
        .verify(EXPECTED)
        .await?
        .existing_partition(facts.intake_partition)
    {
        Some(partition) => partition,
        None => reader.assign_partition(name).await?,
    };
    let node = NodeLog::new(DUAL, 1);
    node.note_head(reader.bounds(partition).await?.head, node.ask_head());
    let connection = Rc::new(Connection::new(log.connect(partition, name).await?));
    let core_log = CoreLog::new(CoreLogParts {
        node,
        core: 0,
        publisher: connection.clone(),
        host: Rc::clone(host),
        claims: claims.clone(),
        observer: Rc::new(Unobserved),
    });
    Ok(LogClient {
        core_log,
        connection,
    })
}

async fn sweep_keys(shared: Weak<Shared>) {
    while let Some(shared) = shared.upgrade() {
        shared.claims.sweep(shared.now_s(), shared.host.mono_us());
        let pause = shared.host.sleep(SWEEP);
        drop(shared);
        pause.await;
    }
}

/// The locked directory of a store.
pub(crate) struct Directory(RefCell<Home>);

impl Facts for Directory {
    fn state(&self) -> NodeState {
        node_state(self.0.borrow().facts())
    }

    fn stamp(&self, stamp: Stamp) -> LocalFuture<Result<(), PortError>> {
        let changed = self
            .0
            .borrow_mut()
            .change(|facts| apply_stamp(facts, &stamp));
        Box::pin(ready(changed.map_err(failed)))
    }

    fn grow(&self, shards: u16) -> LocalFuture<Result<(), PortError>> {
        let why =
            format!("the log has the hooks of {shards} shards, and this interface opens only one");
        Box::pin(ready(Err(failed(why))))
    }
}

impl CurrentSources for Shared {
    fn source(&self, tenant: &[u8], source: &[u8]) -> Option<CurrentSource> {
        ([tenant, source] == [TENANT, SOURCE]).then(|| CurrentSource {
            sinks: vec![SINK.into()],
            archive: false,
        })
    }

    fn dedupe_hash(&self, tenant: &[u8], source: &[u8], key: &[u8]) -> [u8; 16] {
        dedupe_hash(&self.hash_key, tenant, source, key)
    }

    fn now_ms(&self) -> u64 {
        self.host.wall_ms()
    }

    fn remember(&self, rows: &[DedupeRow]) {
        self.claims.restore_rows(rows, self.now_s());
    }
}

/// A `Storage` keeps no metrics, and its caller asks for the unfinished hooks.
struct Unobserved;

impl Listener for Unobserved {
    fn durable(&self, _seq: Seq) {}

    fn makes_room(&self) -> bool {
        false
    }

    fn group_started(&self, _records: usize, _bytes: usize) {}

    fn group_settled(&self, _outcome: Outcome, _micros: u64) {}
}

impl LogObserver for Unobserved {
    fn published(&self, _result: Result<(), Class>, _micros: u64) {}

    fn reconciled(&self, _half: Half) {}
}
