//! `group_by`, `debounce` and `ordered`. The simulation covers crashes, host loss and rescues.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use super::*;
use crate::commands::expect;
use crate::reload::problem;

/// A node, by default with one core, and a consumer.
struct Rig {
    node: Node,
    requests: Arc<AtomicU64>,
    confirmed: Arc<Mutex<Vec<u64>>>,
    /// The events that the consumer refuses, each with the status.
    refused: Arc<Mutex<Vec<(u64, u16)>>>,
}

impl Rig {
    fn start(sink_keys: &str) -> Rig {
        Rig::with_source("", sink_keys)
    }

    fn with_source(source_keys: &str, sink_keys: &str) -> Rig {
        Rig::on_cores(1, source_keys, sink_keys)
    }

    fn on_cores(cores: u32, source_keys: &str, sink_keys: &str) -> Rig {
        let (confirmed, refused) = <(Arc<Mutex<Vec<_>>>, Arc<Mutex<Vec<(u64, u16)>>>)>::default();
        let requests = Arc::new(AtomicU64::new(0));
        let shared = (
            Arc::clone(&confirmed),
            Arc::clone(&refused),
            Arc::clone(&requests),
        );
        let consumer = respond_with(move |request| {
            let id = serde_json::from_slice::<Value>(&request.body).unwrap()["id"]
                .as_u64()
                .unwrap();
            let status = shared
                .1
                .lock()
                .unwrap()
                .iter()
                .find(|(of, _)| *of == id)
                .map(|(_, status)| *status);
            shared
                .0
                .lock()
                .unwrap()
                .extend(status.is_none().then_some(id));
            shared.2.fetch_add(1, Relaxed);
            (status.unwrap_or(200), String::new(), String::new())
        });
        let sink = format!(
            "{{ name: out, type: http, url: 'http://{consumer}/', allow_unsigned: true, pacing: off, {sink_keys} }}"
        );
        let source = source(
            &format!("{source_keys}verify: none, split: $, group_by: body.shop"),
            &[sink],
        );
        let node = Node::start_as(
            consumer,
            &[],
            &format!("node: {{ data_dir: ./data, cores: {cores} }}\n{DISK}{ARCHIVE}"),
            &source,
        );
        Rig {
            node,
            requests,
            confirmed,
            refused,
        }
    }

    /// Sends one batch, and returns the id of its first hook.
    fn send(&self, shop: &str, ids: impl IntoIterator<Item = u64>) -> String {
        self.node.post(
            "pay",
            &ids.into_iter()
                .map(|id| json!({ "id": id, "shop": shop }))
                .collect(),
        )
    }

    fn until_confirmed(&self, count: usize) -> Vec<u64> {
        self.node.until("the deliveries", || {
            self.confirmed.lock().unwrap().len() >= count
        });
        self.confirmed.lock().unwrap().clone()
    }

    fn restart(&mut self) {
        self.node.stop();
        self.node.start_again(&[]);
    }
}

#[test]
fn groups_take_turns_after_a_restart() {
    let mut rig = Rig::start("paused: true, concurrency: 1");
    rig.send("noisy", 0..300);
    rig.send("quiet", [1000, 1001]);
    rig.restart();
    expect(&rig.node, "sink resume --source pay --sink out", 0, &[]);
    assert_eq!(rig.until_confirmed(5)[..5], [0, 1000, 1, 1001, 2]);
}

