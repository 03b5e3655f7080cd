//! Adaptive pacing and configured rates, with the real dispatcher in virtual time.

use ankusa_runtime::metrics::PaceLimit;

use super::super::{AttemptCause, AttemptOutcome, BreakerState};
use super::limited::Limit::{Bucket, Concurrency, Queue, Window};
use super::limited::Refuses::{Hang, RetryAfter, Status};
use super::limited::{Limit, Limiter, Refuses};
use super::pacing_rig::{DEFAULTS, Node, SINK, Settings};
use crate::ReplayId;

fn on(cores: usize) -> Settings {
    Settings { cores, ..DEFAULTS }
}

fn healthy(latency_ms: u64) -> Limiter {
    Limiter::new(Limit::None, Status(429), latency_ms)
}

/// Releases a backlog at once to each consumer, given as its limit, latency and backlog. It must
/// receive 80 % of what it can take, with at most two requests per hook and no dead letter.
fn check_consumers(refuses: Refuses, consumers: &[(Limit, u64, usize)]) {
    let mut failures = Vec::new();
    for (seed, &(limit, latency_ms, hooks)) in (1..).zip(consumers) {
        // A large backlog runs only once, to keep the test short.
        for (cores, is_auto) in [(4, false), (1, false), (2, true)]
            .into_iter()
            .take(1 + usize::from(hooks <= 1_000) + usize::from(hooks <= 400))
        {
            let limiter = Limiter::new(limit, refuses, latency_ms);
            let best_ms = limiter.best_ms(hooks);
            let node = Node::new(
                seed,
                limiter,
                Settings {
                    is_auto,
                    ..on(cores)
                },
            );
            // The backlog meets a fixed window at any point.
            node.run_ms((seed * 370 + cores as u64 * 110) % 1_000);
            node.accept(hooks);
            let share = best_ms / node.drain() as f64;
            let (requests, dead) = (node.requests() as f64 / hooks as f64, node.dead());
            let result = format!(
                "{limit:?} {refuses:?}, {latency_ms} ms, {cores} cores, auto {is_auto}: \
                 {share:.2} of its limit, {requests:.2} requests per hook, {dead} dead"
            );
            println!("{result}");
            if share < 0.8 || requests > 2.0 || dead > 0 {
                failures.push(result);
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

const CONSUMERS: &[(Limit, u64, usize)] = &[
    (Bucket(2.0, 1.0), 5, 100),
    (Bucket(2.0, 2.0), 1_200, 100),
    (Bucket(20.0, 1.0), 5, 600),
    (Bucket(20.0, 20.0), 5, 200),
    (Bucket(20.0, 20.0), 500, 500),
    (Bucket(2_000.0, 100.0), 2, 8_000),
    (Window(2, 1_000), 5, 150),
    (Window(20, 1_000), 5, 400),
    (Window(20, 1_000), 500, 500),
    (Window(2_000, 1_000), 5, 8_000),
    (Window(120, 60_000), 50, 600),
    (Concurrency(1), 50, 300),
    (Concurrency(4), 200, 200),
    (Concurrency(4), 1_200, 100),
    (Concurrency(10), 20, 2_000),
    (Concurrency(20), 1_000, 400),
];

#[test]
fn consumer_that_answers_429_gets_most_of_its_limit() {
    check_consumers(Status(429), CONSUMERS);
}

#[test]
fn consumer_that_answers_503_gets_most_of_its_limit() {
    check_consumers(Status(503), CONSUMERS);
}

#[test]
fn consumer_that_sends_retry_after_gets_most_of_its_limit() {
    let consumers = [
        (Bucket(2.0, 1.0), 5, 200),
        (Bucket(2.0, 2.0), 5, 200),
        (Bucket(7.0, 1.0), 20, 600),
        (Bucket(20.0, 1.0), 5, 2_000),
        (Bucket(20.0, 5.0), 70, 2_000),
        (Bucket(20.0, 20.0), 5, 200),
        (Bucket(2_000.0, 2_000.0), 5, 10_000),
        (Window(2, 1_000), 5, 200),
        (Window(20, 1_000), 5, 800),
        (Window(20, 1_000), 500, 1_500),
        (Window(100, 1_000), 20, 5_000),
        (Window(120, 60_000), 50, 600),
        (Concurrency(1), 500, 200),
        (Concurrency(4), 200, 1_000),
    ];
    check_consumers(RetryAfter, &consumers);
}

#[test]
fn consumer_that_times_out_gets_most_of_its_limit() {
    let consumers = [
        (Bucket(2.0, 1.0), 5, 400),
        (Bucket(20.0, 1.0), 5, 2_400),
        (Bucket(20.0, 20.0), 5, 1_500),
        (Window(20, 1_000), 5, 1_500),
        (Bucket(20.0, 20.0), 500, 1_500),
        (Concurrency(1), 50, 1_000),
        (Concurrency(4), 200, 1_000),
        (Queue(1), 100, 600),
        (Queue(1), 500, 400),
        (Queue(2), 200, 800),
        (Queue(4), 400, 800),
    ];
    check_consumers(Hang, &consumers);
}

#[test]
fn consumer_with_a_short_listen_queue_gets_most_of_its_limit() {
    let consumers = [
        (6, 250, 300),
        (6, 50, 1_000),
        (1, 250, 300),
        (2, 100, 600),
        (6, 1_000, 200),
        (16, 250, 300),
    ];
    check_consumers(
        Hang,
        &consumers.map(|(queue, ms, hooks)| (Limit::Listen(queue), ms, hooks)),
    );
}

#[test]
fn consumer_that_fails_at_random_is_not_slowed() {
    for (seed, cores) in [(1, 1), (2, 4), (3, 2)] {
        let settings = Settings {
            attempts_max: 84,
            ..on(cores)
        };
        let node = Node::new(seed, healthy(200), settings);
        node.consumer.failing_percent.set(30);
        node.accept(5_500);
        // Full speed is 160 hooks per second.
        let share = node.run_ms(30_000) as f64 / (30.0 * 160.0);
        println!("30 % random 503s, {cores} cores: {share:.2} of full speed");
        assert!(share >= 0.8, "seed {seed}: {share}");
        assert_eq!(node.dead(), 0);
    }
}

#[test]
fn full_speed_returns_after_a_pause_or_a_period_of_timeouts() {
    let pause = AttemptOutcome::Retry {
        cause: AttemptCause::Status(503),
        retry_after_ms: Some(5_000),
    };
    for (outage, outage_ms) in [
        (pause, 1_000),
        (AttemptOutcome::retry(AttemptCause::Timeout), 7_000),
    ] {
        let settings = Settings {
            attempts_max: 84,
            ..on(2)
        };
        let node = Node::new(15, healthy(200), settings);
        node.accept(5_000);
        node.run_ms(2_000);
        node.consumer.outage.set(Some(outage));
        node.run_ms(outage_ms);
        node.consumer.outage.set(None);
        let is_at_full_speed = (0..25).any(|_| node.run_ms(1_000) > 140);
        assert!(is_at_full_speed, "{outage:?}");
    }
}

#[test]
fn light_traffic_after_a_burst_catches_up() {
    for cores in [1, 3] {
        let node = Node::new(
            1,
            Limiter::new(Bucket(20.0, 20.0), Status(429), 5),
            on(cores),
        );
        for _ in 0..3 {
            node.accept(60);
            for tick in 0..300 {
                node.accept(1);
                node.run_ms(200);
                assert!(tick < 25 || node.pace().due == 0, "tick {tick}");
            }
        }
        assert_eq!((node.consumer.delivered.get(), node.dead()), (1_080, 0));
    }
}

#[test]
fn lifted_limit_returns_the_sink_to_full_speed() {
    for (limit, refuses, within_ms) in [
        (Bucket(2.0, 2.0), Status(429), 15_000),
        (Bucket(20.0, 20.0), Status(503), 5_000),
        (Bucket(20.0, 20.0), RetryAfter, 35_000),
        (Concurrency(2), Status(429), 10_000),
    ] {
        let node = Node::new(2, Limiter::new(limit, refuses, 100), on(2));
        node.accept(6_000);
        node.run_ms(20_000);
        node.consumer.limiter.borrow_mut().limit = Limit::None;
        node.run_ms(within_ms);
        let delivered = node.run_ms(1_000);
        assert!(delivered > 290, "{limit:?} {refuses:?}: {delivered}");
        node.drain();
        node.run_ms(150_000);
        node.accept(1);
        node.drain();
        assert!(!node.is_pacing(), "{limit:?} {refuses:?}");
    }
}

#[test]
fn bad_hooks_become_dead_letters_and_do_not_slow_the_others() {
    for (cores, latency_ms, every) in [(1, 10, 100), (4, 10, 20), (2, 500, 50)] {
        let settings = Settings {
            attempts_max: 3,
            ..on(cores)
        };
        let node = Node::new(3, healthy(latency_ms), settings);
        let bad = (0..3_000).filter(|hook| hook % every == 7 || hook / 4 == 200);
        node.consumer.bad.borrow_mut().extend(bad);
        node.accept(3_000);
        node.run_ms(latency_ms * 3_000 / 32 * 11 / 10);
        let bad = node.consumer.bad.borrow().len();
        assert_eq!(node.consumer.delivered.get(), 3_000 - bad, "{cores} cores");
        // Without further successes, the open breaker would hold the bad hooks.
        for _ in 0..600 {
            node.accept(1);
            node.run_ms(100);
        }
        node.run_ms(1_000);
        assert_eq!(
            (node.consumer.delivered.get(), node.dead()),
            (3_600 - bad, bad)
        );
    }
}

#[test]
fn bad_hooks_become_dead_letters_while_the_consumer_is_overloaded() {
    let limiter = Limiter::new(Bucket(20.0, 5.0), Status(503), 5);
    let node = Node::new(
        4,
        limiter,
        Settings {
            attempts_max: 3,
            ..on(2)
        },
    );
    node.consumer.bad.borrow_mut().extend([3, 50, 51, 200]);
    node.accept(1_300);
    assert!(node.run_ms(60_000) > 960);
    assert_eq!(node.dead(), 4);
}

#[test]
fn lone_bad_hook_becomes_a_dead_letter() {
    for earlier_hooks in [0, 1] {
        let node = Node::new(
            5,
            healthy(5),
            Settings {
                attempts_max: 3,
                ..DEFAULTS
            },
        );
        node.accept(earlier_hooks);
        node.run_ms(100);
        node.consumer.bad.borrow_mut().insert(earlier_hooks);
        node.accept(1);
        node.run_ms(10_000);
        assert_eq!(node.dead(), 1);
        assert!(earlier_hooks > 0 || node.requests() == 3);
    }
}

#[test]
fn outage_opens_the_breaker_and_ends_with_a_ramp() {
    for (cause, opens_ms) in [
        (AttemptCause::Connect, 100),
        (AttemptCause::Status(503), 6_000),
        (AttemptCause::Status(429), 80_000),
    ] {
        let node = Node::new(
            6,
            healthy(50),
            Settings {
                attempts_max: 84,
                ..on(2)
            },
        );
        node.accept(100);
        node.drain();
        node.consumer.outage.set(Some(AttemptOutcome::retry(cause)));
        node.accept(1_000);
        node.run_ms(opens_ms);
        assert_ne!(
            node.shards[0].1.breaker(SINK),
            BreakerState::Closed,
            "{cause}"
        );
        node.run_ms(20_000);
        assert!(node.requests() < 100 + 100, "{cause}: {}", node.requests());
        node.consumer.outage.set(None);
        while node.run_ms(10) == 0 {}
        assert_ramps_up(&node);
        node.drain();
        assert_eq!(node.dead(), 0);
    }
}

/// The consumer takes 50 ms per hook, so full speed is about 640 hooks per second.
fn assert_ramps_up(node: &Node) {
    let first = node.run_ms(100);
    assert!((1..10).contains(&first), "{first}");
    assert_eq!(node.pace().limited_by(), Some(PaceLimit::Ramp));
    node.run_ms(900);
    let later = node.run_ms(500);
    assert!(later > 290, "{later}");
}

#[test]
fn resume_replay_and_restart_ramp_up() {
    let node = Node::with_backlog(7, healthy(50), on(2), 1_000);
    assert_ramps_up(&node);
    node.drain();

    node.each(|shard| assert!(shard.set_paused(SINK, true)));
    node.accept(1_000);
    node.run_ms(20_000);
    node.each(|shard| assert!(shard.set_paused(SINK, false)));
    assert_ramps_up(&node);
    node.drain();

    node.run_ms(20_000);
    node.store(1_000, |shard, seq| shard.replayed(seq, SINK, ReplayId(7)));
    assert_ramps_up(&node);
    assert!(!node.is_pacing());
}

#[test]
fn healthy_sink_is_never_paced() {
    let node = Node::new(8, healthy(10), on(4));
    node.accept(3_000);
    for _ in 0..100 {
        node.run_ms(10);
        assert!(!node.is_pacing());
    }
    assert_eq!(node.consumer.delivered.get(), 3_000);
}

#[test]
fn occasional_failure_sets_no_limit() {
    for cause in [
        AttemptCause::Timeout,
        AttemptCause::Status(429),
        AttemptCause::Status(503),
    ] {
        let node = Node::new(8, healthy(10), on(2));
        for tick in 1..=600 {
            let failure = (tick % 50 == 0).then_some(AttemptOutcome::retry(cause));
            node.consumer.outage.set(failure);
            node.accept(1);
            node.run_ms(1);
            node.consumer.outage.set(None);
            node.run_ms(49);
            let pace = node.pace();
            assert_eq!((pace.rate_limit(), pace.concurrency_limit()), (None, 32));
        }
        node.drain();
        assert_eq!(node.dead(), 0);
    }
}

#[test]
fn without_pacing_overload_opens_the_breaker_and_uses_attempts() {
    let limiter = Limiter::new(Bucket(20.0, 20.0), Status(429), 0);
    let node = Node::new(
        9,
        limiter,
        Settings {
            pacing: false,
            ..DEFAULTS
        },
    );
    node.accept(200);
    assert_eq!(node.run_ms(20_000), 20);
    assert_ne!(node.shards[0].1.breaker(SINK), BreakerState::Closed);
    assert!(node.dead() > 0);
}

#[test]
fn rate_applies_evenly_to_all_cores_and_to_retries() {
    for (rate, seconds) in [(0.5, 200), (20.0, 10), (2_000.0, 1)] {
        for (cores, pacing) in [(1, true), (3, false), (8, true)] {
            let settings = Settings {
                rate: Some((rate, 1)),
                pacing,
                attempts_max: 84,
                ..on(cores)
            };
            let node = Node::new(10, healthy(5), settings);
            let expected = rate * seconds as f64;
            node.consumer.bad.borrow_mut().insert(4);
            node.accept(2 * expected as usize);
            node.run_ms(seconds * 1_000);
            let requests = node.consumer.requests.borrow();
            let case = format!("{rate} per second on {cores} cores: {}", requests.len());
            assert!(
                (requests.len() as f64 / expected - 1.0).abs() < 0.03,
                "{case}"
            );
            assert!(
                requests.iter().filter(|(_, hook)| *hook == 4).count() > 1,
                "{case}"
            );
            for four in requests.windows(4) {
                assert!(
                    (four[3].0 - four[0].0) as f64 >= 3_000.0 / rate - 3.0,
                    "{case}"
                );
            }
            for core in 0..cores {
                let share = requests
                    .iter()
                    .filter(|(_, hook)| hook % cores == core)
                    .count();
                assert!(
                    share as f64 > 0.7 * expected / cores as f64,
                    "{case}: core {core}"
                );
            }
            assert_eq!(node.pace().limited_by(), Some(PaceLimit::Rate), "{case}");
        }
    }
}

#[test]
fn burst_is_available_after_an_idle_period_and_a_reload_applies_at_once() {
    let settings = |rate| Settings { rate, ..on(3) };
    let node = Node::new(11, healthy(5), settings(Some((0.1, 10))));
    node.run_ms(200_000);
    node.accept(500);
    assert_eq!(node.run_ms(1_000), 10);
    assert_eq!(node.pace().drain_ms(), Some(4_900_000));
    node.reload(settings(Some((50.0, 1))));
    assert!((98..=104).contains(&node.run_ms(2_000)));
    node.reload(settings(None));
    assert!(node.drain() < 100);
}

#[test]
fn concurrency_applies_to_all_cores_and_is_reported() {
    let node = Node::new(
        12,
        healthy(100),
        Settings {
            concurrency: 3,
            ..on(4)
        },
    );
    node.accept(900);
    node.run_ms(10_000);
    assert_eq!(node.consumer.inflight_max.get(), 3);
    assert_eq!(node.pace().limited_by(), Some(PaceLimit::Concurrency));
    assert!((17_000..23_000).contains(&node.pace().drain_ms().unwrap()));
}

#[test]
fn wait_for_a_token_or_a_retry_after_is_reported() {
    let no_token = AttemptOutcome::NotMade {
        cause: AttemptCause::Token,
        again_ms: 5_000,
    };
    let retry_after = AttemptOutcome::Retry {
        cause: AttemptCause::Status(429),
        retry_after_ms: Some(60_000),
    };
    for (outage, limit) in [
        (no_token, PaceLimit::Token),
        (retry_after, PaceLimit::Overload),
    ] {
        for hooks in [1, 10] {
            let rate = Some((100.0, 1));
            let node = Node::new(14, healthy(5), Settings { rate, ..on(2) });
            node.accept(1);
            node.drain();
            node.consumer.outage.set(Some(outage));
            node.accept(hooks);
            node.run_ms(12_000);
            let pace = node.pace();
            assert_eq!((pace.limited_by(), pace.drain_ms()), (Some(limit), None));
            node.consumer.outage.set(None);
            node.drain();
            let pace = node.pace();
            assert_eq!((pace.limited_by(), pace.drain_ms()), (None, Some(0)));
        }
    }
}

#[test]
fn overload_is_reported_and_turning_pacing_off_ends_it() {
    let node = Node::new(13, Limiter::new(Bucket(20.0, 20.0), Status(429), 5), on(2));
    node.accept(1_000);
    node.run_ms(10_000);
    let pace = node.pace();
    assert_eq!(pace.limited_by(), Some(PaceLimit::Overload));
    assert!(
        (15.0..30.0).contains(&pace.rate_limit().unwrap()),
        "{pace:?}"
    );
    assert!(
        (33_000..48_000).contains(&pace.drain_ms().unwrap()),
        "{pace:?}"
    );
    node.consumer.limiter.borrow_mut().limit = Limit::None;
    node.reload(Settings {
        pacing: false,
        ..on(2)
    });
    node.run_ms(300);
    assert_eq!((node.pace().due, node.pace().rate_limit()), (0, None));
}
