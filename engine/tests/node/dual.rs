//! Black-box tests of `wal.type: dual`. They use the memory log, whose control file injects faults. One test
//! uses an unreachable Kafka.

mod balanced;
mod bucket;
mod compression;
mod erasure;
mod kept;

mod log_lost;

mod no_source;
mod progress;
mod replacements;
mod request_shape;

mod mistakes;
mod moves;

mod release_0_1;

mod rollout;

mod senders;
mod site;

mod sizes;

mod takeover;

mod topic;
mod with_nats;

use std::fs;
use std::net::SocketAddr;
use std::process::Child;
use std::time::{Duration, Instant};

use super::*;

use crate::harness::post_to;
use ankusa_intake::memory::{MemoryLog, MemoryOptions};
use ankusa_intake::{From, IntakeLog, ReplayRequest, partition_of, wait_for};

/// A node in `dual` mode.
struct Dual(Node);

const MEMORY: &str = "type: memory, node_id: n-1, publish_timeout_ms: 10s, retry_after_s: 3";
/// For tests in which a publish must time out.
const SHORT_TIMEOUT: &str = "type: memory, node_id: n-1, publish_timeout_ms: 500, retry_after_s: 3";

fn config(ingest: SocketAddr, admin: SocketAddr, sink: SocketAddr, intake: &str) -> String {
    let (http, admin) = (ingest.port(), admin.port());
    format!(
        "node: {{ name: tested, data_dir: ./data, cores: 2 }}\n\
         log: {{ format: json }}\n\
         http: {{ max_body_bytes: 1 MiB, ip: 127.0.0.1, port: {http} }}\n\
         admin: {{ ip: 127.0.0.1, port: {admin} }}\n\
         wal: {{ type: dual, segment_bytes: 2 MiB }}\n\
         intake: {{ {intake} }}\n\
         backup: {{ enabled: true, wait_for_owner: false, max_age_ms: 1h, signing_key: a-key-of-some-length, store: {{ type: local, root: ./backup }} }}\n\
         egress: {{ allow_http: true, allow_private: true }}\n\
         sources:\n\
         \x20 app:\n\
         \x20   verify: {{ type: none }}\n\
         \x20   dedupe: {{ header: X-Id }}\n\
         \x20   sinks: [ {{ name: out, type: http, url: \"http://{sink}/\", allow_unsigned: true }} ]\n"
    )
}

/// The status, `Retry-After` and body of a response.
type Answer = (u16, Option<u64>, Value);

/// Posts a hook with this dedupe key, and returns the response.
fn post(to: SocketAddr, key: &str, body: &str) -> Answer {
    let key = format!("x-id: {key}\r\n");
    let (status, head, body) = post_to(to, "/webhooks/app", &key, body.as_bytes());
    let seconds = |line: &str| Some(line.strip_prefix("retry-after: ")?.parse().unwrap());
    let after = head.lines().find_map(seconds);
    (status, after, serde_json::from_str(&body).unwrap())
}

fn open_log(dir: std::path::PathBuf) -> MemoryLog {
    let options = MemoryOptions {
        dir,
        partitions: 8,
        sync: false,
        retention_bytes: None,
    };
    MemoryLog::open(options).unwrap()
}

/// Everything that node n-1 has written to the log.
fn chunks_of(log: &MemoryLog) -> Vec<ankusa_intake::Chunk> {
    let mut replay = log.replay(ReplayRequest {
        node: "n-1".into(),
        partition: wait_for(log.assign_partition("n-1")).unwrap(),
        from: From::Earliest,
        below: None,
        chunk_records: 500,
        chunk_bytes: 1 << 20,
        is_urgent: false,
    });
    Vec::from_iter(std::iter::from_fn(|| wait_for(replay.next())).map(Result::unwrap))
}

impl Dual {
    /// Starts a node without waiting for it.
    fn launch(sink: SocketAddr, intake: &str) -> Dual {
        Dual(Node::launch(sink, &[], |dir, ingest, admin| {
            let text = config(ingest, admin, sink, intake);
            fs::write(dir.path().join("ankusa.yml"), text).unwrap();
        }))
    }

    fn start(sink: SocketAddr, intake: &str) -> Dual {
        let dual = Dual::launch(sink, intake);
        dual.until_ready();
        dual
    }

    fn spawn(dir: &tempfile::TempDir) -> Child {
        Node::run(dir, &[])
    }

    fn until_ready(&self) {
        self.0.until_ready();
    }

