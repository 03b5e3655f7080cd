//! Estimates how long the elements of a large split request will take to commit, and sizes each *window*, the elements
//! that are submitted together.
//!
//! A *batch* is a request that `split` divides into *elements*, each of which becomes a hook. If the estimate for a
//! large batch exceeds the time that its request has left, the node stores the request whole, as one hook.
//!
//! Pure. A `Pace` belongs to one request, and stays on that request's core. The cores share one `Estimate`, which the
//! caller locks.

use std::ops::Range;

use ankusa_config::{Config, DedupeScope};
use ankusa_limits::budget::Amount;

use super::commit::WINDOW;

/// The CPU time that a slow core needs to accept and deliver one element.
const ELEMENT_US: u64 = 40;
/// The speed of a slow disk or link, 50 MB per second.
const BYTES_PER_US: u64 = 50;
/// How long a batch that overran its time raises the estimate. With the higher estimate, the node may store every large
/// batch whole. It would then never measure another one, so the higher estimate must expire.
const LATE_BATCH_US: u64 = 600_000_000;
/// A batch aims to finish within this time, even if its request has more left. Log shippers commonly time out after
/// five seconds, and then repeat the batch.
const SCHEDULE_US_MAX: u64 = 2_500_000;
/// The size of the first window, unless one element is larger.
const FIRST_WINDOW_BYTES: u64 = 256 << 10;
/// The elements of the first window with fleet dedupe. Each window waits for Redis, and its keys go there in several
/// calls, so that Redis works on one while the next is in transit.
const FLEET_WINDOW: u64 = 4 * WINDOW as u64;
/// The largest window. Larger ones save little, and a hook of another request can wait behind two of them, because
/// two are in flight.
const WINDOW_MAX: Amount = Amount::new(4_096, 4 << 20);

/// How far a window may grow.
#[derive(Clone, Copy)]
pub(super) struct WindowLimits {
    first_count: u64,
    size: Amount,
    /// A window that is expected to take longer than this is not enlarged, or its commit could time out.
    time_us: u64,
}

impl WindowLimits {
    /// Derives the limits from the configuration. Each window gets at most a quarter of the commit queue and of
    /// `intake.pending`. Two windows are in flight, so a batch takes at most half.
    pub(super) fn of(config: &Config) -> WindowLimits {
        let mut queue = Amount::new(config.queue.max_records, config.queue.max_bytes);
        let mut timeout_ms = config.wal.stall_ms;
        if let Some(intake) = &config.intake {
            queue.count = queue.count.min(intake.pending_max_records);
            queue.bytes = queue.bytes.min(intake.pending_max_bytes);
            timeout_ms = intake.publish_timeout_ms;
        }
        WindowLimits {
            first_count: match config.dedupe.scope {
                DedupeScope::Node => WINDOW as u64,
                DedupeScope::Fleet => FLEET_WINDOW,
            },
            size: Amount::new(
                WINDOW_MAX.count.min(queue.count / 4),
                WINDOW_MAX.bytes.min(queue.bytes / 4),
            ),
            time_us: timeout_ms * 1000 / 8,
        }
    }
}

/// The windows of one batch.
///
/// Small windows delay other requests least, but each needs a round trip. Suppose that a commit takes 100 ms, as on
/// a bucket. Then 100,000 elements in windows of 256 take at least 20 seconds. So the window doubles whenever the
/// batch is behind its schedule, in which the elements are spread evenly over the time.
pub(super) struct Pace {
    elements: u64,
    element_bytes: u64,
    time_us: Range<u64>,
    window: u64,
    /// The size of the window before `window`, which is the last one that has been committed.
    previous_window: u64,
    window_max: u64,
    window_us_max: u64,
    window_began_us: u64,
}

impl Pace {
    pub(super) fn new(batch: Amount, limits: WindowLimits, time_us: Range<u64>) -> Pace {
        let element_bytes = (batch.bytes / batch.count).max(1);
        let window_max = (limits.size.bytes / element_bytes)
            .min(limits.size.count)
            .max(1);
        let window = (FIRST_WINDOW_BYTES / element_bytes).clamp(1, limits.first_count);
        Pace {
            elements: batch.count,
            element_bytes,
            window: window.min(window_max),
            previous_window: window.min(window_max),
            window_max,
            window_us_max: limits.time_us,
            window_began_us: time_us.start,
            time_us,
        }
    }

    pub(super) fn next_window(&mut self, submitted: usize, now_us: u64) -> usize {
        let Range { start, end } = self.time_us;
        let schedule_us = (end - start).min(SCHEDULE_US_MAX);
        let due_us = start + schedule_us * submitted as u64 / self.elements;
        let took_us = now_us - std::mem::replace(&mut self.window_began_us, now_us);
        // Two windows are in flight, so `took_us` is the time that the previous window took. Scale it to the size of
        // the current window, because on a slow link the time grows with the size.
        let expected_us = took_us * self.window / self.previous_window;
        self.previous_window = self.window;
        if submitted > 0 && now_us > due_us && expected_us <= self.window_us_max {
            self.window = (2 * self.window).min(self.window_max);
        }
        self.window as usize
    }
}

/// What the node expects a batch to take. It assumes a slow host, until a batch shows that the real host is slower.
#[derive(Default)]
pub(super) struct Estimate(Option<LateBatch>);

#[derive(Clone, Copy)]
struct LateBatch {
    at_us: u64,
    /// How many times longer than assumed it has taken, in per cent.
    slowness_percent: u64,
}

