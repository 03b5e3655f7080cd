//! Records that are published while a request is in flight.

use std::task::{Context, Waker};

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{Outgoing, Publisher, wait_for};
use bytes::Bytes;
use rdkafka::types::RDKafkaApiKey;

use super::Recording;
use crate::driver::{NODE, eventually, id, position};
use crate::with_kafka::settings;

const TOPIC: &str = "batches";

/// The publisher's time stands still and it gets no tick, so only a result can release a batch.
#[test]
fn they_wait_for_its_result_and_keep_their_order() {
    let mock = Recording::new(1);
    mock.cluster().create_topic(TOPIC, 1, 1).unwrap();
    let log = KafkaLog::open(KafkaSettings {
        brokers: vec![mock.cluster().bootstrap_servers()],
        ..settings(TOPIC, NODE)
    })
    .unwrap();
    let publisher = wait_for(log.publisher(0, 0)).unwrap();
    for seq in 0..20 {
        let mut records = std::iter::once(Outgoing {
            kind: ankusa_intake::Kind::Hook,
            token: seq,
            shard: 1,
            seq,
            id: id(seq),
            incarnation: 1,
            tenant: b"default",
            source: b"github",
            value: Bytes::from_static(b"hook"),
        });
        publisher.publish(&mut records, &|_, _| {}, 0, u64::MAX);
    }
    let mut cx = Context::from_waker(Waker::noop());
    let mut answers = Vec::new();
    eventually("the first request", || {
        mock.count(RDKafkaApiKey::Produce) > 0
    });
    eventually("the first result", || {
        assert_eq!(mock.count(RDKafkaApiKey::Produce), 1);
        publisher.poll_answers(&mut cx, &mut answers).is_ready()
    });
    assert_eq!(answers.len(), 1);
    eventually("all results", || {
        let _ = publisher.poll_answers(&mut cx, &mut answers);
        answers.len() == 20
    });
    for (seq, answer) in (0..).zip(answers) {
        assert!(matches!(answer, ankusa_intake::Answer::Confirmed { token, .. } if token == seq));
        assert_eq!(position(answer), Some(seq));
    }
}
