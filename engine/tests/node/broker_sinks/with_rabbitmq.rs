use std::net::SocketAddr;

use ankusa_harness::process;

use super::*;

/// A running broker.
struct Broker<'a> {
    plain: SocketAddr,
    secure: SocketAddr,
    /// The directory with the certificates and the log.
    at: String,
    /// Runs `rabbitmqctl`.
    control: &'a dyn Fn(&str),
}

impl Broker<'_> {
    /// Declares an exchange and a queue with this name, and returns the keys of a sink for them.
    fn bind(&self, name: &str, key: &str, arguments: Value) -> String {
        client(
            "amqp_bind",
            json!([self.plain.port(), name, key, arguments]),
        );
        format!(
            "type: rabbitmq, url: 'amqp://{}', exchange: {name}",
            self.plain
        )
    }

    fn read(&self, queue: &str) -> Vec<Value> {
        list(client("amqp_read", json!([self.plain.port(), queue])))
    }

    /// Checks that the queue has each hook once or twice.
    fn assert_has(&self, queue: &str, ids: &[String]) {
        let messages = self.read(queue);
        for id in ids {
            let count = messages.iter().filter(|m| m["value"]["id"] == *id).count();
            assert!(matches!(count, 1 | 2), "{count} messages for {id}");
        }
    }
}

