//! A node with two shards on an emulated disk (FUSE file, loop device and file system), with a client and a sink.
//!
//! The sink of the source `keyed` is paused, so half of the acked hooks are undelivered at every cut and must
//! be found on the image. The other half are delivered, so that the WAL also holds delivery results.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use fuser::BackgroundSession;

use super::cut::{Cut, CutKind, CutOrder, Moment};
use super::device::{Device, FlushHold, Marks};
use super::fuse::{FILE_NAME, Shared, Timing, serve};
use super::host::{FsKind, Interrupt, LoopDevice, Mounted, make_fs};
use crate::client::{Load, LoadPlan, post};
use crate::dual::{DUAL, dual_node, log_dir};
use crate::ledger::{Answer, Ledger, body};
use crate::node::{Node, NodePlan, log_tail};
use crate::oracle::{AGAIN, Delivered};
use crate::sink::Sink;

/// The device size. XFS needs at least 300 MB.
const DEVICE_BYTES: u64 = 320 << 20;

const CONNECTIONS: usize = 32;

/// The default body size in bytes.
pub const BODY_BYTES: usize = 600;

/// The default segment size. It is small, so that many segments are started, sealed and reused.
pub const SEGMENT_BYTES: u64 = 2 << 20;

/// The settings of a rig.
#[derive(Clone)]
pub struct RigPlan {
    /// The `ankusa` binary.
    pub binary: PathBuf,
    /// The working directory.
    pub dir: PathBuf,
    /// The file system.
    pub fs: FsKind,
    /// The mutation to enable, for a negative control.
    pub mutation: Option<&'static str>,
    /// The segment size in bytes.
    pub segment_bytes: u64,
    /// The body size in bytes.
    pub body_bytes: usize,
    /// Whether to use `dual` mode, with a file-backed test log on another disk.
    pub dual: bool,
    /// Environment variables that set configuration keys.
    pub env: Vec<(&'static str, String)>,
    /// Set by SIGINT and SIGTERM.
    pub interrupt: Interrupt,
}

/// The running test setup. The fields must be dropped in the order of their declaration.
pub struct Rig {
    load: Option<Load>,
    node: Option<Node>,
    mounted: Option<Mounted>,
    loop_device: LoopDevice,
    _session: BackgroundSession,
    plan: RigPlan,
    /// The device.
    pub device: Shared,
    /// The client's requests and responses.
    pub ledger: Ledger,
    numbers: Arc<AtomicU64>,
    sink: Sink,
    /// The delivery count when the disk began to fail. The results of later deliveries may not be stored.
    trouble_since: Option<usize>,
    /// The redeliveries allowed for the kills so far.
    again: usize,
}

/// A request that runs on its own thread.
pub(super) struct Request {
    pub(super) body: Vec<u8>,
    thread: JoinHandle<std::io::Result<Answer>>,
}

impl Request {
    pub(super) fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until the response is in the ledger.
    pub(super) fn wait(self) -> Result<Answer> {
        let answer = self.thread.join();
        Ok(answer.map_err(|_| anyhow!("the client panicked"))??)
    }
}

impl Rig {
    /// Builds everything and waits until the node is ready.
    pub fn start(plan: &RigPlan) -> Result<Rig> {
        let ledger = Ledger::default();
        let sink = Sink::start()?;
        let (for_ledger, for_sink) = (ledger.clone(), sink.clone());
        let marks = move || Marks {
            acked: for_ledger.acked_count(),
            delivered: for_sink.count(),
        };
        let device = Shared::new(Device::new(DEVICE_BYTES, Box::new(marks)));
        let fuse_dir = plan.dir.join("fuse");
        fs::create_dir_all(&fuse_dir)?;
        let timing = Timing {
            write: Duration::from_micros(800),
            flush: Duration::from_micros(1500),
        };
        let session = serve(device.clone(), timing, &fuse_dir).context("mounting FUSE")?;
        let loop_device = LoopDevice::attach(&fuse_dir.join(FILE_NAME), true)?;
        make_fs(plan.fs, loop_device.path())?;
        let mut rig = Rig {
            load: None,
            node: None,
            mounted: None,
            loop_device,
            _session: session,
            plan: plan.clone(),
            device,
            ledger,
            numbers: Arc::new(AtomicU64::new(1)),
            sink,
            trouble_since: None,
            again: 0,
        };
        rig.mount()?;
        rig.start_node()?;
        Ok(rig)
    }

    /// Mounts the file system.
    pub fn mount(&mut self) -> Result<()> {
        let data = self.node_plan().data_dir();
        self.mounted = Some(Mounted::mount(
            self.plan.fs,
            self.loop_device.path(),
            &data,
        )?);
        Ok(())
    }

    /// Unmounts the file system. The node must have exited.
    pub fn unmount(&mut self) {
        self.mounted = None;
    }

