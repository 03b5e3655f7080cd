//! `split`, `group_by`, `debounce` and `ordered` on a whole node, with a fault after each step of the scheduler.
//!
//! The provider numbers its events from 0, and repeats a batch until it gets a 2xx.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use serde_json::{Value, json};

use super::setup::{File, SKEWS_MS, Setup, http_sink, node_settings, to_yaml};
use super::tests::{on_executor, setting};
use super::{World, provider, world};

pub(super) const FILE: File = File {
    mode: super::setup::Mode::Drawn,
    cores: 1,
    is_revised: false,
    has_wrong_secret: false,
    is_repaired: false,
};
const TIMEOUT_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// In `disk` mode. The others are in `dual` mode.
    DiskCrash,
    Crash,
    Replacement,
    Rescue,
}

pub(super) const FAULTS: [Fault; 4] = [
    Fault::DiskCrash,
    Fault::Crash,
    Fault::Replacement,
    Fault::Rescue,
];

/// The consumers, and what they have seen.
#[derive(Default)]
pub(super) struct Consumers {
    /// By sink: the process and the number of each confirmed event.
    confirmed: RefCell<BTreeMap<String, Vec<(usize, u64)>>>,
    has_failed: Cell<bool>,
    pub(super) is_hanging: Cell<bool>,
    /// How long a consumer works on each event.
    pub(super) work_ms: Cell<u64>,
    /// The events that a sink does not confirm, with its status. For `None` it does not respond.
    pub(super) refusals: RefCell<BTreeMap<(&'static str, u64), Option<u16>>>,
    pub(super) in_order: super::order::Consumer,
}

impl Consumers {
    pub(super) async fn receive(&self, process: usize, sink: &str, body: &[u8]) -> u16 {
        let number = serde_json::from_slice::<Value>(body).unwrap()["n"]
            .as_u64()
            .unwrap();
        if sink == super::order::SINK {
            return self.in_order.receive(process, number).await;
        }
        while self.is_hanging.get() {
            world().sleep_ms(10).await;
        }
        let refusal = || {
            let refusals = self.refusals.borrow();
            let mut own = refusals
                .iter()
                .filter(|(key, _)| key.0 == sink && key.1 == number);
            own.next().map(|(_, status)| *status)
        };
        match refusal() {
            Some(Some(status)) => return status,
            Some(None) => std::future::pending().await,
            None => {}
        }
        let travel = async || world().sim.sleep_us(1_000 + world().below(3_000)).await;
        travel().await;
        if self.work_ms.get() > 0 {
            world().sleep_ms(self.work_ms.get()).await;
        }
        if sink == "ordered" && number == 0 && !self.has_failed.replace(true) {
            return 500;
        }
        self.confirmed
            .borrow_mut()
            .entry(sink.into())
            .or_default()
            .push((process, number));
        travel().await;
        200
    }

    pub(super) fn of(&self, sink: &str) -> Vec<(usize, u64)> {
        self.confirmed
            .borrow()
            .get(sink)
            .cloned()
            .unwrap_or_default()
    }

    fn numbers(&self, sink: &str) -> BTreeSet<u64> {
        self.of(sink)
            .into_iter()
            .map(|(_, number)| number)
            .collect()
    }
}

fn configs(fault: Fault, sinks: &Value) -> Vec<Config> {
    configs_with(fault, "split: $, group_by: body.g", sinks)
}

pub(super) fn file_with(at: usize, fault: Fault, keys: &str, sinks: &Value) -> String {
    let node = to_yaml(&node_settings(
        at,
        fault != Fault::DiskCrash,
        fault == Fault::Rescue,
    ));
    format!(
        "{node}sources:
  app: {{ verify: none, {keys}, dedupe: {{ json: n }}, on_no_match: discard, retry: {{ base_ms: 10 }}, sinks: {sinks} }}"
    )
}

/// The configuration of each node. `keys` are those of the source.
pub(super) fn configs_with(fault: Fault, keys: &str, sinks: &Value) -> Vec<Config> {
    let parse = |at| super::hosts::parse_text(&file_with(at, fault, keys, sinks));
    (0..=usize::from(fault == Fault::Rescue))
        .map(parse)
        .collect()
}

impl World {
    pub(super) fn with_nodes(
        seed: u64,
        resolver: &ResolverThreads,
        configs: &[Config],
    ) -> (Rc<World>, Rc<Consumers>) {
        let world = World::enter(
            seed,
            Setup {
                skews_ms: &SKEWS_MS,
                ..Setup::default()
            },
            resolver,
        );
        let consumers = Rc::clone(world.consumers.get_or_init(Rc::default));
        for (at, config) in configs.iter().enumerate() {
            world.start_with(at, FILE, config.clone());
        }
        world.run_until("the first backups", || {
            let serving = world.serving();
            serving
                .iter()
                .filter(|p| p.cores.borrow()[0].services.backups.newest().is_some())
                .count()
                == configs.len()
        });
        (world, consumers)
    }

