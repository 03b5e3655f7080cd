//! After a host loss, a replacement or a rescue makes the deliveries that are left, and no others.

use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use serde_json::{Value, json};

use super::groups::{Consumers, Fault, configs_with};
use super::setup::http_sink;
use super::tests::{on_executor, setting};
use super::{RESCUE_AFTER_MS, World};

/// A host that will be lost.
struct Site {
    world: Rc<World>,
    consumers: Rc<Consumers>,
    fault: Fault,
    config: Config,
}

impl Site {
    /// Sends the events, of which the even and the odd ones are a group, and waits for their progress records.
    fn send(&self, events: std::ops::Range<u64>) {
        let sent = self.world.send_batch(events.map(|n| (n, n % 2)));
        self.world.sim.block_on(sent).unwrap();
        self.world.sim.run_for(Duration::from_millis(1_500));
    }

    fn refuse(&self, sink: &'static str, event: u64, status: Option<u16>) {
        (self.consumers.refusals.borrow_mut()).insert((sink, event), status);
    }

    fn command(&self, path: &str, body: Value) {
        let process = Rc::clone(&self.world.serving()[0]);
        let response = self.world.sim.block_on(process.command("POST", path, body));
        assert!(response.unwrap().unwrap()["error"].is_null());
        self.world.sim.run_for(Duration::from_millis(1_500));
    }

    /// Loses the host, lets the sinks confirm everything, and returns the events that each gets afterwards.
    fn lose<const N: usize>(&self, sinks: [&str; N]) -> [Vec<u64>; N] {
        self.world.strike(self.fault, &self.config);
        self.consumers.refusals.take();
        let before = sinks.map(|sink| (sink, self.consumers.of(sink).len()));
        let time = Duration::from_millis(3 * RESCUE_AFTER_MS);
        self.world.sim.run_for(time);
        before.map(|(sink, before)| {
            let later = self.consumers.of(sink).into_iter().skip(before);
            let mut events = Vec::from_iter(later.map(|(_, event)| event));
            events.sort_by_key(|event| {
                if sink == "in-groups" {
                    event % 2
                } else {
                    *event
                }
            });
            events
        })
    }
}

/// Runs a case once with a replacement and once with a rescue.
fn after_each_loss(sinks: Value, case: impl Fn(&Site)) {
    let resolver = ResolverThreads::start().unwrap();
    for fault in [Fault::Replacement, Fault::Rescue] {
        let configs = configs_with(fault, "split: $, group_by: body.g", &sinks);
        on_executor(|| {
            let seed = setting("ANKUSA_SIM_SEED", 1);
            let (world, consumers) = World::with_nodes(seed, &resolver, &configs);
            println!("{fault:?}");
            let site = Site {
                world,
                consumers,
                fault,
                config: configs[0].clone(),
            };
            case(&site);
            site.world.leave();
        });
    }
}

fn plain_sinks() -> Value {
    json!([
        http_sink("healthy", json!({})),
        http_sink("failing", json!({}))
    ])
}

#[test]
fn only_unconfirmed_deliveries_and_dead_letters_are_repeated() {
    after_each_loss(plain_sinks(), |site| {
        site.refuse("failing", 2, None);
        site.refuse("failing", 5, Some(422));
        site.refuse("failing", 13, None);
        site.send(0..10);
        site.send(10..16);
        assert_eq!(site.lose(["healthy", "failing"]), [vec![], vec![2, 5, 13]]);
    });
}

#[test]
fn a_delivery_that_waits_in_the_backup_is_not_repeated_once_it_has_ended() {
    after_each_loss(plain_sinks(), |site| {
        site.refuse("failing", 1, Some(500));
        site.refuse("failing", 2, Some(422));
        site.refuse("failing", 3, Some(500));
        site.send(0..6);
        site.command("/v1/backups", json!({}));
        site.consumers.refusals.take();
        site.refuse("failing", 3, Some(500));
        site.world.sim.run_for(Duration::from_secs(3));
        assert_eq!(site.consumers.of("failing").len(), 4);
        assert_eq!(site.lose(["healthy", "failing"]), [vec![], vec![3]]);
    });
}

#[test]
fn every_hook_after_a_repeated_one_of_its_group_is_repeated() {
    let sinks = json!([http_sink("in-groups", json!({ "ordered": true }))]);
    after_each_loss(sinks, |site| {
        site.refuse("in-groups", 5, Some(422));
        site.send(0..10);
        assert_eq!(site.consumers.of("in-groups").len(), 9);
        assert_eq!(site.lose(["in-groups"]), [[5, 7, 9]]);
    });
}

#[test]
fn a_mismatch_repeats_no_hook_of_a_blocking_group() {
    let blocking = json!({ "ordered": true, "on_dead_letter": "block" });
    for is_in_backup in [false, true] {
        let sinks = json!([http_sink("in-groups", blocking.clone())]);
        after_each_loss(sinks, |site| {
            site.send(0..2);
            // Event 0 returns with another body.
            let sent = site.world.send_batch([(0, 1), (2, 0)].into_iter());
            site.world.sim.block_on(sent).unwrap();
            if is_in_backup {
                site.command("/v1/backups", json!({}));
            }
            site.send(3..10);
            assert_eq!(site.consumers.of("in-groups").len(), 10);
            assert_eq!(site.lose(["in-groups"]), [Vec::<u64>::new()]);
        });
    }
}

#[test]
fn a_superseded_hook_is_repeated_if_its_successor_was_not_delivered() {
    let sinks = json!([http_sink("debounced", json!({ "debounce": 40 }))]);
    after_each_loss(sinks, |site| {
        site.refuse("debounced", 3, None);
        site.send(0..4);
        assert_eq!(site.lose(["debounced"]), [vec![0, 1, 2, 3]]);
    });
}
