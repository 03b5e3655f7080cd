//! The io_uring instance and the memory that it shares with the kernel. All unsafe code of the crate is here.
//!
//! The kernel uses three kinds of memory, and this module owns each while the kernel may use it:
//!
//! - An input buffer belongs to the kernel from its offer until a completion yields its [`Chunk`].
//! - The output buffer is only appended to, until no send is in flight.
//! - The memory of an [`Operation`] is returned only with its completion.
//!
//! None of it is freed when a [`Kernel`] is dropped, because requests can outlive their ring.

#![expect(unsafe_code, reason = "memory that is shared with the kernel")]

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

use glommio::io::{DmaBuffer, DmaFile};
use io_uring::types::{BufRingEntry, Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};
use memmap2::{MmapOptions, MmapRaw};
use socket2::{SockAddr, Socket};

/// The queues count against the limit on locked memory, so they are small: about 60 KiB.
const SUBMISSIONS: u32 = 256;
const COMPLETIONS: u32 = 2048;
/// The input buffers bound the unread input of a core: under 6 MiB.
pub(crate) const BUFFERS: u16 = 512;
/// The kernel uses its input buffers in rotation. It gets only as many as recent turns have needed, and at
/// least these, so that they stay in the CPU cache.
const OFFERED_MIN: u16 = 32;
/// The kernel gets one buffer fewer after this many turns that needed few.
const SHRINK_TURNS: u16 = 16;
/// An odd number of cache lines, so that the starts of the buffers do not compete for the same cache sets.
pub(crate) const BUFFER_BYTES: usize = 171 * 64;
/// Limit on the bytes that are queued in one turn.
const OUTPUT_BYTES: usize = 1 << 20;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a core has no ring.
#[derive(Debug, thiserror::Error)]
#[error("cannot {step}: {cause}")]
pub struct Unavailable {
    step: &'static str,
    cause: io::Error,
}

pub(crate) fn failed(step: &'static str) -> impl FnOnce(io::Error) -> Unavailable {
    move |cause| Unavailable { step, cause }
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

    fn with(self, index: u32) -> u64 {
        (self as u64) << 32 | u64::from(index)
    }
}

/// A request with one completion, and the descriptor and memory that it needs.
pub(crate) enum Operation {
    Write(Rc<DmaFile>, Rc<DmaBuffer>, u64),
    Read(Rc<DmaFile>, DmaBuffer, u64),
    SyncData(Rc<DmaFile>),
    Connect(Socket, Box<SockAddr>),
    Readable(Rc<Socket>),
}

/// Received bytes in an input buffer.
pub(crate) struct Chunk {
    buffer: u16,
    pub(crate) unread: Range<u32>,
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

pub(crate) struct Kernel {
    ring: IoUring,
    /// Requests that did not fit in the submission queue.
    overflow: VecDeque<squeue::Entry>,
    offers: ManuallyDrop<MmapRaw>,
    offers_tail: u16,
    offered: u16,
    /// The number of buffers that the kernel should have, times [`SHRINK_TURNS`].
    demand: u16,
    /// The buffers that the kernel has filled since [`Kernel::adjust_offers`].
    filled: u16,
    /// The free buffers that the kernel does not have, most recently used last.
    spare: Vec<u16>,
    input: ManuallyDrop<MmapRaw>,
    output: ManuallyDrop<Vec<u8>>,
    sending: usize,
    /// The kernel reads this when an alarm is submitted.
    alarm: ManuallyDrop<Box<Timespec>>,
    /// The deadlines of the alarms that are set, latest first.
    alarms: Vec<Instant>,
    /// By index. The flag is set when the request has ended.
    operations: ManuallyDrop<Vec<Option<(Operation, bool)>>>,
}

impl Kernel {
    /// Creates the ring and tests the features that it needs, which Linux has since 6.0.
    pub(crate) fn new() -> Result<Kernel, Unavailable> {
        let ring = IoUring::builder()
            .setup_cqsize(COMPLETIONS)
            .setup_submit_all()
            .setup_single_issuer()
            .setup_coop_taskrun()
            .setup_taskrun_flag()
            .build(SUBMISSIONS)
            .map_err(failed("create the ring"))?;
        let map = |bytes| {
            let map = MmapOptions::new().len(bytes).map_anon();
            let map = map.map_err(failed("allocate the input buffers"))?;
            Ok(ManuallyDrop::new(MmapRaw::from(map)))
        };
        let offers = map(usize::from(BUFFERS) * size_of::<BufRingEntry>())?;
        // SAFETY: the mapping is aligned to a page, has room for that many entries, and is never freed.
        unsafe {
            (ring.submitter()).register_buf_ring_with_flags(offers.as_ptr() as u64, BUFFERS, 0, 0)
        }
        .map_err(failed("register the input buffers"))?;
        let mut kernel = Kernel {
            ring,
            overflow: VecDeque::new(),
            offers,
            offers_tail: 0,
            offered: 0,
            demand: 0,
            filled: 0,
            spare: (0..BUFFERS).rev().collect(),
            input: map(usize::from(BUFFERS) * BUFFER_BYTES)?,
            output: ManuallyDrop::new(Vec::with_capacity(OUTPUT_BYTES)),
            sending: 0,
            alarm: ManuallyDrop::default(),
            alarms: Vec::new(),
            operations: ManuallyDrop::default(),
        };
        kernel.adjust_offers();
        kernel.probe().map_err(failed("use multishot receive"))?;
        Ok(kernel)
    }

