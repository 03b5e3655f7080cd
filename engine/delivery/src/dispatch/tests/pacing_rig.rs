//! Dispatchers with pacing on several shards, delivering to a modelled consumer in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_limits::budget::Budgets;
use ankusa_runtime::metrics::{MetricsConfig, Registry};
use ankusa_wal::sim::{SimRng, SimWorld};
use ankusa_wal::state::RowId;
use ankusa_wal::{Delivery, DeliveryState, ReadError, Seq, SinkName, SinkNo};

use super::super::{
    Attempt, AttemptCause, AttemptOutcome, Dispatch, Limits, Plan, RetryPolicy, SinkHealth,
    SinkPace, SinkTable, Target,
};
use super::limited::{Answer, Limit, Limiter};
use crate::ReplayId;
use crate::dispatch::scheduler::RowFacts;
use crate::dispatch::scheduler::Rows;
use crate::dispatch::store::backlog::Backlog;

pub(super) const SINK: SinkNo = SinkNo(0);
const TIMEOUT_MS: u64 = 2_000;
/// The waits of a client whose connection attempts are dropped, up to its timeout.
const CONNECT_WAITS_MS: [u64; 3] = [1_000, 2_000, 2_000];

/// The rows of one shard, with their hook numbers. A row's id and seq are its position.
#[derive(Clone, Default)]
pub(super) struct Shelf(Rc<RefCell<Vec<(usize, Delivery)>>>, Rc<Cell<usize>>);

impl Rows for Shelf {
    fn facts(&self, row: RowId) -> Option<RowFacts> {
        let (_, row) = *self.0.borrow().get(row.0 as usize)?;
        (row.state == DeliveryState::Due).then_some(RowFacts {
            sink: SINK,
            bytes: 100,
            attempts: row.attempts.into(),
        })
    }
}

impl Backlog for Shelf {
    type Bytes = Vec<u8>;

    fn seq_of(&self, row: RowId) -> Option<Seq> {
        Some(Seq(row.0.into()))
    }

    fn due_rows(&self, seq: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64)) {
        each(RowId(seq.0 as u32), SINK, 0);
    }

    fn scan(&self, _: u32, end: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64)) -> Option<u32> {
        (0..end.0).for_each(|seq| self.due_rows(Seq(seq), each));
        None
    }

    fn next_seq(&self) -> Seq {
        Seq(self.0.borrow().len() as u64)
    }

    fn received_ms(&self, _: RowId) -> Option<u64> {
        None
    }

    fn due_since_ms(&self, _: RowId) -> Option<u64> {
        None
    }

    fn sink_name(&self, sink: SinkNo) -> Option<SinkName> {
        let [tenant, source, name] = [b"t", b"s", b"n"].map(|part| Box::from(&part[..]));
        Some(SinkName {
            sink,
            tenant,
            source,
            name,
        })
    }

    fn sinks(&self) -> Vec<SinkNo> {
        vec![SINK]
    }

    fn dead_count(&self) -> u64 {
        self.1.get() as u64
    }

    async fn read(&self, seq: Seq) -> Result<Vec<u8>, ReadError> {
        Ok(self.0.borrow()[seq.0 as usize].0.to_le_bytes().to_vec())
    }

    fn has_room(&self) -> bool {
        true
    }

    fn write(&self, delivery: Delivery) {
        (self.1).set(self.1.get() + usize::from(delivery.state == DeliveryState::Dead));
        self.0.borrow_mut()[delivery.seq.0 as usize].1 = delivery;
    }
}

/// The sink's configuration.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) cores: usize,
    pub(super) pacing: bool,
    pub(super) is_auto: bool,
    pub(super) rate: Option<(f64, u32)>,
    pub(super) concurrency: u32,
    pub(super) attempts_max: u32,
}

/// With one attempt, any overload response that counted would make a dead letter.
pub(super) const DEFAULTS: Settings = Settings {
    cores: 1,
    pacing: true,
    is_auto: false,
    rate: None,
    concurrency: 32,
    attempts_max: 1,
};

pub(super) struct Consumer {
    world: SimWorld,
    rng: RefCell<SimRng>,
    health: Arc<SinkHealth>,
    pub(super) limiter: RefCell<Limiter>,
    /// The hooks that always get 503.
    pub(super) bad: RefCell<BTreeSet<usize>>,
    /// The percentage of requests that get 503 at random.
    pub(super) failing_percent: Cell<u64>,
    /// The response to every request, while it is set.
    pub(super) outage: Cell<Option<AttemptOutcome>>,
    /// The time and the hook of each request.
    pub(super) requests: RefCell<Vec<(u64, usize)>>,
    pub(super) delivered: Cell<usize>,
    last_delivery_ms: Cell<u64>,
    pub(super) inflight: Cell<u32>,
    pub(super) inflight_max: Cell<u32>,
}

