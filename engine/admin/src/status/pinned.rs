//! A snapshot test of the problems and notifications for each state of a store, log, backup, sink and peer, and of
//! each text of `at_risk`. The expected results are in `pinned.txt`, where cases with the same result share an
//! entry.

use std::collections::BTreeMap;

use ankusa_api::Status;
use ankusa_backup::Placement;
use ankusa_config::Config;
use ankusa_cores::log::Obstacle;
use ankusa_delivery::dispatch::retry::dead_code::cause_named;
use ankusa_problems::{Listed, Problem};
use serde_json::{Value, json};

use super::capacity::Limit;
use super::{problems, risk, senders, watch};
use crate::fleet;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/status/pinned.txt");
const HEADER: &str = "# `UPDATE_PROBLEMS=1 drills/test admin status::pinned` writes this file.\n";
const FAILURES: &str = "status:400 status:401 status:403 status:404 status:405 status:408 status:410 status:421 status:422 \
    status:429 status:500 status:503 redirect:301 redirect:302 redirect:308 timeout connect resolve tls egress_refused file \
    broker throttled token transform success_when";

/// The names of the cases that have each result.
#[derive(Default)]
struct Results(BTreeMap<String, Vec<String>>);

impl Results {
    fn add_text(&mut self, case: &str, text: String) {
        self.0.entry(text).or_default().push(case.into());
    }

    fn add(&mut self, case: &str, problems: Vec<Problem>) {
        let listed = problems.into_iter().map(|problem| Listed {
            problem,
            acknowledged_until: None,
        });
        for listed in senders::for_notification(listed.collect()) {
            let data = watch::notice("a", listed).data;
            let [id, severity, message, next_step] = ["id", "severity", "message", "next_step"]
                .map(|name| data[name].as_str().expect(name));
            self.add_text(case, format!("{id} ({severity}): {message}"));
            self.add_text(case, format!("{id}, next step: {next_step}"));
        }
    }
}

/// Builds a status from JSON. It also sets the typed causes, which a response has only as text.
pub(super) fn status(members: Value) -> Status {
    let mut status: Status = serde_json::from_value(members).expect("a status");
    for sink in &mut status.sinks {
        sink.failure.cause = sink.failure.last_failure.as_deref().and_then(cause_named);
    }
    if let Some(log) = &mut status.intake {
        let reason = log.reason.as_deref().unwrap_or_default();
        log.obstacle = reason
            .starts_with("intake_truncated")
            .then_some(Obstacle::Truncated);
    }
    status
}

fn of_node(results: &mut Results) {
    for (part, states) in [
        ("store", "up recovering full stalled down"),
        ("intake", "up recovering down"),
        ("backup", "none fresh stale"),
    ] {
        for state in states.split(' ') {
            let members = json!({ "state": state, "reason": "why", "error": "why", "free_bytes": 15, "min_free_bytes": 10 });
            let status = status(json!({ part: members }));
            results.add(
                &format!("{part}/{state}"),
                problems::find(&status, Default::default(), Limit::Disk, |_| 0),
            );
        }
    }
}

fn of_sinks(results: &mut Results) {
    let mut add = |mode: &str, breaker: &str, symptom: &str, failure: &str| {
        let mut sink = json!({
            "tenant": "default", "source": "pay", "sink": "app", "type": "http", "breaker": breaker,
            "waiting": u64::from(symptom != "test_rejected"), "last_failure": failure, "last_failure_at": 0,
        });
        sink[symptom] = match symptom {
            "dead" | "repeatedly_failed" => json!(1),
            "failing_event_types" | "partly_accepted_event_types" => json!(["push"]),
            _ => json!(true),
        };
        let status = status(json!({ "mode": mode, "sinks": [sink] }));
        results.add(
            &format!("{mode}/{breaker}/{symptom}/{failure}"),
            problems::of_sink(&status, &status.sinks[0]),
        );
    };
    for failure in FAILURES.split(' ') {
        add("disk", "open", "partly_accepted_event_types", failure);
        add("disk", "closed", "redirecting", failure);
    }
    let symptoms = "paused rejecting test_rejected hanging timing_out queueing dead repeatedly_failed failing_event_types";
    for symptom in symptoms.split(' ') {
        add("dual", "closed", symptom, "timeout");
        add("dual", "half_open", symptom, "timeout");
    }
    add("none", "closed", "still_failing", "status:500");
}

