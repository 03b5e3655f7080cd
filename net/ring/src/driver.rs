//! Drives a ring, in a glommio task or, with epoll, on a plain thread. A *turn* runs the ready tasks, submits their
//! I/O and takes completions.
//!
//! The driver always waits in the ring, because a turn of glommio's reactor takes several system calls and
//! rearms two kernel timers.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::{or, poll_once};
use glommio::timer::Timer;
use glommio::{Latency, Shares};

use crate::epoll::Epoll;
use crate::kernel::{self, Backend, Kernel, Kind, Unavailable, failed};
use crate::requests::Requests;
use crate::sockets::Sockets;
use crate::tasks::{Class, Inbox, Tasks};
use crate::timers::Timers;
use crate::uring::Uring;

/// The interval between glommio's turns while no task is known to wait for it.
const GLOMMIO_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait of a core without glommio.
const EPOLL_INTERVAL: Duration = Duration::from_secs(3600);
/// While a task waits for glommio, the interval doubles from the first value up to the second.
const GLOMMIO_POLL: (Duration, Duration) = (Duration::from_micros(25), Duration::from_millis(1));
/// glommio 0.9 sleeps with a task ready if its preemption timer expires before that task has run. The driver
/// yields by itself, so its timer is long.
const PREEMPTION: Duration = Duration::from_secs(10);
/// Ends such a sleep if the timer of another task queue has caused it.
const LOST_WAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time slice of requests and of deliveries. At full load, each stage handles its whole batch before the
/// next one evicts it from the CPU cache.
const HOOK_SLICE: Duration = Duration::from_millis(3);
/// The commit runs three times in a turn.
const COMMIT_SLICE: Duration = Duration::from_millis(1);
const CONTROL_SLICE: Duration = Duration::from_millis(1);
const MAINTENANCE_SLICE: Duration = Duration::from_micros(250);
/// On a busy core, maintenance gets one part in this many of the time of the other classes.
const MAINTENANCE_DIVISOR: u32 = 10;

thread_local! {
    static INSTALLED: Cell<Option<&'static Ring>> = const { Cell::new(None) };
}

pub(crate) struct Io {
    pub(crate) kernel: Kernel,
    pub(crate) sockets: Sockets,
    pub(crate) requests: Requests,
}

/// The ring of one core. Its memory lasts until the process exits.
pub struct Ring {
    io: RefCell<Io>,
    is_epoll: bool,
    pub(crate) tasks: Tasks,
    pub(crate) timers: RefCell<Timers>,
    /// The number of futures in [`with_glommio`].
    glommio_users: Cell<usize>,
    /// How long [`Ring::run_turns`] continues: the time between glommio's last turn and its next.
    interval: Cell<Duration>,
    turn: Cell<u64>,
    after_turn: RefCell<Vec<Waker>>,
    /// The time that maintenance may take from other work.
    credit: Cell<Duration>,
    /// When [`Ring::take_busy`] was last called, plus the time spent waiting since then.
    busy_since: Cell<Instant>,
}

/// Creates the ring of the current glommio executor.
pub fn install() -> Result<&'static Ring, Unavailable> {
    let signal = kernel::eventfd()?;
    let inbox = Inbox::new(Arc::downgrade(&signal));
    let ring = Ring::new(Backend::Uring(Box::new(Uring::new(signal)?)), inbox);
    let latency = Latency::Matters(PREEMPTION);
    let queue = glommio::executor().create_task_queue(Shares::Static(1000), latency, "ring");
    let driver = glommio::spawn_local_into(ring.drive(), queue);
    driver.map_err(failed("start the task"))?.detach();
    INSTALLED.set(Some(ring));
    Ok(ring)
}

/// Whether [`install`] would succeed now. Needs no executor.
pub fn probe_ring() -> Result<(), Unavailable> {
    Uring::new(kernel::eventfd()?).map(drop)
}

