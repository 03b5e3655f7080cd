//! The pacer of one sink: decides when an attempt may start, and passes each result on.
//!
//! A *refusal* is a failure that may mean overload, such as 429, 503 or a timeout. The *window* is a
//! limit on attempts in flight. A *ramp* starts at a low rate that each success raises. The
//! *adaptive* limits are the rate and the window that the pacer has found.
//!
//! The pacer combines three parts. The `controller` finds the rate and the window that the consumer
//! accepts. The `bucket`, a token bucket, enforces that rate or the configured one, whichever is
//! lower. The `streak` spaces the attempts while the consumer refuses all of them.
//!
//! Invariant: the configured rate applies to every attempt. The limits that the pacer has found are
//! only estimates, so two kinds of attempt pass its rate and its spacing: a breaker's *probe*, which is
//! the hook that tests a failing sink, and a delivery for which a provider's request waits. The
//! scheduler enforces the window.
//!
//! It does no I/O and reads no clock. All cores share the state, and the caller holds the pacer's lock.

use super::bucket::{Bucket, LATE_MS, LATE_MS_STRICT, ShardId};
use super::controller::{Controller, Permit};
use super::refusal::{Record, Refusal};
use super::streak::{Diagnosis, OVERLOAD_MS_MAX, Streak};

/// A waiting shard asks again after this time, because another shard may have raised the pace.
const POLL_MS: u64 = 100;
/// If a refusal has led to no limit, the scheduler still reports attempts to the pacer for this
/// long, in case more follow.
const WATCH_MS: u64 = 5_000;
/// Limits and estimates are discarded after this time without a refusal or a delayed attempt.
const FORGET_MS: u64 = 2 * OVERLOAD_MS_MAX;
/// Shortest interval between ramps. When a sink is resumed or its breaker closes, every shard asks
/// for a ramp, and only the first must start one.
const RAMP_INTERVAL_MS: u64 = 1_000;

/// A sink's configured limit on the attempts of all shards.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub per_second: f64,
    /// How many attempts may start at once after an idle time.
    pub burst: u32,
}

/// An attempt that is ready to start.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub shard: ShardId,
    pub is_retry: bool,
    /// The attempt obeys only the configured rate, because it is a breaker's probe or a request
    /// waits for it.
    pub is_probe: bool,
    /// The node's attempts in flight to the sink, including this one.
    pub level: u32,
    pub rate: Option<Rate>,
}

/// The attempt must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    pub until_ms: u64,
    /// Only retries must wait. A first attempt could start now.
    pub(crate) is_for_retries: bool,
}

/// The result of an attempt, as far as it concerns the pace.
#[derive(Clone, Copy, Debug)]
pub enum Response {
    Accepted,
    Refused(Refusal),
    Other,
}

/// An attempt that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Ended {
    pub permit: Permit,
    pub response: Response,
    /// The sink has a configured rate.
    pub has_rate: bool,
    /// The sink is a broker. It queues what it gets, so its timeouts are not blamed on the number
    /// of attempts.
    pub is_broker: bool,
    pub took_ms: u64,
    /// The node's other attempts in flight to the sink.
    pub others: u32,
    /// The time since the consumer last accepted a hook.
    pub quiet_ms: u64,
}

/// The adaptive limits of a sink.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Adaptive {
    pub(crate) rate: Option<f64>,
    pub(crate) window: Option<u32>,
    /// The hooks per second that the consumer has accepted, while they determine the rate.
    pub(crate) estimate: Option<f64>,
    pub(crate) is_ramping: bool,
    /// The consumer is refusing all hooks, and the attempts are spaced.
    pub(crate) is_refusing: bool,
}

#[derive(Debug, Default)]
pub(super) struct State {
    bucket: Bucket,
    pub(super) controller: Controller,
    streak: Streak,
    /// The time of the last refusal.
    refused_ms: Option<u64>,
    /// The time at which the last ramp began.
    ramped_ms: Option<u64>,
    /// The last time at which the sink had work: an attempt ended or waited, or a pause was in force.
    busy_ms: u64,
    /// The last time at which a refusal or an adaptive limit had an effect.
    limited_ms: u64,
}

impl State {
    /// Whether attempts must be reported. If not, the sink runs at full speed.
    pub(super) fn is_active(&self, now_ms: u64) -> bool {
        self.controller.rate().is_some()
            || self.controller.window().is_some()
            || self.streak.is_running()
            || (self.refused_ms).is_some_and(|at_ms| now_ms < at_ms + WATCH_MS)
    }

    /// Starts from a low rate, because a backlog is about to be released.
    pub(super) fn ramp(&mut self, now_ms: u64) {
        if (self.ramped_ms).is_none_or(|at_ms| now_ms >= at_ms + RAMP_INTERVAL_MS) {
            self.expire(now_ms);
            (self.ramped_ms, self.limited_ms, self.busy_ms) = (Some(now_ms), now_ms, now_ms);
            self.streak.stop_spacing();
            self.controller.ramp(now_ms);
        }
    }

    /// Forgets what has been learned from the consumer's refusals.
    pub(super) fn reset(&mut self) {
        *self = State {
            bucket: std::mem::take(&mut self.bucket),
            ..State::default()
        };
    }

