//! Named credentials and encrypted sources on nodes that share a store.

use super::*;
use crate::monitoring::access::{add_credentials, ask, get};

#[test]
fn a_peer_without_the_credential_applies_its_tenant_and_names_its_actor() {
    let fleet = Fleet::new(422);
    let [a, b] = fleet.pair();
    assert_eq!(b.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    let (foreign, own) = (
        make_dead_letters(&b, 1).remove(0),
        b.post("acme/pay", &json!(1)),
    );
    b.until("the dead letter", || queue(&b)["dead"] == 2);
    add_credentials(&a);
    for scope in ["scope=fleet", "node=b"] {
        let get = |path: &str| get(&a, "acme-viewer", &format!("/v1/{path}?{scope}"));
        for path in ["dlq", "events", "history", "status", "tenants", "traffic"] {
            let text = get(path).1.to_string();
            assert!(
                text.contains("acme") && !text.contains("default"),
                "{path}: {text}"
            );
        }
        assert_eq!(
            [&own, &foreign].map(|id| get(&format!("hooks/{id}/history")).1["state"].clone()),
            ["dead", "unknown"]
        );
    }
    assert_eq!(get(&a, "acme-admin", "/v1/config?node=b").0, 403);
    let purge = |name| {
        ask(
            &a,
            name,
            "POST /v1/dlq/purge?scope=fleet",
            &json!({ "all": true }),
        )
    };
    assert_eq!(purge("operator").0, 403);
    assert_eq!(purge("acme-admin").1["purged"], 1);
    assert_eq!(b.audit()[0]["actor"], "acme-admin");
    let ids = json!({ "ids": [own, foreign] });
    let erased = ask(&a, "acme-admin", "POST /v1/erasures?scope=fleet", &ids).1;
    assert_eq!(json!([erased["ids"], queue(&b)["dead"]]), json!([[own], 1]));

    let sink = format!("{SOURCES}/pay/sinks/out");
    let set = |paused: bool| {
        ask(
            &a,
            "acme-operator",
            &format!("PATCH {sink}"),
            &json!({ "paused": paused }),
        )
        .0
    };
    assert_eq!([set(true), set(false)], [200; 2]);
    assert_eq!(b.order("PATCH", &sink, &json!({ "paused": true })).0, 200);
    assert_eq!([set(true), set(false)], [200, 403]);
    assert_eq!(
        ask(
            &a,
            "acme-admin",
            &format!("DELETE {SOURCES}/pay"),
            &Value::Null
        )
        .0,
        204
    );
}

fn has_text(path: &std::path::Path, text: &str) -> bool {
    let found = std::process::Command::new("grep")
        .args(["-rqF", text])
        .arg(path)
        .status();
    found.unwrap().success()
}

/// Starts a stopped node with `secrets`, and returns the status of a hook for its managed source. Returns
/// `None` if the node refuses to start.
fn try_with(node: &mut Node, secrets: &str) -> Option<u16> {
    let file = fs::read_to_string(node.file()).unwrap();
    fs::write(node.file(), format!("secrets: {{ {secrets} }}\n{file}")).unwrap();
    let mut child = node.run_again();
    let is_ready = node.until_some("the start", || match child.try_wait().unwrap() {
        Some(_) => Some(false),
        None => (node.get("/ready").0 == 200).then_some(true),
    });
    node.child = child;
    fs::write(node.file(), file).unwrap();
    is_ready.then(|| {
        node.call(node.admin, "POST", "/v1/fleet/sync", None);
        let (status, _) = node.call(node.ingest, "POST", "/webhooks/acme/pay", None);
        node.stop();
        status
    })
}

/// A stopped node with a source that is encrypted with `key`.
fn with_encrypted_source(fleet: &Fleet, sharing: &str, key: &str) -> Node {
    let (mut node, source) = (
        fleet.start_with("a", sharing, &[("ANKUSA_SECRETS_KEK", key)]),
        source(&fleet.sink),
    );
    assert_eq!(node.order("POST", SOURCES, &source).0, 201);
    node.stop();
    for place in [node.dir.path().join("data"), fleet.path("")] {
        assert!(has_text(&place, "ankusa-encrypted"), "{place:?}");
        assert!(
            !has_text(&place, source["sinks"][0]["secret"].as_str().unwrap()),
            "{place:?}"
        );
    }
    node
}

#[test]
fn a_replacement_host_needs_the_key_which_can_be_rotated_and_removed() {
    let (fleet, [old, new]) = (Fleet::new(200), ["old-", "new-"].map(|text| text.repeat(8)));
    let mut node = with_encrypted_source(&fleet, "shared: false", &old);
    fs::remove_dir_all(node.dir.path().join("data")).unwrap();
    assert_eq!(try_with(&mut node, ""), None);
    assert!(
        node.log()
            .contains("cannot decrypt the managed source acme/pay")
    );
    for (secrets, expected) in [
        ("skip_unreadable: true".into(), Some(404)),
        (format!("kek: [{new}, {old}]"), Some(201)),
        (format!("kek: {new}, encrypt: false"), Some(201)),
        (format!("kek: {old}"), Some(201)),
        (format!("kek: {new}"), None),
    ] {
        assert_eq!(try_with(&mut node, &secrets), expected, "{secrets}");
    }
}

#[test]
fn the_settings_log_restores_a_source_whose_key_is_lost() {
    let (fleet, [old, new]) = (Fleet::new(200), ["old-", "new-"].map(|text| text.repeat(8)));
    let mut node = with_encrypted_source(&fleet, SHARED, &old);
    for skips in [true, false] {
        assert_eq!(
            try_with(&mut node, &format!("kek: {new}, skip_unreadable: {skips}")),
            Some(201)
        );
    }
}

fn restart_with_keys(node: &mut Node, keys: &str) {
    node.stop();
    let file = fs::read_to_string(node.file()).unwrap();
    edit(node, KEY, &format!("[{keys}]"));
    node.start_again(&[]);
    fs::write(node.file(), file).unwrap();
}

fn send_to_pay(node: &Node) -> u16 {
    node.call(node.ingest, "POST", "/webhooks/acme/pay", None).0
}

#[test]
fn without_a_kek_the_signing_key_encrypts_and_can_be_rotated() {
    const NEW: &str = "another-key-of-some-length";
    let fleet = Fleet::new(200);
    let (mut node, source) = (fleet.start("a", "shared: false"), source(&fleet.sink));
    assert_eq!(node.order("POST", SOURCES, &source).0, 201);
    for keys in [&format!("{NEW},{KEY}"), NEW] {
        restart_with_keys(&mut node, keys);
        assert_eq!(send_to_pay(&node), 201, "{keys}");
    }
    node.stop();
    let secret = source["sinks"][0]["secret"].as_str().unwrap();
    assert!(has_text(&fleet.path(""), "ankusa-encrypted"));
    assert!(!has_text(&fleet.path(""), secret));
    fs::remove_dir_all(node.dir.path().join("data")).unwrap();
    edit(&node, KEY, NEW);
    assert_eq!(try_with(&mut node, ""), Some(201));
    assert_eq!(try_with(&mut node, "encrypt: false"), Some(201));
    assert!(has_text(&node.dir.path().join("data"), secret));
}

#[test]
fn without_its_signing_key_a_source_gets_503_and_its_hooks_wait() {
    const NEW: &str = "another-key-of-some-length";
    for is_key_found in [true, false] {
        let fleet = Fleet::new(503);
        let (mut node, source) = (fleet.start("a", "shared: false"), source(&fleet.sink));
        assert_eq!(node.order("POST", SOURCES, &source).0, 201);
        let id = node.post("acme/pay", &json!({}));
        restart_with_keys(&mut node, NEW);
        fleet.sink.seen.lock().unwrap().clear();
        fleet
            .sink
            .status
            .store(200, std::sync::atomic::Ordering::SeqCst);
        assert_eq!(send_to_pay(&node), 503);
        assert!(!node.log().contains("is not in the configuration"));
        assert!(!crate::reload::problem(&node, "source_closed").is_null());
        let other = node.post("app", &json!({}));
        node.until("the other source", || fleet.sink.ids().eq([other.clone()]));
        match is_key_found {
            true => restart_with_keys(&mut node, &format!("{NEW},{KEY}")),
            false => assert_eq!(node.order("POST", SOURCES, &source).0, 201),
        }
        node.until("the waiting hook", || fleet.sink.ids().any(|own| own == id));
        assert_eq!(send_to_pay(&node), 201);
        assert!(crate::reload::problem(&node, "source_closed").is_null());
    }
}
