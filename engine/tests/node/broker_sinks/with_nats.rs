use ankusa_harness::nats::Cluster;

use super::*;

pub(super) fn sink(cluster: &Cluster, keys: &str) -> String {
    format!(
        "type: nats, servers: '{}', {keys}",
        cluster.urls().join(",")
    )
}

pub(super) fn set_stream(cluster: &Cluster, verb: &str, max_msg_size: u32) {
    let config = json!({ "name": "s", "subjects": ["hooks.>"], "max_msg_size": max_msg_size });
    cluster
        .api(
            &format!("STREAM.{verb}.s"),
            &config.to_string(),
            "\"created\"",
        )
        .unwrap();
}

#[test]
#[ignore = "needs nats-server"]
fn messages_survive_an_outage_and_oversized_ones_become_dead_letters() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, "max_payload: 50000").unwrap();
    set_stream(&cluster, "CREATE", 10_000);
    let sources = source(
        "one",
        &[sink(
            &cluster,
            "subject: hooks.one, max_record_bytes: 100000",
        )],
    ) + &source(
        "two",
        &["subject: hooks.a", "subject: hooks.b"].map(|keys| sink(&cluster, keys)),
    );
    let mut node = Node::start_as(free_port(), &[], SETTINGS, &sources);
    let body = json!({ "id": "evt_1", "text": "é\n" });
    let [one, two] = ["one", "two"].map(|source| node.post(source, &body));
    let injection = node.post("one", &json!({ "id": "x\r\nInjected: 1" }));
    let large = |bytes: usize| json!("x".repeat(bytes));
    let dead = [
        (20_000, "max_msg_size"),
        (60_000, "max_payload"),
        (100_000, "max_record_bytes"),
    ]
    .map(|(bytes, limit)| {
        let id = node.post("one", &large(bytes));
        wait_too_large(&node, &id, limit);
        id
    });
    for id in [&one, &two, &injection] {
        wait_delivered(&node, id);
    }
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.child.id())).unwrap();
    let names = threads
        .flatten()
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    assert_eq!(
        names.filter(|name| name.trim() == "broker-sink").count(),
        1,
        "three sinks share a client"
    );

    set_stream(&cluster, "UPDATE", 40_000);
    assert_eq!(
        node.order("POST", "/v1/replays", &json!({ "kind": "dlq" }))
            .0,
        201
    );
    wait_delivered(&node, &dead[0]);

    cluster.kill(0).unwrap();
    let late = node.post("two", &json!({}));
    wait_error(&node, "two", "refused");
    cluster.restart(0).unwrap();
    wait_delivered(&node, &late);
    node.stop();

    let messages = read(["nats", &cluster.urls()[0], "s"]);
    assert_eq!(
        message_of(&messages, &one, &body)["headers"]["Nats-Msg-Id"],
        one
    );
    let replayed = message_of(&messages, &dead[0], &large(20_000));
    assert!(
        replayed["headers"]["Nats-Msg-Id"]
            .to_string()
            .contains(":replay:")
    );
    assert!(messages.iter().all(|m| m["headers"]["Injected"].is_null()));
    for id in [two, late] {
        for subject in ["hooks.a", "hooks.b"] {
            assert!(
                messages
                    .iter()
                    .any(|m| m["key"] == subject && m["value"]["id"] == id)
            );
        }
    }
}

#[test]
#[ignore = "needs nats-server"]
fn a_message_has_the_event_type_the_key_and_the_transformed_body() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, "").unwrap();
    set_stream(&cluster, "CREATE", 10_000);
    let keys = "subject: hooks.orders, key_from: body.order.id, transform: body.order";
    let source = source("orders", &[sink(&cluster, keys)])
        .replace("verify:", "event_type: { json: type }, verify:");
    let node = Node::start_as(free_port(), &[], SETTINGS, &source);
    let order = json!({ "id": 7 });
    let id = node.post("orders", &json!({ "type": "order.paid", "order": order }));
    wait_delivered(&node, &id);

    let messages = read(["nats", &cluster.urls()[0], "s"]);
    let message = message_of(&messages, &id, &order);
    assert_eq!(message["value"]["event_type"], "order.paid");
    assert_eq!(message["headers"]["ankusa_event_type"], "order.paid");
    assert_eq!(message["headers"]["ankusa_key"], "7");
}

