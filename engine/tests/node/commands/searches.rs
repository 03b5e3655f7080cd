//! Searches, resends and erasures where the history is not enough.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;

use serde_json::json;

use super::events::{SETTINGS, listed, resend, start_again, until_archived, until_empty};
use super::*;
use crate::reload::edit;

/// `pay` has a composite key, and `held` quarantines everything.
fn start(sink: &Sink) -> Node {
    let sources = format!(
        "  pay:
    verify: none
    dedupe: {{ parts: [ {{ json: id }}, {{ json: type }} ] }}
    event_type: {{ json: type }}
    group_by: body.customer
    index: {{ order: body.order }}
    sinks: [ {{ type: http, url: 'http://{}/', allow_unsigned: true }} ]
  held:
    verify: {{ type: github, secret: a-secret-of-some-length }}
    on_verify_failure: quarantine
    dedupe: {{ json: id }}
    sinks: [ {{ type: log }} ]
",
        sink.address
    );
    let settings = format!("node: {{ name: first, data_dir: ./data, cores: 1 }}\n{SETTINGS}");
    Node::start_as(sink.address, &[], &settings, &sources)
}

/// Posts events, and waits until only the archive has them.
fn pay(node: &Node, customer: &str, numbers: std::ops::Range<u32>) -> Vec<String> {
    let event = |n| json!({ "id": format!("urn:evt_{n}"), "type": "paid", "customer": customer, "order": format!("o{n}") });
    let ids = numbers.map(|n| node.post("pay", &event(n))).collect();
    until_empty(node);
    ids
}

fn quarantine(node: &Node, source: &str, body: &serde_json::Value) {
    let path = format!("/webhooks/{source}");
    assert_eq!(node.call(node.ingest, "POST", &path, Some(body)).0, 202);
}

#[track_caller]
fn erase(node: &Node, filters: &str, code: i32, parts: &[&str]) -> String {
    expect(node, &format!("hook erase {filters} --yes"), code, parts)
}

#[test]
fn text_is_found_as_a_person_reads_it_by_a_list_a_resend_and_an_erasure() {
    let sink = Sink::start(200);
    let node = start(&sink);
    let post = |source: &str, content_type: &str, body: &[u8]| {
        let header = format!("content-type: {content_type}\r\n");
        let (_, _, answer) = post_to(node.ingest, &format!("/webhooks/{source}"), &header, body);
        let answer: Value = serde_json::from_str(&answer).unwrap();
        answer["id"].as_str().unwrap().to_owned()
    };
    let escaped = br#"{"id":"1","type":"paid","order":"o1","name":"M\u00fcller"}"#;
    let json = post("pay", "application/json", escaped);
    let form = post(
        "app",
        "application/x-www-form-urlencoded",
        b"name=M%C3%9CLLER&order=o1",
    );
    post("app", "application/octet-stream", b"\xff\xfe\x00");
    until_empty(&node);

    let found = listed(&node, "--text müller");
    assert!(found.len() == 2 && found.contains(&json) && found.contains(&form));
    assert_eq!(json_of(&node, "hook list --text müller")["complete"], true);
    assert_eq!(listed(&node, "--text müller --where body.id"), [&*json]);
    assert_eq!(listed(&node, "--where 'müller'in(raw)"), [""; 0]);
    let unsearched = ["default/app", "--text searches their bodies"];
    expect(&node, "hook list --field order=o1", 0, &unsearched);
    let page = json_of(&node, "hook list --field order=o1 --source pay");
    assert_eq!(page["unindexed_sources"], json!([]));

    let job = json_of(&node, "hook resend --text müller --yes --wait");
    assert_eq!(
        (&job["moved"], &job["filter"]["text"]),
        (&json!(2), &json!("müller"))
    );
    until_empty(&node);
    let text = super::confirmations::confirm(&node, "hook erase --text müller", || ());
    let (before, after) = text.split_once("[y/N]").unwrap();
    assert!(before.contains(&json) && before.contains(&form), "{text}");
    assert!(after.contains("Erased 2 hooks"), "{text}");
    assert_eq!(listed(&node, "").len(), 1);
}

