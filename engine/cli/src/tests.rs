//! Tests of the command line: rejected arguments, exit codes and output.
#![allow(clippy::unwrap_used)]

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use ankusa_config::{AdminConfig, Config, Secret};
use serde_json::{Value, json};

use super::admin_client::{CallError, Response, call_json};
use super::args::Cli;
use super::*;

fn exit(args: &[&str]) -> Exit {
    run(
        std::iter::once("ankusa")
            .chain(args.iter().copied())
            .map(OsString::from),
        no_node,
    )
}

fn no_node(_: &[String], _: ankusa_config::Config) -> Exit {
    unreachable!("no test here starts a node")
}

#[test]
fn the_declared_commands_are_consistent() {
    parser().debug_assert();
}

#[test]
fn a_wrong_command_line_ends_with_64() {
    for args in [
        vec![],
        vec!["fly"],
        vec!["check-config", "--jsn"],
        vec!["check-config", "--json", "--json"],
        vec!["check-config", "-c", "a", "--config", "b"],
        vec!["check-config", "a", "b"],
        vec!["wal"],
        vec!["wal", "repair"],
        vec!["wal", "repair", "--shard", "0", "--yes"],
        vec!["wal", "verify", "--shard", "x"],
        vec!["wal", "bench", "--seconds", "0"],
        vec!["hook", "show"],
        vec!["hook", "show", "../../x"],
        vec!["replay", "show", "a/b"],
        vec!["completions", "cobol"],
    ] {
        assert_eq!(exit(&args), Exit::Usage, "{args:?}");
    }
    assert_eq!(exit(&["--help"]), Exit::Ok);
    assert_eq!(exit(&["--version"]), Exit::Ok);
}

#[test]
fn a_wrong_configuration_ends_with_78() {
    for command in ["check-config", "print-config"] {
        assert_eq!(
            exit(&[command, "--config", "/does/not/exist"]),
            Exit::Config,
            "{command}"
        );
    }
    assert_eq!(
        exit(&[
            "hook",
            "show",
            "0190a1b2-0000-7000-8000-000000000000",
            "-c",
            "/does/not/exist"
        ]),
        Exit::Config
    );
}

#[test]
fn a_command_beside_the_node_asks_for_no_secret_of_a_source() {
    let dir = tempfile::tempdir().unwrap();
    let text = "admin: { port: 1, token: \"TOKEN\" }\nsources:\n  a:\n    verify: { type: stripe, secret: \"${NOT_SET_HERE}\" }\n    sinks: [ { type: log } ]\n";
    let open = file(dir.path(), &text.replace("TOKEN", "a-token-of-some-length"));
    let open = open.to_str().unwrap();
    let id = "0190a1b2-0000-7000-8000-000000000000";
    // No node is listening, so a connection failure shows that the configuration was accepted.
    for command in [
        &["hook", "show", id][..],
        &["replay", "list"],
        &["backup", "now"],
    ] {
        assert_eq!(
            exit(&[command, &["-c", open]].concat()),
            Exit::Failure,
            "{command:?}"
        );
    }
    assert_eq!(exit(&["check-config", "-c", open]), Exit::Config);
    // Errors in the keys that a command needs, or in their parent map, still fail it.
    let odd = file(dir.path(), "admin: [ 1 ]\n");
    let odd = odd.to_str().unwrap();
    assert_eq!(exit(&["replay", "list", "-c", odd]), Exit::Config);
    let closed = file(dir.path(), &text.replace("TOKEN", "${NOT_SET_HERE}"));
    let closed = closed.to_str().unwrap();
    assert_eq!(exit(&["replay", "list", "-c", closed]), Exit::Config);
}

#[test]
fn every_flag_and_command_has_a_text() {
    fn check_command(command: &clap::Command) {
        assert!(
            command.get_about().is_some() || command.get_name() == "help",
            "{}",
            command.get_name()
        );
        for argument in command.get_arguments() {
            assert!(
                argument.get_help().is_some(),
                "{} {}",
                command.get_name(),
                argument.get_id()
            );
        }
        command.get_subcommands().for_each(check_command);
    }
    check_command(&parser());
}

fn file(dir: &Path, text: &str) -> PathBuf {
    let path = dir.join("a.yml");
    std::fs::write(&path, text).unwrap();
    path
}

