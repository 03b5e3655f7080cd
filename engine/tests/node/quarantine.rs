//! Hooks that fail verification: stored, listed, limited, purged and released.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use serde_json::{Value, json};

use super::commands::expect;
use super::described::agrees;
use super::harness::*;
use super::replays::{finish, start_job};
use crate::reload::edit;

const GENUINE: &str = "the-genuine-secret";
const WRONG: &str = "a-mistyped-secret";

fn start(sink: &Sink, mode: &str, limits: &str) -> Node {
    start_with(sink, mode, limits, ENV)
}

fn start_with(sink: &Sink, mode: &str, limits: &str, env: &[(&str, &str)]) -> Node {
    let intake = match mode {
        "dual" => "intake: { type: memory, node_id: n-1, publish_timeout_ms: 10s }\n",
        _ => "",
    };
    let settings = format!(
        "wal: {{ type: {mode}, segment_bytes: 1 MiB, group_max_bytes: 256 KiB }}\n{intake}\
         quarantine: {{ {limits} }}\nsource_store: {{ type: persistent }}\n\
         backup: {{ enabled: true, wait_for_owner: false, max_age_ms: 1h, signing_key: a-key-of-some-length, \
         store: {{ type: local, root: ./backup }} }}\n"
    );
    let source = |name: &str, scheme: &str| {
        format!(
            "  {name}:\n    verify: {{ type: {scheme}, secret: {WRONG} }}\n    \
             on_verify_failure: quarantine\n    dedupe: {{ header: X-Id }}\n    \
             sinks: [ {{ name: out, type: http, url: 'http://{}/', allow_unsigned: true }} ]\n",
            sink.address
        )
    };
    let sources = source("signed", "stripe") + &source("token", "bearer");
    Node::start_as(sink.address, env, &settings, &sources)
}

const ENV: &[(&str, &str)] = &[("ANKUSA_HTTP_MAX_BODY_BYTES", "400000")];

/// Posts a body with the credentials of both sources. Returns the status, head and JSON.
fn send(
    to: SocketAddr,
    source: &str,
    secret: &str,
    key: Option<u32>,
    body: &str,
) -> (u16, String, Value) {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let signer = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let signature = hex::encode(hmac::sign(&signer, format!("{now}.{body}").as_bytes()));
    let key = key
        .map(|key| format!("x-id: {key}\r\n"))
        .unwrap_or_default();
    let headers = format!(
        "authorization: Bearer {secret}\r\n{key}stripe-signature: t={now},v1={signature}\r\n"
    );
    let target = format!("/webhooks/{source}");
    let (status, head, body) = post_to(to, &target, &headers, body.as_bytes());
    (status, head, serde_json::from_str(&body).unwrap())
}

fn hold(to: SocketAddr, source: &str, secret: &str, key: Option<u32>, body: &str) -> String {
    let (status, _, answer) = send(to, source, secret, key, body);
    assert_eq!(
        (status, &answer["status"]),
        (202, &json!("quarantined")),
        "{answer}"
    );
    answer["id"].as_str().unwrap().into()
}

/// The ids in quarantine, read page by page.
fn listed(node: &Node, filter: &str) -> BTreeSet<String> {
    let (mut ids, mut cursor) = (Vec::<String>::new(), String::new());
    loop {
        let (status, page) = node.get(&format!("/v1/quarantine?limit=17{filter}{cursor}"));
        assert_eq!(status, 200, "{page}");
        let items = page["items"].as_array().unwrap();
        ids.extend(items.iter().map(|item| item["id"].as_str().unwrap().into()));
        let Some(next) = page["next"].as_str() else {
            assert!(ids.is_sorted_by(|a, b| a > b));
            return ids.into_iter().collect();
        };
        cursor = format!("&cursor={next}");
    }
}

/// The id and body of every delivery, once only quarantined hooks are left.
fn delivered(node: &Node, sink: &Sink) -> BTreeSet<(String, String)> {
    node.until_is("/v1/wal", "/wal/deliveries", 0);
    let seen = sink.seen.lock().unwrap();
    assert!(seen.iter().all(|(head, _)| !head.contains(GENUINE)));
    seen.iter()
        .map(|(head, body)| (id_of(head), String::from_utf8_lossy(body).into()))
        .collect()
}

