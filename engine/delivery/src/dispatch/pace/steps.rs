//! Chooses the rate after a cycle with too many refusals, and then raises it again in steps.
//!
//! A *refusal* is a failure that may mean overload, such as 429, 503 or a timeout. A *cycle* is one
//! measurement: it lasts until the consumer has refused attempts, and then accepts one again. A *ramp*
//! starts at a low rate that each success raises.
//!
//! A refusal is *free* if the consumer answers at once and asks for no pause. The hooks that it has
//! accepted during the cycle then give its rate, and the steps soon test that rate again.
//!
//! A refusal is *costly* if it comes with a `Retry-After` or is a timeout. Its *cost* is the length of
//! that pause or timeout. The consumer may then have been idle for a part of the cycle, so the accepted
//! hooks give only a lower bound of its rate. The upper bound is the rate at which the refusal came. The
//! steps search between the two, up to a *target* just below the upper bound. They stay there for a
//! multiple of the cost, and only then test a higher rate.
//!
//! The *estimate* is the consumer's rate as the controller has measured it. A cycle's *gap* is its
//! longest time without a success. All rates are per second.
//!
//! There is no I/O and no clock.
//!
//! The state belongs to the sink's pacer, which slows down an overloaded sink. All cores share it
//! behind a lock.

use super::cycle::{Cycle, Tally};

/// The rate after a cycle, as a share of the measured rate.
const MARGIN: f64 = 0.95;
/// The first step raises the rate by this share. Each further step is [`STEP_GROWTH`] times as
/// large.
const STEP_FIRST: f64 = 0.01;
const STEP_GROWTH: f64 = 1.4;
/// After this many steps, the next ones follow each other more quickly.
const STEPS_CAREFUL: i32 = 9;
/// The range of the interval between steps, apart from waiting for successes.
const STEP_MS_MIN: u64 = 100;
const STEP_MS_MAX: u64 = 2_000;
/// The target after a costly refusal, as a share of the refused rate.
const TARGET_SHARE: f64 = 0.93;
/// A *miss* is a refusal before the first step, which shows that the chosen rate was too high
/// already. The rate is then multiplied by this factor, once for each miss in a row.
const MISS_FACTOR: f64 = 0.7;
/// The search ends when its next step would be smaller than this factor.
const SEARCH_GAIN_MIN: f64 = 1.03;
/// The rate stays below the target for this many times the cost of a refusal, up to a maximum.
const HOLD_FACTOR: u64 = 16;
const HOLD_MS_MAX: u64 = 60_000;

/// The increases of the rate since it was last lowered.
#[derive(Debug, Default)]
pub(super) struct Steps {
    /// The number of steps so far, which determines the size of the next.
    count: i32,
    interval_ms: u64,
    /// The successes since the last step.
    current: Tally,
    /// The rate before the last step, or 0 if there has been none.
    pub(super) sustained: f64,
    /// The rate is raised quickly up to this value.
    pub(super) target: f64,
    /// After a costly refusal: the time until which the rate stays below the target.
    hold_until_ms: Option<u64>,
    /// See [`MISS_FACTOR`].
    misses: i32,
}

impl Steps {
    /// The rate and the steps after free refusals. `previous` is the estimate before this one: `None`
    /// if there was none, and 0 if it was too rough to use.
    pub(super) fn after_free_refusal(
        cycle: &Cycle,
        estimate: f64,
        previous: Option<f64>,
        now_ms: u64,
    ) -> (f64, Steps) {
        let steps = Steps {
            // A first estimate is rough, so the smallest steps are skipped.
            count: previous.map_or(STEPS_CAREFUL / 2, |_| 0),
            interval_ms: (cycle.gap_ms / 8).min(STEP_MS_MAX),
            current: Tally::new(now_ms),
            // One low estimate may be chance, so the rate soon tries the previous one again.
            target: 0.9 * previous.unwrap_or(0.0),
            ..Steps::default()
        };
        (MARGIN * estimate, steps)
    }

