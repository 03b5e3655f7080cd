//! What a tenant's team can do with its own credentials, and what it cannot reach.

use super::super::commands::expect;
use super::access::{add_credentials, ask, get, token, two_tenants};
use super::*;

#[test]
fn managed_sources_have_their_own_egress_list() {
    let sink = Sink::start(200);
    let node = Node::start_as(
        sink.address,
        &[],
        "source_store: { type: persistent }\n",
        "",
    );
    add_credentials(&node);
    let create = |name: &str| {
        let sinks = json!([{ "name": "out", "type": "http", "url": format!("http://{}/", sink.address), "allow_unsigned": true }]);
        let source = json!({ "name": name, "verify": { "type": "none" }, "retry": { "max_attempts": 1, "base_ms": 10, "max_ms": 50 }, "sinks": sinks });
        ask(
            &node,
            "acme-admin",
            "POST /v1/tenants/acme/sources",
            &source,
        )
    };
    let until_history = |id: &str, part: &str| {
        node.until(part, || {
            get(&node, "root", &format!("/v1/hooks/{id}/history"))
                .1
                .to_string()
                .contains(part)
        });
    };
    assert_eq!(create("pay").0, 201);
    until_history(&node.post("acme/pay", &json!({})), "\"delivered\"");

    // The default applies, because tenants have credentials.
    edit(&node, "managed_allow: [127.0.0.1/32],", "");
    expect(&node, "reload", 0, &["egress.managed_allow"]);
    let line = r#"managed_allow: ["127.0.0.1"]"#;
    expect(&node, "status", 1, &[line]);
    let keys = get(&node, "root", "/v1/config").1["keys"].take();
    assert_eq!(keys["egress.managed_allow"]["value"], json!([]));
    let (status, answer) = create("other");
    assert!(
        status == 400 && answer.to_string().contains("egress.managed_allow"),
        "{answer}"
    );
    let refused = node.post("acme/pay", &json!({}));
    until_history(&refused, "egress_refused");
    until_history(&node.post("app", &json!({})), "\"delivered\"");

    edit(&node, "egress: {", &format!("egress: {{ {line},"));
    expect(&node, "reload", 0, &[]);
    until_history(&refused, "\"delivered\"");
    assert_eq!(get(&node, "root", "/v1/dlq").1["items"], json!([]));
}

#[test]
fn a_tenant_erases_only_its_own_batches_and_selections() {
    let source = |name| {
        format!(
            "  {name}: {{ tenant: {name}, verify: none, split: {{ json: $ }}, sinks: [{{ type: log }}] }}\n"
        )
    };
    let sources = source("acme") + &source("other");
    let node = Node::start_as(Sink::start(200).address, &[], "", &sources);
    let batches = ["acme", "other"].map(|source| {
        expect(&node, &format!("sink pause --source {source}"), 0, &[]);
        node.post(source, &json!(vec![json!({ "n": 1 }); 101]));
        let first = node.post(source, &json!([{}, {}, {}]));
        node.ask(&["hook", "show", &first])["batch_id"].take()
    });
    add_credentials(&node);
    let erase = |body| ask(&node, "acme-admin", "POST /v1/erasures", &body);
    assert_eq!(erase(json!({ "ids": batches })).1["removed"], 3);
    assert_eq!(erase(json!({ "tenant": "other" })).0, 403);
    assert_eq!(erase(json!({ "cursor": batches[0] })).0, 400);
    assert_eq!(erase(json!({ "ids": batches, "state": "dead" })).0, 400);
    let mut selection = json!({ "where": "body.n" });
    let mut left = 101_u64;
    node.until_some("the last page", || {
        let step = erase(selection.clone()).1;
        assert_eq!(step["incomplete"], false, "{step}");
        let removed = step["removed"].as_u64().unwrap();
        let full_page = left.min(100);
        // Only the time limit of the search may shorten a page.
        let is_cut = step["search"]["complete"] == false;
        assert!(
            removed == full_page || (is_cut && removed < full_page),
            "{step}"
        );
        left -= removed;
        selection["cursor"] = step["search"]["next"].clone();
        selection["cursor"].is_null().then_some(())
    });
    assert_eq!(left, 0);
    assert_eq!(get(&node, "root", "/v1/status").1["queue"]["waiting"], 104);
}

/// Runs a command with the token of a credential, and checks its exit code and output.
#[track_caller]
fn expect_as(dir: &std::path::Path, name: &str, line: &str, code: i32, part: &str) {
    let mut command = binary();
    command
        .current_dir(dir)
        .args(line.split(' '))
        .env("ANKUSA_CLIENT_TOKEN", token(name));
    let output = command
        .env("SSL_CERT_FILE", "ca.crt")
        .env_remove("SSL_CERT_DIR")
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        output.status.code() == Some(code) && text.contains(part),
        "{line}: {}\n{text}",
        output.status
    );
}

