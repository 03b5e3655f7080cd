//! The interface through which the store gets time, task scheduling and random numbers.
//!
//! The node implements it on a glommio core, and the simulation on a seeded single-threaded scheduler with a
//! virtual clock. It is used as a trait object, so that no type has to be generic over it.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// A boxed future that stays on its thread.
pub type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// The task queues of a core, from the highest priority to the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskClass {
    /// Handling requests from providers.
    Ingest,
    /// Writing and syncing groups, and the work that their completion wakes.
    Commit,
    /// Delivering hooks to sinks.
    Dispatch,
    /// Checkpoints, relocation, preparation of slots, sweeps.
    Maintenance,
}

/// The clocks, task scheduler and random number generator of one core.
pub trait Host {
    /// Wall clock, milliseconds since the Unix epoch. May jump.
    fn wall_ms(&self) -> u64;

    /// The wall clock at process start plus the monotonic time since then. Clock steps do not affect it, so
    /// it is used for times to live. It equals [`Host::wall_ms`] if the clock never steps.
    fn steady_ms(&self) -> u64 {
        self.wall_ms()
    }

    /// The time by which stored data is deleted. It does not follow a jump ahead, because correcting the
    /// clock cannot undo a deletion.
    fn expiry_ms(&self) -> u64 {
        self.wall_ms().min(self.steady_ms())
    }

    /// Monotonic clock, microseconds since an arbitrary start.
    fn mono_us(&self) -> u64;

    /// Completes after at least `duration` of monotonic time. A zero duration ends when the core has
    /// submitted its I/O and taken the completions.
    fn sleep(&self, duration: Duration) -> LocalFuture<()>;

    /// Starts a detached task on this core. The task cannot be joined or cancelled.
    fn spawn(&self, class: TaskClass, task: LocalFuture<()>);

    /// Whether the running task has used up its time slice (1 to 3 ms) and should yield.
    fn must_yield(&self) -> bool;

    /// Lets other tasks of this core run.
    fn yield_now(&self) -> LocalFuture<()>;

    /// Waits until no other task of this core holds the result. For computations that need much memory while
    /// they yield.
    fn exclusive_turn(&self) -> LocalFuture<Box<dyn std::any::Any>> {
        Box::pin(async { Box::new(()) as _ })
    }

    /// 64 random bits; not for secrets.
    fn random(&self) -> u64;
}

/// Completes at the next multiple of `interval`, so that periodic tasks share one wake-up.
pub fn next_tick(host: &dyn Host, interval: Duration) -> LocalFuture<()> {
    let interval_us = interval.as_micros() as u64;
    host.sleep(Duration::from_micros(
        interval_us - host.mono_us() % interval_us,
    ))
}
