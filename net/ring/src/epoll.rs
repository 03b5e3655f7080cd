//! The back end for hosts without io_uring: epoll for sockets, and [`DiskThreads`] for files.
//!
//! A stream is registered once, edge-triggered. An edge that arrives while no request waits is kept for the next
//! request. A connecting or listening socket is registered only while its operation runs.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{self, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use socket2::{SockAddr, Socket};

use crate::disk_threads::DiskThreads;
use crate::kernel::{Completion, Kind, Operation, Unavailable, code, failed};

/// Limit on the events of one system call. The next call returns the others.
const EVENTS_MAX: usize = 1024;

/// One direction of a stream.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Readiness {
    #[default]
    Idle,
    /// A request waits for an edge.
    Awaited,
    /// An edge has arrived without a request.
    Ready,
}

#[derive(Default)]
struct Stream {
    input: Readiness,
    output: Readiness,
    /// The end of the input can share an edge with the last bytes, so it keeps the stream readable.
    has_input_ended: bool,
}

impl Stream {
    fn direction(&mut self, kind: Kind) -> &mut Readiness {
        match kind {
            Kind::Readable => &mut self.input,
            Kind::Writable => &mut self.output,
            _ => unreachable!("{kind:?} does not wait for a stream"),
        }
    }
}

#[derive(Default)]
struct Completions(VecDeque<Completion>);

impl Completions {
    fn push(&mut self, kind: Kind, index: u32, result: i32) {
        self.0.push_back(Completion {
            kind,
            index,
            result,
            is_last: true,
            chunk: None,
        });
    }
}

pub(crate) struct Epoll {
    epoll: OwnedFd,
    /// A timerfd, because the timeout of `epoll_wait` counts whole milliseconds.
    alarm: OwnedFd,
    alarm_at: Option<Instant>,
    events: Vec<Event>,
    /// The registered streams, by index.
    streams: Vec<Option<Stream>>,
    /// The sockets of running operations, by the index of the operation.
    operations: HashMap<u32, Rc<Socket>>,
    completions: Completions,
    disk: DiskThreads,
}

fn token(kind: Kind, index: u32) -> EventData {
    EventData::new_u64(kind.with(index))
}

