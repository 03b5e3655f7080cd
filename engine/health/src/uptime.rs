//! Keeps `uptime.json`, which has the node's trusted time and its gaps, and adds the gaps in which the node was down.
//!
//! A *gap* is a period in which an event may not have been stored. The *trusted time* is the time by which data
//! expires. It follows a large step of the wall clock only after some hours, so that a wrong clock deletes nothing.
//!
//! The thread `uptime` ticks every second, and saves the file every minute and after a new gap. While the node serves,
//! each save stores the current time with the cause `Crash`, in case it is the last save. A clean stop stores the cause
//! `Stop` instead. The next start records a gap with that cause, from the stored time until it serves again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_ring::lock;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::{Cause, Gap, Gaps, Record};
use ankusa_runtime::system::System;
use ankusa_runtime::text::{duration, time};
use ankusa_runtime::{CONFIRM_MS, JUMP_MS, TrustedClock, TrustedTime};
use ankusa_wal::disk::flush::sync_data;
use serde::{Deserialize, Serialize};

use super::counts::RETENTION_HOURS;
use crate::gaps::note_sources;
use crate::losses::WARNING_MS;

const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_SAVE: u64 = 60;
const SECTOR_BYTES: usize = 512;
const FILE: &str = "uptime.json";
/// Gaps are kept a day longer than the counts.
pub const RETENTION_MS: u64 = (RETENTION_HOURS as u64 + 24) * 3_600_000;
/// A tick that is this late shows that the process or its host was suspended.
const STALL: Duration = Duration::from_secs(5);
/// A new node may take this long to get its first certificate.
const FIRST_CERTIFICATE_MS: u64 = 60_000;

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    state: State,
    /// The gaps in which the node was down. This member and the next repeat parts of `gaps`, because releases up to
    /// 0.7.0 read and write only these two.
    down: Vec<Gap>,
    #[serde(default)]
    kept_since_ms: u64,
    gaps: Option<Record>,
}

