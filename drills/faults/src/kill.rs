//! The `kill` drill: SIGKILL under load, during startup and at failpoints. Every acked hook must eventually
//! be delivered, unaltered and with the id of its ack.
//!
//! A run visits every failpoint in [`points`], in an order that the seed determines. A failpoint that is not
//! reached fails the drill, so that a renamed one cannot go untested.
//!
//! A killed process loses only what it has not passed to the kernel. The power drills cover lost disk caches.

pub mod points;
pub mod state;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::again::ask_again;
use crate::client::{Load, LoadPlan};
use crate::held::late_or_gone;
use crate::ledger::Ledger;
use crate::node::{Node, NodePlan, log_tail};
use crate::oracle::{AGAIN, Verdict, judge};
use crate::rng::Rng;
use crate::sink::Sink;

use points::{Point, Way};

/// The drill stops waiting after this long without a delivery.
const STANDSTILL: Duration = Duration::from_secs(30);

/// Delivery counts as finished after this long without one. Waiting lets redeliveries be counted.
const QUIET: Duration = Duration::from_secs(2);

/// How long the node may take to reach a failpoint.
const POINT_TIMEOUT: Duration = Duration::from_secs(30);

/// The drill's settings.
#[derive(Clone, Debug)]
pub struct KillPlan {
    /// The `ankusa` binary. Failpoints and controls need the `mutations` feature.
    pub binary: PathBuf,
    /// The working directory.
    pub dir: PathBuf,
    /// The random seed.
    pub seed: u64,
    /// The number of kills at random moments under load.
    pub kills: u32,
    /// The number of hooks to ack before each kill.
    pub acked_per_kill: usize,
    /// Cores of the node.
    pub cores: usize,
    /// The mutation to enable, for a negative control.
    pub mutation: Option<String>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct KillReport {
    /// The oracle's verdict.
    pub verdict: Verdict,
    /// The number of kills at random moments under load, at failpoints, and during startup.
    pub kills: (u32, u32, u32),
    /// The failpoints at which the node did not die, each with the reason.
    pub missed: Vec<String>,
}

impl KillReport {
    /// Whether the verdict passed and every failpoint was reached.
    pub fn holds(&self) -> bool {
        self.verdict.holds() && self.missed.is_empty()
    }
}

/// The state of a running drill.
struct Run<'a> {
    plan: &'a KillPlan,
    /// The cores of every second round.
    other_cores: usize,
    node: NodePlan,
    ledger: Ledger,
    numbers: Arc<AtomicU64>,
    rng: Rng,
    kills: (u32, u32, u32),
    missed: Vec<String>,
}

/// Runs the drill, with `other_cores` in every second round.
pub fn run(plan: &KillPlan, other_cores: usize) -> Result<KillReport> {
    let sink = Sink::start()?;
    let mut run = Run {
        plan,
        other_cores,
        node: NodePlan {
            binary: plan.binary.clone(),
            dir: plan.dir.clone(),
            sink: sink.address(),
            cores: plan.cores,
            segment_bytes: 1 << 20,
            // The paused sink keeps a fifth of the hooks undelivered, so they must survive in the store.
            keyed_paused: true,
            more: String::new(),
        },
        ledger: Ledger::default(),
        numbers: Arc::new(AtomicU64::new(1)),
        rng: Rng::new(plan.seed),
        kills: (0, 0, 0),
        missed: Vec::new(),
    };
    match plan.mutation {
        Some(_) => run.random_kills()?,
        None => run.all_kinds()?,
    }
    let (kills, missed) = (run.kills, run.missed);
    let allowed = (kills.0 + kills.1 + kills.2) as usize * AGAIN;
    let verdict = settle(&run.node, &run.ledger, &sink, allowed)?;
    sink.stop();
    Ok(KillReport {
        verdict,
        kills,
        missed,
    })
}

