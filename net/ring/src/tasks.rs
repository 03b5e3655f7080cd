//! The tasks of a ring: one queue per class, and an inbox for wake-ups from other threads.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fs::File;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::task::Waker;
use std::time::{Duration, Instant};

use async_task::{ScheduleInfo, WithInfo};

use crate::Ring;

/// The kind of a task, which decides when it runs in a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Handles requests.
    Ingest,
    /// Writes groups and reports their results.
    Commit,
    /// Delivers hooks. It runs after the responses and writes of the turn are submitted.
    Dispatch,
    /// Starts and stops the core, and serves the admin port.
    Control,
    /// Runs when nothing else is ready, and otherwise for a tenth of the time.
    Maintenance,
}

/// The clock was read just before a task runs, and most tasks are short.
const FREE_CHECKS: u8 = 2;

/// The cache lines of a task that are loaded while the previous task runs. Its future follows its metadata.
const TASK_LINES: usize = 12;

type Runnable = async_task::Runnable<(&'static Inbox, Class)>;

/// The tasks that other threads have woken. A task is in it at most once.
pub(crate) struct Inbox {
    /// The tasks, and whether the driver sleeps.
    mail: Mutex<(Vec<Runnable>, bool)>,
    /// The eventfd that ends a sleep. It is closed when the core ends.
    signal: Weak<File>,
}

/// Locks a mutex that no thread holds while it waits.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inbox {
    pub(crate) fn new(signal: Weak<File>) -> Inbox {
        Inbox {
            mail: Mutex::default(),
            signal,
        }
    }

    fn mail(&self) -> MutexGuard<'_, (Vec<Runnable>, bool)> {
        lock(&self.mail)
    }

    fn push(&self, runnable: Runnable) {
        let mut mail = self.mail();
        mail.0.push(runnable);
        if !std::mem::take(&mut mail.1) {
            return;
        }
        drop(mail);
        if let Some(signal) = self.signal.upgrade() {
            crate::kernel::notify(&signal);
        }
    }

    /// Announces a sleep. Returns false if a task has been woken already.
    pub(crate) fn begin_sleep(&self) -> bool {
        let mut mail = self.mail();
        mail.1 = mail.0.is_empty();
        mail.1
    }
}

pub(crate) struct Tasks {
    pub(crate) inbox: &'static Inbox,
    ready: [RefCell<VecDeque<Runnable>>; 5],
    /// Tasks of the running class that have woken themselves. They wait for its next run.
    yielded: RefCell<Vec<Runnable>>,
    /// See [`Ring::after_ready`].
    deferred: RefCell<Vec<Box<dyn FnOnce()>>>,
    /// The class that is running, and the end of its time slice.
    pub(crate) running: Cell<Option<(Class, Instant)>>,
    /// How often the running task may still ask [`must_yield`] without a reading of the clock.
    free_checks: Cell<u8>,
}

impl Tasks {
    pub(crate) fn new(inbox: &'static Inbox) -> Tasks {
        Tasks {
            inbox,
            ready: Default::default(),
            yielded: RefCell::default(),
            deferred: RefCell::default(),
            running: Cell::new(None),
            free_checks: Cell::new(0),
        }
    }

    fn push(&self, runnable: Runnable) {
        let class = runnable.metadata().1;
        self.ready[class as usize].borrow_mut().push_back(runnable);
    }

    /// Ends a sleep, and queues the tasks that other threads have woken.
    pub(crate) fn take_mail(&self) {
        let mut mail = self.inbox.mail();
        mail.1 = false;
        mail.0.drain(..).for_each(|runnable| self.push(runnable));
    }

    pub(crate) fn is_ready(&self, class: Class) -> bool {
        !self.ready[class as usize].borrow().is_empty()
    }

    /// Runs the tasks of `class` from `now`, until none is ready or `slice` is over. Returns the time then.
    pub(crate) fn run(&self, class: Class, slice: Duration, mut now: Instant) -> Instant {
        if !self.is_ready(class) {
            return now;
        }
        let (queue, end) = (&self.ready[class as usize], now + slice);
        self.running.set(Some((class, end)));
        loop {
            let runnable = queue.borrow_mut().pop_front_if(|_| now < end);
            if let Some(runnable) = runnable {
                if let Some(next) = queue.borrow().front() {
                    crate::kernel::prefetch(std::ptr::from_ref(next.metadata()), TASK_LINES);
                }
                self.free_checks.set(FREE_CHECKS);
                runnable.run();
            } else {
                let Some(work) = self.deferred.borrow_mut().pop() else {
                    break;
                };
                work();
            }
            now = Instant::now();
        }
        self.running.set(None);
        (queue.borrow_mut()).extend(self.yielded.borrow_mut().drain(..));
        now
    }
}

