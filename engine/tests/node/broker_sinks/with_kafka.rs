//! Needs the brokers of `drills/kafka up`.

use super::*;

const PLAIN: &str = "127.0.0.1:19091,127.0.0.1:19092,127.0.0.1:19093";
const SECURE: &str = "127.0.0.1:19291,127.0.0.1:19292,127.0.0.1:19293";

fn script(args: &[&str]) -> String {
    output(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../drills/kafka")).args(args))
}

#[test]
#[ignore = "needs Kafka"]
fn records_arrive_with_each_login_and_only_the_oversized_one_is_a_dead_letter() {
    let topic = format!("sink-{}", std::process::id());
    let tls = format!("{}/tls", script(&["where"]).trim());
    let secure = |mechanism: &str, password: &str| {
        format!(
            "type: kafka, brokers: '{SECURE}', topic: {topic}, key: '', \
         ssl: {{ ca: {tls}/ca.crt, cert: {tls}/client.crt, key: {tls}/client.key }}, \
         sasl: {{ mechanism: {mechanism}, username: ankusa, password: {password} }}"
        )
    };
    let token = [
        json!({ "alg": "none" }),
        json!({ "sub": "ankusa", "iat": 1, "exp": 4_000_000_000u64 }),
    ]
    .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()) + ".");
    let wrong = secure("scram_sha_512", "mistyped") + ", timeout_ms: 5s";
    let sources = [
        source(
            "open",
            &[format!("type: kafka, brokers: '{PLAIN}', topic: {topic}")],
        ),
        source(
            "orders",
            &[format!(
                "type: kafka, brokers: '{PLAIN}', topic: {topic}, key_from: body.order"
            )],
        ),
        source("plain", &[secure("plain", "secret")]),
        source("oauth", &[secure("oauthbearer", &token.concat())]),
        source("scram", std::slice::from_ref(&wrong)),
    ];
    let mut node = Node::start_as(free_port(), &[], SETTINGS, &sources.concat());
    let post = |source: &str, n: usize| {
        let body = json!({ "id": format!("evt_{n}"), "text": "é".repeat(500) });
        (node.post(source, &body), body)
    };

    // A missing topic and a wrong password are retried.
    let (mut keyed, mut unkeyed) = (vec![post("open", 0)], vec![post("scram", 0)]);
    wait_error(&node, "open", "the topic does not exist");
    script(&["topic", "create", &topic, "1", "max.message.bytes=10000"]);
    wait_error(&node, "scram", "Authentication failed");
    reload(&node, &wrong, &secure("scram_sha_512", "secret"));
    unkeyed.extend([post("plain", 0), post("oauth", 0)]);
    keyed
        .iter()
        .chain(&unkeyed)
        .for_each(|(id, _)| wait_delivered(&node, id));

    let orders = [
        (json!({ "order": "A-1" }), "A-1"),
        (json!({ "order": u64::MAX }), "18446744073709551615"),
        (json!({}), "default/orders"),
    ]
    .map(|(body, key)| (node.post("orders", &body), body, key));
    orders.iter().for_each(|(id, ..)| wait_delivered(&node, id));

    // A backlog is sent in batches that exceed the topic's limit.
    let pause = |paused: bool| {
        node.until("the change", || {
            node.order("PATCH", &sink_path("open"), &json!({ "paused": paused }))
                .0
                == 200
        })
    };
    pause(true);
    keyed.extend((1..30).map(|n| post("open", n)));
    let large = node.post("open", &json!("x".repeat(20_000)));
    keyed.extend((30..60).map(|n| post("open", n)));
    pause(false);
    wait_too_large(&node, &large, "max.message.bytes");
    keyed.iter().for_each(|(id, _)| wait_delivered(&node, id));
    node.stop();

    let messages = read(["kafka", PLAIN, &topic]);
    for (hooks, key) in [(keyed, json!("default/open")), (unkeyed, Value::Null)] {
        for (id, body) in hooks {
            assert_eq!(message_of(&messages, &id, &body)["key"], key);
        }
    }
    for (id, body, key) in orders {
        assert_eq!(message_of(&messages, &id, &body)["key"], key);
    }
    assert!(!node.log().contains("mistyped"));
}

#[test]
#[ignore = "needs Kafka"]
fn only_a_compressed_record_fits_a_topic_with_a_low_size_limit() {
    let topic = format!("codecs-{}", std::process::id());
    script(&["topic", "create", &topic, "1", "max.message.bytes=10000"]);
    let node = start(["none", "lz4", "zstd"].map(|codec| {
        let keys = format!("type: kafka, brokers: '{PLAIN}', topic: {topic}, compression: {codec}");
        (codec, keys)
    }));
    let body = json!("x".repeat(20_000));
    wait_too_large(&node, &node.post("none", &body), "max.message.bytes");
    for codec in ["lz4", "zstd"] {
        wait_delivered(&node, &node.post(codec, &body));
    }
}

