//! A replay and a rescue send the oldest hooks first, whichever shards have them, and `debounce` ends on the newest.
//!
//! Event `n` is in group `n % GROUPS`, and each is sent after the acknowledgement of the one before it.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use serde_json::{Value, json};

use super::groups::{Consumers, FAULTS, FILE, Fault, configs_with};
use super::order::with_seeds;
use super::setup::{File, Setup, http_sink};
use super::stored::Stage;
use super::{World, provider};

const SINK: &str = "again";
const GROUPS: u64 = 4;
const SPLIT: &str = "split: { json: events }, group_by: body.g";

struct Site {
    world: Rc<World>,
    consumers: Rc<Consumers>,
    configs: Vec<Config>,
}

impl Site {
    /// Starts one node, or two for a rescue.
    fn start(seed: u64, resolver: &ResolverThreads, fault: Fault, sink: Value) -> Site {
        let mut configs = configs_with(fault, "group_by: body.g", &json!([http_sink(SINK, sink)]));
        for config in &mut configs {
            config.sharing.rescue_per_second = 100;
        }
        let setup = Setup {
            skews_ms: &[0],
            ..Setup::default()
        };
        let world = World::enter(seed, setup, resolver);
        let site = Site {
            consumers: Rc::clone(world.consumers.get_or_init(Rc::default)),
            world,
            configs,
        };
        (0..site.configs.len()).for_each(|at| site.boot(at));
        site
    }

    fn boot(&self, at: usize) {
        let (world, cores) = (&self.world, self.world.pick(&[2, 3, 4]).unwrap());
        world.start_with(at, File { cores, ..FILE }, self.configs[at].clone());
        let process = world.hosts[at].process().unwrap();
        world.run_until("a backup", || {
            world.serving().iter().any(|own| Rc::ptr_eq(own, &process))
                && process.cores.borrow()[0]
                    .services
                    .backups
                    .newest()
                    .is_some()
        });
    }

    /// Sends events to a node. Each core gets up to `run` of them in a row.
    fn send(&self, at: usize, events: Range<u64>, run: u64) {
        let (world, process) = (&self.world, self.world.hosts[at].process().unwrap());
        let mut core = Rc::clone(&process.cores.borrow()[0]);
        for n in events {
            if n % run == 0 {
                core = world.pick(&process.cores.borrow()).unwrap();
            }
            let request =
                provider::post(&core, "app", json!({ "n": n, "g": n % GROUPS }).to_string());
            let process = Rc::clone(&process);
            let response = world
                .sim
                .block_on(async move { process.call(request).await });
            assert_eq!(response.unwrap().unwrap().status(), 201);
        }
    }

    fn command(&self, path: &str, body: Value) {
        let process = Rc::clone(&self.world.serving()[0]);
        let response = self.world.sim.block_on(process.command("POST", path, body));
        assert!(response.unwrap().unwrap()["error"].is_null());
    }

    fn confirmed(&self) -> Vec<u64> {
        self.consumers
            .of(SINK)
            .into_iter()
            .map(|(_, n)| n)
            .collect()
    }

    fn of_group(&self, group: u64, events: Range<u64>) -> Vec<u64> {
        let is_wanted = |n: &u64| n % GROUPS == group && events.contains(n);
        self.confirmed().into_iter().filter(is_wanted).collect()
    }

    /// Loses the first node while all these events wait there, some in its backup and the others in its log.
    fn lose_with(&self, events: Range<u64>) {
        let middle = events.start.midpoint(events.end);
        self.consumers.is_hanging.set(true);
        self.send(0, events.start..middle, 1);
        self.command("/v1/backups", json!({}));
        self.send(0, middle..events.end, 1);
        self.world.lose(0);
    }

    /// Restarts the node with other keys of its source, and another sink.
    fn restart_with(&mut self, keys: &str, sink: Value) {
        // The results of the attempts so far must be synced.
        self.world.sim.run_for(Duration::from_secs(2));
        self.world.hosts[0].process().unwrap().kill();
        self.configs = configs_with(Fault::DiskCrash, keys, &json!([http_sink(SINK, sink)]));
        self.boot(0);
    }

    /// Sends each body to its core, all at the same time, and waits until the consumer has rejected their `hooks`.
    fn add_dead_letters(&self, bodies: &[(usize, Value)], hooks: usize) {
        let process = self.world.hosts[0].process().unwrap();
        let count = process.stored().len() + hooks;
        for (core, body) in bodies {
            let cores = process.cores.borrow();
            let request = provider::post(&cores[core % cores.len()], "app", body.to_string());
            let process = Rc::clone(&process);
            (self.world.sim).spawn(async move { drop(process.call(request).await) });
        }
        self.world.run_until("the dead letters", || {
            let rows = process.stored();
            rows.len() == count && rows.iter().all(|row| row.stage == Stage::Dead)
        });
    }

    fn reject(&self, events: Range<u64>) {
        let refusals = events.map(|n| ((SINK, n), Some(422)));
        *self.consumers.refusals.borrow_mut() = refusals.collect();
    }