    /// Receives one byte and the end of a stream with one request.
    fn probe(&mut self) -> io::Result<()> {
        let (mut sender, receiver) = UnixStream::pair()?;
        sender.write_all(b"?")?;
        drop(sender);
        self.receive(receiver.as_raw_fd(), 0);
        for expected in [1, 0] {
            if !self.has_completions() {
                let timeout = Timespec::from(PROBE_TIMEOUT);
                self.ring
                    .submitter()
                    .submit_with_args(1, &SubmitArgs::new().timespec(&timeout))?;
            }
            let completion = self.next().ok_or(io::ErrorKind::TimedOut)?;
            if completion.result < 0 {
                return Err(io::Error::from_raw_os_error(-completion.result));
            }
            if (completion.result, completion.is_last) != (expected, expected == 0) {
                return Err(io::ErrorKind::Unsupported.into());
            }
            (completion.chunk.into_iter()).for_each(|chunk| self.recycle(chunk));
        }
        Ok(())
    }

    /// Every caller keeps the memory of `entry` valid until its completion.
    fn push(&mut self, entry: squeue::Entry, kind: Kind, index: u32) {
        let entry = entry.user_data(kind.with(index));
        // SAFETY: see above.
        if !self.overflow.is_empty() || unsafe { self.ring.submission().push(&entry) }.is_err() {
            self.overflow.push_back(entry);
        }
    }

    /// Receives into input buffers until the stream ends, none is left, or the request is cancelled.
    pub(crate) fn receive(&mut self, fd: RawFd, index: u32) {
        let entry = opcode::RecvMulti::new(Fd(fd), 0).build();
        self.push(entry, Kind::Receive, index);
    }

    /// Waits until `fd` is writable for [`Kind::Writable`], or else readable. [`Kind::Wake`] repeats.
    pub(crate) fn poll(&mut self, fd: RawFd, kind: Kind, index: u32) {
        let events = match kind {
            Kind::Writable => libc::POLLOUT,
            _ => libc::POLLIN,
        };
        let entry = opcode::PollAdd::new(Fd(fd), events as u32).multi(kind == Kind::Wake);
        self.push(entry.build(), kind, index);
    }

    pub(crate) fn cancel(&mut self, kind: Kind, index: u32) {
        let entry = opcode::AsyncCancel::new(kind.with(index)).build();
        self.push(entry.flags(squeue::Flags::SKIP_SUCCESS), Kind::Cancel, 0);
    }

    pub(crate) fn has_free_buffer(&self) -> bool {
        self.offered > 0
    }

