//! The simulated device: file descriptors, latencies, fault injection, the operation log and the observer.
//!
//! An operation is issued when its future is first polled, and takes effect when it completes after a random
//! latency. It completes even if its future was dropped. The observer gets a snapshot immediately before and
//! after every flush.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};

use super::contents::{Contents, Ino, Inode};
use super::crash::{SimImage, SimSnapshot};
use super::fault::{Fault, FaultPlan, OpKind, SimCounters};
use super::shared_cache::Membership;
use crate::disk::device_cache::Unsynced;
use crate::disk::{BLOCK_BYTES, DiskBuf};
use crate::sim::{SimRng, SimWorld};

/// How a simulated disk behaves.
#[derive(Clone, Debug)]
pub struct SimDiskConfig {
    /// The seed for latencies and random faults.
    pub seed: u64,
    /// The latency range of a read or write, in microseconds. Random latencies reorder completions.
    pub io_us: Range<u64>,
    /// The latency range of a sync, in microseconds.
    pub sync_us: Range<u64>,
    /// The size of the disk. A write that exceeds it is short, or fails with ENOSPC if nothing fits.
    pub capacity_bytes: u64,
    /// The number of inodes. Creating a file beyond it fails with ENOSPC.
    pub files_max: u64,
    /// The faults to inject.
    pub faults: FaultPlan,
}

impl SimDiskConfig {
    /// A disk of 1 TiB without faults.
    pub fn new(seed: u64) -> SimDiskConfig {
        SimDiskConfig {
            seed,
            io_us: 20..200,
            sync_us: 50..500,
            capacity_bytes: 1 << 40,
            files_max: u64::MAX,
            faults: FaultPlan::none(),
        }
    }

    /// Sets the faults to inject.
    pub fn faults(mut self, faults: FaultPlan) -> SimDiskConfig {
        self.faults = faults;
        self
    }
}

/// A buffer whose length is a multiple of the block size.
pub struct SimBuf(pub(super) Vec<u8>);

impl AsRef<[u8]> for SimBuf {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
impl AsMut<[u8]> for SimBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}
impl DiskBuf for SimBuf {
    fn truncate(&mut self, bytes: usize) {
        assert!(bytes.is_multiple_of(BLOCK_BYTES) && bytes <= self.0.len());
        self.0.truncate(bytes);
    }
}

/// An open simulated file. Clones share the descriptor.
#[derive(Clone)]
pub struct SimFile(pub(super) Rc<Handle>);

pub(super) struct Handle {
    pub(super) ino: Ino,
    pub(super) name: Rc<str>,
    pub(super) dsync: bool,
    pub(super) sync_failed: Cell<bool>,
    pub(super) unsynced: Unsynced,
    pub(super) closed: Cell<bool>,
    shared: Rc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.open_files.set(self.shared.open_files.get() - 1);
        if !self.closed.get() {
            self.shared.count(|c| c.unclosed_files += 1);
        }
    }
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpOutcome {
    /// The operation has not completed yet.
    InFlight,
    /// The operation succeeded. Holds the byte count of a read or write, and otherwise 0.
    Done(u64),
    /// The operation failed with this errno.
    Failed(i32),
}

/// One entry of the operation log.
#[derive(Clone, Debug)]
pub struct OpRecord {
    /// The number of the operation, from 0.
    pub op: u64,
    /// The method that was called.
    pub kind: OpKind,
    /// File name at the time of issue; empty for the directory.
    pub name: Rc<str>,
    /// The file offset of a read or write.
    pub pos: u64,
    /// The requested length of a read or write.
    pub bytes: usize,
    /// Virtual time of issue.
    pub issued_us: u64,
    /// The fault that was injected, if any.
    pub fault: Option<Fault>,
    /// The result of the operation.
    pub outcome: OpOutcome,
}

/// Whether the observer is called before or after a flush takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushEdge {
    /// Immediately before the data becomes durable.
    Before,
    /// Immediately after the data becomes durable, before the caller gets the result.
    After,
}

type Observer = Rc<dyn Fn(FlushEdge, SimSnapshot)>;

pub(super) struct Shared {
    pub(super) world: SimWorld,
    pub(super) cache: Membership,
    io_us: Range<u64>,
    sync_us: Range<u64>,
    pub(super) capacity_bytes: Cell<u64>,
    files_max: Cell<u64>,
    pub(super) contents: RefCell<Contents>,
    plan: RefCell<FaultPlan>,
    faults_rng: RefCell<SimRng>,
    time_rng: RefCell<SimRng>,
    pub(super) fate_rng: RefCell<SimRng>,
    /// Blocks whose reads always fail, by file and offset.
    unreadable: RefCell<Vec<(Ino, u64)>>,
    of_kind: RefCell<[u64; OpKind::COUNT]>,
    log: RefCell<Vec<OpRecord>>,
    counters: Cell<SimCounters>,
    pub(super) in_flight: RefCell<Vec<u64>>,
    hung: RefCell<Vec<Box<dyn FnOnce()>>>,
    observer: RefCell<Option<Observer>>,
    open_files: Cell<usize>,
}

