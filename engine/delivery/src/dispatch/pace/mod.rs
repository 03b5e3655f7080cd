//! Pacing: the configured rate of a sink, and the limits that follow its consumer's responses.
//!
//! Two controllers keep the node from overloading a consumer. `auto` chooses the limit on attempts
//! in flight for a sink with `concurrency: auto`, from the response time. The *pacer* reacts to
//! *refusals*, which are failures that may mean overload, such as 429, 503 and timeouts. It sets a
//! rate, or a *window*, which is a limit on attempts in flight. The *level* of an attempt is the
//! number in flight when it starts, including itself.
//!
//! The decisions are in the submodules, which have no I/O and no clock. [`Pacer`] shares their state
//! between the cores of a node. Its lock is held for a few arithmetic operations, and is taken only
//! while the sink has a rate, is *ramping* up from a low rate, has limits that the pacer has set, or
//! has recently refused a hook. Deliveries to any other sink use only its atomic variables.

mod auto;
mod bucket;
mod controller;
mod cycle;
mod early_steps;
pub(crate) mod growth;
mod latency;
mod levels;
mod meter;
mod origin;
mod refusal;
pub(crate) mod sink_pace;
mod state;
mod steps;
mod streak;
mod window;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

pub(crate) use auto::Sample;
pub(crate) use bucket::ShardId;
pub(crate) use controller::Permit;
pub(crate) use meter::Meter;
pub(crate) use origin::{AutoShare, OriginLimit};
pub(crate) use refusal::{Record, Refusal};
use state::State;
pub(crate) use state::{Adaptive, Ended, Rate, Request, Response, Wait};
pub(crate) use streak::Diagnosis;

/// The time of the last success is written at most this often, so that the cores of a busy sink do
/// not contend for its cache line.
const ACCEPTED_STEP_MS: u64 = 1_000;

/// The pacing state of one sink, for all shards.
#[derive(Debug, Default)]
pub struct Pacer {
    /// This and `window` are copies from `state`, for readers that do not take the lock. A window
    /// of 0 means none.
    is_active: AtomicBool,
    window: AtomicU32,
    /// An upper bound of the time of the last success, or 0 if there has been none.
    accepted_ms: AtomicU64,
    /// The last attempt was not made, because the sink had no bearer token to authenticate with.
    /// Only `status` and the gauges use this.
    lacks_token: AtomicBool,
    state: Mutex<State>,
    /// The automatic limit of a sink that shares it with no other.
    own_limit: OnceLock<Arc<AutoShare>>,
}

impl Pacer {
    /// Whether the pacer has limits or has seen a recent refusal, so that every attempt must pass
    /// through `admit` and `finish`.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// The adaptive limit on attempts in flight.
    pub fn window(&self) -> Option<u32> {
        Some(self.window.load(Relaxed)).filter(|window| *window > 0)
    }

    /// The automatic limit of a sink that shares it with no other.
    pub(crate) fn own_limit(&self) -> Arc<AutoShare> {
        Arc::clone(self.own_limit.get_or_init(Arc::default))
    }

    /// Records a success. Call it whether or not the pacer is active, because the time since the
    /// last success tells overload from an outage at the first refusal.
    pub(crate) fn note_accepted(&self, now_ms: u64) {
        if now_ms >= self.accepted_ms.load(Relaxed) {
            self.accepted_ms.store(now_ms + ACCEPTED_STEP_MS, Relaxed);
        }
    }

    pub(crate) fn lacks_token(&self) -> bool {
        self.lacks_token.load(Relaxed)
    }

    /// Writes only a change, so that the cores of a busy sink do not contend for the cache line.
    pub(crate) fn set_lacks_token(&self, lacks_token: bool) {
        if self.lacks_token() != lacks_token {
            self.lacks_token.store(lacks_token, Relaxed);
        }
    }

    /// The time since the last success, which can be up to a second too short. `u64::MAX` if there
    /// has been none.
    pub fn quiet_ms(&self, now_ms: u64) -> u64 {
        match self.accepted_ms.load(Relaxed) {
            0 => u64::MAX,
            at_ms => now_ms.saturating_sub(at_ms),
        }
    }

    /// Decides whether an attempt may start now. Pass the permit to [`Pacer::finish`] when it has
    /// ended.
    pub fn admit(&self, request: Request, now_ms: u64) -> Result<Permit, Wait> {
        self.update(now_ms, |state| state.admit(request, now_ms))
    }

    /// Records the end of an attempt, and returns whether a refusal looks like overload or like an
    /// outage. `record` has the refusals of its hook.
    pub fn finish(&self, ended: Ended, record: &mut Record, now_ms: u64) -> Diagnosis {
        self.update(now_ms, |state| state.finish(ended, record, now_ms))
    }

    pub fn ramp(&self, now_ms: u64) {
        self.update(now_ms, |state| state.ramp(now_ms));
    }

    pub fn reset(&self, now_ms: u64) {
        self.update(now_ms, State::reset);
    }

    /// The *adaptive* limits in force: those that the pacer has set, as opposed to the configured
    /// ones.
    pub(crate) fn adaptive(&self, now_ms: u64) -> Adaptive {
        match self.is_active() {
            true => self.update(now_ms, |state| state.adaptive(now_ms)),
            false => Adaptive::default(),
        }
    }

    /// Changes the state under its lock, and refreshes the copies.
    fn update<T>(&self, now_ms: u64, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut state);
        self.is_active.store(state.is_active(now_ms), Relaxed);
        (self.window).store(state.controller.window().unwrap_or(0), Relaxed);
        result
    }
}