impl Stored {
    /// The content for a directory without the file.
    fn first(trusted_ms: u64) -> Stored {
        let state = State {
            trusted: TrustedTime {
                now_ms: trusted_ms,
                doubted_ms: None,
            },
            ..State::default()
        };
        Stored {
            state,
            ..Stored::default()
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    trusted: TrustedTime,
    /// When the node last served, and the cause that the next start gives to the gap that begins at that time.
    served: Option<(u64, Cause)>,
    /// Whether the sources of the previous run are unknown.
    #[serde(skip)]
    lacks_sources: bool,
    /// Whether a shard shows that the node has run before.
    #[serde(skip)]
    has_run_before: bool,
    #[serde(skip)]
    is_serving: bool,
    /// When this process began to serve.
    #[serde(skip)]
    began_ms: Option<u64>,
    /// The validity of the ingest port's certificate in seconds, if it uses TLS.
    #[serde(skip)]
    certificate_s: Option<Range<u64>>,
    #[serde(skip)]
    lacks_certificate_since_ms: Option<u64>,
    #[serde(skip)]
    had_certificate: bool,
    /// The time before and after the last jump of the wall clock.
    #[serde(skip)]
    jump_ms: Option<[u64; 2]>,
}

impl State {
    fn begin_serving(
        &mut self,
        now_ms: u64,
        restart_hold: Option<Duration>,
        is_shared: bool,
        record: &mut Record,
    ) {
        self.is_serving = true;
        self.began_ms = Some(now_ms);
        // The file was lost, so the node cannot tell when it was down.
        if self.has_run_before && self.served.is_none() {
            record.kept_since_ms = now_ms;
            self.lacks_sources = true;
        }
        let mut sources_seen_ms = now_ms;
        if let Some((served_ms, mut cause)) = self.served.replace((now_ms, Cause::Crash)) {
            // A source that the record lacks is assumed to exist since `sources_seen_ms`. After a crash, it may have
            // been added before the record was saved. In a fleet, another node may have had it. In both cases, the
            // downtime must count as a gap of that source.
            if cause != Cause::Stop || is_shared {
                sources_seen_ms = served_ms.min(now_ms);
            }
            let length = Duration::from_millis(now_ms.saturating_sub(served_ms));
            if cause == Cause::Stop && restart_hold.is_some_and(|hold| length < hold) {
                cause = Cause::Restart;
            }
            record.add(None, Gap::new(cause, served_ms..now_ms));
        }
        record.sources_seen_ms = Some(if self.lacks_sources {
            0
        } else {
            sources_seen_ms
        });
    }

    /// Records one tick of a serving node, whose sleep took `slept`.
    fn serve(&mut self, now_ms: u64, slept: Duration, record: &mut Record) {
        self.served = Some((now_ms, Cause::Crash));
        let tick_ms = now_ms.saturating_sub(slept.as_millis() as u64);
        if slept >= STALL {
            record.add(None, Gap::new(Cause::Stall, tick_ms..now_ms));
        }
        if self
            .certificate_s
            .as_ref()
            .is_none_or(|valid| valid.contains(&(now_ms / 1000)))
        {
            self.lacks_certificate_since_ms = None;
            self.had_certificate = true;
            return;
        }
        let since_ms = *self.lacks_certificate_since_ms.get_or_insert(tick_ms);
        let is_new = !self.had_certificate
            && record.of_node().next().is_none()
            && self
                .began_ms
                .is_some_and(|ms| now_ms < ms + FIRST_CERTIFICATE_MS);
        if !is_new {
            record.add(None, Gap::new(Cause::Certificate, since_ms..now_ms));
        }
    }
}

/// Finds the latest time that the other files of a data directory show, or 0. It is called if `uptime.json` is
/// missing or unreadable.
pub type LastSeen = fn(&Path) -> u64;

/// Knows when the node has served, and advances its trusted time. All threads share it.
pub struct Uptime {
    system: System,
    /// The trusted time and the serving state. The lock is never held during I/O, so a core may take it.
    state: Mutex<State>,
    /// The record of gaps. To hold both locks, lock `state` first.
    gaps: Arc<Gaps>,
    /// The path of `uptime.json`. The lock is held while the file is written.
    file: Mutex<PathBuf>,
    restart_hold: Option<Duration>,
}

/// Records that the store was restored from a backup that began at `backup_ms`. The next start then reports the
/// time since as a gap. If the directory still has a valid `uptime.json`, it is left unchanged, because it shows
/// more exactly when the node last served. Blocking.
pub fn note_restore(data_dir: &Path, backup_ms: u64, last_seen_ms: LastSeen) -> io::Result<()> {
    let file = data_dir.join(FILE);
    if fs::read(&file).is_ok_and(|bytes| serde_json::from_slice::<Stored>(&bytes).is_ok()) {
        return Ok(());
    }
    let mut stored = Stored::first(backup_ms.max(last_seen_ms(data_dir)));
    stored.state.served = Some((backup_ms, Cause::Restore));
    replace(&file, &serde_json::to_vec(&stored)?)
}

/// Loads `uptime.json`, gives `system` its trusted time, and starts the thread. Call it before anything can expire.
/// `restart_hold` is set if requests wait on the socket of the previous process. A clean stop that was shorter than
/// this time is recorded as a restart.
pub fn start(
    system: &mut System,
    gaps: &Arc<Gaps>,
    data_dir: &Path,
    restart_hold: Option<Duration>,
    last_seen_ms: LastSeen,
) -> io::Result<Arc<Uptime>> {
    let file = data_dir.join(FILE);
    let read: io::Result<Stored> =
        fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    let stored = read.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read {}; it is replaced", file.display());
        }
        Stored::first(system.wall_ms().max(last_seen_ms(data_dir)))
    });
    let mut state = stored.state;
    let mut record = Record::default();
    match stored.gaps {
        Some(gaps) => record.load(gaps),
        None => {
            // An earlier release wrote this file. Its backups did not include the gaps, so those before the last
            // restore are unknown.
            let restore = stored.down.iter().rfind(|gap| gap.cause == Cause::Restore);
            record.kept_since_ms = stored
                .kept_since_ms
                .max(restore.map_or(0, |gap| gap.from_ms));
            stored
                .down
                .into_iter()
                .for_each(|gap| record.add(None, gap));
        }
    }
    state.lacks_sources = state.served.is_some() && !record.knows_sources();
    {
        // The ingest port may already have refused requests, so the gaps in memory are merged with the stored ones.
        let mut current = gaps.record();
        record.add_all(std::mem::take(&mut *current));
        *current = record;
    }
    state.trusted.advance(0, system.wall_ms());
    let trusted_ms = Arc::new(AtomicU64::new(state.trusted.now_ms));
    system.trusted = TrustedClock(Some(Arc::clone(&trusted_ms)));
    let uptime = Arc::new(Uptime {
        system: system.clone(),
        state: Mutex::new(state),
        gaps: Arc::clone(gaps),
        file: Mutex::new(file),
        restart_hold,
    });
    let own = Arc::clone(&uptime);
    system.spawn("uptime", move || own.run(&trusted_ms))?;
    Ok(uptime)
}

