//! A node on two cores reaches each limit on stored or queued things, and is afterwards as good as new.

mod sink_names;
mod slots;
mod table;

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use serde_json::{Value, json};

use super::harness::*;

/// Enough that both cores get some.
const CONNECTIONS: usize = 24;

/// One row of the table.
struct Limit {
    settings: &'static str,
    /// Reaches the limit. Returns how much the node took, if that is the same every time.
    fill: fn(&Site) -> Option<usize>,
    /// What the operator does about it, besides resuming the sink.
    clear: fn(&Site),
}

struct Site {
    node: Node,
    sink: Sink,
    pull: std::net::SocketAddr,
    /// The disk stays below its minimum, so each new segment makes a shard refuse hooks until it has freed a slot.
    has_full_disk: bool,
    next_key: AtomicU64,
    /// The acknowledged hooks that the sink must get.
    acked: Mutex<BTreeSet<String>>,
}

impl Site {
    fn start(settings: &str) -> Site {
        let sink = Sink::start(200);
        let sources = "  keyed: { verify: none, dedupe: { header: X-Id }, sinks: [ { type: log } ] }
  signed: { verify: { type: bearer, secret: a-token-of-some-length }, on_verify_failure: quarantine, sinks: [ { type: log } ] }
";
        let (pull, mut sources) = (free_port(), sources.to_owned());
        if settings.contains("PULL_PORT") {
            sources += &crate::broker_sinks::pull::source("s", ", concurrency: 20");
        }
        let settings = settings.replace("PULL_PORT", &pull.port().to_string());
        Site {
            pull,
            node: Node::start_as(sink.address, &[], &format!("{settings}\n"), &sources),
            sink,
            has_full_disk: settings.contains("min_free_bytes"),
            next_key: AtomicU64::new(0),
            acked: Mutex::default(),
        }
    }

    /// The same width for all, so that hooks have the same size.
    fn new_keys(&self, count: u64) -> Range<u64> {
        let first = 1_000_000 + self.next_key.fetch_add(count, SeqCst);
        first..first + count
    }

    /// Sends a hook for each key, and returns the responses. A connection stops at its first refusal.
    fn send(&self, source: &str, keys: Range<u64>, bytes: usize) -> Vec<Value> {
        let (keys, answers, body) = (Mutex::new(keys), Mutex::new(Vec::new()), "x".repeat(bytes));
        let next = || keys.lock().unwrap().next();
        let connection = || {
            let mut stream = connect(self.node.ingest);
            while let Some(key) = next() {
                let request = format!(
                    "POST /webhooks/{source} HTTP/1.1\r\nhost: x\r\nx-id: {key}\r\ncontent-length: {bytes}\r\n\r\n{body}"
                );
                // A node that refuses a request may close the connection before the body is sent.
                let _ = stream.write_all(request.as_bytes());
                let (status, text) = read_answer(&mut stream).unwrap();
                let answer: Value = serde_json::from_str(&text).unwrap();
                if status == 201 && source == "app" {
                    self.acked
                        .lock()
                        .unwrap()
                        .insert(answer["id"].as_str().unwrap().into());
                }
                answers.lock().unwrap().push(answer);
                if status >= 300 {
                    break;
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..CONNECTIONS {
                scope.spawn(connection);
            }
        });
        answers.into_inner().unwrap()
    }

    /// Sends `count` hooks or fewer. Returns how many were taken, and how many refused with `error`.
    fn offer(&self, source: &str, count: u64, bytes: usize, error: &str) -> (usize, usize) {
        let answers = self.send(source, self.new_keys(count), bytes);
        let errors = Vec::from_iter(answers.iter().filter_map(|answer| answer["error"].as_str()));
        assert!(errors.iter().all(|other| *other == error), "{errors:?}");
        (answers.len() - errors.len(), errors.len())
    }

    /// Sends hooks until the node takes no more, and returns how many it took.
    fn fill(&self, source: &str, bytes: usize, error: &str) -> usize {
        let mut total = 0;
        while let (taken @ 1.., _) = self.offer(source, 2_000, bytes, error) {
            total += taken;
            assert!(total < 2_000, "no {error}");
        }
        total
    }

    fn admin(&self, method: &str, path: &str, body: Value) -> Value {
        let body = Some(&body).filter(|body| !body.is_null());
        let (status, text) = self.node.call(self.node.admin, method, path, body);
        assert!(
            (200..300).contains(&status),
            "{method} {path}: {status} {text}"
        );
        serde_json::from_str(&text).unwrap_or_default()
    }

    fn pause(&self, paused: bool) {
        self.admin("PATCH", super::SINK, json!({ "paused": paused }));
    }

    fn until_empty(&self) {
        let node = &self.node;
        node.until_is("/v1/wal", "/wal/hooks", 0);
    }

    fn start_again(&mut self) {
        self.node.start_again(&[]);
    }

    /// Checks that the node is ready, takes hooks, and has delivered all that it acknowledged.
    fn assert_as_new(&self) {
        self.until_empty();
        self.node.until_ready();
        for _ in 0..8 {
            self.node.until("a free slot", || {
                let error = self.send("app", 0..1, 2).remove(0)["error"].take();
                assert!(
                    error.is_null() || (self.has_full_disk && error == "store_full"),
                    "{error}"
                );
                error.is_null()
            });
            self.until_empty();
        }
        let delivered = self.sink.ids().collect();
        assert_eq!(self.acked.lock().unwrap().difference(&delivered).count(), 0);
    }
}

/// Takes a node to the limit and back three times, with a restart before the last.
fn check(limit: &Limit) {
    let mut site = Site::start(limit.settings);
    let round = |site: &Site| {
        let taken = (limit.fill)(site);
        site.pause(false);
        (limit.clear)(site);
        site.assert_as_new();
        taken
    };
    let first = round(&site);
    assert_ne!(first, Some(0));
    assert_eq!(round(&site), first, "the second time");
    site.node.stop();
    site.start_again();
    assert_eq!(round(&site), first, "after a restart");
}
