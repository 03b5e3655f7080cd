//! A node disappears without a replacement, or returns. Its lease decides whether its keys are valid.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use ankusa_harness::valkey::Valkey;
use serde_json::Value;

use super::lost::{assert_resent, back_up, send, share, start};
use crate::harness::*;
use crate::reload::problem;

const LAPSED: &str = "peer_lease_lapsed";

/// The Redis key of the only lease of the node with this name.
fn lease_key(server: &Valkey, name: &str) -> Option<String> {
    let leases: Vec<Value> = serde_json::from_str(&server.cli("GET ankusa:leases")).unwrap();
    let own = Vec::from_iter(leases.iter().filter(|lease| lease["node"] == name));
    (own.len() == 1).then(|| format!("ankusa:lease:{}", own[0]["id"]))
}

fn name(node: &Node) -> String {
    let file = fs::read_to_string(node.file()).unwrap();
    let (_, rest) = file.split_once("name: ").unwrap();
    let name = rest.split(',').next().unwrap();
    if file.contains("node_id: n-1") {
        "n-1"
    } else {
        name
    }
    .into()
}

/// Waits until every process has completed a check that began after this call.
fn until_checked(server: &Valkey, running: usize) {
    let keys = server.cli("KEYS ankusa:check:*:0").replace('\n', " ");
    let read = format!("MGET {keys}");
    for _ in 0..2 {
        let before = server.cli(&read);
        server.until(&read, |now| {
            let pairs = now.lines().zip(before.lines());
            pairs.filter(|(now, before)| now != before).count() >= running
        });
    }
}

/// Lets the lease of an absent node expire now, and waits until the `running` nodes have noticed.
fn expire(server: &Valkey, absent: &Node, running: usize) {
    let key = lease_key(server, &name(absent)).unwrap();
    let ttl_ms: u64 = server.cli(&format!("PTTL {key}")).parse().unwrap();
    assert!(ttl_ms <= 20_000, "{ttl_ms}");
    server.cli(&format!("DEL {key}"));
    until_checked(server, running);
}

/// The idempotency keys that the sink has received for these hooks.
fn idempotency_keys(sink: &Sink, ids: &[String]) -> BTreeSet<String> {
    let seen = sink.seen.lock().unwrap();
    let heads = seen.iter().filter(|(head, _)| ids.contains(&id_of(head)));
    let lines = heads.flat_map(|(head, _)| head.lines());
    let keys = lines.filter(|line| line.contains("idempotency-key:"));
    keys.map(String::from).collect()
}

/// Asserts that `node` accepts the events as new hooks, and returns their IDs.
fn assert_new(node: &Node, events: Range<u32>, earlier: &[String]) -> Vec<String> {
    let ids = send(node, "keyed", events);
    assert!(ids.iter().all(|id| !earlier.contains(id)), "{ids:?}");
    ids
}

#[test]
#[ignore = "needs valkey-server"]
fn the_resends_for_a_host_without_a_replacement_are_delivered() {
    let server = Valkey::start("").unwrap();
    let (failing, sink) = (Sink::start(503), Sink::start(200));
    let mut a = start(&server, &failing, "disk");
    let [b, c] = [(); 2].map(|()| start(&server, &sink, "disk"));
    let lost = share(&a, &b, 0..20);
    assert!(problem(&b, LAPSED).is_null());
    a.lose_disk();
    std::thread::sleep(Duration::from_secs(32));

    assert_resent(&b, &c, &sink, 0..10, &lost);
    assert_resent(&c, &b, &sink, 10..20, &lost);
    assert_eq!(BTreeSet::from_iter(sink.ids()).len(), 20);
    share(&b, &c, 100..110);
    for node in [&b, &c] {
        node.until("the warning", || {
            problem(node, LAPSED)["severity"] == "warning"
        });
        node.until_logged(&format!("node {} no longer renews", name(&a)));
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn a_retry_stays_a_duplicate_across_restarts() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(503));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let ids = share(&a, &b, 0..10);
    for stop in [Node::stop, Node::kill] {
        stop(&mut a);
        assert_eq!(send(&b, "keyed", 0..10), ids);
        a.start_again(&[]);
        a.until("the end of the earlier lease", || {
            lease_key(&server, &name(&a)).is_some()
        });
        assert_eq!(send(&b, "keyed", 0..10), ids);
    }
    assert_eq!(server.cli("EXISTS ankusa:lost"), "0");
}

#[test]
#[ignore = "needs valkey-server"]
fn during_a_long_stop_a_retry_keeps_its_idempotency_key_and_afterwards_it_is_a_duplicate() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(503));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let first = share(&a, &b, 0..1);
    let others = share(&a, &b, 1..10);
    a.until("an attempt", || idempotency_keys(&sink, &first).len() == 1);
    a.stop();
    expire(&server, &a, 1);
    let second = assert_new(&b, 0..1, &first);
    b.until("an attempt with the same key", || {
        idempotency_keys(&sink, &second) == idempotency_keys(&sink, &first)
    });
    b.until("the warning", || !problem(&b, LAPSED).is_null());

    a.start_again(&[]);
    assert_eq!(send(&b, "keyed", 1..10), others);
    b.until("the end of the warning", || problem(&b, LAPSED).is_null());
}

