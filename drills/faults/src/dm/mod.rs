//! The `power-dm` drill: power cuts with the kernel's device-mapper, on ext4 and XFS.
//!
//! - *flakey*: at some moment under load, the device starts to drop every write silently, or to fail it.
//!   Hooks acked before that moment must survive.
//! - *log-writes*: the kernel logs every write and flush under load. The disk is then rebuilt at every FLUSH
//!   and FUA, also with subsets of the unflushed writes.
//!
//! If the host has device-mapper, the drill uses loop devices, or named blank devices after a confirmation.
//! Otherwise, or with `--guest`, it runs under a Debian kernel in QEMU ([`guest`]).

pub(crate) mod bench;
pub mod guest;
pub mod hardware;
pub mod log;
mod pack;
mod spare;
pub mod target;
mod trial;

use std::fs::File;
use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ankusa_wal::SyncMode;
use ankusa_wal::disk::WriteCache;
use ankusa_wal::mutations::Mutation;
use anyhow::{Context, Result, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::power::history::{HistoryCheck, Progress};
use crate::power::host::{
    FsKind, Interrupt, LoopDevice, Needs, apt_install, has_command, is_root, run as run_command,
};
use crate::rng::Rng;
use crate::sync_mode;
use bench::{Bench, SEGMENT_BYTES};
use hardware::Hardware;
use spare::Spare;
use target::{Flakey, LogWrites, Writes};
use trial::{Finding, Trial};

/// The size of the loop device. XFS needs at least 300 MB.
const DEVICE_BYTES: u64 = 320 << 20;
/// The size of the write log, which must hold all writes of mkfs, startup and load.
const LOG_BYTES: u64 = 512 << 20;

/// How long a device must have no write to count as idle.
const IDLE_TIME: Duration = Duration::from_secs(2);

/// The number of histories in which a control may be tried.
const CONTROL_ATTEMPTS: usize = 4;

/// The hooks to ack while the device drops writes. Half of them go to the paused sink.
const LIES: usize = 20;

/// The drill's settings.
#[derive(Clone, Debug, clap::Args)]
pub struct DmPlan {
    /// The ankusa binary; the negative control needs one built with the feature mutations
    #[arg(long)]
    pub binary: PathBuf,
    /// File systems: ext4, xfs or both
    #[arg(long, default_value = "both", value_parser = ["ext4", "xfs", "both"])]
    pub fs: String,
    /// Cuts by dropped writes, and periods of failed writes, on each file system [3; in a guest 1]
    #[arg(long)]
    pub cuts: Option<u32>,
    /// Hooks acked before each fault [200; in a guest 60]
    #[arg(long)]
    pub acked: Option<usize>,
    /// Hooks acked while writes are recorded [300; in a guest 60]
    #[arg(long)]
    pub logged: Option<usize>,
    /// Subsets of the writes between two flushes to test [3; in a guest 1]
    #[arg(long)]
    pub subsets: Option<usize>,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// A blank block device to use, after confirmation; one that is mounted or holds data is refused [default: a loop device]
    #[arg(long)]
    pub device: Option<PathBuf>,
    /// A blank block device for the dm-log-writes log, with the same checks
    #[arg(long)]
    pub log_device: Option<PathBuf>,
    /// Use the named devices without confirmation
    #[arg(long)]
    pub yes: bool,
    /// Run in a QEMU guest even if this host has device-mapper
    #[arg(long)]
    pub guest: bool,
    /// In a guest, use loop devices instead of virtual disks
    #[arg(long, conflicts_with_all = ["device", "log_device"])]
    pub loops: bool,
    /// Use dual mode on two cores, with the intake log on an unaffected disk
    #[arg(long)]
    pub dual: bool,
    /// wal.sync of the node [default: as a node chooses it for the device]
    #[arg(long, value_name = "MODE", value_parser = sync_parser())]
    pub sync: Option<SyncMode>,
    /// Skip the negative control
    #[arg(long)]
    pub without_control: bool,
    /// Run only the negative control
    #[arg(long, conflicts_with = "without_control")]
    pub only_controls: bool,
    /// Install missing packages with apt
    #[arg(long)]
    pub install: bool,
    /// Cache directory for the guest kernel
    #[arg(long, default_value = "/var/tmp/ankusa-drills")]
    pub cache: PathBuf,
    /// Timeout of the guest, in seconds
    #[arg(long, default_value_t = 2700)]
    pub guest_timeout: u64,
}

fn sync_parser() -> impl TypedValueParser<Value = SyncMode> {
    PossibleValuesParser::new(SyncMode::ALL.map(SyncMode::name))
        .try_map(|name| SyncMode::named(&name).ok_or("not a sync mode"))
}

/// The size of the workload.
#[derive(Clone, Copy, Debug)]
struct Amounts {
    cuts: u32,
    acked: usize,
    logged: usize,
    subsets: usize,
}

impl DmPlan {
    fn sync_setting(&self) -> Option<SyncMode> {
        self.sync.or_else(sync_mode::inherited)
    }

    /// The requested workload. Defaults are smaller in a guest, because emulation is slow.
    fn amounts(&self, in_guest: bool) -> Amounts {
        let of = |asked: Option<usize>, here, there| {
            asked.unwrap_or(if in_guest { there } else { here })
        };
        Amounts {
            cuts: self.cuts.unwrap_or(if in_guest { 1 } else { 3 }),
            acked: of(self.acked, 200, 60),
            logged: of(self.logged, 300, 60),
            subsets: of(self.subsets, 3, 1),
        }
    }
}

/// Runs the drill and prints the results. Returns true if it passed and its control was caught.
pub fn run(plan: &DmPlan, hardware: &Hardware) -> Result<bool> {
    let named = plan.device.is_some() || plan.log_device.is_some();
    let spare = |path: &Option<PathBuf>| path.as_deref().map(Spare::claim).transpose();
    // The first claim is exclusive, so the second also fails if it names the same device.
    let device = spare(&plan.device)?;
    let log = spare(&plan.log_device)?;
    if plan.install && !plan.guest && !has_command("dmsetup") {
        apt_install(&["dmsetup"])?;
    }
    if !plan.guest && has_command("dmsetup") && !is_root() {
        println!("power-dm: only root may use this host's device-mapper");
    }
    if plan.guest || !(has_command("dmsetup") && target::has_targets()) {
        if named {
            bail!("needs root and the device-mapper targets flakey and log-writes");
        }
        println!("power-dm: in a guest");
        return guest::run(plan, hardware);
    }
    direct(plan, hardware, device, log)
}

fn direct(
    plan: &DmPlan,
    hardware: &Hardware,
    device: Option<Spare>,
    log: Option<Spare>,
) -> Result<bool> {
    let kinds = FsKind::named(&plan.fs);
    let mut needs = Needs::file_systems(kinds);
    needs
        .commands
        .extend([("dmsetup", "dmsetup"), ("blockdev", "util-linux")]);
    needs.check(plan.install)?;
    let interrupt = Interrupt::install()?;
    if !plan.yes {
        for spare in [&device, &log].into_iter().flatten() {
            confirm(spare.path())?;
        }
    }
    // Dropped last, after everything below it is unmounted.
    let dir = tempfile::Builder::new().prefix("drill-dm-").tempdir()?;
    println!("power-dm: seed {}", plan.seed);
    let device = Disk::get(device, dir.path(), "disk", DEVICE_BYTES)?;
    let log = Disk::get(log, dir.path(), "log", LOG_BYTES)?;
    let cache = WriteCache::of_device(device.path())?;
    let sync = cache.sync_mode(plan.sync_setting());
    println!("power-dm: write cache of the device: {cache:?}");
    sync_mode::announce("power-dm", sync);
    let drill = Drill {
        plan,
        sync,
        cores: hardware.cores,
        amounts: plan.amounts(false),
        binary: plan.binary.canonicalize()?,
        dir: dir.path(),
        device: device.path(),
        log: log.path(),
        interrupt: &interrupt,
    };
    let mut holds = true;
    for fs in kinds {
        let started = Instant::now();
        if !plan.only_controls {
            holds &= drill.flakey(*fs)?;
            holds &= drill.logged(*fs, Trial::Real)?;
        }
        if !plan.without_control {
            holds &= drill.control(*fs)?;
            holds &= drill.logged(*fs, Trial::other_mode(sync))?;
        }
        println!("power-dm: {}: took {:.1?}", fs.name(), started.elapsed());
    }
    println!("power-dm: {}", if holds { "passed" } else { "FAILED" });
    Ok(holds)
}

/// Asks whether the drill may write to a device.
fn confirm(device: &Path) -> Result<()> {
    let text = device.to_str().context("invalid device name")?;
    let sectors = target::sectors(device)?;
    let what = run_command(&["lsblk", "-n", text], &[]).unwrap_or_default();
    println!(
        "power-dm: {text} ({} MB) will be overwritten:\n{what}",
        sectors >> 11
    );
    print!("power-dm: type the device name to continue: ");
    std::io::stdout().flush()?;
    let mut typed = String::new();
    std::io::stdin().lock().read_line(&mut typed)?;
    if typed.trim() != text {
        bail!("not confirmed");
    }
    Ok(())
}

/// A device that the user named, or a loop device over a temporary file.
enum Disk {
    Named(spare::InUse),
    Made(LoopDevice),
}

impl Disk {
    fn get(named: Option<Spare>, dir: &Path, name: &str, bytes: u64) -> Result<Disk> {
        if let Some(device) = named {
            return Ok(Disk::Named(device.begin_use()));
        }
        let file = dir.join(name);
        File::create(&file)?.set_len(bytes)?;
        Ok(Disk::Made(LoopDevice::attach(&file, false)?))
    }

    fn path(&self) -> &Path {
        match self {
            Disk::Named(device) => device.path(),
            Disk::Made(device) => device.path(),
        }
    }
}

struct Drill<'a> {
    plan: &'a DmPlan,
    sync: SyncMode,
    cores: Option<u16>,
    amounts: Amounts,
    binary: PathBuf,
    dir: &'a Path,
    device: &'a Path,
    log: &'a Path,
    interrupt: &'a Interrupt,
}

