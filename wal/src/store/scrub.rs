//! A *scrub* removes the bytes of erased hooks from the slots of a shard, in one *pass* over them.
//!
//! A segment that may have such bytes is *sealed*, so that nothing more is appended to it, and its live hooks are
//! relocated. Two checkpoints then free its slot, and the slot is filled with zeros. Only unused slots are
//! overwritten, so a power cut at any step loses no hook.
//!
//! Invariant: no slot is overwritten until the header of the current segment is durable. Until then, an unused slot
//! may have the newest header on disk, and that header keeps an open from reading the groups that a fence has rolled
//! back.
//!
//! Until its slot is free, a rewritten segment takes its space twice. The caller limits that space, and at the
//! limit the pass frees and reuses slots before it continues.
//!
//! Runs on the shard's core.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::Duration;

use super::Store;
use super::fill::fill;
use super::inner::OpenStore;
use crate::checkpoint::{CHECKPOINTS_KEPT, SegmentUse};
use crate::disk::{BLOCK_BYTES, Disk, IO_BYTES_MAX};
use crate::error::CheckpointError;
use crate::format::Envelope;
use crate::format::record::{RECORD_FLAG_QUARANTINED, RawRecord, kind, records};
use crate::format::segment::SEGMENT_DATA_OFFSET;
use crate::ids::{HookId, SegmentId};
use crate::open::reader::{FrameAt, SlotReader};
use crate::slots::{SlotNo, SlotUse};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why a [`Scrub`] is incomplete.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum ScrubError {
    #[error("the store does not accept writes")]
    Unavailable,
    #[error("there is no disk space for a new segment")]
    NoSpace,
    #[error("the rewrite is paused")]
    Paused,
    #[error("segment {0} has an unreadable hook, or a running backup needs it")]
    InUse(SegmentId),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("cannot overwrite a slot: {0}")]
    Io(#[from] io::Error),
}

/// Limits the disk space of a [`Scrub`].
pub trait ScrubSpace {
    /// Reports that the pass now uses `held` bytes, which it will give back, and asks whether it may use `more`.
    /// With 0, it only reports.
    fn request(&self, held: u64, more: u64) -> bool;
}

/// One pass over the slots of a shard. A shard may have only one at a time.
pub struct Scrub<D: Disk> {
    store: Store<D>,
    /// The slots that may still have erased bytes.
    slots: BTreeSet<SlotNo>,
    /// The segments that the pass has sealed or relocated, until their slots are free.
    rewritten: BTreeSet<SegmentId>,
}

impl<D: Disk> Scrub<D> {
    /// Prepares a pass. The erased hooks must no longer be live, or they would be relocated like the others.
    pub fn new(store: Store<D>) -> Scrub<D> {
        let slots = store.inner.slots.borrow().numbers().collect();
        Scrub {
            store,
            slots,
            rewritten: BTreeSet::new(),
        }
    }

    /// Runs until no slot has a part of an erased hook. After an error, another call continues the work.
    ///
    /// # Cancel safety
    /// Must not be dropped while the store is in use. If it were dropped during a relocation, `is_relocating` would
    /// stay set, and the shard would never start another relocation.
    pub async fn run(
        &mut self,
        is_erased: &dyn Fn(HookId) -> bool,
        space: &dyn ScrubSpace,
    ) -> Result<(), ScrubError> {
        let result = self.rewrite(is_erased, space).await;
        space.request(self.held_bytes(), 0);
        result
    }

    async fn rewrite(
        &mut self,
        is_erased: &dyn Fn(HookId) -> bool,
        space: &dyn ScrubSpace,
    ) -> Result<(), ScrubError> {
        let store = self.store.clone();
        // First complete the segments that an earlier call has left partly relocated. Their space is already
        // granted.
        for segment in &self.rewritten {
            self.seal(*segment).await?;
            self.relocate(*segment).await?;
        }
        // Newest first. Sealing the current segment moves the end of the WAL to a slot that has been overwritten,
        // so the copies of older hooks do not land in a slot that must be rewritten too.
        for old in store.segments().into_iter().rev() {
            self.zero_unused().await?;
            let has_hooks = || store.state().live_in(old.segment).hooks > 0;
            if !self.slots.contains(&SlotNo(old.slot))
                || !(has_hooks() || store.inner.is_end(old.segment))
            {
                continue;
            }
            // Ask for the space before reading the segment, so that a pass that must pause does not read it on
            // every attempt.
            self.reserve(old.segment, space).await?;
            // A segment that is sealed before it is full is always relocated, or the rest of its slot would be
            // wasted.
            let is_sealed_early = store.inner.is_end(old.segment);
            self.seal(old.segment).await?;
            if !has_hooks() {
                continue;
            }
            if !is_sealed_early && self.is_clean(old.segment, is_erased).await {
                self.slots.remove(&SlotNo(old.slot));
                self.rewritten.remove(&old.segment);
            } else {
                self.relocate(old.segment).await?;
                if store.inner.is_relocation_suspended(old.segment) {
                    // An unreadable hook keeps the slot until `ankusa wal repair` discards it, which must not hold
                    // up the other segments.
                    self.rewritten.remove(&old.segment);
                }
            }
        }
        for _ in 0..CHECKPOINTS_KEPT {
            self.check_writable()?;
            store.checkpoint().await?;
        }
        self.zero_unused().await?;
        let mut segments = store.segments().into_iter();
        match segments.find(|left| self.slots.contains(&SlotNo(left.slot))) {
            Some(left) => Err(ScrubError::InUse(left.segment)),
            None => Ok(()),
        }
    }

