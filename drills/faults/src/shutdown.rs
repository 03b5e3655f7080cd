//! The `power-shutdown` drill: shuts down the file system under the running node with an ioctl.
//!
//! The file system then writes nothing more, fails every call, and loses what its journal had not made
//! durable. This tests the node's reliance on *metadata*: new slots, checkpoints, file names and lengths.
//! Unsynced direct writes to existing blocks are not undone; the other power drills cover those.
//!
//! It needs root and loop devices, but neither FUSE nor device-mapper.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ankusa_wal::mutations::Mutation;
use anyhow::{Context, Result, bail};

use crate::again::ask_again;
use crate::dm::bench::Bench as Setup;
use crate::dual::{came_back, log_dir, remove};
use crate::oracle::{AGAIN, Verdict, judge};
use crate::power::check::Image;
use crate::power::host::{FsKind, Interrupt, LoopDevice, Needs};
use crate::power::pages::Pages;
use crate::rng::Rng;

/// The device size. XFS needs at least 300 MB.
const DEVICE_BYTES: u64 = 512 << 20;
const BODY_BYTES: usize = 2000;
/// After this long without a delivery, undelivered hooks count as missing.
const STANDSTILL: Duration = Duration::from_secs(5);
/// Delivery counts as finished after this long without one. Waiting lets redeliveries be counted.
const QUIET: Duration = Duration::from_millis(200);
/// How long the node may take to report the fault.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for acks that were already in flight to arrive.
const SETTLING: Duration = Duration::from_millis(500);
/// `_IOR('X', 125, u32)`.
const FS_IOC_SHUTDOWN: u64 = 0x8004_587D;

/// How a file system is shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum How {
    /// Without flushing the journal, as in a power cut.
    WithoutJournal,
    /// The journal is flushed, data is not.
    WithJournal,
}

impl How {
    fn name(self) -> &'static str {
        match self {
            How::WithoutJournal => "without the journal",
            How::WithJournal => "with the journal",
        }
    }

    fn flag(self) -> u32 {
        match self {
            How::WithoutJournal => 2,
            How::WithJournal => 1,
        }
    }
}

/// The drill's settings.
#[derive(Clone, Debug, clap::Args)]
pub struct ShutdownPlan {
    /// The ankusa binary; the negative control needs one built with the feature mutations
    #[arg(long)]
    pub binary: PathBuf,
    /// File systems: ext4, xfs or both
    #[arg(long, default_value = "both", value_parser = ["ext4", "xfs", "both"])]
    pub fs: String,
    /// Shutdowns on each file system, half of them with the journal flushed
    #[arg(long, default_value_t = 10)]
    pub cycles: u32,
    /// Hooks acked before each shutdown; half are delivered, and up to 256 may be redelivered
    #[arg(long, default_value_t = 1000)]
    pub acked: usize,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Skip the negative control
    #[arg(long)]
    pub without_control: bool,
    /// Run only the negative control
    #[arg(long, conflicts_with = "without_control")]
    pub only_controls: bool,
    /// Use dual mode on two cores, with the intake log on an unaffected disk
    #[arg(long)]
    pub dual: bool,
    /// Install missing packages with apt
    #[arg(long)]
    pub install: bool,
}

/// Runs the drill and prints the results. Returns true if it passed and its controls were caught.
pub fn run(plan: &ShutdownPlan) -> Result<bool> {
    let kinds = FsKind::named(&plan.fs);
    Needs::file_systems(kinds).check(plan.install)?;
    let interrupt = Interrupt::install()?;
    let dir = tempfile::Builder::new()
        .prefix("drill-shutdown-")
        .tempdir()?;
    println!("power-shutdown: seed {}", plan.seed);
    crate::sync_mode::announce_on_loop_devices("power-shutdown")?;
    let mut holds = true;
    for fs in kinds {
        let started = Instant::now();
        let bench = |mutation| {
            Bench::new(plan, *fs, mutation, dir.path(), &interrupt)
                .with_context(|| format!("on {}", fs.name()))
        };
        holds &= plan.only_controls || cycles(plan, *fs, bench(None)?)?;
        if !plan.without_control {
            let is_lost: Control = |verdict| verdict.missing > 0;
            let comes_again: Control =
                |verdict| verdict.extra_deliveries > verdict.extra_deliveries_max;
            for (mutation, is_caught) in [
                (Mutation::AckBeforeWrite.name(), is_lost),
                (Mutation::ForgetDelivered.name(), comes_again),
            ] {
                holds &= control(plan, *fs, mutation, bench(Some(mutation))?, is_caught)?;
            }
        }
        println!(
            "power-shutdown: {}: took {:.1?}",
            fs.name(),
            started.elapsed()
        );
    }
    println!(
        "power-shutdown: {}",
        if holds { "passed" } else { "FAILED" }
    );
    Ok(holds)
}

