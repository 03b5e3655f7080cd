//! Records in `uptime.json` when the node has accepted hooks, and its trusted time. The report takes
//! the down periods from it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_wal::disk::flush::sync_data;
use serde::{Deserialize, Serialize};

use crate::cores::node_state::NodeState;
use crate::health::problems::{Code, Problem, Subject};
use crate::host_loss::backup::text::{duration, time};
use crate::host_loss::lost_periods::WARNING_MS;
use crate::platform::system::{System, lock};
use crate::platform::trusted_time::{CONFIRM_MS, JUMP_MS, TrustedClock, TrustedTime};

const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_SAVE: u64 = 60;
const SECTOR_BYTES: usize = 512;
const PERIODS_MAX: usize = 200;

/// A period in which the node accepted no hooks.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Down {
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
    pub(crate) cause: Cause,
}

/// After a `restart`, the node has answered the requests that waited. A `crash` starts up to a minute
/// early, and a `restore` starts at the restored backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename = "DownCause", rename_all = "lowercase")]
pub(crate) enum Cause {
    Restart,
    Crash,
    Restore,
    #[default]
    #[serde(other)]
    Stop,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    trusted: TrustedTime,
    /// When the node last accepted hooks, and the cause if that was its end.
    served: Option<(u64, Cause)>,
    down: Vec<Down>,
    #[serde(skip)]
    is_serving: bool,
    /// The time before and after the last jump of the wall clock.
    #[serde(skip)]
    jump_ms: Option<[u64; 2]>,
}

pub(crate) struct Uptime {
    system: System,
    /// Never locked during I/O, so a core may use it.
    state: Mutex<State>,
    /// Locked while the file is written.
    file: Mutex<PathBuf>,
    restart_hold: Option<Duration>,
}

pub(crate) fn get(node: &NodeState) -> Option<&Arc<Uptime>> {
    node.services.get()
}

/// Gives the node its trusted time. Call it before anything can expire. `backup_ms` is set if the store
/// has just been restored, and `restart_hold` if requests wait on the socket of the previous process.
pub(crate) fn start(
    node: &mut NodeState,
    data_dir: &Path,
    backup_ms: Option<u64>,
    restart_hold: Option<Duration>,
) -> io::Result<()> {
    let file = data_dir.join("uptime.json");
    let read: io::Result<State> =
        fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    let mut state = read.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read {}; it is replaced", file.display());
        }
        let sealed_ms = super::history::last_seal_ms(data_dir);
        State {
            trusted: TrustedTime {
                now_ms: backup_ms.unwrap_or(node.system.wall_ms()).max(sealed_ms),
                doubted_ms: None,
            },
            served: backup_ms.map(|at_ms| (at_ms, Cause::Restore)),
            ..State::default()
        }
    });
    state.trusted.advance(0, node.system.wall_ms());
    let trusted_ms = Arc::new(AtomicU64::new(state.trusted.now_ms));
    node.system.trusted = TrustedClock(Some(Arc::clone(&trusted_ms)));
    let uptime = Arc::new(Uptime {
        system: node.system.clone(),
        state: Mutex::new(state),
        file: Mutex::new(file),
        restart_hold,
    });
    node.services.insert(Arc::clone(&uptime));
    node.system.spawn("uptime", move || uptime.run(&trusted_ms))
}

/// Usually only the times at the start have changed. A disk writes one sector atomically, and a new file would
/// cost several blocks of metadata.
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
        for tick in 1_u64.. {
            self.system.sleep(TICK);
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
            if state.is_serving {
                state.served = Some((wall_ms, Cause::Crash));
            }
            for period in &mut state.down {
                if self.system.is_far_ahead(period.until_ms) {
                    period.until_ms = self.system.latest_ms();
                    period.from_ms = period.from_ms.min(period.until_ms);
                }
            }
            drop(state);
            if tick % TICKS_PER_SAVE == 0 {
                self.save();
            }
        }
    }

    /// Ends the down period. Blocking.
    pub(crate) fn set_serving(&self) {
        let until_ms = self.system.wall_ms();
        let mut state = lock(&self.state);
        state.is_serving = true;
        if let Some((served_ms, mut cause)) = state.served.replace((until_ms, Cause::Crash)) {
            let from_ms = served_ms.min(until_ms);
            let length = Duration::from_millis(until_ms - from_ms);
            if cause == Cause::Stop && self.restart_hold.is_some_and(|hold| length < hold) {
                cause = Cause::Restart;
            }
            if state.down.len() >= PERIODS_MAX {
                state.down.remove(0);
            }
            state.down.push(Down {
                from_ms,
                until_ms,
                cause,
            });
        }
        drop(state);
        self.save();
    }

    /// Begins a down period, which the next [`Uptime::save`] stores.
    pub(crate) fn set_stopped(&self) {
        let mut state = lock(&self.state);
        if std::mem::take(&mut state.is_serving) {
            state.served = Some((self.system.wall_ms(), Cause::Stop));
        }
    }

    /// Replaces the file. Blocking.
    pub(crate) fn save(&self) {
        let file = lock(&self.file);
        let state = lock(&self.state).clone();
        let write = || replace(&file, &serde_json::to_vec(&state)?);
        if let Err(error) = write() {
            tracing::warn!(%error, "cannot write {}; hooks are not affected", file.display());
        }
    }

    pub(crate) fn down(&self) -> Vec<Down> {
        lock(&self.state).down.clone()
    }

    pub(crate) fn clock_problem(&self) -> Option<Problem> {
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
                "The clock shows {}, but the node expected about {}. Data expires by the earlier time for another {}.",
                time(wall_ms),
                time(state.trusted.now_ms),
                duration(CONFIRM_MS - doubted_ms)
            ),
            (_, None) => return None,
        };
        let next_step = "Check the clock with `timedatectl`. If it was wrong at the node's start, correct it and restart the node.";
        Some(Problem::warning(
            Code::ClockJumped,
            Subject::Node,
            message,
            next_step,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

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
