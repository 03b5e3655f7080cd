//! The order in which replays, resends and releases send stored hooks, on a node with two cores.
//!
//! Event `n` is a version of the object `n % OBJECTS`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::commands::{expect, json_of};
use crate::harness::*;
use crate::reload::edit;

const OBJECTS: u64 = 40;
const EVENTS: u64 = 5 * OBJECTS;
const SETTINGS: &str = "archive: { roll_ms: 200, store: { type: local, root: ./archive } }\nquarantine: { burst: 1000 }\n";
const OPEN: &str = "verify: none";

struct Site {
    node: Node,
    sink: Sink,
}

impl Site {
    /// `source` and `sink` are further keys. The consumer answers with `status`.
    fn start(status: u16, source: &str, keys: &str) -> Site {
        let sink = Sink::start(status);
        let source = format!(
            "  shop: {{ {source}, group_by: body.object, sinks: [{{ name: app, type: http, url: 'http://{}/', allow_unsigned: true, {keys} }}] }}\n",
            sink.address
        );
        let node = Node::start_as(sink.address, &[], SETTINGS, &source);
        Site { node, sink }
    }

    /// Sends all events, each on a new connection, and waits until none is waiting. The consumer then accepts all.
    fn fill(&self) {
        for n in 0..EVENTS {
            let body = json!({ "n": n, "object": n % OBJECTS }).to_string();
            let headers =
                "authorization: Bearer the-genuine-secret\r\ncontent-type: application/json\r\n";
            let status = post_to(self.node.ingest, "/webhooks/shop", headers, body.as_bytes()).0;
            assert_eq!(status / 100, 2);
        }
        self.node.until_is("/v1/status", "/queue/waiting", 0);
        self.sink.status.store(200, Ordering::SeqCst);
        self.sink.seen.lock().unwrap().clear();
    }

    fn until_archived(&self) {
        self.node.until_is("/v1/status", "/store/hooks", 0);
    }

    fn received(&self) -> Vec<u64> {
        let number =
            |(_, body): &Request| serde_json::from_slice::<Value>(body).unwrap()["n"].as_u64();
        self.sink
            .seen
            .lock()
            .unwrap()
            .iter()
            .filter_map(number)
            .collect()
    }

    /// Runs a job, and checks that the consumer gets each version of each object once, in their order.
    fn assert_ordered(&self, command: &str) {
        expect(&self.node, &format!("{command} --yes --wait"), 0, &[]);
        self.node
            .until("the deliveries", || self.received().len() as u64 >= EVENTS);
        let (received, mut next) = (self.received(), BTreeMap::new());
        for n in &received {
            let due = next.insert(n % OBJECTS, n + OBJECTS).unwrap_or(n % OBJECTS);
            assert_eq!(*n, due, "{command}: {received:?}");
        }
        self.sink.seen.lock().unwrap().clear();
    }
}

/// Each shard then starts its hooks one after another, so the consumer sees the order in which they start.
const ONE_AT_A_TIME: &str = "concurrency: 1";

#[test]
fn dead_letters_are_replayed_oldest_first() {
    for command in ["replay start", "hook resend --source shop"] {
        let site = Site::start(422, OPEN, ONE_AT_A_TIME);
        site.fill();
        site.assert_ordered(command);
    }
}

#[test]
fn dead_letters_go_to_another_sink_oldest_first() {
    let site = Site::start(422, OPEN, ONE_AT_A_TIME);
    site.fill();
    edit(&site.node, "name: app,", "name: new,");
    site.node.reload();
    site.assert_ordered("replay start --source shop --sink app --to-sink new");
}

#[test]
fn the_quarantine_is_released_oldest_first() {
    let source =
        "verify: { type: bearer, secret: a-mistyped-secret }, on_verify_failure: quarantine";
    let site = Site::start(200, source, ONE_AT_A_TIME);
    site.fill();
    edit(&site.node, "a-mistyped-secret", "the-genuine-secret");
    site.node.reload();
    site.assert_ordered("quarantine release --source shop");
}

#[test]
fn archived_hooks_keep_their_order() {
    for keys in ["ordered: true", ONE_AT_A_TIME] {
        let site = Site::start(200, OPEN, keys);
        site.fill();
        site.until_archived();
        site.assert_ordered("replay start --archive --since 1h --rate auto");
        site.assert_ordered("hook resend --source shop --rate auto");
    }
}

/// Starts a slow job, and pauses it after some deliveries. Returns its ID.
fn begin(site: &Site, job: &str) -> String {
    let id = json_of(&site.node, &format!("{job} --yes --rate 50"))["id"].take();
    let id = id.as_str().unwrap().to_owned();
    site.node
        .until("some deliveries", || site.received().len() >= 20);
    expect(&site.node, &format!("replay pause {id}"), 0, &[]);
    site.node.until_is("/v1/status", "/queue/waiting", 0);
    assert!((site.received().len() as u64) < EVENTS);
    id
}