fn cycles(plan: &ShutdownPlan, fs: FsKind, mut bench: Bench) -> Result<bool> {
    let mut report = Report::default();
    let mut rng = Rng::new(plan.seed);
    for cycle in 0..plan.cycles {
        let how = [How::WithoutJournal, How::WithJournal][cycle as usize % 2];
        bench.cycle(plan.acked, how, &mut rng, &mut report)?;
    }
    println!("power-shutdown: {}: {report}", fs.name());
    for example in &report.faults {
        println!("power-shutdown: {}:   {example}", fs.name());
    }
    Ok(report.faults.is_empty())
}

/// A control counts as missed after this many cycles.
const CONTROL_CYCLES: u32 = 10;

/// Whether a verdict shows the violation that a control must cause.
type Control = fn(&Verdict) -> bool;

/// Runs a negative control: the node acks before the write, or does not record deliveries. In `dual` mode the
/// intake log is deleted too, because it would restore the lost hooks.
fn control(
    plan: &ShutdownPlan,
    fs: FsKind,
    mutation: &str,
    mut bench: Bench,
    is_caught: Control,
) -> Result<bool> {
    let mut report = Report::default();
    let mut rng = Rng::new(plan.seed);
    while !is_caught(&report.verdict) && report.cycles < CONTROL_CYCLES {
        bench.cycle(plan.acked, How::WithoutJournal, &mut rng, &mut report)?;
    }
    let caught = is_caught(&report.verdict);
    println!(
        "power-shutdown: {}: control {mutation} {} after {} shutdowns: {}",
        fs.name(),
        if caught { "caught" } else { "MISSED" },
        report.cycles,
        report.verdict
    );
    Ok(caught)
}

#[derive(Default)]
struct Report {
    cycles: u32,
    /// The shutdowns after which the node was unready and refused hooks.
    told: u32,
    /// Hooks recovered from the intake log at startup.
    came_back: u64,
    /// The allowed redeliveries: those in flight, and those made while their results could not be written.
    again: usize,
    /// The latest verdict. It covers all cycles, because they share one ledger.
    verdict: Verdict,
    faults: Vec<String>,
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let held = self.faults.is_empty();
        write!(
            f,
            "shutdowns={} faults_reported={} recovered_from_log={} {} {}",
            self.cycles,
            self.told,
            self.came_back,
            self.verdict,
            if held { "passed" } else { "FAILED" }
        )
    }
}

/// A file system on a loop device backed by memory, with a client and a sink. The fields must be dropped in
/// the order of their declaration.
struct Bench {
    setup: Setup,
    _loop_device: LoopDevice,
    _image: Image,
}

impl Bench {
    fn new(
        plan: &ShutdownPlan,
        fs: FsKind,
        mutation: Option<&'static str>,
        dir: &Path,
        interrupt: &Interrupt,
    ) -> Result<Bench> {
        let part = mutation.unwrap_or("promise");
        let mut image = Image::new(&format!("shutdown-{}", fs.name()))?;
        image.fill(&Pages::new(DEVICE_BYTES))?;
        let loop_device = LoopDevice::attach(image.path(), false)?;
        let binary = plan.binary.canonicalize()?;
        let dir = dir.join(format!("{}-{part}", fs.name()));
        let device = (loop_device.path(), fs);
        let mut setup = Setup::new(&binary, &dir, device, mutation, plan.dual, interrupt)?;
        setup.body_bytes = BODY_BYTES;
        setup.mount()?;
        Ok(Bench {
            setup,
            _loop_device: loop_device,
            _image: image,
        })
    }

