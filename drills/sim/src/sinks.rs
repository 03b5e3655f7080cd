//! The simulated sinks. They record deliveries, and are slow, limited, failing or silent as the seed determines.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_delivery::dispatch::{
    Attempt, AttemptCause, AttemptOutcome, Plan, RetryPolicy, SinkHealth, SinkTable, Target,
};
use ankusa_wal::SinkName;
use ankusa_wal::sim::{SimRng, SimWorld};

use super::book::{Book, Delivered, Hex, Kind};
use super::trace::Trace;

/// The names of the sinks.
pub const SINKS: [&str; 2] = ["first", "second"];

/// A delivery to the second sink becomes a dead letter after this many attempts.
pub const SECOND_ATTEMPTS_MAX: u32 = 6;

/// The timeout of an attempt.
const TIMEOUT_MS: u64 = 1_000;

/// The configured attempts per second and burst of the second sink, in seeds that have them.
const RATE: (f64, u32) = (25.0, 3);

/// The interval between the hooks that a limited sink accepts.
const LIMITED_INTERVAL_US: u64 = 200_000;

/// With pacing, a 429 must not count as an attempt if the sink confirmed a hook this recently, and
/// the hook has been sent at most this often.
const OVERLOAD_US: u64 = 60_000_000;
const OVERLOAD_TRIES: u32 = 10;

/// What a sink has seen during one life of the node.
#[derive(Default)]
struct Load {
    life: u32,
    began_us: u64,
    requests: u32,
    confirmed_us: Option<u64>,
    /// When a limited sink accepts its next hook.
    free_us: u64,
}

/// How a sink behaves at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mood {
    /// Confirms promptly.
    Sound,
    /// Confirms late, sometimes after the timeout.
    Slow,
    /// Records some deliveries but confirms none.
    Failing,
    /// Accepts a few hooks per second, and answers the others with 429.
    Limited,
    /// Never responds.
    Silent,
}

/// Returns whether a hook is durable on disk.
pub type Probe = Rc<dyn Fn(&[u8; 16]) -> bool>;

/// What all sinks of a run share.
pub struct Sinks {
    world: SimWorld,
    rng: RefCell<SimRng>,
    pub(super) book: Rc<Book>,
    trace: Rc<Trace>,
    moods: [Cell<Mood>; 2],
    /// The breaker state that the shards share, with the life of the node that it belongs to.
    health: RefCell<(u32, [Arc<SinkHealth>; 2])>,
    /// Whether the node adapts its pace, and whether the second sink has a configured rate.
    is_adaptive: bool,
    has_rate: bool,
    loads: RefCell<[Load; 2]>,
    /// How often each hook was sent to each sink.
    tries: RefCell<BTreeMap<([u8; 16], usize), u32>>,
    /// Whether the second sink rejects some hooks permanently.
    pub refuses: Cell<bool>,
    /// The durability probe for deliveries, if probes are on.
    pub probe: RefCell<Option<Probe>>,
}

impl Sinks {
    /// Creates healthy sinks.
    pub fn new(world: &SimWorld, book: &Rc<Book>, trace: &Rc<Trace>, seed: u64) -> Rc<Sinks> {
        Rc::new(Sinks {
            world: world.clone(),
            rng: RefCell::new(SimRng::stream(seed, 21)),
            book: Rc::clone(book),
            trace: Rc::clone(trace),
            moods: [Cell::new(Mood::Sound), Cell::new(Mood::Sound)],
            health: RefCell::default(),
            is_adaptive: !seed.is_multiple_of(4),
            has_rate: seed % 5 < 2,
            loads: RefCell::default(),
            tries: RefCell::default(),
            refuses: Cell::new(true),
            probe: RefCell::new(None),
        })
    }

    /// Changes how a sink behaves.
    pub fn set_mood(&self, sink: usize, mood: Mood) {
        self.trace
            .note(format_args!("sink {} is {mood:?}", SINKS[sink]));
        self.moods[sink].set(mood);
    }

    /// The sinks as one shard sees them.
    pub fn of_shard(self: &Rc<Self>, shard: u16) -> Rc<dyn SinkTable> {
        let life = self.book.life.get();
        let mut health = self.health.borrow_mut();
        if health.0 != life {
            *health = (life, Default::default());
            let began_us = self.world.now_us();
            self.loads.replace([(); 2].map(|()| Load {
                life,
                began_us,
                ..Load::default()
            }));
        }
        let one = |sink: usize| {
            Rc::new(ShardSink {
                sinks: Rc::clone(self),
                health: Arc::clone(&health.1[sink]),
                shard,
                sink,
            })
        };
        Rc::new(Table([one(0), one(1)]))
    }

    fn rate(&self, sink: usize) -> Option<(f64, u32)> {
        (self.has_rate && sink == 1).then_some(RATE)
    }

    /// Checks a request against the configured rate. A slow disk can delay requests that have started,
    /// so only their total is limited.
    fn check_rate(&self, sink: usize) {
        let load = &mut self.loads.borrow_mut()[sink];
        load.requests += 1;
        let seconds = (self.world.now_us() - load.began_us + 1_000) as f64 / 1e6;
        if let Some((rate, burst)) = self.rate(sink)
            && f64::from(load.requests) > f64::from(burst) + rate * seconds
        {
            let text = format!(
                "{} requests in {seconds} s of life {} exceed the rate",
                load.requests, load.life
            );
            self.book.broken(Kind::ExtraDelivery, text);
        }
    }

