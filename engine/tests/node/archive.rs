//! The archive, checked with `zstd`, `jq` and `sha256sum`.

mod shared_rewrites;
mod with_minio;

use std::collections::BTreeSet;
use std::io::Write;
use std::process::Command;

use super::*;
use crate::reload::edit;

const FOLDER: &str = "store: { type: local, root: archive }";
const DISK: &str = "wal: { segment_bytes: 2 MiB }\n";
const DUAL: &str = "wal: { type: dual, segment_bytes: 2 MiB }
intake: { type: memory, node_id: n-1, publish_timeout_ms: 10s }
backup: { enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 2h, signing_key: a-key-of-some-length, store: { type: local, root: ./backup } }\n";
const NO_SINKS: &str = "  audit: { verify: { type: none }, dedupe: { json: id }, sinks: [] }\n";
const SMALL_BODIES: (&str, &str) = ("ANKUSA_HTTP_MAX_BODY_BYTES", "65536");
const PENDING: &str = "ankusa_archive_pending_hooks";
const FAILURES: &str = "ankusa_archive_failures_total";

fn start(sink: &Sink, wal: &str, archive: &str, sources: &str) -> Node {
    let settings = format!("{wal}archive: {{ {archive} }}\n");
    Node::start_as(sink.address, &[SMALL_BODIES], &settings, sources)
}

fn kill_and_restart(node: &mut Node) {
    node.kill();
    node.start_again(&[SMALL_BODIES]);
}

fn until_wal_is_empty(node: &Node) {
    node.until_is("/v1/wal", "/wal/hooks", 0);
}

pub(crate) fn shell(node: &Node, script: &str) -> String {
    let mut command = Command::new("bash");
    command.args(["-o", "pipefail", "-c", script]);
    crate::harness::stdout_of(command.current_dir(&node.dir))
}

pub(crate) fn jq(node: &Node, filter: &str) -> BTreeSet<String> {
    let output = shell(
        node,
        &format!("cat archive/*/*/*.zst | zstd -d | jq -rc '{filter}'"),
    );
    output.lines().map(Into::into).collect()
}

/// The lines of all objects.
fn archived(node: &Node) -> Vec<Value> {
    let mut lines = Vec::new();
    for path in shell(node, "ls archive/*/*/*.zst").lines() {
        let object = std::fs::File::open(node.dir.path().join(path)).unwrap();
        let text = String::from_utf8(zstd::decode_all(object).unwrap()).unwrap();
        lines.extend(
            text.lines()
                .map(|line| serde_json::from_str::<Value>(line).unwrap()),
        );
    }
    lines
}

fn archived_ids(node: &Node) -> BTreeSet<String> {
    archived(node)
        .iter()
        .map(|line| line["id"].as_str().unwrap().into())
        .collect()
}

fn post_many(node: &Node, source: &str, numbers: std::ops::Range<u32>) -> BTreeSet<String> {
    numbers
        .map(|n| node.post(source, &json!({ "id": format!("evt {n}") })))
        .collect()
}

/// Repeats a lookup that reaches its time limit on a busy host.
fn look_up(node: &Node, path: &str) -> (u16, Value) {
    let is_final = |(status, body): &(u16, Value)| {
        *status != 503 && (body["complete"] != false || body["hooks"] != json!([]))
    };
    let get = || Some(node.get(&format!("/v1/archive/hooks{path}"))).filter(is_final);
    ankusa_harness::poll(WAIT_TIMEOUT, get).unwrap()
}

