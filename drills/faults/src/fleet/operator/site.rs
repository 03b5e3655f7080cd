//! Applies operator actions to one host, and tracks which hooks each copy of its store holds.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ankusa_intake::{IntakeLog, wait_for};
use anyhow::{Context, Result, bail, ensure};

use super::actions::{Action, Consumer, End};
use super::{OperatorOptions, open_log};
use crate::dual::{acked_ids, delivered_ids, records};
use crate::fleet::Wal;
use crate::fleet::host::{Host, Store, output};
use crate::fleet::provider::{Provider, Traffic};
use crate::fleet::refusals::Refusals;
use crate::ledger::Ledger;
use crate::oracle::{Verdict, judge};
use crate::sink::Sink;

const HOOKS_PER_RUN: u64 = 12;
const STALE_BACKUP_ATTEMPTS: u32 = 10;

/// What a data directory, a snapshot or a backup is known to contain.
#[derive(Clone, Debug, Default)]
struct Contents {
    /// Acked hooks that this copy holds or has delivered.
    hooks: BTreeSet<String>,
    /// This copy needs no log record below this position.
    replay_from: u64,
    /// Another copy may have written to the log or the backups after this one.
    may_be_stale: bool,
}

/// A host with its log, backups and snapshots.
pub(super) struct Site {
    dir: PathBuf,
    host: Host,
    sink: Sink,
    ledger: Ledger,
    rate: NonZeroU32,
    wal: Wal,
    /// `None` while the data directory is empty.
    disk: Option<Contents>,
    /// The backups in each backup folder, by creation time.
    folders: Vec<BTreeMap<u64, Contents>>,
    /// The index of the configured backup folder.
    folder: usize,
    snapshots: Vec<(Contents, usize)>,
    /// The first position that the log still holds.
    log_start: u64,
    /// Hooks that had to be delivered at some check.
    required: BTreeSet<String>,
    refused_starts: usize,
    refusals: Refusals,
    sending: Duration,
}

impl Site {
    pub(super) fn new(options: &OperatorOptions, dir: &Path, refusals: &Refusals) -> Result<Site> {
        let sink = Sink::start()?;
        let mut host = Host::new(&options.binary, dir, "a", sink.address())?;
        host.config["backup"]["keep"] = 1000.into();
        host.config["intake"]["memory"]["dir"] = serde_json::json!(dir.join("log"));
        // A publish that times out on a slow machine would add records to the log.
        host.config["intake"]["publish_timeout_ms"] = 14_000.into();
        let mut site = Site {
            dir: dir.to_owned(),
            host,
            sink,
            ledger: Ledger::default(),
            rate: options.rate,
            wal: Wal::Dual,
            disk: None,
            folders: vec![BTreeMap::new()],
            folder: 0,
            snapshots: Vec::new(),
            log_start: 0,
            required: BTreeSet::new(),
            refused_starts: 0,
            refusals: refusals.clone(),
            sending: Duration::ZERO,
        };
        site.use_folder(0);
        open_log(dir)?;
        Ok(site)
    }

