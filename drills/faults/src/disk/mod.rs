//! The `disk` drill: the disk fails, fills up, slows down or hangs under load, and then recovers. The node
//! must report the fault (`/ready`, 503 with `Retry-After`), ack only durable hooks, and resume by itself.
//! Only an aborted file system needs an operator.
//!
//! The drill uses the emulated disk of [`crate::power`], so each fault can target specific blocks, and an
//! image taken during the fault can be booted. It needs root, `/dev/fuse` and loop devices.

mod cases;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ankusa_wal::mutations::Mutation;
use anyhow::Result;

use crate::power::check::Checker;
use crate::power::controls::{DELIVERED, forgets, log_lost};
use crate::power::device::Fault;
use crate::power::flush_probe::{self, AfterFailedFlush};
use crate::power::host::{FsKind, Interrupt, require};
use crate::power::rig::{BODY_BYTES, Rig, RigPlan, SEGMENT_BYTES};
use crate::rng::Rng;
use cases::{Case, CaseReport, Trouble};

/// The drill's settings.
#[derive(Clone, Debug, clap::Args)]
pub struct DiskPlan {
    /// The ankusa binary; the negative control needs one built with the feature mutations
    #[arg(long)]
    pub binary: PathBuf,
    /// File systems: ext4, xfs or both
    #[arg(long, default_value = "both", value_parser = ["ext4", "xfs", "both"])]
    pub fs: String,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Run only the cases whose name contains this text
    #[arg(long)]
    pub only: Option<String>,
    /// Duration of sustained faults, in milliseconds
    #[arg(long = "fault-ms", value_name = "MS", default_value_t = 4000)]
    pub trouble_ms: u64,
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
pub fn run(plan: &DiskPlan) -> Result<bool> {
    let kinds = FsKind::named(&plan.fs);
    require(kinds, plan.install)?;
    let interrupt = Interrupt::install()?;
    // Dropped last, after everything below it is unmounted.
    let dir = tempfile::Builder::new().prefix("drill-disk-").tempdir()?;
    println!("disk: seed {}", plan.seed);
    crate::sync_mode::announce_on_loop_devices("disk")?;
    let mut holds = true;
    for fs in kinds {
        let rig_plan = RigPlan {
            binary: plan.binary.canonicalize()?,
            dir: dir.path().join(fs.name()),
            fs: *fs,
            mutation: None,
            segment_bytes: SEGMENT_BYTES,
            body_bytes: BODY_BYTES,
            dual: plan.dual,
            env: Vec::new(),
            interrupt: interrupt.clone(),
        };
        let started = Instant::now();
        let after_flush = flush_probe::probe(&rig_plan)?;
        holds &= plan.only_controls || on_fs(plan, &rig_plan, after_flush)?;
        if !plan.without_control {
            holds &= match plan.dual {
                true => log_lost("disk", &rig_plan, plan.seed)?,
                false => {
                    // An aborted file system also fails the sync that this control's bug retries.
                    let control_holds = !after_flush.allows_control("disk", "a retried sync")
                        || control(plan, &rig_plan)?;
                    control_holds & forgets("disk", &rig_plan, DELIVERED, plan.seed)?
                }
            };
        }
        println!("disk: {}: took {:.1?}", fs.name(), started.elapsed());
    }
    println!("disk: {}", if holds { "passed" } else { "FAILED" });
    Ok(holds)
}

/// The attempts per case. The device cannot tell a journal flush from a WAL flush, so a fault that hits the
/// journal is retried on a new device.
const ATTEMPTS: u32 = 4;

fn cases(plan: &DiskPlan) -> Vec<Case> {
    let long = Duration::from_millis(plan.trouble_ms);
    let fault = |name, fault, once| Case {
        name,
        trouble: Trouble::Fault { fault, once },
        lasts: if once { Duration::ZERO } else { long },
    };
    let case = |name, trouble, lasts| Case {
        name,
        trouble,
        lasts,
    };
    vec![
        fault("write EIO, once", Fault::WriteError, true),
        fault("write EIO, for a while", Fault::WriteError, false),
        fault("flush EIO, once", Fault::FlushError, true),
        fault("flush EIO, for a while", Fault::FlushError, false),
        fault("device full, once", Fault::NoRoom, true),
        fault("device full, for a while", Fault::NoRoom, false),
        case("file system full", Trouble::FsFull { reserve: true }, long),
        case(
            "file system full, no reserve",
            Trouble::FsFull { reserve: false },
            long,
        ),
        case(
            "slow",
            Trouble::Slow(Duration::from_millis(300)),
            Duration::from_secs(3),
        ),
        case("hung", Trouble::Hung, long),
        case("journal EIO", Trouble::Journal, Duration::from_secs(1)),
    ]
}

fn on_fs(plan: &DiskPlan, rig_plan: &RigPlan, after_flush: AfterFailedFlush) -> Result<bool> {
    let mut rng = Rng::new(plan.seed);
    let mut holds = true;
    for (number, case) in cases(plan).into_iter().enumerate() {
        let seed = rng.draw();
        if !plan
            .only
            .as_deref()
            .is_none_or(|part| case.name.contains(part))
        {
            continue;
        }
        let mut rng = Rng::new(seed);
        let always_aborts =
            matches!(case.trouble, Trouble::Fault { fault, .. } if after_flush.is_abort_by(fault));
        for attempt in 0..ATTEMPTS {
            let report = attempt_at(rig_plan, case, number, attempt, &mut rng)?;
            holds &= report.holds();
            print(rig_plan.fs, &report);
            if !report.hit_journal || always_aborts {
                break;
            }
            if attempt + 1 == ATTEMPTS {
                println!(
                    "disk: {}: {} never hit the WAL",
                    rig_plan.fs.name(),
                    case.name
                );
                holds = false;
            }
        }
    }
    Ok(holds)
}

fn attempt_at(
    rig_plan: &RigPlan,
    case: Case,
    number: usize,
    attempt: u32,
    rng: &mut Rng,
) -> Result<CaseReport> {
    // Each attempt gets its own device and ledger, because a short ledger is fast to check.
    let mut rig_plan = RigPlan {
        dir: rig_plan.dir.join(format!("{number}-{attempt}")),
        ..rig_plan.clone()
    };
    if case.trouble == (Trouble::FsFull { reserve: false }) {
        // Without a reserve, the store itself runs into ENOSPC.
        rig_plan
            .env
            .push(("ANKUSA_WAL_MIN_FREE_BYTES", "0".to_owned()));
    }
    let mut rig = Rig::start(&rig_plan)?;
    cases::run(&mut rig, &Checker::new(&rig_plan), case, rng)
}

fn print(fs: FsKind, report: &CaseReport) {
    let fs = fs.name();
    println!("disk: {fs}: {report}");
    for (when, verdict) in &report.verdicts {
        println!("disk: {fs}:   {when}: {verdict}");
        verdict.print_examples(&format!("disk: {fs}:     "));
    }
    for fault in &report.faults {
        println!("disk: {fs}:   FAILED: {fault}");
    }
}

/// The negative control: the node retries a failed sync and trusts the result.
fn control(plan: &DiskPlan, rig_plan: &RigPlan) -> Result<bool> {
    let mutation = Mutation::RetryFailedSync.name();
    let rig_plan = RigPlan {
        dir: rig_plan.dir.join("control"),
        mutation: Some(mutation),
        ..rig_plan.clone()
    };
    let mut rig = Rig::start(&rig_plan)?;
    let verdict = cases::late_error(&mut rig, &Checker::new(&rig_plan), &mut Rng::new(plan.seed))?;
    let caught = verdict.missing > 0;
    println!(
        "disk: {}: control {mutation} {}: {verdict}",
        rig_plan.fs.name(),
        if caught { "caught" } else { "MISSED" },
    );
    Ok(caught)
}
