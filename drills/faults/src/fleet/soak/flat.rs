//! Decides whether a resource stayed flat during a soak test. Pure.

/// The fewest samples that give a verdict: three for each third of the run.
pub(super) const SAMPLES_MIN: usize = 9;
/// Resident memory rises until the history has been sealed about this often, mostly because glibc
/// keeps freed memory. The largest temporary buffers are those of the archive and the history.
pub(super) const WARM_UP_SEALS: usize = 130;
const GROWTH_PERCENT: u64 = 5;

/// The samples that were taken after `warm_up_seals` seals of the history. Each has the number of seals so far.
pub(super) fn after_warm_up<T>(samples: &[(usize, T)], warm_up_seals: usize) -> &[(usize, T)] {
    &samples[samples.partition_point(|(seals, _)| *seals < warm_up_seals)..]
}

/// The level of a resource in the middle and last third of a run.
#[derive(Debug)]
pub(super) struct Trend {
    pub(super) middle: u64,
    pub(super) last: u64,
    pub(super) limit: u64,
}

impl Trend {
    /// Compares medians, so that a single spike does not count. The first third is ignored,
    /// because caches fill during it. `margin` allows for resources that are allocated in steps.
    /// Returns `None` if there are too few samples.
    pub(super) fn of(samples: &[u64], margin: u64) -> Option<Trend> {
        if samples.len() < SAMPLES_MIN {
            return None;
        }
        let mut medians = samples.rchunks_exact(samples.len() / 3).map(|third| {
            let mut sorted = third.to_vec();
            sorted.sort_unstable();
            sorted[sorted.len() / 2]
        });
        let (last, middle) = (medians.next()?, medians.next()?);
        let limit = middle + margin.max(middle * GROWTH_PERCENT / 100);
        Some(Trend {
            middle,
            last,
            limit,
        })
    }

    pub(super) fn is_flat(&self) -> bool {
        self.last <= self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_flat(margin: u64, level: impl Fn(u64) -> u64) -> bool {
        let samples: Vec<u64> = (0..61).map(level).collect();
        Trend::of(&samples, margin).is_some_and(|trend| trend.is_flat())
    }

    #[test]
    fn warm_up_spikes_and_cycles_are_flat() {
        assert!(is_flat(0, |n| 50 * n.min(20)));
        assert!(is_flat(0, |n| if n == 60 { 9000 } else { 1000 }));
        assert!(is_flat(0, |n| 1000 + 200 * (n % 5)));
        assert!(is_flat(0, |n| 1000 - 10 * n));
    }

    #[test]
    fn leaks_are_not_flat() {
        assert!(!is_flat(8, |n| 40 + n));
        assert!(!is_flat(0, |n| 1000 + 200 * (n % 5) + 10 * n));
        assert!(!is_flat(0, |n| 1000 + 20 * n.saturating_sub(45)));
    }

    #[test]
    fn limit_is_the_larger_of_margin_and_percentage() {
        for (margin, limit) in [(0, 1050), (80, 1080)] {
            assert!(is_flat(margin, |n| if n > 40 { limit } else { 1000 }));
            assert!(!is_flat(margin, |n| if n > 40 { limit + 1 } else { 1000 }));
        }
    }

    #[test]
    fn memory_is_judged_only_after_the_warm_up() {
        let verdict = |seals: usize, warm_up, level: fn(usize) -> usize| {
            let samples: Vec<_> = (0..seals).map(|n| (n, level(n) as u64)).collect();
            let judged = after_warm_up(&samples, warm_up)
                .iter()
                .map(|sample| sample.1);
            Trend::of(&Vec::from_iter(judged), 8).map(|trend| trend.is_flat())
        };
        let levels_off = |n: usize| 100 + n.min(130);
        assert_eq!(verdict(200, 0, levels_off), Some(false));
        assert_eq!(verdict(200, WARM_UP_SEALS, levels_off), Some(true));
        assert_eq!(verdict(200, WARM_UP_SEALS, |n| 100 + n), Some(false));
        assert_eq!(verdict(32, WARM_UP_SEALS, levels_off), None);
    }

    #[test]
    fn too_few_samples_give_no_verdict() {
        assert!(Trend::of(&[1; SAMPLES_MIN - 1], 0).is_none());
    }
}
