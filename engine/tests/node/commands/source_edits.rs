//! The commands that change a source, on the file that `init` writes.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use serde_json::Value;

use super::{expect, run};
use crate::harness::*;

const OLD: &str = "CANARY-old-0123456789";
const NEW: &str = "CANARY-new-0123456789";

fn write(node: &Node, name: &str, text: &str) {
    fs::write(node.dir.path().join(name), text).unwrap();
}

fn file_text(node: &Node) -> String {
    fs::read_to_string(node.file()).unwrap()
}

/// A node with the source `git` in its file, and the same source `acme/git` from the API.
fn start(sink: &Sink) -> Node {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::from_init(dir, sink.address, "--provider stripe", |text| {
        let text = text.replace("${STRIPE_SECRET}", "whsec_only-for-a-test");
        text.replace("managed_allow: []", "managed_allow: [127.0.0.1, localhost]")
            + "source_store: { type: persistent }\n"
    });
    node.until_ready();
    write(
        &node,
        "env",
        &format!("GITLAB_SECRET={OLD}\nNEW_SECRET={NEW}\n"),
    );
    let add = format!(
        "source add git --provider gitlab --sign-as provider --env-file env --to http://{}/",
        sink.address
    );
    expect(&node, &add, 0, &["Using the variable GITLAB_SECRET"]);
    let exported = expect(
        &node,
        "source show --source git --export",
        0,
        &["git.secret}"],
    );
    // A managed source must not exceed the node's timeout or body limit.
    let exported = exported
        .replace("\"5m\"", "\"30s\"")
        .replace("25MiB", "1MiB");
    write(&node, "s.yml", &exported.replace("\"default\"", "\"acme\""));
    expect(&node, "source apply s.yml", 0, &["acme/git: created"]);
    node
}

/// Sends hooks without retries.
struct Provider<'a> {
    node: &'a Node,
    tenant: &'a str,
    secret: &'static str,
    accepted: Vec<String>,
}

impl Provider<'_> {
    fn offer(&self, secret: &str) -> (u16, String) {
        let number = self.accepted.len();
        let headers = format!("x-gitlab-token: {secret}\r\nidempotency-key: {number}\r\n");
        let path = format!("/webhooks/{}/git", self.tenant);
        let (status, _, body) = post_to(
            self.node.ingest,
            &path,
            &headers,
            format!("[{number}]").as_bytes(),
        );
        (status, body)
    }

    fn send(&mut self) -> String {
        let (status, body) = self.offer(self.secret);
        assert_eq!(status, 201, "{body}");
        let id = body.parse::<Value>().unwrap()["id"]
            .as_str()
            .unwrap()
            .to_owned();
        self.accepted.push(id.clone());
        id
    }
}

/// Runs a command with `--dry-run`, which must change nothing, and then without.
#[track_caller]
fn change(node: &Node, tenant: &str, command: &str, parts: &[&str]) {
    let line = format!("source {command} --tenant {tenant} --source git --env-file env");
    let state = || {
        (
            file_text(node),
            node.get("/v1/tenants/acme/sources/git").1["revision"].take(),
        )
    };
    let before = state();
    expect(node, &format!("{line} --dry-run"), 0, &["ould "]);
    assert_eq!(state(), before, "{line}");
    let output = expect(node, &line, 0, parts);
    assert!(!output.contains("CANARY") && state() != before, "{output}");
}

fn change_everything<'a, 'b: 'a>(
    provider: impl Fn() -> MutexGuard<'a, Provider<'b>>,
    handler: &Sink,
) {
    let Provider { node, tenant, .. } = *provider();
    let change = |command: &str, parts: &[&str]| change(node, tenant, command, parts);
    let waiting = provider().send();
    change(
        &format!(
            "set-url --to http://localhost:{}/CANARY",
            handler.address.port()
        ),
        &["~ sinks.app.url"],
    );
    node.until("the waiting hook", || handler.ids().any(|id| id == waiting));

    let second = Sink::start(200);
    change(
        &format!("add-sink --sink second --to http://{}/", second.address),
        &["+ sinks.second.url", "verifies"],
    );
    node.until("the new sink", || second.ids().len() > 0);

    change("rotate-secret", &["test mode", "~ secret", "--finish"]);
    provider().send();
    provider().secret = NEW;
    provider().send();
    change("rotate-secret --finish", &["Only the new secret"]);
    assert_eq!(provider().offer(OLD).0, 401);

    second.status.store(503, Ordering::SeqCst);
    provider().send();
    let remove = format!("source remove-sink --sink second --tenant {tenant} --source git");
    expect(
        node,
        &remove,
        1,
        &["would not be delivered", "--dead-letter"],
    );
    change(
        "remove-sink --sink second --dead-letter",
        &["- sinks.second.url", "dead letters"],
    );
}

