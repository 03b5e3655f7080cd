//! `on_intake_down: keep` on one node.

use super::senders::{events, send_event, send_signed};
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

#[test]
fn an_event_arrives_once_although_the_outage_outlasts_its_retries() {
    let sink = Sink::start(200);
    let dual = Dual::with_preset(&sink, "n-1", "provider: slack", None);
    dual.lose_log();
    let statuses = [1, 1, 1, 2].map(|number| send_event(dual.0.ingest, number));
    // The node could not recognize the retry of a request without the dedupe key.
    assert_eq!(send_signed(dual.0.ingest, "code", 3, "{}"), 503);
    dual.finish();
    assert_eq!((events(&sink), statuses), (vec![1, 2], [507; 4]));
    dual.until_ready();
    assert_eq!(send_event(dual.0.ingest, 2), 200);
    dual.finish();
    assert_eq!(events(&sink), [1, 2]);
}

#[test]
fn the_events_of_a_provider_that_retries_leave_room_for_one_that_does_not() {
    let sink = Sink::start(200);
    let mut dual = Dual::with_preset(&sink, "n-1", "provider: slack", None);
    let text = fs::read_to_string(dual.0.file()).unwrap();
    let slack = text.lines().find(|line| line.contains("slack")).unwrap();
    let github = slack.replace("code:", "push:").replace("slack", "github");
    let text = text.replace(MEMORY, &format!("{MEMORY}, pending: {{ max_records: 32 }}"));
    dual.0.stop();
    fs::write(dual.0.file(), format!("{text}{github}\n")).unwrap();
    dual.restart();
    dual.until_ready();
    dual.lose_log();
    let kept = |source: &str, first: u32| {
        let send = |number: &u32| {
            let body = json!({ "event_id": number }).to_string();
            send_signed(dual.0.ingest, source, *number, &body) == 507
        };
        (first..first + 20).filter(send).count()
    };
    assert_eq!([kept("code", 0), kept("push", 100)], [4, 12]);
    dual.finish();
    assert_eq!(events(&sink).len(), 16);
}

#[test]
fn a_source_can_refuse_what_its_preset_would_keep() {
    let sink = Sink::start(200);
    let dual = Dual::with_preset(
        &sink,
        "n-1",
        "provider: slack, on_intake_down: refuse",
        None,
    );
    dual.lose_log();
    assert_eq!(send_event(dual.0.ingest, 1), 503);
    dual.finish();
    assert!(events(&sink).is_empty());
}