#[test]
#[ignore = "needs jq and zstd"]
fn hooks_are_readable_with_standard_tools_and_over_the_api() {
    let sources = format!(
        "{NO_SINKS}  token: {{ provider: gitlab, secret: CANARY-of-the-source, sinks: [] }}\n"
    );
    let node = start(
        &Sink::start(422),
        DISK,
        &format!("roll_ms: 100, {FOLDER}"),
        &sources,
    );
    let dead = node.post("app", &json!({ "text": "é\n" }));
    let keyed = node.post("audit", &json!({ "id": "evt 1" }));
    let mut stream = connect(node.ingest);
    let request = b"POST /webhooks/token HTTP/1.1\r\nhost: h\r\nx-gitlab-token: CANARY-of-the-source\r\n\
        authorization: CANARY\r\ncookie: CANARY\r\nx-event: push\r\ncontent-length: 3\r\n\r\n\xff\x00\x01";
    stream.write_all(request).unwrap();
    let answer: Value = serde_json::from_str(&read_answer(&mut stream).unwrap().1).unwrap();
    let binary = answer["id"].as_str().unwrap();
    node.until("three archived hooks", || {
        node.metric("ankusa_archive_hooks_total") >= 3.0
    });

    assert_eq!(
        jq(&node, ".id"),
        [dead, keyed.clone(), binary.into()].into()
    );
    let bodies = [
        r#"{"text":"é\n"}"#,
        r#"{"id":"evt 1"}"#,
        r#"{"base64":"/wAB"}"#,
    ];
    assert_eq!(jq(&node, ".body"), bodies.map(String::from).into());
    assert!(jq(&node, ".").iter().all(|line| !line.contains("CANARY")));
    for line in shell(&node, "sha256sum archive/*/*/*").lines() {
        assert!(
            line.ends_with(&format!("-tested-{}.ndjson.zst", &line[..64])),
            "{line}"
        );
    }

    let hook = look_up(&node, &format!("/{binary}?body=true")).1;
    assert_eq!(hook["body_base64"], "/wAB");
    assert_eq!(hook["headers"], json!([["x-event", "push"]]));
    let found = look_up(&node, "?source=audit&key=evt%201").1;
    assert_eq!(found["hooks"][0]["id"], keyed);
    assert!(found["hooks"][0]["headers"].is_null());
    let doc = node.get("/openapi.json").1;
    for (name, value) in [("ArchivedHook", &hook), ("ArchiveSearch", &found)] {
        described::agrees(&doc, &doc["components"]["schemas"][name], value, name);
    }
    assert_eq!(
        look_up(&node, "?source=app&key=evt%201").1["hooks"],
        json!([])
    );
    assert_eq!(
        look_up(&node, &format!("/{}000000000000", &keyed[..24])).0,
        404
    );
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/archive-v1.ndjson.zst"
    );
    let hour = node.dir.path().join("archive/date=2026-12-25/hour=06");
    fs::create_dir_all(&hour).unwrap();
    fs::copy(
        fixture,
        hour.join("1798181576021-1798181576021-v1.ndjson.zst"),
    )
    .unwrap();
    let old = look_up(&node, "?source=app&key=evt_1").1;
    let id = old["hooks"][0]["id"].as_str().unwrap();
    assert_eq!(look_up(&node, &format!("/{id}")).1["size"], 14);
    for (query, key) in [("?key=k", "source"), ("?source=a&key=k&since=x", "since")] {
        let (status, error) = look_up(&node, query);
        assert_eq!((status, &error["key"]), (400, &json!(key)));
    }
}

#[test]
fn archive_is_complete_after_host_loss() {
    let removed = NO_SINKS.replace("audit", "removed");
    let archive = format!("roll_ms: 100, {FOLDER}");
    let mut node = start(
        &Sink::start(200),
        DUAL,
        &archive,
        &format!("{NO_SINKS}{removed}"),
    );
    let mut ids = post_many(&node, "app", 0..5);
    until_wal_is_empty(&node);
    shell(
        &node,
        "sha256sum archive/*/*/* > sums && mv archive away && touch archive",
    );
    // These hooks are pending in the backup, and the later ones are only in the intake log.
    ids.extend(post_many(&node, "audit", 0..10));
    node.ask(&["backup", "now"]);
    for source in ["app", "audit", "removed"] {
        ids.extend(post_many(&node, source, 10..20));
    }
    node.kill();
    shell(&node, "rm -r data archive && mv away archive");
    edit(&node, "cores: 2", "cores: 1");
    edit(&node, &removed, "");
    kill_and_restart(&mut node);
    ids.extend(post_many(&node, "audit", 20..25));
    node.until("a complete archive", || archived_ids(&node) == ids);
    shell(&node, "sha256sum --check sums");
}

#[test]
fn status_reports_failing_writes_until_one_succeeds() {
    let node = start(
        &Sink::start(200),
        DISK,
        &format!("roll_ms: 100, {FOLDER}"),
        "",
    );
    let is_reported = || {
        node.get("/v1/status").1["problems"]
            .to_string()
            .contains("archive_failing")
    };
    shell(&node, "touch archive");
    node.post("app", &json!({}));
    node.until("the problem", is_reported);
    shell(&node, "rm archive");
    until_wal_is_empty(&node);
    assert!(!is_reported());
}