fn release_survives_a_kill(mode: &str) {
    let sink = Sink::start(200);
    let mut node = start(&sink, mode, "burst: 1000");
    let to = node.ingest;
    let client = move |client: u32| {
        let pair = |n: u32| {
            let source = ["signed", "token"][n as usize % 2];
            let key = (client < 4).then_some(n);
            // A forged hook must not take the dedupe key of the genuine one.
            let forged = hold(to, source, "a-guess", key, "forged");
            let body = format!("genuine {n}");
            ((hold(to, source, GENUINE, key, &body), body), forged)
        };
        (client * 12..(client + 1) * 12)
            .map(pair)
            .collect::<Vec<_>>()
    };
    let clients: Vec<_> = (0..8)
        .map(|n| std::thread::spawn(move || client(n)))
        .collect();
    let (genuine, forged): (BTreeSet<_>, BTreeSet<_>) = clients
        .into_iter()
        .flat_map(|client| client.join().unwrap())
        .unzip();
    node.ask(&["backup", "now"]);

    edit(&node, WRONG, GENUINE);
    node.signal("-HUP");
    let dry_run = json!({ "kind": "quarantine", "dry_run": true });
    node.until("the new secret", || {
        let (_, count) = node.order("POST", "/v1/replays", &dry_run);
        count["matched"] == genuine.len() && count["skipped"] == forged.len()
    });
    assert!(delivered(&node, &sink).is_empty());

    let job = start_job(&node, &json!({ "kind": "quarantine", "per_second": 40 }));
    node.until("a first release", || {
        node.get(&job).1["moved"].as_u64() > Some(0)
    });
    node.kill();
    node.start_again(ENV);
    node.order("PATCH", &job, &json!({ "per_second": 10_000 }));
    assert_eq!(finish(&node, &job)["skipped"], forged.len());
    assert_eq!(delivered(&node, &sink), genuine);
    assert_eq!(listed(&node, ""), forged);
    let (_, _, retry) = send(to, "signed", GENUINE, Some(0), "genuine 0");
    assert!(genuine.contains(&(retry["id"].as_str().unwrap().into(), "genuine 0".into())));

    // The backup has all hooks in quarantine. In dual mode, the intake log has the released ones.
    node.lose_disk();
    node.start_again(ENV);
    if mode == "disk" {
        let job = start_job(
            &node,
            &json!({ "kind": "quarantine", "per_second": 10_000 }),
        );
        finish(&node, &job);
    }
    assert_eq!(delivered(&node, &sink), genuine);
    assert_eq!(listed(&node, ""), forged);
}

#[test]
fn a_killed_release_delivers_every_genuine_hook_and_no_forged_one() {
    release_survives_a_kill("disk");
}

#[test]
fn a_killed_release_in_dual_mode_delivers_every_genuine_hook_and_no_forged_one() {
    release_survives_a_kill("dual");
}

fn purge(node: &Node, query: &str) -> Value {
    let (_, text) = node.call(
        node.admin,
        "DELETE",
        &format!("/v1/quarantine?{query}"),
        None,
    );
    serde_json::from_str(&text).unwrap()
}

