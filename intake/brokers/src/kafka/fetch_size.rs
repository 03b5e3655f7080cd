//! Decides the size of the fetches of a *replay*, which reads the intake log back during recovery. No I/O.
//!
//! A fetch that is too large for the path to the broker may never return a record. A slow link does
//! not carry it before the replay's timeout, and a broker answers without records if its remote tier
//! takes longer than `remote.fetch.max.wait.ms`. The client cannot tell either case from an outage.
//!
//! A replay therefore starts with the largest size, which is the fastest with distant brokers, and
//! shrinks it after a silence. The size may not have been the cause, so there are three ways back:
//!
//! - The small fetches return quickly. The silence was then probably an outage or a change of leader.
//! - Even the smallest fetch is silent for as long. The broker then delays every fetch, whatever its size.
//! - Records have arrived for some time.
//!
//! A wrong try costs one silence. The first two are therefore not repeated after a failure, and the
//! third becomes rarer.
//!
//! Runs on the replay's own thread.

use std::time::Duration;

/// A fetch is abandoned for a smaller one after this time without a record.
const SILENCE: Duration = Duration::from_secs(5);
/// Replaces [`SILENCE`] for a broker that delays every fetch. It is just below the replay's timeout.
const LONG_SILENCE: Duration = Duration::from_secs(14);
/// If no fetch takes this long, one of the next larger size should take less than [`SILENCE`].
const QUICK_FETCH: Duration = Duration::from_millis(400);
/// How long fetches must have been quick before they are enlarged.
const QUICK_PERIOD: Duration = Duration::from_secs(1);
/// Each change multiplies or divides the size by this.
const FACTOR: u64 = 8;
/// Smaller fetches would gain little, because a broker returns at least one whole batch.
const BYTES_MIN: u64 = 256 << 10;
/// How long a reduced size is kept before the first try of a larger one.
const FIRST_HOLD: Duration = Duration::from_secs(30);

/// Invariant: the size is between [`BYTES_MIN`] and the largest size.
#[derive(Debug)]
pub(super) struct FetchSize {
    /// The largest size, which the caller derives from the node's memory and the compression codec.
    bytes_max: u64,
    /// How many times the largest size is divided by [`FACTOR`].
    reductions: u32,
    /// How long a reduced size is kept before the next try of a larger one.
    hold: Duration,
    /// The silence after which the current size is abandoned.
    silence_max: Duration,
    last_change: Option<Change>,
    /// False once a larger size has been abandoned soon after it was tried.
    trusts_quick_fetches: bool,
    has_tried_long_silence: bool,
    waits: Waits,
}

/// How long the current consumer has waited for its records.
#[derive(Debug, Default)]
struct Waits {
    /// The consumer's age at its first record.
    first_record: Option<Duration>,
    longest: Duration,
    /// Leaves out the wait for the first record, which includes the time to connect.
    longest_after_first: Duration,
}

impl Waits {
    fn note(&mut self, progress: Progress) {
        self.longest = self.longest.max(progress.silence);
        if self.first_record.is_some() {
            self.longest_after_first = self.longest_after_first.max(progress.silence);
        } else if progress.has_record {
            self.first_record = Some(progress.age);
        }
    }

    fn are_quick(&self, age: Duration) -> bool {
        self.longest_after_first < QUICK_FETCH
            && self.first_record.is_some_and(|at| age >= at + QUICK_PERIOD)
    }
}

/// What a Kafka consumer has done since it was created with the current size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) age: Duration,
    /// The time since its last record, or its age if it has had none.
    pub(super) silence: Duration,
    /// It has just returned a record.
    pub(super) has_record: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Smaller,
    Larger,
}

