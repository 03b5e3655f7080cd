//! A replacement and a rescue accept every kind of record that a node writes, at and around each limit on its size.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use ankusa_wal::disk::BLOCK_BYTES;
use serde_json::{Value, json};

use super::groups::Fault;
use super::process::Process;
use super::setup::{http_sink, node_settings, to_yaml};
use super::tests::{on_executor, setting};
use super::{RESCUE_AFTER_MS, World, hosts, provider};

const BODY_BYTES_MAX: usize = 56 << 10;
/// More than the envelope and the records that accompany a hook add to its body.
const OVERHEAD_BYTES_MAX: u64 = 1_000;
const EVENTS_PER_KIND: u64 = 4;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Waiting,
    /// Progress records name it.
    Delivered,
    Mismatch,
    Quarantined,
    BatchElement,
}

const KINDS: [Kind; 5] = [
    Kind::Waiting,
    Kind::Delivered,
    Kind::Mismatch,
    Kind::Quarantined,
    Kind::BatchElement,
];

fn config(host: usize, fault: Fault, seed: u64) -> Config {
    let sinks = json!([http_sink("handler", json!({}))]);
    let wrong_secret = json!({ "type": "github", "secret": "an-outdated-secret" });
    let unverified =
        json!({ "verify": wrong_secret, "on_verify_failure": "quarantine", "sinks": sinks });
    let mut file = node_settings(host, true, fault == Fault::Rescue);
    file["sources"] = json!({
        "plain": { "verify": "none", "dedupe": { "json": "n" }, "sinks": sinks },
        "batches": { "verify": "none", "split": "$", "sinks": sinks },
        "held": unverified,
    });
    let mut config = hosts::parse_text(&to_yaml(&file));
    config.wal.group_max_bytes = [16 << 10, 32 << 10][seed as usize % 2];
    config.wal.group_max_records = [1, 2, 3, 7, 4096][seed as usize % 5];
    config
}

impl World {
    /// An event whose size is at one of the limits, or so little below it that its record can be on either side.
    fn event_near_a_limit(&self, number: u64, config: &Config) -> Value {
        let group = config.wal.group_max_bytes as usize;
        // Recovery reads three quarters of a group at a time. Two bytes are left for the brackets of a batch.
        let limits = [BLOCK_BYTES, group / 4 * 3, group, BODY_BYTES_MAX - 2];
        let below = self.below(OVERHEAD_BYTES_MAX) * self.below(4).min(1);
        let bytes = self.pick(&limits).unwrap() - below as usize;
        let empty = json!({ "n": number, "text": "" }).to_string();
        json!({ "n": number, "text": provider::PADDING.repeat(bytes - empty.len()) })
    }

    fn post_accepted(&self, process: &Rc<Process>, source: &str, body: &Value) {
        let core = Rc::clone(&process.cores.borrow()[0]);
        let (process, request) = (
            Rc::clone(process),
            provider::post(&core, source, body.to_string()),
        );
        let response = self
            .sim
            .block_on(async move { process.call(request).await });
        let status = response.unwrap().unwrap().status();
        assert!(matches!(status, 201 | 202), "{source}: {status}");
    }
}

/// The ID, the sink and the stage of everything that a node holds.
fn holdings(process: &Process) -> BTreeSet<String> {
    let stored = process.stored().into_iter();
    BTreeSet::from_iter(stored.map(|own| format!("{} {} {:?}", own.id, own.sink, own.stage)))
}

fn run(resolver: &ResolverThreads, fault: Fault, seed: u64) {
    let hosts = 0..=usize::from(fault == Fault::Rescue);
    let configs = Vec::from_iter(hosts.map(|host| config(host, fault, seed)));
    let (world, consumers) = World::with_nodes(seed, resolver, &configs);
    let process = Rc::clone(&world.serving()[0]);
    let kinds = KINDS.repeat(EVENTS_PER_KIND as usize);
    let mut kinds = Vec::from_iter(kinds.into_iter().zip(0..));
    kinds.sort_by_cached_key(|_| world.below(u64::MAX));
    for (kind, number) in kinds {
        let event = world.event_near_a_limit(number, &configs[0]);
        if !matches!(kind, Kind::Delivered) {
            let mut refusals = consumers.refusals.borrow_mut();
            refusals.insert(("handler", number), Some(500));
        }
        match kind {
            Kind::Waiting | Kind::Delivered => world.post_accepted(&process, "plain", &event),
            Kind::Mismatch => {
                world.post_accepted(&process, "plain", &json!({ "n": number }));
                world.post_accepted(&process, "plain", &event);
            }
            Kind::Quarantined => world.post_accepted(&process, "held", &event),
            Kind::BatchElement => world.post_accepted(&process, "batches", &json!([event])),
        }
    }
    world.run_until("the deliveries", || {
        consumers.of("handler").len() as u64 == EVENTS_PER_KIND
    });
    world.sim.run_for(Duration::from_secs(2));

    let before = holdings(&process);
    let count = |stage| before.iter().filter(|own| own.ends_with(stage)).count() as u64;
    let counts = ["Due", "Mismatch", "Quarantined"].map(count);
    assert_eq!(counts, [3, 1, 1].map(|kinds| kinds * EVENTS_PER_KIND));
    drop(process);
    world.strike(fault, &configs[0]);
    world
        .sim
        .run_for(Duration::from_millis(3 * RESCUE_AFTER_MS));
    assert_eq!(holdings(&world.serving()[0]), before);
    world.leave();
}

#[test]
#[ignore = "slow"]
fn every_kind_of_record_survives_a_host_loss_at_every_size() {
    let resolver = ResolverThreads::start().unwrap();
    let first = setting("ANKUSA_SIM_SEED", 1);
    for seed in first..first + 10 {
        for fault in [Fault::Replacement, Fault::Rescue] {
            println!("seed {seed}, {fault:?}");
            on_executor(|| run(&resolver, fault, seed));
        }
    }
}