/// The current thread as a core that needs neither glommio nor io_uring.
///
/// Dropping it waits for the file operations that have started. Unfinished tasks are not dropped.
pub struct EpollCore(pub(crate) &'static Ring);

impl EpollCore {
    /// Creates the ring of this thread. The disk threads keep the thread's current CPU affinity.
    pub fn new() -> Result<EpollCore, Unavailable> {
        let signal = kernel::eventfd()?;
        let inbox = Inbox::new(Arc::downgrade(&signal));
        let ring = Ring::new(Backend::Epoll(Box::new(Epoll::new(signal)?)), inbox);
        INSTALLED.set(Some(ring));
        Ok(EpollCore(ring))
    }

    /// Runs the core's tasks until `main` has ended.
    pub fn run<T: 'static>(self, class: Class, main: impl Future<Output = T> + 'static) -> T {
        let ring = self.0;
        let main = ring.spawn(class, async move {
            let result = main.await;
            ring.interval.set(Duration::ZERO);
            result
        });
        while !main.is_finished() {
            ring.interval.set(EPOLL_INTERVAL);
            ring.run_turns();
        }
        futures_lite::future::block_on(main)
    }
}

impl Drop for EpollCore {
    fn drop(&mut self) {
        INSTALLED.set(None);
        self.0.with_io(|io| io.kernel.stop());
    }
}

/// Whether this thread is an [`EpollCore`], on which no part of glommio's executor may be used.
#[inline]
pub fn is_epoll() -> bool {
    Ring::installed().is_some_and(|ring| ring.is_epoll)
}

