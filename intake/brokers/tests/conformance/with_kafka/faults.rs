//! Faults of a topic or a record, on healthy brokers.

use ankusa_brokers::kafka::{KafkaLog, KafkaPublisher, KafkaSettings};
use ankusa_intake::{Answer, AskError, IntakeLog, Readiness, wait_for};
use bytes::Bytes;

use super::{brokers, script, settings};
use crate::cases::EXPECTED;
use crate::driver::{Driver, NODE, ask, eventually};

/// A new topic of one partition, with one confirmed record.
pub(super) struct Rig {
    script: String,
    pub(super) topic: String,
    pub(super) log: KafkaLog,
    pub(super) driver: Driver<KafkaPublisher>,
}

impl Rig {
    fn new(script_path: &str, name: &str) -> Rig {
        Rig::with_timeout(script_path, name, 60_000)
    }

    pub(super) fn with_timeout(script_path: &str, name: &str, publish_timeout_ms: u32) -> Rig {
        let topic = format!("{name}.{}", std::process::id());
        script(script_path, &["topic", "create", &topic, "1"]);
        let log = KafkaLog::open(KafkaSettings {
            publish_timeout_ms,
            ..settings(&topic, NODE)
        })
        .unwrap();
        log.watch(0);
        let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
        driver.commit_one(0, b"first");
        Rig {
            script: script_path.to_owned(),
            topic,
            log,
            driver,
        }
    }

    pub(super) fn run(&self, args: &[&str]) -> String {
        script(&self.script, args)
    }

    pub(super) fn await_ready(&self, wanted: Readiness) {
        eventually(&wanted.to_string(), || self.log.ready() == wanted);
    }

    pub(super) fn check(&self) {
        self.driver.check_log(&self.log);
    }

    /// Sets `max.message.bytes` and waits until the leader enforces it.
    fn limit_size(&mut self, bytes: usize) {
        self.run(&[
            "topic",
            "set",
            &self.topic,
            &format!("max.message.bytes={bytes}"),
        ]);
        let (large, mut seq) = ([Bytes::from(vec![0; bytes])], 10_000);
        eventually("the size limit", || {
            seq += 1;
            is_refused(&self.driver.commit(seq, &large)[0])
        });
    }
}

fn is_refused(answer: &Answer) -> bool {
    matches!(answer, Answer::Failed { failure, .. } if failure.class.label() == "permanent")
}

fn topic_deleted_is_not_found(script: &str) {
    let mut rig = Rig::new(script, "deleted");
    rig.run(&["topic", "delete", &rig.topic]);
    rig.await_ready(Readiness::NotFound);
    eventually("a failed publish", || {
        matches!(rig.driver.attempt(), Answer::Failed { .. })
    });
    eventually("a missing topic", || {
        matches!(ask(|| rig.log.verify(EXPECTED)), Err(AskError::NotFound(_)))
    });
}

fn verify_refuses_each_bad_setting(script_path: &str) {
    for (setting, found) in [
        ("replicas=2", "replication factor"),
        ("min.insync.replicas=1", "min.insync.replicas"),
        (
            "unclean.leader.election.enable=true",
            "unclean.leader.election.enable",
        ),
        ("retention.ms=7199999", "retention.ms"),
        ("max.message.bytes=9999999", "max.message.bytes"),
        ("cleanup.policy=compact", "cleanup.policy"),
    ] {
        let topic = format!("bad.{}.{}", found.replace(' ', "-"), std::process::id());
        script(script_path, &["topic", "create", &topic, "1", setting]);
        let log = KafkaLog::open(settings(&topic, NODE)).unwrap();
        let verified = ask(|| log.verify(EXPECTED)).unwrap();
        let names: Vec<_> = verified.findings.iter().map(|f| f.setting).collect();
        println!("{setting}: {}", verified.findings[0]);
        assert_eq!(names, [found]);
    }
}

fn a_record_over_the_topics_limit_is_refused_alone(script: &str) {
    let mut rig = Rig::new(script, "too-large");
    rig.limit_size(1_500_000);
    let small = Bytes::from_static(b"small");
    let large = Bytes::from(vec![0; 3_000_000]);
    let group = [small.clone(), small.clone(), large, small.clone(), small];
    let answers = rig.driver.commit(1, &group);
    println!("one too large among small ones: {answers:?}");
    assert!(matches!(
        answers[2],
        Answer::Failed { failure, .. } if failure.class.label() == "permanent"
    ));
    rig.driver.commit_one(50, b"after it");
    rig.check();
}

/// The topic's limit is below the client's batch size, which a verified topic never has. The batch
/// fails as a whole, and every small record then succeeds when it is published alone.
fn neighbours_of_a_record_over_a_small_limit_are_taken_by_themselves(script: &str) {
    let mut rig = Rig::new(script, "small-limit");
    rig.limit_size(100_000);
    let large = Bytes::from(vec![0; 150_000]);
    let small = Bytes::from_static(b"small");
    let mut group = vec![small.clone(); 20];
    group[10] = large;
    let answers = rig.driver.commit(1_000, &group);
    let harmed = answers.iter().filter(|a| is_refused(a)).count() - 1;
    println!("150 KB among 19 small ones, limit 100 KB: {harmed} neighbours refused with it");
    assert!(is_refused(&answers[10]));
    for (at, answer) in answers.iter().enumerate().filter(|(at, _)| *at != 10) {
        assert!(is_refused(answer) || matches!(answer, Answer::Confirmed { .. }));
        let alone = rig
            .driver
            .commit(2_000 + at as u64, std::slice::from_ref(&small));
        assert!(matches!(alone[0], Answer::Confirmed { .. }), "{alone:?}");
    }
    rig.check();
}

/// Runs the topic and record fault cases on healthy brokers.
#[test]
#[ignore = "needs kafka"]
fn the_kafka_adapter_names_what_is_wrong() {
    let (path, _exclusive) = brokers();
    verify_refuses_each_bad_setting(&path);
    a_record_over_the_topics_limit_is_refused_alone(&path);
    neighbours_of_a_record_over_a_small_limit_are_taken_by_themselves(&path);
    topic_deleted_is_not_found(&path);
}
