//! A compressed intake log, on the brokers of `drills/kafka`.

use std::process::Command;

use super::site::run;
use super::*;

const BODY_BYTES_MAX: usize = 8 << 20;
/// The lowest limit that the configuration allows for such a body.
const RECORD_BYTES_MAX: usize = BODY_BYTES_MAX + 65_536;

/// A node whose sink is paused, and its own topic.
struct Site {
    dual: Dual,
    sink: Sink,
    topic: String,
}

pub(super) fn kafka(args: &[&str]) {
    run(Command::new(std::env::var("ANKUSA_KAFKA").unwrap()).args(args));
}

impl Site {
    fn start(name: &str, codec: &str) -> Site {
        let topic = format!("{name}-{codec}-{}", std::process::id());
        let limit = format!("max.message.bytes={RECORD_BYTES_MAX}");
        kafka(&["topic", "create", &topic, "1", &limit]);
        let intake = format!(
            "type: kafka, node_id: n-1, topic: {topic}, max_record_bytes: {RECORD_BYTES_MAX}, \
             publish_timeout_ms: 10s, kafka: {{ brokers: ['127.0.0.1:19091'], compression: {codec} }}"
        );
        let sink = Sink::start(200);
        let dual = Dual(Node::launch(sink.address, &[], |dir, ingest, admin| {
            let text = config(ingest, admin, sink.address, &intake)
                .replace("2 MiB", "64 MiB")
                .replace("1 MiB", &BODY_BYTES_MAX.to_string())
                .replace("cores: 2", "cores: 1, memory_bytes: 512 MiB")
                .replace("backup: { ", "backup: { interval_ms: 30m, ")
                .replace("allow_unsigned: true", "allow_unsigned: true, paused: true");
            fs::write(dir.path().join("ankusa.yml"), text).unwrap();
        }));
        dual.until_ready();
        Site { dual, sink, topic }
    }

    fn accept(&self, number: usize, body: &[u8]) {
        let key = format!("x-id: {number}\r\n");
        let (status, _, text) = post_to(self.dual.0.ingest, "/webhooks/app", &key, body);
        assert_eq!(status, 201, "{text}");
    }

    fn edit(&self, from: &str, to: &str) {
        crate::reload::edit(&self.dual.0, from, to);
    }

    /// The bytes of the topic on the three brokers.
    fn stored_bytes(&self) -> usize {
        let script = std::env::var("ANKUSA_KAFKA").unwrap();
        let brokers = run(Command::new(script).arg("where"));
        let logs = format!("*/{}-0/*.log", self.topic);
        let sizes =
            run(Command::new("find").args([brokers.trim(), "-path", &logs, "-printf", "%s\n"]));
        sizes
            .lines()
            .map(|size| size.parse::<usize>().unwrap())
            .sum()
    }

    fn assert_delivers(&self, bodies: &[Vec<u8>]) {
        let seen = || self.sink.seen.lock().unwrap();
        let node = &self.dual.0;
        node.until("the deliveries", || seen().len() >= bodies.len());
        for body in bodies {
            assert!(seen().iter().any(|(_, delivered)| delivered == body));
        }
    }

    fn finish(mut self) {
        self.dual.0.kill();
        kafka(&["topic", "delete", &self.topic]);
    }
}

fn orders() -> Vec<Vec<u8>> {
    let order = |number| json!({ "order": number, "lines": vec!["one line of an order"; 500] });
    Vec::from_iter((0..20).map(|number| order(number).to_string().into_bytes()))
}

#[test]
#[ignore = "needs the brokers of drills/kafka"]
fn with_kafka_json_shrinks_and_the_largest_random_body_survives_a_lost_host() {
    for codec in ["lz4", "zstd"] {
        let mut site = Site::start("largest", codec);
        let mut bodies = orders();
        for (number, body) in bodies.iter().enumerate() {
            site.accept(number, body);
        }
        let per_replica = site.stored_bytes() / 3;
        let plain = bodies.concat().len();
        assert!((1..plain / 4).contains(&per_replica), "{per_replica}");
        let mut random = vec![0; BODY_BYTES_MAX];
        fastrand::Rng::with_seed(1).fill(&mut random);
        site.accept(bodies.len(), &random);
        bodies.push(random);
        site.dual.0.lose_disk();
        site.edit("paused: true", "paused: false");
        site.dual.restart();
        site.assert_delivers(&bodies);
        site.finish();
    }
}

#[test]
#[ignore = "needs the brokers of drills/kafka"]
fn with_kafka_the_recovery_of_highly_compressed_hooks_stays_within_the_memory_limit() {
    const HOOKS: usize = 160;
    for codec in ["lz4", "zstd"] {
        let mut site = Site::start("zeros", codec);
        let zeros = vec![0; 4 << 20];
        (0..HOOKS).for_each(|number| site.accept(number, &zeros));
        site.dual.0.lose_disk();
        site.dual.restart();
        site.dual.0.until_is("/v1/wal", "/wal/hooks", HOOKS);
        let status =
            fs::read_to_string(format!("/proc/{}/status", site.dual.0.child.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak_kib: u64 = peak.unwrap().replace("kB", "").trim().parse().unwrap();
        println!("{codec}: {} MiB", peak_kib >> 10);
        assert!(peak_kib < 512 << 10, "{codec}: {peak_kib} KiB");
        site.finish();
    }
}

#[cfg(feature = "kafka")]
#[test]
fn check_config_notes_a_log_without_a_chosen_codec() {
    let dir = tempfile::tempdir().unwrap();
    for (codec, has_note) in [
        ("", true),
        (", compression: none", false),
        (", compression: lz4", false),
    ] {
        let intake =
            format!("type: kafka, node_id: n-1, kafka: {{ brokers: ['127.0.0.1:9']{codec} }}");
        let text = config(free_port(), free_port(), free_port(), &intake);
        fs::write(dir.path().join("ankusa.yml"), text).unwrap();
        let printed = run(binary()
            .args(["check-config", "-c", "ankusa.yml"])
            .current_dir(&dir));
        let is_note =
            |line: &str| line.starts_with("note: ") && line.contains("intake.kafka.compression");
        assert_eq!(printed.lines().any(is_note), has_note, "{printed}");
    }
}
