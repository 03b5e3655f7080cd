//! Schedules the backups that a change requests ahead of `backup.interval_ms`. Pure.
//!
//! Each trigger has its own rate limit, so requests with a bad signature cannot delay the backup of an
//! operator's action.

use std::time::{Duration, Instant};

use ankusa_runtime::{Rate, TokenBucket};

use crate::Trigger;

/// The wait after a request, so that one backup covers a burst of changes.
const DELAY: Duration = Duration::from_millis(500);

/// The rate limit of a trigger: how many backups it may cause at once, and the time between further ones.
fn rate(trigger: Trigger) -> Rate {
    let (burst, interval_s) = match trigger {
        Trigger::Quarantine => (6, 15.0),
        Trigger::Admin => (30, 3.0),
    };
    Rate {
        token_ns: interval_s * 1e9,
        burst,
    }
}

/// The early backups of one store.
#[derive(Default)]
pub(super) struct EarlyBackups {
    /// When the backup of each trigger is due, if one is requested.
    due: [Option<Instant>; Trigger::ALL.len()],
    buckets: [TokenBucket; Trigger::ALL.len()],
    /// The origin of the buckets' clock: the time of the first request.
    origin: Option<Instant>,
}

impl EarlyBackups {
    fn clock_ns(&mut self, now: Instant) -> u64 {
        now.duration_since(*self.origin.get_or_insert(now))
            .as_nanos() as u64
    }

    pub(super) fn request(&mut self, trigger: Trigger, now: Instant) {
        let now_ns = self.clock_ns(now);
        let wait_ns = self.buckets[trigger as usize].wait_ns(rate(trigger), 1, now_ns);
        let until_token = Duration::from_nanos(wait_ns);
        self.due[trigger as usize].get_or_insert(now + until_token.max(DELAY));
    }

    /// When the next early backup is due.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.iter().flatten().min().copied()
    }

    /// Records that a backup begins. It covers every request, but counts against the rate limit only of the triggers
    /// whose backup was already due.
    pub(super) fn begin(&mut self, now: Instant) {
        for trigger in Trigger::ALL {
            let due = self.due[trigger as usize].take();
            if due.is_some_and(|due| due <= now) {
                let now_ns = self.clock_ns(now);
                let taken = self.buckets[trigger as usize].take(rate(trigger), 1, now_ns);
                debug_assert!(taken.is_ok(), "a backup is not due before its token");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn constant_bad_signatures_cause_few_backups_and_do_not_delay_an_operator() {
        let (start, mut early) = (Instant::now(), EarlyBackups::default());
        let (mut now, mut backups) = (start, 0);
        while now < start + Duration::from_secs(3600) {
            early.request(Trigger::Quarantine, now);
            let due = early.due().unwrap();
            assert!(due - now <= Duration::from_secs(15));
            (now, backups) = (due, backups + 1);
            early.begin(now);
        }
        assert_eq!(backups, 6 + 3600 / 15);

        early.request(Trigger::Quarantine, now);
        early.request(Trigger::Admin, now);
        assert_eq!(early.due(), Some(now + DELAY));
        early.begin(now + DELAY);
        assert_eq!(early.due(), None);
    }
}
