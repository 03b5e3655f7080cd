//! Tests of a topic that is misconfigured, missing or shared. The node reports the problem and waits.

use super::*;

#[test]
fn topic_that_is_not_as_it_must_be_is_named_and_waited_for() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.log_does("bad_topic", "up");
    dual.0.stop();
    dual.0.child = Dual::spawn(&dual.0.dir);
    dual.0.until("a finding", || {
        let (status, ready) = dual.0.get("/ready");
        let why = ready["intake_reason"].as_str().unwrap_or_default();
        status == 503
            && ready["intake"] == "recovering"
            && why.contains("unclean.leader.election.enable is true, must be false: ")
    });
    dual.log_does("", "up");
    dual.until_ready();
    dual.accepted("k");
    dual.0.stop();
}

#[test]
fn topic_that_turns_unsafe_stops_acknowledgements_until_it_is_repaired() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.log_does("bad_topic", "up");
    dual.0.until("the finding", || {
        dual.view()["reason"].to_string().contains("is unsafe")
    });
    dual.refused("k", "intake_unavailable", 3);
    dual.log_does("", "up");
    dual.until_ready();
    dual.accepted("k");
    dual.0.stop();
}

#[test]
#[ignore = "needs the brokers of drills/kafka"]
fn with_kafka_status_tells_a_short_retention_from_an_unsafe_topic() {
    use super::compression::kafka;
    let topic = format!("retention-{}", std::process::id());
    kafka(&["topic", "create", &topic, "1"]);
    let mut script = std::process::Command::new(std::env::var("ANKUSA_KAFKA").unwrap());
    let tls = crate::harness::stdout_of(script.arg("where"))
        .trim()
        .to_owned()
        + "/tls";
    let intake = format!(
        "type: kafka, node_id: n-1, topic: {topic}, publish_timeout_ms: 10s, \
         kafka: {{ brokers: ['127.0.0.1:19291'], \
         ssl: {{ ca: {tls}/ca.crt, cert: {tls}/client.crt, key: {tls}/client.key }}, \
         sasl: {{ mechanism: plain, username: ankusa, password: secret }} }}"
    );
    let dual = Dual::start(free_port(), &intake);
    let problems_with = |setting: &str, finding: &str| {
        kafka(&["topic", "set", &topic, setting]);
        dual.0.until_some(finding, || {
            let problems = dual.0.get("/v1/status").1["problems"].to_string();
            problems.contains(finding).then_some(problems)
        })
    };
    let problems = problems_with("retention.ms=60000", "retention.ms is 60000");
    assert!(problems.contains("still accepts hooks"), "{problems}");
    assert!(!problems.contains("Hooks are refused"), "{problems}");
    let command = "kafka-configs.sh --command-config client.properties --bootstrap-server";
    assert!(problems.contains(command), "{problems}");
    assert_eq!(post(dual.0.ingest, "a", "{}").0, 201);

    let problems = problems_with("min.insync.replicas=1", "min.insync.replicas is 1");
    assert!(problems.contains("Hooks are refused"), "{problems}");
    assert_eq!(post(dual.0.ingest, "b", "{}").0, 503);
}

#[test]
fn unverified_topic_is_said_in_the_start_up_line() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, &format!("{MEMORY}, verify_topic: false"));
    dual.0.until_logged("intake topic settings UNVERIFIED");
    dual.0.stop();
}

/// Without a broker at startup, the node stays alive, reports what it waits for, and can be stopped.
#[cfg(feature = "kafka")]
#[test]
fn brokers_that_do_not_answer_at_boot_are_waited_for() {
    let sink = Sink::start(200);
    let closed = free_port();
    let intake = format!("type: kafka, node_id: n-1, kafka: {{ brokers: ['{closed}'] }}");
    let mut dual = Dual::launch(sink.address, &intake);
    dual.0.until("alive", || dual.0.get("/health").0 == 200);
    dual.0.until("a reason", || {
        let (status, ready) = dual.0.get("/ready");
        status == 503
            && ready["intake"] == "recovering"
            && ready["intake_reason"]
                .as_str()
                .is_some_and(|why| why.contains("does not answer"))
    });
    let order = json!({ "kind": "dlq" });
    let (status, answer) = dual.0.order("POST", "/v1/replays", &order);
    assert_eq!((status, answer), (503, json!({ "error": "starting" })));
    assert!(
        dual.0.call(dual.0.ingest, "POST", "/webhooks/app", None).0 == 503,
        "no hook is taken"
    );
    dual.0.stop();
}

/// Regression test: a node that already has a partition makes different queries at startup than a new node,
/// and its error lacked the command that creates the topic.
#[test]
fn topic_that_is_gone_is_waited_for_and_named_with_the_command_that_makes_it() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.accepted("k");
    dual.log_does("missing", "the topic or partition does not exist");
    dual.0.stop();
    let command = "Create it: kafka-topics.sh --bootstrap-server ";
    let recovered = binary()
        .args(["recover", "--config", "ankusa.yml"])
        .current_dir(dual.0.dir.path())
        .output()
        .unwrap();
    let said = String::from_utf8(recovered.stderr).unwrap();
    assert_eq!(recovered.status.code(), Some(1), "{said}");
    assert!(said.contains(command), "{said}");
    dual.0.child = Dual::spawn(&dual.0.dir);
    dual.0.until("the command", || {
        let (status, ready) = dual.0.get("/ready");
        let why = ready["intake_reason"].as_str().unwrap_or_default();
        status == 503 && ready["intake"] == "recovering" && why.contains(command)
    });
    dual.log_does("", "up");
    dual.until_ready();
    dual.0.stop();
}