fn schedule(runnable: Runnable, info: ScheduleInfo) {
    let inbox = runnable.metadata().0;
    match Ring::installed().filter(|ring| std::ptr::eq(ring.tasks.inbox, inbox)) {
        None => inbox.push(runnable),
        Some(ring) if info.woken_while_running => ring.tasks.yielded.borrow_mut().push(runnable),
        Some(ring) => ring.tasks.push(runnable),
    }
}

impl Ring {
    /// Starts a task. Dropping the result cancels it, unless it is detached.
    pub fn spawn<T: 'static>(
        &'static self,
        class: Class,
        task: impl Future<Output = T> + 'static,
    ) -> async_task::Task<T, impl Sized> {
        let builder = async_task::Builder::new().metadata((self.tasks.inbox, class));
        let (runnable, task) = builder.spawn_local(|_| task, WithInfo(schedule));
        runnable.schedule();
        task
    }

    /// How many tasks of the running class are ready, apart from the running one.
    #[inline]
    pub fn ready_tasks(&self) -> usize {
        self.running_queue().map_or(0, |queue| queue.borrow().len())
    }

    /// Runs `work` when no task of the running class is ready, or at the end of their time slice. The tasks
    /// that it wakes get the rest of that slice. Call it from one of the ring's tasks.
    pub fn after_ready(&self, work: Box<dyn FnOnce()>) {
        assert!(self.running_queue().is_some(), "no task is running");
        self.tasks.deferred.borrow_mut().push(work);
    }

    /// Wakes tasks. Those of the running class run before all its other tasks, in this order.
    pub fn wake_first(&self, wakers: Vec<Waker>) {
        let before = self.ready_tasks();
        wakers.into_iter().for_each(Waker::wake);
        if let Some(queue) = self.running_queue() {
            queue.borrow_mut().rotate_left(before);
        }
    }

    fn running_queue(&self) -> Option<&RefCell<VecDeque<Runnable>>> {
        let (class, _) = self.tasks.running.get()?;
        Some(&self.tasks.ready[class as usize])
    }
}

/// Starts a detached task in the class or glommio queue of the running task. It may run before this returns.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    match running() {
        Some((ring, class)) => ring.spawn(class, task).detach(),
        None => drop(glommio::spawn_local(task).detach()),
    }
}

/// Like [`spawn`], and waits for the result. Dropping the future does not cancel the task.
pub async fn run_detached<T: 'static>(task: impl Future<Output = T> + 'static) -> Option<T> {
    struct Detach<T, M>(Option<async_task::Task<T, M>>);
    impl<T, M> Drop for Detach<T, M> {
        fn drop(&mut self) {
            self.0.take().into_iter().for_each(async_task::Task::detach);
        }
    }
    match running() {
        Some((ring, class)) => Some(Detach(Some(ring.spawn(class, task))).0.as_mut()?.await),
        None => glommio::spawn_local(task).detach().await,
    }
}

fn running() -> Option<(&'static Ring, Class)> {
    let ring = Ring::installed()?;
    Some((ring, ring.tasks.running.get()?.0))
}

/// Whether the running task has used up its time slice.
#[inline]
pub fn must_yield() -> bool {
    match Ring::installed()
        .and_then(|ring| Some((&ring.tasks.free_checks, ring.tasks.running.get()?.1)))
    {
        Some((free, end)) => {
            free.replace(free.get().saturating_sub(1)) == 0 && Instant::now() >= end
        }
        None => glommio::executor().need_preempt(),
    }
}

/// Lets other tasks run if the running one has used up its time slice. Does nothing outside an executor.
pub async fn yield_if_needed() {
    if Ring::installed().is_none_or(|ring| ring.tasks.running.get().is_none()) {
        glommio::yield_if_needed().await;
    } else if must_yield() {
        futures_lite::future::yield_now().await;
    }
}
