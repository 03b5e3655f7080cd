//! `ankusa report` on one node. `fleet/report.rs` covers lost and retired nodes.

use std::fs;

use serde_json::{Value, json};

use super::broker_sinks::pull::SECRET;
use super::commands::expect;
use super::described::agrees;
use super::harness::*;
use super::replays::{finish, start_job};

/// The counts above 0, by source and by `source/sink`.
pub(crate) fn counts(report: &Value) -> Value {
    let above_0 = |counts: &Value| {
        let mut members = counts.as_object().unwrap().clone();
        members.retain(|_, count| *count != 0);
        Value::from(members)
    };
    let mut all = json!({});
    for item in report["items"].as_array().unwrap() {
        let source = item["source"].as_str().unwrap();
        all[source] = above_0(&item["requests"]);
        for sink in item["sinks"].as_array().unwrap() {
            all[format!("{source}/{}", sink["sink"].as_str().unwrap())] =
                above_0(&sink["deliveries"]);
        }
    }
    all
}

/// Waits until the report of `query` has these counts, and returns it.
pub(crate) fn until_counts(node: &Node, query: &str, expected: &Value) -> Value {
    let mut last = Value::Null;
    node.until_some(&expected.to_string(), || {
        let report = node.get(&format!("/v1/report?{query}")).1;
        if std::mem::replace(&mut last, counts(&report)) != last {
            println!("{last}");
        }
        (last == *expected).then_some(report)
    })
}

pub(crate) fn causes(report: &Value) -> Vec<&str> {
    let periods = report["inexact"].as_array().unwrap().iter();
    periods
        .map(|period| period["cause"].as_str().unwrap())
        .collect()
}

