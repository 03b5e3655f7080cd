//! The `kill --dual` drill: SIGKILL under load, during startup and at failpoints. Every few kills the data
//! directory is deleted, and the node recovers from a backup and the intake log, or from the log alone.
//!
//! Every acked hook must be in the log, and be delivered unaltered with the id of its ack. Hooks with a
//! dedupe key go to a sink that is paused until the end, so that every host loss includes hooks that only the
//! backup or the log can restore.

mod heal;
mod named;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ankusa_wal::mutations::Mutation;
use anyhow::{Context, Result, bail};

use super::{DUAL, IN_FILES, acked_ids, command, records, remove, send_again};
use crate::client::{Load, LoadPlan};
use crate::ledger::Ledger;
use crate::node::{Node, NodePlan, log_tail};
use crate::oracle::{Verdict, judge};
use crate::rng::Rng;
use crate::sink::Sink;

const BODY_BYTES: usize = 600;
/// The load's connections. A hook in flight on each at a kill may be delivered without an ack.
const CONNECTIONS: usize = 16;
/// The pause between two hooks of a connection. An unlimited load starves the backup, which has a low
/// priority, above all if the cores share CPUs.
const PAUSE_PER_CORE: Duration = Duration::from_millis(5);
/// The redeliveries allowed per kill: deliveries in flight, plus results that are not yet written.
const AGAIN_PER_KILL: u64 = 2 * 4096;
/// Every n-th kill also deletes the data directory.
const LOSS_EVERY: u32 = 3;
/// The timeout of a wait for acks.
const WAIT: Duration = Duration::from_secs(60);

/// The drill's settings.
#[derive(Clone, Debug)]
pub struct DualPlan {
    /// The `ankusa` binary, built with the feature `mutations` for the controls.
    pub binary: PathBuf,
    /// The working directory.
    pub dir: PathBuf,
    /// The random seed.
    pub seed: u64,
    /// The number of kills under load.
    pub kills: u32,
    /// The number of hooks to ack before each kill.
    pub acked_per_kill: usize,
    /// Cores of the node.
    pub cores: usize,
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct DualReport {
    /// The oracle's verdict.
    pub verdict: Verdict,
    /// Kills under load, during boots and during restores.
    pub kills: (u32, u32, u32),
    /// Host losses recovered from a backup and the log, and from the log alone.
    pub losses: (u32, u32),
    /// Acked hooks that are missing from the log.
    pub not_in_log: usize,
    /// The number of records in the log, and of distinct hooks.
    pub records: (usize, usize),
    /// Hooks with a dedupe key that were resent after a kill.
    pub again: usize,
    /// Kills at failpoints.
    pub named: u32,
    /// The failpoints that were not reached.
    pub missed: Vec<String>,
}

impl DualReport {
    /// Whether the drill passed.
    pub fn holds(&self) -> bool {
        self.verdict.holds() && self.not_in_log == 0 && self.missed.is_empty()
    }
}

struct Run<'a> {
    plan: &'a DualPlan,
    node: NodePlan,
    ledger: Ledger,
    numbers: Arc<AtomicU64>,
    rng: Rng,
    report: DualReport,
    /// The next request number at the time that the last backup was requested.
    backed_up: Option<u64>,
    /// The allowed redeliveries.
    allowed: u64,
    /// Hooks without a key that were acked before the log was last recreated. They may have been delivered
    /// already, so the new log need not contain them.
    before: BTreeSet<String>,
    /// How often the log was recreated.
    anew: u64,
}

/// Runs the drill.
pub fn run(plan: &DualPlan) -> Result<DualReport> {
    let sink = Sink::start()?;
    let mut run = Run::new(plan, &sink);
    for round in 1..=plan.kills {
        run.round(round).with_context(|| format!("round {round}"))?;
        run.named_points(round, plan.kills)
            .with_context(|| format!("after round {round}"))?;
        eprintln!(
            "kill --dual: round {round} of {}: acked={}",
            plan.kills,
            run.ledger.acked_count()
        );
    }
    run.log_made_anew()?;
    run.publish_again()?;
    run.settle(&sink)?;
    let log = records::ids(&plan.dir.join("data.intake"))?;
    let acked = acked_ids(&run.ledger);
    let wanted = acked.iter().filter(|id| !run.before.contains(*id));
    let absent = wanted.filter(|id| !log.contains_key(*id));
    run.report.not_in_log = absent.count();
    run.report.records = (log.values().sum(), log.len());
    sink.stop();
    Ok(run.report)
}

