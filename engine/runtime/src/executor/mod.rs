//! The node's implementation of [`ankusa_wal::Host`]: one executor per core, on io_uring or on epoll.
//!
//! A node's core runs its tasks on a ring of its own ([`ankusa_ring`]). Without one, each class of work has a
//! glommio task queue. All queues are latency-sensitive: glommio preempts other work only for such a queue,
//! and only there does a wake-up from another thread arrive within a millisecond on a busy core.
//!
//! Runs on a shard core.

mod backend;
pub(crate) mod bench;
pub(crate) mod pulse;
mod start;

pub use backend::{Backend, BackendError, Choice};
pub use bench::{BenchCore, BenchCoreError};
pub use start::{
    RING_VARIABLE, SpawnError, check_memory, check_memory_beside, pinning_warning, run_core,
    spawn_small, start_core,
};

use std::cell::Cell;
use std::rc::Rc;
use std::sync::LazyLock;
use std::task::Waker;
use std::time::Duration;

use ankusa_ring::executor::Queue;
use ankusa_ring::{Class, ClockId, Ring, clock_us};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Host, TaskClass};

use super::hasher::Turn;
use super::system::System;
use super::trusted_time::TrustedClock;

/// The time slice while background work is ready to run. A task should yield after it.
pub(crate) const SLICE: Duration = Duration::from_millis(1);

/// The time slice while only hooks are processed. It matters at full load, where each stage then handles
/// its whole batch before the next one evicts it from the CPU cache, and groups are larger.
const HOOK_SLICE: Duration = Duration::from_millis(3);

/// How long a task may run without a system call. The kernel posts io_uring completions, including the
/// preemption timer's, at the next system call ([`ankusa_wal::disk::rings`]). On a core without timer
/// interrupts (`nohz_full`, `isolcpus=nohz`), nothing else triggers that.
const SYSCALL_INTERVAL: Duration = Duration::from_micros(50);

/// In the fleet simulation, returns from a method of [`CoreHost`] with the result of the simulated host.
macro_rules! if_simulated {
    ($own:ident, |$host:pat_param| $result:expr) => {
        if let Some($host) = &$own.simulated {
            return $result;
        }
    };
}

/// Time, tasks and randomness of the core this is created on.
pub struct CoreHost {
    start_us: u64,
    trusted: TrustedClock,
    queues: [Queue; 4],
    random: Cell<u64>,
    busy: Cell<Duration>,
    /// When [`CoreHost::poll_completions`] last made a system call.
    last_syscall_us: Cell<u64>,
    exclusive: std::sync::Arc<tokio::sync::Mutex<()>>,
    simulated: Option<Rc<dyn Host>>,
}

impl CoreHost {
    /// Creates the host of the current executor. Must be called on an executor.
    pub fn new() -> Rc<CoreHost> {
        CoreHost::with_clock(TrustedClock::default())
    }

    fn with_clock(trusted: TrustedClock) -> Rc<CoreHost> {
        let seed = seed_from_os();
        Rc::new(CoreHost {
            // One origin for all cores: they share the deadlines of sink breakers.
            start_us: BEGAN.0,
            trusted,
            queues: [
                Queue::new(1000, HOOK_SLICE, "ingest"),
                Queue::new(1000, HOOK_SLICE, "commit"),
                Queue::new(1000, HOOK_SLICE, "dispatch"),
                Queue::new(100, SLICE, "maintenance"),
            ],
            random: Cell::new(seed | 1),
            busy: Cell::default(),
            last_syscall_us: Cell::new(0),
            exclusive: Default::default(),
            simulated: None,
        })
    }

    /// The host of a core that [`start_core`] or [`run_core`] has started on `system`.
    pub fn on(system: &System) -> Rc<CoreHost> {
        match system.simulator() {
            Some(simulator) => Rc::new(CoreHost {
                start_us: BEGAN.0,
                trusted: TrustedClock::default(),
                queues: Default::default(),
                random: Cell::new(0),
                busy: Cell::default(),
                last_syscall_us: Cell::new(0),
                exclusive: Default::default(),
                simulated: Some(simulator.host()),
            }),
            None => CoreHost::with_clock(system.trusted.clone()),
        }
    }

    /// Total time that the executor has spent running tasks, for the busy ratio.
    pub fn busy(&self) -> Duration {
        if_simulated!(self, |_| Duration::ZERO);
        // Both restart at zero when they are read.
        let added = match Ring::installed() {
            Some(ring) => ring.take_busy(),
            None => ankusa_ring::executor::take_busy(),
        };
        self.busy.update(|total| total + added);
        self.busy.get()
    }

    /// Makes a system call if the last one is older than [`SYSCALL_INTERVAL`], so that the kernel posts completions.
    fn poll_completions(&self) {
        // The ring's time slices end by the clock.
        if Ring::current().is_some() {
            return;
        }
        let now_us = self.mono_us();
        if now_us - self.last_syscall_us.get() > SYSCALL_INTERVAL.as_micros() as u64 {
            self.last_syscall_us.set(now_us);
            // `getppid` is the cheapest system call. Its result is not needed.
            let _ = std::os::unix::process::parent_id();
        }
    }

