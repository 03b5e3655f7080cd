//! The JetStream adapter on real servers. Each test starts its own.

mod access;
mod restart;
mod slow;

use std::cell::Cell;
use std::time::Duration;

use ankusa_brokers::jetstream::{JetstreamLog, JetstreamPublisher, JetstreamSettings};
use ankusa_harness::nats::Cluster;
use ankusa_intake::{
    Answer, AskError, Class, From, IntakeLog, PermanentAbout, Readiness, ReplayRequest, wait_for,
};
use bytes::Bytes;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cases::{EXPECTED, run_all};
use crate::driver::{Driver, Harness, NODE, ask, eventually};

fn servers(count: usize, config: &str) -> (TempDir, Cluster) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), count, config).unwrap();
    (dir, cluster)
}

fn settings(cluster: &Cluster, stream: &str) -> JetstreamSettings {
    JetstreamSettings {
        servers: cluster.urls(),
        stream: stream.into(),
        fleet: stream.into(),
        node: NODE.into(),
        publish_timeout: Duration::from_secs(2),
        auth: None,
        tls: None,
    }
}

/// Opens a log and waits until its stream has a leader.
fn open(settings: JetstreamSettings) -> JetstreamLog {
    let log = JetstreamLog::open(settings).unwrap();
    eventually("the stream", || wait_for(log.bounds(0)).is_ok());
    log
}

/// Creates a stream of one replica and opens it, with a timeout that an overloaded machine can meet.
fn open_unreplicated(cluster: &Cluster, name: &str, mut config: Value) -> JetstreamLog {
    config["name"] = json!(name);
    if config["subjects"].is_null() {
        config["subjects"] = json!([format!("ankusa.intake.{name}.*")]);
    }
    cluster
        .api(
            &format!("STREAM.CREATE.{name}"),
            &config.to_string(),
            "created",
        )
        .unwrap();
    open(long_timeout(cluster, name))
}

fn long_timeout(cluster: &Cluster, stream: &str) -> JetstreamSettings {
    JetstreamSettings {
        publish_timeout: Duration::from_secs(20),
        ..settings(cluster, stream)
    }
}

fn purge_below(cluster: &Cluster, stream: &str, position: u64) {
    let body = json!({ "seq": position + 1 }).to_string();
    cluster
        .api(&format!("STREAM.PURGE.{stream}"), &body, "success")
        .unwrap();
}

struct Jetstream<'a> {
    cluster: &'a Cluster,
    stream: String,
    log: JetstreamLog,
    raw_count: Cell<u32>,
}

impl Harness for Jetstream<'_> {
    const PARTITIONS: u32 = 1;
    const DEDUPLICATES: bool = true;
    const FILTERS_BY_NODE: bool = true;
    const SIZE_SETTING: &'static str = "max_payload";
    type Publisher = JetstreamPublisher;

    fn log(&self) -> &dyn IntakeLog {
        &self.log
    }

    fn publisher(&self, _partition: u32, node: &str) -> JetstreamPublisher {
        open(JetstreamSettings {
            node: node.into(),
            ..long_timeout(self.cluster, &self.stream)
        })
        .publisher()
    }

    fn append_raw(&self, _partition: u32, headers: &[(&str, &[u8])], value: &[u8]) {
        // The id keeps a repeated request from storing a second copy.
        let mut lines = format!(
            "Nats-Msg-Id: {}\r\n",
            self.raw_count.replace(self.raw_count.get() + 1)
        );
        for (name, value) in headers {
            lines += &format!("{name}: {}\r\n", value.escape_ascii());
        }
        let subject = format!("ankusa.intake.{}.{NODE}", self.stream);
        self.cluster
            .request(
                &subject,
                &lines,
                str::from_utf8(value).unwrap(),
                "{\"stream\"",
            )
            .unwrap();
    }

    fn drop_below(&self, _partition: u32, position: u64) {
        purge_below(self.cluster, &self.stream, position);
    }

    fn recreate(&self) {
        self.cluster.delete_stream(&self.stream).unwrap();
        eventually("a missing stream", || {
            self.log.ready() == Readiness::NotFound
        });
        assert_eq!(
            Driver::new(self.log.publisher()).failure().class,
            Class::NotFound
        );
        self.cluster.create_stream(&self.stream).unwrap();
    }
}

