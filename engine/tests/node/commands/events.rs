//! `hook list`, `tail`, `resend` and `erase`, and the history on disk behind them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::atomic::Ordering::SeqCst;

use ankusa_harness::process;
use serde_json::json;

use super::*;

pub(super) const SETTINGS: &str = "wal: { segment_bytes: 2 MiB }\narchive: { roll_ms: 100, store: { type: local, root: archive } }\n";

/// The source `pay`, whose sink `api` is at `sink`, and the source `signed`, which refuses everything.
fn sources(sink: std::net::SocketAddr) -> String {
    format!(
        "  pay:
    verify: {{ type: none }}
    dedupe: {{ json: id }}
    event_type: {{ json: type }}
    sinks: [ {{ type: log }}, {{ name: api, type: http, url: 'http://{sink}/', allow_unsigned: true }} ]
  signed: {{ provider: github, secret: a-secret-of-some-length, sinks: [ {{ type: log }} ] }}
"
    )
}

/// The ids that `hook list` prints with these filters.
pub(super) fn listed(node: &Node, filters: &str) -> Vec<String> {
    let page = json_of(node, format!("hook list {filters}").trim_end());
    let items = page["items"]
        .as_array()
        .unwrap_or_else(|| panic!("{filters}: {page}"));
    items
        .iter()
        .map(|item| item["id"].as_str().unwrap().into())
        .collect()
}

#[track_caller]
pub(super) fn resend(node: &Node, options: &str, code: i32, parts: &[&str]) {
    expect(node, &format!("hook resend {options} --yes"), code, parts);
}

pub(super) fn until_empty(node: &Node) {
    node.until_is("/v1/wal", "/wal/hooks", 0);
}

pub(super) fn until_archived(node: &Node, id: &str) {
    node.until("the archive", || {
        node.get(&format!("/v1/archive/hooks/{id}")).0 == 200
    });
}

pub(super) fn start_again(node: &mut Node) {
    node.start_again(&[]);
}

/// The text of the history objects below `dir`.
fn history_text(dir: &std::path::Path, prefix: &str) -> String {
    let mut text = String::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap();
        if entry.path().is_dir() && name != ".tmp" {
            text += &history_text(&entry.path(), prefix);
        } else if name.starts_with(prefix) && name.ends_with(".zst") {
            let bytes = fs::read(entry.path()).unwrap_or_default();
            text += &String::from_utf8_lossy(&zstd::decode_all(&bytes[..]).unwrap_or_default());
        }
    }
    text
}

