//! Starts the consumer and the subjects, and sends them signed hooks.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::CommonArgs;
use super::bodies::Bodies;
use super::nginx::Nginx;
use crate::args::fresh_dir;
use crate::child::{Child, Node, NodePlan};
use crate::ingest::node_subject;
use crate::load::{LoadPlan, LoadResult, Pace, Scheme, Stop};
use crate::measure::{Measured, Round, Subject, measure, measure_with};

pub(crate) const SINK_SECRET: &str = "whsec_b25seS1mb3ItYS1iZW5jaG1hcmstMDEyMzQ1Njc4OQ==";
pub(crate) const PROVIDER_SECRET: &str = "only-for-a-benchmark";

/// The names of the subjects that run `--ankusa` and `--baseline`.
pub(super) const OWN: &str = "ankusa";
pub(super) const BASELINE: &str = "baseline";

/// Limit of every wait for a node.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

/// What all parts share.
pub(super) struct Rig<'a> {
    pub(super) args: &'a CommonArgs,
    pub(super) consumer: Nginx,
    plan: NodePlan,
    directories: Cell<usize>,
}

/// A node that is not started yet.
pub(super) struct Setup {
    pub(super) name: String,
    pub(super) plan: NodePlan,
    /// Top-level configuration keys beyond those of the plan.
    pub(super) config: Value,
}

/// A running subject.
pub(super) struct Running {
    pub(super) subject: Subject,
    /// What [`Running::measure`] sends, if that is a set of samples.
    pub(super) bodies: Bodies,
    process: Process,
}

enum Process {
    // The node is dropped before its directory.
    Node {
        node: Node,
        setup: Box<Setup>,
        _dir: Option<RemoveOnDrop>,
    },
    Proxy {
        _nginx: Nginx,
    },
    /// A server that delivers nothing.
    Other {
        _child: Child,
    },
}

pub(crate) struct RemoveOnDrop(pub(crate) PathBuf);

