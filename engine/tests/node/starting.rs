//! The records of the requests that a node refuses while it starts.

use std::fs;
use std::io::Write;

use serde_json::{Value, json};

use crate::commands::expect;
use crate::harness::*;
use crate::missed::STRICT;
use crate::reload::problem;

const REFUSED: &str = "ankusa_ingest_refused_total{reason=\"starting\"}";
const PROVIDERS: &str =
    "  code: { provider: github, secret: sixteen-byte-key, sinks: [{ type: log }] }
  quiet: { provider: github, secret: sixteen-byte-key, sinks: [{ type: log }] }
";

/// Restarts the node, and calls `meanwhile` before it has opened its data directory.
pub(crate) fn restart_slowly(node: &mut Node, meanwhile: impl FnOnce(&Node)) {
    node.stop();
    // A FIFO in place of store.json blocks the main thread until the test writes to it.
    let file = node.dir.path().join("data/store.json");
    let saved = node.dir.path().join("saved");
    fs::rename(&file, &saved).unwrap();
    stdout_of(std::process::Command::new("mkfifo").arg(&file));
    node.child = node.run_again();
    node.until("alive", || {
        node.call(node.ingest, "GET", "/health", None).0 == 200
    });
    meanwhile(node);
    let mut fifo = fs::File::create(&file).unwrap();
    fs::rename(&saved, &file).unwrap();
    fifo.write_all(&fs::read(&file).unwrap()).unwrap();
    drop(fifo);
    node.until_ready();
}

/// Posts to a node that is starting.
pub(crate) fn refuse(node: &Node, source: &str, is_signed: bool) {
    let headers = match is_signed {
        true => "x-hub-signature-256: sha256=00\r\n",
        false => "",
    };
    let (status, _, body) = post_to(node.ingest, &format!("/webhooks/{source}"), headers, b"");
    assert_eq!((status, &*body), (503, r#"{"error":"starting"}"#));
}

/// The refused requests of a source, the stray ones among them, and whether it has a gap for them.
fn recorded(node: &Node, query: &str) -> Value {
    let report = node.get(&format!("/v1/report?{query}")).1;
    let causes = report["missed"][0]["causes"].as_array();
    json!([
        report["requests"]["refused"],
        report["requests"]["refused_stray"],
        causes.is_some_and(|causes| causes.contains(&json!("starting"))),
    ])
}

#[test]
fn the_report_the_metrics_and_the_history_have_the_refusals_of_a_start() {
    let settings = "archive: { store: { type: local, root: ./archive } }\n";
    let mut node = Node::start_as(free_port(), &[], settings, PROVIDERS);
    restart_slowly(&mut node, |node| {
        for path in ["code", "code/", "default/code"] {
            refuse(node, path, true);
        }
        refuse(node, "code", false);
        refuse(node, "quiet", false);
        refuse(node, "no-source", false);
        assert_eq!(node.call(node.ingest, "GET", "/ready", None).0, 503);
    });
    assert_eq!(recorded(&node, "source=code"), json!([4, 1, true]));
    assert_eq!(recorded(&node, "source=quiet"), json!([1, 1, false]));
    node.until_metric(REFUSED, 6.0);
    node.until("the history", || {
        expect(&node, "hook list --state refused", 0, &[]).contains("starting")
    });
    expect(&node, STRICT, 1, &["a starting node refused requests"]);
    node.until("the problem", || {
        problem(&node, "events_may_be_missed").is_object()
    });

    node.stop();
    node.start_again(&[]);
    assert_eq!(recorded(&node, "source=code"), json!([4, 1, true]));
}

#[test]
fn a_managed_source_gets_its_refusals_once_the_node_knows_it() {
    let mut node = Node::start_as(free_port(), &[], "source_store: { type: persistent }\n", "");
    for (name, verify) in [("code", "github"), ("quiet", "github"), ("token", "bearer")] {
        let verify = json!({ "type": verify, "secret": "sixteen-byte-key" });
        let source = json!({ "name": name, "verify": verify, "sinks": [{ "type": "log" }] });
        let (status, body) = node.order("POST", "/v1/tenants/acme/sources", &source);
        assert_eq!(status, 201, "{body}");
    }
    restart_slowly(&mut node, |node| {
        refuse(node, "acme/code", true);
        refuse(node, "acme.code", true);
        refuse(node, "acme/quiet", false);
        refuse(node, "acme/token", false);
    });
    for (source, expected) in [
        ("code", json!([2, 0, true])),
        ("quiet", json!([1, 1, false])),
        // The starting node could not know where this source expects its credential.
        ("token", json!([1, 0, true])),
    ] {
        let query = format!("tenant=acme&source={source}");
        assert_eq!(recorded(&node, &query), expected, "{source}");
    }
}