#[test]
fn both_kinds_of_source_pass_through_every_command_under_traffic() {
    let node = start(&Sink::start(503));
    let before = file_text(&node);
    for tenant in ["default", "acme"] {
        let handler = Sink::start(200);
        let provider = Mutex::new(Provider {
            node: &node,
            tenant,
            secret: OLD,
            accepted: Vec::new(),
        });
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    provider.lock().unwrap().send();
                    std::thread::sleep(Duration::from_millis(50));
                }
            });
            let changed = scope
                .spawn(|| change_everything(|| provider.lock().unwrap(), &handler))
                .join();
            is_done.store(true, Ordering::SeqCst);
            changed.unwrap();
        });
        let provider = provider.into_inner().unwrap();
        node.until("every hook", || {
            let delivered = handler.ids();
            provider
                .accepted
                .iter()
                .all(|id| delivered.as_slice().contains(id))
        });
        node.until_is(
            &format!("/v1/tenants/{tenant}/sources/git/sinks/app"),
            "/in_flight",
            0,
        );
        expect(
            &node,
            &format!("source show --export --source git --tenant {tenant}"),
            0,
            &["localhost"],
        );
        change(&node, tenant, "delete --yes", &["Deleted source"]);
        assert_eq!(provider.offer(NEW).0, 404);
    }
    let (head, rest) = before.split_once("  \"git\":").unwrap();
    let head = head.replace("\"127.0.0.1\"]", "\"127.0.0.1\", localhost]");
    assert_eq!(
        file_text(&node),
        head + &rest[rest.find("  \"stripe\":").unwrap()..]
    );
    let mut files = fs::read_dir(node.dir.path()).unwrap().flatten();
    assert!(!files.any(|file| file.file_name().to_string_lossy().starts_with("git.")));
}

#[test]
fn a_failed_command_changes_nothing_and_concurrent_ones_lose_no_edit() {
    let mut node = start(&Sink::start(200));
    let written = file_text(&node);
    let aliased = written
        .replace("  \"git\":", "  \"git\": &git")
        .replace("  \"stripe\":", "  copy: *git\n  \"stripe\":");
    let invalid = format!("{written}log: {{ level: loud }}\n");
    let without_port = format!("{written}pull: {{ port: 0 }}\n");
    let listed = written
        .replacen("secret: \"", "secret: [newer-0123456789, \"", 1)
        .replace("git.secret}\"", "git.secret}\"]");
    for (text, command, cause) in [
        (&written, "set-url --to ftp://host/", "http or https"),
        (
            &written,
            "set-url --sink ap --to http://localhost/",
            "sinks: app",
        ),
        (
            &without_port,
            "add-sink --sink queue --to pull",
            "pull.port",
        ),
        (&written, "remove-sink --sink app", "only sink"),
        (&written, "rotate-secret", "NEW_SECRET is not set"),
        (&listed, "rotate-secret --finish", "--replace"),
        (&invalid, "rotate-secret --env-file env", "log.level"),
        (
            &aliased,
            "set-url --to http://localhost/",
            "set sources.git.sinks[0].url to \"http://localhost/\"",
        ),
    ] {
        write(&node, "ankusa.yml", text);
        expect(
            &node,
            &format!("source {command} --tenant default --source git"),
            1,
            &[cause],
        );
        assert_eq!(file_text(&node), *text);
        assert!(!node.dir.path().join("git.1.secret").exists());
    }
    write(&node, "ankusa.yml", &written);
    for tenant in ["default", "acme"] {
        let node = &node;
        std::thread::scope(|scope| {
            for sink in ["a", "b", "c"] {
                let line = format!(
                    "source add-sink --tenant {tenant} --source git --sink {sink} --to http://{}/",
                    node.sink
                );
                scope.spawn(move || expect(node, &line, 0, &[]));
            }
        });
        let source = node.get(&format!("/v1/tenants/{tenant}/sources/git")).1;
        assert_eq!(source["sinks"].as_array().unwrap().len(), 4);
    }
    let stale = node.order(
        "PUT",
        "/v1/tenants/acme/sources/git?revision=1",
        &serde_json::json!({}),
    );
    assert_eq!(stale.1["error"], "revision_changed");

    node.stop();
    expect(
        &node,
        "source delete --source git --yes",
        1,
        &["cannot be counted"],
    );
    expect(
        &node,
        "source rotate-secret --replace --source git --env-file env",
        0,
        &["not running", "Removed"],
    );
}

