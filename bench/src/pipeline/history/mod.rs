//! The history on disk: its cost per hook, queries on a large one, and ack latency during a body search.

pub(super) mod fill;

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Instant, SystemTime};

use ankusa_harness::http::request;
use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};

use self::fill::Hooks;
use super::latency::Series;
use super::rig::{self, Rig, Running, TIMEOUT, at_rate, check};
use super::{ratio, throughput};
use crate::child::cpu_time;
use crate::report::Report;

/// Queries of each kind in one round.
const QUERIES: u64 = 5;
/// The limit on the hooks that are sent for the body search.
const ARCHIVED_MAX: u64 = 100_000;
/// `body.id == 'none'`, which reads every body and matches none.
const BODY_SEARCH: &str = "/v1/events?where=body.id%3D%3D%27none%27";
pub(super) const MIB: f64 = (1 << 20) as f64;

/// The large history has ten times `hooks`.
pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    cost(rig, report)?;
    queries(rig, report, hooks)?;
    body_search(rig, report, hooks)
}

pub(super) fn get(admin: SocketAddr, path: &str) -> Result<Value> {
    let (status, body) = request(admin, "GET", path, "", TIMEOUT)?;
    ensure!(status == 200, "GET {path} returned {status}: {body}");
    Ok(serde_json::from_str(&body)?)
}

/// The disk space of the files below `dir`.
pub(super) fn disk_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        bytes += match entry.metadata()? {
            metadata if metadata.is_dir() => disk_bytes(&entry.path())?,
            metadata => metadata.blocks() * 512,
        };
    }
    Ok(bytes)
}

/// CPU time beside nodes with less history, and the bytes that a delivered hook takes.
fn cost(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    let (default, mut in_memory, mut without) = (
        rig.setup("ankusa"),
        rig.setup("history only in memory"),
        rig.setup("no history"),
    );
    in_memory.config["history"] = json!({ "max_disk_bytes": 0 });
    without.config["history"] = json!({ "max_bytes": 0 });
    let dir = default.plan.dir.join("data/history");
    let subjects =
        [default, in_memory, without, rig.setup("an identical node")].map(|setup| rig.node(setup));
    let subjects = subjects.into_iter().collect::<Result<Vec<_>>>()?;
    let cpu = throughput::cpu_together(rig, &subjects)?;
    for (running, other) in subjects.iter().zip(&cpu).skip(1) {
        report.figure(ratio(
            format!("history, CPU per hook over {}", running.subject.name),
            &cpu[0],
            other,
        ));
    }
    let node = subjects[0].node()?;
    // A query makes the node write its newest events.
    let newest = get(node.admin, "/v1/events?limit=1")?;
    ensure!(
        newest["items"][0]["state"] == "delivered",
        "the history lacks the last delivery: {newest}"
    );
    ensure!(
        subjects[0].metric("ankusa_history_dropped_events_total")? == 0.0,
        "the history dropped events"
    );
    let delivered = get(node.admin, "/v1/status")?["counters"]["delivered"].as_f64();
    let per_hook =
        disk_bytes(&dir)? as f64 / delivered.context("the node reports no deliveries")?;
    report.add("history, disk per delivered hook", "B", &[per_hook]);
    Ok(())
}

/// Starts a node whose history has `count` delivered hooks.
fn filled(rig: &Rig<'_>, count: u64) -> Result<(Running, Hooks)> {
    let mut setup = rig.setup(&format!("{count} hooks"));
    setup.config["history"] = json!({ "max_disk_bytes": "1024 GiB", "retention_days": 3650 });
    let end_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64;
    let hooks = Hooks { count, end_ms };
    hooks.write(&setup.plan.dir.join("data/history"))?;
    Ok((rig.node(setup)?, hooks))
}

