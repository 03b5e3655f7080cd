//! The clocks, threads and random numbers of code that blocks. A service gets a [`System`] as a
//! parameter, and waits only through it, so that the fleet simulation can run the service.

use std::io;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, TryLockError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ankusa_recovery::objects::BackupStore;
use ankusa_wal::Host;
use ankusa_wal::host::LocalFuture;

use super::trusted_time::{TOLERANCE_MS, TrustedClock};

pub(crate) use ankusa_ring::lock;

/// The shortest and the longest pause of a simulated wait.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_micros(500), Duration::from_millis(200)];

/// One process of a simulation.
pub(crate) trait Simulator: Send + Sync {
    /// The host of the process's cores.
    fn host(&self) -> Rc<dyn Host>;
    /// Sends a command to the server of fleet dedupe.
    fn redis(&self, command: redis::Cmd) -> LocalFuture<redis::RedisResult<redis::Value>>;
    fn now(&self) -> Instant;
    /// Suspends the calling thread, and lets the rest of the simulation run.
    fn sleep(&self, duration: Duration);
    fn spawn(&self, work: Box<dyn FnOnce() + Send>);
    /// Runs `work` on this many threads, and returns when all have ended.
    fn run_together(&self, threads: usize, work: &dyn Fn());
    fn backup_store(&self) -> Box<dyn BackupStore>;
    fn archive_store(&self) -> Box<dyn BackupStore>;
}

/// The operating system, or a simulation of it.
#[derive(Clone, Default)]
pub(crate) struct System {
    simulator: Option<Arc<dyn Simulator>>,
    pub(crate) trusted: TrustedClock,
}

impl System {
    pub(crate) const REAL: System = System {
        simulator: None,
        trusted: TrustedClock(None),
    };

    #[cfg(test)]
    pub(crate) fn simulated(simulator: Arc<dyn Simulator>) -> System {
        System {
            simulator: Some(simulator),
            ..System::REAL
        }
    }

    pub(crate) fn simulator(&self) -> Option<&dyn Simulator> {
        self.simulator.as_deref()
    }

    pub(crate) fn now(&self) -> Instant {
        self.simulator().map_or_else(Instant::now, Simulator::now)
    }

