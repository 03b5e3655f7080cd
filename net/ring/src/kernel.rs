//! A core's requests to the kernel, on either back end, and the memory that they use.
//!
//! This module owns that memory while the kernel or a disk thread may use it:
//!
//! - The output buffer is only appended to, until no send is in flight.
//! - The memory and the descriptor of an [`Operation`] are returned only with its completion.
//!
//! None of it is freed when a [`Kernel`] is dropped, because requests can outlive their ring.

#![expect(unsafe_code, reason = "memory that is shared with the kernel")]

use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use glommio::io::DmaBuffer;
use rustix::event::EventfdFlags;
use socket2::{SockAddr, Socket};

use crate::epoll::Epoll;
use crate::uring::{Chunk, Uring};

/// Limit on the bytes that are queued in one turn.
const OUTPUT_BYTES: usize = 1 << 20;

/// Why a core has no ring.
#[derive(Debug, thiserror::Error)]
#[error("cannot {step}: {cause}")]
pub struct Unavailable {
    step: &'static str,
    cause: io::Error,
}

pub(crate) fn failed<E: Into<io::Error>>(step: &'static str) -> impl FnOnce(E) -> Unavailable {
    move |cause| Unavailable {
        step,
        cause: cause.into(),
    }
}

/// The kind of a request. With an index, it is the request's `user_data`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Receive,
    Send,
    Readable,
    Writable,
    Operation,
    Wake,
    Cancel,
    Alarm,
}

impl Kind {
    const ALL: [Kind; 8] = [
        Kind::Receive,
        Kind::Send,
        Kind::Readable,
        Kind::Writable,
        Kind::Operation,
        Kind::Wake,
        Kind::Cancel,
        Kind::Alarm,
    ];

    pub(crate) fn with(self, index: u32) -> u64 {
        (self as u64) << 32 | u64::from(index)
    }

    /// The inverse of [`Kind::with`].
    #[inline]
    pub(crate) fn split(data: u64) -> (Kind, u32) {
        (Kind::ALL[(data >> 32) as usize], data as u32)
    }
}

/// A request with one completion, and the descriptor and memory that it needs.
pub(crate) enum Operation {
    Write(Rc<dyn AsRawFd>, Rc<DmaBuffer>, u64),
    Read(Rc<dyn AsRawFd>, DmaBuffer, u64),
    SyncData(Rc<dyn AsRawFd>),
    Connect(Rc<Socket>, Box<SockAddr>),
    Readable(Rc<Socket>),
}

impl Operation {
    pub(crate) fn is_on_file(&self) -> bool {
        !matches!(self, Operation::Connect(..) | Operation::Readable(_))
    }
}

pub(crate) struct Completion {
    pub(crate) kind: Kind,
    pub(crate) index: u32,
    /// A count, or a negated `errno`.
    pub(crate) result: i32,
    /// Whether the request has ended.
    pub(crate) is_last: bool,
    pub(crate) chunk: Option<Chunk>,
}

pub(crate) enum Backend {
    Uring(Box<Uring>),
    Epoll(Box<Epoll>),
    /// The core has ended. No request completes.
    Stopped,
}

pub(crate) struct Kernel {
    backend: Backend,
    output: ManuallyDrop<Vec<u8>>,
    /// By index. The flag is set when the request has ended.
    operations: ManuallyDrop<Vec<Option<(Operation, bool)>>>,
}

impl Kernel {
    pub(crate) fn new(backend: Backend) -> Kernel {
        Kernel {
            backend,
            output: ManuallyDrop::new(Vec::with_capacity(OUTPUT_BYTES)),
            operations: ManuallyDrop::default(),
        }
    }

    /// Waits for the disk threads, and closes the descriptors of the epoll back end.
    pub(crate) fn stop(&mut self) {
        assert!(
            self.is_epoll(),
            "the requests of an io_uring can outlive it"
        );
        self.backend = Backend::Stopped;
        self.output.shrink_to_fit();
        self.operations.fill_with(|| None);
    }

