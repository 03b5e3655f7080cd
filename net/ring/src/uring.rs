//! The io_uring back end, and the input buffers that it shares with the kernel.
//!
//! An input buffer belongs to the kernel from its offer until a completion yields its [`Chunk`]. The buffers are
//! not freed when a [`Uring`] is dropped, because requests can outlive their ring.

#![expect(unsafe_code, reason = "memory that is shared with the kernel")]

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use io_uring::types::{BufRingEntry, Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, Probe, cqueue, opcode, squeue};
use memmap2::{MmapOptions, MmapRaw};
use rustix::event::{PollFd, PollFlags, poll};

use crate::idle::{Wait, Waits};
use crate::kernel::{Completion, Kind, Operation, SEND_FLAGS, Unavailable, failed};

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
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tries each system call and kind of ring that glommio needs. glommio itself panics if one is refused.
pub fn probe_io_uring() -> io::Result<()> {
    let _polled: IoUring = IoUring::builder().setup_iopoll().build(4)?;
    let ring = IoUring::new(4)?;
    let mut operations = Probe::new();
    ring.submitter().register_probe(&mut operations)?;
    // Linux 5.8, the oldest version that glommio supports, added this operation.
    if !operations.is_supported(opcode::Tee::CODE) {
        return Err(io::Error::from_raw_os_error(libc::ENOSYS));
    }
    ring.submit().map(drop)
}

/// Received bytes in an input buffer.
pub(crate) struct Chunk {
    buffer: u16,
    pub(crate) unread: Range<u32>,
}

pub(crate) struct Uring {
    ring: IoUring,
    /// Requests that did not fit in the submission queue.
    overflow: VecDeque<squeue::Entry>,
    offers: ManuallyDrop<MmapRaw>,
    offers_tail: u16,
    offered: u16,
    /// The number of buffers that the kernel should have, times [`SHRINK_TURNS`].
    demand: u16,
    /// The buffers that the kernel has filled since [`Uring::adjust_offers`].
    filled: u16,
    /// The free buffers that the kernel does not have, most recently used last.
    spare: Vec<u16>,
    input: ManuallyDrop<MmapRaw>,
    sending: usize,
    /// The kernel reads this when an alarm is submitted.
    alarm: ManuallyDrop<Box<Timespec>>,
    /// The deadlines of the alarms that are set, latest first.
    alarms: Vec<Instant>,
    /// The eventfd with which other threads end a wait.
    signal: Arc<File>,
    waits: Waits,
    /// Whether the next submission has a file operation.
    has_disk_request: bool,
}

impl Uring {
    /// Creates the ring and tests the features that it needs, which Linux has since 6.0.
    pub(crate) fn new(signal: Arc<File>) -> Result<Uring, Unavailable> {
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
        let mut uring = Uring {
            waits: Waits::new(ring.params().is_feature_no_iowait(), Instant::now()),
            has_disk_request: false,
            ring,
            overflow: VecDeque::new(),
            offers,
            offers_tail: 0,
            offered: 0,
            demand: 0,
            filled: 0,
            spare: (0..BUFFERS).rev().collect(),
            input: map(usize::from(BUFFERS) * BUFFER_BYTES)?,
            sending: 0,
            alarm: ManuallyDrop::default(),
            alarms: Vec::new(),
            signal,
        };
        uring.adjust_offers();
        uring.probe().map_err(failed("use multishot receive"))?;
        uring.poll(uring.signal.as_raw_fd(), Kind::Wake, 0);
        Ok(uring)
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

    pub(crate) fn is_sending(&self) -> bool {
        self.sending > 0
    }

    /// Sends as many of the bytes as the socket takes without waiting.
    ///
    /// # Safety
    /// The bytes must stay valid while [`Uring::is_sending`].
    pub(crate) unsafe fn send(&mut self, fd: RawFd, bytes: &[u8], index: u32) {
        let entry = opcode::Send::new(Fd(fd), bytes.as_ptr(), bytes.len() as u32);
        self.sending += 1;
        self.push(entry.flags(SEND_FLAGS).build(), Kind::Send, index);
    }

    /// # Safety
    /// The operation must be kept, unused, until its completion.
    pub(crate) unsafe fn start(&mut self, operation: &mut Operation, index: u32) {
        let fd = |file: &dyn AsRawFd| Fd(file.as_raw_fd());
        let entry = match operation {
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
                opcode::Connect::new(fd(&**socket), address.as_ptr().cast(), address.len()).build()
            }
            Operation::Readable(socket) => {
                opcode::PollAdd::new(fd(&**socket), libc::POLLIN as u32).build()
            }
        };
        self.has_disk_request |=
            !matches!(operation, Operation::Connect(..) | Operation::Readable(_));
        self.push(entry, Kind::Operation, index);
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
        let is_for_disk = std::mem::take(&mut self.has_disk_request);
        let wanted = self.sending + 1;
        check(
            match deadline.map(|_| self.waits.choose(is_for_disk, Instant::now)) {
                None => self.ring.submit(),
                Some(Wait::Counted) => self.ring.submit_and_wait(wanted),
                Some(Wait::Flagged) => self.ring.submitter().submit_with_args_and_flags(
                    wanted,
                    &SubmitArgs::new(),
                    EnterFlags::NO_IOWAIT,
                ),
                Some(Wait::Polled) => self.submit_and_poll(),
            },
        );
    }

    /// Submits the requests, and waits for any completion, also that of a send.
    fn submit_and_poll(&mut self) -> io::Result<usize> {
        if self.has_requests() || self.has_unposted() {
            self.ring.submit()?;
        }
        // The alarm that ends the wait may be among the requests that the kernel has not taken.
        if self.has_requests() || self.has_completions() {
            return Ok(0);
        }
        // SAFETY: the ring keeps its descriptor open.
        let ring = unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) };
        Ok(poll(&mut [PollFd::new(&ring, PollFlags::IN)], None)?)
    }

    #[inline]
    pub(crate) fn next(&mut self) -> Option<Completion> {
        let entry = self.ring.completion().next()?;
        let (result, flags) = (entry.result(), entry.flags());
        let (kind, index) = Kind::split(entry.user_data());
        if kind == Kind::Alarm {
            self.alarms.pop();
        } else if kind == Kind::Send {
            self.sending -= 1;
        } else if kind == Kind::Wake && !cqueue::more(flags) {
            self.poll(self.signal.as_raw_fd(), Kind::Wake, 0);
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
