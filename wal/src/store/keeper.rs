//! The shard's housekeeping task: one spare slot always ready and one more for the next open, free
//! space watched.
//!
//! Ends when the store is closed or its last handle is gone. A failed attempt is repeated after
//! a pause; while no slot can be had the store refuses, it does not fail.

use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::fill::fill;
use super::inner::Inner;
use super::room::FILES_HELD;
use crate::config::SyncMode;
use crate::disk::{BLOCK_BYTES, Disk, Space, create, no_inode};
use crate::host::TaskClass;
use crate::mutations;
use crate::slots::{ListedSlot, Slot, SlotNo, SlotUse, list};
use crate::writer::io::write_all;

/// Between two looks at the free space.
pub(crate) const SPACE_EVERY: Duration = Duration::from_secs(1);

/// With this many slots that hold nothing a shard takes hooks whatever the disk has left: one to
/// go on in, one for the outcomes of deliveries that then free the others.
const REUSABLE_ENOUGH: u32 = 2;

/// Starts the task.
pub(crate) fn start<D: Disk>(inner: &Rc<Inner<D>>) {
    let weak = Rc::downgrade(inner);
    inner
        .host
        .spawn(TaskClass::Maintenance, Box::pin(run(weak)));
}

async fn run<D: Disk>(weak: Weak<Inner<D>>) {
    loop {
        let Some(inner) = weak.upgrade() else { return };
        if inner.is_closed.get() {
            return;
        }
        inner.look_at_space().await;
        inner.checkpoint_if_due();
        inner.relocate_if_due();
        let mut failed = false;
        while !failed && !inner.slots.borrow().has_spare() && !inner.is_closed.get() {
            match inner.prepare_slot().await {
                Ok(slot) => {
                    tracing::debug!(shard = %inner.config.shard, %slot, "slot ready");
                    inner.wake_ready();
                }
                Err(error) => {
                    tracing::warn!(shard = %inner.config.shard, %error, "cannot prepare a spare slot");
                    failed = true;
                }
            }
        }
        if !inner.is_slotless.replace(failed) && failed {
            // Hooks may be waiting for this slot.
            inner.wake_ready();
        }
        if inner.is_list_due.get() {
            inner.use_room().await;
            if let Err(error) = inner.list_again().await {
                tracing::warn!(shard = %inner.config.shard, %error, "cannot add a slot to the slot list");
            }
        }
        inner.hold_room().await;
        let (host, signal, pause) = (
            Rc::clone(&inner.host),
            Rc::clone(&inner.keeper),
            inner.retry_pause().min(SPACE_EVERY),
        );
        // The task must not keep the store alive while it waits.
        drop(inner);
        if failed {
            host.sleep(pause).await;
        } else {
            futures_lite::future::or(signal.wait(), host.sleep(SPACE_EVERY)).await;
        }
    }
}

/// A slot is being made ready; over however that ends.
struct Preparing<'a, D: Disk>(&'a Inner<D>);

impl<D: Disk> Drop for Preparing<'_, D> {
    fn drop(&mut self) {
        self.0.is_preparing.set(false);
        self.0.progress.signal();
    }
}

impl<D: Disk> Inner<D> {
    async fn look_at_space(&self) {
        match self.disk.space().await {
            Ok(space) => {
                self.writer.borrow_mut().stats.free_bytes = space.free_bytes;
                let is_short = self.is_short(space);
                self.is_short_of_space.set(is_short);
            }
            Err(error) => {
                tracing::warn!(shard = %self.config.shard, %error, "cannot determine free disk space");
            }
        }
    }

    /// Whether what is left is for deliveries and checkpoints alone.
    ///
    /// Slots are never given back to the disk, so that a slot that may be used again is as good as
    /// free space: without that, a store that was full once would stay full, emptied or not. What
    /// checkpoints need is not free for slots, and without a free inode nothing is.
    fn is_short(&self, space: Space) -> bool {
        let slots = self.slots.borrow();
        let (reusable, reusable_bytes) = slots.reusable(self.config.segment_bytes);
        let for_slots = match self.has_inodes(space) {
            true => space.free_bytes.saturating_sub(self.checkpoint_room()),
            false => 0,
        };
        // With nothing but its current segment in use a shard is as empty as it can be.
        let enough = REUSABLE_ENOUGH.min(slots.count().saturating_sub(2)).max(1);
        for_slots + reusable_bytes < self.config.min_free_bytes && reusable < enough
    }

