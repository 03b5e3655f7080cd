//! The first page of a long dead-letter list, and ack latency while an operator reads it.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use super::latency::Series;
use super::rig::{Rig, at_rate, check, wait_for};
use crate::child::get;
use crate::measure::Subject;
use crate::report::Report;

/// The second filter matches nothing, which is the most expensive case.
const PAGES: [&str; 2] = [
    "/v1/dlq?limit=100&details=true",
    "/v1/dlq?limit=100&source=demo",
];
const PAUSE: Duration = Duration::from_millis(50);

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    let mut setup = rig.setup("ankusa");
    let mut rejected = setup.config["sources"]["demo"].clone();
    rejected["sinks"][0]["url"] = format!("http://{}/reject", rig.consumer.server.address).into();
    setup.config["sources"]["rejected"] = rejected;
    // Each rejection logs a warning.
    setup
        .plan
        .env
        .push(("ANKUSA_LOG_LEVEL".into(), "error".into()));
    let running = rig.node(setup)?;
    let (subject, admin) = (&running.subject, running.node()?.admin);
    super::rig::fill(
        &Subject {
            path: "/webhooks/rejected".into(),
            ..subject.clone()
        },
        &rig.round(1),
        hooks,
    )?;
    wait_for("dead letters", || {
        Ok(running.metric("ankusa_queue_dead")? >= hooks as f64)
    })?;

    let rate = rig.args.rates[0];
    let (mut alone, mut listing) = (
        Series::new("acks alone", rate),
        Series::new("acks while listing", rate),
    );
    let mut pages_ms = PAGES.map(|_| Vec::new());
    for round in rig.rounds() {
        alone
            .rounds
            .push(at_rate(subject, &round, rate)?.load.acked);
        let measured = std::thread::scope(|scope| {
            let load = scope.spawn(|| at_rate(subject, &round, rate));
            while !load.is_finished() {
                for (path, times) in PAGES.iter().zip(&mut pages_ms) {
                    let start = Instant::now();
                    let (status, body) = get(admin, path)?;
                    ensure!(status == 200, "GET {path} returned {status}: {body}");
                    times.push(start.elapsed().as_secs_f64() * 1e3);
                    std::thread::sleep(PAUSE);
                }
            }
            load.join()
                .map_err(|_| anyhow!("the load thread panicked"))?
        })?;
        check(report, &listing.name, &measured)?;
        listing.rounds.push(measured.load.acked);
    }
    let label = format!("{hooks} dead letters,");
    for (path, times) in PAGES.iter().zip(&pages_ms) {
        report.add(format!("{label} GET {path}"), "ms", times);
    }
    alone.summarize(report, &label);
    listing.summarize(report, &label);
    Ok(())
}
