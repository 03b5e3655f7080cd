//! The data that release 0.6.0 was the first to store. `fixtures/make-0.6` describes it.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::commands::expect;
use super::harness::*;
use super::release_0_3::{list, unpack};
use super::reload::problem;

pub(crate) const STRIPE_SECRET: &str = "whsec_the-secret-of-a-fixture";

/// Starts a node with a file of the fixture, after moving it to free ports with `edit`.
pub(crate) fn start(file: &Path, edit: impl FnOnce(String, u16, u16) -> String) -> Node {
    let env = [
        ("STRIPE_SECRET", STRIPE_SECRET),
        ("ANKUSA_NODE_CORES", "1"),
        ("ANKUSA_WAL_SEGMENT_BYTES", "2MiB"),
        ("ANKUSA_HTTP_MAX_BODY_BYTES", "4096"),
    ];
    let sink = free_port();
    Node::launch(sink, &env, |dir, ingest, admin| {
        let text = fs::read_to_string(file).unwrap();
        let text = text.replace("127.0.0.1:9/", &format!("{sink}/"));
        fs::write(
            dir.path().join("ankusa.yml"),
            edit(text, ingest.port(), admin.port()),
        )
        .unwrap();
    })
}

fn start_dual(fixture: &Path) -> Node {
    let home = fixture.join("node");
    let node = start(&home.join("ankusa.yml"), |text, ingest, admin| {
        text.replace("/run/node", home.to_str().unwrap())
            .replace(
                "\nnode: {",
                &format!("\nnode: {{ data_dir: {:?},", home.join("data")),
            )
            .replace(
                "\nhttp: {",
                &format!("\nadmin: {{ port: {admin} }}\nhttp: {{ port: {ingest},"),
            )
    });
    node.until_ready();
    assert_eq!(
        list(&node, "/v1/events?state=waiting", "dedupe_key source"),
        json!([["kept", "stripe"]])
    );
    node
}

#[test]
fn an_upgraded_node_reads_its_uptime_and_continues_its_erasure() {
    let fixture = unpack("node-0.6.0");
    let node = start_dual(fixture.path());
    node.until("the down periods", || {
        let down = &node.get("/v1/report?since=0").1["down"];
        [&down[0]["cause"], &down[1]["cause"]] == ["stop", "crash"]
    });
    node.until("the old erasure", || {
        problem(&node, "erasure_overdue").is_object()
    });
}

#[test]
fn a_replacement_finds_the_mark_of_its_store_and_the_erasure() {
    let fixture = unpack("node-0.6.0");
    fs::remove_dir_all(fixture.path().join("node/data")).unwrap();
    start_dual(fixture.path());
}

#[test]
fn the_files_of_init_system_serve_their_certificate_without_the_ca() {
    let fixture = unpack("node-0.6.0");
    let home = fixture.path().join("system");
    let etc = home.join("etc");
    fs::create_dir(home.join("data")).unwrap();
    fs::rename(home.join("acme"), home.join("data/acme")).unwrap();
    fs::write(
        etc.join("ankusa.notify-url"),
        format!("http://{}/", Sink::start(200).address),
    )
    .unwrap();
    let node = start(&etc.join("ankusa.yml"), |text, ingest, admin| {
        let text = text
            .replace("/etc/ankusa", etc.to_str().unwrap())
            .replace("/var/lib/ankusa", home.join("data").to_str().unwrap());
        fs::write(etc.join("ankusa.yml"), &text).unwrap();
        let check = "check-config --strict --config ankusa.yml --env-file ankusa.env";
        stdout_of(binary().args(check.split(' ')).current_dir(&etc));
        // Directories replace the bucket.
        text.replacen("{ type: s3,", "{ type: local, root: backups } #", 1)
            .replacen("{ type: s3,", "{ type: local, root: archive } #", 1)
            .replace("port: 443", &format!("ip: 127.0.0.1\n  port: {ingest}"))
            .replace(
                "pull: { port: 4003",
                &format!("pull: {{ port: {}", free_port().port()),
            )
            .replace("\nadmin: {", &format!("\nadmin: {{ port: {admin},"))
    });
    node.until_logged("listening");
    let url = format!("https://localhost:{}/health", node.ingest.port());
    let options = ["-sSf", "--noproxy", "*", "--cacert", "root.pem", &url];
    stdout_of(Command::new("curl").args(options).current_dir(&home));
    expect(&node, "send --source stripe", 0, &["accepted"]);
}
