//! The producer of a sink, against refusals that a current broker does not make.

use ankusa_brokers::kafka::KafkaSettings;
use ankusa_brokers::producer::{self, Destination, Message, SendError};
use ankusa_intake::wait_for;
use rdkafka::types::RDKafkaApiKey::{InitProducerId, Produce};
use rdkafka::types::RDKafkaRespErr as Error;

use super::Recording;
use crate::with_kafka::settings;

const TOPIC: &str = "jobs";

struct Rig {
    producer: producer::Producer,
    brokers: Recording,
}

impl Rig {
    fn new(is_ordered: bool) -> Rig {
        let brokers = Recording::new(2);
        brokers.cluster().create_topic(TOPIC, 2, 2).unwrap();
        let settings = KafkaSettings {
            brokers: vec![brokers.cluster().bootstrap_servers()],
            publish_timeout_ms: 30_000,
            ..settings(TOPIC, "sink")
        };
        let (producer, driver) =
            ankusa_brokers::producer::Producer::kafka(settings, is_ordered).unwrap();
        std::thread::spawn(driver);
        Rig { producer, brokers }
    }

    fn send(&self) -> Result<(), SendError> {
        let message = Message {
            destination: TOPIC.into(),
            key: Some(b"job".into()),
            key_if_compacted: None,
            headers: Vec::new(),
            value: "{}".into(),
        };
        wait_for(self.producer.send(message, std::future::pending()))
    }

    fn check(&self) -> Result<Destination, SendError> {
        wait_for(self.producer.check(TOPIC))
    }
}

#[test]
fn only_an_ordered_sink_has_a_producer_id_and_keeps_it_after_a_rejected_batch() {
    for is_ordered in [false, true] {
        let rig = Rig::new(is_ordered);
        let too_large = Error::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;
        rig.brokers.cluster().request_errors(Produce, &[too_large]);
        assert_eq!(rig.send(), Ok(()));
        rig.brokers
            .cluster()
            .request_errors(Produce, &[too_large; 3]);
        assert!(matches!(rig.send(), Err(SendError::TooLarge(_))));
        assert_eq!(rig.send(), Ok(()));
        assert_eq!(rig.brokers.count(InitProducerId), usize::from(is_ordered));
        assert!(matches!(rig.check(), Ok(Destination::Found(_))));
    }
}

#[test]
fn brokers_that_refuse_a_producer_id_get_their_records() {
    for refusal in [
        None,
        Some(Error::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED),
        Some(Error::RD_KAFKA_RESP_ERR_UNSUPPORTED_VERSION),
        Some(Error::RD_KAFKA_RESP_ERR_INVALID_REQUEST),
        Some(Error::RD_KAFKA_RESP_ERR_POLICY_VIOLATION),
    ] {
        let rig = Rig::new(true);
        let cluster = rig.brokers.cluster();
        match refusal {
            Some(error) => cluster.request_errors(InitProducerId, &[error; 200]),
            None => cluster.apiversion(InitProducerId, None, None).unwrap(),
        }
        assert_eq!(rig.send(), Ok(()), "{refusal:?}");
        let checked = format!("{:?}", rig.check());
        assert!(checked.contains("refuse a producer ID"), "{checked}");
    }
}

#[test]
fn a_fatal_error_or_an_old_record_format_replaces_the_client() {
    for (error, ids) in [
        (Error::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER, 2),
        (Error::RD_KAFKA_RESP_ERR_UNSUPPORTED_FOR_MESSAGE_FORMAT, 1),
    ] {
        let rig = Rig::new(true);
        assert_eq!(rig.send(), Ok(()));
        rig.brokers.cluster().request_errors(Produce, &[error]);
        assert_eq!(rig.send(), Ok(()), "{error:?}");
        assert_eq!(rig.brokers.count(InitProducerId), ids, "{error:?}");
    }
}

#[test]
fn only_a_lasting_refusal_of_the_epoch_replaces_the_client() {
    let rig = Rig::new(true);
    let refuse = |requests| {
        let errors = vec![Error::RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH; requests];
        rig.brokers.cluster().request_errors(Produce, &errors);
        assert!(matches!(rig.send(), Err(SendError::Broker(_))));
        assert_eq!(rig.send(), Ok(()));
        rig.brokers.count(InitProducerId)
    };
    assert_eq!([refuse(1), refuse(1), refuse(2)], [1, 1, 2]);
}

#[test]
fn a_probe_needs_one_leader_and_a_check_needs_all() {
    let rig = Rig::new(false);
    for (partition, is_reachable) in [(0, true), (1, false)] {
        rig.brokers
            .cluster()
            .partition_leader(TOPIC, partition, None)
            .unwrap();
        assert_eq!(wait_for(rig.producer.is_reachable(TOPIC)), is_reachable);
        assert_eq!(
            rig.check(),
            Err(SendError::Broker("partition 0 has no leader".into()))
        );
    }
}
