//! Senders with endless backlogs, and one consumer whose workers share a queue.

#![allow(clippy::unwrap_used)]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use ankusa_wal::sim::SimRng;

use super::{AutoLimit, Sample};

const FIXED: u32 = 32;

#[derive(Clone, Copy, Debug)]
struct Case {
    senders: usize,
    /// The time between the starts of two senders.
    stagger_ms: u64,
    workers: usize,
    seconds: u64,
    /// The processing time, from the current time and a random number below 100.
    work_ms: fn(u64, u64) -> u64,
}

/// The highest number of requests in flight in each second.
fn levels(case: Case, seed: u64) -> Vec<u32> {
    let mut rng = SimRng::stream(seed, 0);
    let mut senders = Vec::from_iter((0..case.senders).map(|_| (AutoLimit::default(), 0)));
    let mut free_at_ms = BinaryHeap::from(vec![Reverse(0); case.workers]);
    // By time and number: the sender, and when its request began.
    let mut events = BTreeMap::from_iter(
        (0..case.senders).map(|at| ((at as u64 * case.stagger_ms, at), (at, None))),
    );
    let mut number = case.senders;
    let mut levels = vec![0; case.seconds as usize];
    while let Some(((now_ms, _), (at, began_ms))) = events.pop_first()
        && let Some(peak) = levels.get_mut(now_ms as usize / 1000)
    {
        let (search, level) = &mut senders[at];
        let mut limit = FIXED;
        if let Some(began_ms) = began_ms {
            let sample = Sample {
                took_ms: Some(now_ms.saturating_sub(began_ms)),
                level: *level,
                has_backlog: true,
                initial: FIXED,
                max: 1024,
            };
            limit = search.update(sample, now_ms);
            *level -= 1;
        }
        while *level < limit {
            let end_ms =
                now_ms.max(free_at_ms.pop().unwrap().0) + (case.work_ms)(now_ms, rng.below(100));
            free_at_ms.push(Reverse(end_ms));
            events.insert((end_ms, number), (at, Some(now_ms)));
            number += 1;
            *level += 1;
        }
        *peak = senders
            .iter()
            .map(|(_, level)| *level)
            .sum::<u32>()
            .max(*peak);
    }
    levels
}

#[test]
fn several_senders_queue_less_than_with_the_fixed_limit() {
    let times: [fn(u64, u64) -> u64; 3] = [
        |_, random| 50 + random,
        |_, random| if random < 95 { 50 } else { 1_000 },
        |_, random| if random < 50 { 2 } else { 200 },
    ];
    for work_ms in times {
        for (senders, workers, stagger_ms) in
            [(3, 4, 0), (3, 10, 3_000), (3, 20, 40_000), (5, 10, 3_000)]
        {
            let case = Case {
                senders,
                stagger_ms,
                workers,
                seconds: 600,
                work_ms,
            };
            let mut levels = levels(case, 1);
            levels.sort_unstable();
            let fixed = FIXED * senders as u32;
            assert!(
                levels[levels.len() * 95 / 100] <= fixed,
                "{case:?}: {levels:?}"
            );
            // A sender that starts behind the queue of the others needs a round to find it.
            assert!(
                levels[levels.len() - 1] <= fixed + FIXED / 2,
                "{case:?}: {levels:?}"
            );
        }
    }
}

#[test]
fn a_consumer_that_becomes_slower_without_a_queue_gets_more_requests() {
    // Responses this fast do not raise the ceiling far before they slow down.
    let work_ms = |now_ms, random| if now_ms < 10 { 5 } else { 200 + random };
    let case = Case {
        senders: 1,
        stagger_ms: 0,
        workers: 200,
        seconds: 60,
        work_ms,
    };
    let levels = levels(case, 1);
    assert!(
        levels[5] <= FIXED && levels[55..].iter().any(|level| *level >= 200),
        "{levels:?}"
    );
}
