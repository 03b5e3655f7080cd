//! Tests a node that has permissions only on its topic. The mock cluster denies every request for a
//! group coordinator.

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{From, wait_for};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

use crate::driver::{Driver, NODE, eventually, read_back_to};
use crate::with_kafka::settings;

const TOPIC: &str = "no-group";

#[test]
fn a_replay_needs_no_right_to_a_group() {
    let mock = super::Recording::new(1);
    let cluster = mock.cluster();
    cluster.create_topic(TOPIC, 1, 1).unwrap();
    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 1000];
    cluster.request_errors(RDKafkaApiKey::FindCoordinator, &refused);
    let log = KafkaLog::open(KafkaSettings {
        brokers: vec![cluster.bootstrap_servers()],
        ..settings(TOPIC, NODE)
    })
    .unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    for seq in 0..3 {
        driver.commit_one(seq, b"before");
    }
    let read = std::thread::scope(|scope| {
        let reading = scope.spawn(|| read_back_to(&log, NODE, 0, From::Earliest, Some(4)));
        // The denial arrives while the replay waits for the last record.
        eventually("a repeated refusal", || {
            mock.count(RDKafkaApiKey::FindCoordinator) >= 2 || reading.is_finished()
        });
        driver.commit_one(3, b"the last one");
        reading.join().unwrap()
    });
    let (_, summary) = read.unwrap();
    assert_eq!((summary.records, summary.read_below), (4, 4));
}
