//! An upper bound of `concurrency: auto`, the automatic limit on a sink's attempts in flight. The
//! queue of other senders cannot raise it.
//!
//! `concurrency: auto` measures in *rounds*: series of results with one value of the limit. A *standing
//! queue* is one that never empties during a round.
//!
//! Several nodes can deliver to one consumer. A node that starts while the others keep a queue
//! there would take that wait for the consumer's normal response time, and would lengthen the
//! queue.
//!
//! The ceiling is therefore based on the number of requests that the consumer has been seen to
//! process at once: its highest throughput times its processing time. A standing queue delays even
//! the fastest response of a round, so that delay is not counted as processing time.
//!
//! The consumer may also have become slower. A node that the ceiling holds back *checks* this, by
//! nearly stopping for one round. It accepts the slower time only if several checks in a row do not
//! change it, because other senders can take its place during one.
//!
//! It does no I/O and reads no clock.
//!
//! All cores share the state, behind the lock in `origin`.

use super::{GAIN, RESPONSE_MS_MIN};

/// After this many checks in a row have found no queue, the consumer has really become slower, so
/// the measurements start again.
const CHECKS: u32 = 3;
/// A check finds no queue if the fastest response changes by at most this part of the mean.
const TOLERANCE: f64 = 0.06;
/// The time between two checks. It grows while they find a queue.
const INTERVAL_MS_MIN: u64 = 5_000;
const INTERVAL_MS_MAX: u64 = 300_000;

/// A complete round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    /// The attempts in flight.
    pub(super) level: f64,
    pub(super) mean_ms: f64,
    pub(super) fastest_ms: f64,
}

#[derive(Debug, Default)]
pub(super) struct Ceiling {
    /// The fastest response that has been seen.
    fastest_ms: Option<f64>,
    /// The lowest mean response time of a round, without the wait in a standing queue.
    processing_ms: Option<f64>,
    /// The highest throughput of a round, in responses per millisecond.
    highest_rate: f64,
    /// During a check, the round before it.
    before_check: Option<Measured>,
    /// The fastest response before the first of the consecutive checks that have found no queue.
    steady_ms: Option<f64>,
    passed_checks: u32,
    /// The current time between two checks. It is 0 until a check has found a queue.
    interval_ms: u64,
    next_check_ms: u64,
}

fn lower(lowest: &mut Option<f64>, value: f64) {
    *lowest = Some(lowest.map_or(value, |old| old.min(value)));
}

impl Ceiling {
    /// The highest limit after `round`. `initial` is the limit with which the search starts, and
    /// `GAIN`, 1.5, leaves room for a short queue.
    pub(super) fn limit(&self, round: Measured, initial: f64) -> f64 {
        let has_found_queue = self.interval_ms > 0;
        if has_found_queue && self.is_mostly_queue(round) {
            // Backing off shortens the queue. That also helps a sender which started behind the
            // queue, and so cannot see it.
            return (round.level / GAIN).max(initial / 2.0);
        }
        (GAIN * self.highest_rate * self.processing_ms.unwrap_or(0.0)).max(initial)
    }

    /// Whether more than half of the round's mean response time is the wait in a standing queue.
    pub(super) fn is_mostly_queue(&self, round: Measured) -> bool {
        self.queue_ms(round) > round.mean_ms / 2.0
    }

    /// The wait in a standing queue: by how much even the round's fastest response is slower than
    /// the fastest ever.
    fn queue_ms(&self, round: Measured) -> f64 {
        // Very short response times are mostly spent in the node itself, so they count as the
        // minimum.
        (round.fastest_ms - self.fastest_ms.unwrap_or(0.0).max(RESPONSE_MS_MIN)).max(0.0)
    }

    pub(super) fn note_response(&mut self, took_ms: u64) {
        lower(&mut self.fastest_ms, took_ms as f64);
    }

    pub(super) fn note_round(&mut self, round: Measured) {
        let queue_ms = self.queue_ms(round);
        lower(
            &mut self.processing_ms,
            (round.mean_ms - queue_ms).max(RESPONSE_MS_MIN),
        );
        self.highest_rate = self.highest_rate.max(round.level / round.mean_ms);
    }

    /// Returns false if no check is due. Otherwise the next round must have a low limit.
    pub(super) fn begin_check(&mut self, round: Measured, now_ms: u64) -> bool {
        self.before_check = (now_ms >= self.next_check_ms).then_some(round);
        self.before_check.is_some()
    }

    /// Returns the level before the check, if one was running.
    pub(super) fn cancel_check(&mut self) -> Option<f64> {
        self.before_check.take().map(|before| before.level)
    }

    /// If the round was a check, returns the next limit.
    pub(super) fn end_check(&mut self, round: Measured, now_ms: u64) -> Option<f64> {
        let before = self.before_check.take()?;
        let steady_ms = *self.steady_ms.get_or_insert(before.fastest_ms);
        // The clock counts whole milliseconds, so a difference of one means nothing.
        let tolerance_ms = (TOLERANCE * before.mean_ms).max(1.0);
        if [before, round]
            .iter()
            .all(|measured| (measured.fastest_ms - steady_ms).abs() <= tolerance_ms)
        {
            self.passed_checks += 1;
            self.next_check_ms = now_ms + INTERVAL_MS_MIN;
        } else {
            self.passed_checks = 0;
            self.steady_ms = None;
            self.interval_ms = (2 * self.interval_ms).clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX);
            self.next_check_ms = now_ms + self.interval_ms;
        }
        if self.passed_checks == CHECKS {
            *self = Ceiling {
                fastest_ms: Some(steady_ms),
                ..Ceiling::default()
            };
        }
        Some(before.level * (GAIN * round.mean_ms / before.mean_ms).min(1.0))
    }
}
