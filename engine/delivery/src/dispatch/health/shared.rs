//! The state of a sink that all cores of a node share: the failure count, whether the breaker is open,
//! the end of a `Retry-After` pause, and the limits on its rate.
//!
//! Deliveries to a working sink only read it, so the cache line is not contended. Each atomic is
//! self-contained and publishes no other memory, so relaxed ordering is enough. Times are the
//! callers' monotonic milliseconds, which have the same origin on every core.
//!
//! An open breaker has a *scope*, which says what it holds back. `All` holds every delivery.
//! `Recent` lets those pass that have already waited through an earlier open period, and `Retries`
//! also lets first attempts pass.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::results::Results;
use crate::dispatch::outcome::BreakerScope;
use crate::dispatch::pace::Pacer;

/// Shortest interval between two log lines about the same event of one sink.
const LOG_INTERVAL_MS: u64 = 10_000;

/// Node-wide state of one sink. Every shard must be given the same instance.
#[derive(Debug, Default)]
pub struct SinkHealth {
    /// A [`Streak`], packed into one word so that it changes atomically.
    streak: AtomicU64,
    paused_until_ms: AtomicU64,
    /// By [`LogEvent`]: when it may be logged again.
    next_log_ms: [AtomicU64; 4],
    /// How often the state was reset, by `sink retry` or by a reload that has changed the sink's
    /// address or credentials.
    resets: AtomicU64,
    /// How often a test connection has found that an outage is over.
    reconnects: AtomicU64,
    /// Enforces the sink's `rate`, and slows the sink down when its consumer is overloaded.
    pub pacer: Pacer,
    /// The recent results, from which `status` reports problems that need not open the breaker.
    pub results: Results,
}

/// A *streak* is the series of failures that count toward opening the breaker. It ends when a hook
/// is delivered, and also when the sink rejects one for its content, which shows that the sink
/// works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Streak {
    /// Changes when a streak ends, so that a shard notices an end that it did not witness.
    pub epoch: u32,
    pub phase: Phase,
}

/// Whether a streak has opened the breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Closed { failures: u32, has_retries: bool },
    Open { since_ms: u64, scope: BreakerScope },
}

/// Events whose log lines are rate-limited per sink.
#[derive(Clone, Copy)]
pub(crate) enum LogEvent {
    AttemptFailed,
    BreakerOpened,
    BreakerClosed,
    Paused,
}

impl SinkHealth {
    pub fn streak(&self) -> Streak {
        Streak::unpack(self.streak.load(Relaxed))
    }

    /// Counts a failure. If it is number `limit`, opens the breaker, which then holds back the
    /// deliveries in `scope`. A streak that includes retries may consist of known bad hooks, so
    /// `Recent` then becomes `Retries`.
    pub(crate) fn count_failure(
        &self,
        limit: u32,
        scope: BreakerScope,
        is_retry: bool,
        now_ms: u64,
    ) {
        self.update(|streak| {
            let Phase::Closed {
                failures,
                has_retries,
            } = streak.phase
            else {
                return None;
            };
            let (failures, has_retries) = (failures + 1, has_retries || is_retry);
            let phase = match scope {
                _ if failures < limit => Phase::Closed {
                    failures,
                    has_retries,
                },
                BreakerScope::Recent if has_retries => Phase::Open {
                    since_ms: now_ms,
                    scope: BreakerScope::Retries,
                },
                scope => Phase::Open {
                    since_ms: now_ms,
                    scope,
                },
            };
            Some(Streak { phase, ..streak })
        });
    }

    /// Ends the streak, if there is one. An open breaker closes only with `may_close`, which the
    /// caller sets if the successful attempt began after the opening. An older attempt does not show
    /// that the sink works now.
    pub(crate) fn end_streak(&self, may_close: bool) {
        self.update(|streak| {
            let ends = match streak.phase {
                Phase::Closed { failures, .. } => failures > 0,
                Phase::Open { .. } => may_close,
            };
            ends.then_some(Streak {
                epoch: streak.epoch + 1,
                ..Streak::default()
            })
        });
    }

    pub(crate) fn paused_until_ms(&self) -> u64 {
        self.paused_until_ms.load(Relaxed)
    }

    /// Pauses the sink. A pause that ends later stays in force.
    pub fn pause(&self, until_ms: u64) {
        self.paused_until_ms.fetch_max(until_ms, Relaxed);
    }

    /// Closes the breaker and ends the pause.
    pub fn reset(&self) {
        self.end_streak(true);
        self.results.reset();
        self.paused_until_ms.store(0, Relaxed);
        self.resets.fetch_add(1, Relaxed);
    }

    pub fn resets(&self) -> u64 {
        self.resets.load(Relaxed)
    }

    pub(crate) fn note_reconnect(&self) {
        self.reconnects.fetch_add(1, Relaxed);
    }

    pub(crate) fn reconnects(&self) -> u64 {
        self.reconnects.load(Relaxed)
    }

    /// Whether the caller may log the event now. That is so for one caller in each interval.
    pub(crate) fn may_log(&self, event: LogEvent, now_ms: u64) -> bool {
        let renew = |next_ms| (now_ms >= next_ms).then_some(now_ms + LOG_INTERVAL_MS);
        let next_ms = &self.next_log_ms[event as usize];
        next_ms.try_update(Relaxed, Relaxed, renew).is_ok()
    }

    /// Applies `change` atomically; writes nothing when it returns `None`.
    fn update(&self, change: impl Fn(Streak) -> Option<Streak>) {
        let packed = |word| change(Streak::unpack(word)).map(Streak::pack);
        let _ = self.streak.try_update(Relaxed, Relaxed, packed);
    }
}

/// The packed form has, from the highest bit: the epoch (22 bits, wrapping), the scope or 0 for
/// closed (2 bits), and the data of the phase (40 bits).
impl Streak {
    const PAYLOAD: u64 = (1 << 40) - 1;

    fn pack(self) -> u64 {
        let (tag, payload) = match self.phase {
            Phase::Closed {
                failures,
                has_retries,
            } => (0, (u64::from(failures) << 1) | u64::from(has_retries)),
            Phase::Open { since_ms, scope } => (scope as u64, since_ms & Streak::PAYLOAD),
        };
        (u64::from(self.epoch) << 42) | (tag << 40) | payload
    }

    fn unpack(word: u64) -> Streak {
        let payload = word & Streak::PAYLOAD;
        let open = |scope| Phase::Open {
            since_ms: payload,
            scope,
        };
        Streak {
            epoch: (word >> 42) as u32,
            phase: match (word >> 40) & 3 {
                0 => Phase::Closed {
                    failures: (payload >> 1) as u32,
                    has_retries: payload & 1 == 1,
                },
                1 => open(BreakerScope::All),
                2 => open(BreakerScope::Recent),
                _ => open(BreakerScope::Retries),
            },
        }
    }
}

impl Default for Streak {
    fn default() -> Streak {
        Streak::unpack(0)
    }
}
