//! A broker that answers `POLICY_VIOLATION`, as Azure Event Hubs does when it throttles.

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_brokers::producer::{Destination, Message, Producer, SendError};
use ankusa_intake::{Class, wait_for};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

use super::Recording;
use crate::driver::{Driver, NODE};
use crate::with_kafka::settings;

const TOPIC: &str = "throttled";
const THROTTLED: [RDKafkaRespErr; 1] = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_POLICY_VIOLATION];

fn start() -> (Recording, KafkaSettings) {
    let mock = Recording::new(1);
    mock.cluster().create_topic(TOPIC, 1, 1).unwrap();
    let settings = KafkaSettings {
        brokers: vec![mock.cluster().bootstrap_servers()],
        ..settings(TOPIC, NODE)
    };
    (mock, settings)
}

fn producer(settings: KafkaSettings) -> Producer {
    let (producer, driver) = Producer::kafka(settings, false).unwrap();
    std::thread::spawn(driver);
    producer
}

#[test]
fn a_sink_reports_throttling_and_does_not_send_the_record_again() {
    let (mock, settings) = start();
    let producer = producer(settings);
    let send = || {
        let message = Message {
            destination: TOPIC.into(),
            key: None,
            key_if_compacted: None,
            headers: Vec::new(),
            value: "hook".into(),
        };
        wait_for(producer.send(message, std::future::pending()))
    };
    // The first message opens the client and takes another path than the second.
    for requests in [1, 2] {
        mock.cluster()
            .request_errors(RDKafkaApiKey::Produce, &THROTTLED);
        let error = send().unwrap_err();
        assert!(matches!(error, SendError::Throttled(_)), "{error:?}");
        assert_eq!(mock.count(RDKafkaApiKey::Produce), requests);
    }
    assert_eq!(send(), Ok(()));
}

#[test]
fn the_intake_log_reports_throttling() {
    let (mock, settings) = start();
    let log = KafkaLog::open(settings).unwrap();
    let mut driver = Driver::new(wait_for(log.publisher(0, 0)).unwrap());
    driver.commit_one(0, b"before");
    mock.cluster()
        .request_errors(RDKafkaApiKey::Produce, &THROTTLED);
    assert!(matches!(driver.failure().class, Class::Throttled { .. }));
    driver.until_confirmed();
}

#[test]
fn a_check_finds_the_topic_or_names_the_fault_and_publishes_nothing() {
    let (mock, settings) = start();
    let producer = producer(settings);
    let check = |topic| wait_for(producer.check(topic));
    assert!(matches!(check(TOPIC), Ok(Destination::Found(_))));
    for (topic, code, text) in [
        (
            "absent",
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART,
            "does not exist",
        ),
        (
            "denied",
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED,
            "uthorization",
        ),
    ] {
        mock.cluster().topic_error(topic, code).unwrap();
        let error = check(topic).unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
    assert_eq!(mock.count(RDKafkaApiKey::Produce), 0);
}