    pub(super) fn adaptive(&mut self, now_ms: u64) -> Adaptive {
        self.expire(now_ms);
        Adaptive {
            rate: self.controller.rate(),
            window: self.controller.window(),
            estimate: self.controller.estimate(),
            is_ramping: self.controller.is_ramping(),
            is_refusing: self.streak.spaces_all(),
        }
    }

    /// Ends a ramp whose time is over, and forgets limits that have had no effect for a long time.
    fn expire(&mut self, now_ms: u64) {
        self.controller.tick(now_ms);
        if now_ms > self.limited_ms + FORGET_MS {
            self.reset();
            self.limited_ms = now_ms;
        }
    }

    /// Decides whether an attempt may start now.
    pub(super) fn admit(&mut self, request: Request, now_ms: u64) -> Result<Permit, Wait> {
        self.expire(now_ms);
        // The sink was idle. That time must not count as time in which the consumer accepted
        // nothing.
        if request.level == 1 && now_ms > self.busy_ms + 2 * POLL_MS && !self.streak.is_running() {
            self.controller.restart(now_ms);
        }
        self.busy_ms = self.busy_ms.max(now_ms);
        let poll = |until_ms: u64, is_for_retries| Wait {
            until_ms: until_ms.min(now_ms + POLL_MS),
            is_for_retries,
        };
        let next_ms = self.streak.next_ms(request.is_retry);
        if now_ms < next_ms && !request.is_probe {
            return Err(poll(next_ms, request.is_retry));
        }
        let adaptive = (self.controller.rate()).filter(|rate| {
            !request.is_probe && request.rate.is_none_or(|max| *rate < max.per_second)
        });
        if let Some(rate) = adaptive {
            let late_ms = match self.controller.are_refusals_costly() {
                true => LATE_MS_STRICT,
                false => LATE_MS,
            };
            if let Err(until_ms) = self.bucket.take(request.shard, rate, 1, late_ms, now_ms) {
                self.delayed(now_ms);
                return Err(poll(until_ms, false));
            }
        } else if let Some(Rate { per_second, burst }) = request.rate {
            let taken = self
                .bucket
                .take(request.shard, per_second, burst, LATE_MS, now_ms);
            taken.map_err(|until_ms| Wait {
                until_ms,
                is_for_retries: false,
            })?;
        }
        if (self.controller.window()).is_some_and(|window| request.level >= window) {
            self.delayed(now_ms);
        }
        self.streak.space(request.is_retry, now_ms);
        Ok(self.controller.start(request.level))
    }

    fn delayed(&mut self, now_ms: u64) {
        self.limited_ms = now_ms;
        self.controller.delayed();
    }

    /// Records the end of an attempt. `record` has the earlier refusals of its hook. The result says
    /// whether a refusal is taken for overload, which is so if the consumer has accepted a hook
    /// recently. It is undecided while older attempts, which may yet succeed, are in flight.
    pub(super) fn finish(&mut self, ended: Ended, record: &mut Record, now_ms: u64) -> Diagnosis {
        self.expire(now_ms);
        let (permit, took_ms) = (ended.permit.or_level(ended.others + 1), ended.took_ms);
        self.busy_ms = self.busy_ms.max(now_ms);
        self.streak.ended(permit.serial, ended.others);
        let refusal = match ended.response {
            Response::Refused(refusal) => refusal,
            Response::Accepted => {
                (self.controller).accepted(permit, record.refusals > 0, took_ms, now_ms);
                (self.streak).accepted(self.controller.spacing_ms(), now_ms);
                return Diagnosis::default();
            }
            Response::Other => return Diagnosis::default(),
        };
        if !self.is_active(now_ms) {
            self.controller.restart(now_ms);
        }
        // After a single refusal without a pause, the consumer will have room again in less than one
        // interval between two attempts. Most of the attempt's token is given back to the bucket, so
        // that the next attempt does not miss that room.
        let is_immediate = !refusal.is_timeout && refusal.pause_ms == 0;
        if is_immediate && !self.streak.is_running() && !ended.has_rate {
            self.bucket.refund(0.75);
        }
        (self.refused_ms, self.limited_ms) = (Some(now_ms), now_ms);
        self.busy_ms = self.busy_ms.max(now_ms + refusal.pause_ms);
        if refusal.is_timeout {
            self.controller.timed_out(permit, took_ms, ended.quiet_ms);
        }
        if refusal.is_timeout && !ended.is_broker {
            (self.controller).check_early_steps(permit, took_ms, ended.quiet_ms, now_ms);
        }
        let streak = &mut self.streak;
        streak.begin(ended.others, self.controller.next_serial(), now_ms);
        let diagnosis = streak.refused(refusal, record, took_ms, ended.quiet_ms, now_ms);
        if diagnosis.is_overload || diagnosis.is_undecided {
            (self.controller).refused(permit, refusal, *record, took_ms, now_ms);
        } else {
            // The consumer is down, not overloaded. The breaker and the retry delays handle that.
            self.controller.lift();
        }
        diagnosis
    }
}