#[test]
#[ignore = "needs Kafka"]
fn conforms() {
    let (topic, tls) = (
        format!("conformance-{}", std::process::id()),
        script(&["where"]).trim().to_owned() + "/tls",
    );
    script(&["topic", "create", &topic, "1", "max.message.bytes=10000"]);
    let message = conformance::check(Subject {
        server: SECURE.split(',').next().unwrap().parse().unwrap(),
        keys: &format!(
            "type: kafka, brokers: 'ADDRESS', topic: {topic}, sasl: {{ mechanism: plain, username: ankusa, password: SECRET }}, \
             ssl: {{ ca: {tls}/ca.crt, cert: {tls}/client.crt, key: {tls}/client.key }}"
        ),
        secret: "secret",
        refusal: "Authentication failed",
        oversized: (20_000, "max.message.bytes"),
        discovers: true,
        read: &|| read(["kafka", PLAIN, &topic]),
    });
    assert_eq!(message["key"], "A-0");
    // A managed source cannot name the files of a client certificate, which the other listener requires.
    console_form::check(Form {
        kind: "kafka",
        brokers: PLAIN,
        fields: json!({ "brokers": PLAIN.replace(',', ", "), "topic": topic }),
        read: &|| read(["kafka", PLAIN, &topic]),
    });
}

#[test]
#[ignore = "needs Kafka"]
fn doctor_names_a_topic_that_loses_records() {
    let cases = [
        ("compact", "cleanup.policy=compact", ""),
        ("keyed", "cleanup.policy=compact", ", key: k"),
        ("single", "min.insync.replicas=1", ""),
    ];
    let node = start(cases.map(|(name, setting, key)| {
        let topic = format!("{name}-{}", std::process::id());
        script(&["topic", "create", &topic, "1", setting]);
        (
            name,
            format!("type: kafka, brokers: '{PLAIN}', topic: {topic}{key}"),
        )
    }));
    doctor(
        &node,
        [
            ("compact", "ok", "its idempotency key"),
            ("keyed", "warning", "keeps only the last record"),
            ("single", "warning", "min.insync.replicas"),
            ("single", "warning", "all records share one key"),
        ],
    );
}

#[test]
#[ignore = "needs Kafka"]
fn on_a_compacted_topic_only_the_default_key_becomes_the_idempotency_key() {
    let [topic, wide] = ["unique", "wide"].map(|name| format!("{name}-{}", std::process::id()));
    script(&["topic", "create", &topic, "1", "cleanup.policy=compact"]);
    script(&["topic", "create", &wide, "2", "cleanup.policy=compact"]);
    script(&["acl", "deny", &topic, "DescribeConfigs"]);
    let tls = format!("{}/tls", script(&["where"]).trim());
    let open =
        |topic: &str, keys: &str| format!("type: kafka, brokers: '{PLAIN}', topic: {topic}{keys}");
    let denied = format!(
        "type: kafka, brokers: '{SECURE}', topic: {topic}, sasl: {{ mechanism: plain, username: ankusa, password: secret }}, \
         ssl: {{ ca: {tls}/ca.crt, cert: {tls}/client.crt, key: {tls}/client.key }}"
    );
    // `None` is the idempotency key.
    let cases = [
        ("default", open(&topic, ""), None),
        ("missing", open(&topic, ", key_from: body.other"), None),
        ("fixed", open(&topic, ", key: k"), Some("k")),
        ("chosen", open(&topic, ", key_from: body.a"), Some("A")),
        ("denied", denied, Some("default/denied")),
        // Its shared key belongs to partition 0, the only one that is read.
        ("ordered", open(&wide, ", ordered: true"), None),
    ];
    let node = start(cases.clone().map(|(name, keys, _)| (name, keys)));
    let body = json!({ "a": "A" });
    let hooks = cases.map(|(name, _, key)| ([(); 10].map(|()| node.post(name, &body)), key));
    node.until_is("/v1/status", "/counters/delivered", 60);
    let messages = [&topic, &wide]
        .map(|name| read(["kafka", PLAIN, name]))
        .concat();
    for (ids, key) in hooks {
        for id in ids {
            let message = message_of(&messages, &id, &body);
            let unique = message["headers"]["ankusa_idempotency_key"].as_str();
            assert_eq!(message["key"], key.or(unique).unwrap());
        }
    }
}

