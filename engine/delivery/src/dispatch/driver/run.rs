//! The dispatcher's task. Each shard has one, from [`Dispatch::start`](super::Dispatch::start) to the shutdown.
//!
//! A *row* is the delivery of one hook to one sink. A *slice* is the limited amount of work that a task
//! does before it lets other tasks run. The *store's queue* has the records that wait for a commit
//! group, and that the index does not show yet.
//!
//! The task works in passes. A pass schedules the rows that have become due in the store, fires the
//! timers, and hands the attempts that may start to workers. Each step handles at most one slice, so
//! that a large backlog cannot block the core. If a step has more to do, the task yields and runs
//! another pass. A *worker* is a task that makes one attempt at a time. Otherwise it sleeps until it is
//! woken or a timer is due.
//!
//! Runs on the shard's core.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use ankusa_wal::Seq;

use super::state::timer::Timer;
use super::{Dispatcher, SLICE_ROWS, SWEEP_MS};
use crate::dispatch::store::backlog::Backlog;

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Runs the task. Its first passes also scan the store for due rows. That scan covers the hooks
    /// below `scan_end`.
    pub(super) async fn run(self: Rc<Self>, scan_end: Seq) {
        let mut scan_from = Some(0);
        let mut timer = Timer::default();
        let mut sweep_at_ms = 0;
        self.configure_all_sinks();
        while self.run_state.begin_pass() {
            let now_ms = self.now_ms();
            if let Some(from) = scan_from {
                scan_from = self.scan(from, scan_end);
            }
            let mut has_more = scan_from.is_some();
            has_more |= self.configure_outdated_sinks();
            // These rows were waiting in groups that a reload has dissolved.
            has_more |= self.unscheduled.borrow_mut().requeue_ungrouped(SLICE_ROWS);
            has_more |= self.schedule_reported();
            // Other shards wait for this before they deliver later hooks of ordered groups.
            self.publish_progress(has_more);
            // A lease hides a hook that a consumer has fetched from the other consumers, for a limited
            // time.
            has_more |= self.expire_leases(now_ms);
            has_more |= self.advance(now_ms);
            self.scheduler.borrow_mut().unblock(now_ms >= sweep_at_ms);
            if now_ms >= sweep_at_ms {
                self.deadlines.sweep(now_ms);
                self.scheduler.borrow_mut().sync_open_breakers(now_ms);
                sweep_at_ms = now_ms + SWEEP_MS;
            }
            has_more |= self.start_workers();
            // A pass can wake its own task, as after a slice of dead letters. `wait` would then return
            // at once, without giving up the core.
            if has_more || self.run_state.is_woken() {
                self.host.yield_now().await;
            } else {
                self.wait(&mut timer, self.next_wake_ms(sweep_at_ms)).await;
            }
        }
        self.wind_down().await;
    }

    /// Advances the scheduler's time, for one slice of rows. Returns true if more work remains.
    fn advance(&self, now_ms: u64) -> bool {
        let mut scheduler = self.scheduler.borrow_mut();
        let has_more = scheduler.advance(now_ms, &self.backlog, SLICE_ROWS);
        self.count_transitions(&scheduler);
        has_more
    }

    /// When the task must run again if nothing wakes it.
    fn next_wake_ms(&self, sweep_at_ms: u64) -> Option<u64> {
        let scheduler = self.scheduler.borrow();
        let has_room = self.backlog.has_room();
        // Four events wake no task, so a periodic check, the *sweep*, looks for them: an attempt passes
        // its deadline, another shard closes a breaker, a limit on concurrent attempts that the shards
        // share has room again, or the store's queue has room again.
        let must_sweep = scheduler.inflight().rows > 0
            || scheduler.has_open_breakers()
            || scheduler.is_blocked()
            || !has_room;
        let times_ms = [
            scheduler.next_wake_ms(),
            self.leases.borrow().next_end_ms().filter(|_| has_room),
            self.unscheduled.borrow().batch_due_ms(),
            must_sweep.then_some(sweep_at_ms),
        ];
        times_ms.into_iter().flatten().min()
    }

    /// Sleeps until the task is woken, a limit that the shards share has room for a waiting attempt, or
    /// the timer fires.
    async fn wait(&self, timer: &mut Timer, wake_at_ms: Option<u64>) {
        let woken = poll_fn(|cx| {
            if self.run_state.is_woken() || self.scheduler.borrow().poll_granted(cx.waker()) {
                return Poll::Ready(());
            }
            self.run_state.sleep(cx.waker());
            Poll::Pending
        });
        futures_lite::future::or(woken, timer.until(&*self.host, wake_at_ms)).await;
    }

    /// Ends the idle workers, and enforces the deadlines until the last attempt has finished. It first
    /// gives back the places that the shard has reserved in the shared limits, so that other shards can
    /// use them.
    async fn wind_down(&self) {
        self.scheduler.borrow_mut().cancel_reservations();
        self.idle_workers.dismiss();
        while self.scheduler.borrow().inflight().rows > 0 {
            self.deadlines.sweep(self.now_ms());
            self.host.sleep(Duration::from_millis(SWEEP_MS)).await;
        }
    }
}
