//! The *window*: the pacer's limit on the attempts in flight to a sink.
//!
//! The *pacer* slows down an overloaded sink. It sets the window when *refusals*, such as 429, 503 and
//! timeouts, point to a limit on concurrent requests. While it is full, it grows on *trial*, and a
//! refusal of the additional attempts takes that growth back. Trials become rarer after one has failed,
//! and more frequent and larger after one has succeeded. The size is never below 1.
//!
//! After timeouts, the window grows with every few successes. It waits for the length of a timeout
//! before each step only if a larger window has failed, or an attempt under the pacer's limits has
//! timed out while others succeeded. If the consumer stops answering within one timeout of a step that
//! did not wait, `controller` takes all such steps back, and the window waits from then on.
//!
//! There is no I/O and no clock.
//!
//! The state belongs to the sink's pacer, which all cores share behind a lock.

/// After a trial has failed, the next one needs more successes at a full window than the `price`, which
/// lies in this range.
const PRICE_MIN: u32 = 4;
const PRICE_MAX: u32 = 32;
/// If a trial fails with a timeout or a `Retry-After` pause, the next one waits for this many times the
/// length of that timeout or pause, up to a maximum.
const COST_FACTOR: u64 = 20;
const TRIAL_MS_MAX: u64 = 30_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    size: u32,
    /// The size before the current trial.
    tested: u32,
    /// The successes at a full window since the last trial.
    credit: u32,
    /// The next trial begins when `credit` exceeds this.
    price: u32,
    next_trial_ms: u64,
    /// The successes in the current trial with more than `tested` attempts in flight.
    accepted_above: u32,
    /// The length of the timeout or the `Retry-After` pause of the refusal that has last lowered the
    /// size, or 0 if it had neither.
    cost_ms: u64,
}

impl Window {
    pub(super) fn new(size: u32, cost_ms: u64, now_ms: u64) -> Window {
        let size = size.max(1);
        Window {
            size,
            tested: size,
            credit: 0,
            price: PRICE_MIN,
            next_trial_ms: now_ms + (2 * cost_ms).min(TRIAL_MS_MAX),
            accepted_above: 0,
            cost_ms,
        }
    }

    pub(super) fn size(&self) -> u32 {
        self.size
    }

    /// Handles the refusal of an attempt that was one of `level` in flight. `cost_ms` is the length of
    /// its timeout or pause. If the current trial explains it, takes the trial back and returns true.
    /// The trial does not explain it if the consumer has accepted the larger size several times, unless
    /// the attempt `hung`: a timeout shows itself only after those successes.
    pub(super) fn refused(&mut self, level: u32, hung: bool, cost_ms: u64, now_ms: u64) -> bool {
        let is_trial = level > self.tested && (hung || self.accepted_above < PRICE_MIN);
        if is_trial {
            *self = Window {
                price: (2 * self.price).clamp(PRICE_MIN, PRICE_MAX),
                next_trial_ms: now_ms + (COST_FACTOR * cost_ms).min(TRIAL_MS_MAX),
                ..Window::new(self.tested, cost_ms, now_ms)
            };
        }
        is_trial
    }

    /// Records a success, and starts a trial if one is due. `hangs_under_load` says that the consumer has
    /// timed out under load before, although the pacer was limiting it, or while the window grew. Returns
    /// true for a trial that starts before the previous size has outlasted a timeout.
    pub(super) fn accepted(&mut self, level: u32, hangs_under_load: bool, now_ms: u64) -> bool {
        self.credit = self.credit.saturating_add(u32::from(level >= self.size));
        self.accepted_above = self
            .accepted_above
            .saturating_add(u32::from(level > self.tested));
        // The first size may come from an outage, so only a failed trial shows that the consumer has a limit.
        let has_failed =
            hangs_under_load || self.price > PRICE_MIN || ankusa_wal::planted!(WindowAlwaysWaits);
        let is_early = now_ms < self.next_trial_ms;
        if self.credit <= self.price || (has_failed && is_early) {
            return false;
        }
        let has_succeeded = self.size > self.tested;
        let step = 2 * (self.size - self.tested);
        if has_succeeded {
            self.price /= 2;
        }
        (self.tested, self.accepted_above) = (self.size, 0);
        self.size = self.size.saturating_add(step.clamp(1, self.size));
        (self.credit, self.next_trial_ms) = (0, now_ms + self.cost_ms * 5 / 4);
        is_early
    }
}
