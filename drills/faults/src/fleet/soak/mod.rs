//! Drill `soak`: one node process under mixed load and recurring faults.
//!
//! The run is divided into rounds. Each has one fault, and is drained, judged and then forgotten,
//! so the drill's own memory and disk use do not grow with its duration.

mod descriptors;
mod flat;

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ankusa_harness::{node::metric, process};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

use self::descriptors::Descriptors;
use self::flat::{SAMPLES_MIN, Trend, WARM_UP_SEALS, after_warm_up};
use super::provider::{Provider, Traffic};
use super::{in_directory, until};
use crate::client::post;
use crate::dual::{acked_ids, admin, admin_text, until_ready};
use crate::ledger::{Ledger, body};
use crate::node::{Node, NodePlan};
use crate::oracle::{AGAIN, judge};
use crate::power::host::Interrupt;
use crate::sink::Sink;

const ROUND_MAX: Duration = Duration::from_secs(20);
/// The body sizes of hooks without a dedupe key. One is sent every 100 ms.
const BODY_BYTES: [usize; 8] = [30, 300, 2_000, 300, 20_000, 2_000, 300, 200_000];
/// This many hooks of 100 kB fill the WAL's read cache and create its working set of segments.
const WARM_UP_HOOKS: usize = 480;
/// The default of `history.max_disk_bytes`, and two seals.
const HISTORY_KIB_MAX: u64 = (1024 + 8) << 10;
/// The node seals its history at least every ten minutes.
const SEAL_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// For each core: two sinks with the default `dispatch.concurrency`.
const SINK_CONNECTIONS_MAX: u64 = 2 * 32;
/// Each resource, and the growth that is allowed at any level.
const RESOURCES: [(&str, u64); 3] = [
    ("memory_kib", 8 << 10),
    ("descriptors", 8),
    ("disk_kib", 8 << 10),
];

/// The options of `ankusa-drills soak`.
#[derive(Debug, clap::Args)]
pub struct SoakOptions {
    /// The ankusa binary
    #[arg(long)]
    binary: PathBuf,
    /// How long to run after the warm-up, such as 90s, 30m or 24h; at least 1m
    #[arg(long, default_value = "30m", value_parser = parse_duration)]
    duration: Duration,
    /// Hooks with a dedupe key per second; about 10 others of mixed sizes are added
    #[arg(long, default_value = "200")]
    rate: NonZeroU32,
    /// The warm-up lasts until the history has been sealed this often, which takes millions of hooks
    #[arg(long, default_value_t = WARM_UP_SEALS)]
    warm_up_seals: usize,
}

fn parse_duration(text: &str) -> Result<Duration> {
    let duration: jiff::SignedDuration = text.parse()?;
    ensure!(duration.as_secs() >= 60, "must be at least 1m");
    Ok(duration.unsigned_abs())
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    SinkDown,
    ArchiveDown,
    Freeze,
    AbandonedRequests,
    Reload,
    Kill,
}

/// A restart would hide a leak, so [`Fault::Kill`] comes only after the last sample.
const FAULTS: [Fault; 5] = [
    Fault::SinkDown,
    Fault::ArchiveDown,
    Fault::Freeze,
    Fault::AbandonedRequests,
    Fault::Reload,
];

/// Runs the drill and returns whether it passed.
pub fn run(options: &SoakOptions) -> Result<bool> {
    in_directory("soak", |dir| {
        let mut soak = Soak::start(options, dir)?;
        soak.warm_up()?;
        let started = Instant::now();
        let mut samples = Vec::new();
        let (warm_up_seals, mut warm_since) = (options.warm_up_seals, started);
        while warm_since.elapsed() < options.duration
            || after_warm_up(&samples, warm_up_seals).len() < SAMPLES_MIN
        {
            let fault = FAULTS[samples.len() % FAULTS.len()];
            soak.round(fault).with_context(|| format!("{fault:?}"))?;
            let (sample @ [memory, _, disk], descriptors) = soak.sample()?;
            let history = soak.sample_history()?;
            let seals = soak.seals.len();
            if seals < warm_up_seals {
                warm_since = Instant::now();
            }
            println!(
                "soak: {} s {fault:?}: acked={} seals={seals}/{warm_up_seals} memory_kib={memory} \
                 disk_kib={disk} history_kib={history} {descriptors:?}",
                started.elapsed().as_secs(),
                soak.acked
            );
            samples.push((seals, sample));
        }
        soak.round(Fault::Kill).context("Kill")?;
        ensure!(soak.node.stop()?, "unclean shutdown");
        println!(
            "soak: all {} acked hooks were delivered and archived",
            soak.acked
        );
        let samples = after_warm_up(&samples, warm_up_seals);
        let mut passed = true;
        for (column, (name, margin)) in RESOURCES.into_iter().enumerate() {
            let series: Vec<u64> = samples.iter().map(|(_, sample)| sample[column]).collect();
            let trend = Trend::of(&series, margin).context("too few samples")?;
            let verdict = if trend.is_flat() { "flat" } else { "GROWING" };
            println!(
                "soak: {name}: {verdict}: from {} to {} (at most {})",
                trend.middle, trend.last, trend.limit
            );
            passed &= trend.is_flat();
        }
        Ok(passed)
    })
}

