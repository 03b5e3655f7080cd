//! `overhead`: the cost of a change or a feature, from alternating rounds without and with it.

mod backup;

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ankusa_harness::valkey::Valkey;
use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::args::{BenchArgs, NodeArgs};
use crate::child::{Node, NodePlan};
use crate::hostfacts;
use crate::ingest::{READY_PATIENCE, node_subject};
use crate::load::Pace;
use crate::measure::{Measured, measure, pooled_p99_us};
use crate::report::{Report, Summary};
use crate::sys::Pinned;

const BODY_BYTES: usize = 1024;
/// The load at which latency is compared.
const STEADY: Pace = Pace::Open {
    rate: 2000.0,
    ramp: Duration::ZERO,
};
/// The time between two hooks at that load. The server sleeps between such requests.
const PING_PAUSE: Duration = Duration::from_micros(500);
const KEY_HEADER: &str = "x-event-id";

/// Options of `overhead`.
#[derive(Args, Debug)]
pub(crate) struct OverheadArgs {
    #[command(flatten)]
    bench: BenchArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(subcommand)]
    of: Change,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// This build against another one, under the load of `ingest`
    Build {
        /// The `ankusa` program to compare with
        baseline: PathBuf,
    },
    /// Fleet dedupe against node dedupe; starts `valkey-server` from PATH
    FleetDedupe,
    /// Ack latency during a backup, and the memory of a backup and a restore
    ///
    /// The backup goes to a directory under --data, or to the store that ANKUSA_BACKUP_STORE_*
    /// variables describe. That store must be empty.
    Backup {
        /// Backlog that is added before each round
        #[arg(long, default_value = "1000M", value_name = "BYTES", value_parser = crate::args::parse_size)]
        backlog: usize,
    },
}

/// Runs the command.
pub(crate) fn run(args: &OverheadArgs) -> Result<()> {
    let mut with = args.node.plan(args.bench.server_core)?;
    let settings = json!({ "of": format!("{:?}", args.of), "rounds": args.bench.rounds, "duration_s": args.bench.duration.as_secs_f64() });
    let mut report = Report::new(
        "overhead",
        hostfacts::gather(Some(&args.node.data)),
        settings,
    );
    with.is_floating = !matches!(args.of, Change::Build { .. });
    with.key_header = matches!(args.of, Change::FleetDedupe).then(|| KEY_HEADER.into());
    let mut without = NodePlan {
        dir: with.dir.with_file_name("baseline"),
        ..with.clone()
    };
    match &args.of {
        Change::Build { baseline } => {
            without.program.clone_from(baseline);
            alternate(
                args,
                &mut report,
                [&without, &with],
                &[(64, Pace::Closed), (256, Pace::Closed)],
            )?;
        }
        Change::FleetDedupe => {
            let valkey = {
                let _pinned = Pinned::to_core(args.bench.load_core)?;
                Valkey::start("")?
            };
            with.env
                .push(("ANKUSA_DEDUPE_SCOPE".into(), "fleet".into()));
            with.env
                .push(("ANKUSA_FLEET_REDIS_URL".into(), valkey.url()));
            alternate(
                args,
                &mut report,
                [&without, &with],
                &[(1, Pace::Closed), (64, STEADY), (256, Pace::Closed)],
            )?;
            let _pinned = Pinned::to_core(args.bench.server_core)?;
            for (name, pause) in [("", Duration::ZERO), (", paced", PING_PAUSE)] {
                let pings: Result<Vec<f64>> = (0..args.bench.rounds)
                    .map(|_| ping_us(valkey.address, pause))
                    .collect();
                report.add(format!("Valkey PING p50{name}"), "us", &pings?);
            }
        }
        Change::Backup { backlog } => backup::bench(args, &mut report, with, *backlog)?,
    }
    args.node.clean();
    Ok(report.finish(&args.bench.out_dir("overhead"))?)
}