impl RemoveOnDrop {
    /// An empty directory in `/dev/shm`.
    pub(super) fn in_memory(name: &str) -> Result<RemoveOnDrop> {
        let path = format!("/dev/shm/ankusa-bench-{name}-{}", std::process::id());
        fresh_dir(path.as_ref()).map(RemoveOnDrop)
    }
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The settings of a GitHub source that delivers to `consumer`.
pub(super) fn source(consumer: SocketAddr) -> Value {
    json!({
        "verify": { "type": "github", "secret": PROVIDER_SECRET },
        "dedupe": { "header": "X-GitHub-Delivery" },
        "sinks": [{ "name": "app", "type": "http", "url": format!("http://{consumer}/in"), "secret": SINK_SECRET }],
    })
}

impl<'a> Rig<'a> {
    pub(super) fn start(args: &'a CommonArgs) -> Result<Rig<'a>> {
        crate::sys::raise_open_files().context("raising the limit on open files")?;
        let plan = args.node.plan(args.bench.server_core)?;
        let consumer = Nginx::start(
            &args.nginx,
            &plan.dir.with_file_name("consumer"),
            args.bench.load_core,
            None,
        )?;
        Ok(Rig {
            args,
            consumer,
            plan,
            directories: Cell::new(0),
        })
    }

    /// An unused path in the data directory.
    pub(super) fn directory(&self) -> PathBuf {
        let number = self.directories.replace(self.directories.get() + 1);
        self.plan.dir.with_file_name(format!("subject-{number}"))
    }

    /// A node with default settings.
    pub(super) fn setup(&self, name: &str) -> Setup {
        Setup {
            name: name.to_owned(),
            plan: NodePlan {
                dir: self.directory(),
                ..self.plan.clone()
            },
            config: json!({ "sources": { "demo": source(self.consumer.server.address) } }),
        }
    }

    /// The node, its variants, and last the baseline.
    pub(super) fn setups(&self) -> Vec<Setup> {
        let mut setups = vec![self.setup(OWN)];
        for variant in &self.args.variant {
            let mut setup = self.setup(&variant.name);
            setup.plan.env.clone_from(&variant.env);
            setups.push(setup);
        }
        if let Some(program) = &self.args.baseline {
            let mut setup = self.setup(BASELINE);
            setup.plan.program.clone_from(program);
            setups.push(setup);
        }
        setups
    }

    pub(super) fn node(&self, setup: Setup) -> Result<Running> {
        let node = setup.start()?;
        let _dir = (!self.args.node.keep).then(|| RemoveOnDrop(setup.plan.dir.clone()));
        Ok(Running {
            subject: self.subject(&setup, &node),
            bodies: self.args.bodies[0].clone(),
            process: Process::Node {
                node,
                setup: Box::new(setup),
                _dir,
            },
        })
    }

    pub(super) fn subject(&self, setup: &Setup, node: &Node) -> Subject {
        Subject {
            name: setup.name.clone(),
            ..node_subject(node, &self.args.node.data)
        }
    }

    /// Starts the nodes and, as the last subject, the proxy.
    pub(super) fn beside_proxy(&self, setups: Vec<Setup>) -> Result<Vec<Running>> {
        let nodes = setups.into_iter().map(|setup| self.node(setup));
        let mut all = nodes.collect::<Result<Vec<_>>>()?;
        let upstream = Some(self.consumer.server.address);
        let nginx = Nginx::start(
            &self.args.nginx,
            &self.directory(),
            self.args.bench.server_core,
            upstream,
        )?;
        all.push(Running {
            subject: Subject {
                name: "nginx".to_owned(),
                address: nginx.server.address,
                path: "/webhooks/demo".to_owned(),
                pid: nginx.server.pid(),
                device: None,
            },
            bodies: self.args.bodies[0].clone(),
            process: Process::Proxy { _nginx: nginx },
        });
        Ok(all)
    }

    /// Starts a server on the node's CPU. It must print `listening ADDRESS`.
    pub(super) fn without_consumer(&self, name: &str, command: Command) -> Result<Running> {
        let (child, address) = Child::start_server(command, name, self.args.bench.server_core)?;
        Ok(Running {
            subject: Subject {
                name: name.to_owned(),
                address,
                path: "/webhooks/demo".to_owned(),
                pid: child.pid(),
                device: None,
            },
            bodies: self.args.bodies[0].clone(),
            process: Process::Other { _child: child },
        })
    }

    /// The rounds of a measurement, with the first body size.
    pub(super) fn rounds(&self) -> impl Iterator<Item = Round> {
        (1..=self.args.bench.rounds as usize).map(|number| self.round(number))
    }

    pub(super) fn round(&self, number: usize) -> Round {
        self.args.bench.round(
            number,
            self.args.connections,
            self.args.bodies[0].mean_bytes(),
        )
    }
}

impl Setup {
    pub(super) fn sink(&mut self) -> &mut Value {
        &mut self.config["sources"]["demo"]["sinks"][0]
    }

    pub(super) fn paused(mut self) -> Setup {
        self.sink()["paused"] = true.into();
        self
    }

    /// Starts the node and waits until it has made its spare slots.
    pub(super) fn start(&self) -> Result<Node> {
        let node = self.start_until_ready()?;
        self.plan.await_slots(TIMEOUT)?;
        Ok(node)
    }

    /// Starts the node and returns as soon as it is ready.
    pub(super) fn start_until_ready(&self) -> Result<Node> {
        let keys = self.config.as_object().into_iter().flatten();
        let yaml: String = keys
            .map(|(key, value)| format!("{key}: {value}\n"))
            .collect();
        self.plan
            .start_with(&yaml, TIMEOUT)
            .with_context(|| format!("starting {}", self.name))
    }
}

impl Running {
    pub(super) fn measure(&self, plan: &LoadPlan) -> Result<Measured> {
        Ok(measure_with(&self.subject, plan, self.bodies.samples())?)
    }

    /// Measures one round at a constant rate.
    pub(super) fn at_rate(&self, round: &Round, rate: u32) -> Result<Measured> {
        self.measure(&open_loop(&self.subject, round, rate))
    }

    pub(super) fn node(&self) -> Result<&Node> {
        match &self.process {
            Process::Node { node, .. } => Ok(node),
            Process::Proxy { .. } | Process::Other { .. } => {
                anyhow::bail!("{} is not a node", self.subject.name)
            }
        }
    }