#[test]
fn hooks_are_found_by_every_filter_after_a_restart_a_crash_and_a_host_loss() {
    let sink = super::history::scripted_sink();
    let mut node = Node::start_as(sink, &[], SETTINGS, &sources(sink));
    let post = |node: &Node, n: u32, kind: &str, customer: &str, status: u16| {
        node.post("pay", &json!({ "id": format!("evt_{n}"), "type": kind, "customer": customer, "status": status }))
    };
    let paid = post(&node, 1, "invoice.paid", "CANARY_a", 200);
    let refunded = post(&node, 2, "charge.refunded", "CANARY_a", 200);
    let failed = post(&node, 3, "charge.refunded", "CANARY_a", 422);
    let other = post(&node, 4, "charge.refunded", "CANARY_b", 404);
    let mut stream = connect(node.ingest);
    write!(stream, "POST /webhooks/signed?token=CANARY HTTP/1.1\r\nhost: h\r\nx-note: CANARY\r\ncontent-length: 6\r\n\r\nCANARY").unwrap();
    assert_eq!(read_answer(&mut stream).unwrap().0, 401);
    node.until("the outcomes", || {
        listed(&node, "--state delivered").len() == 2 && listed(&node, "--state dead").len() == 2
    });
    restart(&mut node);

    let sorted = |ids: &[&String]| {
        let mut ids: Vec<String> = ids.iter().map(|id| id.to_string()).collect();
        ids.sort_by(|a, b| b.cmp(a));
        ids
    };
    for (filters, ids) in [
        ("--source pay", &[&paid, &refunded, &failed, &other][..]),
        ("--tenant default --state delivered", &[&paid, &refunded]),
        ("--type invoice.*,x", &[&paid]),
        ("--sink api --status 4xx", &[&failed, &other]),
        ("--sink log --status 4xx", &[]),
        ("--status 404 --since 1h", &[&other]),
        ("--until 1h", &[]),
        // The first body is only in the archive, and the second is also in the store.
        (
            "--where body.customer=='CANARY_a'and(event=='charge.refunded')",
            &[&refunded, &failed],
        ),
        (
            "--type charge.refunded --state dead --where body.customer=='CANARY_a'",
            &[&failed],
        ),
    ] {
        assert_eq!(listed(&node, filters), sorted(ids), "{filters}");
    }
    let (mut paged, mut cursor) = (Vec::new(), String::new());
    while let Some(next) = {
        let page = node
            .get(&format!("/v1/events?limit=1&where=body.status%3E0{cursor}"))
            .1;
        paged.extend(page["items"][0]["id"].as_str().map(String::from));
        page["next"].as_str().map(String::from)
    } {
        cursor = format!("&cursor={next}");
    }
    assert_eq!(paged, listed(&node, "--source pay"));
    let undecided = ["No match so far", "no result for 4 hooks"];
    for (filters, code, parts) in [
        ("--state refused", 0, &["signed", "missing_signature"][..]),
        ("--where body.customer.x+1", 0, &undecided),
        ("--where body.(", 64, &["invalid expression"]),
        ("--source pya", 0, &["did you mean pay?"]),
    ] {
        expect(&node, &format!("hook list {filters}"), code, parts);
    }
    assert_eq!(node.get("/v1/events?state=lost").1["key"], "state");
    let preview = node.get(&format!("/v1/hooks/{paid}/preview")).1;
    assert_eq!(
        (&preview["event_type"], &preview["sinks"][1]["matches"]),
        (&json!("invoice.paid"), &json!(true))
    );
    let doc = node.get("/openapi.json").1;
    for (name, value) in [
        ("Events", node.get("/v1/events").1),
        ("Preview", preview),
        ("Traffic", node.get("/v1/traffic").1),
    ] {
        crate::described::agrees(&doc, &doc["components"]["schemas"][name], &value, name);
    }

    let last = post(&node, 5, "invoice.paid", "CANARY_c", 200);
    let dir = node.dir.path().to_owned();
    let is_delivered = |line: &str| line.contains(&last) && line.contains(r#""sink":"api""#);
    node.until("the open file", || {
        history_text(&dir.join("data/history"), "open")
            .lines()
            .any(is_delivered)
    });
    until_state(&node, &last, "delivered");
    node.kill();
    let open = fs::OpenOptions::new()
        .append(true)
        .open(dir.join("data/history/open-v1.ndjson.zst"));
    open.unwrap().write_all(b"\x28\xb5\x2f\xfdtorn").unwrap();
    start_again(&mut node);
    node.until_logged("part of the history was skipped");
    node.until("the last hook", || {
        listed(&node, "--state delivered").first() == Some(&last)
    });

    node.until("the copy", || {
        history_text(&dir.join("archive"), ".history")
            .lines()
            .any(is_delivered)
    });
    node.stop();
    let (local, copied) = (
        history_text(&dir.join("data/history"), ""),
        history_text(&dir.join("archive"), ".history"),
    );
    assert!(
        local.contains("no such customer") && !local.contains("CANARY"),
        "{local}"
    );
    assert!(
        copied.contains("status:422") && !copied.contains("no such customer"),
        "{copied}"
    );
    fs::remove_dir_all(dir.join("data")).unwrap();
    start_again(&mut node);
    node.until("the download", || {
        listed(&node, "--state delivered").len() == 3
    });
    assert_eq!(listed(&node, "--state unknown"), sorted(&[&failed, &other]));
    assert_eq!(listed(&node, "--archived"), listed(&node, ""));
}

#[test]
fn tail_follows_and_resend_sends_each_selected_hook_once() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[], SETTINGS, &sources(sink.address));
    let post = |n: u32, kind: &str| node.post("pay", &json!({ "id": n, "type": kind }));
    let (delivered, unrelated) = (post(1, "refund"), post(2, "other"));
    until_state(&node, &delivered, "delivered");
    until_state(&node, &unrelated, "delivered");
    let mut command = binary();
    command
        .args(["hook", "tail", "--json", "--type", "refund", "--config"])
        .arg(node.file());
    let mut tail = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    let first = lines.next();
    sink.status.store(422, SeqCst);
    let dead = post(3, "refund");
    let second = lines.next();
    process::kill(&mut tail).unwrap();
    assert!(
        first.unwrap().unwrap().contains(&delivered) && second.unwrap().unwrap().contains(&dead)
    );

    until_state(&node, &dead, "dead");
    until_archived(&node, &delivered);
    sink.status.store(200, SeqCst);
    sink.seen.lock().unwrap().clear();
    expect(
        &node,
        "hook resend --type refund --dry-run",
        0,
        &["Would send 2 hooks and skip 0"],
    );
    expect(&node, "hook resend --type refund", 64, &["--yes"]);
    resend(&node, "--type none", 1, &["no hook matches"]);
    resend(&node, "--where event=='refund' --wait", 0, &["done"]);
    node.until("an empty store", || {
        node.get("/v1/status").1["store"]["hooks"] == 0 && sink.seen.lock().unwrap().len() >= 2
    });
    let mut seen: Vec<String> = sink.ids().collect();
    seen.sort();
    assert_eq!(seen, [delivered.clone(), dead.clone()]);
    // The sink that had the dead letter's hook already does not get it again.
    let attempts = |id: &str| {
        let events = node.get(&format!("/v1/hooks/{id}/history")).1["events"].clone();
        events
            .as_array()
            .unwrap()
            .iter()
            .filter(|event| event["sink"] == "log")
            .count()
    };
    assert_eq!((attempts(&delivered), attempts(&dead)), (2, 1));
    expect(
        &node,
        &format!("hook resend --id {unrelated} --sink api --wait"),
        0,
        &["done"],
    );
    node.until("the hook", || sink.seen.lock().unwrap().len() == 3);
}