    /// Waits for the file operations, and closes the io_uring. Requests on sockets keep their memory, because the
    /// kernel cancels them later.
    pub(crate) fn close_uring(&mut self) {
        let is_running =
            |(operation, has_ended): &(Operation, bool)| operation.is_on_file() && !has_ended;
        while self.operations.iter().flatten().any(is_running) {
            self.enter(Some(Instant::now() + Duration::from_secs(1)));
            while self.next().is_some() {}
        }
        self.backend = Backend::Stopped;
        for place in self.operations.iter_mut() {
            place.take_if(|(operation, _)| operation.is_on_file());
        }
    }

    #[inline]
    pub(crate) fn is_epoll(&self) -> bool {
        matches!(self.backend, Backend::Epoll(_))
    }

    /// The back end that has input buffers. Call it only with a [`Chunk`] or a free buffer.
    #[inline]
    pub(crate) fn uring(&mut self) -> &mut Uring {
        match &mut self.backend {
            Backend::Uring(uring) => uring,
            _ => unreachable!("only io_uring has input buffers"),
        }
    }

    pub(crate) fn has_free_buffer(&self) -> bool {
        matches!(&self.backend, Backend::Uring(uring) if uring.has_free_buffer())
    }

    /// Waits until a drained socket is [`Kind::Readable`], or a full one is [`Kind::Writable`]. The request may
    /// also complete earlier.
    pub(crate) fn poll(&mut self, socket: &Socket, kind: Kind, index: u32) {
        match &mut self.backend {
            Backend::Uring(uring) => uring.poll(socket.as_raw_fd(), kind, index),
            Backend::Epoll(epoll) => epoll.poll(socket, kind, index),
            Backend::Stopped => {}
        }
    }

    /// Whether a socket without a request is known to have input. The caller must then read.
    pub(crate) fn take_input(&mut self, index: u32) -> bool {
        match &mut self.backend {
            Backend::Epoll(epoll) => epoll.take_input(index),
            _ => false,
        }
    }

    /// Call this before a socket is closed.
    pub(crate) fn forget(&mut self, socket: &Socket, index: u32) {
        if let Backend::Epoll(epoll) = &mut self.backend {
            epoll.forget(socket, index);
        }
    }

    pub(crate) fn cancel(&mut self, kind: Kind, index: u32) {
        match &mut self.backend {
            Backend::Uring(uring) => uring.cancel(kind, index),
            Backend::Epoll(epoll) => epoll.cancel(kind, index),
            Backend::Stopped => {}
        }
    }

