//! An ordered sink on a node with several cores, through crashes, host losses, clock steps and replays.
//!
//! Event `n` is in group `n % GROUPS`. The provider sends a group's next request only after the acknowledgement of the
//! one before it, and each to any core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use ankusa_config::{Config, Origin};
use ankusa_net::dns::ResolverThreads;
use serde_json::{Value, json};

use super::groups::{Consumers, FILE, Fault, configs_with, file_with};
use super::setup::{File, SKEWS_MS, Setup, http_sink};
use super::stored::Stage;
use super::tests::{on_executor, setting};
use super::{World, provider, world};
use crate::node::running::Running;

pub(super) const SINK: &str = "in-order";
const GROUPS: u64 = 3;

/// The last confirmed event of a group, and the process that has sent it.
#[derive(Clone, Copy)]
struct Position {
    number: u64,
    process: usize,
}

#[derive(Default)]
pub(super) struct Consumer {
    positions: RefCell<BTreeMap<u64, Position>>,
    /// These events get 422.
    rejected: RefCell<Range<u64>>,
    /// One attempt in this many gets 500.
    fails_one_in: Cell<u64>,
    confirmed: Cell<u64>,
    violation: RefCell<Option<String>>,
}

impl Consumer {
    /// An attempt must be for the event after the group's last confirmed one. A new process may go back first.
    pub(super) async fn receive(&self, process: usize, number: u64) -> u16 {
        if self.rejected.borrow().contains(&number) {
            return 422;
        }
        let last = self.last(number % GROUPS);
        let next = last.map_or(number % GROUPS, |last| last.number + GROUPS);
        let may_go_back = last.is_some_and(|last| last.process != process);
        if number > next || (number < next && !may_go_back) {
            let text = format!(
                "event {number} is sent where {next} is due, at {} ms",
                world().now_ms()
            );
            self.violation.borrow_mut().get_or_insert(text);
        }
        world().sim.sleep_us(100 + world().below(1_500)).await;
        if self.fails_one_in.get() > 0 && world().below(self.fails_one_in.get()) == 0 {
            return 500;
        }
        self.confirmed.update(|count| count + 1);
        let position = Position { number, process };
        self.positions
            .borrow_mut()
            .insert(number % GROUPS, position);
        200
    }

    fn last(&self, group: u64) -> Option<Position> {
        self.positions.borrow().get(&group).copied()
    }
}

struct Site {
    world: Rc<World>,
    consumers: Rc<Consumers>,
    config: Config,
    /// The groups whose provider has not finished.
    sending: Rc<Cell<u64>>,
}

impl Site {
    fn start(seed: u64, resolver: &ResolverThreads, skews_ms: &'static [i64], sink: Value) -> Site {
        let site = Site::new(seed, resolver, skews_ms, sink);
        site.boot();
        site
    }

    fn new(seed: u64, resolver: &ResolverThreads, skews_ms: &'static [i64], sink: Value) -> Site {
        let mode = if skews_ms == SKEWS_MS {
            Fault::DiskCrash
        } else {
            Fault::Crash
        };
        let sinks = json!([http_sink(SINK, sink)]);
        let mut config = configs_with(mode, "split: $, group_by: body.g", &sinks).remove(0);
        config.backup.interval_ms = 100;
        let world = World::enter(
            seed,
            Setup {
                skews_ms,
                ..Setup::default()
            },
            resolver,
        );
        config.origin = Origin::File(world.file_path(0));
        Site {
            consumers: Rc::clone(world.consumers.get_or_init(Rc::default)),
            world,
            config,
            sending: Rc::default(),
        }
    }

    fn consumer(&self) -> &Consumer {
        &self.consumers.in_order
    }

    /// Returns after the process's first backup.
    fn boot(&self) {
        let is_first = self.world.last_process(0).is_none();
        let cores = self
            .world
            .pick(if is_first { &[2, 3, 4] } else { &[1, 2, 3, 4] });
        self.boot_with(File {
            cores: cores.unwrap(),
            ..FILE
        });
    }

    fn boot_with(&self, file: File) {
        let world = &self.world;
        world.start_with(0, file, self.config.clone());
        world.run_until("a backup", || {
            let has_backup = |core: &Rc<Running>| core.services.backups.runs().2.number.is_some();
            world
                .serving()
                .first()
                .is_some_and(|process| has_backup(&process.cores.borrow()[0]))
        });
    }

