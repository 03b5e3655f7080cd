//! A replacement repeats an ordered group, and is lost itself before its first backup.

use std::time::Duration;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use serde_json::json;

use super::World;
use super::groups::{Fault, configs_with};
use super::setup::http_sink;
use super::tests::{on_executor, setting};

const SINK: &str = "in-groups";
const NEWEST: u64 = 3;
/// Longer than an end takes to reach the intake log.
const WORK_MS: u64 = 800;

/// Loses the replacement `step` steps after its start. Returns false if it had repeated the whole group by then.
fn run(resolver: &ResolverThreads, config: &Config, step: u64) -> bool {
    let seed = setting("ANKUSA_SIM_SEED", 1);
    let (world, consumers) = World::with_nodes(seed, resolver, std::slice::from_ref(config));
    // No backup has the dead letter, so the replacement tries it again, and then repeats the hooks after it.
    consumers.refusals.borrow_mut().insert((SINK, 1), Some(422));
    let sent = world.send_batch((0..=NEWEST).map(|number| (number, 0)));
    world.sim.block_on(sent).unwrap();
    world.sim.run_for(Duration::from_millis(1_500));
    let events = || Vec::from_iter(consumers.of(SINK).into_iter().map(|(_, event)| event));
    assert_eq!(events(), [0, 2, 3]);

    consumers.refusals.take();
    consumers.work_ms.set(WORK_MS);
    world.strike(Fault::Replacement, config);
    let loss_step = world.sim.steps() + step;
    let is_repeated = || events().ends_with(&[1, 2, 3]);
    let is_due = || world.sim.steps() >= loss_step || is_repeated();
    // The store is cut off once the backup is restored, so that no newer one exists.
    let has_shards = || {
        world.hosts[0]
            .process()
            .is_some_and(|own| !own.shards().is_empty())
    };
    world.run_until("the restore", || is_due() || has_shards());
    world.hosts[0].store.0.set(u64::MAX);
    world.run_until("the step", is_due);
    let was_repeated = is_repeated();

    world.hosts[0].store.0.set(0);
    consumers.work_ms.set(0);
    world.strike(Fault::Replacement, config);
    world.run_until("the third host", || {
        (world.serving().first()).is_some_and(|own| own.stored().is_empty())
    });
    let events = events();
    assert!(events.contains(&1), "step {step}: {events:?}");
    assert_eq!(events.last(), Some(&NEWEST), "step {step}: {events:?}");
    assert!(!events[1..].contains(&0), "step {step}: {events:?}");
    world.leave();
    !was_repeated
}

/// `ANKUSA_SIM_STRIDE=1` tries every step.
#[test]
#[ignore = "slow"]
fn a_group_ends_on_its_newest_hook_whenever_the_replacement_is_lost() {
    let resolver = ResolverThreads::start().unwrap();
    let sinks = json!([http_sink(SINK, json!({ "ordered": true }))]);
    let configs = configs_with(Fault::Replacement, "split: $, group_by: body.g", &sinks);
    let steps = (0..).step_by(setting("ANKUSA_SIM_STRIDE", 53) as usize);
    let runs = steps.take_while(|step| on_executor(|| run(&resolver, &configs[0], *step)));
    let runs = runs.count();
    println!("{runs} runs");
    assert!(runs > 10, "{runs}");
}
