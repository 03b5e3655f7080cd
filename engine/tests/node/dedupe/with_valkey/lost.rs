//! Two nodes share a server. The first loses hooks, and the provider resends them.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::ops::Range;

use ankusa_harness::valkey::Valkey;
use ankusa_intake::memory::{MemoryLog, MemoryOptions};
use ankusa_intake::{IntakeLog, wait_for};
use serde_json::{Value, json};

use crate::harness::*;
use crate::reload::{edit, problem};
use crate::replays::{finish, start_job};

const LOST: &str = "hooks_may_be_lost";
const GENUINE: &str = "the-genuine-secret";
const MISTYPED: &str = "a-mistyped-secret";

/// A node whose source `keyed` accepts the token `GENUINE`. Its source `held` quarantines it.
pub(super) fn start(server: &Valkey, sink: &Sink, mode: &str) -> Node {
    let intake = match mode {
        "dual" => "intake: { type: memory, node_id: n-1, publish_timeout_ms: 10s }\n",
        _ => "",
    };
    let settings = format!(
        "{}wal: {{ type: {mode}, segment_bytes: 2 MiB }}\n{intake}\
         dedupe: {{ scope: fleet }}\nfleet: {{ redis_url: '{}', timeout_ms: 10000 }}\n\
         backup: {{ enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 3h, \
         signing_key: a-key-of-some-length, store: {{ type: local, root: ./backup }} }}\n",
        super::new_node(),
        server.url()
    );
    let source = |name: &str, secret: &str| {
        format!(
            "  {name}:\n    verify: {{ type: bearer, secret: {secret} }}\n    \
             on_verify_failure: quarantine\n    dedupe: {{ json: id }}\n    \
             sinks: [ {{ type: http, url: 'http://{}/', allow_unsigned: true }} ]\n",
            sink.address
        )
    };
    let sources = source("keyed", GENUINE) + &source("held", MISTYPED);
    Node::start_as(sink.address, &[], &settings, &sources)
}

