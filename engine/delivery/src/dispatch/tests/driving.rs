//! Tests of the driver in a simulated world, with an in-memory store and scripted sinks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_runtime::metrics::{CoreMetrics, Registry};
use ankusa_runtime::testing::one_core;
use ankusa_wal::sim::{SimHost, SimWorld};
use ankusa_wal::state::RowId;
use ankusa_wal::{Delivery, DeliveryState, Host, ReadError, Seq, SinkName, SinkNo, TaskClass};

use super::super::{
    Attempt, AttemptOutcome, DeadReason, Dispatch, Limits, Plan, RetryPolicy, SinkTable, Target,
};
use crate::ReplayId;
use crate::dispatch::AttemptCause;
use crate::dispatch::scheduler::RowFacts;
use crate::dispatch::scheduler::Rows;
use crate::dispatch::store::backlog::Backlog;

#[derive(Default)]
struct Shelf {
    /// The last delivery record written for each row.
    rows: RefCell<BTreeMap<u32, Delivery>>,
    unreadable: Cell<bool>,
    /// Simulates a queue that has no room for outcomes.
    is_full: Cell<bool>,
    /// Simulates outcomes that are queued but never applied.
    is_late: Cell<bool>,
    sinks: Cell<u16>,
    /// The receive time of each row's hook.
    received_ms: RefCell<BTreeMap<u32, u64>>,
}

/// A sink number that has no name in the store.
const NAMELESS: SinkNo = SinkNo(99);

#[derive(Clone, Default)]
pub(super) struct FakeBacklog(Rc<Shelf>);

impl FakeBacklog {
    /// A hook with one row, both numbered `no`.
    pub(super) fn put(&self, no: u32, sink: u16, due_ms: u64, attempts: u16) {
        let delivery = Delivery {
            seq: Seq(u64::from(no)),
            sink: SinkNo(sink),
            attempts,
            due_ms,
            state: DeliveryState::Due,
            reason: 0,
        };
        self.0.rows.borrow_mut().insert(no, delivery);
        self.0.sinks.set(self.0.sinks.get().max(sink + 1));
    }

    pub(super) fn row(&self, no: u32) -> Delivery {
        self.0.rows.borrow()[&no]
    }

    fn all_are(&self, state: DeliveryState) -> bool {
        self.0.rows.borrow().values().all(|row| row.state == state)
    }
}

impl Rows for FakeBacklog {
    fn facts(&self, row: RowId) -> Option<RowFacts> {
        let row = *self.0.rows.borrow().get(&row.0)?;
        let attempts = u32::from(row.attempts);
        (row.state == DeliveryState::Due).then_some(RowFacts {
            sink: row.sink,
            bytes: 100,
            attempts,
        })
    }
}

impl Backlog for FakeBacklog {
    type Bytes = Vec<u8>;

    fn seq_of(&self, row: RowId) -> Option<Seq> {
        self.0.rows.borrow().get(&row.0).map(|row| row.seq)
    }

    fn due_rows(&self, seq: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64)) {
        for (no, row) in self.0.rows.borrow().iter().filter(|(_, r)| r.seq == seq) {
            each(RowId(*no), row.sink, row.due_ms);
        }
    }

    fn scan(&self, from: u32, end: Seq, each: &mut dyn FnMut(RowId, SinkNo, u64)) -> Option<u32> {
        let rows = self.0.rows.borrow();
        let mut seen = rows
            .range(from..)
            .take_while(|(no, _)| u64::from(**no) < end.0);
        for (no, row) in seen.by_ref().take(10) {
            if row.state == DeliveryState::Due {
                each(RowId(*no), row.sink, row.due_ms);
            }
        }
        seen.next().map(|(no, _)| *no)
    }

    fn next_seq(&self) -> Seq {
        Seq(self
            .0
            .rows
            .borrow()
            .keys()
            .last()
            .map_or(0, |no| u64::from(*no) + 1))
    }

    fn received_ms(&self, row: RowId) -> Option<u64> {
        self.0.received_ms.borrow().get(&row.0).copied()
    }

    fn due_since_ms(&self, row: RowId) -> Option<u64> {
        self.0.rows.borrow().get(&row.0).map(|row| row.due_ms)
    }

    fn sink_name(&self, sink: SinkNo) -> Option<SinkName> {
        if sink == NAMELESS {
            return None;
        }
        let name = sink.0.to_string().into_bytes().into_boxed_slice();
        Some(SinkName {
            sink,
            tenant: (*b"t").into(),
            source: (*b"s").into(),
            name,
        })
    }

    fn sinks(&self) -> Vec<SinkNo> {
        (0..self.0.sinks.get()).map(SinkNo).collect()
    }

    fn dead_count(&self) -> u64 {
        0
    }

    async fn read(&self, seq: Seq) -> Result<Vec<u8>, ReadError> {
        if self.0.unreadable.get() {
            return Err(ReadError::NotFound(seq));
        }
        Ok(seq.0.to_le_bytes().to_vec())
    }

    fn has_room(&self) -> bool {
        !self.0.is_full.get()
    }

    fn write(&self, delivery: Delivery) {
        if self.0.is_late.get() {
            return;
        }
        self.0
            .rows
            .borrow_mut()
            .insert(delivery.seq.0 as u32, delivery);
    }
}

