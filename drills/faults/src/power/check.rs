//! Checks a crash image: mounts it on a new loop device, which recovers the file system, starts the node on
//! it with a new sink, and applies the oracle.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::cut::Cut;
use super::device::Marks;
use super::host::{FsKind, Interrupt, LoopDevice, Mounted};
use super::pages::Pages;
use super::rig::{Rig, RigPlan};
use crate::again::ask_again;
use crate::dual::{DUAL, came_back, dual_node, log_dir, remove};
use crate::ledger::Sent;
use crate::node::{Node, NodePlan, log_tail};
use crate::oracle::{AGAIN, Verdict, judge};
use crate::sink::Sink;

/// After this long without a delivery, undelivered hooks count as missing.
const STANDSTILL: Duration = Duration::from_secs(5);

/// Delivery counts as finished after this long without one. Waiting lets redeliveries be counted.
const QUIET: Duration = Duration::from_millis(200);

/// The path of a crash image, which is a sparse file in memory.
pub fn image_file(name: &str) -> PathBuf {
    PathBuf::from(format!(
        "/dev/shm/ankusa-drill-{}-{name}",
        std::process::id()
    ))
}

/// A crash image as a file; removed when dropped.
pub struct Image {
    path: PathBuf,
    file: File,
}

impl Image {
    /// An empty image.
    pub fn new(name: &str) -> Result<Image> {
        let path = image_file(name);
        let file = File::create(&path).with_context(|| path.display().to_string())?;
        Ok(Image { path, file })
    }

    /// Replaces the image's content with `pages`.
    pub fn fill(&mut self, pages: &Pages) -> Result<()> {
        // A check of the previous content may have written anywhere.
        self.file.set_len(0)?;
        Ok(pages.store(&self.file, &mut Vec::new())?)
    }