#[test]
fn every_end_is_counted_and_listed_and_survives_a_stop_and_a_crash() {
    let rejecting = Sink::start(422);
    let settings = format!(
        "wal: {{ segment_bytes: 2 MiB }}\npull: {{ port: {} }}\narchive: {{ store: {{ type: local, root: ./archive }} }}\n",
        free_port().port()
    );
    let sources = format!("  shop:
    verify: none
    split: {{ json: events }}
    dedupe: {{ json: id }}
    group_by: body.shop
    sinks:
      - {{ name: all, type: log }}
      - {{ name: big, type: log, when: body.id > 3 }}
      - {{ name: last, type: log, debounce: 1s }}
      - {{ name: held, type: log, paused: true }}
      - {{ name: idle, type: pull, secret: '{SECRET}', discard_after_ms: 1s }}
  signed:
    verify: {{ type: bearer, from: 'query:token', secret: a-mistyped-secret }}
    on_verify_failure: quarantine
    dedupe: {{ json: id }}
    sinks: [{{ name: out, type: log, when: body.id == 1 }}]
  strict: {{ verify: {{ type: bearer, secret: sixteen-byte-key }}, sinks: [{{ name: out, type: log }}] }}
");
    let mut node = Node::start_as(rejecting.address, &[], &settings, &sources);
    expect(&node, "report", 0, &["No requests were counted"]);
    let send = |path: &str, body: Value| {
        node.call(
            node.ingest,
            "POST",
            &format!("/webhooks/{path}"),
            Some(&body),
        )
        .0
    };
    let events = [1, 2, 3, 4, 4].map(|id| json!({ "id": id, "shop": "x" }));
    assert_eq!(send("shop", json!({ "events": events })), 201);
    assert_eq!(send("strict", json!({})), 401);
    for (id, token) in [
        (1, "genuine"),
        (1, "genuine"),
        (2, "genuine"),
        (3, "forged"),
        (4, "forged"),
    ] {
        assert_eq!(
            send(
                &format!("signed?token=a-{token}-secret"),
                json!({ "id": id })
            ),
            202
        );
    }
    crate::reload::edit(&node, "mistyped", "genuine");
    node.reload();
    finish(&node, &start_job(&node, &json!({ "kind": "quarantine" })));
    assert_eq!(
        node.call(
            node.admin,
            "DELETE",
            "/v1/quarantine?source=signed&limit=1",
            None
        )
        .0,
        200
    );
    let ids = [0, 1, 2, 3].map(|n| node.post("app", &json!(n)));
    node.until("dead letters", || node.get("/v1/dlq").1["total"] == 4);
    expect(&node, &format!("dlq purge --id {} --yes", ids[0]), 0, &[]);

    let mut expected = json!({
        "app": { "accepted": 4 },
        "app/out": { "accepted": 4, "dead": 3, "purged": 1 },
        "shop": { "accepted": 4, "duplicates": 1 },
        "shop/all": { "accepted": 4, "delivered": 4 },
        "shop/big": { "accepted": 4, "delivered": 1, "filtered": 3 },
        "shop/held": { "accepted": 4, "waiting": 4 },
        "shop/idle": { "accepted": 4, "discarded": 4 },
        "shop/last": { "accepted": 4, "delivered": 1, "superseded": 3 },
        "signed": { "accepted": 2, "skipped": 1, "duplicates": 1, "quarantined": 5, "in_quarantine": 1, "released": 3, "purged": 1 },
        "signed/out": { "accepted": 2, "delivered": 1, "filtered": 1 },
        "strict": { "refused": 1, "refused_unsigned": 1, "refused_stray": 1 },
    });
    let report = until_counts(&node, "hourly=true", &expected);
    let doc = serde_json::from_slice(&fs::read("admin/src/openapi.json").unwrap()).unwrap();
    agrees(
        &doc,
        &json!({ "$ref": "#/components/schemas/Report" }),
        &report,
        "report",
    );
    let hours = report["hours"].as_array().unwrap().iter();
    assert_eq!(
        hours
            .map(|hour| hour["deliveries"]["delivered"].as_u64().unwrap())
            .sum::<u64>(),
        7
    );
    assert_eq!(
        node.metric(r#"ankusa_sink_discarded_total{source_id="shop",sink="idle"}"#),
        4.0
    );

    let summary = "Not delivered: 4 waiting, 3 dead, 4 discarded, 1 purged, 1 in quarantine. Refused requests: 1.";
    expect(&node, "report --check", 1, &[summary]);
    expect(
        &node,
        "report --check --source strict",
        0,
        &["nothing to deliver. Refused requests: 1."],
    );
    let text = expect(
        &node,
        "report --since 24h --filters --hourly",
        0,
        &[summary],
    );
    println!("{text}");
    let commands = Vec::from_iter(
        text.lines()
            .zip(text.lines().skip(1))
            .filter(|(_, command)| command.contains("ankusa hook list")),
    );
    assert_eq!(commands.len(), 27);
    for (count, command) in commands {
        let words = Vec::from_iter(command.split_whitespace().skip(1));
        let listed = node.ask(&words)["items"].as_array().unwrap().len();
        assert!(
            count.starts_with(&format!("  - {listed} ")),
            "{count}, but {listed} from {command}"
        );
    }

    expect(&node, &format!("hook erase {} --yes", ids[1]), 0, &[]);
    let redirect =
        json!({ "kind": "dlq", "source": "app", "ids": [ids[2]], "to_source": "strict" });
    finish(&node, &start_job(&node, &redirect));
    expected["app/out"] = json!({ "accepted": 4, "dead": 1, "purged": 1, "erased": 1, "moved": 1 });
    expected["strict/out"] = json!({ "replayed": 1, "delivered": 1 });
    until_counts(&node, "", &expected);
    node.stop();
    node.start_again(&[]);
    assert!(causes(&until_counts(&node, "", &expected)).is_empty());

    node.post("app", &json!(4));
    node.kill();
    node.start_again(&[]);
    (expected["app"]["accepted"], expected["app/out"]["accepted"]) = (5.into(), 5.into());
    expected["app/out"]["dead"] = 2.into();
    assert_eq!(causes(&until_counts(&node, "", &expected)), ["crash"]);
    expect(
        &node,
        "report --source shop --sink all",
        0,
        &["crashed", "Every accepted hook was delivered."],
    );
    assert_eq!(
        node.ask(&["report", "--since", "3d", "--until", "2d"])["items"],
        json!([])
    );

    let page = node.get("/v1/report?limit=1&cursor=default/app").1;
    assert_eq!(
        (&page["next"], &page["requests"]["accepted"]),
        (&json!("default/shop"), &json!(11))
    );
    for query in [
        "since=soon",
        "since=2099-01-01T00:00Z",
        "hourly=1",
        "source=a/b",
        "limit=0",
    ] {
        assert_eq!(node.get(&format!("/v1/report?{query}")).0, 400, "{query}");
    }
}

#[test]
fn acknowledged_hooks_that_a_repair_removes_are_an_error_in_status() {
    const MARKER: &str = "this body gets damaged";
    let settings = "node: { data_dir: ./data, cores: 1 }\nwal: { segment_bytes: 2 MiB }\n";
    let source = "  held: { verify: none, sinks: [{ name: out, type: log, paused: true }] }\n";
    let mut node = Node::start_as(free_port(), &[], settings, source);
    let slot =
        ankusa_wal::data_dir::shard_dir(&node.dir.path().join("data"), ankusa_wal::ShardId(0))
            .join("slot-0000.wal");
    let find = |text: &str| {
        fs::read(&slot)
            .unwrap()
            .windows(text.len())
            .position(|window| window == text.as_bytes())
    };
    node.post("held", &json!(MARKER));
    node.until("a group with the count of acknowledgements", || {
        let is_saved = find("default/held/").is_some();
        node.post("app", &json!(0));
        is_saved
    });
    node.kill();
    let mut bytes = fs::read(&slot).unwrap();
    bytes[find(MARKER).unwrap()] ^= 1;
    fs::write(&slot, bytes).unwrap();
    expect(
        &node,
        "wal repair --shard 0 --yes-give-up-what-is-damaged",
        0,
        &[],
    );
    node.start_again(&[]);
    expect(
        &node,
        "report --source held",
        1,
        &["1 UNACCOUNTED FOR", "lost stored data"],
    );
    node.until("the error", || {
        super::reload::problem(&node, "counts_differ")["severity"] == "error"
    });
}
