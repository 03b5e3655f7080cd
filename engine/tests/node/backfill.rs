//! `backfill`, against a server on loopback that follows GitHub's description of its deliveries API.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ankusa_harness::http;
use aws_lc_rs::hmac;
use serde_json::{Value, json};

use crate::commands::expect;
use crate::harness::*;

const SECRET: &str = "0123456789abcdef";
/// Odd IDs from here on have no exact floating-point form.
const FIRST_ID: u64 = (1 << 62) + 1;

#[derive(Default)]
pub(crate) struct State {
    /// Oldest first.
    rows: Vec<Value>,
    pub(crate) node: Option<SocketAddr>,
    /// The heads of the requests to the API.
    pub(crate) requests: Vec<String>,
    /// The status and headers with which the next requests are refused.
    refusals: Vec<(u16, &'static str)>,
    /// The end of the last `Retry-After`, and whether a request came before it.
    paused_until: Option<Instant>,
    was_early: bool,
    /// Whether deliveries are signed with another secret.
    is_misconfigured: bool,
    /// Each status is the response to the next request whose head has the text.
    faults: Vec<(&'static str, u16)>,
}

#[derive(Clone)]
pub(crate) struct GitHub(SocketAddr, Arc<Mutex<State>>);

impl GitHub {
    pub(crate) fn start(base: &'static str) -> GitHub {
        let state = Arc::<Mutex<State>>::default();
        let server = GitHub(([127, 0, 0, 1], 0).into(), Arc::clone(&state));
        GitHub(
            respond_with(move |request| server.respond(base, request.head)),
            state,
        )
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.1.lock().unwrap()
    }

    fn respond(&self, base: &str, head: String) -> (u16, String, String) {
        let mut state = self.state();
        state.requests.push(head.clone());
        state.was_early |= state
            .paused_until
            .is_some_and(|until| Instant::now() < until);
        if let Some((status, headers)) = state.refusals.pop() {
            state.paused_until = headers
                .contains("retry-after")
                .then(|| Instant::now() + Duration::from_secs(1));
            return (status, headers.into(), "{}".into());
        }
        if let Some(at) = state
            .faults
            .iter()
            .position(|(text, _)| head.contains(text))
        {
            let body = r#"{"message":"You have exceeded a secondary rate limit."}"#;
            return (state.faults.remove(at).1, String::new(), body.into());
        }
        let words: Vec<_> = head.split(' ').collect();
        let rest = words[1]
            .strip_prefix(&format!("{base}/deliveries"))
            .unwrap();
        if let Some(query) = rest.strip_prefix("?per_page=100") {
            let end = query
                .strip_prefix("&cursor=v1%3D")
                .map_or(state.rows.len(), |end| end.parse().unwrap());
            let start = end.saturating_sub(100);
            // The link names a port on which nothing listens: only its cursor may be used.
            let link = format!(
                "link: <http://127.0.0.1:1/a>; rel=\"prev\", <http://127.0.0.1:1/b?per_page=100&cursor=v1%3D{start}>; rel=\"next\"\r\n"
            );
            let page: Value = state.rows[start..end].iter().rev().cloned().collect();
            return (
                200,
                if start > 0 { link } else { String::new() },
                page.to_string(),
            );
        }
        let id: u64 = rest[1..]
            .strip_suffix("/attempts")
            .unwrap()
            .parse()
            .unwrap();
        let row = state
            .rows
            .iter()
            .find(|row| row["id"] == id && words[0] == "POST");
        let guid = row.unwrap()["guid"].as_str().unwrap().to_owned();
        drop(state);
        self.deliver(&guid, true);
        (202, String::new(), "{}".into())
    }

    /// Sends an event to the node, and records the attempt.
    fn deliver(&self, guid: &str, is_redelivery: bool) {
        let (node, is_misconfigured) = {
            let state = self.state();
            (state.node, state.is_misconfigured)
        };
        let key = hmac::Key::new(
            hmac::HMAC_SHA256,
            if is_misconfigured {
                b"other"
            } else {
                SECRET.as_bytes()
            },
        );
        let request = format!(
            "POST /webhooks/code HTTP/1.1\r\nhost: a\r\nx-github-delivery: {guid}\r\nx-hub-signature-256: sha256={}\r\ncontent-length: {}\r\n\r\n{guid}",
            hex::encode(hmac::sign(&key, guid.as_bytes())),
            guid.len()
        );
        let status = node.and_then(|node| {
            let mut stream = http::connect(node, WAIT_TIMEOUT).ok()?;
            stream.write_all(request.as_bytes()).ok()?;
            Some(read_answer(&mut stream)?.0)
        });
        self.record(guid, is_redelivery, status.unwrap_or(0), 0);
    }

    pub(crate) fn record(&self, guid: &str, is_redelivery: bool, status: u16, age_s: i64) {
        let at = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() - age_s).unwrap();
        let rows = &mut self.state().rows;
        rows.push(json!({
            "id": FIRST_ID + 2 * rows.len() as u64, "guid": guid, "delivered_at": at.to_string(), "redelivery": is_redelivery,
            "duration": 0.1, "status": if status == 201 { "OK" } else { "failed to connect to host" }, "status_code": status,
            "event": "push", "action": null, "installation_id": null, "repository_id": 1, "throttled_at": null,
        }));
    }

    pub(crate) fn redeliveries(&self) -> usize {
        self.state()
            .rows
            .iter()
            .filter(|row| row["redelivery"] == true)
            .count()
    }

    pub(crate) fn source(&self, sink: &Sink, mut backfill: Value) -> Value {
        (backfill["api_url"], backfill["rate"]) =
            (format!("http://{}/api/v3/", self.0).into(), 1000.into());
        let sinks = json!([{ "type": "http", "url": format!("http://{}/", sink.address), "allow_unsigned": true }]);
        json!({ "provider": "github", "secret": SECRET, "backfill": backfill, "sinks": sinks })
    }

    /// Starts a node and waits for the end of its first run.
    fn node(&self, sink: &Sink, backfill: Value, env: &[(&str, &str)]) -> Node {
        let node = Node::start_as(
            sink.address,
            env,
            "",
            &format!("  code: {}\n", self.source(sink, backfill)),
        );
        self.state().node = Some(node.ingest);
        node.until("the first run", || !view(&node)["last"].is_null());
        node
    }
}

pub(crate) fn view(node: &Node) -> Value {
    node.get("/v1/tenants/default/sources/code/backfill").1
}

fn problem(node: &Node, code: &str) -> Option<Value> {
    let status = node.get("/v1/status").1;
    // A starting node has no status yet.
    let mut problems = status["problems"].as_array()?.iter();
    problems.find(|problem| problem["code"] == code).cloned()
}

fn fault(node: &Node, fault: &str) -> f64 {
    node.metric(&format!(
        r#"ankusa_source_backfill_fault{{source_id="code",fault="{fault}"}}"#
    ))
}

fn bodies(sink: &Sink) -> Vec<Vec<u8>> {
    sink.seen
        .lock()
        .unwrap()
        .iter()
        .map(|(_, body)| body.clone())
        .collect()
}

#[test]
fn all_500_events_of_an_outage_reach_the_sink_once() {
    let (github, sink) = (GitHub::start("/api/v3/repos/o/r/hooks/7"), Sink::start(200));
    (0..300).for_each(|n| github.record(&format!("old-{n}"), false, 201, 7200));
    let mut node = github.node(
        &sink,
        json!({ "repository": "o/r", "hook_id": 7, "token": "t0ken" }),
        &[],
    );
    assert_eq!(view(&node)["last"]["examined"], 300);
    // The node has this hook, but GitHub did not get the response.
    github.deliver("late", false);
    github.state().rows[300]["status_code"] = 0.into();
    node.until("the delivery", || {
        view(&node)["position"].is_u64() && bodies(&sink).len() == 1
    });

    node.stop();
    (0..500).for_each(|n| github.deliver(&format!("event-{n}"), false));
    github.state().refusals = vec![(429, "retry-after: 1\r\n")];
    node.child = node.run_again();
    // Each redelivery waits for a disk sync, so on a busy host all of them can outlast one wait.
    for count in (50..=500_usize).step_by(50) {
        node.until("more redeliveries", || github.redeliveries() >= count);
    }
    let run = node.until_some("the run", || {
        Some(view(&node)["last"].clone()).filter(|run| !run.is_null())
    });
    assert_eq!(
        json!([
            run["examined"],
            run["failed"],
            run["requested"],
            run["error"]
        ]),
        json!([501, 501, 501, null])
    );
    node.until("the deliveries", || {
        BTreeSet::from_iter(bodies(&sink)).len() == 501
    });
    expect(
        &node,
        "source backfill --source code --since 3h",
        0,
        &["examined: 1302", "never succeeded: 0."],
    );
    assert_eq!((bodies(&sink).len(), github.redeliveries()), (501, 501));
    let state = github.state();
    assert!(
        !state.was_early
            && state
                .requests
                .iter()
                .all(|head| head.contains("authorization: Bearer t0ken\r\n"))
    );
    assert!(!node.log().contains("t0ken"));
}

#[test]
fn failures_show_in_status_and_the_command_repeats_what_was_given_up() {
    let (github, sink) = (GitHub::start("/api/v3/orgs/o/hooks/7"), Sink::start(200));
    let settings = json!({ "organization": "o", "hook_id": 7, "token": "t", "interval_ms": "1s", "max_attempts": 2 });
    let mut node = github.node(&sink, settings, &[]);
    github.state().is_misconfigured = true;
    github.deliver("refused", false);
    let found = node.until_some("giving up", || problem(&node, "backfill_gave_up"));
    assert!(
        found["next_step"]
            .as_str()
            .unwrap()
            .contains("--source code --since 2h"),
        "{found}"
    );
    node.until("the gauge", || fault(&node, "gave_up") == 1.0);
    assert_eq!(fault(&node, "failing"), 0.0);
    let began_at = view(&node)["last"]["began_at"].clone();
    node.until("the position is stored", || {
        view(&node)["last"]["began_at"] != began_at
    });

    node.stop();
    github.state().refusals = vec![(301, "location: /elsewhere\r\n"); 1000];
    node.child = node.run_again();
    let found = node.until_some("the failure", || problem(&node, "backfill_failing"));
    assert!(
        found["message"].as_str().unwrap().contains("301"),
        "{found}"
    );
    node.until("the gauge", || fault(&node, "failing") == 1.0);
    assert_eq!(view(&node)["given_up"], json!(["refused"]));
    expect(
        &node,
        "source backfill --source code --since 1h",
        1,
        &["301"],
    );

    github.state().refusals.clear();
    github.state().is_misconfigured = false;
    let listed = expect(
        &node,
        "source backfill --source code --since 1h --dry-run --json",
        0,
        &["refused"],
    );
    assert!(listed.contains(&format!("\"{FIRST_ID}\"")), "{listed}");
    assert_eq!((github.redeliveries(), bodies(&sink).len()), (2, 0));
    expect(
        &node,
        "source backfill --source code --since 1h",
        0,
        &["requested: 1."],
    );
    node.until("the repair", || {
        bodies(&sink).len() == 1
            && ["backfill_gave_up", "backfill_failing"]
                .iter()
                .all(|code| problem(&node, code).is_none())
    });
    node.until("the gauges", || {
        fault(&node, "gave_up") + fault(&node, "failing") == 0.0
    });
    assert!(!github.state().requests.concat().contains("elsewhere"));
    expect(
        &node,
        "source backfill --source app --since 1h",
        1,
        &["no backfill setting"],
    );
}

#[test]
fn a_failed_page_is_retried_at_its_cursor_and_a_throttled_request_is_no_attempt() {
    let (github, sink) = (GitHub::start("/api/v3/orgs/o/hooks/7"), Sink::start(200));
    let settings = json!({ "organization": "o", "hook_id": 7, "token": "t", "interval_ms": "1s", "max_attempts": 1 });
    github.record("missed", false, 503, 7200);
    (0..250).for_each(|n| github.record(&format!("old-{n}"), false, 201, 3600));
    github.state().faults = vec![("cursor=v1%3D51", 502), ("POST", 422), ("POST", 422)];
    let node = github.node(&sink, settings, &[]);
    node.until("the redelivery", || bodies(&sink) == [b"missed"]);
    assert_eq!(view(&node)["given_up"], json!([]));
    // Later runs list only the first page, although the event on the last one is still open.
    let requests = github.state().requests.concat();
    let count = |text| requests.matches(text).count();
    assert_eq!(
        ["cursor=v1%3D151", "cursor=v1%3D51", "POST"].map(count),
        [1, 2, 3]
    );
    github.state().faults = vec![("GET", 403)];
    node.until_some("the pause", || problem(&node, "backfill_rate_limited"));
    assert_eq!(problem(&node, "backfill_failing"), None);
}

#[test]
fn a_failed_event_that_leaves_the_window_is_reported_as_a_gap() {
    let (github, sink) = (GitHub::start("/api/v3/orgs/o/hooks/7"), Sink::start(200));
    github.record("missed", false, 503, 7200);
    github.state().is_misconfigured = true;
    let settings = json!({ "organization": "o", "hook_id": 7, "token": "t", "window_ms": "180m" });
    let node = github.node(&sink, settings, &[]);
    assert_eq!(problem(&node, "backfill_gap"), None);

    crate::reload::edit(&node, "\"180m\"", "\"1h\"");
    node.reload();
    node.until_some("the gap", || problem(&node, "backfill_gap"));
    node.until("the gauge", || fault(&node, "gap") == 1.0);
    assert_eq!(fault(&node, "failing") + fault(&node, "gave_up"), 0.0);
}

#[test]
fn an_app_signs_its_requests_and_the_egress_rules_apply() {
    let (github, sink) = (GitHub::start("/api/v3/app/hook"), Sink::start(200));
    let pem = Command::new("openssl")
        .args(["genrsa", "-traditional", "2048"])
        .output()
        .unwrap()
        .stdout;
    let der = x509_parser::pem::parse_x509_pem(&pem).unwrap().1.contents;
    let settings = json!({ "app_id": "12", "private_key": String::from_utf8(pem).unwrap() });
    let env = [
        ("ANKUSA_EGRESS_ALLOW_PRIVATE", "false"),
        ("ANKUSA_SOURCE_STORE_TYPE", "persistent"),
    ];
    let closed = github.node(&sink, settings.clone(), &env);
    assert!(problem(&closed, "backfill_failing").is_some() && github.state().requests.is_empty());
    let mut managed = github.source(&sink, settings.clone());
    managed["name"] = "a".into();
    let (status, refusal) = closed.order("POST", "/v1/tenants/acme/sources", &managed);
    assert!(
        status == 400
            && refusal
                .to_string()
                .contains("only in the configuration file"),
        "{refusal}"
    );

    let _node = github.node(&sink, settings, &[]);
    let head = github.state().requests[0].clone();
    let token = head
        .split("Bearer ")
        .nth(1)
        .unwrap()
        .lines()
        .next()
        .unwrap();
    let pair = aws_lc_rs::signature::RsaKeyPair::from_der(&der).unwrap();
    let key = jsonwebtoken::DecodingKey::from_rsa_der(
        aws_lc_rs::signature::KeyPair::public_key(&pair).as_ref(),
    );
    let validation = jsonwebtoken::Validation::new(jsonwebtoken::Algorithm::RS256);
    assert_eq!(
        jsonwebtoken::decode::<Value>(token, &key, &validation)
            .unwrap()
            .claims["iss"],
        12
    );
}

#[test]
fn a_run_starts_when_a_running_node_becomes_ready_again() {
    let (github, sink) = (GitHub::start("/api/v3/orgs/o/hooks/7"), Sink::start(500));
    let settings = json!({ "organization": "o", "hook_id": 7, "token": "t", "interval_ms": "1h" });
    let node = github.node(&sink, settings, &[("ANKUSA_WAL_MAX_LIVE_HOOKS", "1000")]);
    while node
        .call(node.ingest, "POST", "/webhooks/app", Some(&json!({})))
        .0
        == 201
    {}
    github.record("missed", false, 503, 0);
    node.until("unready", || node.get("/ready").0 == 503);
    expect(
        &node,
        "source backfill --source code --since 1h",
        1,
        &["not ready"],
    );
    assert_eq!(github.state().requests.len(), 1);
    node.until("the redelivery", || {
        sink.status.store(200, std::sync::atomic::Ordering::SeqCst);
        expect(&node, "sink retry --source app", 0, &[]);
        bodies(&sink).contains(&b"missed".to_vec())
    });
}

#[test]
fn incomplete_settings_are_refused() {
    let valid = "wal: { type: disk }\nsources: { a: { provider: github, secret: s, sinks: [{ type: file, path: out }],
        backfill: { repository: o/r, hook_id: 1, token: t } } }";
    let load =
        |file: &str| ankusa_config::load_bytes(file.as_bytes(), "f".as_ref(), &Default::default());
    assert!(load(valid).is_ok());
    for (from, to, expected) in [
        (
            "disk",
            "none",
            "backfill cannot be used with wal.type: none",
        ),
        ("secret: s", "secret: s, dedupe: none", "needs dedupe"),
        ("o/r", "o/..", "OWNER/REPOSITORY"),
        ("o/r", "o/r, organization: o", "exactly one of"),
        (" hook_id: 1,", "", "hook_id: is required with repository"),
        ("token: t", "token: 't t'", "printable ASCII"),
        (
            "token: t",
            "token: t, interval_ms: 1h, window_ms: 1h",
            "twice interval_ms",
        ),
        (
            "repository: o/r, hook_id: 1, token: t",
            "app_id: 1, private_key: k",
            "not an RSA private key",
        ),
    ] {
        let error = load(&valid.replace(from, to)).err().unwrap().to_string();
        assert!(error.contains(expected), "{to}: {error}");
    }
}