    /// Sends one hook on a new connection, independently of the load.
    pub fn post_one(&mut self) -> Result<Answer> {
        let address = self.node()?.address();
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let body = body(number, self.plan.body_bytes);
        self.ledger.sending(number, &body, None);
        let answer = post(&mut None, address, None, &body);
        self.ledger.ended(number, answer.as_ref().ok().cloned());
        Ok(answer?)
    }

    /// Starts to send one hook to the paused sink's source, so that only the disk has it.
    pub(super) fn post_keyed(&mut self) -> Result<Request> {
        let address = self.node()?.address();
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let (key, body) = (format!("key-{number}"), body(number, self.plan.body_bytes));
        self.ledger.sending(number, &body, Some(&key));
        let (ledger, sent) = (self.ledger.clone(), body.clone());
        let thread = std::thread::spawn(move || {
            let answer = post(&mut None, address, Some(&key), &sent);
            ledger.ended(number, answer.as_ref().ok().cloned());
            answer
        });
        Ok(Request { body, thread })
    }

    pub(super) fn log_file(&self) -> PathBuf {
        self.node_plan().log_file()
    }

    /// Whether the file system has aborted after a failed journal write or flush. Only a remount repairs
    /// that.
    pub fn file_system_gave_up(&self) -> Result<bool> {
        let path = self.mount_dir()?.join("drill-alive");
        let error = match fs::File::create(&path).and_then(|_| fs::remove_file(&path)) {
            Ok(()) => return Ok(false),
            Err(error) => error,
        };
        Ok(matches!(
            error.raw_os_error(),
            Some(libc::EIO | libc::EROFS | libc::ENODEV)
        ))
    }

    /// Waits until the node is ready. Returns false if the file system aborts first.
    pub fn wait_ready_again(&mut self, most: Duration) -> Result<bool> {
        let (mut gave_up, mut asked) = (false, Instant::now());
        self.wait("the node is ready again", most, |rig| {
            if rig.node()?.is_ready() {
                return Ok(true);
            }
            if asked.elapsed() > Duration::from_millis(300) {
                gave_up = rig.file_system_gave_up()?;
                asked = Instant::now();
            }
            Ok(gave_up)
        })?;
        Ok(!gave_up)
    }

    /// Does what an operator must after a file system abort: stops the node, remounts and restarts it.
    pub fn remount(&mut self) -> Result<()> {
        self.kill_node()?;
        self.stop_load();
        self.unmount();
        self.mount()?;
        self.start_node()
    }

    /// The mount point.
    pub fn mount_dir(&self) -> Result<&Path> {
        Ok(self.mounted.as_ref().context("not mounted")?.dir())
    }

