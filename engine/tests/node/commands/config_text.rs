//! The configuration in `ANKUSA_CONFIG_YAML`, and the notes of `check-config`.

use std::fs;

use serde_json::{Value, json};

use crate::harness::*;

const VARIABLE: &str = "ANKUSA_CONFIG_YAML";

/// Checks the exit code and that no secret is printed. Returns the output.
#[track_caller]
fn run(line: &str, env: &[(&str, &str)], code: i32) -> String {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command = binary();
    command.args(line.split(' ')).current_dir(&dir);
    let output = command.envs(env.iter().copied()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}\n{text}");
    assert!(!text.contains("CANARY"), "{line}\n{text}");
    text
}

#[test]
fn a_node_and_its_commands_run_from_the_variable() {
    let source = "  held: { verify: { type: bearer, secret: CANARY-of-some-length }, sinks: [{ type: log, paused: true }] }\n";
    let mut node = Node::start_as(Sink::start(200).address, &[], "", source);
    node.stop();
    let port = node.ingest.port().to_string();
    let yaml = fs::read_to_string(node.file()).unwrap();
    let yaml = yaml.replace(&port, "'${PORT}'");
    fs::write(node.file(), "not read").unwrap();
    let env = [(VARIABLE, &*yaml), ("PORT", &*port)];
    let mut serve = binary();
    serve.arg("serve").current_dir(&node.dir).envs(env);
    let log = fs::File::create(node.dir.path().join("log")).unwrap();
    node.child = serve.stderr(log).spawn().unwrap();
    node.until_ready();

    let id = node.post("app", &json!({}));
    assert!(run("hook list --json", &env, 0).contains(&id));
    assert!(run("print-config", &env, 0).contains("[REDACTED]"));
    assert!(!run("check-config", &env, 0).contains("matches no"));
    assert_eq!(
        run("reload", &env, 0),
        "Reloaded tested from $ANKUSA_CONFIG_YAML; no changes.\n"
    );
    let status = run("status", &env, 0);
    assert!(
        status.contains("sink resume") && !status.contains("--config"),
        "{status}"
    );
    assert!(!node.log().contains("CANARY"));
    let both = [env[0], env[1], ("ANKUSA_CONFIG", "missing.yml")];
    assert!(run("check-config", &both, 0).contains("note: ANKUSA_CONFIG: is ignored"));
    run("check-config missing.yml", &env, 78);
}

#[test]
fn misplaced_or_broken_yaml_is_not_printed() {
    for yaml in [
        "admin:\n  token: CANARY",
        "admin: { token: CANARY }",
        r#"{"admin":{"token":"CANARY"}}"#,
    ] {
        for line in ["serve", "check-config --json", "status", "reload"] {
            assert!(run(line, &[("ANKUSA_CONFIG", yaml)], 78).contains(VARIABLE));
        }
    }
    // What a deployment form can make of a file: base64, quoted, or without its line breaks.
    for yaml in [
        "CANARY==",
        "'admin: { token: CANARY }'",
        "admin: token: CANARY",
        r"admin:\n  token: CANARY",
        "admin: { token: CANARY",
    ] {
        assert!(run("check-config", &[(VARIABLE, yaml)], 78).contains(VARIABLE));
    }
}

#[test]
fn advice_that_is_newer_than_release_0_4_passes_the_strict_check() {
    let yaml = "
http: { ip: 127.0.0.1, limits: { connections: 10 } }
node: { cores: 1 }
backup: { enabled: true, signing_key: CANARY-of-some-length, store: { type: local, root: . } }
archive: { store: { type: local, root: archive } }
lifecycle: { sinks: [{ type: log, events: [misspelled] }] }
sources:
  app:
    verify: none
    dedupe: { json: id, ttl_seconds: 60 }
    sinks: [{ type: postgres, url: 'postgres://app@127.0.0.1:1/app' }]
";
    let text = run("check-config --strict --json", &[(VARIABLE, yaml)], 0);
    let result: Value = serde_json::from_str(&text).unwrap();
    let notes = result["notes"].as_array().unwrap();
    for key in [
        "backup.store",
        "archive.store",
        "lifecycle.sinks[0].events",
        "sources.app.dedupe.ttl_seconds",
    ] {
        assert!(notes.iter().any(|note| note["key"] == key), "{key}: {text}");
    }
}

#[test]
fn an_ignored_sslmode_gets_a_note() {
    let yaml = "admin: { token: CANARY-of-some-length }
sources: { a: { verify: none, sinks: [{ type: postgres, url: 'postgres://u@127.0.0.1:9/d' }] } }";
    let port = free_port().port().to_string();
    let env = [
        (VARIABLE, yaml),
        ("ANKUSA_ADMIN_PORT", &port),
        ("PGSSLMODE", "verify-full"),
    ];
    let output = run("check-config", &env, 0);
    let is_note = |line: &str| line.starts_with("note: ") && line.contains("PGSSLMODE is ignored");
    assert!(output.lines().any(is_note), "{output}");
}