#[test]
fn a_list_of_delivered_hooks_names_those_whose_outcome_a_crash_has_lost() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    let recorded = pay(&node, "c1", 0..1);
    expect(&node, "sink pause --source app --sink out", 0, &[]);
    let lost = node.post("app", &json!(1));
    let delivered = |node: &Node| json_of(node, "hook list --outcome delivered");
    assert_eq!(delivered(&node)["complete"], true);
    let [open] = &files(node.dir.path(), "open-v1")[..] else {
        panic!("expected one open file of the history");
    };
    let before = fs::read(open).unwrap();
    expect(&node, "sink resume --source app --sink out", 0, &[]);
    until_empty(&node);
    // This commit also makes the end of the delivery durable.
    quarantine(&node, "held", &json!({ "id": 1 }));
    node.kill();
    fs::write(open, before).unwrap();
    start_again(&mut node);
    assert_eq!(listed(&node, "--outcome delivered"), recorded);
    let page = delivered(&node);
    assert_eq!(
        (&page["complete"], &page["undecided"][0]["id"]),
        (&json!(false), &json!(lost))
    );
}

/// The files below `dir` whose names start with `prefix`.
fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            found.extend(files(&entry.path(), prefix));
        } else if entry.file_name().to_str().unwrap().starts_with(prefix) {
            found.push(entry.path());
        }
    }
    found
}

/// Starts the node with an empty disk, and without a copy of its history.
fn replace_host(node: &mut Node, name: &str) {
    node.lose_disk();
    assert!(files(&node.dir.path().join("archive"), ".history").is_empty());
    edit(node, "name: first", &format!("name: {name}"));
    start_again(node);
}

#[test]
fn archived_hooks_are_found_resent_and_erased_without_their_history() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    let (lost, other) = (pay(&node, "a", 0..20), pay(&node, "b", 50..51));
    replace_host(&mut node, "first");
    pay(&node, "a", 20..25);
    let of_a = "--where body.customer=='a'";
    for (filters, count) in [
        (of_a, 25),
        ("--group a", 25),
        ("--source pay --type paid", 26),
        ("--state unknown", 21),
        ("--outcome accepted", 26),
        ("--tenant other", 0),
    ] {
        assert_eq!(
            listed(&node, &format!("--limit 100 {filters}")).len(),
            count,
            "{filters}"
        );
    }
    expect(
        &node,
        "hook find --source pay --key urn:evt_0",
        0,
        &[&lost[0]],
    );
    for command in [
        "erase --group b --sink any",
        "resend --group b --state delivered",
    ] {
        expect(
            &node,
            &format!("hook {command} --yes"),
            1,
            &["no recorded outcome"],
        );
    }
    // The console and other clients of the API get the same verdict.
    for (group, is_incomplete) in [("b", true), ("none", false)] {
        let mut request = json!({ "kind": "events", "group": group, "state": "delivered" });
        let id = node.order("POST", "/v1/replays", &request).1["id"].take();
        let route = format!("/v1/replays/{}", id.as_str().unwrap());
        node.until("the job's end", || node.get(&route).1["state"] == "done");
        assert_eq!(node.get(&route).1["incomplete"], is_incomplete);
        request["dry_run"] = true.into();
        let count = node.order("POST", "/v1/replays", &request).1;
        assert_eq!(count["complete"], !is_incomplete);
    }
    let missing = expect(&node, "hook find --key urn:evt_99", 1, &["no record"]);
    assert!(!missing.contains("incomplete"), "{missing}");

    resend(&node, &format!("{of_a} --wait"), 0, &[]);
    expect(
        &node,
        "hook resend --source pay --key urn:evt_50 --wait",
        0,
        &[],
    );
    node.until("the resent hooks", || sink.hits.load(SeqCst) == 52);
    // The history now has their attempts, but not their group.
    assert_eq!(listed(&node, "--group b"), other);
    erase(&node, of_a, 0, &["Erased 25 hooks"]);
    expect(
        &node,
        "replay start --archive --since 1h --dry-run",
        0,
        &["Would send 1 hook "],
    );
}

#[test]
fn an_erasure_covers_what_was_archived_under_another_node_name() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    pay(&node, "a", 0..3);
    replace_host(&mut node, "second");
    expect(&node, "hook list", 0, &["other nodes (first)"]);
    resend(&node, "--group a", 1, &["other nodes (first)"]);
    erase(&node, "--group a", 0, &["Erased 3 hooks"]);
}

