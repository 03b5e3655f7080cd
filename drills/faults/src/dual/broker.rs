//! The `broker` drill: injects one fault after another into three real brokers, under load.
//!
//! While the log cannot confirm, no hook may get a 201, and refusals must be prompt and carry `Retry-After`.
//! The node must accept hooks again within four seconds of an independent producer's first confirmation. With
//! `--short`, both timings are printed but not checked.
//!
//! After each fault, an independent consumer must find every hook acked for this topic. At the end, every
//! acked hook must be delivered. The control acks without waiting for the log, and must be caught while two
//! brokers are down.

mod access;
mod network;
mod troubles;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ankusa_wal::mutations::Mutation;
use anyhow::{Result, bail};
use clap::Args;
use serde_json::Value;

use self::troubles::CONTROLLER;
use super::prober::{BusyMark, Prober, Sample};
use super::topic::{BROKERS, Topic};
use super::{DUAL, kill, send_again, until_ready};
use crate::client::{Load, LoadPlan};
use crate::ledger::Ledger;
use crate::node::{Node, NodePlan, log_tail};
use crate::power::host::Interrupt;
use crate::sink::Sink;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for enough publishes to time out to open the breaker.
const OPENS_WITHIN: Duration = Duration::from_secs(8);
/// The maximum time from the log's recovery to the first 201.
const BACK_WITHIN: Duration = Duration::from_secs(4);
/// The maximum latency of a refusal while the breaker is open. It applies to the 95th percentile, or to the
/// median if the machine's idle share is at most `IDLE_ENOUGH`.
const REFUSED_WITHIN: Duration = Duration::from_millis(5);
const IDLE_ENOUGH: f64 = 0.6;

/// The drill's settings.
#[derive(Args, Clone, Debug)]
pub struct BrokerPlan {
    /// The ankusa binary
    #[arg(long)]
    pub binary: PathBuf,
    /// Path of `drills/kafka`; run `drills/kafka up separate` first
    #[arg(long, default_value = "drills/kafka")]
    pub kafka: PathBuf,
    /// Inject only these faults (comma-separated names)
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Inject only the quick faults. Timings are printed but not checked, because that needs an
    /// idle machine
    #[arg(long, conflicts_with = "only")]
    pub short: bool,
    /// Connect with TLS, a client certificate and a password, and inject access faults
    #[arg(long)]
    pub secure: bool,
    /// Skip the negative control, which needs a binary with the feature mutations
    #[arg(long)]
    pub without_control: bool,
    /// An independent client that reads the topic at the end (`drills/faults/read-topic.py`)
    #[arg(long)]
    pub reader: Option<PathBuf>,
    /// How long all brokers are paused, in seconds
    #[arg(long, default_value_t = 90)]
    pub paused_s: u64,
}

impl BrokerPlan {
    /// A plan that injects all broker faults, using this binary and this broker script.
    pub fn new(binary: &Path, kafka: &Path) -> BrokerPlan {
        BrokerPlan {
            binary: binary.into(),
            kafka: kafka.into(),
            only: Vec::new(),
            short: false,
            secure: false,
            without_control: false,
            reader: None,
            paused_s: 90,
        }
    }
}

type Trouble = fn(&mut Drill) -> Result<String>;

/// All faults, in order. The last ones change the topic permanently.
const TROUBLES: &[(&str, Trouble)] = &[
    ("one-down", Drill::one_down),
    ("two-down", Drill::two_down),
    ("leader-cut-off", Drill::leader_cut_off),
    ("leader-moved", Drill::leader_moved),
    ("broker-full", Drill::broker_full),
    ("reassigned", Drill::reassigned),
    ("address-changed", Drill::address_changed),
    ("bootstrap-gone", Drill::bootstrap_gone),
    ("follower-hung", Drill::follower_hung),
    ("all-paused", Drill::all_paused),
    ("throttled", Drill::throttled),
    ("record-too-large", Drill::record_too_large),
    ("boot-without-brokers", Drill::boot_without_brokers),
    ("retention-passed", Drill::retention_passed),
    ("topic-recreated", Drill::topic_recreated),
    ("setting-changed", Drill::setting_changed),
];

/// The faults that `--short` runs.
const SHORT: &[&str] = &[
    "one-down",
    "two-down",
    "bootstrap-gone",
    "follower-hung",
    "boot-without-brokers",
    "retention-passed",
    "topic-recreated",
    "setting-changed",
];