#[test]
fn a_release_reports_its_duplicates_and_ends_the_run_of_failures() {
    let sink = Sink::start(200);
    let mut node = start(&sink, "disk", "burst: 1000");
    let to = node.ingest;
    let keys = [1, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11];
    let ids = keys.map(|key| hold(to, "signed", GENUINE, Some(key), "hi"));
    let is_failing = || {
        node.get("/v1/status")
            .1
            .to_string()
            .contains("source_quarantining")
    };
    node.until("the error", is_failing);
    edit(&node, WRONG, GENUINE);
    node.reload();
    let job = finish(&node, &start_job(&node, &json!({ "kind": "quarantine" })));
    let counts = ["scanned", "moved", "duplicates"].map(|name| job[name].clone());
    assert_eq!(counts, [12, 11, 1]);
    hold(to, "signed", "a-guess", None, "forged");
    node.until("the end of the error", || !is_failing());

    // Only a duplicate is left to release.
    edit(&node, GENUINE, WRONG);
    node.reload();
    hold(to, "signed", GENUINE, Some(2), "hi");
    edit(&node, WRONG, GENUINE);
    node.reload();
    expect(
        &node,
        "quarantine release --wait",
        0,
        &["1 duplicate not queued"],
    );

    assert_eq!(delivered(&node, &sink).len(), 11);
    node.stop();
    node.start_again(ENV);
    let state = |id: &String| {
        let hook = node.get(&format!("/v1/hooks/{id}/history")).1;
        assert!(
            hook["release"]["at"].as_u64() >= hook["received_at"].as_u64(),
            "{hook}"
        );
        hook["state"].as_str().unwrap().to_owned()
    };
    let states = BTreeSet::from_iter(ids[..2].iter().map(state));
    assert_eq!(Vec::from_iter(states), ["delivered", "duplicate"]);
    for (filter, count) in [
        ("state=duplicate", 2),
        ("state=unknown", 0),
        ("outcome=released", 13),
    ] {
        let page = node.get(&format!("/v1/events?{filter}")).1;
        assert_eq!(page["items"].as_array().unwrap().len(), count, "{filter}");
    }
}

#[test]
fn a_release_blocked_by_the_quota_is_reported_and_its_hooks_cannot_be_purged() {
    // The first released hook becomes a dead letter and fills the quota.
    let sink = Sink::start(422);
    let mut node = start(&sink, "disk", "");
    for source in ["token", "token", "token", "signed"] {
        hold(node.ingest, source, GENUINE, None, "hi");
    }
    node.stop();
    edit(&node, WRONG, GENUINE);
    edit(
        &node,
        "source_store:",
        "rate_limits: { default: { max_queue: 1 } }\nsource_store:",
    );
    node.start_again(ENV);
    let job = start_job(&node, &json!({ "kind": "quarantine", "source": "token" }));
    let (id, cause) = (
        job.rsplit('/').next().unwrap(),
        "tenant default is at its max_queue",
    );
    node.until("the first hook", || node.get(&job).1["moved"] == 1);
    node.until("the quota", || node.get(&job).1.to_string().contains(cause));
    expect(&node, "replay list --table", 0, &[cause, "source token"]);
    expect(&node, "status", 1, &["max_queue (1)", id, cause]);

    let (purge_all, cancel) = (
        "quarantine purge --all --yes",
        format!("replay cancel {id}"),
    );
    expect(&node, purge_all, 1, &["409", &cancel]);
    expect(&node, &format!("replay pause {id}"), 0, &[]);
    assert_eq!(purge(&node, "all=true")["error"], "release_in_progress");
    assert_eq!(listed(&node, "").len(), 3);
    assert_eq!(purge(&node, "source=signed")["deleted"], 1);
    expect(&node, &cancel, 0, &[]);
    expect(&node, purge_all, 0, &[]);
    assert!(listed(&node, "").is_empty());
}

