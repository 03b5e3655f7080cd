//! A metadata response that has the topic but no brokers.

use std::time::Duration;

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{IntakeLog, wait_for};

use super::scripted::{self, Scripted, TOPIC};
use super::sparse::{metadata, ordered_sink, send};
use crate::driver::{Driver, eventually};

/// The library recovers by itself most of the time, so several clients get the response several times.
const SINKS: usize = 8;
const ROUNDS: usize = 3;

fn settings(cluster: &Scripted) -> KafkaSettings {
    KafkaSettings {
        publish_timeout_ms: 2_000,
        ..cluster.settings()
    }
}

fn answer_without_brokers(cluster: &Scripted) {
    let topic = [vec![2], scripted::topic_metadata(&[1])].concat();
    let response = metadata(&topic, 0);
    cluster.set_rule(move |request| (request.api == scripted::METADATA).then(|| response.clone()));
}

#[test]
fn a_sink_finds_the_brokers_again_and_keeps_its_producer_id() {
    let cluster = Scripted::start(1);
    let sinks = [(); SINKS].map(|()| ordered_sink(settings(&cluster)));
    let send_all = || {
        std::thread::scope(|scope| {
            for sink in &sinks {
                scope.spawn(move || eventually("the sink", || send(sink).is_ok()));
            }
        });
    };
    send_all();
    for _ in 0..ROUNDS {
        answer_without_brokers(&cluster);
        for sink in &sinks {
            // This asks for metadata.
            wait_for(sink.is_reachable(TOPIC));
        }
        cluster.set_rule(|_| None);
        send_all();
    }
    assert_eq!(cluster.count(scripted::INIT_PRODUCER_ID), SINKS);
}

#[test]
fn the_intake_log_finds_the_brokers_again() {
    let cluster = Scripted::start(1);
    let logs = [(); 4].map(|()| KafkaLog::open(settings(&cluster)).unwrap());
    let open = |log: &KafkaLog| Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    let mut drivers = logs.each_ref().map(open);
    for _ in 0..ROUNDS {
        drivers.iter_mut().for_each(Driver::until_confirmed);
        super::assert_readiness_is_refreshed(&logs);
        eventually("the request thread", || {
            logs.iter().all(|log| wait_for(log.bounds(0)).is_ok())
        });
        answer_without_brokers(&cluster);
        // Each client then asks for metadata.
        cluster.disconnect();
        std::thread::sleep(Duration::from_millis(1_500));
        cluster.set_rule(|_| None);
    }
}
