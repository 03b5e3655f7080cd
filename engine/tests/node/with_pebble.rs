//! Automatic certificates from Pebble, the test CA of Let's Encrypt.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command};

use ankusa_harness::{poll, process};
use serde_json::{Value, json};

use crate::harness::*;

struct Pebble(Child);

impl Drop for Pebble {
    fn drop(&mut self) {
        let _ = process::kill(&mut self.0);
    }
}

fn curl(node: &Node, arguments: &str) -> bool {
    let mut command = Command::new("curl");
    command
        .current_dir(&node.dir)
        .args(["-sf", "--noproxy", "*"]);
    command
        .args(arguments.split(' '))
        .output()
        .unwrap()
        .status
        .success()
}

/// Starts a CA that validates at `checked`, and restarts the node as its client.
fn use_pebble(node: &mut Node, checked: SocketAddr) -> Pebble {
    let (pebble, acme) = start_pebble(node, checked);
    node.config("");
    configure(node, &acme);
    pebble
}

/// Also returns the start of the `http` key for a client of this CA.
fn start_pebble(node: &Node, checked: SocketAddr) -> (Pebble, String) {
    let api = free_port();
    let management = free_port();
    let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let config = json!({ "pebble": {
        "listenAddress": api, "managementListenAddress": management, "certificate": "api.pem", "privateKey": "api.key",
        "httpPort": checked.port(), "tlsPort": checked.port(), "certificateValidityPeriod": 30,
    } });
    let dir = node.dir.path();
    fs::write(dir.join("api.pem"), tls.cert.pem()).unwrap();
    fs::write(dir.join("api.key"), tls.signing_key.serialize_pem()).unwrap();
    fs::write(dir.join("pebble.json"), config.to_string()).unwrap();
    let mut command = Command::new("pebble");
    command
        .current_dir(dir)
        .args(["-config", "pebble.json"])
        .envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_AUTHZREUSE", "0"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
        ]);
    process::log_to(&mut command, &dir.join("pebble.log")).unwrap();
    let pebble = Pebble(command.spawn().unwrap());
    let root = format!("--cacert api.pem -o root.pem https://{management}/roots/0");
    poll(WAIT_TIMEOUT, || curl(node, &root).then_some(())).unwrap();
    let acme = format!(
        "\nhttp: {{ acme: {{ domains: [localhost], directory: 'https://{api}/dir', ca: api.pem }},"
    );
    (pebble, acme)
}

fn configure(node: &mut Node, acme: &str) {
    crate::reload::edit(node, "\nhttp: {", acme);
    restart(node);
}

fn restart(node: &mut Node) {
    node.stop();
    node.start_again(&[("NO_PROXY", "127.0.0.1")]);
}

fn is_accepted(node: &Node) -> bool {
    let port = node.ingest.port();
    curl(
        node,
        &format!("--cacert root.pem -d x https://localhost:{port}/webhooks/app"),
    )
}

fn problem(node: &Node) -> Option<Value> {
    let status = node.get("/v1/status").1;
    let mut problems = status["problems"].as_array().unwrap().iter();
    problems
        .find(|problem| problem["code"] == "acme_failing")
        .cloned()
}

#[test]
#[ignore = "needs pebble"]
fn a_certificate_is_renewed_under_traffic_and_served_without_the_ca() {
    let mut node = Node::start(Sink::start(200).address);
    let checked = node.ingest;
    let pebble = use_pebble(&mut node, checked);
    node.until("the first certificate", || is_accepted(&node));
    node.until("the renewal", || {
        assert!(is_accepted(&node));
        node.log().matches("http.tls: reloaded").count() == 2
    });
    assert_eq!(problem(&node), None);
    let files = fs::read_dir(node.dir.path().join("data/acme")).unwrap();
    let modes: Vec<_> = files
        .map(|file| file.unwrap().metadata().unwrap().permissions().mode() & 0o777)
        .collect();
    assert_eq!(modes, [0o600; 3]);

    drop(pebble);
    restart(&mut node);
    let failure = node
        .until_some("the failed renewal", || problem(&node))
        .to_string();
    assert!(
        failure.contains("cannot renew") && failure.contains("cannot reach the CA"),
        "{failure}"
    );
    assert!(is_accepted(&node));
}

#[test]
#[ignore = "needs pebble"]
fn a_domain_that_misses_the_host_is_an_error_and_a_restart_orders_nothing() {
    let mut node = Node::start(Sink::start(200).address);
    let _pebble = use_pebble(&mut node, free_port());
    let schedule = node.dir.path().join("data/acme/schedule.json");
    node.until("two failures", || {
        node.log().matches("cannot get a certificate").count() == 2
    });
    restart(&mut node);
    let failure = node.until_some("the stored failure", || problem(&node));
    assert_eq!(failure["severity"], "error");
    let text = failure.to_string();
    assert!(
        text.contains("Failed to connect") && text.contains("AAAA"),
        "{text}"
    );
    assert!(
        fs::read_to_string(schedule)
            .unwrap()
            .contains(r#""failures":2"#)
    );

    node.until("the down period", || {
        node.get("/v1/report").1["down"]
            .to_string()
            .contains("certificate")
    });
    crate::commands::expect(
        &node,
        crate::missed::STRICT,
        1,
        &["had no valid certificate"],
    );

    // Other settings end the delay.
    let checked = node.ingest;
    let _other = use_pebble(&mut node, checked);
    node.until("the certificate", || is_accepted(&node));
    assert_eq!(problem(&node), None);
}

#[test]
#[ignore = "needs pebble"]
fn a_fleet_gets_and_renews_one_certificate_although_the_ca_reaches_another_node() {
    let sink = Sink::start(200);
    let mut ordering = Node::start(sink.address);
    let mut reached = Node::start(sink.address);
    let (pebble, acme) = start_pebble(&ordering, reached.ingest);
    let store = tempfile::tempdir().unwrap();
    // Without api.pem, the node that the CA reaches cannot order.
    fs::copy(
        ordering.dir.path().join("root.pem"),
        reached.dir.path().join("root.pem"),
    )
    .unwrap();
    for (id, node) in [("a", &mut reached), ("b", &mut ordering)] {
        let fleet = format!(
            "\nfleet: {{ shared: true }}\nbackup: {{ enabled: true, wait_for_owner: false, signing_key: a-key-of-some-length, store: {{ type: local, root: {:?} }} }}",
            store.path()
        );
        crate::reload::edit(node, "name: tested", &format!("name: {id}"));
        configure(node, &(fleet + &acme));
    }
    let certificate =
        |node: &Node| fs::read(node.dir.path().join("data/acme/certificate.pem")).ok();
    reached.until("the first certificate", || is_accepted(&reached));
    let first = certificate(&reached);
    reached.until("the renewal", || certificate(&reached) != first);
    drop(pebble);
    assert_eq!(certificate(&reached), certificate(&ordering));

    reached.lose_disk();
    reached.start_again(&[]);
    reached.until("the stored certificate", || is_accepted(&reached));
}