    fn send(&self, events: Range<u64>) {
        for group in 0..GROUPS {
            let mut rest = Vec::from_iter(events.clone().filter(|number| number % GROUPS == group));
            let sending = Rc::clone(&self.sending);
            sending.update(|count| count + 1);
            self.world.sim.spawn(async move {
                while !rest.is_empty() {
                    let count = rest.len().min(world().pick(&[1, 1, 1, 3]).unwrap());
                    let batch = rest.drain(..count).map(|n| json!({ "n": n, "g": group }));
                    post(Value::from_iter(batch).to_string()).await;
                }
                sending.update(|count| count - 1);
            });
        }
    }

    fn run_for_ms(&self, ms: u64) {
        self.world.sim.run_for(std::time::Duration::from_millis(ms));
    }

    fn power_cut(&self) {
        let process = self.world.hosts[0].process().unwrap();
        process.kill();
        process.device.lose_writes(None);
        self.boot();
    }

    fn until_all_are(&self, is_wanted: impl Fn(Stage) -> bool) {
        let process = self.world.hosts[0].process().unwrap();
        let is_settled =
            || self.sending.get() == 0 && process.stored().iter().all(|row| is_wanted(row.stage));
        self.world.run_until("the deliveries", is_settled);
    }

    fn replay(&self) {
        self.consumer().rejected.take();
        let job = self
            .world
            .command("POST", "/v1/replays", json!({ "kind": "dlq" }));
        assert!(self.world.sim.block_on(job).unwrap().unwrap()["id"].is_string());
    }

    fn reload(&self, group_by: &str, sink: Value) {
        let keys = format!("split: $, group_by: {group_by}");
        let text = file_with(0, Fault::Crash, &keys, &json!([sink]));
        std::fs::write(self.world.file_path(0), text).unwrap();
        let reload = self.world.command("POST", "/v1/config/reload", json!({}));
        let response = self.world.sim.block_on(reload).unwrap().unwrap();
        assert!(response["error"].is_null(), "{response}");
    }

    /// Checks the promise, and that the last delivery of each group was its last event.
    fn finish(self, events: u64, case: &str) {
        self.until_all_are(|_| false);
        assert_eq!(*self.consumer().violation.borrow(), None, "{case}");
        for number in events - GROUPS..events {
            let last = self.consumer().last(number % GROUPS);
            assert_eq!(last.map(|last| last.number), Some(number), "{case}");
        }
        self.world.leave();
    }
}

async fn post(body: String) {
    loop {
        if let Some(process) = world().serving().first() {
            let core = world().pick(&process.cores.borrow()).unwrap();
            let response = process
                .call(provider::post(&core, "app", body.clone()))
                .await;
            if response.is_some_and(|response| (200..300).contains(&response.status())) {
                return;
            }
        }
        world().sleep_ms(2).await;
    }
}

/// Calls `run` with `ANKUSA_ORDER_SEEDS` seeds.
pub(super) fn with_seeds(run: impl Fn(u64, &ResolverThreads)) {
    let resolver = ResolverThreads::start().unwrap();
    let first = setting("ANKUSA_SIM_SEED", 1);
    let is_mutated = std::env::var("ANKUSA_MUTATION").is_ok_and(|name| !name.is_empty());
    let seeds = if is_mutated { 100 } else { 3 };
    for seed in first..first + setting("ANKUSA_ORDER_SEEDS", seeds) {
        on_executor(|| run(seed, &resolver));
    }
}

#[test]
fn groups_keep_their_order_through_power_cuts_and_clock_steps() {
    with_seeds(|seed, resolver| {
        let site = Site::start(seed, resolver, &SKEWS_MS, json!({ "ordered": true }));
        site.consumer().fails_one_in.set(20);
        for round in 0..4 {
            site.send(round * 90..(round + 1) * 90);
            site.run_for_ms(5 + site.world.below(60));
            site.power_cut();
            site.world
                .run_until("the acknowledgements", || site.sending.get() == 0);
        }
        site.finish(360, &format!("seed {seed}"));
    });
}

#[test]
fn groups_keep_their_order_through_host_losses() {
    with_seeds(|seed, resolver| {
        let site = Site::start(
            seed,
            resolver,
            &[0, -2_000, 2_000],
            json!({ "ordered": true }),
        );
        site.consumer().fails_one_in.set(50);
        for round in 0..2 {
            site.send(round * 450..(round + 1) * 450);
            site.run_for_ms(50 + site.world.below(200));
            site.world.lose(0);
            site.boot();
            site.world
                .run_until("the acknowledgements", || site.sending.get() == 0);
        }
        site.finish(900, &format!("seed {seed}"));
    });
}