#[test]
fn a_command_that_rests_on_an_incomplete_search_fails() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    pay(&node, "a", 0..1);
    let damaged = files(&node.dir.path().join("archive"), "1").remove(0);
    fs::write(damaged, "damaged").unwrap();
    replace_host(&mut node, "first");
    let text = expect(&node, "hook list --group a", 0, &["damaged data"]);
    assert!(!text.contains("None found"), "{text}");
    expect(
        &node,
        "hook find --key urn:evt_0",
        1,
        &["damaged data", "that were examined"],
    );

    pay(&node, "a", 1..2);
    for options in ["--group a", "--group a --wait"] {
        resend(&node, options, 1, &["may not have been resent"]);
    }
    assert_eq!(node.get("/v1/replays").1["items"][0]["incomplete"], true);
    erase(&node, "--group a", 1, &["Erased 1 hook", "may remain"]);
}

#[test]
fn quarantined_hooks_are_searched_and_erased_but_not_resent() {
    let sink = Sink::start(200);
    let node = start(&sink);
    for (id, customer) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
        let body = json!({ "id": id, "customer": customer });
        quarantine(&node, "held", &body);
    }
    let of_a = "--where body.customer=='a'";
    resend(&node, of_a, 1, &["2 skipped"]);
    erase(&node, of_a, 0, &["Erased 2 hooks"]);
    erase(&node, "--source held --key 3", 0, &["Erased 1 hook"]);
    assert_eq!(node.get("/v1/quarantine").1["total"], 1);
    let left = listed(&node, "--state quarantined --where body.id==4").remove(0);
    expect(
        &node,
        &format!("quarantine purge --id {left} --yes"),
        0,
        &[],
    );
    erase(&node, of_a, 0, &["Erased 0 hooks"]);
}

/// A real node needs millions of hooks to reach its time limits, so a proxy reports them.
#[test]
fn commands_continue_a_search_that_has_reached_its_time_limit() {
    let sink = Sink::start(200);
    let node = start(&sink);
    let (ids, admin) = (pay(&node, "a", 0..2), node.admin);
    let proxy = respond_with(move |request| {
        let target = request.head.split(' ').nth(1).unwrap();
        let is_first_page = target.starts_with("/v1/events") && !target.contains("cursor");
        let (status, body) = match is_first_page || target.starts_with("/v1/search") {
            true => (200, json!({ "items": [], "complete": false, "next": "ffffffff-ffff-7fff-8fff-ffffffffffff" }).to_string()),
            false => ankusa_harness::http::request(admin, "GET", target, "", std::time::Duration::from_secs(60)).unwrap(),
        };
        (status, "content-type: application/json\r\n".into(), body)
    });
    let [old, new] = [admin, proxy].map(|address| format!("port: {}", address.port()));
    edit(&node, &old, &new);
    for command in ["find --key urn:evt_0", "list"] {
        let text = expect(
            &node,
            &format!("hook {command} --source pay"),
            0,
            &[&ids[0]],
        );
        assert!(!text.contains("incomplete"), "{text}");
    }
}

#[test]
fn an_archived_hook_of_a_removed_source_is_named_if_its_group_is_unknown() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    let ids = pay(&node, "a", 0..1);
    edit(&node, "  pay:", "  renamed:");
    replace_host(&mut node, "first");
    let tables = node.dir.path().join("archive/.index-v1");
    erase(&node, "--field order=o0", 1, &[&ids[0], "not configured"]);
    fs::rename(&tables, node.dir.path().join("old-tables")).unwrap();
    erase(&node, "--field order=o0", 1, &[&ids[0], "not configured"]);
    node.until("a new table", || {
        files(&tables, "")
            .iter()
            .any(|path| path.extension().is_some_and(|own| own == "table"))
    });
    erase(&node, "--group a", 1, &[&ids[0], "not configured"]);
    erase(&node, "--field order=o0", 1, &[&ids[0], "not configured"]);
    erase(&node, "--where body.customer=='a'", 0, &["Erased 1 hook"]);
}

