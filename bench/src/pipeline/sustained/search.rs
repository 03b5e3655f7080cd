//! Decides whether a subject held a rate, and which rate to try next. No I/O.

use crate::report::Summary;

/// A trial fails as soon as its backlog exceeds this many seconds of load.
pub(super) const BACKLOG_MAX_S: f64 = 1.0;
/// The limit of the median backlog in the last quarter of a trial, in seconds of load.
const FINAL_BACKLOG_MAX_S: f64 = 0.1;
/// The probes search up to this multiple of the estimate. Overload can lower a closed loop's rate.
const SEARCH_RANGE: f64 = 1.5;
const PROBES: usize = 6;
/// A short probe passes slightly above the capacity, so the first full trial uses this share of its rate.
const PROBE_MARGIN: f64 = 0.97;
/// The share of the rate that remains after a failed full trial.
const STEP_DOWN: f64 = 0.9;
pub(super) const FULL_TRIALS_MAX: usize = 8;

/// The length of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Length {
    Probe,
    Full,
}

/// Whether a backlog stayed flat. The samples are evenly spaced, and in seconds of load.
pub(super) fn is_flat(backlog_s: &[f64]) -> bool {
    let last_quarter = &backlog_s[backlog_s.len() * 3 / 4..];
    !last_quarter.is_empty()
        && Summary::of(backlog_s).max <= BACKLOG_MAX_S
        && Summary::of(last_quarter).median <= FINAL_BACKLOG_MAX_S
}

/// Bisects with probes, then lowers the rate until a full trial passes, and returns that trial.
/// `trial` returns `None` if the subject did not hold the rate.
pub(super) fn highest<T, E>(
    estimate: f64,
    mut trial: impl FnMut(f64, Length) -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let (mut passed, mut failed) = (0.0, estimate * SEARCH_RANGE);
    for _ in 0..PROBES {
        let rate = (passed + failed) / 2.0;
        match trial(rate, Length::Probe)? {
            Some(_) => passed = rate,
            None => failed = rate,
        }
    }
    if passed == 0.0 {
        return Ok(None);
    }
    step_down(passed * PROBE_MARGIN, |rate| trial(rate, Length::Full))
}

/// Lowers the rate until a trial passes, and returns that trial.
pub(super) fn step_down<T, E>(
    mut rate: f64,
    mut trial: impl FnMut(f64) -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    for _ in 0..FULL_TRIALS_MAX {
        if let Some(held) = trial(rate)? {
            return Ok(Some(held));
        }
        rate *= STEP_DOWN;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_flat_if_it_recovers_from_short_stalls() {
        let samples = |at: fn(f64) -> f64| (0..600).map(|n| at(n.into())).collect::<Vec<_>>();
        assert!(is_flat(&samples(|_| 0.01)));
        assert!(is_flat(&samples(|n| if n > 595.0 { 0.9 } else { 0.01 })));
        assert!(!is_flat(&samples(|n| if n == 9.0 { 1.1 } else { 0.01 })));
        // The subject is 0.3 % too slow for a minute.
        assert!(!is_flat(&samples(|n| n * 0.0003)));
        assert!(!is_flat(&[]));
    }

    /// The result for a subject that holds one rate during a probe and another for the full time.
    fn search(briefly: f64, fully: f64) -> Option<f64> {
        let trial = |rate, length| {
            let capacity = match length {
                Length::Probe => briefly,
                Length::Full => fully,
            };
            Ok::<_, ()>((rate <= capacity).then_some(rate))
        };
        highest(1000.0, trial).unwrap_or_default()
    }

    #[test]
    fn only_a_rate_that_passed_a_full_trial_is_returned() {
        for (briefly, fully, least) in [
            (1000.0, 1000.0, 940.0),
            (1400.0, 1400.0, 1330.0),
            (1000.0, 700.0, 630.0),
        ] {
            let found = search(briefly, fully).unwrap_or_default();
            assert!((least..=fully).contains(&found), "{found} of {fully}");
        }
        assert_eq!(search(1000.0, 100.0), None);
        assert_eq!(search(0.0, 1000.0), None);
    }
}
