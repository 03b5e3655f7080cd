//! `concurrency`: a backlog drains to a consumer with a fixed number of workers and an unlimited queue.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ankusa_harness::http::{Connection, Server};
use anyhow::ensure;
use clap::Args;
use serde_json::json;

use crate::args::{BenchArgs, NodeArgs, parse_duration};
use crate::child::SinkPlan;
use crate::hostfacts;
use crate::ingest::{READY_PATIENCE as TIMEOUT, fill_count};
use crate::report::Report;

#[derive(Args, Clone, Debug)]
pub(crate) struct ConcurrencyArgs {
    #[command(flatten)]
    bench: BenchArgs,
    #[command(flatten)]
    node: NodeArgs,
    /// Workers of the consumer
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    workers: u32,
    /// The time for which a hook occupies a worker
    #[arg(long, default_value = "100ms", value_parser = parse_duration)]
    work: Duration,
    /// Hooks waiting when a round begins
    #[arg(long, default_value_t = 10_000, value_name = "HOOKS")]
    backlog: u64,
    /// The values of dispatch.concurrency to compare
    #[arg(long, default_value = "32,auto", value_delimiter = ',')]
    limits: Vec<String>,
}

/// Returns the share of the consumer's capacity that was used, and its mean response time over `work`.
fn round(args: &ConcurrencyArgs, limit: &str) -> anyhow::Result<(f64, f64)> {
    let mut plan = args.node.plan(args.bench.server_core)?;
    plan.sink = SinkPlan::Paused;
    let node = plan.start(TIMEOUT)?;
    fill_count(&node, args.bench.load_core, 1024, args.backlog)?;
    ensure!(node.stop(TIMEOUT), "the node did not shut down cleanly");

    // When each request arrived, and when its worker finishes it.
    let requests = Arc::new(Mutex::new(Vec::<(Instant, Instant)>::new()));
    let (shared, workers, work) = (Arc::clone(&requests), args.workers as usize, args.work);
    let consumer = Server::start(Connection::KeepAlive, move |_| {
        let mut requests = shared.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let previous = requests.iter().nth_back(workers - 1);
        let done = previous.map_or(now, |(_, done)| now.max(*done)) + work;
        requests.push((now, done));
        drop(requests);
        std::thread::sleep(done - now);
        200
    })?;
    plan.sink = SinkPlan::Http(consumer.address());
    plan.env
        .push(("ANKUSA_DISPATCH_CONCURRENCY".into(), limit.into()));
    let node = plan.start(TIMEOUT)?;
    let deadline = Instant::now() + TIMEOUT + work.mul_f64(args.backlog as f64);
    while node.live_hooks() != Some(0) {
        ensure!(Instant::now() < deadline, "the backlog does not drain");
        std::thread::sleep(Duration::from_millis(200));
    }
    node.kill();
    consumer.stop();
    args.node.clean();

    let requests = requests.lock().unwrap_or_else(PoisonError::into_inner);
    let [(began, _), .., (_, ended)] = requests[..] else {
        anyhow::bail!("--backlog is too small");
    };
    let busy = work.mul_f64(args.backlog as f64);
    let responses: Duration = requests
        .iter()
        .map(|(arrived, done)| *done - *arrived)
        .sum();
    Ok((
        busy.div_duration_f64((ended - began) * args.workers),
        responses.div_duration_f64(busy),
    ))
}

pub(crate) fn run(args: &ConcurrencyArgs) -> anyhow::Result<()> {
    let settings = json!({ "workers": args.workers, "work_s": args.work.as_secs_f64(), "backlog": args.backlog, "sync": args.node.sync_mode().name() });
    let mut report = Report::new("concurrency", hostfacts::gather(None), settings);
    for limit in &args.limits {
        let rounds = (0..args.bench.rounds).map(|_| round(args, limit));
        let (used, response): (Vec<f64>, Vec<f64>) = rounds.collect::<anyhow::Result<_>>()?;
        report.add(format!("{limit}: share of the capacity"), "", &used);
        report.add(format!("{limit}: response time over idle"), "", &response);
    }
    report.finish(&args.bench.out_dir("concurrency"))?;
    Ok(())
}
