//! Sources that `init` and `source add` write for a sender without a preset.

use std::fs;
use std::process::Command;

use aws_lc_rs::hmac;
use base64::prelude::*;

use crate::broker_sinks::servers::Daemon;
use crate::commands::expect;
use crate::harness::*;

pub(crate) const SECRET: &str = "the-first-secret-of-the-sender";
const NEW_SECRET: &str = "the-second-secret-of-the-sender";
const BODY: &[u8] = br#"{ "id": "evt_1" }"#;

/// Starts a node on the file of `init`, in which only the ports differ. Also returns the command's output.
pub(crate) fn init(options: &str) -> (Node, String) {
    let mut notes = String::new();
    let node = Node::launch(
        free_port(),
        &[("SENDER_SECRET", SECRET)],
        |dir, ingest, admin| {
            notes = stdout_of(
                binary()
                    .current_dir(dir)
                    .arg("init")
                    .args(options.split(' ')),
            );
            let file = dir.path().join("ankusa.yml");
            let ports = format!(
                "admin: {{ port: {} }}\nhttp: {{ port: {},",
                admin.port(),
                ingest.port()
            );
            fs::write(
                &file,
                fs::read_to_string(&file)
                    .unwrap()
                    .replace("http: {", &ports),
            )
            .unwrap();
        },
    );
    node.until_ready();
    (node, notes)
}

fn run_with_secrets(node: &Node, line: &str) -> String {
    stdout_of(
        binary()
            .current_dir(&node.dir)
            .envs([("SENDER_SECRET", SECRET), ("NEW_SECRET", NEW_SECRET)])
            .args(line.split(' ')),
    )
}

fn next_request(node: &Node, handler: &Sink) -> Request {
    node.until_some("a delivery", || handler.seen.lock().unwrap().pop())
}

fn sign(algorithm: hmac::Algorithm, secret: &str, body: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(algorithm, secret.as_bytes()), body)
}

/// `header` returns the sender's header line for a secret and a body.
fn check_scheme(options: &str, note: &str, header: impl Fn(&str, &[u8]) -> String) {
    let handler = Sink::start(200);
    let options = format!(
        "--verify {options} --to http://{}/hooks --sign-as provider",
        handler.address
    );
    let (node, notes) = init(&options);
    assert!(notes.contains(note), "{notes}");
    let notes = run_with_secrets(&node, &format!("source add added {options}"));
    assert!(notes.contains(note), "{notes}");
    let until_delivered_with = |secret: &str| {
        let (head, body) = next_request(&node, &handler);
        assert!(head.contains(&header(secret, &body)), "{head}");
    };
    for source in ["sender", "added"] {
        let post = |secret: &str| {
            post_to(
                node.ingest,
                &format!("/webhooks/{source}"),
                &(header(secret, BODY) + "\r\n"),
                BODY,
            )
            .0
        };
        assert_eq!([post(NEW_SECRET), post(SECRET)], [401, 201]);
        until_delivered_with(SECRET);
        run_with_secrets(&node, &format!("source rotate-secret {source}"));
        assert_eq!(post(NEW_SECRET), 201);
        until_delivered_with(SECRET);
        run_with_secrets(&node, &format!("source rotate-secret {source} --finish"));
        assert_eq!(post(SECRET), 401);
        run_with_secrets(&node, &format!("send --source {source}"));
        until_delivered_with(NEW_SECRET);
    }
}

