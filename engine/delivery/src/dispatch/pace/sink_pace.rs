//! A snapshot of a sink's pace for operators: what limits it, and how long its backlog will take.
//!
//! Each shard makes one, on its core, for `status` and the gauges. It affects no delivery. The limits
//! in it are those of the whole node, while the backlog and the measured rates are the shard's own.
//! There is no I/O and no clock.
//!
//! The *adaptive* limits are those that the node sets after responses that mean overload, such as
//! 429: a rate, and a *window*, which limits the attempts in flight. Their `estimate` is the rate
//! that the consumer was measured to accept. A *ramp* starts a backlog at a low rate that each
//! success raises.

use ankusa_runtime::metrics::PaceLimit;

use super::Adaptive;
use super::growth::Bottleneck;

/// The pace of a sink on one shard, or on several together.
#[derive(Clone, Copy, Debug, Default)]
pub struct SinkPace {
    /// The configured limit on attempts per second.
    pub rate: Option<f64>,
    /// The configured limit on concurrent attempts or, with `is_auto`, the current one of
    /// `concurrency: auto`, which follows the response time.
    pub concurrency: u32,
    pub(crate) is_auto: bool,
    /// The limits that the node has set after responses that mean overload.
    pub(crate) adaptive: Adaptive,
    /// The sink is paused, or its breaker is not closed.
    pub is_stopped: bool,
    /// Deliveries have been waiting for longer than the default timeout of an attempt, and not for
    /// a rate limit.
    pub(crate) has_old_backlog: bool,
    /// A delivery of the backlog has started within that time.
    pub(crate) is_moving: bool,
    /// The remaining time of a `Retry-After`, or of the wait for a bearer token.
    pub pause_ms: u64,
    /// The last attempt was not made, because the sink had no bearer token to authenticate with.
    pub(crate) lacks_token: bool,
    pub delivered_per_second: f64,
    pub arrivals_per_second: f64,
    /// The number of deliveries that are ready to start.
    pub due: u64,
    /// The attempts in flight on all shards.
    pub in_flight: u32,
    /// The deliveries per second that one connection makes if it is always busy.
    pub(crate) per_slot: Option<f64>,
    /// Set if the backlog has grown for a minute: the limit that holds it back.
    pub bottleneck: Option<Bottleneck>,
}

impl SinkPace {
    /// Adds another shard. The limits are the node's, so they are the same on each.
    pub fn plus(self, other: SinkPace) -> SinkPace {
        SinkPace {
            is_stopped: self.is_stopped || other.is_stopped,
            has_old_backlog: self.has_old_backlog || other.has_old_backlog,
            is_moving: self.is_moving || other.is_moving,
            delivered_per_second: self.delivered_per_second + other.delivered_per_second,
            arrivals_per_second: self.arrivals_per_second + other.arrivals_per_second,
            due: self.due + other.due,
            in_flight: self.in_flight.max(other.in_flight),
            per_slot: self.per_slot.or(other.per_slot),
            bottleneck: self.bottleneck.or(other.bottleneck),
            ..self
        }
    }

    /// Whether attempts that get no response hold up the other deliveries.
    pub fn is_hanging(&self) -> bool {
        self.has_old_backlog
            && !self.is_moving
            && self.in_flight > 0
            && !self.is_stopped
            && self.pause_ms == 0
    }

    /// The limit on attempts per second that is in force.
    pub fn rate_limit(&self) -> Option<f64> {
        self.rate
            .into_iter()
            .chain(self.adaptive.rate)
            .reduce(f64::min)
    }

    /// The limit on concurrent attempts that is in force.
    pub fn concurrency_limit(&self) -> u32 {
        self.concurrency
            .min(self.adaptive.window.unwrap_or(u32::MAX))
    }

    /// The limit for which the due deliveries wait. `None` if none waits, or the sink is stopped.
    pub fn limited_by(&self) -> Option<PaceLimit> {
        let is_full = self.in_flight >= self.concurrency_limit();
        let is_lowered = self.rate_limit() != self.rate;
        let limit = if (self.due == 0 && self.pause_ms == 0) || self.is_stopped {
            return None;
        } else if self.lacks_token {
            PaceLimit::Token
        } else if self.adaptive.is_refusing || self.pause_ms > 0 {
            PaceLimit::Overload
        } else if is_full && self.concurrency_limit() == self.concurrency {
            if self.is_auto {
                PaceLimit::Auto
            } else {
                PaceLimit::Concurrency
            }
        } else if is_lowered && self.adaptive.is_ramping && !is_full {
            PaceLimit::Ramp
        } else if is_lowered || is_full {
            PaceLimit::Overload
        } else if self.rate.is_some() {
            PaceLimit::Rate
        } else {
            self.adaptive.window.map(|_| PaceLimit::Overload)?
        };
        Some(limit)
    }

    /// The time in which the due deliveries are made at the current pace, if no others arrive. While a
    /// limit applies, the times of the shards add up to that of the node. `None` if the sink is stopped,
    /// has no bearer token or waits for a `Retry-After` that lasts longer than that time, or if its pace
    /// is unknown.
    pub fn drain_ms(&self) -> Option<u64> {
        if self.due == 0 && self.pause_ms == 0 {
            return Some(0);
        }
        // The limits predict the time best. The measured rate is the last resort, because it covers
        // only one shard, and is uneven if the consumer has a quota per period.
        let of_slots = (self.per_slot).map(|rate| rate * f64::from(self.concurrency_limit()));
        let limits = [self.rate, self.adaptive.estimate, of_slots];
        let limit = limits.into_iter().flatten().reduce(f64::min);
        let per_second = match self.limited_by() {
            Some(PaceLimit::Overload) if self.adaptive.window.is_none() => self.adaptive.estimate,
            Some(PaceLimit::Token) => return None,
            Some(_) => limit,
            None => None,
        };
        let per_second = per_second.unwrap_or(self.delivered_per_second);
        (per_second > 0.0 && !self.is_stopped)
            .then(|| (self.due as f64 * 1000.0 / per_second).round() as u64)
            .filter(|drain_ms| *drain_ms >= self.pause_ms)
    }
}
