//! Where the time of an acknowledgement goes, from the node's histograms.

use ankusa_harness::node::metric;
use anyhow::Result;

use super::rig::Running;
use crate::child::get;

/// The name and the histogram of each part. The last two run in parallel, within the commit.
pub(super) const PARTS: [(&str, &str); 4] = [
    ("In the node", "ankusa_ingest_duration_seconds"),
    ("Commit", "ankusa_wal_commit_duration_seconds"),
    ("Write and sync", "ankusa_wal_sync_duration_seconds"),
    ("Publish", "ankusa_intake_publish_duration_seconds"),
];

#[derive(Clone, Copy, Default)]
struct Total {
    seconds: f64,
    count: f64,
}

/// What the histograms of [`PARTS`] have gained during some rounds.
#[derive(Default)]
pub(super) struct AckTimes([Total; PARTS.len()]);

impl AckTimes {
    /// Runs a round, and adds its times if the subject is a node.
    pub(super) fn during<T>(
        &mut self,
        running: &Running,
        round: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let Ok(node) = running.node() else {
            return round();
        };
        let (_, before) = get(node.admin, "/metrics")?;
        let result = round()?;
        let (_, after) = get(node.admin, "/metrics")?;
        self.add(&before, &after);
        Ok(result)
    }

    fn add(&mut self, before: &str, after: &str) {
        for (total, (_, histogram)) in self.0.iter_mut().zip(PARTS) {
            let gain = |suffix| {
                let value =
                    |page| metric(page, &format!("{histogram}_{suffix}"), "").unwrap_or(0.0);
                value(after) - value(before)
            };
            total.seconds += gain("sum");
            total.count += gain("count");
        }
    }

    /// The mean of each part that has occurred.
    pub(super) fn means_ms(&self) -> [Option<f64>; PARTS.len()] {
        self.0
            .map(|total| (total.count > 0.0).then(|| total.seconds * 1e3 / total.count))
    }

    pub(super) fn has_publishes(&self) -> bool {
        matches!(self.means_ms(), [.., Some(_)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_means_cover_only_the_measured_rounds() {
        let (_, name) = PARTS[1];
        let page = |sum: u32, count: u32| format!("{name}_sum {sum}\n{name}_count {count}\n");
        let mut times = AckTimes::default();
        times.add(&page(50, 100), &page(51, 600));
        times.add(&page(90, 700), &page(93, 1_200));
        assert_eq!(times.means_ms(), [None, Some(4.0), None, None]);
        assert!(!times.has_publishes());
    }
}