#[test]
fn debounce_delivers_the_newest_and_every_hook_without_a_group() {
    let mut rig = Rig::start("debounce: { quiet_ms: 1h }");
    let (old, newest) = (rig.send("a", 1..=3), rig.send("a", [4]));
    rig.send("b", [5]);
    let erased = rig.send("b", [6]);
    rig.send(&"x".repeat(257), [7, 8]);
    rig.until_confirmed(2);
    expect(
        &rig.node,
        &format!("hook show {old} --table"),
        0,
        &["held by debounce"],
    );
    assert!(problem(&rig.node, "group_missing").is_object());
    expect(&rig.node, &format!("hook erase {erased} --yes"), 0, &[]);
    // A shutdown ends the bursts.
    rig.restart();
    until_finished(&rig.node);
    assert_eq!(
        BTreeSet::from_iter(rig.until_confirmed(4)),
        [4, 5, 7, 8].into()
    );
    expect(
        &rig.node,
        &format!("hook show {old}"),
        0,
        &["superseded", &format!("by {newest}")],
    );
    expect(
        &rig.node,
        "hook list --state superseded --group a",
        0,
        &[&old],
    );
    expect(&rig.node, &format!("hook resend --id {old} --yes"), 0, &[]);
    assert_eq!(rig.until_confirmed(5)[4], 1);
    // Without the key, the hooks of an open burst are all delivered.
    rig.send("a", [9, 10]);
    edit(&rig.node, "debounce: { quiet_ms: 1h }", "");
    rig.node.reload();
    rig.until_confirmed(7);
}

#[test]
fn an_erasure_names_the_hooks_that_the_erased_one_had_superseded() {
    let rig = Rig::start("debounce: { quiet_ms: 1s }, paused: true");
    rig.send("a", 0..10);
    let list = || rig.node.get("/v1/events?source=pay").1;
    rig.node.until("the end of the burst", || {
        list().to_string().matches("superseded_by").count() == 9
    });
    let erase = format!(
        "hook erase {} --yes",
        list()["items"][0]["id"].as_str().unwrap()
    );
    let text = expect(&rig.node, &erase, 0, &["had superseded 9 hooks"]);
    let advice = text
        .split('`')
        .find_map(|part| part.strip_prefix("ankusa "));
    expect(&rig.node, "sink resume --source pay --sink out", 0, &[]);
    expect(&rig.node, &format!("{} --yes", advice.unwrap()), 0, &[]);
    assert_eq!(rig.until_confirmed(1), [8]);
}

#[test]
fn a_retry_holds_only_its_group_also_in_a_backlog_from_before_the_key() {
    let rig = Rig::start("paused: true");
    rig.refused.lock().unwrap().extend([(0, 500), (102, 422)]);
    rig.send("a", 0..20);
    rig.send("b", 100..105);
    edit(&rig.node, "paused: true", "ordered: true");
    rig.node.reload();
    assert_eq!(rig.until_confirmed(4), [100, 101, 103, 104]);
    rig.refused.lock().unwrap().clear();
    expect(&rig.node, "sink retry --source pay", 0, &[]);
    assert_eq!(rig.until_confirmed(24)[4..], Vec::from_iter(0..20));
}

#[test]
fn a_dead_letter_blocks_its_group_until_it_is_replayed_or_purged() {
    let mut rig = Rig::start("ordered: true, on_dead_letter: block");
    rig.refused.lock().unwrap().extend([(1, 422), (11, 422)]);
    let (_, purged) = (rig.send("a", 1..=3), rig.send("b", 11..=12));
    let until_blocked = |node: &Node| {
        node.until("two blocked groups", || {
            problem(node, "sink_groups_blocked")
                .to_string()
                .contains("letter: 2.")
        });
    };
    until_blocked(&rig.node);
    rig.restart();
    until_blocked(&rig.node);
    rig.send("c", [21]);
    assert_eq!(rig.until_confirmed(1), [21]);
    expect(&rig.node, "hook waiting", 0, &["dead_letter"]);
    expect(&rig.node, &format!("dlq purge --id {purged} --yes"), 0, &[]);
    assert_eq!(rig.until_confirmed(2), [21, 12]);
    rig.refused.lock().unwrap().clear();
    replay(&rig.node, &json!({ "kind": "dlq" }));
    assert_eq!(rig.until_confirmed(5)[2..], [1, 2, 3]);
    assert!(problem(&rig.node, "sink_groups_blocked").is_null());
}