/// A fake sink with a set duration and outcome. It records each attempt's seq and virtual time.
struct FakeSink {
    world: SimWorld,
    takes_ms: Cell<u64>,
    answer: Cell<AttemptOutcome>,
    saw: RefCell<Vec<(u64, u64)>>,
    inflight: RefCell<Vec<u64>>,
    replays: RefCell<Vec<Option<ReplayId>>>,
    /// The sink's `paused` setting in the configuration.
    is_paused: Cell<bool>,
}

impl Target for FakeSink {
    fn deliver<'a>(&'a self, envelope: &'a [u8], replay: Option<ReplayId>) -> Attempt<'a> {
        Box::pin(async move {
            self.replays.borrow_mut().push(replay);
            let seq = u64::from_le_bytes(envelope.try_into().unwrap());
            self.saw
                .borrow_mut()
                .push((seq, self.world.now_us() / 1_000));
            assert!(
                !self.inflight.borrow().contains(&seq),
                "seq {seq} twice at once"
            );
            self.inflight.borrow_mut().push(seq);
            let gone = InFlight(self, seq);
            // Virtual time does not advance while a task is runnable.
            if self.takes_ms.get() > 0 {
                self.world.sleep_us(self.takes_ms.get() * 1_000).await;
            }
            drop(gone);
            self.answer.get()
        })
    }
}

struct InFlight<'a>(&'a FakeSink, u64);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.inflight.borrow_mut().retain(|seq| *seq != self.1);
    }
}

struct Sinks(Vec<Option<Rc<FakeSink>>>);

impl SinkTable for Sinks {
    fn plan(&self, name: &SinkName) -> Option<Plan> {
        let sink = self.0.get(usize::from(name.sink.0))?.as_ref()?;
        Some(Plan {
            target: Rc::clone(sink) as Rc<dyn Target>,
            concurrency: 4,
            retry: RetryPolicy {
                jitter: false,
                ..RetryPolicy::default()
            },
            timeout_ms: 5_000,
            paused: sink.is_paused.get(),
            label: Default::default(),
        })
    }
}

struct Rig {
    world: SimWorld,
    host: Rc<SimHost>,
    backlog: FakeBacklog,
    sinks: Vec<Rc<FakeSink>>,
    registry: Arc<Registry>,
    metrics: Rc<CoreMetrics>,
    dispatch: Dispatch<FakeBacklog>,
}

fn rig(seed: u64, sinks: usize, fill: impl FnOnce(&FakeBacklog, u64)) -> Rig {
    let rig = not_started(seed, sinks, fill);
    rig.dispatch.start();
    rig
}

