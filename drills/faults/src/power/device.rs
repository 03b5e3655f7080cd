//! A model of a disk with a volatile cache: its stable content, and the ordered list of unflushed writes.
//!
//! - A FLUSH makes stable exactly the writes that had *completed* when it arrived, not those in flight.
//! - A read returns the newest data, stable or not.
//! - A power cut leaves the stable content plus any subset of the unflushed 512-byte sectors, in any order
//!   where they overlap. A real cache may do the same, so a failed drill shows a bug above the device.
//!
//! A cut does not stop the device. It takes a snapshot that is atomic with respect to writes, flushes and the
//! ack and delivery counts. The model does no I/O, and reads the clock only for a cut's deadline.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use super::cut::{Cut, CutOrder, Moment, crash_image};
use super::pages::{PAGE_BYTES, Pages};
use crate::oracle::AGAIN;
use crate::rng::Rng;

/// The granularity at which a write can be torn.
pub const SECTOR_BYTES: usize = 512;

/// First bytes of a group and of a segment (wal/storage.md).
const GROUP_MAGIC: &[u8; 8] = b"ANKAGRP1";
const SEGMENT_MAGIC: &[u8; 8] = b"ANKASEG1";

/// The first bytes of journal writes: jbd2 descriptor, commit and revoke blocks, and XFS log record headers.
const JBD2_MAGIC: &[u8; 4] = &[0xC0, 0x3B, 0x39, 0x98];
const XFS_LOG_MAGIC: &[u8; 4] = &[0xFE, 0xED, 0xBA, 0xBE];

/// The device fails the operation, with this errno.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceFault(pub i32);

/// An unflushed write.
#[derive(Clone, Debug)]
pub struct Write {
    /// Its number, in order of arrival.
    pub number: u64,
    /// The byte offset on the device.
    pub offset: u64,
    /// The data written.
    pub data: Vec<u8>,
    /// Whether the write's completion was reported.
    pub is_complete: bool,
}

impl Write {
    /// The number of WAL groups that begin in this write.
    pub fn groups(&self) -> usize {
        blocks(&self.data)
            .filter(|b| b.starts_with(GROUP_MAGIC))
            .count()
    }

    /// Whether this is a WAL write, which begins with a group or a segment header.
    pub fn is_log(&self) -> bool {
        self.data.starts_with(GROUP_MAGIC) || self.data.starts_with(SEGMENT_MAGIC)
    }

    /// Whether this begins a segment.
    pub fn is_segment(&self) -> bool {
        self.data.starts_with(SEGMENT_MAGIC)
    }

    /// Whether this is a write into the file system's journal.
    pub fn is_journal(&self) -> bool {
        self.data.starts_with(JBD2_MAGIC) || self.data.starts_with(XFS_LOG_MAGIC)
    }
}

fn blocks(data: &[u8]) -> impl Iterator<Item = &[u8]> {
    data.chunks(PAGE_BYTES)
}

/// How the device misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// WAL writes fail, and are partly applied.
    WriteError,
    /// The flush of WAL writes fails. The writes stay in the cache, and the next successful flush covers
    /// them.
    FlushError,
    /// WAL writes succeed, but their flush fails and drops them.
    LateError,
    /// WAL writes fail with ENOSPC, as on a thin-provisioned device whose pool is full.
    NoRoom,
    /// Writes to the file system's journal fail. WAL writes succeed.
    JournalError,
    /// Every write and every flush fails.
    EveryError,
}

impl Fault {
    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Fault::WriteError => "write-error",
            Fault::FlushError => "flush-error",
            Fault::LateError => "late-error",
            Fault::NoRoom => "device-full",
            Fault::JournalError => "journal-error",
            Fault::EveryError => "every-error",
        }
    }
}

/// A request to inject a fault.
#[derive(Clone, Copy, Debug)]
pub struct FaultOrder {
    /// The kind of fault.
    pub fault: Fault,
    /// The fault begins once this many groups are in the cache, including those of the failing write.
    pub groups_min: usize,
    /// The fault ends by itself after this many failures.
    pub failures_max: u64,
}

