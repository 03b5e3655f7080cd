//! The *watcher*: a background thread that keeps checking whether the intake log's partition has a leader, and has the
//! log's librdkafka clients replaced when they become outdated. The cores read its results from atomic variables. It
//! has an admin client of its own, so that a slow request of the node does not delay it.
//!
//! A client reads its certificate files only when it is created, so it is outdated when one of them changes. A client
//! with an OAUTHBEARER token is also outdated when the wall clock steps back, because it would refresh the token too
//! late.
//!
//! The thread ends when the `KafkaLog` is dropped.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use ankusa_intake::log::{AskError, Readiness};

use super::admin::Admin;
use super::settings::KafkaSettings;
use super::{Inner, token, topic};

const WATCH_EVERY: Duration = Duration::from_secs(1);
/// The readiness interval during an outage, shorter so that the recovery is noticed promptly.
const WATCH_AWAY_EVERY: Duration = Duration::from_millis(200);
/// How long metadata requests may fail before a healthy log counts as unreachable. In this time the
/// client drops a silent broker (2 s timeout, checked once a second) and connects to another.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between checks of the certificate files.
const FILES_EVERY: Duration = Duration::from_secs(10);
/// A wall clock that falls back by less than this counts as slewed, not stepped.
const SET_BACK_MS: i64 = 5_000;

/// The earliest certificate expiry, or `i64::MAX` if there is none.
pub(super) fn certificate_end(settings: &KafkaSettings) -> i64 {
    let tls = settings.tls.as_ref();
    tls.and_then(|tls| {
        crate::certificate::earliest_end_s(tls.certificate.as_deref(), tls.ca.as_deref())
    })
    .unwrap_or(i64::MAX)
}

/// When each watched file was last modified, or `None` if it is missing.
fn modification_times(settings: &KafkaSettings) -> Vec<Option<SystemTime>> {
    let files = settings.watched_files().into_iter();
    files
        .map(|file| std::fs::metadata(file).and_then(|m| m.modified()).ok())
        .collect()
}

/// Polls topic metadata for readiness and reloads changed certificates, until the log is dropped.
pub(super) fn run(log: &Weak<Inner>, mut admin: Admin) {
    let Some(settings) = log.upgrade().map(|inner| Arc::clone(&inner.settings)) else {
        return;
    };
    let mut seen = modification_times(&settings);
    let mut clock = StepClock::new();
    let mut files_checked = Instant::now();
    let mut last_up: Option<Instant> = None;
    loop {
        let layout = topic::layout(&admin, topic::ASK_WAIT);
        let Some(inner) = log.upgrade() else { return };
        let ready = readiness(&layout, inner.watched.load(Ordering::Acquire));
        let is_failing_over = ready == Readiness::Unreachable
            && last_up.is_some_and(|at| at.elapsed() < WATCH_EVERY + FAILOVER_TIMEOUT);
        if !is_failing_over {
            inner.ready.store(ready as u8, Ordering::Release);
            last_up = (ready == Readiness::Up).then(Instant::now);
        }
        if files_checked.elapsed() >= FILES_EVERY {
            files_checked = Instant::now();
            let now = modification_times(&settings);
            if now != seen && now.iter().all(Option::is_some) {
                let ends_s = certificate_end(&settings);
                inner.certificate_ends_s.store(ends_s, Ordering::Release);
                // Half-written files are rejected. They are retried even if their timestamps do not
                // change again.
                if renew(&inner, &mut admin, "certificate files have changed") {
                    seen = now;
                }
            }
        }
        if token::is_used(&settings)
            && clock.is_set_back()
            && renew(&inner, &mut admin, "this host's clock was set back")
        {
            clock = StepClock::new();
        }
        drop(inner);
        std::thread::sleep(match ready {
            Readiness::Up => WATCH_EVERY,
            _ => WATCH_AWAY_EVERY,
        });
    }
}

fn readiness(layout: &Result<topic::Layout, AskError>, watched: i64) -> Readiness {
    match layout {
        Ok(layout) if watched < 0 => match layout.has_leader.contains(&true) {
            true => Readiness::Up,
            false => Readiness::NoLeader,
        },
        Ok(layout) => match layout.has_leader.get(watched as usize) {
            Some(true) => Readiness::Up,
            Some(false) => Readiness::NoLeader,
            None => Readiness::NotFound,
        },
        Err(AskError::NotFound(_)) => Readiness::NotFound,
        Err(AskError::Denied(_)) => Readiness::Denied,
        Err(_) => Readiness::Unreachable,
    }
}

/// Detects backward steps of the wall clock by comparing it with the monotonic clock.
struct StepClock {
    origin: Instant,
    /// The largest lead that the wall clock has had over the monotonic clock.
    ahead_ms: i64,
}

impl StepClock {
    fn new() -> StepClock {
        let mut clock = StepClock {
            origin: Instant::now(),
            ahead_ms: i64::MIN,
        };
        clock.is_set_back();
        clock
    }

    /// Whether the wall clock has stepped back.
    ///
    /// IMPORTANT: the client library schedules token refreshes by the wall clock. After a step
    /// back, it requests no token until the clock has caught up.
    fn is_set_back(&mut self) -> bool {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let wall_ms = wall.unwrap_or_default().as_millis() as i64;
        self.judge(wall_ms - self.origin.elapsed().as_millis() as i64)
    }

    fn judge(&mut self, ahead_ms: i64) -> bool {
        self.ahead_ms = self.ahead_ms.max(ahead_ms);
        ahead_ms + SET_BACK_MS < self.ahead_ms
    }
}

/// Replaces the admin clients and tells the cores' producers, through `files_changed`, to replace theirs. Returns
/// false if new clients cannot be created.
fn renew(inner: &Inner, admin: &mut Admin, why: &str) -> bool {
    let make = || Admin::new(&inner.settings);
    match (make(), make()) {
        (Ok(asking), Ok(watching)) => {
            *admin = watching;
            drop(inner.asker.ask(move |held| {
                *held = asking;
                Ok(())
            }));
            inner.files_changed.fetch_add(1, Ordering::AcqRel);
            tracing::info!("replaced the Kafka clients: {why}");
            true
        }
        (Err(error), _) | (_, Err(error)) => {
            tracing::warn!(%error, "{why}, but new Kafka clients cannot be created");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Instant, StepClock};

    #[test]
    fn only_a_clock_that_is_set_back_is_reported() {
        let mut clock = StepClock {
            origin: Instant::now(),
            ahead_ms: i64::MIN,
        };
        // The clock runs normally, is slewed, steps forward, and finally steps back.
        for (ahead_ms, is_set_back) in [
            (0, false),
            (-4_000, false),
            (7_200_000, false),
            (7_199_000, false),
            (0, true),
            (0, true),
        ] {
            assert_eq!(clock.judge(ahead_ms), is_set_back, "{ahead_ms}");
        }
    }
}