    fn queue(&self, class: TaskClass) -> Queue {
        self.queues[match class {
            TaskClass::Ingest => 0,
            TaskClass::Commit => 1,
            TaskClass::Dispatch => 2,
            TaskClass::Maintenance => 3,
        }]
    }

    /// Runs a future in the task queue of `class` and waits for it. Tasks that it spawns stay in that queue.
    /// Returns `None` if the queue no longer exists.
    pub async fn within<T: 'static>(
        &self,
        class: TaskClass,
        task: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        if_simulated!(self, |_| Some(task.await));
        if let Some(ring) = Ring::installed() {
            return Some(ring.spawn(ring_class(class), task).await);
        }
        self.queue(class).run(task).await
    }

    /// Like [`Host::spawn`], for any type of future.
    pub fn start(&self, class: TaskClass, task: impl Future<Output = ()> + 'static) {
        self.spawn(class, Box::pin(task));
    }
}

fn ring_class(class: TaskClass) -> Class {
    match class {
        TaskClass::Ingest => Class::Ingest,
        TaskClass::Commit => Class::Commit,
        TaskClass::Dispatch => Class::Dispatch,
        TaskClass::Maintenance => Class::Maintenance,
    }
}

impl Host for CoreHost {
    fn exclusive_turn(&self) -> LocalFuture<Box<dyn std::any::Any>> {
        let turn = self.exclusive.clone().lock_owned();
        Box::pin(async { Box::new(turn.await) as _ })
    }

    fn wall_ms(&self) -> u64 {
        if_simulated!(self, |host| host.wall_ms());
        wall_ms()
    }

    fn steady_ms(&self) -> u64 {
        if_simulated!(self, |host| host.steady_ms());
        BEGAN.1 + self.mono_us() / 1000
    }

    fn expiry_ms(&self) -> u64 {
        if_simulated!(self, |host| host.expiry_ms());
        expiry_ms(&self.trusted)
    }

    fn mono_us(&self) -> u64 {
        if_simulated!(self, |host| host.mono_us());
        clock_us(ClockId::Monotonic) - self.start_us
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<()> {
        if_simulated!(self, |host| host.sleep(duration));
        match Ring::installed() {
            _ if !duration.is_zero() => Box::pin(ankusa_ring::sleep(duration)),
            Some(ring) => Box::pin(ring.next_turn()),
            None => Box::pin(ankusa_ring::reactor_turn()),
        }
    }

    fn spawn(&self, class: TaskClass, task: LocalFuture<()>) {
        if_simulated!(self, |host| host.spawn(class, task));
        if let Some(ring) = Ring::installed() {
            ring.spawn(ring_class(class), task).detach();
        } else {
            self.queue(class).spawn(task);
        }
    }

    fn must_yield(&self) -> bool {
        if_simulated!(self, |host| host.must_yield());
        self.poll_completions();
        ankusa_ring::must_yield()
    }

    fn yield_now(&self) -> LocalFuture<()> {
        if_simulated!(self, |host| host.yield_now());
        self.poll_completions();
        Box::pin(futures_lite::future::yield_now())
    }

    fn random(&self) -> u64 {
        if_simulated!(self, |host| host.random());
        // xorshift64*, G. Marsaglia 2003, S. Vigna 2016. Not for secrets.
        let mut x = self.random.get();
        x ^= x >> 12;
        x ^= x << 25;
        x ^= x >> 27;
        self.random.set(x);
        x.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }
}

/// Without a ring, no task ever has company.
impl Turn for CoreHost {
    fn ready_tasks(&self) -> usize {
        if_simulated!(self, |host| host.random() as usize % 4);
        Ring::installed().map_or(0, Ring::ready_tasks)
    }

    fn after_ready(&self, work: Box<dyn FnOnce()>) {
        if_simulated!(self, |host| {
            // Simulated tasks take no time, so only a delay lets them meet.
            let turn = host.sleep(Duration::from_micros(host.random() % 500));
            let task = futures_util::FutureExt::map(turn, |()| work());
            host.spawn(TaskClass::Ingest, Box::pin(task));
        });
        match Ring::current() {
            Some(ring) => ring.after_ready(work),
            None => unreachable!("only the tasks of a ring have company"),
        }
    }

    fn wake_first(&self, wakers: Vec<Waker>) {
        match Ring::installed() {
            Some(ring) => ring.wake_first(wakers),
            None => wakers.into_iter().for_each(Waker::wake),
        }
    }
}

/// The monotonic and wall-clock time of first use. All cores share this origin.
static BEGAN: LazyLock<(u64, u64)> = LazyLock::new(|| (clock_us(ClockId::Monotonic), wall_ms()));

fn wall_ms() -> u64 {
    clock_us(ClockId::Wall) / 1000
}

/// The earliest of the wall clock, the steady clock and the trusted time.
pub(super) fn expiry_ms(trusted: &TrustedClock) -> u64 {
    let steady_ms = BEGAN.1 + (clock_us(ClockId::Monotonic) - BEGAN.0) / 1000;
    let wall_ms = wall_ms();
    wall_ms.min(steady_ms).min(trusted.check(wall_ms))
}

fn seed_from_os() -> u64 {
    let mut seed = [0u8; 8];
    if aws_lc_rs::rand::fill(&mut seed).is_err() {
        return 0x9E37_79B9_7F4A_7C15;
    }
    u64::from_le_bytes(seed)
}
