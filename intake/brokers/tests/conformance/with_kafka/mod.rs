//! The Kafka adapter on the brokers of `drills/kafka up separate`. Each case has its own topic.

mod faults;
mod slow;

use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ankusa_brokers::kafka::{KafkaLog, KafkaPublisher, KafkaSettings, Sasl, SaslMechanism, Tls};
use ankusa_intake::{AskError, From, IntakeLog, wait_for};
use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::cases::{EXPECTED, run_all};
use crate::driver::{Driver, Harness, NODE, WAIT_TIMEOUT, ask, eventually, read_back};

const BROKERS: &str = "127.0.0.1:19091,127.0.0.1:19092,127.0.0.1:19093";

/// The path of `drills/kafka`, and a lock that keeps tests from disturbing each other's brokers.
fn brokers() -> (String, MutexGuard<'static, ()>) {
    static IN_USE: Mutex<()> = Mutex::new(());
    let exclusive = IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
    let are_up = BROKERS
        .split(',')
        .all(|at| std::net::TcpStream::connect(at).is_ok());
    assert!(are_up, "no brokers: run `drills/kafka up separate`");
    let in_tree = concat!(env!("CARGO_MANIFEST_DIR"), "/../../drills/kafka");
    (
        std::env::var("ANKUSA_KAFKA").unwrap_or_else(|_| in_tree.into()),
        exclusive,
    )
}

/// Runs `drills/kafka` and returns its output.
pub fn script(script: &str, args: &[&str]) -> String {
    let out = Command::new(script).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(
        out.status.success(),
        "{args:?}: {text}{}",
        String::from_utf8_lossy(&out.stderr)
    );
    text
}

pub fn settings(topic: &str, node: &str) -> KafkaSettings {
    KafkaSettings {
        brokers: BROKERS.split(',').map(str::to_owned).collect(),
        topic: topic.to_owned(),
        node: node.to_owned(),
        publish_timeout_ms: 60_000,
        max_record_bytes: 10_000_000,
        tls: None,
        sasl: None,
        sasl_extensions: Vec::new(),
        compression: Default::default(),
        memory_bytes: None,
        learned: Default::default(),
    }
}

struct Kafka {
    script: String,
    topic: String,
    log: KafkaLog,
}

impl Harness for Kafka {
    type Publisher = KafkaPublisher;

    fn log(&self) -> &dyn IntakeLog {
        &self.log
    }

    fn publisher(&self, partition: u32, node: &str) -> KafkaPublisher {
        if node == NODE {
            return wait_for(self.log.publisher(0, partition)).unwrap();
        }
        let other = KafkaLog::open(settings(&self.topic, node)).unwrap();
        wait_for(other.publisher(0, partition)).unwrap()
    }

    fn append_raw(&self, partition: u32, headers: &[(&str, &[u8])], value: &[u8]) {
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", BROKERS)
            .set("acks", "all")
            .create()
            .unwrap();
        let mut owned = OwnedHeaders::new();
        for (key, value) in headers {
            owned = owned.insert(Header {
                key,
                value: Some(*value),
            });
        }
        let record = BaseRecord::to(&self.topic)
            .partition(partition as i32)
            .key("raw")
            .payload(value)
            .headers(owned);
        producer.send(record).map_err(|(e, _)| e).unwrap();
        producer.flush(WAIT_TIMEOUT).unwrap();
    }

    fn drop_below(&self, partition: u32, position: u64) {
        let (partition, position) = (partition.to_string(), position.to_string());
        script(
            &self.script,
            &["topic", "trim", &self.topic, &partition, &position],
        );
    }

    fn recreate(&self) {
        script(&self.script, &["topic", "delete", &self.topic]);
        // The name stays taken for a moment.
        script(&self.script, &["topic", "create", &self.topic]);
    }
}

/// Another producer's open transaction would hide all later records, and the real head, from a
/// `read_committed` reader.
#[test]
#[ignore = "needs kafka"]
fn an_open_transaction_of_somebody_else_hides_nothing() {
    let (path, _exclusive) = brokers();
    let topic = format!("transaction.{}", std::process::id());
    script(&path, &["topic", "create", &topic]);
    let theirs: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", BROKERS)
        .set("transactional.id", &topic)
        .create()
        .unwrap();
    theirs.init_transactions(WAIT_TIMEOUT).unwrap();
    theirs.begin_transaction().unwrap();
    let record = BaseRecord::<str, str>::to(&topic).partition(0).payload("x");
    theirs.send(record).map_err(|(e, _)| e).unwrap();
    theirs.flush(WAIT_TIMEOUT).unwrap();
    let log = KafkaLog::open(settings(&topic, NODE)).unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    let mut last = 0;
    for seq in 1..=5 {
        last = driver.commit_one(seq, b"ours");
    }
    assert!(ask(|| log.bounds(0)).unwrap().head > last);
    let (_, read) = read_back(&log, NODE, 0, From::Earliest).unwrap();
    assert!(read.records >= 5, "{read:?}");
    theirs.abort_transaction(WAIT_TIMEOUT).unwrap();
    // The log now ends with a transaction marker, which takes a position but is not a record.
    eventually("the abort marker", || {
        ask(|| log.bounds(0)).unwrap().head > last + 1
    });
    let (_, read) = read_back(&log, NODE, 0, From::Earliest).unwrap();
    assert!(read.records >= 5 && read.read_below > last + 1, "{read:?}");
}