fn not_started(seed: u64, sinks: usize, fill: impl FnOnce(&FakeBacklog, u64)) -> Rig {
    let world = SimWorld::new(seed);
    let host = world.host();
    let backlog = FakeBacklog::default();
    backlog.0.sinks.set(sinks as u16);
    fill(&backlog, host.wall_ms());
    let sinks: Vec<Rc<FakeSink>> = (0..sinks)
        .map(|_| {
            Rc::new(FakeSink {
                world: world.clone(),
                takes_ms: Cell::new(1),
                answer: Cell::new(AttemptOutcome::Delivered),
                saw: RefCell::default(),
                inflight: RefCell::default(),
                replays: RefCell::default(),
                is_paused: Cell::new(false),
            })
        })
        .collect();
    let registry = one_core();
    let metrics = Rc::new(registry.core(0).unwrap());
    let table = Rc::new(Sinks(sinks.iter().cloned().map(Some).collect()));
    let dispatch = Dispatch::new(
        Rc::clone(&host) as Rc<dyn Host>,
        backlog.clone(),
        table,
        Limits::default(),
        Rc::clone(&metrics),
    );
    Rig {
        world,
        host,
        backlog,
        sinks,
        registry,
        metrics,
        dispatch,
    }
}

impl Rig {
    fn run_ms(&self, ms: u64) {
        self.world.run_for(Duration::from_millis(ms));
    }

    fn saw(&self, sink: usize) -> Vec<u64> {
        let mut seqs: Vec<u64> = self.sinks[sink]
            .saw
            .borrow()
            .iter()
            .map(|(seq, _)| *seq)
            .collect();
        seqs.sort_unstable();
        seqs
    }

    fn metric(&self, name: &str) -> String {
        self.dispatch.gauges().write(&self.metrics);
        let text = self.registry.render();
        let line = text
            .lines()
            .find(|line| line.starts_with(&format!("{name} ")));
        line.unwrap().rsplit(' ').next().unwrap().to_owned()
    }
}

#[test]
fn what_is_due_at_the_start_and_what_becomes_durable_is_delivered_once() {
    for seed in 0..20 {
        let rig = rig(seed, 2, |backlog, _| {
            for no in 0..100 {
                backlog.put(no, (no % 2) as u16, 0, 0);
            }
        });
        for no in 100..200 {
            rig.backlog.put(no, (no % 2) as u16, 0, 0);
            rig.dispatch.durable(Seq(u64::from(no)));
        }
        rig.run_ms(1_000);
        assert!(rig.backlog.all_are(DeliveryState::Delivered), "seed {seed}");
        let (even, odd): (Vec<u64>, Vec<u64>) = (0..200).partition(|no| no % 2 == 0);
        assert_eq!(rig.saw(0), even, "seed {seed}");
        assert_eq!(rig.saw(1), odd, "seed {seed}");
    }
}

/// Regression test: a hook found both by the scan and by a report was delivered again if its first outcome
/// had not been applied yet.
#[test]
fn what_was_written_before_the_start_is_delivered_once() {
    for seed in 0..20 {
        let rig = not_started(seed, 1, |backlog, _| {
            (0..300).for_each(|no| backlog.put(no, 0, 0, 0));
        });
        (0..300).for_each(|no| rig.dispatch.durable(Seq(no)));
        rig.sinks[0].takes_ms.set(0);
        rig.backlog.0.is_late.set(true);
        rig.dispatch.start();
        rig.run_ms(1_000);
        assert_eq!(rig.saw(0), Vec::from_iter(0..300), "seed {seed}");
    }
}

/// In `dual` mode, startup recovery writes hooks with seqs between those of existing hooks.
#[test]
fn what_is_written_back_during_the_first_scan_is_delivered_once() {
    for seed in 0..20 {
        let is_back = |no: &u32| no.is_multiple_of(3);
        let rig = not_started(seed, 1, |backlog, _| {
            let there = (0..300).filter(|no| !is_back(no));
            there.for_each(|no| backlog.put(no, 0, 0, 0));
        });
        rig.sinks[0].takes_ms.set(0);
        rig.backlog.0.is_late.set(true);
        rig.dispatch.start();
        for no in (0..300).filter(is_back) {
            rig.backlog.put(no, 0, 0, 0);
            rig.dispatch.durable(Seq(u64::from(no)));
        }
        rig.dispatch.start();
        rig.run_ms(1_000);
        let mut saw = rig.saw(0);
        saw.sort_unstable();
        assert_eq!(saw, Vec::from_iter(0..300), "seed {seed}");
    }
}

