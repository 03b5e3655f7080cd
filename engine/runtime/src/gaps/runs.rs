//! What a gap keeps of the gaps that a full list has merged into it. Pure. Its JSON form is stored.

use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;
/// A provider's retries decide which pauses interrupt an outage, and the record does not know them.
const PAUSES_MS: [u64; 8] = [
    0,
    MINUTE_MS,
    4 * MINUTE_MS,
    16 * MINUTE_MS,
    64 * MINUTE_MS,
    256 * MINUTE_MS,
    1024 * MINUTE_MS,
    4096 * MINUTE_MS,
];
/// Stands for 49 days or more.
const UNBOUNDED: u32 = u32::MAX;

/// For each of [`PAUSES_MS`], an upper limit for the longest run of gaps that has no longer pause, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs([u32; PAUSES_MS.len()]);

fn saturated(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(UNBOUNDED)
}

impl Runs {
    /// Of a gap without a pause.
    pub(super) fn unbroken(length_ms: u64) -> Runs {
        Runs([saturated(length_ms); PAUSES_MS.len()])
    }

    /// Of two gaps with a pause of `between_ms`.
    pub(super) fn followed_by(self, between_ms: u64, next: Runs) -> Runs {
        Runs(std::array::from_fn(|at| {
            match between_ms <= PAUSES_MS[at] {
                true => self.0[at]
                    .saturating_add(saturated(between_ms))
                    .saturating_add(next.0[at]),
                false => self.0[at].max(next.0[at]),
            }
        }))
    }

    /// Of two gaps of which one is an earlier copy of the other.
    pub(super) fn max(self, other: Runs) -> Runs {
        Runs(std::array::from_fn(|at| self.0[at].max(other.0[at])))
    }

    /// The longest run if pauses of up to `pause_ms` do not end one. `None` if there is no limit.
    pub(super) fn longest_ms(self, pause_ms: u64) -> Option<u64> {
        let at = PAUSES_MS.iter().position(|own| pause_ms <= *own)?;
        (self.0[at] != UNBOUNDED).then_some(self.0[at].into())
    }
}
