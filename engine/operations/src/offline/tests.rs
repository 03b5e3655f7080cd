//! Tests of `ankusa recover` with a configuration, a real data directory and the memory log.
#![allow(clippy::unwrap_used)]

mod healed;

use std::collections::BTreeMap;
use std::path::Path;

use ankusa_config::{Config, Env, IntakeConfig, IntakeType, JetstreamConfig, KafkaConfig, load};
use ankusa_cores::log::Adapter;
use ankusa_intake::memory::{Fault, MemoryLog, MemoryOptions};
use ankusa_intake::record::{HeaderRoom, NAMES, RecordHead};
use ankusa_intake::{partition_of, wait_for};
use ankusa_recovery::Start;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::testing::draft;
use ankusa_wal::data_dir::{Home, StoreOrigin};
use ankusa_wal::disk::blocking::{BlockingDisk, block_on};
use ankusa_wal::format::envelope;
use ankusa_wal::open::read_only;
use ankusa_wal::sim::SimWorld;
use ankusa_wal::{HookDraft, HookId, Host, Seq, ShardId};

use crate::offline::{Request, recover_from};

const NODE: &str = "node-a";
const PARTITIONS: u32 = 8;

struct Rig {
    dir: tempfile::TempDir,
    log: MemoryLog,
}

impl Rig {
    fn new() -> Rig {
        let dir = tempfile::tempdir().unwrap();
        let log = MemoryLog::open(MemoryOptions {
            dir: dir.path().join("log"),
            partitions: PARTITIONS,
            sync: false,
            retention_bytes: None,
        });
        Rig {
            dir,
            log: log.unwrap(),
        }
    }

    fn data(&self) -> std::path::PathBuf {
        self.dir.path().join("data")
    }

    fn config(&self) -> Config {
        let root = self.dir.path().display();
        let yaml = format!(
            "node: {{ data_dir: {root}/data, shards: 2 }}
http: {{ ip: 127.0.0.1 }}
wal: {{ segment_bytes: 16 MiB, allow_unsafe_filesystem: true, min_free_bytes: 0 }}
sources:
  github:
    verify: {{ type: none }}
    sinks: [ {{ name: first, type: log }} ]
"
        );
        let file = self.dir.path().join("ankusa.yml");
        std::fs::write(&file, yaml).unwrap();
        let mut config = match load(Some(&file), &Env::of(&[])) {
            Ok(loaded) => loaded.config,
            Err(error) => panic!("{error}"),
        };
        config.intake = Some(self.intake());
        config
    }

    fn intake(&self) -> IntakeConfig {
        IntakeConfig {
            kind: IntakeType::Memory,
            node_id: NODE.into(),
            fleet: "default".into(),
            topic: "ankusa.intake.default".into(),
            kafka: KafkaConfig::default(),
            jetstream: JetstreamConfig::default(),
            memory_allow_unsafe: false,
            memory_dir: Some(self.dir.path().join("log")),
            publish_timeout_ms: 2_000,
            reconcile_deadline_ms: 20_000,
            breaker_failures: 3,
            probe_ms: 1_000,
            retry_after_s: 2,
            offset_flush_ms: 1_000,
            pending_max_records: 50_000,
            pending_max_bytes: 256 << 20,
            max_record_bytes: 10_000_000,
            recover_on_boot: true,
            verify_topic: true,
            is_new_node: false,
            kafka_compression: Default::default(),
        }
    }

    /// Publishes hooks of shard 0 with these seqs to the log, as a node would.
    fn publish(&self, seqs: std::ops::Range<u64>) {
        let log = &self.log;
        for seq in seqs {
            let body = vec![seq as u8; 3000];
            let id = id_of(seq);
            let draft = HookDraft {
                received_at_ms: 1_767_225_600_000,
                tenant: b"default",
                source: b"github",
                ..draft(id, &body, &[])
            };
            let mut value = vec![0; envelope::encoded_len(&draft)];
            envelope::encode(&draft, Seq(seq), &mut value);
            let head = RecordHead {
                kind: ankusa_intake::Kind::Hook,
                node: NODE.as_bytes(),
                shard: 0,
                seq,
                id: id.0,
                incarnation: 1,
                tenant: b"default",
                source: b"github",
            };
            let mut room = HeaderRoom::default();
            let headers = NAMES.iter().zip(head.headers(&mut room));
            let headers = headers.map(|(name, value)| (name.to_string(), value.to_vec()));
            let partition = partition_of(NODE, PARTITIONS);
            let appended = log.append_raw(partition, headers.collect(), value.into());
            wait_for(appended).unwrap();
        }
    }

    fn recover(&self, request: Request) -> (Exit, String) {
        self.recover_as(self.config(), request)
    }

    fn recover_as(&self, config: Config, request: Request) -> (Exit, String) {
        let mut out = Vec::new();
        let log = Adapter::Memory(self.log.clone());
        let exit = recover_from(|_, _| Ok(log), config, request, &mut out);
        let exit = exit.unwrap();
        (exit, String::from_utf8(out).unwrap())
    }

    /// Every file of the data directory.
    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let mut files = BTreeMap::new();
        collect(&self.data(), &mut files);
        files
    }
}

fn id_of(seq: u64) -> HookId {
    let mut id = [7; 16];
    id[8..].copy_from_slice(&seq.to_be_bytes());
    HookId(id)
}

fn collect(dir: &Path, files: &mut BTreeMap<String, Vec<u8>>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, files);
        } else {
            let bytes = std::fs::read(&path).unwrap();
            files.insert(path.display().to_string(), bytes);
        }
    }
}

