//! Kills at failpoints. The node or command kills itself and is run again, and every acked hook must survive.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::super::points::{DualPoint, POINTS, Way};
use super::super::{DUAL, command, remove};
use super::{AGAIN_PER_KILL, Run};
use crate::node::{Node, log_tail};

/// How long a node may take to reach a failpoint.
const POINT_TIMEOUT: Duration = Duration::from_secs(30);
/// Hooks acked before a backup or a loss.
const SOME: usize = 60;

impl Run<'_> {
    /// Runs this round's failpoints, in table order. [`Run::log_made_anew`] runs those that recreate the log.
    pub(super) fn named_points(&mut self, round: u32, rounds: u32) -> Result<()> {
        let all = POINTS.iter().filter(|point| point.way != Way::Anew);
        let mine = all
            .enumerate()
            .filter(|(at, _)| *at as u32 % rounds == round - 1);
        let mine: Vec<DualPoint> = mine.map(|(_, point)| *point).collect();
        for point in mine {
            self.die_at(&point)
                .with_context(|| format!("{} ({:?})", point.name, point.way))?;
        }
        Ok(())
    }

    /// Recreates the log under the node, which dies while it handles that. This runs last, because hooks that
    /// were already delivered exist only in the old log.
    pub(super) fn log_made_anew(&mut self) -> Result<()> {
        let points = POINTS.iter().filter(|point| point.way == Way::Anew);
        for (no, point) in points.enumerate() {
            self.anew = no as u64 + 1;
            self.die_at(point).with_context(|| point.name)?;
        }
        Ok(())
    }

    fn die_at(&mut self, point: &DualPoint) -> Result<()> {
        let began = self.number();
        let count = self.rng.range(1, point.count_max(self.plan.cores));
        let failpoint = format!("{}:{count}", point.name);
        let died = match point.way {
            Way::Load | Way::Refused | Way::Backup | Way::Anew => {
                self.node_dies(point.way, &failpoint)
            }
            Way::Boot => self.boot_dies(&failpoint),
            Way::Lost => {
                remove(&self.node.data_dir())?;
                // The backups belong to the lost store, and the new store may not overwrite them.
                remove(&self.plan.dir.join("backup"))?;
                self.backed_up = None;
                self.allowed += began;
                self.boot_dies(&failpoint)
            }
            Way::Restore => self.restore_dies(&failpoint),
            Way::Recover => self.recover_dies(&failpoint),
            Way::Heal => self.heal_dies(&failpoint),
        }?;
        match died {
            true => self.report.named += 1,
            false => self.report.missed.push(failpoint),
        }
        self.allowed += (self.number() - began).min(AGAIN_PER_KILL) + 16 * 16;
        Ok(())
    }

    /// Runs a node under load in the scenario `way`. Returns whether it died at the failpoint.
    fn node_dies(&mut self, way: Way, failpoint: &str) -> Result<bool> {
        let mut node = self.node.start(&[DUAL, ("ANKUSA_FAILPOINT", failpoint)])?;
        if !node.wait_ready()? {
            return node.has_died();
        }
        let load = self.load(&node);
        let died = self.lead(way, &mut node);
        node.kill()?;
        load.stop();
        self.log_does(&self.anew_order())?;
        died
    }

    fn lead(&mut self, way: Way, node: &mut Node) -> Result<bool> {
        let end = Instant::now() + POINT_TIMEOUT;
        loop {
            let pause = Duration::from_millis(300);
            match way {
                Way::Refused => {
                    // Refuse long enough for some publishes to fail, and briefly enough for others to
                    // succeed.
                    self.log_does("refuse")?;
                    std::thread::sleep(pause);
                    self.log_does("")?;
                    std::thread::sleep(3 * pause);
                }
                Way::Backup => {
                    std::thread::sleep(pause);
                    // The command fails when the node dies during the backup.
                    let _ = command(&self.node, &["backup", "now"]);
                }
                Way::Anew => {
                    std::thread::sleep(pause);
                    self.log_does(&self.anew_order())?;
                    std::thread::sleep(pause);
                    // Hooks without a key may have been delivered before the log was recreated. Those for the
                    // paused sink are still in the store, so the new log must contain them.
                    let rows = self.ledger.rows();
                    let unkeyed = rows.values().filter(|row| row.key.is_none());
                    let acked = unkeyed.filter_map(|row| row.acked().map(str::to_owned));
                    self.before = acked.collect();
                }
                _ => std::thread::sleep(Duration::from_millis(5)),
            }
            if node.has_died()? {
                return Ok(true);
            }
            if Instant::now() > end {
                return Ok(false);
            }
        }
    }

    fn anew_order(&self) -> String {
        match self.anew {
            0 => String::new(),
            no => format!("recreate {no}"),
        }
    }

    fn boot_dies(&mut self, failpoint: &str) -> Result<bool> {
        let mut node = self.node.start(&[DUAL, ("ANKUSA_FAILPOINT", failpoint)])?;
        let is_ready = node.wait_ready()?;
        let died = !is_ready && node.has_died()?;
        node.kill()?;
        Ok(died)
    }

    /// Takes a backup, acks more hooks, and loses the host.
    fn lose_with_backup(&mut self) -> Result<()> {
        let mut node = self.node.start_ready(&[DUAL])?;
        let load = self.load(&node);
        self.until_acked(SOME, &mut node)?;
        let number = self.number();
        command(&self.node, &["backup", "now"])?;
        self.backed_up = Some(number);
        self.until_acked(SOME, &mut node)?;
        node.kill()?;
        load.stop();
        self.allowed += self.number() - number;
        remove(&self.node.data_dir())
    }

    fn restore_dies(&mut self, failpoint: &str) -> Result<bool> {
        self.lose_with_backup()?;
        let died = self.command_dies("restore", failpoint)?;
        // Restart the restore on its partial result, unless it had already finished.
        if !failpoint.starts_with("restore.finished") {
            command(&self.node, &["restore"])?;
        }
        Ok(died)
    }

    /// Lets `ankusa recover` die at `failpoint` and runs it again. A third run must apply nothing.
    fn recover_dies(&mut self, failpoint: &str) -> Result<bool> {
        self.lose_with_backup()?;
        command(&self.node, &["restore"])?;
        let died = self.command_dies("recover", failpoint)?;
        command(&self.node, &["recover"])?;
        let again = command(&self.node, &["recover"])?;
        let applied = again
            .split_whitespace()
            .find_map(|word| word.strip_prefix("applied="));
        match applied {
            Some("0") => Ok(died),
            _ => bail!("a second recovery was not a no-op: {again}"),
        }
    }

    /// Runs the `ankusa` command `word`. Returns whether it killed itself at `failpoint`.
    pub(super) fn command_dies(&self, word: &str, failpoint: &str) -> Result<bool> {
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.node.log_file())?;
        let status = Command::new(&self.node.binary)
            .args([word, "--config", "ankusa.yml"])
            .current_dir(&self.node.dir)
            .env(DUAL.0, DUAL.1)
            .env("ANKUSA_FAILPOINT", failpoint)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .status()?;
        match status.signal() {
            Some(libc::SIGKILL) => Ok(true),
            None if status.success() => Ok(false),
            _ => bail!("{word}: {status}\n{}", log_tail(&self.node.log_file())),
        }
    }
}