fn with_broker(test: impl FnOnce(&Broker<'_>)) {
    let (dir, [plain, secure, mapper, cluster]) =
        (tempfile::tempdir().unwrap(), [(); 4].map(|()| free_port()));
    let at = dir.path().display();
    certificates(dir.path());
    let config = format!(
        "listeners.tcp.1 = {plain}\nlisteners.ssl.1 = {secure}\ndistribution.listener.interface = 127.0.0.1
ssl_options.cacertfile = {at}/ca.crt\nssl_options.certfile = {at}/peer.crt\nssl_options.keyfile = {at}/peer.key
ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true\nmax_message_size = 300000\n"
    );
    std::fs::write(dir.path().join("rabbitmq.conf"), config).unwrap();
    let script = process::find("rabbitmq-server")
        .unwrap()
        .canonicalize()
        .unwrap();
    let command = |program: &std::path::Path| {
        let mut command = Command::new(program);
        command.current_dir(&dir).envs([
            (
                "PATH",
                format!(
                    "{}/bin:{}",
                    script.ancestors().nth(4).unwrap().display(),
                    std::env::var("PATH").unwrap()
                ),
            ),
            ("HOME", at.to_string()),
            ("ERL_EPMD_ADDRESS", "127.0.0.1".into()),
            ("ERL_EPMD_PORT", mapper.port().to_string()),
            ("RABBITMQ_NODENAME", "test@localhost".into()),
            ("RABBITMQ_DIST_PORT", cluster.port().to_string()),
            ("RABBITMQ_CONFIG_FILE", format!("{at}/rabbitmq.conf")),
            ("RABBITMQ_MNESIA_BASE", format!("{at}/data")),
            ("RABBITMQ_LOG_BASE", at.to_string()),
            ("RABBITMQ_ENABLED_PLUGINS_FILE", format!("{at}/plugins")),
        ]);
        command
    };
    let _mapper = Daemon::listening(&mut command("epmd".as_ref()), mapper);
    let server = Daemon::listening(&mut command(&script), secure);
    server.until_logged("completed with");
    test(&Broker {
        plain,
        secure,
        at: at.to_string(),
        control: &|args| {
            drop(output(
                command(&script.with_file_name("rabbitmqctl")).args(args.split(' ')),
            ))
        },
    });
}

#[test]
#[ignore = "needs RabbitMQ"]
fn an_alarm_uses_one_connection_and_no_attempts() {
    with_broker(|broker| {
        let keys = broker.bind("hooks", "#", json!({}));
        doctor(&start([("s", keys.clone())]), [("s", "ok", "")]);
        let mut log = String::new();
        let (ids, attempts) =
            conformance::check_hang(&keys, (broker.plain, 1), "low on memory", |is_hung| {
                log = std::fs::read_to_string(format!("{}/test@localhost.log", broker.at)).unwrap();
                let limit = if is_hung { "1MB" } else { "4GB" };
                (broker.control)(&format!("set_vm_memory_high_watermark absolute {limit}"));
            });
        assert_eq!(attempts, 0);
        broker.assert_has("hooks", &ids);
        assert!(
            log.contains("closing AMQP connection") && !log.contains("unexpectedly closed"),
            "{log}"
        );
    });
}

#[test]
#[ignore = "needs RabbitMQ"]
fn an_unroutable_or_forbidden_key_delays_no_other() {
    with_broker(|broker| {
        let cases = [
            ("narrow", "good", "no queue is bound"),
            ("guarded", "#", "access to topic"),
        ];
        let cases =
            cases.map(|(name, key, cause)| (name, broker.bind(name, key, json!({})), cause));
        (broker.control)("set_topic_permissions guest guarded ^good$ .*");
        for (name, keys, cause) in cases {
            let (node, ids) = conformance::check_refusal(&keys, &json!({ "key": "other" }), cause);
            assert_eq!(node.get("/v1/status").1["queue"]["dead"], 0);
            broker.assert_has(name, &ids);
        }
    });
}

#[test]
#[ignore = "needs RabbitMQ"]
fn conforms_and_retries_what_no_queue_takes() {
    with_broker(|broker| {
        let (plain, secure, at) = (broker.plain, broker.secure, &broker.at);
        broker.bind("hooks", "#", json!({ "x-queue-type": "quorum" }));
        let message = conformance::check(Subject {
            server: secure,
            keys: &format!(
                "type: rabbitmq, url: 'amqps://guest:SECRET@ADDRESS/%2F', exchange: hooks, \
             tls: {{ ca: {at}/ca.crt, cert: {at}/peer.crt, key: {at}/peer.key }}"
            ),
            secret: "guest",
            refusal: "ACCESS_REFUSED",
            oversized: (240_000, "max_message_size of 300000"),
            discovers: false,
            read: &|| broker.read("hooks"),
        });
        assert_eq!(message["key"], "A-0");
        console_form::check(Form {
            kind: "rabbitmq",
            brokers: &plain.to_string(),
            fields: json!({ "url": format!("amqp://guest:guest@{plain}/%2F"), "exchange": "hooks" }),
            read: &|| broker.read("hooks"),
        });

        broker.bind(
            "full",
            "#",
            json!({ "x-max-length": 0, "x-overflow": "reject-publish" }),
        );
        let sources = [
            ("missing", ""),
            ("full", ""),
            ("declared", ", exchange_type: topic, key_from: body.key"),
        ]
        .map(|(name, more)| {
            source(
                name,
                &[format!(
                    "type: rabbitmq, url: 'amqp://{plain}', exchange: {name}{more}"
                )],
            )
        });
        let node = Node::start_as(free_port(), &[], SETTINGS, &sources.concat());
        // The body needs several frames.
        let body = json!({ "text": "x".repeat(200_000) });
        let [missing, full, declared] =
            ["missing", "full", "declared"].map(|name| node.post(name, &body));
        wait_error(&node, "missing", "no exchange 'missing'");
        wait_error(&node, "full", "refused the message");
        wait_error(
            &node,
            "declared",
            "no queue is bound for the routing key ankusa.declared",
        );
        for (name, id) in [("missing", missing), ("declared", declared)] {
            broker.bind(name, &format!("ankusa.{name}"), json!({}));
            wait_delivered(&node, &id);
            message_of(&broker.read(name), &id, &body);
        }
        node.post("declared", &json!({ "key": "k".repeat(256) }));
        wait_error(&node, "declared", "longer than 255 bytes");
        assert_eq!(node.get(&format!("/v1/hooks/{full}")).0, 200);
    });
}