    fn restart(&mut self) {
        self.0.child = Dual::spawn(&self.0.dir);
        self.until_ready();
    }

    /// Rewrites the configuration with these intake settings, for the next start.
    fn intake(&self, intake: &str) {
        let text = config(self.0.ingest, self.0.admin, self.0.sink, intake);
        fs::write(self.0.file(), text).unwrap();
    }

    /// Writes `what` to the log's control file, and waits until the node reports `state`.
    fn log_does(&self, what: &str, state: &str) {
        let path = self.0.dir.path().join("data.intake");
        let applied = || self.0.log().matches("applied the control file").count();
        let is_new = fs::read_to_string(path.join("control")).unwrap_or_default() != what;
        let expected = applied() + usize::from(is_new);
        fs::write(path.join("control.new"), what).unwrap();
        fs::rename(path.join("control.new"), path.join("control")).unwrap();
        self.0.until(state, || {
            applied() >= expected && self.view()["log"] == state
        });
    }

    fn view(&self) -> Value {
        self.0.get("/v1/wal").1["intake"].clone()
    }

    fn post(&self, key: &str) -> Answer {
        post(self.0.ingest, key, "{}")
    }

    fn accepted(&self, key: &str) -> String {
        let (status, _, body) = self.post(key);
        assert_eq!(status, 201, "{body}");
        assert_eq!(body.get("duplicate"), None, "{body}");
        body["id"].as_str().unwrap().to_string()
    }

    /// Posts a hook and retries after each 503, as a provider does. Returns the hook's id.
    ///
    /// Use this after the log has lost records. The hook whose publish reveals the loss is refused.
    fn acknowledged(&self, key: &str) -> String {
        let attempt = || Some(self.post(key)).filter(|answer| answer.0 != 503);
        let (status, _, body) = self.0.until_some("an acknowledgement", attempt);
        assert_eq!(status, 201, "{body}");
        body["id"].as_str().unwrap().to_string()
    }

    fn refused(&self, key: &str, word: &str, after_s: u64) {
        let expected = (503, Some(after_s), json!({ "error": word }));
        assert_eq!(self.post(key), expected);
    }

    fn pause(&self, paused: bool) {
        let (status, _) = self.0.order("PATCH", SINK, &json!({ "paused": paused }));
        assert_eq!(status, 200);
    }

    /// Opens the memory log of a stopped node.
    fn log_of_stopped(&self) -> MemoryLog {
        open_log(self.0.dir.path().join("data.intake"))
    }

    fn kill(&mut self) {
        self.0.kill();
    }

    /// The hook ids in the stopped node's partition, in log order.
    fn ids_in_the_log(&self) -> Vec<String> {
        let records = self.in_the_log().into_iter();
        records.map(|(id, _)| id).collect()
    }

    /// Like `ids_in_the_log`, with each hook's envelope.
    fn in_the_log(&self) -> Vec<(String, Vec<u8>)> {
        let chunks = chunks_of(&self.log_of_stopped()).into_iter();
        let records = chunks.flat_map(|chunk| chunk.records);
        Vec::from_iter(records.map(|record| {
            let id = ankusa_wal::HookId(record.id).to_string();
            (id, record.value.to_vec())
        }))
    }
}

#[test]
fn ack_means_both_halves_and_everything_says_so() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    let (status, ready) = dual.0.get("/ready");
    assert_eq!(status, 200);
    assert_eq!(
        (&ready["store"], &ready["intake"]),
        (&json!("up"), &json!("up"))
    );
    dual.pause(true);
    let ids: Vec<String> = (0..6).map(|n| dual.accepted(&n.to_string())).collect();
    let (_, hook) = dual.0.get(&format!("/v1/hooks/{}", ids[0]));
    assert_eq!(hook["halves"]["local"], "durable");
    // The watermark advances asynchronously.
    dual.0.until("confirmed", || {
        ids.iter().all(|id| {
            let (_, hook) = dual.0.get(&format!("/v1/hooks/{id}"));
            hook["halves"] == json!({ "local": "durable", "log": "confirmed" })
        })
    });
    dual.0.until("offset at the head", || {
        let view = dual.view();
        view["head"] == 6 && view["offset"] == 5 && view["pending"] == 0
    });
    let view = dual.view();
    assert_eq!(
        (&view["node"], &view["state"]),
        (&json!("n-1"), &json!("up"))
    );
    assert_eq!((&view["pending"], &view["stuck"]), (&json!(0), &json!(0)));
    let (_, wal) = dual.0.get("/v1/wal");
    let shards = wal["shards"].as_array().unwrap();
    let of = |key: &str| shards.iter().map(|s| s[key].as_u64().unwrap()).sum::<u64>();
    assert_eq!(of("next_seq") - shards.len() as u64, 6);
    assert_eq!(of("watermark"), 6);
    dual.0.until_metric("ankusa_intake_ready", 1.0);
    assert_eq!(
        dual.0
            .metric("ankusa_intake_publish_duration_seconds_count{outcome=\"ok\"}"),
        6.0
    );
    dual.0.until_logged("and confirmed by the intake log");
    dual.0.stop();
    let mut in_the_log = dual.ids_in_the_log();
    let mut sent = ids;
    in_the_log.sort();
    sent.sort();
    assert_eq!(in_the_log, sent, "each of them once");

    // A clean shutdown left the offset at the head, so nothing is replayed or republished.
    dual.restart();
    assert_eq!(dual.view()["offset"], 5);
    assert_eq!(
        dual.0
            .metric("ankusa_intake_replay_total{result=\"present\"}"),
        0.0
    );
    dual.pause(false);
    dual.0
        .until("all delivered", || sink.hits.load(Ordering::SeqCst) == 6);
    dual.0.stop();
    assert_eq!(dual.ids_in_the_log().len(), 6);
}