    /// Makes one slot ready: a free one, a suspect one that passes its probe, or a new one.
    pub(crate) async fn prepare_slot(&self) -> io::Result<SlotNo> {
        // One at a time: two would make the same slot, the second over the first.
        let is_free = || !self.is_preparing.replace(true);
        self.progress.until(|| is_free().then_some(())).await;
        let _preparing = Preparing(self);
        let next = self.slots.borrow().to_prepare();
        let ready = match next {
            Some((no, was)) => Ok(self.reuse_slot(no, was).await?),
            None => self.create_slot(self.config.segment_bytes).await,
        };
        // The one that failed before may be looked at again, and is all that there is where no other can
        // be made.
        self.slots.borrow_mut().forget_abandoned();
        ready
    }

    async fn reuse_slot(&self, no: SlotNo, was: SlotUse) -> io::Result<SlotNo> {
        let is_suspect = was == SlotUse::Suspect
            || self
                .slots
                .borrow()
                .get(no)
                .is_some_and(|slot| slot.is_tainted);
        if is_suspect {
            let old = self
                .slots
                .borrow_mut()
                .get_mut(no)
                .and_then(|slot| slot.file.take());
            if let Some(old) = old {
                self.disk.close(old).await;
            }
        }
        let have = self
            .slots
            .borrow()
            .get(no)
            .and_then(|slot| slot.file.clone());
        let file = match have {
            Some(file) => file,
            None => match open_slot(&self.disk, no, self.config.sync).await {
                Ok(file) => file,
                Err(error) => {
                    self.slots.borrow_mut().abandon(no);
                    return Err(error);
                }
            },
        };
        let readied = self.make_good(no, &file, is_suspect).await;
        let bytes = match readied {
            Ok(bytes) => bytes,
            Err(error) => {
                self.give_up(no);
                self.disk.close(file).await;
                return Err(error);
            }
        };
        if let Some(slot) = self.slots.borrow_mut().get_mut(no) {
            slot.file = Some(file);
            if slot.bytes != bytes {
                slot.bytes = bytes;
                self.is_list_due.set(true);
            }
            slot.use_ = SlotUse::Spare;
            slot.is_tainted = false;
        }
        Ok(no)
    }

    /// A slot that could not be made ready: another is tried first, this one later through a new
    /// descriptor.
    fn give_up(&self, no: SlotNo) {
        let mut slots = self.slots.borrow_mut();
        slots.abandon(no);
        if let Some(slot) = slots.get_mut(no) {
            slot.file = None;
        }
    }