impl Run<'_> {
    fn new<'a>(plan: &'a DualPlan, sink: &Sink) -> Run<'a> {
        Run {
            plan,
            node: NodePlan {
                binary: plan.binary.clone(),
                dir: plan.dir.clone(),
                sink: sink.address(),
                cores: plan.cores,
                segment_bytes: 1 << 20,
                keyed_paused: true,
                more: IN_FILES.into(),
            },
            ledger: Ledger::default(),
            numbers: Arc::new(AtomicU64::new(1)),
            rng: Rng::new(plan.seed),
            report: DualReport::default(),
            backed_up: None,
            allowed: 0,
            before: BTreeSet::new(),
            anew: 0,
        }
    }

    fn number(&self) -> u64 {
        self.numbers.load(Ordering::Relaxed)
    }

    fn load(&self, node: &Node) -> Load {
        let load = LoadPlan {
            address: node.address(),
            connections: CONNECTIONS,
            body_bytes: BODY_BYTES,
            keyed_every: 3,
        };
        Load::start_paced(
            load,
            self.ledger.clone(),
            Arc::clone(&self.numbers),
            PAUSE_PER_CORE * self.plan.cores as u32,
        )
    }

    /// Sets the test log's behavior by replacing its control file.
    fn log_does(&self, order: &str) -> Result<()> {
        let dir = self.plan.dir.join("data.intake");
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("control.new"), order)?;
        Ok(fs::rename(dir.join("control.new"), dir.join("control"))?)
    }

    fn round(&mut self, round: u32) -> Result<()> {
        let began = self.number();
        let mut node = self.node.start_ready(&[DUAL])?;
        self.report.again += send_again(&self.ledger, node.address(), BODY_BYTES)?;
        let weather = self.weather();
        self.log_does(&weather)?;
        let load = self.load(&node);
        self.until_acked(self.plan.acked_per_kill / 2, &mut node)?;
        if !round.is_multiple_of(LOSS_EVERY) {
            let number = self.number();
            command(&self.node, &["backup", "now"])?;
            self.backed_up = Some(number);
        }
        if self.rng.range(0, 2) == 0 {
            self.log_does("refuse")?;
            std::thread::sleep(Duration::from_millis(self.rng.range(50, 400)));
            if self.rng.range(0, 1) == 0 {
                self.log_does(&weather)?;
            }
        }
        if fs::read(self.plan.dir.join("data.intake/control"))? != b"refuse" {
            self.until_acked(self.plan.acked_per_kill / 2, &mut node)?;
        }
        std::thread::sleep(Duration::from_micros(self.rng.range(0, 100_000)));
        node.kill()?;
        load.stop();
        self.log_does("")?;
        self.report.kills.0 += 1;
        self.allowed += (self.number() - began).min(AGAIN_PER_KILL);
        if round.is_multiple_of(LOSS_EVERY) {
            self.lose_host()?;
        }
        if round.is_multiple_of(2) || round.is_multiple_of(LOSS_EVERY) {
            self.during_boot()?;
        }
        Ok(())
    }

    /// Picks the log's behavior for a round: slow in a quarter of them, otherwise normal.
    fn weather(&mut self) -> String {
        match self.rng.range(0, 3) {
            0 => format!("latency_ms {}", self.rng.range(1, 60)),
            _ => String::new(),
        }
    }

    fn until_acked(&self, more: usize, node: &mut Node) -> Result<()> {
        node.wait_acked(&self.ledger, self.ledger.acked_count() + more, WAIT)
    }

    /// Deletes the data directory. Losses alternate: either the backups are deleted too and the log must have
    /// everything, or the last backup is restored, after a first restore has been killed.
    fn lose_host(&mut self) -> Result<()> {
        remove(&self.node.data_dir())?;
        let (restored, replayed) = self.report.losses;
        match self.backed_up.filter(|_| restored < replayed) {
            Some(number) => {
                self.allowed += self.number() - number;
                self.kill_a_restore()?;
                remove(&self.node.data_dir())?;
                command(&self.node, &["restore"])?;
                self.report.losses.0 += 1;
            }
            None => {
                remove(&self.plan.dir.join("backup"))?;
                self.backed_up = None;
                self.allowed += self.number();
                self.report.losses.1 += 1;
            }
        }
        Ok(())
    }

    fn kill_a_restore(&mut self) -> Result<()> {
        let mut restore = std::process::Command::new(&self.node.binary)
            .args(["restore", "--config", "ankusa.yml"])
            .current_dir(&self.node.dir)
            .env(DUAL.0, DUAL.1)
            .stdin(std::process::Stdio::null())
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()?;
        std::thread::sleep(Duration::from_micros(self.rng.range(1_000, 150_000)));
        restore.kill()?;
        restore.wait()?;
        self.report.kills.2 += 1;
        Ok(())
    }

    /// Kills the node twice at random moments of a startup that replays the log.
    fn during_boot(&mut self) -> Result<()> {
        for _ in 0..2 {
            let mut node = self.node.start(&[DUAL])?;
            std::thread::sleep(Duration::from_micros(self.rng.range(1_000, 600_000)));
            if node.has_ended()? {
                bail!("the node exited:\n{}", log_tail(&self.node.log_file()));
            }
            node.kill()?;
            self.report.kills.1 += 1;
            self.allowed += (CONNECTIONS * 16) as u64;
        }
        Ok(())
    }

    /// Starts the node once more with the sink paused. Hooks that wait for that sink must be in the new log
    /// when startup ends. Hooks that startup delivers before it has read the log need not be.
    fn publish_again(&mut self) -> Result<()> {
        let mut node = self.node.start_ready(&[DUAL])?;
        node.stop_cleanly()
    }

    /// Starts the node with no sink paused, waits for all deliveries, records the verdict and stops it.
    fn settle(&mut self, sink: &Sink) -> Result<()> {
        let plan = NodePlan {
            keyed_paused: false,
            ..self.node.clone()
        };
        let mut node = plan.start_ready(&[DUAL])?;
        self.report.again += send_again(&self.ledger, node.address(), BODY_BYTES)?;
        self.report.verdict = delivered(&self.ledger, sink, self.allowed as usize);
        node.stop_cleanly()
    }
}

