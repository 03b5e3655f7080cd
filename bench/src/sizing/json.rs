//! The member `sizing` of `report.json`, which has every figure of a search.

use serde_json::{Map, Value, json};

use super::Outcome;
use super::plots::{PERCENTILES, latency_steps};
use super::search::{Search, Trial};
use super::verdict::Verdict;
use crate::plot::has_samples_for;
use crate::report::number;

pub(super) fn of(search: &Search) -> Value {
    let deciding = search.deciding();
    let outcome = Outcome::from(&deciding.verdict);
    json!({
        "verdict": outcome.word(),
        "cores": (outcome == Outcome::Pass).then_some(deciding.measured.cores),
        "target": { "rate": search.target.rate, "p99_ms": search.target.p99_ms() },
        "trials": Vec::from_iter(search.trials.iter().map(trial)),
    })
}

fn trial(Trial { measured, verdict }: &Trial) -> Value {
    let (misses, limit, doubt) = match verdict {
        Verdict::Pass { limit } => (&[][..], Some(limit), None),
        Verdict::Fail { misses, limit } => (&misses[..], Some(limit), None),
        Verdict::Unknown { misses, doubt } => (&misses[..], None, Some(doubt)),
    };
    let (mut ack_ms, mut over_time) = (Map::new(), Map::new());
    for (name, percentile) in PERCENTILES {
        if has_samples_for(&measured.acks, percentile) {
            ack_ms.insert(name.into(), number(measured.ack_ms(percentile)));
            over_time.insert(
                name.into(),
                json!(latency_steps(&measured.timeline, percentile)),
            );
        }
    }
    ack_ms.insert("max".into(), number(measured.ack_ms(100.0)));
    json!({
        "cores": measured.cores, "phase": measured.phase, "seconds": number(measured.seconds),
        "verdict": Outcome::from(verdict).word(), "misses": misses, "limit": limit, "doubt": doubt,
        "connections": measured.connections, "acked_per_s": number(measured.rate), "ack_ms": ack_ms,
        "generator_lateness_p99_ms": number(measured.lateness_ms(99.0)),
        "busiest_core": number(measured.busiest_core()), "cpu": measured.cpu, "events": measured.events(),
        "slowest_waits": measured.slowest_waits(), "ack_ms_over_time": over_time, "samples": measured.samples,
    })
}
