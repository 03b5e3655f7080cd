//! One run of a node's process. Its cores are tasks of the scheduler, and its threads are coroutines.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use ankusa_admin::Admin;
use ankusa_cores::Event;
use ankusa_fleet_dedupe::SimulatedRedis;
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::disk::SimulatedDisk;
use ankusa_runtime::executor::CoreHost;
use ankusa_runtime::system::Simulator;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::sim::SimHost;
use ankusa_wal::{Host, TaskClass};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::setup::File;
use super::world;
use crate::node::running::Running;

const STACK_BYTES: usize = 2 << 20;

thread_local! {
    /// Set while a coroutine runs.
    static YIELDER: Cell<Option<NonNull<Yielder<(), Duration>>>> = const { Cell::new(None) };
}

pub(super) struct Process {
    /// The index of its host.
    pub(super) host: usize,
    /// The number of its disk on that host.
    pub(super) disk: u32,
    pub(super) device: Rc<super::disk::Device>,
    pub(super) file: Cell<File>,
    pub(super) is_reloading: Cell<bool>,
    /// It has written a heartbeat.
    pub(super) is_announced: Cell<bool>,
    /// It has written the owner file of its backups.
    pub(super) owns_backups: Cell<bool>,
    /// It has exited with a final backup.
    pub(super) has_stopped_cleanly: Cell<bool>,

    /// When it was told to retire.
    pub(super) retire_ms: Cell<Option<u64>>,
    pub(super) has_sigterm: Cell<bool>,
    pub(super) tasks: Rc<SimHost>,
    /// The error of its wall clock.
    pub(super) skew_ms: i64,
    pub(super) started_ms: u64,
    /// When it was first seen to serve.
    pub(super) served_ms: Cell<Option<u64>>,
    pub(super) events: Sender<Event>,
    pub(super) cores: RefCell<Vec<Rc<Running>>>,
    pub(super) admin: RefCell<Option<Rc<Admin>>>,
    pub(super) is_dead: Cell<bool>,
    pub(super) ended_ms: Cell<Option<u64>>,
    /// When an injected fault could make `/ready` fail, by its own clock.
    pub(super) faults: RefCell<Vec<std::ops::Range<u64>>>,
    /// Another replacement of its host was started at the same time.
    pub(super) has_rival: Cell<bool>,
}

/// Names a process in the world of this thread.
#[derive(Clone, Copy)]
pub(super) struct Handle(pub(super) usize);

impl Handle {
    pub(super) fn process(self) -> Rc<Process> {
        Rc::clone(&world().processes.borrow()[self.0])
    }
}

impl Process {
    pub(super) fn id(&self) -> &'static str {
        super::NODES[self.host]
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.has_sigterm.get() || self.retire_ms.get().is_some()
    }

    /// The file in effect. `None` during a reload.
    pub(super) fn settled_file(&self) -> Option<File> {
        (!self.is_reloading.get()).then(|| self.file.get())
    }

    /// Whether its host was lost or replaced.
    pub(super) fn has_lost_disk(&self) -> bool {
        world().hosts[self.host].disk.get() != self.disk
    }

    pub(super) fn is_serving(&self) -> bool {
        let cores = self.cores.borrow();
        let is_serving = cores.len() == self.file.get().cores
            && (cores.iter()).all(|core| core.is_serving() && !core.is_stopping());
        if is_serving && self.served_ms.get().is_none() {
            self.served_ms.set(Some(world().now_ms()));
        }
        is_serving
    }

    /// Ends the process at once. Must not be called by one of its own tasks.
    pub(super) fn kill(&self) {
        if !self.is_dead.replace(true) {
            self.ended_ms.set(Some(self.tasks.world().now_us() / 1000));
        }
        self.tasks.world().kill(&self.tasks);
        self.admin.take();
        self.cores.take();
    }

    /// Runs `work` as a task of this process. Returns `None` if the process ends first.
    pub(super) async fn call<T: 'static>(
        &self,
        work: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        if self.is_dead.get() {
            return None;
        }
        let (done, result) = futures_channel::oneshot::channel();
        let task = async move { drop(done.send(work.await)) };
        self.tasks.spawn(TaskClass::Dispatch, Box::pin(task));
        result.await.ok()
    }
}

impl Host for Process {
    fn wall_ms(&self) -> u64 {
        self.tasks.wall_ms().saturating_add_signed(self.skew_ms)
    }

    fn mono_us(&self) -> u64 {
        self.tasks.mono_us()
    }

