//! The data that release 0.7.0 was the first to store. `fixtures/make-0.7` describes it.

use std::fs;
use std::path::Path;
use std::process::Command;

use aws_lc_rs::hmac;
use serde_json::{Value, json};

use super::commands::{expect, json_of};
use super::harness::*;
use super::release_0_3::{list, unpack};
use super::release_0_6::{STRIPE_SECRET, start};

const REPORT: &str = "/v1/report?since=0";

fn start_dual(home: &Path) -> Node {
    // The node was killed, so its successor would first wait for an answer.
    fs::create_dir_all(home.join("data")).unwrap();
    fs::write(home.join("data/take-over"), "").unwrap();
    let node = start(&home.join("ankusa.yml"), |text, ingest, admin| {
        let home = home.display();
        let (before, path) = text.split_once("${file:").unwrap();
        let (_, after) = path.split_once("/node/").unwrap();
        format!("{before}${{file:{home}/{after}")
            .replace("root: \"", &format!("root: \"{home}/"))
            .replace("\nnode: {", &format!("\nnode: {{ data_dir: '{home}/data',"))
            .replace(
                "\nhttp: {",
                &format!("\nadmin: {{ port: {admin} }}\nhttp: {{ port: {ingest},"),
            )
    });
    node.until_ready();
    node
}

fn send_event(node: &Node, shop: &str) {
    let body = r#"{"id":"event"}"#;
    let time = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let key = hmac::Key::new(hmac::HMAC_SHA256, STRIPE_SECRET.as_bytes());
    let signature = hex::encode(hmac::sign(&key, format!("{time}.{body}").as_bytes()));
    let header = format!("stripe-signature: t={time},v1={signature}\r\n");
    let target = format!("/webhooks/stripe?shop={shop}");
    let (status, _, response) = post_to(node.ingest, &target, &header, body.as_bytes());
    assert_eq!(status, 201, "{response}");
}

/// The node has the counts that 0.7.0 reported, the decision as a dead letter, and a key for each URL.
fn assert_whole(node: &Node, home: &Path) -> Value {
    let old: Value = serde_json::from_slice(&fs::read(home.join("report.json")).unwrap()).unwrap();
    for pointer in [
        "/deliveries/dead",
        "/deliveries/waiting",
        "/requests/accepted",
        "/requests/refused",
        "/requests/refused_verified",
        "/requests/refused_unsigned",
        "/missed/0/refused",
        "/missed/0/periods/0/from",
    ] {
        node.until_is(REPORT, pointer, old.pointer(pointer).unwrap().clone());
    }
    // The old keys have expired, so each retry is a new hook, which must have the same key.
    for shop in ["a", "b"] {
        send_event(node, shop);
    }
    let keys = node.until_some("four hooks", || {
        let keys = list(node, "/v1/events?state=waiting", "dedupe_key");
        keys.as_array().filter(|keys| keys.len() == 4).cloned()
    });
    assert_eq!(keys[..2], keys[2..]);
    assert_ne!(keys[0], keys[1]);
    old
}

#[test]
fn an_upgraded_node_keeps_its_data_and_answers_an_old_node_with_its_id() {
    let fixture = unpack("node-0.7.0");
    let home = fixture.path().join("node");
    let answer = home.join("store/backups/writer/owner-answer");
    let old_answer = fs::read(&answer).unwrap();
    fs::remove_file(&answer).unwrap();
    let node = start_dual(&home);
    let old = assert_whole(&node, &home);
    for member in ["from", "until", "cause"] {
        node.until_is(
            REPORT,
            &format!("/down/0/{member}"),
            old["down"][0][member].clone(),
        );
    }
    node.until_is(REPORT, "/down/1/cause", "crash");
    node.until("the answer", || {
        fs::read(&answer).is_ok_and(|new| new == old_answer)
    });
}

#[test]
fn a_replacement_opens_the_sealed_configuration_the_backup_and_the_log() {
    let fixture = unpack("node-0.7.0");
    let home = fixture.path().join("node");
    fs::remove_dir_all(home.join("data")).unwrap();
    let key = fs::read_to_string(home.join("ankusa.signing-key")).unwrap();
    let mut rehearse = binary();
    rehearse
        .args(["rehearse", "--from", "store"])
        .current_dir(&home);
    let result = stdout_of(rehearse.env("SIGNING_KEY", key.trim()));
    assert!(result.contains("3 hooks"), "{result}");
    assert_whole(&start_dual(&home), &home);
}

#[test]
fn a_replacement_serves_the_sealed_certificate_and_the_fleet_certificate() {
    let fixture = unpack("node-0.7.0");
    for name in ["single", "shared"] {
        let home = fixture.path().join(name);
        let node = start(&home.join("ankusa.yml"), |text, ingest, admin| {
            // Directories replace the bucket.
            text.replacen(
                "{ type: s3,",
                "{ type: local, root: '/etc/ankusa/prod/backups' } #",
                1,
            )
            .replacen("{ type: s3,", "{ type: local, root: archive } #", 1)
            .replace("/etc/ankusa", home.to_str().unwrap())
            .replace("/var/lib/ankusa", "data")
            .replace("\"::\"", "127.0.0.1")
            .replace("port: 443", &format!("port: {ingest}"))
            .replace("port: 4003", &format!("port: {}", free_port().port()))
            .replace("\nadmin: {", &format!("\nadmin: {{ port: {admin},"))
        });
        node.until_logged("listening");
        let url = format!("https://localhost:{}/ready", node.ingest.port());
        node.until("the certificate", || {
            let mut curl = Command::new("curl");
            curl.args(["-sf", "--noproxy", "*", "--cacert", "root.pem", &url]);
            curl.current_dir(&fixture)
                .output()
                .unwrap()
                .status
                .success()
        });
        expect(&node, "send --source stripe", 0, &["accepted"]);
        // In `shared`, the admin port has the fleet certificate.
        assert_eq!(json_of(&node, "report")["requests"]["accepted"], json!(1));
    }
}
