//! The Kafka adapter against librdkafka's mock cluster, or against no broker at all.

mod batches;
mod compacted;
mod foreign_header;
mod learned_brokers;
mod missing_acl;
mod no_brokers;
mod no_group;
mod no_name;
mod scripted;
mod short_end;
mod sinks;
mod slow_tier;
mod sparse;
mod threads;
mod throttled;

use std::time::Duration;

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{IntakeLog, Readiness};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, DefaultProducerContext, Producer};
use rdkafka::types::RDKafkaApiKey;
use rdkafka::{ClientConfig, bindings as sys};

use crate::driver::NODE;
use crate::with_kafka::settings;

/// A mock cluster that records its requests, so that a test can wait for the client's progress.
struct Recording(BaseProducer);

#[expect(unsafe_code, reason = "request tracking has no safe wrapper")]
impl Recording {
    fn new(brokers: u32) -> Recording {
        let owner = ClientConfig::new()
            .set("test.mock.num.brokers", brokers.to_string())
            .create();
        let recording = Recording(owner.unwrap());
        // SAFETY: the cluster lives as long as the client that owns it.
        unsafe { sys::rd_kafka_mock_start_request_tracking(recording.native()) };
        recording
    }

    fn native(&self) -> *mut sys::rd_kafka_mock_cluster_t {
        // SAFETY: the client is alive.
        unsafe { sys::rd_kafka_handle_mock_cluster(self.0.client().native_ptr()) }
    }

    fn cluster(&self) -> MockCluster<'_, DefaultProducerContext> {
        self.0.client().mock_cluster().unwrap()
    }

    /// How many requests of one type the brokers have received.
    fn count(&self, api: RDKafkaApiKey) -> usize {
        let (api, mut len) = (api as i16, 0);
        // SAFETY: the library returns a copy of `len` requests, which is freed after its last use.
        unsafe {
            let requests = sys::rd_kafka_mock_get_requests(self.native(), &mut len);
            let keys = (0..len).map(|n| sys::rd_kafka_mock_request_api_key(*requests.add(n)));
            let count = keys.filter(|key| *key == api).count();
            sys::rd_kafka_mock_request_destroy_array(requests, len);
            count
        }
    }
}

/// Asserts that each log still gets metadata: its readiness follows a change of the watched partition.
/// The limit is below the 60 s for which librdkafka by default keeps using a silent broker.
pub fn assert_readiness_is_refreshed(logs: &[KafkaLog]) {
    for (partition, wanted) in [(77, Readiness::NotFound), (0, Readiness::Up)] {
        logs.iter().for_each(|log| log.watch(partition));
        let is_reached = || logs.iter().all(|log| log.ready() == wanted).then_some(());
        let reached = ankusa_harness::poll(Duration::from_secs(45), is_reached);
        assert!(reached.is_some(), "readiness did not become {wanted:?}");
    }
}

#[test]
fn the_readiness_check_leaves_a_silent_broker() {
    let cluster = MockCluster::new(2).unwrap();
    cluster.create_topic("silent", 1, 2).unwrap();
    let brokers = vec![cluster.bootstrap_servers()];
    let logs = [KafkaLog::open(KafkaSettings {
        brokers,
        ..settings("silent", NODE)
    })
    .unwrap()];
    assert_readiness_is_refreshed(&logs);
    // In at least one round the silent broker is the one that the client uses.
    for broker in [1, 2] {
        cluster
            .broker_round_trip_time(broker, Duration::from_secs(600))
            .unwrap();
        assert_readiness_is_refreshed(&logs);
        cluster
            .broker_round_trip_time(broker, Duration::ZERO)
            .unwrap();
    }
}
