//! Sinks for brokers, queues and databases. Third-party clients read what the node published.

mod conformance;
mod console_form;
pub(crate) mod consumer;
mod leases;
pub(crate) mod pull;
mod self_signed;
pub(crate) mod servers;
mod with_aws_clients;
mod with_http_consumer;
#[cfg(feature = "kafka")]
mod with_kafka;
mod with_nats;
mod with_postgres;
mod with_pubsub;
mod with_rabbitmq;
mod with_valkey;

use std::process::Command;

use ankusa_config::Env;
use base64::prelude::*;
use serde_json::{Value, json};

use self::conformance::Subject;
use self::console_form::Form;
use self::servers::*;
use crate::commands::expect;
use crate::harness::stdout_of as output;
use crate::harness::*;

/// Retries quickly and never gives up.
const SETTINGS: &str = "wal: { segment_bytes: 2 MiB }
dispatch: { breaker_open_ms: 1s, breaker_max_open_ms: 1s, retry: { max_ms: 1s, max_attempts: 1000 } }\n";

/// A source with a sink `out0`, `out1` and so on for each set of keys.
fn source(name: &str, sinks: &[String]) -> String {
    let sinks = sinks
        .iter()
        .enumerate()
        .map(|(i, keys)| format!("{{ name: out{i}, {keys} }}"));
    let sinks = sinks.collect::<Vec<_>>().join(", ");
    format!("  {name}: {{ verify: none, dedupe: {{ json: id }}, sinks: [{sinks}] }}\n")
}

/// A node with these sources, each with the keys of its one sink.
fn start<const N: usize>(sinks: [(&str, String); N]) -> Node {
    let sources = sinks.map(|(name, keys)| source(name, &[keys]));
    Node::start_as(free_port(), &[], SETTINGS, &sources.concat())
}

fn failed_attempts(node: &Node) -> u64 {
    node.get("/v1/status").1["counters"]["failed_attempts"]
        .as_u64()
        .unwrap()
}

fn sink_path(source: &str) -> String {
    format!("/v1/tenants/default/sources/{source}/sinks/out0")
}

fn read(args: [&str; 3]) -> Vec<Value> {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/node/broker_sinks/read.py"
    );
    let lines = output(
        Command::new("timeout")
            .args(["120", "python3", script])
            .args(args),
    );
    lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Finds the message of a hook, and checks its body and common headers.
fn message_of<'a>(messages: &'a [Value], id: &str, body: &Value) -> &'a Value {
    let message = messages.iter().find(|m| m["value"]["id"] == id).expect(id);
    let (value, headers) = (&message["value"], &message["headers"]);
    assert_eq!(
        value["body_base64"],
        BASE64_STANDARD.encode(body.to_string())
    );
    for field in [
        "id",
        "source_id",
        "tenant_id",
        "idempotency_key",
        "dedupe_key",
        "replay_id",
    ] {
        assert_eq!(headers[format!("ankusa_{field}")], value[field], "{field}");
    }
    assert_eq!(headers["ankusa_message_version"], "1");
    message
}

fn wait_delivered(node: &Node, id: &str) {
    node.until("the delivery", || {
        node.get(&format!("/v1/hooks/{id}")).0 == 404
    });
}

fn wait_error(node: &Node, source: &str, text: &str) {
    node.until(text, || {
        node.get(&sink_path(source)).1["last_error"]
            .to_string()
            .contains(text)
    });
}

fn wait_too_large(node: &Node, id: &str, limit: &str) {
    node.until(limit, || {
        let letters = node.get("/v1/dlq?details=true").1;
        let mut letters = letters["items"].as_array().into_iter().flatten();
        letters.any(|letter| {
            letter["id"] == id
                && letter["reason"] == "too_large"
                && letter["error"].to_string().contains(limit)
        })
    });
}

/// Replaces text in the configuration file and reloads it.
fn reload(node: &Node, from: &str, to: &str) {
    crate::reload::edit(node, from, to);
    node.signal("-HUP");
}

