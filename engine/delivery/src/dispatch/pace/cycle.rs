//! The measurements of one cycle of the `controller`, which finds the rate and the concurrency that a
//! consumer accepts. Attempts are numbered in the order of their start.
//!
//! A *cycle* lasts until the consumer has refused attempts for overload, and has then accepted one
//! that started after the first refusal. The hooks that it has accepted in that time give its rate.
//! The *level* of an attempt is the number in flight when it starts.
//!
//! The controller fills in the fields, and starts a new cycle after each. There is no I/O and no
//! clock.
//!
//! The state belongs to the sink's pacer, which slows down an overloaded sink. All cores share it
//! behind a lock.

/// The shortest cycle.
const CYCLE_MS_MIN: u64 = 100;
/// A cycle needs this many results, unless it lasts a second. If the consumer often fails at random and
/// the refusals have cost no time, the cycle needs four times as many, however long it lasts. A few
/// refusals prove nothing then, and further ones are cheap.
pub(super) const CYCLE_RESULTS_MIN: u32 = 8;

/// Successes since a point in time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) since_ms: u64,
    pub(super) accepted: u32,
}

impl Tally {
    pub(super) fn new(since_ms: u64) -> Tally {
        Tally {
            since_ms,
            accepted: 0,
        }
    }

    /// Successes per second until `until_ms`.
    pub(super) fn rate(self, until_ms: u64) -> f64 {
        f64::from(self.accepted) * 1000.0 / until_ms.saturating_sub(self.since_ms).max(1) as f64
    }
}

#[derive(Debug, Default)]
pub(super) struct Cycle {
    pub(super) tally: Tally,
    /// The total duration of the accepted attempts.
    pub(super) busy_ms: u64,
    pub(super) refused: u32,
    /// The highest level of a refused attempt.
    pub(super) refused_level: u32,
    /// The number of the first attempt that started after the first refusal. Only a success of this
    /// or a later attempt ends the cycle.
    pub(super) ends_with: u64,
    /// The last rate that had worked when the first refused attempt started, per hour. The controller
    /// raises the rate in steps, and this is the rate before the last step, or 0 if there was none.
    pub(super) sustained: u32,
    /// The time of the last success.
    pub(super) accepted_ms: u64,
    /// The longest time without a success.
    pub(super) gap_ms: u64,
    /// The *cost* of the refusals: the longest timeout or `Retry-After` pause among them, or 0.
    pub(super) cost_ms: u64,
    /// The controller's limits on rate or concurrency have delayed an attempt.
    pub(super) has_waited: bool,
    /// The controller has set a limit on attempts in flight without waiting for the end of the cycle.
    pub(super) has_set_window: bool,
    /// A `Retry-After` came while the sink had no limits, so the controller has started a *ramp*: a low
    /// rate that each success raises.
    pub(super) has_set_rate: bool,
    pub(super) has_timeout: bool,
    /// A response named a rate limit or requested a pause.
    pub(super) has_rate_limit: bool,
}

impl Cycle {
    pub(super) fn new(now_ms: u64) -> Cycle {
        Cycle {
            tally: Tally::new(now_ms),
            accepted_ms: now_ms,
            ..Cycle::default()
        }
    }

    /// Records a success that took `took_ms`.
    pub(super) fn accepted(&mut self, took_ms: u64, now_ms: u64) {
        self.tally.accepted = self.tally.accepted.saturating_add(1);
        self.busy_ms += took_ms.min(self.age_ms(now_ms));
        self.gap_ms = self.gap_ms.max(now_ms.saturating_sub(self.accepted_ms));
        self.accepted_ms = now_ms;
    }

    /// Whether the success of attempt `serial` ends the cycle. `is_noisy` says that the consumer
    /// often fails at random, so that a few results prove nothing.
    pub(super) fn is_complete(&self, serial: u64, is_noisy: bool, now_ms: u64) -> bool {
        let results = self.tally.accepted.saturating_add(self.refused);
        let age_ms = self.age_ms(now_ms);
        let is_long = match is_noisy && self.cost_ms == 0 {
            true => results >= 4 * CYCLE_RESULTS_MIN,
            false => results >= CYCLE_RESULTS_MIN || age_ms >= 1_000,
        };
        self.refused > 0 && is_long && age_ms >= CYCLE_MS_MIN && serial >= self.ends_with
    }

    /// The last rate that had worked, per second.
    pub(super) fn sustained_rate(&self) -> f64 {
        f64::from(self.sustained) / 3600.0
    }

    /// Whether the consumer refuses a large share of the attempts.
    pub(super) fn is_flood(&self) -> bool {
        self.refused >= 4 && self.refused > self.tally.accepted / 2
    }

    /// The mean number of accepted attempts in flight.
    pub(super) fn mean_level(&self, now_ms: u64) -> u32 {
        // Rounded up from a quarter, because the attempts that have not ended are missing.
        (self.busy_ms as f64 / self.age_ms(now_ms).max(1) as f64 + 0.75) as u32
    }

    fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.tally.since_ms)
    }
}
