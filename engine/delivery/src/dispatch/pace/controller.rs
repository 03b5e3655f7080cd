//! Finds the rate and the concurrency that a consumer accepts, from its *refusals*: the failures that
//! may mean overload, such as 429, 503 and timeouts.
//!
//! Suppose that a consumer accepts 100 hooks in a second, and answers the rest with 429. The
//! controller works in *cycles*. A cycle ends when the consumer accepts an attempt after refusing
//! some. The consumer's own quota is then used up, as it was when the cycle began, so the hooks
//! accepted during the cycle give its rate. That holds whether it counts them in a token bucket or
//! in fixed periods. The controller continues slightly below 100 per second, and raises the rate in
//! [`Steps`] until the next refusal.
//!
//! If the refusals depend on the *level*, the number of attempts in flight, the controller limits
//! that number with a [`Window`] instead. If it has no estimate yet, it *ramps* up: it starts at a
//! low rate, which every success raises.
//!
//! The *cost* of a refusal is the length of its timeout or of its `Retry-After` pause, and otherwise 0. A
//! cycle's *gap* is its longest time without a success. A cycle is a *flood* if the consumer refuses a
//! large share of its attempts. "The limits" are the controller's rate and its window, and an attempt is
//! *paced* if it has started through the controller.
//!
//! Invariant: one overload lowers the limits once. The refusals of attempts that started before
//! they were lowered are ignored.
//!
//! It does no I/O and reads no clock. All cores share the state, and the caller holds the lock of the
//! sink's *pacer*, which enforces these limits.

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
/// If a refused hook is accepted later, the refusal was caused by load, not by the hook. For this
/// long after that, further refusals are taken for load too.
const PROOF_MS: u64 = 120_000;
/// The share of 503 responses that does not lower the pace. A cycle with a 429, a pause or a
/// timeout tolerates none.
const TOLERATED_SHARE: f64 = 0.1;
/// A consumer is *noisy* if it refuses more than this share of the attempts at any rate. Its
/// refusals are weaker evidence of overload.
const NOISY_SHARE: f64 = 0.15;

/// What the controller knew when an attempt started. The default stands for an attempt that was not
/// paced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permit {
    /// Attempts are numbered from 1 in the order of their start.
    pub(super) serial: u64,
    /// The attempts in flight, including this one.
    level: u32,
    /// The rate before its last step up, which has thus worked, in attempts per hour.
    sustained: u32,
}

impl Permit {
    /// An attempt that was not paced has no level. This gives it `level`.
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
    /// The successes since the limits were last lowered.
    since_lowered: Tally,
    /// The accepted and the refused attempts by level, which reveal a limit on concurrent requests.
    levels: Levels,
    /// The gap of an earlier overloaded cycle, the last that was checked, was at least [`GAP_MS`] plus twice
    /// the cost of a refusal. One such gap may be an outage, and starts a ramp. A second in a row is taken
    /// as the consumer's normal behaviour.
    had_gap: bool,
    /// When the current ramp began.
    ramp_ms: Option<u64>,
    /// Whether the consumer has refused an attempt since then.
    is_ramp_refused: bool,
    /// The last estimate of the consumer's rate, per second, or 0.
    estimate: f64,
    /// The number of the last attempt that started at a rate below the estimate.
    below_until: u64,
    /// The cycle of the estimate began with the consumer's quota used up. The first cycle does not,
    /// so its estimate includes a burst.
    is_estimate_exact: bool,
    /// The recent accepted and refused attempts at rates below the estimate. Those refusals do not
    /// depend on the load.
    background: [f64; 2],
    steps: Steps,
    /// The duration of successes, which reveals a queue at the consumer.
    latency: Latency,
    /// See [`PROOF_MS`].
    proven_until_ms: u64,
    /// An attempt has timed out although it was paced and others succeeded. This is remembered even
    /// when the window is replaced.
    hangs_under_load: bool,
    /// The steps by which the window has grown without waiting for a timeout to show whether the
    /// last one was safe.
    early_steps: Option<EarlySteps>,
    /// The consumer has stopped answering during [`EarlySteps`], so the window takes no more of
    /// them.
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

    /// The consumer's estimated rate, while that determines the pace.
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

    /// The interval between attempts while the consumer refuses a large share of them, and
    /// otherwise 0. It keeps the number of refusals small until the cycle ends and the rate is
    /// lowered.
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

    /// Call it after a timeout. If the consumer has stopped answering, and the window has recently
    /// grown without waiting for a timeout after each step, takes those steps back.
    pub(super) fn check_early_steps(
        &mut self,
        permit: Permit,
        took_ms: u64,
        quiet_ms: u64,
        now_ms: u64,
    ) {
        if !is_outage(took_ms, quiet_ms) || ankusa_wal::planted!(WindowKeepsEarlySteps) {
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

    /// Records a refusal that took `took_ms`. `record` has the refusals of its hook. The hook is
    /// *suspect* if it was refused several times while others succeeded in between.
    pub(super) fn refused(
        &mut self,
        permit: Permit,
        refusal: Refusal,
        record: Record,
        took_ms: u64,
        now_ms: u64,
    ) {
        self.is_ramp_refused = true;
        // A hook that is refused again and again may be bad itself. Its further refusals count only
        // while the load is their likely cause.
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
            // Sending at full speed when the `Retry-After` pause ends would cause the next pause.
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
        // The window shrinks if successes take more than 65% of the timeout because of a queue, and
        // may grow only below 40%.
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

    /// Lowers the window, because requests wait so long at the consumer that they will soon time
    /// out.
    fn shorten_queue(&mut self, now_ms: u64) {
        let size = (self.latency.safe_window()).min(self.window().unwrap_or(u32::MAX));
        self.limit_window(size, self.latency.timeout_ms.unwrap_or(0), now_ms);
    }

    /// Counts the result in `background` if its attempt started at a rate below the estimate, and
    /// after the limits were last lowered.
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
        // If no attempt has waited, the measured rate is only that at which hooks happen to arrive.
        // An occasional failure must not limit the sink to it.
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
        // Attempts that hang inflate the levels, so the limit is the mean number of successful
        // attempts in flight.
        Some(cycle.mean_level(now_ms)).filter(|level| *level > 0)
    }

    /// Sets the window or the rate after a cycle that has shown overload.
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
        // With too few results, the controller measures again with a ramp. Each refusal of a ramp
        // can cost a whole timeout, so fewer results are enough for a consumer that lets attempts
        // hang.
        let results_min = if cycle.has_timeout { 1 } else { 4 } * CYCLE_RESULTS_MIN;
        let measured = cycle.tally.rate(now_ms);
        let is_rough = match cycle.has_set_rate {
            // A pause has interrupted the cycle, which may then have only the attempts that were in
            // flight at that moment.
            true => cycle.tally.accepted <= 2 * cycle.refused_level,
            false => is_first && self.since_lowered.accepted < results_min,
        };
        if is_rough || (has_gap && !had_gap) {
            self.ramp(now_ms);
            if has_gap && cycle.has_timeout {
                // The consumer may have spent the gap working through a queue. A ramp alone would
                // fill that queue again.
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
                // If the cycle began slowly, a consumer that allows no burst has accepted less than
                // it could. The last rate that worked is then the better estimate.
                self.estimate = self
                    .estimate
                    .max(cycle.sustained_rate().min(1.5 * measured));
            }
            let previous = previous.map(|previous| if was_exact { previous } else { 0.0 });
            Steps::after_free_refusal(cycle, self.estimate, previous, now_ms)
        };
        // The rate normally does not rise here. The low rate of a ramp that a pause has started is
        // no such bound, because the consumer has not refused it.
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
