//! A node on a JetStream cluster of three real servers.

use ankusa_harness::nats::Cluster;

use super::*;

fn intake(cluster: &Cluster) -> String {
    let url = cluster.urls().join(",");
    format!("type: jetstream, node_id: n-1, jetstream: {{ url: '{url}', stream: default }}")
}

impl Dual {
    fn until_reason(&self, text: &str) {
        self.0.until(text, || {
            self.0.get("/ready").1["intake_reason"]
                .to_string()
                .contains(text)
        });
    }
}

#[test]
#[ignore = "needs nats-server"]
fn boot_names_a_missing_stream_and_a_small_max_payload() {
    let (dir, sink) = (tempfile::tempdir().unwrap(), Sink::start(200));
    let cluster = Cluster::start(dir.path(), 3, "").unwrap();
    let mut dual = Dual::launch(sink.address, &intake(&cluster));
    dual.until_reason("stream add default --subjects 'ankusa.intake.default.>'");
    dual.until_reason("--max-age 48h");
    cluster.create_stream("default").unwrap();
    dual.until_reason("max_payload is 1048576, must be at least 10000000");
    dual.0.stop();
}

#[test]
#[ignore = "needs nats-server"]
fn hooks_survive_a_move_to_jetstream_a_recreated_stream_and_host_loss() {
    let (dir, sink) = (tempfile::tempdir().unwrap(), Sink::start(500));
    let cluster = Cluster::start(dir.path(), 3, "max_payload: 10000000").unwrap();
    cluster.create_stream("default").unwrap();
    let mut dual = Dual::start(sink.address, MEMORY);
    let mut ids: Vec<_> = (0..5)
        .map(|key| dual.acknowledged(&key.to_string()))
        .collect();
    dual.0.stop();
    dual.intake(&intake(&cluster));
    dual.restart();

    cluster.delete_stream("default").unwrap();
    dual.until_reason("does not exist");
    assert_eq!(dual.post("5").0, 503);
    let republished = || dual.0.log().matches("republished the stored hooks").count();
    let before = republished();
    cluster.create_stream("default").unwrap();
    dual.0
        .until("a republish by both shards", || republished() >= before + 2);
    ids.extend((5..10).map(|key| dual.acknowledged(&key.to_string())));

    // The backups go too, so that every hook must come from the stream.
    dual.kill();
    for lost in ["data", "backup"] {
        let _ = fs::remove_dir_all(dual.0.dir.path().join(lost));
    }
    let sink = Sink::start(200);
    dual.0.sink = sink.address;
    dual.intake(&intake(&cluster));
    dual.restart();
    assert_eq!(
        dual.0
            .metric("ankusa_intake_replay_total{result=\"applied\"}"),
        10.0
    );
    dual.0
        .until("all delivered", || sink.hits.load(Ordering::SeqCst) == 10);
    assert_eq!(
        Vec::from_iter((0..10).map(|key| dual.acknowledged(&key.to_string()))),
        ids
    );
    dual.0.stop();
}

#[test]
#[ignore = "needs nats-server"]
fn an_idle_node_is_ready_after_an_outage_only_once_it_accepts_hooks() {
    let (dir, sink) = (tempfile::tempdir().unwrap(), Sink::start(200));
    let mut cluster = Cluster::start(dir.path(), 3, "max_payload: 10000000").unwrap();
    cluster.create_stream("default").unwrap();
    let mut dual = Dual::start(sink.address, &intake(&cluster));
    (0..3).for_each(|n| cluster.kill(n).unwrap());
    dual.0.until("open", || dual.view()["breaker"] == "open");
    assert_eq!(dual.0.get("/ready").0, 503);
    (0..3).for_each(|n| cluster.restart(n).unwrap());
    dual.until_ready();
    assert_eq!(dual.view()["breaker"], "closed");
    for key in ["a", "b", "c"] {
        dual.accepted(key);
    }
    dual.0.stop();
}

#[test]
#[ignore = "needs nats-server"]
fn a_replacement_with_another_fleet_name_is_sent_to_the_old_one() {
    let (dir, sink) = (tempfile::tempdir().unwrap(), Sink::start(500));
    let cluster = Cluster::start(dir.path(), 3, "max_payload: 10000000").unwrap();
    cluster.create_stream("default").unwrap();
    let stream = json!({
        "name": "default", "subjects": ["ankusa.intake.>"], "storage": "file",
        "num_replicas": 3, "discard": "new",
    });
    cluster
        .api("STREAM.UPDATE.default", &stream.to_string(), "\"created\"")
        .unwrap();
    let mut dual = Dual::start(sink.address, &intake(&cluster));
    dual.acknowledged("0");
    dual.run_command(&["backup", "now"]);
    dual.acknowledged("1");
    dual.0.lose_disk();
    dual.intake(&format!("{}, fleet: other", intake(&cluster)));
    dual.0.child = Dual::spawn(&dual.0.dir);
    dual.until_reason("set intake.fleet to `default` and restart");
    dual.0.stop();
    dual.intake(&intake(&cluster));
    dual.restart();
    dual.0.until_is("/v1/status", "/queue/waiting", 2);
}
