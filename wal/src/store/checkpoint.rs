//! Takes checkpoints and frees the slots that are no longer needed.
//!
//! Only one checkpoint runs at a time. It gets its final name only once all the state in it is durable, and is
//! discarded if the shard was fenced in the meantime. Two checkpoints are retained. A slot is free when neither of
//! them, and no running backup, needs its segment. A backup says what it needs with a *pin*. A segment is *sealed*
//! when nothing more is appended to it.
//!
//! Dedupe keys are not in the checkpoint. Each is a *dedupe row* in a separate file, a *generation*. A checkpoint
//! first syncs the new rows, and then lists the generations, so that the keys outlive the segments of their hooks.
//!
//! Runs on the shard's core.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::housekeeping::SPACE_EVERY;
use super::inner::OpenStore;
use super::{CheckpointReport, Store};
use crate::checkpoint::{self, CHECKPOINTS_KEPT, SegmentUse, Start, Unnamed};
use crate::disk::Disk;
use crate::error::CheckpointError;
use crate::format::segment::SEGMENT_DATA_OFFSET;
use crate::generation::{Generations, Rows};
use crate::host::TaskClass;
use crate::ids::{Lsn, SegmentId};
use crate::record::DedupeRow;
use crate::relocate::{Needs, may_recycle};
use crate::slots::SlotUse;
use crate::{mutations, planted};

/// When this many dedupe rows are in memory, they are written to a generation.
const DEDUPE_ROWS_MAX: usize = 1 << 16;

/// The minimum WAL volume between two checkpoints that are taken only to reuse slots.
const EARLY_LOG_BYTES: u64 = 64 << 20;

/// The state of a shard's background maintenance.
pub(crate) struct Maintenance<D: Disk> {
    pub(crate) next_number: u64,
    /// The segments and generations that each retained checkpoint needs, newest checkpoint first.
    pub(crate) kept: Vec<Needs>,
    /// The newest checkpoint taken since the open.
    pub(crate) newest: Option<super::backup::Named>,
    pub(crate) is_running: bool,
    /// The number of consecutive checkpoints that freed no slot.
    pub(crate) unproductive: usize,
    /// No automatic checkpoint starts before this time, in monotonic microseconds. See `delay_next_checkpoint`.
    pub(crate) rest_until_us: u64,
    pub(crate) is_relocating: bool,
    /// Segments with unreadable hooks, and the time until which relocation skips them, in monotonic microseconds.
    /// An entry can outlive its segment, but there is at most one per damaged segment.
    pub(crate) suspended_until: BTreeMap<SegmentId, u64>,
    /// Damaged checkpoints that the open skipped. They are removed once a new checkpoint is complete, so that
    /// they do not count among the two that are retained.
    pub(crate) bad_numbers: Vec<u64>,
    /// The dedupe generations, or `None` while a task is using them.
    pub(crate) generations: Option<Generations<D>>,
    /// Dedupe rows of durable groups that have not been passed to the generations yet.
    pub(crate) dedupe_rows: Vec<DedupeRow>,
    /// The dedupe rows found by the open, until the node takes them to fill its table of dedupe keys in memory.
    pub(crate) boot_rows: Option<BootRows<D>>,
    pub(crate) pins: Rc<RefCell<Vec<Option<Needs>>>>,
}

/// The dedupe rows that an open has found.
pub(crate) struct BootRows<D: Disk> {
    pub(crate) in_generations: Rows<D>,
    /// The newer rows, in their order.
    pub(crate) in_wal: Vec<DedupeRow>,
}

/// Keeps the segments of a running backup from being reused, until it is dropped.
#[derive(Debug)]
pub struct Pin {
    pins: Rc<RefCell<Vec<Option<Needs>>>>,
    at: usize,
}

impl Drop for Pin {
    fn drop(&mut self) {
        if let Some(pin) = self.pins.borrow_mut().get_mut(self.at) {
            *pin = None;
        }
    }
}