    fn held_bytes(&mut self) -> u64 {
        let inner = &self.store.inner;
        let slots = inner.slots.borrow();
        self.rewritten
            .retain(|segment| slots.of_segment(*segment).is_some());
        self.rewritten.len() as u64 * inner.config.segment_bytes
    }

    /// Obtains the space to rewrite `segment`, if necessary from the segments that are already rewritten.
    async fn reserve(
        &mut self,
        segment: SegmentId,
        space: &dyn ScrubSpace,
    ) -> Result<(), ScrubError> {
        let bytes = self.store.inner.config.segment_bytes;
        self.rewritten.remove(&segment);
        if !space.request(self.held_bytes(), bytes) {
            self.store.free_finished_segments().await;
            self.zero_unused().await?;
            if !space.request(self.held_bytes(), bytes) {
                return Err(ScrubError::Paused);
            }
        }
        self.rewritten.insert(segment);
        Ok(())
    }

    fn check_writable(&self) -> Result<(), ScrubError> {
        let admitted = self.store.inner.admit_internal();
        admitted.map_err(|()| ScrubError::Unavailable)
    }

    async fn wait(&self, is_reached: impl Fn() -> bool) -> Result<(), ScrubError> {
        while self.check_writable().is_ok() && !is_reached() {
            self.store.inner.host.sleep(POLL_INTERVAL).await;
        }
        self.check_writable()
    }

    /// Waits until a slot is ready for the next segment, or fails if none can be made. Without one, the current
    /// segment must not be sealed or filled with copies, because its rest is needed for delivery results.
    async fn wait_for_spare(&self) -> Result<(), ScrubError> {
        let has_spare = || self.store.inner.slots.borrow().has_spare();
        self.wait(|| has_spare() || self.store.inner.supply.borrow().has_failed())
            .await?;
        has_spare().then_some(()).ok_or(ScrubError::NoSpace)
    }

