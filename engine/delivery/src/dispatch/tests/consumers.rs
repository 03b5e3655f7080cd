//! Several shards delivering to one misbehaving consumer, in simulated time with default settings.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_runtime::metrics::{MetricsConfig, Registry};
use ankusa_wal::sim::{SimRng, SimWorld};
use ankusa_wal::state::RowId;
use ankusa_wal::{DeliveryState, Seq, SinkName, SinkNo};

use super::super::{
    Attempt, AttemptCause, AttemptOutcome, BreakerState, Dispatch, Limits, Plan, RetryPolicy,
    SinkHealth, SinkTable, Target,
};
use super::driving::FakeBacklog;
use crate::ReplayId;
use crate::dispatch::scheduler::Rows as _;
use crate::dispatch::scheduler::Scheduler;
use crate::sinks::answer::judge_by_table as judge;

const SINK: SinkNo = SinkNo(0);
const PERIOD_MS: u64 = 30_000;
const TIMEOUT_MS: u64 = 5_000;
const CONCURRENCY: u32 = 8;

struct Consumer {
    world: SimWorld,
    health: Arc<SinkHealth>,
    /// The response to each hook, by its number.
    responses: RefCell<Vec<AttemptOutcome>>,
    /// The response to every hook, while it is set.
    outage: Cell<Option<AttemptOutcome>>,
    requests: Cell<u32>,
}

/// The consumer as one configuration names it.
#[derive(Clone)]
struct Endpoint(Rc<Consumer>, u64);

impl Target for Endpoint {
    fn deliver<'a>(&'a self, envelope: &'a [u8], _: Option<ReplayId>) -> Attempt<'a> {
        let consumer = &self.0;
        consumer.requests.set(consumer.requests.get() + 1);
        let hook = usize::from_le_bytes(envelope.try_into().unwrap());
        let outcome = consumer
            .outage
            .get()
            .unwrap_or(consumer.responses.borrow()[hook]);
        Box::pin(async move {
            if outcome == AttemptOutcome::retry(AttemptCause::Timeout) {
                std::future::pending::<()>().await;
            }
            consumer.world.sleep_us(1_000).await;
            outcome
        })
    }

    fn health(&self) -> Option<Arc<SinkHealth>> {
        Some(Arc::clone(&self.0.health))
    }

    fn fingerprint(&self) -> u64 {
        self.1
    }
}

impl SinkTable for Endpoint {
    fn plan(&self, _: &SinkName) -> Option<Plan> {
        Some(Plan {
            target: Rc::new(self.clone()),
            concurrency: CONCURRENCY,
            retry: RetryPolicy::default(),
            timeout_ms: TIMEOUT_MS,
            paused: false,
            label: Default::default(),
        })
    }
}

struct Node {
    consumer: Rc<Consumer>,
    shards: Vec<(FakeBacklog, Dispatch<FakeBacklog>)>,
}

impl Node {
    fn new(seed: u64, cores: usize) -> Node {
        let consumer = Rc::new(Consumer {
            world: SimWorld::new(seed),
            health: Arc::default(),
            responses: RefCell::default(),
            outage: Cell::new(None),
            requests: Cell::new(0),
        });
        let registry = Registry::new(MetricsConfig {
            cores,
            ..MetricsConfig::default()
        });
        let shard = |core| {
            let backlog = FakeBacklog::default();
            let table = Rc::new(Endpoint(Rc::clone(&consumer), 0));
            let metrics = Rc::new(registry.core(core).unwrap());
            let host = consumer.world.host();
            let dispatch = Dispatch::new(host, backlog.clone(), table, Limits::default(), metrics);
            dispatch.start();
            (backlog, dispatch)
        };
        let shards = (0..cores).map(shard).collect();
        Node { consumer, shards }
    }

    /// Accepts `count` hooks that the consumer answers with `response`, spread over the shards.
    fn accept(&self, count: usize, response: AttemptOutcome) {
        let mut responses = self.consumer.responses.borrow_mut();
        for _ in 0..count {
            let hook = responses.len();
            responses.push(response);
            let (backlog, dispatch) = &self.shards[hook % self.shards.len()];
            backlog.put(hook as u32, SINK.0, 0, 0);
            dispatch.durable(Seq(hook as u64));
        }
    }