impl Run<'_> {
    /// Runs the negative control, which kills only at random moments.
    fn random_kills(&mut self) -> Result<()> {
        for _ in 0..self.plan.kills {
            self.under_load()?;
        }
        Ok(())
    }

    /// Alternates random kills under load with kills at failpoints and during startup. The failpoints are
    /// distributed over the rounds.
    fn all_kinds(&mut self) -> Result<()> {
        for point in points::POINTS.iter().filter(|p| p.way == Way::FirstBoot) {
            self.die_at(point)?;
        }
        let rounds = self.plan.kills as usize;
        let at_boot = rounds.div_ceil(4);
        let mut boot = points::deal(&mut self.rng, at_boot, |way| way == Way::Boot);
        let is_later = |way| way != Way::Boot && way != Way::FirstBoot;
        let mut later = points::deal(&mut self.rng, rounds.div_ceil(2), is_later);
        for round in 0..rounds {
            self.node.cores = [self.plan.cores, self.other_cores][round % 2];
            self.under_load()?;
            let dealt = match round % 4 {
                0 | 2 => later.pop(),
                1 => boot.pop(),
                _ => None,
            };
            if round % 4 == 1 {
                self.during_boot()?;
            }
            for point in dealt.unwrap_or_default() {
                self.die_at(&point)?;
            }
        }
        self.node.cores = self.plan.cores;
        for point in later.into_iter().chain(boot).flatten() {
            self.die_at(&point)?;
        }
        Ok(())
    }

    fn load(&self, address: std::net::SocketAddr) -> Load {
        let load = LoadPlan {
            address,
            connections: 16,
            body_bytes: 600,
            keyed_every: if self.plan.mutation.is_some() { 0 } else { 5 },
        };
        Load::start(load, self.ledger.clone(), Arc::clone(&self.numbers))
    }

    /// A kill at a random moment after enough hooks were acked.
    fn under_load(&mut self) -> Result<()> {
        let env: Vec<(&str, &str)> = self
            .plan
            .mutation
            .iter()
            .map(|name| ("ANKUSA_MUTATION", name.as_str()))
            .collect();
        let mut node = self.node.start_ready(&env)?;
        let target = self.ledger.acked_count() + self.plan.acked_per_kill;
        let load = self.load(node.address());
        node.wait_acked(&self.ledger, target, Duration::from_secs(120))
            .with_context(|| log_tail(&self.node.log_file()))?;
        std::thread::sleep(Duration::from_micros(self.rng.range(0, 100_000)));
        node.kill()?;
        load.stop();
        self.kills.0 += 1;
        Ok(())
    }

    /// Makes the node kill itself on a randomly chosen pass through `point`.
    fn die_at(&mut self, point: &Point) -> Result<()> {
        let count = self.rng.range(1, point.count_max(self.node.cores));
        let failpoint = format!("{}:{count}", point.name);
        let mut node = self.node.start(&[("ANKUSA_FAILPOINT", &failpoint)])?;
        match self.bring_to(point.way, &mut node) {
            Ok(true) => self.kills.1 += 1,
            Ok(false) => self
                .missed
                .push(format!("{failpoint}: not reached within {POINT_TIMEOUT:?}")),
            Err(error) => self.missed.push(format!("{failpoint}: {error}")),
        }
        node.kill()
    }

    /// Drives the node to its failpoint. Returns true if it killed itself.
    fn bring_to(&mut self, way: Way, node: &mut Node) -> Result<bool> {
        if !node.wait_ready()? {
            return node.has_died();
        }
        match way {
            // Spare slots are created after the node has become ready.
            Way::FirstBoot | Way::Boot => wait_died(node, POINT_TIMEOUT),
            Way::Load => {
                let load = self.load(node.address());
                let died = wait_died(node, POINT_TIMEOUT);
                node.kill()?;
                load.stop();
                died
            }
            Way::Stop => {
                let load = self.load(node.address());
                let some = Duration::from_millis(self.rng.range(100, 800));
                let died = wait_died(node, some);
                if let Ok(false) = died {
                    node.ask_to_stop();
                }
                load.stop();
                match died {
                    Ok(false) => wait_died(node, POINT_TIMEOUT),
                    died => died,
                }
            }
        }
    }

    /// Kills at random moments of a boot, twice in a row.
    fn during_boot(&mut self) -> Result<()> {
        for _ in 0..2 {
            let mut node = self.node.start(&[])?;
            std::thread::sleep(Duration::from_micros(self.rng.range(1_000, 400_000)));
            node.kill()?;
            self.kills.2 += 1;
        }
        Ok(())
    }
}

/// Waits until the node has killed itself. Returns false on timeout, and fails on any other exit.
fn wait_died(node: &mut Node, timeout: Duration) -> Result<bool> {
    let end = Instant::now() + timeout;
    while Instant::now() < end {
        if node.has_died()? {
            return Ok(true);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(false)
}

/// Starts the node a last time, waits for all deliveries, stops it cleanly, and returns the verdict.
fn settle(node_plan: &NodePlan, ledger: &Ledger, sink: &Sink, allowed: usize) -> Result<Verdict> {
    let node_plan = &NodePlan {
        keyed_paused: false,
        ..node_plan.clone()
    };
    let mut node = node_plan.start_ready(&[])?;
    let asked = ask_again(node.address(), &ledger.rows());
    let (mut last, mut since) = (sink.count(), Instant::now());
    while since.elapsed() < STANDSTILL {
        std::thread::sleep(Duration::from_millis(100));
        let now = sink.count();
        if now != last {
            (last, since) = (now, Instant::now());
        }
        let is_complete = || judge(&ledger.rows(), &sink.delivered(), allowed).missing == 0;
        if since.elapsed() > QUIET && (node.is_drained() || is_complete()) {
            break;
        }
    }
    node.stop_cleanly()?;
    let (rows, delivered) = (ledger.rows(), sink.delivered());
    let mut verdict = judge(&rows, &delivered, allowed);
    verdict.add(asked);
    if verdict.missing > 0 {
        let (dir, segment) = (node_plan.data_dir(), node_plan.segment_bytes);
        let what = late_or_gone(&rows, &delivered, &dir, segment);
        verdict.examples.insert(0, what);
    }
    Ok(verdict)
}