    /// The rate and the steps after a costly refusal at the rate `refused`. `is_steady` says that
    /// the steps had set that rate, and not a ramp.
    pub(super) fn after_costly_refusal(
        &self,
        cycle: &Cycle,
        estimate: f64,
        refused: Option<f64>,
        is_steady: bool,
        now_ms: u64,
    ) -> (f64, Steps) {
        let without_gap = cycle.tally.rate(now_ms.saturating_sub(cycle.gap_ms));
        let mut steps = Steps {
            // Up to `STEP_MS_MAX`, the interval is longer than the cost of a refusal, so that the result
            // of one step is known before the next.
            interval_ms: (cycle.cost_ms * 5 / 4).min(STEP_MS_MAX),
            current: Tally::new(now_ms),
            ..Steps::default()
        };
        let Some(refused) = refused.filter(|_| is_steady) else {
            // The refusal came at full speed or during a ramp, so the upper bound is rough. The
            // rate passes it in large steps, without a wait.
            let refused = refused.unwrap_or(0.0).max(without_gap);
            steps.target = TARGET_SHARE * refused;
            (steps.count, steps.hold_until_ms) = (STEPS_CAREFUL, Some(now_ms));
            // Attempts that hang keep their connections, so an overshoot stops all deliveries.
            let factor_max = if cycle.has_timeout { 1.0 } else { 3.0 };
            let between = (estimate * refused).sqrt().min(factor_max * estimate);
            return (between.max(MARGIN * estimate), steps);
        };
        // `refused` is the rate that the pacer allowed. With light traffic, far fewer attempts were made,
        // so the upper bound is at most three times the rate of the successes outside the gap.
        let refused = refused.min(3.0 * without_gap);
        steps.target = TARGET_SHARE * refused;
        // `cycle.sustained` is the rate before the last step, which has worked. It is 0 after a miss.
        let rate = if cycle.sustained > 0 {
            cycle.sustained_rate().min(steps.target)
        } else {
            steps.misses = self.misses.saturating_add(1);
            refused * MISS_FACTOR.powi(steps.misses)
        };
        let rate = rate.max(MARGIN * estimate);
        // A rate well below the target may waste much of the consumer's capacity, so it is kept for
        // only half as long.
        let factor = HOLD_FACTOR / if rate < 0.99 * steps.target { 2 } else { 1 };
        steps.hold_until_ms = Some(now_ms + (factor * cycle.cost_ms).min(HOLD_MS_MAX));
        (rate, steps)
    }

    pub(super) fn is_costly(&self) -> bool {
        self.hold_until_ms.is_some()
    }

    /// Records a success that took `took_ms`, and returns the factor by which `rate` rises.
    pub(super) fn accepted(&mut self, rate: f64, took_ms: u64, now_ms: u64) -> f64 {
        self.current.accepted = self.current.accepted.saturating_add(1);
        let to_target = (self.target / rate).powf(0.33).min(2.0);
        let is_searching = self.is_costly() && to_target > SEARCH_GAIN_MIN;
        // After many steps without a refusal, the rate is far above the estimate. The consumer's own limit
        // has then probably been raised, so the steps follow each other four times as quickly.
        let haste = if self.count >= STEPS_CAREFUL { 4 } else { 1 };
        let interval_ms = STEP_MS_MIN.max(self.interval_ms / haste).max(took_ms / 4);
        if self.current.accepted < 2 || now_ms < self.current.since_ms + interval_ms {
            return 1.0;
        }
        (self.current, self.sustained) = (Tally::new(now_ms), rate);
        if is_searching {
            return to_target;
        }
        if self.hold_until_ms.is_some_and(|until_ms| now_ms < until_ms) {
            return 1.0;
        }
        let step = (STEP_FIRST * STEP_GROWTH.powi(self.count)).min(1.0);
        self.count += 1;
        (1.0 + step).max(to_target)
    }
}