/// The device's operation counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Writes received.
    pub writes: u64,
    /// Flushes that succeeded.
    pub flushes: u64,
    /// Writes that failed.
    pub writes_failed: u64,
    /// Flushes that failed.
    pub flushes_failed: u64,
    /// Writes that reported success and were then dropped by a late error.
    pub writes_dropped: u64,
    /// The groups in the cache when the latest fault was first triggered.
    pub groups_at_fault: usize,
}

/// The ack and delivery counts at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// Requests acked.
    pub acked: usize,
    /// Deliveries that the sink has recorded.
    pub delivered: usize,
}

/// The device's activity from one flush up to and including the next.
pub struct Epoch {
    /// The writes that arrived, in order.
    pub writes: Vec<Write>,
    /// The numbers of the writes that the closing flush made stable.
    pub covered: Vec<u64>,
    /// The ack and delivery counts just before the closing flush took effect.
    pub marks: Marks,
}

/// A recorded history.
pub struct History {
    /// The stable content at its start.
    pub base: Pages,
    /// Epochs, each ended by a flush.
    pub epochs: Vec<Epoch>,
}

struct Recording {
    history: History,
    arrived: Vec<Write>,
    flushes_max: usize,
    done: Sender<History>,
}

/// The state of a flush that the drill delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlushHold {
    /// No flush is held.
    Off,
    /// The next flush will be held.
    Next,
    /// A flush has arrived and does not end.
    Held,
    /// The held flush fails, and the device discards every completed write in its cache.
    Discard,
}

/// The device.
pub struct Device {
    stable: Pages,
    current: Pages,
    unflushed: BTreeMap<u64, Write>,
    /// The data of the writes that late errors have dropped.
    dropped: Vec<Vec<u8>>,
    next_number: u64,
    fault: Option<FaultOrder>,
    counts: Counts,
    marks: Box<dyn Fn() -> Marks + Send>,
    cut: Option<(CutOrder, Sender<Cut>)>,
    recording: Option<Recording>,
    delay: Duration,
    is_hung: bool,
    /// Selects the writes that do not complete for now.
    is_held: Box<dyn Fn(&Write) -> bool + Send>,
    flush_hold: FlushHold,
}

/// A flush in progress: the writes that it covers, and the fault that it will fail with, if any.
pub struct Flush {
    covers: Vec<u64>,
    fault: Option<Fault>,
    is_held: bool,
}

impl Device {
    /// Creates a zero-filled device. `marks` returns the current ack and delivery counts.
    pub fn new(bytes: u64, marks: Box<dyn Fn() -> Marks + Send>) -> Device {
        Device {
            stable: Pages::new(bytes),
            current: Pages::new(bytes),
            unflushed: BTreeMap::new(),
            dropped: Vec::new(),
            next_number: 1,
            fault: None,
            counts: Counts::default(),
            marks,
            cut: None,
            recording: None,
            delay: Duration::ZERO,
            is_hung: false,
            is_held: Box::new(|_| false),
            flush_hold: FlushHold::Off,
        }
    }

    /// Delays every write and flush that arrives from now on.
    pub fn set_delay(&mut self, delay: Duration) {
        self.delay = delay;
    }

    /// The delay added to each write and flush.
    pub fn delay(&self) -> Duration {
        self.delay
    }

    /// Suspends or resumes all responses, including pending ones.
    pub fn set_hung(&mut self, is_hung: bool) {
        self.is_hung = is_hung;
    }

    /// Whether responses are suspended.
    pub fn is_hung(&self) -> bool {
        self.is_hung
    }

    /// Delays the completion of the writes that `is_held` selects, and releases all others.
    pub(super) fn hold_writes(&mut self, is_held: impl Fn(&Write) -> bool + Send + 'static) {
        self.is_held = Box::new(is_held);
    }

    /// The writes in the cache, in order of arrival.
    pub(super) fn unflushed(&self) -> impl Iterator<Item = &Write> {
        self.unflushed.values()
    }

    pub(super) fn held_writes(&self) -> impl Iterator<Item = &Write> {
        self.unflushed()
            .filter(|write| !write.is_complete && (self.is_held)(write))
    }

    /// Calls [`Device::completed`] unless the write is held. Returns whether it did.
    pub(super) fn try_complete(&mut self, number: u64) -> bool {
        let is_held = self.unflushed.get(&number).is_some_and(&self.is_held);
        if !is_held {
            self.completed(number);
        }
        !is_held
    }

