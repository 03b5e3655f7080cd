//! `bucket`: the intake log in the backup store, on MinIO behind a proxy that adds a round trip.
//!
//! The yardsticks run in the same rounds: a plain PUT of the same size through the same proxy, a node in
//! `disk` mode, and a replay from Kafka without added delay. The sinks are paused. MinIO's data is in memory,
//! because a real bucket does not share the node's disk.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::rig::{BROKERS, Brokers};
use crate::args::{BenchArgs, NodeArgs, fresh_dir, parse_duration};
use crate::boot::BOOT_PATIENCE;
use crate::child::{Node, NodePlan};
use crate::hostfacts;
use crate::ingest::node_subject;
use crate::load::{Pace, Stop};
use crate::measure::{Measured, measure};
use crate::peers::minio;
use crate::peers::server::free_address;
use crate::pipeline::delay::DelayProxy;
use crate::report::{Figure, Report};

const BODY_BYTES: usize = 1024;
/// Enough for 5,000 hooks per second that wait for up to 400 ms.
const CONNECTIONS: usize = 2048;
/// Low enough for each hook to find the writer idle.
const LONE_RATE: f64 = 4.0;

/// Options of `bucket`.
#[derive(clap::Args, Clone, Debug)]
#[command(mut_arg("rounds", |rounds| rounds.default_value("3")))]
pub(crate) struct BucketArgs {
    #[command(flatten)]
    bench: BenchArgs,
    #[command(flatten)]
    node: NodeArgs,
    /// The MinIO server
    #[arg(long, default_value = "target/servers/bin/minio", value_name = "FILE")]
    minio: PathBuf,
    /// Directory for MinIO's data
    #[arg(long, default_value = "/dev/shm", value_name = "DIR")]
    log_dir: PathBuf,
    /// Path of `drills/kafka`; adds the replay from its brokers, which must be running
    #[arg(long, value_name = "FILE")]
    kafka: Option<PathBuf>,
    /// Time that the proxy adds to each request
    #[arg(long, default_value = "50ms", value_name = "TIME", value_parser = parse_duration)]
    delay: Duration,
    /// The highest rate, at which writes and CPU time are measured. Latency is measured at a fifth of it
    #[arg(long, default_value_t = 5000.0, value_name = "PER_S")]
    rate: f64,
    /// Hooks to replay. Half of them are replayed first, to compare the memory
    #[arg(long, default_value_t = 200_000, value_name = "HOOKS")]
    replayed: u64,
}

struct Run<'a> {
    args: &'a BucketArgs,
    base: NodePlan,
    /// The URL of the proxy.
    endpoint: String,
    /// MinIO's directory of the bucket, which has one entry for each object.
    objects: PathBuf,
    report: Report,
}

/// Sends one PUT for each URL of a curl pattern over one connection. Returns their median time in ms.
fn put(urls: &str, bytes: usize) -> Result<f64> {
    let (header, body) = ("content-type: application/octet-stream", "x".repeat(bytes));
    let mut times = minio::put(&[
        "-w",
        "%{time_total}\n",
        "-H",
        header,
        "--data-binary",
        &body,
        urls,
    ])?
    .lines()
    .map(str::parse)
    .collect::<Result<Vec<f64>, _>>()?;
    times.sort_by(f64::total_cmp);
    Ok(times.get(times.len() / 2).context("curl printed no time")? * 1e3)
}

fn ratios(values: &[f64], bases: &[f64]) -> Vec<f64> {
    values
        .iter()
        .zip(bases)
        .map(|(value, base)| value / base)
        .collect()
}

