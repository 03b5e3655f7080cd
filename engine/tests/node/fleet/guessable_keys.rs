//! A placeholder as `backup.signing_key` or `secrets.kek`.

use super::rescue::delivered;
use super::*;
use crate::commands::expect;
use crate::reload::problem;

const PLACEHOLDER: &str = "{{ ankusa_signing_key_of_the_site }}";
const GUESSABLE: (&str, &str) = ("ANKUSA_BACKUP_SIGNING_KEY", PLACEHOLDER);
const SECRET: &str = "a-secret-of-the-provider";

/// A node without a fleet, whose files are in the directory of `fleet`. `keys` is the value of `backup.signing_key`.
fn start_alone(fleet: &Fleet, keys: &str, settings: &str) -> Node {
    let dir = fleet.dir.path();
    for (name, value) in [("real", KEY), ("template", PLACEHOLDER), ("pay", SECRET)] {
        fs::write(dir.join(name), value).unwrap();
    }
    let settings = format!(
        "backup: {{ enabled: true, wait_for_owner: false, configuration: true, signing_key: {keys}, store: {{ type: local, root: {:?} }} }}
source_store: {{ type: persistent }}\n{settings}",
        fleet.path("")
    );
    let source = format!(
        "  pay: {{ provider: github, secret: {}, sinks: [ {{ type: log }} ] }}\n",
        file(fleet, "pay")
    );
    let node = Node::start_as(fleet.sink.address, &[], &settings, &source);
    node.until_logged("recorded configuration");
    node
}

/// A reference to a file of [`start_alone`].
fn file(fleet: &Fleet, name: &str) -> String {
    format!("'${{file:{}}}'", fleet.dir.path().join(name).display())
}

/// The secret that a holder of the node's signing keys reads from the backup store.
fn stored_secret(node: &Node) -> Option<String> {
    let config = ankusa_config::load(Some(&node.file()), &Default::default());
    let place = ankusa_fleet::Place::open(&Default::default(), &config.unwrap().config).unwrap();
    let record = ankusa_fleet::configuration::record::Record::read(&place, "tested");
    let files = record.unwrap().unwrap().snapshot.bundle?.files;
    files.into_values().find(|value| value == SECRET)
}

