//! The node's implementation of [`ankusa_wal::Host`]: one glommio executor per core.
//!
//! A node's core runs its tasks on a ring of its own ([`ankusa_ring`]). Without one, each class of work has a
//! glommio task queue. All queues are latency-sensitive: glommio preempts other work only for such a queue,
//! and only there does a wake-up from another thread arrive within a millisecond on a busy core.
//!
//! Runs on a shard core.

pub(crate) mod pulse;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use ankusa_ring::{Class, ClockId, Ring, clock_us};
use ankusa_wal::disk::glommio::REGISTERED_BYTES;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Host, TaskClass};
use glommio::{Latency, LocalExecutorBuilder, Placement, Shares, TaskQueueHandle};

use super::system::System;

/// The time slice while background work is ready to run. A task should yield after it.
pub const SLICE: Duration = Duration::from_millis(1);

/// The time slice while only hooks are processed. It matters at full load, where each stage then handles
/// its whole batch before the next one evicts it from the CPU cache, and groups are larger.
const HOOK_SLICE: Duration = Duration::from_millis(3);

/// The entries of each ring. glommio also preempts a task after this many completions.
const RING_DEPTH: usize = 128;
/// The same if locked memory is unlimited. Such rings lock about 300 KiB per core.
const LARGE_RING_DEPTH: usize = 1024;

/// How long a task may run without a system call. The kernel posts io_uring completions, including the
/// preemption timer's, at the next system call ([`ankusa_wal::disk::rings`]). On a core without timer
/// interrupts (`nohz_full`, `isolcpus=nohz`), nothing else triggers that.
const SYSCALL_INTERVAL: Duration = Duration::from_micros(50);

/// The preemption timer of an executor's default queue, which holds only the tasks that [`spawn_core`]
/// starts.
const BOOTSTRAP: Duration = Duration::from_secs(10);

/// With the value `off`, this environment variable makes every core use glommio for its I/O.
pub(crate) const RING_VARIABLE: &str = "ANKUSA_IO_RING";

/// The address space of a new thread: its stack, and the 64 MiB that glibc reserves for its heap.
const THREAD_BYTES: usize = 72 << 20;

/// In the fleet simulation, returns from a method of [`CoreHost`] with the result of the simulated host.
macro_rules! if_simulated {
    ($own:ident, |$host:pat_param| $result:expr) => {
        #[cfg(test)]
        if let Some($host) = &$own.simulated {
            return $result;
        }
    };
}

/// Time, tasks and randomness of the glommio core this is created on.
pub struct CoreHost {
    start_us: u64,
    queues: [TaskQueueHandle; 4],
    random: Cell<u64>,
    busy: Cell<Duration>,
    /// When [`CoreHost::poll_completions`] last made a system call.
    last_syscall_us: Cell<u64>,
    #[cfg(test)]
    simulated: Option<Rc<dyn Host>>,
}

impl CoreHost {
    /// Creates the host of the current executor. Must be called on an executor.
    pub fn new() -> Rc<CoreHost> {
        let executor = glommio::executor();
        let queue = |shares, slice, name| {
            executor.create_task_queue(Shares::Static(shares), Latency::Matters(slice), name)
        };
        let seed = seed_from_os();
        Rc::new(CoreHost {
            // One origin for all cores: they share the deadlines of sink breakers.
            start_us: BEGAN.0,
            queues: [
                queue(1000, HOOK_SLICE, "ingest"),
                queue(1000, HOOK_SLICE, "commit"),
                queue(1000, HOOK_SLICE, "dispatch"),
                queue(100, SLICE, "maintenance"),
            ],
            random: Cell::new(seed | 1),
            busy: Cell::default(),
            last_syscall_us: Cell::new(0),
            #[cfg(test)]
            simulated: None,
        })
    }

    /// The host of a core that [`start_core`] or [`run_core`] has started on `system`.
    pub(crate) fn on(system: &System) -> Rc<CoreHost> {
        match system.simulator() {
            #[cfg(test)]
            Some(simulator) => Rc::new(CoreHost {
                start_us: BEGAN.0,
                queues: Default::default(),
                random: Cell::new(0),
                busy: Cell::default(),
                last_syscall_us: Cell::new(0),
                simulated: Some(simulator.host()),
            }),
            _ => CoreHost::new(),
        }
    }