#[test]
fn a_cancelled_delivery_blocks_its_group_only_if_dead_letters_do() {
    for (key, order) in [("", [1, 3, 2]), (", on_dead_letter: block", [1, 2, 3])] {
        let rig = Rig::start(&format!("ordered: true, paused: true{key}"));
        let ids = [1, 2, 3].map(|id| rig.send("a", [id]));
        expect(&rig.node, &format!("hook cancel {} --yes", ids[1]), 0, &[]);
        expect(&rig.node, "sink resume --source pay", 0, &[]);
        rig.node.until("the third hook's turn", || {
            rig.confirmed.lock().unwrap().len() == 2
                || problem(&rig.node, "sink_groups_blocked").is_object()
        });
        replay(&rig.node, &json!({ "kind": "dlq" }));
        assert_eq!(rig.until_confirmed(3), order);
    }
}

#[test]
fn replays_and_resends_of_several_steps_keep_the_order() {
    let rig = Rig::start("ordered: true");
    let make_dead_letters = |ids: std::ops::Range<u64>| {
        *rig.refused.lock().unwrap() = ids.clone().map(|id| (id, 422)).collect();
        rig.send("a", ids.start..=ids.end);
        rig.node.until("the last hook", || {
            rig.confirmed.lock().unwrap().contains(&ids.end)
        });
        rig.refused.lock().unwrap().clear();
    };
    let replayed = |mut request: Value| {
        rig.confirmed.lock().unwrap().clear();
        request["per_second"] = 20.into();
        replay(&rig.node, &request);
        rig.until_confirmed(0)
    };
    make_dead_letters(0..5);
    assert_eq!(replayed(json!({ "kind": "dlq" })), Vec::from_iter(0..5));
    assert_eq!(
        replayed(json!({ "kind": "events", "group": "a" })),
        Vec::from_iter(0..6)
    );
    make_dead_letters(10..15);
    rig.node.until("the outcome", || {
        rig.node.get("/v1/hooks").1["items"] == json!([])
    });
    edit(&rig.node, "name: out", "name: new");
    rig.node.reload();
    let redirect = json!({ "kind": "dlq", "source": "pay", "to_sink": "new" });
    assert_eq!(replayed(redirect), Vec::from_iter(10..15));
}

#[test]
fn four_cores_keep_the_order_of_a_backlog_a_replay_and_a_resend() {
    let mut rig = Rig::on_cores(4, "", "ordered: true, paused: true");
    // Each request has a connection of its own, so the requests reach all cores.
    (0..40).for_each(|id| drop(rig.send("a", [id])));
    *rig.refused.lock().unwrap() = (10..30).map(|id| (id, 422)).collect();
    rig.restart();
    expect(&rig.node, "sink resume --source pay", 0, &[]);
    assert_eq!(
        rig.until_confirmed(20),
        Vec::from_iter((0..10).chain(30..40))
    );
    rig.refused.lock().unwrap().clear();
    replay(&rig.node, &json!({ "kind": "dlq" }));
    assert_eq!(rig.until_confirmed(40)[20..], Vec::from_iter(10..30));
    rig.node.until("the outcome", || {
        rig.node.get("/v1/hooks").1["items"] == json!([])
    });
    expect(&rig.node, "hook resend --group a --yes --wait", 0, &[]);
    assert_eq!(rig.until_confirmed(80)[40..], Vec::from_iter(0..40));
}

#[test]
fn replayed_dead_letters_go_before_the_hooks_that_wait_on_a_paused_sink() {
    let rig = Rig::start("ordered: true");
    let until_queue = |name: &str, count: u64| {
        rig.node.until(name, || {
            rig.node.get("/v1/status").1["queue"][name] == count
        })
    };
    *rig.refused.lock().unwrap() = (0..3).map(|id| (id, 422)).collect();
    rig.send("a", 0..3);
    until_queue("dead", 3);
    rig.refused.lock().unwrap().clear();
    expect(&rig.node, "sink pause --source pay --sink out", 0, &[]);
    rig.send("a", 3..6);
    rig.node
        .order("POST", "/v1/replays", &json!({ "kind": "dlq" }));
    rig.node.until_logged("replay done");
    expect(&rig.node, "sink resume --source pay --sink out", 0, &[]);
    assert_eq!(rig.until_confirmed(6), Vec::from_iter(0..6));
}