impl FetchSize {
    pub(super) fn new(bytes_max: u64) -> FetchSize {
        assert!(bytes_max >= BYTES_MIN, "no memory limit gives less");
        FetchSize {
            bytes_max,
            reductions: 0,
            hold: FIRST_HOLD,
            silence_max: SILENCE,
            last_change: None,
            trusts_quick_fetches: true,
            has_tried_long_silence: false,
            waits: Waits::default(),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        (self.bytes_max / FACTOR.pow(self.reductions)).max(BYTES_MIN)
    }

    /// Changes the size if that is due. The caller must then create a new Kafka consumer, because a
    /// consumer's fetch size is fixed.
    pub(super) fn adjust(&mut self, progress: Progress) -> Option<Change> {
        self.waits.note(progress);
        let change = if progress.silence >= self.silence_max && self.bytes() > BYTES_MIN {
            self.shrink(progress.age)
        } else if progress.has_record && self.reductions > 0 {
            self.enlarge(progress.age)?
        } else {
            return None;
        };
        self.last_change = Some(change);
        self.waits = Waits::default();
        Some(change)
    }

    fn shrink(&mut self, age: Duration) -> Change {
        if self.last_change == Some(Change::Larger) && age < FIRST_HOLD {
            self.trusts_quick_fetches = false;
        }
        self.reductions += 1;
        self.silence_max = SILENCE;
        Change::Smaller
    }

    fn enlarge(&mut self, age: Duration) -> Option<Change> {
        if self.waits.longest >= SILENCE && !self.has_tried_long_silence {
            self.has_tried_long_silence = true;
            self.silence_max = LONG_SILENCE;
            self.reductions = 0;
        } else if self.trusts_quick_fetches && self.waits.are_quick(age) {
            self.reductions -= 1;
        } else if age >= self.hold {
            self.hold *= 2;
            self.reductions -= 1;
        } else {
            return None;
        }
        Some(Change::Larger)
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, FetchSize, Progress};

    const LARGE: u64 = 16_000_000;
    const MEDIUM: u64 = 2_000_000;
    const SMALL: u64 = 262_144;

    /// Polls every 100 ms, and returns the second and the new size of each change. `fetch_ms` gets the size of a
    /// fetch and the time at which it starts, and returns its duration.
    fn changes(seconds: u64, fetch_ms: impl Fn(u64, u64) -> u64) -> Vec<(u64, u64)> {
        let mut size = FetchSize::new(LARGE);
        let mut changes = Vec::new();
        let mut opened_ms = 0;
        let mut asked_ms = 0;
        for now_ms in (100..=seconds * 1000).step_by(100) {
            let has_record = now_ms >= asked_ms + fetch_ms(size.bytes(), asked_ms);
            if has_record {
                asked_ms = now_ms;
            }
            let progress = Progress {
                age: Duration::from_millis(now_ms - opened_ms),
                silence: Duration::from_millis(now_ms - asked_ms),
                has_record,
            };
            if size.adjust(progress).is_some() {
                changes.push((now_ms / 1000, size.bytes()));
                opened_ms = now_ms;
                asked_ms = now_ms;
            }
        }
        changes
    }

    #[test]
    fn the_largest_size_returns_soon_after_an_outage() {
        let outage = |end_ms: u64| move |_, at_ms| end_ms.saturating_sub(at_ms).max(200);
        assert_eq!(changes(300, outage(4_000)), []);
        assert_eq!(changes(300, outage(7_000)), [(5, MEDIUM), (8, LARGE)]);
        assert_eq!(
            changes(300, outage(12_000)),
            [(5, MEDIUM), (10, SMALL), (13, MEDIUM), (14, LARGE)]
        );
    }

    #[test]
    fn a_slow_link_is_tried_with_a_larger_size_ever_more_rarely() {
        assert_eq!(
            changes(110, |bytes, _| bytes / 2_000),
            [
                (5, MEDIUM),
                (35, LARGE),
                (40, MEDIUM),
                (100, LARGE),
                (105, MEDIUM)
            ]
        );
    }

    #[test]
    fn quick_fetches_are_trusted_only_until_a_larger_size_has_failed() {
        let remote_tier = |bytes, _| if bytes == LARGE { 1_000_000 } else { 100 };
        assert_eq!(
            changes(40, remote_tier),
            [(5, MEDIUM), (6, LARGE), (11, MEDIUM)]
        );
    }

    #[test]
    fn a_broker_that_delays_every_fetch_gets_the_largest_size() {
        assert_eq!(
            changes(300, |_, _| 6_000),
            [(5, MEDIUM), (10, SMALL), (16, LARGE)]
        );
    }

    #[test]
    fn a_very_slow_link_gets_the_longer_wait_only_once() {
        assert_eq!(
            changes(60, |bytes, _| 6_000 * bytes / SMALL),
            [
                (5, MEDIUM),
                (10, SMALL),
                (16, LARGE),
                (30, MEDIUM),
                (35, SMALL)
            ]
        );
    }
}