/// Runs a future that uses glommio's I/O, timers or tasks. On a core with a ring, each of its steps could
/// otherwise take 100 ms.
pub async fn with_glommio<T>(work: impl Future<Output = T>) -> T {
    struct User(&'static Ring);
    impl Drop for User {
        fn drop(&mut self) {
            self.0.glommio_users.update(|users| users - 1);
        }
    }
    let user = Ring::installed().map(|ring| {
        ring.glommio_users.update(|users| users + 1);
        User(ring)
    });
    let mut work = pin!(work);
    poll_fn(|cx| {
        if let Some(User(ring)) = &user {
            ring.interval.set(Duration::ZERO);
        }
        work.as_mut().poll(cx)
    })
    .await
}

/// Completes after glommio has polled its own I/O and fired its timers.
pub async fn reactor_turn() {
    // IMPORTANT: a timer that has expired at its first poll does not yield, so a zero sleep is not enough.
    let mut duration = Duration::from_nanos(250);
    let mut timer = Timer::new(duration);
    while poll_once(&mut timer).await.is_some() {
        duration *= 2;
        timer = Timer::new(duration);
    }
    let mut has_waited = false;
    poll_fn(|_| match std::mem::replace(&mut has_waited, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

impl Ring {
    fn new(backend: Backend, inbox: Inbox) -> &'static Ring {
        let kernel = Kernel::new(backend);
        Box::leak(Box::new(Ring {
            is_epoll: kernel.is_epoll(),
            io: RefCell::new(Io {
                kernel,
                sockets: Sockets::default(),
                requests: Requests::default(),
            }),
            tasks: Tasks::new(Box::leak(Box::new(inbox))),
            timers: RefCell::default(),
            glommio_users: Cell::new(0),
            interval: Cell::default(),
            turn: Cell::new(0),
            after_turn: RefCell::default(),
            credit: Cell::default(),
            busy_since: Cell::new(Instant::now()),
        }))
    }

    /// The ring of this thread.
    #[inline]
    pub fn installed() -> Option<&'static Ring> {
        INSTALLED.get()
    }

    /// The ring whose task is running.
    #[inline]
    pub fn current() -> Option<&'static Ring> {
        INSTALLED
            .get()
            .filter(|ring| ring.tasks.running.get().is_some())
    }

    /// Runs `main`, waits for the file operations that have started, and closes the io_uring, which frees its
    /// locked memory. Unfinished tasks are not dropped. Call it from a glommio task, after [`install`].
    pub async fn run_and_close<T: 'static>(
        &'static self,
        class: Class,
        main: impl Future<Output = T> + 'static,
    ) -> T {
        let main = self.spawn(class, async move {
            let result = main.await;
            self.interval.set(Duration::ZERO);
            result
        });
        let result = main.await;
        self.with_io(|io| io.kernel.close_uring());
        INSTALLED.set(None);
        result
    }

    /// Completes after the I/O of the current turn has been submitted.
    pub fn next_turn(&'static self) -> impl Future<Output = ()> {
        let turn = self.turn.get();
        poll_fn(move |cx| {
            if self.turn.get() != turn {
                return Poll::Ready(());
            }
            self.after_turn.borrow_mut().push(cx.waker().clone());
            Poll::Pending
        })
    }

    /// The time since the last call that was not spent waiting.
    pub fn take_busy(&self) -> Duration {
        let now = Instant::now();
        now - self.busy_since.replace(now)
    }

    /// `work` must not drop a stream or a request.
    #[inline]
    pub(crate) fn with_io<T>(&self, work: impl FnOnce(&mut Io) -> T) -> T {
        work(&mut self.io.borrow_mut())
    }

    async fn drive(&'static self) {
        while Ring::installed().is_some() {
            self.run_turns();
            self.interval.update(|last| match self.glommio_users.get() {
                0 => GLOMMIO_INTERVAL,
                _ => (last * 2).clamp(GLOMMIO_POLL.0, GLOMMIO_POLL.1),
            });
            or(reactor_turn(), glommio::timer::sleep(LOST_WAKE_TIMEOUT)).await;
        }
    }

    /// Runs turns until the interval is over.
    fn run_turns(&self) {
        let began = Instant::now();
        let mut now = began;
        loop {
            let ran = self.run_tasks(now);
            let end = began + self.interval.get();
            let wake_at = self
                .timers
                .borrow()
                .earliest()
                .map_or(end, |at| at.min(end));
            let may_wait = ran < wake_at && !self.has_work();
            let has_waited = self.exchange(may_wait.then_some(wake_at));
            now = Instant::now();
            if has_waited {
                self.busy_since.update(|since| since + (now - ran));
            }
            if now >= wake_at {
                self.timers.borrow_mut().fire(now);
            }
            self.turn.set(self.turn.get() + 1);
            (self.after_turn.borrow_mut().drain(..)).for_each(Waker::wake);
            if ran >= end {
                return;
            }
        }
    }

    fn has_foreground_work(&self) -> bool {
        let classes = [
            Class::Commit,
            Class::Ingest,
            Class::Dispatch,
            Class::Control,
        ];
        classes.iter().any(|class| self.tasks.is_ready(*class))
            || !self.after_turn.borrow().is_empty()
    }

    fn has_work(&self) -> bool {
        self.has_foreground_work() || self.tasks.is_ready(Class::Maintenance)
    }

    /// Runs each class, in the order in which a hook passes through them. Returns the time at the end.
    fn run_tasks(&self, began: Instant) -> Instant {
        let tasks = &self.tasks;
        let mut now = tasks.run(Class::Commit, COMMIT_SLICE, began);
        now = tasks.run(Class::Ingest, HOOK_SLICE, now);
        // The commit yields after each group.
        for _ in 0..2 {
            now = tasks.run(Class::Commit, COMMIT_SLICE, now);
        }
        if tasks.is_ready(Class::Dispatch) {
            self.exchange(None);
            // A write that has ended meanwhile gets its sync first.
            if tasks.is_ready(Class::Commit) {
                tasks.run(Class::Commit, COMMIT_SLICE, Instant::now());
                self.exchange(None);
            }
            now = tasks.run(Class::Dispatch, HOOK_SLICE, Instant::now());
        }
        if tasks.is_ready(Class::Control) {
            self.exchange(None);
            now = tasks.run(Class::Control, CONTROL_SLICE, Instant::now());
        }
        if !tasks.is_ready(Class::Maintenance) {
            return now;
        }
        self.exchange(None);
        let credit = self.credit.get() + (now - began) / MAINTENANCE_DIVISOR;
        self.credit.set(credit);
        if credit >= MAINTENANCE_SLICE || !self.has_foreground_work() {
            let began = Instant::now();
            now = tasks.run(Class::Maintenance, credit.max(MAINTENANCE_SLICE), began);
            (self.credit).set(credit.saturating_sub(now - began).min(MAINTENANCE_SLICE));
        }
        now
    }

    /// Submits requests, waits for a completion until `deadline`, and wakes the tasks that can continue.
    /// Returns whether it has waited.
    fn exchange(&self, deadline: Option<Instant>) -> bool {
        let Io {
            kernel,
            sockets,
            requests,
        } = &mut *self.io.borrow_mut();
        sockets.request_sends(kernel);
        sockets.limit_input(kernel);
        let deadline =
            deadline.filter(|_| !kernel.has_completions() && self.tasks.inbox.begin_sleep());
        kernel.enter(deadline);
        while let Some(completion) = kernel.next() {
            match completion.kind {
                Kind::Operation => requests.complete(kernel, completion.index, completion.result),
                Kind::Wake | Kind::Cancel | Kind::Alarm => {}
                _ => sockets.complete(kernel, completion),
            }
        }
        sockets.wake_readers();
        kernel.reuse_buffers();
        self.tasks.take_mail();
        deadline.is_some()
    }
}