#[test]
fn switching_off_keeps_pending_hooks_until_they_are_written_or_expire() {
    let archive = format!("roll_ms: 100, {FOLDER}");
    let mut node = start(&Sink::start(200), DISK, &archive, "");
    shell(&node, "touch archive");
    let ids = post_many(&node, "app", 0..4);
    node.until("a failed write", || node.metric(FAILURES) > 0.0);

    edit(&node, &archive, "roll_ms: 100");
    kill_and_restart(&mut node);
    node.until("a warning", || {
        node.metric(PENDING) == 4.0 && node.log().contains("archive.store is not set")
    });
    assert_eq!(
        look_up(&node, "?source=a&key=k").1["error"],
        "archive_disabled"
    );
    node.kill();
    shell(&node, "rm archive && cp -a data pending");

    edit(&node, "roll_ms: 100", "discard_after_ms: 0");
    kill_and_restart(&mut node);
    until_wal_is_empty(&node);
    node.until("the report", || {
        node.metric("ankusa_archive_discarded_total") == 4.0
            && node.log().contains("will never be archived")
    });
    node.kill();
    shell(&node, "rm -r data && mv pending data");

    edit(
        &node,
        "discard_after_ms: 0",
        &format!("enabled: false, {archive}"),
    );
    kill_and_restart(&mut node);
    post_many(&node, "app", 4..6);
    until_wal_is_empty(&node);
    assert_eq!(archived_ids(&node), ids);
}