/// The node's id in the log.
const NODE: &str = "drill-1";

struct Drill {
    plan: BrokerPlan,
    topic: Topic,
    node_plan: NodePlan,
    node: Node,
    ledger: Ledger,
    numbers: Arc<AtomicU64>,
    prober: Prober,
    load: Option<Load>,
    partition: i32,
    /// The allowed redeliveries: those in flight at a kill, and all hooks after a host loss.
    allowed: usize,
    /// Hooks acked before the topic was last emptied or recreated, which it need not contain.
    before: BTreeSet<String>,
}

/// Runs the drill. Prints a line for each fault and one for the control.
pub fn run(plan: &BrokerPlan) -> Result<bool> {
    let (troubles, short) = match plan.secure {
        true => (access::TROUBLES, access::SHORT),
        false => (TROUBLES, SHORT),
    };
    let is_known = |only: &&String| troubles.iter().any(|(name, _)| name == only);
    if let Some(unknown) = plan.only.iter().find(|only| !is_known(only)) {
        let names: Vec<&str> = troubles.iter().map(|(name, _)| *name).collect();
        bail!("unknown fault {unknown}; available: {}", names.join(", "));
    }
    let interrupt = Interrupt::install()?;
    let dir = tempfile::Builder::new().prefix("drill-broker-").tempdir()?;
    let sink = Sink::start()?;
    let mut drill = Drill::start(plan, dir.path().into(), &sink, "")?;
    let mut holds = true;
    for (name, trouble) in troubles {
        let is_left_out = match plan.short {
            true => !short.contains(name),
            false => !plan.only.is_empty() && !plan.only.iter().any(|only| only == name),
        };
        if is_left_out {
            continue;
        }
        let began = Instant::now();
        let result = trouble(&mut drill).and_then(|said| Ok((said, drill.all_in_topic()?)));
        let took = began.elapsed().as_secs();
        match result {
            Ok((said, records)) => {
                println!("broker: {name:20} passed  {took:3} s  {said}; {records}")
            }
            Err(error) => {
                holds = false;
                println!("broker: {name:20} FAILED  {took:3} s  {error:#}");
                let healed = drill.heal();
                interrupt.check()?;
                healed?;
            }
        }
    }
    if let Some(reader) = &plan.reader {
        let said = drill.read_by_others(reader)?;
        println!("broker: an independent client reads {said}");
    }
    holds &= drill.end(&sink)?;
    if plan.secure && plan.only.is_empty() {
        holds &= access::lost_logs(plan)?;
    }
    if !plan.without_control && !plan.secure {
        holds &= control(plan)?;
    }
    if !holds {
        println!("broker: kept {}", dir.keep().display());
    }
    Ok(holds)
}

/// The negative control. The node acks without waiting for the log, so the drill must see a 201 while two
/// brokers are down.
pub fn control(plan: &BrokerPlan) -> Result<bool> {
    let dir = tempfile::Builder::new().prefix("drill-broker-").tempdir()?;
    let sink = Sink::start()?;
    let mut drill = Drill::start(
        plan,
        dir.path().into(),
        &sink,
        Mutation::AckBeforeConfirm.name(),
    )?;
    let down = drill.two_away()?;
    std::thread::sleep(OPENS_WITHIN);
    let acked = drill
        .prober
        .since(down)
        .iter()
        .filter(|s| s.status == 201)
        .count();
    drill.heal()?;
    let word = if acked > 0 { "caught" } else { "MISSED" };
    println!(
        "broker: control ack_before_confirm, two brokers down: {word}: {acked} hooks were acked"
    );
    drill.node.kill()?;
    Ok(acked > 0)
}