#[test]
#[ignore = "needs Kafka"]
fn the_topic_of_init_gets_the_exact_body_and_no_tombstone() {
    use crate::providers::senders::{SECRET, init};
    const BODY: &str = "{ \"b\": 1.10,\n  \"a\": \"é\\u00e9\" }\n";
    let topic = format!("bodies-{}", std::process::id());
    script(&["topic", "create", &topic, "1"]);
    let (node, notes) = init(&format!("--verify token --to kafka://{PLAIN}/{topic}"));
    assert!(notes.contains("All records share one key"), "{notes}");
    let post = |token: &str, body: &str| {
        let headers = format!(
            "authorization: Bearer {token}\r\ncontent-type: application/cloudevents+json\r\n"
        );
        assert_eq!(
            post_to(node.ingest, "/webhooks/sender", &headers, body.as_bytes()).0,
            201
        );
    };
    post(SECRET, BODY);
    post(SECRET, "");
    crate::reload::edit(
        &node,
        "    verify:",
        "    on_verify_failure: accept_flag\n    verify:",
    );
    node.reload();
    post("forged", "{}");
    node.until_is("/v1/status", "/counters/delivered", 3);
    let messages = read(["kafka", PLAIN, &topic]);
    for (body, status) in [(BODY, "ok"), ("", "ok"), ("{}", "failed")] {
        let headers = &messages.iter().find(|m| m["text"] == body).expect(body)["headers"];
        assert_eq!(headers["ankusa_verification"], status);
        assert_eq!(headers["content_type"], "application/cloudevents+json");
    }
}

#[test]
#[ignore = "needs Kafka"]
fn a_record_has_the_encoding_and_loses_its_added_headers_only_if_it_is_too_large() {
    let topic = format!("headers-{}", std::process::id());
    script(&["topic", "create", &topic, "1", "max.message.bytes=10000"]);
    let keys = format!("type: kafka, brokers: '{PLAIN}', topic: {topic}, message: body");
    let node = start([
        ("bare", keys.clone()),
        ("full", keys + ", forward: [headers]"),
    ]);
    let headers = format!(
        "content-encoding: identity\r\nx-long: {}\r\n",
        "h".repeat(2_000)
    );
    let large = json!("x".repeat(9_000)).to_string();
    for (source, body) in [("bare", "1"), ("full", "2"), ("full", &large)] {
        let target = format!("/webhooks/{source}?a=1");
        assert_eq!(
            post_to(node.ingest, &target, &headers, body.as_bytes()).0,
            201
        );
    }
    node.until_is("/v1/status", "/counters/delivered", 3);
    let messages = read(["kafka", PLAIN, &topic]);
    let names = [
        "content_encoding",
        "ankusa_received_at",
        "x-long",
        "ankusa_query",
    ];
    for (body, expected) in [("1", &names[..2]), ("2", &names[..3]), (&large, &[])] {
        let headers = &messages.iter().find(|m| m["text"] == body).unwrap()["headers"];
        let present = names.into_iter().filter(|name| headers[name].is_string());
        assert_eq!(Vec::from_iter(present), expected);
    }
}

#[test]
#[ignore = "needs Kafka"]
fn a_sink_without_tls_is_told_so() {
    let node = start([(
        "open",
        format!("type: kafka, brokers: '{SECURE}', topic: any, timeout_ms: 8s"),
    )]);
    node.post("open", &json!({}));
    wait_error(&node, "open", "ssl and sasl");
    crate::commands::expect(&node, "doctor", 1, &["ssl and sasl"]);
}

#[test]
#[ignore = "needs Kafka"]
fn sinks_leave_a_frozen_leader_before_their_timeout() {
    let topic = format!("frozen-{}", std::process::id());
    script(&["topic", "create", &topic, "1"]);
    let keys = format!("type: kafka, brokers: '{PLAIN}', topic: {topic}");
    let node = start([("any", keys.clone()), ("ordered", keys + ", ordered: true")]);
    let deliver = |n: u32| {
        let ids = ["any", "ordered"].map(|source| node.post(source, &json!({ "id": n })));
        ids.iter().for_each(|id| wait_delivered(&node, id));
    };
    deliver(1);
    let leader = script(&["topic", "leader", &topic, "0"]);
    script(&["pause", leader.trim()]);
    let delivered = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| deliver(2)));
    script(&["resume", leader.trim()]);
    assert!(delivered.is_ok());
    for source in ["any", "ordered"] {
        assert_eq!(node.get(&sink_path(source)).1["last_failure"], Value::Null);
    }
}