    /// Returns the response of a limited sink that has no capacity.
    fn limit(&self, sink: usize, id: [u8; 16], tries: u32) -> Option<AttemptOutcome> {
        let (load, now_us) = (&mut self.loads.borrow_mut()[sink], self.world.now_us());
        if now_us >= load.free_us {
            load.free_us = now_us + LIMITED_INTERVAL_US;
            return None;
        }
        let is_working = load
            .confirmed_us
            .is_some_and(|at_us| now_us < at_us + OVERLOAD_US);
        if self.is_adaptive && is_working && tries <= OVERLOAD_TRIES {
            self.book.overloads.update(|count| count + 1);
            self.book
                .attempts
                .borrow_mut()
                .entry((id, SINKS[sink]))
                .and_modify(|n| *n -= 1);
        }
        Some(AttemptOutcome::retry(AttemptCause::Status(429)))
    }

    async fn attempt(&self, shard: u16, sink: usize, envelope: &[u8]) -> AttemptOutcome {
        let name = SINKS[sink];
        let Some((seq, id, number)) = self.book.recognise(envelope) else {
            return AttemptOutcome::Delivered;
        };
        let life = self.book.life.get();
        *self
            .book
            .attempts
            .borrow_mut()
            .entry((id, name))
            .or_default() += 1;
        let tries = *(self.tries.borrow_mut().entry((id, sink)))
            .and_modify(|n| *n += 1)
            .or_insert(1);
        self.check_rate(sink);
        let probe = self.probe.borrow().clone();
        if let Some(probe) = probe
            && self.rng.borrow_mut().below(8) == 0
            && !probe(&id)
        {
            let text = format!("{} of request {number} to {name}", Hex(&id));
            self.book.broken(Kind::EarlyDelivery, text);
        }
        let mood = self.moods[sink].get();
        let (delay_us, draw) = {
            let mut rng = self.rng.borrow_mut();
            let delay_us = match mood {
                Mood::Sound | Mood::Failing | Mood::Limited => rng.between(100, 5_000),
                Mood::Slow => rng.between(50_000, 1_200_000),
                Mood::Silent => u64::MAX,
            };
            (delay_us, rng.below(100))
        };
        if mood == Mood::Silent {
            // A silent sink may still have received the hook.
            if draw < 30 {
                self.has(Delivered {
                    life,
                    shard,
                    seq,
                    id,
                    number,
                    sink: name,
                });
            }
            return std::future::pending().await;
        }
        self.world.sleep_us(delay_us).await;
        if mood == Mood::Limited
            && let Some(refusal) = self.limit(sink, id, tries)
        {
            return refusal;
        }
        if self.refuses.get() && id[15] % 32 == 7 && sink == 1 {
            self.trace
                .note(format_args!("{name} rejects {number} permanently"));
            self.book.refused.borrow_mut().insert((id, name));
            return AttemptOutcome::Permanent {
                cause: AttemptCause::Status(422),
            };
        }
        if draw < 2 {
            return AttemptOutcome::NotMade {
                cause: AttemptCause::Busy,
                again_ms: 50,
            };
        }
        let takes = mood != Mood::Failing || draw < 30;
        if takes {
            self.has(Delivered {
                life,
                shard,
                seq,
                id,
                number,
                sink: name,
            });
        }
        if mood == Mood::Failing || draw < 7 {
            return AttemptOutcome::Retry {
                cause: AttemptCause::Status(503),
                retry_after_ms: (draw % 3 == 0).then_some(200),
            };
        }
        self.loads.borrow_mut()[sink].confirmed_us = Some(self.world.now_us());
        let mut confirmed = self.book.confirmed.borrow_mut();
        confirmed.entry((id, name)).or_default().push(life);
        AttemptOutcome::Delivered
    }

    fn has(&self, delivered: Delivered) {
        let Delivered {
            number, sink, seq, ..
        } = delivered;
        self.trace
            .note(format_args!("{sink} has {number} (seq {seq})"));
        self.book.deliveries.borrow_mut().push(delivered);
    }
}

struct ShardSink {
    sinks: Rc<Sinks>,
    health: Arc<SinkHealth>,
    shard: u16,
    sink: usize,
}

impl Target for ShardSink {
    fn deliver<'a>(
        &'a self,
        envelope: &'a [u8],
        _replay: Option<ankusa_delivery::ReplayId>,
    ) -> Attempt<'a> {
        Box::pin(self.sinks.attempt(self.shard, self.sink, envelope))
    }

    fn health(&self) -> Option<Arc<SinkHealth>> {
        Some(Arc::clone(&self.health))
    }

    fn adapts_pace(&self) -> bool {
        self.sinks.is_adaptive
    }

    fn rate_limit(&self) -> Option<(f64, u32)> {
        self.sinks.rate(self.sink)
    }
}

struct Table([Rc<ShardSink>; 2]);

impl SinkTable for Table {
    fn plan(&self, name: &SinkName) -> Option<Plan> {
        let at = SINKS
            .iter()
            .position(|sink| sink.as_bytes() == &*name.name)?;
        Some(Plan {
            target: Rc::clone(&self.0[at]) as Rc<dyn Target>,
            concurrency: 8,
            retry: RetryPolicy {
                base_ms: 20,
                max_ms: 2_000,
                attempts_max: if at == 1 { SECOND_ATTEMPTS_MAX } else { 60_000 },
                jitter: true,
            },
            timeout_ms: TIMEOUT_MS,
            paused: false,
            label: Default::default(),
        })
    }
}