#[test]
fn recover_fills_an_empty_directory_and_a_second_run_changes_nothing() {
    let rig = Rig::new();
    rig.publish(1..101);
    let (exit, out) = rig.recover(Request::default());
    assert_eq!(exit, Exit::Ok);
    let whole = "records=100 applied=100 present=0 collided=0 unroutable=0 republished=0\n";
    assert_eq!(out, whole);
    let facts = Home::peek(&rig.data()).unwrap();
    assert_eq!(facts.origin, StoreOrigin::Existing);
    assert_eq!(facts.intake_node.as_deref(), Some(NODE));
    assert_eq!(facts.intake_partition, Some(partition_of(NODE, PARTITIONS)));
    assert_eq!(facts.incarnation, 2);
    let (_, out) = rig.recover(Request::default());
    assert!(out.starts_with("records=0 applied=0 "), "{out}");
    let (_, out) = rig.recover(Request {
        start: Start::Earliest,
        ..Request::default()
    });
    assert!(
        out.starts_with("records=100 applied=0 present=100 "),
        "{out}"
    );
}

/// Regression test: recovery waited forever and printed nothing.
#[test]
fn recovery_fails_if_the_log_confirms_nothing_and_a_later_run_completes() {
    let rig = Rig::new();
    rig.publish(1..6);
    assert_eq!(rig.recover(Request::default()).0, Exit::Ok);
    wait_for(rig.log.recreate()).unwrap();
    rig.log.always(Some(Fault::Lost));
    let mut config = rig.config();
    let intake = config.intake.as_mut().unwrap();
    (intake.publish_timeout_ms, intake.probe_ms) = (100, 100);
    let (exit, out) = rig.recover_as(config, Request::default());
    assert_eq!((exit, out.as_str()), (Exit::Failure, ""));
    rig.log.always(None);
    let (exit, out) = rig.recover(Request::default());
    assert_eq!(exit, Exit::Ok);
    assert!(out.contains(" republished=5"), "{out}");
}

#[test]
fn dry_run_does_not_change_the_data_directory() {
    let rig = Rig::new();
    rig.publish(1..21);
    rig.recover(Request::default());
    rig.publish(30..35);
    let before = rig.files();
    let (exit, out) = rig.recover(Request {
        dry_run: true,
        start: Start::Earliest,
        ..Request::default()
    });
    assert_eq!(exit, Exit::Ok);
    assert!(out.starts_with("records=25 applied=5 present=20 "), "{out}");
    assert!(rig.files() == before, "a byte changed");
    let (_, out) = rig.recover(Request::default());
    assert!(out.starts_with("records=5 applied=5 "), "{out}");
}

#[test]
fn store_in_use_and_another_node_are_refused() {
    let rig = Rig::new();
    rig.publish(1..3);
    rig.recover(Request::default());
    let held = Home::open(&rig.data(), 2, |_| {}).unwrap();
    for dry_run in [false, true] {
        let request = Request {
            dry_run,
            ..Request::default()
        };
        assert_eq!(rig.recover(request).0, Exit::Failure);
    }
    drop(held);
    let (exit, out) = rig.recover(Request {
        node: Some("node-b".into()),
        ..Request::default()
    });
    assert_eq!((exit, out.as_str()), (Exit::Failure, ""));
}

#[test]
fn dry_run_on_an_empty_directory_counts_the_log_and_creates_nothing() {
    let rig = Rig::new();
    rig.publish(1..21);
    let (exit, out) = rig.recover(Request {
        dry_run: true,
        ..Request::default()
    });
    assert_eq!(exit, Exit::Ok);
    assert!(out.starts_with("records=20 applied=20 present=0 "), "{out}");
    assert!(!rig.data().exists());
}

#[test]
fn only_an_allowed_gap_is_recorded_in_the_audit_trail() {
    let rig = Rig::new();
    rig.publish(1..21);
    let dropped = rig.log.drop_below(partition_of(NODE, PARTITIONS), 5);
    wait_for(dropped).unwrap();
    let rows = || -> Vec<serde_json::Value> {
        let home = Home::hold(&rig.data()).unwrap();
        let disk = BlockingDisk::open_read_only(&home.shard_dir(ShardId(0))).unwrap();
        let config = ankusa_cores::shard::store_config(&rig.config(), home.facts(), ShardId(0), 1);
        let host = SimWorld::new(1).host() as std::rc::Rc<dyn Host>;
        let (state, _) = block_on(read_only(&disk, &host, &config)).unwrap();
        let rows = state.meta().audit_before(u64::MAX);
        rows.map(|row| serde_json::from_slice(&row.body).unwrap())
            .collect()
    };
    let request = |dry_run, allow_gap| Request {
        dry_run,
        allow_gap,
        ..Request::default()
    };
    assert_eq!(rig.recover(request(false, false)).0, Exit::Failure);
    assert_eq!(rig.recover(request(true, true)).0, Exit::Ok);
    assert!(rows().is_empty());
    assert_eq!(rig.recover(request(false, true)).0, Exit::Ok);
    let rows = rows();
    assert_eq!(rows.len(), 1);
    let row = &rows[0];
    assert_eq!(row["action"], "intake.recover.allow_gap");
    assert_eq!(
        (&row["actor"], &row["resource"]),
        (&"ankusa recover".into(), &NODE.into())
    );
    let detail = &row["detail"];
    assert_eq!(detail["node"], NODE);
    let numbers = ["wanted", "earliest", "lost"].map(|key| detail[key].as_u64());
    assert_eq!(numbers, [Some(0), Some(5), Some(5)]);
}
