//! Decides whether the store admits a hook, and begins and submits groups.
//!
//! A group is *begun* in the current segment, filled by its caller, and then *submitted*. Submitting applies the group to
//! the index and starts its write, so the index is ahead of the disk until `settle` has the result. These rules hold:
//!
//! - One group is built at a time, and it lies within one segment.
//! - A new segment starts only when no group is in flight, because its header says where the previous one ends.
//! - If no *spare* slot is ready for the next segment, hooks leave the end of the segment to delivery results. Only
//!   those can free space.
//!
//! The store's *queue* has the records that wait for a group, such as delivery results. A *sink name* is the
//! record that gives a sink the number by which hooks refer to it. A fence *freezes* the pipeline, which tracks
//! the groups in flight.
//!
//! Runs on the shard's core.

use std::rc::Rc;
use std::time::Duration;

use super::inner::{Applied, Current, LogEnd, OpenStore, Writer};
use super::{StoreStats, settle};
use crate::disk::{BLOCK_BYTES, Disk, DiskBuf, IO_BYTES_MAX};
use crate::error::Refusal;
use crate::format::envelope::facts_of;
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::format::record::RECORD_HEADER_BYTES;
use crate::format::segment::{Cut, Moved, SEGMENT_DATA_OFFSET, SegmentHeader};
use crate::format::{padded, record as codec};
use crate::host::TaskClass;
use crate::ids::{Lsn, SegmentId, SinkNo};
use crate::record::{Location, Record};
use crate::slots::SlotUse;
use crate::writer::GroupBuilder;
use crate::writer::cache::GroupBytes;
use crate::writer::group::{Body, DEFERRED};
use crate::{mutations, planted};

/// Whether the WAL has space for a group of hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookRoom {
    /// A spare slot can take the group, or it fits into the current segment and leaves the *reserve*. That is the
    /// end of the segment, which is kept for delivery results.
    Free,
    /// The group would use part of the reserve for delivery results, but leave at least a quarter of it.
    Kept,
    /// The group would leave less than a quarter of the reserve, or does not fit at all.
    None,
}

/// The reason for beginning a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A group for the store's single caller.
    Caller,
    /// A group for the caller that may be built while the maximum number of groups is in flight.
    Ahead,
    /// An empty frame that records the durable LSN.
    EmptyFrame,
    /// Copies of the live hooks of an old segment.
    Relocation,
    /// The records that are still queued at a clean shutdown.
    Closing,
}

impl<D: Disk> OpenStore<D> {
    pub(crate) fn admit(&self) -> Result<(), Refusal> {
        self.admit_with(false)
    }

