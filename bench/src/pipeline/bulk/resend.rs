//! Resends, a replay and a lookup in a busy hour of the archive.
//!
//! The node archives `--hooks` hooks. Names outside their period stand for the rest of the hour's traffic.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::bucket::Bucket;
use super::setups;
use crate::child::{NodePlan, get};
use crate::measure::Round;
use crate::peers::minio;
use crate::pipeline::PipelineArgs;
use crate::pipeline::bodies::Bodies;
use crate::pipeline::command::command;
use crate::pipeline::history::fill::{HOUR_MS, hour_dir, object, sha256};
use crate::pipeline::results::Results;
use crate::pipeline::rig::{Rig, Running, Setup, fill_with};
use crate::report::Report;
use crate::sys::unix_us;

/// An object of the default size holds this many hooks of 10 KB.
const HOOKS_PER_OBJECT: u64 = 1_500;
/// The rate that fills an hour with 48,000 objects.
const LOOKUP_TRAFFIC: u64 = 20_000;

struct Job {
    words: &'static str,
    /// Hooks per second in the archive's hour.
    traffic: u64,
}

const JOBS: [Job; 3] = [
    Job {
        words: "hook resend",
        traffic: 1_000,
    },
    Job {
        words: "hook resend",
        traffic: 5_000,
    },
    Job {
        words: "replay start --archive",
        traffic: 1_000,
    },
];

/// A node that has delivered and archived its hooks.
struct Archived {
    running: Running,
    plan: NodePlan,
    period_ms: Range<u64>,
    bucket: Bucket,
}

pub(in crate::pipeline) fn run(
    rig: &Rig<'_>,
    report: &mut Report,
    args: &PipelineArgs,
) -> Result<()> {
    let mut results = Results::default();
    for round in rig.rounds() {
        for job in &JOBS {
            for setup in setups(rig) {
                let archived = Archived::new(rig, setup, &round, rig.args.bodies.first(), args)?;
                archived.add_traffic(job.traffic)?;
                archived.send_again(rig, &mut results, job, args)?;
            }
        }
        for setup in setups(rig) {
            // The size of the body must be known.
            let archived = Archived::new(rig, setup, &round, None, args)?;
            let name = &archived.running.subject.name;
            match archived.look_up(round.body_bytes) {
                Ok(seconds) => results.add("hook show --body", "s", name, seconds),
                Err(error) => report.warn(format!("{name}: {error:#}")),
            }
        }
    }
    results.write(report);
    Ok(())
}

impl Archived {
    fn new(
        rig: &Rig<'_>,
        mut setup: Setup,
        round: &Round,
        bodies: Option<&Bodies>,
        args: &PipelineArgs,
    ) -> Result<Archived> {
        let bucket = Bucket::start(args.bucket_speed)?;
        let store = minio::backup(&bucket.endpoint)["store"].take();
        setup.config["archive"] = json!({ "store": store, "roll_ms": "1s" });
        let plan = setup.plan.clone();
        let running = rig.node(setup)?;
        let first_ms = unix_us() / 1000;
        fill_with(&running.subject, round, args.hooks, bodies)?;
        let period_ms = first_ms..unix_us() / 1000;
        running.settle()?;
        Ok(Archived {
            running,
            plan,
            period_ms,
            bucket,
        })
    }

    /// Fills the rest of the hour with as many empty objects as this rate would have written.
    fn add_traffic(&self, hooks_per_s: u64) -> Result<()> {
        let empty = object(0..0, *b"ANK1", |_, _| Ok([0, 0]))?;
        let hash = sha256(&empty);
        let start_ms = self.period_ms.start / HOUR_MS * HOUR_MS;
        let end_ms = self.period_ms.end.next_multiple_of(HOUR_MS);
        let spacing_ms = HOOKS_PER_OBJECT * 1000 / hooks_per_s;
        for first_ms in (start_ms..end_ms).step_by(spacing_ms as usize) {
            let last_ms = first_ms + spacing_ms - 1;
            if last_ms < self.period_ms.start || first_ms > self.period_ms.end {
                let name = format!(
                    "{}/{first_ms}-{last_ms}-other-{hash}.ndjson.zst",
                    hour_dir(first_ms)?
                );
                self.bucket.insert(name, empty.clone());
            }
        }
        Ok(())
    }

    fn send_again(
        &self,
        rig: &Rig<'_>,
        results: &mut Results,
        job: &Job,
        args: &PipelineArgs,
    ) -> Result<()> {
        let Range { start, end } = self.period_ms;
        let words = format!(
            "{} --since {start} --until {end} --rate 10000 --yes",
            job.words
        );
        let initial = rig.consumer.received()?;
        let started = command(&self.plan, &words)?;
        let began = Instant::now();
        let before = rig.consumer.received()?;
        let mut received = before;
        while received < initial + args.hooks && began.elapsed() < args.hold {
            std::thread::sleep(Duration::from_millis(20));
            received = rig.consumer.received()?;
        }
        let rate = (received - before) as f64 / began.elapsed().as_secs_f64();
        let name = format!("{}, hour of {}/s", job.words, job.traffic);
        let subject = &self.running.subject.name;
        results.add(&name, "1/s", subject, rate);
        results.add(&format!("{name}, start"), "s", subject, started.seconds);
        Ok(())
    }

    /// The seconds until the body of one hook is shown.
    fn look_up(&self, body_bytes: usize) -> Result<f64> {
        let (_, page) = get(self.running.node()?.admin, "/v1/events?limit=1")?;
        let page: Value = serde_json::from_str(&page)?;
        let id = page["items"][0]["id"]
            .as_str()
            .context("no hook is listed")?;
        self.add_traffic(LOOKUP_TRAFFIC)?;
        let shown = command(&self.plan, &format!("hook show {id} --body"))?;
        ensure!(
            shown.output.len() >= body_bytes,
            "`hook show --body` shows no body"
        );
        Ok(shown.seconds)
    }
}
