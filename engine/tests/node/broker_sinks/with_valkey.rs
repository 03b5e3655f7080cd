use ankusa_harness::valkey::Valkey;

use super::*;

#[test]
#[ignore = "needs valkey-server"]
fn conforms() {
    let server =
        Valkey::start("appendonly yes\nuser u on >correct ~hooks +xadd +xlen +select").unwrap();
    let message_of_entry = |entry: &Value| {
        let fields = entry[1].as_array().unwrap().chunks(2);
        let fields =
            Value::from_iter(fields.map(|pair| (pair[0].as_str().unwrap(), pair[1].clone())));
        json!({ "value": serde_json::from_str::<Value>(fields["message"].as_str().unwrap()).unwrap(), "headers": fields })
    };
    let entries =
        || serde_json::from_str::<Vec<Value>>(&server.cli("-n 2 --json XRANGE hooks - +")).unwrap();
    let read = || entries().iter().map(message_of_entry).collect();
    let message = conformance::check(Subject {
        server: server.address,
        keys: "type: redis, url: 'redis://u:SECRET@ADDRESS/2', stream: hooks, max_record_bytes: 10000",
        secret: "correct",
        refusal: "WRONGPASS",
        oversized: (20_000, "max_record_bytes"),
        discovers: false,
        read: &read,
    });
    assert_eq!(message["headers"]["ankusa_key"], "A-0");
    console_form::check(Form {
        kind: "redis",
        brokers: &server.address.to_string(),
        fields: json!({ "url": format!("redis://u:correct@{}/2", server.address), "stream": "hooks" }),
        read: &read,
    });
}

#[test]
#[ignore = "needs valkey-server"]
fn a_full_server_and_a_key_of_another_type_are_retried() {
    let server = Valkey::start("maxmemory 1").unwrap();
    let sources = source(
        "s",
        &[format!(
            "type: redis, url: '{}', stream: hooks",
            server.url()
        )],
    );
    let node = Node::start_as(free_port(), &[], SETTINGS, &sources);
    doctor(&node, [("s", "warning", "appendonly is off")]);
    let id = node.post("s", &json!({}));
    wait_error(&node, "s", "maxmemory");
    server.cli("CONFIG SET maxmemory 0");
    wait_delivered(&node, &id);
    server.cli("SET hooks text");
    let id = node.post("s", &json!({}));
    wait_error(&node, "s", "WRONGTYPE");
    server.cli("DEL hooks");
    wait_delivered(&node, &id);
    assert!(server.cli("XRANGE hooks - +").contains(&id));
}

fn sink(server: &Valkey, more: &str) -> String {
    format!("type: redis, url: '{}', stream: hooks{more}", server.url())
}

fn replica_of(primary: &Valkey) -> Valkey {
    let replica =
        Valkey::start(&format!("replicaof 127.0.0.1 {}", primary.address.port())).unwrap();
    primary.until("WAIT 1 100", |count| count == "1");
    replica
}

#[test]
#[ignore = "needs valkey-server"]
fn a_stopped_server_collects_no_connections() {
    let server = Valkey::start("").unwrap();
    let (ids, _) = conformance::check_hang(
        &sink(&server, ""),
        (server.address, 1),
        "did not answer",
        |is_hung| {
            let signal = if is_hung { "-STOP" } else { "-CONT" };
            output(Command::new("kill").args([signal, &server.child.id().to_string()]));
        },
    );
    let entries = server.cli("XRANGE hooks - +");
    assert!(ids.iter().all(|id| entries.contains(id)));
}

#[test]
#[ignore = "needs valkey-server"]
fn with_wait_replicas_a_failover_loses_no_entry() {
    let old = Valkey::start("").unwrap();
    let new = replica_of(&old);
    let node = start([("s", sink(&old, ", wait_replicas: 1, timeout_ms: 2s"))]);
    let first = node.post("s", &json!({}));
    wait_delivered(&node, &first);
    new.cli("REPLICAOF NO ONE");
    let (before, second) = (failed_attempts(&node), node.post("s", &json!({})));
    wait_error(&node, "s", "0 of 1 replicas");
    node.until("retries", || failed_attempts(&node) >= before + 3);
    assert_eq!(
        old.cli("XRANGE hooks - +")
            .lines()
            .filter(|line| *line == second)
            .count(),
        2,
        "one entry has the ID in two fields"
    );
    old.cli(&format!("REPLICAOF 127.0.0.1 {}", new.address.port()));
    reload(&node, &old.url(), &new.url());
    wait_delivered(&node, &second);
    let entries = new.cli("XRANGE hooks - +");
    assert!(entries.contains(&first) && entries.contains(&second));
}

#[test]
#[ignore = "needs valkey-server"]
fn doctor_names_a_server_that_loses_or_refuses_entries() {
    let primary =
        Valkey::start("appendonly yes\nappendfsync always\nuser reader on >p ~* +@read").unwrap();
    let replica = replica_of(&primary);
    let node = start([
        ("s", sink(&primary, "")),
        ("replica", sink(&replica, "")),
        ("reader", sink(&primary, "").replace("//", "//reader:p@")),
    ]);
    doctor(
        &node,
        [
            ("replica", "failed", "replica"),
            ("reader", "failed", "xadd"),
            ("s", "warning", "min-replicas-to-write"),
        ],
    );
    reload(&node, "stream: hooks", "stream: hooks, wait_replicas: 1");
    doctor(&node, [("s", "ok", "0 entries")]);
    assert_eq!(primary.cli("DBSIZE"), "0");
    for command in [
        "CONFIG SET appendfsync no maxmemory-policy allkeys-lru",
        "XADD hooks * a b",
        "EXPIRE hooks 1000",
    ] {
        primary.cli(command);
    }
    doctor(
        &node,
        ["appendfsync is no", "allkeys", "TTL"].map(|risk| ("s", "warning", risk)),
    );
}

#[test]
#[ignore = "needs valkey-server"]
fn max_length_deletes_the_oldest_entries() {
    let server = Valkey::start("stream-node-max-entries 1").unwrap();
    let node = start([("s", sink(&server, ", max_length: 2"))]);
    let ids = [(); 4].map(|()| {
        let id = node.post("s", &json!({}));
        wait_delivered(&node, &id);
        id
    });
    let entries = server.cli("XRANGE hooks - +");
    assert_eq!(
        ids.map(|id| entries.contains(&id)),
        [false, false, true, true]
    );
}
