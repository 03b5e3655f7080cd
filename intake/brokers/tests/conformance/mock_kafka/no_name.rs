//! Tests that brokers whose name does not resolve are reported as unreachable.

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{Answer, AskError, IntakeLog, Readiness, wait_for};
use bytes::Bytes;

use crate::driver::{Driver, NODE, eventually};
use crate::with_kafka::settings;

/// The empty label makes the lookup fail without a DNS query.
const BROKER: &str = "broker..invalid:9092";

#[test]
fn brokers_whose_name_does_not_resolve_are_unreachable_and_their_name_is_said() {
    let log = KafkaLog::open(KafkaSettings {
        brokers: vec![BROKER.to_owned()],
        ..settings("no-name", NODE)
    })
    .unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    driver.publish(1, &[Bytes::from_static(b"hook")], 500_000);
    driver.until("answer", |got| got.contains_key(&1));
    assert!(
        matches!(driver.answers[&1][..], [Answer::Failed { failure, .. }]
        if failure.class.label() == "unavailable")
    );
    eventually("the broker's name", || match wait_for(log.bounds(0)) {
        Err(AskError::Unreachable(text)) => text.contains(BROKER),
        other => panic!("{other:?}"),
    });
    eventually("readiness", || log.ready() == Readiness::Unreachable);
}
