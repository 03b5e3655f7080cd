//! The key and the partition of a sink's records on a compacted topic.

use ankusa_brokers::kafka::KafkaSettings;
use ankusa_brokers::producer::{Message, Producer, SendError};
use ankusa_intake::wait_for;

use super::scripted::{self, Scripted, TOPIC, fields, string};
use super::sparse::ordered_sink;

const SHARED: &str = "the-shared-key";

fn send(sink: &Producer, key_if_compacted: Option<&'static str>) -> Result<(), SendError> {
    let message = Message {
        destination: TOPIC.into(),
        key: Some(SHARED.into()),
        key_if_compacted,
        headers: vec![("id".into(), b"unique".into())],
        value: "{}".into(),
    };
    wait_for(sink.send(message, std::future::pending()))
}

/// Starts a broker that answers the request for the topic's settings with `response`.
fn answering(response: Vec<u8>) -> Scripted {
    let cluster = Scripted::start(1);
    cluster.set_rule(move |request| {
        (request.api == scripted::DESCRIBE_CONFIGS).then(|| response.clone())
    });
    cluster
}

fn with_policy(policy: &str) -> Vec<u8> {
    let entry = [string("cleanup.policy"), string(policy)].concat();
    scripted::configs(&[fields![1i32], entry, fields![0u8, 1u8, 0u8, 0i32]].concat())
}

#[test]
fn only_a_compacted_topic_changes_the_key_and_its_policy_is_read_once() {
    for (response, shared_keys) in [
        (with_policy("compact"), 0),
        (with_policy("compact,delete"), 0),
        (with_policy("delete"), 3),
        (scripted::configs(&fields![0i32]), 3),
    ] {
        let cluster = answering(response);
        let sink = ordered_sink(cluster.settings());
        for _ in 0..3 {
            assert_eq!(send(&sink, Some("id")), Ok(()));
        }
        assert_eq!(cluster.batches_with(SHARED), shared_keys);
        assert_eq!(cluster.count(scripted::DESCRIBE_CONFIGS), 1);
    }
}

#[test]
fn a_chosen_key_and_a_broker_without_settings_need_no_request() {
    for (key_if_compacted, missing_api) in
        [(None, None), (Some("id"), Some(scripted::DESCRIBE_CONFIGS))]
    {
        let cluster = answering(with_policy("compact"));
        cluster.state().missing_api = missing_api;
        // Shorter than the wait for a broker that does not answer the request.
        let sink = ordered_sink(KafkaSettings {
            publish_timeout_ms: 3_900,
            ..cluster.settings()
        });
        assert_eq!(send(&sink, key_if_compacted), Ok(()));
        assert_eq!(cluster.batches_with(SHARED), 1);
        assert_eq!(cluster.count(scripted::DESCRIBE_CONFIGS), 0);
    }
}

#[test]
fn a_record_that_waits_for_the_brokers_waits_for_the_policy_too() {
    let cluster = answering(with_policy("compact"));
    cluster.state().silent = Some(1);
    let sink = ordered_sink(KafkaSettings {
        publish_timeout_ms: 30_000,
        ..cluster.settings()
    });
    std::thread::scope(|scope| {
        let senders = [(); 4].map(|()| scope.spawn(|| send(&sink, Some("id"))));
        std::thread::sleep(std::time::Duration::from_secs(1));
        cluster.state().silent = None;
        cluster.disconnect();
        for sender in senders {
            assert_eq!(sender.join().unwrap(), Ok(()));
        }
    });
    assert!(cluster.batches_with("unique") > 0);
    assert_eq!(cluster.batches_with(SHARED), 0);
}

const UNKNOWN_SERVER_ERROR: i16 = -1;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

fn failure(code: i16) -> Vec<u8> {
    [
        fields![0i32, 1i32, code, -1i16, 2u8],
        string(TOPIC),
        fields![0i32],
    ]
    .concat()
}

#[test]
fn only_a_refusal_counts_as_not_compacted() {
    for (response, shared_keys) in [
        (failure(TOPIC_AUTHORIZATION_FAILED), 3),
        (failure(UNKNOWN_SERVER_ERROR), 0),
        // A response without the topic.
        (fields![0i32, 0i32], 0),
    ] {
        let cluster = answering(response);
        let sink = ordered_sink(cluster.settings());
        for _ in 0..3 {
            assert_eq!(send(&sink, Some("id")), Ok(()));
        }
        assert_eq!(cluster.batches_with(SHARED), shared_keys);
    }
}

#[test]
fn a_policy_that_could_not_be_read_is_read_again_soon() {
    let cluster = answering(failure(UNKNOWN_SERVER_ERROR));
    let sink = ordered_sink(cluster.settings());
    assert_eq!(send(&sink, Some("id")), Ok(()));
    cluster.set_rule(|request| {
        (request.api == scripted::DESCRIBE_CONFIGS).then(|| with_policy("delete"))
    });
    crate::driver::eventually("the shared key", || {
        send(&sink, Some("id")).is_ok() && cluster.batches_with(SHARED) > 0
    });
}
