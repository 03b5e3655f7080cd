//! The housekeeping task of a shard. It monitors free space, starts checkpoints and relocations, and deletes surplus
//! slots. It keeps one *spare* slot ready for the next segment, and one more empty slot, because each open starts a new
//! segment. `has_spare` is true only if both exist.
//!
//! A slot is *free* if its segment is no longer needed, and *suspect* if a write or sync of it has failed. A
//! suspect slot is reused only with a new file descriptor, and after a test write, the *probe*. The *slot list*,
//! `slots.list`, names all slots, so that an open detects a missing file. The shard also keeps a *reserve*:
//! placeholder files that hold space and inodes for its next checkpoint.
//!
//! The task ends when the store is closed or its last handle is dropped. It retries a failed step after a
//! pause. If no slot can be prepared, the store refuses hooks but does not fail.
//!
//! Runs on the shard's core.

use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::fill::fill;
use super::inner::OpenStore;
use super::reserve::FILES_HELD;
use super::shrink::Demand;
use crate::config::SyncMode;
use crate::disk::{BLOCK_BYTES, Disk, Space, create, no_inode};
use crate::host::TaskClass;
use crate::mutations;
use crate::slots::{ListedSlot, Slot, SlotNo, SlotUse, list};
use crate::writer::io::write_all;

/// The interval between checks of the free disk space.
pub(crate) const SPACE_EVERY: Duration = Duration::from_secs(1);

/// With this many reusable slots, a shard accepts hooks regardless of free disk space: one slot is for new
/// hooks, and one for the delivery results that will free the other slots. A slot is *reusable* if it is empty,
/// has the full size and is not the one kept for the next open.
const REUSABLE_ENOUGH: u32 = 2;

/// Starts the housekeeping task.
pub(crate) fn start<D: Disk>(inner: &Rc<OpenStore<D>>) {
    let weak = Rc::downgrade(inner);
    inner
        .host
        .spawn(TaskClass::Maintenance, Box::pin(run(weak)));
}

