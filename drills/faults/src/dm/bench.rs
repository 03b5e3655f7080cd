//! A client, a sink and a node whose data directory is on a block device of its own.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use ankusa_harness::http;
use ankusa_harness::node::SYNC_VARIABLE;
use ankusa_wal::SyncMode;
use ankusa_wal::disk::flush;
use anyhow::{Context, Result, bail, ensure};

use crate::client::{Load, LoadPlan};
use crate::dual::{DUAL, came_back, dual_node};
use crate::held::late_or_gone;
use crate::ledger::Ledger;
use crate::node::{Node, NodePlan, log_tail};
use crate::oracle::{AGAIN, Verdict, judge};
use crate::power::host::{FsKind, Interrupt, Mounted, make_fs};
use crate::sink::Sink;

/// The segment size. It is small, so that segments rotate and slots and checkpoints are created.
pub const SEGMENT_BYTES: u64 = 1 << 20;
const BODY_BYTES: usize = 3000;
pub(super) const CONNECTIONS: usize = 32;
/// After this long without a delivery, undelivered hooks count as missing. It exceeds the retry delay of an
/// attempt that failed on a slow guest.
const STANDSTILL: Duration = Duration::from_secs(60);
/// The default timeout of a wait. It allows for a guest without hardware acceleration.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// The test setup. Dropping it first kills the node and unmounts the file system.
pub struct Bench {
    load: Option<Load>,
    node: Option<Node>,
    mounted: Option<Mounted>,
    device: PathBuf,
    fs: FsKind,
    pub mutation: Option<&'static str>,
    /// The node's `wal.sync`, if it is set.
    pub sync_setting: Option<SyncMode>,
    /// A start fails if the node reports another mode.
    pub expected_sync: Option<SyncMode>,
    pub plan: NodePlan,
    /// The client's requests and responses.
    pub ledger: Ledger,
    numbers: Arc<AtomicU64>,
    pub sink: Sink,
    pub interrupt: Interrupt,
    pub body_bytes: usize,
    pub wait_timeout: Duration,
    crashes: usize,
    pub dual: bool,
    /// Hooks recovered from the intake log at startup.
    pub came_back: u64,
}

impl Bench {
    /// Creates a file system on `device` and starts the sink.
    pub fn new(
        binary: &Path,
        dir: &Path,
        (device, fs): (&Path, FsKind),
        mutation: Option<&'static str>,
        dual: bool,
        interrupt: &Interrupt,
    ) -> Result<Bench> {
        make_fs(fs, device)?;
        let sink = Sink::start()?;
        let mut plan = NodePlan {
            binary: binary.into(),
            dir: dir.into(),
            sink: sink.address(),
            cores: 1,
            segment_bytes: SEGMENT_BYTES,
            keyed_paused: true,
            more: String::new(),
        };
        if dual {
            plan = dual_node(plan);
        }
        Ok(Bench {
            load: None,
            node: None,
            mounted: None,
            device: device.into(),
            fs,
            mutation,
            sync_setting: None,
            expected_sync: None,
            plan,
            ledger: Ledger::default(),
            numbers: Arc::new(AtomicU64::new(1)),
            sink,
            interrupt: interrupt.clone(),
            body_bytes: BODY_BYTES,
            wait_timeout: WAIT_TIMEOUT,
            crashes: 0,
            dual,
            came_back: 0,
        })
    }

    /// Keeps the node's history off the disk. Its syncs flush the whole device, and would hide a
    /// missing sync of the WAL.
    pub fn disable_disk_history(&mut self) {
        self.plan
            .more
            .insert_str(0, "history: { max_disk_bytes: 0 }\n");
    }

    /// Mounts the file system.
    pub fn mount(&mut self) -> Result<()> {
        let mounted = Mounted::mount(self.fs, &self.device, &self.plan.data_dir())?;
        self.mounted = Some(mounted);
        Ok(())
    }

    /// Unmounts the file system.
    pub fn unmount(&mut self) {
        self.mounted = None;
    }

    /// Completes a power cut: kills the node, stops the load and unmounts the file system.
    pub fn die(&mut self) -> Result<()> {
        if let Some(mut node) = self.node.take() {
            node.kill()?;
        }
        if let Some(load) = self.load.take() {
            load.stop();
        }
        self.mounted = None;
        self.crashes += 1;
        Ok(())
    }

    /// Starts the node; the sink of the source `keyed` may be paused.
    pub fn start(&mut self, keyed_paused: bool) -> Result<()> {
        let env: Vec<(&str, &str)> = self
            .mutation
            .iter()
            .map(|name| ("ANKUSA_MUTATION", *name))
            .chain(self.sync_setting.map(|mode| (SYNC_VARIABLE, mode.name())))
            .chain(self.dual.then_some(DUAL))
            .collect();
        let plan = NodePlan {
            keyed_paused,
            ..self.plan.clone()
        };
        self.node = Some(plan.start_ready(&env)?);
        self.expected_sync
            .map_or(Ok(()), |mode| self.check_sync(mode))
    }

