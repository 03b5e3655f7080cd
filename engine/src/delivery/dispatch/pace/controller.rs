//! Finds the rate and the concurrency that a consumer accepts. Pure: the caller supplies the time.
//!
//! The controller works in cycles. A cycle ends when the consumer accepts an attempt after refusing
//! some. The consumer's allowance is then used up, as it was when the cycle began, so the hooks
//! accepted during the cycle give its rate, whether it counts them in a token bucket or in fixed
//! windows. The controller continues slightly below that rate and raises it in [`Steps`] until the
//! next refusal. If the refusals depend on the number of attempts in flight, it limits that number
//! instead.
//!
//! Without an estimate it ramps up: it starts at a low rate, which every success raises.

use super::cycle::{CYCLE_RESULTS_MIN, Cycle, Tally};
use super::early_steps::EarlySteps;
use super::latency::Latency;
use super::levels::Levels;
use super::refusal::{Record, Refusal};
use super::steps::Steps;
use super::window::Window;

/// The first rate of a ramp, per second, and its factor per success.
const RAMP_RATE: f64 = 20.0;
const RAMP_GAIN: f64 = 1.2;
/// A ramp without a refusal ends after this time.
const RAMP_MS: u64 = 1_500;
/// The range of the rate. Above the maximum there is no limit.
const RATE_MIN: f64 = 0.1;
const RATE_MAX: f64 = 100_000.0;
/// A longer time without a success may be an outage, which says nothing about the consumer's rate.
const GAP_MS: u64 = 2_000;
/// A timeout is part of an outage if nothing has succeeded during its attempt, or for this long.
const OUTAGE_MS: u64 = 10_000;
/// How long an accepted retry shows that refusals are caused by load, not by bad hooks.
const PROOF_MS: u64 = 120_000;
/// The share of 503 responses that does not lower the pace.
const TOLERATED_SHARE: f64 = 0.1;
/// A consumer that refuses a larger share at any rate needs more evidence of overload.
const NOISY_SHARE: f64 = 0.15;

/// What the controller knew when an attempt started. The default stands for an attempt that
/// started before pacing did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Permit {
    /// Attempts are numbered from 1 in the order of their start.
    pub(super) serial: u64,
    /// The attempts in flight, including this one.
    level: u32,
    /// The rate of the last completed step, in attempts per hour.
    sustained: u32,
}

impl Permit {
    /// Supplies the level of an attempt that started before pacing did.
    pub(super) fn or_level(self, level: u32) -> Permit {
        let level = if self.serial == 0 { level } else { self.level };
        Permit { level, ..self }
    }
}

/// The adaptive limits of one sink.
#[derive(Debug, Default)]
pub(super) struct Controller {
    /// Attempts per second.
    rate: Option<f64>,
    window: Option<Window>,
    /// The number of attempts that have started.
    serial: u64,
    /// Attempts up to this number started before the limits were last lowered.
    lowered_at: Option<u64>,
    cycle: Cycle,
    /// The cycles since the limits were last lowered.
    since_lowered: Tally,
    levels: Levels,
    /// The previous cycle had a gap of at least [`GAP_MS`].
    had_gap: bool,
    /// When the current ramp began, and whether it has met a refusal.
    ramp_ms: Option<u64>,
    is_ramp_refused: bool,
    /// The last estimate of the consumer's rate, and the last attempt that started below it.
    estimate: f64,
    below_until: u64,
    /// The cycle of the estimate began with the consumer's allowance used up.
    is_estimate_exact: bool,
    /// Accepted and refused attempts below the estimate. Those refusals do not depend on the load.
    background: [f64; 2],
    steps: Steps,
    latency: Latency,
    proven_until_ms: u64,
    /// A paced attempt has timed out while others succeeded. This outlasts the window that allowed it.
    hangs_under_load: bool,
    early_steps: Option<EarlySteps>,
    /// The consumer has stopped answering during early steps, so there are no further ones.
    stalls_under_load: bool,
}

fn is_outage(took_ms: u64, quiet_ms: u64) -> bool {
    quiet_ms >= took_ms.min(OUTAGE_MS)
}

impl Controller {
    pub(super) fn rate(&self) -> Option<f64> {
        self.rate
    }

    pub(super) fn window(&self) -> Option<u32> {
        self.window.as_ref().map(Window::size)
    }

    /// The consumer's rate, while the controller follows it.
    pub(super) fn estimate(&self) -> Option<f64> {
        let is_followed = self.estimate > 0.0 && self.rate.is_some() && self.window.is_none();
        let below_target = self.steps.target.min(self.rate.unwrap_or(0.0));
        is_followed.then_some(self.estimate.max(below_target))
    }