    /// The scheduler's own sleep sets another timer at every poll, and those would pile up.
    fn sleep(&self, duration: Duration) -> LocalFuture<()> {
        let duration = super::consumers::handlers::coarsen(duration);
        let (sim, us) = (self.tasks.world().clone(), duration.as_micros());
        let us = u64::try_from(us).unwrap_or(u64::MAX);
        let (end_us, mut sleep) = (sim.now_us().saturating_add(us), Box::pin(sim.sleep_us(us)));
        let mut waker: Option<Waker> = None;
        Box::pin(poll_fn(move |cx| {
            if sim.now_us() < end_us && waker.as_ref().is_some_and(|old| old.will_wake(cx.waker()))
            {
                return Poll::Pending;
            }
            waker = Some(cx.waker().clone());
            sleep.as_mut().poll(cx)
        }))
    }

    fn spawn(&self, class: TaskClass, task: LocalFuture<()>) {
        self.tasks.spawn(class, task);
    }

    fn must_yield(&self) -> bool {
        self.tasks.must_yield()
    }

    fn yield_now(&self) -> LocalFuture<()> {
        self.tasks.yield_now()
    }

    fn random(&self) -> u64 {
        self.tasks.random()
    }
}

fn coroutine(work: impl FnOnce() + 'static) -> Coroutine<(), Duration, ()> {
    let stack = DefaultStack::new(STACK_BYTES).unwrap();
    Coroutine::with_stack(stack, |yielder: &Yielder<(), Duration>, ()| {
        YIELDER.set(Some(yielder.into()));
        work();
        YIELDER.set(None);
    })
}

impl Simulator for Handle {
    fn host(&self) -> Rc<dyn Host> {
        self.process()
    }

    fn disk(&self, host: &Rc<CoreHost>, dir: &Path) -> io::Result<Rc<dyn SimulatedDisk>> {
        super::disk::open(host, dir)
    }

    fn has_volatile_cache(&self, store: &StoreFacts) -> bool {
        super::disk::has_volatile_cache(store)
    }

    fn redis(&self) -> Box<dyn Any> {
        let host = self.process().host;
        let query = move |command| Box::pin(super::redis::query(host, command)) as _;
        Box::new(SimulatedRedis(Box::new(query)))
    }

    fn now(&self) -> Instant {
        let world = world();
        world.origin + Duration::from_micros(world.sim.now_us())
    }

    fn sleep(&self, duration: Duration) {
        let yielder = YIELDER.take().expect("a core must not block");
        #[expect(unsafe_code, reason = "blocking code has no parameter for the yielder")]
        // SAFETY: the pointer is set only while its coroutine runs, and the yielder lives as long as that.
        unsafe { yielder.as_ref() }.suspend(duration);
        YIELDER.set(Some(yielder));
    }

    /// Killing the process drops the coroutine, which unwinds its stack.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        let mut thread = coroutine(work);
        let sim = world().sim.clone();
        let task = async move {
            while let CoroutineResult::Yield(duration) = thread.resume(()) {
                let duration = super::consumers::handlers::coarsen(duration);
                sim.sleep_us(duration.as_micros() as u64 + 1).await;
            }
        };
        self.process().spawn(TaskClass::Maintenance, Box::pin(task));
    }

    /// The calling thread resumes the others, so a kill unwinds them before its own stack.
    fn run_together(&self, threads: usize, work: &dyn Fn()) {
        #[expect(unsafe_code, reason = "a coroutine cannot borrow")]
        // SAFETY: the coroutines are dropped before this call returns or unwinds.
        let work = unsafe { std::mem::transmute::<&dyn Fn(), &'static dyn Fn()>(work) };
        let mut running = Vec::from_iter((0..threads).map(|_| (self.now(), coroutine(work))));
        loop {
            let own = YIELDER.take();
            running.retain_mut(|(due, thread)| {
                if *due > self.now() {
                    return true;
                }
                let pause = thread.resume(()).as_yield();
                *due = self.now() + pause.unwrap_or_default();
                pause.is_some()
            });
            YIELDER.set(own);
            match running.iter().map(|(due, _)| *due).min() {
                Some(due) => self.sleep(due.saturating_duration_since(self.now())),
                None => return,
            }
        }
    }

    fn backup_store(&self) -> Box<dyn BackupStore> {
        Box::new(super::store::Prefix::root(*self))
    }

    fn archive_store(&self) -> Box<dyn BackupStore> {
        Box::new(super::store::Prefix::archive(*self))
    }
}