#[test]
fn a_handler_that_has_only_the_new_secret_gets_its_hooks_after_the_advised_end_of_the_rotation() {
    let handler = Sink::start(401);
    let url = format!("http://{}/hooks", handler.address);
    let (node, _) = init(&format!("--verify token --to {url} --sign-as provider"));
    run_with_secrets(&node, "source rotate-secret sender");
    let header = format!("authorization: Bearer {NEW_SECRET}");
    for n in 0..20 {
        let (headers, body) = (format!("{header}\r\n"), format!(r#"{{"n":{n}}}"#));
        assert_eq!(
            post_to(node.ingest, "/webhooks/sender", &headers, body.as_bytes()).0,
            201
        );
    }
    let advised = "source rotate-secret --source sender --finish";
    node.until("the advice", || {
        node.get("/v1/status").1.to_string().contains(advised)
    });
    run_with_secrets(&node, advised);
    handler
        .status
        .store(200, std::sync::atomic::Ordering::SeqCst);
    run_with_secrets(&node, "sink retry --source sender");
    node.until_is("/v1/status", "/counters/delivered", 20);
    assert!(next_request(&node, &handler).0.contains(&header));
}

#[test]
fn a_token_is_verified_sent_and_rotated() {
    check_scheme("token", "`Authorization: Bearer TOKEN`", |secret, _| {
        format!("authorization: Bearer {secret}")
    });
    check_scheme("token --header X-Token", "`X-Token: TOKEN`", |secret, _| {
        format!("x-token: {secret}")
    });
}

#[test]
fn a_password_is_verified_sent_and_rotated() {
    check_scheme(
        "basic --username ${shop}",
        "basic authentication as ${shop}",
        |secret, _| {
            format!(
                "authorization: Basic {}",
                BASE64_STANDARD.encode(format!("${{shop}}:{secret}"))
            )
        },
    );
}

#[test]
fn an_hmac_is_verified_sent_and_rotated() {
    check_scheme(
        "hmac --header X-Sig --hmac-prefix sha256=",
        "`X-Sig: sha256=SIGNATURE`",
        |secret, body| {
            format!(
                "x-sig: sha256={}",
                hex::encode(sign(hmac::HMAC_SHA256, secret, body))
            )
        },
    );
    check_scheme(
        "hmac --header X-Sig --hmac-hash sha512 --hmac-encoding base64",
        "HMAC-SHA512",
        |secret, body| {
            format!(
                "x-sig: {}",
                BASE64_STANDARD.encode(sign(hmac::HMAC_SHA512, secret, body))
            )
        },
    );
}

#[test]
fn an_event_id_deduplicates_and_a_new_handler_gets_longer_retries() {
    let handler = Sink::start(200);
    let (node, notes) = init("--verify none --event-id json:id");
    assert!(
        notes.contains("not verified") && !notes.contains("export"),
        "{notes}"
    );
    let add = format!(
        "source add-sink sender --sink app --to http://{}/ --sign-as provider",
        handler.address
    );
    expect(&node, &add, 0, &[]);
    expect(&node, "print-config", 0, &["max_attempts: 880 # default"]);
    assert!(!fs::read_to_string(node.file()).unwrap().contains("base_ms"));
    let responses = [(); 2].map(|()| post_to(node.ingest, "/webhooks/sender", "", BODY).2);
    assert_eq!(
        responses.map(|text| text.contains("duplicate")),
        [false, true]
    );
    assert_eq!(next_request(&node, &handler).1, BODY);
    expect(&node, "hook find evt_1", 0, &["sender"]);
    expect(
        &node,
        "sink pause sender/app",
        0,
        &["Sink sender/app is paused"],
    );
    expect(&node, "hook resend --help", 0, &["Filters:", "Connection:"]);
}

#[test]
fn status_names_per_url_if_retries_change_the_query_but_not_for_two_fixed_urls() {
    let (node, _) = init("--verify none --event-id json:uuid");
    crate::reload::edit(&node, r#""uuid" }"#, r#""uuid", per_url: true }"#);
    node.reload();
    let committed =
        || node.metric(r#"ankusa_ingest_requests_total{source_id="sender",outcome="committed"}"#);
    let mut ids = 0..;
    let mut send = |queries: [&str; 2]| {
        for id in ids.by_ref().take(25) {
            for query in queries {
                let body = format!(r#"{{"uuid":"u{id}"}}"#);
                let target = format!("/webhooks/sender?{query}");
                assert_eq!(post_to(node.ingest, &target, "", body.as_bytes()).0, 201);
            }
        }
        crate::reload::problem(&node, "dedupe_url_changes")
    };
    assert!(send(["env=prod", "env=staging"]).is_null());
    let retries = ["ver=1", "ver=1&retry_count=1"];
    assert!(send(retries).to_string().contains("dedupe.per_url"));
    assert_eq!(committed(), 100.0);
    crate::reload::edit(&node, "per_url: true", "per_url: false");
    node.reload();
    assert!(send(retries).is_null());
    assert_eq!(committed(), 125.0);
}

#[test]
fn status_names_the_setting_that_refuses_the_only_sender_of_an_unverified_source() {
    let (mut node, _) = init("--verify none");
    let refuse = |node: &Node, count, method, path: &str, status| {
        let body = serde_json::json!({ "id": 1 });
        for _ in 0..count {
            let path = format!("/webhooks/sender{path}");
            assert_eq!(node.call(node.ingest, method, &path, Some(&body)).0, status);
        }
        crate::reload::problem(node, "source_only_refuses")
    };
    // A test hook does not show that the sender gets through.
    expect(&node, "send --source sender", 0, &[]);
    // These come from an uptime monitor.
    assert!(refuse(&node, 10, "GET", "", 405).is_null());
    assert!(refuse(&node, 10, "GET", "/health", 405).is_null());
    assert!(refuse(&node, 10, "OPTIONS", "", 405).is_null());
    assert!(refuse(&node, 9, "GET", "?order=1", 405).is_null());
    assert!(
        refuse(&node, 1, "GET", "?order=1", 405)
            .to_string()
            .contains("methods")
    );
    assert!(
        refuse(&node, 1, "POST", "/v1/batch", 404)
            .to_string()
            .contains("sub_paths")
    );
    assert!(refuse(&node, 1, "POST", "", 201).is_null());
    node.kill();
    node.start_again(&[]);
    assert!(refuse(&node, 20, "GET", "?order=1", 405).is_null());
}

#[test]
fn a_wrong_option_is_named_and_nothing_is_written() {
    let dir = tempfile::tempdir().unwrap();
    for (options, cause) in [
        ("--provider alertmanager", "--verify token"),
        ("--provider stripe --verify none", "cannot be used with"),
        (
            "--provider stripe --event-id json:id",
            "cannot be used with",
        ),
        ("--event-id json:id", "--verify <SCHEME>"),
        ("--verify hmac", "--header <NAME>"),
        ("--verify basic", "--username <NAME>"),
        ("--verify none --header X-Token", "--header does not apply"),
        ("--verify token --event-id id", "json:PATH"),
        ("--verify none --order-by body.a(", "--order-by"),
        #[cfg(feature = "kafka")]
        ("--to kafka://127.0.0.1/orders", "kafka://HOST:PORT/TOPIC"),
    ] {
        let output = binary()
            .current_dir(&dir)
            .arg("init")
            .args(options.split(' '))
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(cause),
            "{options}: {error}"
        );
    }
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn order_by_keeps_the_order_for_a_handler_that_fails() {
    use std::sync::{Arc, Mutex};
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&seen);
    let handler = respond_with(move |request| {
        let body: serde_json::Value = serde_json::from_slice(&request.body).unwrap();
        let event = (
            body["job"].as_u64().unwrap(),
            body["step"].as_u64().unwrap(),
        );
        let mut seen = shared.lock().unwrap();
        let fails = event.1 == event.0 && !seen.contains(&event);
        seen.push(event);
        (if fails { 500 } else { 200 }, String::new(), String::new())
    });
    let (node, notes) = init(&format!(
        "--verify none --to http://{handler}/ --order-by body.job"
    ));
    assert!(notes.contains("Hooks with the same body.job"), "{notes}");
    for step in 0..10 {
        for job in 0..3 {
            node.post("sender", &serde_json::json!({ "job": job, "step": step }));
        }
    }
    node.until_is("/v1/status", "/counters/delivered", 30);
    for job in 0..3 {
        let seen = seen.lock().unwrap();
        let steps = seen
            .iter()
            .filter(|event| event.0 == job)
            .map(|event| event.1);
        assert_eq!(
            Vec::from_iter(steps),
            Vec::from_iter((0..=job).chain(job..10))
        );
    }
    run_with_secrets(&node, "source add added --verify none --order-by body.id");
    let file = fs::read_to_string(node.dir.path().join("ankusa.yml")).unwrap();
    assert!(
        file.contains("group_by: \"body.id\"") && file.contains("ndjson, ordered: true"),
        "{file}"
    );
}

#[test]
fn init_says_what_waits_behind_a_failing_hook_of_an_ordered_sink() {
    let dir = tempfile::tempdir().unwrap();
    let line =
        "init --provider stripe --to http://127.0.0.1:9/ --sign-as provider --order-by body.id";
    let notes = stdout_of(binary().current_dir(&dir).args(line.split(' ')));
    assert!(notes.contains("also waits for the earlier"), "{notes}");
}

/// The rest of the code block that begins with `start`.
fn block<'a>(page: &'a str, start: &str) -> &'a str {
    page.split_once(start)
        .unwrap()
        .1
        .split_once("```")
        .unwrap()
        .0
}

mod with_alertmanager {
    use super::*;

    #[test]
    #[ignore = "needs Alertmanager"]
    fn an_alert_and_its_end_reach_a_handler_that_checks_the_token() {
        let (sent, alerts) = std::sync::mpsc::channel();
        let handler = respond_with(move |request| {
            if request.header("authorization") != Some(format!("Bearer {SECRET}").as_str()) {
                return (401, String::new(), String::new());
            }
            sent.send(serde_json::from_slice::<serde_json::Value>(&request.body).unwrap())
                .unwrap();
            (200, String::new(), String::new())
        });
        let (node, _) = init(&format!(
            "--source alerts --verify token --to http://{handler}/alerts --sign-as provider --order-by body.groupKey"
        ));
        let page = ankusa_harness::manual::page("docs/guides/providers.md");
        let receivers = block(page, "# alertmanager.yml\n")
            .replace("https://YOUR_HOST", &format!("http://{}", node.ingest))
            .replace("TOKEN", SECRET);
        let route = "route: { receiver: ankusa, group_wait: 0s, group_interval: 1s }\n";
        fs::write(node.dir.path().join("alertmanager.yml"), receivers + route).unwrap();
        let address = free_port();
        let mut command = Command::new("alertmanager");
        command.current_dir(&node.dir).args([
            "--config.file=alertmanager.yml",
            "--storage.path=alerts",
            "--cluster.listen-address=",
            &format!("--web.listen-address={address}"),
        ]);
        let _server = Daemon::listening(&mut command, address);
        for (end, status) in [("2999", "firing"), ("2021", "resolved")] {
            let alert = format!(
                r#"[{{"labels":{{"alertname":"Disk"}},"startsAt":"2020-01-01T00:00:00Z","endsAt":"{end}-01-01T00:00:00Z"}}]"#
            );
            assert_eq!(
                post_to(
                    address,
                    "/api/v2/alerts",
                    "content-type: application/json\r\n",
                    alert.as_bytes()
                )
                .0,
                200
            );
            let message = alerts.recv_timeout(WAIT_TIMEOUT).unwrap();
            assert_eq!(message["status"], status);
            assert_eq!(message["commonLabels"]["alertname"], "Disk");
        }
    }
}

mod with_caddy {
    use super::*;

    #[test]
    #[ignore = "needs Caddy"]
    fn the_caddyfile_of_the_manual_keeps_the_body_and_the_client_address() {
        let handler = Sink::start(200);
        let (mut node, _) = init(&format!(
            "--verify hmac --header X-Sig --to http://{}/",
            handler.address
        ));
        node.stop();
        node.start_again(&[
            ("SENDER_SECRET", SECRET),
            ("ANKUSA_HTTP_TRUSTED_PROXIES", "127.0.0.1"),
        ]);
        let address = free_port();
        let page = fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../docs/operate/load-balancing.md"
        ))
        .unwrap();
        let site = block(&page, "```caddyfile\n")
            .replace("127.0.0.1:4000", &node.ingest.to_string())
            .replace("hooks.example.com", &format!("https://{address}"));
        let local = "{\nadmin off\nlocal_certs\nskip_install_trust\nauto_https disable_redirects\ndefault_bind 127.0.0.1\nservers {\nprotocols h1 h2\n}\n}\n";
        let dir = node.dir.path();
        fs::write(dir.join("Caddyfile"), format!("{local}{site}")).unwrap();
        let mut command = Command::new("caddy");
        command
            .arg("run")
            .current_dir(dir)
            .envs([("XDG_DATA_HOME", dir), ("XDG_CONFIG_HOME", dir)]);
        let _server = Daemon::listening(&mut command, address);
        let status_of = |path: &str, options: &[&str]| {
            let fixed = "-s --noproxy * --interface 127.0.0.9 --cacert caddy/pki/authorities/local/root.crt -o /dev/null -w %{http_code}";
            let output = Command::new("curl")
                .current_dir(dir)
                .args(fixed.split(' '))
                .args(options)
                .arg(format!("https://{address}{path}"))
                .output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        node.until("the certificate", || status_of("/ready", &[]) == "200");

        let body = Vec::from_iter((0..=u8::MAX).cycle().take(2 << 20));
        fs::write(dir.join("body"), &body).unwrap();
        let signature = format!(
            "x-sig: {}",
            hex::encode(sign(hmac::HMAC_SHA256, SECRET, &body))
        );
        let post = [
            "--data-binary",
            "@body",
            "-H",
            &signature,
            "-H",
            "x-forwarded-for: 192.0.2.1",
        ];
        assert_eq!(status_of("/webhooks/sender", &post), "201");
        let (head, delivered) = next_request(&node, &handler);
        assert!(delivered == body);
        assert!(head.contains("x-ankusa-client-ip: 127.0.0.9"), "{head}");
        // Caddy itself would answer 200 for a path that it does not forward.
        assert_eq!(status_of("/mistyped/sender", &["-d", "{}"]), "404");
    }
}
