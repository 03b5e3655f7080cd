//! Decides whether to give up the final backup of a shutdown before its timeout. Runs on the main thread.
//!
//! If systemd keeps the ingest socket for the next process, providers' connections wait there during that backup. The
//! backup ends early only if it clearly cannot finish, and if an earlier backup and the intake log together have
//! everything that it would protect. A *mark* is a reading of the copied bytes with its time.

use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::time::Duration;

use ankusa_backup::{Backups, CopyMark};
use ankusa_config::fit::FILE_TRANSFER_BYTES;
use ankusa_quarantine::unprotected;
use ankusa_ring::lock;
use ankusa_runtime::states::BackupState;
use ankusa_runtime::system::System;

use super::Node;
use super::running::Running;

/// How long the rate is measured without traffic, which may have slowed the copy.
const MEASURING_TIME: Duration = Duration::from_secs(4);
/// The backup continues if it could finish at this many times the measured rate.
const RATE_MARGIN: f64 = 1.5;
const CORE_TIMEOUT: Duration = Duration::from_secs(1);

/// The facts about a node whose intake log has all its hooks.
pub(super) struct EarlyEnd {
    system: System,
    timeout: Duration,
    /// The size of the stored hooks. No backup is smaller.
    live_bytes: u64,
}

/// The progress of the copies to one store.
#[derive(Clone, Copy)]
struct Progress {
    hurried: CopyMark,
    began: CopyMark,
    now: CopyMark,
    /// An upper bound on the bytes that the store has.
    stored_bytes: u64,
    /// Bytes count as copied when they enter the upload buffers, which hold this many.
    buffer_bytes: u64,
}

impl Node<'_> {
    /// `None` if the final backup gets its whole timeout. The shards must be closed.
    pub(super) fn early_end(&self, timeout: Duration) -> Option<EarlyEnd> {
        let log = &self.intake.as_ref()?.log;
        let is_retiring = self.fleet().is_some_and(|fleet| fleet.is_retiring());
        let is_log_whole = log.epoch() == 0 && !log.is_unsure() && !log.is_unsafe();
        if !self.is_socket_stored || is_retiring || !is_log_whole {
            return None;
        }
        let system = self.state.system().clone();
        let (reply, answers) = channel();
        for core in 0..self.cores {
            let reply = reply.clone();
            self.call(core, move |core| {
                reply.send(bytes_in_log(core)).unwrap_or_default()
            });
        }
        let of_cores = (0..self.cores).map(|_| system.recv_timeout(&answers, CORE_TIMEOUT).ok()?);
        Some(EarlyEnd {
            live_bytes: of_cores.sum::<Option<u64>>()?,
            system,
            timeout,
        })
    }
}

/// The size of a core's hooks. `None` if one is quarantined without a backup, or the log has not confirmed it.
fn bytes_in_log(core: &Running) -> Option<u64> {
    if unprotected::count(core, &core.services.backups) > 0 {
        return None;
    }
    let shards = core.shards();
    let of_shards = shards.iter().map(|shard| {
        let state = shard.store.state();
        let watermark = &state.meta().watermark;
        let is_confirmed =
            watermark.exceptions.is_empty() && watermark.seq.0 + 1 >= shard.store.next_seq().0;
        is_confirmed.then(|| state.live_bytes())
    });
    of_shards.sum()
}

impl EarlyEnd {
    /// If the node should stop waiting for a store, the bytes that the store still lacks at least. `began` is its
    /// mark at the start of the final backup.
    pub(super) fn given_up_bytes(&self, store: &Backups, began: CopyMark) -> Option<u64> {
        let shared = &store.shared;
        // The backup of an earlier process may refer to another log.
        let completed = (*lock(&shared.completed))?;
        let now = shared.mark(&self.system);
        let files = shared.most_files.load(Ordering::SeqCst).max(1);
        let progress = Progress {
            hurried: shared.hurried.get().copied().unwrap_or(began),
            began,
            now,
            stored_bytes: completed.bytes_whole + now.bytes - completed.copied_bytes,
            buffer_bytes: files as u64 * FILE_TRANSFER_BYTES,
        };
        let gives_up = completed.run >= shared.needed_run.load(Ordering::SeqCst)
            && store.state(self.system.wall_ms()) == BackupState::Fresh
            && self.cannot_finish(progress);
        gives_up.then(|| self.live_bytes.saturating_sub(progress.stored_bytes))
    }

    fn cannot_finish(&self, progress: Progress) -> bool {
        let now = progress.now;
        let waited = now.at - progress.began.at;
        if waited < MEASURING_TIME {
            return false;
        }
        let rate_since = |mark: CopyMark, uncounted_bytes: u64| {
            (now.bytes - mark.bytes + uncounted_bytes) as f64 / (now.at - mark.at).as_secs_f64()
        };
        let rate =
            rate_since(progress.hurried, progress.buffer_bytes).max(rate_since(progress.began, 0));
        let left = self.timeout.saturating_sub(waited);
        self.live_bytes.saturating_sub(progress.stored_bytes) as f64
            > RATE_MARGIN * rate * left.as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_given_up_only_if_it_clearly_cannot_finish() {
        let start = std::time::Instant::now();
        let mark = |seconds, megabytes: u64| CopyMark {
            at: start + Duration::from_secs(seconds),
            bytes: megabytes << 20,
        };
        // Rates and sizes are in MiB. The node has copied ahead for a minute.
        for (rate_before, rate, waited_s, remaining, expected) in [
            (10, 10, 4, 2000, true),
            (10, 10, 3, 2000, false),
            (10, 10, 4, 700, false),
            (10, 10, 30, 700, true),
            (10, 50, 4, 2000, false),
            (50, 0, 4, 2000, false),
            (0, 0, 4, 20, false),
            (0, 0, 59, 0, false),
        ] {
            let end = EarlyEnd {
                system: System::REAL,
                timeout: Duration::from_secs(60),
                live_bytes: (1000 + remaining) << 20,
            };
            let progress = Progress {
                hurried: mark(0, 0),
                began: mark(60, 60 * rate_before),
                now: mark(60 + waited_s, 60 * rate_before + waited_s * rate),
                stored_bytes: 1000 << 20,
                buffer_bytes: FILE_TRANSFER_BYTES,
            };
            assert_eq!(
                end.cannot_finish(progress),
                expected,
                "{rate_before} {rate} {waited_s} {remaining}"
            );
        }
    }
}
