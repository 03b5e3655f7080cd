//! `concurrency: auto`, with the real dispatcher in virtual time.

use ankusa_runtime::metrics::PaceLimit;

use super::limited::Refuses::Status;
use super::limited::{Limit, Limiter};
use super::pacing_rig::{DEFAULTS, Node, Settings};

fn node(limit: Limit, cores: usize) -> Node {
    let settings = Settings {
        cores,
        is_auto: true,
        attempts_max: 10,
        ..DEFAULTS
    };
    Node::new(1, Limiter::new(limit, Status(500), 100), settings)
}

/// The deliveries per second over `seconds`, and their mean response time in milliseconds.
fn measure(node: &Node, seconds: u32) -> (u32, u32) {
    let (mut delivered, mut busy_ms) = (0, 0);
    for _ in 0..10 * seconds {
        delivered += node.run_ms(100) as u32;
        busy_ms += 100 * node.consumer.inflight.get();
    }
    (delivered / seconds, busy_ms / delivered)
}

#[test]
fn a_slow_consumer_gets_the_full_rate_within_three_seconds() {
    let node = node(Limit::None, 4);
    for _ in 0..300 {
        node.accept(20);
        node.run_ms(10);
    }
    let delivered = node.consumer.delivered.get();
    assert!(delivered >= 5_400, "{delivered} of 6000");
}

#[test]
fn the_limit_follows_the_workers_and_the_response_time_of_the_consumer() {
    let node = node(Limit::Queue(50), 2);
    node.accept(14_000);
    for (workers, latency_ms, settle_ms) in [
        (50, 100, 0),
        (50, 400, 8_000),
        (8, 400, 40_000),
        (30, 100, 4_000),
    ] {
        *node.consumer.limiter.borrow_mut() = Limiter::new(
            Limit::Queue(workers as usize),
            Status(500),
            latency_ms.into(),
        );
        node.run_ms(settle_ms);
        let (rate, response_ms) = measure(&node, 10);
        assert!(
            rate * latency_ms >= 900 * workers && response_ms <= 2 * latency_ms,
            "{workers} workers of {latency_ms} ms: {rate} per second, {response_ms} ms"
        );
    }
}

#[test]
fn errors_take_a_rise_back() {
    let node = node(Limit::Concurrency(60), 1);
    node.accept(4_000);
    node.run_ms(5_000);
    let pace = node.pace();
    assert!((32..=60).contains(&pace.concurrency_limit()), "{pace:?}");
    assert_eq!(pace.limited_by(), Some(PaceLimit::Auto));
    node.drain();
    assert!(
        node.dead() == 0 && node.requests() < 4_200,
        "{}",
        node.requests()
    );
}

#[test]
fn one_sink_gets_at_most_a_quarter_of_the_deliveries_of_the_node() {
    let node = node(Limit::None, 1);
    node.accept(14_000);
    node.drain();
    assert_eq!(node.consumer.inflight_max.get(), 1024);
}
