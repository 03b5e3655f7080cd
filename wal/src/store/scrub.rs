//! Removes the bytes of erased hooks from the slots of a shard.
//!
//! A segment that may have such bytes is sealed and relocated, two checkpoints free its slot, and the slot is
//! filled with zeros. Only unused slots are overwritten, so a power cut at any step loses no hook.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::Duration;

use super::Store;
use super::fill::fill;
use super::inner::Inner;
use crate::checkpoint::{CHECKPOINTS_KEPT, SegmentUse};
use crate::disk::{BLOCK_BYTES, Disk, IO_BYTES_MAX};
use crate::error::CheckpointError;
use crate::format::Envelope;
use crate::format::record::{kind, records};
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
    #[error("segment {0} has an unreadable hook, or a running backup needs it")]
    InUse(SegmentId),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("cannot overwrite a slot: {0}")]
    Io(#[from] io::Error),
}

/// One pass over the slots of a shard. A shard may have only one at a time.
pub struct Scrub<D: Disk> {
    store: Store<D>,
    /// The slots that may still have erased bytes.
    slots: BTreeSet<SlotNo>,
}

impl<D: Disk> Scrub<D> {
    /// The erased hooks must no longer be live, or they would be relocated.
    pub fn new(store: Store<D>) -> Scrub<D> {
        let slots = store.inner.slots.borrow().numbers().collect();
        Scrub { store, slots }
    }

    /// Runs until no slot has a part of an erased hook. After an error, another call continues the work.
    ///
    /// # Cancel safety
    /// Must not be dropped while the store is in use.
    pub async fn run(&mut self, is_erased: &dyn Fn(HookId) -> bool) -> Result<(), ScrubError> {
        let store = self.store.clone();
        // Newest first, so that hooks are relocated into a slot that has been overwritten.
        for old in store.segments().into_iter().rev() {
            self.zero_unused().await?;
            if !self.slots.contains(&SlotNo(old.slot)) {
                continue;
            }
            self.seal(old.segment).await?;
            if store.state().live_in(old.segment).hooks == 0 {
                continue;
            }
            if self.is_clean(old.segment, is_erased).await {
                self.slots.remove(&SlotNo(old.slot));
            } else {
                self.relocate(old.segment).await?;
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

    /// Without a spare slot, the remaining space is needed for delivery results.
    async fn wait_for_spare(&self) -> Result<(), ScrubError> {
        let has_spare = || self.store.inner.slots.borrow().has_spare();
        self.wait(|| has_spare() || self.store.inner.is_slotless.get())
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
                // A segment gets a durable frame first, so that the next header's cut refers to it.
                let has_frame = writer.durable_end.segment == segment;
                if writer.current.segment == segment && has_frame && !writer.is_building {
                    writer.current.capacity = writer.current.pos;
                }
            }
            super::claim::write_empty_frame(&self.store);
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

    async fn relocate(&self, segment: SegmentId) -> Result<(), ScrubError> {
        let inner = &self.store.inner;
        self.wait_for_spare().await?;
        self.wait(|| !inner.maintenance.borrow().is_relocating)
            .await?;
        inner.maintenance.borrow_mut().is_relocating = true;
        inner.run_relocation(segment).await;
        let copied = self.store.applied_lsn();
        // A fence lowers the applied LSN.
        let is_settled = || self.store.durable_lsn() >= copied.min(self.store.applied_lsn());
        self.wait(is_settled).await
    }

    /// Overwrites unused slots until all that remain hold a segment.
    async fn zero_unused(&mut self) -> Result<(), ScrubError> {
        let inner = &self.store.inner;
        let use_of = |no: SlotNo| inner.slots.borrow().get(no).map(|slot| slot.use_);
        loop {
            // Lets the housekeeping task prepare a spare slot.
            inner.host.sleep(POLL_INTERVAL).await;
            let _preparing = inner.lock_slots().await;
            self.check_writable()?;
            self.slots.retain(|no| use_of(*no).is_some());
            let is_unused = |no: &SlotNo| !matches!(use_of(*no), Some(SlotUse::Segment(_)));
            let Some(no) = self.slots.iter().copied().find(is_unused) else {
                return Ok(());
            };
            if inner.is_header_durable() {
                let zeroed = inner.zero_slot(no).await;
                inner.housekeeping.signal();
                zeroed?;
                self.slots.remove(&no);
            } else {
                super::claim::write_empty_frame(&self.store);
            }
        }
    }
}

impl<D: Disk> Inner<D> {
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
            let is_kept = |bytes| Envelope::parse(bytes).is_ok_and(|hook| !is_erased(hook.id));
            let payload = reader.payload(pos, &frame).await?;
            if records(payload).any(|record| record.kind == kind::HOOK && !is_kept(record.body)) {
                return Ok(false);
            }
            pos += frame.frame_bytes();
            if self.host.must_yield() {
                self.host.yield_now().await;
            }
        }
        let bytes = self.disk.len(file).await?;
        Ok(bytes.is_multiple_of(BLOCK_BYTES as u64)
            && self.zeros_from(file, pos..bytes).await == pos)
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
        let zeroed = async {
            // After a failed sync, a read can return zeros that are not on the disk.
            let end = match was {
                SlotUse::Suspect => bytes,
                _ => self.zeros_from(&file, 0..bytes).await,
            };
            // IMPORTANT: the header goes first. A header without its frames looks like a damaged segment.
            self.probe(&file).await?;
            fill(&self.disk, &file, 0..end, self.fill_pace()).await?;
            self.disk.sync_in_background(&file).await
        };
        let result = zeroed.await;
        self.disk.close(file).await;
        if result.is_err() && was != SlotUse::Deleting {
            self.slots.borrow_mut().abandon(no);
        }
        result
    }
}
