//! A node with the file that `ankusa init --provider stripe` writes, and its consumers and load generators.

use std::convert::Infallible;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use ankusa_config::cpus;
use ankusa_harness::node::CONFIG_FILE;
use ankusa_harness::{free_address, process};
use anyhow::{Context as _, Result, anyhow};
use serde_json::{Value, json};

use super::ReportArgs;
use super::args::CONNECTIONS_MAX;
use super::error::SizingError;
use super::placement::Placement;
use super::sample::{CpuMark, Sample};
use super::text::count;
use crate::child::{Node, NodePlan, get};
use crate::load::{self, LoadPlan, LoadResult, Pace, Probe, Scheme};
use crate::pipeline::features::ARCHIVE_ROLL_MS;
use crate::pipeline::kafka::{Cluster, Topic, records};
use crate::pipeline::nginx::Nginx;
use crate::pipeline::rig::{PROVIDER_SECRET, RemoveOnDrop, SINK_SECRET, TIMEOUT, drain};
use crate::report::Report;
use crate::sys;

/// The descriptors of each process beside those of the load.
const SPARE_FILES: usize = 1_000;
const KEY_HEADER: &str = "X-Bench-Key";

/// The intake log of a node.
#[derive(Clone, Copy)]
pub(super) enum Log<'a> {
    None,
    Kafka(&'a Cluster),
    Directory,
}

impl Log<'_> {
    pub(super) fn name(self) -> &'static str {
        match self {
            Log::None => "disk",
            Log::Kafka(_) => "Kafka",
            Log::Directory => "log in a directory",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The node takes backups in `disk` mode too, for which `init` sets up none.
    Hold,
    /// The archive writes an object every second, because each round waits for its last one.
    Rounds,
}

/// Holds a channel open until its generator has connected or failed.
struct Connecting(Option<mpsc::Sender<Infallible>>);

impl Probe for Connecting {
    fn connected(&mut self) {
        self.0.take();
    }
}

/// A running node and its consumers.
pub(super) struct Deployed<'a> {
    // The node is dropped before its topic and its directory.
    node: Node,
    plan: NodePlan,
    consumers: Vec<Nginx>,
    args: &'a ReportArgs,
    pub(super) placement: &'a Placement,
    /// How many connections the limit on open files allows.
    pub(super) connections_max: usize,
    purpose: Purpose,
    started: Instant,
    topic: Option<Topic<'a>>,
    _dir: Option<RemoveOnDrop>,
}

impl<'a> Deployed<'a> {
    pub(super) fn start(
        args: &'a ReportArgs,
        log: Log<'a>,
        placement: &'a Placement,
        purpose: Purpose,
    ) -> Result<Deployed<'a>> {
        let files = sys::raise_open_files().context("raising the limit on open files")?;
        let name = format!("{}-{}", log.name().replace(' ', "-"), placement.cores.len());
        let dir = args.data.canonicalize()?.join(name);
        fs::create_dir(&dir).with_context(|| format!("making {}", dir.display()))?;
        let _dir = (!args.keep).then(|| RemoveOnDrop(dir.clone()));
        let sink = free_address()?;
        let consumer = |&cpu: &usize| {
            Nginx::sharing(&args.nginx, &dir.join(format!("consumer-{cpu}")), cpu, sink)
        };
        let consumers = placement.load.iter().map(consumer).collect::<Result<_>>()?;
        let topic = match log {
            Log::Kafka(cluster) => Some(cluster.topic()?),
            Log::None | Log::Directory => None,
        };
        let program = crate::args::program(args.ankusa.as_deref())?.canonicalize()?;
        let mut plan = NodePlan::new(program, dir, placement.cores[0]);
        plan.cores.clone_from(&placement.cores);
        plan.is_floating = true;

        let mut file = with_cpus(&init(&plan, sink, log, topic.as_ref())?, &plan.cores)?;
        if args.bodies.samples().is_some() {
            // Samples repeat, so their key is in a header. The source is the last entry of the file.
            file += &format!("    dedupe: {{ header: {KEY_HEADER} }}\n");
        }
        if purpose == Purpose::Hold && matches!(log, Log::None) {
            let root = plan.dir.join("backups");
            fs::create_dir(&root)?;
            let backup = json!({ "enabled": true, "signing_key": SINK_SECRET, "store": { "type": "local", "root": root } });
            file += &format!("backup: {backup}\n");
        }
        fs::write(plan.dir.join(CONFIG_FILE), file)?;

