//! The timers of a ring's tasks. Starting or dropping one makes no system call.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::Ring;

/// About a century. A longer duration could overflow the clock.
const DURATION_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// A deadline, and a serial number that makes it unique.
type Key = (Instant, u64);

#[derive(Default)]
pub(crate) struct Timers {
    running: BTreeMap<Key, Waker>,
    serial: u64,
}

impl Timers {
    fn start(&mut self, deadline: Instant) -> Key {
        self.serial += 1;
        let key = (deadline, self.serial);
        self.running.insert(key, Waker::noop().clone());
        key
    }

    pub(crate) fn earliest(&self) -> Option<Instant> {
        self.running.first_key_value().map(|(key, _)| key.0)
    }

    pub(crate) fn fire(&mut self, now: Instant) {
        while let Some(due) = self
            .running
            .first_entry()
            .filter(|first| first.key().0 <= now)
        {
            due.remove().wake();
        }
    }
}

/// A future that completes after a time. It uses the ring if one of the ring's tasks has created it.
pub struct Timer(Inner);

enum Inner {
    Ring(&'static Ring, Key),
    Glommio(glommio::timer::Timer),
}

impl Timer {
    /// Starts a timer now.
    pub fn new(duration: Duration) -> Timer {
        let duration = duration.min(DURATION_MAX);
        Timer(match Ring::current() {
            Some(ring) => Inner::Ring(
                ring,
                ring.timers.borrow_mut().start(Instant::now() + duration),
            ),
            None => Inner::Glommio(glommio::timer::Timer::new(duration)),
        })
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.0 {
            Inner::Ring(ring, key) => match ring.timers.borrow_mut().running.get_mut(&*key) {
                Some(waker) => {
                    waker.clone_from(cx.waker());
                    Poll::Pending
                }
                None => Poll::Ready(()),
            },
            Inner::Glommio(timer) => Pin::new(timer).poll(cx).map(drop),
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Inner::Ring(ring, key) = &self.0 {
            // The waker is dropped after the borrow has ended.
            let _waker = ring.timers.borrow_mut().running.remove(key);
        }
    }
}

/// Completes `duration` after its first poll.
pub async fn sleep(duration: Duration) {
    Timer::new(duration).await;
}
