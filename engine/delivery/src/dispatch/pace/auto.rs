//! Chooses the limit on attempts in flight for a sink with `concurrency: auto`, from the consumer's
//! response time. "The limit" below is this one, and the *level* is the number of attempts that are
//! in flight.
//!
//! Suppose that a consumer answers in 50 ms when it is not loaded. If it takes 100 ms with 40
//! attempts in flight, it processes about 20 of them, and the other 20 wait in its queue. After
//! each *round* of results, the limit becomes [`GAIN`] times the number that do not wait, here 30.
//! It therefore grows by that factor while the response time is flat, and settles with a short
//! queue.
//!
//! The unloaded time cannot be seen behind a queue, and it changes. A *probe* halves the limit for
//! one round to measure it again. That does not remove the queue of other senders, so a [`Ceiling`]
//! also bounds the limit. The ceiling follows from how many requests the consumer has been seen to
//! process at once. A *check* tests it, by nearly stopping for one round.
//!
//! The limit stays between [`LIMIT_MIN`] and the maximum that the caller gives. It does no I/O and
//! reads no clock. All cores share it, behind the lock in `origin`.
//!
//! The *pacer* is a separate controller. It reacts to responses such as 429 and 503, and can set a
//! lower limit of its own, its *window*.

mod ceiling;
#[cfg(test)]
mod tests;

use ceiling::{Ceiling, Measured};

const GAIN: f64 = 1.5;
const LIMIT_MIN: u32 = 4;
/// A shorter response time counts as this one, because it is mostly spent in the node itself, and
/// the clock counts only milliseconds.
const RESPONSE_MS_MIN: f64 = 2.0;
/// The range of the number of successes in a round. A round ends before the maximum once the
/// relative error of its mean response time is at most [`ERROR_MAX`].
const SAMPLES_MIN: u32 = 24;
const SAMPLES_MAX: u32 = 512;
const ERROR_MAX: f64 = 0.07;
const ROUND_MS_MIN: u64 = 20;
/// The number of rounds that show a queue before the next probe.
const PROBE_INTERVAL: u32 = 10;
/// The range of the time for which the limit does not rise after failures, which may be how the
/// consumer shows overload. The time grows if they return when the limit rises again.
const HOLD_MS_MIN: u64 = 5_000;
const HOLD_MS_MAX: u64 = 600_000;
/// After this time without a result, the search starts again.
const FORGET_MS: u64 = 600_000;

/// An attempt that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// The response time, or `None` if the attempt failed.
    pub(crate) took_ms: Option<u64>,
    /// The node's attempts in flight to the consumer, including this one.
    pub(crate) level: u32,
    /// Whether further deliveries are ready to start.
    pub(crate) has_backlog: bool,
    /// The limit with which the search starts.
    pub(crate) initial: u32,
    /// The highest limit.
    pub(crate) max: u32,
}

/// The results with one value of the limit.
#[derive(Debug, Default)]
struct Round {
    began_ms: u64,
    /// How many further results are ignored, because their attempts started under the previous
    /// limit.
    skip: u32,
    successes: u32,
    failures: u32,
    fastest_ms: Option<u64>,
    sum_ms: f64,
    sum_of_squares: f64,
    /// The highest number of attempts in flight.
    peak: u32,
    /// Deliveries were waiting at some time.
    had_backlog: bool,
    /// They were waiting for this limit, and not for something else.
    was_full: bool,
    /// The round began by raising the limit, to a value above `Sample::initial`. Its failures count
    /// even while results are skipped.
    is_trial: bool,
}

impl Round {
    fn is_failing(&self) -> bool {
        self.failures >= 4 && self.failures > self.successes / 20
    }

    /// The mean response time. `None` until the round is complete.
    fn mean_ms(&self, now_ms: u64) -> Option<f64> {
        if self.successes < self.peak.max(SAMPLES_MIN) || now_ms < self.began_ms + ROUND_MS_MIN {
            return None;
        }
        let count = f64::from(self.successes);
        let mean = self.sum_ms / count;
        let variance = self.sum_of_squares / count - mean * mean;
        let mean = mean.max(RESPONSE_MS_MIN);
        let is_precise = variance / count <= (ERROR_MAX * mean).powi(2);
        (is_precise || self.successes >= SAMPLES_MAX).then_some(mean)
    }
}

