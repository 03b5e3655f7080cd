//! The *recorded durable LSN*: the highest LSN that a frame or a segment header on disk records as durable.
//!
//! An open treats a bad frame above it as an interrupted write, and drops the frame. At or below it, the frame is
//! damaged, and the open fails. So two things must hold:
//!
//! - It never exceeds the durable LSN. Otherwise an interrupted write would keep the shard from opening.
//! - It soon reaches the last frame that has records. Otherwise damage to acknowledged hooks would go unnoticed.
//!   `store::empty_frame` writes a frame for that if the shard is idle.
//!
//! Does no I/O. Runs on the shard's core.

use crate::ids::Lsn;

pub(crate) struct RecordedDurability {
    recorded: Lsn,
    /// The last frame that has records. An empty frame needs no successor, or the shard would never rest.
    last_with_records: Lsn,
    has_idle_timer: bool,
}

impl RecordedDurability {
    pub(crate) fn new(recorded: Lsn, last_with_records: Lsn) -> RecordedDurability {
        RecordedDurability {
            recorded,
            last_with_records,
            has_idle_timer: false,
        }
    }

    pub(crate) fn last_with_records(&self) -> Lsn {
        self.last_with_records
    }

    /// Whether a frame with records is not yet recorded as durable.
    pub(crate) fn needs_frame(&self) -> bool {
        self.recorded < self.last_with_records
    }

    pub(crate) fn submitted_records(&mut self, lsn: Lsn) {
        self.last_with_records = lsn;
    }

    /// A frame or a segment header that records `lsn` has become durable. `durable` is the shard's durable LSN.
    pub(crate) fn recorded(&mut self, lsn: Lsn, durable: Lsn) {
        debug_assert!(lsn <= durable, "only a durable LSN is recorded");
        self.recorded = self.recorded.max(lsn);
    }

    /// A fence has removed the groups above `durable`, so they need not be recorded.
    pub(crate) fn rolled_back(&mut self, durable: Lsn) {
        self.last_with_records = self.last_with_records.min(durable);
    }

    /// Returns true if the caller must start the timer for an empty frame. At most one timer runs.
    pub(crate) fn take_idle_timer(&mut self) -> bool {
        self.needs_frame() && !std::mem::replace(&mut self.has_idle_timer, true)
    }

    pub(crate) fn idle_timer_ended(&mut self) {
        self.has_idle_timer = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_needed_until_the_last_records_are_recorded_or_rolled_back() {
        let mut durability = RecordedDurability::new(Lsn(4), Lsn(4));
        assert!(!durability.take_idle_timer());
        durability.submitted_records(Lsn(6));
        assert!(durability.take_idle_timer() && !durability.take_idle_timer());
        durability.rolled_back(Lsn(5));
        assert!(durability.needs_frame());
        durability.recorded(Lsn(5), Lsn(5));
        // The value never falls.
        durability.recorded(Lsn(3), Lsn(5));
        assert!(!durability.needs_frame());
    }

    #[test]
    #[should_panic(expected = "only a durable LSN is recorded")]
    fn a_recorded_lsn_above_the_durable_one_is_detected() {
        RecordedDurability::new(Lsn(4), Lsn(4)).recorded(Lsn(6), Lsn(5));
    }
}