#[test]
fn row_that_names_another_hook_when_its_attempt_ends_is_delivered_for_that_one() {
    let rig = rig(1, 1, |shelf, _| shelf.put(0, 0, 0, 0));
    rig.sinks[0].takes_ms.set(100);
    rig.run_ms(50);
    assert_eq!(rig.saw(0), [0], "in flight");
    // The first hook is finished elsewhere, and its row is reused for the next hook.
    rig.backlog.0.rows.borrow_mut().get_mut(&0).unwrap().seq = Seq(10);
    rig.dispatch.durable(Seq(10));
    rig.run_ms(500);
    assert_eq!(rig.saw(0), [0, 10]);
}

#[test]
fn hook_that_gets_a_started_row_is_not_sent_to_the_sink_of_the_old_one() {
    let rig = rig(1, 2, |shelf, _| shelf.put(0, 0, 0, 0));
    let is_started = || rig.dispatch.sink_load(SinkNo(0)).1 == 1;
    rig.world.run_until(is_started).unwrap();
    assert!(rig.saw(0).is_empty(), "the worker has not run yet");
    let new_hook = Delivery {
        seq: Seq(10),
        sink: SinkNo(1),
        ..rig.backlog.row(0)
    };
    rig.backlog.0.rows.borrow_mut().insert(0, new_hook);
    rig.dispatch.durable(Seq(10));
    rig.run_ms(500);
    assert!(!rig.saw(0).contains(&10));
    assert_eq!(rig.saw(1), [10]);
}

/// Regression test: the hook that reused the row waited for the first hook's `Retry-After`.
#[test]
fn row_that_names_another_hook_waits_for_nothing_that_the_first_was_told() {
    let rig = rig(1, 1, |shelf, _| shelf.put(0, 0, 0, 0));
    rig.sinks[0].takes_ms.set(100);
    rig.sinks[0].answer.set(AttemptOutcome::Retry {
        cause: AttemptCause::Timeout,
        retry_after_ms: Some(3_600_000),
    });
    rig.run_ms(50);
    rig.backlog.0.rows.borrow_mut().get_mut(&0).unwrap().seq = Seq(10);
    rig.run_ms(100);
    rig.sinks[0].answer.set(AttemptOutcome::Delivered);
    rig.run_ms(5_000);
    assert_eq!(rig.saw(0), [0, 10]);
}

/// Regression test: the hook's other row was delivered twice if its outcome was still queued.
#[test]
fn replay_of_one_row_takes_up_no_other_of_its_hook() {
    let rig = rig(1, 2, |_, _| {});
    rig.run_ms(50);
    rig.backlog.put(0, 0, 0, 0);
    rig.backlog.put(1, 1, 0, 0);
    rig.backlog.0.rows.borrow_mut().get_mut(&1).unwrap().seq = Seq(0);
    rig.dispatch.replayed(Seq(0), SinkNo(1), ReplayId(7));
    rig.run_ms(50);
    assert_eq!((rig.saw(0), rig.saw(1)), (vec![], vec![0]));
}

#[test]
fn delivery_that_a_replay_asked_for_names_it_until_the_row_comes_to_its_end() {
    let rig = rig(1, 1, |_, _| {});
    let replay = Some(ReplayId(77));
    rig.backlog.put(0, 0, 0, 0);
    rig.sinks[0]
        .answer
        .set(AttemptOutcome::retry(AttemptCause::Timeout));
    rig.dispatch.replayed(Seq(0), SinkNo(0), ReplayId(77));
    rig.backlog.put(1, 0, 0, 0);
    rig.run_ms(50);
    assert_eq!(*rig.sinks[0].replays.borrow(), [replay]);
    rig.sinks[0].answer.set(AttemptOutcome::Delivered);
    rig.run_ms(20_000);
    assert_eq!(
        *rig.sinks[0].replays.borrow(),
        [replay, replay],
        "the retry too"
    );
    rig.dispatch.durable(Seq(1));
    rig.backlog.put(0, 0, 0, 0);
    rig.dispatch.durable(Seq(0));
    rig.run_ms(50);
    assert_eq!(*rig.sinks[0].replays.borrow(), [replay, replay, None, None]);
}