impl Run<'_> {
    fn plan(&self, id: &str) -> NodePlan {
        let mut plan = self.base.clone();
        (plan.is_floating, plan.dir) = (true, plan.dir.join(id));
        plan
    }

    /// Starts a node in `dual` mode. At the lowest copy rate, no backup of replayed hooks completes.
    fn start(&self, id: &str, log: &str) -> Result<Node> {
        let mut plan = self.plan(id);
        plan.env.push(("ANKUSA_WAL_TYPE".into(), "dual".into()));
        let mut backup = minio::backup(&self.endpoint);
        backup["bytes_per_s"] = json!("64 KiB");
        let yaml = format!(
            "intake: {{ node_id: {id}, publish_timeout_ms: 10s, {log} }}\nbackup: {backup}\n{}",
            plan.sources()
        );
        Ok(plan.start_with(&yaml, BOOT_PATIENCE)?)
    }

    /// Sends at a constant rate, or else this many hooks as fast as possible.
    fn load(&self, node: &Node, rate: Option<f64>, hooks: u64) -> Result<Measured> {
        let (bench, subject) = (&self.args.bench, node_subject(node, &self.args.node.data));
        let connections = rate.map_or(CONNECTIONS, |rate| (rate as usize).clamp(1, CONNECTIONS));
        let mut plan = subject.plan(&bench.round(1, connections, BODY_BYTES));
        match rate {
            Some(rate) => {
                plan.pace = Pace::Open {
                    rate,
                    ramp: Duration::ZERO,
                }
            }
            None => (plan.stop, plan.warmup) = (Stop::Count(hooks), Duration::ZERO),
        }
        let measured = measure(&subject, &plan)?;
        ensure!(
            measured.load.not_acked() == 0,
            "not every hook was acknowledged: {:?}",
            measured.load.outcomes
        );
        Ok(measured)
    }

    fn writes_per_s<T>(&self, work: impl FnOnce() -> T) -> Result<(f64, T)> {
        let count = || {
            self.objects
                .join("intake=log/ingest/records")
                .read_dir()
                .map(Iterator::count)
        };
        let (before, began) = (count()?, Instant::now());
        let result = work();
        Ok((
            (count()? - before) as f64 / began.elapsed().as_secs_f64(),
            result,
        ))
    }

    fn ingest(&mut self) -> Result<()> {
        let (bucket, disk) = (
            self.start("ingest", "type: bucket")?,
            self.plan("disk").start(BOOT_PATIENCE)?,
        );
        let (high, low) = (self.args.rate, self.args.rate / 5.0);
        let [
            mut plain,
            mut lone,
            mut loaded,
            mut writes,
            mut cpu,
            mut disk_cpu,
        ]: [Vec<f64>; 6] = Default::default();
        for round in 0..self.args.bench.rounds {
            plain.push(put(
                &format!("{}/bench/plain-{round}-[1-21]", self.endpoint),
                BODY_BYTES,
            )?);
            lone.push(self.load(&bucket, Some(LONE_RATE), 0)?.load.acked_us(50.0) / 1e3);
            loaded.push(self.load(&bucket, Some(low), 0)?.load.acked_us(50.0) / 1e3);
            let (per_s, measured) = self.writes_per_s(|| self.load(&bucket, Some(high), 0))?;
            writes.push(per_s);
            cpu.push(measured?.cpu_us_per_ack);
            disk_cpu.push(self.load(&disk, Some(high), 0)?.cpu_us_per_ack);
        }
        let (idle, ()) = self.writes_per_s(|| std::thread::sleep(self.args.bench.duration * 2))?;
        [bucket, disk].into_iter().for_each(Node::kill);
        self.report.add("plain PUT p50", "ms", &plain);
        self.report
            .add("CPU time per hook in disk mode", "us", &disk_cpu);
        for (name, unit, values, base_name, base, bound) in [
            (
                "ack p50 of a lone hook".to_owned(),
                "ms",
                &lone,
                "a plain PUT",
                &plain,
                1.2,
            ),
            (
                format!("ack p50 at {low} hooks/s"),
                "ms",
                &loaded,
                "a plain PUT",
                &plain,
                2.5,
            ),
            (
                format!("CPU time per hook at {high} hooks/s"),
                "us",
                &cpu,
                "disk mode",
                &disk_cpu,
                1.25,
            ),
        ] {
            self.report.add(name.clone(), unit, values);
            self.report.at_most(
                Figure::new(
                    format!("{name}, over {base_name}"),
                    "",
                    &ratios(values, base),
                ),
                bound,
            );
        }
        self.report.at_most(
            Figure::new(format!("log writes at {high} hooks/s"), "1/s", &writes),
            10.0,
        );
        self.report
            .at_most(Figure::new("log writes when idle", "1/s", &[idle]), 0.0);
        Ok(())
    }

    /// Replaces the host. The time runs from the start of the process to readiness, and includes the restore
    /// of an empty backup.
    fn replace(&self, node: Node, id: &str, log: &str, hooks: u64) -> Result<Node> {
        let data = node.data().to_owned();
        node.kill();
        std::fs::remove_dir_all(data)?;
        let node = self.start(id, log)?;
        let text = std::fs::read_to_string(self.plan(id).dir.join("node.log"))?;
        let summary = text
            .lines()
            .rfind(|line| line.contains("recovered: "))
            .unwrap_or_default();
        ensure!(
            summary.contains(&format!(" applied={hooks} ")),
            "expected {hooks} hooks from the log: {summary}"
        );
        Ok(node)
    }

    fn replay(&mut self, id: &str, log: &str) -> Result<Vec<f64>> {
        let (mut node, half, mut rates) =
            (self.start(id, log)?, self.args.replayed / 2, Vec::new());
        let has_backup = || {
            self.objects
                .join(id)
                .join("manifests")
                .exists()
                .then_some(())
        };
        ankusa_harness::poll(BOOT_PATIENCE, has_backup).context("the node takes no backup")?;
        for (hooks, rounds) in [(half, 1), (2 * half, self.args.bench.rounds)] {
            self.load(&node, None, half)?;
            let mut peaks = Vec::new();
            rates.clear();
            for _ in 0..rounds {
                node = self.replace(node, id, log, hooks)?;
                rates.push(hooks as f64 / node.boot.as_secs_f64());
                peaks.push(node.peak_bytes() as f64 / f64::from(1 << 20));
            }
            self.report
                .add(format!("{id}: replay of {hooks} hooks"), "1/s", &rates);
            self.report.add(
                format!("{id}: peak memory for {hooks} hooks"),
                "MiB",
                &peaks,
            );
        }
        node.kill();
        Ok(rates)
    }

    fn all(&mut self, brokers: Option<&Brokers>) -> Result<()> {
        self.ingest()?;
        let rates = self.replay("bucket", "type: bucket")?;
        let Some(brokers) = brokers else {
            self.report
                .warn("no --kafka: the replay was not compared with Kafka".to_owned());
            return Ok(());
        };
        let topic = brokers.topic("bucket", 1)?;
        let kafka = self.replay(
            "kafka",
            &format!(
                "type: kafka, topic: {}, kafka: {{ brokers: [{BROKERS}] }}",
                topic.name
            ),
        )?;
        self.report.at_least(
            Figure::new("replay rate, over Kafka's", "", &ratios(&rates, &kafka)),
            0.5,
        );
        Ok(())
    }
}