impl Shared {
    pub(super) fn count(&self, f: impl FnOnce(&mut SimCounters)) {
        let mut counters = self.counters.get();
        f(&mut counters);
        self.counters.set(counters);
    }
}

/// A simulated directory. Clones refer to the same directory.
#[derive(Clone)]
pub struct SimDisk(pub(super) Rc<Shared>);

/// The number and injected fault of an operation, passed to the closure that completes it.
pub(super) struct Ticket {
    pub(super) op: u64,
    pub(super) fault: Option<Fault>,
}

struct Reply<T> {
    result: Option<io::Result<T>>,
    waker: Option<Waker>,
}

pub(super) fn errno(code: i32) -> io::Error {
    io::Error::from_raw_os_error(code)
}

impl SimDisk {
    /// An empty directory.
    pub fn new(world: &SimWorld, config: SimDiskConfig) -> SimDisk {
        SimDisk::with_image(world, config, &SimImage::default())
    }

    /// A directory with this content, all of it durable.
    pub fn with_image(world: &SimWorld, config: SimDiskConfig, image: &SimImage) -> SimDisk {
        let mut contents = Contents::default();
        for (name, pages) in &image.files {
            let ino = contents.inodes.len() as Ino;
            let (cur, stable) = (pages.clone(), pages.clone());
            contents.inodes.push(Inode {
                cur,
                stable,
                ..Inode::default()
            });
            contents.names.insert(Rc::from(name.as_str()), ino);
        }
        contents.stable_names = contents.names.clone();
        let rng = |label| RefCell::new(SimRng::stream(config.seed, label));
        SimDisk(Rc::new(Shared {
            world: world.clone(),
            cache: Membership::default(),
            io_us: config.io_us,
            sync_us: config.sync_us,
            capacity_bytes: Cell::new(config.capacity_bytes),
            files_max: Cell::new(config.files_max),
            contents: RefCell::new(contents),
            plan: RefCell::new(config.faults),
            faults_rng: rng(10),
            time_rng: rng(11),
            fate_rng: rng(12),
            unreadable: RefCell::default(),
            of_kind: RefCell::default(),
            log: RefCell::default(),
            counters: Cell::default(),
            in_flight: RefCell::default(),
            hung: RefCell::default(),
            observer: RefCell::default(),
            open_files: Cell::new(0),
        }))
    }

    /// Replaces the fault plan, for example to end a fault. Operation numbers are not reset.
    pub fn set_faults(&self, plan: FaultPlan) {
        *self.0.plan.borrow_mut() = plan;
    }

    /// Makes every later read of the block at `pos` fail with EIO, like a bad sector. Returns false if the
    /// file does not exist.
    pub fn make_unreadable(&self, name: &str, pos: u64) -> bool {
        let ino = self.0.contents.borrow().names.get(name).copied();
        let block = ino.map(|ino| (ino, pos));
        self.0.unreadable.borrow_mut().extend(block);
        block.is_some()
    }

    pub(super) fn is_unreadable(&self, ino: Ino, span: Range<u64>) -> bool {
        let blocks = self.0.unreadable.borrow();
        blocks
            .iter()
            .any(|(of, pos)| *of == ino && span.contains(pos))
    }

