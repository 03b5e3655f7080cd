//! `hook`, `dlq`, `sink`, `status` and `doctor`.

use std::net::SocketAddr;

use serde_json::json;

use super::*;

/// Clears the screen, starts a C1 control sequence and reverses the text direction.
const HOSTILE: &str = "\u{1b}[2J\u{9b}\u{202e}";

/// A sink that responds with the `status` member of the hook and a long, hostile body.
pub(super) fn scripted_sink() -> SocketAddr {
    crate::harness::respond_with(|request| {
        let hook: Value = serde_json::from_slice(&request.body).unwrap();
        let body = format!("no such customer{HOSTILE}{}", "x".repeat(1000));
        (hook["status"].as_u64().unwrap() as u16, String::new(), body)
    })
}

#[test]
fn each_outcome_is_reported_and_a_purged_hook_is_never_called_delivered() {
    let sink = scripted_sink();
    let source = format!("  pay:
    verify: {{ type: none }}
    dedupe: {{ json: id }}
    sinks: [ {{ type: log }}, {{ name: api, type: http, url: 'http://{sink}/', allow_unsigned: true }} ]
");
    let mut node = Node::start_as(sink, &[], "", &source);
    let event =
        |status| json!({ "id": format!("evt/{status}&"), "status": status, "note": HOSTILE });
    let [delivered, dead, purged] = [200, 422, 400].map(|status| node.post("pay", &event(status)));
    node.until("the outcomes", || {
        let queue = &node.get("/v1/status").1["queue"];
        queue["dead"] == 2 && queue["waiting"] == 0
    });

    expect(
        &node,
        "hook find --source pay --key evt/200&",
        0,
        &[&delivered, "delivered", "no such customer"],
    );
    expect(&node, "hook find --source pay --key evt", 1, &["unknown"]);
    expect(
        &node,
        "hook find --source pya --key evt",
        1,
        &["unknown_source"],
    );
    let shown = expect(
        &node,
        &format!("hook show {dead} --body --table"),
        0,
        &["dead", r"customer\u{1b}[2J\u{9b}\u{202e}"],
    );
    assert!(
        shown.chars().all(|c| c == '\n' || (' '..='~').contains(&c)),
        "{shown}"
    );
    assert_eq!(
        run(&node, &format!("hook show {dead} --raw")).stdout,
        event(422).to_string().as_bytes()
    );
    expect(
        &node,
        &format!("hook show {dead}"),
        0,
        &["dead", "no such customer"],
    );

    let first = json_of(&node, "dlq list --status 4xx --since 1h --limit 1");
    let second = json_of(
        &node,
        &format!("dlq list --cursor {}", first["next"].as_str().unwrap()),
    );
    assert_eq!(second["items"][0]["response"].as_str().unwrap().len(), 256);
    assert_ne!(first["items"][0]["id"], second["items"][0]["id"]);
    expect(
        &node,
        "dlq list --source pya",
        0,
        &["None found", "did you mean pay?"],
    );
    expect(
        &node,
        "dlq list --since 1h --until 2h",
        1,
        &["until: must not be earlier than since"],
    );
    expect(&node, "dlq replay", 64, &["ankusa replay start"]);
    expect(&node, "sink pause --source p", 1, &["unknown_source"]);
    expect(
        &node,
        "sink pause --source acme/p/missing",
        1,
        &["--tenant=acme --source=p --sink=missing"],
    );
    expect(&node, "dlq purge --yes", 64, &["--all"]);
    expect(&node, "dlq purge --all", 64, &["--yes"]);
    expect(&node, "dlq purge --until 1d --yes", 0, &["Purged 0"]);
    expect(
        &node,
        "dlq purge --status 422 --dry-run",
        0,
        &["Would purge 1 dead letter."],
    );
    assert_eq!(
        node.order(
            "POST",
            "/v1/dlq/purge",
            &json!({ "source": "pay", "ids": [] })
        )
        .0,
        400
    );
    expect(
        &node,
        &format!("dlq purge --id {purged} --yes"),
        0,
        &["Purged"],
    );
    until_state(&node, &purged, "purged");
    assert_eq!(
        node.get("/v1/history?limit=1").1["items"][0]["result"],
        "purged"
    );

    restart(&mut node);
    for (status, id, state) in [
        (200, &delivered, "delivered"),
        (400, &purged, "purged"),
        (422, &dead, "dead"),
    ] {
        let found = &json_of(&node, &format!("hook find --key evt/{status}&"))["items"][0];
        assert!(found["id"] == **id && found["state"] == state, "{found}");
    }
    expect(&node, "dlq list --status 422", 0, &[&dead, "evt/422&"]);
    let response = &json_of(&node, "dlq list")["items"][0]["response"];
    assert!(response.as_str().unwrap().starts_with("no such customer"));
    // The response to a successful delivery is kept only in memory.
    assert!(!expect(&node, &format!("hook show {delivered}"), 0, &[]).contains("no such customer"));

    node.stop();
    std::fs::remove_dir_all(node.dir.path().join("data/history")).unwrap();
    node.start_again(&[]);
    for status in [200, 400] {
        let found = json_of(&node, &format!("hook find --key evt/{status}&"));
        assert_eq!(found["items"][0]["state"], "unknown");
    }
    expect(&node, &format!("hook show {purged}"), 1, &["unknown"]);
}

#[test]
fn status_names_a_failing_sink_and_its_next_step_repairs_the_node() {
    let sink = Sink::start(503);
    let settings =
        "wal: { segment_bytes: 2 MiB }\ndispatch: { breaker_failures: 1, breaker_open_ms: 5m }\n";
    let mut node = Node::start_as(sink.address, &[], settings, "");
    let id = node.post("app", &json!({}));
    node.until("an open breaker", || {
        json_of(&node, "status")["sinks"][0]["breaker"] == "open"
    });
    let next_step = "sink retry --source app --sink out";
    expect(
        &node,
        "status",
        1,
        &[
            "a source, a sink or another node has an error",
            "status:503",
            "1 accepted",
            "wal.type disk",
            "1 waiting",
            "p99",
            "no backup",
            next_step,
        ],
    );
    expect(
        &node,
        "hook waiting --table",
        0,
        &[&id, " 503 ", "failing_sink"],
    );
    expect(&node, "sink pause --source app", 0, &["app/out is paused"]);
    expect(
        &node,
        &format!("hook show {id} --table"),
        0,
        &["waiting", "the sink is paused"],
    );
    expect(&node, "sink resume --source app", 0, &["resumed"]);
    sink.status.store(204, std::sync::atomic::Ordering::SeqCst);
    expect(&node, next_step, 0, &[]);
    until_state(&node, &id, "delivered");
    node.until("a healthy node", || run(&node, "status").status.success());

    let closed = free_port();
    node.config(&format!(
        "  broken:
    verify: {{ type: none }}
    sinks: [ {{ type: file, path: absent/out }}, {{ type: http, url: 'http://{closed}/', allow_unsigned: true }} ]
"
    ));
    node.signal("-HUP");
    node.until_logged("changed: added sources broken; dispatch.");
    node.stop();
    let requests = sink.seen.lock().unwrap().len();
    expect(
        &node,
        "doctor",
        1,
        &[
            "absent does not exist",
            &format!("{closed}: cannot connect"),
            "not running",
        ],
    );
    node.config("");
    expect(
        &node,
        "doctor",
        0,
        &["sink app/out", "accepts connections", "direct I/O"],
    );
    assert_eq!(sink.seen.lock().unwrap().len(), requests);
    expect(&node, "status", 1, &["cannot connect"]);
}