    #[inline]
    pub(crate) fn bytes(&self, chunk: &Chunk) -> &[u8] {
        let start = usize::from(chunk.buffer) * BUFFER_BYTES;
        // SAFETY: the buffer is within the mapping, and the kernel does not write to it while its chunk exists.
        let buffer =
            unsafe { std::slice::from_raw_parts(self.input.as_ptr().add(start), BUFFER_BYTES) };
        &buffer[chunk.unread.start as usize..chunk.unread.end as usize]
    }

    /// Frees the chunk's buffer.
    #[inline]
    pub(crate) fn recycle(&mut self, chunk: Chunk) {
        match self.offered < self.demand / SHRINK_TURNS {
            true => self.offer(chunk.buffer),
            false => self.spare.push(chunk.buffer),
        }
    }

    /// Gives the kernel four times the buffers that it has just filled, if that many are free.
    pub(crate) fn adjust_offers(&mut self) {
        let needed = std::mem::take(&mut self.filled)
            .saturating_mul(4)
            .clamp(OFFERED_MIN, BUFFERS);
        self.demand = self.demand.saturating_sub(1).max(needed * SHRINK_TURNS);
        while self.offered < self.demand / SHRINK_TURNS
            && let Some(buffer) = self.spare.pop()
        {
            self.offer(buffer);
        }
    }

