//! The results of a load: latencies, statuses, error codes, and the rate over time.
//!
//! Latencies and outcomes cover the requests that were due in the measured window. Throughput counts the
//! responses that arrived in it.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::Timeline;

/// The highest recorded latency, in nanoseconds (two minutes). Longer ones are clamped to it.
pub const LATENCY_NS_MAX: u64 = 120_000_000_000;

/// A histogram of latencies in nanoseconds, three significant digits.
pub fn new_histogram() -> Histogram<u64> {
    let mut histogram = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).unwrap_or_else(|_| {
        Histogram::new(3).unwrap_or_else(|_| unreachable!("three digits are valid"))
    });
    histogram.auto(false);
    histogram
}

/// A percentile of the requests of all rounds together, in microseconds. A median of the rounds' own
/// percentiles would hide a stall that occurs in few rounds.
pub(crate) fn pooled_us<'a>(
    rounds: impl IntoIterator<Item = &'a Histogram<u64>>,
    percentile: f64,
) -> f64 {
    let mut all = new_histogram();
    rounds.into_iter().for_each(|round| all += round);
    all.value_at_percentile(percentile) as f64 / 1e3
}

/// How a request ended. Status 0 means that there was no response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Outcome {
    /// The HTTP status, or 0.
    pub status: u16,
    /// The response's error code, `duplicate`, or the reason why there was no response.
    pub word: String,
}

/// The result of one run.
#[derive(Clone, Debug)]
pub struct LoadResult {
    /// The latencies of 2xx responses, in nanoseconds.
    pub acked: Histogram<u64>,
    /// The latencies of all other responses, in nanoseconds.
    pub refused: Histogram<u64>,
    /// The number of the window's requests with each outcome.
    pub outcomes: Vec<(Outcome, u64)>,
    /// Requests of the window that were sent.
    pub sent: u64,
    /// Requests that were due in the window but never sent, because no connection was free before the run
    /// ended. They are in neither histogram.
    pub unsent: u64,
    /// 2xx responses that arrived inside the window.
    pub acked_in_window: u64,
    /// Length of the window.
    pub window: Duration,
    /// Share of the window in which the load thread was running.
    pub generator_busy: f64,
    /// 2xx responses in each second of the window.
    pub per_second: Vec<u64>,
    /// Present if the plan asks for it.
    pub timeline: Option<Timeline>,
    /// Connections that were lost or closed, and reopened.
    pub reopened: u64,
    /// Every connection was lost before the end.
    pub cut_short: bool,
}

impl LoadResult {
    /// An empty result.
    pub(crate) fn empty() -> LoadResult {
        LoadResult {
            acked: new_histogram(),
            refused: new_histogram(),
            outcomes: Vec::new(),
            sent: 0,
            unsent: 0,
            acked_in_window: 0,
            window: Duration::ZERO,
            generator_busy: 0.0,
            per_second: Vec::new(),
            timeline: None,
            reopened: 0,
            cut_short: false,
        }
    }

    /// 2xx responses per second of the window.
    pub fn rate(&self) -> f64 {
        if self.window.is_zero() {
            0.0
        } else {
            self.acked_in_window as f64 / self.window.as_secs_f64()
        }
    }

    /// A percentile of the 2xx latencies in microseconds.
    pub fn acked_us(&self, percentile: f64) -> f64 {
        self.acked.value_at_quantile(percentile / 100.0) as f64 / 1000.0
    }

    /// The number of requests that ended without a 2xx response.
    pub fn not_acked(&self) -> u64 {
        self.outcomes
            .iter()
            .filter(|(o, _)| !(200..300).contains(&o.status))
            .map(|(_, n)| n)
            .sum()
    }

    pub(super) fn count(&mut self, status: u16, word: &str) {
        if let Some((_, n)) = self
            .outcomes
            .iter_mut()
            .find(|(o, _)| o.status == status && o.word == word)
        {
            *n += 1;
            return;
        }
        self.outcomes.push((
            Outcome {
                status,
                word: word.to_owned(),
            },
            1,
        ));
        self.outcomes.sort();
    }

    pub(super) fn latency(&mut self, status: u16, latency: Duration) {
        let ns = (latency.as_nanos() as u64).clamp(1, LATENCY_NS_MAX);
        if (200..300).contains(&status) {
            self.acked.saturating_record(ns);
        } else {
            self.refused.saturating_record(ns);
        }
    }

    pub(super) fn acked_at(&mut self, since_window: Duration) {
        let second = since_window.as_secs() as usize;
        if second >= self.per_second.len() {
            self.per_second.resize(second + 1, 0);
        }
        self.per_second[second] += 1;
        self.acked_in_window += 1;
    }
}