/// Replaces the file atomically. Usually only the times at its start have changed, and then the first sector is written
/// in place: a disk writes one sector atomically, and a new file would cost several blocks of metadata.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (head, rest) = bytes.split_at(bytes.len().min(SECTOR_BYTES));
    if fs::read(path).is_ok_and(|old| old.get(head.len()..) == Some(rest))
        && let Ok(mut file) = File::options().write(true).open(path)
    {
        file.write_all(head)?;
        return sync_data(&file);
    }
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    sync_data(&File::open(&temporary)?)?;
    fs::rename(&temporary, path)
}

impl Uptime {
    fn run(&self, trusted_ms: &AtomicU64) {
        let mut last = self.system.now();
        let mut wall_ms = self.system.wall_ms();
        for tick in 1..=u64::MAX {
            let asleep = self.system.now();
            self.system.sleep(TICK);
            let slept = self.system.now() - asleep;
            let elapsed = self.system.now() - last;
            last += elapsed;
            let expected_ms = wall_ms + elapsed.as_millis() as u64;
            wall_ms = self.system.wall_ms();
            let mut state = lock(&self.state);
            if wall_ms.abs_diff(expected_ms) > JUMP_MS {
                state.jump_ms = Some([expected_ms, wall_ms]);
            }
            state.trusted.advance(elapsed.as_millis() as u64, wall_ms);
            trusted_ms.store(state.trusted.now_ms, Ordering::Relaxed);
            let mut record = self.gaps.record();
            if state.is_serving {
                state.serve(wall_ms, slept, &mut record);
            }
            let latest_ms = self.system.latest_ms();
            record.correct_times(|at_ms| {
                match at_ms > latest_ms && self.system.is_far_ahead(at_ms) {
                    true => latest_ms,
                    false => at_ms,
                }
            });
            record.expire(self.system.expiry_ms().saturating_sub(RETENTION_MS));
            let is_due = tick % TICKS_PER_SAVE == 0 || state.is_serving && record.has_news;
            drop((record, state));
            if is_due {
                self.save();
            }
        }
    }

    /// Ends the down period, which the next [`Uptime::save`] stores. Only the first call has an effect.
    pub fn set_serving(&self, config: &Config) {
        let mut state = lock(&self.state);
        if state.began_ms.is_none() {
            let now_ms = self.system.wall_ms();
            let mut record = self.gaps.record();
            state.begin_serving(
                now_ms,
                self.restart_hold,
                config.sharing.is_shared,
                &mut record,
            );
            note_sources(&mut record, config, now_ms);
        }
    }

    /// Notes that the node has run before. Call it before [`Uptime::set_serving`], which otherwise takes a node without
    /// the file for a new one.
    pub(crate) fn note_earlier_run(&self) {
        lock(&self.state).has_run_before = true;
    }

    /// Completes the record of gaps from shard 0, if `uptime.json` was lost. `copy` returns the gaps that the shard
    /// stored before the last backup.
    pub(crate) fn note_store(&self, copy: impl FnOnce() -> Option<Record>) {
        let mut state = lock(&self.state);
        let mut record = self.gaps.record();
        if record.knows_sources() {
            return;
        }
        match (copy(), state.served) {
            (Some(copy), _) => record.load(copy),
            (None, Some((backup_ms, Cause::Restore))) => record.kept_since_ms = backup_ms,
            (None, _) => {}
        }
        state.lacks_sources = state.served.is_some() && !record.knows_sources();
    }

    /// Sets the validity of the ingest port's certificate. It is empty if there is none yet.
    pub fn set_certificate(&self, validity_s: Range<u64>) {
        lock(&self.state).certificate_s = Some(validity_s);
    }

    /// Whether the ingest port uses TLS and had no valid certificate at the last tick.
    pub fn lacks_certificate(&self) -> bool {
        lock(&self.state).lacks_certificate_since_ms.is_some()
    }