#[test]
fn silent_log_withholds_the_ack_and_the_repeat_waits_for_it() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, SHORT_TIMEOUT);
    dual.log_does("silent", "up");
    dual.refused("k", "intake_unavailable", 3);
    dual.refused("k", "intake_pending", 1);
    // The hook is in the store, and is delivered like any other.
    dual.0
        .until("delivered", || sink.hits.load(Ordering::SeqCst) == 1);
    dual.0.until("carried", || dual.view()["carried"] == 1);
    assert_eq!(dual.view()["pending"], 1);
    assert_eq!(
        dual.0
            .metric("ankusa_intake_refused_total{reason=\"pending_dedupe\"}"),
        1.0
    );
    dual.log_does("", "up");
    dual.0
        .until("published again", || dual.view()["pending"] == 0);
    let (status, _, body) = dual.post("k");
    assert_eq!((status, &body["duplicate"]), (201, &json!(true)));
    assert_eq!(
        dual.0
            .metric("ankusa_intake_reconciled_total{half=\"log\"}"),
        1.0
    );
    dual.0.stop();
    let first = body["id"].as_str().unwrap().to_string();
    let in_the_log = dual.ids_in_the_log();
    assert!(!in_the_log.is_empty() && in_the_log.iter().all(|id| *id == first));
    assert_eq!(sink.hits.load(Ordering::SeqCst), 1);
}

#[test]
fn stop_while_the_log_confirms_nothing_ends_in_time_and_acks_nothing() {
    const POSTS: usize = 20;
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, &MEMORY.replace("10s", "5s"));
    dual.log_does("silent", "up");
    let to = dual.0.ingest;
    let posts = (0..POSTS).map(|n| std::thread::spawn(move || post(to, &n.to_string(), "{}")));
    let posts: Vec<_> = posts.collect();
    dual.0
        .until("all on their way", || dual.view()["pending"] == POSTS);
    dual.0.stop();
    for answer in posts {
        assert_eq!(answer.join().unwrap().0, 503);
    }
    fs::remove_file(dual.0.dir.path().join("data.intake/control")).unwrap();
    dual.restart();
    // Resending the unacknowledged requests still gives one hook per key.
    let ids: std::collections::BTreeSet<String> = (0..POSTS)
        .map(|n| {
            let (status, _, body) = dual.post(&n.to_string());
            assert_eq!(status, 201, "{body}");
            body["id"].as_str().unwrap().to_string()
        })
        .collect();
    dual.0.stop();
    let in_the_log = dual.ids_in_the_log().into_iter().collect();
    assert_eq!(ids, in_the_log);
}

