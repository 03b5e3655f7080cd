//! A [`Host`] for a program that runs the store on one core, without the node's task queues.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant, SystemTime};

use crate::host::{Host, LocalFuture, TaskClass};

/// The clocks and the scheduler of a core with a single task queue.
pub struct SimpleHost(Instant);

impl Default for SimpleHost {
    fn default() -> SimpleHost {
        SimpleHost(Instant::now())
    }
}

impl Host for SimpleHost {
    fn wall_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_millis() as u64
    }

    fn mono_us(&self) -> u64 {
        self.0.elapsed().as_micros() as u64
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<()> {
        Box::pin(ankusa_ring::sleep(duration))
    }

    fn spawn(&self, _class: TaskClass, task: LocalFuture<()>) {
        ankusa_ring::spawn(task);
    }

    fn must_yield(&self) -> bool {
        ankusa_ring::must_yield()
    }

    fn yield_now(&self) -> LocalFuture<()> {
        Box::pin(futures_lite::future::yield_now())
    }

    fn random(&self) -> u64 {
        RandomState::new().hash_one(0)
    }
}