    /// Whether the rate is that of a ramp that has met no refusal.
    pub(super) fn is_ramping(&self) -> bool {
        self.ramp_ms.is_some() && !self.is_ramp_refused
    }

    /// Whether the rate was last lowered by a timeout or a `Retry-After`.
    pub(super) fn are_refusals_costly(&self) -> bool {
        self.steps.is_costly()
    }

    /// The interval between attempts that keeps a flood of refusals small until the cycle ends.
    pub(super) fn spacing_ms(&self) -> u64 {
        let spacing_ms = (2 * u64::from(self.cycle.refused))
            .min(self.latency.mean_ms as u64 / 4)
            .max(5);
        spacing_ms * u64::from(self.cycle.is_flood())
    }

    /// Records the start of an attempt.
    pub(super) fn start(&mut self, level: u32) -> Permit {
        self.serial += 1;
        if self.is_estimate_exact && self.rate.is_some_and(|rate| rate < self.estimate) {
            self.below_until = self.serial;
        }
        Permit {
            serial: self.serial,
            level,
            sustained: (self.steps.sustained * 3600.0) as u32,
        }
    }

    pub(super) fn next_serial(&self) -> u64 {
        self.serial + 1
    }

    /// Starts again from a low rate.
    pub(super) fn ramp(&mut self, now_ms: u64) {
        (self.rate, self.ramp_ms) = (Some(RAMP_RATE), Some(now_ms));
        (self.estimate, self.steps, self.is_ramp_refused) = (0.0, Steps::default(), false);
        self.restart(now_ms);
    }

    /// Removes the limits.
    pub(super) fn lift(&mut self) {
        (self.rate, self.window, self.ramp_ms) = (None, None, None);
    }

    /// Ends a ramp whose time is over.
    pub(super) fn tick(&mut self, now_ms: u64) {
        let is_over = |since_ms| now_ms >= since_ms + RAMP_MS;
        if self.is_ramping() && self.ramp_ms.is_some_and(is_over) {
            (self.rate, self.ramp_ms) = (None, None);
        }
    }

    /// Discards the current measurement.
    pub(super) fn restart(&mut self, now_ms: u64) {
        self.since_lowered = Tally::new(now_ms);
        self.cycle = Cycle::new(now_ms);
    }

    /// Records that the limits delay an attempt.
    pub(super) fn delayed(&mut self) {
        self.cycle.has_waited = true;
    }

    /// Records a timeout after `took_ms`. The last success was at least `quiet_ms` ago.
    pub(super) fn timed_out(&mut self, permit: Permit, took_ms: u64, quiet_ms: u64) {
        let is_paced = permit.serial > 0;
        self.hangs_under_load =
            !is_outage(took_ms, quiet_ms) && (is_paced || self.hangs_under_load);
    }

    /// Takes the window's early steps back if they may have caused an outage, in which this attempt has timed out.
    pub(super) fn check_early_steps(
        &mut self,
        permit: Permit,
        took_ms: u64,
        quiet_ms: u64,
        now_ms: u64,
    ) {
        if !is_outage(took_ms, quiet_ms) || ankusa_wal::mutations::is("window_keeps_early_steps") {
            return;
        }
        let earlier = self
            .early_steps
            .take_if(|steps| permit.serial >= steps.first_serial);
        if let Some(steps) = earlier.filter(|steps| steps.are_recent(took_ms, now_ms)) {
            self.stalls_under_load = true;
            self.limit_window(steps.from_size, took_ms, now_ms);
        }
    }

    /// Records a refusal that took `took_ms`.
    pub(super) fn refused(
        &mut self,
        permit: Permit,
        refusal: Refusal,
        record: Record,
        took_ms: u64,
        now_ms: u64,
    ) {
        self.is_ramp_refused = true;
        // Further refusals of a hook count only while it is likely that the load causes them.
        let is_load_likely = refusal.pause_ms > 0 || self.is_proven(now_ms);
        let may_be_bad = record.is_suspect() || (record.is_repeat() && !is_load_likely);
        if may_be_bad || self.lowered_at.is_some_and(|at| permit.serial <= at) {
            return;
        }
        let cost_ms = match refusal.is_timeout {
            true => *self.latency.timeout_ms.insert(took_ms),
            false => refusal.pause_ms,
        };
        if refusal.is_timeout && self.latency.is_queueing(0.5) {
            return self.shorten_queue(now_ms);
        }
        self.levels.count(permit.level, true);
        if let Some(window) = &mut self.window
            && window.refused(permit.level, refusal.is_timeout, cost_ms, now_ms)
        {
            self.lowered_at = Some(self.serial);
            return;
        }
        self.count_background(permit, true);
        let cycle = &mut self.cycle;
        if cycle.refused == 0 {
            (cycle.ends_with, cycle.sustained) = (self.serial + 1, permit.sustained);
        }
        cycle.refused = cycle.refused.saturating_add(1);
        cycle.refused_level = cycle.refused_level.max(permit.level);
        cycle.cost_ms = cycle.cost_ms.max(cost_ms);
        cycle.has_timeout |= refusal.is_timeout;
        cycle.has_rate_limit |= refusal.is_rate_limit || refusal.pause_ms > 0;
        if refusal.pause_ms > 0 && self.rate.is_none() && self.window.is_none() {
            // Full speed at the end of the pause would cause the next one.
            (self.rate, self.ramp_ms) = (Some(RAMP_RATE), Some(now_ms));
            cycle.has_set_rate = true;
        }
    }

