//! The result of one host loss, and the figures that follow from it.

use super::hosts::Recovery;
use super::traffic::BeforeLoss;
use crate::measure::{Measured, pooled_p99_us};
use crate::pipeline::results::Results;

pub(super) struct Outcome {
    /// Normal operation, before the backup.
    pub(super) normal: Measured,
    pub(super) loss: Loss,
}

pub(super) struct Loss {
    pub(super) before: BeforeLoss,
    pub(super) acked: usize,
    /// Acknowledged hooks that the consumer lacked at the loss.
    pub(super) undelivered: usize,
    /// Acknowledged hooks that the consumer lacks after the recovery.
    pub(super) missing: usize,
    /// Deliveries of a hook that the consumer already had.
    pub(super) repeated: u64,
    pub(super) recovery: Recovery,
}

impl Loss {
    /// Calls `add` with the name, unit and value of each figure.
    fn figures(&self, mut add: impl FnMut(&str, &'static str, f64)) {
        let ready = self.recovery.ready.as_secs_f64();
        let drained = self.recovery.drained.as_secs_f64();
        let repeated = self.repeated as f64;
        let rate = self.before.rate;
        add("rate before the loss", "1/s", rate);
        add("time of the backup", "s", self.before.backup_seconds);
        add("acknowledged", "hooks", self.acked as f64);
        add("undelivered at the loss", "hooks", self.undelivered as f64);
        add("missing", "hooks", self.missing as f64);
        add("delivered twice", "hooks", repeated);
        add("delivered twice, as traffic", "s", repeated / rate);
        add("until ready", "s", ready);
        add("until the backlog is gone", "s", drained);
        add(
            "until the backlog is gone, from ready",
            "s",
            drained - ready,
        );
    }
}

/// Adds the figures of a case and a build, whose rounds are `outcomes`.
pub(super) fn summarize(results: &mut Results, case: &str, build: &str, outcomes: &[Outcome]) {
    let mut add = |name: &str, unit, value| {
        results.add(&format!("{case}, {name}"), unit, build, value);
    };
    for Outcome { normal, loss } in outcomes {
        loss.figures(&mut add);
        add(
            "normal operation, CPU time",
            "us/hook",
            normal.cpu_us_per_ack,
        );
    }
    if !outcomes.is_empty() {
        let p99_us = pooled_p99_us(outcomes.iter().map(|outcome| &outcome.normal));
        add("normal operation, ack p99", "ms", p99_us / 1000.0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;

    #[test]
    fn repeats_count_in_seconds_of_traffic_and_the_backlog_from_ready() {
        let loss = Loss {
            before: BeforeLoss {
                rate: 400.0,
                backup_seconds: 0.5,
            },
            acked: 9000,
            undelivered: 7,
            missing: 3,
            repeated: 1000,
            recovery: Recovery {
                ready: Duration::from_millis(15_500),
                drained: Duration::from_millis(18_750),
            },
        };
        let mut figures = BTreeMap::new();
        loss.figures(|name, _, value| {
            figures.insert(name.to_owned(), value);
        });
        assert_eq!(figures["missing"], 3.0);
        assert_eq!(figures["delivered twice, as traffic"], 2.5);
        assert_eq!(figures["until ready"], 15.5);
        assert_eq!(figures["until the backlog is gone, from ready"], 3.25);
    }
}