    /// The value of a metric that the node must have.
    pub(super) fn metric(&self, name: &str) -> Result<f64> {
        self.node()?
            .metric(name, "")
            .with_context(|| format!("the node does not report {name}"))
    }

    /// Whether the consumer receives the hooks that this subject acknowledges.
    pub(super) fn delivers(&self) -> bool {
        match &self.process {
            Process::Node { setup, .. } => {
                setup.config["sources"]["demo"]["sinks"][0]["paused"] != true
            }
            Process::Proxy { .. } => true,
            Process::Other { .. } => false,
        }
    }

    /// Waits until the node has finished all hooks, unless its sink is paused, and is idle.
    pub(super) fn settle(&self) -> Result<()> {
        let Process::Node { node, setup, .. } = &self.process else {
            return Ok(());
        };
        if self.delivers() {
            drain(node)?;
        }
        setup.plan.await_slots(TIMEOUT)
    }
}

/// Sends exactly `hooks` hooks at full speed.
pub(super) fn fill(subject: &Subject, round: &Round, hooks: u64) -> Result<()> {
    let mut plan = closed_loop(subject, round);
    plan.stop = Stop::Count(hooks);
    let load = measure(subject, &plan)?.load;
    ensure!(
        load.acked.len() == hooks,
        "{} refused hooks: {:?}",
        subject.name,
        load.outcomes
    );
    Ok(())
}

/// Waits until the store has no live hook.
pub(crate) fn drain(node: &Node) -> Result<()> {
    wait_for("the backlog to drain", || is_drained(node))
}

/// Whether the store has no live hook.
pub(super) fn is_drained(node: &Node) -> Result<bool> {
    Ok(node.live_hooks().context("the node does not answer")? == 0)
}

/// Signed hooks with unique keys at full speed, without a warm-up.
pub(super) fn closed_loop(subject: &Subject, round: &Round) -> LoadPlan {
    LoadPlan {
        signature: Some((Scheme::Github, PROVIDER_SECRET.to_owned())),
        key_header: Some("X-GitHub-Delivery".to_owned()),
        warmup: Duration::ZERO,
        ..subject.plan(round)
    }
}

/// Like [`Running::at_rate`], always with bodies of the round's size.
pub(super) fn at_rate(subject: &Subject, round: &Round, rate: u32) -> Result<Measured> {
    Ok(measure(subject, &open_loop(subject, round, rate))?)
}

pub(super) fn open_loop(subject: &Subject, round: &Round, rate: u32) -> LoadPlan {
    LoadPlan {
        pace: Pace::Open {
            rate: rate.into(),
            ramp: Duration::ZERO,
        },
        warmup: round.warmup,
        ..closed_loop(subject, round)
    }
}

/// Polls `is_done` every 5 ms.
pub(crate) fn wait_for(what: &str, is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    poll_every(Duration::from_millis(5), what, is_done)
}

/// Like [`wait_for`], with another interval.
pub(super) fn poll_every(
    interval: Duration,
    what: &str,
    mut is_done: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let start = Instant::now();
    while !is_done()? {
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(interval);
    }
    Ok(())
}

/// Adds a warning if requests were due but never sent.
pub(super) fn warn_unsent(report: &mut crate::report::Report, name: &str, load: &LoadResult) {
    if load.unsent > 0 {
        report.warn(format!(
            "{name}: the rate was not held, and the latencies leave out requests that were never sent"
        ));
    }
}

/// Fails if nothing was acked, and adds a warning if something was refused.
pub(super) fn check(
    report: &mut crate::report::Report,
    name: &str,
    measured: &Measured,
) -> Result<()> {
    check_load(report, name, &measured.load)
}

/// Like [`check`], for the result of a generator alone.
pub(crate) fn check_load(
    report: &mut crate::report::Report,
    name: &str,
    load: &LoadResult,
) -> Result<()> {
    ensure!(
        !load.acked.is_empty() && !load.cut_short,
        "{name} failed: {:?}",
        load.outcomes
    );
    warn_unsent(report, name, load);
    for (outcome, _) in &load.outcomes {
        if !(200..300).contains(&outcome.status) {
            report.warn(format!(
                "{name}: requests were refused with {} {}",
                outcome.status, outcome.word
            ));
        }
    }
    Ok(())
}
