//! `peers`: compares the node's durable writes with those of other servers, in one run on one disk.
//!
//! Each request writes one record and is answered when that is durable. All servers get the same client
//! loop, without pipelining, in alternating rounds:
//!
//! - Redis with an append-only file and `appendfsync always`
//! - PostgreSQL with one row per commit
//! - NATS JetStream with `sync_interval: always`
//! - the node over HTTP, with its sink paused
//!
//! The benchmark starts each server pinned to the server core, and stops it. A server that is not installed
//! is skipped with a warning. Only the durable write is compared, not the products' other features.

pub(crate) mod client;
pub(crate) mod minio;
pub(crate) mod nats;
mod node;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod server;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use serde_json::json;

use crate::args::{BenchArgs, NodeArgs};
use crate::hostfacts::{self, busy_mark};
use crate::ingest::{READY_PATIENCE, grow};
use crate::load::{LoadResult, pooled_us};
use crate::measure::{device_of, flushes};
use crate::report::{Report, load_row, number};

use client::Protocol;
use server::Server;

/// Options of `peers`.
#[derive(Args, Clone, Debug)]
pub struct PeersArgs {
    /// Rounds, cores, output.
    #[command(flatten)]
    pub bench: BenchArgs,
    /// The node and the data of all.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Connections; comma-separated values are measured in turn
    #[arg(
        short,
        long,
        default_value = "64,256",
        value_delimiter = ',',
        value_name = "N"
    )]
    pub connections: Vec<usize>,
    /// Body bytes
    #[arg(long, default_value = "1024", value_name = "BYTES", value_parser = crate::args::parse_size)]
    pub body: usize,
    /// The `redis-server` program
    #[arg(long, default_value = "redis-server", value_name = "FILE")]
    pub redis: PathBuf,
    /// The directory of `initdb` and `postgres` [default: the newest of /usr/lib/postgresql]
    #[arg(long, value_name = "DIR")]
    pub postgres: Option<PathBuf>,
    /// The `nats-server` program
    #[arg(long, default_value = "nats-server", value_name = "FILE")]
    pub nats: PathBuf,
}

/// A server under test, and its protocol.
pub(crate) struct Peer {
    pub(crate) name: &'static str,
    pub(crate) settings: String,
    pub(crate) server: Server,
    pub(crate) protocol: Box<dyn Protocol>,
}

/// The rounds of one peer at one connection count.
#[derive(Default)]
struct Cell {
    rounds: Vec<LoadResult>,
}

impl Cell {
    fn p99_us(&self) -> f64 {
        pooled_us(self.rounds.iter().map(|round| &round.acked), 99.0)
    }
}

/// Runs the benchmark and returns its report, without writing it.
pub fn bench(args: &PeersArgs) -> anyhow::Result<Report> {
    let bench = &args.bench;
    let plan = args.node.plan(bench.server_core)?;
    let data = args.node.data.canonicalize()?;
    let host = hostfacts::gather(Some(&args.node.data));
    let seconds = (bench.duration + bench.warmup).as_secs_f64()
        * f64::from(bench.rounds)
        * args.connections.len() as f64;
    grow(&plan, bench.load_core, args.body, seconds)?;
    let core = bench.server_core;
    let programs = (&*args.redis, args.postgres.as_deref(), &*args.nats);
    let (mut peers, missing) = start_all(programs, &data, core);
    let node = plan.start(READY_PATIENCE)?;
    let settings = json!({
        "connections": args.connections, "body_bytes": args.body, "rounds": bench.rounds,
        "server_core": core, "load_core": bench.load_core, "sync": args.node.sync_mode().name(),
        "duration_s": bench.duration.as_secs_f64(), "warmup_s": bench.warmup.as_secs_f64(),
        "peers": peers.iter().map(|p| json!({"name": p.name, "settings": p.settings})).collect::<Vec<_>>(),
    });
    let mut report = Report::new("peers", host, settings);
    for line in missing {
        report.warn(line);
    }
    let http = node::Http::new(node.ingest);
    let subjects: Vec<(&str, std::net::SocketAddr, &dyn Protocol)> =
        std::iter::once(("ankusa", node.ingest, &http as &dyn Protocol))
            .chain(
                peers
                    .iter()
                    .map(|p| (p.name, p.server.address, p.protocol.as_ref())),
            )
            .collect();
    let device = device_of(&data);
    let mut idles = Vec::new();
    for &connections in &args.connections {
        let mut cells: Vec<Cell> = subjects.iter().map(|_| Cell::default()).collect();
        for number_of in 1..=bench.rounds as usize {
            for (cell, (name, address, protocol)) in cells.iter_mut().zip(&subjects) {
                let round = bench.round(number_of, connections, args.body);
                let (busy, flushed) = (busy_mark(), device.as_deref().map_or(0, flushes));
                let result = client::run(*address, *protocol, &round, None)?;
                let idle = busy.idle_since();
                let flushed = device.as_deref().map_or(0, flushes) - flushed;
                if result.not_acked() > 0 {
                    bail!("{name} refused: {:?}", result.outcomes);
                }
                let mut row = load_row(name, number_of, connections, &result);
                let acks = result.acked.len().max(1) as f64;
                row.push(("flushes_per_ack", number(flushed as f64 / acks)));
                row.push(("idle", number(idle)));
                report.row(row);
                report.latencies(&format!("{name} {connections}"), &result.acked);
                if device.is_some() && flushed == 0 {
                    bail!("the device saw no flush while {name} answered");
                }
                idles.push(idle);
                cell.rounds.push(result);
            }
        }
        summarise(&mut report, connections, &subjects, &cells);
    }
    report.add("idle share of the machine", "", &idles);
    node.stop(Duration::from_secs(60));
    for peer in &mut peers {
        peer.server.stop();
    }
    args.node.clean();
    Ok(report)
}

