//! What was observed while a node got one constant rate, and the figures that follow from it. No I/O.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::limit::{CpuUse, Waits};
use super::sample::Sample;
use crate::load::Timeline;

/// A backlog counts only if it lasts for this many samples, so that a short stall at the end is not one.
const BACKLOG_SAMPLES: usize = 3;

/// What the user asks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Hooks per second.
    pub(super) rate: u32,
    pub(super) p99: Duration,
}

impl Target {
    pub(super) fn p99_ms(self) -> f64 {
        self.p99.as_nanos() as f64 / 1e6
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    Probe,
    Hold,
}

#[derive(Clone, Debug)]
pub(super) struct Measurement {
    pub(super) phase: Phase,
    pub(super) cores: usize,
    /// Whether the node ran on physical cores that the load also used.
    pub(super) shares_cores: bool,
    pub(super) connections: usize,
    pub(super) body_bytes: f64,
    pub(super) segment_bytes: f64,
    pub(super) seconds: f64,
    /// Whether the load was stopped early, because the backlog would have filled the disk.
    pub(super) has_overflowed: bool,
    /// Acknowledgements per second.
    pub(super) rate: f64,
    /// Whether requests were still waiting for a connection when the generator gave up.
    pub(super) has_unsent: bool,
    /// The latencies of the acknowledgements in nanoseconds, from when each request was due.
    pub(super) acks: Histogram<u64>,
    pub(super) timeline: Timeline,
    /// The requests that were not acknowledged, and the most frequent cause.
    pub(super) refused: Option<Refused>,
    pub(super) cpu: CpuUse,
    /// About one for each second, and at least two.
    pub(super) samples: Vec<Sample>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Refused {
    pub(super) requests: u64,
    pub(super) cause: String,
}

/// The node's periodic work during a measurement. Each count is a lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Events {
    pub(super) segment_changes: u64,
    pub(super) checkpoints: u64,
    pub(super) backups: u64,
}

impl Measurement {
    pub(super) fn first(&self) -> &Sample {
        &self.samples[0]
    }

    pub(super) fn last(&self) -> &Sample {
        &self.samples[self.samples.len() - 1]
    }

    pub(super) fn ack_ms(&self, percentile: f64) -> f64 {
        self.acks.value_at_percentile(percentile) as f64 / 1e6
    }

    /// A percentile of the generator's own delay in sending.
    pub(super) fn lateness_ms(&self, percentile: f64) -> f64 {
        self.timeline.lateness.value_at_percentile(percentile) as f64 / 1e3
    }

    pub(super) fn busiest_core(&self) -> f64 {
        self.first().busiest_core_until(self.last())
    }

    /// The hooks that were still waiting in each of the last samples.
    pub(super) fn backlog(&self, of: fn(&Sample) -> f64) -> f64 {
        // A measurement that was stopped must not pass, however briefly the backlog was seen.
        let samples = if self.has_overflowed {
            1
        } else {
            BACKLOG_SAMPLES
        };
        let last = self.samples.iter().rev().take(samples);
        last.map(of).fold(f64::INFINITY, f64::min)
    }

    /// The seconds since the beginning at which a counter was seen to have grown.
    pub(super) fn growth_times(&self, of: fn(&Sample) -> f64) -> Vec<f64> {
        let grown = self
            .samples
            .array_windows()
            .filter(|[before, after]| of(after) > of(before));
        grown
            .map(|[_, after]| after.at_s - self.first().at_s)
            .collect()
    }

    pub(super) fn events(&self) -> Events {
        let appended_bytes = self.last().appended_bytes - self.first().appended_bytes;
        // Without a change, each shard can append almost one segment.
        let segments = (appended_bytes / self.segment_bytes) as u64;
        Events {
            segment_changes: segments.saturating_sub(self.cores as u64 - 1),
            checkpoints: self.growth_times(|sample| sample.checkpoint_bytes).len() as u64,
            backups: (self.last().backups - self.first().backups) as u64,
        }
    }

    /// The waits in the slowest twentieth of the seconds. A tail comes from those, and the mean of all would hide its cause.
    pub(super) fn slowest_waits(&self) -> Waits {
        let seconds = self.samples.array_windows();
        let mut waits =
            Vec::from_iter(seconds.map(|[before, after]| after.waits.since(before.waits)));
        waits.sort_by(|a, b| b.total_s().total_cmp(&a.total_s()));
        waits.truncate(waits.len().div_ceil(20));
        waits.into_iter().sum()
    }
}
