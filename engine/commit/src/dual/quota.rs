//! The node's budget for hooks that are not yet both durable in the WAL and confirmed by the intake log.
//!
//! Such hooks take memory, and pile up while the log is down. `intake.pending` limits their number and size for the
//! whole node, and a hook that does not fit gets 503. All cores share the `PendingLimits`. Each core has its own
//! `Lease`, which counts what that core has taken and must give back.

use std::cell::{Cell, OnceCell};

use ankusa_limits::budget::{Amount, Budget};

use crate::group::OutageShare;

/// The limits on pending records and their bytes.
#[derive(Debug)]
pub struct PendingLimits(Budget);

impl PendingLimits {
    /// Creates the limits of a node with this many cores.
    pub fn new(records_max: u64, bytes_max: u64, cores: usize) -> PendingLimits {
        PendingLimits(Budget::new(Amount::new(records_max, bytes_max), cores))
    }
}

/// The pending records of one core.
#[derive(Debug, Default)]
pub struct Lease {
    /// This core's place in the shared budget, which it gets on first use.
    slot: OnceCell<usize>,
    used: Cell<Amount>,
}

impl Lease {
    /// Takes one record of `bytes`. Returns false and takes nothing if that would exceed a limit.
    pub fn take(&self, of: &PendingLimits, bytes: u64) -> bool {
        let record = Amount::new(1, bytes);
        let is_oversized = record.minus(of.0.limit()) != Amount::default();
        let fits = !is_oversized && of.0.take(self.slot(of), record);
        if fits {
            self.used.set(self.used.get().plus(record));
        }
        fits
    }

    /// Like [`Lease::take`], but fails if the node would then use more than the `share` of either limit. This is for the
    /// hooks that `on_intake_down: keep` stores during an outage, which must leave room for those that arrive when
    /// the log returns.
    pub(super) fn take_within(&self, of: &PendingLimits, bytes: u64, share: OutageShare) -> bool {
        // Take first and check afterwards. If two cores checked first, both could see room for one more record and
        // take it.
        if !self.take(of, bytes) {
            return false;
        }
        let used = of.0.used();
        let limit = of.0.limit();
        let divisor = match share {
            OutageShare::Half => 2,
            OutageShare::Eighth => 8,
        };
        let fits = used.count <= limit.count / divisor && used.bytes <= limit.bytes / divisor;
        if !fits {
            self.give(of, 1, bytes);
        }
        fits
    }

    /// Gives back records with a total size of `bytes`.
    pub fn give(&self, of: &PendingLimits, records: u64, bytes: u64) {
        let (used, amount) = (self.used.get(), Amount::new(records, bytes));
        assert!(
            used.count >= records && used.bytes >= bytes,
            "more given back than taken"
        );
        self.used.set(used.minus(amount));
        of.0.give(self.slot(of), amount);
    }

    /// Records and bytes taken.
    pub fn used(&self) -> (u64, u64) {
        (self.used.get().count, self.used.get().bytes)
    }

    fn slot(&self, of: &PendingLimits) -> usize {
        *self.slot.get_or_init(|| of.0.new_slot())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ceiling_is_reached_exactly_by_records_and_by_bytes() {
        let of = PendingLimits::new(3, 1000, 1);
        let lease = Lease::default();
        assert!(lease.take(&of, 400) && lease.take(&of, 400));
        assert!(!lease.take(&of, 300), "bytes");
        assert!(lease.take(&of, 200));
        assert!(!lease.take(&of, 0), "records");
        lease.give(&of, 1, 400);
        assert!(lease.take(&of, 400), "and what is given back can be taken");
        assert_eq!(lease.used(), (3, 1000));
    }

    #[test]
    fn all_cores_share_one_half_of_each_limit_of_which_retried_hooks_get_a_quarter() {
        for (bytes, expected) in [(1, 25_000), (1 << 20, 128)] {
            let of = PendingLimits::new(50_000, 256 << 20, 4);
            let leases: [Lease; 4] = Default::default();
            let turns = || leases.iter().cycle().take(60_000);
            let retried =
                turns().filter(|lease| lease.take_within(&of, bytes, OutageShare::Eighth));
            assert_eq!(retried.count(), expected / 4);
            let kept = turns().filter(|lease| lease.take_within(&of, bytes, OutageShare::Half));
            assert_eq!(kept.count(), expected - expected / 4);
            let new = turns().filter(|lease| lease.take(&of, bytes));
            assert_eq!(new.count(), expected);
        }
    }
}