/// Measures two fresh nodes in turn under each load: a number of connections and a pace.
fn alternate(
    args: &OverheadArgs,
    report: &mut Report,
    plans: [&NodePlan; 2],
    loads: &[(usize, Pace)],
) -> Result<()> {
    let bench = &args.bench;
    let nodes = [
        plans[0].start(READY_PATIENCE)?,
        plans[1].start(READY_PATIENCE)?,
    ];
    for &(count, pace) in loads {
        let load = |node| {
            for plan in plans {
                plan.await_slots(READY_PATIENCE)?;
            }
            round(args, node, count, pace)
        };
        let mut pairs = Vec::new();
        for _ in 0..bench.rounds {
            pairs.push([load(&nodes[0])?, load(&nodes[1])?]);
        }
        summarize(args, report, count, &pairs);
    }
    Ok(())
}

/// One round against one node. A refused request fails the benchmark.
fn round(args: &OverheadArgs, node: &Node, connections: usize, pace: Pace) -> Result<Measured> {
    let subject = node_subject(node, &args.node.data);
    let mut plan = subject.plan(&args.bench.round(1, connections, BODY_BYTES));
    plan.pace = pace;
    plan.key_header = matches!(args.of, Change::FleetDedupe).then(|| KEY_HEADER.into());
    let measured = measure(&subject, &plan)?;
    ensure!(
        measured.load.not_acked() == 0,
        "the node refused requests: {:?}",
        measured.load.outcomes
    );
    Ok(measured)
}

/// Reports pairs of rounds, each without and then with the change.
fn summarize(
    args: &OverheadArgs,
    report: &mut Report,
    connections: usize,
    pairs: &[[Measured; 2]],
) {
    for (pair, number) in pairs.iter().zip(1..) {
        for (measured, name) in pair.iter().zip(["without", "with"]) {
            report.row(measured.row(name, &args.bench.round(number, connections, BODY_BYTES)));
            report.latencies(&format!("{name} {connections}"), &measured.load.acked);
        }
    }
    let mut add = |name: &str, unit, value: fn(&Measured) -> f64| {
        let side = |side: usize| {
            pairs
                .iter()
                .map(|pair| value(&pair[side]))
                .collect::<Vec<_>>()
        };
        let ratios: Vec<f64> = pairs
            .iter()
            .map(|[without, with]| value(with) / value(without))
            .collect();
        for (label, unit, rounds) in [
            ("without", unit, side(0)),
            ("with", unit, side(1)),
            ("ratio", "", ratios),
            (
                "difference",
                unit,
                pairs.iter().map(|[a, b]| value(b) - value(a)).collect(),
            ),
        ] {
            report.add(format!("{name} at {connections}, {label}"), unit, &rounds);
        }
    };
    add("acked", "1/s", |m| m.load.rate());
    add("ack p50", "us", |m| m.load.acked_us(50.0));
    add("node CPU", "us/ack", |m| m.cpu_us_per_ack);
    let [without, with] = [0, 1].map(|side| pooled_p99_us(pairs.iter().map(|pair| &pair[side])));
    for (label, unit, value) in [
        ("without", "us", without),
        ("with", "us", with),
        ("ratio", "", with / without),
        ("difference", "us", with - without),
    ] {
        let name = format!("ack p99 at {connections}, {label}");
        report.add(name, unit, &[value]);
    }
}

/// The median round trip of 1,000 PINGs, each after a pause.
fn ping_us(server: SocketAddr, pause: Duration) -> Result<f64> {
    let mut stream = ankusa_harness::http::connect(server, READY_PATIENCE)?;
    let mut times = Vec::new();
    for _ in 0..1000 {
        std::thread::sleep(pause);
        let start = Instant::now();
        stream.write_all(b"PING\r\n")?;
        stream.read_exact(&mut [0; b"+PONG\r\n".len()])?;
        times.push(start.elapsed().as_secs_f64() * 1e6);
    }
    Ok(Summary::of(&times).median)
}