/// Waits until all acked hooks are delivered or deliveries stall, and returns the verdict.
pub(super) fn delivered(ledger: &Ledger, sink: &Sink, allowed: usize) -> Verdict {
    let (mut last, mut since) = (sink.count(), Instant::now());
    loop {
        std::thread::sleep(Duration::from_millis(300));
        let now = sink.count();
        if now != last {
            (last, since) = (now, Instant::now());
        }
        // Before the verdict, which can take seconds during which deliveries continue.
        let quiet = since.elapsed();
        if quiet <= Duration::from_secs(2) {
            continue;
        }
        let verdict = judge(&ledger.rows(), &sink.delivered(), allowed);
        if quiet > Duration::from_secs(8) || verdict.missing == 0 {
            return verdict;
        }
    }
}

/// The variants of the host-loss control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// The node acks before the log has confirmed, and must lose hooks.
    AckBeforeConfirm,
    /// The node runs in `disk` mode, without a log, and must lose hooks.
    Disk,
    /// The unmodified node in `dual` mode, which must lose nothing.
    Kept,
}

/// Sends load while the log confirms nothing, then loses the host. The verdict counts the acked hooks that
/// are missing afterwards.
pub fn control(plan: &DualPlan, control: Control) -> Result<Verdict> {
    let sink = Sink::start()?;
    let mode = match control {
        Control::Disk => (DUAL.0, "disk"),
        Control::AckBeforeConfirm | Control::Kept => DUAL,
    };
    let mutation = match control {
        Control::AckBeforeConfirm => ("ANKUSA_MUTATION", Mutation::AckBeforeConfirm.name()),
        Control::Disk | Control::Kept => ("ANKUSA_MUTATION", ""),
    };
    let run = Run::new(plan, &sink);
    let node_plan = run.node.clone();
    let mut node = node_plan.start_ready(&[mode, mutation])?;
    run.log_does("silent")?;
    std::thread::sleep(Duration::from_millis(200));
    let load = run.load(&node);
    std::thread::sleep(Duration::from_millis(800));
    node.kill()?;
    load.stop();
    run.log_does("")?;
    remove(&node_plan.data_dir())?;
    // `serve` would restore the backup taken at startup, which may contain the hooks.
    remove(&node_plan.dir.join("backup"))?;
    let after = NodePlan {
        keyed_paused: false,
        ..node_plan
    };
    let mut node = after.start_ready(&[mode])?;
    let verdict = delivered(&run.ledger, &sink, usize::MAX);
    node.stop()?;
    sink.stop();
    Ok(verdict)
}
