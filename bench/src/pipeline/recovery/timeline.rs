//! The backlog of one node during and after a fault, and the figures that follow from it.

/// A change counts once it has lasted this long.
const LASTING_S: f64 = 6.0;

#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// The time since the fault began.
    pub(super) at_s: f64,
    pub(super) delivered: f64,
    pub(super) backlog: f64,
}

#[derive(Clone)]
pub(super) struct Timeline {
    arrivals_per_s: f64,
    /// The length of the fault.
    pub(super) fault_s: f64,
    pub(super) samples: Vec<Sample>,
}

impl Timeline {
    pub(super) fn new(rate: u32) -> Timeline {
        Timeline {
            arrivals_per_s: rate.into(),
            fault_s: 0.0,
            samples: Vec::new(),
        }
    }

    /// The time from the end of the fault to the highest backlog.
    pub(super) fn falls_s(&self) -> Option<f64> {
        let highest = self
            .samples
            .iter()
            .max_by(|a, b| a.backlog.total_cmp(&b.backlog));
        self.after_fault_s(highest?)
    }

    /// The time from the end of the fault until the backlog stays below one second of arrivals.
    pub(super) fn gone_s(&self) -> Option<f64> {
        let calm = self
            .samples
            .iter()
            .rev()
            .take_while(|own| own.backlog < self.arrivals_per_s);
        self.after_fault_s(calm.last()?)
    }

    fn after_fault_s(&self, sample: &Sample) -> Option<f64> {
        let at_s = sample.at_s.max(self.fault_s);
        (self.samples.last()?.at_s >= at_s + LASTING_S).then_some(at_s - self.fault_s)
    }

    /// The longest time without a delivery, rounded up to the next sample.
    pub(super) fn longest_pause_s(&self) -> f64 {
        let mut longest_s: f64 = 0.0;
        let mut progress_s = 0.0;
        for pair in self.samples.windows(2) {
            longest_s = longest_s.max(pair[1].at_s - progress_s);
            if pair[1].delivered > pair[0].delivered {
                progress_s = pair[1].at_s;
            }
        }
        longest_s
    }

    pub(super) fn points(&self) -> Vec<(f64, f64)> {
        self.samples
            .iter()
            .map(|own| (own.at_s, own.backlog))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_gone_only_once_it_stays_low() {
        let mut timeline = Timeline::new(10);
        timeline.fault_s = 2.0;
        let backlogs = [0, 10, 20, 30, 5, 15, 2, 2, 2, 2, 2, 2, 2];
        for (second, backlog) in (0..).zip(backlogs) {
            assert_eq!(timeline.gone_s(), None);
            timeline.samples.push(Sample {
                at_s: f64::from(second),
                delivered: f64::from(second * 10 - backlog),
                backlog: f64::from(backlog),
            });
        }
        assert_eq!(timeline.falls_s(), Some(1.0));
        assert_eq!(timeline.gone_s(), Some(4.0));
        assert_eq!(timeline.longest_pause_s(), 4.0);
    }
}
