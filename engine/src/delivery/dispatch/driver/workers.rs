//! The worker tasks that make deliveries.
//!
//! A worker continues with the next row when it is done. Without one it waits to be given another,
//! so a steady flow of hooks spawns no tasks. Runs on the shard's core.

use super::*;

/// Limit on the workers that wait for a row. Others end.
const IDLE_MAX: usize = 64;

/// Where a waiting worker finds its next delivery.
#[derive(Default)]
struct Mailbox {
    start: Cell<Option<Start>>,
    waker: Cell<Option<Waker>>,
}

impl Mailbox {
    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// The workers that wait for a row. The last one was active most recently.
#[derive(Default)]
pub(super) struct IdleWorkers(RefCell<Vec<Rc<Mailbox>>>);

impl IdleWorkers {
    /// Lets the waiting workers end. The dispatcher must be stopping.
    pub(super) fn dismiss(&self) {
        self.0.take().iter().for_each(|mailbox| mailbox.wake());
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Gives each delivery that may start to a worker. Returns true if it stopped at the batch limit.
    pub(super) fn start_workers(self: &Rc<Self>) -> bool {
        for _ in 0..SLICE_ROWS {
            let Some(start) = self.next_start() else {
                return false;
            };
            let idle = self.idle_workers.0.borrow_mut().pop();
            if let Some(mailbox) = idle {
                mailbox.start.set(Some(start));
                mailbox.wake();
            } else {
                let worker = work(Rc::clone(self), start);
                self.host.spawn(TaskClass::Dispatch, Box::pin(worker));
            }
        }
        true
    }

    /// Waits for a delivery. Returns `None` if the worker should end.
    async fn wait_for_start(&self, mailbox: &Rc<Mailbox>) -> Option<Start> {
        if self.is_stopping.get() || self.idle_workers.0.borrow().len() >= IDLE_MAX {
            return None;
        }
        self.idle_workers.0.borrow_mut().push(Rc::clone(mailbox));
        poll_fn(|cx| match mailbox.start.take() {
            None if !self.is_stopping.get() => {
                mailbox.waker.set(Some(cx.waker().clone()));
                Poll::Pending
            }
            start => Poll::Ready(start),
        })
        .await
    }
}

async fn work<B: Backlog + 'static>(inner: Rc<Dispatcher<B>>, first: Start) {
    let (mailbox, mut report) = (Rc::default(), Report::default());
    report.shard = inner.shard.get();
    let mut next = Some(first);
    while let Some(mut start) = next {
        let seq = inner.backlog.seq_of(start.row);
        let (outcome, ended) = inner.attempt(&mut start, seq, &mut report).await;
        // The request still waits if the hook could not be read.
        let _ = inner.reply(seq, start.sink, outcome, &report);
        report.clear();
        match report.lease.take().zip(seq) {
            Some((grant, seq)) => inner.begin_lease(start, seq, outcome, grant),
            None => inner.finish(start, seq, outcome, ended),
        }
        if inner.host.must_yield() {
            inner.host.yield_now().await;
        }
        next = inner.next_start();
        if next.is_none() {
            next = inner.wait_for_start(&mailbox).await;
        } else if inner.start_workers() {
            // One finished delivery may have freed capacity for several others.
            inner.wake();
        }
    }
}
