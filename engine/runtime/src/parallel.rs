//! Runs blocking work, such as requests to a bucket, on a bounded number of threads. A simulation interleaves them.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use ankusa_ring::lock;

use super::system::System;

impl System {
    /// Maps the items on at most `threads` threads, and returns the results in the items' order.
    ///
    /// The parallelism itself can cause a failure, as with a bucket that throttles or a slow link. After a
    /// failure, the failed and the remaining items therefore run one at a time, and only an error then is
    /// returned. `work` must be repeatable. No call of it outlasts this one.
    pub fn try_map<I: Sync, T: Send, E>(
        &self,
        items: &[I],
        threads: usize,
        work: impl Fn(&I) -> Result<T, E> + Sync,
    ) -> Result<Vec<T>, E> {
        let threads = threads.min(items.len());
        let results = Vec::from_iter(items.iter().map(|_| Mutex::new(None)));
        let next = AtomicUsize::new(0);
        let take_items = || {
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                match items.get(index).map(&work) {
                    Some(Ok(result)) => *lock(&results[index]) = Some(result),
                    Some(Err(_)) => return next.store(items.len(), Ordering::Relaxed),
                    None => return,
                }
            }
        };
        if threads > 1 {
            self.run_together(threads, &take_items);
        }
        let results = results.iter().map(|result| lock(result).take());
        (results.zip(items))
            .map(|(result, item)| result.map_or_else(|| work(item), Ok))
            .collect()
    }

    /// Maps each item once, on a thread of its own. The caller limits their number.
    pub fn map_in_parallel<I: Sync, T: Send>(
        &self,
        items: &[I],
        work: impl Fn(&I) -> T + Sync,
    ) -> io::Result<Vec<T>> {
        self.try_map(items, items.len(), |item| Ok(work(item)))
    }

    fn run_together(&self, threads: usize, work: &(dyn Fn() + Sync)) {
        if let Some(simulator) = self.simulator() {
            return simulator.run_together(threads, work);
        }
        std::thread::scope(|scope| {
            for _ in 1..threads {
                // The other threads take the items of one that cannot start.
                let _ = std::thread::Builder::new().spawn_scoped(scope, work);
            }
            work();
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_store_that_refuses_parallel_requests_gets_them_one_at_a_time() {
        let items = Vec::from_iter(0..50);
        let calls = AtomicUsize::new(0);
        let together = Barrier::new(4);
        let results = System::REAL.try_map(&items, 4, |item| {
            if calls.fetch_add(1, Ordering::SeqCst) >= 4 {
                return Ok(*item);
            }
            together.wait();
            Err("slow down")
        });
        assert_eq!(results, Ok(items));
        assert_eq!(calls.into_inner(), 54);
    }

    #[test]
    fn a_lasting_error_is_returned() {
        for threads in [1, 4] {
            let parsed = System::REAL.try_map(&["1", "x", "3"], threads, |text| text.parse::<u8>());
            assert!(parsed.is_err());
        }
    }
}