#[test]
fn an_erasure_says_when_the_last_copy_expires() {
    let sink = Sink::start(200);
    let retention = [("ANKUSA_ARCHIVE_RETENTION_DAYS", "30")];
    let settings = format!("node: {{ name: tested, data_dir: ./data, cores: 1 }}\n{SETTINGS}");
    let node = Node::start_as(sink.address, &retention, &settings, &sources(sink.address));
    let id = node.post("app", &json!({}));
    until_archived(&node, &id);
    let erasure = node.ask(&["hook", "erase", &id, "--yes"]);
    assert_eq!(erasure["expires_at"], erasure["cleared_by"]);
    let expires_at = erasure["expires_at"].as_u64();
    let time = jiff::Timestamp::from_millisecond(expires_at.unwrap() as i64).unwrap();
    let line = format!("The last copy expires by {}", &time.to_string()[..10]);
    expect(&node, &format!("hook erase {id} --yes"), 0, &[&line]);
}

#[test]
fn an_erased_hook_is_never_delivered_shown_or_resent() {
    let sink = Sink::start(200);
    let settings = format!("node: {{ name: tested, data_dir: ./data, cores: 1 }}\n{SETTINGS}");
    let mut node = Node::start_as(sink.address, &[], &settings, &sources(sink.address));
    let post = |key: &str| node.post("pay", &json!({ "id": key, "type": "t" }));
    let delivered = post("delivered");
    until_state(&node, &delivered, "delivered");
    sink.status.store(422, SeqCst);
    let dead = post("dead");
    until_state(&node, &dead, "dead");
    sink.status.store(200, SeqCst);
    expect(&node, "sink pause --source pay --sink api", 0, &[]);
    let (waiting, kept) = (post("waiting"), post("kept"));
    for id in [&delivered, &dead, &waiting, &kept] {
        until_archived(&node, id);
    }
    // A second copy of the same id.
    expect(
        &node,
        &format!("replay start --archive --id {waiting} --wait"),
        0,
        &[],
    );
    sink.seen.lock().unwrap().clear();

    let erase = format!("hook erase {delivered} {dead} {waiting}");
    expect(&node, &erase, 64, &["--yes"]);
    expect(
        &node,
        &format!("{erase} --yes"),
        0,
        &[
            "Erased 3 hooks",
            "Marked in the archive",
            "The last copy expires by",
        ],
    );
    assert_eq!(node.audit()[0]["action"], "hook.erase");
    // These hooks reuse the rows of the erased ones, and must not wait in the lane of the paused sink.
    for _ in 0..3 {
        let id = node.post("app", &json!({}));
        until_state(&node, &id, "delivered");
    }
    let check = |node: &Node| {
        assert_eq!(listed(node, "--source pay"), std::slice::from_ref(&kept));
        for (id, key) in [
            (&delivered, "delivered"),
            (&dead, "dead"),
            (&waiting, "waiting"),
        ] {
            let shown = node.get(&format!("/v1/hooks/{id}/history?body=true")).1;
            assert!(
                shown["state"] == "erased"
                    && shown["body_base64"].is_null()
                    && shown["dedupe_key"].is_null(),
                "{shown}"
            );
            assert_eq!(node.get(&format!("/v1/archive/hooks/{id}")).0, 404);
            assert_eq!(
                node.get(&format!("/v1/search?source=pay&key={key}")).1["items"],
                json!([])
            );
            assert!(!node.get("/v1/history").1.to_string().contains(id.as_str()));
        }
        expect(
            node,
            "replay start --archive --source pay --since 1h --dry-run",
            0,
            &["Would send 1 hook "],
        );
    };
    check(&node);
    restart(&mut node);
    check(&node);
    expect(&node, "sink resume --source pay --sink api", 0, &[]);
    until_state(&node, &kept, "delivered");
    until_empty(&node);
    let seen = sink.seen.lock().unwrap();
    assert!(
        seen.iter()
            .all(|(head, _)| ![&delivered, &dead, &waiting].contains(&&id_of(head)))
    );
}