    pub(super) fn set_flush_hold(&mut self, hold: FlushHold) {
        self.flush_hold = hold;
    }

    pub(super) fn flush_hold(&self) -> FlushHold {
        self.flush_hold
    }

    /// Whether `flush` must not end yet.
    pub(super) fn holds_flush(&self, flush: &Flush) -> bool {
        flush.is_held && self.flush_hold == FlushHold::Held
    }

    /// The device size in bytes.
    pub fn bytes(&self) -> u64 {
        self.current.bytes()
    }

    /// The operation counts so far.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The data of the writes that were dropped since the last call.
    pub(super) fn take_dropped(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.dropped)
    }

    /// Sets or clears the fault to inject.
    pub fn set_fault(&mut self, fault: Option<FaultOrder>) {
        self.fault = fault;
        self.counts.groups_at_fault = 0;
    }

    /// Returns the fault, if any, that an operation triggers with `groups` in the cache, and counts the
    /// failure.
    fn meets(&mut self, fits: impl Fn(Fault) -> bool, groups: usize) -> Option<Fault> {
        let order = self.fault.as_mut().filter(|order| fits(order.fault))?;
        if groups < order.groups_min {
            return None;
        }
        let fault = order.fault;
        // Once triggered, the fault continues regardless of the cache's content.
        order.groups_min = 0;
        order.failures_max -= 1;
        if order.failures_max == 0 {
            self.fault = None;
        }
        if self.counts.groups_at_fault == 0 {
            self.counts.groups_at_fault = groups;
        }
        Some(fault)
    }

    /// Reads the newest content.
    pub fn read(&self, offset: u64, out: &mut [u8]) {
        self.current.read(offset, out);
    }

    /// Receives a write into the cache and returns its number, or the error to respond with. The write is
    /// complete only after [`Device::completed`].
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<u64, DeviceFault> {
        let number = self.next_number;
        self.next_number += 1;
        let mut write = Write {
            number,
            offset,
            data: data.to_vec(),
            is_complete: false,
        };
        let groups = self.groups_unflushed() + write.groups();
        let (is_log, is_journal) = (write.is_log(), write.is_journal());
        let fails = self
            .meets(
                |fault| match fault {
                    Fault::WriteError | Fault::NoRoom => is_log,
                    Fault::JournalError => is_journal,
                    Fault::EveryError => true,
                    Fault::FlushError | Fault::LateError => false,
                },
                groups,
            )
            .map(|fault| match fault {
                Fault::NoRoom => DeviceFault(libc::ENOSPC),
                _ => DeviceFault(libc::EIO),
            });
        if fails.is_some() {
            // The effect of a failed write is undefined. Apply its first half.
            self.counts.writes_failed += 1;
            let half = data.len() / SECTOR_BYTES / 2 * SECTOR_BYTES;
            write.data.truncate(half);
            write.is_complete = true;
        }
        self.counts.writes += 1;
        self.current.write(offset, &write.data);
        if let Some(recording) = &mut self.recording {
            recording.arrived.push(write.clone());
        }
        self.unflushed.insert(number, write);
        self.cut_if(Moment::Write);
        fails.map_or(Ok(number), Err)
    }

    /// Marks a write as complete. Call it before reporting the write's success.
    pub fn completed(&mut self, number: u64) {
        if let Some(write) = self.unflushed.get_mut(&number) {
            write.is_complete = true;
        }
    }

    /// Starts a flush, which covers the writes that are complete now.
    pub fn flush_begins(&mut self) -> Flush {
        let complete: Vec<&Write> = self.unflushed.values().filter(|w| w.is_complete).collect();
        let only_log = !complete.is_empty() && complete.iter().all(|w| w.is_log());
        let covers = complete.iter().map(|w| w.number).collect();
        let groups = self.groups_unflushed();
        let fault = self.meets(
            |fault| match fault {
                Fault::FlushError | Fault::LateError => only_log,
                Fault::EveryError => true,
                Fault::WriteError | Fault::NoRoom | Fault::JournalError => false,
            },
            groups,
        );
        self.cut_if(Moment::FlushArrived);
        let is_held = self.flush_hold == FlushHold::Next;
        if is_held {
            self.flush_hold = FlushHold::Held;
        }
        Flush {
            covers,
            fault,
            is_held,
        }
    }

    /// Applies a flush. Call it before reporting the flush's result.
    pub fn flush_ends(&mut self, flush: &Flush) -> Result<(), DeviceFault> {
        self.cut_if(Moment::FlushEnding);
        match flush.fault {
            _ if flush.is_held && self.flush_hold == FlushHold::Discard => {
                let complete = self.unflushed().filter(|write| write.is_complete);
                let numbers: Vec<u64> = complete.map(|write| write.number).collect();
                self.discard(&numbers);
                self.flush_hold = FlushHold::Off;
            }
            Some(Fault::LateError) => self.discard(&flush.covers),
            Some(_) => {}
            None => {
                let marks = (self.marks)();
                for number in &flush.covers {
                    if let Some(write) = self.unflushed.remove(number) {
                        self.stable.write(write.offset, &write.data);
                    }
                }
                self.counts.flushes += 1;
                self.record_flush(flush, marks);
                return Ok(());
            }
        }
        self.counts.flushes_failed += 1;
        Err(DeviceFault(libc::EIO))
    }

    /// Removes writes from the cache without making them stable.
    fn discard(&mut self, numbers: &[u64]) {
        for number in numbers {
            if let Some(write) = self.unflushed.remove(number) {
                self.counts.writes_dropped += 1;
                self.dropped.push(write.data);
            }
        }
        self.current = self.stable.clone();
        for write in self.unflushed.values() {
            self.current.write(write.offset, &write.data);
        }
    }

    fn record_flush(&mut self, flush: &Flush, marks: Marks) {
        let Some(recording) = &mut self.recording else {
            return;
        };
        let writes = std::mem::take(&mut recording.arrived);
        recording.history.epochs.push(Epoch {
            writes,
            covered: flush.covers.clone(),
            marks,
        });
        if recording.history.epochs.len() >= recording.flushes_max {
            self.end_recording();
        }
    }

    /// Sends the history that has been recorded so far.
    pub(super) fn end_recording(&mut self) {
        if let Some(recording) = self.recording.take() {
            let _ = recording.done.send(recording.history);
        }
    }

    /// Records the next `flushes_max` flushes and what they cover.
    pub fn record(&mut self, flushes_max: usize, done: Sender<History>) {
        self.recording = Some(Recording {
            history: History {
                base: self.stable.clone(),
                epochs: Vec::new(),
            },
            arrived: self.unflushed.values().cloned().collect(),
            flushes_max,
            done,
        });
    }

    /// Schedules a cut for the moment that `order` specifies.
    pub fn arm_cut(&mut self, order: CutOrder, done: Sender<Cut>) {
        self.cut = Some((order, done));
    }

    /// Takes the scheduled cut immediately.
    pub fn cut_now(&mut self) {
        if let Some((order, done)) = self.cut.take() {
            self.take_cut(&order, &done);
        }
    }

    /// The number of WAL groups in the cache.
    pub fn groups_unflushed(&self) -> usize {
        self.unflushed.values().map(Write::groups).sum()
    }

    fn cut_if(&mut self, moment: Moment) {
        let Some((order, _)) = &self.cut else {
            return;
        };
        let is_due = Instant::now() >= order.not_after;
        let has_groups = self.groups_unflushed() >= order.groups_min;
        if order.moment == moment && (has_groups || is_due) {
            self.cut_now();
        }
    }

    fn take_cut(&self, order: &CutOrder, done: &Sender<Cut>) {
        // IMPORTANT: read the counts while no write or flush can complete, so that every counted ack depends
        // only on content that is stable now.
        let marks = (self.marks)();
        let unflushed: Vec<Write> = self.unflushed.values().cloned().collect();
        let mut rng = Rng::new(order.seed);
        let (image, sectors_lost, sectors) =
            crash_image(&self.stable, &unflushed, order.kind, &mut rng);
        let _ = done.send(Cut {
            kind: order.kind,
            moment: order.moment,
            marks,
            image,
            groups: self.groups_unflushed(),
            writes: unflushed.len(),
            sectors,
            sectors_lost,
            again: AGAIN,
        });
    }
}