#[test]
fn a_tenant_finishes_routine_tasks_with_a_url_and_a_token() {
    let (node, [own, foreign]) = two_tenants(&Sink::start(422));
    let elsewhere = tempfile::tempdir().unwrap();
    std::fs::write(elsewhere.path().join("ankusa.yml"), "not: [read").unwrap();
    std::fs::write(elsewhere.path().join("token"), token("acme-viewer") + "\n").unwrap();
    let url = format!("--url http://localhost:{}", node.admin.port());
    let kept = get(&node, "acme-viewer", "/v1/dlq?status=mismatch").1["items"][0]["id"].take();
    let kept = kept.as_str().unwrap();
    let (pause, resume) = (
        "sink pause --tenant acme --source pay --sink out",
        "sink resume --tenant acme --source pay --sink out",
    );
    let erase = |ids: &[&str]| format!("hook erase --yes {}", ids.join(" "));
    for (name, line, code, part) in [
        ("unknown", "status", 1, "ANKUSA_CLIENT_TOKEN"),
        ("unknown", "status --token @token", 0, &*url),
        (
            "acme-operator",
            "sink test --source pay --data {}",
            0,
            "held",
        ),
        ("operator", "send --source app", 0, "201"),
        (
            "acme-operator",
            &*format!("hook resend --yes --id {}", own.quarantined),
            1,
            &*format!("{} was never accepted", own.quarantined),
        ),
        ("acme-operator", pause, 0, ""),
        ("acme-operator", resume, 0, ""),
        ("operator", pause, 0, ""),
        ("acme-operator", pause, 0, ""),
        ("acme-admin", resume, 1, "the node's operator has paused"),
        ("operator", resume, 0, ""),
        (
            "acme-admin",
            &*erase(&[&*foreign.dead, &*own.dead]),
            1,
            "Erased 1 hook.",
        ),
        ("acme-admin", &*erase(&[&*own.dead]), 1, kept),
        (
            "acme-admin",
            &*erase(&[&*own.dead, kept]),
            0,
            "Erased 2 hooks.",
        ),
        ("viewer", "dlq list", 0, &*foreign.dead),
        (
            "admin",
            &*erase(&[&*foreign.quarantined, &*own.quarantined]),
            0,
            "Erased 2 hooks.",
        ),
    ] {
        expect_as(elsewhere.path(), name, &format!("{line} {url}"), code, part);
    }
    let row = get(&node, "acme-viewer", "/v1/audit").1["items"][0].clone();
    assert_eq!(
        json!([row["actor"], row["detail"]["ids"]]),
        json!(["admin", [own.quarantined]])
    );
    let paths = get(&node, "acme-viewer", "/v1/status").1["refusals"]["unknown_paths"].clone();
    assert_eq!(
        paths,
        json!([{ "path": "/webhooks/acme/unknown", "requests": 1 }])
    );
    expect_as(
        elsewhere.path(),
        "none",
        "sink schema",
        0,
        "CREATE TABLE ankusa_inbox",
    );

    // With the node's file, the token replaces none of its keys, and admin.token need not be known.
    expect_as(node.dir.path(), "acme-viewer", "check-config", 0, "");
    edit(&node, &token("root"), "'${NOT_SET}'");
    expect_as(
        node.dir.path(),
        "acme-operator",
        "sink test --source pay --data {}",
        0,
        "held",
    );
}

#[test]
fn a_command_verifies_the_certificate_at_its_url() {
    let mut node = Node::start(Sink::start(200).address);
    crate::broker_sinks::servers::certificates(node.dir.path());
    node.stop();
    edit(
        &node,
        "admin: {",
        &format!(
            "admin: {{ token: {}, tls: {{ cert: peer.crt, key: peer.key }},",
            token("root")
        ),
    );
    node.child = node.run_again();
    node.until("the start", || {
        super::super::commands::run(&node, "status --only ready")
            .status
            .success()
    });
    for (host, code, part) in [
        ("127.0.0.1", 0, "is paused"),
        ("localhost", 1, "cannot verify"),
    ] {
        let line = format!(
            "sink pause --source app --sink out --url https://{host}:{}/",
            node.admin.port()
        );
        expect_as(node.dir.path(), "root", &line, code, part);
    }
}

#[test]
fn tables_fit_the_terminal() {
    let (node, [own, _]) = two_tenants(&Sink::start(422));
    let program = binary().get_program().to_string_lossy().into_owned();
    let lists = [
        "hook list",
        "hook waiting",
        "dlq list",
        "quarantine list",
        "replay list",
        "source list",
        &*format!("hook show {}", own.dead),
    ]
    .map(|line| format!("'{program}' {line} 2>/dev/null"));
    for width in [60, 80] {
        let script = format!("stty cols {width} rows 24 && {}", lists.join(" && "));
        let output = std::process::Command::new("script")
            .args(["-qec", &script, "/dev/null"])
            .current_dir(node.dir.path())
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success() && text.matches(&own.dead).count() == 4,
            "{text}"
        );
        assert!(
            text.lines().all(|line| line.chars().count() <= width),
            "{text}"
        );
        assert!(
            width < 80 || !text.contains("STATE:") && !text.contains("SINK:"),
            "{text}"
        );
    }
}
