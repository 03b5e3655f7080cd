//! The stages that can limit a node, and the rule that names one of them. No I/O.

use serde::Serialize;

/// From this busy share, a core or a set of CPUs counts as saturated.
pub(super) const SATURATED: f64 = 0.85;
/// Above this share of the CPU time, other programs disturb a measurement.
pub(super) const OTHERS_MAX: f64 = 0.15;

/// What keeps a node from a higher rate or a lower latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Limit {
    Cores,
    SpareCpus,
    Archive,
    Delivery,
    IntakeLog,
    Disk,
}

/// The time that acknowledgements have spent in each stage, summed over the hooks.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Waits {
    pub(super) disk_s: f64,
    pub(super) intake_log_s: f64,
    /// Verification, dedupe and the wait for the core.
    pub(super) other_s: f64,
}

/// How the CPUs were used. Each value is a share of their time, from 0 to 1.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct CpuUse {
    /// The CPUs of the generators and the consumers, whatever ran on them.
    pub(super) load: f64,
    /// The node's background threads, on their CPUs.
    pub(super) background: f64,
    /// Other programs and the hypervisor, on the CPUs of the node's cores.
    pub(super) others_on_cores: f64,
    /// The same on all CPUs.
    pub(super) others: f64,
}

/// The observations from which a [`Limit`] follows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    pub(super) busiest_core: f64,
    pub(super) cpu: CpuUse,
    pub(super) is_archive_late: bool,
    pub(super) is_delivery_late: bool,
    pub(super) waits: Waits,
}

impl Waits {
    pub(super) fn since(self, earlier: Waits) -> Waits {
        Waits {
            disk_s: self.disk_s - earlier.disk_s,
            intake_log_s: self.intake_log_s - earlier.intake_log_s,
            other_s: self.other_s - earlier.other_s,
        }
    }

    pub(super) fn total_s(self) -> f64 {
        self.disk_s + self.intake_log_s + self.other_s
    }

    fn longest(self) -> Limit {
        if self.other_s > self.disk_s.max(self.intake_log_s) {
            Limit::Cores
        } else if self.intake_log_s > self.disk_s {
            Limit::IntakeLog
        } else {
            Limit::Disk
        }
    }
}

impl std::iter::Sum for Waits {
    fn sum<I: Iterator<Item = Waits>>(all: I) -> Waits {
        all.fold(Waits::default(), |sum, waits| Waits {
            disk_s: sum.disk_s + waits.disk_s,
            intake_log_s: sum.intake_log_s + waits.intake_log_s,
            other_s: sum.other_s + waits.other_s,
        })
    }
}

impl Evidence {
    pub(super) fn are_cores_saturated(&self) -> bool {
        self.busiest_core >= SATURATED
    }

    /// Whether the load ran out of CPU time before the node's cores did.
    pub(super) fn is_load_saturated(&self) -> bool {
        self.cpu.load >= SATURATED && !self.are_cores_saturated()
    }

    /// The resource that ran out, or else the stage in which the hooks waited longest. A saturated core is also late to
    /// see a finished sync and to read hooks for the archive, so the waits and the backlogs say nothing then.
    pub(super) fn limit(&self) -> Limit {
        if self.are_cores_saturated() {
            Limit::Cores
        } else if self.cpu.background >= SATURATED {
            Limit::SpareCpus
        } else if self.is_archive_late {
            Limit::Archive
        } else if self.is_delivery_late {
            Limit::Delivery
        } else {
            self.waits.longest()
        }
    }
}

impl Limit {
    pub(super) fn name(self) -> &'static str {
        match self {
            Limit::Cores => "the CPU time of the cores",
            Limit::SpareCpus => "the CPUs of the background threads",
            Limit::Archive => "the archive",
            Limit::Delivery => "delivery to the consumer",
            Limit::IntakeLog => "the wait for the intake log",
            Limit::Disk => "the wait for the disk",
        }
    }
}