#[test]
fn a_whole_batch_is_not_erased_for_its_first_event() {
    let source = "  held:
    verify: { type: github, secret: a-secret-of-some-length }
    on_verify_failure: quarantine
    split: { json: events, keep_envelope: true }
    dedupe: { json: 'events[0].id' }
    event_type: { json: 'events[0].type' }
    sinks: [ { type: log } ]
";
    let node = Node::start_as(Sink::start(200).address, &[], SETTINGS, source);
    let body = json!({ "events": [{ "id": "e1", "type": "a" }, { "id": "e2", "type": "b" }] });
    quarantine(&node, "held", &body);
    for filter in ["--type a", "--type b", "--key e1", "--key e2"] {
        let filter = format!("--source held {filter}");
        erase(&node, &filter, 1, &["Erased 0 hooks", "stored whole"]);
    }
    erase(&node, "--source held --key e3", 0, &["Erased 0 hooks"]);
}

#[test]
fn a_field_finds_the_hooks_from_before_and_after_it_was_indexed() {
    let sink = Sink::start(200);
    let node = start(&sink);
    for (id, order) in [
        json!(7),
        json!("a"),
        json!([7]),
        json!("7".repeat(300)),
        json!(null),
    ]
    .iter()
    .enumerate()
    {
        node.post(
            "pay",
            &json!({ "id": id, "type": "paid", "customer": "b", "order": order }),
        );
    }
    pay(&node, "a", 0..3);
    erase(
        &node,
        "--field customer=a",
        1,
        &["no selected source has the field customer"],
    );
    expect(&node, "hook list --field a", 64, &["NAME=VALUE"]);
    let four = "a: path, b: path, c: path, d: path";
    edit(&node, "index: {", &format!("index: {{ {four},"));
    expect(&node, "check-config", 78, &["more than 4 fields"]);
    edit(&node, four, "customer: body.customer");
    node.reload();
    let older = files(&node.dir.path().join("archive"), "1");
    pay(&node, "a", 3..5);
    for (field, count) in [
        ("order=7", 1),
        ("customer=a", 5),
        ("*=a", 6),
        ("customer=7", 0),
    ] {
        assert_eq!(
            listed(&node, &format!("--field {field}")).len(),
            count,
            "{field}"
        );
    }
    resend(&node, "--field order=7 --wait", 0, &[]);
    node.until("the resent hook", || sink.hits.load(SeqCst) == 11);
    erase(&node, "--field customer=a", 0, &["Erased 5 hooks"]);

    // Damage shows which objects a search reads.
    older
        .iter()
        .for_each(|object| fs::write(object, "damaged").unwrap());
    node.until("a search that reads none", || {
        json_of(&node, "hook list --field order=8")["complete"] == true
    });
    expect(&node, "hook list --field customer=c", 0, &["damaged data"]);
}

#[test]
fn a_field_selects_by_tenant_and_by_each_path_and_an_erasure_shows_its_counts() {
    let sink = Sink::start(200);
    let source = |name: &str| {
        format!(
            "  {name}: {{ tenant: {name}, verify: none, index: {{ customer: 'body.customer, body.id' }}, sinks: [] }}\n"
        )
    };
    let node = Node::start_as(
        sink.address,
        &[],
        SETTINGS,
        &(source("one") + &source("two")),
    );
    let ids = ["one", "two"].map(|source| node.post(source, &json!({ "customer": "a" })));
    assert_eq!(listed(&node, "--tenant one --field customer=a"), ids[..1]);
    until_empty(&node);
    assert_eq!(listed(&node, "--tenant two --field customer=a"), ids[1..]);
    node.post("two", &json!({ "id": "a" }));
    erase(&node, "--field customer==a", 0, &["no hook matches"]);
    erase(&node, "--source tow", 0, &["--source tow matches no"]);
    let text = erase(&node, "--field customer=a", 0, &["Erased 3 hooks"]);
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    assert!(text.contains("one one skipped 1 two two skipped 2"));
}

#[test]
fn an_erasure_by_field_is_incomplete_while_the_archive_is_missing() {
    let sink = Sink::start(200);
    let node = start(&sink);
    let ids = pay(&node, "a", 0..1);
    let [archive, moved] = ["archive", "moved"].map(|name| node.dir.path().join(name));
    fs::rename(archive, moved).unwrap();
    erase(&node, "--field order=o0", 1, &[&ids[0], "not kept"]);
}