/// Sends events, each until it is acknowledged, and returns the hook IDs.
pub(super) fn send(node: &Node, source: &str, events: Range<u32>) -> Vec<String> {
    let attempt = |event: u32| {
        let body = json!({ "id": event }).to_string();
        let request = format!(
            "POST /webhooks/{source} HTTP/1.1\r\nhost: node\r\nauthorization: Bearer {GENUINE}\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = connect(node.ingest);
        stream.write_all(request.as_bytes()).unwrap();
        let answer: Value = serde_json::from_str(&read_answer(&mut stream)?.1).unwrap();
        answer["id"].as_str().map(String::from)
    };
    let acknowledged = |event| node.until_some("an acknowledgement", || attempt(event));
    events.map(acknowledged).collect()
}

fn until_delivered(node: &Node, sink: &Sink, ids: &[String]) {
    node.until("delivery", || {
        let seen = sink.seen.lock().unwrap();
        let seen: BTreeSet<_> = seen.iter().map(|(head, _)| id_of(head)).collect();
        ids.iter().all(|id| seen.contains(id))
    });
}

/// Sends events to `owner`, and waits until `other` answers them as duplicates.
pub(super) fn share(owner: &Node, other: &Node, events: Range<u32>) -> Vec<String> {
    let ids = send(owner, "keyed", events.clone());
    assert_eq!(send(other, "keyed", events), ids);
    ids
}

/// Resends lost events. They must become new hooks, whose own retries are duplicates again.
pub(super) fn assert_resent(
    to: &Node,
    other: &Node,
    sink: &Sink,
    events: Range<u32>,
    lost: &[String],
) {
    let ids = share(to, other, events);
    assert!(ids.iter().all(|id| !lost.contains(id)), "{ids:?}");
    until_delivered(to, sink, &ids);
}

fn truncate_log(node: &Node) {
    let options = MemoryOptions {
        dir: node.dir.path().join("data.intake"),
        partitions: 8,
        sync: false,
        retention_bytes: None,
    };
    let log = MemoryLog::open(options).unwrap();
    let partition = wait_for(log.assign_partition("n-1")).unwrap();
    let head = wait_for(log.bounds(partition)).unwrap().head;
    wait_for(log.drop_below(partition, head)).unwrap();
}

/// Runs an offline command and returns its standard error. It may be unable to reach Redis.
fn run(node: &Node, command: &str, reaches_redis: bool) -> String {
    let mut process = binary();
    process.args(command.split(' ')).current_dir(&node.dir);
    if !reaches_redis {
        process.env("ANKUSA_FLEET_REDIS_URL", format!("redis://{}", free_port()));
    }
    let output = process.args(["--config", "ankusa.yml"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn release(node: &Node) -> Value {
    let request = json!({ "kind": "quarantine", "per_second": 10_000 });
    finish(node, &start_job(node, &request))["moved"].clone()
}

fn correct_the_secret(node: &Node) {
    crate::reload::edit(node, MISTYPED, GENUINE);
    node.reload();
}

/// A backup of a node that has used the log.
pub(super) fn back_up(node: &Node) {
    send(node, "keyed", 1000..1001);
    node.ask(&["backup", "now"]);
}

#[test]
#[ignore = "needs valkey-server"]
fn after_a_gap_released_and_resent_hooks_are_delivered() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, mut b) = (start(&server, &sink, "dual"), start(&server, &sink, "disk"));
    let held = send(&a, "held", 0..20);
    correct_the_secret(&a);
    correct_the_secret(&b);
    back_up(&a);
    // Later backups must not replace this one.
    let (backup, copy) = (a.dir.path().join("backup"), a.dir.path().join("copy"));
    let mut cp = std::process::Command::new("cp");
    assert!(
        cp.arg("-r")
            .args([&backup, &copy])
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(release(&a), 20);
    assert_eq!(send(&b, "held", 0..20), held);
    let lost = share(&a, &b, 0..30);
    a.lose_disk();
    truncate_log(&a);
    fs::remove_dir_all(&backup).unwrap();
    fs::rename(copy, backup).unwrap();
    sink.seen.lock().unwrap().clear();

    let output = run(&a, "recover --allow-gap", false);
    assert!(output.contains("to resend all events since 2"), "{output}");
    assert!(output.contains("cannot write the lost period"), "{output}");
    assert_eq!(server.cli("EXISTS ankusa:lost"), "0");
    a.start_again(&[]);
    assert!(problem(&a, LOST).to_string().contains("all events since 2"));
    assert_resent(&b, &a, &sink, 0..10, &lost);
    assert_resent(&a, &b, &sink, 10..20, &lost);
    assert_eq!(release(&a), 20);
    until_delivered(&a, &sink, &held);
    assert_eq!(send(&b, "held", 0..20), held);
    share(&b, &a, 100..110);

    // Redis loses the period while the node that recorded it is stopped, and then while both are.
    a.stop();
    let periods = server.cli("GET ankusa:lost");
    server.cli("DEL ankusa:lost");
    server.until("GET ankusa:lost", |value| value == periods);
    b.stop();
    server.cli("DEL ankusa:lost");
    a.start_again(&[]);
    b.start_again(&[]);
    assert_resent(&b, &a, &sink, 20..30, &lost);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_recreated_log_is_a_loss_and_a_complete_log_is_not() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, b) = (start(&server, &sink, "dual"), start(&server, &sink, "disk"));
    back_up(&a);
    let ids = share(&a, &b, 0..10);
    a.lose_disk();
    let output = run(&a, "recover --allow-gap", true);
    // The source `held` causes a warning about quarantined hooks, which needs no period.
    let mut others = output.lines().filter(|line| !line.contains("quarantined"));
    assert!(others.all(|line| !line.contains("lost")), "{output}");
    a.start_again(&[]);
    assert_eq!(send(&b, "keyed", 0..10), ids);
    assert!(problem(&a, LOST).is_null());

    back_up(&a);
    let lost = share(&a, &b, 10..20);
    a.lose_disk();
    fs::remove_dir_all(a.dir.path().join("data.intake")).unwrap();
    let output = run(&a, "recover --allow-gap", true);
    assert!(output.contains("Redis has the lost period"), "{output}");
    let resent = send(&b, "keyed", 10..20);
    assert!(resent.iter().all(|id| !lost.contains(id)));
    until_delivered(&b, &sink, &resent);
}

#[test]
#[ignore = "needs valkey-server"]
fn every_restore_in_disk_mode_frees_the_keys_of_its_lost_hooks() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    // From the second round on, the lost hooks have confirmations for the earlier periods.
    for (first, command) in [(0, ""), (10, "restore"), (20, "backup set-aside")] {
        a.ask(&["backup", "now"]);
        let lost = share(&a, &b, first..first + 10);
        a.lose_disk();
        if !command.is_empty() {
            let output = run(&a, command, false);
            assert!(output.contains("cannot write the lost period"), "{output}");
        }
        a.start_again(&[]);
        assert_resent(&b, &a, &sink, first..first + 5, &lost);
        assert_resent(&a, &b, &sink, first + 5..first + 10, &lost);
    }
    a.until_logged("Ask the providers to resend all events since");
}

#[test]
#[ignore = "needs valkey-server"]
fn an_abandoned_shard_frees_the_keys_of_its_hooks() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let lost = share(&a, &b, 0..10);
    a.stop();
    for shard in ["data/shard-000", "data/shard-001"].map(|name| a.dir.path().join(name)) {
        fs::remove_dir_all(&shard).unwrap();
        fs::create_dir(&shard).unwrap();
        fs::write(shard.join("start-anew"), "").unwrap();
    }
    a.start_again(&[]);
    assert_resent(&b, &a, &sink, 0..10, &lost);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_repair_frees_the_key_of_a_damaged_hook() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(503));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let lost = share(&a, &b, 777_777..777_778);
    a.stop();
    let body = br#"{"id":777777}"#;
    for shard in 0..2 {
        let path = a
            .dir
            .path()
            .join(format!("data/shard-00{shard}/slot-0000.wal"));
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(body.len()).position(|window| window == body) {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            let output = run(
                &a,
                &format!("wal repair --shard {shard} --yes-give-up-what-is-damaged"),
                false,
            );
            assert!(output.contains("LOST"), "{output}");
        }
    }
    a.start_again(&[]);
    assert_resent(&a, &b, &sink, 777_777..777_778, &lost);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_replacement_without_a_backup_frees_the_keys_and_a_new_node_does_not() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    for (first, mode) in [(0, "disk"), (10, "dual")] {
        server.cli("FLUSHALL");
        let mut a = start(&server, &sink, mode);
        let lost = send(&a, "keyed", first..first + 10);
        let b = start(&server, &sink, "disk");
        assert_eq!(send(&b, "keyed", first..first + 10), lost);
        assert_eq!(server.cli("EXISTS ankusa:lost"), "0");
        assert!(problem(&a, LOST).is_null() && problem(&b, LOST).is_null());

        a.lose_disk();
        if mode == "dual" {
            fs::remove_dir_all(a.dir.path().join("data.intake")).unwrap();
        }
        edit(&a, "root: ./backup", "root: ./empty");
        a.start_again(&[]);
        a.until_logged("ran on another store before");
        assert_resent(&b, &a, &sink, first..first + 10, &lost);

        let (periods, warning) = (server.cli("GET ankusa:lost"), problem(&a, LOST));
        assert!(warning.to_string().contains("of any age"), "{warning}");
        a.stop();
        a.start_again(&[]);
        assert_eq!(server.cli("GET ankusa:lost"), periods);
        assert_eq!(problem(&a, LOST), warning);
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn a_replacement_is_detected_when_redis_returns() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let lost = share(&a, &b, 0..10);
    a.lose_disk();
    edit(&a, "root: ./backup", "root: ./empty");
    let relay = free_port();
    edit(&a, &server.url(), &format!("redis://{relay}"));
    // The comparison must also survive a restart during the outage.
    for is_last in [false, true] {
        a.child = a.run_again();
        a.until("the outage", || {
            a.get("/v1/status").0 == 200 && !problem(&a, "fleet_dedupe_down").is_null()
        });
        assert!(problem(&a, LOST).is_null());
        if !is_last {
            a.stop();
        }
    }
    let listener = TcpListener::bind(relay).unwrap();
    let url = server.url();
    let address = url.split('/').nth(2).unwrap().to_owned();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&address) else {
                return;
            };
            let back = (server.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut from, mut to) in [(client, server), back] {
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    a.until("Redis", || problem(&a, "fleet_dedupe_down").is_null());
    assert!(!problem(&a, LOST).is_null());
    assert_resent(&b, &a, &sink, 0..10, &lost);
}
