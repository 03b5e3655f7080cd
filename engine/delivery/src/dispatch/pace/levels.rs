//! Detects a consumer's limit on concurrent requests.
//!
//! The *level* of an attempt is the number of attempts in flight when it starts, including itself.
//! A consumer with 8 workers and no queue accepts the levels up to 8, and refuses higher ones. A
//! consumer with a rate limit refuses at any level. Counting the results by level tells the two
//! apart. There is no I/O and no clock.
//!
//! The state belongs to the sink's *pacer*, which slows down an overloaded sink. All cores share it
//! behind a lock.

/// Higher levels count as this one. For a consumer with a larger limit, the pacer sets a rate
/// instead, which is close enough.
const LEVEL_MAX: usize = 64;

/// For each level from 1, the number of accepted attempts and that of the ones refused for overload.
/// Older attempts count less.
#[derive(Debug)]
pub(super) struct Levels([[f32; 2]; LEVEL_MAX]);

impl Default for Levels {
    fn default() -> Levels {
        Levels([[0.0; 2]; LEVEL_MAX])
    }
}

impl Levels {
    /// Counts an attempt. Level 0 means unknown.
    pub(super) fn count(&mut self, level: u32, is_refused: bool) {
        if let Some(at) = (level as usize).min(LEVEL_MAX).checked_sub(1) {
            self.0[at][usize::from(is_refused)] += 1.0;
        }
    }

    /// Halves the weight of everything counted so far. The pacer calls it after each measurement,
    /// because the consumer's limit can change.
    pub(super) fn decay(&mut self) {
        self.0.iter_mut().flatten().for_each(|count| *count /= 2.0);
    }

    /// The highest level that the consumer accepts. `None` unless nearly all attempts up to some
    /// level were accepted, and most above it refused.
    pub(super) fn limit(&self) -> Option<u32> {
        let sum = |kind: usize| self.0.iter().map(|counts| counts[kind]).sum::<f32>();
        let (accepted, refused) = (sum(0), sum(1));
        let (mut accepted_below, mut refused_below) = (0.0, 0.0);
        let mut best: Option<(f32, u32)> = None;
        for (level, counts) in (1..LEVEL_MAX as u32).zip(&self.0) {
            accepted_below += counts[0];
            refused_below += counts[1];
            let (accepted_above, refused_above) =
                (accepted - accepted_below, refused - refused_below);
            let separates = accepted_below >= 0.5
                && refused_above >= 0.5
                && refused_above > accepted_above
                && refused_below <= 0.1 * accepted_below
                && refused_below <= 0.3 * refused;
            let errors = refused_below + accepted_above;
            if separates && best.is_none_or(|(least, _)| errors < least) {
                best = Some((errors, level));
            }
        }
        best.map(|(_, level)| level)
    }
}
