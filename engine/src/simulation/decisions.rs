//! A decision reaches its handler only while its request waits, whatever happens to the node or its log.

use std::rc::Rc;
use std::time::Duration;

use ankusa_config::{Config, Origin};
use ankusa_net::dns::ResolverThreads;
use serde_json::json;

use super::groups::{FAULTS, FILE, Fault, configs_with, file_with};
use super::order::with_seeds;
use super::setup::{Setup, http_sink};
use super::stored::Stage;
use super::tests::{on_executor, setting};
use super::{World, provider, world};

const EVENT: u64 = 0;
const DECISION: u64 = 1;

fn configs(fault: Fault) -> Vec<Config> {
    let handler = json!({ "decisions": format!("body.n == {DECISION}"), "reply_timeout_ms": 500 });
    let sinks = json!([http_sink("handler", handler), http_sink("copy", json!({}))]);
    configs_with(fault, "on_intake_down: keep", &sinks)
}

/// Returns the status, unless the node dies.
async fn send(number: u64) -> Option<u16> {
    let process = world().hosts[0]
        .process()
        .filter(|process| process.is_serving())?;
    let core = Rc::clone(&process.cores.borrow()[0]);
    let request = provider::post(&core, "app", json!({ "n": number }).to_string());
    drop(core);
    Some(process.call(request).await?.status())
}

/// Waits for a recovery or a rescue, and returns the number of dead letters.
fn settle(world: &World) -> usize {
    world
        .sim
        .run_for(Duration::from_millis(3 * super::RESCUE_AFTER_MS));
    let rows = Vec::from_iter(world.serving().iter().flat_map(|process| process.stored()));
    assert!(
        rows.iter()
            .all(|row| row.stage == Stage::Dead && row.sink == "handler")
    );
    rows.len()
}

#[test]
fn no_restart_restore_or_rescue_runs_a_decision() {
    let resolver = ResolverThreads::start().unwrap();
    for fault in FAULTS {
        let configs = configs(fault);
        let run = |after_us| {
            let (world, consumers) =
                World::with_nodes(setting("ANKUSA_SIM_SEED", 1), &resolver, &configs);
            world.sim.spawn(async {
                assert!(matches!(send(DECISION).await, None | Some(200)));
            });
            world.sim.run_for(Duration::from_micros(after_us));
            let before = consumers.of("handler");
            world.strike(fault, &configs[0]);
            let dead_letters = settle(&world);
            assert_eq!(
                consumers.of("handler"),
                before,
                "{fault:?} after {after_us} µs"
            );
            // Any other sink gets a stored decision like an event.
            assert_eq!(
                consumers.of("copy").is_empty(),
                dead_letters + before.len() == 0
            );
            world.leave();
            dead_letters
        };
        let dead_letters = [500, 2_000, 4_000, 8_000].map(|us| on_executor(|| run(us)));
        assert!(
            dead_letters.contains(&1),
            "{fault:?} met no stored decision"
        );
    }
}

#[test]
fn an_outage_of_the_log_keeps_an_event_and_not_a_decision() {
    let resolver = ResolverThreads::start().unwrap();
    on_executor(|| {
        let (world, consumers) = World::with_nodes(1, &resolver, &configs(Fault::Crash));
        world.hosts[0].log.0.set(world.now_ms() + 600_000);
        // The first ones are stored and carried, and the others meet an open breaker.
        for (number, status) in [(DECISION, 503); 8].into_iter().chain([(EVENT, 507)]) {
            assert_eq!(world.sim.block_on(send(number)).unwrap(), Some(status));
        }
        let runs = |number| {
            consumers
                .of("handler")
                .iter()
                .filter(|(_, own)| *own == number)
                .count()
        };
        let while_waiting = runs(DECISION);
        world.hosts[0].log.0.set(world.now_ms());
        settle(&world);
        assert_eq!([runs(DECISION), runs(EVENT)], [while_waiting, 1]);
        world.leave();
    });
}

/// The sinks that can decide. Every request is a decision, and the first sink in the file answers it.
const HANDLERS: [&str; 3] = ["bot", "audit", "staging"];

fn file_of(handlers: &[&str]) -> String {
    let sink = |(place, name): (usize, &&str)| match place {
        0 => http_sink(
            name,
            json!({ "decisions": "body.n >= 0", "reply_timeout_ms": 500 }),
        ),
        _ => http_sink(name, json!({})),
    };
    let sinks = Vec::from_iter(handlers.iter().enumerate().map(sink));
    file_with(0, Fault::Crash, "on_intake_down: refuse", &sinks.into())
}

#[test]
fn each_decision_runs_once_while_reloads_remove_and_reorder_the_sinks() {
    with_seeds(|seed, resolver| {
        let setup = Setup {
            skews_ms: &[0],
            ..Setup::default()
        };
        let world = World::enter(seed, setup, resolver);
        let consumers = Rc::clone(world.consumers.get_or_init(Rc::default));
        let mut handlers = HANDLERS.to_vec();
        let boot = |handlers: &[&str]| {
            let mut config = super::hosts::parse_text(&file_of(handlers));
            config.origin = Origin::File(world.file_path(0));
            world.start_with(0, FILE, config);
            world.run_until("the start", || !world.serving().is_empty());
            world.sim.run_for(Duration::from_secs(1));
        };
        let command = |path, body| {
            let response = world.sim.block_on(world.command("POST", path, body));
            let response = response.unwrap().unwrap();
            assert!(response["error"].is_null(), "seed {seed}: {response}");
        };
        boot(&handlers);
        for number in 0..4 {
            // The other sinks are down, so the request waits there as an event.
            let others = handlers[1..]
                .iter()
                .map(|sink| ((*sink, number), Some(500)));
            consumers.refusals.borrow_mut().extend(others);
            assert_eq!(world.sim.block_on(send(number)).unwrap(), Some(200));
            if handlers.len() > 2 && world.below(3) == 0 {
                handlers.remove(0);
            } else {
                let other = 1 + world.below(handlers.len() as u64 - 1) as usize;
                handlers.swap(0, other);
            }
            if world.below(3) == 0 {
                world.hosts[0].process().unwrap().kill();
                boot(&handlers);
            } else {
                std::fs::write(world.file_path(0), file_of(&handlers)).unwrap();
                command("/v1/config/reload", json!({}));
            }
            consumers.refusals.take();
            world.sim.run_for(Duration::from_secs(5));
            // A crash can leave an answered decision as a dead letter.
            command("/v1/replays", json!({ "kind": "dlq" }));
            world.sim.run_for(Duration::from_secs(1));
            for sink in &handlers {
                let runs = consumers
                    .of(sink)
                    .into_iter()
                    .filter(|(_, own)| *own == number);
                assert_eq!(runs.count(), 1, "seed {seed}: request {number} at {sink}");
            }
        }
        world.leave();
    });
}
