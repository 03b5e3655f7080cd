//! Lets a resend go oldest first, although a search lists the newest hooks first. This file does no I/O.
//!
//! The job searches one *window* of time after another, and reverses each result. A window that has too many hooks is
//! given up for a shorter one. The width follows the traffic, so that most hooks are searched once.

use crate::archive::layout::Period;

/// The factor by which a window widens while it has few hooks, and by which `retreat_ms` grows while it has too many.
const GROWTH: u64 = 4;

/// The width of the next window, in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Window {
    width_ms: u64,
    /// The width that suited the hooks that were seen last.
    fitting_ms: u64,
    /// After a window had too many hooks, how far before its crowded part the next window ends. It grows with each
    /// further failure, and returns to 0 when a window has been searched whole.
    retreat_ms: u64,
}

impl Default for Window {
    /// The first window spans the whole remaining period, because most jobs are small enough for one search.
    fn default() -> Window {
        Window {
            width_ms: u64::MAX,
            fitting_ms: u64::MAX,
            retreat_ms: 0,
        }
    }
}

impl Window {
    /// The next window in the period that is left.
    pub(super) fn of(self, left: &Period) -> Period {
        *left.start()..=(left.start().saturating_add(self.width_ms - 1)).min(*left.end())
    }

    /// Shortens the next window. The search of `window` was given up, because the period `crowded` at its end already
    /// had too many hooks.
    pub(super) fn narrow(&mut self, window: &Period, crowded: &Period) {
        assert!(
            window.start() < window.end(),
            "one millisecond is searched whole"
        );
        self.fitting_ms = width(crowded).div_ceil(2);
        self.retreat_ms = (self.retreat_ms.saturating_mul(GROWTH)).max(width(crowded));
        let before_ms = crowded.start() - window.start();
        self.width_ms = (before_ms.saturating_sub(self.retreat_ms))
            .max(before_ms / 2)
            .max(1);
    }

    /// Sets the width of the next window, so that it has about `wanted` hooks. `window` had `found`.
    pub(super) fn advance(&mut self, window: &Period, found: usize, wanted: usize) {
        self.width_ms = if std::mem::take(&mut self.retreat_ms) > 0 {
            self.fitting_ms
        } else {
            let fitting_ms = width(window).saturating_mul(wanted as u64) / found.max(1) as u64;
            fitting_ms.clamp(1, width(window).saturating_mul(GROWTH))
        };
    }
}

fn width(period: &Period) -> u64 {
    period.end() - period.start() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const WANTED: usize = 400;

    /// Walks over hooks with these ascending times. Returns the number of searches, and of hooks that they have read.
    fn cost(times: &[u64]) -> (usize, usize) {
        let (mut window, mut from_ms) = (Window::default(), 0);
        let (mut searches, mut read, mut sent) = (0, 0, 0);
        while from_ms <= NOW_MS {
            let period = window.of(&(from_ms..=NOW_MS));
            let found = &times[sent..times.partition_point(|ms| ms <= period.end())];
            searches += 1;
            if found.len() > 2 * WANTED && period.start() < period.end() {
                read += 2 * WANTED;
                window.narrow(
                    &period,
                    &(found[found.len() - 2 * WANTED]..=found[found.len() - 1]),
                );
            } else {
                (read, sent, from_ms) = (read + found.len(), sent + found.len(), period.end() + 1);
                window.advance(&period, found.len(), WANTED);
            }
        }
        assert_eq!(sent, times.len());
        (searches, read)
    }

    #[test]
    fn a_small_job_takes_one_search() {
        assert_eq!(cost(&[5, NOW_MS - 9, NOW_MS]), (1, 3));
    }

    #[test]
    fn a_large_job_reads_most_hooks_once() {
        let steady = Vec::from_iter((0..500_000).map(|n| NOW_MS - 50_000_000 + n * 100));
        let bursts = Vec::from_iter(
            (0..500_000).map(|n| NOW_MS - 864_000_000 + n / 100_000 * 86_400_000 + n / 2),
        );
        for (times, percent) in [(steady, 105), (bursts, 115)] {
            let (searches, read) = cost(&times);
            assert!(read * 100 < times.len() * percent, "{read}");
            assert!(searches < 2 * times.len() / WANTED, "{searches}");
        }
    }
}
