//! The state machine of a circuit breaker, which keeps a backlog from being sent to a sink that is
//! down.
//!
//! Each shard has one breaker per sink. `gate` opens and closes it according to the failures of all
//! shards, and uses it to time this shard's *probes*. Here, a probe is the one hook that is sent to
//! test the sink.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | closed | failure, below the limit of consecutive failures | closed |
//! | closed | failure that reaches the limit | open for the first period |
//! | closed | success | closed, failure count reset |
//! | open | the period ends, or a connection succeeds again | half open |
//! | open | an older attempt succeeds or fails | open, unchanged |
//! | half open | a probe starts | probing |
//! | half open | an older attempt succeeds or fails | half open, unchanged |
//! | probing | the probe succeeds | closed |
//! | probing | the probe fails | open for twice the period, up to the maximum |
//! | probing | the probe is not sent | half open |
//! | probing | an older attempt succeeds or fails | probing, unchanged |
//!
//! An older attempt is one that started before the breaker opened. Deliveries that wait for an open
//! breaker use up no attempts. The table describes this type alone: `gate` lets some deliveries pass an
//! open breaker, and closes it when one of them succeeds. For example, if the failures may come from a
//! few bad hooks, it lets first attempts pass. The breaker does no I/O and reads no clock.
//!
//! Each shard has its own state, and uses it only on its core.

/// Settings of the breakers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BreakerPolicy {
    /// Consecutive failures that open the breaker.
    pub failures: u32,
    /// First open period, milliseconds.
    pub(crate) open_ms: u64,
    /// Longest open period, milliseconds.
    pub(crate) open_ms_max: u64,
}

impl Default for BreakerPolicy {
    fn default() -> BreakerPolicy {
        BreakerPolicy {
            failures: 5,
            open_ms: 30_000,
            open_ms_max: 300_000,
        }
    }
}

/// The state of a circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// Deliveries run.
    Closed,
    /// Deliveries wait until the open period ends, except those that the scheduler lets pass.
    Open {
        /// When the breaker becomes half open, in monotonic milliseconds.
        until_ms: u64,
    },
    /// The next delivery is the probe.
    HalfOpen,
    /// The probe is in flight. Other deliveries wait, as in `Open`.
    Probing,
}

/// One sink's breaker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Breaker {
    state: BreakerState,
    failures_in_a_row: u32,
    period_ms: u64,
}

impl Breaker {
    /// A closed breaker.
    pub(crate) fn new() -> Breaker {
        Breaker {
            state: BreakerState::Closed,
            failures_in_a_row: 0,
            period_ms: 0,
        }
    }

    /// The current state.
    pub(crate) fn state(&self) -> BreakerState {
        self.state
    }

    /// Whether another attempt may start while `inflight` of at most `window` are running. The probe may
    /// start even if attempts that hang have used up that limit.
    #[cfg(test)]
    pub(crate) fn admits(&self, inflight: u32, window: u32) -> bool {
        match self.state {
            BreakerState::Closed => inflight < window,
            BreakerState::HalfOpen => true,
            BreakerState::Open { .. } | BreakerState::Probing => false,
        }
    }

    /// Records the start of an attempt. Returns true if it is the probe.
    pub(crate) fn start(&mut self) -> bool {
        let probe = self.state == BreakerState::HalfOpen;
        if probe {
            self.state = BreakerState::Probing;
        }
        probe
    }

    /// Makes the breaker half open if its open period has ended. Returns true if the state changed.
    pub(crate) fn tick(&mut self, now_ms: u64) -> bool {
        let ended = matches!(self.state, BreakerState::Open { until_ms } if until_ms <= now_ms);
        if ended {
            self.state = BreakerState::HalfOpen;
        }
        ended
    }

    /// The length of the last open period.
    pub(crate) fn period_ms(&self) -> u64 {
        self.period_ms
    }

    /// Moves the next probe, and leaves the length of later periods as it is.
    pub(crate) fn open_until(&mut self, until_ms: u64) {
        assert_ne!(self.state, BreakerState::Closed, "only a failure opens it");
        self.state = BreakerState::Open { until_ms };
    }

    /// Allows a probe now, because a connection to the sink has succeeded again. The sink may still
    /// be starting, so the next periods are short.
    pub(crate) fn end_period(&mut self) {
        self.tick(u64::MAX);
        self.period_ms = self.period_ms.min(500);
    }

    /// Records a successful attempt. Returns true if the state changed.
    #[cfg(test)]
    pub(crate) fn success(&mut self, probe: bool) -> bool {
        match (self.state, probe) {
            (BreakerState::Closed, _) => {
                self.failures_in_a_row = 0;
                false
            }
            (BreakerState::Probing, true) => {
                *self = Breaker::new();
                true
            }
            _ => false,
        }
    }

    /// Records a failed attempt. If that opens the breaker, returns the end of the open period.
    pub(crate) fn failure(
        &mut self,
        policy: &BreakerPolicy,
        probe: bool,
        now_ms: u64,
    ) -> Option<u64> {
        self.period_ms = match (self.state, probe) {
            (BreakerState::Closed, _) => {
                self.failures_in_a_row += 1;
                if self.failures_in_a_row < policy.failures {
                    return None;
                }
                policy.open_ms
            }
            (BreakerState::Probing, true) => {
                self.period_ms.saturating_mul(2).min(policy.open_ms_max)
            }
            _ => return None,
        };
        let until_ms = now_ms + self.period_ms;
        self.state = BreakerState::Open { until_ms };
        Some(until_ms)
    }

    /// Records that a started attempt was not sent. If it was the probe, another probe may start.
    pub(crate) fn forget(&mut self, probe: bool) {
        if probe && self.state == BreakerState::Probing {
            self.state = BreakerState::HalfOpen;
        }
    }
}

impl Default for Breaker {
    fn default() -> Breaker {
        Breaker::new()
    }
}
