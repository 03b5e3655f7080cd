//! The metrics and the history say where a hook's time went.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::harness::*;

const PAUSE: Duration = Duration::from_millis(300);

#[test]
fn the_wait_at_a_paused_sink_is_in_its_metrics_and_in_hook_show() {
    let sink = Sink::start(200);
    let node = Node::start(sink.address);
    node.order("PATCH", crate::SINK, &json!({ "paused": true }));
    let began = Instant::now();
    let id = node.post("app", &json!({}));
    let acknowledged_after = began.elapsed();
    std::thread::sleep(PAUSE);
    node.order("PATCH", crate::SINK, &json!({ "paused": false }));
    node.until_metric("ankusa_dispatch_delivery_latency_seconds_count", 1.0);

    // The history and the latency use the wall clock, in whole milliseconds.
    let at_least = (PAUSE - Duration::from_millis(3)).as_secs_f64();
    let of_sink = |name| node.metric(&format!(r#"{name}{{source_id="app",sink="out"}}"#));
    let latency = of_sink("ankusa_sink_delivery_latency_seconds_total");
    let attempt = of_sink("ankusa_sink_attempt_seconds_total");
    assert!(
        attempt > 0.0 && latency - attempt >= at_least,
        "{latency} {attempt}"
    );

    let stage = |name| {
        node.metric(&format!(
            r#"ankusa_ingest_wait_seconds_sum{{stage="{name}"}}"#
        ))
    };
    assert!(stage("disk") > 0.0);
    assert_eq!(stage("intake_log"), 0.0);
    let whole = node.metric("ankusa_ingest_duration_seconds_sum");
    assert!(stage("disk") + stage("other") <= whole + 1e-9);
    let of_core = |core| node.metric(&format!(r#"ankusa_core_hooks_total{{core="{core}"}}"#));
    assert_eq!(of_core(0) + of_core(1), 1.0);

    let commit_ms = node.ask(&["hook", "show", &id])["commit_ms"]
        .as_u64()
        .unwrap();
    assert!(commit_ms >= (stage("disk") * 1000.0 - 1e-6) as u64);
    assert!(u128::from(commit_ms) <= acknowledged_after.as_millis());
    let mut show = binary();
    show.args(["hook", "show", &id, "--table", "--config"]);
    let shown = stdout_of(show.arg(node.file()));
    let row = shown.lines().find(|line| line.starts_with("20")).unwrap();
    let wait_ms: f64 = row.split_whitespace().nth(4).unwrap().parse().unwrap();
    assert!(wait_ms / 1000.0 >= at_least, "{shown}");
}

mod with_old_release {
    use super::*;

    #[test]
    #[ignore = "needs the program of an earlier release"]
    fn history_with_the_duration_of_a_commit_is_read_after_a_rollback() {
        let sink = Sink::start(200);
        let mut node = Node::start(sink.address);
        let id = node.post("app", &json!({}));
        let path = format!("/v1/hooks/{id}/history");
        node.until_is(&path, "/state", "delivered");
        let new = node.get(&path).1;
        assert!(new["commit_ms"].is_u64(), "{new}");
        node.stop();
        node.start_old_release();
        let old = node.get(&path).1;
        assert_eq!(old["state"], "delivered");
        assert_eq!(old["events"][0]["at"], new["events"][0]["at"]);
    }
}
