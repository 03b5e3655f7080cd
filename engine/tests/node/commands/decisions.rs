//! Replays, resends and purges of a source that has decisions.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::{expect, json_of};
use crate::harness::*;
use crate::reload::edit;

/// The sink `app` decides, and `audit` gets every request as an event.
struct Site {
    node: Node,
    app: Sink,
    audit: Sink,
}

impl Site {
    /// Both sinks answer one event and one decision with `status`.
    fn start(status: u16) -> Site {
        let app = Sink::start(status);
        let audit = Sink::start(status);
        let source = format!(
            "  bot: {{ verify: none, retry: {{ max_attempts: 1 }}, sinks: [ \
             {{ name: app, type: http, url: 'http://{}/', allow_unsigned: true, reply_timeout_ms: 20s, timeout_ms: 30s, decisions: \"raw == 'deploy'\" }}, \
             {{ name: audit, type: http, url: 'http://{}/', allow_unsigned: true }} ] }}\n",
            app.address, audit.address
        );
        let archive = "archive: { roll_ms: 1s, store: { type: local, root: ./archive } }\n";
        let node = Node::start_as(app.address, &[], archive, &source);
        for body in ["event", "deploy"] {
            post_to(node.ingest, "/webhooks/bot", "", body.as_bytes());
        }
        let site = Site { node, app, audit };
        site.node.until_is("/v1/status", "/queue/waiting", 0);
        for sink in [&site.app, &site.audit] {
            sink.status.store(200, Ordering::SeqCst);
            take(sink);
        }
        site
    }

    /// Runs a job, and returns the bodies that each sink gets.
    fn run(&self, command: &str, notice: &str) -> [String; 2] {
        expect(&self.node, &format!("{command} --wait --yes"), 0, &[notice]);
        self.node.until_is("/v1/status", "/queue/waiting", 0);
        [&self.app, &self.audit].map(take)
    }
}

fn take(sink: &Sink) -> String {
    let mut seen = sink.seen.lock().unwrap();
    let mut bodies = Vec::from_iter(
        seen.drain(..)
            .map(|(_, body)| String::from_utf8(body).unwrap()),
    );
    bodies.sort();
    bodies.join(" ")
}

#[test]
fn a_dead_decision_is_marked_and_runs_again_only_on_request() {
    for command in ["replay start --source bot", "hook resend --source bot"] {
        let mut site = Site::start(500);
        super::restart(&mut site.node);
        for list in ["dlq list", "hook list"] {
            assert_eq!(
                expect(&site.node, list, 0, &[]).matches("decision").count(),
                1,
                "{list}"
            );
        }
        let included = format!("{command} --include-decisions");
        assert_eq!(
            site.run(command, "leaves out 1 decision"),
            ["event", "deploy event"]
        );
        assert!(site.run(&included, "includes 1 decision")[0].contains("deploy"));
    }
}

#[test]
fn the_api_leaves_out_a_decision_unless_the_request_names_it() {
    let site = Site::start(500);
    let start = |job: Value| {
        let (status, job) = site.node.order("POST", "/v1/replays", &job);
        assert_eq!(status, 201, "{job}");
        let path = format!("/v1/replays/{}", job["id"].as_str().unwrap());
        site.node.until_is(&path, "/state", "done");
        site.node.until_is("/v1/status", "/queue/waiting", 0);
        take(&site.app)
    };
    assert_eq!(start(json!({ "kind": "dlq" })), "event");
    let id = site.node.get("/v1/dlq").1["items"][0]["id"].clone();
    assert_eq!(start(json!({ "kind": "dlq", "id": id })), "deploy");
}

#[test]
fn the_printed_purge_deletes_only_the_decision() {
    let site = Site::start(500);
    let purge = "dlq purge --tenant default --source bot --sink app --status 500 --only-decisions";
    expect(
        &site.node,
        "dlq causes",
        0,
        &[
            purge,
            "replay start --tenant default --source bot --sink app --status 500\n",
        ],
    );
    assert_eq!(json_of(&site.node, &format!("{purge} --yes"))["purged"], 1);
    assert_eq!(site.run("replay start", ""), ["event", "deploy event"]);
}