fn printed(run: impl FnOnce(&mut Vec<u8>) -> std::io::Result<Exit>) -> (Exit, String) {
    let mut out = Vec::new();
    let exit = run(&mut out).unwrap();
    (exit, String::from_utf8(out).unwrap())
}

const GOOD: &str = "http: { ip: 127.0.0.1 }\nsources: { a: { verify: { type: shopify, secret: CANARYCANARYCANARY }, sinks: [ { type: log } ] } }\n";

#[test]
fn check_config_prints_a_summary_or_every_problem() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::of(&[("ANKUSA_NODE_NAME", "n")]);
    let good = file(dir.path(), GOOD);
    let (exit, text) = printed(|out| config_commands::check(Some(&good), &env, false, false, out));
    assert_eq!(exit, Exit::Ok);
    let expected = format!(
        "configuration: {}\nnode: n, data in ./data\ningest: POST http://127.0.0.1:4000/webhooks/{{source}}\nadmin: http://127.0.0.1:4002\nsources: 1, with 1 sink\nok\n",
        good.display()
    );
    assert_eq!(text, expected);
    let bad = file(dir.path(), "http: { prot: 1 }\nwal: { type: 1234 }\n");
    let (exit, text) = printed(|out| config_commands::check(Some(&bad), &env, false, false, out));
    assert_eq!(exit, Exit::Config);
    let f = bad.display();
    assert_eq!(
        text,
        format!(
            "{f}:1:9: http.prot: unknown key; did you mean port?\n{f}:2:14: wal.type: 1234 is not one of disk, dual, none\n2 problems in the configuration\n"
        )
    );
    let (_, text) = printed(|out| config_commands::check(Some(&bad), &env, true, false, out));
    let value: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        value["problems"][1],
        json!({ "key": "wal.type", "text": "1234 is not one of disk, dual, none", "line": 2, "column": 14 })
    );
}

#[test]
fn check_config_prints_warnings_and_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let odd = file(dir.path(), "http: {}\n");
    let (exit, text) =
        printed(|out| config_commands::check(Some(&odd), &Env::of(&[]), false, false, out));
    assert_eq!(exit, Exit::Ok);
    assert!(
        text.starts_with(&format!(
            "warning: {}: sources: no source is configured",
            odd.display()
        )),
        "{text}"
    );
    let (_, text) =
        printed(|out| config_commands::check(Some(&odd), &Env::of(&[]), true, false, out));
    assert_eq!(
        serde_json::from_str::<Value>(&text).unwrap()["warnings"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn strict_check_fails_on_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let odd = file(dir.path(), "http: {}\n");
    let args = [
        "ankusa",
        "check-config",
        odd.to_str().unwrap(),
        "--strict",
        "--json",
    ];
    let matches = parser().get_matches_from(args);
    let cli = Cli::from_arg_matches(&matches).unwrap();
    let (exit, text) =
        printed(|out| command(cli, &matches, ankusa_config::Env::process(), no_node, out));
    assert_eq!(exit, Exit::Config);
    assert!(
        text.contains("\"ok\": false") && text.contains("no source"),
        "{text}"
    );
}

#[test]
fn print_config_shows_no_secret_in_either_form() {
    let dir = tempfile::tempdir().unwrap();
    let good = file(dir.path(), GOOD);
    for json in [false, true] {
        let (exit, text) =
            printed(|out| config_commands::print(Some(&good), &Env::of(&[]), json, out));
        assert_eq!(exit, Exit::Ok);
        assert!(
            text.contains("[REDACTED]") && !text.contains("CANARY"),
            "{text}"
        );
    }
}

/// A fake node that answers one request. Its thread returns that request.
fn node(answer: &'static str) -> (AdminConfig, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let asked = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut seen = Vec::new();
        let mut byte = [0];
        while !seen.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap() == 1 {
            seen.push(byte[0]);
        }
        let text = String::from_utf8(seen).unwrap();
        let length = text
            .lines()
            .find_map(|l| l.strip_prefix("content-length: "))
            .map_or(0, |n| n.parse().unwrap());
        let mut body = vec![0; length];
        stream.read_exact(&mut body).unwrap();
        stream.write_all(answer.as_bytes()).unwrap();
        text + &String::from_utf8(body).unwrap()
    });
    let admin = AdminConfig {
        port,
        token: Some(Secret::from("tok")),
        ..Config::tryout().admin
    };
    (admin, asked)
}

