//! The search index: lookups at two sizes of a node, requests to a bucket, and the cost per hook.

mod bucket;
mod cost;
pub(super) mod incident;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use ankusa_harness::http::request;
use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};

use super::history::fill::{key, mix};
use super::history::{MIB, disk_bytes, get};
use super::rig::{self, Rig, Running, Setup, TIMEOUT, wait_for};
use super::{PipelineArgs, ratio};
use crate::child::{Node, named_threads_time};
use crate::report::Report;

const BATCH_HOOKS: u64 = 100;
const SENDERS: u64 = 8;
/// The hooks of each rare kind, which fill a first page.
const RARE_HOOKS: u64 = 20;
const CUSTOMERS: u64 = 100_000;
/// Queries of each kind in one round.
const QUERIES: u64 = 3;
const TABLES_DIR: &str = ".index-v1";

/// The node grows to `--hooks`, and then to ten times as many.
pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    ensure!(
        args.hooks.is_multiple_of(BATCH_HOOKS),
        "--hooks must be a multiple of {BATCH_HOOKS}"
    );
    lookups(rig, report, args.hooks)?;
    bucket::run(rig, report, args)?;
    cost::run(rig, report)
}

fn with_archive(mut setup: Setup) -> Setup {
    let store = json!({ "type": "local", "root": setup.plan.dir.join("archive") });
    setup.config["archive"] = json!({ "roll_ms": 2000, "store": store });
    setup
}

/// Sends hooks in one batch. Every `spacing` hooks, one has the rare type and one the rare customer, until there
/// are enough.
fn post(to: SocketAddr, source: &str, numbers: Range<u64>, spacing: u64) -> Result<()> {
    let mut body = String::new();
    for n in numbers {
        let is_rare = |at: u64| source == "demo" && n % spacing == at && n / spacing < RARE_HOOKS;
        let kind = if is_rare(0) {
            "rare"
        } else {
            ["push", "issues", "status"][n as usize % 3]
        };
        let customer = if is_rare(1) {
            CUSTOMERS
        } else {
            mix(n) % CUSTOMERS
        };
        write!(
            body,
            r#",{{"id":"{}","type":"{kind}","customer":"cus_{customer}"}}"#,
            key(n)
        )?;
    }
    let (path, body) = (format!("/webhooks/{source}"), format!("[{}]", &body[1..]));
    let (status, response) = request(to, "POST", &path, &body, TIMEOUT)?;
    ensure!(
        status < 300,
        "a batch was refused with {status}: {response}"
    );
    Ok(())
}

/// Waits until `progress` has not changed for two seconds.
fn wait_for_index<T: PartialEq>(progress: impl Fn() -> T) -> Result<()> {
    wait_for("the index", || {
        let before = progress();
        std::thread::sleep(Duration::from_secs(2));
        Ok(progress() == before)
    })
}

fn wait_for_archive(running: &Running, backlog: u64) -> Result<()> {
    wait_for("the archive", || {
        Ok(running.metric("ankusa_archive_pending_hooks")? <= backlog as f64)
    })
}

fn settle(running: &Running) -> Result<()> {
    let pid = running.node()?.pid();
    // The gauge may not have the last hooks yet.
    std::thread::sleep(Duration::from_secs(1));
    wait_for_archive(running, 0)?;
    wait_for_index(|| named_threads_time(pid, &["index"]))
}

fn grow(running: &Running, source: &str, numbers: Range<u64>, spacing: u64) -> Result<()> {
    /// A backlog of the archive would count as memory, so it is limited to about twice this.
    const STEP_HOOKS: u64 = 50_000;
    let to = running.node()?.ingest;
    for start in numbers.clone().step_by(STEP_HOOKS as usize) {
        let end = numbers.end.min(start + STEP_HOOKS);
        let send = move |sender: u64| {
            (start + sender * BATCH_HOOKS..end)
                .step_by((SENDERS * BATCH_HOOKS) as usize)
                .try_for_each(|first| {
                    post(to, source, first..end.min(first + BATCH_HOOKS), spacing)
                })
        };
        std::thread::scope(|scope| {
            let threads =
                Vec::from_iter((0..SENDERS).map(|sender| scope.spawn(move || send(sender))));
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().map_err(|_| anyhow!("a sender panicked"))?)
        })?;
        wait_for_archive(running, STEP_HOOKS)?;
    }
    Ok(())
}

/// Fails unless a search is complete and lists `count` hooks. Like the commands, it continues after a time limit.
fn search(node: &Node, path: &str, count: u64) -> Result<()> {
    let (mut listed, mut cursor) = (0, String::new());
    loop {
        let page: Value = get(node.admin, &format!("{path}{cursor}"))?;
        listed += page["items"].as_array().map_or(0, Vec::len) as u64;
        let is_complete = page["complete"] == true;
        match page["next"].as_str() {
            Some(next) if !is_complete => cursor = format!("&cursor={next}"),
            _ => {
                ensure!(
                    listed == count && is_complete,
                    "GET {path} lists {listed} of {count} hooks: {page}"
                );
                return Ok(());
            }
        }
    }
}

fn find(number: u64) -> String {
    format!("/v1/search?source=demo&key={}", key(number))
}