/// The round before a probe.
#[derive(Debug)]
struct BeforeProbe {
    limit: f64,
    mean_ms: f64,
}

#[derive(Debug, Default)]
pub(super) struct AutoLimit {
    /// 0 before the first result.
    limit: u32,
    round: Round,
    /// The estimate of the response time without a queue.
    unloaded_ms: Option<f64>,
    ceiling: Ceiling,
    /// Counts down to the next probe. It starts at 0, because the first estimate of the unloaded
    /// time may include a queue.
    rounds_to_probe: u32,
    /// Set during a probe.
    before_probe: Option<BeforeProbe>,
    /// The current probe directly follows another.
    is_probe_repeated: bool,
    hold_ms: u64,
    held_until_ms: u64,
    last_result_ms: u64,
}

impl AutoLimit {
    /// Whether a rise of the limit may have caused a failure with `level` attempts in flight.
    pub(super) fn may_overload(&self, level: u32) -> bool {
        self.round.is_trial || (self.limit > 0 && level > self.limit)
    }

    /// Records a result, and returns the limit.
    pub(super) fn update(&mut self, sample: Sample, now_ms: u64) -> u32 {
        if self.limit == 0 || now_ms > self.last_result_ms + FORGET_MS {
            *self = AutoLimit::default();
            (self.limit, self.round.skip) = (sample.initial, sample.level);
        }
        self.last_result_ms = now_ms;
        if let Some(took_ms) = sample.took_ms {
            self.ceiling.note_response(took_ms);
        }
        let round = &mut self.round;
        if round.skip > 0 && !(round.is_trial && sample.took_ms.is_none()) {
            round.skip -= 1;
            return self.limit;
        }
        round.peak = round.peak.max(sample.level);
        round.had_backlog |= sample.has_backlog;
        // The scheduler lets retries use only three quarters of the limit, to leave room for new
        // hooks, so that much counts as full.
        round.was_full |= sample.has_backlog && sample.level >= self.limit * 3 / 4;
        match sample.took_ms {
            Some(took_ms) => {
                round.successes += 1;
                round.fastest_ms = Some(round.fastest_ms.map_or(took_ms, |ms| ms.min(took_ms)));
                round.sum_ms += took_ms as f64;
                round.sum_of_squares += (took_ms as f64).powi(2);
            }
            None => round.failures += 1,
        }
        let (limit, initial) = (f64::from(self.limit), f64::from(sample.initial));
        let next = if round.is_failing() {
            self.hold_ms = match now_ms.checked_sub(self.held_until_ms) {
                None => self.hold_ms,
                Some(..30_000) if limit > initial => {
                    (4 * self.hold_ms).clamp(HOLD_MS_MIN, HOLD_MS_MAX)
                }
                Some(_) => HOLD_MS_MIN,
            };
            (self.held_until_ms, self.before_probe) = (now_ms + self.hold_ms, None);
            let limit = self.ceiling.cancel_check().unwrap_or(limit);
            // Failures do not lower this limit below its first value; the pacer sets a lower one if
            // they mean overload. A few slow events can cause a proxy's timeouts while the consumer
            // has free workers.
            (limit / GAIN).max(initial).min(limit)
        } else if let Some(mean_ms) = round.mean_ms(now_ms) {
            match self.bounded_limit(mean_ms, initial, now_ms) {
                next if now_ms < self.held_until_ms => next.min(limit.max(initial)),
                next => next,
            }
        } else {
            return self.limit;
        };
        self.limit = (next.round() as u32).min(sample.max).max(LIMIT_MIN);
        self.round = Round {
            began_ms: now_ms,
            is_trial: f64::from(self.limit) > limit.max(initial),
            skip: sample
                .level
                .max(self.limit * u32::from(self.round.was_full)),
            ..Round::default()
        };
        self.limit
    }