#[test]
fn sink_that_hangs_stalls_no_other() {
    let rig = rig(1, 2, |backlog, _| {
        for no in 0..200 {
            backlog.put(no, (no % 2) as u16, 0, 0);
        }
    });
    rig.sinks[0].takes_ms.set(3_600_000);
    rig.run_ms(200);
    assert_eq!(rig.saw(0).len(), 4);
    assert_eq!(rig.saw(1).len(), 100);
}

#[test]
fn no_delivery_starts_while_there_is_no_room_for_its_outcome() {
    let rig = rig(1, 1, |backlog, _| {
        (0..10).for_each(|no| backlog.put(no, 0, 0, 0));
    });
    rig.sinks[0].takes_ms.set(10);
    rig.run_ms(5);
    rig.backlog.0.is_full.set(true);
    rig.run_ms(5_000);
    assert_eq!(rig.saw(0).len(), 4, "those in flight went on");
    rig.backlog.0.is_full.set(false);
    rig.run_ms(1_000);
    assert!(rig.backlog.all_are(DeliveryState::Delivered));
}

#[test]
fn attempt_over_its_time_has_failed_and_is_made_again() {
    let rig = rig(2, 1, |backlog, _| backlog.put(0, 0, 0, 0));
    rig.sinks[0].takes_ms.set(60_000);
    rig.world
        .run_until(|| rig.backlog.row(0).attempts == 1)
        .unwrap();
    assert_eq!(rig.backlog.row(0).state, DeliveryState::Due);
    assert!((5_000..5_250).contains(&(rig.world.now_us() / 1_000)));
    assert!(rig.sinks[0].inflight.borrow().is_empty());
    rig.sinks[0].takes_ms.set(1);
    rig.run_ms(200);
    assert_eq!(rig.backlog.row(0).state, DeliveryState::Delivered);
    assert_eq!(rig.backlog.row(0).attempts, 2);
}

#[test]
fn backoff_is_kept_whatever_the_wall_clock_does() {
    for shift_ms in [-86_400_000i64, 86_400_000, 0] {
        let rig = rig(3, 1, |backlog, _| backlog.put(0, 0, 0, 9));
        rig.sinks[0]
            .answer
            .set(AttemptOutcome::retry(AttemptCause::Timeout));
        rig.run_ms(100);
        rig.world.shift_wall_ms(shift_ms);
        let failed_at = rig.sinks[0].saw.borrow()[0].1;
        rig.sinks[0].answer.set(AttemptOutcome::Delivered);
        // The delay is 100 ms · 2^9, plus at most one timer wheel slot.
        rig.run_ms(51_000);
        assert_eq!(rig.saw(0).len(), 1, "shift {shift_ms}");
        rig.run_ms(1_500);
        assert_eq!(rig.saw(0).len(), 2, "shift {shift_ms}");
        let waited = rig.sinks[0].saw.borrow()[1].1 - failed_at;
        assert!((51_200..52_300).contains(&waited), "{waited}");
    }
}

#[test]
fn retry_is_written_with_its_wall_time() {
    let rig = rig(4, 1, |backlog, _| backlog.put(0, 0, 0, 0));
    rig.sinks[0].answer.set(AttemptOutcome::Retry {
        cause: AttemptCause::Timeout,
        retry_after_ms: Some(60_000),
    });
    rig.run_ms(10);
    let left = rig.backlog.row(0).due_ms - rig.host.wall_ms();
    assert!((59_900..=60_000).contains(&left), "{left}");
}

#[test]
fn due_times_of_another_clock_are_clamped_at_the_start() {
    let rig = rig(5, 1, |backlog, wall_ms| {
        backlog.put(0, 0, wall_ms + 1_800_000, 3);
        backlog.put(1, 0, wall_ms + 30 * 86_400_000, 3);
        backlog.put(2, 0, wall_ms - 30 * 86_400_000, 3);
    });
    rig.run_ms(100);
    assert_eq!(rig.saw(0), [2]);
    rig.run_ms(301_000);
    assert_eq!(rig.saw(0), [1, 2]);
    rig.run_ms(1_540_000);
    assert_eq!(rig.saw(0), [0, 1, 2]);
}