    /// Total time that the executor has spent running tasks, for the busy ratio.
    pub fn busy(&self) -> Duration {
        if_simulated!(self, |_| Duration::ZERO);
        // Both restart at zero when they are read.
        let added = match Ring::installed() {
            Some(ring) => ring.take_busy(),
            None => glommio::executor().executor_stats().executor_runtime(),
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

    fn queue(&self, class: TaskClass) -> TaskQueueHandle {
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
        match glommio::spawn_local_into(task, self.queue(class)) {
            Ok(task) => Some(task.await),
            Err(_) => None,
        }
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
    fn wall_ms(&self) -> u64 {
        if_simulated!(self, |host| host.wall_ms());
        wall_ms()
    }

    fn steady_ms(&self) -> u64 {
        if_simulated!(self, |host| host.steady_ms());
        BEGAN.1 + self.mono_us() / 1000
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
        } else if let Ok(task) = glommio::spawn_local_into(task, self.queue(class)) {
            task.detach();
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

/// The monotonic and wall-clock time of first use. All cores share this origin.
static BEGAN: LazyLock<(u64, u64)> = LazyLock::new(|| (clock_us(ClockId::Monotonic), wall_ms()));

fn wall_ms() -> u64 {
    clock_us(ClockId::Wall) / 1000
}

fn seed_from_os() -> u64 {
    let mut seed = [0u8; 8];
    if aws_lc_rs::rand::fill(&mut seed).is_err() {
        return 0x9E37_79B9_7F4A_7C15;
    }
    u64::from_le_bytes(seed)
}

/// Starts an executor on its own thread, pinned to `cpu` when one is given, and runs `main` on it.
/// Blocks until the executor exists, and returns the cause if it cannot be created.
pub fn spawn_core<F, T>(
    name: &str,
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<glommio::ExecutorJoinHandle<T>, String>
where
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    check_memory(name)?;
    let placement = match cpu {
        Some(cpu) => Placement::Fixed(cpu),
        None => Placement::Unbound,
    };
    let ring_depth = match ankusa_wal::internal::is_memlock_unlimited() {
        true => LARGE_RING_DEPTH,
        false => RING_DEPTH,
    };
    let builder = LocalExecutorBuilder::new(placement)
        .io_memory(REGISTERED_BYTES)
        .ring_depth(ring_depth);
    spawn(builder, name, main).map_err(|error| error.to_string())
}

/// Gives the current core a ring of its own if it can, and logs which I/O path the core uses.
fn install_ring(name: &str) {
    let setting = std::env::var_os(RING_VARIABLE).unwrap_or_default();
    if setting == "off" {
        return tracing::info!("{name} uses glommio for its I/O, because {RING_VARIABLE} is off");
    }
    match ankusa_ring::install() {
        Ok(_) => tracing::info!("{name} uses its own io_uring, with multishot receive"),
        Err(why) => tracing::info!(
            "{name} uses glommio for its I/O, which takes more CPU time: {why}. The faster path needs \
             Linux 6.0 and 64 KiB of locked memory per core (ulimit -l)"
        ),
    }
}

/// Like [`spawn_core`], on `system` and with a ring.
pub(crate) fn start_core<F: Future<Output = ()> + 'static>(
    system: &System,
    name: &str,
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<(), String> {
    match system.simulator() {
        Some(simulator) => simulator.host().spawn(TaskClass::Ingest, Box::pin(main())),
        None => {
            let own_name = name.to_owned();
            drop(spawn_core(name, cpu, move || async move {
                install_ring(&own_name);
                let main = Box::pin(main());
                match Ring::installed() {
                    Some(ring) => ring.spawn(Class::Control, main).await,
                    None => main.await,
                }
            })?);
        }
    }
    Ok(())
}

/// Runs `main` on a temporary core, and blocks until it ends.
pub(crate) fn run_core<T: Send + 'static, F: Future<Output = T> + 'static>(
    system: &System,
    name: &str,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<T, String> {
    match system.simulator() {
        Some(_) => Ok(system.wait_for(main())),
        None => (spawn_core(name, None, main)?.join()).map_err(|error| error.to_string()),
    }
}

/// Tries the allocations of a new core, because glommio panics if it cannot get its I/O buffers.
pub(crate) fn check_memory(name: &str) -> Result<(), String> {
    let mut memory = Vec::<u8>::new();
    let reserved = memory.try_reserve_exact(REGISTERED_BYTES + THREAD_BYTES);
    // An unused allocation could be optimized away.
    std::hint::black_box(&memory);
    reserved.map_err(|_| {
        format!(
            "cannot allocate memory for {name}: it needs {} MiB for I/O buffers and {} MiB for its \
             thread. Raise the limit on address space (ulimit -v, LimitAS) or on data (ulimit -d), \
             or lower node.cores",
            REGISTERED_BYTES >> 20,
            THREAD_BYTES >> 20
        )
    })
}

/// Like [`spawn_core`] for work without disk I/O: unpinned, with the smallest buffer pool.
pub(crate) fn spawn_small<F: Future<Output = ()> + 'static>(
    name: &str,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<(), SpawnError> {
    spawn(LocalExecutorBuilder::default().io_memory(0), name, main).map(drop)
}

/// An executor could not be created.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot start the executor {name}: {cause}. Check the limits on locked memory (ulimit -l), open \
     files (ulimit -n) and threads (ulimit -u), or lower node.cores"
)]
pub(crate) struct SpawnError {
    name: String,
    cause: String,
}

fn spawn<F, T>(
    builder: LocalExecutorBuilder,
    name: &str,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<glommio::ExecutorJoinHandle<T>, SpawnError>
where
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let failed = |cause| SpawnError {
        name: name.to_owned(),
        cause,
    };
    let (started, has_started) = mpsc::channel();
    let handle = builder
        .name(name)
        // IMPORTANT: this timer must be long. A thread that is descheduled for longer before its first task
        // has run sleeps forever; see [`pulse`]. The queues that do the real work have their own time slice.
        .preempt_timer(BOOTSTRAP)
        .spawn(move || {
            let _ = started.send(());
            let main = main();
            async move {
                let _pulse = pulse::follow();
                // NOTE: the first timer of an executor can be tens of milliseconds late.
                glommio::spawn_local(glommio::timer::sleep(Duration::from_micros(10))).detach();
                let urgent = Latency::Matters(SLICE);
                let queue =
                    glommio::executor().create_task_queue(Shares::Static(1000), urgent, "main");
                match glommio::spawn_local_into(main, queue) {
                    Ok(main) => main.await,
                    Err(gone) => unreachable!("the queue was made just now: {gone}"),
                }
            }
        })
        .map_err(|error| failed(error.to_string()))?;
    // NOTE: glommio creates the executor on the new thread. On failure it drops the closure, and
    // only the join handle has the error.
    if has_started.recv().is_err() {
        let cause = handle.join().err().map(|error| error.to_string());
        return Err(failed(cause.unwrap_or_default()));
    }
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_time_is_a_total() {
        let (sender, readings) = mpsc::channel();
        let main = move || async move {
            let host = CoreHost::new();
            std::thread::sleep(SLICE);
            host.sleep(SLICE).await;
            let _ = sender.send([host.busy(), host.busy()]);
        };
        assert_eq!(start_core(&System::REAL, "core-0", None, main), Ok(()));
        let [first, second] = readings.recv().unwrap_or_default();
        assert!(SLICE <= first && first <= second, "{first:?}, {second:?}");
    }

    #[test]
    fn an_executor_that_cannot_be_created_is_an_error() {
        // The kernel refuses a ring of this size.
        let builder = LocalExecutorBuilder::default().ring_depth(1 << 20);
        let error = spawn(builder, "core-7", || async {}).err();
        let text = error.map(|error| error.to_string()).unwrap_or_default();
        assert!(
            text.contains("core-7") && text.contains("os error"),
            "{text}"
        );
    }
}
