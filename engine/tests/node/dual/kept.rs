//! `on_intake_down: keep` on one node.

use super::senders::{events, send_event};
use super::site::bodies;
use super::*;

pub(super) fn in_outage(sink: &Sink) -> Dual {
    let dual = Dual::start(sink.address, MEMORY);
    crate::reload::edit(&dual.0, "  app:\n", "  app:\n    on_intake_down: keep\n");
    dual.0.reload();
    dual.0.ask(&["backup", "now"]);
    dual.log_does("down", "no broker answers");
    dual
}

pub(super) fn send_kept(to: SocketAddr) {
    for number in ["0", "1", "2", "3"] {
        let expected = (507, Some(3), json!({ "error": "intake_unavailable" }));
        assert_eq!(post(to, number, number), expected);
    }
}

#[test]
fn kept_hooks_survive_the_host_once_the_log_has_returned() {
    let failing = Sink::start(503);
    let mut dual = in_outage(&failing);
    send_kept(dual.0.ingest);
    dual.0.until("the count", || dual.view()["pending"] == 4);
    dual.log_does("", "up");
    dual.until_ready();
    assert_eq!(post(dual.0.ingest, "4", "4").0, 201);
    dual.0
        .until("the publishes", || dual.view()["pending"] == 0);

    ankusa_harness::process::kill(&mut dual.0.child).unwrap();
    fs::remove_dir_all(dual.0.dir.path().join("data")).unwrap();
    let sink = Sink::start(200);
    crate::reload::edit(
        &dual.0,
        &failing.address.to_string(),
        &sink.address.to_string(),
    );
    dual.restart();
    dual.0
        .until("the deliveries", || bodies(&sink) == [0, 1, 2, 3, 4]);
}

#[test]
fn another_event_with_the_key_of_a_kept_hook_is_kept_as_a_mismatch() {
    let sink = Sink::start(200);
    let dual = in_outage(&sink);
    assert_eq!(post(dual.0.ingest, "key", "1").0, 507);
    let retry = (507, Some(1), json!({ "error": "intake_pending" }));
    assert_eq!(post(dual.0.ingest, "key", "1"), retry);
    assert_eq!(post(dual.0.ingest, "key", "2").0, 507);
    dual.log_does("", "up");
    dual.0.until("the delivery", || bodies(&sink) == [1]);
    assert_eq!(dual.0.get("/v1/dlq").1["total"], 1);
}

#[test]
fn the_events_of_providers_that_never_retry_arrive_during_an_outage() {
    for provider in ["github", "gitlab", "gitea", "line"] {
        let sink = Sink::start(200);
        let dual = Dual::with_preset(&sink, "n-1", &format!("provider: {provider}"), None);
        dual.lose_log();
        let status = send_event(dual.0.ingest, 1);
        dual.finish();
        assert_eq!((events(&sink), status), (vec![1], 507), "{provider}");
    }
}
