//! Decides whether a consumer that refuses every attempt is overloaded or down.
//!
//! A *refusal* is a failure that may mean overload, such as 429, 503 or a timeout. A *streak* is the
//! series of refusals since the consumer last accepted a hook. If that was recently, the consumer is
//! taken to be overloaded. The refused hooks then use no attempts, and the attempts are *spaced*: each
//! waits for an interval that grows with the streak. The breaker stays closed for as long as the
//! consumer is expected to recover, which can be a shorter time unless it answers 429.
//!
//! Invariant: a streak counts as overload only for a limited time after the last success. After
//! that, the breaker and the retry delays take over, so the hooks of a consumer that is down do use
//! up their attempts.
//!
//! It does no I/O and reads no clock. All cores share the state, and the caller holds the lock of the
//! sink's *pacer*, which slows down an overloaded sink.

use super::refusal::{Record, Refusal};

/// The longest time without a success that can still be overload. It covers a consumer that has a
/// quota per minute, and refuses everything for the rest of that minute.
pub(super) const OVERLOAD_MS_MAX: u64 = 70_000;
/// A consumer that does not answer 429 is expected to recover from overload within this time,
/// unless it has taken longer before. Until then, the breaker does not open.
const OVERLOAD_MS_MIN: u64 = 3_000;
/// The range of the interval between attempts.
const SPACING_MS_MIN: u64 = 5;
const SPACING_MS_MAX: u64 = 5_000;
/// This many different hooks must be refused before first attempts are spaced. Fewer may just be
/// bad hooks, which must not delay new ones.
const HOOKS_MIN: u32 = 3;

/// What a refusal says about the consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// The consumer has accepted a hook recently, so the attempt need not count.
    pub(crate) is_overload: bool,
    /// Attempts from before the streak are still in flight. If one succeeds, this was overload.
    pub(crate) is_undecided: bool,
    /// The breaker must not open yet, because the consumer may only be overloaded, and not down.
    pub(crate) defers_breaker: bool,
}

/// The refusals since the consumer last accepted a hook.
#[derive(Debug, Default)]
pub(super) struct Streak {
    /// Identifies the streak.
    number: u32,
    /// The time of its first refusal. `None` while there has been none.
    since_ms: Option<u64>,
    /// The number of different hooks that were refused, except those that appear to be bad, because
    /// they were refused in several streaks.
    hooks: u32,
    /// The number of attempts in flight that started before the streak.
    older: u32,
    /// The number of the first attempt that started during the streak. Attempts are numbered in the
    /// order of their start.
    first_serial: u64,
    /// The interval between attempts. The first value is for first attempts, and the second for
    /// retries.
    spacing_ms: [u64; 2],
    /// When the next attempt of each of those kinds may start.
    next_ms: [u64; 2],
    /// The lower bound of the intervals, which the caller of `accepted` sets while refusals are
    /// frequent.
    spacing_min_ms: u64,
    /// The longest streak that ended with a success.
    longest_ms: u64,
    /// The duration of recent streaks, up to a second. The next is likely to be similar.
    recent_ms: u64,
}

impl Streak {
    /// The earliest time at which an attempt may start. `is_retry` means that its hook has been tried
    /// before, whatever the failure was.
    pub(super) fn next_ms(&self, is_retry: bool) -> u64 {
        self.next_ms[usize::from(is_retry)]
    }

    /// Whether first attempts are spaced too.
    pub(super) fn spaces_all(&self) -> bool {
        self.spacing_ms[0] > 0
    }