/// Regression test: stored hooks waited for the log, although delivery does not need it.
#[test]
fn hooks_in_the_store_are_delivered_while_a_boot_waits_for_the_log() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    let text = std::fs::read_to_string(dual.0.file()).unwrap();
    std::fs::write(
        dual.0.file(),
        text.replace("name: out,", "name: out, paused: true,"),
    )
    .unwrap();
    dual.0.reload();
    (0..5).for_each(|n| drop(dual.accepted(&n.to_string())));
    dual.log_does("missing", "the topic or partition does not exist");
    dual.kill();
    assert_eq!(sink.hits.load(Ordering::SeqCst), 0);
    std::fs::write(dual.0.file(), text).unwrap();
    dual.0.child = Dual::spawn(&dual.0.dir);
    dual.0
        .until("all delivered", || sink.hits.load(Ordering::SeqCst) == 5);
    let (status, ready) = dual.0.get("/ready");
    assert_eq!((status, &ready["intake"]), (503, &json!("recovering")));
    dual.log_does("", "up");
    dual.until_ready();
    dual.accepted("after");
    dual.0
        .until("the next one", || sink.hits.load(Ordering::SeqCst) == 6);
    dual.0.stop();
}

/// Regression test: only hook records of a newer version were counted.
#[test]
fn records_that_this_release_cannot_read_are_counted_and_said_at_a_boot() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.0.stop();
    let log = dual.log_of_stopped();
    for (version, kind) in [
        ("1", "hook"),
        ("2", "tombstone"),
        ("2", "probe"),
        ("3", "x"),
    ] {
        let headers = [
            ("ankusa_intake_v", version),
            ("ankusa_intake_kind", kind),
            ("ankusa_intake_node", "n-1"),
        ];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.as_bytes().to_vec()));
        let partition = partition_of("n-1", 8);
        wait_for(log.append_raw(partition, headers.into(), "x".into())).unwrap();
    }
    drop(log);
    dual.restart();
    let counted = dual
        .0
        .metric("ankusa_intake_replay_total{result=\"skipped_unknown\"}");
    assert_eq!(counted, 3.0, "the probe is our own");
    dual.0
        .until("the log line", || dual.0.log().contains("were skipped: "));
    dual.0.stop();
}

/// Regression test: the client's threads ran on the reactor cores' CPUs although spare CPUs existed.
#[cfg(feature = "kafka")]
#[test]
fn threads_of_the_logs_client_stay_off_the_cores() {
    let allowed = ankusa_config::cpus::allowed();
    let [core, _, ..] = &allowed[..] else {
        panic!("this test needs two CPUs, one for the core and one for the client");
    };
    let sink = Sink::start(200);
    let intake = format!(
        "type: kafka, node_id: n-1, kafka: {{ brokers: ['{}'] }}",
        free_port()
    );
    let mut dual = Dual::launch(sink.address, &intake);
    dual.0.until("alive", || dual.0.get("/health").0 == 200);
    dual.0.stop();
    crate::reload::edit(&dual.0, "cores: 2", &format!("cores: [{core}]"));
    dual.0.child = Dual::spawn(&dual.0.dir);
    dual.0.until("alive", || dual.0.get("/health").0 == 200);
    let tasks = format!("/proc/{}/task", dual.0.child.id());
    // A thread sets its own name once it runs.
    let clients = dual.0.until_some("four client threads", || {
        let threads = fs::read_dir(&tasks).unwrap().flatten().filter_map(|task| {
            let file = |name: &str| fs::read_to_string(task.path().join(name)).ok();
            file("comm").zip(file("status"))
        });
        let clients: Vec<_> = threads
            .filter(|(name, _)| name.starts_with("rdk:") || name.starts_with("ankusa-kafka"))
            .collect();
        (clients.len() > 3).then_some(clients)
    });
    for (name, status) in clients {
        let line = status
            .lines()
            .find(|line| line.starts_with("Cpus_allowed_list:"));
        let cpus = line
            .and_then(|line| line.split_whitespace().last())
            .unwrap();
        assert_ne!(
            cpus.split([',', '-']).next().unwrap(),
            core.to_string(),
            "{name}"
        );
    }
    dual.0.stop();
}

#[test]
fn a_start_that_is_stopped_while_it_waits_for_the_topic_keeps_the_gap_of_its_refusals() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.log_does("missing", "the topic or partition does not exist");
    dual.0.stop();
    dual.0.child = Dual::spawn(&dual.0.dir);
    dual.0.until("alive", || dual.0.get("/health").0 == 200);
    crate::starting::refuse(&dual.0, "app", false);
    dual.0.stop();
    fs::write(dual.0.dir.path().join("data.intake/control"), "").unwrap();
    dual.restart();
    let report = dual.0.get("/v1/report").1;
    assert_eq!(report["missed"][0]["causes"], json!(["stop", "starting"]));
}
