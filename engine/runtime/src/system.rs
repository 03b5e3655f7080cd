//! The clocks, threads and random numbers of code that blocks. A service gets a [`System`] as a
//! parameter, and waits only through it, so that the fleet simulation can run the service.

use std::any::Any;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, TryLockError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ankusa_recovery::objects::BackupStore;
use ankusa_ring::lock;
use ankusa_wal::Host;
use ankusa_wal::data_dir::StoreFacts;

use super::disk::SimulatedDisk;
use super::trusted_time::{TOLERANCE_MS, TrustedClock};
use crate::executor::CoreHost;

/// The shortest and the longest pause of a simulated wait.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_micros(500), Duration::from_millis(200)];

/// One process of a simulation.
pub trait Simulator: Send + Sync {
    /// The host of the process's cores.
    fn host(&self) -> Rc<dyn Host>;
    /// Opens the directory of a shard.
    fn disk(&self, host: &Rc<CoreHost>, dir: &Path) -> io::Result<Rc<dyn SimulatedDisk>>;
    fn has_volatile_cache(&self, store: &StoreFacts) -> bool;
    /// The server of fleet dedupe. Its client defines the type, so that this crate needs no Redis library.
    fn redis(&self) -> Box<dyn Any>;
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
pub struct System {
    simulator: Option<Arc<dyn Simulator>>,
    pub trusted: TrustedClock,
    has_small_sizes: bool,
}

/// A size that a simulation or a test could not reach with its little data, and the one that it gets instead.
#[derive(Clone, Copy)]
pub struct Size<T> {
    pub real: T,
    pub small: T,
}

impl System {
    pub const REAL: System = System {
        simulator: None,
        trusted: TrustedClock(None),
        has_small_sizes: false,
    };

    /// The operating system, with the small value of each [`Size`]. For tests.
    pub const SMALL: System = System {
        simulator: None,
        trusted: TrustedClock(None),
        has_small_sizes: true,
    };

    pub fn simulated(simulator: Arc<dyn Simulator>) -> System {
        System {
            simulator: Some(simulator),
            ..System::SMALL
        }
    }

    pub fn size<T>(&self, size: Size<T>) -> T {
        match self.has_small_sizes {
            true => size.small,
            false => size.real,
        }
    }

    pub fn simulator(&self) -> Option<&dyn Simulator> {
        self.simulator.as_deref()
    }

    pub fn now(&self) -> Instant {
        self.simulator().map_or_else(Instant::now, Simulator::now)
    }

    /// The time left until `deadline`.
    pub fn until(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.now())
    }

    pub fn deadline(&self, after: Duration) -> Deadline {
        Deadline {
            system: self.clone(),
            at: self.now() + after,
        }
    }

    /// Milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        match self.simulator() {
            Some(simulator) => simulator.host().wall_ms(),
            None => (SystemTime::now().duration_since(UNIX_EPOCH))
                .map_or(0, |since| since.as_millis() as u64),
        }
    }

    /// The time by which stored data is deleted. See [`Host::expiry_ms`].
    pub fn expiry_ms(&self) -> u64 {
        match self.simulator() {
            Some(simulator) => simulator.host().expiry_ms(),
            None => crate::executor::expiry_ms(&self.trusted),
        }
    }

    /// The wall clock, unless it is far behind the trusted time.
    pub fn latest_ms(&self) -> u64 {
        let wall_ms = self.wall_ms();
        wall_ms.max(self.trusted.check(wall_ms))
    }

    /// Whether a stored time comes from a clock that was far ahead.
    pub fn is_far_ahead(&self, stored_ms: u64) -> bool {
        stored_ms.saturating_sub(self.latest_ms()) > TOLERANCE_MS
    }

    pub fn fill_random(&self, bytes: &mut [u8]) {
        match self.simulator().map(Simulator::host) {
            Some(host) => bytes.fill_with(|| host.random() as u8),
            None => super::random::fill(bytes),
        }
    }

    /// Starts a detached thread.
    pub fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        match self.simulator() {
            Some(simulator) => simulator.spawn(Box::new(work)),
            None => drop(std::thread::Builder::new().name(name.into()).spawn(work)?),
        }
        Ok(())
    }

    pub fn sleep(&self, duration: Duration) {
        match self.simulator() {
            Some(simulator) => simulator.sleep(duration),
            None => std::thread::sleep(duration),
        }
    }

    pub fn recv_timeout<T>(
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
    pub fn wait_for<T>(&self, future: impl Future<Output = T>) -> T {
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
    pub fn wait_until_set(&self, flag: &OnceLock<()>) {
        match self.simulator() {
            Some(simulator) => poll_forever(simulator, || flag.get().copied()),
            None => *flag.wait(),
        }
    }

    /// Locks a mutex that another thread may hold while it waits.
    pub fn lock<'a, T>(&self, mutex: &'a Mutex<T>) -> MutexGuard<'a, T> {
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
pub struct Deadline {
    pub system: System,
    at: Instant,
}

impl Deadline {
    pub fn has_passed(&self) -> bool {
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
pub struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.set();
    }
}

impl Signal {
    pub fn set(&self) {
        *lock(&self.is_set) = true;
        self.changed.notify_all();
    }

    /// Waits until the signal is set or `timeout` has passed, and clears it.
    pub fn wait(&self, system: &System, timeout: Duration) {
        if let Some(simulator) = system.simulator() {
            let take = || std::mem::take(&mut *lock(&self.is_set)).then_some(());
            return poll(simulator, timeout, take).unwrap_or_default();
        }
        let waited = (self.changed).wait_timeout_while(lock(&self.is_set), timeout, |set| !*set);
        *waited.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}