/// Starts the peers that are installed. Also returns a warning for each of the others.
pub(crate) fn start_all(
    (redis, postgres, nats): (&Path, Option<&Path>, &Path),
    data: &Path,
    core: usize,
) -> (Vec<Peer>, Vec<String>) {
    let mut missing = Vec::new();
    let mut peers = Vec::new();
    let mut add = |name: &str, peer: anyhow::Result<Peer>| match peer {
        Ok(peer) => peers.push(peer),
        Err(why) => missing.push(format!("{name} is skipped: {why:#}")),
    };
    add("redis", redis::start(redis, &data.join("redis"), core));
    add(
        "postgresql",
        postgres::start(postgres, &data.join("postgres"), core),
    );
    add("nats", nats::start(nats, &data.join("nats"), core));
    (peers, missing)
}

fn summarise(
    report: &mut Report,
    connections: usize,
    subjects: &[(&str, std::net::SocketAddr, &dyn Protocol)],
    cells: &[Cell],
) {
    let Some(own) = cells.first() else { return };
    for ((name, _, _), cell) in subjects.iter().zip(cells) {
        let all = |pick: &dyn Fn(&LoadResult) -> f64| -> Vec<f64> {
            cell.rounds.iter().map(pick).collect()
        };
        let mut add = |what: &str, unit: &'static str, rounds: &[f64]| {
            report.add(format!("{name} {what} at {connections}"), unit, rounds);
        };
        add("durable writes", "1/s", &all(&|r| r.rate()));
        add("p50", "us", &all(&|r| r.acked_us(50.0)));
        add("p99", "us", &[cell.p99_us()]);
        if *name != "ankusa" {
            let pairs = || own.rounds.iter().zip(&cell.rounds);
            let rate: Vec<f64> = pairs()
                .map(|(own, peer)| own.rate() / peer.rate().max(1.0))
                .collect();
            let p99 = [own.p99_us() / cell.p99_us().max(0.001)];
            add("rate of ankusa over it", "", &rate);
            add("p99 of ankusa over it", "", &p99);
        }
    }
}

/// Runs the command.
pub fn run(args: &PeersArgs) -> anyhow::Result<()> {
    bench(args)?.finish(&args.bench.out_dir("peers"))?;
    Ok(())
}

/// Appends an ASCII record body that `number` makes unique.
pub(crate) fn body(number: u64, bytes: usize, out: &mut Vec<u8>) {
    let from = out.len();
    out.extend_from_slice(format!("{{\"event\":{number:020},\"data\":\"").as_bytes());
    let end = from + bytes.max(out.len() - from + 2);
    out.resize(end - 2, b'x');
    out.extend_from_slice(b"\"}");
}