    /// The file.
    pub fn path(&self) -> &PathBuf {
        &self.path
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Starts nodes on crash images and checks their deliveries.
pub struct Checker {
    /// The `ankusa` binary.
    pub binary: PathBuf,
    /// The working directory.
    pub dir: PathBuf,
    /// The file system on the images.
    pub fs: FsKind,
    /// Set by SIGINT and SIGTERM.
    pub interrupt: Interrupt,
    /// The segment size in bytes.
    pub segment_bytes: u64,
    /// The mutation to enable in the started node, for a negative control.
    pub mutation: Option<&'static str>,
    /// Whether the intake log is lost too. This is the negative control of `dual` mode.
    pub log_lost: bool,
    /// Hooks recovered from the intake log at startup.
    pub came_back: Cell<u64>,
}

impl Checker {
    /// Creates a checker for the images of a rig.
    pub fn new(rig_plan: &RigPlan) -> Checker {
        Checker {
            binary: rig_plan.binary.clone(),
            dir: rig_plan.dir.join("check"),
            fs: rig_plan.fs,
            interrupt: rig_plan.interrupt.clone(),
            segment_bytes: rig_plan.segment_bytes,
            mutation: None,
            log_lost: false,
            came_back: Cell::new(0),
        }
    }

    /// Starts a node on the image of `cut`, which must deliver every hook acked before the cut. The intake
    /// log is not cut, so in `dual` mode later acks count too. The load must have stopped.
    pub fn boot(&self, rig: &Rig, cut: &Cut) -> Result<Verdict> {
        self.boot_again(rig, cut, 0)
    }

    /// Like [`Checker::boot`], but first starts the node `killed` times and kills it once it is up.
    pub fn boot_again(&self, rig: &Rig, cut: &Cut, killed: usize) -> Result<Verdict> {
        let again = cut.again + killed * AGAIN;
        self.boot_image(rig, &cut.image, cut.marks, again, killed)
    }

    /// Like [`Checker::boot_again`], for the image `pages` taken at `marks`, with `again` redeliveries
    /// allowed.
    pub fn boot_image(
        &self,
        rig: &Rig,
        pages: &Pages,
        marks: Marks,
        again: usize,
        killed: usize,
    ) -> Result<Verdict> {
        self.boot_against(rig, pages, &expected(rig, marks), marks, again, killed)
    }

    /// As [`Checker::boot_image`], but requires the acknowledged hooks of `sent`.
    pub(super) fn boot_against(
        &self,
        rig: &Rig,
        pages: &Pages,
        sent: &BTreeMap<u64, Sent>,
        marks: Marks,
        again: usize,
        killed: usize,
    ) -> Result<Verdict> {
        let mut image = Image::new("cut")?;
        image.fill(pages)?;
        let log = rig.intake_log();
        let before = rig.delivered(marks.delivered);
        let sink = Sink::start()?;
        let mut plan = NodePlan {
            binary: self.binary.clone(),
            dir: self.dir.clone(),
            sink: sink.address(),
            cores: 2,
            segment_bytes: self.segment_bytes,
            keyed_paused: false,
            more: String::new(),
        };
        let mut env: Vec<_> = self
            .mutation
            .map(|name| ("ANKUSA_MUTATION", name))
            .into_iter()
            .collect();
        if let Some(log) = &log {
            plan = dual_node(plan);
            env.push(DUAL);
            remove(&plan.dir)?;
            if !self.log_lost {
                copy_files(log, &log_dir(&plan))?;
            }
        }
        let loop_device = LoopDevice::attach(image.path(), false)?;
        let (mut trouble, mut asked) = (None, None);
        {
            let _mounted = Mounted::mount(self.fs, loop_device.path(), &plan.data_dir())?;
            for _ in 0..killed {
                let mut node = plan.start(&env)?;
                // A failure to start recurs at the final start, which reports it.
                let _ = node.wait_up();
                node.kill()?;
            }
            // Keep only the log of the final start.
            let _ = fs::remove_file(plan.log_file());
            let mut node = plan.start(&env)?;
            let up = node.wait_up();
            if matches!(up, Ok(true)) {
                let needed: BTreeSet<&str> = sent.values().filter_map(|row| row.acked()).collect();
                let known: BTreeSet<&str> = before.iter().map(|hook| hook.id.as_str()).collect();
                let needed = needed.difference(&known).copied().collect();
                // A node with a full disk refuses retries too, so resend keys only if it is ready.
                asked = node.is_ready().then(|| ask_again(node.address(), sent));
                self.drain(&node, &sink, needed)?;
                if log.is_some() {
                    self.came_back.set(self.came_back.get() + came_back(&plan)?);
                }
                if !node.stop()? {
                    trouble = Some("unclean shutdown".to_owned());
                }
            } else {
                trouble = Some(format!("the node did not start: {up:?}"));
            }
            let _ = node.kill();
        }
        sink.stop();
        let delivered = [before, sink.delivered()].concat();
        let mut verdict = judge(sent, &delivered, again);
        if let Some(asked) = asked {
            verdict.add(asked);
        }
        if let Some(trouble) = trouble {
            verdict
                .examples
                .push(format!("{trouble}: {}", log_tail(&plan.log_file())));
            // A node that cannot start after an ordinary power cut has lost its undelivered hooks, whatever
            // the disk still holds.
            verdict.missing = verdict.missing.max(1);
        }
        Ok(verdict)
    }

    /// Waits until the `needed` hooks have arrived, or the node has nothing more to deliver.
    fn drain(&self, node: &Node, sink: &Sink, mut needed: BTreeSet<&str>) -> Result<()> {
        let (mut seen, mut since) = (0, Instant::now());
        while since.elapsed() < STANDSTILL {
            if since.elapsed() >= QUIET && (needed.is_empty() || node.is_drained()) {
                break;
            }
            self.interrupt.check()?;
            std::thread::sleep(Duration::from_millis(20));
            if sink.count() == seen {
                continue;
            }
            let delivered = sink.delivered();
            for hook in &delivered[seen..] {
                needed.remove(hook.id.as_str());
            }
            (seen, since) = (delivered.len(), Instant::now());
        }
        Ok(())
    }
}

/// The requests that an image taken at `marks` is judged against. The intake log is not cut, so in
/// dual mode later acks count too.
pub(super) fn expected(rig: &Rig, marks: Marks) -> BTreeMap<u64, Sent> {
    match rig.intake_log() {
        Some(_) => rig.ledger.rows(),
        None => rig.ledger.rows_at(marks.acked),
    }
}

fn copy_files(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}