#[test]
fn the_read_only_token_lists_events_and_cannot_reach_a_body() {
    let env = [
        ("ANKUSA_ADMIN_TOKEN", "the-admin-token-1234"),
        ("ANKUSA_ADMIN_READ_TOKEN", "the-read-token-12345"),
    ];
    let mut node = Node::start(Sink::start(200).address);
    let id = node.post("app", &json!({}));
    node.stop();
    node.child = node.run_again_with(&env);
    node.until("ready", || {
        node.call(node.ingest, "GET", "/ready", None).0 == 200
    });
    let status = |request: &str| {
        let mut stream = connect(node.admin);
        write!(stream, "{request} HTTP/1.1\r\nhost: h\r\nauthorization: Bearer {}\r\ncontent-length: 0\r\n\r\n", env[1].1).unwrap();
        read_answer(&mut stream).unwrap().0
    };
    for path in ["events", "traffic", "sources", "providers"] {
        node.until(path, || status(&format!("GET /v1/{path}")) == 200);
    }
    for request in [
        "GET /v1/events?where=body.a",
        "GET /v1/events?field=a%3Db",
        &format!("GET /v1/hooks/{id}/preview"),
        "POST /v1/erasures",
        "POST /v1/tenants/a/sources/b/plan",
    ] {
        assert_eq!(status(request), 403, "{request}");
    }
}

#[test]
fn a_history_that_is_disabled_or_cannot_be_written_does_not_affect_hooks() {
    let sink = Sink::start(200);
    let mut node = Node::start_with(sink.address, &[("ANKUSA_HISTORY_MAX_BYTES", "0")]);
    node.post("app", &json!({}));
    expect(&node, "hook list", 1, &["history_disabled"]);
    node.stop();
    let dir = node.dir.path().join("data/history");
    assert!(!dir.exists());

    fs::write(&dir, "not a directory").unwrap();
    start_again(&mut node);
    let id = node.post("app", &json!({}));
    until_state(&node, &id, "delivered");
    let is_reported = || {
        node.get("/v1/status").1["problems"]
            .to_string()
            .contains("history_failing")
    };
    node.until("the problem", is_reported);
    fs::remove_file(&dir).unwrap();
    restart(&mut node);
    assert!(listed(&node, "--state delivered").contains(&id));
}