/// Fails every write until a while after the node reports it. Returns true if the node then became ready by
/// itself, and false if the file system aborted, which the node cannot repair.
fn fail_for_a_while(flakey: &Flakey, bench: &mut Bench, rng: &mut Rng) -> Result<bool> {
    flakey.set(Writes::Failed)?;
    bench.wait("the node reports the fault", || {
        Ok(bench.ready_status()? == 503)
    })?;
    std::thread::sleep(Duration::from_millis(rng.range(100, 1500)));
    flakey.set(Writes::Taken)?;
    let mut alone = false;
    bench.wait("the node is ready again on a writable file system", || {
        let has_given_up = !bench.takes_files()?;
        alone = !has_given_up && bench.ready_status()? == 200;
        Ok(alone || has_given_up)
    })?;
    if bench.has_ended()? {
        bail!("the node exited:\n{}", bench.log());
    }
    Ok(alone)
}

impl Drill<'_> {
    fn bench(
        &self,
        part: &str,
        device: &Path,
        fs: FsKind,
        mutation: Option<&'static str>,
    ) -> Result<Bench> {
        let dir = self.dir.join(format!("{}-{part}", fs.name()));
        let dual = self.plan.dual;
        let mut bench = Bench::new(
            &self.binary,
            &dir,
            (device, fs),
            mutation,
            dual,
            self.interrupt,
        )?;
        bench.plan.cores = self.cores.map_or(bench.plan.cores, usize::from);
        bench.sync_setting = self.plan.sync_setting();
        bench.expected_sync = Some(self.sync);
        Ok(bench)
    }

    /// Runs power cuts by dropping writes, then periods of failed writes, all on the same file system.
    fn flakey(&self, fs: FsKind) -> Result<bool> {
        let flakey = Flakey::over(self.device)?;
        let mut bench = self.bench("flakey", flakey.path(), fs, None)?;
        let mut rng = Rng::new(self.plan.seed);
        let mut holds = true;
        let (mut lies, mut lost) = (0, 0);
        // Hooks whose writes were dropped are lost, so the ledger discards their acks after each cut. In
        // `dual` mode they must be recovered from the intake log.
        for cut in 0..self.amounts.cuts {
            bench.mount()?;
            bench.start(true)?;
            bench.load(2)?;
            bench.wait_acked(self.amounts.acked, || Ok(()))?;
            let acked = bench.ledger.acked_count();
            flakey.set(Writes::Dropped)?;
            // Hooks that were acked or in flight during the switch may have reached the device.
            let written = bench.ledger.acked_count() + bench::CONNECTIONS;
            // Wait until some of the dropped writes hold hooks that were not delivered.
            let until = Instant::now() + Duration::from_secs(10);
            bench.wait("the device has dropped writes", || {
                Ok(bench.ledger.acked_count() >= written + LIES || Instant::now() > until)
            })?;
            std::thread::sleep(Duration::from_millis(rng.range(0, 500)));
            bench.die()?;
            flakey.set(Writes::Taken)?;
            lies += bench.ledger.acked_count() - acked;
            let needed = if self.plan.dual { usize::MAX } else { acked };
            let verdict = bench.settle(needed)?;
            lost += bench.lost_after(acked);
            holds &= self.print_verdict(fs, &format!("dropped writes, cut {cut}"), &verdict);
            bench.ledger.forget_after(needed);
            bench.unmount();
        }
        let how = if self.plan.dual {
            lost = bench.came_back as usize;
            "hooks were recovered from the intake log"
        } else {
            "of them are lost"
        };
        println!(
            "power-dm: {}: the device dropped the writes of {lies} later acks, {lost} {how}{}",
            fs.name(),
            if lost > 0 || self.amounts.cuts == 0 {
                ""
            } else {
                ": no write was dropped, NOTHING PROVEN"
            },
        );
        holds &= lost > 0 || self.amounts.cuts == 0;
        for period in 0..self.amounts.cuts {
            holds &= self.failed_writes(fs, period, &flakey, &mut bench, &mut rng)?;
        }
        Ok(holds)
    }

    /// Fails every write for a while. The node must report it and then resume, unless the file system aborted
    /// and has to be remounted.
    fn failed_writes(
        &self,
        fs: FsKind,
        period: u32,
        flakey: &Flakey,
        bench: &mut Bench,
        rng: &mut Rng,
    ) -> Result<bool> {
        bench.mount()?;
        bench.start(true)?;
        bench.load(2)?;
        bench.wait_acked(self.amounts.acked, || Ok(()))?;
        let alone = fail_for_a_while(flakey, bench, rng)?;
        if alone {
            bench.wait_acked(self.amounts.acked / 2, || Ok(()))?;
        }
        let acked = bench.ledger.acked_count();
        bench.die()?;
        let verdict = bench.settle(acked)?;
        bench.unmount();
        let how = if alone {
            "ready again without a restart"
        } else {
            "the file system aborted, remounted"
        };
        Ok(self.print_verdict(
            fs,
            &format!("failed writes, period {period} ({how})"),
            &verdict,
        ))
    }

    fn print_verdict(&self, fs: FsKind, what: &str, verdict: &crate::oracle::Verdict) -> bool {
        let holds = verdict.holds();
        let word = if holds { "passed" } else { "FAILED" };
        println!("power-dm: {}: {what}: {verdict} {word}", fs.name());
        verdict.print_examples(&format!("power-dm: {}:   ", fs.name()));
        holds
    }

    /// Runs the negative control, and retries it if it is missed. In a short history the file system's own
    /// flushes may have made every hook durable.
    fn control(&self, fs: FsKind) -> Result<bool> {
        let mutation = trial::missing_sync(self.sync);
        let name = mutation.name();
        for _ in 0..CONTROL_ATTEMPTS {
            if self.logged(fs, Trial::Control(mutation))? {
                return Ok(true);
            }
            // The next attempt needs a fresh node and intake log.
            std::fs::remove_dir_all(self.dir.join(format!("{}-{name}", fs.name())))?;
        }
        println!("power-dm: {}: control {name} MISSED", fs.name());
        Ok(false)
    }

    /// Logs all writes under load, with a period of failed writes in the middle, then checks the disk at
    /// every FLUSH and FUA. With a mutation, there are no failed writes.
    fn logged(&self, fs: FsKind, trial: Trial) -> Result<bool> {
        let mutation = trial.mutation().map(Mutation::name);
        let log_writes = LogWrites::over(self.device, self.log)?;
        // The flakey device is on top, so failed writes are not logged.
        let flakey = Flakey::over(log_writes.path())?;
        let part = mutation.unwrap_or("logged");
        let mut bench = self.bench(part, flakey.path(), fs, mutation)?;
        // The node's own choice would depend on the log's device too.
        bench.sync_setting = Some(self.sync);
        bench.disable_disk_history();
        bench.mount()?;
        bench.start(true)?;
        // A new node still creates segment files. Their syncs would hide a missing sync of the WAL.
        let mut last = (String::new(), Instant::now());
        bench.wait("the device is idle", || {
            let status = log_writes.status()?;
            if status != last.0 {
                last = (status, Instant::now());
            }
            Ok(last.1.elapsed() > IDLE_TIME)
        })?;
        log_writes.mark(&format!("{}0", log::ACKED))?;
        // Every hook goes to the paused sink, so all of them must be found on the disk.
        bench.load(1)?;
        let (ledger, mut marked) = (bench.ledger.clone(), 0);
        let mut mark = || {
            let acked = ledger.acked_count();
            if acked > marked {
                log_writes.mark(&format!("{}{acked}", log::ACKED))?;
                marked = acked;
            }
            Ok(())
        };
        if mutation.is_some() {
            // On a slow host, the node's other syncs can cover the first hook of every connection before it is acked.
            bench.wait_acked(bench::CONNECTIONS + self.amounts.logged / 3, &mut mark)?;
        } else {
            bench.wait_acked(self.amounts.logged / 2, &mut mark)?;
            let alone = fail_for_a_while(&flakey, &mut bench, &mut Rng::new(self.plan.seed))?;
            if !alone {
                bench.die()?;
                bench.mount()?;
                bench.start(true)?;
                bench.load(1)?;
            }
            bench.wait_acked(self.amounts.logged / 2, &mut mark)?;
        }
        bench.die()?;
        mark()?;
        drop(flakey);
        drop(log_writes);
        let bytes = target::sectors_used(self.device)? * 512;
        let mut log = BufReader::with_capacity(1 << 20, File::open(self.log)?);
        let recorded = log::read(&mut log, bytes)?;
        let what = trial.title();
        let show_progress = |progress: Progress| {
            if progress.is_milestone() {
                let Progress { checked, images } = progress;
                let fs = fs.name();
                println!("power-dm: {fs}: {what}: checked {checked} of {images} disk images");
            }
        };
        let check = HistoryCheck {
            dir: self.dir.join(format!("replay-{}", fs.name())),
            fs,
            segment_bytes: SEGMENT_BYTES,
            subsets: if mutation.is_some() {
                0
            } else {
                self.amounts.subsets
            },
            threads: 2,
            seed: self.plan.seed,
            interrupt: self.interrupt,
            ledger: &ledger,
            delivered: &[],
            on_progress: &show_progress,
        };
        let report = check.run(&recorded.history)?;
        // If the log filled up or its marks were not read, the history ends before the last ack.
        let (holds, word) =
            trial.judge(match (report.bad, report.hollow(1, ledger.acked_count())) {
                (0, None) => Finding::Intact,
                (0, Some(_)) => Finding::Hollow,
                _ => Finding::Violation,
            });
        println!(
            "power-dm: {}: {what}: flush_points={} writes={} groups={} fua_groups={} segments={} \
             journal_writes={} acked={}..{} {} bad={} in {:.1?}; over all images: acked={} \
             recovered={} missing={} altered={} invented={} duplicate_hooks={} {word}",
            fs.name(),
            report.boundaries,
            report.writes,
            report.groups,
            recorded.fua_groups,
            report.segments,
            report.journal,
            report.acked.0,
            report.acked.1,
            report.parts(if mutation.is_some() {
                0
            } else {
                self.amounts.subsets
            }),
            report.bad,
            report.took,
            report.sum.acked,
            report.sum.recovered,
            report.sum.missing,
            report.sum.altered,
            report.sum.invented,
            report.sum.duplicate_hooks,
        );
        if !matches!(trial, Trial::Control(_)) {
            for example in &report.sum.examples {
                println!("power-dm: {}:   {example}", fs.name());
            }
        }
        Ok(holds)
    }
}