    /// Probes a slot that is in doubt, and brings a short one (cut, or made under a smaller
    /// setting) to its length, written and synced. Answers its length.
    async fn make_good(&self, no: SlotNo, file: &D::File, is_suspect: bool) -> io::Result<u64> {
        if is_suspect {
            self.probe(file).await?;
        }
        let have = self.slots.borrow().get(no).map_or(0, |slot| slot.bytes);
        let wanted = self.config.segment_bytes;
        if have >= wanted {
            return Ok(have);
        }
        let space = self.disk.space().await?;
        if space.free_bytes < wanted - have + self.room_to_leave() {
            // As for a new one: the rest of it would be taken from what checkpoints need.
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        fill(&self.disk, file, have..wanted, self.fill_pace()).await?;
        self.disk.sync_data(file).await?;
        Ok(wanted)
    }

    /// Writes zeros over the header and syncs: the disk takes writes to this file again.
    async fn probe(&self, file: &D::File) -> io::Result<()> {
        let mut block = self.disk.alloc(BLOCK_BYTES);
        block.as_mut().fill(0);
        write_all(&self.disk, file, Rc::new(block), 0).await?;
        self.disk.sync_data(file).await
    }

    /// What a new slot leaves of the disk: the checkpoints that free other slots, without which a
    /// store that ran full would stay full for good; and, once this shard has a slot for its next
    /// open, one for each of the others. The way out of a fence and a clean stop may take it.
    fn room_to_leave(&self) -> u64 {
        if self.is_fencing.get() || self.is_closed.get() {
            return 0;
        }
        let shards = u64::from(self.config.shards_on_disk.max(1));
        let others = match self.slots.borrow().has_empty() {
            true => (shards - 1) * self.config.segment_bytes,
            false => 0,
        };
        shards * self.checkpoint_room() + others
    }

    /// Whether a slot can be made, and its list written anew, with inodes left for the checkpoints
    /// and a slot of every shard, less what is held.
    fn has_inodes(&self, space: Space) -> bool {
        const SLOT: u64 = 2;
        let is_last_way = self.is_fencing.get() || self.is_closed.get();
        let shards = match is_last_way {
            true => 0,
            false => u64::from(self.config.shards_on_disk.max(1)),
        };
        let free = space
            .free_files
            .saturating_add(self.files_held.get() as u64);
        free >= SLOT + shards * (FILES_HELD as u64 + SLOT)
    }

    async fn create_slot(&self, bytes: u64) -> io::Result<SlotNo> {
        let made = match self.unlisted.get() {
            Some(made) => made,
            None => self.make_slot(bytes).await?,
        };
        self.unlisted.set(Some(made));
        // IMPORTANT: a slot is listed before it is used, so that it is missed when it is gone.
        self.list_slots(Some(made)).await?;
        let no = SlotNo(made.no);
        let file = open_slot(&self.disk, no, self.config.sync).await?;
        let slot = Slot {
            no,
            use_: SlotUse::Spare,
            bytes: made.bytes,
            file: Some(file),
            is_tainted: false,
            salt: 0,
            move_id: 0,
            end: 0,
            last_lsn: None,
        };
        self.slots.borrow_mut().push(slot);
        self.unlisted.set(None);
        Ok(no)
    }

    /// Makes a slot where there is room for it.
    async fn make_slot(&self, bytes: u64) -> io::Result<ListedSlot> {
        let slots_max = self.config.slots_max;
        let no = self.slots.borrow().next_no();
        if slots_max > 0 && no.0 >= slots_max {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        let space = self.disk.space().await?;
        if space.free_bytes < bytes + self.room_to_leave() {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        if !self.has_inodes(space) {
            return Err(no_inode());
        }
        let result = create_slot(&self.disk, no, bytes, self.fill_pace()).await;
        if let Err(error) = result {
            let _ = self.disk.remove(&no.temp_name()).await;
            return Err(error);
        }
        Ok(ListedSlot { no: no.0, bytes })
    }
}

impl<D: Disk> Inner<D> {
    /// Writes the list anew, while no slot is being made: that writes it too.
    async fn list_again(&self) -> io::Result<()> {
        let is_free = || !self.is_preparing.replace(true);
        self.progress.until(|| is_free().then_some(())).await;
        let _preparing = Preparing(self);
        self.list_slots(None).await
    }

    /// Writes down which slots there are, with one that is new.
    async fn list_slots(&self, new: Option<ListedSlot>) -> io::Result<()> {
        let mut slots = self.slots.borrow().listed();
        slots.extend(new);
        slots.sort_unstable_by_key(|slot| slot.no);
        let store = (self.config.store_uuid, self.config.shard);
        list::write(&self.disk, store, &slots).await?;
        self.is_list_due.set(false);
        Ok(())
    }
}

/// Opens a slot for writing in the way that groups are synced.
pub(crate) async fn open_slot<D: Disk>(
    disk: &D,
    no: SlotNo,
    mode: SyncMode,
) -> io::Result<D::File> {
    match mode {
        SyncMode::Fdatasync => disk.open(&no.file_name()).await,
        SyncMode::Dsync => disk.reopen_dsync(&no.file_name()).await,
    }
}

/// Writes a slot full of zeros, syncs it, and only then gives it its name.
pub(crate) async fn create_slot<D: Disk>(
    disk: &D,
    no: SlotNo,
    bytes: u64,
    pace: impl AsyncFnMut(u64) -> usize,
) -> io::Result<()> {
    let temp = no.temp_name();
    let file = create(disk, &temp).await?;
    let filled = fill(disk, &file, 0..bytes, pace).await;
    mutations::point("slot.filled");
    // IMPORTANT: content → name → directory; a slot that has its name is whole.
    let synced = match filled {
        Ok(()) => disk.sync_data(&file).await,
        Err(error) => Err(error),
    };
    disk.close(file).await;
    synced?;
    disk.rename(&temp, &no.file_name()).await?;
    mutations::point("slot.renamed");
    disk.sync_dir().await
}