impl Consumer {
    /// Such a consumer is modelled with the default timeout of a sink, which it never reaches.
    fn is_listening(&self) -> bool {
        matches!(self.limiter.borrow().limit, Limit::Listen(_))
    }

    /// The outcome of a request, and its duration in microseconds.
    fn answer(&self, hook: usize) -> (AttemptOutcome, u64) {
        let random = self.rng.borrow_mut().below(1 << 40);
        let is_unlucky = (random >> 20) % 100 < self.failing_percent.get();
        let bad = is_unlucky || self.bad.borrow().contains(&hook);
        let bad = bad.then_some(AttemptOutcome::retry(AttemptCause::Status(503)));
        if let Some(outcome) = self.outage.get().or(bad) {
            let hangs = outcome == AttemptOutcome::retry(AttemptCause::Timeout);
            return (outcome, if hangs { TIMEOUT_MS * 1_000 } else { 300 });
        }
        let answer = (self.limiter.borrow_mut()).request(self.world.now_us(), random);
        match answer {
            Answer::Dropped => (AttemptOutcome::ConnectTimeout, 0),
            Answer::Accepted(us) if us < TIMEOUT_MS * 1_000 || self.is_listening() => {
                (AttemptOutcome::Delivered, us + 200)
            }
            Answer::Accepted(_) | Answer::Never => (
                AttemptOutcome::retry(AttemptCause::Timeout),
                TIMEOUT_MS * 1_000,
            ),
            Answer::Refused(status, retry_after_ms) => {
                let cause = AttemptCause::Status(status);
                (
                    AttemptOutcome::Retry {
                        cause,
                        retry_after_ms,
                    },
                    300,
                )
            }
        }
    }
}

#[derive(Clone)]
struct Endpoint(Rc<Consumer>, Settings);

impl Target for Endpoint {
    fn deliver<'a>(&'a self, envelope: &'a [u8], _: Option<ReplayId>) -> Attempt<'a> {
        let (c, hook) = (&self.0, usize::from_le_bytes(envelope.try_into().unwrap()));
        Box::pin(async move {
            (c.requests.borrow_mut()).push((c.world.now_us() / 1_000, hook));
            c.inflight.set(c.inflight.get() + 1);
            c.inflight_max
                .set(c.inflight_max.get().max(c.inflight.get()));
            let (mut outcome, mut us) = c.answer(hook);
            for (tries, wait_ms) in (1..).zip(CONNECT_WAITS_MS) {
                if outcome == AttemptOutcome::ConnectTimeout {
                    c.world.sleep_us(wait_ms * 1_000).await;
                    if tries < CONNECT_WAITS_MS.len() {
                        (outcome, us) = c.answer(hook);
                    }
                }
            }
            c.world.sleep_us(us).await;
            c.inflight.set(c.inflight.get() - 1);
            if outcome == AttemptOutcome::Delivered {
                c.delivered.set(c.delivered.get() + 1);
                c.last_delivery_ms.set(c.world.now_us() / 1_000);
            }
            outcome
        })
    }

    fn health(&self) -> Option<Arc<SinkHealth>> {
        Some(Arc::clone(&self.0.health))
    }

    fn adapts_pace(&self) -> bool {
        self.1.pacing
    }

    fn has_auto_concurrency(&self) -> bool {
        self.1.is_auto
    }

    fn rate_limit(&self) -> Option<(f64, u32)> {
        self.1.rate
    }
}

impl SinkTable for Endpoint {
    fn plan(&self, _: &SinkName) -> Option<Plan> {
        Some(Plan {
            target: Rc::new(self.clone()),
            concurrency: self.1.concurrency,
            retry: RetryPolicy {
                attempts_max: self.1.attempts_max,
                ..RetryPolicy::default()
            },
            timeout_ms: if self.0.is_listening() {
                30_000
            } else {
                2 * TIMEOUT_MS
            },
            paused: false,
            label: Default::default(),
        })
    }
}

pub(super) struct Node {
    pub(super) consumer: Rc<Consumer>,
    pub(super) shards: Vec<(Shelf, Dispatch<Shelf>)>,
    hooks: Cell<usize>,
}