#[test]
fn no_configuration_is_stored_until_a_real_key_comes_first() {
    let fleet = Fleet::new(503);
    let (real, template) = (file(&fleet, "real"), file(&fleet, "template"));
    let mut node = start_alone(&fleet, &template, "");
    assert_eq!(stored_secret(&node), None);
    expect(
        &node,
        "check-config",
        78,
        &["backup.signing_key: looks like"],
    );
    expect(&node, "config push", 1, &["is a placeholder"]);
    expect(&node, "reload", 0, &[]);
    assert_eq!(node.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    let message = until_problem(&node, "key_is_placeholder");
    assert!(message.contains("managed sources acme/pay"), "{message}");

    node.stop();
    edit(&node, &template, &format!("[{real}, {template}]"));
    expect(&node, "check-config", 0, &[]);
    run_again(&mut node);
    node.until("the stored secret", || stored_secret(&node).is_some());
    assert!(problem(&node, "key_is_placeholder").is_null());
    assert_eq!(node.get(&format!("{SOURCES}/pay")).0, 200);
}

#[test]
fn a_configuration_that_is_stored_under_a_placeholder_stays_and_is_reported() {
    let fleet = Fleet::new(503);
    let (real, template) = (file(&fleet, "real"), file(&fleet, "template"));
    let mut node = start_alone(&fleet, &real, "");
    node.stop();
    edit(&node, &real, &format!("[{template}, {real}]"));
    // Encrypts the record with the placeholder, as release 0.13.0 does.
    let config = ankusa_config::load(Some(&node.file()), &Default::default());
    let place = ankusa_fleet::Place::open(&Default::default(), &config.unwrap().config).unwrap();
    let record = place.read_sealed::<Value>("tested", "configuration");
    let record = record.unwrap().unwrap().value;
    place
        .write_sealed("tested", "configuration", &record)
        .unwrap();

    run_again(&mut node);
    node.until("the names of the secrets", || {
        let message = problem(&node, "key_is_placeholder")["message"].to_string();
        message.contains("in the stored configuration") && message.contains("%pay")
    });
    assert_eq!(stored_secret(&node).as_deref(), Some(SECRET));
}

#[test]
fn a_placeholder_as_the_kek_fails_the_check_and_is_reported() {
    let fleet = Fleet::new(503);
    let (real, template) = (file(&fleet, "real"), file(&fleet, "template"));
    let kek = format!("secrets: {{ kek: {template} }}\n");
    let mut node = start_alone(&fleet, &real, &kek);
    assert_eq!(node.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    expect(&node, "check-config", 78, &["secrets.kek: looks like"]);
    let message = until_problem(&node, "key_is_placeholder");
    assert!(message.contains("managed sources acme/pay"), "{message}");

    node.stop();
    edit(&node, &template, &format!("[{KEY}{KEY}, {template}]"));
    expect(&node, "check-config", 0, &[]);
    run_again(&mut node);
    assert_eq!(node.get(&format!("{SOURCES}/pay")).0, 200);
    assert!(problem(&node, "key_is_placeholder").is_null());
}

#[test]
fn what_is_stored_under_a_placeholder_is_restored() {
    let fleet = Fleet::new(503);
    let mut node = start_alone(&fleet, &file(&fleet, "template"), "");
    assert_eq!(node.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    let id = node.post("app", &json!({}));
    node.stop();
    node.lose_disk();
    expect(&node, "restore", 0, &[]);
    run_again(&mut node);
    assert_eq!(node.get(&format!("/v1/hooks/{id}")).0, 200);
    assert_eq!(node.get(&format!("{SOURCES}/pay")).0, 200);
}

#[test]
fn a_placeholder_authenticates_no_peer() {
    let fleet = Fleet::new(422);
    let [mut a, b] = ["a", "b"].map(|name| fleet.start_with(name, SHARED, &[GUESSABLE]));
    let id = make_dead_letters(&a, 1).remove(0);
    until_state(&b, "a", "live");
    let page = b.get("/v1/dlq?scope=fleet").1.to_string();
    assert!(
        !page.contains(&id) && page.contains("placeholder"),
        "{page}"
    );

    // The request of a node that does use the placeholder.
    let tag = |parts: &[&[u8]]| {
        use aws_lc_rs::hmac::{Context, HMAC_SHA256, Key, sign};
        let root = Key::new(HMAC_SHA256, PLACEHOLDER.as_bytes());
        let key = Key::new(HMAC_SHA256, sign(&root, b"ankusa-fleet signing").as_ref());
        let mut context = Context::with_key(&key);
        for part in parts {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part);
        }
        hex::encode(context.sign())
    };
    let is_recognized = |a: &Node, target: &str| {
        use std::io::Write;
        let claim = "admin,,0,nonce";
        let parts = ["request", "a", claim, "GET", target, ""].map(str::as_bytes);
        let request = format!(
            "GET {target} HTTP/1.1\r\nhost: a\r\nx-ankusa-peer: {claim},{}\r\n\r\n",
            tag(&parts)
        );
        let mut stream = connect(a.admin);
        stream.write_all(request.as_bytes()).unwrap();
        // Only a peer is told the process and the clock, which a valid request needs.
        read_whole(&mut stream).unwrap().1.contains("x-ankusa-peer")
    };
    assert!(is_recognized(&a, "/health") && !is_recognized(&a, "/v1/dlq"));
    a.stop();
    edit(&a, KEY, &format!("[{KEY}, '{PLACEHOLDER}']"));
    run_again(&mut a);
    assert!(is_recognized(&a, "/health") && !is_recognized(&a, "/v1/dlq"));
}

#[test]
fn a_node_with_a_placeholder_is_rescued() {
    let fleet = Fleet::new(503);
    let [mut a, b] = ["a", "b"].map(|name| fleet.start_with(name, SHARED, &[GUESSABLE]));
    let id = a.post("app", &json!({}));
    a.stop();
    fleet.sink.seen.lock().unwrap().clear();
    until_state(&b, "a", "silent");
    expect(&b, "node rescue a", 0, &["Rescued 1 hook"]);
    b.until("the delivery", || delivered(&fleet.sink).contains(&id));
}