    /// Replays the dead letters at the consumer's pace, which must soon bring the confirmed events to `count`.
    fn replay_until(&self, count: u64) {
        let began_ms = self.world.now_ms();
        self.command(
            "/v1/replays",
            json!({ "kind": "dlq", "per_second": "auto" }),
        );
        (self.world).run_until("the replay", || self.confirmed().len() as u64 == count);
        let took_ms = self.world.now_ms() - began_ms;
        assert!(took_ms < 15_000, "the replay took {took_ms} ms");
    }

    fn stored(&self, at: usize) -> usize {
        self.world.hosts[at].process().unwrap().stored().len()
    }
}

#[test]
fn a_replay_starts_the_oldest_hooks_of_all_shards_first() {
    const EVENTS: u64 = 160;
    /// A round has 10 hooks. Two are in flight, or one for each shard.
    const OVERTAKING_MAX: u64 = 14;
    with_seeds(|seed, resolver| {
        let site = Site::start(
            seed,
            resolver,
            Fault::DiskCrash,
            json!({ "concurrency": 2 }),
        );
        let refusals = (0..EVENTS).map(|n| ((SINK, n), Some(422)));
        site.consumers.refusals.borrow_mut().extend(refusals);
        site.send(0, 0..EVENTS, site.world.pick(&[1, 7, 40]).unwrap());
        let process = site.world.hosts[0].process().unwrap();
        let are_dead = || process.stored().iter().all(|row| row.stage == Stage::Dead);
        site.world.run_until("the dead letters", are_dead);

        // The consumer is slower than the job.
        site.consumers.refusals.take();
        site.consumers.work_ms.set(40);
        site.command("/v1/replays", json!({ "kind": "dlq", "per_second": 100 }));
        (site.world).run_until("the replay", || site.confirmed().len() as u64 == EVENTS);
        let confirmed = site.confirmed();
        for (place, n) in (0u64..).zip(&confirmed) {
            assert!(
                place.abs_diff(*n) <= OVERTAKING_MAX,
                "seed {seed}: {confirmed:?}"
            );
        }
        site.world.leave();
    });
}

#[test]
fn a_replay_does_not_stall_at_an_element_and_a_request_of_one_millisecond() {
    with_seeds(|seed, resolver| {
        let sink = json!({ "ordered": true });
        let mut site = Site::start(seed, resolver, Fault::DiskCrash, sink.clone());
        site.restart_with(SPLIT, sink);
        for n in (0..24).step_by(3) {
            site.reject(n..n + 3);
            let batch = json!({ "events": [{ "n": n + 1, "g": 0 }, { "n": n + 2, "g": 0 }] });
            site.add_dead_letters(&[(0, json!({ "n": n })), (1, batch)], 3);
            site.consumers.refusals.take();
            site.replay_until(n + 3);
            site.world.sim.run_for(Duration::from_secs(1));
        }
        site.world.leave();
    });
}

#[test]
fn a_replay_does_not_stall_when_it_splits_batches() {
    const EVENTS: u64 = 120;
    with_seeds(|seed, resolver| {
        let sink = json!({ "ordered": true });
        let mut site = Site::start(seed, resolver, Fault::DiskCrash, sink.clone());
        site.reject(EVENTS..2 * EVENTS);
        for n in (0..EVENTS).step_by(2) {
            let events = [n, n + 1].map(|n| json!({ "n": n, "g": n % GROUPS }));
            let batch = json!({ "n": EVENTS + n, "events": events });
            site.add_dead_letters(&[(site.world.below(4) as usize, batch)], 1);
        }
        site.restart_with(SPLIT, sink);
        site.replay_until(EVENTS);
        for group in 0..GROUPS {
            let expected = Vec::from_iter((group..EVENTS).step_by(GROUPS as usize));
            assert_eq!(site.of_group(group, 0..EVENTS), expected, "seed {seed}");
        }
        site.world.leave();
    });
}

#[test]
fn a_replay_does_not_wait_for_a_hook_behind_a_dead_letter() {
    const EVENTS: u64 = 80;
    with_seeds(|seed, resolver| {
        let mut site = Site::start(seed, resolver, Fault::DiskCrash, json!({ "ordered": true }));
        site.reject(0..EVENTS);
        for n in 0..EVENTS {
            let event = json!({ "n": n, "g": n % GROUPS });
            site.add_dead_letters(&[(site.world.below(4) as usize, event)], 1);
        }
        let sink = json!({ "ordered": true, "on_dead_letter": "block" });
        site.restart_with("group_by: body.g", sink);
        site.reject(0..1);
        site.replay_until(EVENTS - EVENTS / GROUPS);
        assert!(site.of_group(0, 0..EVENTS).is_empty(), "seed {seed}");
        site.world.leave();
    });
}

#[test]
fn a_rescue_keeps_the_order_of_each_group_beside_the_hooks_of_the_rescuer() {
    with_seeds(|seed, resolver| {
        let site = Site::start(seed, resolver, Fault::Rescue, json!({ "ordered": true }));
        site.lose_with(0..48);
        site.send(1, 100..108, 1);
        site.world.run_until("the copies", || site.stored(1) >= 32);
        site.consumers.is_hanging.set(false);
        site.world
            .run_until("the deliveries", || site.confirmed().len() >= 56);
        for group in 0..GROUPS {
            let expected = Vec::from_iter((group..48).step_by(GROUPS as usize));
            assert_eq!(site.of_group(group, 0..48), expected, "seed {seed}");
        }
        site.world.leave();
    });
}

