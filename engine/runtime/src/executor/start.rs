//! Starts a core on its own thread, on either I/O back end.

use std::io;
use std::sync::{RwLock, mpsc};
use std::thread::{self, JoinHandle};

use ankusa_ring::executor::{Executor, Queue, Thread};
use ankusa_ring::{Class, EpollCore, Ring};
use ankusa_wal::TaskClass;
use ankusa_wal::disk::glommio::BUFFER_POOL_BYTES;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::{Backend, SLICE, pulse};
use crate::system::System;

/// The entries of each ring.
const RING_DEPTH: usize = 128;
/// The same if locked memory is unlimited. Such rings lock about 300 KiB per core.
const LARGE_RING_DEPTH: usize = 1024;

/// With the value `off`, this environment variable makes every core use glommio for its I/O.
pub const RING_VARIABLE: &str = "ANKUSA_IO_RING";

/// The address space of a new thread: its stack, and the 64 MiB that glibc reserves for its heap.
const THREAD_BYTES: usize = 72 << 20;

/// The threads of an executor and of the pulse, and one for a service that starts meanwhile.
const EXECUTOR_THREADS: usize = 4;

/// Starts an executor on its own thread, pinned to `cpu` when one is given, and runs `main` on it.
/// Blocks until the executor exists, and returns the cause if it cannot be created.
pub(crate) fn spawn_core<F, T>(
    name: &str,
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<Thread<T>, String>
where
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    check_memory(name)?;
    let ring_depth = match ankusa_wal::disk::is_memlock_unlimited() {
        true => LARGE_RING_DEPTH,
        false => RING_DEPTH,
    };
    let executor = Executor {
        buffer_bytes: BUFFER_POOL_BYTES,
        ring_depth,
    };
    pinned_to(cpu, || spawn(executor, name, main))
        .map_err(|error| format!("cannot pin {name} to its CPU: {error}"))?
        .map_err(|error| error.to_string())
}

fn is_ring_off() -> bool {
    std::env::var_os(RING_VARIABLE).is_some_and(|setting| setting == "off")
}

/// Why a core would have no ring of its own.
pub(super) fn ring_obstacle() -> Option<String> {
    match is_ring_off() {
        true => Some(format!("{RING_VARIABLE} is off")),
        false => ankusa_ring::probe_ring().err().map(|why| why.to_string()),
    }
}

/// Gives the current core a ring of its own if it can. Returns the I/O path, as a predicate for the log.
fn install_ring() -> String {
    if is_ring_off() {
        return format!("uses glommio for its I/O, because {RING_VARIABLE} is off");
    }
    match ankusa_ring::install() {
        Ok(_) => "uses its own io_uring, with multishot receive".into(),
        Err(why) => format!(
            "uses glommio for its I/O, which takes more CPU time: {why}. The faster path needs \
             Linux 6.0 and 64 KiB of locked memory per core (ulimit -l)"
        ),
    }
}