#[test]
fn replay_selects_by_time_and_source_and_survives_a_kill() {
    let sink = Sink::start(200);
    let other = NO_SINKS.replace("audit", "other");
    let mut node = start(
        &sink,
        DISK,
        &format!("roll_ms: 100, {FOLDER}"),
        &format!("{NO_SINKS}{other}"),
    );
    let time = |id: &String| u64::from_str_radix(&id[..13].replace('-', ""), 16).unwrap();
    let mut ids = post_many(&node, "audit", 0..5);
    post_many(&node, "other", 0..5);
    ids.extend(post_many(&node, "audit", 5..40));
    let [since, until] = [3, 36].map(|n| time(ids.iter().nth(n).unwrap()));
    ids.retain(|id| (since..=until).contains(&time(id)));
    until_wal_is_empty(&node);
    // After a kill, hooks whose release is not on disk yet would be archived again.
    node.stop();
    let objects = shell(&node, "ls archive/*/*");

    // The hooks go to a sink that did not exist when they were received.
    let new_sink = format!(
        "[ {{ type: http, url: 'http://{}/', allow_unsigned: true }} ]",
        sink.address
    );
    edit(&node, "[]", &new_sink);
    kill_and_restart(&mut node);
    let request = json!({ "kind": "archive", "source": "audit", "since": since, "until": until, "per_second": 5 });
    let (status, job) = node.order("POST", "/v1/replays", &request);
    assert_eq!(status, 201, "{job}");
    let id = job["id"].as_str().unwrap();
    let path = format!("/v1/replays/{id}");
    node.until("a delivery", || sink.hits.load(Ordering::SeqCst) > 0);
    kill_and_restart(&mut node);
    node.order("PATCH", &path, &json!({ "per_second": 1000 }));
    node.until("the end of the job", || {
        node.get(&path).1["state"] == "done"
    });
    until_wal_is_empty(&node);

    assert_eq!(node.get(&path).1["moved"], ids.len());
    assert_eq!(sink.ids().collect::<BTreeSet<_>>(), ids);
    let (head, body) = sink.seen.lock().unwrap()[0].clone();
    assert!(
        head.contains(id) && head.contains("default:audit:evt"),
        "{head}"
    );
    assert!(body.starts_with(br#"{"id":"evt "#));
    assert_eq!(shell(&node, "ls archive/*/*"), objects);
}

#[test]
fn hook_is_archived_when_it_is_released_from_quarantine() {
    let source = "  token: { provider: gitlab, secret: a-wrong-token, on_verify_failure: quarantine, sinks: [] }\n";
    let mut node = start(
        &Sink::start(200),
        DUAL,
        &format!("roll_ms: 100, {FOLDER}"),
        source,
    );
    for (token, body) in [("a-forged-token", "bad"), ("CANARY-of-the-source", "yes")] {
        let mut stream = connect(node.ingest);
        write!(stream, "POST /webhooks/token HTTP/1.1\r\nhost: h\r\nx-gitlab-token: {token}\r\ncontent-length: 3\r\n\r\n{body}").unwrap();
        assert_eq!(read_answer(&mut stream).unwrap().0, 202);
    }
    edit(&node, "a-wrong-token", "CANARY-of-the-source");
    kill_and_restart(&mut node);
    assert_eq!(
        node.order("POST", "/v1/replays", &json!({ "kind": "quarantine" }))
            .0,
        201
    );
    node.until("an archived hook", || {
        node.metric("ankusa_archive_hooks_total") > 0.0
    });
    assert_eq!(
        archived(&node)
            .iter()
            .map(|line| json!([line["body"], line["verification"], line["headers"]]).to_string())
            .collect::<BTreeSet<_>>(),
        [r#"["yes","verified",[]]"#.into()].into()
    );
}

#[test]
fn an_erasure_removes_the_body_from_its_object_after_a_failure_and_a_crash() {
    let sink = Sink::start(200);
    let mut node = start(&sink, DISK, &format!("{FOLDER}, roll_ms: 5m"), "");
    let post = |n| node.post("app", &json!({ "customer": format!("customer-{n}") }));
    let ids = Vec::from_iter((0..5).map(post));
    node.stop();

    edit(&node, "roll_ms: 5m", "roll_ms: 100");

    // No temporary file can be created, so the rewrite fails until after the crash.
    shell(&node, "rmdir archive/.tmp && touch archive/.tmp");
    node.start_again(&[SMALL_BODIES]);
    node.ask(&["hook", "erase", &ids[1], &ids[3], "--yes"]);
    node.until_logged("cannot remove erased hooks from the archive");
    assert_eq!(jq(&node, ".body").len(), 5);
    node.kill();
    shell(&node, "rm archive/.tmp");
    node.start_again(&[SMALL_BODIES]);
    node.until_logged("erased hooks are removed from the archive");

    let kept = [0, 2, 4].map(|n| json!({ "customer": format!("customer-{n}") }).to_string());
    assert_eq!(jq(&node, ".body | select(. != \"\")"), kept.into());
    sink.seen.lock().unwrap().clear();
    node.ask(&[
        "replay",
        "start",
        "--archive",
        "--source",
        "app",
        "--since",
        "1h",
        "--wait",
    ]);
    node.until("the replay", || sink.ids().len() == 3);
    assert_eq!(
        BTreeSet::from_iter(sink.ids()),
        [0, 2, 4].map(|n| ids[n].clone()).into()
    );
}

/// Such hooks compress so well that their object often grows when one is blanked.
#[test]
fn an_erasure_removes_a_hook_that_differs_from_the_others_in_one_byte() {
    let sink = Sink::start(200);
    let sources = "  batch: { verify: none, split: { json: $ }, sinks: [ { type: log } ] }\n";
    let node = start(&sink, DISK, &format!("{FOLDER}, roll_ms: 100"), sources);
    let elements = Vec::from_iter((0..9).map(|n| json!({ "n": n })));
    let batch = json!(elements);
    assert_eq!(
        node.call(node.ingest, "POST", "/webhooks/batch", Some(&batch))
            .0,
        201
    );
    until_wal_is_empty(&node);
    let mut kept = BTreeSet::from_iter(elements.iter().map(Value::to_string));
    let lines = archived(&node);
    for (done, line) in lines.iter().step_by(2).enumerate() {
        node.ask(&["hook", "erase", line["id"].as_str().unwrap(), "--yes"]);
        let removals = || node.log().matches("removed from the archive").count();
        node.until("the removal", || removals() > done);
        assert!(kept.remove(line["body"].as_str().unwrap()));
        assert_eq!(jq(&node, ".body | select(. != \"\")"), kept);
    }
    for (at, line) in lines.iter().enumerate() {
        let (status, _) = look_up(&node, &format!("/{}", line["id"].as_str().unwrap()));
        assert_eq!(status, [404, 200][at % 2], "{line}");
    }
}

#[test]
fn an_erasure_of_several_requests_marks_and_removes_exactly_its_hooks() {
    let node = start(
        &Sink::start(200),
        DISK,
        &format!("{FOLDER}, roll_ms: 100"),
        NO_SINKS,
    );
    let erased = post_many(&node, "audit", 0..250);
    let kept = post_many(&node, "app", 0..5);
    until_wal_is_empty(&node);
    node.ask(&["hook", "erase", "--source", "audit", "--yes"]);
    let markers = shell(&node, "ls archive/*/*/.erased-* | sed 's/.*erased-//'");
    assert_eq!(
        BTreeSet::from_iter(markers.lines().map(String::from)),
        erased
    );
    node.until_logged("erased hooks are removed from the archive");
    node.until("the rewrite", || {
        jq(&node, "select(.body != \"\") | .id") == kept
    });
}