async fn run<D: Disk>(weak: Weak<OpenStore<D>>) {
    let mut demand = Demand::default();
    loop {
        let Some(inner) = weak.upgrade() else { return };
        if inner.is_closed.get() {
            return;
        }
        inner.is_housekeeping.set(true);
        inner.check_free_space().await;
        // A shard that is out of space may have to write an empty frame before it can free its last segment.
        inner.leave_previous_segment();
        let has_surplus = inner.shrink(&mut demand).await;
        inner.checkpoint_if_due(has_surplus);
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
        let is_first_failure = inner.supply.borrow_mut().attempted(failed);
        if is_first_failure {
            // Hooks may be waiting for this slot.
            inner.wake_ready();
        }
        let is_list_due = inner.supply.borrow().is_list_due();
        if is_list_due {
            inner.free_reserve_if_needed().await;
            if let Err(error) = inner.rewrite_slot_list().await {
                tracing::warn!(shard = %inner.config.shard, %error, "cannot add a slot to the slot list");
            }
        }
        inner.reserve_for_checkpoint().await;
        inner.is_housekeeping.set(false);
        inner.progress.signal();
        let (host, signal, pause) = (
            Rc::clone(&inner.host),
            Rc::clone(&inner.housekeeping),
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

/// Holds the lock that lets only one task create, prepare or delete a slot. Dropping it releases the lock.
pub(super) struct Preparing<'a, D: Disk>(&'a OpenStore<D>);

impl<D: Disk> Drop for Preparing<'_, D> {
    fn drop(&mut self) {
        self.0.supply.borrow_mut().unlock();
        self.0.progress.signal();
    }
}

impl<D: Disk> OpenStore<D> {
    async fn check_free_space(&self) {
        match self.disk.space().await {
            Ok(space) => {
                self.writer.borrow_mut().stats.free_bytes = space.free_bytes;
                let is_short = self.is_short(space);
                self.supply.borrow_mut().measured_space(is_short);
            }
            Err(error) => {
                tracing::warn!(shard = %self.config.shard, %error, "cannot determine free disk space");
            }
        }
    }

    /// Whether the remaining space must be kept for delivery results and checkpoints.
    ///
    /// A shard keeps some unused slots, so a reusable slot counts as free space. Otherwise a store that was full
    /// once would stay full even after all its hooks were delivered. Space that checkpoints need does not
    /// count, and no free space counts if there are too few inodes.
    fn is_short(&self, space: Space) -> bool {
        let slots = self.slots.borrow();
        let (reusable, reusable_bytes) = slots.reusable(self.config.segment_bytes);
        let for_slots = match self.has_inodes(space) {
            true => space.free_bytes.saturating_sub(self.checkpoint_room()),
            false => 0,
        };
        // A shard with only a few slots may never have `REUSABLE_ENOUGH` reusable ones, even after all its hooks
        // are delivered, so require fewer.
        let enough = REUSABLE_ENOUGH.min(slots.count().saturating_sub(2)).max(1);
        for_slots + reusable_bytes < self.config.min_free_bytes && reusable < enough
    }

    /// Waits until no other task creates, prepares or deletes a slot.
    pub(super) async fn lock_slots(&self) -> Preparing<'_, D> {
        let is_free = || self.supply.borrow_mut().try_lock();
        self.progress.until(|| is_free().then_some(())).await;
        Preparing(self)
    }

    /// Prepares one spare slot: a free one, a suspect one that passes a probe write, or a new one.
    pub(crate) async fn prepare_slot(&self) -> io::Result<SlotNo> {
        let _preparing = self.lock_slots().await;
        let next = self.slots.borrow().to_prepare();
        let ready = match next {
            Some((no, was)) => Ok(self.reuse_slot(no, was).await?),
            None => self.create_slot(self.config.segment_bytes).await,
        };
        // Allow the slot that failed last to be tried again. If no new slot can be created, it is the only
        // one left.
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
        let readied = self.probe_and_extend(no, &file, is_suspect).await;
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
                self.supply.borrow_mut().list_outdated();
            }
            slot.use_ = SlotUse::Spare;
            slot.is_tainted = false;
        }
        Ok(no)
    }

    /// Marks a slot as suspect after preparing it failed. Other slots are tried first, and this one later
    /// with a new descriptor.
    fn give_up(&self, no: SlotNo) {
        let mut slots = self.slots.borrow_mut();
        slots.abandon(no);
        if let Some(slot) = slots.get_mut(no) {
            slot.file = None;
        }
    }

    /// Probes a suspect slot, and extends a short one to the segment size with synced zeros. A slot is short
    /// if it was truncated or created with a smaller setting. Returns the slot's length.
    async fn probe_and_extend(
        &self,
        no: SlotNo,
        file: &D::File,
        is_suspect: bool,
    ) -> io::Result<u64> {
        if is_suspect {
            self.probe(file).await?;
        }
        let have = self.slots.borrow().get(no).map_or(0, |slot| slot.bytes);
        let wanted = self.config.segment_bytes;
        if have >= wanted {
            return Ok(have);
        }
        let space = self.disk.space().await?;
        if space.free_bytes < wanted - have + self.free_bytes_required() {
            // As with a new slot, extending this one must not use the space that checkpoints need.
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        fill(&self.disk, file, have..wanted, self.fill_pace()).await?;
        self.disk.sync_in_background(file).await?;
        Ok(wanted)
    }

    /// Overwrites the slot's first block, the segment header, with zeros and syncs, to check that the file is
    /// writable again.
    pub(super) async fn probe(&self, file: &D::File) -> io::Result<()> {
        let mut block = self.disk.alloc(BLOCK_BYTES);
        block.as_mut().fill(0);
        write_all(&self.disk, file, Rc::new(block), 0).await?;
        self.disk.sync_in_background(file).await
    }

    /// The free space that creating a slot must leave.
    ///
    /// It covers the checkpoints of all shards, without which a full store could never free a slot. Once this
    /// shard has a slot for its next open, it also covers one for each other shard. Ending a fence and a clean
    /// shutdown may use this space, because neither can finish without a slot.
    fn free_bytes_required(&self) -> u64 {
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

    /// Whether there are enough inodes to create a slot and rewrite the slot list, and still leave enough for
    /// the checkpoints and one slot of every shard. Inodes that this shard has reserved count as free.
    fn has_inodes(&self, space: Space) -> bool {
        const SLOT: u64 = 2;
        let is_last_resort = self.is_fencing.get() || self.is_closed.get();
        let shards = match is_last_resort {
            true => 0,
            false => u64::from(self.config.shards_on_disk.max(1)),
        };
        let free = space.free_files.saturating_add(self.reserve.files() as u64);
        free >= SLOT + shards * (FILES_HELD as u64 + SLOT)
    }

    async fn create_slot(&self, bytes: u64) -> io::Result<SlotNo> {
        let unlisted = self.supply.borrow().unlisted();
        let made = match unlisted {
            Some(made) => made,
            None => self.make_slot(bytes).await?,
        };
        self.supply.borrow_mut().created(made);
        // IMPORTANT: list the slot before using it, so that the loss of its file is always detected.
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
            omitted_by: 0,
        };
        self.slots.borrow_mut().push(slot);
        self.supply.borrow_mut().adopted();
        Ok(no)
    }

    /// Creates a slot file, unless `slots_max`, free space or free inodes forbid it.
    async fn make_slot(&self, bytes: u64) -> io::Result<ListedSlot> {
        let slots_max = self.config.slots_max;
        let no = self.slots.borrow().next_no();
        if slots_max > 0 && no.0 >= slots_max {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        let space = self.disk.space().await?;
        if space.free_bytes < bytes + self.free_bytes_required() {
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
        self.writer.borrow_mut().stats.free_bytes = space.free_bytes - bytes;
        self.slots.borrow_mut().note_zeroed(no);
        Ok(ListedSlot { no: no.0, bytes })
    }
}

impl<D: Disk> OpenStore<D> {
    /// Rewrites the slot list. It waits until no slot is being prepared, because that also writes the list.
    async fn rewrite_slot_list(&self) -> io::Result<()> {
        let _preparing = self.lock_slots().await;
        self.list_slots(None).await
    }

    /// Writes the slot list with all existing slots and, if given, a new one.
    pub(super) async fn list_slots(&self, new: Option<ListedSlot>) -> io::Result<()> {
        let mut slots = self.slots.borrow().listed();
        slots.extend(new);
        slots.sort_unstable_by_key(|slot| slot.no);
        let store = (self.config.store_uuid, self.config.shard);
        list::write(&self.disk, store, &slots).await?;
        self.supply.borrow_mut().list_written();
        Ok(())
    }
}

/// Opens a slot for writing, with `O_DSYNC` if the sync mode requires it.
pub(crate) async fn open_slot<D: Disk>(
    disk: &D,
    no: SlotNo,
    mode: SyncMode,
) -> io::Result<D::File> {
    match mode {
        SyncMode::Dsync if !crate::planted!(SkipDsync) => disk.reopen_dsync(&no.file_name()).await,
        SyncMode::Dsync | SyncMode::Fdatasync => disk.open(&no.file_name()).await,
    }
}

/// Creates a slot: fills a temporary file with zeros, syncs it, and only then renames it.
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
    // IMPORTANT: sync the content, rename, then sync the directory, so that a `.wal` file is always complete.
    let synced = match filled {
        Ok(()) => disk.sync_in_background(&file).await,
        Err(error) => Err(error),
    };
    disk.close(file).await;
    synced?;
    disk.rename(&temp, &no.file_name()).await?;
    mutations::point("slot.renamed");
    disk.sync_dir().await
}
