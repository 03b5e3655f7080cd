//! A decision reaches its handler only while its request waits, whatever happens to the node or its log.

use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use serde_json::json;

use super::groups::{FAULTS, Fault, configs_with};
use super::setup::http_sink;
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
