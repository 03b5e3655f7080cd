//! Pacing: the configured rate of a sink, and the limits that follow its consumer's responses.
//!
//! The decisions are in the submodules, which have no I/O and no clock. [`Pacer`] shares their state
//! between the shards of a node. Its lock is held for a few arithmetic operations, and is taken only
//! while the sink has a rate, is ramping up or has recently refused a hook.
//! Deliveries to any other sink read one flag.

mod auto;
mod bucket;
mod controller;
mod cycle;
mod latency;
mod levels;
mod meter;
mod origin;
mod refusal;
mod state;
mod steps;
mod streak;
mod window;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

pub(super) use auto::Sample;
pub(super) use bucket::ShardId;
pub(super) use controller::Permit;
pub(super) use meter::Meter;
pub(crate) use origin::{AutoShare, OriginLimit};
pub(super) use refusal::{Record, Refusal};
use state::State;
pub(super) use state::{Adaptive, Ended, Request, Response, Wait};
pub(super) use streak::Diagnosis;

/// The time of the last success is written at most this often, so that the cores of a busy sink do
/// not contend for its cache line.
const ACCEPTED_STEP_MS: u64 = 1_000;

/// The pacing state of one sink, for all shards.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// Copies of the state, for readers without the lock. A window of 0 means none.
    is_active: AtomicBool,
    window: AtomicU32,
    /// An upper bound of the time of the last success, or 0 if there has been none.
    accepted_ms: AtomicU64,
    /// The last attempt was not made, because the sink had no bearer token.
    lacks_token: AtomicBool,
    state: Mutex<State>,
    own_limit: OnceLock<Arc<AutoShare>>,
}

impl Pacer {
    /// Whether every attempt must be admitted and reported.
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// The adaptive limit on attempts in flight.
    pub(super) fn window(&self) -> Option<u32> {
        Some(self.window.load(Relaxed)).filter(|window| *window > 0)
    }

    /// The automatic limit of a sink that shares it with no other.
    pub(super) fn own_limit(&self) -> Arc<AutoShare> {
        Arc::clone(self.own_limit.get_or_init(Arc::default))
    }

    /// Records a success. Call it whether or not the pacer is active.
    pub(super) fn note_accepted(&self, now_ms: u64) {
        if now_ms >= self.accepted_ms.load(Relaxed) {
            self.accepted_ms.store(now_ms + ACCEPTED_STEP_MS, Relaxed);
        }
    }

    pub(super) fn lacks_token(&self) -> bool {
        self.lacks_token.load(Relaxed)
    }

    /// Writes only a change, so that the cores of a busy sink do not contend for the cache line.
    pub(super) fn set_lacks_token(&self, lacks_token: bool) {
        if self.lacks_token() != lacks_token {
            self.lacks_token.store(lacks_token, Relaxed);
        }
    }

    /// The time since the last success.
    pub(super) fn quiet_ms(&self, now_ms: u64) -> u64 {
        match self.accepted_ms.load(Relaxed) {
            0 => u64::MAX,
            at_ms => now_ms.saturating_sub(at_ms),
        }
    }

    pub(super) fn admit(&self, request: Request, now_ms: u64) -> Result<Permit, Wait> {
        self.update(now_ms, |state| state.admit(request, now_ms))
    }

    pub(super) fn finish(&self, ended: Ended, record: &mut Record, now_ms: u64) -> Diagnosis {
        self.update(now_ms, |state| state.finish(ended, record, now_ms))
    }

    pub(super) fn ramp(&self, now_ms: u64) {
        self.update(now_ms, |state| state.ramp(now_ms));
    }

    pub(super) fn reset(&self, now_ms: u64) {
        self.update(now_ms, State::reset);
    }

    /// The adaptive limits in force.
    pub(super) fn adaptive(&self, now_ms: u64) -> Adaptive {
        match self.is_active() {
            true => self.update(now_ms, |state| state.adaptive(now_ms)),
            false => Adaptive::default(),
        }
    }

    fn update<T>(&self, now_ms: u64, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut state);
        self.is_active.store(state.is_active(now_ms), Relaxed);
        (self.window).store(state.controller.window().unwrap_or(0), Relaxed);
        result
    }
}
