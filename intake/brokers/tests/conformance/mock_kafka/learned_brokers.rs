//! The only configured broker leaves the cluster, and later the network fails.

use std::time::Duration;

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{From, IntakeLog, ReplayRequest, wait_for};

use super::scripted::{self, Scripted, TOPIC};
use super::sparse::{ordered_sink, send};
use crate::driver::{Driver, NODE, eventually};

fn with_first_broker(cluster: &Scripted) -> KafkaSettings {
    let mut settings = cluster.settings();
    settings.brokers.truncate(1);
    settings.publish_timeout_ms = 2_000;
    settings
}

/// Removes the first broker, and cuts the clients off from the others for a second.
fn remove_first_broker_and_cut_off(cluster: &Scripted) {
    let mut state = cluster.state();
    (state.leader, state.removed, state.is_cut_off) = (2, 1, true);
    drop(state);
    cluster.disconnect();
    std::thread::sleep(Duration::from_secs(1));
    cluster.state().is_cut_off = false;
}

#[test]
fn a_sink_returns_to_the_brokers_that_it_has_learned_and_keeps_its_producer_id() {
    let cluster = Scripted::start(3);
    let sink = ordered_sink(with_first_broker(&cluster));
    eventually("the sink", || send(&sink).is_ok());
    assert!(wait_for(sink.is_reachable(TOPIC)));
    remove_first_broker_and_cut_off(&cluster);
    eventually("the sink", || send(&sink).is_ok());
    assert_eq!(cluster.count(scripted::INIT_PRODUCER_ID), 1);
}

#[test]
fn every_client_of_the_intake_log_returns_to_the_brokers_that_one_has_learned() {
    let cluster = Scripted::start(3);
    let logs = [KafkaLog::open(with_first_broker(&cluster)).unwrap()];
    let [log] = &logs;
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    driver.until_confirmed();
    super::assert_readiness_is_refreshed(&logs);
    remove_first_broker_and_cut_off(&cluster);

    driver.until_confirmed();
    super::assert_readiness_is_refreshed(&logs);
    eventually("the request thread", || wait_for(log.bounds(0)).is_ok());
    // These clients are created after the fault.
    Driver::new(wait_for(log.publisher(1, 0)).unwrap()).until_confirmed();
    // Each probe has a new client, which picks its first broker at random.
    let heads = [(); 10].map(|()| wait_for(log.confirmed_head(0)).unwrap());
    let head = heads[9];
    let mut replay = log.replay(ReplayRequest {
        node: NODE.into(),
        partition: 0,
        from: From::Earliest,
        below: Some(head),
        chunk_records: 100,
        chunk_bytes: 1 << 20,
        is_urgent: false,
    });
    let chunks = std::iter::from_fn(|| wait_for(replay.next())).map(Result::unwrap);
    assert_eq!(chunks.last().map(|chunk| chunk.read_below), Some(head));
}
