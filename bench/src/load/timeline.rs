//! The latencies of an open loop second by second, and the delay that the generator itself has added.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::tally::LATENCY_NS_MAX;

/// Its histograms have microseconds with two significant digits, which takes about 11 KB each.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// The latencies of the 2xx responses, by the second of the window in which the request was due.
    pub seconds: Vec<Histogram<u32>>,
    /// How long after it was due, and had a free connection, each request was sent.
    pub lateness: Histogram<u32>,
}

impl Default for Timeline {
    fn default() -> Timeline {
        Timeline {
            seconds: Vec::new(),
            lateness: Timeline::histogram(),
        }
    }
}

impl Timeline {
    pub(crate) fn histogram() -> Histogram<u32> {
        Histogram::new_with_bounds(1, LATENCY_NS_MAX / 1000, 2).expect("the bounds are valid")
    }

    fn second(&mut self, index: usize) -> &mut Histogram<u32> {
        if index >= self.seconds.len() {
            self.seconds.resize_with(index + 1, Timeline::histogram);
        }
        &mut self.seconds[index]
    }

    /// `due` counts from the opening of the window.
    pub(super) fn acked(&mut self, due: Duration, latency: Duration) {
        self.second(due.as_secs() as usize)
            .saturating_record(latency.as_micros() as u64);
    }

    /// Adds the requests of a generator that ran at the same time.
    pub(crate) fn add(&mut self, other: &Timeline) {
        self.lateness += &other.lateness;
        for (index, latencies) in other.seconds.iter().enumerate() {
            *self.second(index) += latencies;
        }
    }
}
