//! A request with a known key and another body or URL is kept, and reaches no consumer until an operator names it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use serde_json::{Value, json};

use super::groups::{Consumers, FAULTS, Fault, file_with};
use super::setup::http_sink;
use super::stored::Stage;
use super::tests::{on_executor, setting};
use super::{World, hosts, provider, world};

const SINKS: [&str; 3] = ["plain", "blocking", "debounced"];

fn configs(fault: Fault) -> Vec<Config> {
    let sinks = json!([
        http_sink("plain", json!({})),
        http_sink(
            "blocking",
            json!({ "ordered": true, "on_dead_letter": "block" })
        ),
        http_sink("debounced", json!({ "debounce": 40 })),
    ]);
    let file = |at| {
        file_with(at, fault, "sub_paths: true, group_by: body.id", &sinks)
            .replace("dedupe: { json: n }", "dedupe: { json: id }")
            .replace("base_ms: 10", "base_ms: 10, on_duplicate: true")
    };
    let nodes = 0..=usize::from(fault == Fault::Rescue);
    nodes.map(|at| hosts::parse_text(&file(at))).collect()
}

/// Sends the event `n` with the ID 7, and returns whether it was acknowledged.
async fn send(path: &str, n: u64) -> bool {
    let Some(process) = world().serving().into_iter().next() else {
        return false;
    };
    let core = Rc::clone(&process.cores.borrow()[0]);
    let request = provider::post(&core, path, json!({ "id": 7, "n": n }).to_string());
    drop(core);
    let response = process.call(request).await;
    response.is_some_and(|response| response.status() == 201)
}

fn acknowledge(world: &World, path: &'static str, n: u64) {
    assert!(world.sim.block_on(send(path, n)).unwrap());
}

/// Waits for a recovery, a rescue or a replay, and returns the number of mismatches.
fn settle(world: &World) -> usize {
    world
        .sim
        .run_for(Duration::from_millis(3 * super::RESCUE_AFTER_MS));
    let rows = Vec::from_iter(world.serving().iter().flat_map(|process| process.stored()));
    assert!(rows.iter().all(|row| row.stage == Stage::Mismatch));
    rows.len() / SINKS.len()
}

fn replay(world: &Rc<World>, job: Value) {
    let own = Rc::clone(world);
    let started = async move { own.command("POST", "/v1/replays", job).await };
    world.sim.block_on(started).unwrap().unwrap();
}

fn events(consumers: &Consumers, sink: &str) -> BTreeSet<u64> {
    consumers.of(sink).into_iter().map(|(_, n)| n).collect()
}

#[test]
fn no_restart_restore_rescue_or_ordinary_replay_sends_a_mismatch() {
    let resolver = ResolverThreads::start().unwrap();
    for fault in FAULTS {
        let configs = configs(fault);
        on_executor(|| {
            let (world, consumers) =
                World::with_nodes(setting("ANKUSA_SIM_SEED", 1), &resolver, &configs);
            for n in [0, 1, 1] {
                acknowledge(&world, "app", n);
            }
            world.strike(fault, &configs[0]);
            world.run_until("the mismatch", || {
                (world.serving().iter()).any(|process| !process.stored().is_empty())
            });
            assert_eq!(settle(&world), 1, "{fault:?}");
            replay(&world, json!({ "kind": "dlq" }));
            if fault != Fault::Rescue {
                // A retry of either request. A rescue copies no dedupe keys.
                acknowledge(&world, "app", 0);
                acknowledge(&world, "app", 1);
            }
            assert_eq!(settle(&world), 1, "{fault:?}");
            // The mismatch neither blocks nor supersedes a later hook of its group.
            acknowledge(&world, "app/paid", 2);
            settle(&world);
            for sink in SINKS {
                assert_eq!(events(&consumers, sink), [0, 2].into(), "{fault:?} {sink}");
            }
            replay(&world, json!({ "kind": "dlq", "reason": "mismatch" }));
            assert_eq!(settle(&world), 0, "{fault:?}");
            for sink in SINKS {
                assert_eq!(
                    events(&consumers, sink),
                    [0, 1, 2].into(),
                    "{fault:?} {sink}"
                );
            }
            world.leave();
        });
    }
}

#[test]
fn a_copy_for_another_sub_path_is_delivered_and_one_with_another_query_is_kept() {
    let resolver = ResolverThreads::start().unwrap();
    on_executor(|| {
        let (world, consumers) = World::with_nodes(1, &resolver, &configs(Fault::Crash));
        for _ in 0..2 {
            for path in ["app/created", "app/paid", "app/paid?env=staging"] {
                acknowledge(&world, path, 0);
            }
        }
        assert_eq!((settle(&world), consumers.of("plain").len()), (1, 2));
        // Another body is kept once for each URL.
        for path in ["app/paid", "app/paid?env=staging", "app/paid?env=staging"] {
            acknowledge(&world, path, 1);
        }
        assert_eq!((settle(&world), consumers.of("plain").len()), (3, 2));
        world.leave();
    });
}