#[test]
fn a_renamed_sink_gets_no_old_decision() {
    let site = Site::start(500);
    edit(&site.node, "name: app,", "name: new,");
    site.node.reload();
    let command = "replay start --source bot --sink app --to-sink new";
    assert_eq!(site.run(command, "leaves out 1 decision"), ["event", ""]);
    assert_eq!(
        json_of(&site.node, "dlq list --sink app")["items"][0]["decision"],
        true
    );
}

#[test]
fn an_answered_decision_is_resent_only_to_other_sinks() {
    let site = Site::start(200);
    site.node.until_is("/v1/status", "/store/hooks", 0);
    for command in [
        "hook resend --source bot",
        "replay start --archive --since 1h",
    ] {
        let included = format!("{command} --include-decisions");
        assert_eq!(
            site.run(command, "leaves out 1 decision"),
            ["event", "deploy event"]
        );
        assert_eq!(
            site.run(&included, "includes 1 decision"),
            ["deploy event"; 2]
        );
    }
}

#[test]
fn an_archived_decision_without_its_mark_is_recognized_by_the_rule() {
    let site = Site::start(200);
    site.node.until_is("/v1/status", "/store/hooks", 0);
    edit(&site.node, "raw == 'deploy'", "raw == 'event'");
    site.node.reload();
    assert_eq!(
        site.run("hook resend --skip-decisions", "leaves out 2 decisions"),
        ["", "deploy event"]
    );
}

#[test]
fn a_release_from_quarantine_runs_no_old_decision() {
    let site = Site::start(200);
    let strict =
        "bot: { verify: { type: bearer, secret: sixteen-byte-key }, on_verify_failure: quarantine,";
    edit(&site.node, "bot: { verify: none,", strict);
    site.node.reload();
    for body in ["event", "deploy"] {
        post_to(site.node.ingest, "/webhooks/bot", "", body.as_bytes());
    }
    edit(&site.node, strict, "bot: { verify: none,");
    site.node.reload();
    assert_eq!(
        site.run("quarantine release", ""),
        ["event", "deploy event"]
    );
}

/// A Slack source with these sinks, which all sign as the provider. Each is a name and its further keys.
fn slack(sinks: &[(&str, &str)]) -> String {
    let sink = |(name, keys): &(&str, &str)| {
        format!(
            "{{ name: {name}, type: http, url: 'http://127.0.0.1:9/', sign_as: provider{keys} }}"
        )
    };
    let sinks = Vec::from_iter(sinks.iter().map(sink)).join(", ");
    format!(
        "  chat: {{ provider: slack, secret: sixteen-byte-key, on_no_match: discard, sinks: [{sinks}] }}\n"
    )
}

#[test]
fn two_sinks_that_could_both_answer_fail_every_check_but_the_start() {
    const FAULT: &str = "staging and production could both answer";
    let rivals = slack(&[("staging", ""), ("production", "")]);
    let node = Node::start_as(free_port(), &[], "", &rivals);
    node.until_logged(FAULT);
    expect(&node, "check-config", 78, &[FAULT]);
    edit(&node, "sixteen-byte-key", "another-long-key");
    expect(&node, "reload", 0, &[]);

    for valid in [
        [("staging", ", decisions: none"), ("production", "")],
        [("staging", ""), ("production", ", decisions: provider")],
        [
            ("staging", ", when: body.team_id == 'T1'"),
            ("production", ""),
        ],
    ] {
        node.config(&slack(&valid));
        expect(&node, "check-config", 0, &[]);
        expect(&node, "reload", 0, &[]);
    }
    node.config(&rivals);
    let refused = super::run(&node, "reload");
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains(FAULT));
}