#[test]
fn log_that_is_down_refuses_before_anything_is_written_and_the_node_says_so() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.log_does("down", "no broker answers");
    dual.0.until("not ready", || dual.0.get("/ready").0 == 503);
    let (_, ready) = dual.0.get("/ready");
    assert_eq!(
        (&ready["store"], &ready["intake"]),
        (&json!("up"), &json!("down"))
    );
    assert_eq!(
        ready["intake_reason"],
        "the intake log: no broker answers; the breaker is open"
    );
    let on_ingest = || dual.0.call(dual.0.ingest, "GET", "/ready", None);
    assert_eq!(on_ingest().0, 503);
    let said: Value = serde_json::from_str(&on_ingest().1).unwrap();
    assert_eq!(said["intake"], json!("down"));
    let hidden = said.get("intake_reason");
    assert_eq!(hidden, None, "not on a port that anybody reaches");
    for _ in 0..3 {
        dual.refused("k", "intake_unavailable", 3);
    }
    let (_, wal) = dual.0.get("/v1/wal");
    assert_eq!(wal["wal"]["next_seq"], 1, "nothing was handed out");
    assert_eq!(wal["intake"]["breaker"], "open");
    assert_eq!(
        dual.0
            .metric("ankusa_intake_refused_total{reason=\"breaker\"}"),
        3.0
    );
    dual.0.until_metric("ankusa_intake_ready", 0.0);
    dual.log_does("", "up");
    // The claim was let go of: the same key is a new hook.
    dual.until_ready();
    dual.accepted("k");
    dual.0.stop();
    assert_eq!(dual.ids_in_the_log().len(), 1);
}

#[test]
fn after_an_outage_an_idle_node_becomes_ready_and_then_accepts_every_hook() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, &format!("{MEMORY}, probe_ms: 2s"));
    for port in [dual.0.admin, dual.0.ingest] {
        let ready = || dual.0.call(port, "GET", "/ready", None).0;
        assert_eq!(ready(), 200);
        dual.log_does("down", "no broker answers");
        dual.0.until("open", || dual.view()["breaker"] == "open");
        assert_eq!(ready(), 503);
        dual.log_does("", "up");
        dual.0.until("ready", || ready() == 200);
        // Concurrently, because a half open breaker would admit only one.
        std::thread::scope(|scope| {
            for n in 0..8 {
                let dual = &dual;
                scope.spawn(move || dual.accepted(&format!("{port}-{n}")));
            }
        });
        dual.0.until("ready on the ingest port", || {
            dual.0.call(dual.0.ingest, "GET", "/ready", None).0 == 200
        });
    }
    dual.0.stop();
}

#[test]
fn failed_publishes_open_the_breaker_and_the_reconciler_closes_it() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, &format!("{MEMORY}, probe_ms: 100"));
    dual.log_does("refuse", "up");
    dual.0.until("open", || {
        let (status, after, _) = dual.post(&format!("{:?}", Instant::now()));
        assert_eq!((status, after), (503, Some(3)));
        dual.0
            .metric("ankusa_intake_refused_total{reason=\"breaker\"}")
            > 0.0
    });
    // The log is reachable but confirms nothing. Hooks are refused, and carried hooks serve as probes.
    dual.0.until("not ready", || dual.0.get("/ready").0 == 503);
    let (_, ready) = dual.0.get("/ready");
    let why = ready["intake_reason"].as_str().unwrap();
    assert!(why.contains("publishing fails with "), "{why}");
    dual.log_does("", "up");
    dual.0
        .until("closed", || dual.view()["breaker"] == "closed");
    dual.until_ready();
    dual.0
        .until("nothing is carried", || dual.view()["pending"] == 0);
    dual.accepted("after");
    dual.0.stop();
}

#[test]
fn more_than_may_be_pending_is_refused_and_the_rest_unharmed() {
    let sink = Sink::start(200);
    let intake = format!("{SHORT_TIMEOUT}, breaker_failures: 100, pending: {{ max_records: 1 }}");
    let mut dual = Dual::start(sink.address, &intake);
    dual.log_does("silent", "up");
    dual.refused("first", "intake_unavailable", 3);
    dual.0.until("pending", || dual.view()["pending"] == 1);
    dual.refused("second", "intake_unavailable", 3);
    dual.0.until("carried", || dual.view()["carried"] == 1);
    let (status, ready) = dual.0.get("/ready");
    let why = ready["intake_reason"].as_str().unwrap_or_default();
    assert!(status == 503 && why.contains("intake.pending"), "{ready}");
    assert_eq!(
        dual.0
            .metric("ankusa_intake_refused_total{reason=\"backlog\"}"),
        1.0
    );
    dual.log_does("", "up");
    dual.0.until("the first is committed", || {
        dual.post("first").2["duplicate"] == true
    });
    dual.0
        .until("the second is accepted", || dual.post("second").0 == 201);
    dual.0.stop();
}