impl Drill {
    /// Creates a topic, and starts a node, the load and the prober.
    fn start(plan: &BrokerPlan, dir: PathBuf, sink: &Sink, mutation: &str) -> Result<Drill> {
        static TOPICS: AtomicU64 = AtomicU64::new(1);
        let no = TOPICS.fetch_add(1, Ordering::Relaxed);
        let topic = Topic {
            script: plan.kafka.canonicalize()?,
            name: format!("drill.{}.{no}", std::process::id()),
        };
        topic.topic("create", "")?;
        let kafka = match plan.secure {
            false => format!("{{ brokers: [{BROKERS}] }}"),
            true => {
                let tls = dir.join("tls");
                std::fs::create_dir(&tls)?;
                topic.kafka(&format!("certificate client {}", tls.display()))?;
                access::kafka(&dir)
            }
        };
        let node_plan = NodePlan {
            binary: plan.binary.canonicalize()?,
            dir,
            sink: sink.address(),
            cores: 2,
            segment_bytes: 4 << 20,
            keyed_paused: true,
            more: format!(
                "intake: {{ type: kafka, node_id: {NODE}, topic: {}, kafka: {kafka} }}\n\
                 backup: {{ enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 2h, signing_key: \
                 only-for-a-drill, store: {{ type: local, root: ./backup }} }}",
                topic.name
            ),
        };
        let (ledger, numbers) = (Ledger::default(), Arc::new(AtomicU64::new(1)));
        let node = node_plan.start_ready(&[DUAL, ("ANKUSA_MUTATION", mutation)])?;
        let mut drill = Drill {
            plan: plan.clone(),
            prober: Prober::start(node.address(), ledger.clone(), Arc::clone(&numbers)),
            load: None,
            partition: 0,
            topic,
            node_plan,
            node,
            ledger,
            numbers,
            allowed: 2 * 4096,
            before: BTreeSet::new(),
        };
        drill.load();
        let partition = drill.intake()?["partition"].as_i64();
        drill.partition = partition.unwrap_or_default() as i32;
        Ok(drill)
    }

    fn load(&mut self) {
        let plan = LoadPlan {
            address: self.node.address(),
            connections: 8,
            body_bytes: 600,
            keyed_every: 5,
        };
        let numbers = Arc::clone(&self.numbers);
        self.load = Some(Load::start(plan, self.ledger.clone(), numbers));
    }

    fn intake(&self) -> Result<Value> {
        Ok(super::complete_wal(&self.node_plan)?["intake"].clone())
    }

