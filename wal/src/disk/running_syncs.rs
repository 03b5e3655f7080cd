//! The syncs that are running on one device, and the tasks that wait for them.
//!
//! The lock is held only to update two short lists, never during I/O or a wake-up.

use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

pub(super) struct RunningSyncs(Mutex<Lists>);

struct Lists {
    /// The number of the next sync.
    next: u64,
    /// In ascending order of their numbers.
    running: Vec<(u64, ThreadId)>,
    /// Each task waits for the syncs below a number, since an instant.
    waiting: Vec<(u64, Waker, Instant)>,
    /// The total time of the waits that have ended.
    waited: Duration,
}

impl Lists {
    fn have_ended(&self, below: u64) -> bool {
        self.running.first().is_none_or(|oldest| oldest.0 >= below)
    }
}

/// One sync, which ends when this is dropped.
pub(super) struct Running<'a>(&'a RunningSyncs, u64);

impl RunningSyncs {
    pub(super) const fn new() -> RunningSyncs {
        RunningSyncs(Mutex::new(Lists {
            next: 0,
            running: Vec::new(),
            waiting: Vec::new(),
            waited: Duration::ZERO,
        }))
    }

    fn lists(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn waited(&self) -> Duration {
        self.lists().waited
    }

    pub(super) fn begin(&self) -> Running<'_> {
        let thread = std::thread::current().id();
        let mut lists = self.lists();
        let number = lists.next;
        lists.next += 1;
        lists.running.push((number, thread));
        Running(self, number)
    }

    /// Completes when the syncs that are running at its first poll have ended. Later ones do not delay it.
    pub(super) async fn ended(&self) {
        let mut below = None;
        poll_fn(|cx| {
            let mut lists = self.lists();
            let below = *below.get_or_insert(lists.next);
            if lists.have_ended(below) {
                return Poll::Ready(());
            }
            let is_this =
                |(at, waker, _): &(u64, Waker, _)| *at == below && waker.will_wake(cx.waker());
            if !lists.waiting.iter().any(is_this) {
                lists
                    .waiting
                    .push((below, cx.waker().clone(), Instant::now()));
            }
            Poll::Pending
        })
        .await
    }

    /// Ends the syncs of a thread that will never poll them again.
    pub(super) fn abandon(&self, thread: ThreadId) {
        self.end(|sync| sync.1 == thread);
    }

    fn end(&self, has_ended: impl Fn(&(u64, ThreadId)) -> bool) {
        let mut lists = self.lists();
        lists.running.retain(|sync| !has_ended(sync));
        while let Some(at) = lists
            .waiting
            .iter()
            .position(|task| lists.have_ended(task.0))
        {
            let (_, waker, since) = lists.waiting.swap_remove(at);
            lists.waited += since.elapsed();
            drop(lists);
            waker.wake();
            lists = self.lists();
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.end(|sync| sync.0 == self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn a_task_waits_for_each_earlier_sync_and_for_no_later_one() {
        let syncs = RunningSyncs::new();
        block_on(syncs.ended());
        let (first, second) = (syncs.begin(), syncs.begin());
        let mut ended = pin!(syncs.ended());
        assert!(block_on(poll_once(&mut ended)).is_none());
        drop(second);
        let _later = syncs.begin();
        assert!(block_on(poll_once(&mut ended)).is_none());
        std::thread::scope(|scope| {
            scope.spawn(move || drop(first));
            block_on(ended);
        });
        assert!(block_on(poll_once(syncs.ended())).is_none());
        syncs.abandon(std::thread::current().id());
        assert!(block_on(poll_once(syncs.ended())).is_some());
    }
}
