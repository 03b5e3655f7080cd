//! A pulse for every executor: woken from outside fifty times a second.
//!
//! glommio 0.9 can go to sleep with a task that is ready to run. Its loop polls for I/O, which wakes
//! the tasks of due timers and arms the preemption timer; when the thread then loses its CPU for
//! longer than that timer, `run_task_queues` stops before it ran anything and says that nothing ran;
//! the loop takes that for idleness and parks, and a park only ends with I/O or a timer that is
//! still to come. A lone timer that is awaited, as at a start, never comes then. With a preemption
//! timer of 1 ms, on two cores with eight busy threads, one start of an executor in about 400 hung
//! so; with the pulse none of 12,000.
//!
//! A wake from another thread brings the executor round, and it then runs what is ready; so nothing
//! is late by more than a beat for this reason. The wake may meet the same fate, and where the CPU is
//! scarce many in a row do. So the task that is woken is woken again whether it has run or not: a waker
//! that is used up by a wake, as `AtomicWaker`'s is, left an executor asleep for good after four of them,
//! on a host that gave it a fifth of a CPU. It costs a wake-up per beat and executor.
//!
//! What a beat cannot reach is an executor whose first task never ran: see `spawn_core`.
//!
//! One thread for the process, started with the first executor; it ends with the process. The
//! following side runs on each executor.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

/// Between two beats.
const BEAT: Duration = Duration::from_millis(20);

/// Wakes that may wait for an executor that takes none. Each holds a reference to the task, and glommio
/// counts no more than 32,767 of them.
const WAITING_MAX: u32 = 4096;

/// The task of an executor that is woken with every beat.
#[derive(Default)]
struct Listener {
    waker: OnceLock<Waker>,
    /// Beats since it last ran.
    missed: AtomicU32,
}

type Listeners = Mutex<Vec<Weak<Listener>>>;

fn listeners() -> &'static Listeners {
    static LISTENERS: OnceLock<Listeners> = OnceLock::new();
    LISTENERS.get_or_init(|| {
        let thread = std::thread::Builder::new().name("ankusa-pulse".into());
        // Without it the executors run as they did before there was one.
        let _ = thread.spawn(beat);
        Mutex::default()
    })
}

fn beat() {
    loop {
        std::thread::sleep(BEAT);
        let mut all = listeners().lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|listener| match listener.upgrade() {
            None => false,
            Some(listener) => {
                listener.wake();
                true
            }
        });
    }
}

/// Ends the beats of one executor when dropped. Wakes of an executor that has exited are never
/// consumed, and would eventually overflow glommio's reference count.
pub(crate) struct Subscription(Arc<Listener>);

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut all = listeners().lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|listener| listener.as_ptr() != Arc::as_ptr(&self.0));
    }
}

/// Wakes the current executor with every beat until the result is dropped.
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
    glommio::spawn_local(listening).detach();
    subscription
}

impl Listener {
    /// Wakes the task, whether it has run since the last time or not; now and then only, once it has not
    /// for more than a minute.
    fn wake(&self) {
        let missed = self.missed.fetch_add(1, Ordering::Relaxed);
        if (missed < WAITING_MAX || missed.is_multiple_of(WAITING_MAX))
            && let Some(waker) = self.waker.get()
        {
            waker.wake_by_ref();
        }
    }

    /// The task runs. Its waker is the same each time.
    fn ran(&self, waker: &Waker) {
        self.waker.get_or_init(|| waker.clone());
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

    /// An executor that parked with the task ready is brought round by the next beat or the one after,
    /// however many it has slept through.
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