    /// Waits for a 201 to a hook sent at or after `from`.
    fn accepted(&self, from: Instant, patience: Duration) -> Result<Sample> {
        let end = Instant::now() + patience;
        loop {
            let samples = self.prober.since(from);
            if let Some(first) = samples.iter().find(|s| s.status == 201) {
                return Ok(first.clone());
            }
            Interrupt::check_installed()?;
            if Instant::now() > end {
                let last = samples.last().map(|s| (s.status, s.word.clone()));
                bail!("no 201 in {patience:?}; the last answer: {last:?}");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Checks that every hook sent since `from` got 503 with `Retry-After`, promptly once the breaker opened.
    fn all_refused(&self, from: Instant, busy: &BusyMark) -> Result<String> {
        let samples = self.prober.since(from);
        if let Some(acked) = samples.iter().find(|s| s.status == 201) {
            let after = acked.sent.duration_since(from);
            bail!("a hook sent {after:?} after the log went down got 201");
        }
        if let Some(other) = samples.iter().find(|s| s.status != 503 || !s.retry_after) {
            bail!("not a 503 with Retry-After: {other:?}");
        }
        let open = samples.iter().filter(|s| s.sent >= from + OPENS_WITHIN);
        let mut took: Vec<Duration> = open.map(|s| s.took).collect();
        took.sort();
        let at = |share: usize| took.get(took.len() * share / 100).copied();
        let (Some(p50), Some(p99)) = (at(50), at(99)) else {
            bail!("no request was sent while the breaker was open");
        };
        // On an overloaded machine, some responses wait for a CPU.
        let idle = busy.idle_since();
        let strict = if idle > IDLE_ENOUGH { at(95) } else { at(50) };
        if !self.plan.short && strict > Some(REFUSED_WITHIN) {
            bail!(
                "refusals take {p50:?} (p50), {:?} (p95), {:.0} % idle",
                at(95),
                idle * 100.0
            );
        }
        let count = samples.len();
        Ok(format!(
            "{count} refused, no 201, p50 {p50:.1?} p99 {p99:.1?}"
        ))
    }

    /// Checks that acks resume in time after the log recovers, and waits for all carried hooks to complete.
    fn back(&self) -> Result<String> {
        let confirmed = self.topic.first_confirm(self.partition, WAIT_TIMEOUT)?;
        let first = self.accepted(confirmed - Duration::from_secs(5), WAIT_TIMEOUT)?;
        let ended = first.sent + first.took;
        let late = ended.saturating_duration_since(confirmed);
        if !self.plan.short && late > BACK_WITHIN {
            bail!("accepted again only {late:?} after the first confirm");
        }
        self.drained()?;
        Ok(format!("back {late:.1?} after the first confirm"))
    }

    /// Waits until no hook is carried or stuck.
    fn drained(&self) -> Result<()> {
        let end = Instant::now() + WAIT_TIMEOUT;
        loop {
            let view = self.intake()?;
            if view["carried"] == 0 && view["stuck"] == 0 {
                return Ok(());
            }
            if Instant::now() > end {
                bail!("still pending: {view}");
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Checks that the topic contains every hook acked for it.
    fn all_in_topic(&self) -> Result<String> {
        let acked = super::acked_ids(&self.ledger);
        let ids = self.topic.ids(self.partition)?;
        let wanted = acked.iter().filter(|id| !self.before.contains(*id));
        let absent: Vec<_> = wanted.filter(|id| !ids.contains_key(*id)).collect();
        if !absent.is_empty() {
            bail!(
                "{} acked hooks are not in the topic: {:?}",
                absent.len(),
                absent[0]
            );
        }
        let records: usize = ids.values().sum();
        Ok(format!(
            "{records} records of {} hooks, {} acked",
            ids.len(),
            acked.len()
        ))
    }

    /// Checks with an independent client that every hook acked for this topic is in it, with the body that
    /// was sent.
    fn read_by_others(&self, reader: &Path) -> Result<String> {
        // Copy the ledger first, because the load continues while the client reads.
        let rows = self.ledger.rows();
        let output = Command::new(reader.canonicalize()?)
            .args([BROKERS, &self.topic.name])
            .stderr(Stdio::inherit())
            .output()?;
        let said = String::from_utf8(output.stdout)?;
        if !output.status.success() {
            bail!("{}: {}", reader.display(), output.status);
        }
        let lines = said.lines().map(|line| line.split(' '));
        let read: BTreeMap<&str, &str> = lines
            .filter_map(|mut words| Some((words.next()?, words.next()?)))
            .collect();
        let acked = rows.values().filter_map(|row| Some((row.acked()?, row)));
        let mut same = 0;
        for (id, row) in acked.filter(|(id, _)| !self.before.contains(*id)) {
            let sent = hex::encode(row.sha256);
            match read.get(id) {
                Some(sha256) if **sha256 == *sent => same += 1,
                found => bail!("{id} was acked with body {sent}, but the topic has {found:?}"),
            }
        }
        Ok(format!(
            "{} records of {} hooks; {same} acked hooks match what was sent",
            said.lines().count(),
            read.len()
        ))
    }

    /// Restores the brokers and the topic settings after a failed case or the control.
    fn heal(&self) -> Result<()> {
        for n in [1, 2, 3, CONTROLLER] {
            let _ = self.topic.kafka(&format!("resume {n}"));
        }
        self.topic.kafka("start 1 2 3")?;
        self.topic.kafka("throttle off")?;
        let good = "min.insync.replicas=2 retention.ms=604800000 max.message.bytes=12000000";
        self.topic.topic("set", good)?;
        if self.plan.secure {
            self.heal_access()?;
        }
        self.accepted(Instant::now(), WAIT_TIMEOUT).map(|_| ())
    }

    fn leader(&self) -> Result<u32> {
        let said = self.topic.topic("leader", &self.partition.to_string())?;
        Ok(said.trim().parse()?)
    }

    fn others(&self) -> Result<[u32; 2]> {
        let leader = self.leader()?;
        Ok([leader % 3 + 1, (leader + 1) % 3 + 1])
    }

    /// Restarts the node to deliver everything. Returns whether the verdict passed and both stops were clean.
    fn end(mut self, sink: &Sink) -> Result<bool> {
        if let Some(load) = self.load.take() {
            load.stop();
        }
        drop(self.prober);
        send_again(&self.ledger, self.node.address(), 600)?;
        let is_clean = self.node.stop()?;
        let plan = NodePlan {
            keyed_paused: false,
            ..self.node_plan
        };
        let mut node = plan.start_ready(&[DUAL])?;
        let verdict = kill::delivered(&self.ledger, sink, self.allowed);
        let is_clean = node.stop()? && is_clean;
        println!("broker: {verdict}");
        verdict.print_examples("broker:   ");
        Ok(verdict.holds() && is_clean)
    }
}