    fn run_ms(&self, ms: u64) {
        self.consumer.world.run_for(Duration::from_millis(ms));
    }

    fn count(&self, state: DeliveryState) -> usize {
        let row = |hook: usize| self.shards[hook % self.shards.len()].0.row(hook as u32);
        let hooks = 0..self.consumer.responses.borrow().len();
        hooks.filter(|hook| row(*hook).state == state).count()
    }

    fn delivered(&self) -> usize {
        self.count(DeliveryState::Delivered)
    }

    fn reload(&self, fingerprint: u64) {
        for (_, dispatch) in &self.shards {
            dispatch.set_table(Rc::new(Endpoint(Rc::clone(&self.consumer), fingerprint)));
        }
    }
}

fn status(status: u16) -> AttemptOutcome {
    judge(status, None, 0)
}

#[test]
fn fewer_bad_hooks_than_the_limit_never_delay_good_ones() {
    let broken = [
        AttemptCause::Timeout,
        AttemptCause::Protocol,
        AttemptCause::Broker,
    ]
    .map(AttemptOutcome::retry);
    for bad in [302, 404, 409, 429, 500, 503]
        .map(status)
        .into_iter()
        .chain(broken)
    {
        let node = Node::new(1, 2);
        node.accept(4, bad);
        for round in 1..=5 {
            node.run_ms(20_000);
            node.accept(3, status(200));
            node.run_ms(10);
            assert_eq!(node.delivered(), 3 * round, "{bad:?}");
        }
    }
}

#[test]
fn any_mix_of_bad_hooks_delays_good_ones_by_one_period_at_most() {
    for seed in 0..8 {
        let mut rng = SimRng::stream(seed, 0);
        let node = Node::new(seed, 1 + seed as usize % 4);
        let mut good = 0;
        for _ in 0..4 {
            for _ in 0..rng.between(1, 6) {
                let bad = [401, 404, 500, 502, 503][rng.below(5) as usize];
                node.accept(rng.below(40) as usize, status(bad));
                node.run_ms(rng.below(20));
                if rng.below(2) == 0 {
                    node.accept(1, status(200));
                    good += 1;
                }
            }
            node.run_ms(PERIOD_MS + 500);
            assert_eq!(node.delivered(), good, "seed {seed}");
            node.run_ms(rng.below(100_000));
        }
    }
}

#[test]
fn retries_that_hang_leave_connections_for_new_hooks() {
    let node = Node::new(1, 1);
    node.accept(30, AttemptOutcome::retry(AttemptCause::Timeout));
    node.run_ms(3 * PERIOD_MS);
    for round in 1..=30 {
        node.accept(1, status(200));
        node.run_ms(10);
        assert_eq!(node.delivered(), round);
        node.run_ms(1_700);
    }
}

#[test]
fn missing_route_costs_five_dead_letters_on_any_number_of_cores() {
    for (code, cores, outage_ms) in [
        (404, 1, 4_000),
        (403, 2, 4_000),
        (401, 16, 200_000),
        (410, 4, 200_000),
    ] {
        let node = Node::new(2, cores);
        node.consumer.outage.set(Some(status(code)));
        node.accept(100, status(200));
        node.run_ms(outage_ms);
        node.consumer.outage.set(None);
        node.run_ms(PERIOD_MS);
        assert_eq!(
            (node.count(DeliveryState::Dead), node.delivered()),
            (5, 95),
            "{code}"
        );
    }
}

#[test]
fn unreachable_or_overloaded_sink_gets_only_probes() {
    for outage in [AttemptOutcome::retry(AttemptCause::Connect), status(429)] {
        let node = Node::new(3, 2);
        node.consumer.outage.set(Some(outage));
        node.accept(200, status(200));
        node.run_ms(1_000);
        node.consumer.requests.set(0);
        // Each shard probes after 30, 90 and 210 s.
        node.run_ms(220_000);
        assert_eq!(node.consumer.requests.get(), 2 * 3, "{outage:?}");
    }
}