    fn check_sync(&self, expected: SyncMode) -> Result<()> {
        let admin = self.node()?.admin;
        let (code, body) = http::request(admin, "GET", "/v1/status", "", self.wait_timeout)?;
        ensure!(code == 200, "/v1/status has answered {code}: {body}");
        let status: serde_json::Value = serde_json::from_str(&body)?;
        let (used, expected) = (&status["wal_sync"], expected.name());
        ensure!(
            used == expected,
            "the node's wal.sync is {used}, but this run is for {expected}"
        );
        Ok(())
    }

    /// Starts the load; every `keyed_every`-th hook goes to the paused sink.
    pub fn load(&mut self, keyed_every: u64) -> Result<()> {
        let plan = LoadPlan {
            address: self.node()?.address(),
            connections: CONNECTIONS,
            body_bytes: self.body_bytes,
            keyed_every,
        };
        let load = Load::start(plan, self.ledger.clone(), Arc::clone(&self.numbers));
        self.load = Some(load);
        Ok(())
    }

    /// The node.
    pub fn node(&self) -> Result<&Node> {
        self.node.as_ref().context("no node")
    }

    /// The status of `GET /ready`. Under load, it takes about five times as long as a refused hook, which
    /// can take seconds in an emulated guest.
    pub(super) fn ready_status(&self) -> Result<u16> {
        let address = self.node()?.address();
        let (status, _) = http::request(address, "GET", "/ready", "", self.wait_timeout)
            .with_context(|| format!("/ready does not answer\n{}", self.log()))?;
        Ok(status)
    }

    /// Takes the node, in order to end it.
    pub fn take_node(&mut self) -> Result<Node> {
        self.node.take().context("no node")
    }

    /// Whether the node has exited.
    pub fn has_ended(&mut self) -> Result<bool> {
        self.node.as_mut().context("no node")?.has_ended()
    }

    /// Whether a file can be created and synced on the file system.
    pub fn takes_files(&self) -> Result<bool> {
        let mounted = self.mounted.as_ref().context("not mounted")?;
        let file = mounted.dir().join("drill-looks");
        let made = std::fs::File::create(&file).and_then(|made| flush::sync_all(&made));
        Ok(made.and_then(|()| std::fs::remove_file(&file)).is_ok())
    }

    /// The end of the node's log.
    pub fn log(&self) -> String {
        log_tail(&self.plan.log_file())
    }

    /// Waits until `more` further hooks are acked, and calls `each` on every poll.
    pub fn wait_acked(&self, more: usize, mut each: impl FnMut() -> Result<()>) -> Result<()> {
        let target = self.ledger.acked_count() + more;
        self.wait("enough hooks are acked", || {
            each()?;
            Ok(self.ledger.acked_count() >= target)
        })
    }

    /// Waits until `is_so` returns true.
    pub fn wait(&self, what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
        let most = self.wait_timeout;
        let end = Instant::now() + most;
        while !is_so()? {
            self.interrupt.check()?;
            if Instant::now() > end {
                bail!("timed out waiting until {what} ({most:?})\n{}", self.log());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Restarts the node, waits for all deliveries and stops it. The verdict requires only the first `acked`
    /// acked hooks.
    pub fn settle(&mut self, acked: usize) -> Result<Verdict> {
        self.mount()?;
        self.start(false)?;
        let rows = self.ledger.rows_at(acked);
        let (mut seen, mut since) = (self.sink.count(), Instant::now());
        while since.elapsed() < STANDSTILL {
            self.interrupt.check()?;
            if judge(&rows, &self.sink.delivered(), usize::MAX).missing == 0 {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
            let now = self.sink.count();
            if now != seen {
                (seen, since) = (now, Instant::now());
            }
        }
        if self.dual {
            self.came_back += came_back(&self.plan)?;
        }
        self.take_node()?.stop_cleanly()?;
        let allowed = self.crashes * AGAIN;
        let mut verdict = judge(&rows, &self.sink.delivered(), allowed);
        if verdict.missing > 0 {
            let (dir, delivered) = (self.plan.data_dir(), self.sink.delivered());
            let what = late_or_gone(&rows, &delivered, &dir, SEGMENT_BYTES);
            verdict.examples.insert(0, what);
        }
        if !verdict.holds() {
            verdict
                .examples
                .push(format!("the node's log:\n{}", self.log()));
        }
        Ok(verdict)
    }

    /// Counts the undelivered hooks among those acked after the first `acked`.
    pub fn lost_after(&self, acked: usize) -> usize {
        let all = judge(&self.ledger.rows(), &self.sink.delivered(), usize::MAX);
        let upto = judge(
            &self.ledger.rows_at(acked),
            &self.sink.delivered(),
            usize::MAX,
        );
        all.missing - upto.missing
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        let _ = self.die();
        self.sink.stop();
    }
}
