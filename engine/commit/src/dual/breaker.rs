//! The circuit breaker of the intake log, which refuses new hooks while publishes fail. This file has only its
//! transitions. The node keeps the state in one atomic word, which every core reads and updates without a lock.
//!
//! | state | new hooks | ends on |
//! |---|---|---|
//! | closed | admitted | too many consecutive failures, denied access, or a report that the log is unavailable |
//! | open | refused | a timeout (to half open), or any confirmation (to closed) |
//! | half open | one, unless a carried hook can be the probe | that admission, or the result of a republish |
//! | probing | refused | the probe's result, or a timeout if it was never published |
//!
//! A *probe* is a publish that tests whether the log works again. An *attempt* is one publish of a hook. The
//! breaker refuses only new hooks. Carried hooks are republished in every state, because their commits must be
//! completed, and a confirmation shows that the log is back.
//!
//! The breaker reads no clock, because the clocks of two cores are not comparable. Each core times a state from
//! when it first saw it, and reports the timeout as an event.

#[cfg(test)]
mod tests;

/// The state of the breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum BreakerState {
    /// The log works, and hooks are admitted.
    Closed = 0,
    /// Hooks are refused. Nothing is written, unless their source has `on_intake_down: keep`.
    Open = 1,
    /// One probe may be sent: a republish or a new hook.
    HalfOpen = 2,
    /// A new hook was admitted as the probe, and its result is outstanding.
    Probing = 3,
}

impl BreakerState {
    /// The name of this state in health responses and metrics.
    pub fn word(self) -> &'static str {
        match self {
            BreakerState::Closed => "closed",
            BreakerState::Open => "open",
            BreakerState::HalfOpen | BreakerState::Probing => "half_open",
        }
    }
}

/// An input that can change the breaker's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// An attempt was confirmed.
    Confirmed,
    /// An attempt failed for a reason other than a rejected record. A record that the log rejects, for example as
    /// too large, says nothing about the log's health.
    Failed,
    /// The log denies this node access.
    Denied,
    /// The log's client reports that the log is unavailable.
    NotReady,
    /// The pause of an open breaker, or the timeout of a probe, has expired.
    Elapsed,
    /// One hook was admitted as the probe.
    ProbeTaken,
    /// The hook admitted as the probe could not be queued.
    ProbeGivenBack,
}

/// A snapshot of the breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Breaker {
    /// The current state.
    pub state: BreakerState,
    /// The number of consecutive failed attempts while closed.
    pub failures: u16,
    /// Counts state changes. A core that sees a new value starts to time the state again.
    pub changes: u32,
}

impl Breaker {
    /// The initial, closed breaker.
    pub const CLOSED: Breaker = Breaker {
        state: BreakerState::Closed,
        failures: 0,
        changes: 0,
    };

    /// The breaker after `event`; `failures_max` failures in a row open it.
    #[must_use]
    pub fn on(self, event: Event, failures_max: u16) -> Breaker {
        use BreakerState::{Closed, HalfOpen, Open, Probing};
        match (self.state, event) {
            (Closed, Event::Confirmed) => Breaker {
                failures: 0,
                ..self
            },
            (Closed, Event::Failed) => {
                let failures = self.failures.saturating_add(1);
                match failures >= failures_max {
                    true => self.to(Open),
                    false => Breaker { failures, ..self },
                }
            }
            (Closed, Event::Denied | Event::NotReady) => self.to(Open),
            (Open | HalfOpen | Probing, Event::Confirmed) => self.to(Closed),
            (HalfOpen | Probing, Event::Failed | Event::Denied | Event::NotReady) => self.to(Open),
            (Open | Probing, Event::Elapsed) => self.to(HalfOpen),
            (HalfOpen, Event::ProbeTaken) => self.to(Probing),
            (Probing, Event::ProbeGivenBack) => self.to(HalfOpen),
            (Closed, Event::Elapsed | Event::ProbeTaken | Event::ProbeGivenBack)
            | (Open, Event::Failed | Event::Denied | Event::NotReady)
            | (Open, Event::ProbeTaken | Event::ProbeGivenBack)
            | (HalfOpen, Event::Elapsed | Event::ProbeGivenBack)
            | (Probing, Event::ProbeTaken) => self,
        }
    }

    fn to(self, state: BreakerState) -> Breaker {
        Breaker {
            state,
            failures: 0,
            changes: self.changes.wrapping_add(1),
        }
    }

    /// Encodes the breaker for storage in an atomic.
    pub fn pack(self) -> u64 {
        u64::from(self.changes) << 32 | u64::from(self.failures) << 8 | self.state as u64
    }

    /// Decodes the result of [`Breaker::pack`].
    pub fn unpack(word: u64) -> Breaker {
        Breaker {
            state: match word & 0xff {
                0 => BreakerState::Closed,
                1 => BreakerState::Open,
                2 => BreakerState::HalfOpen,
                _ => BreakerState::Probing,
            },
            failures: (word >> 8) as u16,
            changes: (word >> 32) as u32,
        }
    }
}