/// Adds the cases for each state of another node. `newer` stands for a state that a later release may add.
fn of_peers(results: &mut Results) {
    let mut add = |case: String, peer: Value, settings: Value| {
        let nodes = json!({ "node": "a", "shared": true, "items": [peer], "settings": settings });
        let nodes = serde_json::from_value(nodes).expect("a list of nodes");
        results.add(&case, fleet::problems::find(&nodes));
    };
    for rescue in "waiting requested running complete incomplete reopened newer".split(' ') {
        let peer = |state: &str, presence: Option<&str>| {
            json!({
                "id": "b", "state": state, "presence": presence, "undelivered": 1, "backup_at": 0,
                "rescue": { "state": rescue, "by": "a", "faults": ["a fault"], "warnings": ["a warning"] },
            })
        };
        for state in "live silent rescued retired no_heartbeat newer".split(' ') {
            add(format!("{state}/{rescue}"), peer(state, None), Value::Null);
        }
        for presence in ["running", "unknown", "absent"] {
            add(
                format!("{presence}/{rescue}"),
                peer("no_heartbeat", Some(presence)),
                Value::Null,
            );
        }
    }
    for state in "current unavailable invalid forked newer".split(' ') {
        add(
            state.into(),
            json!({ "id": "a" }),
            json!({ "state": state }),
        );
    }
}

fn at_risk(
    config: &Config,
    placement: &Placement,
    backup: &str,
    has: impl Fn(char) -> bool,
) -> String {
    let status = status(json!({
        "backup": { "state": backup },
        "intake": { "reason": has('g').then_some("intake_truncated: why") },
        "replacement_unsafe": Vec::from_iter(has('k').then_some("backup.store")),
        "queue": { "quarantined_not_backed_up": u64::from(has('q')) },
    }));
    risk::at_risk(config, placement, &status)
}

/// Adds the cases for `at_risk`. Each letter is a condition: `a` a local archive, `b` only local backups, `l` a
/// local intake log, `g` a gap in the log, `k` changed keys, `m` a mount, and `q` a quarantined hook.
fn of_risks(results: &mut Results) {
    let backups = "backup: { enabled: true, max_age_ms: 1h, signing_key: a-key-of-some-length, store: { type: local, root: /b } }";
    let dual =
        |log: &str| format!("wal: {{ type: dual }}\nintake: {{ node_id: a, {log} }}\n{backups}");
    for (mode, yaml, conditions) in [
        ("none", "wal: { type: none }".into(), "- k"),
        ("disk", backups.into(), "- b q akmq"),
        (
            "kafka",
            dual("type: kafka, kafka: { brokers: ['127.0.0.1:9'] }"),
            "- a b g k m q aq ak kq gk agq",
        ),
        ("bucket", dual("type: bucket"), "- a q k l bl"),
    ] {
        let config = ankusa_config::testing::for_test(&yaml);
        for letters in conditions.split(' ') {
            let has = |letter: char| letters.contains(letter);
            let placement = Placement {
                unsafe_fs: None,
                has_local_archive: has('a'),
                has_only_local_backups: has('b'),
                has_local_log: has('l'),
                store_mount: has('m').then(|| "/b (nfs)".into()),
            };
            for backup in ["off", "none", "fresh", "stale"] {
                let text = at_risk(&config, &placement, backup, has);
                results.add_text(
                    &format!("{mode}/{backup}/{letters}"),
                    format!("at_risk: {text}"),
                );
            }
        }
    }
}

#[test]
fn every_case_has_its_pinned_result() {
    let mut results = Results::default();
    of_node(&mut results);
    of_sinks(&mut results);
    of_peers(&mut results);
    of_risks(&mut results);
    let mut text = HEADER.to_owned();
    for (result, cases) in results.0 {
        text += &format!("{result}\n    {}\n", cases.join(" "));
    }
    if std::env::var_os("UPDATE_PROBLEMS").is_some() {
        std::fs::write(FILE, &text).expect(FILE);
    }
    let pinned = std::fs::read_to_string(FILE).expect(FILE);
    for (found, pinned) in text.lines().zip(pinned.lines()) {
        assert_eq!(found, pinned, "{HEADER}");
    }
    assert_eq!(text.len(), pinned.len(), "{HEADER}");
}