#[test]
fn hook_that_cannot_be_read_stays_due_and_is_counted() {
    let rig = rig(6, 1, |backlog, _| backlog.put(0, 0, 0, 0));
    rig.backlog.0.unreadable.set(true);
    rig.run_ms(61_000);
    let row = rig.backlog.row(0);
    assert_eq!((row.state, row.attempts), (DeliveryState::Due, 0));
    assert_eq!(rig.metric("ankusa_dispatch_read_failures_total"), "3");
    rig.backlog.0.unreadable.set(false);
    rig.run_ms(31_000);
    assert_eq!(rig.backlog.row(0).state, DeliveryState::Delivered);
}

#[test]
fn hook_of_a_sink_whose_name_is_lost_becomes_a_dead_letter() {
    let rig = rig(1, 1, |shelf, _| shelf.put(0, NAMELESS.0, 0, 0));
    rig.run_ms(100);
    assert_eq!(rig.backlog.row(0).state, DeliveryState::Dead);
    assert_eq!(
        DeadReason::from_code(rig.backlog.row(0).reason),
        Some(DeadReason::SinkGone)
    );
}

#[test]
fn sink_that_is_gone_makes_dead_letters_that_say_so() {
    let rig = rig(7, 1, |backlog, _| {
        for no in 0..600 {
            backlog.put(no, 1, 0, 5);
        }
    });
    rig.run_ms(1_000);
    assert!(rig.backlog.all_are(DeliveryState::Dead));
    let row = rig.backlog.row(599);
    assert_eq!(
        DeadReason::from_code(row.reason),
        Some(DeadReason::SinkGone)
    );
    assert_eq!(row.attempts, 5);
    assert_eq!(rig.metric("ankusa_dispatch_dead_lettered_total"), "600");
}

/// A sink is renamed while it is down, so its whole backlog becomes dead letters at once.
#[test]
fn burying_a_large_backlog_lets_others_have_the_core() {
    let rig = rig(7, 1, |_, _| {});
    rig.run_ms(10);
    rig.dispatch.set_paused(SinkNo(0), true);
    for no in 0..10_000 {
        rig.backlog.put(no, 0, 0, 5);
        rig.dispatch.durable(Seq(u64::from(no)));
    }
    rig.run_ms(1_000);
    let turns = Rc::new(Cell::new(0));
    let (backlog, host, seen) = (rig.backlog.clone(), Rc::clone(&rig.host), Rc::clone(&turns));
    let other = async move {
        while !backlog.all_are(DeliveryState::Dead) {
            seen.set(seen.get() + 1);
            host.yield_now().await;
        }
    };
    rig.dispatch.set_table(Rc::new(Sinks(vec![None])));
    rig.host.spawn(TaskClass::Ingest, Box::pin(other));
    rig.run_ms(1_000);
    assert!(rig.backlog.all_are(DeliveryState::Dead));
    assert!(turns.get() > 20, "{}", turns.get());
}

#[test]
fn paused_sink_waits_shows_it_and_resumes() {
    let rig = rig(8, 1, |_, _| {});
    rig.run_ms(10);
    assert!(rig.dispatch.set_paused(SinkNo(0), true));
    for no in 0..10 {
        rig.backlog.put(no, 0, 0, 0);
        rig.dispatch.durable(Seq(u64::from(no)));
    }
    rig.run_ms(3_000);
    assert!(rig.saw(0).is_empty());
    assert_eq!(rig.metric("ankusa_dispatch_paused_hooks"), "10");
    assert_eq!(rig.metric("ankusa_dispatch_paused_sinks"), "1");
    assert!(rig.dispatch.set_paused(SinkNo(0), false));
    rig.run_ms(100);
    assert!(rig.backlog.all_are(DeliveryState::Delivered));
}

