//! What the measurements by number of cores mean: what limited each rate, and how many cores to choose.

/// Below this share of running time, something else limits the cores.
pub(super) const BUSY_MIN: f64 = 0.8;
/// From this share of running time, the CPUs of the load cannot send or consume faster.
const LOAD_BUSY_MIN: f64 = 0.9;
/// More cores are worth their cost only if fewer stay below this share of their rate.
const RATE_SHARE_MIN: f64 = 0.9;

/// What kept a node from a higher rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Cores,
    Load,
    SpareCpus,
    Archive,
    Delivery,
    IntakeLog,
    Disk,
}

/// What was observed at full load. Each `busy` is a share of running time, from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Saturation {
    pub(super) cores_busy: f64,
    pub(super) load_busy: f64,
    pub(super) spare_busy: f64,
    pub(super) is_archive_late: bool,
    pub(super) is_delivery_late: bool,
    /// Whether the mean publish to the intake log took longer than the mean write and sync.
    pub(super) is_log_slower: bool,
}

/// The results for one number of cores.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) cores: usize,
    /// Whether the node had to run on physical cores that the load also used.
    pub(super) shares_cores: bool,
    /// Hooks per second that were delivered and archived at full load.
    pub(super) rate: f64,
    pub(super) limit: Limit,
    /// CPU time per hook at full load.
    pub(super) cores_us: f64,
    pub(super) background_us: f64,
    /// The ack latency at half of `rate`, for each of [`PERCENTILES`] that had enough samples.
    pub(super) latency_ms: [Option<f64>; PERCENTILES.len()],
}

pub(super) const PERCENTILES: [f64; 3] = [50.0, 99.0, 99.9];

/// The results of one intake log, by number of cores.
pub(super) struct Scaling {
    pub(super) name: &'static str,
    pub(super) points: Vec<Point>,
}

impl Saturation {
    /// The resource that ran out. If no thread lacked CPU time, the senders waited for the slower
    /// half of the commit.
    pub(super) fn limit(&self) -> Limit {
        if self.cores_busy >= BUSY_MIN && !self.is_archive_late {
            Limit::Cores
        } else if self.load_busy >= LOAD_BUSY_MIN {
            Limit::Load
        } else if self.spare_busy >= BUSY_MIN {
            Limit::SpareCpus
        } else if self.is_archive_late {
            Limit::Archive
        } else if self.is_delivery_late {
            Limit::Delivery
        } else if self.is_log_slower {
            Limit::IntakeLog
        } else {
            Limit::Disk
        }
    }
}

impl Limit {
    pub(super) fn name(self) -> &'static str {
        match self {
            Limit::Cores => "the CPU time of the cores",
            Limit::Load => "the CPUs of the load generator and the consumer",
            Limit::SpareCpus => "the CPUs of the background threads",
            Limit::Archive => "the archive",
            Limit::Delivery => "delivery to the consumer",
            Limit::IntakeLog => "the wait for the intake log",
            Limit::Disk => "the wait for the disk",
        }
    }
}

impl Scaling {
    /// The fewest cores that nearly reach the highest rate. A node that shared its physical cores
    /// with the load counts only if every node did.
    fn choice(&self) -> Option<&Point> {
        let all_share = self.points.iter().all(|point| point.shares_cores);
        let candidates = || (self.points.iter()).filter(|point| all_share || !point.shares_cores);
        let best = candidates().map(|point| point.rate).fold(0.0, f64::max);
        candidates()
            .filter(|point| point.rate >= RATE_SHARE_MIN * best)
            .min_by_key(|point| point.cores)
    }

    /// The number of cores to choose, as sentences.
    pub(super) fn advice(&self) -> Option<String> {
        let point = self.choice()?;
        let mut text = format!(
            "{}, with the settings of init: choose node.cores {} for peaks of up to {:.0} hooks per second. \
             That is half of its highest rate, which was limited by {}.",
            self.name,
            point.cores,
            point.rate / 2.0,
            point.limit.name(),
        );
        if let [_, Some(p99), _] = point.latency_ms {
            text +=
                &format!(" At that peak, 99 % of the acknowledgements take at most {p99:.1} ms.");
        }
        if self.points.iter().any(|other| other.cores < point.cores) {
            text += " For a lower peak, choose fewer cores from the table.";
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_the_resource_that_ran_out() {
        let limit = |change: fn(&mut Saturation)| {
            let mut saturation = Saturation::default();
            change(&mut saturation);
            saturation.limit()
        };
        assert_eq!(limit(|_| ()), Limit::Disk);
        assert_eq!(limit(|s| s.is_log_slower = true), Limit::IntakeLog);
        assert_eq!(limit(|s| s.is_delivery_late = true), Limit::Delivery);
        assert_eq!(limit(|s| s.load_busy = 0.95), Limit::Load);
        let all_busy = |s: &mut Saturation| (s.cores_busy, s.load_busy) = (0.9, 0.95);
        assert_eq!(limit(all_busy), Limit::Cores);
        let late_archive = |s: &mut Saturation| (s.cores_busy, s.is_archive_late) = (0.9, true);
        assert_eq!(limit(late_archive), Limit::Archive);
        let starved_archive = |s: &mut Saturation| (s.spare_busy, s.is_archive_late) = (0.9, true);
        assert_eq!(limit(starved_archive), Limit::SpareCpus);
    }

    fn chosen(results: &[(usize, f64, bool)]) -> Option<usize> {
        let point = |&(cores, rate, shares_cores)| Point {
            cores,
            shares_cores,
            rate,
            limit: Limit::Cores,
            cores_us: 70.0,
            background_us: 30.0,
            latency_ms: [None; 3],
        };
        let scaling = Scaling {
            name: "Kafka",
            points: results.iter().map(point).collect(),
        };
        scaling.choice().map(|point| point.cores)
    }

    #[test]
    fn cores_that_add_little_are_not_chosen() {
        let flat = [(1, 9e3, false), (4, 30e3, false), (8, 32e3, false)];
        assert_eq!(chosen(&flat), Some(4));
        assert_eq!(chosen(&[(1, 9e3, false), (4, 30e3, false)]), Some(4));
        assert_eq!(chosen(&[]), None);
    }

    #[test]
    fn a_node_on_the_cores_of_the_load_counts_only_without_another() {
        assert_eq!(chosen(&[(1, 9e3, false), (2, 12e3, true)]), Some(1));
        assert_eq!(chosen(&[(2, 12e3, true)]), Some(2));
    }
}
