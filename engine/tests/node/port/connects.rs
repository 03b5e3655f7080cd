//! Senders that cannot connect, scanners, and the check of the certificate.

use std::time::{Duration, Instant};

use serde_json::json;

use super::*;
use crate::commands::expect;
use crate::reload::problem;

/// Makes a root CA, an intermediate CA, and a certificate for `hooks.test` in `leaf.pem` and `chain.pem`.
fn certificates() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, options) in [
        ("root", ""),
        ("middle", "-CA root.pem -CAkey root.key"),
        (
            "leaf",
            "-CA middle.pem -CAkey middle.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:hooks.test",
        ),
    ] {
        let line = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN={name} \
             -keyout {name}.key -out {name}.pem {options}"
        );
        run(dir.path(), &line).unwrap();
    }
    let chain = ["leaf.pem", "middle.pem"].map(|name| fs::read(dir.path().join(name)).unwrap());
    fs::write(dir.path().join("chain.pem"), chain.concat()).unwrap();
    dir
}

fn start(dir: &Path, cert: &str) -> Node {
    let [cert, key] = [cert, "leaf.key"].map(|name| dir.join(name));
    let env = [
        ("ANKUSA_HTTP_TLS_CERT", cert.to_str().unwrap()),
        ("ANKUSA_HTTP_TLS_KEY", key.to_str().unwrap()),
    ];
    Node::start_with(Sink::start(200).address, &env)
}

/// Posts from the address `127.0.0.CLIENT`. `line` has a URL, and further options.
fn curl(dir: &Path, node: &Node, client: usize, line: &str) -> bool {
    let line = format!(
        "curl -sf -m 10 --noproxy * --cacert root.pem --interface 127.0.0.{client} --connect-to ::{} -d x {line}",
        node.ingest
    );
    run(dir, &line).is_some()
}

