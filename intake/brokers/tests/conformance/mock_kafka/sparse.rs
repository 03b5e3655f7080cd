//! Responses whose nullable fields are null or whose lists are empty. A fault here ends the test process.

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings, Sasl, SaslMechanism};
use ankusa_brokers::producer::{Message, Producer, SendError};
use ankusa_intake::{From, IntakeLog, ReplayRequest, wait_for};

use super::scripted::{self, Scripted, TOPIC, TOPIC_ID, fields};
use crate::cases::EXPECTED;
use crate::driver::{Driver, NODE, ask, eventually, read_back};

const REBOOTSTRAP_REQUIRED: i16 = 129;

pub fn ordered_sink(settings: KafkaSettings) -> Producer {
    let (producer, driver) = Producer::kafka(settings, true).unwrap();
    std::thread::spawn(driver);
    producer
}

pub fn send(sink: &Producer) -> Result<(), SendError> {
    let message = Message {
        destination: TOPIC.into(),
        key: None,
        key_if_compacted: Some("id"),
        headers: vec![("id".into(), b"1".into())],
        value: "{}".into(),
    };
    wait_for(sink.send(message, std::future::pending()))
}

/// A Metadata response without brokers, with this list of topics and this error code.
pub fn metadata(topics: &[u8], code: i16) -> Vec<u8> {
    [&fields![0i32, 1u8, 0u8, -1i32], topics, &fields![code, 0u8]].concat()
}

#[test]
fn a_sink_leaves_a_silent_leader_of_a_cluster_without_an_id() {
    for missing_api in [None, Some(scripted::LIST_GROUPS)] {
        let cluster = Scripted::start(3);
        cluster.state().missing_api = missing_api;
        // The record would time out if it stayed with the silent leader.
        let sink = ordered_sink(KafkaSettings {
            publish_timeout_ms: 15_000,
            ..cluster.settings()
        });
        assert_eq!(send(&sink), Ok(()));
        assert!(wait_for(sink.is_reachable(TOPIC)));
        // The sink reads the list of brokers in the background.
        let requests = cluster.count(scripted::METADATA);
        assert_eq!(send(&sink), Ok(()));
        eventually("the list of brokers", || {
            cluster.count(scripted::METADATA) > requests
        });
        cluster.state().silent = Some(1);
        cluster.state().leader = 2;
        assert_eq!(send(&sink), Ok(()), "{missing_api:?}");
    }
}

#[test]
fn a_stalled_sink_survives_empty_metadata_from_brokers_without_list_groups() {
    let cluster = Scripted::start(3);
    cluster.state().missing_api = Some(scripted::LIST_GROUPS);
    let sink = ordered_sink(KafkaSettings {
        publish_timeout_ms: 4_000,
        ..cluster.settings()
    });
    assert_eq!(send(&sink), Ok(()));
    let requests = cluster.count(scripted::METADATA);
    eventually("the list of brokers", || {
        cluster.count(scripted::METADATA) > requests
    });
    cluster.set_rule(|request| (request.api == scripted::METADATA).then(|| metadata(&[1], 0)));
    cluster.state().silent = Some(1);
    assert!(send(&sink).is_err());
    cluster.set_rule(|_| None);
    cluster.state().leader = 2;
    eventually("the sink", || send(&sink).is_ok());
}

#[test]
fn every_request_works_with_null_fields() {
    let cluster = Scripted::start(1);
    let settings = KafkaSettings {
        sasl: Some(Sasl {
            mechanism: SaslMechanism::Plain,
            username: "ankusa".into(),
            password: "secret".into(),
            token_file: None,
        }),
        ..cluster.settings()
    };
    let log = KafkaLog::open(settings.clone()).unwrap();
    let verified = ask(|| log.verify(EXPECTED)).unwrap();
    assert_eq!((&*verified.identity, verified.replicas), (TOPIC_ID, 0));
    Driver::new(wait_for(log.publisher(0, 0)).unwrap()).commit_one(1, b"hook");
    assert_eq!(ask(|| log.confirmed_head(0)), Ok(1));
    let (chunks, _) = read_back(&log, NODE, 0, From::Earliest).unwrap();
    assert_eq!(chunks[0].records.len(), 1);
    let sink = ordered_sink(settings);
    assert_eq!(send(&sink), Ok(()));
    assert!(wait_for(sink.check(TOPIC)).is_ok());
    for api in [
        scripted::SASL_AUTHENTICATE,
        scripted::FIND_COORDINATOR,
        scripted::GET_TELEMETRY,
    ] {
        assert!(cluster.count(api) > 0, "request {api}");
    }
}