    /// Records a success that took `took_ms`. `was_refused` says that it was a retry after a refusal.
    pub(super) fn accepted(
        &mut self,
        permit: Permit,
        was_refused: bool,
        took_ms: u64,
        now_ms: u64,
    ) {
        if was_refused {
            self.proven_until_ms = now_ms + PROOF_MS;
        }
        self.levels.count(permit.level, false);
        self.count_background(permit, false);
        self.latency.accepted(permit.level, self.window(), took_ms);
        self.cycle.accepted(took_ms, now_ms);
        self.since_lowered.accepted = self.since_lowered.accepted.saturating_add(1);
        let is_noisy = self.background_share(&self.cycle) > NOISY_SHARE;
        if self.cycle.is_complete(permit.serial, is_noisy, now_ms) {
            let cycle = std::mem::replace(&mut self.cycle, Cycle::new(now_ms));
            let is_overloaded = self.is_overloaded(&cycle, now_ms);
            if is_overloaded {
                self.lower(&cycle, now_ms);
                self.restart(now_ms);
                self.is_ramp_refused = true;
            }
            self.levels.decay();
            if is_overloaded {
                return;
            }
        } else if self.cycle.refused >= CYCLE_RESULTS_MIN.max(self.cycle.tally.accepted)
            && self.window.is_none()
            && !self.cycle.has_timeout
            && let Some(limit) = self.levels.limit()
        {
            // With a slow consumer, waiting for the end of the cycle would cost many refusals.
            self.cycle.has_set_window = true;
            self.window = Some(Window::new(limit, self.cycle.cost_ms, now_ms));
        }
        self.raise_rate(permit.level, took_ms, now_ms);
        if self.latency.is_queueing(0.65) && self.lowered_at < Some(permit.serial) {
            self.shorten_queue(now_ms);
        } else if !self.latency.is_queueing(0.4)
            && let Some(window) = &mut self.window
        {
            let from_size = window.size();
            let has_failed = self.hangs_under_load || self.stalls_under_load;
            if window.accepted(permit.level, has_failed, now_ms) {
                let first = EarlySteps {
                    from_size,
                    first_serial: self.serial + 1,
                    last_ms: now_ms,
                };
                self.early_steps.get_or_insert(first).last_ms = now_ms;
            }
        }
    }

    fn is_proven(&self, now_ms: u64) -> bool {
        now_ms < self.proven_until_ms
    }

    fn shorten_queue(&mut self, now_ms: u64) {
        let size = (self.latency.safe_window()).min(self.window().unwrap_or(u32::MAX));
        self.limit_window(size, self.latency.timeout_ms.unwrap_or(0), now_ms);
    }

    fn count_background(&mut self, permit: Permit, is_refused: bool) {
        if self.lowered_at < Some(permit.serial) && (1..=self.below_until).contains(&permit.serial)
        {
            self.background = self.background.map(|count| count * 0.99);
            self.background[usize::from(is_refused)] += 1.0;
        }
    }

    /// The share of attempts that the consumer refuses at any rate.
    fn background_share(&self, cycle: &Cycle) -> f64 {
        let [accepted, refused] = self.background;
        match cycle.has_rate_limit || cycle.refused > cycle.tally.accepted {
            true => 0.0,
            false => (refused / (accepted + refused + 4.0)).min(0.5),
        }
    }

    /// Whether the cycle had more refusals than bad hooks or random failures explain.
    fn is_overloaded(&self, cycle: &Cycle, now_ms: u64) -> bool {
        let (accepted, refused) = (f64::from(cycle.tally.accepted), f64::from(cycle.refused));
        let has_pause = cycle.cost_ms > 0 && !cycle.has_timeout;
        if !has_pause && !self.is_proven(now_ms) {
            return refused > accepted.max(4.0);
        }
        // An occasional failure must not tie a sink to the rate at which hooks happen to arrive.
        if !has_pause && !cycle.has_waited && cycle.refused < 3 {
            return false;
        }
        let results = accepted + refused;
        let share = self.background_share(cycle);
        let expected = share * results;
        let deviations = if share > NOISY_SHARE { 3.0 } else { 1.0 };
        let tolerated = match cycle.has_rate_limit || cycle.has_timeout {
            true => 0.0,
            false => TOLERATED_SHARE * results,
        };
        refused > tolerated.max(expected + deviations * expected.sqrt())
    }

