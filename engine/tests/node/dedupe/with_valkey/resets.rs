//! A server that evicts keys or restarts from a snapshot.

use ankusa_harness::process;
use ankusa_harness::valkey::Valkey;
use serde_json::Value;

use super::{accepted, start};
use crate::harness::*;

const RESETS: &str = "ankusa_dedupe_fleet_resets_total";

fn problem(node: &Node) -> Option<Value> {
    Some(crate::reload::problem(node, "fleet_keys_lost")).filter(Value::is_object)
}

/// The results and details of the Redis settings in `doctor`.
fn doctor(node: &Node) -> String {
    let report = crate::commands::json_of(node, "doctor");
    let checks = report["checks"].as_array().unwrap().iter();
    let lines = checks.map(|check| format!("{} {}\n", check["result"], check["detail"]));
    lines.collect::<String>().replace('"', "")
}

#[test]
#[ignore = "needs valkey-server"]
fn an_eviction_is_counted_and_shown_in_status_and_doctor() {
    let server = Valkey::start("appendonly yes").unwrap();
    let node = start(&server, &Sink::start(200));
    (0..50).for_each(|event| drop(accepted(&node, "refuse", event)));
    assert_eq!((node.metric(RESETS), problem(&node)), (0.0, None));
    let report = doctor(&node);
    assert!(
        report.contains("ok maxmemory-policy is noeviction; evicted keys: 0"),
        "{report}"
    );
    assert!(report.contains("ok the append-only file is on"), "{report}");

    server.cli("CONFIG SET maxmemory-policy volatile-lru maxmemory 1");
    server.cli("CONFIG SET maxmemory 0");
    node.until_logged("it is full and evicts keys");
    assert!(node.metric(RESETS) >= 1.0);
    let problem = problem(&node).unwrap();
    assert!(problem["next_step"].as_str().unwrap().contains("doctor"));
    let report = doctor(&node);
    assert!(
        report.contains("warning maxmemory-policy is volatile-lru"),
        "{report}"
    );
}

#[test]
#[ignore = "needs valkey-server"]
fn keys_after_a_snapshot_are_written_again_also_if_info_is_denied() {
    for (acl, cause, advice) in [
        (
            "",
            "it restarted or failed over",
            "warning the append-only file is off",
        ),
        (
            "-info",
            "keys that this node wrote are missing",
            "Allow +info",
        ),
    ] {
        let (dir, sink) = (tempfile::tempdir().unwrap(), Sink::start(200));
        let config = format!(
            "dir {}\nuser default on nopass ~* +@all {acl}",
            dir.path().display()
        );
        let mut server = Valkey::start(&config).unwrap();
        let (a, b) = (start(&server, &sink), start(&server, &sink));
        assert_eq!(server.cli("SAVE"), "OK");
        let ids: Vec<_> = (0..100).map(|n| accepted(&a, "refuse", n)).collect();
        let committed = |server: &Valkey| {
            let keys = server.cli("KEYS ankusa:dedupe:*").replace('\n', " ");
            let values = server.cli(&format!("MGET {keys}"));
            ids.iter().all(|id| values.lines().any(|value| value == id))
        };
        a.until("the promotions", || committed(&server));
        // Two further writes of one node's counter show that a check after the snapshot has ended.
        for key in server.cli("KEYS ankusa:check:*:0").lines() {
            for _ in 0..2 {
                let value = server.cli(&format!("GET {key}"));
                server.until(&format!("GET {key}"), |now| now != value);
            }
        }
        process::kill(&mut server.child).unwrap();
        let server = Valkey::start_at(server.address, &config).unwrap();

        for node in [&a, &b] {
            node.until_logged(cause);
            assert_eq!(node.metric(RESETS), 1.0);
            assert_eq!(problem(node).unwrap()["severity"], "warning");
        }
        a.until("the rewrite", || committed(&server));
        b.until("the connection", || b.metric(super::DOWN) == 0.0);
        let retries: Vec<_> = (0..100).map(|n| accepted(&b, "refuse", n)).collect();
        assert_eq!(retries, ids);
        let report = doctor(&a);
        assert!(report.contains(advice), "{report}");
    }
}