impl Node {
    pub(super) fn new(seed: u64, limiter: Limiter, settings: Settings) -> Node {
        Node::with_backlog(seed, limiter, settings, 0)
    }

    /// A node that finds `backlog` hooks in its store at startup.
    pub(super) fn with_backlog(
        seed: u64,
        limiter: Limiter,
        settings: Settings,
        backlog: usize,
    ) -> Node {
        let consumer = Rc::new(Consumer {
            world: SimWorld::new(seed),
            rng: RefCell::new(SimRng::stream(seed, 0)),
            health: Arc::default(),
            limiter: RefCell::new(limiter),
            bad: RefCell::default(),
            failing_percent: Cell::new(0),
            outage: Cell::new(None),
            requests: RefCell::default(),
            delivered: Cell::new(0),
            last_delivery_ms: Cell::new(0),
            inflight: Cell::new(0),
            inflight_max: Cell::new(0),
        });
        let cores = settings.cores;
        let registry = Registry::new(MetricsConfig {
            cores,
            ..MetricsConfig::default()
        });
        let budgets = Budgets::new(cores);
        let shard = |core| {
            let table = Rc::new(Endpoint(Rc::clone(&consumer), settings));
            let (shelf, host) = (Shelf::default(), consumer.world.host());
            let metrics = Rc::new(registry.core(core).unwrap());
            let dispatch = Dispatch::new(host, shelf.clone(), table, Limits::default(), metrics);
            dispatch.share_limits(&budgets);
            (shelf, dispatch)
        };
        let shards = (0..cores).map(shard).collect();
        let node = Node {
            consumer,
            shards,
            hooks: Cell::new(0),
        };
        node.accept(backlog);
        node.each(Dispatch::start);
        node.run_ms(1);
        node
    }

    pub(super) fn each(&self, action: impl Fn(&Dispatch<Shelf>)) {
        self.shards.iter().for_each(|(_, shard)| action(shard));
    }

    /// Stores `count` hooks, spread over the shards, and tells `schedule` about each.
    pub(super) fn store(&self, count: usize, schedule: impl Fn(&Dispatch<Shelf>, Seq)) {
        let first = self.hooks.replace(self.hooks.get() + count);
        for hook in first..first + count {
            let (shelf, dispatch) = &self.shards[hook % self.shards.len()];
            let seq = shelf.next_seq();
            let row = Delivery {
                seq,
                sink: SINK,
                attempts: 0,
                due_ms: 0,
                state: DeliveryState::Due,
                reason: 0,
            };
            shelf.0.borrow_mut().push((hook, row));
            schedule(dispatch, seq);
        }
    }

    pub(super) fn accept(&self, count: usize) {
        self.store(count, Dispatch::durable);
    }

    pub(super) fn reload(&self, settings: Settings) {
        self.each(|shard| shard.set_table(Rc::new(Endpoint(Rc::clone(&self.consumer), settings))));
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.consumer.world.now_us() / 1_000
    }

    /// Runs for `ms`, and returns the number of hooks delivered in that time.
    pub(super) fn run_ms(&self, ms: u64) -> usize {
        let before = self.consumer.delivered.get();
        self.consumer.world.run_for(Duration::from_millis(ms));
        self.consumer.delivered.get() - before
    }

    /// Runs until every hook is delivered or dead. Returns the time until the last delivery.
    pub(super) fn drain(&self) -> u64 {
        let began_ms = self.now_ms();
        while self.consumer.delivered.get() + self.dead() < self.hooks.get() {
            assert!(
                self.now_ms() < began_ms + 3_600_000,
                "the backlog does not drain"
            );
            self.run_ms(100);
        }
        (self.consumer.last_delivery_ms.get()).saturating_sub(began_ms)
    }

    pub(super) fn dead(&self) -> usize {
        self.shards.iter().map(|(shelf, _)| shelf.1.get()).sum()
    }

    pub(super) fn requests(&self) -> usize {
        self.consumer.requests.borrow().len()
    }

    pub(super) fn pace(&self) -> SinkPace {
        let paces = self
            .shards
            .iter()
            .filter_map(|(_, shard)| shard.sink_status(SINK).pace);
        paces.reduce(SinkPace::plus).unwrap()
    }

    /// Whether deliveries take the pacer's lock.
    pub(super) fn is_pacing(&self) -> bool {
        self.consumer.health.pacer.is_active()
    }
}