    fn limit_window(&mut self, size: u32, cost_ms: u64, now_ms: u64) {
        self.window = Some(Window::new(size, cost_ms, now_ms));
        self.lowered_at = Some(self.serial);
    }

    /// The concurrency limit that explains the cycle's refusals, if there is one.
    fn concurrency_limit(&self, cycle: &Cycle, now_ms: u64) -> Option<u32> {
        if !cycle.has_timeout || self.window.is_some() || self.estimate > 0.0 {
            return (self.levels.limit()).filter(|limit| *limit < cycle.refused_level);
        }
        // Attempts that hang distort the levels. Use the mean number of accepted ones in flight.
        Some(cycle.mean_level(now_ms)).filter(|level| *level > 0)
    }

    fn lower(&mut self, cycle: &Cycle, now_ms: u64) {
        let is_first = self.rate.is_none();
        let limit = self.concurrency_limit(cycle, now_ms);
        self.lowered_at = Some(self.serial);
        if let Some(limit) = limit.filter(|limit| self.window().is_none_or(|size| *limit <= size)) {
            let is_lower = cycle.has_set_window || self.window().is_none_or(|size| limit < size);
            self.limit_window(limit, cycle.cost_ms, now_ms);
            if is_first {
                return self.ramp(now_ms);
            } else if is_lower {
                return;
            }
        } else {
            self.window = None;
        }
        let has_gap = cycle.gap_ms >= GAP_MS + 2 * cycle.cost_ms;
        let had_gap = std::mem::replace(&mut self.had_gap, has_gap);
        // A ramp is a costly way to measure a consumer that lets attempts hang.
        let results_min = if cycle.has_timeout { 1 } else { 4 } * CYCLE_RESULTS_MIN;
        let measured = cycle.tally.rate(now_ms);
        let is_rough = match cycle.has_set_rate {
            // The cycle may hold only the attempts that were in flight at the refusal.
            true => cycle.tally.accepted <= 2 * cycle.refused_level,
            false => is_first && self.since_lowered.accepted < results_min,
        };
        if is_rough || (has_gap && !had_gap) {
            self.ramp(now_ms);
            if has_gap && cycle.has_timeout {
                // The consumer may have worked through a queue, which a ramp would fill again.
                self.limit_window(1, 0, now_ms);
            } else if !has_gap && cycle.cost_ms == 0 {
                self.rate = Some((1.5 * measured).clamp(1.0, RAMP_RATE));
            }
            return;
        }
        let measured = measured.max(self.since_lowered.rate(now_ms));
        let previous = Some(self.estimate).filter(|estimate| *estimate > 0.0);
        let was_exact = std::mem::replace(&mut self.is_estimate_exact, previous.is_some());
        self.estimate = measured / (1.0 - self.background_share(cycle));
        let is_steady = self.ramp_ms.take().is_none();
        let (rate, steps) = if cycle.cost_ms > 0 {
            (self.steps).after_costly_refusal(cycle, self.estimate, self.rate, is_steady, now_ms)
        } else {
            if cycle.refused <= 2 {
                // A consumer that allows no burst cannot save up what a slow start left unused.
                self.estimate = self
                    .estimate
                    .max(cycle.sustained_rate().min(1.5 * measured));
            }
            let previous = previous.map(|previous| if was_exact { previous } else { 0.0 });
            Steps::after_free_refusal(cycle, self.estimate, previous, now_ms)
        };
        // The ramp that a pause starts says nothing about the rate before it.
        let rate_max = self.rate.filter(|_| is_steady || cycle.cost_ms == 0);
        self.rate = Some(rate.min(rate_max.unwrap_or(RATE_MAX)).max(RATE_MIN));
        self.steps = steps;
    }

    /// Raises the rate after a success at `level`, unless the cycle is about to lower it.
    fn raise_rate(&mut self, level: u32, took_ms: u64, now_ms: u64) {
        let Some(rate) = self.rate else {
            return;
        };
        if self.cycle.is_flood() || self.cycle.cost_ms > 0 || self.latency.may_hang(level, rate) {
            return;
        }
        let gain = match self.ramp_ms {
            Some(_) => RAMP_GAIN,
            None => self.steps.accepted(rate, took_ms, now_ms),
        };
        self.rate = Some(rate * gain).filter(|rate| *rate <= RATE_MAX);
        self.ramp_ms = self.ramp_ms.filter(|_| self.rate.is_some());
    }
}