struct Soak {
    plan: NodePlan,
    node: Node,
    sink: Sink,
    rate: NonZeroU32,
    round: Duration,
    /// The requests of the current round.
    ledger: Ledger,
    next_keyed: u64,
    next_plain: u64,
    acked: usize,
    /// The times at which the history was sealed.
    seals: BTreeSet<u64>,
    last_seal: Instant,
}

impl Soak {
    fn start(options: &SoakOptions, dir: &Path) -> Result<Soak> {
        let sink = Sink::start()?;
        // The key table grows until it is full, which must happen during the warm-up.
        let keys = (u64::from(options.rate.get()) * 20).max(1000);
        let plan = NodePlan {
            binary: options.binary.canonicalize().context("--binary")?,
            dir: dir.into(),
            sink: sink.address(),
            cores: 2,
            segment_bytes: 1 << 20,
            keyed_paused: false,
            more: format!(
                "dedupe: {{ max_keys: {keys} }}\n\
                 archive: {{ roll_ms: 300, store: {{ type: local, root: ./archive }} }}\n\
                 backup: {{ enabled: true, wait_for_owner: false, interval_ms: 10s, signing_key: only-for-a-drill, \
                 store: {{ type: local, root: ./backup }} }}"
            ),
        };
        fs::create_dir(dir.join("objects"))?;
        link_archive(dir, "objects")?;
        let node = plan.start_ready(&[])?;
        Ok(Soak {
            plan,
            node,
            sink,
            rate: options.rate,
            round: (options.duration / 20).min(ROUND_MAX),
            ledger: Ledger::default(),
            next_keyed: 1,
            next_plain: 1 << 48,
            acked: 0,
            seals: BTreeSet::new(),
            last_seal: Instant::now(),
        })
    }

    fn warm_up(&mut self) -> Result<()> {
        for _ in 0..WARM_UP_HOOKS {
            self.post_plain(100_000)?;
        }
        self.drain_and_judge()
    }

    /// Sends load, with the fault in the second quarter.
    fn round(&mut self, fault: Fault) -> Result<()> {
        let traffic = Traffic {
            to: self.node.address(),
            rate: self.rate,
            connections: 16,
            events: self.next_keyed..u64::MAX,
            repeats: true,
        };
        let provider = Provider::start(traffic, self.ledger.clone());
        self.send_plain(self.round / 4)?;
        self.inject(fault, self.round / 4)?;
        self.send_plain(self.round / 2)?;
        // A restarted node has another port, which the provider's retries do not reach.
        if !matches!(fault, Fault::Kill) {
            provider.finish()?;
        }
        self.next_keyed = provider.next_event();
        drop(provider);
        self.drain_and_judge()
    }

    fn inject(&mut self, fault: Fault, length: Duration) -> Result<()> {
        match fault {
            Fault::SinkDown => {
                self.sink.stall_after(0);
                self.send_plain(length)?;
                self.sink.resume();
            }
            Fault::ArchiveDown => {
                let before = self.archive_failures()?;
                link_archive(&self.plan.dir, "missing")?;
                self.send_plain(length)?;
                until("a failed archive write", || {
                    Ok(self.archive_failures()? > before)
                })?;
                link_archive(&self.plan.dir, "objects")?;
            }
            Fault::Freeze => {
                process::signal(self.node.process(), libc::SIGSTOP);
                sleep(length);
                process::signal(self.node.process(), libc::SIGCONT);
            }
            Fault::AbandonedRequests => {
                let begin = |_| {
                    let mut stream = TcpStream::connect(self.node.address())?;
                    stream.write_all(b"POST /webhooks/drill HTTP/1.1\r\nHost: drill\r\nContent-Length: 9000\r\n\r\n{")?;
                    Ok(stream)
                };
                let _open = (0..50).map(begin).collect::<Result<Vec<_>>>()?;
                self.send_plain(length)?;
            }
            Fault::Reload => {
                process::signal(self.node.process(), libc::SIGHUP);
                self.send_plain(length)?;
            }
            Fault::Kill => {
                self.node.kill()?;
                self.node = self.plan.start(&[])?;
                until_ready(&mut self.node, &self.plan)?;
            }
        }
        Ok(())
    }

