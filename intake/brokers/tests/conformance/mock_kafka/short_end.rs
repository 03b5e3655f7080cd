//! Tests a broker that reports an end below the confirmed records, as a newly elected or restarted
//! leader can. The mock cluster simulates it by sending readers to a lagging replica.

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{From, IntakeLog, wait_for};
use rdkafka::types::RDKafkaApiKey;

use crate::driver::{Driver, NODE, ask, eventually, read_back_to};
use crate::with_kafka::settings;

const TOPIC: &str = "short-end";
const NOBODY: i32 = -1;

#[test]
fn an_end_short_of_what_was_confirmed_does_not_end_a_replay() {
    let mock = super::Recording::new(2);
    let cluster = mock.cluster();
    cluster.create_topic(TOPIC, 1, 2).unwrap();
    cluster.partition_leader(TOPIC, 0, Some(1)).unwrap();
    let brokers = cluster.bootstrap_servers();
    let log = KafkaLog::open(KafkaSettings {
        brokers: brokers.split(',').map(str::to_owned).collect(),
        ..settings(TOPIC, NODE)
    })
    .unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    for seq in 0..10 {
        driver.commit_one(seq, b"confirmed");
    }
    let below = ask(|| log.confirmed_head(0)).unwrap();
    assert_eq!(below, 10);
    cluster.partition_follower(TOPIC, 0, 2).unwrap();
    cluster
        .follower_watermarks(TOPIC, 0, None, Some(4))
        .unwrap();
    let read = std::thread::scope(|scope| {
        let reading = scope.spawn(|| read_back_to(&log, NODE, 0, From::Earliest, Some(below)));
        eventually("repeated fetches at the short end", || {
            mock.count(RDKafkaApiKey::Fetch) >= 10 || reading.is_finished()
        });
        assert!(!reading.is_finished(), "ended at a replica that lags");
        cluster.partition_follower(TOPIC, 0, NOBODY).unwrap();
        reading.join().unwrap()
    });
    let (_, summary) = read.unwrap();
    assert_eq!((summary.records, summary.read_below), (10, 10));
}