    /// Applies load, shuts the file system down, remounts it, and restarts the node to deliver everything.
    fn cycle(&mut self, acked: usize, how: How, rng: &mut Rng, report: &mut Report) -> Result<()> {
        let setup = &mut self.setup;
        setup.start(true)?;
        setup.load(2)?;
        let delivered = hurt(setup, acked, how, rng, report)?;
        setup.take_node()?.kill()?;
        report.again += AGAIN + setup.sink.count() - delivered;
        report.cycles += 1;
        setup.die()?;
        setup.mount()?;
        if setup.dual && setup.mutation.is_some() {
            remove(&log_dir(&setup.plan))?;
        }
        setup.start(false)?;
        let mut node = setup.take_node()?;
        let asked = ask_again(node.address(), &setup.ledger.rows());
        drain(setup)?;
        if setup.dual {
            report.came_back += came_back(&setup.plan)?;
        }
        if !node.stop()? {
            report
                .faults
                .push(format!("unclean shutdown: {}", setup.log()));
        }
        report.verdict = judge(&setup.ledger.rows(), &setup.sink.delivered(), report.again);
        report.verdict.add(asked);
        if !report.verdict.holds() {
            let what = format!(
                "shutdown {} ({}): {}",
                report.cycles,
                how.name(),
                report.verdict
            );
            report.faults.push(what);
            report.faults.extend(report.verdict.examples.clone());
        }
        Ok(())
    }
}

/// Shuts the file system down under load. Returns the number of deliveries before the shutdown.
fn hurt(
    setup: &mut Setup,
    acked: usize,
    how: How,
    rng: &mut Rng,
    report: &mut Report,
) -> Result<usize> {
    setup.wait_timeout = Duration::from_secs(120);
    setup.wait_acked(acked, || Ok(()))?;
    std::thread::sleep(Duration::from_micros(rng.range(0, 50_000)));
    let delivered = setup.sink.count();
    shut_down(&setup.plan.data_dir(), how)?;
    setup.wait_timeout = WAIT_TIMEOUT;
    setup.wait("the node reports the fault", || {
        Ok(setup.node()?.tells_trouble())
    })?;
    std::thread::sleep(SETTLING);
    let before = setup.ledger.acked_count();
    std::thread::sleep(SETTLING);
    let after = setup.ledger.acked_count();
    if setup.has_ended()? {
        report
            .faults
            .push(format!("the node exited: {}", setup.log()));
    } else if after > before {
        report
            .faults
            .push(format!("{} acks after the shutdown", after - before));
    } else if setup.node()?.is_ready() {
        report
            .faults
            .push("ready again although the file system is shut down".into());
    } else {
        report.told += 1;
    }
    Ok(delivered)
}

/// Waits until all acked hooks are delivered and the sink is idle, or until deliveries stall.
fn drain(setup: &Setup) -> Result<()> {
    let (mut seen, mut since) = (setup.sink.count(), Instant::now());
    let rows = setup.ledger.rows();
    while since.elapsed() < STANDSTILL {
        setup.interrupt.check()?;
        std::thread::sleep(QUIET);
        let now = setup.sink.count();
        if now != seen {
            (seen, since) = (now, Instant::now());
        } else if judge(&rows, &setup.sink.delivered(), usize::MAX).missing == 0 {
            return Ok(());
        }
    }
    Ok(())
}

fn shut_down(dir: &Path, how: How) -> Result<()> {
    let dir = File::open(dir)?;
    let flag = how.flag();
    #[expect(unsafe_code, reason = "std has no such ioctl")]
    // SAFETY: the descriptor is open, and the pointer is to a u32 that outlives the call.
    let result = unsafe { libc::ioctl(dir.as_raw_fd(), FS_IOC_SHUTDOWN, &raw const flag) };
    if result != 0 {
        bail!(
            "shutting the file system down: {}",
            std::io::Error::last_os_error()
        );
    }
    Ok(())
}