    /// Applies an action. One that has nothing to act on, such as a restore without a backup, is skipped.
    pub(super) fn apply(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Serve(consumer, end) => self.serve(consumer, end)?,
            Action::LoseDisk => self.lose_disk()?,
            Action::StartEmpty => {
                self.lose_disk()?;
                self.use_folder(self.folders.len());
                self.folders.push(BTreeMap::new());
            }
            Action::Restore(index) => self.restore(index)?,
            Action::Snapshot => {
                if let Some(disk) = self.disk.clone() {
                    copy(
                        &self.host.data_dir(),
                        &self.snapshot_dir(self.snapshots.len()),
                    )?;
                    self.snapshots.push((
                        Contents {
                            may_be_stale: true,
                            ..disk
                        },
                        self.folder,
                    ));
                }
            }
            Action::RollBack(index) => {
                if let Some(index) = index.checked_rem(self.snapshots.len()) {
                    self.lose_disk()?;
                    copy(&self.snapshot_dir(index), &self.host.data_dir())?;
                    let (disk, folder) = self.snapshots[index].clone();
                    self.disk = Some(disk);
                    self.use_folder(folder);
                }
            }
            Action::Cores(cores) => self.host.set_cores(cores),
            Action::SwitchMode => {
                self.wal = if self.wal == Wal::Dual {
                    Wal::Disk
                } else {
                    Wal::Dual
                };
                self.host.set_wal(self.wal);
            }
            Action::TrimToBackup => {
                let position = self.newest_backup().replay_from;
                self.trim(|_| position)?;
            }
            Action::TrimKeeping(records) => self.trim(|head| head.saturating_sub(records))?,
        }
        Ok(())
    }

    /// Runs the node in `dual` mode with the sink up, so that every reachable hook is checked.
    pub(super) fn finish(&mut self) -> Result<()> {
        if self.wal == Wal::Disk {
            self.apply(Action::SwitchMode)?;
        }
        self.serve(Consumer::Up, End::Stop)
    }

    pub(super) fn summary(&self) -> String {
        let (verdict, acked) = (self.verdict(), self.ledger.acked_count());
        let rate = acked as f64 / self.sending.as_secs_f64().max(0.001);
        format!(
            "{verdict} discarded={} refusals={} rate={rate:.0}/s",
            acked - verdict.acked,
            self.refused_starts
        )
    }

    fn serve(&mut self, consumer: Consumer, end: End) -> Result<()> {
        match consumer {
            Consumer::Up => self.sink.resume(),
            Consumer::Down => self.sink.stall_after(0),
        }
        let (mut disk, backup_error) = self.boot()?;
        self.record_backups(&mut disk)?;
        let is_first_run = self.ledger.acked_count() == 0;
        // A store without a trace of earlier runs cannot know that the node was down.
        let was_down = !disk.hooks.is_empty();
        disk.hooks.extend(self.send()?);
        if consumer == Consumer::Up || backup_error.is_some() {
            self.sink.resume();
            self.host.until_drained()?;
            self.required.extend(disk.hooks.iter().cloned());
            let verdict = self.verdict();
            ensure!(
                verdict.holds(),
                "the node is ready and idle, but {}",
                verdict.examples.first().map_or("", String::as_str)
            );
            if is_first_run || was_down {
                self.host.check_strict_report(is_first_run)?;
            }
        }
        if let Some(error) = backup_error {
            bail!("the node acks hooks but cannot take a backup: {error}");
        }
        match end {
            End::Kill => self.host.kill()?,
            End::Stop => {
                self.host.stop()?;
                self.record_backups(&mut disk)?;
            }
        }
        self.disk = Some(disk);
        Ok(())
    }

    /// Starts the node and takes a backup, resolving each justified refusal as an operator would.
    /// Returns what the store must now contain, and the backup's error if it failed.
    fn boot(&mut self) -> Result<(Contents, Option<String>)> {
        let mut disk = self.disk.take().unwrap_or_else(|| self.newest_backup());
        let mut in_log = acked_ids(&self.ledger);
        let log = records::ids(&self.dir.join("log"))?;
        in_log.retain(|id| self.wal == Wal::Dual && log.contains_key(id));
        loop {
            let refusal = self.host.try_serve()?;
            let error = refusal
                .clone()
                .or_else(|| Some(self.host.command("backup now").err()?.to_string()));
            let names = |code: &str| error.as_ref().is_some_and(|error| error.contains(code));
            let has_gap = names("intake_truncated") && disk.replay_from < self.log_start;
            let is_superseded = ["superseded", "prefix_shared", "backup_ahead"]
                .into_iter()
                .any(names);
            if disk.may_be_stale && (is_superseded || has_gap) {
                if refusal.is_none() {
                    self.check_backups_stay_refused()?;
                }
                self.lose_disk()?;
                disk = self.newest_backup();
            } else if has_gap {
                self.host.kill()?;
                self.host.command("recover --allow-gap")?;
                disk.replay_from = self.log_start;
            } else if let Some(reason) = refusal {
                bail!("the node refuses to serve without cause: {reason}");
            } else {
                // A snapshot that serves without an error must not hide what newer backups hold.
                if std::mem::take(&mut disk.may_be_stale) {
                    disk.hooks.extend(self.newest_backup().hooks);
                }
                disk.hooks.extend(in_log);
                return Ok((disk, error));
            }
            self.refused_starts += 1;
        }
    }

    /// A stale copy must not replace newer backups later, when its own WAL has grown past theirs.
    /// Each attempt writes to the WAL.
    fn check_backups_stay_refused(&self) -> Result<()> {
        for _ in 0..STALE_BACKUP_ATTEMPTS {
            ensure!(
                self.host.command("backup now").is_err(),
                "a stale copy was refused at first, then wrote a backup that hides the newer ones"
            );
        }
        Ok(())
    }

    /// Sends one run's hooks and returns their ids.
    fn send(&mut self) -> Result<BTreeSet<String>> {
        let (before, started) = (acked_ids(&self.ledger), Instant::now());
        let first = self.ledger.acked_count() as u64;
        let end = first + HOOKS_PER_RUN;
        let traffic = Traffic {
            to: self.host.ingest,
            rate: self.rate,
            connections: 6,
            events: first..end,
            repeats: false,
        };
        let provider = Provider::start(traffic, self.ledger.clone());
        provider.until_settled(end)?;
        self.refusals.check_attempts(&provider.attempts(), &[])?;
        self.sending += started.elapsed();
        Ok(&acked_ids(&self.ledger) - &before)
    }

    /// Judges all hooks except those that the operator's actions discarded.
    fn verdict(&self) -> Verdict {
        let counted = &self.required | &delivered_ids(&self.sink);
        let mut rows = self.ledger.rows();
        rows.retain(|_, row| row.acked().is_none_or(|id| counted.contains(id)));
        judge(&rows, &self.sink.delivered(), usize::MAX)
    }

    /// Records that the backups taken since the last call hold the hooks of `disk`.
    fn record_backups(&mut self, disk: &mut Contents) -> Result<()> {
        for backup in self.host.backups(Store::Primary)?.iter().rev() {
            self.folders[self.folder]
                .entry(backup.made_at_ms)
                .or_insert_with(|| {
                    disk.replay_from = backup.offset.map_or(0, |offset| offset + 1);
                    disk.clone()
                });
        }
        Ok(())
    }

    fn newest_backup(&self) -> Contents {
        let newest = self.folders[self.folder].values().next_back();
        newest.cloned().unwrap_or_default()
    }

    fn restore(&mut self, index: usize) -> Result<()> {
        if self.folders[self.folder].is_empty() {
            return Ok(());
        }
        self.lose_disk()?;
        let backups = self.host.backups(Store::Primary)?;
        let index = index
            .checked_rem(backups.len())
            .context("backups exist, but none is listed")?;
        let backup = &backups[index];
        self.host
            .command(&format!("restore --manifest {}", backup.number))?;
        let contents = self.folders[self.folder].get(&backup.made_at_ms);
        self.disk = Some(contents.cloned().unwrap_or_default());
        Ok(())
    }

    fn lose_disk(&mut self) -> Result<()> {
        self.disk = None;
        self.host.lose()
    }

    fn use_folder(&mut self, folder: usize) {
        self.folder = folder;
        let root = self.dir.join(format!("backups-{folder}"));
        self.host.config["backup"]["store"]["root"] = serde_json::json!(root);
    }

    fn snapshot_dir(&self, index: usize) -> PathBuf {
        self.dir.join(format!("snapshot-{index}"))
    }

    /// Deletes the records below the position that `first_kept` computes from the log's head.
    fn trim(&mut self, first_kept: impl Fn(u64) -> u64) -> Result<()> {
        let log = open_log(&self.dir)?;
        let position = first_kept(wait_for(log.bounds(0))?.head);
        if position > self.log_start {
            wait_for(log.drop_below(0, position))?;
            self.log_start = position;
        }
        Ok(())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.sink.stop();
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    output(Command::new("cp").arg("-a").args([from, to])).map(drop)
}