#[test]
#[ignore = "needs nats-server"]
fn tls_and_access_errors_are_named_and_a_reload_repairs_them() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    // The stream is created before the server requires TLS and a password.
    set_stream(
        &Cluster::start(dir.path(), 1, "").unwrap(),
        "CREATE",
        10_000,
    );
    let config = r#"tls { cert_file: peer.crt, key_file: peer.key, ca_file: ca.crt, verify: true }
        authorization { users: [{ user: u, password: correct, permissions: {
            subscribe: ["_INBOX.>"], publish: ["hooks.ok", "uncovered"] } }] }"#;
    let cluster = Cluster::start(dir.path(), 1, config).unwrap();
    let at = dir.path().display();
    let good = sink(
        &cluster,
        &format!(
            "subject: hooks.ok, auth: {{ username: u, password: correct }}, \
         tls: {{ ca: {at}/ca.crt, cert: {at}/peer.crt, key: {at}/peer.key }}"
        ),
    );
    let cases = [
        ("password", "correct", "mistyped", "authorization violation"),
        ("ca", "ca.crt", "other.crt", "UnknownIssuer"),
        (
            "denied",
            "hooks.ok",
            "hooks.no, timeout_ms: 1s",
            "Permissions Violation",
        ),
        (
            "uncovered",
            "hooks.ok",
            "uncovered, timeout_ms: 1s",
            "no stream covers",
        ),
    ];
    let sources = cases.map(|(name, from, to, _)| source(name, &[good.replace(from, to)]));
    let node = Node::start_as(free_port(), &[], SETTINGS, &sources.concat());
    let ids = cases.map(|(name, ..)| node.post(name, &json!({})));
    for (name, .., error) in cases {
        wait_error(&node, name, error);
    }
    std::fs::copy(dir.path().join("ca.crt"), dir.path().join("other.crt")).unwrap();
    reload(&node, "mistyped", "correct");
    ids[..2].iter().for_each(|id| wait_delivered(&node, id));
    assert!(!node.log().contains("mistyped"));
}

#[test]
#[ignore = "needs nats-server"]
fn a_managed_source_reaches_only_listed_brokers() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, "").unwrap();
    set_stream(&cluster, "CREATE", 10_000);
    let listed = cluster.urls()[0].replace("nats://", "");
    let env = [
        ("ANKUSA_EGRESS_BROKERS", &*listed),
        ("ANKUSA_SOURCE_STORE_TYPE", "persistent"),
    ];
    let node = Node::start_as(free_port(), &env, SETTINGS, "");
    let create = |servers: &str| {
        let sink = json!({ "type": "jetstream", "servers": servers, "subject": "hooks.m" });
        let source = json!({ "name": "m", "verify": { "type": "none" }, "sinks": [sink] });
        node.order("POST", "/v1/tenants/acme/sources", &source)
    };
    let (status, body) = create(&format!("{listed},{}", free_port()));
    assert!(
        status == 400 && body.to_string().contains("egress.brokers"),
        "{body}"
    );
    assert_eq!(create(&listed).0, 201);
    let id = node.post("acme/m", &json!({}));
    wait_delivered(&node, &id);
    message_of(&read(["nats", &cluster.urls()[0], "s"]), &id, &json!({}));
}

#[test]
#[ignore = "needs nats-server"]
fn without_a_wal_an_acknowledged_hook_is_in_the_stream() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, "").unwrap();
    set_stream(&cluster, "CREATE", 10_000);
    let source = source("one", &[sink(&cluster, "subject: hooks.one")]);
    let settings = "wal: { type: none, publish_timeout_ms: 14s }\n";
    let mut node = Node::start_as(free_port(), &[], settings, &source);
    let large = json!("x".repeat(20_000));
    assert_eq!(
        node.call(node.ingest, "POST", "/webhooks/one", Some(&large))
            .0,
        503
    );
    let id = node.post("one", &json!({}));
    node.child.kill().unwrap();
    message_of(&read(["nats", &cluster.urls()[0], "s"]), &id, &json!({}));
}

#[test]
#[ignore = "needs nats-server"]
fn conforms() {
    let dir = tempfile::tempdir().unwrap();
    let users = "no_auth_user: u\nauthorization { users: [{ user: u, password: correct }] }";
    let cluster = Cluster::start(dir.path(), 1, users).unwrap();
    set_stream(&cluster, "CREATE", 10_000);
    let url = &cluster.urls()[0];
    let message = conformance::check(Subject {
        server: url.replace("nats://", "").parse().unwrap(),
        keys: "type: nats, servers: 'ADDRESS', subject: hooks.a, auth: { username: u, password: SECRET }",
        secret: "correct",
        refusal: "authorization violation",
        oversized: (20_000, "max_msg_size"),
        discovers: false,
        read: &|| read(["nats", url, "s"]),
    });
    assert_eq!(message["headers"]["ankusa_key"], "A-0");
    let address = url.replace("nats://", "");
    console_form::check(Form {
        kind: "jetstream",
        brokers: &address,
        fields: json!({ "servers": address, "subject": "hooks.a", "auth.username": "u", "auth.password": "correct" }),
        read: &|| read(["nats", url, "s"]),
    });
}

#[test]
#[ignore = "needs nats-server"]
fn doctor_names_a_stream_that_loses_messages() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, "").unwrap();
    let node = start(
        [("storage", "memory"), ("retention", "interest")].map(|(key, name)| {
            let config = json!({ "name": name, key: name }).to_string();
            cluster
                .api(&format!("STREAM.CREATE.{name}"), &config, "\"created\"")
                .unwrap();
            (name, sink(&cluster, &format!("subject: {name}")))
        }),
    );
    doctor(
        &node,
        [
            ("memory", "warning", "empties it"),
            ("interest", "warning", "no consumer"),
        ],
    );
}