    pub(super) fn is_running(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Delays the next attempt after this one. While only a few hooks are refused, they may be bad,
    /// so their retries delay only other retries. `is_retry` is as in `next_ms` when an attempt starts.
    /// After a refusal, it means that the hook has been refused before.
    pub(super) fn space(&mut self, is_retry: bool, now_ms: u64) {
        let are_few = self.hooks < 4 * HOOKS_MIN && self.spacing_min_ms == 0;
        for kind in usize::from(is_retry && are_few)..2 {
            self.next_ms[kind] = now_ms + self.spacing_ms[kind];
        }
    }

    /// Records the end of the attempt with the number `serial`, whatever its result. `others` are
    /// still in flight.
    pub(super) fn ended(&mut self, serial: u64, others: u32) {
        let older = (self.older).saturating_sub(u32::from(serial < self.first_serial));
        self.older = older.min(others);
    }

    /// Ends the streak, because the consumer has accepted a hook. One attempt may start at once in
    /// its place, and further ones are at least `spacing_ms` apart.
    pub(super) fn accepted(&mut self, spacing_ms: u64, now_ms: u64) {
        let took_ms = now_ms.saturating_sub(self.since_ms.unwrap_or(now_ms));
        let is_overload = took_ms <= OVERLOAD_MS_MAX && self.hooks >= HOOKS_MIN;

        *self = Streak {
            number: self.number.wrapping_add(1),
            longest_ms: self.longest_ms.max(if is_overload { took_ms } else { 0 }),
            recent_ms: match is_overload {
                true => took_ms.min(1_000),
                false => self.recent_ms / 2,
            },
            spacing_ms: [spacing_ms; 2],
            spacing_min_ms: spacing_ms,
            ..Streak::default()
        };
    }

    /// Starts a streak unless one is running. `others` attempts are in flight.
    pub(super) fn begin(&mut self, others: u32, next_serial: u64, now_ms: u64) {
        if self.since_ms.is_none() {
            (self.since_ms, self.older, self.first_serial) = (Some(now_ms), others, next_serial);
        }
    }

    /// Records a refusal that took `took_ms`. The last success was `quiet_ms` ago. `record` has the
    /// earlier refusals of its hook.
    pub(super) fn refused(
        &mut self,
        refusal: Refusal,
        record: &mut Record,
        took_ms: u64,
        quiet_ms: u64,
        now_ms: u64,
    ) -> Diagnosis {
        let is_new = record.count(self.number) && !record.is_suspect();
        self.hooks = self.hooks.saturating_add(is_new.into());
        let quiet_ms = quiet_ms.saturating_sub(refusal.pause_ms);
        let is_recent = quiet_ms <= OVERLOAD_MS_MAX + took_ms;
        let expected_ms = OVERLOAD_MS_MIN.max(2 * self.longest_ms).max(4 * took_ms);
        let age_ms = now_ms.saturating_sub(self.since_ms.unwrap_or(now_ms));
        let is_expected = is_recent && (refusal.is_rate_limit || age_ms <= expected_ms);
        let is_undecided = self.older > 0 && !refusal.is_timeout;
        let is_overload = is_expected || (is_recent && self.hooks >= HOOKS_MIN);
        // Attempts to a consumer that is down are left to the breaker and the retry schedule.
        let spacing_ms = match is_overload || is_undecided {
            true => (age_ms * 3 / 4)
                .max(self.recent_ms / 8)
                .max(if refusal.is_timeout { took_ms } else { 0 })
                .max(self.spacing_min_ms)
                .clamp(SPACING_MS_MIN, SPACING_MS_MAX),
            false => 0,
        };
        let first_max_ms = match self.hooks.checked_sub(HOOKS_MIN) {
            None => 0,
            Some(_) if refusal.is_timeout => spacing_ms,
            Some(doublings) => SPACING_MS_MIN << doublings.min(16),
        };
        self.spacing_ms = [
            spacing_ms.min(first_max_ms.max(self.spacing_min_ms)),
            spacing_ms,
        ];
        // An attempt that has timed out has waited already. One attempt may follow it at once,
        // which makes the consumer's queue no longer.
        if !refusal.is_timeout {
            self.space(record.is_repeat(), now_ms);
        }
        Diagnosis {
            is_overload,
            is_undecided,
            defers_breaker: is_expected || is_undecided,
        }
    }

    /// Lets the next attempt start at once.
    pub(super) fn stop_spacing(&mut self) {
        (self.spacing_ms, self.spacing_min_ms, self.next_ms) = Default::default();
    }
}