    fn send_plain(&mut self, length: Duration) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < length {
            self.post_plain(BODY_BYTES[self.next_plain as usize % BODY_BYTES.len()])?;
            sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Sends one hook without a dedupe key, on a new connection.
    fn post_plain(&mut self, bytes: usize) -> Result<()> {
        Interrupt::check_installed()?;
        ensure!(!self.node.has_ended()?, "the node exited");
        self.next_plain += 1;
        let body = body(self.next_plain, bytes);
        self.ledger.sending(self.next_plain, &body, None);
        let answer = post(&mut None, self.node.address(), None, &body);
        self.ledger.ended(self.next_plain, answer.ok());
        Ok(())
    }

    fn archive_failures(&self) -> Result<f64> {
        let page = admin_text(&self.plan, "/metrics")?;
        metric(&page, "ankusa_archive_failures_total", "").context("no archive metrics")
    }

    /// Fails unless every hook acked in this round was delivered and archived.
    fn drain_and_judge(&mut self) -> Result<()> {
        until("an empty WAL", || {
            let wal = admin(&self.plan, "/v1/wal")?;
            let shards = wal["shards"].as_array().into_iter().flatten();
            Ok(shards.filter(|shard| shard["hooks"] == 0).count() == self.plan.cores)
        })?;
        let ledger = std::mem::take(&mut self.ledger);
        let verdict = judge(&ledger.rows(), &self.sink.take(), AGAIN);
        ensure!(
            verdict.holds() && verdict.acked > 0,
            "{verdict} {:?}",
            verdict.examples
        );
        let archived = take_archived(&self.plan.dir.join("objects"))?;
        let missing = acked_ids(&ledger).difference(&archived).count();
        ensure!(missing == 0, "{missing} acked hooks are not archived");
        self.acked += verdict.acked;
        Ok(())
    }

    /// Measures the [`RESOURCES`] from outside the node.
    fn sample(&self) -> Result<([u64; 3], Descriptors)> {
        let proc = PathBuf::from(format!("/proc/{}", self.node.process().id()));
        let status = fs::read_to_string(proc.join("status"))?;
        let mut words = status
            .split_whitespace()
            .skip_while(|word| *word != "RssAnon:");
        let memory = words.nth(1).context("no RssAnon")?.parse()?;
        let descriptors = Descriptors::count(&proc, self.sink.address().port())?;
        ensure!(
            descriptors.to_sink <= SINK_CONNECTIONS_MAX * self.plan.cores as u64,
            "too many connections to the sink: {descriptors:?}"
        );
        let mut files = files(&self.plan.data_dir())?;
        files.retain(|file| !file.starts_with(self.history_dir()));
        Ok(([memory, descriptors.others, size_kib(&files)], descriptors))
    }

    /// Counts the seals, and returns the size of the history. It may grow, but only to its limit.
    fn sample_history(&mut self) -> Result<u64> {
        let files = files(&self.history_dir())?;
        // The name of an object is FIRST-LAST-SEALED-NODE-HASH.
        let sealed_ms = |file: &PathBuf| {
            file.file_name()?
                .to_str()?
                .split('-')
                .nth(2)?
                .parse::<u64>()
                .ok()
        };
        for time in files.iter().filter_map(sealed_ms) {
            if self.seals.insert(time) {
                self.last_seal = Instant::now();
            }
        }
        ensure!(
            self.last_seal.elapsed() < SEAL_TIMEOUT,
            "the history is no longer sealed"
        );
        let size = size_kib(&files);
        ensure!(
            size <= HISTORY_KIB_MAX,
            "the history exceeds its limit: {size} KiB"
        );
        Ok(size)
    }

    fn history_dir(&self) -> PathBuf {
        self.plan.data_dir().join("history")
    }
}

fn size_kib(files: &[PathBuf]) -> u64 {
    let sizes = files.iter().flat_map(fs::metadata).map(|file| file.len());
    sizes.sum::<u64>() >> 10
}

/// Atomically points the archive's root at `target`.
fn link_archive(dir: &Path, target: &str) -> Result<()> {
    std::os::unix::fs::symlink(target, dir.join("archive.new"))?;
    Ok(fs::rename(dir.join("archive.new"), dir.join("archive"))?)
}

/// Returns the ids in the archive and deletes its objects.
fn take_archived(root: &Path) -> Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for file in files(root)? {
        if file.extension().is_none_or(|extension| extension != "zst") {
            continue;
        }
        // A copy of the history has the ids too, but not the hooks.
        if !file.to_string_lossy().contains("/.history-") {
            let text = zstd::decode_all(fs::File::open(&file)?)?;
            for line in serde_json::Deserializer::from_slice(&text).into_iter::<Value>() {
                ids.extend(line?["id"].as_str().map(String::from));
            }
        }
        fs::remove_file(file)?;
    }
    Ok(ids)
}

fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        match entry?.path() {
            path if path.is_dir() => found.extend(files(&path)?),
            path => found.push(path),
        }
    }
    Ok(found)
}