#[test]
#[ignore = "slow: second tier"]
fn senders_that_keep_failing_are_a_problem_until_a_hook_arrives_and_scanners_are_none() {
    const URL: &str = "https://hooks.test/webhooks/app";
    let temp = certificates();
    let dir = temp.path();
    let (broken, plain) = (start(dir, "leaf.pem"), Node::start(free_port()));
    let (busy, quiet) = (start(dir, "chain.pem"), start(dir, "chain.pem"));
    let cbc = format!("{URL} --tls-max 1.2 --ciphers ECDHE-ECDSA-AES128-SHA");
    let proxied = format!("{URL} --haproxy-protocol");
    let senders = [
        (&broken, URL, "rejected the certificate"),
        (
            &broken,
            "https://other.test/webhooks/app --cacert chain.pem",
            "lacks the name",
        ),
        (&broken, &cbc, "no TLS version, cipher"),
        (&broken, "http://hooks.test/webhooks/app?a=1", "without TLS"),
        (&broken, &proxied, "unexpected PROXY"),
        (&plain, URL, "the port does not"),
    ];
    let scans = [
        &cbc,
        "http://hooks.test/cgi-bin/",
        "https://hooks.test/ --cacert leaf.key",
    ];
    let began = Instant::now();
    for round in 0.. {
        for (client, (node, line, _)) in (2..).zip(senders) {
            assert!(!curl(dir, node, client, line), "{line}");
        }
        assert!(curl(dir, &busy, 2, URL) && !curl(dir, &busy, 3, &cbc));
        curl(dir, &quiet, 2, scans[round % scans.len()]);
        curl(dir, &quiet, 3, scans[1]);
        curl(dir, &quiet, 10 + round, &cbc);
        if round >= 10 && began.elapsed() > Duration::from_secs(40) {
            break;
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    for (node, _, cause) in senders {
        let message = problem(node, "connections_failing")["message"].to_string();
        assert!(message.contains(cause), "{cause}: {message}");
    }
    expect(&broken, "status", 1, &["keep failing"]);
    for node in [&busy, &quiet] {
        assert_eq!(node.get("/v1/status").1["problems"], json!([]));
    }

    assert!(curl(dir, &broken, 2, &format!("{URL} --insecure")));
    broken.until("the end", || {
        problem(&broken, "connections_failing").is_null()
    });
    let report = crate::commands::run(&broken, "report --check --strict");
    let said = String::from_utf8_lossy(&report.stdout);
    assert!(
        !report.status.success() && said.contains("could not connect"),
        "{said}"
    );
}

#[test]
#[ignore = "slow: second tier"]
fn a_failing_monitor_hides_no_other_cause_or_client() {
    const URL: &str = "https://hooks.test/webhooks/app";
    let temp = certificates();
    let dir = temp.path();
    let [cert, key] = ["leaf.pem", "leaf.key"].map(|name| dir.join(name));
    let env = [
        ("ANKUSA_HTTP_TLS_CERT", cert.to_str().unwrap()),
        ("ANKUSA_HTTP_TLS_KEY", key.to_str().unwrap()),
    ];
    // The monitor is client 2. Behind a TCP balancer, the provider has its address.
    let providers = [
        (2, "http://hooks.test/webhooks/app", "without TLS"),
        (3, URL, "127.0.0.3"),
    ];
    let sites = providers.map(|provider| {
        let chat = Sink::start(200);
        let settings = format!(
            "lifecycle: {{ problem_delay_ms: 300, sinks: [ {{ type: http, url: 'http://{}/', allow_unsigned: true, events: [io.ankusa.problem.*] }} ] }}\n",
            chat.address
        );
        (Node::start_as(chat.address, &env, &settings, ""), chat, provider)
    });
    let alerts = |chat: &Sink| {
        let seen = chat.seen.lock().unwrap();
        let bodies = seen
            .iter()
            .map(|(_, body)| String::from_utf8_lossy(body).into_owned());
        Vec::from_iter(bodies.filter(|body| body.contains("connections_failing")))
    };
    for count in [1, 2] {
        sites[0].0.until("the alerts", || {
            for (node, _, (client, line, _)) in &sites {
                assert!(!curl(dir, node, 2, URL));
                assert!(count == 1 || !curl(dir, node, *client, line));
            }
            std::thread::sleep(Duration::from_millis(500));
            sites.iter().all(|(_, chat, _)| alerts(chat).len() == count)
        });
    }
    for (_, chat, (_, _, news)) in &sites {
        let told = Vec::from_iter(alerts(chat).iter().map(|alert| alert.contains(news)));
        assert_eq!(told, [false, true], "{news}");
    }
}

#[test]
fn doctor_checks_the_chain_and_the_name() {
    let temp = certificates();
    let dir = temp.path();
    fs::write(dir.join("none.pem"), "").unwrap();
    for (cert, trusted, http, result, detail) in [
        (
            "chain",
            "root",
            "public_url: 'https://hooks.test'",
            "ok",
            "valid until",
        ),
        ("leaf", "root", "", "warning", "CN=middle"),
        // Private CAs.
        ("chain", "none", "", "ok", "valid until"),
        ("leaf", "middle", "", "ok", "valid until"),
        (
            "chain",
            "root",
            "public_url: 'https://other.test'",
            "failed",
            "other.test",
        ),
        (
            "chain",
            "root",
            "public_url: 'https://other.test', trusted_proxies: [127.0.0.9]",
            "warning",
            "other.test",
        ),
    ] {
        let file = format!(
            "admin: {{ port: {} }}\nsources: {{}}\n\
             http: {{ ip: 127.0.0.1, port: {}, tls: {{ cert: {cert}.pem, key: leaf.key }}, {http} }}",
            free_port().port(),
            free_port().port()
        );
        fs::write(dir.join("ankusa.yml"), file).unwrap();
        let mut doctor = binary();
        doctor.args(["doctor", "--json"]).current_dir(dir);
        doctor.env("SSL_CERT_FILE", format!("{trusted}.pem"));
        let report: Value = serde_json::from_slice(&doctor.output().unwrap().stdout).unwrap();
        let mut checks = report["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["name"] == "http.tls").unwrap();
        assert!(
            check["result"] == result && check["detail"].to_string().contains(detail),
            "{cert} {trusted} {http}: {check}"
        );
    }
}