/// Makes every request of the intake log and of a sink, while the brokers answer `api` with `response`.
/// Afterwards the same clients must work.
fn survives(api: i16, response: Vec<u8>) {
    let cluster = Scripted::start(1);
    let settings = KafkaSettings {
        publish_timeout_ms: 2_000,
        ..cluster.settings()
    };
    let log = KafkaLog::open(settings.clone()).unwrap();
    let sink = ordered_sink(settings);
    let head = ask(|| log.confirmed_head(0)).unwrap() + 1;
    let requests = cluster.count(api);
    cluster.set_rule(move |request| (request.api == api).then(|| response.clone()));
    // Most of these fail, each in its own way.
    let replay = log.replay(ReplayRequest {
        node: NODE.into(),
        partition: 0,
        from: From::Earliest,
        below: Some(head),
        chunk_records: 1,
        chunk_bytes: 1,
        is_urgent: false,
    });
    let _ = wait_for(log.verify(EXPECTED));
    let _ = wait_for(log.confirmed_head(0));
    let _ = send(&sink);
    let _ = wait_for(sink.check(TOPIC));
    eventually("the request", || cluster.count(api) > requests);
    drop(replay);
    cluster.set_rule(|_| None);
    if api == scripted::API_VERSIONS {
        // A client asks for the versions once per connection.
        cluster.disconnect();
    }
    eventually("the log", || {
        wait_for(log.verify(EXPECTED)).is_ok() && read_back(&log, NODE, 0, From::Earliest).is_ok()
    });
    eventually("the sink", || send(&sink).is_ok());
}

#[test]
#[ignore = "slow: second tier"]
fn no_empty_list_ends_the_process() {
    let without_partitions = [vec![2], scripted::topic_metadata(&[1])].concat();
    let cases = [
        (scripted::METADATA, metadata(&[1], 0)),
        (scripted::METADATA, metadata(&[1], REBOOTSTRAP_REQUIRED)),
        (scripted::METADATA, metadata(&without_partitions, 0)),
        (scripted::PRODUCE, fields![0i32, 0i32]),
        (scripted::FETCH, fields![0i32, 0i16, 0i32, 0i32]),
        (scripted::FETCH, scripted::fetched(1, &fields![-1i32])),
        (scripted::LIST_OFFSETS, fields![0i32]),
        (scripted::DESCRIBE_CONFIGS, fields![0i32, 0i32]),
        (
            scripted::DESCRIBE_CONFIGS,
            scripted::configs(&fields![0i32]),
        ),
        (scripted::API_VERSIONS, fields![0i16, 1u8, 0i32, 0u8]),
    ];
    std::thread::scope(|scope| {
        for (row, (api, response)) in cases.into_iter().enumerate() {
            let thread = std::thread::Builder::new().name(format!("row {row}"));
            thread
                .spawn_scoped(scope, move || survives(api, response))
                .unwrap();
        }
    });
}

/// A check of the topic makes several metadata requests, and any of them can be the one that fails.
#[test]
fn a_check_of_the_topic_survives_an_error_for_a_whole_metadata_request() {
    let cluster = Scripted::start(1);
    let log = KafkaLog::open(cluster.settings()).unwrap();
    let mut requests = 0;
    cluster.set_rule(move |request| {
        requests += u32::from(request.api == scripted::METADATA);
        let fails = request.api == scripted::METADATA && requests % 5 == 0;
        fails.then(|| metadata(&[1], REBOOTSTRAP_REQUIRED))
    });
    for _ in 0..10 {
        assert_eq!(ask(|| log.verify(EXPECTED)).unwrap().identity, TOPIC_ID);
    }
}