    fn offer(&mut self, buffer: u16) {
        let entries = self.offers.as_mut_ptr().cast::<BufRingEntry>();
        let address = self.input.as_ptr() as usize + usize::from(buffer) * BUFFER_BYTES;
        // SAFETY: the entry is within the mapping. The kernel has fewer than `BUFFERS` offers, so it does not
        // read this one before the tail passes it.
        unsafe {
            let entry = &mut *entries.add(usize::from(self.offers_tail % BUFFERS));
            entry.set_addr(address as u64);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(buffer);
            self.offers_tail = self.offers_tail.wrapping_add(1);
            BufRingEntry::publish_tail(entries, self.offers_tail);
        }
        self.offered += 1;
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

    /// Empties the output buffer, unless a send is in flight.
    pub(crate) fn clear_staged(&mut self) {
        if self.sending == 0 {
            self.output.clear();
        }
    }

    /// Sends as many of the staged bytes as the socket takes without waiting.
    pub(crate) fn send(&mut self, fd: RawFd, range: Range<usize>, index: u32) {
        let bytes = &self.output[range];
        let entry = opcode::Send::new(Fd(fd), bytes.as_ptr(), bytes.len() as u32);
        self.sending += 1;
        self.push(entry.flags(SEND_FLAGS).build(), Kind::Send, index);
    }

    /// Starts an operation under an index that no other one has.
    pub(crate) fn start(&mut self, mut operation: Operation, index: u32) {
        let fd = |file: &dyn AsRawFd| Fd(file.as_raw_fd());
        // Moving an operation does not move its buffer or its address.
        let entry = match &mut operation {
            Operation::Write(file, buffer, pos) => {
                opcode::Write::new(fd(&**file), buffer.as_ptr(), buffer.len() as u32)
                    .offset(*pos)
                    .build()
            }
            Operation::Read(file, buffer, pos) => {
                opcode::Read::new(fd(&**file), buffer.as_mut_ptr(), buffer.len() as u32)
                    .offset(*pos)
                    .build()
            }
            Operation::SyncData(file) => opcode::Fsync::new(fd(&**file))
                .flags(FsyncFlags::DATASYNC)
                .build(),
            Operation::Connect(socket, address) => {
                opcode::Connect::new(fd(socket), address.as_ptr(), address.len()).build()
            }
            Operation::Readable(socket) => {
                opcode::PollAdd::new(fd(&**socket), libc::POLLIN as u32).build()
            }
        };
        if self.operations.len() <= index as usize {
            self.operations.resize_with(index as usize + 1, || None);
        }
        let place = &mut self.operations[index as usize];
        assert!(place.is_none(), "the index of a running operation");
        *place = Some((operation, false));
        self.push(entry, Kind::Operation, index);
    }

    /// Takes an operation if it has ended.
    pub(crate) fn take_ended(&mut self, index: u32) -> Option<Operation> {
        let ended = self.operations[index as usize].take_if(|(_, has_ended)| *has_ended);
        ended.map(|(operation, _)| operation)
    }

    pub(crate) fn has_requests(&mut self) -> bool {
        !self.overflow.is_empty() || !self.ring.submission().is_empty()
    }

    pub(crate) fn has_completions(&mut self) -> bool {
        !self.ring.completion().is_empty()
    }

    /// Whether the kernel has completions that it posts only in a system call.
    pub(crate) fn has_unposted(&mut self) -> bool {
        let queue = self.ring.submission();
        queue.taskrun() || queue.cq_overflow()
    }

    /// Submits the requests. With a deadline, also waits for a completion other than those of sends. An alarm
    /// stays set until it expires, and serves later calls: a timer for each wait would cost more than the
    /// system call.
    pub(crate) fn enter(&mut self, deadline: Option<Instant>) {
        if let Some(deadline) = deadline
            && self
                .alarms
                .last()
                .is_none_or(|earliest| deadline < *earliest)
        {
            self.alarms.push(deadline);
            **self.alarm = (deadline - Instant::now()).into();
            self.push(
                opcode::Timeout::new(&raw const **self.alarm).build(),
                Kind::Alarm,
                0,
            );
        }
        while !self.overflow.is_empty() {
            if !check(self.ring.submit()) {
                return;
            }
            let mut queue = self.ring.submission();
            while let Some(entry) = self.overflow.front()
                // SAFETY: the entry was passed to `push`.
                && unsafe { queue.push(entry) }.is_ok()
            {
                self.overflow.pop_front();
            }
        }
        check(
            self.ring
                .submit_and_wait(deadline.map_or(0, |_| self.sending + 1)),
        );
    }

    #[inline]
    pub(crate) fn next(&mut self) -> Option<Completion> {
        let entry = self.ring.completion().next()?;
        let (result, flags) = (entry.result(), entry.flags());
        let kind = Kind::ALL[(entry.user_data() >> 32) as usize];
        let index = entry.user_data() as u32;
        if kind == Kind::Alarm {
            self.alarms.pop();
        } else if kind == Kind::Send {
            self.sending -= 1;
        } else if kind == Kind::Operation
            && let Some((_, has_ended)) = &mut self.operations[index as usize]
        {
            *has_ended = true;
        }
        let chunk = cqueue::buffer_select(flags).map(|buffer| {
            assert!(buffer < BUFFERS);
            self.offered -= 1;
            self.filled = self.filled.saturating_add(1);
            let unread = 0..result.max(0) as u32;
            Chunk { buffer, unread }
        });
        Some(Completion {
            kind,
            index,
            result,
            is_last: !cqueue::more(flags),
            chunk,
        })
    }
}

/// Whether `io_uring_enter` succeeded. After a temporary error, the next turn submits what is left.
fn check(result: io::Result<usize>) -> bool {
    use libc::{EAGAIN, EBUSY, EINTR, ENOMEM, ETIME};
    let Err(error) = result else { return true };
    let is_temporary = matches!(
        error.raw_os_error(),
        Some(EAGAIN | EBUSY | EINTR | ENOMEM | ETIME)
    );
    assert!(is_temporary, "io_uring_enter failed: {error}");
    false
}

pub(crate) const SEND_FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

/// Receives with a system call, without waiting.
pub(crate) fn receive_now(socket: &Socket, into: &mut [u8]) -> io::Result<usize> {
    let (fd, to) = (socket.as_raw_fd(), into.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `into.len()` bytes, before the call returns.
    let count = unsafe { libc::recv(fd, to, into.len(), libc::MSG_DONTWAIT) };
    usize::try_from(count).map_err(|_| io::Error::last_os_error())
}

pub(crate) fn eventfd() -> io::Result<File> {
    // SAFETY: the call has no pointer arguments.
    match unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) } {
        // SAFETY: the descriptor is new, so it has no other owner.
        fd @ 0.. => Ok(unsafe { File::from_raw_fd(fd) }),
        _ => Err(io::Error::last_os_error()),
    }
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
