//! Finds out what a file system does when the device fails the flush of a file's data.
//!
//! ext4 and XFS only return the error, unless the flush was also that of the journal. The node cannot recover by itself
//! on a kernel on which XFS shuts down instead, so the drill must know which outcome to require.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::thread;

use ankusa_harness::poll;
use anyhow::{Context, Result, ensure};

use super::device::{Fault, FlushHold};
use super::history_sync::TIMEOUT;
use super::host::FsKind;
use super::rig::{Rig, RigPlan};

/// One shutdown can be a coincidence, such as a write of the journal at that moment.
const SAMPLES: u32 = 3;
const KERNEL_LINES_MAX: usize = 5;

/// The state of the file system after a failed flush that did not involve its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterFailedFlush {
    Works,
    /// It must be remounted.
    Aborted,
}

impl AfterFailedFlush {
    /// Whether `fault` aborts the file system even if it hits only the WAL.
    pub(crate) fn is_abort_by(self, fault: Fault) -> bool {
        self == AfterFailedFlush::Aborted && matches!(fault, Fault::FlushError | Fault::LateError)
    }

    /// Whether a control that needs a working file system can run. Says so if it cannot.
    pub(crate) fn allows_control(self, drill: &str, control: &str) -> bool {
        if self == AfterFailedFlush::Aborted {
            println!(
                "{drill}: xfs: the control for {control} is NOT TESTED: this kernel shuts XFS down at a failed flush"
            );
        }
        self == AfterFailedFlush::Works
    }
}

/// The result is `Aborted` only if every sample shuts down.
pub(crate) fn probe(plan: &RigPlan) -> Result<AfterFailedFlush> {
    if plan.fs != FsKind::Xfs {
        return Ok(AfterFailedFlush::Works);
    }
    for sample in 1..=SAMPLES {
        if !shuts_down(plan, sample)? {
            return Ok(AfterFailedFlush::Works);
        }
        println!("drill: xfs: sample {sample} of {SAMPLES} shut down at a failed flush");
    }
    Ok(AfterFailedFlush::Aborted)
}

/// Fails one flush on a file system on which no node runs.
fn shuts_down(plan: &RigPlan, sample: u32) -> Result<bool> {
    let mut rig = Rig::start(&RigPlan {
        dir: plan.dir.join(format!("flush-probe-{sample}")),
        ..plan.clone()
    })?;
    rig.kill_node()?;
    // The remount writes back all that the node has left, so that nothing else requests a flush.
    rig.unmount();
    rig.mount()?;
    let file = File::create(rig.mount_dir()?.join("drill-probe"))?;
    file.write_all_at(&[1; 4096], 0)?;
    ankusa_wal::disk::flush::sync_all(&file)?;
    // Overwriting an allocated block needs no journal.
    file.write_all_at(&[2; 4096], 0)?;

    rig.device.lock().set_flush_hold(FlushHold::Next);
    let has_failed = thread::scope(|scope| {
        let sync = scope.spawn(|| ankusa_wal::disk::flush::sync_data(&file));
        let is_held = || rig.device.lock().flush_hold() == FlushHold::Held;
        poll(TIMEOUT, || is_held().then_some(()));
        rig.device.lock().set_flush_hold(FlushHold::Discard);
        sync.join().is_ok_and(|result| result.is_err())
    });
    drop(file);
    ensure!(has_failed, "XFS did not report a failed flush");
    let has_shut_down = rig.file_system_gave_up()?;
    if has_shut_down {
        print_kernel_messages()?;
    }
    Ok(has_shut_down)
}

/// Prints the last messages of XFS, which name the cause of a shutdown, or why they cannot be read.
fn print_kernel_messages() -> Result<()> {
    let output = Command::new("dmesg").output().context("cannot run dmesg")?;
    let log = String::from_utf8_lossy(&output.stdout);
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("XFS")));
    for line in &lines[lines.len().saturating_sub(KERNEL_LINES_MAX)..] {
        println!("drill: kernel: {line}");
    }
    print!("{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