    /// The limit after a complete round, within the ceiling.
    fn bounded_limit(&mut self, mean_ms: f64, initial: f64, now_ms: u64) -> f64 {
        let level = f64::from(self.round.peak.min(self.limit));
        let round = Measured {
            level,
            mean_ms,
            fastest_ms: self.round.fastest_ms.unwrap_or(0) as f64,
        };
        self.ceiling.note_round(round);
        if let Some(limit) = self.ceiling.end_check(round, now_ms) {
            self.unloaded_ms = self.unloaded_ms.map(|ms| ms.min(mean_ms));
            return limit;
        }
        let wanted = self.next_limit(mean_ms, initial, self.ceiling.is_mostly_queue(round));
        let max = self.ceiling.limit(round, initial);
        // The search wants more than the ceiling allows, so the ceiling may be out of date. A check
        // of that costs throughput. A ceiling above the first limit is therefore checked only if
        // the search wants nearly its full gain, that is, while the response time is flat.
        let margin = if max > initial { 1.4 } else { 1.2 };
        if wanted > margin * max && level >= 0.9 * max && self.ceiling.begin_check(round, now_ms) {
            self.before_probe = None;
            return level / 8.0;
        }
        wanted.min(max)
    }

    /// The limit that the response time suggests after a complete round.
    fn next_limit(&mut self, mean_ms: f64, initial: f64, is_mostly_queue: bool) -> f64 {
        let limit = f64::from(self.limit);
        if let Some(before) = self.before_probe.take() {
            // If halving the limit has shortened the response time that much, there is still a
            // queue, and the probe must go lower.
            let has_fallen = mean_ms < if is_mostly_queue { 0.8 } else { 0.58 } * before.mean_ms;
            // The queue of other senders may have grown during the round before. A large rise of
            // the unloaded time is therefore believed only after two probes.
            let is_doubtful = is_mostly_queue
                && !self.is_probe_repeated
                && self.unloaded_ms.is_some_and(|ms| mean_ms > GAIN * ms);
            self.is_probe_repeated = (has_fallen || is_doubtful) && self.limit > LIMIT_MIN;
            if self.is_probe_repeated {
                return self.probe(mean_ms);
            }
            self.unloaded_ms = Some(mean_ms);
            return GAIN * before.limit * (mean_ms / before.mean_ms).min(1.0);
        }
        let unloaded_ms = self.unloaded_ms.get_or_insert(mean_ms);
        *unloaded_ms = unloaded_ms.min(unloaded_ms.midpoint(mean_ms));
        let slowdown = (mean_ms / *unloaded_ms).max(1.0);
        if slowdown > 2.0 && self.round.had_backlog {
            // The pacer's window may have kept the attempts below this limit, so the probe halves the
            // number that was really in flight.
            self.limit = self.limit.min(self.round.peak);
            return self.probe(mean_ms);
        }
        if !self.round.was_full {
            if slowdown > 1.2 && self.round.had_backlog {
                // The pacer's window keeps the attempts below this limit, and a queue has formed
                // even so. The limit is lowered, so that the window cannot grow further into that
                // queue.
                return (GAIN * f64::from(self.round.peak) / slowdown).min(limit);
            }
            // A limit that was not reached says nothing about what the consumer can take, so it
            // shrinks toward twice the number in use.
            let used = f64::from(2 * self.round.peak).max(initial);
            return used.clamp(limit / GAIN, limit);
        }
        if slowdown > 1.2 {
            if self.rounds_to_probe == 0 {
                return self.probe(mean_ms);
            }
            self.rounds_to_probe -= 1;
        }
        GAIN * limit / slowdown
    }

    /// Begins a probe, and returns its limit.
    fn probe(&mut self, mean_ms: f64) -> f64 {
        let limit = f64::from(self.limit);
        self.before_probe = Some(BeforeProbe { limit, mean_ms });
        self.rounds_to_probe = PROBE_INTERVAL;
        limit / 2.0
    }
}