#[test]
fn failing_groups_that_open_the_breaker_do_not_delay_another() {
    let rig = Rig::with_source("retry: { base_ms: 1h, max_ms: 1h }, ", "ordered: true");
    edit(
        &rig.node,
        "sources:",
        "dispatch: { breaker_open_ms: 5m }\nsources:",
    );
    rig.node.reload();
    *rig.refused.lock().unwrap() = (0..8).map(|id| (id, 500)).collect();
    (0..8).for_each(|id| drop(rig.send(&id.to_string(), [id])));
    rig.node.until_logged("breaker opened");
    rig.send("healthy", [100, 101]);
    assert_eq!(rig.until_confirmed(2), [100, 101]);
}

#[test]
fn an_outage_makes_no_dead_letters_of_an_ordered_group() {
    for (status, attempts) in [(503, 12), (500, 7)] {
        let rig = Rig::with_source(
            "retry: { base_ms: 10, max_ms: 10, max_attempts: 8 }, ",
            "ordered: true",
        );
        *rig.refused.lock().unwrap() = (0..10).map(|id| (id, status)).collect();
        rig.send("a", 0..10);
        rig.node
            .until("the attempts", || rig.requests.load(Relaxed) >= attempts);
        rig.refused.lock().unwrap().clear();
        rig.node.until("the last hook", || {
            expect(&rig.node, "sink retry --source pay", 0, &[]);
            rig.confirmed.lock().unwrap().contains(&9)
        });
        assert_eq!(rig.until_confirmed(0), Vec::from_iter(0..10));
    }
}

#[test]
fn a_resend_of_delivered_hooks_and_dead_letters_runs_oldest_first() {
    let mut rig = Rig::start("ordered: true");
    // The originals are still stored beside their copies.
    edit(&rig.node, "roll_ms: 100", "roll_ms: 5m");
    rig.restart();
    rig.refused.lock().unwrap().extend([(4, 422), (7, 422)]);
    rig.send("a", 0..10);
    rig.until_confirmed(8);
    rig.node.until("the outcome", || {
        rig.node.get("/v1/hooks").1["items"] == json!([])
    });
    rig.refused.lock().unwrap().clear();
    expect(&rig.node, "hook resend --group a --yes --wait", 0, &[]);
    assert_eq!(rig.until_confirmed(18)[8..], Vec::from_iter(0..10));
}

#[test]
fn settings_that_would_break_a_promise_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (source, sink, error) in [
        ("", "on_dead_letter: block", "needs ordered"),
        ("on_no_match: discard,", "debounce: 1s", "needs group_by"),
        ("group_by: body.a,", "debounce: 1s", "needs the archive"),
        (
            "group_by: body.a,",
            "debounce: { quiet_ms: 2s, max_ms: 1s }",
            "less than quiet_ms",
        ),
        ("group_by: event,", "", "no event_type"),
        ("split: true,", "", "name the array"),
        ("split: event*,", "", "the path of a JSON array"),
        (
            "split: events, dedupe: { header: x-id },",
            "",
            "duplicates of the first",
        ),
    ] {
        let file = dir.path().join("ankusa.yml");
        std::fs::write(
            &file,
            format!(
                "sources: {{ a: {{ verify: none, {source} sinks: [{{ type: log, {sink} }}] }} }}"
            ),
        )
        .unwrap();
        let output = binary()
            .args(["check-config", "--config"])
            .arg(file)
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            !output.status.success() && text.contains(error),
            "{source} {sink}: {text}"
        );
    }
}

#[test]
fn a_replay_and_its_advice_warn_unless_dead_letters_block_their_group() {
    for (keys, warns) in [
        ("ordered: true", true),
        ("ordered: true, on_dead_letter: block", false),
        ("", false),
    ] {
        let sink = Sink::start(422);
        let node = super::batches::start_with(&sink, "", "verify: none", keys);
        node.post("pay", &json!({ "id": 1 }));
        node.until("a dead letter", || {
            problem(&node, "dead_letters").is_object()
        });
        for line in [
            "status",
            "replay start --dry-run",
            "replay start --source pay",
        ] {
            let output = format!("{:?}", crate::commands::run(&node, line));
            let has_warning =
                output.contains("after newer ones") && output.contains("on_dead_letter: block");
            assert_eq!(has_warning, warns, "{keys}: {output}");
        }
    }
}