    /// Waits up to 10 s until the node stops creating files. It creates slots after startup, and each causes
    /// a journal write.
    pub fn wait_files_settle(&self) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(10);
        let (mut before, mut since) = (names_below(self.mount_dir()?), Instant::now());
        while since.elapsed() < Duration::from_millis(500) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(50));
            let now = names_below(self.mount_dir()?);
            if now != before {
                (before, since) = (now, Instant::now());
            }
        }
        Ok(())
    }

    fn node_plan(&self) -> NodePlan {
        let plan = NodePlan {
            binary: self.plan.binary.clone(),
            dir: self.plan.dir.join("node"),
            sink: self.sink.address(),
            cores: 2,
            segment_bytes: self.plan.segment_bytes,
            keyed_paused: true,
            more: String::new(),
        };
        match self.plan.dual {
            true => dual_node(plan),
            false => plan,
        }
    }

    /// The intake log's directory, in `dual` mode.
    pub fn intake_log(&self) -> Option<PathBuf> {
        self.plan.dual.then(|| log_dir(&self.node_plan()))
    }

    /// Starts the node and waits until it is ready.
    pub fn start_node(&mut self) -> Result<()> {
        let env: Vec<(&str, &str)> = self
            .plan
            .mutation
            .iter()
            .map(|name| ("ANKUSA_MUTATION", *name))
            .chain(
                self.plan
                    .env
                    .iter()
                    .map(|(key, value)| (*key, value.as_str())),
            )
            .chain(self.plan.dual.then_some(DUAL))
            .collect();
        self.node = Some(self.node_plan().start_ready(&env)?);
        Ok(())
    }

    /// The node.
    pub fn node(&mut self) -> Result<&mut Node> {
        self.node.as_mut().context("no node")
    }

    /// Notes that the node's writes may be lost from now until [`Rig::trouble_is_over`].
    pub fn trouble_begins(&mut self) {
        self.trouble_since = Some(self.sink.count());
    }

    /// Notes that the node is writing again, and has stored the results that it could not write before.
    pub fn trouble_is_over(&mut self) {
        self.trouble_since = None;
    }

    /// The redeliveries allowed for a crash after `delivered` deliveries, including those of earlier kills.
    fn again_after(&self, delivered: usize) -> usize {
        let unwritten = self.trouble_since.map_or(0, |since| delivered - since);
        self.again + AGAIN + unwritten
    }

    /// Kills the node.
    pub fn kill_node(&mut self) -> Result<()> {
        if let Some(mut node) = self.node.take() {
            node.kill()?;
            self.again = self.again_after(self.sink.count());
        }
        Ok(())
    }

    /// Starts the load, unless it is running.
    pub fn start_load(&mut self) -> Result<()> {
        if self.load.is_none() {
            let plan = LoadPlan {
                address: self.node()?.address(),
                connections: CONNECTIONS,
                body_bytes: self.plan.body_bytes,
                keyed_every: 2,
            };
            let load = Load::start(plan, self.ledger.clone(), Arc::clone(&self.numbers));
            self.load = Some(load);
        }
        Ok(())
    }

    /// Stops the load.
    pub fn stop_load(&mut self) {
        if let Some(load) = self.load.take() {
            load.stop();
        }
    }

    /// Waits until `is_so` returns true. Fails after `most`, or if the node exits.
    pub fn wait(
        &mut self,
        what: &str,
        most: Duration,
        mut is_so: impl FnMut(&mut Rig) -> Result<bool>,
    ) -> Result<()> {
        let end = Instant::now() + most;
        while !is_so(self)? {
            self.plan.interrupt.check()?;
            let log = self.log_file();
            if self.node()?.has_ended()? {
                bail!(
                    "waiting until {what}: the node exited unexpectedly\n{}",
                    log_tail(&log)
                );
            }
            if Instant::now() > end {
                bail!(
                    "timed out waiting until {what} ({most:?})\n{}",
                    log_tail(&log)
                );
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    /// Waits until `more` further requests are acked.
    pub fn wait_acked(&mut self, more: usize) -> Result<()> {
        let target = self.ledger.acked_count() + more;
        self.wait("enough hooks are acked", Duration::from_secs(120), |rig| {
            Ok(rig.ledger.acked_count() >= target)
        })
    }

    /// Waits until the sink has received `count` deliveries in total.
    pub fn wait_delivered(&mut self, count: usize) -> Result<()> {
        self.wait(
            "enough hooks are delivered",
            Duration::from_secs(120),
            |rig| Ok(rig.sink.count() >= count),
        )
    }

    /// Like [`Rig::wait_acked`], but returns false if the file system aborts first.
    pub fn wait_acked_again(&mut self, more: usize) -> Result<bool> {
        let target = self.ledger.acked_count() + more;
        let (mut gave_up, mut asked) = (false, Instant::now());
        self.wait("enough hooks are acked", Duration::from_secs(120), |rig| {
            if asked.elapsed() > Duration::from_millis(500) {
                gave_up = rig.file_system_gave_up()?;
                asked = Instant::now();
            }
            Ok(gave_up || rig.ledger.acked_count() >= target)
        })?;
        Ok(!gave_up)
    }

    /// Takes a cut at the moment that `order` specifies, or immediately if `at_once`.
    pub fn cut(&mut self, order: CutOrder, at_once: bool) -> Result<Cut> {
        let (done, taken) = channel();
        self.device.lock().arm_cut(order, done);
        if at_once {
            self.device.lock().cut_now();
        }
        let end = Instant::now() + Duration::from_secs(8);
        loop {
            self.plan.interrupt.check()?;
            match taken.recv_timeout(Duration::from_millis(100)) {
                Ok(mut cut) => {
                    cut.again = self.again_after(cut.marks.delivered);
                    return Ok(cut);
                }
                // The device is idle, so any moment will do.
                Err(RecvTimeoutError::Timeout) if Instant::now() > end => {
                    self.device.lock().cut_now();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => bail!("the cut was lost"),
            }
        }
    }

    /// Immediately takes a cut that loses every unflushed write.
    pub(super) fn cut_unflushed(&mut self) -> Result<Cut> {
        let order = CutOrder {
            kind: CutKind::None,
            moment: Moment::Write,
            seed: 0,
            groups_min: 0,
            not_after: Instant::now(),
        };
        self.cut(order, true)
    }

    /// The first `count` deliveries to the node's own sink.
    pub fn delivered(&self, count: usize) -> Vec<Delivered> {
        let mut delivered = self.sink.delivered();
        delivered.truncate(count);
        delivered
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        {
            let mut device = self.device.lock();
            device.set_fault(None);
            device.set_delay(Duration::ZERO);
            // IMPORTANT: a process that waits for hung I/O cannot be killed.
            device.set_hung(false);
            device.hold_writes(|_| false);
            device.set_flush_hold(FlushHold::Off);
        }
        let _ = self.kill_node();
        self.stop_load();
        self.sink.stop();
    }
}

/// The sorted paths of all entries below a directory.
fn names_below(dir: &Path) -> Vec<PathBuf> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            names.extend(names_below(&path));
        }
        names.push(path);
    }
    names.sort();
    names
}