#[test]
fn deleting_a_source_that_was_moved_into_the_file_deletes_the_managed_one() {
    let node = start(&Sink::start(200));
    let moved = file_text(&node).replace(
        "    provider: gitlab",
        "    tenant: acme\n    provider: gitlab",
    );
    write(&node, "ankusa.yml", &moved);
    expect(&node, "reload", 0, &[]);
    expect(
        &node,
        "source delete --source git --tenant acme --yes",
        0,
        &["stays"],
    );
    assert_eq!(file_text(&node), moved);
}

#[test]
fn a_doubtful_secret_is_noted_when_it_is_entered() {
    let node = start(&Sink::start(200));
    expect(
        &node,
        "source add other --provider gitlab --env-file env",
        0,
        &["GITLAB_SECRET is the secret of the source git"],
    );
    write(&node, "env", &format!("\u{feff}NEW_SECRET={NEW}\n"));
    let rotate = "source rotate-secret --tenant default --source git --env-file env";
    expect(&node, rotate, 78, &["byte order mark"]);
    write(&node, "env", &format!("NEW_SECRET={NEW} # live\n"));
    expect(&node, rotate, 0, &["NEW_SECRET has a comment"]);
    expect(&node, "check-config", 0, &["gains the trust of the others"]);
    for (pasted, mistake) in [
        (format!("\"{NEW}\""), Some("quotes")),
        (format!("GITLAB_SECRET={NEW}"), Some("name and =")),
        (format!("{NEW}\u{200b}"), Some("U+200B")),
        ("MFRGGZDFMZTWQ2LKNM======".into(), None),
    ] {
        write(&node, "other.secret", &pasted);
        let output = String::from_utf8(run(&node, "check-config").stdout).unwrap();
        let note = output
            .lines()
            .find(|line| line.starts_with("note: ") && line.contains("sources.other.secret"));
        assert_eq!(note.is_some(), mistake.is_some(), "{output}");
        assert!(
            note.zip(mistake)
                .is_none_or(|(note, mistake)| note.contains(mistake)),
            "{output}"
        );
    }
}

#[test]
fn a_change_names_the_credentials_and_the_answers_that_it_affects() {
    let sink = Sink::start(200);
    let node = start(&sink);
    write(&node, "env", &format!("SLACK_SECRET={OLD}\n"));
    let handler = format!(
        "--sign-as provider --to http://user:password@{}/",
        sink.address
    );
    expect(
        &node,
        &format!("source add --source bot --provider slack --env-file env {handler}"),
        0,
        &[],
    );
    for (host, warns) in [
        ("127.0.0.1", false),
        ("a:b@localhost", false),
        ("localhost", true),
    ] {
        let text = expect(
            &node,
            &format!("source set-url bot --dry-run --to http://{host}:1/"),
            0,
            &[],
        );
        assert_eq!(
            text.contains("gets the sink's headers.Authorization"),
            warns,
            "{text}"
        );
    }
    crate::reload::edit(&node, "provider: slack", "provider: Slack");
    expect(
        &node,
        &format!("source add-sink bot --sink new {handler}"),
        0,
        &["sinks.new.sign_as: provider", "sinks.new.decisions: none"],
    );
    crate::reload::edit(&node, "decisions: none", "");
    expect(
        &node,
        "source remove-sink bot --sink app",
        0,
        &["sink new answers its decisions", "set-url"],
    );
    let add = "source add-sink bot --sink plain --to http://127.0.0.1:1/";
    assert!(!expect(&node, add, 0, &[]).contains("answers"));
    let lost = "answers every decision with a success";
    expect(&node, "source remove-sink bot --sink new", 0, &[lost]);
    let add = format!("source add-sink bot --sink app {handler}");
    expect(&node, &add, 0, &["the new sink answers commands"]);
    expect(&node, &add.replace("--sink app", "--sink pay"), 0, &[]);
    let filter = "- when: body.command == '/pay'\n        name: pay";
    crate::reload::edit(&node, "- name: pay", filter);
    crate::reload::edit(&node, "decisions: none", "");
    let divided = "The node answers the others with a success";
    expect(&node, "source remove-sink bot --sink app", 0, &[divided]);
    write(&node, "env", &format!("NEW_SECRET={NEW}\n"));
    assert!(
        !expect(&node, "source rotate-secret bot --env-file env", 0, &[])
            .contains("several secrets")
    );
}

#[test]
fn a_change_fails_if_the_node_keeps_reading_the_old_content() {
    let sink = Sink::start(200);
    let node = start(&sink);
    // Like the mount of a single file, a hard link does not follow the replacement of the file.
    fs::hard_link(node.file(), node.dir.path().join("outside.yml")).unwrap();
    crate::reload::edit(&node, "concurrency: auto", "concurrency: 33");
    let line = "source rotate-secret git --tenant default --replace --env-file env -c outside.yml";
    let output = binary()
        .args(line.split(' '))
        .current_dir(&node.dir)
        .output()
        .unwrap();
    assert!(
        !output.status.success()
            && String::from_utf8_lossy(&output.stderr).contains("mount the directory"),
        "{output:?}"
    );
}

