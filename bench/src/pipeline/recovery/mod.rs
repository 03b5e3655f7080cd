//! How soon a busy node catches up after a fault of its sink's destination.
//!
//! All subjects deliver to one destination and go through the same fault. Hooks arrive at a constant rate throughout.

mod consumer;
mod destination;
mod faults;
mod timeline;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use serde_json::json;

use super::PipelineArgs;
use super::rig::{Rig, Running, check, open_loop};
use crate::load::Stop;
use crate::measure::measure;
use crate::plot;
use crate::report::Report;

use destination::Destination;
use timeline::{Sample, Timeline};

const LEAD_TIME: Duration = Duration::from_secs(8);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const HANG: Duration = Duration::from_secs(35);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Case {
    /// All brokers hang for 35 seconds
    KafkaHang,
    /// An HTTP consumer hangs for 35 seconds
    HttpHang,
    /// An HTTP consumer answers 502 for two seconds
    HttpErrors,
}

impl Case {
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no case is hidden");
        value.get_name().to_owned()
    }

    fn duration(self) -> Duration {
        match self {
            Case::HttpErrors => Duration::from_secs(2),
            Case::KafkaHang | Case::HttpHang => HANG,
        }
    }
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let mut curves = Vec::new();
    for &case in &args.faults {
        let destination = Destination::start(args, case)?;
        let subjects = start_nodes(rig, &destination)?;
        let timelines = under_load(rig, report, &subjects, || {
            follow(&subjects, &destination, case, args)
        })?;
        for (running, timeline) in subjects.iter().zip(timelines) {
            let name = match subjects.len() {
                1 => case.name(),
                _ => format!("{}, {}", case.name(), running.subject.name),
            };
            let figures = [
                ("the backlog falls", timeline.falls_s()),
                ("the backlog is gone", timeline.gone_s()),
                ("longest pause", Some(timeline.longest_pause_s())),
            ];
            for (what, seconds) in figures {
                match seconds {
                    Some(seconds) => report.add(format!("{name}: {what}"), "s", &[seconds]),
                    None => report.warn(format!(
                        "{name}: it takes over {:?} until {what}",
                        args.hold
                    )),
                }
            }
            curves.push((name, timeline.points()));
        }
    }
    let lines = Vec::from_iter(
        curves
            .iter()
            .map(|(name, points)| (name.as_str(), points.clone())),
    );
    let title = format!("Backlog at {} hooks per second", rig.args.rates[0]);
    report.attach("backlog.svg", plot::backlog(&title, &lines)?);
    Ok(())
}

/// The nodes have the delivery settings and the archive that `init` writes.
fn start_nodes(rig: &Rig<'_>, destination: &Destination) -> Result<Vec<Running>> {
    let mut subjects = Vec::new();
    for mut setup in rig.setups() {
        let root = setup.plan.dir.join("archive");
        std::fs::create_dir_all(&root)?;
        setup.plan.is_floating = true;
        setup.config["dispatch"] = json!({ "concurrency": "auto", "retry": { "outage_ms": "4d" } });
        setup.config["archive"] = json!({ "store": { "type": "local", "root": root } });
        *setup.sink() = destination.sink.clone();
        subjects.push(rig.node(setup)?);
    }
    Ok(subjects)
}

/// Sends hooks to every subject until `work` returns.
fn under_load<T>(
    rig: &Rig<'_>,
    report: &mut Report,
    subjects: &[Running],
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let is_over = Arc::new(AtomicBool::new(false));
    std::thread::scope(|scope| {
        let mut senders = Vec::new();
        for Running { subject, .. } in subjects {
            let mut plan = open_loop(subject, &rig.round(1), rig.args.rates[0]);
            plan.stop = Stop::After(Duration::from_secs(86_400));
            plan.stop_flag = Some(Arc::clone(&is_over));
            senders.push(scope.spawn(move || measure(subject, &plan)));
        }
        let result = work();
        is_over.store(true, Ordering::Release);
        for (running, sender) in subjects.iter().zip(senders) {
            let measured = sender
                .join()
                .ok()
                .context("the load generator panicked")??;
            check(report, &running.subject.name, &measured)?;
        }
        result
    })
}

/// Causes the fault, and samples the subjects until all have caught up.
fn follow(
    subjects: &[Running],
    destination: &Destination,
    case: Case,
    args: &PipelineArgs,
) -> Result<Vec<Timeline>> {
    std::thread::sleep(LEAD_TIME);
    let mut timelines = vec![Timeline::new(args.common.rates[0]); subjects.len()];
    let fault = destination.begin(case)?;
    let began = Instant::now();
    let sample = |timelines: &mut [Timeline]| -> Result<()> {
        for (running, timeline) in subjects.iter().zip(timelines) {
            let delivered = running
                .node()?
                .metric("ankusa_sink_deliveries_total", "delivered");
            timeline.samples.push(Sample {
                at_s: began.elapsed().as_secs_f64(),
                delivered: delivered.context("nothing was delivered before the fault")?,
                backlog: running.metric("ankusa_sink_backlog")?,
            });
        }
        std::thread::sleep(SAMPLE_INTERVAL);
        Ok(())
    };
    while began.elapsed() < case.duration() {
        sample(&mut timelines)?;
    }
    drop(fault);
    let ended = began.elapsed();
    for timeline in &mut timelines {
        timeline.fault_s = ended.as_secs_f64();
    }
    while began.elapsed() < ended + args.hold && timelines.iter().any(|own| own.gone_s().is_none())
    {
        sample(&mut timelines)?;
    }
    Ok(timelines)
}
