//! Notices that a lane's backlog has been growing for a minute, and names the limit that holds it back.
//! A *lane* is the queue of one sink on one shard.
//!
//! This only informs `status`, and changes no limit. A pause or a configured `rate` is not
//! reported, because the operator has chosen it. A replay is not reported either, because its
//! backlog does not come from new hooks. There is no I/O and no clock.
//!
//! Each shard has its own state, and uses it only on its core.

use ankusa_runtime::metrics::PaceLimit;

use super::sink_pace::SinkPace;

/// A backlog that has grown for this long is reported.
const REPORT_AFTER_MS: u64 = 60_000;
/// The report ends if the backlog has not risen for this long.
const RISE_AGE_MS_MAX: u64 = 15_000;

/// The limit for which a backlog waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// The rate or concurrency that the node has lowered after overload, or while it starts a backlog
    /// slowly.
    Pacing,
    /// `concurrency: auto`, the limit on concurrent attempts that follows the response time.
    Auto,
    Concurrency,
    Inflight,
    InflightBytes,
    Order,
}

impl Bottleneck {
    /// Completes "The backlog is growing, because".
    pub fn describe(self) -> &'static str {
        match self {
            Bottleneck::Pacing => {
                "adaptive pacing has slowed the sink after timeouts or overload responses"
            }
            Bottleneck::Auto => {
                "concurrency: auto does not rise while the consumer fails or slows down"
            }
            Bottleneck::Concurrency => "the sink is at its fixed concurrency",
            Bottleneck::Inflight => "the sink is at its share of dispatch.max_inflight",
            Bottleneck::InflightBytes => "the sink is at its share of dispatch.max_inflight_bytes",
            Bottleneck::Order => "an ordered group delivers one hook at a time",
        }
    }
}

/// The state of one lane.
#[derive(Clone, Copy)]
pub(crate) struct Observation {
    /// The sink's limits and measured rates. Its `due` is the number of deliveries that are ready to
    /// start.
    pub(crate) pace: SinkPace,
    /// The hooks that wait behind another of their ordered group.
    pub(crate) followers: u64,
    /// `Inflight` or `InflightBytes`, if that limit of the whole node allows the sink no further
    /// attempt.
    pub(crate) exhausted: Option<Bottleneck>,
}

impl Observation {
    fn bottleneck(&self) -> Option<Bottleneck> {
        match self.pace.limited_by() {
            Some(PaceLimit::Overload | PaceLimit::Ramp) => Some(Bottleneck::Pacing),
            Some(PaceLimit::Concurrency) => Some(Bottleneck::Concurrency),
            Some(PaceLimit::Auto) => self.exhausted.or(Some(Bottleneck::Auto)),
            Some(PaceLimit::Rate | PaceLimit::Token) => None,
            None if self.pace.due > 0 => self.exhausted,
            // The backlog waits in ordered groups. With a rate, the first hook of a group may be
            // waiting for that on another shard, so the order is not blamed.
            None if self.pace.rate.is_some() => None,
            None => Some(Bottleneck::Order),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Growth {
    /// When the backlog was last at its lowest.
    since_ms: Option<u64>,
    /// Its size at that time.
    lowest: u64,
    /// Its size at the last observation.
    previous: u64,
    observed_ms: u64,
    /// The last observation at which it had grown.
    rise: Option<Rise>,
}

#[derive(Clone, Copy, Debug)]
struct Rise {
    at_ms: u64,
    bottleneck: Bottleneck,
}

impl Growth {
    /// Call it about once a second while the lane has hooks.
    pub(crate) fn observe(&mut self, seen: Observation, now_ms: u64) {
        let pace = seen.pace;
        let backlog = pace.due + seen.followers;
        // A consumer that fails often opens its breaker for moments, which must not restart the
        // minute. A long stop does restart it, through `was_idle`.
        if pace.is_stopped {
            return;
        }
        // A busy sink that keeps up always has some hooks waiting, so the arrivals of one second
        // are no backlog.
        if backlog as f64 <= pace.arrivals_per_second {
            *self = Growth::default();
            return;
        }
        let was_idle = now_ms > self.observed_ms + RISE_AGE_MS_MAX;
        if self.since_ms.is_none() || was_idle || backlog <= self.lowest {
            self.since_ms = Some(now_ms);
            self.lowest = backlog;
        }
        // A replay job also enlarges the backlog. Its hooks do not count as arrivals, so the comparison
        // of the rates leaves it out.
        if backlog > self.previous
            && pace.arrivals_per_second > pace.delivered_per_second
            && let Some(bottleneck) = seen.bottleneck()
        {
            self.rise = Some(Rise {
                at_ms: now_ms,
                bottleneck,
            });
        }
        self.previous = backlog;
        self.observed_ms = now_ms;
    }

    /// The limit to report, if the backlog has grown for long enough and still does.
    pub(crate) fn bottleneck(&self, now_ms: u64) -> Option<Bottleneck> {
        let rise = self.rise?;
        let is_long = rise.at_ms >= self.since_ms? + REPORT_AFTER_MS;
        (is_long && now_ms <= rise.at_ms + RISE_AGE_MS_MAX).then_some(rise.bottleneck)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first report for a sink at its automatic limit that falls 200 hooks behind each second, after `change`.
    fn first_report(change: impl Fn(&mut Observation)) -> Option<(u64, Bottleneck)> {
        let mut growth = Growth::default();
        (0..300).find_map(|second| {
            let pace = SinkPace {
                concurrency: 32,
                in_flight: 32,
                is_auto: true,
                arrivals_per_second: 500.0,
                delivered_per_second: 300.0,
                due: 600 + 200 * second,
                ..SinkPace::default()
            };
            let mut seen = Observation {
                pace,
                followers: 0,
                exhausted: None,
            };
            change(&mut seen);
            growth.observe(seen, second * 1000);
            Some((second, growth.bottleneck(second * 1000)?))
        })
    }

    #[test]
    fn each_limit_is_named_after_a_minute() {
        assert_eq!(first_report(|_| {}), Some((60, Bottleneck::Auto)));
        let interrupted = first_report(|seen| seen.pace.is_stopped = seen.pace.due % 2_000 == 0);
        assert_eq!(interrupted, Some((60, Bottleneck::Auto)));
        let paced = first_report(|seen| seen.pace.adaptive.window = Some(1));
        assert_eq!(paced, Some((60, Bottleneck::Pacing)));
        let fixed = first_report(|seen| seen.pace.is_auto = false);
        assert_eq!(fixed, Some((60, Bottleneck::Concurrency)));
        let full = first_report(|seen| seen.exhausted = Some(Bottleneck::Inflight));
        assert_eq!(full, Some((60, Bottleneck::Inflight)));
        let ordered = first_report(|seen| seen.followers = std::mem::take(&mut seen.pace.due));
        assert_eq!(ordered, Some((60, Bottleneck::Order)));
    }

    #[test]
    fn a_pause_a_rate_a_replay_and_a_small_or_falling_backlog_are_quiet() {
        assert_eq!(first_report(|seen| seen.pace.is_stopped = true), None);
        let with_rate = first_report(|seen| {
            seen.pace.rate = Some(300.0);
            seen.pace.in_flight = 9;
        });
        assert_eq!(with_rate, None);
        assert_eq!(
            first_report(|seen| seen.pace.arrivals_per_second = 100.0),
            None
        );
        assert_eq!(first_report(|seen| seen.pace.due /= 200), None);
        assert_eq!(
            first_report(|seen| seen.pace.due = 90_000 - seen.pace.due),
            None
        );
    }
}