        let (ingest, admin) = (free_address()?, free_address()?);
        plan.env = environment(&plan.dir, ingest, admin, log, purpose);
        plan.env.extend(topic.iter().flat_map(Topic::environment));
        // The process inherits these CPUs, and runs its background threads on those without a core.
        let allowed = [&placement.cores[..], &placement.background].concat();
        let node = cpus::within(&allowed, || plan.launch(ingest, admin, TIMEOUT))?;
        plan.await_slots(TIMEOUT)?;
        Ok(Deployed {
            node,
            plan,
            consumers,
            args,
            placement,
            connections_max: usize::from(CONNECTIONS_MAX)
                .min(files.saturating_sub(SPARE_FILES) / 2),
            purpose,
            started: Instant::now(),
            topic,
            _dir,
        })
    }

    /// The plan of a load on all generators together. It sends at full speed, unless the caller sets a pace.
    pub(super) fn load(&self, connections: usize) -> Result<LoadPlan, SizingError> {
        if connections > self.connections_max {
            return Err(SizingError::TooFewFiles {
                connections,
                most: self.connections_max,
            });
        }
        let mut plan = LoadPlan::new(self.node.ingest, "/webhooks/demo");
        plan.connections = connections;
        plan.warmup = Duration::ZERO;
        plan.body.sizes = vec![self.args.bodies.mean_bytes()];
        plan.signature = Some((Scheme::Stripe, PROVIDER_SECRET.to_owned()));
        plan.key_header = self.args.bodies.samples().map(|_| KEY_HEADER.to_owned());
        Ok(plan)
    }

    /// Divides a load among the generators, and runs `meanwhile` on this thread, away from the node's cores. It gets
    /// the moment at which the last generator has opened its connections.
    pub(super) fn send<T>(
        &self,
        whole: &LoadPlan,
        meanwhile: impl FnOnce(Instant) -> T,
    ) -> Result<(Vec<LoadResult>, T)> {
        let generators = &self.placement.load;
        let share = |(index, &cpu): (usize, &usize)| LoadPlan {
            core: Some(cpu),
            connections: whole.connections.div_ceil(generators.len()),
            pace: match whole.pace {
                Pace::Open { rate, ramp } => Pace::Open {
                    rate: rate / generators.len() as f64,
                    ramp,
                },
                Pace::Closed => Pace::Closed,
            },
            // Each generator needs its own dedupe keys.
            run: whole.run.wrapping_add(index as u64),
            ..whole.clone()
        };
        let samples = self.args.bodies.samples();
        std::thread::scope(|scope| {
            let (connecting, connected) = mpsc::channel();
            let start = |plan| {
                let mut probe = Connecting(Some(connecting.clone()));
                scope.spawn(move || load::run_with(&plan, samples, &mut probe))
            };
            let threads = Vec::from_iter(generators.iter().enumerate().map(share).map(start));
            drop(connecting);
            let Err(mpsc::RecvError) = connected.recv();
            let observed = cpus::within(&self.placement.background, || meanwhile(Instant::now()));
            let mut loads = Vec::new();
            for thread in threads {
                loads.push(
                    thread
                        .join()
                        .map_err(|_| anyhow!("a load thread panicked"))??,
                );
            }
            Ok((loads, observed))
        })
    }

    /// The hooks that the consumers have received since the start.
    pub(super) fn received(&self) -> Result<u64> {
        self.consumers.iter().map(Nginx::received).sum()
    }

    /// Waits until the node has finished all hooks, and is idle.
    pub(super) fn settle(&self) -> Result<()> {
        drain(&self.node)?;
        self.plan.await_slots(TIMEOUT)
    }

    pub(super) fn sample(&self) -> Result<Sample, SizingError> {
        Sample::parse(&self.get("/metrics")?, self.started.elapsed().as_secs_f64())
    }

    pub(super) fn cpu_mark(&self) -> std::io::Result<CpuMark> {
        let consumers = self.consumers.iter().map(|nginx| nginx.server.pid());
        CpuMark::now(self.placement, self.node.pid(), consumers)
    }

    pub(super) fn segment_bytes(&self) -> Result<f64> {
        let wal: Value = serde_json::from_str(&self.get("/v1/wal")?)?;
        let missing = SizingError::MissingValue {
            name: "segment_bytes",
        };
        Ok(wal["shards"][0]["segment_bytes"].as_f64().ok_or(missing)?)
    }

    /// Says what the node really ran with, and adds the same to the report's JSON. Call it after a load.
    pub(super) fn describe(&self, report: &mut Report) -> Result<String> {
        let status: Value = serde_json::from_str(&self.get("/v1/status")?)?;
        let value = |name| {
            status[name]
                .as_str()
                .ok_or(SizingError::MissingValue { name })
        };
        let (sync, backend) = (value("wal_sync")?, value("io_backend")?);
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let inherited = Vec::from_iter(names.filter(|name| name.starts_with("ANKUSA_")));
        report.extra(
            "node",
            json!({ "wal_sync": sync, "io_backend": backend, "inherited_variables": inherited }),
        );
        let backups = match self.purpose {
            Purpose::Hold => ", with backups to a directory",
            Purpose::Rounds => "",
        };
        let mut text = format!(
            "The node had the settings of ankusa init{backups}, and used wal.sync {sync} and {backend}. The bodies had {} bytes on average.",
            count(self.args.bodies.mean_bytes() as f64)
        );
        if !inherited.is_empty() {
            text += &format!(" Its environment also had {}.", inherited.join(", "));
        }
        match self.topic.as_ref().map(records::newest) {
            None => {}
            Some(Ok(records)) => {
                report.extra(
                    "broker_bytes_per_hook",
                    records.bytes_per_hook.round().into(),
                );
                text += &format!(
                    " In dual mode on Kafka, each replica stored {} bytes per hook.",
                    count(records.bytes_per_hook)
                );
            }
            Some(Err(error)) => report.warn(format!("the size of a record is unknown: {error:#}")),
        }
        Ok(text)
    }

    fn get(&self, path: &str) -> Result<String, SizingError> {
        match get(self.node.admin, path) {
            Ok((200, body)) => Ok(body),
            _ => Err(SizingError::NoAnswer {
                last_line: process::log_tail(&self.plan.dir.join("node.log"), 1),
            }),
        }
    }
}