impl<D: Disk> Store<D> {
    /// Takes a checkpoint, after waiting for any that is in progress. If it fails, the existing checkpoints
    /// remain valid.
    ///
    /// # Cancel safety
    /// Dropping the future leaves a temporary file, which the next checkpoint removes.
    pub async fn checkpoint(&self) -> Result<CheckpointReport, CheckpointError> {
        let inner = &self.inner;
        let is_free = || !inner.maintenance.borrow().is_running;
        inner.progress.until(|| is_free().then_some(())).await;
        inner.checkpoint().await
    }

    /// Describes the dedupe files. Returns `None` once the store is closed.
    pub async fn dedupe_usage(&self) -> Option<crate::generation::DedupeUsage> {
        let mut taken = self.inner.take_generations().await;
        let generations = taken
            .generations
            .as_mut()
            .filter(|_| !self.inner.is_closed.get())?;
        Some(generations.usage().await)
    }

    /// Drops a generation that is no longer appended to, before its rows expire. The file is deleted once no
    /// checkpoint lists it, so this takes a checkpoint: an idle store would otherwise keep every file.
    pub async fn drop_dedupe_file(&self, number: u64) -> Result<(), CheckpointError> {
        match &mut self.inner.take_generations().await.generations {
            Some(generations) if !self.inner.is_closed.get() => generations.retire(number),
            _ => return Ok(()),
        }
        self.checkpoint().await.map(|_| ())
    }

    /// The segments of the WAL, in ascending order.
    pub fn segments(&self) -> Vec<SegmentUse> {
        self.inner.slots.borrow().segments()
    }

    /// Keeps the segments and generations in `needs` until the returned pin is dropped.
    pub fn pin(&self, needs: Needs) -> Pin {
        let pins = Rc::clone(&self.inner.maintenance.borrow().pins);
        let mut list = pins.borrow_mut();
        let free = list.iter().position(Option::is_none);
        let at = free.unwrap_or(list.len());
        match free {
            Some(at) => list[at] = Some(needs),
            None => list.push(Some(needs)),
        }
        drop(list);
        Pin { pins, at }
    }

    /// Returns the dedupe rows found by the open: a reader for the rows in the generations, and the newer
    /// rows from the WAL, in order. Only the first call returns them. The caller tracks later rows itself.
    pub fn take_boot_dedupe(&self) -> Option<(Rows<D>, Vec<DedupeRow>)> {
        let rows = self.inner.maintenance.borrow_mut().boot_rows.take()?;
        Some((rows.in_generations, rows.in_wal))
    }
}

/// A guard that clears `is_running` when a checkpoint completes, fails or is cancelled.
struct Running<'a, D: Disk>(&'a OpenStore<D>);

impl<D: Disk> Drop for Running<'_, D> {
    fn drop(&mut self) {
        self.0.maintenance.borrow_mut().is_running = false;
        self.0.progress.signal();
    }
}

/// A guard for exclusive use of the generations. It puts them back when it is dropped.
struct Taken<'a, D: Disk> {
    store: &'a OpenStore<D>,
    generations: Option<Generations<D>>,
}

impl<D: Disk> Drop for Taken<'_, D> {
    fn drop(&mut self) {
        self.store.maintenance.borrow_mut().generations = self.generations.take();
        self.store.progress.signal();
    }
}

