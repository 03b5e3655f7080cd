//! Decides whether a period in which `/ready` fails is a gap.
//!
//! The period begins when `/ready` answers someone with 503, and lasts as long as its cause. A load balancer may then
//! withhold requests, so the period is a gap unless requests kept arriving throughout. A balancer takes time to react,
//! so the best sign that it has removed the node is a long pause since the last request.
//!
//! A *gap* is a period in which an event may have been missed. A task on core 0 passes in a [`Sample`] at short
//! intervals. This file does no I/O.

use ankusa_runtime::gaps::{Cause, Gap, Record};

/// The node must be ready for this long before an unready period ends.
const RECOVERY_MS: u64 = 1000;
/// A pause between requests of up to this length always counts as steady traffic, because the samples are too
/// coarse to tell the two apart.
const PAUSE_MS_MIN: u64 = 500;

#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) at_ms: u64,
    /// `/ready` has answered with 503 since the previous sample.
    pub(super) was_reported: bool,
    /// `/ready` would answer with 503 now.
    pub(super) is_disturbed: bool,
    /// The verified requests since the start.
    pub(super) requests: u64,
}

pub(super) struct Unready {
    last: Sample,
    was_ready: bool,
    open: Option<Period>,
}

struct Period {
    gap: Gap,
    /// The time of the first unready sample.
    first_ms: u64,
    /// The time of the last sample with a new request, or else `first_ms`.
    arrival_ms: u64,
    longest_pause_ms: u64,
}

impl Period {
    /// True if every pause between requests was shorter than half of the period, and the current
    /// pause is at most twice the longest earlier one. A longer silence suggests that a balancer
    /// has removed the node.
    fn has_steady_requests(&self, now_ms: u64) -> bool {
        let last_pause_ms = now_ms.saturating_sub(self.arrival_ms);
        let length_ms = now_ms.saturating_sub(self.first_ms);
        last_pause_ms.max(self.longest_pause_ms) < length_ms / 2
            && last_pause_ms <= PAUSE_MS_MIN.max(2 * self.longest_pause_ms)
    }
}

impl Unready {
    pub(super) fn new(at_ms: u64) -> Unready {
        Unready {
            last: Sample {
                at_ms,
                was_reported: false,
                is_disturbed: false,
                requests: 0,
            },
            was_ready: false,
            open: None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn observe(&mut self, sample: Sample, record: &mut Record) {
        let last = std::mem::replace(&mut self.last, sample);
        self.was_ready |= !sample.was_reported && !sample.is_disturbed;
        if let Some(open) = self
            .open
            .as_mut()
            .filter(|_| sample.requests > last.requests)
        {
            let pause_ms = sample.at_ms.saturating_sub(open.arrival_ms);
            open.longest_pause_ms = open.longest_pause_ms.max(pause_ms);
            open.arrival_ms = sample.at_ms;
        }
        let is_unready = sample.was_reported || sample.is_disturbed && self.is_open();
        if !is_unready {
            let has_ended =
                |open: &mut Period| sample.at_ms.abs_diff(open.gap.until_ms) >= RECOVERY_MS;
            if self.open.take_if(has_ended).is_some() {
                record.end_unready();
            }
            return;
        }
        // A new node is not in service until it is first ready, for example after its first backup. It has no gap
        // before then.
        if !self.was_ready && sample.requests == 0 && record.of_node().next().is_none() {
            return;
        }
        record.has_news |= self.open.is_none();
        let open = self.open.get_or_insert(Period {
            gap: Gap::new(Cause::Unready, last.at_ms..sample.at_ms),
            first_ms: sample.at_ms,
            arrival_ms: sample.at_ms,
            longest_pause_ms: 0,
        });
        open.gap = Gap::new(Cause::Unready, open.gap.from_ms..sample.at_ms);
        record.set_unready((!open.has_steady_requests(sample.at_ms)).then_some(open.gap));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadiness_is_no_gap_unless_a_response_reported_it() {
        let mut record = Record::default();
        let mut unready = Unready::new(0);
        for second in 1..10 {
            let sample = Sample {
                at_ms: second * 1000,
                was_reported: false,
                is_disturbed: second > 1,
                requests: 1,
            };
            unready.observe(sample, &mut record);
        }
        assert_eq!(record.of_node().count(), 0);
    }

    #[test]
    fn unreadiness_is_a_gap_unless_requests_kept_arriving() {
        // One sample for each second of unreadiness. `x` has a request.
        for (samples, is_gap) in [
            (".", true),
            ("x", true),
            ("..........", true),
            ("xxx.......", true),
            ("xxxxxxxxxxxxxxxx...", true),
            (".........x", true),
            ("xxxxxxxxxx", false),
            ("..x...x.x....x.....", false),
        ] {
            let mut record = Record::default();
            let mut unready = Unready::new(0);
            let mut requests = 0;
            for (sample, second) in format!("R{samples}RR").chars().zip(1..) {
                requests += u64::from(sample != '.');
                let sample = Sample {
                    at_ms: second * 1000,
                    was_reported: second == 2,
                    is_disturbed: sample != 'R',
                    requests,
                };
                unready.observe(sample, &mut record);
            }
            let gap = Gap::new(Cause::Unready, 1000..1000 * (samples.len() as u64 + 1));
            assert!(record.of_node().eq(is_gap.then_some(gap)), "{samples}");
            assert!(record.unready.is_none());
        }
    }
}