/// Resumes a job, and checks that it has skipped no hook.
fn finish(site: &Site, id: &str) {
    expect(
        &site.node,
        &format!("replay resume {id} --rate 1000"),
        0,
        &[],
    );
    site.node
        .until_is(&format!("/v1/replays/{id}"), "/state", "done");
    site.node.until_is("/v1/status", "/queue/waiting", 0);
    assert_eq!(BTreeSet::from_iter(site.received()), (0..EVENTS).collect());
}

/// Each job, with the status that the consumer has answered before it.
const JOBS: [(&str, u16); 3] = [
    ("replay start", 422),
    ("replay start --archive --since 1h", 200),
    ("hook resend --source shop", 200),
];

fn filled(status: u16) -> Site {
    let site = Site::start(status, OPEN, "ordered: true");
    site.fill();
    if status == 200 {
        site.until_archived();
    }
    site
}

#[test]
fn a_paused_job_continues_in_order_after_a_restart() {
    for (job, status) in JOBS {
        let mut site = filled(status);
        let id = begin(&site, job);
        site.node.stop();
        site.node.start_again(&[]);
        finish(&site, &id);
        for object in 0..OBJECTS {
            let versions = site
                .received()
                .into_iter()
                .filter(|n| n % OBJECTS == object);
            assert!(
                versions.eq((object..EVENTS).step_by(OBJECTS as usize)),
                "{job}"
            );
        }
    }
}

/// `ANKUSA_OLD_BINARY` is the path of the previous release's program.
mod with_old_release {
    use super::*;

    #[test]
    #[ignore = "needs the program of an earlier release"]
    fn each_release_continues_the_jobs_of_the_other() {
        for (job, status) in JOBS {
            for is_upgrade in [true, false] {
                let mut site = filled(status);
                if is_upgrade {
                    edit(&site.node, "ordered: true", ONE_AT_A_TIME);
                    site.node.stop();
                    site.node.start_old_release();
                }
                let id = begin(&site, job);
                site.node.stop();
                match is_upgrade {
                    true => site.node.start_again(&[]),
                    false => site.node.start_old_release(),
                }
                finish(&site, &id);
                assert!(
                    !is_upgrade || site.received().len() as u64 == EVENTS,
                    "{job}"
                );
            }
        }
    }
}

/// A node whose sinks `a`, `b` and `c` have each rejected `hooks` hooks, and now accept all.
fn with_three_sinks(hooks: u64) -> Site {
    let sink = Sink::start(422);
    let sinks = ["a", "b", "c"].map(|name| {
        let url = format!("http://{}/{name}", sink.address);
        format!("{{ name: {name}, type: http, url: '{url}', allow_unsigned: true }}")
    });
    let source = format!("  shop: {{ {OPEN}, sinks: [{}] }}\n", sinks.join(", "));
    let node = Node::start_as(sink.address, &[], SETTINGS, &source);
    for n in 0..hooks {
        node.post("shop", &json!({ "n": n }));
    }
    node.until_is("/v1/dlq", "/total", 3 * hooks);
    sink.status.store(200, Ordering::SeqCst);
    sink.seen.lock().unwrap().clear();
    Site { node, sink }
}

#[test]
fn the_rate_of_a_replay_counts_each_dead_letter_of_a_hook() {
    for rate in [15, 20] {
        let (site, began) = (with_three_sinks(11), std::time::Instant::now());
        let command = format!("replay start --rate {rate} --yes --wait");
        expect(&site.node, &command, 0, &[]);
        assert!(began.elapsed().as_millis() >= 30_000 / rate - 100);
    }
}

#[test]
fn a_sink_with_a_backlog_does_not_hold_up_the_replay_to_the_others() {
    let site = with_three_sinks(60);
    edit(&site.node, "name: c,", "name: c, rate: 0.5,");
    site.node.reload();
    for _ in 0..500 {
        site.node.post("shop", &json!({}));
    }
    expect(&site.node, "replay start --yes", 0, &[]);
    site.node
        .until("the replay to a and b", || site.received().len() >= 2 * 60);
}

#[test]
fn a_replay_that_old_dead_letters_have_paused_names_the_way_past_them() {
    let site = with_three_sinks(60);
    site.sink.status.store(422, Ordering::SeqCst);
    let command = "replay start --rate 40 --yes --wait";
    expect(&site.node, command, 1, &["cancel it", "--sink"]);
    let job = site.node.get("/v1/replays").1["items"][0]["id"].take();
    expect(
        &site.node,
        &format!("replay cancel {}", job.as_str().unwrap()),
        0,
        &[],
    );
    site.node.until_is("/v1/dlq", "/total", 3 * 60);
    site.sink.status.store(200, Ordering::SeqCst);
    expect(
        &site.node,
        "replay start --source shop --sink a --yes --wait",
        0,
        &[],
    );
    site.node.until_is("/v1/dlq", "/total", 2 * 60);
}