impl<D: Disk> OpenStore<D> {
    /// Starts a checkpoint in any of these cases, unless one is running or automatic checkpoints are delayed:
    ///
    /// - Enough has been written since the last one.
    /// - It may free a slot, and space is short or reusing a slot is cheaper than creating one.
    /// - With `has_surplus`, which says that a checkpoint would let the shard delete slots that it does not need.
    ///
    /// Otherwise it only writes the dedupe rows to a generation, if many are waiting.
    pub(crate) fn checkpoint_if_due(self: &Rc<Self>, has_surplus: bool) {
        let since = self.writer.borrow().since_checkpoint;
        let is_long = since.bytes() >= self.config.checkpoint_log_bytes
            || since.segments() >= self.config.checkpoint_segments;
        // Also wait until the WAL has grown by the size of the last checkpoint. Otherwise, with a large backlog,
        // the checkpoints would write more than the WAL does.
        let spanned_bytes = since
            .bytes()
            .max(u64::from(since.segments()) * self.config.segment_bytes);
        let checkpoint_bytes = self
            .maintenance
            .borrow()
            .newest
            .as_ref()
            .map_or(0, |named| named.bytes);
        let is_long = is_long && spanned_bytes >= checkpoint_bytes;
        let is_short =
            self.supply.borrow().is_short_of_space() || self.supply.borrow().has_failed();
        let is_rested = self.host.mono_us() >= self.maintenance.borrow().rest_until_us;
        let wants_slot = is_short || self.is_reuse_cheaper(since.bytes());
        let is_due =
            is_rested && (is_long || has_surplus || wants_slot && self.dead_segments() > 0);
        let has_rows = self.maintenance.borrow().dedupe_rows.len() >= DEDUPE_ROWS_MAX;
        if self.is_closed.get() || self.maintenance.borrow().is_running || !is_due && !has_rows {
            return;
        }
        let inner = Rc::clone(self);
        let task = async move {
            let result = if is_due {
                let began_us = inner.host.mono_us();
                let taken = inner.checkpoint().await;
                inner.delay_next_checkpoint(taken.as_ref().ok(), began_us);
                taken.map(|_| ())
            } else {
                inner.flush_dedupe().await.map(|_| ())
            };
            if let Err(error) = result {
                tracing::warn!(shard = %inner.config.shard, %error, "checkpoint failed");
            }
            inner.housekeeping.signal();
        };
        self.host.spawn(TaskClass::Maintenance, Box::pin(task));
    }

    /// Whether to take an early checkpoint to reuse slots: a new slot would soon have to be zero-filled, and
    /// a checkpoint is small compared with the `appended` bytes of WAL since the last one.
    fn is_reuse_cheaper(&self, appended: u64) -> bool {
        appended >= EARLY_LOG_BYTES.max(4 * self.next_checkpoint())
            && self.slots.borrow().reusable(self.config.segment_bytes).0 < 2
    }

    /// Delays the next automatic checkpoint after a failure, or after two in a row that freed no slot (freeing
    /// one can take two, because both retained checkpoints must stop needing it). After a failure the delay is
    /// at least ten times the duration of the attempt, because every attempt may fail near its end.
    fn delay_next_checkpoint(&self, taken: Option<&CheckpointReport>, began_us: u64) {
        let mut maintenance = self.maintenance.borrow_mut();
        maintenance.unproductive = match taken {
            Some(report) if report.slots_freed > 0 => 0,
            Some(_) => maintenance.unproductive + 1,
            None => CHECKPOINTS_KEPT,
        };
        if maintenance.unproductive >= CHECKPOINTS_KEPT {
            maintenance.unproductive = 0;
            let now_us = self.host.mono_us();
            let took_us = match taken {
                Some(_) => 0,
                None => now_us.saturating_sub(began_us),
            };
            maintenance.rest_until_us = now_us + (SPACE_EVERY.as_micros() as u64).max(10 * took_us);
        }
    }

    /// The number of *dead* segments: sealed ones without a live hook or a pin. Two checkpoints would free their
    /// slots.
    pub(super) fn dead_segments(&self) -> usize {
        let state = self.state.borrow();
        let maintenance = self.maintenance.borrow();
        let pins = maintenance.pins.borrow();
        let segments = self.slots.borrow().segments();
        let dead = segments.iter().filter(|segment| {
            segment.last_lsn.is_some_and(|last| last <= state.durable())
                && state.live_in(segment.segment).hooks == 0
                && !self.is_end(segment.segment)
                && !pins.iter().flatten().any(|pin| pin.has(segment))
        });
        dead.count()
    }

    /// Whether the segment is being written or has the last durable group. Its slot must not be reused, even if it
    /// has no live hook, because the header of the next segment names it as its predecessor.
    pub(crate) fn is_end(&self, segment: SegmentId) -> bool {
        let writer = self.writer.borrow();
        segment == writer.durable_end.segment || segment == writer.current.segment
    }