#[test]
fn failing_sink_gets_each_hook_once_and_a_success_reaches_every_shard() {
    let node = Node::new(4, 4);
    node.consumer.outage.set(Some(status(503)));
    node.accept(200, status(200));
    node.run_ms(220_000);
    // The probes after 90 and 210 s are the only second attempts.
    assert_eq!(node.consumer.requests.get(), 200 + 4 * 2);
    node.consumer.outage.set(None);
    node.accept(1, status(200));
    node.run_ms(300);
    assert_eq!(node.delivered(), 201);
}

#[test]
fn retry_after_pauses_every_shard_for_that_long() {
    for code in [429, 503] {
        let node = Node::new(5, 3);
        node.consumer.outage.set(Some(judge(code, Some(b"2"), 0)));
        node.accept(1, status(200));
        node.run_ms(10);
        node.consumer.outage.set(None);
        node.accept(20, status(200));
        node.run_ms(1_980);
        assert_eq!(node.consumer.requests.get(), 1);
        node.run_ms(50);
        assert_eq!(node.delivered(), 21);
    }
}

#[test]
fn repeated_retry_after_neither_opens_the_breaker_nor_exhausts_attempts() {
    let node = Node::new(6, 2);
    node.consumer.outage.set(Some(judge(429, Some(b"1"), 0)));
    node.accept(10, status(200));
    node.run_ms(300_000);
    assert_eq!(node.shards[0].1.breaker(SINK), BreakerState::Closed);
    node.consumer.outage.set(None);
    node.run_ms(1_050);
    assert_eq!(node.delivered(), 10);
}

#[test]
fn retry_now_and_a_changed_sink_end_every_wait() {
    let retry_now = |node: &Node| {
        node.shards
            .iter()
            .for_each(|(_, shard)| shard.retry_now(SINK))
    };
    let actions: [fn(&Node); 2] = [retry_now, |node| node.reload(1)];
    let waits = [
        (20, AttemptOutcome::retry(AttemptCause::Connect)),
        (20, judge(429, Some(b"3600"), 0)),
        (2, status(500)),
    ];
    for action in actions {
        for (hooks, outage) in waits {
            let node = Node::new(7, 2);
            node.consumer.outage.set(Some(outage));
            node.accept(hooks, status(200));
            node.run_ms(100_000);
            node.consumer.outage.set(None);
            node.reload(0);
            node.run_ms(20);
            assert_eq!(node.delivered(), 0, "an unchanged sink keeps waiting");
            action(&node);
            node.run_ms(20);
            assert_eq!(node.delivered(), hooks, "{outage:?}");
        }
    }
}

#[test]
fn timeouts_of_the_old_url_do_not_open_the_breaker_of_the_new_one() {
    let node = Node::new(8, 1);
    node.consumer
        .outage
        .set(Some(AttemptOutcome::retry(AttemptCause::Timeout)));
    node.accept(CONCURRENCY as usize, status(200));
    node.run_ms(10);
    node.consumer.outage.set(None);
    node.reload(1);
    node.run_ms(TIMEOUT_MS + 500);
    assert_eq!(node.delivered(), CONCURRENCY as usize);
}

#[test]
fn retry_now_keeps_the_due_times_of_other_sinks() {
    let (mut scheduler, table) = (
        Scheduler::new(Limits::default(), 0),
        super::Table::default(),
    );
    for row in 0..300 {
        table.put(row, row as u16 % 3, 10);
        scheduler.set_sink(table.facts(RowId(row)).unwrap().sink, super::live(0));
        scheduler.add(RowId(row), 1_000 + u64::from(row) * 500, 0, &table);
    }
    scheduler.retry_now(SinkNo(0), 0);
    assert!(scheduler.advance(0, &table, 50));
    scheduler.retry_now(SinkNo(1), 0);
    for (now_ms, ready) in [
        (1_900, [100, 100, 0]),
        (2_100, [100, 100, 1]),
        (160_000, [100; 3]),
    ] {
        while scheduler.advance(now_ms, &table, 50) {}
        assert_eq!(
            [0, 1, 2].map(|sink| scheduler.sink_load(SinkNo(sink)).0),
            ready
        );
    }
}