#[test]
fn invalid_settings_name_the_key() {
    let (kafka, nats) = (
        "type: kafka, brokers: 'b:1', topic: t",
        "type: nats, servers: 'n:1', subject: s",
    );
    for (keys, expected) in [
        (kafka.replace("'b:1'", "[]"), "sinks[0].brokers"),
        (
            format!("{kafka}, sasl: {{ mechanism: plain, username: u }}"),
            "sinks[0].sasl.password",
        ),
        (
            format!("{kafka}, ssl: {{ ca: /missing.pem }}"),
            "ssl.ca: cannot read",
        ),
        (format!("{kafka}, tls: true"), "sinks[0].tls"),
        (format!("{nats}..a"), "sinks[0].subject"),
        (format!("{nats}.>"), "without wildcards"),
        (
            nats.replace("n:1", "u:hidden@n:1"),
            "must not be in the URL",
        ),
        (
            format!("{nats}, auth: {{ username: u }}"),
            "must be set together",
        ),
        (
            format!("{nats}, auth: {{ username: u, password: p, token: t }}"),
            "set only one",
        ),
        (
            format!("{nats}, auth: {{ credentials: user.creds }}"),
            "the contents of",
        ),
        #[cfg(not(feature = "kafka"))]
        (kafka.into(), "built without the kafka feature"),
        ("type: postgres, url: 'postgres://u:hidden@h/d', table: 'a\"; --'".into(), "sinks[0].table"),
        ("type: postgres, url: 'postgres://u:hidden@h/d?sslmode=requir'".into(), "sslmode must be"),
        ("type: postgres, url: 'postgres://u@h/d?sslcrl=hidden'".into(), "unknown option `sslcrl`"),
        ("type: postgres, url: 'postgres://u@h/d?hostaddr=127.0.0.1'".into(), "name the hosts"),
        ("type: postgres, url: 'postgres://u@h/d?sslrootcert=/missing'".into(), "file of sslrootcert"),
        ("type: postgres, url: 'postgres://u:1?hidden=x@h/d'".into(), "percent-encoded"),
        ("type: postgres, url: 'postgres://u:1/hidden@h/d'".into(), "percent-encoded"),
        ("type: postgres, url: 'postgres://u@h/d' }, { type: postgres, url: 'postgres://v@h:5432/d'".into(), "uses the same table"),
        ("type: rabbitmq, url: 'https://u:hidden@h', exchange: e".into(), "a URL such as amqp://"),
        ("type: redis, url: 'rediss://h', stream: s, tls: false".into(), "cannot be disabled"),
        ("type: sqs, queue_url: 'https://h/1/q'".into(), "does not name a region"),
        ("type: sqs, queue_url: 'https://sqs.eu-west-1.amazonaws.com/1/q', access_key_id: hidden".into(), "must be set together\n1 problem"),
        ("type: google_pubsub, project: p, topic: t, auth: token".into(), "must be set together"),
        ("type: google_pubsub, project: p, topic: t, auth: { type: google, credentials: hidden }".into(), "JSON key"),
        ("type: pull".into(), "consumers authenticate"),
        ("type: pull, secret: c2hvcnQ=".into(), "at least 16 bytes"),
        (format!("type: pull, secret: '{}'", pull::SECRET), "pull.port"),
    ] {
        let yaml = format!("sources:\n{}", source("a", &[keys]));
        let error = ankusa_config::load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(expected) && !error.contains("hidden"),
            "{yaml}{error}"
        );
    }
}

#[test]
#[cfg(feature = "kafka")]
fn sasl_extension_names_keep_their_letter_case() {
    let keys = "type: kafka, brokers: 'b:1', topic: t, sasl: { mechanism: oauthbearer, password: t, extensions: { logicalCluster: c } }";
    let yaml = format!("sources:\n{}", source("a", &[keys.into()]));
    let loaded = ankusa_config::load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default()).unwrap();
    assert!(format!("{:?}", loaded.config.sources).contains("logicalCluster"));
}

#[test]
fn a_managed_sink_never_connects_to_a_broker_that_is_no_longer_listed() {
    let broker = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    broker.set_nonblocking(true).unwrap();
    let address = broker.local_addr().unwrap().to_string();
    let env = [
        ("ANKUSA_SOURCE_STORE_TYPE", "persistent"),
        ("ANKUSA_LOG_LEVEL", "debug"),
    ];
    let node = Node::start_as(free_port(), &env, SETTINGS, "");
    let unlisted = std::fs::read_to_string(node.file()).unwrap();
    let listed = unlisted.replace("egress: {", &format!("egress: {{ brokers: ['{address}'],"));
    let apply = |config: &str| {
        std::fs::write(node.file(), config).unwrap();
        node.reload();
    };
    apply(&listed);
    // Resuming a sink that is configured as paused outlasts a reload.
    let sink = json!({ "type": "jetstream", "servers": address, "subject": "m", "paused": true });
    let source = json!({ "name": "m", "verify": { "type": "none" }, "sinks": [sink] });
    assert_eq!(
        node.order("POST", "/v1/tenants/acme/sources", &source).0,
        201
    );
    let [resume, retry] =
        ["resume", "retry"].map(|verb| format!("sink {verb} --tenant acme --source m"));
    expect(&node, &resume, 0, &[]);

    apply(&unlisted);
    node.post("acme/m", &json!({}));
    node.until_logged("postponed: the broker is not in egress.brokers");
    let cause = format!("{address} is not in egress.brokers");
    for command in [&resume, &retry, "status"] {
        expect(&node, command, 1, &[&cause]);
    }
    assert!(broker.accept().is_err());

    apply(&listed);
    expect(&node, &retry, 0, &[]);
    node.until("a connection", || broker.accept().is_ok());
}

