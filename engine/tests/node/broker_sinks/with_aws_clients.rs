//! The SQS sink, AWS signatures and the pull port, against moto, ElasticMQ and the AWS SDKs.

use std::sync::mpsc;

use super::*;

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn conforms_on_moto_with_signature_checks() {
    let address = free_port();
    let mut moto = Command::new(format!("{TOOLS}/python/bin/moto_server"));
    let _moto = Daemon::listening(
        moto.args(["-H", "127.0.0.1", "-p", &address.port().to_string()]),
        address,
    );
    let login = client("moto_login", json!([address]));
    let queue = client("sqs_create", json!([address, login, "hooks"]));
    let message = conformance::check(Subject {
        server: address,
        keys: &format!(
            "type: sqs, queue_url: {queue}, endpoint: 'http://ADDRESS', region: us-east-1, access_key_id: {}, secret_access_key: 'SECRET'",
            login[0]
        ),
        secret: login[1].as_str().unwrap(),
        refusal: "SignatureDoesNotMatch",
        oversized: (20_000, "MaximumMessageSize"),
        discovers: false,
        read: &|| list(client("sqs_read", json!([address, login, queue]))),
    });
    assert_eq!(message["headers"]["ankusa_key"], "A-0");
    console_form::check(Form {
        kind: "sqs",
        brokers: "",
        fields: json!({
            "queue_url": queue,
            "endpoint": format!("http://{address}"),
            "region": "us-east-1",
            "access_key_id": login[0],
            "secret_access_key": login[1],
        }),
        read: &|| list(client("sqs_read", json!([address, login, queue]))),
    });
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn a_pull_sink_from_the_console_gives_its_hooks_to_boto3() {
    let (node, port) = pull::start("", "");
    console_form::enter(&node, "pull", &json!({ "secret": pull::SECRET }));
    let (id, url) = (node.post("default/s", &json!({})), format!("http://{port}"));
    assert_eq!(
        client("pull_all", json!([url, url, pull::SECRET, 1, null])),
        json!([id])
    );
    wait_delivered(&node, &id);
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn a_fifo_queue_of_elasticmq_takes_any_key_and_keeps_the_messages_of_two_sinks() {
    let (address, login) = (free_port(), json!(["id", "secret"]));
    let _server = elasticmq(address);
    let sink = format!(
        "type: sqs, queue_url: 'http://{address}/000000000000/late.fifo', region: elasticmq, access_key_id: id, secret_access_key: secret, key_from: body.key"
    );
    let node = Node::start_as(
        free_port(),
        &[],
        SETTINGS,
        &source("s", &[sink.clone(), sink]),
    );
    let hash = hex::encode(aws_lc_rs::digest::digest(
        &aws_lc_rs::digest::SHA256,
        "é b".as_bytes(),
    ));
    let hooks = [
        (json!({ "key": "A-1" }), "A-1"),
        (json!({ "key": "é b" }), &hash),
        (json!({ "id": "\u{ffff}" }), "default/s"),
    ];
    let hooks = hooks.map(|(body, group)| (node.post("s", &body), group));
    wait_error(&node, "s", "QueueDoesNotExist");
    doctor(&node, [("s", "failed", "QueueDoesNotExist")]);
    let queue = client("sqs_create", json!([address, login, "late.fifo"]));
    hooks.iter().for_each(|(id, _)| wait_delivered(&node, id));
    wait_too_large(&node, &node.post("s", &json!("x".repeat(800_000))), "1 MiB");
    let messages = list(client("sqs_read", json!([address, login, queue])));
    for (id, group) in hooks {
        let groups = messages
            .iter()
            .filter(|m| m["value"]["id"] == id)
            .map(|m| &m["key"]);
        assert_eq!(Vec::from_iter(groups), [group, group]);
    }
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn an_http_sink_signs_as_botocore_does_with_each_source_of_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let [profiles, token] =
        ["profiles", "token"].map(|name| dir.path().join(name).display().to_string());
    let profile = "[other]\naws_access_key_id = wrong\n[app]\naws_access_key_id = profile\naws_secret_access_key = s/+\naws_session_token = t=\n";
    std::fs::write(&profiles, profile).unwrap();
    std::fs::write(&token, "pod-token").unwrap();
    let metadata = respond_with(|request| {
        let keys = |id| {
            json!({ "AccessKeyId": id, "SecretAccessKey": "s/+", "Token": "t=", "Expiration": "2100-01-01T00:00:00Z" }).to_string()
        };
        let login = request
            .header("authorization")
            .or(request.header("x-aws-ec2-metadata-token"));
        let body = match (request.head.split(' ').nth(1).unwrap(), login) {
            ("/latest/api/token", _) => "session".into(),
            ("/latest/meta-data/iam/security-credentials/", Some("session")) => "role".into(),
            ("/latest/meta-data/iam/security-credentials/role", Some("session")) => {
                keys("instance")
            }
            ("/pod", Some("pod-token")) => keys("pod"),
            _ => return (404, String::new(), String::new()),
        };
        (200, String::new(), body)
    });
    let (metadata, pod) = (
        format!("http://{metadata}/"),
        format!("http://{metadata}/pod"),
    );
    let (seen, requests) = mpsc::channel();
    let consumer = respond_with(move |request| {
        seen.send(request).unwrap();
        (200, String::new(), String::new())
    });
    let sink = format!(
        "type: http, method: put, url: 'http://{consumer}/a%20b/c:d?z=1&a=x%2Fy&flag', allow_unsigned: true, \
         headers: {{ x-amz-invocation-type: Event }}, auth: {{ type: aws_sigv4, service: lambda, region: eu-west-1 }}"
    );
    // No source of the host that runs this test is used.
    let inherited = Vec::from_iter(
        std::env::vars()
            .map(|(name, _)| name)
            .filter(|name| name.starts_with("AWS_")),
    );
    let mut base = Vec::from_iter(inherited.iter().map(|name| (name.as_str(), "")));
    base.extend([
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*metadata),
        ("AWS_SHARED_CREDENTIALS_FILE", &profiles),
        ("NO_PROXY", "127.0.0.1"),
    ]);
    for (id, env) in [
        (
            "env",
            &[
                ("AWS_ACCESS_KEY_ID", "env"),
                ("AWS_SECRET_ACCESS_KEY", "s/+"),
                ("AWS_SESSION_TOKEN", "t="),
            ][..],
        ),
        ("profile", &[("AWS_PROFILE", "app")]),
        (
            "pod",
            &[
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &pod),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token),
            ],
        ),
        ("instance", &[]),
        ("", &[("AWS_PROFILE", "absent")]),
    ] {
        let node = Node::start_as(
            free_port(),
            &[&base, env].concat(),
            SETTINGS,
            &source("s", std::slice::from_ref(&sink)),
        );
        let mut stream = connect(node.ingest);
        let hook = "POST /webhooks/s HTTP/1.1\r\nhost: h\r\nX-Amz-Target: forged\r\ncontent-length: 2\r\n\r\n{}";
        std::io::Write::write_all(&mut stream, hook.as_bytes()).unwrap();
        assert_eq!(read_answer(&mut stream).unwrap().0, 201);
        if id.is_empty() {
            wait_error(&node, "s", "nor the profile");
            continue;
        }
        let request = node.until_some(id, || requests.try_recv().ok());
        assert_eq!(
            (
                request.header("x-amz-target"),
                request.header("x-amz-security-token")
            ),
            (None, Some("t="))
        );
        assert_eq!(
            client("sign_again", json!([request.head, "{}", id, "s/+"])),
            request.header("authorization").unwrap()
        );
    }
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn both_sdks_pull_extend_and_delete_and_get_clear_errors() {
    let (node, port) = pull::start(
        "",
        &(pull::source("s", ", key_from: body.key")
            + &pull::source("twice", "").replace("verify:", "retry: { max_attempts: 2 }, verify:")),
    );
    let sink = json!({ "type": "pull", "secret": pull::OTHER_SECRET });
    let managed = json!({ "name": "s", "verify": "none", "sinks": [sink] });
    assert_eq!(
        node.order("POST", "/v1/tenants/acme/sources", &managed).0,
        201
    );
    let dead = client(
        "pull_session",
        json!([port, node.ingest, pull::SECRET, pull::OTHER_SECRET]),
    );
    node.until_is("/v1/status", "/queue/waiting", 0);
    let letters = list(node.get("/v1/dlq?details=true").1["items"].take());
    assert_eq!((letters.len(), &letters[0]["id"]), (1, &dead));
    assert!(
        letters[0]["error"]
            .to_string()
            .contains("the lease expired"),
        "{letters:?}"
    );

    crate::reload::edit(&node, pull::SECRET, pull::OTHER_SECRET);
    node.reload();
    let id = node.post("s", &json!({ "id": "é" }));
    let mut script = Command::new("timeout");
    script.args([
        "100",
        "node",
        &format!("{HERE}/pull.cjs"),
        &port.to_string(),
        pull::OTHER_SECRET,
        pull::SECRET,
    ]);
    assert_eq!(
        output(
            script
                .env("NODE_PATH", format!("{TOOLS}/node_modules"))
                .env("AWS_EC2_METADATA_DISABLED", "true")
        )
        .trim(),
        id
    );
    wait_delivered(&node, &id);
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn leases_are_limited_and_a_stop_or_a_crash_uses_no_attempt() {
    let (mut node, port) = pull::start(
        "",
        &pull::source("s", ", concurrency: 3")
            .replace("verify:", "retry: { max_attempts: 1 }, verify:"),
    );
    let mut ids = Vec::from_iter((0..5).map(|n| node.post("s", &json!(n))));
    for is_clean in [true, false] {
        assert_eq!(client("pull_hold", json!([port, pull::SECRET])), 3);
        match is_clean {
            true => node.stop(),
            false => node.kill(),
        }
        assert!(!node.log().contains("unclean"));
        node.start_again(&[]);
        node.until("the end of the leases", || {
            expect(&node, "sink retry --source s", 0, &[]);
            super::consumer::Consumer(port, "default/s/out0").counts() == ["5", "0", "0"]
        });
    }
    ids.sort();
    let url = format!("http://{port}");
    assert_eq!(
        client("pull_all", json!([url, url, pull::SECRET, 5, null])),
        json!(ids)
    );
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn a_consumer_that_never_deletes_leaves_slots_for_other_sinks() {
    let (port, other) = (free_port(), Sink::start(200));
    let settings = format!(
        "pull: {{ port: {} }}\ndispatch: {{ max_inflight: 32 }}\n",
        port.port()
    );
    let node = Node::start_as(other.address, &[], &settings, &pull::source("s", ""));
    (0..40).for_each(|n| drop(node.post("s", &json!(n))));
    let held = client("pull_hold", json!([port, pull::SECRET]))
        .as_u64()
        .unwrap();
    assert_eq!(held, 40);
    wait_delivered(&node, &node.post("app", &json!({})));
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn an_ordered_queue_discards_a_whole_group_and_then_leases_one_hook_per_group() {
    let port = free_port();
    let settings = format!(
        "node: {{ data_dir: ./data, cores: 1 }}\npull: {{ port: {} }}\n",
        port.port()
    );
    let source =
        pull::source("s", ", ordered: true").replace("verify:", "group_by: body.group, verify:");
    let node = Node::start_as(free_port(), &[], &settings, &source);
    let post = |count| (0..count).for_each(|n| drop(node.post("s", &json!({ "group": n % 2 }))));
    post(20);
    std::thread::sleep(std::time::Duration::from_secs(1));
    reload(
        &node,
        "ordered: true",
        "ordered: true, discard_after_ms: 1s",
    );
    node.until_logged("\"hooks\":20");
    crate::reload::edit(&node, ", discard_after_ms: 1s", "");
    node.reload();
    post(6);
    assert_eq!(client("pull_hold", json!([port, pull::SECRET])), 2);
    assert_eq!(node.get("/v1/status").1["queue"]["waiting"], 6);
}

fn elasticmq(address: std::net::SocketAddr) -> (Daemon, tempfile::TempDir) {
    let (dir, jars) = (tempfile::tempdir().unwrap(), format!("{TOOLS}/elasticmq"));
    let mut command =
        ankusa_harness::elasticmq::command(jars.as_ref(), dir.path(), address).unwrap();
    (Daemon::listening(&mut command, address), dir)
}

#[test]
#[ignore = "needs drills/servers/queues/install"]
fn leases_behave_as_in_elasticmq() {
    let (address, (node, port)) = (free_port(), pull::start("", &pull::source("s", "")));
    let _server = elasticmq(address);
    let own = client(
        "lease_script",
        json!([port, pull::SECRET, "default.s.out0", node.ingest]),
    );
    let mut expected = client("lease_script", json!([address, "secret", "hooks", null]));
    // The SQS API reference lets these succeed, and the node follows it.
    for step in ["repeated delete", "delete with older receipt"] {
        assert_eq!(expected[step].take(), "ReceiptHandleIsInvalid", "{step}");
    }
    assert_eq!(own, expected);
}