    /// The time left until `deadline`.
    pub(crate) fn until(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.now())
    }

    pub(crate) fn deadline(&self, after: Duration) -> Deadline {
        Deadline {
            system: self.clone(),
            at: self.now() + after,
        }
    }

    /// Milliseconds since 1970.
    pub(crate) fn wall_ms(&self) -> u64 {
        match self.simulator() {
            Some(simulator) => simulator.host().wall_ms(),
            None => (SystemTime::now().duration_since(UNIX_EPOCH))
                .map_or(0, |since| since.as_millis() as u64),
        }
    }

    /// The time by which stored data is deleted. See [`Host::expiry_ms`].
    pub(crate) fn expiry_ms(&self) -> u64 {
        match self.simulator() {
            Some(simulator) => simulator.host().expiry_ms(),
            None => super::runtime::expiry_ms(&self.trusted),
        }
    }

    /// The wall clock, unless it is far behind the trusted time.
    pub(crate) fn latest_ms(&self) -> u64 {
        let wall_ms = self.wall_ms();
        wall_ms.max(self.trusted.check(wall_ms))
    }

    /// Whether a stored time comes from a clock that was far ahead.
    pub(crate) fn is_far_ahead(&self, stored_ms: u64) -> bool {
        stored_ms.saturating_sub(self.latest_ms()) > TOLERANCE_MS
    }

    pub(crate) fn fill_random(&self, bytes: &mut [u8]) {
        match self.simulator().map(Simulator::host) {
            Some(host) => bytes.fill_with(|| host.random() as u8),
            None => super::random::fill(bytes),
        }
    }

    /// Starts a detached thread.
    pub(crate) fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        match self.simulator() {
            Some(simulator) => simulator.spawn(Box::new(work)),
            None => drop(std::thread::Builder::new().name(name.into()).spawn(work)?),
        }
        Ok(())
    }

    pub(crate) fn sleep(&self, duration: Duration) {
        match self.simulator() {
            Some(simulator) => simulator.sleep(duration),
            None => std::thread::sleep(duration),
        }
    }

    pub(crate) fn recv_timeout<T>(
        &self,
        from: &Receiver<T>,
        timeout: Duration,
    ) -> Result<T, RecvTimeoutError> {
        let Some(simulator) = self.simulator() else {
            return from.recv_timeout(timeout);
        };
        let received = poll(simulator, timeout, || match from.try_recv() {
            Err(TryRecvError::Empty) => None,
            received => Some(received.map_err(|_| RecvTimeoutError::Disconnected)),
        });
        received.unwrap_or(Err(RecvTimeoutError::Timeout))
    }

    /// Blocks until `future` completes.
    pub(crate) fn wait_for<T>(&self, future: impl Future<Output = T>) -> T {
        if self.simulator().is_none() {
            return ankusa_intake::wait_for(future);
        }
        let mut future = std::pin::pin!(future);
        let woken = Arc::new(Signal::default());
        let waker = Waker::from(Arc::clone(&woken));
        loop {
            match future.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(result) => return result,
                Poll::Pending => self.sleep(POLL_INTERVALS[0]),
            }
            woken.wait(self, Duration::MAX);
        }
    }

    /// Blocks until `flag` is set.
    pub(crate) fn wait_until_set(&self, flag: &OnceLock<()>) {
        match self.simulator() {
            Some(simulator) => poll_forever(simulator, || flag.get().copied()),
            None => *flag.wait(),
        }
    }

    /// Locks a mutex that another thread may hold while it waits.
    pub(crate) fn lock<'a, T>(&self, mutex: &'a Mutex<T>) -> MutexGuard<'a, T> {
        let Some(simulator) = self.simulator() else {
            return lock(mutex);
        };
        poll_forever(simulator, || match mutex.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        })
    }
}

/// A point in time, with the clock that it refers to.
#[derive(Clone)]
pub(crate) struct Deadline {
    pub(crate) system: System,
    at: Instant,
}

impl Deadline {
    pub(crate) fn has_passed(&self) -> bool {
        self.system.now() >= self.at
    }
}

/// Waits in a simulation. The pauses grow with the wait, which keeps an idle thread cheap.
fn poll<T>(
    simulator: &dyn Simulator,
    timeout: Duration,
    mut result: impl FnMut() -> Option<T>,
) -> Option<T> {
    let (began, [shortest, longest]) = (simulator.now(), POLL_INTERVALS);
    loop {
        let (result, waited) = (result(), simulator.now() - began);
        if result.is_some() || waited >= timeout {
            return result;
        }
        simulator.sleep(waited.clamp(shortest, longest).min(timeout - waited));
    }
}

fn poll_forever<T>(simulator: &dyn Simulator, result: impl FnMut() -> Option<T>) -> T {
    poll(simulator, Duration::MAX, result).unwrap_or_else(|| unreachable!("there is no timeout"))
}

/// Ends the wait of a thread early.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.set();
    }
}

impl Signal {
    pub(crate) fn set(&self) {
        *lock(&self.is_set) = true;
        self.changed.notify_all();
    }

    /// Waits until the signal is set or `timeout` has passed, and clears it.
    pub(crate) fn wait(&self, system: &System, timeout: Duration) {
        if let Some(simulator) = system.simulator() {
            let take = || std::mem::take(&mut *lock(&self.is_set)).then_some(());
            return poll(simulator, timeout, take).unwrap_or_default();
        }
        let waited = (self.changed).wait_timeout_while(lock(&self.is_set), timeout, |set| !*set);
        *waited.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}