/// A name, a path, and the number of hooks that it lists.
type Query = (&'static str, String, u64);

fn list(filter: &str) -> String {
    format!("/v1/events?limit={RARE_HOOKS}&{filter}")
}

fn by_id_and_field(number: u64) -> Vec<Query> {
    let customer = |number| list(&format!("field=customer%3Dcus_{number}"));
    vec![
        ("old event ID", find(number), 1),
        ("missing event ID", find(u64::MAX / 2 + number), 0),
        ("one customer", customer(CUSTOMERS), RARE_HOOKS),
        ("missing customer", customer(CUSTOMERS + 1 + number), 0),
    ]
}

fn all_queries(number: u64) -> Vec<Query> {
    let mut queries = by_id_and_field(number);
    queries.extend([
        ("quiet source", list("source=quiet"), RARE_HOOKS),
        ("rare type", list("event_type=rare"), RARE_HOOKS),
        ("dead hooks", list("state=dead"), RARE_HOOKS),
    ]);
    queries
}

/// The milliseconds of each kind of query. All matches are among the oldest hooks.
fn time_queries(
    rig: &Rig<'_>,
    node: &Node,
    queries: fn(u64) -> Vec<Query>,
) -> Result<Vec<(&'static str, Vec<f64>)>> {
    let mut all = Vec::<(&str, Vec<f64>)>::new();
    for queries in (0..u64::from(rig.args.bench.rounds) * QUERIES).map(queries) {
        all.resize(queries.len(), Default::default());
        for ((name, path, hooks), own) in queries.into_iter().zip(&mut all) {
            let start = Instant::now();
            search(node, &path, hooks)?;
            own.0 = name;
            own.1.push(start.elapsed().as_secs_f64() * 1e3);
        }
    }
    Ok(all)
}

/// The hooks arrive in batches and are only archived. Their keys have the shape of the `github` preset's.
fn indexed_setup(rig: &Rig<'_>, hooks: u64) -> Setup {
    let (mut setup, consumer) = (
        with_archive(rig.setup("ankusa")),
        rig.consumer.server.address,
    );
    let source = json!({
        "verify": "none", "split": { "json": "$" }, "event_type": { "json": "type" }, "sinks": [],
        "dedupe": { "parts": [{ "json": "id" }, { "body": "sha256" }] }, "index": { "customer": "body.customer" },
    });
    let mut failing = source.clone();
    failing["retry"] = json!({ "max_attempts": 1 });
    failing["sinks"] = rig::source(consumer)["sinks"].take();
    failing["sinks"][0]["name"] = "out".into();
    failing["sinks"][0]["url"] = format!("http://{consumer}/reject").into();
    setup.config["sources"] = json!({ "demo": source, "quiet": source, "failing": failing });
    // The dedupe table must not grow with the hooks, and the history must keep all.
    setup.config["dedupe"] = json!({ "max_keys": (hooks / 10).max(1000) });
    setup.config["history"] = json!({ "max_disk_bytes": (2000 * hooks).max(1 << 30) });
    setup.plan.is_floating = true;
    setup
}

fn lookups(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    let setup = indexed_setup(rig, hooks);
    let (dir, running) = (setup.plan.dir.clone(), rig.node(setup)?);
    let (node, spacing) = (running.node()?, hooks / RARE_HOOKS);
    for source in ["quiet", "failing"] {
        post(node.ingest, source, 0..RARE_HOOKS, spacing)?;
    }
    let mut results = Vec::new();
    for numbers in [0..hooks, hooks..10 * hooks] {
        let count = numbers.end;
        grow(&running, "demo", numbers, spacing)?;
        settle(&running)?;
        if running.metric("ankusa_history_dropped_events_total")? > 0.0 {
            report.warn("search: the history dropped events, so its index is too small");
        }
        let times = time_queries(rig, node, all_queries)?;
        let mut add = |name: &str, unit: &'static str, values: &[f64]| {
            report.add(format!("search, {count} hooks: {name}"), unit, values);
        };
        times.iter().for_each(|(name, ms)| add(name, "ms", ms));
        for (name, store) in [("history", "data/history"), ("archive", "archive")] {
            let tables = dir.join(store).join(TABLES_DIR);
            let bytes = if tables.exists() {
                disk_bytes(&tables)?
            } else {
                0
            };
            add(
                &format!("index of the {name} per hook"),
                "B",
                &[bytes as f64 / count as f64],
            );
        }
        add(
            "history with its index per hook",
            "B",
            &[disk_bytes(&dir.join("data/history"))? as f64 / count as f64],
        );
        let us = named_threads_time(node.pid(), &["index"]).as_secs_f64() * 1e6;
        add(
            "CPU of the index threads per hook",
            "µs",
            &[us / count as f64],
        );
        add("peak memory", "MiB", &[node.peak_bytes() as f64 / MIB]);
        add(
            "resident memory",
            "MiB",
            &[node.resident_bytes() as f64 / MIB],
        );
        results.push(times);
    }
    for ((name, small), (_, large)) in results[0].iter().zip(&results[1]) {
        report.figure(ratio(
            format!("search, large over small: {name}"),
            large,
            small,
        ));
    }
    Ok(())
}