    pub(super) fn run_until(&self, what: &str, holds: impl Fn() -> bool) {
        let end_ms = self.now_ms() + TIMEOUT_MS;
        self.sim
            .run_until(|| holds() || self.now_ms() > end_ms)
            .unwrap();
        let confirmed = &self.consumers.get().unwrap().confirmed;
        assert!(
            holds(),
            "still waiting for {what}: {confirmed:?} {:#?}",
            self.trace
        );
    }

    pub(super) fn strike(&self, fault: Fault, config: &Config) {
        match fault {
            Fault::DiskCrash | Fault::Crash => self.hosts[0].process().unwrap().kill(),
            Fault::Replacement | Fault::Rescue => self.lose(0),
        }
        if fault != Fault::Rescue {
            self.start_with(0, FILE, config.clone());
        }
    }

    /// Sends the events to the first node that serves.
    pub(super) async fn send_batch(&self, events: impl Iterator<Item = (u64, u64)>) {
        let body = Value::from_iter(events.map(|(n, g)| json!({ "n": n, "g": g }))).to_string();
        self.send_until_accepted(body.into()).await;
    }

    async fn send_until_accepted(&self, body: Vec<u8>) {
        loop {
            if let Some(process) = self.serving().first() {
                let core = Rc::clone(&process.cores.borrow()[0]);
                let response = process
                    .call(provider::post_bytes(&core, "app", body.clone()))
                    .await;
                if response.is_some_and(|response| response.status() == 201) {
                    return;
                }
            }
            self.sleep_ms(2).await;
        }
    }
}

/// Eight events in two groups, the even and the odd ones. Returns false if they arrived before `step`.
fn run_with_fault(resolver: &ResolverThreads, configs: &[Config], fault: Fault, step: u64) -> bool {
    let (world, consumers) = World::with_nodes(setting("ANKUSA_SIM_SEED", 1), resolver, configs);
    world.sim.spawn(async {
        for numbers in [0..4, 4..8] {
            super::world().send_batch(numbers.map(|n| (n, n % 2))).await;
        }
    });
    let (case, newest) = (format!("{fault:?} at step {step}"), BTreeSet::from([6, 7]));
    let has_all = || {
        ["plain", "ordered"]
            .iter()
            .all(|sink| consumers.numbers(sink).len() == 8)
            && consumers.numbers("debounced").is_superset(&newest)
    };
    let fault_step = world.sim.steps() + step;
    world.run_until(&case, || world.sim.steps() >= fault_step || has_all());
    let is_struck = !has_all();
    if is_struck {
        world.strike(fault, &configs[0]);
        world.run_until(&case, has_all);
    } else {
        assert_eq!(consumers.numbers("debounced"), newest, "{case}");
        assert_eq!(consumers.of("plain").len(), 8, "{case}");
    }
    // A process continues a group without a gap. The next one may go back first.
    let seen = consumers.of("ordered");
    // The provider's requests to a rescuer do not wait for its copies. `sending_again` checks the order of the copies.
    for group in (0..2).filter(|_| fault != Fault::Rescue) {
        let (mut last_process, mut next) = (0, group);
        for &(process, number) in seen.iter().filter(|(_, number)| number % 2 == group) {
            assert!(
                number == next || (number < next && process != last_process),
                "{case}: {seen:?}"
            );
            (last_process, next) = (process, number + 2);
        }
    }
    world.leave();
    is_struck
}

/// `ANKUSA_SIM_STRIDE=1` tries every step.
#[test]
#[ignore = "slow"]
fn batches_and_groups_survive_a_fault_at_any_step() {
    let resolver = ResolverThreads::start().unwrap();
    let sinks = json!([
        http_sink("plain", json!({})),
        http_sink("ordered", json!({ "ordered": true })),
        http_sink("debounced", json!({ "debounce": 40 }))
    ]);
    for fault in FAULTS {
        let mut configs = configs(fault, &sinks);
        // A batch does not fit, so it is committed in parts.
        configs
            .iter_mut()
            .for_each(|config| config.queue.max_records = 3);
        let steps = (0..).step_by(setting("ANKUSA_SIM_STRIDE", 17) as usize);
        let runs = steps
            .take_while(|step| on_executor(|| run_with_fault(&resolver, &configs, fault, *step)))
            .count();
        println!("{fault:?}: {runs} runs");
        assert!(runs > 5, "{fault:?}");
    }
}

/// The number of events in `large_batch`.
const EVENTS: u64 = 12;

fn large_batch() -> Vec<u8> {
    let events = Value::from_iter((0..EVENTS).map(|n| json!({ "n": n, "g": n })));
    // The white space makes it expand to more than 1 MiB, and to more than 100 times its size.
    let plain = format!("{events}{}", " ".repeat(1 << 20));
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    std::io::Write::write_all(&mut gzip, plain.as_bytes()).unwrap();
    gzip.finish().unwrap()
}

#[test]
fn a_large_batch_that_was_refused_between_its_windows_is_no_duplicate() {
    let body = large_batch();
    let resolver = ResolverThreads::start().unwrap();
    on_executor(|| {
        let mut configs = configs(Fault::Crash, &json!([http_sink("plain", json!({}))]));
        // A window then has two elements.
        configs[0].queue.max_records = 8;
        let (world, consumers) = World::with_nodes(1, &resolver, &configs);
        let process = Rc::clone(&world.serving()[0]);
        let core = Rc::clone(&process.cores.borrow()[0]);
        let shard = core.shards()[0].clone();
        let status = Rc::new(Cell::new(None));
        let request = provider::post_bytes(&core, "app", body.clone());
        let answered = Rc::clone(&status);
        consumers.is_hanging.set(true);
        world.sim.spawn(async move {
            let response = process.call(request).await;
            answered.set(response.map(|response| response.status()));
        });
        let hooks = || shard.store.state().counts().hooks;
        world.run_until("the first element", || hooks() > 0);
        world.hosts[0].log.0.set(world.now_ms() + 600_000);
        world.run_until("the response", || status.get().is_some());
        assert_eq!(status.get(), Some(503));
        assert!(hooks() < EVENTS);
        world.hosts[0].log.0.set(world.now_ms());
        consumers.is_hanging.set(false);
        let retry = body.clone();
        world
            .sim
            .spawn(async { super::world().send_until_accepted(retry).await });
        world.run_until("every element", || {
            consumers.numbers("plain").len() as u64 == EVENTS
        });
        drop((shard, core));
        world.leave();
    });
}

#[test]
#[ignore = "slow"]
fn a_large_batch_arrives_as_its_elements_after_a_fault_between_its_windows() {
    let body = large_batch();
    let resolver = ResolverThreads::start().unwrap();
    for (fault, stored) in FAULTS.into_iter().flat_map(|own| [(own, 1), (own, 7)]) {
        on_executor(|| {
            let mut configs = configs(fault, &json!([http_sink("plain", json!({}))]));
            // A window then has two elements.
            configs.iter_mut().for_each(|own| own.queue.max_records = 8);
            let (world, consumers) = World::with_nodes(1, &resolver, &configs);
            consumers.is_hanging.set(true);
            let body = body.clone();
            world
                .sim
                .spawn(async { super::world().send_until_accepted(body).await });
            let hooks = || {
                let core = Rc::clone(&world.serving()[0].cores.borrow()[0]);
                let shard = core.shards()[0].clone();
                shard.store.state().counts().hooks
            };
            world.run_until("the first elements", || hooks() >= stored);
            assert!(hooks() < EVENTS, "{fault:?}");
            world.strike(fault, &configs[0]);
            consumers.is_hanging.set(false);
            world.run_until("every element", || {
                consumers.numbers("plain").len() as u64 == EVENTS
            });
            world.leave();
        });
    }
}

#[test]
fn a_quiet_group_overtakes_a_backlog_after_each_fault() {
    const NOISY: u64 = 200;
    let resolver = ResolverThreads::start().unwrap();
    for fault in FAULTS {
        on_executor(|| {
            let configs = configs(
                fault,
                &json!([http_sink("plain", json!({ "concurrency": 1 }))]),
            );
            let (world, consumers) = World::with_nodes(1, &resolver, &configs);
            consumers.is_hanging.set(true);
            world
                .sim
                .block_on(world.send_batch((0..=NOISY).map(|n| (n, n / NOISY))))
                .unwrap();
            world.strike(fault, &configs[0]);
            // A rescue copies the hooks gradually, and the quiet one can be among the last.
            if fault == Fault::Rescue {
                world.run_until("the whole backlog", || {
                    world.serving().iter().any(|process| {
                        let core = Rc::clone(&process.cores.borrow()[0]);
                        let shard = core.shards()[0].clone();
                        shard.store.state().counts().hooks > NOISY
                    })
                });
            }
            consumers.is_hanging.set(false);
            world.run_until("ten deliveries", || consumers.of("plain").len() == 10);
            assert!(
                consumers.numbers("plain").contains(&NOISY),
                "{fault:?}: {:?}",
                consumers.of("plain")
            );
            world.leave();
        });
    }
}
