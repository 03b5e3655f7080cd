//! Batches of every size, encoding and origin, on a node with drawn limits.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_net::dns::ResolverThreads;
use ankusa_routing::ORDINARY_ELEMENTS_MAX;
use serde_json::{Value, json};

use super::features::Choices;
use super::groups::{Fault, file_with};
use super::process::Process;
use super::setup::{SECRET, http_sink};
use super::stored::Stage;
use super::tests::{on_executor, setting};
use super::{World, provider};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Origin {
    Request,
    Quarantine,
    /// The replay of a whole batch that has become a dead letter.
    Resend,
}

const ORIGINS: [Origin; 3] = [Origin::Request, Origin::Quarantine, Origin::Resend];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Keys {
    None,
    Distinct,
    /// Each element is there twice in a row.
    Repeated,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Limit {
    None,
    LiveHooks(u64),
    Quota(u64),
    /// A record of the intake log is too small for the long element.
    Record,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    elements: u64,
    is_gzip: bool,
    /// The padding of the second element. Only gzip gets it past the body limit.
    long_bytes: usize,
    keys: Keys,
    origin: Origin,
    limit: Limit,
}

impl Case {
    fn draw(seed: u64) -> Case {
        let choices = Choices(seed);
        let is_gzip = choices.pick("gzip", &[false, true]);
        let limits = [
            Limit::None,
            Limit::LiveHooks(1_000),
            Limit::LiveHooks(12_000),
            Limit::Quota(500),
            Limit::Record,
        ];
        Case {
            elements: choices.pick(
                "size",
                &[1, 2, 300, 1_200, ORDINARY_ELEMENTS_MAX as u64 + 1],
            ),
            is_gzip,
            long_bytes: choices.pick("long", &[0, 400_000, 1_500_000]) * usize::from(is_gzip),
            keys: choices.pick("keys", &[Keys::None, Keys::Distinct, Keys::Repeated]),
            origin: choices.pick("origin", &ORIGINS),
            limit: choices.pick("limit", &limits),
        }
    }

    fn events(&self) -> impl Iterator<Item = u64> {
        let copies = 1 + u64::from(self.keys == Keys::Repeated);
        (0..self.elements).map(move |position| position / copies)
    }

    fn body(&self) -> Vec<u8> {
        let event = |n| match n {
            1 => json!({ "n": n, "padding": "x".repeat(self.long_bytes) }),
            _ => json!({ "n": n }),
        };
        let plain = Value::from_iter(self.events().map(event)).to_string();
        if !self.is_gzip {
            return plain.into();
        }
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
        gzip.write_all(plain.as_bytes()).unwrap();
        gzip.finish().unwrap()
    }

    /// The file before, or after, the operator has corrected what keeps the batch from being split.
    fn config(&self, fault: Fault, is_corrected: bool) -> Config {
        let (split, sink) = match (self.origin, is_corrected) {
            (Origin::Resend, false) => (
                "split: { json: other }",
                json!({ "transform": "{'n': body.n}" }),
            ),
            _ => ("split: $", json!({ "paused": true })),
        };
        let sinks = json!([http_sink("plain", sink)]);
        let secret = match (self.origin, is_corrected) {
            (Origin::Quarantine, false) => "an-outdated-secret",
            _ => SECRET,
        };
        let verify =
            format!("verify: {{ type: github, secret: {secret} }}, on_verify_failure: quarantine");
        let mut file = file_with(0, fault, split, &sinks)
            .replace("verify: none", &verify)
            .replace("56 KiB", "200 KiB");
        if self.keys == Keys::None {
            file = file.replace("dedupe: { json: n }, ", "");
        }
        let file = match self.limit {
            Limit::None => file,
            Limit::LiveHooks(max) => {
                file.replace("wal: {", &format!("wal: {{ max_live_hooks: {max}, "))
            }
            Limit::Quota(max) => {
                format!("rate_limits: {{ default: {{ max_queue: {max} }} }}\n{file}")
            }
            Limit::Record => file.replace("intake: {", "intake: { max_record_bytes: 300000, "),
        };
        // The simulation's usual segments are too small for any long element.
        ankusa_config::testing::for_test(&file)
    }
}

fn post(world: &World, body: Vec<u8>) -> u16 {
    let process = Rc::clone(&world.serving()[0]);
    let request = provider::post_bytes(&process.cores.borrow()[0], "app", body);
    let response = world
        .sim
        .block_on(async move { process.call(request).await });
    response.unwrap().unwrap().status()
}

fn replay(world: &Rc<World>, kind: &'static str) {
    let own = Rc::clone(world);
    let started = async move {
        own.command("POST", "/v1/replays", json!({ "kind": kind }))
            .await
    };
    world.sim.block_on(started).unwrap().unwrap();
}

/// The events in the hooks that wait for the paused sink, whether split or whole.
async fn stored_events(process: Rc<Process>) -> BTreeSet<u64> {
    let mut events = BTreeSet::new();
    for stored in process.stored().iter().filter(|row| !row.sink.is_empty()) {
        let bytes = process.shards()[0]
            .store
            .read(stored.seq)
            .await
            .unwrap()
            .to_vec();
        let body = ankusa_wal::Envelope::parse(&bytes).unwrap().body;
        let value: Value = match ankusa_routing::dedupe::is_gzip(body) {
            true => {
                serde_json::from_reader(std::io::BufReader::new(flate2::read::GzDecoder::new(body)))
            }
            false => serde_json::from_slice(body),
        }
        .unwrap();
        let items = value
            .as_array()
            .map_or(std::slice::from_ref(&value), Vec::as_slice);
        events.extend(items.iter().map(|item| item["n"].as_u64().unwrap()));
    }
    events
}

/// Returns whether the batch was split.
fn check(seed: u64, case: Case, resolver: &ResolverThreads) -> bool {
    let configs = [false, true].map(|is_corrected| case.config(Fault::Crash, is_corrected));
    on_executor(|| {
        let (world, _) = World::with_nodes(seed, resolver, &configs[..1]);
        let expected = if case.origin == Origin::Quarantine {
            202
        } else {
            201
        };
        assert_eq!(post(&world, case.body()), expected, "{seed} {case:?}");
        if case.origin != Origin::Request {
            world.sim.run_for(Duration::from_secs(1));
            world.strike(Fault::Crash, &configs[1]);
            world.run_until("the restart", || !world.serving().is_empty());
            replay(
                &world,
                if case.origin == Origin::Resend {
                    "dlq"
                } else {
                    "quarantine"
                },
            );
            world.sim.run_for(Duration::from_secs(10));
        }
        let process = Rc::clone(&world.serving()[0]);
        let hooks = process.backlog("default").count;
        match case.limit {
            Limit::LiveHooks(max) => assert!(hooks <= max, "{seed} {case:?}"),
            // An ordinary batch may exceed the quota.
            Limit::Quota(max) if case.elements > ORDINARY_ELEMENTS_MAX as u64 => {
                assert!(hooks <= max, "{seed} {case:?}");
            }
            _ => {}
        }
        let events = BTreeSet::from_iter(case.events());
        let stored = world.sim.block_on(stored_events(process)).unwrap();
        assert_eq!(stored, events, "{seed} {case:?}");
        // A resend claims no key.
        let elements = match case.origin {
            Origin::Resend => case.elements,
            _ => events.len() as u64,
        };
        assert!(hooks == elements || hooks == 1, "{seed} {case:?}: {hooks}");
        if case.limit == Limit::None && case.long_bytes < 1_000_000 {
            assert_eq!(hooks, elements, "{seed} {case:?}");
        }
        world.leave();
        hooks > 1
    })
}

#[test]
fn every_element_is_stored_split_or_whole_and_within_the_limits() {
    let resolver = ResolverThreads::start().unwrap();
    let first = setting("ANKUSA_SIM_SEED", 1);
    let seeds = first..first + setting("ANKUSA_SIM_BATCHES", 24);
    let split = seeds.filter(|seed| check(*seed, Case::draw(*seed), &resolver));
    assert!(split.count() > 0);
}

#[test]
fn a_large_batch_beyond_a_limit_stays_whole_whatever_its_origin() {
    let resolver = ResolverThreads::start().unwrap();
    for origin in ORIGINS {
        for limit in [Limit::LiveHooks(12_000), Limit::Quota(500)] {
            let case = Case {
                elements: ORDINARY_ELEMENTS_MAX as u64 + 1,
                is_gzip: false,
                long_bytes: 0,
                keys: Keys::Distinct,
                origin,
                limit,
            };
            assert!(!check(1, case, &resolver), "{case:?}");
        }
    }
}

#[test]
fn a_batch_stays_whole_if_an_element_exceeds_a_record_of_the_log() {
    let case = Case {
        elements: 3,
        is_gzip: true,
        long_bytes: 400_000,
        keys: Keys::Distinct,
        origin: Origin::Request,
        limit: Limit::Record,
    };
    assert!(!check(1, case, &ResolverThreads::start().unwrap()));
}

/// With other IDs, fleet dedupe would take the elements for duplicates of the first ones, which may have been lost.
#[test]
fn a_batch_that_is_released_again_after_a_restore_gives_its_elements_the_same_ids() {
    let case = Case {
        elements: 3,
        is_gzip: false,
        long_bytes: 0,
        keys: Keys::None,
        origin: Origin::Quarantine,
        limit: Limit::None,
    };
    // In `dual` mode, the replacement would recover the first elements from the log, with their IDs.
    let configs = [false, true].map(|is_corrected| case.config(Fault::DiskCrash, is_corrected));
    let resolver = ResolverThreads::start().unwrap();
    on_executor(|| {
        let (world, _) = World::with_nodes(1, &resolver, &configs[..1]);
        assert_eq!(post(&world, case.body()), 202);
        let own = Rc::clone(&world);
        world
            .sim
            .block_on(async move { own.back_up().await })
            .unwrap();
        world.sim.run_for(Duration::from_secs(1));
        let ids = |stage| {
            let rows = world.serving()[0].stored().into_iter();
            BTreeSet::from_iter(rows.filter(|row| row.stage == stage).map(|row| row.id))
        };
        let release_after = |fault| {
            world.strike(fault, &configs[1]);
            world.run_until("the start", || !world.serving().is_empty());
            assert_eq!(ids(Stage::Quarantined).len(), 1, "{fault:?}");
            replay(&world, "quarantine");
            world.run_until("the release", || ids(Stage::Quarantined).is_empty());
            ids(Stage::Due)
        };
        let first = release_after(Fault::Crash);
        assert_eq!(first.len(), 3);
        assert_eq!(release_after(Fault::Replacement), first);
        world.leave();
    });
}