#[test]
#[ignore = "needs nats-server"]
fn the_jetstream_adapter_passes_every_case() {
    let (_dir, cluster) = servers(3, "max_payload: 10000000");
    run_all(|case| {
        cluster.create_stream(case).unwrap();
        Jetstream {
            cluster: &cluster,
            stream: case.into(),
            log: open(long_timeout(&cluster, case)),
            raw_count: Cell::new(0),
        }
    });
}

#[test]
#[ignore = "needs nats-server"]
fn every_wrong_setting_is_reported() {
    let (_dir, cluster) = servers(1, "");
    let config = json!({
        "storage": "memory", "retention": "interest", "max_msgs_per_subject": 5, "no_ack": true,
        "subject_transform": { "src": ">", "dest": "x.>" }, "subjects": ["other"],
        "max_age": 7_199_000_000_000_u64, "max_msg_size": 9_999_999, "max_bytes": 1 << 20,
    });
    let log = open_unreplicated(&cluster, "bad", config);
    let verified = ask(|| log.verify(EXPECTED)).unwrap();
    let names: Vec<_> = verified.findings.iter().map(|f| f.setting).collect();
    assert_eq!(
        names.join(" "),
        "num_replicas storage retention max_msgs_per_subject subject_transform discard no_ack \
         subjects max_age max_msg_size max_payload"
    );
    assert_eq!(verified.warnings[0].setting, "max_bytes");
    assert_eq!(verified.is_unsafe(), Some(true));
}

#[test]
#[ignore = "needs nats-server"]
fn oversized_records_fail_alone_and_a_full_stream_is_named() {
    let (_dir, cluster) = servers(1, "");
    let config = json!({ "max_msg_size": 100_000, "max_msgs": 1, "discard": "new" });
    let mut driver = Driver::new(open_unreplicated(&cluster, "small", config).publisher());
    let values = [2_000_000, 200_000, 1, 1].map(|len| Bytes::from(vec![0; len]));
    let answers = driver.commit(0, &values);
    let too_large = Class::Permanent(PermanentAbout::Record);
    assert!(matches!(answers[2], Answer::Confirmed { .. }));
    for (at, class, limit) in [
        (0, too_large, "max_payload"),
        (1, too_large, "max_msg_size"),
        (3, Class::Unavailable, "max_msgs"),
    ] {
        let Answer::Failed { failure, .. } = answers[at] else {
            panic!("{answers:?}")
        };
        assert!(
            failure.class == class && failure.reason.contains(limit),
            "{failure:?}"
        );
    }
}

#[test]
#[ignore = "needs nats-server"]
fn a_replay_survives_a_restart_and_reports_retention_that_overtakes_it() {
    let (_dir, mut cluster) = servers(1, "");
    let log = open_unreplicated(&cluster, "long", json!({}));
    // Several batches, so that the reader waits for this test in the first one.
    Driver::new(log.publisher()).commit_all(0, &vec![Bytes::from(vec![0; 100_000]); 70]);
    let mut other = Driver::new(
        open(JetstreamSettings {
            node: "other".into(),
            ..long_timeout(&cluster, "long")
        })
        .publisher(),
    );
    other.commit_one(0, b"the stream ends with another node's record");
    let replay_around = |fault: &mut dyn FnMut()| {
        let mut replay = log.replay(ReplayRequest {
            node: NODE.into(),
            partition: 0,
            from: From::Earliest,
            below: None,
            chunk_records: 1,
            chunk_bytes: 1,
            is_urgent: false,
        });
        let mut seqs = Vec::new();
        while let Some(chunk) = wait_for(replay.next()) {
            if seqs.is_empty() {
                fault();
            }
            seqs.extend(chunk?.records.iter().map(|record| record.seq));
        }
        Ok(seqs)
    };
    let restarted = replay_around(&mut || {
        cluster.restart(0).unwrap();
        eventually("the reconnect", || wait_for(log.bounds(0)).is_ok());
    });
    assert_eq!(restarted, Ok(Vec::from_iter(0..70)));
    let overtaken = replay_around(&mut || purge_below(&cluster, "long", 60));
    assert!(
        matches!(overtaken, Err(AskError::Truncated { earliest: 60, .. })),
        "{overtaken:?}"
    );
}