    /// Writes the index to a temporary file, renames the file once every group that it reflects is durable, and
    /// then frees what only older checkpoints needed.
    async fn checkpoint(&self) -> Result<CheckpointReport, CheckpointError> {
        let number = {
            let mut maintenance = self.maintenance.borrow_mut();
            if std::mem::replace(&mut maintenance.is_running, true) {
                return Err(CheckpointError::Busy);
            }
            maintenance.next_number += 1;
            maintenance.next_number - 1
        };
        let running = Running(self);
        // On a full disk, this deletes the placeholder files that have kept space for the checkpoint.
        self.free_reserve_if_needed().await;
        let since = self.writer.borrow().since_checkpoint;
        let fences = self.writer.borrow().stats.fences;
        let start = Start {
            store_uuid: self.config.store_uuid,
            shard: self.config.shard,
            number,
            start_lsn: Lsn(0),
            hooks_expected: 0,
            wall_ms: self.host.wall_ms(),
        };
        let rest = async |_: Lsn| {
            let generations = self.flush_dedupe().await?;
            let is_live =
                |segment| self.is_end(segment) || self.state.borrow().live_in(segment).hooks > 0;
            let slots = self.slots.borrow_mut().list_in_checkpoint(is_live);
            Ok((self.durable_segments(), slots, generations))
        };
        let unnamed = checkpoint::write(&self.disk, &*self.host, &self.state, start, rest).await?;
        let bytes = unnamed.bytes();
        self.writer.borrow_mut().stats.checkpoint_bytes += bytes;
        let (start, end) = self.name(unnamed, fences).await?;
        // Reset the count of WAL growth only after the rename, so that a checkpoint that has failed is still due.
        self.writer
            .borrow_mut()
            .since_checkpoint
            .checkpointed(since);
        mutations::point("checkpoint.named");
        self.remove_old_checkpoints().await;
        self.retain(super::backup::Named {
            start,
            end,
            bytes,
            fences,
        });
        let slots_freed = self.recycle();
        drop(running);
        self.housekeeping.signal();
        if slots_freed > 0 {
            self.wake_ready();
        }
        Ok(CheckpointReport {
            lsn: start.start_lsn,
            bytes,
            slots_freed,
        })
    }

    /// Removes the damaged checkpoints and those that are no longer retained. A failure does not fail the new
    /// checkpoint, because `kept`, and not the directory, says which ones are retained.
    async fn remove_old_checkpoints(&self) {
        let damaged = std::mem::take(&mut self.maintenance.borrow_mut().bad_numbers);
        for number in damaged {
            let _ = self.disk.remove(&checkpoint::file_name(number)).await;
        }
        if let Err(error) = checkpoint::prune(&self.disk).await {
            tracing::warn!(shard = %self.config.shard, %error, "cannot remove old checkpoints");
        }
        mutations::point("checkpoint.pruned");
    }

    /// Makes a complete checkpoint the newest one. The segments that only the oldest needed can then be reused.
    fn retain(&self, named: super::backup::Named) {
        self.slots
            .borrow_mut()
            .checkpoint_completed(&named.end.slots);
        let mut maintenance = self.maintenance.borrow_mut();
        let needs = Needs::of(named.start.start_lsn, &named.end);
        maintenance.kept.insert(0, needs);
        maintenance.kept.truncate(CHECKPOINTS_KEPT);
        maintenance.newest = Some(named);
    }

    /// Waits until all the state in the checkpoint is durable, then gives it its final name. `fences` is the
    /// number of fences when the checkpoint began.
    async fn name(
        &self,
        unnamed: Unnamed,
        fences: u64,
    ) -> Result<(Start, checkpoint::End), CheckpointError> {
        let end_lsn = unnamed.end_lsn();
        let durable = self
            .progress
            .until(|| {
                let writer = self.writer.borrow();
                let durable = writer.pipeline.durable();
                let is_over = durable >= end_lsn || writer.stats.fences != fences;
                (is_over || planted!(CheckpointNamedEarly)).then_some(durable)
            })
            .await;
        if durable < end_lsn && !planted!(CheckpointNamedEarly) {
            checkpoint::discard(&self.disk, unnamed).await;
            return Err(CheckpointError::Fenced);
        }
        checkpoint::name(&self.disk, &self.state, durable, unnamed).await
    }