    /// Changes the size of the disk.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.capacity_bytes.set(bytes);
    }

    /// Changes the number of inodes.
    pub fn set_files_max(&self, files: u64) {
        self.0.files_max.set(files);
    }

    /// Resets the size and the number of inodes to the defaults, which ends a full-disk condition.
    pub fn make_room(&self) {
        self.set_capacity(1 << 40);
        self.set_files_max(u64::MAX);
    }

    pub(super) fn free_files(&self, contents: &Contents) -> u64 {
        let used = contents.names.len() as u64;
        match self.0.files_max.get() {
            u64::MAX => u64::MAX,
            max => max.saturating_sub(used),
        }
    }

    /// Sets the observer, which gets a snapshot of the disk before and after every flush.
    pub fn observe(&self, observer: impl Fn(FlushEdge, SimSnapshot) + 'static) {
        *self.0.observer.borrow_mut() = Some(Rc::new(observer));
    }

    /// Completes all hung operations now and returns their number.
    pub fn release_hangs(&self) -> usize {
        let hung = std::mem::take(&mut *self.0.hung.borrow_mut());
        let count = hung.len();
        for complete in hung {
            complete();
        }
        count
    }

    /// Takes a snapshot of the disk's current state.
    pub fn snapshot(&self) -> SimSnapshot {
        let contents = self.0.contents.borrow().clone();
        SimSnapshot {
            contents,
            op: self.ops(),
            at_us: self.0.world.now_us(),
        }
    }

    /// Operations issued so far.
    pub fn ops(&self) -> u64 {
        self.0.log.borrow().len() as u64
    }

    /// The operation log.
    pub fn log(&self) -> Vec<OpRecord> {
        self.0.log.borrow().clone()
    }

    /// The counts of operations, faults and contract violations so far.
    pub fn counters(&self) -> SimCounters {
        self.0.counters.get()
    }

    /// The number of open file descriptors.
    pub fn open_files(&self) -> usize {
        self.0.open_files.get()
    }

    pub(super) fn handle(&self, ino: Ino, name: &str, dsync: bool) -> SimFile {
        self.0.open_files.set(self.0.open_files.get() + 1);
        SimFile(Rc::new(Handle {
            ino,
            name: Rc::from(name),
            dsync,
            sync_failed: Cell::new(false),
            unsynced: Unsynced::default(),
            closed: Cell::new(false),
            shared: Rc::clone(&self.0),
        }))
    }

    /// Issues an operation and waits for it. `effect` runs when it completes.
    pub(super) async fn run<T: 'static>(
        &self,
        kind: OpKind,
        (name, pos, bytes): (Rc<str>, u64, usize),
        issue: impl FnOnce(&mut Contents),
        effect: impl FnOnce(&SimDisk, &Ticket) -> io::Result<(u64, T)> + 'static,
    ) -> io::Result<T> {
        let (op, fault, delay_us) = self.begin(kind, name, pos, bytes);
        issue(&mut self.0.contents.borrow_mut());
        let reply = Rc::new(RefCell::new(Reply {
            result: None,
            waker: None,
        }));
        let complete = {
            let (disk, reply) = (self.clone(), Rc::clone(&reply));
            move || {
                disk.0.in_flight.borrow_mut().retain(|other| *other != op);
                let result = effect(&disk, &Ticket { op, fault });
                disk.end(op, &result);
                let mut reply = reply.borrow_mut();
                reply.result = Some(result.map(|(_, value)| value));
                if let Some(waker) = reply.waker.take() {
                    waker.wake();
                }
            }
        };
        if fault == Some(Fault::Hang) {
            self.0.hung.borrow_mut().push(Box::new(complete));
        } else {
            self.0.world.after(delay_us, complete);
        }
        poll_fn(move |cx| {
            let mut reply = reply.borrow_mut();
            if let Some(result) = reply.result.take() {
                return Poll::Ready(result);
            }
            reply.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    fn begin(
        &self,
        kind: OpKind,
        name: Rc<str>,
        pos: u64,
        bytes: usize,
    ) -> (u64, Option<Fault>, u64) {
        let shared = &self.0;
        let op = self.ops();
        let nth = {
            let mut of_kind = shared.of_kind.borrow_mut();
            let cell = &mut of_kind[kind as usize];
            *cell += 1;
            *cell - 1
        };
        let fault = {
            let mut rng = shared.faults_rng.borrow_mut();
            shared
                .plan
                .borrow_mut()
                .decide(op, kind, nth, bytes, &mut rng)
        };
        shared.count(|c| {
            c.ops += 1;
            if let Some(fault) = fault {
                c.count(kind, fault);
            }
        });
        if kind == OpKind::Write {
            shared.in_flight.borrow_mut().push(op);
        }
        let span = match kind {
            OpKind::SyncData | OpKind::SyncDir => &shared.sync_us,
            _ => &shared.io_us,
        };
        let mut delay_us = shared
            .time_rng
            .borrow_mut()
            .between(span.start, span.end.max(span.start + 1) - 1);
        if let Some(Fault::Delay(more)) = fault {
            delay_us += more;
        }
        let issued_us = shared.world.now_us();
        let outcome = OpOutcome::InFlight;
        let record = OpRecord {
            op,
            kind,
            name,
            pos,
            bytes,
            issued_us,
            fault,
            outcome,
        };
        shared.log.borrow_mut().push(record);
        (op, fault, delay_us)
    }

    fn end<T>(&self, op: u64, result: &io::Result<(u64, T)>) {
        let outcome = match result {
            Ok((bytes, _)) => OpOutcome::Done(*bytes),
            Err(error) => OpOutcome::Failed(error.raw_os_error().unwrap_or(0)),
        };
        self.0.log.borrow_mut()[op as usize].outcome = outcome;
    }

    pub(super) fn edge(&self, edge: FlushEdge) {
        let observer = self.0.observer.borrow().clone();
        if let Some(observer) = observer {
            observer(edge, self.snapshot());
        }
    }
}