fn run_in(args: &BucketArgs, dir: &Path) -> Result<()> {
    let brokers = args.kafka.as_deref().map(Brokers::new).transpose()?;
    let address = free_address()?;
    let _minio = minio::start(&args.minio, dir, address, args.bench.load_core)?;
    put(&format!("http://{address}/bench"), 0)?;
    let front = free_address()?;
    let _proxy = DelayProxy::start(front, address, args.delay)?;
    let settings = json!({
        "store": "MinIO on this host, not a cloud bucket", "delay_ms": super::ms(args.delay), "rate": args.rate,
        "body_bytes": BODY_BYTES, "replayed": args.replayed, "rounds": args.bench.rounds,
        "duration_s": args.bench.duration.as_secs_f64(),
    });
    let mut run = Run {
        args,
        base: args.node.plan(args.bench.server_core)?,
        endpoint: format!("http://{front}"),
        objects: dir.join("data/bench"),
        report: Report::new("bucket", hostfacts::gather(Some(&args.node.data)), settings),
    };
    let ended = run.all(brokers.as_ref());
    run.report.finish_goals();
    run.report.finish(&args.bench.out_dir("bucket"))?;
    ended
}

/// Runs the command.
pub(crate) fn run(args: &BucketArgs) -> Result<()> {
    args.node.fresh_dir()?;
    let dir = fresh_dir(&args.log_dir.join("ankusa-bench-bucket"))?;
    let ended = run_in(args, &dir);
    args.node.clean();
    ended.and(std::fs::remove_dir_all(dir).map_err(Into::into))
}