    /// The segments of the WAL, with the current one ending where its durable data ends.
    pub(super) fn durable_segments(&self) -> Vec<SegmentUse> {
        let writer = self.writer.borrow();
        let mut segments = self.slots.borrow().segments();
        for segment in &mut segments {
            if segment.segment == writer.current.segment {
                // IMPORTANT: exclude groups in flight. If they fail, the segment may be abandoned and its
                // slot reused, so no checkpoint may depend on their bytes.
                segment.end = if writer.durable_end.segment == segment.segment {
                    writer.durable_end.offset
                } else {
                    SEGMENT_DATA_OFFSET
                };
            }
        }
        segments
    }

    /// Waits until no other task uses the generations.
    async fn take_generations(&self) -> Taken<'_, D> {
        let take = || self.maintenance.borrow_mut().generations.take();
        Taken {
            store: self,
            generations: Some(self.progress.until(take).await),
        }
    }

    /// Writes the pending dedupe rows to a generation, drops old generations, and returns the list of synced
    /// ones.
    async fn flush_dedupe(&self) -> Result<Vec<checkpoint::GenerationRef>, CheckpointError> {
        let failed = |doing| move |source| CheckpointError::Io { doing, source };
        let mut taken = self.take_generations().await;
        let Some(generations) = &mut taken.generations else {
            unreachable!("given back only when dropped");
        };
        generations.push(std::mem::take(
            &mut self.maintenance.borrow_mut().dedupe_rows,
        ));
        let flushed = generations.flush(&*self.host).await;
        let dropped = generations.drop_expired(self.host.expiry_ms() / 1000).await;
        generations.retire_oldest().await;
        let needs = self.needs();
        let is_listed = |number| needs.iter().any(|needs| needs.has_generation(number));
        let removed = generations.remove_retired(is_listed).await;
        let listing = generations.listing();
        self.count_generations(generations);
        drop(taken);
        flushed.map_err(failed("writing dedupe rows"))?;
        dropped.map_err(failed("removing expired dedupe rows"))?;
        removed.map_err(failed("removing the oldest dedupe rows"))?;
        Ok(listing)
    }

    /// The segments and generations that the retained checkpoints and running backups need.
    fn needs(&self) -> Vec<Needs> {
        let maintenance = self.maintenance.borrow();
        let pins = maintenance.pins.borrow();
        maintenance
            .kept
            .iter()
            .chain(pins.iter().flatten())
            .cloned()
            .collect()
    }

    fn count_generations(&self, generations: &Generations<D>) {
        let stats = &mut self.writer.borrow_mut().stats;
        stats.dedupe_bytes = generations.disk_bytes();
        stats.dedupe_rows_dropped = generations.rows_dropped();
    }

    /// Frees the slots whose segments no retained checkpoint or pin needs, and returns their number.
    fn recycle(&self) -> u32 {
        let state = self.state.borrow();
        let maintenance = self.maintenance.borrow();
        let mut needs = maintenance.kept.clone();
        if needs.len() < CHECKPOINTS_KEPT && !planted!(RecycleEarly) {
            return 0;
        }
        if !needs.is_empty() {
            needs.extend(maintenance.pins.borrow().iter().flatten().cloned());
        }
        let segments = self.slots.borrow().segments();
        let mut freed = 0;
        for segment in segments {
            if self.is_end(segment.segment) || !may_recycle(&segment, &needs, &state) {
                continue;
            }
            let mut slots = self.slots.borrow_mut();
            if let Some(slot) = slots.get_mut(crate::slots::SlotNo(segment.slot)) {
                // A slot whose write or sync has failed must pass a test write before it is reused.
                slot.use_ = if slot.is_tainted {
                    SlotUse::Suspect
                } else {
                    SlotUse::Free
                };
                freed += 1;
            }
        }
        freed
    }
}