    /// Whether a hook may be accepted. With `slot_is_coming`, a missing spare slot does not refuse it, because one
    /// is being prepared and the hook will wait for it.
    pub(super) fn admit_with(&self, slot_is_coming: bool) -> Result<(), Refusal> {
        if self.is_closed.get() {
            return Err(Refusal::Closed);
        }
        let writer = self.writer.borrow();
        if writer.pipeline.is_frozen() {
            return Err(Refusal::Fenced);
        }
        if let Some(started_us) = writer.pipeline.oldest_us() {
            let waited_us = self.host.mono_us().saturating_sub(started_us);
            if waited_us > self.config.stall_ms * 1000 {
                return Err(Refusal::Stalled);
            }
        }
        let is_full = self.supply.borrow().is_short_of_space()
            || !slot_is_coming && self.is_last_room()
            || self.state.borrow().live_hooks() >= self.config.max_live_hooks;
        if is_full { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Whether there is no spare slot and the rest of the segment is reserved for delivery results.
    pub(super) fn is_last_room(&self) -> bool {
        let writer = self.writer.borrow();
        writer.current.room() <= self.kept_for_outcomes(&writer) && !self.slots.borrow().has_spare()
    }

    /// The space in the current segment that is reserved for delivery results while there is no spare slot. Those
    /// results free the other slots. It is half of the segment if no slot can be created, and a quarter if one will
    /// be ready soon.
    fn kept_for_outcomes(&self, writer: &Writer<D>) -> usize {
        let parts = if self.supply.borrow().has_failed() {
            2
        } else {
            4
        };
        usize::try_from(writer.current.capacity / parts).unwrap_or(usize::MAX)
    }

    pub(crate) fn room_for_hooks(&self, bytes: usize) -> HookRoom {
        let writer = self.writer.borrow();
        let (kept, need) = (self.kept_for_outcomes(&writer), writer.need(bytes));
        let room = writer.current.room();
        let has_spare = || self.slots.borrow().spare(slot_need(need)).is_some();
        if room >= need.saturating_add(kept) || has_spare() {
            HookRoom::Free
        } else if room >= need.saturating_add(kept / 4) {
            HookRoom::Kept
        } else {
            HookRoom::None
        }
    }

    pub(crate) fn stats(&self) -> StoreStats {
        let writer = self.writer.borrow();
        let slots = self.slots.borrow();
        let oldest_us = writer.pipeline.oldest_us();
        let log_bytes = slots.log_bytes(writer.current.segment, writer.current.pos);
        StoreStats {
            inflight: writer.pipeline.inflight(),
            stalled_ms: oldest_us.map_or(0, |started| {
                self.host.mono_us().saturating_sub(started) / 1000
            }),
            slots: slots.count(),
            slots_spare: slots.spares(),
            dead_bytes: log_bytes.saturating_sub(self.state.borrow().live_bytes()),
            cache_bytes: writer.cache.bytes(),
            ..writer.stats
        }
    }

    /// Whether a group of the size last requested can be begun now.
    pub(crate) fn can_begin(&self) -> bool {
        let writer = self.writer.borrow();
        if self.is_closed.get() || writer.queue.is_building() || !writer.pipeline.has_room() {
            return false;
        }
        let need = writer.need(writer.wanted_bytes);
        if writer.current.room() >= need {
            return true;
        }
        writer.pipeline.inflight() == 0 && self.slots.borrow().spare(slot_need(need)).is_some()
    }

    pub(crate) fn begin(
        self: &Rc<Self>,
        planned: usize,
        first: usize,
        purpose: Purpose,
    ) -> Option<GroupBuilder<D>> {
        let mut writer = self.writer.borrow_mut();
        let is_callers = matches!(purpose, Purpose::Caller | Purpose::Ahead);
        if purpose == Purpose::Caller {
            writer.wanted_bytes = planned;
        }
        let has_room = match purpose {
            Purpose::Ahead => !writer.pipeline.is_frozen(),
            _ => writer.pipeline.has_room(),
        };
        let is_allowed_when_closed = matches!(purpose, Purpose::EmptyFrame | Purpose::Closing);
        if self.is_closed.get() && !is_allowed_when_closed
            || writer.queue.is_building()
            || !has_room
        {
            return None;
        }
        let need = writer.need(planned);
        if writer.current.room() < need {
            // Switch segments only when every group in the current one is durable, because the new header says
            // where it ends.
            if writer.pipeline.inflight() > 0 || !self.switch_segment(&mut writer, need) {
                return None;
            }
        }
        if is_callers {
            writer.wanted_bytes = 0;
        }
        if is_callers
            && planned > 0
            && let Ok(mut state) = self.state.try_borrow_mut()
            && let Some(counts) = crate::state::tally::take_unsaved(&mut state)
        {
            writer.queue.push(counts);
        }
        writer.queue.begin_group();
        let headroom = if writer.current.is_header_due {
            BLOCK_BYTES
        } else {
            0
        };
        let room = writer.current.room();
        let limit = self
            .config
            .group_bytes_max
            .min(IO_BYTES_MAX - headroom)
            .min(room);
        let limit = limit / BLOCK_BYTES * BLOCK_BYTES;
        let (queued, queued_bytes) = match purpose {
            Purpose::EmptyFrame | Purpose::Relocation => (Vec::new(), 0),
            Purpose::Caller | Purpose::Ahead | Purpose::Closing => {
                self.take_queued(&mut writer, planned.max(first), first, limit)
            }
        };
        let entries = std::mem::take(&mut writer.spare.entries);
        let scratch = std::mem::take(&mut writer.spare.scratch);
        let segment = writer.current.segment;
        drop(writer);
        let planned = queued_bytes + planned;
        let mut group = GroupBuilder::new(Rc::clone(self), planned, headroom, limit, room, entries);
        group.segment = segment;
        group.scratch = scratch;
        group.records_from_queue(queued);
        Some(group)
    }

    /// Takes queued records for a group in which the caller plans `planned` bytes: the sink names, which must
    /// precede the hooks that use their numbers, and as many other records as leave enough space for the caller's.
    /// Queued records get at most a quarter of a group, or half if the caller plans nothing. `first` is the size
    /// of the caller's first record, and `limit` that of a full group.
    fn take_queued(
        &self,
        writer: &mut Writer<D>,
        planned: usize,
        first: usize,
        limit: usize,
    ) -> (Vec<Record>, usize) {
        let most = if planned == 0 { limit / 2 } else { limit / 4 };
        let most = most.saturating_sub(FRAME_HEADER_BYTES);
        // A first record that is larger than a group shares it only with sink names.
        let share = most.min(limit.saturating_sub(FRAME_HEADER_BYTES + first));
        let room = writer.current.room().saturating_sub(FRAME_HEADER_BYTES);
        let room = room.saturating_sub(planned);
        let records_max = (self.config.group_records_max / 2).max(1);
        let mut queued = writer.spare.take_records();
        let mut bytes = 0;
        while let Some(record) = writer.queue.take_if(|record| {
            let end = bytes + codec::record_len(record);
            let is_name = matches!(record, Record::SinkName(_));
            // A record that is larger than the queue's part of any group would block the queue forever, so it is
            // taken if it is the first.
            let is_large = queued.is_empty() && (first == 0 || end > most);
            let is_due = is_name || is_large || end <= share && queued.len() < records_max;
            let fits = is_due && end <= room;
            if fits {
                bytes = end;
            }
            fits
        }) {
            queued.push(record);
        }
        (queued, bytes)
    }

    /// Makes a spare slot the current segment. Its header is written together with the first group.
    fn switch_segment(&self, writer: &mut Writer<D>, need: usize) -> bool {
        let mut slots = self.slots.borrow_mut();
        let Some(no) = slots.spare(slot_need(need)) else {
            self.housekeeping.signal();
            return false;
        };
        let segment = writer.next_segment;
        let Some(slot) = slots.get_mut(no) else {
            return false;
        };
        let Some(file) = slot.file.clone() else {
            return false;
        };
        let bytes = slot.bytes;
        let salt = self.host.random();
        slots.enter(no, segment, salt);
        // The new header names the segment with the last durable group as its predecessor. If the current segment
        // has no durable group, it is thus not part of the WAL, and its slot is free.
        let (left, end) = (&writer.current, writer.durable_end);
        if left.segment == end.segment {
            slots.leave(left.slot, end.offset, end.lsn);
        } else if let Some(slot) = slots.get_mut(left.slot) {
            slot.use_ = SlotUse::Free;
            slots.forget_zeros(left.slot);
        }
        drop(slots);
        mutations::point("segment.chosen");
        writer.next_segment = segment.next();
        writer.since_checkpoint.started_segment();
        writer.current = Current {
            slot: no,
            file,
            segment,
            salt,
            pos: SEGMENT_DATA_OFFSET,
            capacity: bytes,
            is_header_due: true,
        };
        self.housekeeping.signal();
        true
    }

    /// Builds the header of a new segment that follows the durable end of the WAL, `end`.
    pub(crate) fn header(
        &self,
        end: LogEnd,
        segment: SegmentId,
        salt: u64,
        first_lsn: Lsn,
    ) -> SegmentHeader {
        SegmentHeader {
            store_uuid: self.config.store_uuid,
            shard: self.config.shard,
            flags: 0,
            segment,
            first_lsn,
            salt,
            cut: Cut {
                segment: end.segment,
                offset: end.offset,
                lsn: end.lsn,
            },
            next_seq: self.next_seq(),
            made_at_ms: self.host.wall_ms(),
            slots: self.slots.borrow().count(),
            moved: Moved::default(),
        }
    }

    /// Whether a group that was begun can be submitted now. Returns `None` if it never can, because the shard
    /// was fenced or closed in the meantime.
    pub(crate) fn can_submit(&self, group: &GroupBuilder<D>) -> Option<bool> {
        let writer = self.writer.borrow();
        let is_lost = writer.pipeline.is_frozen()
            || writer.current.segment != group.segment
            || self.is_closed.get();
        (!is_lost).then(|| writer.pipeline.has_room())
    }

    pub(crate) fn submit(self: &Rc<Self>, mut group: GroupBuilder<D>, is_internal: bool) -> Lsn {
        assert!(Rc::ptr_eq(self, group.store()), "a group of another store");
        let now_us = self.host.mono_us();
        let mut writer = self.writer.borrow_mut();
        assert_eq!(
            writer.current.segment, group.segment,
            "a group that a fence overtook"
        );
        let lsn = writer.pipeline.submit(now_us, is_internal);
        let frame_bytes = padded(group.end);
        let pos = writer.current.pos;
        assert!(
            pos + frame_bytes as u64 <= writer.current.capacity,
            "a group beyond its segment"
        );
        self.finish_frame(&writer, &mut group, lsn);
        let total = group.start + frame_bytes;
        let bytes = seal_body(&mut group, total);
        let end = LogEnd {
            segment: writer.current.segment,
            offset: pos + frame_bytes as u64,
            lsn,
        };
        let recorded_durable = writer.pipeline.durable();
        let applied = self.apply(&mut group, bytes.frame(), end, pos, recorded_durable);
        if !group.entries.is_empty() {
            writer.recorded.submitted_records(lsn);
        }
        writer.applied.push_back(applied);
        // The cache of recent groups, which serves reads, drops the group once the hooks in this range are
        // finished. The range is exact for new hooks, whose seqs are consecutive. For hooks that are written again
        // under their old seqs, as by relocation, it may be wrong, which costs at most a read from disk.
        let mut seqs = group.entries.iter().filter_map(|entry| entry.seq);
        let seqs = seqs
            .next()
            .map_or(0..0, |first| first.0..first.0 + 1 + seqs.count() as u64);
        writer
            .cache
            .push(end.segment, pos, lsn, seqs, bytes.clone());
        writer.current.pos = end.offset;
        writer.current.is_header_due = false;
        writer.since_checkpoint.appended(total as u64);
        writer.stats.groups += 1;
        writer.stats.records += group.entries.len() as u64;
        writer.stats.bytes += total as u64;
        if !is_internal {
            let hooks = group.entries.iter().filter(|entry| entry.seq.is_some());
            writer.stats.hook_bytes += hooks.map(|entry| u64::from(entry.len)).sum::<u64>();
        }
        let io = settle::GroupIo {
            lsn,
            file: writer.current.file.clone(),
            bytes,
            pos: pos - group.start as u64,
            started_us: now_us,
        };
        drop(writer);
        drop(group);
        let task = settle::run_group(Rc::clone(self), io);
        self.host.spawn(TaskClass::Commit, Box::pin(task));
        lsn
    }

    /// Encodes the frame header and, for the first group of a segment, the segment header before it.
    fn finish_frame(&self, writer: &Writer<D>, group: &mut GroupBuilder<D>, lsn: Lsn) {
        let frame_bytes = padded(group.end);
        let (start, end) = (group.start, group.end);
        let header = FrameHeader {
            salt: writer.current.salt,
            lsn,
            durable_lsn: writer.pipeline.durable(),
            payload_bytes: (end - FRAME_HEADER_BYTES) as u32,
            records: group.entries.len() as u32,
            payload_sum: group.sum.finish(),
            store_tag: self.store_tag,
            next_seq: self.next_seq(),
            slots: self.slots.borrow().count(),
        };
        let segment_header = writer.current.is_header_due.then(|| {
            assert_eq!(writer.durable_end.lsn, writer.pipeline.durable());
            let current = &writer.current;
            self.header(writer.durable_end, current.segment, current.salt, lsn)
        });
        let Some(body) = &mut group.body else { return };
        let bytes = body.bytes_mut();
        header.encode(&mut bytes[start..]);
        bytes[start + end..start + frame_bytes].fill(0);
        if let Some(header) = segment_header {
            header.encode(&mut bytes[..BLOCK_BYTES]);
        }
    }

    /// Applies the group's records to the index, in order.
    fn apply(
        self: &Rc<Self>,
        group: &mut GroupBuilder<D>,
        frame: &[u8],
        end: LogEnd,
        pos: u64,
        recorded_durable: Lsn,
    ) -> Applied {
        let mut state = self.state.borrow_mut();
        let mut sinks: Vec<SinkNo> = Vec::new();
        let mut applied = Applied {
            lsn: end.lsn,
            end,
            recorded_durable,
            others: std::mem::take(&mut group.others),
            before: Vec::new(),
            hooks: Vec::new(),
        };
        for entry in &group.entries {
            if entry.seq.is_none() {
                // Such a record takes effect only when the group is durable.
                if entry.extra_or_index == DEFERRED {
                    continue;
                }
                let record: &Record = &applied.others[entry.extra_or_index as usize];
                applied.before.extend(state.before(record));
                if state.apply_in_steps(record, end.lsn) {
                    self.free_confirmed_hooks();
                }
                continue;
            }
            let from = entry.offset as usize + RECORD_HEADER_BYTES;
            let body = &frame[from..(entry.offset + entry.len) as usize];
            let (extra, envelope) = body.split_at(entry.extra_or_index as usize);
            let parsed = (codec::decode_extra(extra, &mut sinks), facts_of(envelope));
            let (Ok(extra), Ok(facts)) = parsed else {
                unreachable!("a hook that was encoded here does not decode");
            };
            let at = Location {
                segment: end.segment,
                offset: pos + u64::from(entry.offset),
                len: entry.len,
                lsn: end.lsn,
            };
            let flags = frame[entry.offset as usize + codec::RECORD_FLAGS_OFFSET];
            state.apply_hook_record(envelope, flags, &facts, &extra, at);
            if planted!(UndoAtMark) {
                applied.hooks.push(facts.seq);
            }
        }
        for change in group.deferred.drain(..) {
            state.defer(change, end.lsn);
        }
        applied
    }
}

/// Takes the group's buffer and trims it to `total` bytes, to be shared by the write and the read cache.
fn seal_body<D: Disk>(group: &mut GroupBuilder<D>, total: usize) -> GroupBytes<D> {
    match group.body.take() {
        Some(Body::Aligned(mut buf)) => {
            buf.truncate(total);
            GroupBytes::Aligned(Rc::new(buf), group.start)
        }
        Some(Body::Large(mut bytes)) => {
            bytes.truncate(total);
            GroupBytes::Large(Rc::new(bytes), group.start)
        }
        None => GroupBytes::Large(Rc::new(Vec::new()), 0),
    }
}

/// The minimum size of a slot for a group of `need` bytes.
fn slot_need(need: usize) -> u64 {
    SEGMENT_DATA_OFFSET + need as u64
}

impl<D: Disk> OpenStore<D> {
    /// The pause between attempts to start a segment or prepare a slot.
    pub(crate) fn retry_pause(&self) -> Duration {
        Duration::from_millis(self.config.fence_retry_ms.max(1))
    }
}
