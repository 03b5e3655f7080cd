//! `reply_timeout_ms`.

use std::sync::{Arc, Mutex};

use ankusa_harness::http::Message;

use super::handler::{post, serve, text};
use super::*;
use crate::commands::expect;
use crate::reload::problem;

/// A node with the source `ask`, whose handler does what the body says.
struct Rig {
    node: Node,
    /// The bodies, in the order of their arrival.
    seen: Arc<Mutex<Vec<String>>>,
    /// A body that starts with `wait` gets no response while this is locked.
    gate: Arc<Mutex<()>>,
}

impl Rig {
    fn start(sink_keys: &str) -> Rig {
        let seen = Arc::<Mutex<Vec<String>>>::default();
        let gate = Arc::<Mutex<()>>::default();
        let shared = (Arc::clone(&seen), Arc::clone(&gate));
        let address = serve(move |request| {
            let (seen, gate) = &shared;
            let body = text(&request);
            seen.lock().unwrap().push(body.clone());
            if body.starts_with("wait") {
                drop(gate.lock());
            }
            match body.as_str() {
                "fail" if request.header("x-ankusa-attempt") == Some("1") => {
                    (500, "", "trace".into())
                }
                "large" => (200, "", "x".repeat(65_537)),
                _ => (
                    202,
                    "content-type: text/html\r\ncontent-encoding: identity\r\nset-cookie: a=b\r\n",
                    format!("re: {body}"),
                ),
            }
        });
        let source = format!(
            "  ask: {{ verify: {{ type: bearer, secret: sixteen-byte-key }}, on_verify_failure: accept_flag, on_no_match: discard, \
             dedupe: {{ body: sha256 }}, response: {{ body: fixed }}, sinks: [ {{ type: log }}, \
             {{ name: out, type: http, url: 'http://{address}/', allow_unsigned: true, timeout_ms: 5m, \
             reply_timeout_ms: 50s, {sink_keys} }} ] }}\n"
        );
        let settings = "node: { name: tested, data_dir: ./data, cores: 1 }\n";
        let node = Node::start_as(address, &[], settings, &source);
        Rig { node, seen, gate }
    }

    fn send(&self, headers: &str, body: &str) -> Message {
        post(
            self.node.ingest,
            "/webhooks/ask",
            headers,
            body,
            WAIT_TIMEOUT,
        )
        .unwrap()
    }

    fn ask(&self, body: &str) -> Message {
        self.send("authorization: Bearer sixteen-byte-key\r\n", body)
    }

    /// Flagged requests do not wait.
    fn add_backlog(&self, hooks: usize) {
        for number in 0..hooks {
            assert_eq!(text(&self.send("", &format!("wait {number}"))), "fixed");
        }
    }

    fn replies(&self, result: &str) -> f64 {
        self.node.metric(&format!(
            r#"ankusa_sink_replies_total{{source_id="ask",sink="out",result="{result}"}}"#
        ))
    }
}

#[test]
fn only_the_request_that_caused_a_reply_gets_it_and_a_browser_cannot_run_it() {
    let rig = &Rig::start("when: \"raw != 'skipped'\"");
    let reply = rig.ask("<script>");
    assert_eq!(
        (reply.status(), text(&reply)),
        (Some(202), "re: <script>".into())
    );
    for (name, value) in [
        ("content-type", Some("text/html")),
        ("content-encoding", Some("identity")),
        (
            "content-security-policy",
            Some("sandbox; default-src 'none'"),
        ),
        ("x-content-type-options", Some("nosniff")),
        ("set-cookie", None),
    ] {
        assert_eq!(reply.header(name), value, "{name}");
    }
    std::thread::scope(|scope| {
        for number in 0..40 {
            scope.spawn(move || {
                assert_eq!(text(&rig.ask(&number.to_string())), format!("re: {number}"))
            });
        }
    });
    for response in [
        rig.ask("<script>"),
        rig.ask("skipped"),
        rig.send("", "flagged"),
    ] {
        assert_eq!(text(&response), "fixed");
    }
    reload(&rig.node, "accept_flag", "quarantine");
    assert!(text(&rig.send("", "forged")).contains("quarantined"));
    assert_eq!(rig.replies("returned"), 41.0);
    assert_eq!(problem(&rig.node, "sink_replies_missed"), Value::Null);
}

#[test]
fn a_missed_reply_is_counted_and_the_hook_is_still_delivered() {
    let rig = Rig::start("paused: false");
    let miss = |body, reason| {
        assert_eq!(text(&rig.ask(body)), "fixed");
        assert_eq!(rig.replies(reason), 1.0, "{reason}");
        let problem = problem(&rig.node, "sink_replies_missed");
        assert!(problem["message"].to_string().contains(reason), "{problem}");
    };
    miss("large", "incomplete");
    miss("fail", "failed");
    reload(&rig.node, "paused: false", "paused: true");
    miss("paused", "held");
    reload(&rig.node, "50s, paused: true", "50ms");
    let closed = rig.gate.lock();
    miss("wait", "timeout");
    drop(closed);
    rig.node.until_is("/v1/status", "/queue/waiting", 0);
    let mut seen = rig.seen.lock().unwrap().clone();
    seen.sort();
    assert_eq!(seen, ["fail", "fail", "large", "paused", "wait"]);
}

