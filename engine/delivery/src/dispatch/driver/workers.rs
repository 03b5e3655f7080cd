//! Starts attempts, and runs each on a worker task. It owns the workers that are idle.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. A *slice* is the `SLICE_ROWS` rows that a task
//! may handle before it lets other tasks run. The *store's queue* has the records that wait for a
//! commit group, and that the index does not show yet.
//!
//! A worker that has finished an attempt asks the scheduler for the next row. If there is none, it
//! waits to be given one, so a steady flow of hooks spawns no tasks.
//!
//! Invariant: every [`Start`] (the record of an attempt in flight) that the scheduler hands out is
//! given back to it exactly once, either by the worker after its attempt or by `withdraw_start`.
//! Otherwise the row would stay in flight forever.
//!
//! Runs on the shard's core.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use ankusa_wal::{Seq, TaskClass};

use super::plan::Report;
use super::{Dispatcher, SLICE_ROWS};
use crate::dispatch::outcome::ForSink;
use crate::dispatch::retry::verdict::DeadReason;
use crate::dispatch::scheduler::{Decision, Start};
use crate::dispatch::store::backlog::Backlog;

/// The limit on the workers that wait for a row. Further ones end.
const IDLE_MAX: usize = 64;

/// A delivery that the scheduler has started, and the hook for which it has done so.
///
/// IMPORTANT: the hook is looked up at the start, and not by the worker. Other tasks run in between:
///
/// 1. The scheduler starts the row 3, which belongs to hook 7 and the sink A.
/// 2. Hook 7 is erased, and the store gives the ID 3 to the new hook 9, for the sink B.
/// 3. The worker runs. If it looked up the row now, it would send hook 9 to the sink A.
struct Job {
    start: Start,
    seq: Option<Seq>,
}

/// Where a waiting worker finds its next delivery.
#[derive(Default)]
struct Mailbox {
    job: Cell<Option<Job>>,
    waker: Cell<Option<Waker>>,
}

impl Mailbox {
    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// The workers that wait for a row. The one that was active most recently is last, and is used first.
#[derive(Default)]
pub(super) struct IdleWorkers(RefCell<Vec<Rc<Mailbox>>>);

impl IdleWorkers {
    /// Lets the waiting workers end. The dispatcher must be stopping.
    pub(super) fn dismiss(&self) {
        self.0.take().iter().for_each(|mailbox| mailbox.wake());
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Gives each delivery that may start to a worker. Returns true if it stopped at the end of a slice.
    pub(super) fn start_workers(self: &Rc<Self>) -> bool {
        for _ in 0..SLICE_ROWS {
            let Some(job) = self.next_start() else {
                return false;
            };
            let idle = self.idle_workers.0.borrow_mut().pop();
            if let Some(mailbox) = idle {
                mailbox.job.set(Some(job));
                mailbox.wake();
            } else {
                let worker = work(Rc::clone(self), job);
                self.host.spawn(TaskClass::Dispatch, Box::pin(worker));
            }
        }
        true
    }

    /// Returns the next delivery to start. If the scheduler returns rows of removed sinks before it,
    /// they become dead letters.
    fn next_start(&self) -> Option<Job> {
        for _ in 0..SLICE_ROWS {
            // IMPORTANT: start nothing while the store's queue is short of room, that is, more than
            // half full. If the queue then filled up, the result would be dropped after the row has
            // left the scheduler, and nothing would deliver the hook until a restart.
            if self.is_stopping() || !self.backlog.has_room() {
                self.scheduler.borrow_mut().cancel_reservations();
                return None;
            }
            let mut scheduler = self.scheduler.borrow_mut();
            let decision = scheduler.next(&self.backlog);
            if scheduler.take_new_timer() {
                self.wake();
            }
            drop(scheduler);
            // A row does not start if a reload has changed its sink's settings and they are not applied
            // yet, or if an earlier hook of its ordered group must go first. Both checks put such a row
            // back.
            match self.unless_outdated(decision?)? {
                Decision::Start(start) => {
                    if let Some(start) = self.keep_order(start) {
                        let seq = self.backlog.seq_of(start.row);
                        return Some(Job { start, seq });
                    }
                }
                Decision::SinkGone(row, sink) => {
                    let attempts = self.attempts_of(row);
                    self.make_dead_letter(row, sink, attempts, DeadReason::SinkGone, None);
                }
            }
        }
        // No row of the whole slice could start. The dispatcher's task continues after others have run.
        self.wake();
        None
    }

    /// Takes a row out of the scheduler instead of making its attempt.
    ///
    /// The row is still due, but nothing would start it again before a restart. The caller must
    /// therefore put it back into its ordered group, or among the rows that are yet to be scheduled.
    pub(super) fn withdraw_start(&self, start: Start) {
        self.scheduler
            .borrow_mut()
            .end_attempt(start, ForSink::NOTHING, self.now_ms());
    }

    /// Waits for a delivery. Returns `None` if the worker should end.
    async fn wait_for_start(&self, mailbox: &Rc<Mailbox>) -> Option<Job> {
        if self.is_stopping() || self.idle_workers.0.borrow().len() >= IDLE_MAX {
            return None;
        }
        self.idle_workers.0.borrow_mut().push(Rc::clone(mailbox));
        poll_fn(|cx| match mailbox.job.take() {
            None if !self.is_stopping() => {
                mailbox.waker.set(Some(cx.waker().clone()));
                Poll::Pending
            }
            job => Poll::Ready(job),
        })
        .await
    }
}

/// The task of one worker.
async fn work<B: Backlog + 'static>(inner: Rc<Dispatcher<B>>, first: Job) {
    let mailbox = Rc::default();
    let mut report = Report {
        shard: inner.shard.get(),
        ..Report::default()
    };
    let mut next = Some(first);
    while let Some(Job { mut start, seq }) = next {
        let ended = inner.attempt(&mut start, seq, &mut report).await;
        // The provider's request may be waiting for the consumer's response. `attempt` answers that
        // request itself, unless it could not read the hook.
        let _ = inner.reply(seq, start.sink, ended.outcome, &report);
        report.clear();
        // If a consumer has fetched the hook from a pull sink, it holds a *lease* on it, and the
        // attempt lasts until that ends.
        match report.lease.take().zip(seq) {
            Some((grant, seq)) => inner.begin_lease(start, seq, ended.outcome, grant),
            None => inner.finish(start, seq, ended.outcome, ended.at),
        }
        if inner.host.must_yield() {
            inner.host.yield_now().await;
        }
        next = inner.next_start();
        if next.is_none() {
            next = inner.wait_for_start(&mailbox).await;
        } else if inner.start_workers() {
            // One finished delivery can make room for several others. The dispatcher's task starts those
            // that did not fit into this slice.
            inner.wake();
        }
    }
}
