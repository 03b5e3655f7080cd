//! Operator actions and faults while a provider keeps sending. Another source's backlog takes 60 % of the
//! node's volume, and backups are slow.
//!
//! Only an outage of the node or its log excuses a refusal. `report --check --strict` must fail after one,
//! and pass if every hook was accepted and delivered.

use std::fs;
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::volume::Volume;
use super::{OperatorOptions, open_log};
use crate::client::post;
use crate::dual::delivered_ids;
use crate::fleet::host::Host;
use crate::fleet::provider::Provider;
use crate::fleet::refusals::{LOG_RECOVERY, Refusals};
use crate::fleet::{in_directory, until};
use crate::ledger::body;
use crate::oracle::judge;
use crate::power::host::Interrupt;
use crate::rng::Rng;
use crate::sink::Sink;

const VOLUME_BYTES: usize = 40 << 20;
const BACKLOG_HOOKS: u64 = 240;
const BACKLOG_BODY_BYTES: usize = 100 << 10;
/// An erasure selects one hook of this many, which is one in each segment.
const ERASURE_STRIDE: usize = 9;
const BACKUP_BYTES_PER_S: u64 = 2 << 20;
const RATE: NonZeroU32 = NonZeroU32::new(10).unwrap();
/// The requests during a fault, and after each step.
const STEP_REQUESTS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Erase,
    Backup,
    Reload,
    /// The log responds late, but within `intake.publish_timeout_ms`.
    LogStall,
    LogOutage,
    Restart,
    Crash,
}

/// Runs the fixed and the seeded sequences, and returns whether each has passed.
pub(super) fn run_sequences(options: &OperatorOptions, refusals: &Refusals) -> Result<Vec<bool>> {
    use Step::*;
    let mut sequences = Vec::new();
    if !options.random_only {
        sequences.extend([
            ("erasure".to_owned(), vec![Erase, Backup]),
            ("no-outage".to_owned(), vec![Reload, LogStall]),
            ("log-outage".to_owned(), vec![LogOutage]),
            ("crash".to_owned(), vec![Crash]),
        ]);
    }
    for seed in options.seed..options.seed.saturating_add(options.seeds) {
        let mut rng = Rng::new(seed);
        let all = [
            Erase, Erase, Backup, Reload, LogStall, LogOutage, Restart, Crash,
        ];
        let steps = (0..options.runs).map(|_| all[rng.range(0, all.len() as u64 - 1) as usize]);
        sequences.push((format!("seed {seed}"), steps.collect()));
    }
    let run = |(name, steps): (String, Vec<Step>)| {
        in_directory("operator", |dir| {
            let result = Site::start(options, dir)?.play(&steps, refusals);
            Interrupt::check_installed()?;
            match &result {
                Ok(summary) => println!("operator: traffic, {name}: {summary}"),
                Err(error) => {
                    println!("operator: traffic, {name}: {error:#}\noperator:   steps: {steps:?}")
                }
            }
            Ok(result.is_ok())
        })
    };
    sequences.into_iter().map(run).collect()
}

struct Site {
    provider: Provider,
    host: Host,
    _volume: Option<Volume>,
    log_dir: PathBuf,
    sink: Sink,
    backlog_sink: Sink,
    /// The IDs of the backlog that are not erased.
    backlog: Vec<String>,
    faults: Vec<Range<Instant>>,
}