    /// Since when this process has taken requests without interruption.
    pub fn running_since_ms(&self) -> Option<u64> {
        let began_ms = lock(&self.state).began_ms?;
        let record = self.gaps.record();
        let absences = record.of_node().filter(|gap| gap.cause.is_absence());
        let since_ms = absences.map(|gap| gap.until_ms).fold(began_ms, u64::max);
        record.unready.is_none().then_some(since_ms)
    }

    /// Begins a down period, which the next [`Uptime::save`] stores.
    pub fn set_stopped(&self) {
        let mut state = lock(&self.state);
        if std::mem::take(&mut state.is_serving) {
            state.served = Some((self.system.wall_ms(), Cause::Stop));
        }
    }

    /// Replaces the file. Blocking.
    pub fn save(&self) {
        let file = lock(&self.file);
        let state = lock(&self.state).clone();
        let mut record = self.gaps.record();
        record.has_news = false;
        let stored = Stored {
            state,
            down: record.of_node().filter(|gap| gap.cause.is_down()).collect(),
            kept_since_ms: record.kept_since_ms,
            gaps: Some(record.clone()),
        };
        drop(record);
        // If this fails until the process ends, the time since the last save counts as a crash.
        let write = || replace(&file, &serde_json::to_vec(&stored)?);
        if let Err(error) = write() {
            tracing::warn!(%error, "cannot write {}; hooks are not affected", file.display());
        }
    }

    /// A warning if the wall clock has jumped in the last day, or is ahead of the trusted time and still in doubt.
    pub fn clock_problem(&self) -> Option<Problem> {
        let wall_ms = self.system.wall_ms();
        let state = lock(&self.state);
        let message = match (state.jump_ms, state.trusted.doubted_ms) {
            (Some([from_ms, to_ms]), _) if wall_ms < to_ms + WARNING_MS => {
                format!(
                    "The clock jumped from {} to {}.",
                    time(from_ms),
                    time(to_ms)
                )
            }
            (_, Some(doubted_ms)) => format!(
                "The clock shows {}, but the node expected about {}. Either the node was down for that long, or the clock is wrong. Data expires by the earlier time for another {}.",
                time(wall_ms),
                time(state.trusted.now_ms),
                duration(CONFIRM_MS - doubted_ms)
            ),
            (_, None) => return None,
        };
        let advice = Advice::new()
            .run("Check the clock", "timedatectl")
            .step("If it was wrong at the node's start, correct it and restart the node. If it is right, no action is needed.");
        Some(Problem::warning(
            Code::ClockJumped,
            Subject::Node,
            message,
            advice,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_missing_or_expired_certificate_and_a_stall_are_down_periods() {
        for (valid_s, slept_s, expected) in [
            (0..999, 1, vec![]),
            // The first certificate of a new node.
            (30..999, 1, vec![]),
            (0..30, 1, vec![(Cause::Certificate, 29, 300)]),
            (
                100..200,
                1,
                vec![(Cause::Certificate, 0, 99), (Cause::Certificate, 199, 300)],
            ),
            (0..999, 300, vec![(Cause::Stall, 0, 300)]),
        ] {
            let mut state = State {
                certificate_s: Some(valid_s),
                ..State::default()
            };
            let mut record = Record::default();
            state.begin_serving(0, None, false, &mut record);
            for tick in 1..=300 / slept_s {
                state.serve(
                    tick * slept_s * 1000,
                    Duration::from_secs(slept_s),
                    &mut record,
                );
            }
            let found = record
                .of_node()
                .map(|own| (own.cause, own.from_ms / 1000, own.until_ms / 1000));
            assert_eq!(Vec::from_iter(found), expected);
        }
    }

    #[test]
    fn only_a_change_within_the_first_sector_is_written_in_place() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("file");
        for (len, changed, is_in_place) in [(600, 511, true), (600, 512, false), (90, 0, false)] {
            replace(&path, &[0; 600])?;
            let inode = fs::metadata(&path)?.ino();
            let mut bytes = vec![0; len];
            bytes[changed] = 1;
            replace(&path, &bytes)?;
            assert_eq!(fs::read(&path)?, bytes);
            assert_eq!(fs::metadata(&path)?.ino() == inode, is_in_place);
        }
        Ok(())
    }
}