/// A reload that only rotates a secret must not resume a sink that an operator has paused.
#[test]
fn a_sink_that_was_paused_by_an_order_stays_so_until_the_file_says_something_new() {
    let rig = rig(8, 1, |_, _| {});
    let is_paused_after_reload = |by_file| {
        rig.sinks[0].is_paused.set(by_file);
        let same = rig.sinks.iter().cloned().map(Some).collect();
        rig.dispatch.set_table(Rc::new(Sinks(same)));
        match rig.dispatch.sink_state(SinkNo(0)) {
            crate::dispatch::LaneState::Live(lane) => lane.paused,
            other => panic!("{other:?}"),
        }
    };
    assert!(!is_paused_after_reload(false));
    rig.dispatch.set_paused(SinkNo(0), true);
    assert!(is_paused_after_reload(false), "nothing new");
    assert!(is_paused_after_reload(true));
    assert!(!is_paused_after_reload(false), "new");
}

/// A reload configures the sinks a slice at a time, so the last sink is outdated when its row may start.
#[test]
fn a_sink_that_a_reload_pauses_starts_no_attempt_while_it_is_outdated() {
    const LAST: u16 = 97;
    let rig = rig(8, usize::from(LAST) + 1, |backlog, _| {
        backlog.put(0, LAST, 0, 0);
        backlog.0.is_full.set(true);
    });
    rig.run_ms(100);
    rig.sinks[usize::from(LAST)].is_paused.set(true);
    let sinks = rig.sinks.iter().cloned().map(Some).collect();
    rig.dispatch.set_table(Rc::new(Sinks(sinks)));
    rig.backlog.0.is_full.set(false);
    rig.run_ms(1_000);
    assert!(rig.saw(LAST.into()).is_empty());
    rig.dispatch.set_paused(SinkNo(LAST), false);
    rig.run_ms(1_000);
    assert_eq!(rig.saw(LAST.into()), [0]);
}

#[test]
fn reload_takes_a_sink_away_and_brings_one_back() {
    let rig = rig(9, 2, |_, _| {});
    rig.run_ms(10);
    rig.dispatch
        .set_table(Rc::new(Sinks(vec![None, Some(Rc::clone(&rig.sinks[1]))])));
    rig.run_ms(6_000);
    for no in 0..2 {
        rig.backlog.put(no, no as u16, 0, 0);
        rig.dispatch.durable(Seq(u64::from(no)));
    }
    rig.run_ms(100);
    assert_eq!(rig.backlog.row(0).state, DeliveryState::Dead);
    assert_eq!(rig.backlog.row(1).state, DeliveryState::Delivered);
    rig.dispatch.set_table(Rc::new(Sinks(
        rig.sinks.iter().cloned().map(Some).collect(),
    )));
    // A replay makes the row due again.
    rig.backlog.put(0, 0, 0, 0);
    rig.dispatch.durable(Seq(0));
    rig.run_ms(100);
    assert_eq!(rig.backlog.row(0).state, DeliveryState::Delivered);
}

#[test]
fn a_removed_sink_takes_a_hook_that_was_being_committed_unless_it_is_failing() {
    for is_failing in [false, true] {
        let rig = rig(9, 1, |_, _| {});
        if is_failing {
            rig.sinks[0].takes_ms.set(10_000);
        }
        rig.backlog.put(0, 0, 0, 0);
        rig.dispatch.durable(Seq(0));
        rig.run_ms(5_400);
        rig.dispatch.set_table(Rc::new(Sinks(vec![None])));
        let state = rig.dispatch.sink_state(SinkNo(0));
        assert_eq!(state, crate::dispatch::LaneState::Gone);
        rig.run_ms(200);
        rig.backlog.put(1, 0, 0, 0);
        rig.dispatch.durable(Seq(1));
        rig.run_ms(100);
        let expected = match is_failing {
            true => DeliveryState::Dead,
            false => DeliveryState::Delivered,
        };
        assert_eq!(rig.backlog.row(1).state, expected);
    }
}

