//! The groups that the commit task has submitted to the store, and that are not yet reported as durable or fenced.
//!
//! Invariant: the store reports each of them exactly once, and in the order of their LSNs. The task acknowledges hooks
//! in the order of these reports, so a report out of order could acknowledge a hook whose predecessor is not durable.
//!
//! Does no I/O. Runs on the shard's core.

use std::collections::VecDeque;

use ankusa_wal::Lsn;

#[derive(Default)]
pub(super) struct InFlightGroups(VecDeque<Submitted>);

struct Submitted {
    lsn: Lsn,
    at_us: u64,
}

impl InFlightGroups {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn submitted(&mut self, lsn: Lsn, at_us: u64) {
        self.0.push_back(Submitted { lsn, at_us });
    }

    /// Removes the group, and returns the time of its submission. Returns `None` for a group that was submitted
    /// directly to the store, and not by the commit task.
    pub(super) fn settled(&mut self, lsn: Lsn) -> Option<u64> {
        while let Some(group) = self.0.pop_front_if(|group| group.lsn <= lsn) {
            debug_assert_eq!(group.lsn, lsn, "groups settle in LSN order");
            if group.lsn == lsn {
                return Some(group.at_us);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "groups settle in LSN order")]
    fn a_group_that_settles_before_its_predecessor_is_detected() {
        let mut groups = InFlightGroups::default();
        (42..=44).for_each(|lsn| groups.submitted(Lsn(lsn), lsn));
        assert_eq!(groups.settled(Lsn(42)), Some(42));
        groups.settled(Lsn(44));
    }
}