/// The times of lookups and of the first page, and peak memory, at two sizes of the history.
fn queries(rig: &Rig<'_>, report: &mut Report, count: u64) -> Result<()> {
    const KINDS: [&str; 3] = ["lookup by id", "lookup by key", "first page"];
    let subjects = [filled(rig, count)?, filled(rig, 10 * count)?];
    let mut times_ms = [(); 2].map(|()| KINDS.map(|_| Vec::new()));
    for number in 0..u64::from(rig.args.bench.rounds) * QUERIES {
        for ((running, hooks), times_ms) in subjects.iter().zip(&mut times_ms) {
            // The first query asks for the oldest hook.
            let n = fill::mix(number) % hooks.count * number.min(1);
            let paths = [
                (format!("/v1/hooks/{}/history", hooks.id(n)), "", n),
                (format!("/v1/search?key={}", fill::key(n)), "/items/0", n),
                ("/v1/events?limit=100".into(), "/items/0", hooks.count - 1),
            ];
            for ((path, pointer, n), times_ms) in paths.iter().zip(times_ms) {
                let start = Instant::now();
                let response = get(running.node()?.admin, path)?;
                times_ms.push(start.elapsed().as_secs_f64() * 1e3);
                let hook = response.pointer(pointer).unwrap_or(&Value::Null);
                let is_right =
                    hook["id"] == hooks.id(*n).to_string() && hook["state"] == "delivered";
                ensure!(
                    is_right && response["complete"] != false,
                    "GET {path} returned {response}"
                );
            }
        }
    }
    for (kind, name) in KINDS.iter().enumerate() {
        for ((running, _), times_ms) in subjects.iter().zip(&times_ms) {
            report.add(
                format!("history of {}, {name}", running.subject.name),
                "ms",
                &times_ms[kind],
            );
        }
        report.figure(ratio(
            format!("history, {name}: large over small"),
            &times_ms[1][kind],
            &times_ms[0][kind],
        ));
    }
    let [small, large] =
        [subjects[0].0.node()?, subjects[1].0.node()?].map(|node| node.peak_bytes() as f64 / MIB);
    report.add(
        "history, peak memory: large minus small",
        "MiB",
        &[large - small],
    );
    report.figure(ratio(
        "history, peak memory: large over small".into(),
        &[large],
        &[small],
    ));
    Ok(())
}

/// Ack latency with and without a search that reads archived bodies all the time.
fn body_search(rig: &Rig<'_>, report: &mut Report, count: u64) -> Result<()> {
    let (mut setup, archived) = (rig.setup("ankusa"), count.min(ARCHIVED_MAX));
    let store = json!({ "type": "local", "root": setup.plan.dir.join("archive") });
    setup.config["archive"] = json!({ "roll_ms": 1000, "store": store });
    let end_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64;
    let count = 10 * count;
    Hooks { count, end_ms }.write(&setup.plan.dir.join("data/history"))?;
    setup.config["history"] = json!({ "max_disk_bytes": "1024 GiB", "retention_days": 3650 });
    let running = rig.node(setup)?;
    let (subject, admin, rate) = (&running.subject, running.node()?.admin, rig.args.rates[0]);
    rig::fill(subject, &rig.round(1), archived)?;
    running.settle()?;
    // Older hooks have no body.
    let first_page = format!("{BODY_SEARCH}&since={}", end_ms + 1);

    let (mut alone, mut searching) = (
        Series::new("acks alone", rate),
        Series::new("acks during a body search", rate),
    );
    let (mut path, mut busy) = (first_page.clone(), Vec::new());
    for round in rig.rounds() {
        alone
            .rounds
            .push(at_rate(subject, &round, rate)?.load.acked);
        let (start, cpu) = (Instant::now(), cpu_time(subject.pid)?);
        let measured = std::thread::scope(|scope| {
            let load = scope.spawn(|| at_rate(subject, &round, rate));
            while !load.is_finished() {
                let page = get(admin, &path)?;
                ensure!(
                    page["unevaluated"] == 0,
                    "the search could not read some bodies: {page}"
                );
                path = page["next"].as_str().map_or(first_page.clone(), |next| {
                    format!("{first_page}&cursor={next}")
                });
            }
            load.join()
                .map_err(|_| anyhow!("the load thread panicked"))?
        })?;
        busy.push(
            cpu_time(subject.pid)?.saturating_sub(cpu).as_secs_f64()
                / start.elapsed().as_secs_f64(),
        );
        check(report, &searching.name, &measured)?;
        searching.rounds.push(measured.load.acked);
    }
    let label = "history,";
    alone.summarize(report, label);
    searching.summarize(report, label);
    let p99 = [&searching, &alone].map(|series| [series.pooled_ms(99.0)]);
    report.figure(ratio(
        format!("{label} ack p99 of all rounds: searching over alone"),
        &p99[0],
        &p99[1],
    ));
    report.figure(ratio(
        format!("{label} ack p99 by round: searching over alone"),
        &searching.ms(99.0),
        &alone.ms(99.0),
    ));
    report.add(
        format!("{label} CPU share of the node during the search"),
        "",
        &busy,
    );
    Ok(())
}