#[test]
fn limits_refuse_new_hooks_until_a_purge_frees_space() {
    let sink = Sink::start(200);
    // The first backup would upgrade the store, to write the node's gaps.
    let node = start_with(
        &sink,
        "disk",
        "rate: 1, burst: 20, max_hooks: 3, max_bytes: 500000",
        &[ENV[0], ("ANKUSA_BACKUP_ENABLED", "false")],
    );
    let (to, large) = (node.ingest, "x".repeat(300_000));
    let format = || {
        let text = fs::read(node.dir.path().join("data/store.json")).unwrap();
        serde_json::from_slice::<Value>(&text).unwrap()["format"].clone()
    };
    start_job(&node, &json!({ "kind": "dlq", "skip_decisions": false }));
    assert_eq!(format(), 1);
    let first = hold(to, "token", GENUINE, None, &large);
    assert_eq!(format(), 2);
    let (status, head, answer) = send(to, "token", GENUINE, None, &large);
    assert_eq!((status, &answer["error"]), (503, &json!("quarantine_full")));
    assert!(head.contains("retry-after: 60"));
    let second = hold(to, "token", GENUINE, None, "hi");
    let third = hold(to, "signed", GENUINE, None, "hi");
    node.until("the rate limit", || {
        send(to, "signed", GENUINE, None, "").0 == 429
    });
    assert_eq!(send(to, "token", GENUINE, None, "").0, 503);
    assert_eq!(send(to, "signed", WRONG, None, "").0, 201);
    assert_eq!(
        listed(&node, "&source=signed&reason=no_match"),
        [third.clone()].into()
    );
    assert!(listed(&node, "&until=2020-01-01T00:00:00Z").is_empty());

    let (_, shown) = node.get(&format!("/v1/quarantine/{second}?body=true"));
    assert_eq!(shown["body_base64"], "aGk=");
    assert!(!shown.to_string().contains(GENUINE), "{shown}");
    let (_, doc) = node.get("/openapi.json");
    agrees(
        &doc,
        &doc["components"]["schemas"]["Quarantined"],
        &shown,
        "hook",
    );

    for (query, key) in [
        ("", "all"),
        ("id=", "id"),
        ("since=1767225600", "since"),
        ("reason=typo", "reason"),
        ("all=true&limit=0", "limit"),
    ] {
        assert_eq!(purge(&node, query)["key"], key);
    }
    let purged = purge(&node, &format!("id={third},{first}&limit=1"));
    assert_eq!(
        (&purged["deleted"], &purged["more"]),
        (&json!(1), &json!(true))
    );
    assert_eq!(listed(&node, ""), [second, third].into());
    assert_eq!(
        node.get("/v1/audit").1["items"][0]["action"],
        "quarantine.purge"
    );
    node.until("the gauge", || {
        node.metric("ankusa_quarantine_hooks") == 2.0
            && node.metric("ankusa_quarantine_bytes") < 10_000.0
    });
    node.until("free space", || {
        send(to, "token", GENUINE, None, &large).0 == 202
    });
}

/// `fixtures/make-store-2` describes the content. Its hooks are far older than the tolerance of
/// their signatures.
#[test]
fn a_store_and_a_backup_of_format_2_open_and_their_old_hooks_are_released_or_expire() {
    let sink = Sink::start(200);
    let mut node = start(&sink, "disk", "retention_days: 0");
    edit(&node, WRONG, GENUINE);
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/store-format-2.tar.gz"
    );
    // The store comes last, because expiry waits for hours after the restore of an old backup.
    for members in [&["backup"][..], &["data", "backup"]] {
        node.kill();
        for name in ["data", "backup"] {
            // The first backup may not exist yet.
            let _ = fs::remove_dir_all(node.dir.path().join(name));
        }
        let mut tar = std::process::Command::new("tar");
        tar.args(["-xzf", fixture])
            .args(members)
            .current_dir(&node.dir);
        assert!(tar.status().unwrap().success());
        node.start_again(ENV);
        assert_eq!(node.get("/v1/tenants/acme/sources/managed").0, 200);
        assert_eq!(node.get("/v1/tenants/acme/rate-limit").1["burst"], 9);
        let job = &node.get("/v1/replays").1["items"][0];
        assert_eq!(
            (&job["filter"]["reason"], &job["skipped"]),
            (&json!("no_match"), &json!(2))
        );
        let job = finish(&node, &start_job(&node, &json!({ "kind": "quarantine" })));
        assert_eq!((&job["moved"], &job["skipped"]), (&json!(1), &json!(1)));
        assert!(
            delivered(&node, &sink)
                .iter()
                .map(|(_, body)| body)
                .eq(["genuine"])
        );
    }
    let recent = hold(node.ingest, "signed", "a-guess", None, "recent");
    edit(&node, "retention_days: 0", "retention_days: 1");
    node.signal("-HUP");
    node.until_metric("ankusa_quarantine_expired_total", 1.0);
    assert_eq!(listed(&node, ""), [recent].into());
    expect(
        &node,
        crate::missed::STRICT,
        1,
        &["hooks expired in quarantine"],
    );
    node.kill();
    node.start_again(ENV);
    expect(
        &node,
        "status",
        0,
        &["deleted after quarantine.retention_days: 1."],
    );
}