#[test]
fn a_decision_that_the_handler_does_not_answer_gets_an_error_and_runs_only_in_a_replay() {
    let rig =
        Rig::start("decisions: \"raw != 'event'\", when: \"raw != 'skipped'\", paused: false");
    let until_dead = |count| rig.node.until_is("/v1/status", "/queue/dead", count);
    for response in [
        rig.ask("skipped"),
        rig.send("", "flagged"),
        rig.ask("large"),
    ] {
        assert_eq!(response.status(), Some(502));
    }
    until_dead(2);
    reload(&rig.node, "accept_flag", "quarantine");
    let quarantined = rig.send("authorization: Bearer the-rotated-token\r\n", "quarantined");
    assert_eq!(quarantined.status(), Some(502));
    reload(
        &rig.node,
        "sixteen-byte-key",
        "[sixteen-byte-key, the-rotated-token]",
    );
    expect(&rig.node, "quarantine release --yes --wait", 0, &[]);
    until_dead(3);
    reload(&rig.node, "paused: false", "paused: true");
    assert_eq!(rig.ask("paused").status(), Some(502));
    until_dead(4);
    reload(&rig.node, "paused: true", "paused: false");
    assert_eq!(text(&rig.ask("event")), "fixed");
    rig.node.until_is("/v1/status", "/queue/waiting", 0);
    assert_eq!(*rig.seen.lock().unwrap(), ["large", "event"]);

    reload(&rig.node, "50s", "200ms");
    let closed = rig.gate.lock();
    assert_eq!(rig.ask("wait").status(), Some(504));
    until_dead(5);
    drop(closed);
    expect(
        &rig.node,
        "replay start --include-decisions --yes --wait",
        0,
        &[],
    );
    rig.node.until_is("/v1/status", "/queue/waiting", 0);
    until_dead(0);
    assert!(rig.seen.lock().unwrap().contains(&"paused".into()));
}

#[test]
fn the_attempt_goes_ahead_of_the_backlog_unless_the_sink_is_ordered() {
    for (keys, position) in [("concurrency: 1", 1), ("ordered: true", 5)] {
        let rig = Rig::start(keys);
        std::thread::scope(|scope| {
            let _closed = rig.gate.lock();
            rig.add_backlog(5);
            rig.node
                .until("the first attempt", || rig.seen.lock().unwrap().len() == 1);
            scope.spawn(|| assert_eq!(text(&rig.ask("question")), "re: question"));
            rig.node
                .until("the question", || view(&rig.node, "ask")["waiting"] == 5);
        });
        assert_eq!(rig.seen.lock().unwrap()[position], "question", "{keys}");
    }
}

#[test]
fn the_attempt_passes_an_automatic_limit_but_not_a_rate() {
    let rig = Rig::start("concurrency: auto");
    let _closed = rig.gate.lock();
    rig.add_backlog(40);
    rig.node
        .until("the limit", || view(&rig.node, "ask")["in_flight"] == 4);
    assert_eq!(text(&rig.ask("first")), "re: first");
    reload(&rig.node, "50s", "50s, rate: 0.0001");
    assert_eq!(text(&rig.ask("second")), "re: second");
    reload(&rig.node, "50s", "500ms");
    assert_eq!(text(&rig.ask("third")), "fixed");
    assert!(!rig.seen.lock().unwrap().contains(&"third".into()));
}

#[test]
fn settings_that_cannot_reply_are_refused() {
    let sink = "type: http, url: 'https://a.example', allow_unsigned: true, reply_timeout_ms: 1s";
    for (config, error) in [
        (
            "sources: { a: { verify: none, sinks: [{ SINK }, { name: b, SINK }] } }",
            "only one sink",
        ),
        (
            "sources: { a: { verify: none, split: $, sinks: [{ SINK }] } }",
            "combined with split",
        ),
        (
            "wal: { type: none }\nsources: { a: { verify: none, sinks: [{ SINK }] } }",
            "replies cannot be used",
        ),
        (
            "sources: { a: { verify: none, sinks: [{ SINK, decisions: provider }] } }",
            "needs a preset that has decisions",
        ),
        (
            "sources: { a: { verify: none, sinks: [{ SINK, reply_headers: Content-Security-Policy }] } }",
            "controls browsers",
        ),
        (
            "lifecycle: { sinks: [{ SINK }] }",
            "not supported for lifecycle events",
        ),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, config.replace("SINK", sink)).unwrap();
        let output = binary()
            .args(["check-config", "-c"])
            .arg(file.path())
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && text.contains(error), "{text}");
    }
}