    /// Moves the end of the WAL beyond `segment`.
    async fn seal(&self, segment: SegmentId) -> Result<(), ScrubError> {
        let inner = &self.store.inner;
        while inner.is_end(segment) {
            self.wait_for_spare().await?;
            {
                let mut writer = inner.writer.borrow_mut();
                // A segment gets a durable frame first, so that the next segment's header names it as its
                // predecessor. With no room left, the next group then starts a new segment.
                let has_frame = writer.durable_end.segment == segment;
                if writer.current.segment == segment && has_frame && !writer.queue.is_building() {
                    writer.current.capacity = writer.current.pos;
                }
            }
            self.store.write_empty_frame();
            inner.host.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn is_clean(&self, segment: SegmentId, is_erased: &dyn Fn(HookId) -> bool) -> bool {
        let inner = &self.store.inner;
        let mut segments = self.store.segments().into_iter();
        if let Some(sealed) = segments.find(|sealed| sealed.segment == segment)
            && let Ok(file) = inner.disk.open(&SlotNo(sealed.slot).file_name()).await
        {
            let is_clean = inner.is_clean(&file, &sealed, is_erased).await;
            inner.disk.close(file).await;
            return is_clean.unwrap_or(false);
        }
        false
    }

    /// A relocation can stop early, for example if other writes use up the space, so it is repeated for as long as
    /// it makes progress.
    async fn relocate(&self, segment: SegmentId) -> Result<(), ScrubError> {
        let left = || self.store.state().live_in(segment).bytes;
        let mut before = u64::MAX;
        while (1..before).contains(&left()) {
            before = left();
            self.relocate_once(segment).await?;
        }
        Ok(())
    }

    async fn relocate_once(&self, segment: SegmentId) -> Result<(), ScrubError> {
        let inner = &self.store.inner;
        self.wait_for_spare().await?;
        self.wait(|| !inner.maintenance.borrow().is_relocating)
            .await?;
        inner.maintenance.borrow_mut().is_relocating = true;
        inner.run_relocation(segment).await;
        let copied = self.store.applied_lsn();
        // Wait until the copies are durable. A fence may roll them back instead, which lowers the applied LSN, so
        // wait only for the lower of the two LSNs.
        let is_settled = || self.store.durable_lsn() >= copied.min(self.store.applied_lsn());
        self.wait(is_settled).await
    }

    /// Fills the unused slots that may have erased bytes with zeros. Afterwards, only slots with a segment are left
    /// to do.
    async fn zero_unused(&mut self) -> Result<(), ScrubError> {
        let inner = &self.store.inner;
        let use_of = |no: SlotNo| inner.slots.borrow().get(no).map(|slot| slot.use_);
        loop {
            // Lets the housekeeping task take the lock on the slots, to prepare one for the next segment.
            inner.host.sleep(POLL_INTERVAL).await;
            let _preparing = inner.lock_slots().await;
            self.check_writable()?;
            self.slots.retain(|no| use_of(*no).is_some());
            let is_unused = |no: &SlotNo| !matches!(use_of(*no), Some(SlotUse::Segment(_)));
            let Some(no) = self.slots.iter().copied().find(is_unused) else {
                return Ok(());
            };
            if inner.slots.borrow().zeros_from(no) == Some(0) {
                self.slots.remove(&no);
            } else if inner.is_header_durable() {
                let zeroed = inner.zero_slot(no).await;
                inner.housekeeping.signal();
                zeroed?;
                self.slots.remove(&no);
            } else {
                // The slot must wait until the current segment's header is durable. A new header is written with
                // the segment's first group, so an idle shard needs an empty frame.
                self.store.write_empty_frame();
            }
        }
    }
}

impl<D: Disk> OpenStore<D> {
    /// Whether a sealed segment has no erased hook, and only zeros after its end. Anything else there is left
    /// from a fence or an earlier use of the slot, and may be a part of any hook.
    async fn is_clean(
        &self,
        file: &D::File,
        segment: &SegmentUse,
        is_erased: &dyn Fn(HookId) -> bool,
    ) -> io::Result<bool> {
        let mut reader = SlotReader::new(&self.disk, file, segment.end);
        let mut pos = SEGMENT_DATA_OFFSET;
        while pos < segment.end {
            let frame = match reader.frame_at(pos, self.store_tag).await? {
                FrameAt::Frame(frame) if frame.salt == segment.salt => frame,
                _ => return Ok(false),
            };
            let payload = reader.payload(pos, &frame).await?;
            if records(payload).any(|record| self.may_be_erased(&record, is_erased)) {
                return Ok(false);
            }
            pos += frame.frame_bytes();
            if self.host.must_yield() {
                self.host.yield_now().await;
            }
        }
        if self.slots.borrow().zeros_from(SlotNo(segment.slot)) == Some(pos) {
            return Ok(true);
        }
        let bytes = self.disk.len(file).await?;
        Ok(bytes.is_multiple_of(BLOCK_BYTES as u64)
            && self.zeros_from(file, pos..bytes).await == pos)
    }

    /// Whether the record may have bytes of an erased hook. That includes a hook that cannot be parsed, and a
    /// request that has left the quarantine, which may have been a duplicate of an erased hook under another ID.
    fn may_be_erased(&self, record: &RawRecord<'_>, is_erased: &dyn Fn(HookId) -> bool) -> bool {
        let has_left_quarantine = |id| {
            record.flags & RECORD_FLAG_QUARANTINED != 0
                && self.state.borrow().quarantined(id).is_none()
        };
        let is_kept = |hook: Envelope<'_>| !is_erased(hook.id) && !has_left_quarantine(hook.id);
        record.kind == kind::HOOK && !Envelope::parse(record.body).is_ok_and(is_kept)
    }

    /// An offset from which the rest of `span` is known to be zero.
    async fn zeros_from(&self, file: &D::File, mut span: Range<u64>) -> u64 {
        let is_zero = |bytes: &[u8]| {
            bytes
                .chunks(BLOCK_BYTES)
                .all(|block| block == [0; BLOCK_BYTES])
        };
        while !span.is_empty() {
            let bytes = (span.end - span.start).min(IO_BYTES_MAX as u64);
            match self
                .disk
                .read_at(file, span.end - bytes, bytes as usize)
                .await
            {
                Ok((buf, got)) if got as u64 == bytes && is_zero(&buf.as_ref()[..got]) => {
                    span.end -= bytes
                }
                _ => break,
            }
        }
        span.end
    }

    /// Fills an unused slot with zeros. The caller holds the lock on the slots.
    async fn zero_slot(&self, no: SlotNo) -> io::Result<()> {
        let (was, bytes) = self.slots.borrow_mut().withdraw(no);
        let file = self.disk.open(&no.file_name()).await?;
        let known = self.slots.borrow().zeros_from(no);
        let zeroed = async {
            // A slot is `Suspect` after a failed write or sync. A read can then return zeros that are not on the
            // disk, so all of it is overwritten.
            let end = match (was, known) {
                (SlotUse::Suspect, _) => bytes,
                (_, Some(from)) => from,
                _ => self.zeros_from(&file, 0..bytes).await,
            };
            // IMPORTANT: `probe` zeroes the header and syncs it before any frame is overwritten. Otherwise a power
            // cut could leave the header without its frames, which looks like a damaged segment.
            self.probe(&file).await?;
            fill(&self.disk, &file, 0..end, self.fill_pace()).await?;
            self.disk.sync_in_background(&file).await
        };
        let result = zeroed.await;
        self.disk.close(file).await;
        if result.is_ok() {
            self.slots.borrow_mut().note_zeroed(no);
        } else if was != SlotUse::Deleting {
            self.slots.borrow_mut().abandon(no);
        }
        result
    }
}
