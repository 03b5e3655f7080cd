//! Read-ahead: adjacent hooks are read from disk in one request.
//!
//! Delivering a backlog in seq order reads its segments sequentially, and with direct I/O each hook would
//! cost one device request. A read that continues an earlier one therefore fetches a *span* of
//! about [`SPAN_HOOKS`] hooks, which serves the following reads.
//!
//! Invariant: a span contains only data that was durable when its read began. Such data never changes,
//! because a reused slot holds a different segment. Memory is limited to [`SPANS_MAX`] spans, plus those that
//! deliveries in progress still refer to. Runs on the shard core.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::inner::Inner;
use crate::disk::{BLOCK_BYTES, Disk, IO_BYTES_MAX};
use crate::ids::SegmentId;
use crate::record::Location;
use crate::writer::notify::Progress;

/// A read queues behind the commits, so it must fetch enough hooks for deliveries to keep up with them.
const SPAN_HOOKS: u64 = 64;
const SPAN_BYTES_MIN: u64 = 128 << 10;

/// Limit on cached spans.
const SPANS_MAX: usize = 4;

/// Limit on the sequential runs of reads that are tracked. Each sink can be at a different position in a
/// backlog.
const RUNS_MAX: usize = 4;

/// A block-aligned byte range of a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Blocks {
    pub(crate) segment: SegmentId,
    pub(crate) start: u64,
    end: u64,
}

impl Blocks {
    /// The blocks that contain the record at `at`.
    pub(crate) fn of(at: Location) -> Blocks {
        let block = BLOCK_BYTES as u64;
        Blocks {
            segment: at.segment,
            start: at.offset / block * block,
            end: (at.offset + u64::from(at.len)).next_multiple_of(block),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        (self.end - self.start) as usize
    }

    fn holds(&self, other: &Blocks) -> bool {
        self.segment == other.segment && self.start <= other.start && other.end <= self.end
    }
}

/// The cached spans and the read-aheads in progress.
pub(crate) struct Spans<D: Disk> {
    ready: RefCell<VecDeque<(Blocks, Rc<D::Buf>)>>,
    reading: RefCell<Vec<Blocks>>,
    /// The end position of each sequential run of reads, with the most recent last.
    runs: RefCell<VecDeque<(SegmentId, u64)>>,
    changed: Progress,
}

impl<D: Disk> Default for Spans<D> {
    fn default() -> Self {
        Spans {
            ready: RefCell::default(),
            reading: RefCell::default(),
            runs: RefCell::default(),
            changed: Progress::default(),
        }
    }
}

impl<D: Disk> Spans<D> {
    fn find(&self, wanted: &Blocks) -> Option<(Rc<D::Buf>, u64)> {
        let ready = self.ready.borrow();
        let (range, buf) = ready.iter().find(|(range, _)| range.holds(wanted))?;
        Some((Rc::clone(buf), range.start))
    }

    /// Returns the span that contains these blocks, and its start offset. Waits if the span is being read.
    ///
    /// # Cancel safety
    /// The future may be dropped at any point.
    pub(crate) async fn take(&self, wanted: Blocks) -> Option<(Rc<D::Buf>, u64)> {
        if let Some(found) = self.find(&wanted) {
            return Some(found);
        }
        if !self.is_reading(&wanted) {
            return None;
        }
        let is_over = || !self.is_reading(&wanted);
        self.changed.until(|| is_over().then_some(())).await;
        self.find(&wanted)
    }

    /// Drops the spans that contain this offset. Returns false if there are none.
    pub(crate) fn forget(&self, segment: SegmentId, offset: u64) -> bool {
        let mut ready = self.ready.borrow_mut();
        let before = ready.len();
        ready.retain(|(r, _)| r.segment != segment || offset < r.start || offset >= r.end);
        ready.len() < before
    }

    fn is_reading(&self, wanted: &Blocks) -> bool {
        self.reading.borrow().iter().any(|r| r.holds(wanted))
    }

    /// Records a read. Returns true if it continues a sequential run, within `near_bytes` of its end.
    fn continues_run(&self, wanted: &Blocks, near_bytes: u64) -> bool {
        let mut runs = self.runs.borrow_mut();
        let near = |&(segment, end): &(SegmentId, u64)| {
            // Adjacent records share a block, so a read may start one block before the end of the run.
            let is_behind = wanted.start + BLOCK_BYTES as u64 >= end;
            segment == wanted.segment && is_behind && wanted.start <= end + near_bytes
        };
        let run = runs.iter().position(near).and_then(|at| runs.remove(at));
        if run.is_none() && runs.len() >= RUNS_MAX {
            runs.pop_front();
        }
        runs.push_back((wanted.segment, wanted.end));
        run.is_some()
    }
}

/// A guard for a read-ahead in progress. Dropping it wakes the tasks that wait for the span.
struct Reading<'a, D: Disk> {
    spans: &'a Spans<D>,
    range: Blocks,
}

impl<D: Disk> Drop for Reading<'_, D> {
    fn drop(&mut self) {
        let mut reading = self.spans.reading.borrow_mut();
        if let Some(at) = reading.iter().position(|r| *r == self.range) {
            reading.swap_remove(at);
        }
        drop(reading);
        self.spans.changed.signal();
    }
}

impl<D: Disk> Inner<D> {
    /// Reads ahead from the `wanted` blocks within the durable part of their segment. Returns the span and
    /// its start offset, or `None` if the caller should read only those blocks.
    ///
    /// # Cancel safety
    /// If the future is dropped, the tasks that wait for this span do their own reads.
    pub(crate) async fn read_ahead(
        &self,
        file: &D::File,
        wanted: Blocks,
        hook_bytes: u64,
    ) -> Option<(Rc<D::Buf>, u64)> {
        let spans = &self.spans;
        let Blocks {
            segment,
            start,
            end,
        } = wanted;
        // Another task may have started to read this span while the file was being opened.
        if let Some(found) = spans.take(wanted).await {
            return Some(found);
        }
        let span_bytes = (SPAN_HOOKS * hook_bytes).clamp(SPAN_BYTES_MIN, IO_BYTES_MAX as u64);
        if !spans.continues_run(&wanted, 2 * span_bytes) {
            return None;
        }
        let until = self.durable_until(segment)?.min(start + span_bytes);
        let until = until / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        if until <= end {
            return None;
        }
        let range = Blocks {
            segment,
            start,
            end: until,
        };
        spans.reading.borrow_mut().push(range);
        let _reading = Reading { spans, range };
        let read = self.disk.read_at(file, start, (until - start) as usize);
        // NOTE: an unreadable block may belong to another hook, so on error the caller reads only its own.
        let (buf, got) = read.await.ok()?;
        if (got as u64) < until - start {
            return None;
        }
        let buf = Rc::new(buf);
        let mut ready = spans.ready.borrow_mut();
        if ready.len() >= SPANS_MAX {
            ready.pop_front();
        }
        ready.push_back((range, Rc::clone(&buf)));
        Some((buf, start))
    }

    /// The end offset of the part of the segment that can no longer change.
    fn durable_until(&self, segment: SegmentId) -> Option<u64> {
        let durable = self.writer.borrow().durable_end;
        if segment == durable.segment {
            return Some(durable.offset);
        }
        let slots = self.slots.borrow();
        let slot = slots.of_segment(segment)?;
        (segment < durable.segment).then_some(slot.bytes)
    }
}