#[test]
fn a_quarantined_hook_is_named_if_its_field_cannot_be_read() {
    let source = |name: &str, more: &str| {
        format!(
            "  {name}:
    verify: {{ type: github, secret: a-secret-of-some-length }}
    on_verify_failure: quarantine
    dedupe: {{ json: id }}
    index: {{ mail: body.mail | lower }}
    sinks: [ {{ type: log }} ]
    {more}
"
        )
    };
    let sources =
        source("batch", "split: { json: $ }") + &source("deep", "") + &source("old", "tenant: one");
    let node = Node::start_as(Sink::start(200).address, &[], SETTINGS, &sources);
    let event = json!({ "id": "evt_1", "mail": "ORDERS@EXAMPLE.COM" });
    let nested = (0..200).fold(json!(1), |inner, _| json!([inner]));
    let deep = json!({ "nested": nested, "mail": event["mail"] });
    for (name, body) in [("batch", json!([event])), ("deep", deep), ("old", event)] {
        quarantine(&node, name, &body);
    }
    edit(&node, "  old:", "  new:");
    node.reload();
    for (filter, cause) in [
        (
            "--source batch --field mail=orders@example.com",
            "stored whole",
        ),
        (
            "--source deep --field mail=orders@example.com",
            "nested too deeply",
        ),
        (
            "--tenant one --field mail=orders@example.com",
            "not configured",
        ),
        ("--tenant one --source old --key evt_1", "not configured"),
    ] {
        erase(&node, filter, 1, &["Erased 0 hooks", cause]);
    }
}

#[test]
fn a_field_finds_waiting_hooks_whether_or_not_the_archive_has_them() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    expect(&node, "sink pause --source pay", 0, &[]);
    let post = |node: &Node, n: u32| {
        let id = node.post("pay", &json!({ "id": n, "type": "paid", "order": "o1" }));
        until_archived(node, &id);
        id
    };
    let old = post(&node, 1);
    node.stop();
    let archive = node.dir.path().join("archive");
    fs::remove_dir_all(&archive).unwrap();
    fs::create_dir(&archive).unwrap();
    fs::remove_dir_all(node.dir.path().join("data/history")).unwrap();
    start_again(&mut node);
    let both = [post(&node, 2), old];
    assert_eq!(listed(&node, "--field order=o1"), both);
    fs::rename(&archive, node.dir.path().join("moved")).unwrap();
    fs::write(&archive, "not a directory").unwrap();
    assert_eq!(listed(&node, "--field order=o1"), both);
}

#[test]
fn a_period_of_delivery_includes_the_hooks_that_had_waited() {
    let sink = Sink::start(200);
    let node = start(&sink);
    let early = pay(&node, "a", 0..1);
    expect(&node, "sink pause --source pay", 0, &[]);
    let waited = node.post("pay", &json!({ "id": 1, "type": "paid" }));
    until_archived(&node, &waited);
    let since = node.get("/v1/status").1["now"].take();
    expect(&node, "sink resume --source pay", 0, &[]);
    let new = pay(&node, "a", 2..3).remove(0);
    let until = json_of(&node, "hook list")["items"][0]["deliveries"][0]["delivered_at"].take();
    assert!(until.as_u64() >= since.as_u64());
    let period = format!("--delivered-since {since}");
    assert_eq!(listed(&node, &period), [new, waited]);
    assert_eq!(listed(&node, &format!("--delivered-until {since}")), early);
    let by_receipt = format!("hook resend --since {since} --dry-run");
    expect(&node, &by_receipt, 0, &["send 1 hook", "1 older hook"]);
    let job = json_of(&node, &format!("hook resend {period} --yes --wait"));
    assert_eq!(job["moved"], 2);
    node.until("the resent hooks", || sink.hits.load(SeqCst) == 5);
}

#[test]
fn an_erasure_is_incomplete_if_a_source_was_renamed_when_it_got_the_field() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    let ids = pay(&node, "a", 0..1);
    edit(&node, "  pay:", "  renamed:");
    edit(&node, "index: {", "index: { customer: body.customer,");
    replace_host(&mut node, "first");
    erase(&node, "--field customer=a", 1, &[&ids[0], "not configured"]);
}