    /// Appends `parts` to the output buffer if they fit, and returns their place.
    #[inline]
    pub(crate) fn stage(&mut self, parts: &[IoSlice<'_>]) -> Option<Range<usize>> {
        let start = self.output.len();
        // IMPORTANT: the buffer must not grow, because that would move it.
        (parts.iter().map(|part| part.len()).sum::<usize>() <= OUTPUT_BYTES - start).then(|| {
            for part in parts {
                self.output.extend_from_slice(part);
            }
            start..self.output.len()
        })
    }

    pub(crate) fn staged(&self) -> &[u8] {
        &self.output
    }

    /// Sends as many of the staged bytes as the socket takes without waiting. Needs io_uring.
    pub(crate) fn send(&mut self, socket: &Socket, range: Range<usize>, index: u32) {
        let Backend::Uring(uring) = &mut self.backend else {
            unreachable!("without io_uring, a send is a system call");
        };
        // SAFETY: the output buffer does not move, and is not emptied while a send is in flight.
        unsafe { uring.send(socket.as_raw_fd(), &self.output[range], index) };
    }

    /// Starts an operation under an index that no other one has.
    pub(crate) fn start(&mut self, operation: Operation, index: u32) {
        if self.operations.len() <= index as usize {
            self.operations.resize_with(index as usize + 1, || None);
        }
        let place = &mut self.operations[index as usize];
        assert!(place.is_none(), "the index of a running operation");
        let (operation, _) = place.insert((operation, false));
        // SAFETY: the operation is kept until it has ended. Moving it does not move its buffer or its address.
        unsafe {
            match &mut self.backend {
                Backend::Uring(uring) => uring.start(operation, index),
                Backend::Epoll(epoll) => epoll.start(operation, index),
                Backend::Stopped => {}
            }
        }
    }

    /// Takes an operation if it has ended.
    pub(crate) fn take_ended(&mut self, index: u32) -> Option<Operation> {
        let ended = self.operations[index as usize].take_if(|(_, has_ended)| *has_ended);
        ended.map(|(operation, _)| operation)
    }

    pub(crate) fn has_completions(&mut self) -> bool {
        match &mut self.backend {
            Backend::Uring(uring) => uring.has_completions(),
            Backend::Epoll(epoll) => epoll.has_completions(),
            Backend::Stopped => false,
        }
    }

    /// Submits the requests and collects completions. With a deadline, also waits for one.
    pub(crate) fn enter(&mut self, deadline: Option<Instant>) {
        match &mut self.backend {
            Backend::Uring(uring) => {
                if deadline.is_some() || uring.has_requests() || uring.has_unposted() {
                    uring.enter(deadline);
                }
            }
            Backend::Epoll(epoll) => epoll.enter(deadline),
            Backend::Stopped => {}
        }
    }

    #[inline]
    pub(crate) fn next(&mut self) -> Option<Completion> {
        let completion = match &mut self.backend {
            Backend::Uring(uring) => uring.next(),
            Backend::Epoll(epoll) => epoll.next(),
            Backend::Stopped => None,
        }?;
        if completion.kind == Kind::Operation
            && let Some((_, has_ended)) = &mut self.operations[completion.index as usize]
        {
            *has_ended = true;
        }
        Some(completion)
    }

    /// Prepares the buffers for the next turn. Call it after the last completion.
    pub(crate) fn reuse_buffers(&mut self) {
        if let Backend::Uring(uring) = &mut self.backend {
            uring.adjust_offers();
            if uring.is_sending() {
                return;
            }
        }
        self.output.clear();
    }
}

/// The result of a system call as the ring would report it.
pub(crate) fn code(result: io::Result<usize>) -> i32 {
    match result {
        Ok(count) => count as i32,
        Err(error) => -error.raw_os_error().unwrap_or(libc::EIO),
    }
}

pub(crate) const SEND_FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

/// Receives with a system call, without waiting.
pub(crate) fn receive_now(socket: &Socket, into: &mut [u8]) -> io::Result<usize> {
    let (fd, to) = (socket.as_raw_fd(), into.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `into.len()` bytes, before the call returns.
    let count = unsafe { libc::recv(fd, to, into.len(), libc::MSG_DONTWAIT) };
    usize::try_from(count).map_err(|_| io::Error::last_os_error())
}

/// Creates the eventfd with which other threads end a core's wait. It is never read.
pub(crate) fn eventfd() -> Result<Arc<File>, Unavailable> {
    let signal = rustix::event::eventfd(0, EventfdFlags::CLOEXEC);
    Ok(Arc::new(
        signal.map_err(failed("create an eventfd"))?.into(),
    ))
}

pub(crate) fn notify(mut signal: &File) {
    // A write to an eventfd fails only if its 64-bit counter is full.
    #[expect(clippy::host_endian_bytes, reason = "the format of an eventfd")]
    let _ = signal.write(&1u64.to_ne_bytes());
}

/// Starts loading `lines` cache lines from `start`, so that their misses overlap with other work.
#[inline]
#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables))]
pub(crate) fn prefetch<T>(start: *const T, lines: usize) {
    #[cfg(target_arch = "x86_64")]
    for line in 0..lines {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: every x86-64 CPU has the instruction, and it accepts any address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(start.cast::<i8>().wrapping_add(line * 64)) };
    }
}

/// A clock of the kernel.
#[derive(Clone, Copy)]
#[repr(i32)]
pub enum ClockId {
    /// The time since an arbitrary start.
    Monotonic = libc::CLOCK_MONOTONIC,
    /// The time since 1970.
    Wall = libc::CLOCK_REALTIME,
}

/// Reads a clock in microseconds, without the checks and the 128-bit arithmetic of `std::time`.
#[inline]
pub fn clock_us(clock: ClockId) -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is valid during the call, which cannot fail for these clocks.
    unsafe { libc::clock_gettime(clock as i32, &raw mut time) };
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}