#[test]
fn a_request_reaches_the_node_with_its_token() {
    let (admin, asked) = node("HTTP/1.1 201 Created\r\n\r\n{\"id\":\"r1\"}");
    assert_eq!(
        call_json(
            &admin,
            "POST",
            "/v1/replays",
            Some(&json!({ "kind": "dlq" }))
        )
        .unwrap(),
        json!({ "id": "r1" })
    );
    let asked = asked.join().unwrap();
    assert!(
        asked.starts_with("POST /v1/replays HTTP/1.1\r\n"),
        "{asked}"
    );
    assert!(
        asked.contains("\r\nauthorization: Bearer tok\r\n")
            && asked.ends_with("\r\n\r\n{\"kind\":\"dlq\"}"),
        "{asked}"
    );
}

#[test]
fn an_error_status_differs_from_an_invalid_response() {
    let ask = |answer| call_json(&node(answer).0, "GET", "/v1/hooks/x", None).unwrap_err();
    assert_eq!(
        ask("HTTP/1.1 404 Not Found\r\n\r\n{\"error\":\"not_found\"}").to_string(),
        "the node answered 404: not_found"
    );
    assert_eq!(
        ask("HTTP/1.1 500 Oops\r\n\r\n<html>").to_string(),
        "the node answered 500"
    );
    assert!(matches!(
        ask("HTTP/1.1 200 OK\r\n\r\n{\"cut"),
        CallError::Invalid(..)
    ));
    assert!(matches!(ask("SSH-2.0"), CallError::Invalid(..)));
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let nobody = AdminConfig {
        port,
        ..Config::tryout().admin
    };
    assert!(matches!(
        call_json(&nobody, "GET", "/", None).unwrap_err(),
        CallError::Unreachable(..)
    ));
}

#[test]
fn responses_of_other_releases_are_read_and_passed_on() {
    use ankusa_api::Replay;
    use ankusa_api::Status;
    use ankusa_problems::Severity;
    let json = json!({
        "healthy": true, "added": [1], "sinks_total": null,
        "sinks": [{ "sink": "out", "breaker": "added", "last_failure": "timeout", "added": {} }],
        "problems": [{ "severity": "added", "message": "text" }],
    });
    let status = Response::<Status>::parse(json.clone()).unwrap();
    assert_eq!(status.json, json);
    assert!(status.healthy && status.store.is_none() && status.refusals.sources.is_empty());
    assert_eq!(status.sinks[0].breaker.to_string(), "added");
    assert_eq!(
        status.sinks[0].failure.last_failure.as_deref(),
        Some("timeout")
    );
    assert_eq!(status.problems[0].severity, Severity::Warning);

    let retyped = Response::<Replay>::parse(json!({ "moved": "3" }));
    assert!(matches!(retyped, Err(CallError::Shape(_))));
}

#[test]
fn wal_tools_refuse_what_is_no_store_and_a_store_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let at = |more: &[&str]| {
        let data = dir.path().to_str().unwrap();
        exit(&[&["wal"], more, &["--data-dir", data]].concat())
    };
    assert_eq!(at(&["verify"]), Exit::Failure);
    assert!(
        std::fs::read_dir(dir.path()).unwrap().next().is_none(),
        "nothing was made"
    );
    let home = ankusa_wal::data_dir::Home::open(dir.path(), 1, |bytes| bytes.fill(7)).unwrap();
    assert_eq!(at(&["verify"]), Exit::Failure, "a node has it");
    drop(home);
    assert_eq!(at(&["verify", "--shard", "0"]), Exit::Ok);
    assert_eq!(at(&["stat", "--json"]), Exit::Ok);
    assert_eq!(at(&["dump", "--bodies", "--json"]), Exit::Ok);
    assert_eq!(
        at(&["repair", "--shard", "0"]),
        Exit::Ok,
        "a sound shard has nothing to agree to"
    );
    assert_eq!(
        at(&["stat", "--shard", "1"]),
        Exit::Failure,
        "there is no such shard"
    );
}