#[test]
fn a_managed_sink_gets_neither_the_identity_of_the_node_nor_an_unlisted_address() {
    let env = [
        ("ANKUSA_SOURCE_STORE_TYPE", "persistent"),
        ("ANKUSA_EGRESS_ALLOW_PRIVATE", "false"),
    ];
    let (node, address) = (Node::start_with(free_port(), &env), free_port());
    let url = format!("http://{address}");
    let http = |auth| json!({ "type": "http", "url": url, "allow_unsigned": true, "auth": auth });
    let queue = format!("{url}/1/q");
    for (sink, expected) in [
        (http(json!("google")), "cloud identity"),
        (
            http(json!({ "type": "aws_sigv4", "service": "s", "region": "r" })),
            "cloud identity",
        ),
        (
            json!({ "type": "google_pubsub", "project": "p", "topic": "t", "endpoint": url }),
            "cloud identity",
        ),
        (
            json!({ "type": "sqs", "queue_url": queue, "region": "r" }),
            "cloud identity",
        ),
        (
            json!({ "type": "sqs", "queue_url": queue, "region": "r", "access_key_id": "a", "secret_access_key": "b" }),
            "egress.allow",
        ),
        (
            json!({ "type": "postgres", "url": format!("postgres://u@{address}") }),
            "egress.brokers",
        ),
        (
            json!({ "type": "postgres", "url": format!("postgres://u@{address}?ssl%6bey=a.pem") }),
            "file paths",
        ),
        (
            json!({ "type": "redis", "url": format!("redis://{address}"), "stream": "s" }),
            "egress.brokers",
        ),
        (
            json!({ "type": "rabbitmq", "url": format!("amqp://{address}"), "exchange": "e" }),
            "egress.brokers",
        ),
        (
            json!({ "type": "pull", "secret": pull::SECRET }),
            "pull.port",
        ),
    ] {
        let source = json!({ "name": "m", "verify": "none", "sinks": [sink] });
        let (status, body) = node.order("POST", "/v1/tenants/acme/sources", &source);
        assert!(
            status == 400 && body.to_string().contains(expected),
            "{sink}: {body}"
        );
    }
}

#[test]
fn a_body_that_sqs_cannot_carry_is_a_dead_letter_and_its_replay_has_ten_attributes() {
    let (sent, requests) = std::sync::mpsc::channel();
    let address = respond_with(move |request| {
        sent.send(serde_json::from_slice::<Value>(&request.body).unwrap())
            .unwrap();
        (200, String::new(), json!({ "MessageId": "1" }).to_string())
    });
    let keys = format!(
        "type: sqs, queue_url: 'http://{address}/1/q', region: r, access_key_id: a, secret_access_key: b, key_from: body.id, message: body"
    );
    let sources =
        source("s", &[keys]).replace("verify: none", "verify: none, event_type: { json: id }");
    let node = Node::start_as(free_port(), &[], SETTINGS, &sources);
    let until_dead = |cause: &str| {
        node.until(cause, || {
            node.get("/v1/dlq?details=true")
                .1
                .to_string()
                .contains(cause)
        })
    };
    for (body, cause) in [
        (&b""[..], "is empty"),
        (b"\xff", "is not UTF-8"),
        (b"a\0", "contains U+0000"),
    ] {
        assert_eq!(post_to(node.ingest, "/webhooks/s", "", body).0, 201);
        until_dead(cause);
    }
    let id = node.post("s", &json!({ "id": "a", "text": "\u{ffff}" }));
    until_dead("contains U+FFFF");

    crate::reload::edit(
        &node,
        "message: body",
        "message: body, transform: '[body.id]'",
    );
    node.reload();
    expect(&node, &format!("replay start --id {id}"), 0, &[]);
    let request = requests.recv_timeout(WAIT_TIMEOUT).unwrap();
    assert_eq!(request["MessageBody"], r#"["a"]"#);
    assert_eq!(request["MessageAttributes"].as_object().unwrap().len(), 10);
}

#[test]
fn sink_test_shows_the_message_and_the_api_the_address_without_its_password() {
    let redis = "type: redis, url: 'redis://u:CANARY@127.0.0.1:1/2', stream: s, paused: true, transform: '[body]'";
    let node = start([
        ("wrapped", redis.into()),
        ("plain", format!("{redis}, message: body")),
    ]);
    let encoded = format!(r#""body_base64":"{}""#, BASE64_STANDARD.encode("[7]"));
    let test = |source: &str, parts: &[&str]| {
        expect(
            &node,
            &format!("sink test --source {source} --data 7"),
            0,
            parts,
        )
    };
    test("wrapped", &["ankusa_message_version: 1", &encoded, "[7]"]);
    assert!(!test("plain", &["ankusa_received_at", "[7]"]).contains("body_base64"));
    let source = node.get("/v1/tenants/default/sources/plain").1;
    assert_eq!(
        source["settings"]["sinks"][0]["url"],
        "redis://127.0.0.1:1/[REDACTED]"
    );
}
