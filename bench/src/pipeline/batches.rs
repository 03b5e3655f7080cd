//! The time of one large batch, for each combination of order, repeated keys, cores and fleet dedupe.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ankusa_harness::http::{self, Message};
use ankusa_harness::valkey::Valkey;
use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::delay::DelayProxy;
use super::groups::{batches_of, setup};
use super::ratio;
use super::rig::{Rig, Running, TIMEOUT};
use crate::peers::server::free_address;
use crate::report::Report;

/// The most that a source with `group_by` splits.
const ELEMENTS: usize = 16_384;
const GROUPS: usize = 100;
const REDIS_ROUND_TRIP: Duration = Duration::from_millis(1);
const OVER_PLAIN_MAX: f64 = 3.0;

#[derive(Clone, Copy)]
struct Combination {
    is_ordered: bool,
    /// Each element is there twice in a row.
    has_repeats: bool,
    cores: usize,
    has_fleet_dedupe: bool,
}

impl Combination {
    /// The first is the plain batch.
    fn all() -> impl Iterator<Item = Combination> {
        (0..16).map(|bits| Combination {
            is_ordered: bits & 1 != 0,
            has_repeats: bits & 2 != 0,
            cores: 1 + usize::from(bits & 4 != 0),
            has_fleet_dedupe: bits & 8 != 0,
        })
    }

    fn name(self) -> String {
        let parts = [
            (self.is_ordered, "ordered"),
            (self.has_repeats, "repeats"),
            (self.cores > 1, "two cores"),
            (self.has_fleet_dedupe, "fleet"),
        ];
        let names = Vec::from_iter(parts.iter().filter(|part| part.0).map(|part| part.1));
        match names.is_empty() {
            true => "plain".into(),
            false => names.join(", "),
        }
    }
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    let mut subjects = vec![("", None)];
    subjects.extend((rig.args.baseline.as_ref()).map(|program| (", baseline", Some(program))));
    for (suffix, program) in subjects {
        let mut plain = None;
        for combination in Combination::all() {
            let name = format!("batch{suffix}: {}", combination.name());
            let seconds = measure(rig, report, &name, combination, program)?;
            report.add(&name, "s", &seconds);
            let plain = plain.get_or_insert_with(|| seconds.clone());
            let figure = ratio(format!("{name}, over plain"), &seconds, plain);
            match program {
                None => report.at_most(figure, OVER_PLAIN_MAX),
                Some(_) => report.figure(figure),
            }
        }
    }
    Ok(())
}

/// Each round has a new node, because a node whose batch was late stores the next ones whole.
fn measure(
    rig: &Rig<'_>,
    report: &mut Report,
    name: &str,
    combination: Combination,
    program: Option<&PathBuf>,
) -> Result<Vec<f64>> {
    let copies = 1 + usize::from(combination.has_repeats);
    let events = (0..ELEMENTS).map(|position| (position / copies % GROUPS, position / copies));
    let request = batches_of(events, ELEMENTS)?.remove(0);
    let mut seconds = Vec::new();
    for _ in rig.rounds() {
        let redis = combination
            .has_fleet_dedupe
            .then(Redis::start)
            .transpose()?;
        let running = start(rig, combination, redis.as_ref(), program)?;
        let mut stream = http::connect(running.subject.address, TIMEOUT)?;
        let began = Instant::now();
        stream.write_all(&request)?;
        let answer: Value = serde_json::from_slice(&Message::read(&mut stream)?.body)?;
        seconds.push(began.elapsed().as_secs_f64());
        let is_split =
            answer["elements"] == ELEMENTS && answer["duplicates"] == ELEMENTS - ELEMENTS / copies;
        ensure!(is_split || program.is_some(), "{name}: {answer}");
        if !is_split {
            report.warn(format!("{name}: {answer}"));
        }
    }
    Ok(seconds)
}

struct Redis {
    proxy: DelayProxy,
    _server: Valkey,
}

impl Redis {
    fn start() -> Result<Redis> {
        let server = Valkey::start("")?;
        let front = free_address()?;
        Ok(Redis {
            proxy: DelayProxy::start(front, server.address, REDIS_ROUND_TRIP)?,
            _server: server,
        })
    }
}

fn start(
    rig: &Rig<'_>,
    combination: Combination,
    redis: Option<&Redis>,
    program: Option<&PathBuf>,
) -> Result<Running> {
    let mut source = json!({ "split": "$", "max_body_bytes": "8 MiB" });
    if combination.is_ordered {
        source["group_by"] = "body.shop".into();
    }
    let sink = json!({ "paused": true, "ordered": combination.is_ordered });
    let mut setup = setup(rig, source, sink);
    setup.plan.is_floating = true;
    let mut env = vec![
        ("ANKUSA_NODE_CORES", combination.cores.to_string()),
        ("ANKUSA_NODE_SHARDS", combination.cores.to_string()),
    ];
    if let Some(redis) = redis {
        env.push(("ANKUSA_DEDUPE_SCOPE", "fleet".into()));
        let url = format!("redis://{}", redis.proxy.address());
        env.push(("ANKUSA_FLEET_REDIS_URL", url));
    }
    (setup.plan.env).extend(env.into_iter().map(|(key, value)| (key.into(), value)));
    if let Some(program) = program {
        setup.plan.program.clone_from(program);
    }
    rig.node(setup)
}
