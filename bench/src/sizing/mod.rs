//! `report`: whether this host holds a rate at a p99, and on how few cores.
//!
//! `deployed` runs a node with the file of `ankusa init`, and `trial` measures it at the target's rate. `verdict`
//! judges each measurement, and `search` chooses the next number of cores; neither does I/O. Without a target,
//! `survey` finds the highest rate of each number of cores.

mod args;
mod deployed;
mod error;
#[cfg(test)]
mod examples;
mod json;
mod limit;
mod measurement;
mod page;
mod placement;
mod plots;
mod sample;
mod search;
mod space;
mod survey;
mod text;
mod trial;
mod verdict;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::args::fresh_dir;
use crate::hostfacts;
use crate::pipeline::kafka::Cluster;
use crate::report::{Report, default_out};
use deployed::{Deployed, Log, Purpose};
use measurement::Target;
use page::Page;
use placement::Placement;
use verdict::Verdict;

pub(crate) use args::ReportArgs;

/// How a report ended. Each outcome has its own exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// There was no target.
    Surveyed,
    Pass,
    Fail,
    Unknown,
}

/// Runs the command.
pub(crate) fn run(args: &ReportArgs) -> Result<Outcome> {
    let placements = Placement::all(&ankusa_config::cpus::allowed_by_thread(), args)?;
    let cluster = (args
        .kafka
        .has_brokers()
        .then(|| Cluster::connect(&args.kafka)))
    .transpose()?;
    fresh_dir(&args.data)?;
    let out = args.out.clone().unwrap_or_else(|| default_out("report"));
    // A path that cannot be written must not cost the user a whole run.
    std::fs::create_dir_all(&out).with_context(|| format!("making {}", out.display()))?;
    let mut report = new_report(args, cluster.as_ref());
    let result = match args.target() {
        Some(target) => size(args, target, &placements, cluster.as_ref(), &mut report),
        None => survey::run(args, &placements, cluster.as_ref(), &mut report),
    };
    // The results may be inside the data directory, so it is removed first.
    if !args.keep {
        let _ = std::fs::remove_dir_all(&args.data);
    }
    let page = result?;
    report.attach("index.html", page.html(report.warnings()));
    report.write(&out)?;
    report.print_warnings();
    println!("\n{}\n{}\n", page.headline, page.findings.join("\n"));
    println!("The plots are in {}", out.join("index.html").display());
    Ok(page.outcome)
}

fn new_report(args: &ReportArgs, cluster: Option<&Cluster>) -> Report {
    let settings = json!({
        "bodies": args.bodies.to_string(), "body_bytes": args.bodies.mean_bytes(), "rates": args.rates,
        "rounds": args.rounds, "duration_s": args.duration.as_secs_f64(), "warmup_s": args.warmup.as_secs_f64(),
    });
    let mut report = Report::new("report", hostfacts::gather(Some(&args.data)), settings);
    if let Some(warning) = args.bodies.warning() {
        report.warn(warning);
    }
    if let Some(cluster) = cluster {
        report.extra("kafka_replicas", cluster.replicas.into());
        if cluster.replicas < 3 {
            report.warn(
                "the topic has fewer than three replicas, so a production topic will be slower",
            );
        }
    }
    report
}

/// Searches for the fewest cores that hold `target`.
fn size(
    args: &ReportArgs,
    target: Target,
    placements: &[Placement],
    cluster: Option<&Cluster>,
    report: &mut Report,
) -> Result<Page> {
    let log = cluster.map_or(Log::None, Log::Kafka);
    let mut setup = String::new();
    let search = search::run(target, placements.len(), args.cores.is_empty(), |index| {
        let deployed = Deployed::start(args, log, &placements[index], Purpose::Hold)?;
        let measurement = trial::run(&deployed, target, args)?;
        setup = deployed.describe(report)?;
        anyhow::Ok(measurement)
    })?;
    report.extra("sizing", json::of(&search));
    page::of_search(&search, format!("{setup} {}", text::host(report.host())))
}

impl From<&Verdict> for Outcome {
    fn from(verdict: &Verdict) -> Outcome {
        match verdict {
            Verdict::Pass { .. } => Outcome::Pass,
            Verdict::Fail { .. } => Outcome::Fail,
            Verdict::Unknown { .. } => Outcome::Unknown,
        }
    }
}

impl Outcome {
    fn word(self) -> &'static str {
        match self {
            Outcome::Surveyed => "surveyed",
            Outcome::Pass => "pass",
            Outcome::Fail => "fail",
            Outcome::Unknown => "unknown",
        }
    }
}
