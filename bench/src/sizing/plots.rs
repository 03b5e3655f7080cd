//! The plots of one measurement. No I/O.

use anyhow::Result;
use serde::Serialize;

use super::measurement::{Measurement, Target};
use super::sample::Sample;
use crate::load::Timeline;
use crate::plot::{self, Line, has_samples_for};

pub(super) const PERCENTILES: [(&str, f64); 4] = [
    ("p50", 50.0),
    ("p99", 99.0),
    ("p99.9", 99.9),
    ("p99.99", 99.99),
];
/// A long hold has steps of several seconds, so that the plot stays readable.
const STEPS_MAX: usize = 200;

/// A percentile of the requests that were due in a span of time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Step {
    from_s: usize,
    to_s: usize,
    ms: f64,
}

/// Divides the time into the shortest steps that have enough requests for `percentile`. 100 is the maximum.
pub(super) fn latency_steps(timeline: &Timeline, percentile: f64) -> Vec<Step> {
    let seconds_min = timeline.seconds.len().div_ceil(STEPS_MAX);
    let mut steps: Vec<Step> = Vec::new();
    let (mut open, mut closed) = (Timeline::histogram(), Timeline::histogram());
    let mut from_s = 0;
    for (second, latencies) in timeline.seconds.iter().enumerate() {
        open += latencies;
        let is_supported =
            !open.is_empty() && (percentile == 100.0 || has_samples_for(&open, percentile));
        if is_supported && second + 1 - from_s >= seconds_min {
            let ms = open.value_at_percentile(percentile) as f64 / 1e3;
            steps.push(Step {
                from_s,
                to_s: second + 1,
                ms,
            });
            closed = std::mem::replace(&mut open, Timeline::histogram());
            from_s = second + 1;
        }
    }
    // The remaining seconds join the last step, so that a stall at the end is not left out.
    if let Some(last) = steps.last_mut() {
        closed += &open;
        last.to_s = timeline.seconds.len();
        last.ms = closed.value_at_percentile(percentile) as f64 / 1e3;
    }
    steps
}

pub(super) fn all(target: Target, measured: &Measurement) -> Result<Vec<String>> {
    let acks = [("acknowledgements".to_owned(), measured.acks.clone())];
    let mut plots = vec![latency(target, measured)?, waits(measured)?];
    plots.extend(plot::by_percentile(
        "Ack latency by percentile",
        &acks,
        plot::SMALL,
    )?);
    plots.push(backlog(measured)?);
    Ok(plots)
}

fn latency(target: Target, measured: &Measurement) -> Result<String> {
    let line = |(name, percentile)| {
        let steps = latency_steps(&measured.timeline, percentile).into_iter();
        let corners =
            steps.flat_map(|step| [(step.from_s as f64, step.ms), (step.to_s as f64, step.ms)]);
        (name, corners.collect())
    };
    let mut lines: Vec<Line<'_>> = PERCENTILES
        .into_iter()
        .chain([("maximum", 100.0)])
        .map(line)
        .collect();
    // The third colour is black.
    lines.insert(
        2,
        (
            "target for p99",
            vec![(0.0, target.p99_ms()), (measured.seconds, target.p99_ms())],
        ),
    );
    let marks = [
        (
            "checkpoint",
            measured.growth_times(|sample| sample.checkpoint_bytes),
        ),
        (
            "backup ended",
            measured.growth_times(|sample| sample.backups),
        ),
    ];
    plot::latency_over_time("Ack latency over time", &lines, &marks)
}

fn waits(measured: &Measurement) -> Result<String> {
    let line = |of: fn(&Sample) -> f64| {
        let seconds = measured
            .samples
            .array_windows()
            .filter(|[before, after]| after.acked > before.acked);
        let mean = |[before, after]: &[Sample; 2]| {
            let mean_s = (of(after) - of(before)) / (after.acked - before.acked);
            (after.at_s - measured.first().at_s, mean_s * 1e3)
        };
        match of(measured.last()) > 0.0 {
            true => seconds.map(mean).collect(),
            false => Vec::new(),
        }
    };
    let lines = [
        ("disk", line(|sample| sample.waits.disk_s)),
        ("intake log", line(|sample| sample.waits.intake_log_s)),
        ("other", line(|sample| sample.waits.other_s)),
    ];
    plot::over_time(
        "What a hook waited for in the node",
        "mean wait, ms",
        &lines,
    )
}

fn backlog(measured: &Measurement) -> Result<String> {
    let line = |of: fn(&Sample) -> f64| {
        let point = |sample: &Sample| (sample.at_s - measured.first().at_s, of(sample));
        measured.samples.iter().map(point).collect()
    };
    let lines = [
        ("not delivered", line(Sample::undelivered)),
        ("not archived", line(|sample| sample.unarchived)),
    ];
    plot::over_time("Backlog", "hooks", &lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_as_long_as_its_percentile_needs() {
        let mut timeline = Timeline::default();
        for second in 0..25 {
            let mut latencies = Timeline::histogram();
            latencies.saturating_record_n(if second == 24 { 200 } else { 100 }, 1_000);
            timeline.seconds.push(latencies);
        }
        assert_eq!(latency_steps(&timeline, 100.0).len(), 25);
        assert_eq!(latency_steps(&timeline, 99.0).len(), 25);
        let steps = [
            Step {
                from_s: 0,
                to_s: 10,
                ms: 0.1,
            },
            Step {
                from_s: 10,
                to_s: 25,
                ms: 0.2,
            },
        ];
        assert_eq!(latency_steps(&timeline, 99.9), steps);
        assert_eq!(latency_steps(&timeline, 99.99), []);
    }
}