#[test]
fn groups_keep_their_order_when_a_replacement_resumes_from_progress_records() {
    with_seeds(|seed, resolver| {
        let mut site = Site::new(seed, resolver, &[0], json!({ "ordered": true }));
        site.config.backup.interval_ms = 60_000;
        site.boot();
        site.consumer().fails_one_in.set(50);
        // The shards are lost at any point between their records.
        let (mut sent, loss_ms) = (0, site.world.now_ms() + 900 + site.world.below(600));
        while site.world.now_ms() < loss_ms {
            site.world
                .run_until("the acknowledgements", || site.sending.get() == 0);
            site.send(sent..sent + 2 * GROUPS);
            sent += 2 * GROUPS;
            site.run_for_ms(1 + site.world.below(40));
        }
        site.world.lose(0);
        site.consumer().confirmed.take();
        site.boot();
        site.until_all_are(|_| false);
        let after = site.consumer().confirmed.get();
        assert!(after < sent, "seed {seed}: every hook was repeated");
        site.finish(sent, &format!("seed {seed}"));
    });
}

#[test]
fn shards_that_the_recovery_adds_keep_the_order() {
    with_seeds(|seed, resolver| {
        let site = Site::new(seed, resolver, &[0], json!({ "ordered": true }));
        let world = &site.world;
        let small = File {
            cores: world.pick(&[1, 2]).unwrap(),
            ..FILE
        };
        site.boot_with(small);
        world.hosts[0].process().unwrap().kill();
        // No backup has the further shards.
        let next = world.processes.borrow().len();
        world.freeze(next, |key| {
            key.contains("manifest") && !super::world().serving().is_empty()
        });
        world.start_with(0, File { cores: 4, ..FILE }, site.config.clone());
        site.send(0..90);
        world.run_until("the acknowledgements", || site.sending.get() == 0);
        world.lose(0);
        site.boot_with(small);
        let core = Rc::clone(&world.serving()[0].cores.borrow()[0]);
        assert!(core.shards_at_start() < core.store().facts().shards);
        drop(core);
        site.finish(90, &format!("seed {seed}"));
    });
}

#[test]
fn groups_keep_their_order_while_reloads_change_their_keys() {
    with_seeds(|seed, resolver| {
        let ordered = json!({ "ordered": true });
        let site = Site::start(seed, resolver, &[0], ordered.clone());
        site.consumer().fails_one_in.set(5);
        site.send(0..150);
        for round in 1..=8 {
            site.run_for_ms(5 + site.world.below(30));
            site.reload(
                &format!("body.g + {round}0"),
                http_sink(SINK, ordered.clone()),
            );
        }
        site.finish(150, &format!("seed {seed}"));
    });
}

#[test]
fn a_removed_sink_gets_no_hook_of_a_blocked_group() {
    with_seeds(|seed, resolver| {
        let blocking = json!({ "ordered": true, "on_dead_letter": "block" });
        let site = Site::start(seed, resolver, &[0], blocking.clone());
        site.consumer().rejected.replace(3..4);
        site.send(0..30);
        site.until_all_are(|stage| matches!(stage, Stage::Dead | Stage::Blocked));
        site.reload("body.g", http_sink("renamed", blocking.clone()));
        let removed_ms = site.world.now_ms();
        site.until_all_are(|stage| stage == Stage::Dead);
        assert!(site.world.now_ms() < removed_ms + 1_000, "seed {seed}");
        site.reload("body.g", http_sink(SINK, blocking));
        site.replay();
        site.finish(30, &format!("seed {seed}"));
    });
}

#[test]
fn dead_letters_of_several_shards_are_replayed_in_order() {
    with_seeds(|seed, resolver| {
        let site = Site::start(seed, resolver, &[0], json!({ "ordered": true }));
        site.consumer().rejected.replace(0..60);
        site.send(0..60);
        site.until_all_are(|stage| stage == Stage::Dead);
        site.replay();
        site.finish(60, &format!("seed {seed}"));
    });
}

#[test]
fn a_dead_letter_blocks_its_group_in_every_shard_also_after_a_restart() {
    with_seeds(|seed, resolver| {
        let site = Site::start(
            seed,
            resolver,
            &[0],
            json!({ "ordered": true, "on_dead_letter": "block" }),
        );
        site.consumer().rejected.replace(3..4);
        site.send(0..60);
        let is_held = |stage| matches!(stage, Stage::Dead | Stage::Blocked);
        site.until_all_are(is_held);
        site.power_cut();
        site.until_all_are(is_held);
        assert_eq!(site.consumer().last(0).map(|last| last.number), Some(0));
        site.replay();
        site.finish(60, &format!("seed {seed}"));
    });
}
