//! Keeps a trim of the intake log from deleting records that the shards must read again.
//!
//! A *trim* deletes the records below a position, the *floor*. Each shard stores an *offset*, the position up to
//! which it has the log's records, and a restore replays the log from the offsets in its backup. A *rewind* lowers
//! the offsets, because another process has written hooks to this node's log.
//!
//! A backup with rewound offsets cannot be restored if the log has been trimmed past them. Two rules prevent that:
//!
//! 1. After a rewind, no trim passes its position until a backup that began after the rewind is among those from which
//!    the floor is computed.
//! 2. A rewind during a trim stops at the floor of that trim.
//!
//! Pure. The trimming thread and core 0 share one value under a lock.

#[derive(Debug, Default)]
pub struct TrimLimit {
    /// The floor of the running trim, or 0.
    trimming: u64,
    /// The number of rewinds that have begun and not ended.
    rewinds: usize,
    /// The lowest position of the rewinds that no backup is known to include yet. No trim may pass it.
    held: Option<u64>,
    /// The first backup run that began after the last rewind.
    covering_run: u64,
}

impl TrimLimit {
    /// Begins a rewind, and returns its position. The result is `position`, or the floor of the running trim if that is
    /// higher.
    pub fn begin_rewind(&mut self, position: u64) -> u64 {
        let position = position.max(self.trimming);
        self.rewinds += 1;
        self.held = Some(self.held.map_or(position, |held| held.min(position)));
        position
    }

    /// Ends a rewind. Call it when the lowered offsets are durable. `begun` is the number of backup runs begun so
    /// far.
    pub fn end_rewind(&mut self, begun: u64) {
        assert!(self.rewinds > 0);
        self.rewinds -= 1;
        self.covering_run = begun + 1;
    }

    /// Begins a trim, and returns the floor to trim to. `floor` is the first position that the backups need, and
    /// `run` is the number of the newest backup run among them.
    pub fn begin_trim(&mut self, floor: u64, run: u64) -> u64 {
        if self.rewinds == 0 && run >= self.covering_run {
            self.held = None;
        }
        self.trimming = self.held.map_or(floor, |held| held.min(floor));
        self.trimming
    }

    pub fn end_trim(&mut self) {
        self.trimming = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewind_holds_the_log_until_a_later_backup() {
        let mut limit = TrimLimit::default();
        assert_eq!(limit.begin_rewind(9), 9);
        assert_eq!(limit.begin_trim(17, 7), 9);
        limit.end_rewind(8);
        assert_eq!(limit.begin_trim(17, 8), 9);
        assert_eq!(limit.begin_trim(17, 9), 17);
    }

    #[test]
    fn a_rewind_stops_at_the_floor_of_a_running_trim() {
        let mut limit = TrimLimit::default();
        limit.begin_trim(17, 1);
        assert_eq!(limit.begin_rewind(9), 17);
        limit.end_trim();
        assert_eq!(limit.begin_rewind(9), 9);
    }
}