impl Site {
    fn start(options: &OperatorOptions, dir: &Path) -> Result<Site> {
        let sink = Sink::start()?;
        let backlog_sink = Sink::start()?;
        backlog_sink.stall_after(0);
        let volume = Volume::mount(&dir.join("volume"), VOLUME_BYTES)?;
        if volume.is_none() {
            println!(
                "operator: a small volume is NOT TESTED: this host forbids mounts in a user namespace"
            );
        }
        let binary = options.binary.canonicalize().context("--binary")?;
        let launcher = volume.as_ref().map_or(&binary, |volume| &volume.launcher);
        let mut host = Host::new(launcher, dir, "a", sink.address())?;
        host.variables
            .push(("DRILL_BINARY", binary.display().to_string()));
        open_log(dir)?;
        let log_dir = dir.join("log");
        let config = &mut host.config;
        config["node"]["data_dir"] = json!(dir.join("volume/data"));
        config["wal"]["allow_unsafe_filesystem"] = true.into();
        config["intake"]["memory"]["dir"] = json!(log_dir);
        config["intake"]["publish_timeout_ms"] = 14_000.into();
        config["backup"]["interval_ms"] = 2_000.into();
        config["backup"]["bytes_per_s"] = BACKUP_BYTES_PER_S.into();
        let mut sinks = config["sources"]["keyed"]["sinks"].clone();
        sinks[0]["url"] = format!("http://{}/", backlog_sink.address()).into();
        config["sources"]["drill"] = json!({ "verify": { "type": "none" }, "sinks": sinks });
        host.serve()?;
        Ok(Site {
            provider: Provider::endless(host.ingest, RATE),
            host,
            _volume: volume,
            log_dir,
            sink,
            backlog_sink,
            backlog: Vec::new(),
            faults: Vec::new(),
        })
    }

    /// Returns a summary.
    fn play(&mut self, steps: &[Step], refusals: &Refusals) -> Result<String> {
        let mut connection = None;
        for number in 0..BACKLOG_HOOKS {
            let answer = post(
                &mut connection,
                self.host.ingest,
                None,
                &body(number, BACKLOG_BODY_BYTES),
            )?;
            refusals.check(answer.status, &answer.error.unwrap_or_default(), false)?;
            self.backlog.extend(answer.id);
        }
        drop(connection);
        for (step, number) in steps.iter().zip(1..) {
            self.apply(*step)
                .with_context(|| format!("step {number}, {step:?}"))?;
        }
        self.backlog_sink.resume();
        self.provider.finish()?;
        let excused = refusals.check_attempts(&self.provider.attempts(), &self.faults)?;
        self.host.until_drained()?;
        let verdict = judge(
            &self.provider.ledger().rows(),
            &self.sink.delivered(),
            usize::MAX,
        );
        ensure!(verdict.holds(), "{verdict}");
        let delivered = delivered_ids(&self.backlog_sink);
        ensure!(
            self.backlog.iter().all(|id| delivered.contains(id)),
            "a hook of the backlog is missing"
        );
        ensure!(
            self.faults.is_empty() || excused > 0,
            "the faults had no effect"
        );
        // An erased hook is undelivered, so either result is right.
        if excused > 0 || !steps.contains(&Step::Erase) {
            self.host.check_strict_report(excused == 0)?;
        }
        Ok(format!("{verdict} excused={excused}"))
    }

    fn apply(&mut self, step: Step) -> Result<()> {
        let began = Instant::now();
        match step {
            Step::Erase => {
                let ids = Vec::from_iter(self.backlog.iter().step_by(ERASURE_STRIDE).cloned());
                self.backlog.retain(|id| !ids.contains(id));
                self.host
                    .command(&format!("hook erase --yes {}", ids.join(" ")))?;
            }
            Step::Backup => drop(self.host.command("backup now")?),
            Step::Reload => self.host.reload()?,
            Step::LogStall => self.disturb_log("latency_ms 3000")?,
            Step::LogOutage => {
                self.disturb_log("refuse")?;
                self.faults.push(began..Instant::now() + LOG_RECOVERY);
            }
            Step::Restart | Step::Crash => {
                match step {
                    Step::Restart => self.host.stop()?,
                    _ => self.host.kill()?,
                }
                self.await_requests()?;
                self.host.serve()?;
                self.faults.push(began..Instant::now());
            }
        }
        self.await_requests()
    }

    fn disturb_log(&self, command: &str) -> Result<()> {
        let control = self.log_dir.join("control");
        fs::write(&control, command)?;
        self.await_requests()?;
        Ok(fs::remove_file(control)?)
    }

    fn await_requests(&self) -> Result<()> {
        let began = Instant::now();
        until("more requests", || {
            Ok(self.provider.attempts_since(began).len() >= STEP_REQUESTS)
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.sink.stop();
        self.backlog_sink.stop();
    }
}
