//! Keeps a saturated core from accepting hooks faster than it delivers them.
//!
//! In one turn, a core can start a request on every connection, but only as many deliveries as a sink's
//! concurrency. While a working sink is behind, requests therefore wait for a later turn. The core never sleeps
//! while one waits, so a request loses only the time that the core spends on other hooks.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use ankusa_wal::Host;

/// A sink is behind if it has more ready deliveries than this. A smaller burst is never held.
const BEHIND_ROWS: u32 = 1000;
/// The same for their size. Hooks that have left the WAL's cache of 16 MiB cost more to deliver.
const BEHIND_BYTES: u64 = 4 << 20;
/// A sink that has confirmed nothing for this long is not waiting for the core.
const WORKING_US: u64 = 10_000;
const HOLD_US_MAX: u64 = 250_000;
const TURN_REQUESTS_MIN: usize = 8;

/// How many requests may start in a turn. `delivered` hooks were finished since the last one, and a sink that
/// is behind last succeeded `silent_us` ago.
fn allowance(delivered: f32, silent_us: u64) -> usize {
    match silent_us < WORKING_US {
        true => TURN_REQUESTS_MIN.max((delivered * 0.9) as usize),
        false => usize::MAX,
    }
}

/// The held requests of one shard. They are bounded by the server's limits on connections and bodies.
#[derive(Default)]
pub struct Throttle {
    delivered: Cell<f32>,
    delivered_us: Cell<Option<u64>>,
    /// With each, when it arrived.
    held: RefCell<VecDeque<(u64, Waker)>>,
    /// The number of requests that have left `held`.
    released: Cell<usize>,
    releaser: Cell<Option<Waker>>,
}

impl Throttle {
    /// Reports a delivery of `bytes` to a sink that has `ready` more. `sinks` returns the number of the hook's sinks.
    pub fn delivered(&self, ready: u32, bytes: u32, now_us: u64, sinks: impl FnOnce() -> u16) {
        if ready > BEHIND_ROWS || u64::from(ready) * u64::from(bytes) > BEHIND_BYTES {
            self.delivered_us.set(Some(now_us));
        }
        if self.silent_us(now_us) < WORKING_US {
            self.delivered
                .set(self.delivered.get() + 1.0 / f32::from(sinks().max(1)));
        }
    }

    fn silent_us(&self, now_us: u64) -> u64 {
        self.delivered_us
            .get()
            .map_or(u64::MAX, |at_us| now_us.saturating_sub(at_us))
    }

    /// Completes when a request that has arrived at `now_us` may start.
    pub fn admit(&self, now_us: u64) -> impl Future<Output = ()> {
        let mut number = None;
        poll_fn(move |cx| {
            let mut held = self.held.borrow_mut();
            match number.map(|number: usize| number.checked_sub(self.released.get())) {
                None if held.is_empty() && self.silent_us(now_us) >= WORKING_US => {
                    return Poll::Ready(());
                }
                None => {
                    number = Some(self.released.get() + held.len());
                    held.push_back((now_us, cx.waker().clone()));
                    self.releaser.take().into_iter().for_each(Waker::wake);
                }
                Some(Some(at)) => held[at].1.clone_from(cx.waker()),
                Some(None) => return Poll::Ready(()),
            }
            Poll::Pending
        })
    }

    /// Starts the requests of one turn. Returns whether any are still held.
    fn release(&self, now_us: u64) -> bool {
        let mut held = self.held.borrow_mut();
        let overdue = held.partition_point(|(since_us, _)| since_us + HOLD_US_MAX <= now_us);
        let count =
            allowance(self.delivered.take(), self.silent_us(now_us)).clamp(overdue, held.len());
        held.drain(..count).for_each(|(_, waker)| waker.wake());
        self.released.set(self.released.get() + count);
        !held.is_empty()
    }

    /// Releases the held requests, and tells `expect_more` after each turn whether any remain.
    pub async fn run(self: Rc<Self>, host: Rc<dyn Host>, expect_more: impl Fn(bool)) {
        loop {
            poll_fn(|cx| match self.held.borrow().is_empty() {
                true => {
                    self.releaser.set(Some(cx.waker().clone()));
                    Poll::Pending
                }
                false => Poll::Ready(()),
            })
            .await;
            expect_more(self.release(host.mono_us()));
            host.sleep(Duration::ZERO).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_sink_with_large_hooks_is_behind_before_they_leave_the_cache() {
        let cache_bytes = ankusa_wal::StoreConfig::default().cache_bytes_max as u32;
        let throttle = Throttle::default();
        throttle.delivered(cache_bytes / 2 / 20_000, 20_000, 0, || 1);
        assert!(throttle.admit(0).now_or_never().is_none());
    }

    #[test]
    fn requests_follow_the_deliveries_of_a_working_sink_that_is_behind() {
        let throttle = Throttle::default();
        throttle.delivered(BEHIND_ROWS, 1000, 0, || 1);
        assert!(throttle.admit(0).now_or_never().is_some());
        throttle.delivered(BEHIND_ROWS + 1, 1000, 0, || 1);
        assert!(throttle.admit(WORKING_US).now_or_never().is_some());
        let mut waiting = Vec::from_iter((0..300).map(|n| throttle.admit(n / 200)));
        waiting.retain_mut(|request| request.now_or_never().is_none());
        // The time, the deliveries and the sinks per hook of a turn, and the requests that remain.
        for (now_us, deliveries, sinks, left) in [
            (1, 0, 1, 292),
            (2, 32, 1, 264),
            (3, 64, 2, 236),
            (HOLD_US_MAX, 1, 1, 100),
            (HOLD_US_MAX + 1, 1, 1, 0),
        ] {
            (0..deliveries).for_each(|_| throttle.delivered(5000, 1000, now_us, || sinks));
            assert_eq!(throttle.release(now_us), left > 0);
            waiting.retain_mut(|request| request.now_or_never().is_none());
            assert_eq!(waiting.len(), left);
        }
        assert_eq!(allowance(32.0, WORKING_US), usize::MAX);
    }
}
