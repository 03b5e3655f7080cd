//! The glommio executor below a core's ring, and its task queues, which run the tasks of a core without a ring.

use std::sync::mpsc;
use std::time::Duration;

use glommio::{ExecutorJoinHandle, Latency, LocalExecutorBuilder, Shares, TaskQueueHandle};

/// The preemption timer of an executor's default queue.
///
/// IMPORTANT: it must be long. A thread that is descheduled for longer before its first task has run sleeps forever. The
/// queues that do the real work have their own time slice.
const BOOTSTRAP: Duration = Duration::from_secs(10);

/// The sizes of an executor.
#[derive(Clone, Copy, Debug)]
pub struct Executor {
    /// The size of its pool of I/O buffers.
    pub buffer_bytes: usize,
    /// The entries of each of its rings. glommio also preempts a task after this many completions.
    pub ring_depth: usize,
}

/// An executor could not be created, or has panicked.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ExecutorError(String);

/// The thread of an executor. Dropping this detaches it.
pub struct Thread<T: Send + 'static>(ExecutorJoinHandle<T>);

impl<T: Send + 'static> Thread<T> {
    /// Blocks until the executor has ended.
    pub fn join(self) -> Result<T, ExecutorError> {
        self.0
            .join()
            .map_err(|error| ExecutorError(error.to_string()))
    }
}

impl Executor {
    /// Starts the executor on a new thread, and runs `main` in its default queue. Blocks until the executor exists.
    pub fn spawn<F: Future<Output = T> + 'static, T: Send + 'static>(
        self,
        name: &str,
        main: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Thread<T>, ExecutorError> {
        let (started, has_started) = mpsc::channel();
        let spawned = LocalExecutorBuilder::default()
            .io_memory(self.buffer_bytes)
            .ring_depth(self.ring_depth)
            .name(name)
            .preempt_timer(BOOTSTRAP)
            .spawn(move || {
                let _ = started.send(());
                let main = main();
                async move {
                    // NOTE: the first timer of an executor can be tens of milliseconds late.
                    spawn_here(glommio::timer::sleep(Duration::from_micros(10)));
                    main.await
                }
            });
        let thread = Thread(spawned.map_err(|error| ExecutorError(error.to_string()))?);
        // NOTE: glommio creates the executor on the new thread. On failure it drops the closure, and
        // only the join handle has the error.
        match has_started.recv() {
            Ok(()) => Ok(thread),
            Err(_) => Err(thread.join().err().unwrap_or(ExecutorError(String::new()))),
        }
    }
}

/// A task queue of the current executor.
#[derive(Clone, Copy, Debug, Default)]
pub struct Queue(TaskQueueHandle);

impl Queue {
    /// Creates a queue whose tasks preempt other work after `slice`. On epoll, which has no executor, it is a placeholder.
    pub fn new(shares: usize, slice: Duration, name: &str) -> Queue {
        if crate::is_epoll() {
            return Queue::default();
        }
        let (shares, latency) = (Shares::Static(shares), Latency::Matters(slice));
        Queue(glommio::executor().create_task_queue(shares, latency, name))
    }

    /// Runs `task` in this queue and waits for it. Returns `None` if the queue no longer exists.
    pub async fn run<T: 'static>(self, task: impl Future<Output = T> + 'static) -> Option<T> {
        let task = glommio::spawn_local_into(task, self.0).ok()?;
        Some(task.await)
    }

    /// Starts a detached task in this queue, unless that no longer exists.
    pub fn spawn(self, task: impl Future<Output = ()> + 'static) {
        if let Ok(task) = glommio::spawn_local_into(task, self.0) {
            task.detach();
        }
    }
}

/// Starts a detached task in the queue that is running.
pub fn spawn_here(task: impl Future<Output = ()> + 'static) {
    glommio::spawn_local(task).detach();
}

/// Lets the other queues run.
pub async fn yield_queue() {
    glommio::executor().yield_task_queue_now().await;
}

/// The time that the executor has spent running tasks since the last call.
pub fn take_busy() -> Duration {
    glommio::executor().executor_stats().executor_runtime()
}