/// Like `spawn_core`, on `system` and with a ring.
pub fn start_core<F: Future<Output = ()> + 'static>(
    system: &System,
    backend: Backend,
    name: &str,
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<(), String> {
    match system.simulator() {
        Some(simulator) => simulator.host().spawn(TaskClass::Ingest, Box::pin(main())),
        None if backend == Backend::Epoll => {
            check_memory(name)?;
            drop(spawn_on_epoll(name, cpu, main).map_err(|error| error.to_string())?);
        }
        None => {
            let own_name = name.to_owned();
            drop(spawn_core(name, cpu, move || async move {
                let io_path = install_ring();
                tracing::info!("{own_name} {io_path}");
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
pub fn run_core<T: Send + 'static, F: Future<Output = T> + 'static>(
    system: &System,
    backend: Backend,
    name: &str,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<T, String> {
    match system.simulator() {
        Some(_) => Ok(system.wait_for(main())),
        None => run_core_on(backend, name, None, main),
    }
}

/// Like [`run_core`] on the real system, pinned to `cpu` when one is given. The core has the I/O path of
/// [`start_core`].
pub(super) fn run_core_on<T: Send + 'static, F: Future<Output = T> + 'static>(
    backend: Backend,
    name: &str,
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<T, String> {
    if backend == Backend::Epoll {
        let core = spawn_on_epoll(name, cpu, main).map_err(|error| error.to_string())?;
        let result = core.join().ok().flatten();
        return result.ok_or_else(|| format!("the core {name} panicked"));
    }
    let core = spawn_core(name, cpu, move || async move {
        let io_path = install_ring();
        tracing::debug!("a temporary core {io_path}");
        let main = Box::pin(async move { main().await });
        match Ring::installed() {
            Some(ring) => ring.run_and_close(Class::Control, main).await,
            None => main.await,
        }
    })?;
    core.join().map_err(|error| error.to_string())
}

/// Tries the allocations of a new core, because glommio panics if it cannot get its I/O buffers.
pub fn check_memory(name: &str) -> Result<(), String> {
    check_memory_beside(name, 0)
}

/// Like [`check_memory`], for a core that starts after `other_bytes` have been allocated.
pub fn check_memory_beside(name: &str, other_bytes: usize) -> Result<(), String> {
    let mut memory = Vec::<u8>::new();
    let reserved = memory.try_reserve_exact(BUFFER_POOL_BYTES + THREAD_BYTES + other_bytes);
    // An unused allocation could be optimized away.
    std::hint::black_box(&memory);
    reserved.map_err(|_| {
        format!(
            "cannot allocate memory for {name}: it needs {} MiB for I/O buffers and {} MiB for its \
             thread. Raise the limit on address space (ulimit -v, LimitAS) or on data (ulimit -d), \
             or lower node.cores",
            BUFFER_POOL_BYTES >> 20,
            THREAD_BYTES >> 20
        )
    })
}

/// Like `spawn_core` for work without disk I/O: unpinned, with the smallest buffer pool.
pub fn spawn_small<F: Future<Output = ()> + 'static>(
    backend: Backend,
    name: &str,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<(), SpawnError> {
    match backend {
        Backend::IoUring => spawn(
            Executor {
                buffer_bytes: 0,
                ring_depth: RING_DEPTH,
            },
            name,
            main,
        )
        .map(drop),
        Backend::Epoll => spawn_on_epoll(name, None, main).map(drop),
    }
}

/// An executor could not be created.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    #[error(
        "cannot start the executor {name}: {cause}. Check the limits on locked memory (ulimit -l), open \
         files (ulimit -n) and threads (ulimit -u), lower node.cores, or set node.io_backend to epoll"
    )]
    Glommio { name: String, cause: String },
    #[error(
        "cannot start the executor {name}: {cause}. Check the limits on open files (ulimit -n) and \
         threads (ulimit -u), and the seccomp profile, or lower node.cores"
    )]
    Epoll { name: String, cause: String },
}

fn spawn<F, T>(
    executor: Executor,
    name: &str,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<Thread<T>, SpawnError>
where
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let failed = |cause| SpawnError::Glommio {
        name: name.to_owned(),
        cause,
    };
    ankusa_ring::probe_io_uring()
        .map_err(|error| failed(format!("cannot use io_uring: {error}")))?;
    check_threads().map_err(|error| failed(format!("cannot start a thread: {error}")))?;
    let main = move || {
        let main = main();
        async move {
            let _pulse = pulse::follow();
            match Queue::new(1000, SLICE, "main").run(main).await {
                Some(result) => result,
                None => unreachable!("the queue was made just now"),
            }
        }
    };
    executor
        .spawn(name, main)
        .map_err(|error| failed(error.to_string()))
}

/// Starts the threads that an executor needs and ends them, because glommio panics if it cannot start one.
fn check_threads() -> io::Result<()> {
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let closed = gate.write();
        let start = |_| thread::Builder::new().spawn_scoped(scope, || drop(gate.read()));
        let threads: io::Result<Vec<_>> = (0..EXECUTOR_THREADS).map(start).collect();
        drop(closed);
        threads?.into_iter().for_each(|thread| drop(thread.join()));
        Ok(())
    })
}

/// Blocks until the core exists. The thread's result is then never `None`.
fn spawn_on_epoll<T: Send + 'static, F: Future<Output = T> + 'static>(
    name: &str,
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<JoinHandle<Option<T>>, SpawnError> {
    let failed = |cause| SpawnError::Epoll {
        name: name.to_owned(),
        cause,
    };
    let (errors, error) = mpsc::channel();
    let run = move || {
        let create = || -> Result<EpollCore, Box<dyn std::error::Error>> {
            let core = EpollCore::new()?;
            cpu.map(pin).transpose()?;
            Ok(core)
        };
        let core = create()
            .map_err(|error| errors.send(error.to_string()))
            .ok()?;
        drop(errors);
        Some(core.run(Class::Control, async move { Box::pin(main()).await }))
    };
    let thread = thread::Builder::new().name(name.into()).spawn(run);
    let thread = thread.map_err(|error| failed(error.to_string()))?;
    match error.recv() {
        Ok(cause) => Err(failed(cause)),
        Err(mpsc::RecvError) => Ok(thread),
    }
}

/// Restricts this thread to one CPU.
fn pin(cpu: usize) -> io::Result<()> {
    if cpu >= CpuSet::MAX_CPU {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut cpus = CpuSet::new();
    cpus.set(cpu);
    Ok(sched_setaffinity(None, &cpus)?)
}

/// Runs `start` on `cpu`, so that the threads that it starts stay there. glommio's own placement would panic on a
/// host that hides its CPU topology.
fn pinned_to<T>(cpu: Option<usize>, start: impl FnOnce() -> T) -> io::Result<T> {
    let Some(cpu) = cpu else { return Ok(start()) };
    let before = sched_getaffinity(None)?;
    pin(cpu)?;
    let started = start();
    sched_setaffinity(None, &before)?;
    Ok(started)
}

/// A warning if this host does not let a thread choose its CPU.
pub fn pinning_warning() -> Option<String> {
    let error = sched_getaffinity(None)
        .and_then(|cpus| sched_setaffinity(None, &cpus))
        .err()?;
    Some(format!(
        "the cores are not pinned to CPUs, which can raise latency, because this host refuses to set a CPU \
         affinity: {error}. To pin them, allow sched_getaffinity and sched_setaffinity in the seccomp profile"
    ))
}

#[cfg(test)]
mod tests {
    use ankusa_wal::Host;

    use super::*;
    use crate::executor::CoreHost;
    use crate::testing::backend;

    #[test]
    fn busy_time_is_a_total() {
        let (sender, readings) = mpsc::channel();
        let main = move || async move {
            let host = CoreHost::new();
            std::thread::sleep(SLICE);
            host.sleep(SLICE).await;
            let _ = sender.send([host.busy(), host.busy()]);
        };
        assert_eq!(
            start_core(&System::REAL, backend(), "core-0", None, main),
            Ok(())
        );
        let [first, second] = readings.recv().unwrap_or_default();
        assert!(SLICE <= first && first <= second, "{first:?}, {second:?}");
    }

    #[test]
    fn an_executor_that_cannot_be_created_is_an_error() {
        // The kernel refuses a ring of this size.
        let executor = Executor {
            buffer_bytes: 0,
            ring_depth: 1 << 20,
        };
        let error = spawn(executor, "core-7", || async {}).err();
        let text = error.map(|error| error.to_string()).unwrap_or_default();
        assert!(
            text.contains("core-7") && text.contains("os error"),
            "{text}"
        );
    }
}