impl Epoll {
    /// A write to the eventfd `signal` ends a wait.
    pub(crate) fn new(signal: Arc<File>) -> Result<Epoll, Unavailable> {
        let epoll =
            epoll::create(CreateFlags::CLOEXEC).map_err(failed("create an epoll instance"))?;
        let alarm = time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)
            .map_err(failed("create a timerfd"))?;
        // Neither is ever read, so a level would never end.
        let edges = EventFlags::IN | EventFlags::ET;
        epoll::add(&epoll, &alarm, token(Kind::Alarm, 0), edges)
            .map_err(failed("register a timerfd"))?;
        epoll::add(&epoll, &signal, token(Kind::Wake, 0), edges)
            .map_err(failed("register an eventfd"))?;
        let mut backend = Epoll {
            epoll,
            alarm,
            alarm_at: None,
            events: Vec::with_capacity(EVENTS_MAX),
            streams: Vec::new(),
            operations: HashMap::new(),
            completions: Completions::default(),
            disk: DiskThreads::start(signal).map_err(failed("start a disk thread"))?,
        };
        backend
            .wait(Some(Instant::now()))
            .map_err(failed("wait with epoll"))?;
        Ok(backend)
    }

    pub(crate) fn poll(&mut self, socket: &Socket, kind: Kind, index: u32) {
        if self.streams.len() <= index as usize {
            self.streams.resize_with(index as usize + 1, || None);
        }
        let place = &mut self.streams[index as usize];
        let edges = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        if place.is_none()
            && let Err(error) = epoll::add(&self.epoll, socket, token(Kind::Readable, index), edges)
        {
            // Nothing would ever wake the stream, so it ends.
            let _ = socket.shutdown(Shutdown::Both);
            return self.completions.push(kind, index, -error.raw_os_error());
        }
        let stream = place.get_or_insert_default();
        let has_ended = kind == Kind::Readable && stream.has_input_ended;
        let readiness = stream.direction(kind);
        assert!(
            *readiness != Readiness::Awaited,
            "a second request for one direction"
        );
        if *readiness == Readiness::Ready || has_ended {
            *readiness = Readiness::Idle;
            self.completions.push(kind, index, 0);
        } else {
            *readiness = Readiness::Awaited;
        }
    }

    /// Whether input has arrived while no request waited. The caller must then read.
    pub(crate) fn take_input(&mut self, index: u32) -> bool {
        let Some(Some(stream)) = self.streams.get_mut(index as usize) else {
            return false;
        };
        assert!(
            stream.input != Readiness::Awaited,
            "a request waits for this input"
        );
        std::mem::take(&mut stream.input) == Readiness::Ready || stream.has_input_ended
    }

    pub(crate) fn forget(&mut self, socket: &Socket, index: u32) {
        if self
            .streams
            .get_mut(index as usize)
            .and_then(Option::take)
            .is_some()
        {
            self.unregister(socket);
        }
    }

    /// Closing is not enough: a socket stays registered while a copy of its descriptor is open.
    fn unregister(&self, socket: &Socket) {
        let removed = epoll::delete(&self.epoll, socket);
        assert_eq!(removed, Ok(()), "the socket was registered");
    }

    /// Does nothing if the request has ended, or is on a file.
    pub(crate) fn cancel(&mut self, kind: Kind, index: u32) {
        if kind == Kind::Operation {
            if let Some(socket) = self.operations.remove(&index) {
                self.unregister(&socket);
                self.completions.push(kind, index, -libc::ECANCELED);
            }
        } else if let Some(stream) = &mut self.streams[index as usize]
            && *stream.direction(kind) == Readiness::Awaited
        {
            *stream.direction(kind) = Readiness::Idle;
            self.completions.push(kind, index, -libc::ECANCELED);
        }
    }

    /// # Safety
    /// The operation must be kept, unused, until its completion or until `self` has been dropped.
    #[expect(unsafe_code, reason = "memory that is shared with the disk threads")]
    pub(crate) unsafe fn start(&mut self, operation: &mut Operation, index: u32) {
        let started = match operation {
            Operation::Connect(socket, address) => self.connect(socket, address, index),
            Operation::Readable(socket) => self.watch(socket, EventFlags::IN, index),
            // SAFETY: the caller has the same obligation.
            on_file => return unsafe { self.disk.submit(on_file, index) },
        };
        if let Err(error) = started {
            self.completions
                .push(Kind::Operation, index, code(Err(error)));
        }
    }

    fn connect(&mut self, socket: &Rc<Socket>, address: &SockAddr, index: u32) -> io::Result<()> {
        socket.set_nonblocking(true)?;
        match socket.connect(address) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => self.watch(socket, EventFlags::OUT, index),
        }
    }

    fn watch(&mut self, socket: &Rc<Socket>, events: EventFlags, index: u32) -> io::Result<()> {
        epoll::add(&self.epoll, socket, token(Kind::Operation, index), events)?;
        self.operations.insert(index, Rc::clone(socket));
        Ok(())
    }

    pub(crate) fn has_completions(&self) -> bool {
        !self.completions.0.is_empty()
    }

    pub(crate) fn next(&mut self) -> Option<Completion> {
        self.completions.0.pop_front()
    }

    /// Collects completions. With a deadline, first waits for an event.
    pub(crate) fn enter(&mut self, deadline: Option<Instant>) {
        let waited = self.wait(deadline);
        assert_eq!(waited, Ok(()), "these calls worked when the core started");
    }

    fn wait(&mut self, deadline: Option<Instant>) -> Result<(), Errno> {
        if let Some(deadline) = deadline {
            self.set_alarm(deadline)?;
        }
        let timeout = deadline.is_none().then(Timespec::default);
        match epoll::wait(
            &self.epoll,
            spare_capacity(&mut self.events),
            timeout.as_ref(),
        ) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
        let mut events = std::mem::take(&mut self.events);
        for Event { flags, data, .. } in events.drain(..) {
            match Kind::split(data.u64()) {
                (Kind::Alarm, _) => self.alarm_at = None,
                (Kind::Wake, _) => self.disk.take_results(|index, result| {
                    self.completions.push(Kind::Operation, index, result);
                }),
                (Kind::Operation, index) => self.end_operation(index, flags),
                (_, index) => self.record_edge(index, flags),
            }
        }
        self.events = events;
        Ok(())
    }

    /// An earlier alarm stays set, because an early wake-up costs less than a system call for each wait.
    fn set_alarm(&mut self, deadline: Instant) -> Result<(), Errno> {
        if self.alarm_at.is_some_and(|earlier| earlier <= deadline) {
            return Ok(());
        }
        // Zero would stop the timer.
        let left = (deadline - Instant::now()).max(Duration::from_nanos(1));
        let setting = Itimerspec {
            it_interval: Timespec::default(),
            it_value: left.try_into().map_err(|_| Errno::OVERFLOW)?,
        };
        time::timerfd_settime(&self.alarm, TimerfdTimerFlags::empty(), &setting)?;
        self.alarm_at = Some(deadline);
        Ok(())
    }

    fn end_operation(&mut self, index: u32, flags: EventFlags) {
        let Some(socket) = self.operations.remove(&index) else {
            unreachable!("only a running operation has events");
        };
        self.unregister(&socket);
        let error = match flags.contains(EventFlags::ERR) {
            true => socket.take_error().unwrap_or_else(Some),
            false => None,
        };
        self.completions
            .push(Kind::Operation, index, code(error.map_or(Ok(0), Err)));
    }

    fn record_edge(&mut self, index: u32, flags: EventFlags) {
        let Some(stream) = &mut self.streams[index as usize] else {
            unreachable!("only a registered stream has events");
        };
        stream.has_input_ended |= flags.intersects(EventFlags::RDHUP | EventFlags::HUP);
        for (kind, events) in [
            (Kind::Readable, EventFlags::IN | EventFlags::RDHUP),
            (Kind::Writable, EventFlags::OUT),
        ] {
            if !flags.intersects(events | EventFlags::ERR | EventFlags::HUP) {
                continue;
            }
            let readiness = stream.direction(kind);
            if *readiness == Readiness::Awaited {
                *readiness = Readiness::Idle;
                self.completions.push(kind, index, 0);
            } else {
                *readiness = Readiness::Ready;
            }
        }
    }
}
