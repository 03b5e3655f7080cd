//! The data that release 0.14.0 was the first to store. `fixtures/make-0.14` describes it.

use std::fs;
use std::path::Path;

use aws_lc_rs::hmac;
use serde_json::json;

use super::commands::expect;
use super::harness::{Node, Sink, post_to};
use super::release_0_3::{list, unpack};
use super::release_0_8::{old_response, start_writer};
use super::reload::edit;

/// The path and the body of each request that the handler has got since the last call, once nothing waits.
fn take_delivered(node: &Node, handler: &Sink) -> Vec<String> {
    node.until_is("/v1/status", "/queue/waiting", 0);
    let seen = std::mem::take(&mut *handler.seen.lock().unwrap());
    Vec::from_iter(seen.into_iter().map(|(head, body)| {
        let path = head.split(' ').nth(1).unwrap();
        format!("{path} {}", String::from_utf8(body).unwrap())
    }))
}

/// Sends the event `first` of the source `payments` again.
fn pay_again(node: &Node, query: &str) {
    let body = br#"{"events":[{"id":"first"}]}"#;
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"the-secret-of-a-fixture");
    let header = format!(
        "webhook-signature: {}\r\ncontent-type: application/json\r\n",
        hex::encode(hmac::sign(&key, body))
    );
    let path = format!("/webhooks/payments?{query}");
    assert_eq!(post_to(node.ingest, &path, &header, body).0 / 100, 2);
}

fn assert_whole(home: &Path) {
    let (handler, file) = (Sink::start(200), home.join("ankusa.yml"));
    let text = fs::read_to_string(&file).unwrap();
    let text = text.replace("127.0.0.1:9000", &handler.address.to_string());
    fs::write(file, text.replace(", paused: true", "")).unwrap();
    let node = start_writer(home, "");
    let decision = r#"/audit {"command":"/deploy"}"#;
    node.until("the decision", || handler.ids().count() > 0);
    assert_eq!(take_delivered(&node, &handler), [decision]);

    let first = old_response(home, "first.json");
    let history = format!("/v1/hooks/{}/history", first["id"].as_str().unwrap());
    assert!(node.get(&history).1["commit_ms"].is_u64());

    let source = json!({ "name": "deleted", "verify": "none", "sinks": [{ "type": "log" }] });
    let created = node.order("POST", "/v1/tenants/acme/sources", &source).1;
    assert_eq!(created["revision"], 2, "{created}");

    let job = list(&node, "/v1/replays", "id");
    let job = job[0][0].as_str().unwrap();
    expect(&node, &format!("replay resume {job} --rate 100"), 0, &[]);
    node.until_is(&format!("/v1/replays/{job}"), "/state", "done");
    let mut replayed = take_delivered(&node, &handler);
    replayed.sort();
    assert!(
        matches!(&replayed[..], [second, third] if second.contains("second") && third.contains("third")),
        "{replayed:?}"
    );

    // Only their marks keep these hooks from passing a filter that is false for them.
    edit(&node, "body.customer.name", "body.customer[0].name");
    node.reload();
    expect(&node, "replay start --yes --wait", 0, &[]);
    pay_again(&node, "shop=eu");
    pay_again(&node, "shop=us");
    assert_eq!(take_delivered(&node, &handler), [""; 0]);
    let mut dead = list(&node, "/v1/dlq", "source reason");
    dead.as_array_mut()
        .unwrap()
        .sort_by_key(ToString::to_string);
    let expected = [
        ["managed", "filter"],
        ["orders", "filter"],
        ["payments", "mismatch"],
    ];
    assert_eq!(dead, json!(expected));
}

#[test]
fn an_upgraded_node_keeps_its_marks_its_bare_keys_and_the_position_of_its_replay() {
    assert_whole(unpack("node-0.14.0").path());
}

#[test]
fn a_replacement_finds_them_in_the_backup() {
    let fixture = unpack("node-0.14.0");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    assert_whole(fixture.path());
}