/// Brokers compress uncompressed records if the topic's setting or their own default requires it.
#[test]
#[ignore = "needs kafka"]
fn what_brokers_have_compressed_is_read_back() {
    let (path, _exclusive) = brokers();
    for codec in ["gzip", "zstd", "snappy", "lz4"] {
        let topic = format!("{codec}.{}", std::process::id());
        let setting = format!("compression.type={codec}");
        script(&path, &["topic", "create", &topic, "1", &setting]);
        let log = KafkaLog::open(settings(&topic, NODE)).unwrap();
        let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
        for seq in 1..=5 {
            driver.commit_one(seq, &[b'a'; 10_000]);
        }
        let (_, read) = read_back(&log, NODE, 0, From::Earliest).unwrap();
        assert!(read.records >= 5, "{codec}: {read:?}");
    }
}

/// A node keeps its assigned partition when the partition count changes.
#[test]
#[ignore = "needs kafka"]
fn a_topic_that_grows_moves_no_node() {
    let (path, _exclusive) = brokers();
    let topic = format!("grown.{}", std::process::id());
    script(&path, &["topic", "create", &topic]);
    let log = KafkaLog::open(settings(&topic, NODE)).unwrap();
    let partition = ask(|| log.assign_partition(NODE)).unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, partition)).unwrap());
    driver.commit_one(1, b"before");
    script(&path, &["topic", "grow", &topic, "24"]);
    eventually("the new partitions", || {
        ask(|| log.verify(EXPECTED)).unwrap().partitions == 24
    });
    driver.commit_one(2, b"after");
    let later = KafkaLog::open(settings(&topic, NODE)).unwrap();
    let mut driver = Driver::new(wait_for(later.publisher(0, partition)).unwrap());
    driver.commit_one(3, b"by the next process");
    let (_, read) = read_back(&later, NODE, partition, From::Earliest).unwrap();
    assert!(read.records >= 3, "{read:?}");
}

#[test]
#[ignore = "needs kafka"]
fn the_kafka_adapter_passes_every_case() {
    let (path, _exclusive) = brokers();
    let run = std::process::id();
    run_all(|case| {
        let topic = format!("{}.{run}", &case[..case.len().min(60)]);
        script(&path, &["topic", "create", &topic]);
        let log = KafkaLog::open(settings(&topic, NODE)).unwrap();
        Kafka {
            script: path.clone(),
            topic,
            log,
        }
    });
}

/// Settings for the user `ankusa`, which has the documented permissions. `state` is the brokers'
/// directory.
fn secure(
    state: &str,
    topic: &str,
    mechanism: SaslMechanism,
    password: &str,
    certificate: bool,
) -> KafkaSettings {
    let tls = |name: &str| Some(format!("{}/tls/{name}", state.trim()).into());
    let brokers = BROKERS.split(',').map(|b| b.replace(":190", ":192"));
    KafkaSettings {
        brokers: brokers.collect(),
        tls: Some(Tls {
            ca: tls("ca.crt"),
            certificate: tls("client.crt").filter(|_| certificate),
            key: tls("client.key").filter(|_| certificate),
            key_password: None,
        }),
        sasl: Some(Sasl {
            mechanism,
            username: "ankusa".to_owned(),
            password: password.to_owned(),
            token_file: None,
        }),
        ..settings(topic, NODE)
    }
}

