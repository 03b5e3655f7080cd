//! Wakes every executor periodically from another thread, to work around a lost wake-up in glommio.
//!
//! glommio 0.9 can sleep while a task is ready. Its loop polls for I/O, which wakes the tasks of expired
//! timers and arms the preemption timer. If the thread is then descheduled for longer than that timer,
//! `run_task_queues` returns without running anything. The loop takes this for idleness and parks until the
//! next I/O or future timer. If the expired timer was the only one, as during startup, it parks forever. With
//! a preemption timer of 1 ms, on two cores with eight busy threads, about one executor start in 400 hangs
//! this way without the pulse, and none of 12,000 with it.
//!
//! A wake-up from another thread makes the executor run its ready tasks, so the bug normally delays a task by
//! at most one interval. The wake-up itself can be lost in the same way, many times in a row if CPU time is
//! scarce. The pulse therefore wakes its task whether or not the task has run since the last time. A one-shot
//! waker such as `AtomicWaker` is not enough: with a fifth of a CPU, it can leave an executor asleep
//! permanently. The cost is one wake-up per interval and executor.
//!
//! The pulse cannot wake an executor whose first task never ran; see `spawn_core`.
//!
//! The process has one pulse thread, which starts with the first executor and never exits. Each executor runs
//! one task that receives the wake-ups.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

/// The interval between wake-ups.
const BEAT: Duration = Duration::from_millis(20);
/// The same if every executor has a ring, whose driver has a timer of its own against the bug.
const RING_BEAT: Duration = Duration::from_millis(500);

/// Wake-ups sent to an unresponsive executor before the pulse slows down. Each pending wake-up holds a
/// reference to the task, and glommio's reference count overflows above 32,767.
const WAITING_MAX: u32 = 4096;

/// The task of one executor that the pulse wakes.
#[derive(Default)]
struct Listener {
    waker: OnceLock<Waker>,
    /// Intervals since the task last ran.
    missed: AtomicU32,
    has_ring: AtomicBool,
}

type Listeners = Mutex<Vec<Weak<Listener>>>;

fn listeners() -> &'static Listeners {
    static LISTENERS: OnceLock<Listeners> = OnceLock::new();
    LISTENERS.get_or_init(|| {
        let thread = std::thread::Builder::new().name("ankusa-pulse".into());
        // If the thread cannot start, the executors still run, without the workaround.
        let _ = thread.spawn(beat);
        Mutex::default()
    })
}

fn beat() {
    let mut interval = BEAT;
    loop {
        std::thread::sleep(interval);
        let mut all = listeners().lock().unwrap_or_else(PoisonError::into_inner);
        interval = if all.is_empty() { BEAT } else { RING_BEAT };
        all.retain(|listener| match listener.upgrade() {
            None => false,
            Some(listener) => {
                if !listener.has_ring.load(Ordering::Relaxed) {
                    interval = BEAT;
                }
                listener.wake();
                true
            }
        });
    }
}

/// Stops the wake-ups of one executor when dropped. An executor that has exited never consumes them, so they
/// would eventually overflow glommio's reference count.
pub(crate) struct Subscription(Arc<Listener>);

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut all = listeners().lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|listener| listener.as_ptr() != Arc::as_ptr(&self.0));
    }
}

/// Wakes the current executor at every interval until the result is dropped.
pub(crate) fn follow() -> Subscription {
    let listener: Arc<Listener> = Arc::default();
    listeners()
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push(Arc::downgrade(&listener));
    let subscription = Subscription(Arc::clone(&listener));
    let listening = poll_fn(move |cx| {
        listener.ran(cx.waker());
        Poll::<()>::Pending
    });
    ankusa_ring::executor::spawn_here(listening);
    subscription
}

impl Listener {
    /// Wakes the task, whether or not it has run since the last wake-up. After it has not run for more than a
    /// minute, wakes it only occasionally.
    fn wake(&self) {
        let missed = self.missed.fetch_add(1, Ordering::Relaxed);
        if (missed < WAITING_MAX || missed.is_multiple_of(WAITING_MAX))
            && let Some(waker) = self.waker.get()
        {
            waker.wake_by_ref();
        }
    }

    /// Records that the task ran. Its waker is always the same.
    fn ran(&self, waker: &Waker) {
        self.waker.get_or_init(|| waker.clone());
        self.has_ring
            .store(ankusa_ring::Ring::installed().is_some(), Ordering::Relaxed);
        self.missed.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Counting(AtomicU32);

    impl Wake for Counting {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// An executor that parked with the task ready must keep getting wake-ups, however many it has missed.
    #[test]
    fn every_beat_wakes_a_task_that_has_not_run_since_the_last() {
        let (count, listener) = (Arc::new(Counting::default()), Listener::default());
        let wakes = || count.0.load(Ordering::Relaxed);
        listener.ran(&Waker::from(Arc::clone(&count)));
        for _ in 0..1000 {
            listener.wake();
        }
        assert_eq!(wakes(), 1000);
        for _ in 1000..10 * WAITING_MAX {
            listener.wake();
        }
        assert_eq!(wakes(), WAITING_MAX + 9, "few enough to be counted");
    }
}