/// Runs `ankusa init` in the node's directory, and returns the text of its file.
fn init(
    plan: &NodePlan,
    sink: SocketAddr,
    log: Log<'_>,
    topic: Option<&Topic<'_>>,
) -> Result<String> {
    let file = plan.dir.join(CONFIG_FILE);
    let mut command = Command::new(&plan.program);
    command.current_dir(&plan.dir).stdin(Stdio::null());
    command
        .args([
            "init",
            "--provider",
            "stripe",
            "--source",
            "demo",
            "--config",
        ])
        .arg(&file);
    command.args([
        "--to",
        &format!("http://{sink}/in"),
        "--cores",
        &plan.cores.len().to_string(),
    ]);
    if !matches!(log, Log::None) {
        let store = plan.dir.join("store");
        fs::create_dir(&store)?;
        command.arg("--dual").arg(store);
        match topic {
            Some(topic) => command.args(topic.init_options()?),
            None => command.args(["--node-id", "bench"]),
        };
    }
    let output = command.output().context("running `ankusa init`")?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(SizingError::Init { message }.into());
    }
    Ok(fs::read_to_string(file)?)
}

/// Replaces the number of cores in the file of `init` by a list of CPUs.
fn with_cpus(file: &str, cpus: &[usize]) -> Result<String, SizingError> {
    let text = format!("cores: {} }}", cpus.len());
    match file.split_once(&text) {
        Some((before, after)) => Ok(format!("{before}cores: {cpus:?} }}{after}")),
        None => Err(SizingError::UnknownFile { text }),
    }
}

/// The variables that keep the node on loopback and inside `dir`.
fn environment(
    dir: &Path,
    ingest: SocketAddr,
    admin: SocketAddr,
    log: Log<'_>,
    purpose: Purpose,
) -> Vec<(String, String)> {
    let path = |name: &str| dir.join(name).display().to_string();
    let mut variables = vec![
        ("STRIPE_SECRET", PROVIDER_SECRET.to_owned()),
        ("ANKUSA_NODE_DATA_DIR", path("data")),
        ("ANKUSA_HTTP_IP", ingest.ip().to_string()),
        ("ANKUSA_HTTP_PORT", ingest.port().to_string()),
        ("ANKUSA_ADMIN_PORT", admin.port().to_string()),
        (
            "ANKUSA_HTTP_LIMITS_CONNECTIONS",
            (usize::from(CONNECTIONS_MAX) + SPARE_FILES).to_string(),
        ),
    ];
    if matches!(log, Log::None) {
        variables.push(("ANKUSA_ARCHIVE_STORE_ROOT", path("data/archive")));
    }
    if purpose == Purpose::Rounds {
        variables.push(("ANKUSA_ARCHIVE_ROLL_MS", ARCHIVE_ROLL_MS.to_string()));
    }
    Vec::from_iter(
        variables
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value)),
    )
}