/// Reading a topic's id and partitions needs a different permission than reading its settings.
#[test]
#[ignore = "needs kafka"]
fn a_topic_whose_settings_are_refused_is_known_all_the_same() {
    let (path, _exclusive) = brokers();
    let topic = format!("settings-refused.{}", std::process::id());
    script(&path, &["topic", "create", &topic]);
    let open = KafkaLog::open(settings(&topic, NODE)).unwrap();
    let known = ask(|| open.verify(EXPECTED)).unwrap();
    let state = script(&path, &["where"]);
    let ours = secure(&state, &topic, SaslMechanism::Plain, "secret", true);
    let log = KafkaLog::open(ours).unwrap();
    for (verb, findings) in [("deny", 1), ("allow", 0)] {
        script(&path, &["acl", verb, &topic, "DescribeConfigs"]);
        // The ACL change takes a moment to reach every broker.
        let mut verified = known.clone();
        eventually("the changed ACL", || {
            verified = ask(|| log.verify(EXPECTED)).unwrap();
            verified.findings.len() == findings
        });
        assert_eq!(verified.identity, known.identity);
        assert_eq!(verified.partitions, known.partitions);
        for finding in verified.findings {
            let text = finding.to_string();
            println!("{text}");
            assert!(text.contains("DescribeConfigs") && text.contains("kafka-acls.sh"));
        }
    }
}

/// Tests TLS with a client certificate and SASL, with correct values and with each part wrong.
#[test]
#[ignore = "needs kafka"]
fn the_kafka_adapter_speaks_tls_and_sasl() {
    let (path, _exclusive) = brokers();
    let topic = format!("tls.{}", std::process::id());
    let made = script(&path, &["topic", "create", &topic]);
    assert!(made.contains(&topic));
    let state = script(&path, &["where"]);
    let with = |mechanism, password: &str, certificate: bool| {
        let settings = secure(&state, &topic, mechanism, password, certificate);
        KafkaLog::open(settings).unwrap()
    };
    for mechanism in [
        SaslMechanism::Plain,
        SaslMechanism::ScramSha256,
        SaslMechanism::ScramSha512,
    ] {
        let log = with(mechanism, "secret", true);
        let publisher = wait_for(log.publisher(0, 0)).unwrap();
        Driver::new(publisher).commit_one(1, b"over TLS");
        assert_eq!(ask(|| log.verify(EXPECTED)).unwrap().findings, []);
        let (_, read) = read_back(&log, NODE, 0, From::Earliest).unwrap();
        assert!(read.records >= 1);
        refused(&with(mechanism, "wrong", true), "intake.kafka.sasl");
    }
    // An unsigned token: {"alg":"none"}, {"sub":"ankusa","iat":…,"exp":…}.
    let token =
        "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbmt1c2EiLCJpYXQiOjE2MDAwMDAwMDAsImV4cCI6NDEwMDAwMDAwMH0.";
    let with_extension = |name: &str| {
        let settings = secure(&state, &topic, SaslMechanism::Oauthbearer, token, true);
        KafkaLog::open(KafkaSettings {
            sasl_extensions: vec![(name.into(), "lkc-1".into())],
            ..settings
        })
        .unwrap()
    };
    refused(&with_extension("auth"), "reserved `auth`");
    let log = with_extension("logicalCluster");
    let publisher = wait_for(log.publisher(0, 0)).unwrap();
    Driver::new(publisher).commit_one(2, b"by token");
    assert_eq!(ask(|| log.verify(EXPECTED)).unwrap().findings, []);
    assert!(read_back(&log, NODE, 0, From::Earliest).is_ok());
    let ended =
        "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbmt1c2EiLCJpYXQiOjE2MDAwMDAwMDAsImV4cCI6MTYwMDAwMDAwMX0.";
    refused(
        &with(SaslMechanism::Oauthbearer, ended, true),
        "intake.kafka.sasl",
    );
    let log = with(SaslMechanism::Plain, "secret", true);
    let ends_s = log.certificate_ends_s().unwrap();
    let certificate = format!("{}/tls/client.crt", state.trim());
    let pem = std::fs::read(&certificate).unwrap();
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).unwrap();
    let validity = pem.parse_x509().unwrap().validity().clone();
    assert!((validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&ends_s));
    a_changed_certificate_file_is_picked_up(&log, &certificate);
    let bare = with(SaslMechanism::Plain, "secret", false);
    refused(&bare, "intake.kafka.ssl");
}

/// Asserts that the brokers deny access and that the error names `keys`.
fn refused(log: &KafkaLog, keys: &str) {
    let answer = ask(|| log.bounds(0));
    assert!(
        matches!(&answer, Err(AskError::Denied(text)) if text.contains(keys)),
        "{answer:?}"
    );
}

/// After a certificate rotation the publisher switches to a new client, while records are in
/// flight.
fn a_changed_certificate_file_is_picked_up(log: &KafkaLog, certificate: &str) {
    let mut driver = Driver::new(wait_for(log.publisher(0, 1)).unwrap());
    driver.commit_one(1, b"old client");
    let file = std::fs::File::options().write(true).open(certificate);
    file.unwrap()
        .set_modified(std::time::SystemTime::now())
        .unwrap();
    eventually("a new client", || {
        driver.attempt();
        driver.publisher.rebuilds() > 0
    });
    driver.until_confirmed();
}
