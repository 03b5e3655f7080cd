//! How long a hold lasts, and how much disk space it can take. No I/O.

use std::time::Duration;

/// A hold is stopped when this many seconds of traffic wait for delivery or for the archive, beyond what is usual.
pub(super) const BACKLOG_SECONDS_STOP: f64 = 10.0;

const HOLD: Duration = Duration::from_secs(180);
/// A backup runs once a minute.
const QUICK_HOLD: Duration = Duration::from_secs(75);
const DEFAULT_HOLD_MAX: Duration = Duration::from_secs(900);
/// A backup has the segments since a checkpoint, which a shard writes after eight at the latest.
const BACKUP_SEGMENTS: f64 = 9.0;
/// The most segments that a shard keeps without a backlog.
const SHARD_SEGMENTS: f64 = 24.0;
/// The store keeps three backups while the next is written.
const BACKUPS: f64 = 4.0;
/// The default `history.max_disk_bytes`.
const HISTORY_BYTES: f64 = (1 << 30) as f64;
/// What the node stores with each body.
const ENVELOPE_BYTES: f64 = 300.0;

/// The load on a node's store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) rate: f64,
    pub(super) body_bytes: f64,
    pub(super) cores: f64,
    pub(super) segment_bytes: f64,
}

impl Traffic {
    pub(super) fn stored_bytes(self) -> f64 {
        self.body_bytes + ENVELOPE_BYTES
    }

    /// The time in which each shard fills two segments. A checkpoint needs no more time, because each backup takes one.
    pub(super) fn segment_time(self) -> Duration {
        let bytes = self.cores * 2.0 * self.segment_bytes;
        Duration::from_secs_f64((bytes / (self.rate * self.stored_bytes())).ceil())
    }

    pub(super) fn default_hold(self, is_quick: bool) -> Duration {
        let least = if is_quick { QUICK_HOLD } else { HOLD };
        self.segment_time().clamp(least, DEFAULT_HOLD_MAX)
    }

    /// The most space that the node can take in `time`, if a hook takes `archived_bytes` in the archive.
    pub(super) fn needed_bytes(self, time: Duration, archived_bytes: f64) -> f64 {
        let segments = self.cores * (SHARD_SEGMENTS + BACKUPS * BACKUP_SEGMENTS);
        // A backlog is in the WAL and in a backup.
        let backlog_bytes = 2.0 * BACKLOG_SECONDS_STOP * self.rate * self.stored_bytes();
        let archive_bytes = time.as_secs_f64() * self.rate * archived_bytes;
        segments * self.segment_bytes + HISTORY_BYTES + backlog_bytes + archive_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(rate: f64) -> Traffic {
        Traffic {
            rate,
            body_bytes: 9_700.0,
            cores: 1.0,
            segment_bytes: 32e6,
        }
    }

    #[test]
    fn a_low_rate_is_held_until_the_segments_change() {
        assert_eq!(at(20_000.0).default_hold(false), HOLD);
        assert_eq!(at(20_000.0).default_hold(true), QUICK_HOLD);
        assert_eq!(at(20.0).default_hold(true), Duration::from_secs(320));
        assert_eq!(at(1.0).default_hold(false), DEFAULT_HOLD_MAX);
    }

    #[test]
    fn only_the_archive_grows_with_the_hold() {
        let needed = |seconds| at(20_000.0).needed_bytes(Duration::from_secs(seconds), 2_000.0);
        assert_eq!(needed(0), 60.0 * 32e6 + HISTORY_BYTES + 4e9);
        assert_eq!(needed(180) - needed(0), 7.2e9);
    }
}