#[test]
fn emptied_host_is_made_whole_from_the_log() {
    let sink = Sink::start(500);
    let mut dual = Dual::start(sink.address, MEMORY);
    let ids: Vec<String> = (0..5).map(|n| dual.accepted(&n.to_string())).collect();
    dual.0.lose_disk();
    let _ = fs::remove_dir_all(dual.0.dir.path().join("backup"));
    sink.status.store(200, Ordering::SeqCst);
    dual.restart();
    assert_eq!(
        dual.0
            .metric("ankusa_intake_replay_total{result=\"applied\"}"),
        5.0
    );
    dual.0.until_is("/v1/wal", "/wal/hooks", 0);
    // Their dedupe keys are restored too.
    let (status, _, body) = dual.post("0");
    assert_eq!((status, &body["id"]), (201, &json!(ids[0])));
    dual.0.stop();
}

#[test]
fn a_batch_above_the_pending_limit_is_recovered_whole_and_with_its_context() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(
        sink.address,
        &format!("{MEMORY}, pending: {{ max_records: 4 }}"),
    );
    crate::reload::edit(&dual.0, "dedupe: { header: X-Id }", "split: events");
    dual.0.reload();
    dual.pause(true);
    dual.0.post(
        "app",
        &json!({ "shop": "s", "events": Vec::from_iter(0..20) }),
    );
    dual.0.lose_disk();
    let _ = fs::remove_dir_all(dual.0.dir.path().join("backup"));
    dual.restart();
    dual.0
        .until("all delivered", || sink.hits.load(Ordering::SeqCst) == 20);
    let seen = sink.seen.lock().unwrap();
    assert!(seen.iter().all(|(head, _)| head.contains(r#""shop":"s""#)));
}

/// Large hooks are copied into log records in several steps.
#[test]
fn large_hooks_are_in_the_log_byte_for_byte() {
    let sink = Sink::start(500);
    let mut dual = Dual::start(sink.address, MEMORY);
    let body_of = |n: usize| -> String {
        let line = (0..).map(|at: usize| char::from(b'a' + (at * at / 7 + n) as u8 % 26));
        line.take(n * 150_000).collect()
    };
    let ingest = dual.0.ingest;
    let senders: Vec<_> = (1..7)
        .map(|n| {
            let body = body_of(n);
            std::thread::spawn(move || post(ingest, &n.to_string(), &body))
        })
        .collect();
    let mut ids = Vec::new();
    for sender in senders {
        let (status, _, body) = sender.join().unwrap();
        assert_eq!(status, 201, "{body}");
        ids.push(body["id"].as_str().unwrap().to_string());
    }
    dual.kill();
    let log = dual.in_the_log();
    for (n, id) in (1..).zip(ids) {
        let (_, envelope) = log.iter().find(|(found, _)| *found == id).unwrap();
        let envelope = ankusa_wal::Envelope::parse(envelope).unwrap();
        assert!(envelope.body == body_of(n).as_bytes(), "hook {n}");
    }
}

#[test]
fn store_of_another_node_is_refused_by_name() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.0.stop();
    dual.intake(&MEMORY.replace("n-1", "n-2"));
    dual.0.child = Dual::spawn(&dual.0.dir);
    let end = Instant::now() + WAIT_TIMEOUT;
    let status = loop {
        match dual.0.child.try_wait().unwrap() {
            Some(status) => break status,
            None => std::thread::sleep(Duration::from_millis(20)),
        }
        assert!(Instant::now() < end, "does not refuse\n{}", dual.0.log());
    };
    assert_eq!(status.code(), Some(1));
    let log = dual.0.log();
    assert!(log.contains("intake_node_mismatch"), "{log}");
    assert!(log.contains("`n-1`") && log.contains("`n-2`"), "{log}");
}

#[test]
fn store_without_a_log_is_published_when_it_gets_one() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.0.stop();
    let both = fs::read_to_string(dual.0.file()).unwrap();
    fs::write(dual.0.file(), both.replace("type: dual", "type: disk")).unwrap();
    dual.restart();
    assert_eq!(dual.0.get("/ready").1.get("intake"), None);
    assert_eq!(dual.0.get("/v1/wal").1.get("intake"), None);
    // Keep the hooks undelivered, because delivered hooks are not published to the log.
    sink.status.store(500, Ordering::SeqCst);
    let ids: Vec<String> = (0..4).map(|n| dual.accepted(&n.to_string())).collect();
    dual.0.stop();
    assert_eq!(dual.ids_in_the_log(), [""; 0]);
    fs::write(dual.0.file(), both).unwrap();
    dual.restart();
    dual.0.stop();
    let (mut found, mut sent) = (dual.ids_in_the_log(), ids);
    found.sort();
    sent.sort();
    assert_eq!(found, sent);
}