fn assumed_us(batch: Amount) -> u64 {
    batch.count * ELEMENT_US + batch.bytes / BYTES_PER_US
}

impl Estimate {
    pub(super) fn time_us(&self, batch: Amount, now_us: u64) -> u64 {
        let recent = self.0.filter(|late| now_us < late.at_us + LATE_BATCH_US);
        assumed_us(batch) * recent.map_or(100, |late| late.slowness_percent.max(100)) / 100
    }

    /// Remembers the speed of a batch that has taken more than `allowed_us` for its first `submitted` elements.
    pub(super) fn note(&mut self, pace: &Pace, submitted: usize, allowed_us: u64, now_us: u64) {
        let took_us = now_us - pace.time_us.start;
        if took_us > allowed_us {
            let count = submitted as u64;
            let done = Amount::new(count, count * pace.element_bytes);
            self.0 = Some(LateBatch {
                at_us: now_us,
                slowness_percent: took_us * 100 / assumed_us(done).max(1),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWED_US: u64 = 7_500_000;

    struct Run {
        took_ms: u64,
        largest_window: usize,
        estimate: Estimate,
    }

    /// Commits a batch under the default limits, on a log that needs `window_ms` for a window of any size.
    fn run(batch: Amount, window_ms: u64) -> Run {
        let limits = WindowLimits::of(&ankusa_config::testing::for_test("sources: {}"));
        let mut pace = Pace::new(batch, limits, 0..ALLOWED_US);
        let mut run = Run {
            took_ms: 0,
            largest_window: 0,
            estimate: Estimate::default(),
        };
        let mut submitted = 0;
        while submitted < batch.count as usize {
            let now_us = run.took_ms * 1000;
            run.estimate.note(&pace, submitted, ALLOWED_US, now_us);
            let window = pace.next_window(submitted, now_us);
            submitted += window;
            run.largest_window = run.largest_window.max(window);
            run.took_ms += window_ms;
        }
        run
    }

    #[test]
    fn a_batch_begins_with_a_larger_window_if_each_waits_for_redis() {
        let fleet = "dedupe: { scope: fleet }\nfleet: { redis_url: 'redis://127.0.0.1' }";
        for (settings, element_bytes, expected) in
            [("", 100, 256), (fleet, 100, 1_024), (fleet, 4_096, 64)]
        {
            let config = ankusa_config::testing::for_test(&format!("sources: {{}}\n{settings}"));
            let batch = Amount::new(16_384, 16_384 * element_bytes);
            let mut pace = Pace::new(batch, WindowLimits::of(&config), 0..ALLOWED_US);
            assert_eq!(pace.next_window(0, 0), expected, "{settings}");
        }
    }

    #[test]
    fn a_window_grows_only_while_the_batch_is_behind_and_its_commits_are_quick() {
        // The elements, the bytes of each, the time of a window, the largest window, and whether it is in time.
        for (count, bytes, window_ms, largest_window, is_in_time) in [
            (100_000, 300, 5, 256, true),
            (14_000, 300, 100, 1_024, true),
            (100_000, 300, 100, 2_500, true),
            (100_000, 300, 240, 2_500, false),
            (100_000, 300, 300, 256, false),
            (700, 10_000, 5, 26, true),
            (8, 1_000_000, 5, 1, true),
        ] {
            let run = run(Amount::new(count, count * bytes), window_ms);
            assert_eq!(
                (run.largest_window, run.took_ms * 1000 <= ALLOWED_US),
                (largest_window, is_in_time),
                "{count} {bytes} {window_ms}"
            );
        }
    }

    #[test]
    fn a_batch_on_a_distant_log_ends_before_a_timeout_of_five_seconds() {
        for (count, window_ms) in [(30_000, 60), (30_000, 220), (100_000, 100)] {
            let took_ms = run(Amount::new(count, count * 300), window_ms).took_ms;
            assert!(took_ms < 5_000, "{count} {window_ms}: {took_ms}");
        }
    }

    #[test]
    fn a_window_on_a_slow_link_takes_at_most_twice_the_limit() {
        let limits = WindowLimits::of(&ankusa_config::testing::for_test("sources: {}"));
        for element_us in [150, 200, 300, 400, 900] {
            let mut pace = Pace::new(Amount::new(20_000, 6_000_000), limits, 0..ALLOWED_US);
            let mut submitted = 0;
            let mut now_us = 0;
            let mut written_us = 0;
            while submitted < 20_000 {
                let window = pace.next_window(submitted, now_us);
                let window_us = window as u64 * element_us;
                assert!(window_us <= 2 * limits.time_us, "{element_us}: {window}");
                submitted += window;
                now_us += std::mem::replace(&mut written_us, window_us);
            }
        }
    }

    #[test]
    fn after_a_late_batch_only_batches_of_its_size_stay_whole_for_a_time() {
        let large = Amount::new(100_000, 30_000_000);
        let small = Amount::new(700, 2_000_000);
        assert!(run(large, 100).estimate.time_us(large, 0) < ALLOWED_US);
        let late = run(large, 300);
        let end_us = late.took_ms * 1000;
        assert!(late.estimate.time_us(large, end_us) > ALLOWED_US);
        assert!(late.estimate.time_us(small, end_us) < ALLOWED_US);
        assert!(late.estimate.time_us(large, end_us + LATE_BATCH_US) < ALLOWED_US);
    }
}