#[test]
fn stop_waits_for_what_is_in_flight_and_leaves_the_rest_due() {
    let rig = rig(10, 1, |backlog, _| {
        for no in 0..10 {
            backlog.put(no, 0, 0, 0);
        }
    });
    rig.sinks[0].takes_ms.set(1_000);
    rig.run_ms(10);
    let all_ended = rig
        .world
        .block_on(rig.dispatch.stop(Duration::from_secs(3)))
        .unwrap();
    assert!(all_ended);
    rig.run_ms(5_000);
    let delivered = |row: &&Delivery| row.state == DeliveryState::Delivered;
    assert_eq!(
        rig.backlog
            .0
            .rows
            .borrow()
            .values()
            .filter(delivered)
            .count(),
        4
    );
    assert_eq!(rig.saw(0).len(), 4);
}

#[test]
fn stop_is_bounded_by_its_patience() {
    let rig = rig(11, 1, |backlog, _| backlog.put(0, 0, 0, 0));
    rig.sinks[0].takes_ms.set(4_000);
    rig.run_ms(10);
    assert!(
        !rig.world
            .block_on(rig.dispatch.stop(Duration::from_millis(100)))
            .unwrap()
    );
    assert_eq!(rig.backlog.row(0).state, DeliveryState::Due);
}

#[test]
fn idle_dispatch_does_nothing() {
    let rig = rig(12, 1, |backlog, _| backlog.put(0, 0, 0, 0));
    rig.run_ms(1_000);
    let before = rig.world.steps();
    rig.run_ms(60_000);
    assert!(rig.world.steps() - before < 5);
}

#[test]
fn age_of_the_oldest_undelivered_is_shown_while_it_waits_for_its_next_attempt() {
    let rig = rig(14, 1, |_, _| {});
    rig.run_ms(10);
    let now_ms = rig.host.wall_ms();
    rig.sinks[0]
        .answer
        .set(AttemptOutcome::retry(AttemptCause::Timeout));
    for (no, age_ms) in [(0, 1_000), (1, 60_000), (2, 5_000)] {
        rig.backlog.put(no, 0, 0, 0);
        let mut received = rig.backlog.0.received_ms.borrow_mut();
        received.insert(no, now_ms - age_ms);
        rig.dispatch.durable(Seq(u64::from(no)));
    }
    rig.run_ms(100);
    let age = || -> f64 {
        let age = rig.metric("ankusa_dispatch_oldest_undelivered_age_seconds");
        age.parse().unwrap()
    };
    assert!((60.0..61.0).contains(&age()), "{}", age());
    rig.sinks[0].answer.set(AttemptOutcome::Delivered);
    rig.run_ms(60_000);
    assert_eq!(age(), 0.0);
}

#[test]
fn age_of_the_oldest_due_is_shown() {
    let rig = rig(13, 1, |_, _| {});
    rig.run_ms(10);
    rig.dispatch.set_paused(SinkNo(0), true);
    rig.backlog.put(0, 0, rig.host.wall_ms() - 5_000, 0);
    rig.dispatch.durable(Seq(0));
    rig.run_ms(10_000);
    let age: f64 = rig
        .metric("ankusa_dispatch_oldest_due_age_seconds")
        .parse()
        .unwrap();
    assert!((14.9..15.1).contains(&age), "{age}");
    rig.dispatch.set_paused(SinkNo(0), false);
    rig.run_ms(2_000);
    assert_eq!(rig.metric("ankusa_dispatch_oldest_due_age_seconds"), "0");
}

#[test]
fn new_hooks_wait_for_a_batch_unless_they_follow_a_quiet_period() {
    let rig = rig(11, 1, |_, _| {});
    rig.run_ms(100);
    // The hooks that arrive, the time that then passes, and the attempts so far.
    for (hooks, ms, attempts) in [
        (0..1, 2, 1),
        (1..3, 5, 1),
        (3..4, 4, 4),
        (4..19, 2, 4),
        (19..20, 4, 20),
        // This hook waits alone, so the next ones do not wait.
        (20..21, 2, 20),
        (0..0, 5, 21),
        (21..22, 2, 22),
        (22..23, 2, 23),
        (0..0, 200, 23),
        (23..24, 2, 24),
        (24..25, 2, 24),
    ] {
        for no in hooks {
            rig.backlog.put(no, 0, 0, 0);
            rig.dispatch.accepted(Seq(u64::from(no)));
        }
        rig.run_ms(ms);
        assert_eq!(rig.sinks[0].saw.borrow().len(), attempts);
    }
}
