//! `report`: measures a host and writes one HTML page with plots.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Result, anyhow};
use clap::Args;

use super::latency::{self, Series};
use super::nginx::Nginx;
use super::rig::{self, Rig};
use super::{CommonArgs, throughput};
use crate::measure::{Round, Subject, measure};
use crate::report::{Figure, Report, Summary};
use crate::{peers, plot, sys};

/// Options of `report`.
#[derive(Args, Debug)]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The `redis-server` program
    #[arg(long, default_value = "redis-server", value_name = "FILE")]
    redis: PathBuf,
    /// The directory of `initdb` and `postgres` [default: the newest of /usr/lib/postgresql]
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
    /// The `nats-server` program
    #[arg(long, default_value = "nats-server", value_name = "FILE")]
    nats: PathBuf,
}

/// Runs the command.
pub(crate) fn run(args: &ReportArgs) -> Result<()> {
    let rig = Rig::start(&args.common)?;
    let mut report = args.common.report("report");
    eprintln!("measuring throughput");
    throughput::run(&rig, &mut report)?;
    eprintln!("measuring latency");
    let mut series = latency::delivering(&rig, &mut report)?;
    latency::backlog(&rig, &mut report)?;
    eprintln!("measuring other servers");
    series.extend(peer_latencies(&rig, &mut report, args)?);
    eprintln!("measuring throughput by cores");
    let cores = by_cores(&rig, &mut report)?;
    drop(rig);
    args.common.node.clean();

    let dir = args.common.bench.out_dir("report");
    report.finish(&dir)?;
    let page = dir.join("index.html");
    std::fs::write(&page, html(&report, &plots(&dir, &series, cores)?)?)?;
    println!("open {}", page.display());
    Ok(())
}

/// Durable writes of the installed peers at each rate.
fn peer_latencies(rig: &Rig<'_>, report: &mut Report, args: &ReportArgs) -> Result<Vec<Series>> {
    let programs = (&*args.redis, args.postgres.as_deref(), &*args.nats);
    let (mut peers, missing) =
        peers::start_all(programs, &rig.directory(), rig.args.bench.server_core);
    missing.into_iter().for_each(|line| report.warn(line));
    let mut all = Vec::new();
    for peer in &mut peers {
        for &rate in &rig.args.rates {
            let mut series = Series::new(peer.name, rate);
            for round in rig.rounds() {
                let load =
                    peers::client::run(peer.server.address, &*peer.protocol, &round, Some(rate))?;
                rig::warn_unsent(report, &series.title("latency"), &load);
                series.rounds.push(load.acked);
            }
            series.summarize(report, "latency");
            all.push(series);
        }
        peer.server.stop();
    }
    Ok(all)
}

/// Throughput on 1, 2, 4 and more cores, up to half of the host. Each core of the node has a
/// generator and a consumer on a core of the other half.
fn by_cores(rig: &Rig<'_>, report: &mut Report) -> Result<Vec<(f64, f64)>> {
    let cpus = sys::usable_cores()?;
    let most = (cpus.len() / 2).max(2).min(cpus.len());
    let mut points = Vec::new();
    for count in (1..=most).filter(|count| count.is_power_of_two() || *count == most) {
        if 2 * count > cpus.len() {
            report.warn(format!("on {count} cores the node shares CPUs with the load, so that point does not show scaling"));
        }
        let mut setup = rig.setup(&format!("{count} cores"));
        setup.plan.cores = cpus[cpus.len() - count..].to_vec();
        let mut consumers = Vec::new();
        for &cpu in &cpus[..count] {
            let consumer = Nginx::start(&rig.args.nginx, &rig.directory(), cpu, None)?;
            setup.config["sources"][format!("cpu{cpu}")] = rig::source(consumer.server.address);
            consumers.push(consumer);
        }
        let running = rig.node(setup)?;
        let subject = &running.subject;
        let mut rates = Vec::new();
        for round in rig.rounds() {
            let load = |load_core| {
                let own = Subject {
                    path: format!("/webhooks/cpu{load_core}"),
                    ..subject.clone()
                };
                measure(&own, &rig::closed_loop(&own, &Round { load_core, ..round }))
            };
            let start = Instant::now();
            let loads: Vec<_> = std::thread::scope(|scope| {
                let threads: Vec<_> = cpus[..count]
                    .iter()
                    .map(|&cpu| scope.spawn(move || load(cpu)))
                    .collect();
                threads.into_iter().map(|thread| thread.join()).collect()
            });
            let mut hooks = 0;
            for measured in loads {
                let measured = measured.map_err(|_| anyhow!("a load thread panicked"))??;
                rig::check(report, &subject.name, &measured)?;
                hooks += measured.load.acked.len();
            }
            rig::drain(running.node()?)?;
            rates.push(hooks as f64 / start.elapsed().as_secs_f64());
        }
        report.add(format!("cores {count}: delivered"), "1/s", &rates);
        points.push((count as f64, Summary::of(&rates).median));
    }
    Ok(points)
}

/// Writes the plots into `dir` and returns their SVG text.
fn plots(dir: &Path, all: &[Series], cores: Vec<(f64, f64)>) -> Result<String> {
    let mut svg = String::new();
    for percentile in [50.0, 99.0, 99.9, 99.99] {
        let mut lines: Vec<plot::Line<'_>> = Vec::new();
        for series in all {
            let point = (series.rate.into(), series.pooled_ms(percentile));
            match lines.iter_mut().find(|(name, _)| *name == series.name) {
                Some((_, points)) => points.push(point),
                None => lines.push((&series.name, vec![point])),
            }
        }
        let plot = plot::by_load(
            &format!("Ack latency by offered load, p{percentile}"),
            &lines,
        )?;
        std::fs::write(dir.join(format!("load-p{percentile}.svg")), &plot)?;
        svg.push_str(&plot);
    }
    let plot = plot::by_cores(&[("ankusa", cores)])?;
    std::fs::write(dir.join("cores.svg"), &plot)?;
    Ok(svg + &plot)
}

fn html(report: &Report, plots: &str) -> Result<String> {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
    let facts = report.json();
    let mut page = include_str!("page.html").to_owned();
    for warning in facts["warnings"].as_array().into_iter().flatten() {
        writeln!(
            page,
            "<p class=warning>Warning: {}</p>",
            escape(warning.as_str().unwrap_or_default())
        )?;
    }
    writeln!(
        page,
        "<div>{plots}</div>\n<h2>Figures</h2>\n<table><tr><th>Figure<th>Median<th>Minimum<th>Maximum<th>Unit"
    )?;
    for Figure {
        name,
        unit,
        median,
        min,
        max,
        ..
    } in report.figures()
    {
        let digits = if *median < 1000.0 { 2 } else { 0 };
        writeln!(
            page,
            "<tr><td>{}<td>{median:.digits$}<td>{min:.digits$}<td>{max:.digits$}<td>{unit}",
            escape(name)
        )?;
    }
    let details = escape(&format!("{:#}\n{:#}", facts["host"], facts["settings"]));
    writeln!(
        page,
        "</table>\n<h2>Host and settings</h2>\n<pre>{details}</pre>"
    )?;
    Ok(page)
}