#[test]
fn a_group_ends_on_its_newest_hook_if_the_rescuer_crashes() {
    with_seeds(|seed, resolver| {
        let site = Site::start(seed, resolver, Fault::Rescue, json!({ "ordered": true }));
        site.lose_with(0..48);
        site.world.run_until("the copies", || site.stored(1) == 48);
        site.consumers.is_hanging.set(false);
        let count = 1 + site.world.below(40) as usize;
        site.world
            .run_until("some deliveries", || site.confirmed().len() >= count);
        site.consumers.is_hanging.set(true);
        site.world.hosts[1].process().unwrap().kill();
        site.boot(1);
        site.world
            .sim
            .run_for(Duration::from_millis(3 * super::RESCUE_AFTER_MS));
        site.consumers.is_hanging.set(false);
        site.world
            .run_until("the deliveries", || site.stored(1) == 0);
        for group in 0..GROUPS {
            let confirmed = site.of_group(group, 0..48);
            assert_eq!(
                confirmed.last(),
                Some(&(44 + group)),
                "seed {seed}: {confirmed:?}"
            );
        }
        site.world.leave();
    });
}

#[test]
fn a_debounced_group_ends_on_its_newest_hook_after_each_fault() {
    with_seeds(|seed, resolver| {
        let fault = FAULTS[seed as usize % FAULTS.len()];
        let site = Site::start(seed, resolver, fault, json!({ "debounce": 5_000 }));
        site.send(0, 0..24, 1);
        site.world.strike(fault, &site.configs[0]);
        site.world
            .run_until("the deliveries", || site.confirmed().len() >= 24);
        for group in 0..GROUPS {
            let confirmed = site.of_group(group, 0..24);
            assert!(confirmed.is_sorted(), "seed {seed}: {confirmed:?}");
        }
        site.world.leave();
    });
}

#[test]
fn a_newer_debounced_hook_supersedes_a_rejected_one_only_at_an_adopted_handler() {
    with_seeds(|seed, resolver| {
        let is_adopted = seed % 2 == 1;
        let sink = json!({ "debounce": 10, "adopted": is_adopted });
        let mut site = Site::start(seed, resolver, Fault::DiskCrash, sink.clone());
        site.reject(0..1);
        site.send(0, 0..1, 1);
        site.restart_with("group_by: body.g", sink);
        assert_eq!(site.stored(0), 1, "seed {seed}");
        site.send(0, GROUPS..GROUPS + 1, GROUPS + 1);
        site.world.sim.run_for(Duration::from_secs(3));
        assert_eq!(site.confirmed(), [GROUPS], "seed {seed}");
        assert_eq!(site.stored(0), usize::from(!is_adopted), "seed {seed}");
        site.world.leave();
    });
}

#[test]
fn only_the_last_successor_of_a_debounced_hook_stays_stored() {
    with_seeds(|seed, resolver| {
        let sink = json!({ "debounce": 100 });
        let mut site = Site::start(seed, resolver, Fault::DiskCrash, sink.clone());
        let [first, second, third] = [1, 2, 3].map(|n| n * GROUPS);
        let refusals = [second, third].map(|n| ((SINK, n), Some(500)));
        site.consumers.refusals.borrow_mut().extend(refusals);
        for n in [first, second] {
            site.send(0, n..n + 1, u64::MAX);
        }
        site.restart_with("group_by: body.g", sink);
        site.send(0, third..third + 1, u64::MAX);
        site.world.sim.run_for(Duration::from_secs(3));
        assert_eq!(site.stored(0), 1, "seed {seed}");
        site.consumers.refusals.take();
        (site.world).run_until("the delivery", || site.stored(0) == 0);
        assert_eq!(site.confirmed(), [third], "seed {seed}");
        site.world.leave();
    });
}

#[test]
fn a_newer_debounced_hook_supersedes_one_that_is_being_retried() {
    with_seeds(|seed, resolver| {
        let site = Site::start(seed, resolver, Fault::DiskCrash, json!({ "debounce": 10 }));
        let refusals = (0..GROUPS).map(|n| ((SINK, n), Some(500)));
        site.consumers
            .refusals
            .borrow_mut()
            .extend(refusals.take(2));
        site.send(0, 0..GROUPS, 1);
        site.world.sim.run_for(Duration::from_millis(100));
        site.send(0, GROUPS..2 * GROUPS, 1);
        let sent_ms = site.world.now_ms();
        site.world
            .run_until("the end of all hooks", || site.stored(0) == 0);
        assert!(site.world.now_ms() < sent_ms + 2_000, "seed {seed}");
        let mut confirmed = site.confirmed();
        confirmed.sort_unstable();
        assert_eq!(confirmed, Vec::from_iter(2..2 * GROUPS), "seed {seed}");
        site.world.leave();
    });
}
