//! The time that a node believes: the last stored time plus its uptime. It follows the wall clock at
//! once if they are close, and otherwise after [`CONFIRM_MS`] of uptime.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

/// A larger step of the wall clock is reported, and hook IDs follow it backwards.
pub const JUMP_MS: u64 = 600_000;
/// A wall clock that is further from the trusted time may be wrong.
pub(crate) const TOLERANCE_MS: u64 = 24 * 3_600_000;
pub const CONFIRM_MS: u64 = 6 * 3_600_000;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct TrustedTime {
    pub now_ms: u64,
    /// For how much uptime the wall clock has disagreed, if it does.
    pub doubted_ms: Option<u64>,
}

impl TrustedTime {
    pub fn advance(&mut self, elapsed_ms: u64, wall_ms: u64) {
        let expected_ms = self.now_ms.saturating_add(elapsed_ms);
        let doubted_ms = self.doubted_ms.unwrap_or(0).saturating_add(elapsed_ms);
        let is_doubted = expected_ms.abs_diff(wall_ms) > TOLERANCE_MS && doubted_ms < CONFIRM_MS;
        self.now_ms = if is_doubted { expected_ms } else { wall_ms };
        self.doubted_ms = is_doubted.then_some(doubted_ms);
    }
}

/// The trusted time, shared by the threads of a node. Without one, the wall clock is trusted.
#[derive(Clone, Default)]
pub struct TrustedClock(pub Option<Arc<AtomicU64>>);

impl TrustedClock {
    /// Returns `wall_ms` if it is plausible, and otherwise the trusted time.
    pub fn check(&self, wall_ms: u64) -> u64 {
        let trusted_ms = self.0.as_ref().map(|ms| ms.load(Ordering::Relaxed));
        trusted_ms
            .filter(|ms| ms.abs_diff(wall_ms) > TOLERANCE_MS)
            .unwrap_or(wall_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_clock_is_trusted_only_after_it_has_lasted() {
        const FAR: u64 = 365 * TOLERANCE_MS;
        let mut time = TrustedTime::default();
        for (elapsed_ms, wall_ms, trusted_ms) in [
            (5, FAR, 5),
            (5, 70, 70),
            (CONFIRM_MS - 1, FAR, CONFIRM_MS + 69),
            (1, FAR, FAR),
            (1, 0, FAR + 1),
            (CONFIRM_MS, 9, 9),
        ] {
            time.advance(elapsed_ms, wall_ms);
            assert_eq!(time.now_ms, trusted_ms);
        }
    }
}