#[test]
fn a_removal_waits_for_running_deliveries_and_is_refused_if_they_fail() {
    for (line, status, code, state) in [
        ("source remove-sink two --sink busy", 200, 0, "delivered"),
        ("source remove-sink two --sink busy", 500, 1, "waiting"),
        ("source delete two --yes", 500, 1, "waiting"),
    ] {
        let busy = respond_with(move |_| {
            std::thread::sleep(std::time::Duration::from_secs(1));
            (status, String::new(), String::new())
        });
        let source = format!(
            "  two: {{ verify: none, sinks: [{{ type: log }}, {{ name: busy, type: http, url: 'http://{busy}/', allow_unsigned: true, timeout_ms: 1m }}] }}\n"
        );
        let node = Node::start_as(
            busy,
            &[("ANKUSA_DISPATCH_RETRY_MAX_ATTEMPTS", "1000")],
            "",
            &source,
        );
        let id = node.post("two", &Value::Null);
        let text = expect(&node, line, code, &[]);
        assert!(!text.contains("as dead letters"), "{text}");
        super::until_state(&node, &id, state);
    }
}

#[test]
fn a_new_url_warns_of_the_old_host_header_and_asks_only_at_a_terminal() {
    let sink = Sink::start(200);
    let node = start(&sink);
    let set_url = "source set-url git --tenant default";
    let warning = "keeps sending `Host: old.example`";
    for options in [
        "--handler-public-url https://old.example/",
        "--to http://127.0.0.1:1/",
    ] {
        assert!(!expect(&node, &format!("{set_url} {options}"), 0, &[]).contains(warning));
    }
    let line = format!("{set_url} --to http://localhost:1/");
    write(&node, "answer", "n\n");
    let typed = format!("'{}' {line} -c ankusa.yml", env!("CARGO_BIN_EXE_ankusa"));
    let declined = std::process::Command::new("script")
        .args(["--quiet", "--return", "--command", &typed, "/dev/null"])
        .stdin(fs::File::open(node.dir.path().join("answer")).unwrap())
        .current_dir(&node.dir)
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&declined.stdout).contains("cancelled"),
        "{declined:?}"
    );
    expect(
        &node,
        &line,
        0,
        &[warning, "--handler-public-url", "updated"],
    );
}

#[test]
fn an_added_sink_is_ordered_unless_that_changes_the_groups_of_another_sink() {
    let sink = Sink::start(200);
    let node = start(&sink);
    let add = |tenant: &str, options: &str| {
        let to = sink.address;
        format!("source add-sink --tenant {tenant} --source git --to http://{to}/ {options}")
    };
    let written = file_text(&node);
    let ordered = written.replace(
        "        sign_as:",
        "        ordered: true\n        sign_as:",
    );
    write(&node, "ankusa.yml", &ordered);
    let first = "--sink first --order-by body.id";
    expect(
        &node,
        &add("default", first),
        1,
        &["the sink app gets all hooks"],
    );
    write(&node, "ankusa.yml", &written);

    for tenant in ["default", "acme"] {
        for (options, code, part) in [
            (first, 0, "group_by"),
            ("--sink second --order-by body.id", 0, "one at a time"),
            ("--sink third --order-by body.other", 1, "by `body.id`"),
            ("--sink third --ssl", 1, "kafka:// in --to"),
        ] {
            expect(&node, &add(tenant, options), code, &[part]);
        }
        let show = format!("source show --tenant {tenant} --source git --export");
        let exported = expect(&node, &show, 0, &["group_by"]);
        assert_eq!(exported.matches("ordered").count(), 2, "{exported}");
    }
}

#[test]
fn the_first_pull_sink_adds_the_port_and_keeps_its_hooks_until_the_restart() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    let written = file_text(&node);
    let waits = ["Not applied until a restart: pull.port\n"];
    expect(
        &node,
        "source add-sink git --tenant default --sink queue --to pull",
        0,
        &waits,
    );
    assert!(file_text(&node).contains("port: 4003"));
    write(&node, "ankusa.yml", &written);
    node.reload();

    expect(&node, "source add open --verify none --to pull", 0, &waits);
    node.post("open", &serde_json::json!(1));
    node.stop();
    let port = free_port();
    let text = file_text(&node).replace("port: 4003", &format!("port: {}", port.port()));
    write(&node, "ankusa.yml", &text);
    node.start_again(&[]);
    connect(port);
    node.until_is("/v1/tenants/default/sources/open", "/sinks/0/waiting", 1);
}