#[test]
#[ignore = "needs valkey-server"]
fn a_node_that_leaves_with_no_undelivered_hook_keeps_all_keys_valid() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let ids = share(&a, &b, 0..10);
    a.until("delivery", || sink.ids().count() == 10);
    a.stop();
    b.until("the end of the lease", || {
        lease_key(&server, &name(&a)).is_none()
    });
    assert_eq!(send(&b, "keyed", 0..10), ids);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_node_that_leaves_with_only_a_mismatch_keeps_all_keys_valid() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let ids = share(&a, &b, 0..10);
    let token = "authorization: Bearer the-genuine-secret\r\n";
    post_to(a.ingest, "/webhooks/keyed", token, br#"{"id":9,"state":2}"#);
    a.until_is("/v1/status", "/queue/dead", 1);
    a.until("delivery", || sink.ids().count() == 10);
    a.stop();
    b.until("the end of the lease", || {
        lease_key(&server, &name(&a)).is_none()
    });
    assert_eq!(send(&b, "keyed", 0..10), ids);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_rollback_to_a_snapshot_frees_the_keys_of_later_hooks() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(503));
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let [data, snapshot] = ["data", "snapshot"].map(|name| a.dir.path().join(name));
    a.stop();
    stdout_of(Command::new("cp").arg("-a").args([&data, &snapshot]));
    a.start_again(&[]);
    let lost = share(&a, &b, 0..10);
    let key = a.until_some("one lease", || lease_key(&server, &name(&a)));
    a.stop();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(snapshot, data).unwrap();
    a.start_again(&[]);
    assert_ne!(server.cli(&format!("GET {key}")), "ended");
    server.cli(&format!("DEL {key}"));
    until_checked(&server, 2);
    assert_new(&a, 0..5, &lost);
    assert_new(&b, 5..10, &lost);
}

#[test]
#[ignore = "needs valkey-server"]
fn in_dual_mode_the_keys_are_ignored_until_a_replacement_has_the_hooks() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(503));
    let (mut a, b) = (start(&server, &sink, "dual"), start(&server, &sink, "disk"));
    back_up(&a);
    let ids = share(&a, &b, 0..10);
    a.lose_disk();
    expire(&server, &a, 1);
    assert_new(&b, 0..5, &ids);
    a.start_again(&[]);
    assert_eq!(send(&b, "keyed", 5..10), ids[5..]);
}

#[test]
#[ignore = "needs valkey-server"]
fn after_an_outage_of_redis_only_the_lease_of_a_lost_host_stays_lapsed() {
    let (dir, sink) = (tempfile::tempdir().unwrap(), Sink::start(503));
    let config = format!("dir {}", dir.path().display());
    let mut server = Valkey::start(&config).unwrap();
    let (mut a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    let ids = share(&a, &b, 0..10);
    // The snapshot lacks the leases, as if they had expired during the outage.
    let interrupt = |server: &mut Valkey| {
        let leases = server.cli("KEYS ankusa:lease:*").replace('\n', " ");
        let mut client = connect(server.address);
        let commands = format!("DEL {leases}\r\nSHUTDOWN SAVE\r\n");
        std::io::Write::write_all(&mut client, commands.as_bytes()).unwrap();
        assert!(server.child.wait().unwrap().success());
        b.until("the outage", || !problem(&b, "fleet_dedupe_down").is_null());
    };
    interrupt(&mut server);
    let mut server = Valkey::start_at(server.address, &config).unwrap();
    until_checked(&server, 2);
    assert_eq!(send(&b, "keyed", 0..10), ids);

    interrupt(&mut server);
    a.lose_disk();
    let _server = Valkey::start_at(server.address, &config).unwrap();
    assert_new(&b, 0..10, &ids);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_node_that_starts_after_the_loss_accepts_the_resends_at_once() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(503));
    let mut a = start(&server, &sink, "disk");
    let lost = send(&a, "keyed", 0..10);
    // A stop writes all keys, and leaves the hooks undelivered.
    a.stop();
    expire(&server, &a, 0);
    assert_new(&start(&server, &sink, "disk"), 0..10, &lost);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_lapse_is_published_in_the_format_of_0_12_and_a_node_without_a_lease_causes_none() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    // Release 0.12.0 registers its store, and writes no lease.
    server.cli("SET ankusa:node:old 00ff");
    let (a, b) = (start(&server, &sink, "disk"), start(&server, &sink, "disk"));
    until_checked(&server, 2);
    share(&a, &b, 0..10);
    assert_eq!(server.cli("EXISTS ankusa:lost"), "0");

    let overdue = r#"[{"id":7,"node":"gone","store":"00ff","to_ms":TO}]"#;
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    let to_ms = now.as_millis().to_string();
    server.cli(&format!(
        "SET ankusa:leases {}",
        overdue.replace("TO", &to_ms)
    ));
    server.until("GET ankusa:lost", |periods| {
        periods == format!("7:0:{to_ms}")
    });
    server.until("GET ankusa:leases", |leases| !leases.contains("gone"));
    assert!(lease_key(&server, &name(&a)).is_some() && lease_key(&server, &name(&b)).is_some());
}