#[test]
fn a_search_covers_the_store_and_the_archive_and_feeds_resend_and_erase() {
    let sink = Sink::start(422);
    let source = |sinks: &str| {
        format!(
            "  pay: {{ verify: {{ type: none }}, dedupe: {{ parts: [ {{ json: id }}, {{ json: type }} ] }}, event_type: {{ json: type }}, sinks: [ {sinks} ] }}\n"
        )
    };
    let api = format!(
        "{{ name: api, type: http, url: 'http://{}/', allow_unsigned: true, events: [refund] }}",
        sink.address
    );
    let mut node = Node::start_as(
        sink.address,
        &[],
        SETTINGS,
        &source(&format!("{api}, {{ type: log }}")),
    );
    let post = |id: &str, kind: &str, customer: &str| {
        node.post(
            "pay",
            &json!({ "id": id, "type": kind, "customer": customer }),
        )
    };
    let sent = post("evt_1", "charge", "cus_1");
    let dead = post("evt_2", "refund", "cus_1");
    let other = post("evt_3", "charge", "cus_2");
    node.until("a dead letter", || {
        listed(&node, "--state dead") == [dead.as_str()]
    });
    until_archived(&node, &other);

    // Afterwards the disk has no history, and the node does not download its copies.
    node.stop();
    let history = node.dir.path().join("data/history");
    for day in fs::read_dir(&history)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if day.is_dir() {
            fs::remove_dir_all(day).unwrap();
        }
    }
    crate::reload::edit(&node, "events: [refund]", "events: ['*']");
    start_again(&mut node);
    let off_archive = node.get("/v1/events?archived=false").1;
    assert_eq!(
        off_archive["items"].as_array().unwrap().len(),
        1,
        "{off_archive}"
    );
    assert_eq!(listed(&node, "--state dead --type refund"), [dead.as_str()]);
    assert_eq!(listed(&node, ""), [other.as_str(), &dead, &sent]);
    expect(&node, "hook find --key evt_1", 0, &[&sent]);

    // `api` never had this hook.
    let job = node.ask(&[
        "hook", "resend", "--id", &other, "--sink", "api", "--yes", "--wait",
    ]);
    assert_eq!(job["moved"], 1, "{job}");

    expect(&node, "hook erase --yes", 64, &["give hook ids"]);
    let erase = "hook erase --where body.customer=='cus_1'";
    expect(
        &node,
        &format!("{erase} --dry-run"),
        0,
        &["Would erase 2 hooks"],
    );
    expect(&node, &format!("{erase} --yes"), 0, &["Erased 2 hooks"]);
    assert_eq!(listed(&node, ""), [other]);
}

#[test]
fn an_event_is_resent_by_the_id_that_its_provider_shows() {
    let sink = Sink::start(200);
    let settings = "wal: { segment_bytes: 2 MiB }\narchive: { roll_ms: 100, store: { type: local, root: ./archive } }\n";
    let source = format!(
        "  code: {{ provider: github, secret: s, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
        sink.address
    );
    let node = Node::start_as(sink.address, &[], settings, &source);
    let [wanted, other] = ["7", "8"].map(|n| format!("eb4bc0e1-c489-43e0-8a31-d3e0f764f5f{n}"));
    for key in [&wanted, &other] {
        expect(&node, &format!("send --source code --key {key}"), 0, &[]);
    }
    until_empty(&node);
    expect(
        &node,
        &format!("hook show {wanted}"),
        1,
        &["hook find --key"],
    );
    expect(
        &node,
        "hook resend --source code --key none",
        1,
        &["no record"],
    );
    expect(
        &node,
        &format!("hook resend --source code --key {wanted}"),
        0,
        &["Resending 1 hook."],
    );
    node.until("the delivery", || sink.hits.load(SeqCst) == 3);
    assert!(sink.seen.lock().unwrap()[2].0.contains(&wanted));
    let list = expect(&node, "hook list --table", 0, &[&wanted, "…"]);
    assert!(
        list.split_whitespace().all(|word| word.len() < 64),
        "{list}"
    );
}

#[test]
fn a_node_without_an_archive_says_what_it_cannot_find_or_resend() {
    let node = Node::start(Sink::start(200).address);
    let id = node.post("app", &json!({}));
    until_empty(&node);
    resend(&node, &format!("--id {id}"), 1, &["has no archive"]);
    expect(
        &node,
        "hook list --since 30d",
        0,
        &["the history starts at"],
    );
}
