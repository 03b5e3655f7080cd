//! Handlers that a quick recovery could harm: one that its load stalls, and one with events that always fail.

use ankusa_wal::sim::SimRng;

use super::failures_rig::{Response, Rig};
use super::*;
use crate::dispatch::retry::verdict::Verdict;
use crate::dispatch::{AttemptCause, AttemptOutcome, RetryOptions};

const TIMEOUT_MS: u64 = 30_000;
const WORK_MS: u64 = 300;

fn rig(shards: usize, adds_tries: bool) -> Rig {
    let retry_options = RetryOptions {
        is_probed: true,
        adds_tries,
        ..RetryOptions::default()
    };
    let retry = RetryPolicy {
        attempts_max: 30,
        ..RetryPolicy::default()
    };
    Rig::new(shards, retry_options, retry)
}

fn response(outcome: AttemptOutcome, took_ms: u64, rng: &mut SimRng) -> Response {
    Response {
        outcome,
        took_ms,
        has_followers: false,
        no_retry: None,
        random: rng.below(u64::MAX),
    }
}

/// Every request takes two connections of a pool, so a full pool is a deadlock until its timeout.
#[derive(Default)]
struct Pool {
    size: usize,
    ends_ms: Vec<u64>,
    stalled_until_ms: u64,
    stalls: u32,
}

impl Pool {
    fn is_served(&mut self, now_ms: u64) -> bool {
        self.ends_ms.retain(|end_ms| *end_ms > now_ms);
        if now_ms >= self.stalled_until_ms && self.ends_ms.len() + 1 >= self.size {
            self.stalled_until_ms = now_ms + TIMEOUT_MS;
            self.stalls += 1;
        }
        let is_served = now_ms >= self.stalled_until_ms;
        self.ends_ms.extend(is_served.then_some(now_ms + WORK_MS));
        is_served
    }
}

#[test]
fn a_handler_that_its_load_stalls_gets_one_quick_recovery() {
    for (shards, size) in [(1, 15), (2, 15), (4, 10), (1, 25)] {
        let mut rng = SimRng::stream(1, 0);
        let mut rig = rig(shards, true);
        rig.tick_ms = 50;
        let mut pool = Pool {
            size,
            ..Pool::default()
        };
        let mut waiting = 0;
        while rig.now_ms <= 15_000 || waiting > 0 {
            let now_ms = rig.now_ms;
            let arrivals = match now_ms {
                15_000 => 1_200,
                _ => usize::from(now_ms < 15_000 && now_ms.is_multiple_of(100)),
            };
            (0..arrivals).for_each(|_| rig.receive());
            rig.tick(true, |_| match pool.is_served(now_ms) {
                true => response(AttemptOutcome::Delivered, WORK_MS, &mut rng),
                false => response(
                    AttemptOutcome::retry(AttemptCause::Timeout),
                    TIMEOUT_MS,
                    &mut rng,
                ),
            });
            let delivered = rig
                .attempts
                .drain(..)
                .filter(|own| own.verdict == Verdict::Delivered);
            waiting = waiting + arrivals - delivered.count();
            assert!(now_ms < 240_000, "{shards} {size}: {waiting} hooks wait");
        }
        assert_eq!(pool.stalls, 2, "{shards} {size}");
    }
}

#[test]
fn events_that_always_fail_get_the_added_tries_of_one_opening() {
    let failed_runs = |adds_tries| {
        let mut rng = SimRng::stream(1, 0);
        let mut rig = rig(1, adds_tries);
        (0..6).for_each(|_| rig.receive());
        while rig.now_ms < 840_000 {
            if rig.now_ms % 20_000 == 10_000 {
                rig.receive();
            }
            rig.tick(true, |hook| match hook {
                ..6 => response(
                    AttemptOutcome::retry(AttemptCause::Status(500)),
                    1,
                    &mut rng,
                ),
                _ => response(AttemptOutcome::Delivered, 1, &mut rng),
            });
        }
        rig.attempts.iter().filter(|own| own.hook < 6).count()
    };
    let without = failed_runs(false);
    let with = failed_runs(true);
    assert!(with <= without + 6, "{with} against {without}");
}
