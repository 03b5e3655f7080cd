//! Writes and syncs one group, and then advances the durable LSN or fences the shard.
//!
//! Each group has its own task, so several can be in flight. Two rules must hold: a group counts as durable only
//! after its sync and those of all earlier groups have succeeded, and no further write or sync is issued on a
//! segment after one has failed.
//!
//! Suppose that groups 43 and 44 are in flight:
//!
//! 1. The sync of 43 fails. The durable LSN freezes at 42, and both groups are removed from the index at once.
//! 2. The write of 44 ends. Its task sees the fence, and does not sync.
//! 3. Now no I/O is in flight, so `fence` starts a new segment.
//!
//! The store's *queue* has the records that wait for a group, such as delivery results. `planted!` switches
//! on a planted bug, and is false in a release build.
//!
//! Runs on the shard's core.

use std::io;
use std::rc::Rc;

use super::fence;
use super::inner::{Applied, OpenStore};
use crate::disk::{Disk, IO_BYTES_MAX};
use crate::host::TaskClass;
use crate::ids::Lsn;
use crate::record::Record;
use crate::writer::cache::GroupBytes;
use crate::writer::io::{piece, sync, write_all};
use crate::writer::pipeline::{Pipeline, Step};
use crate::{mutations, planted};

/// The data and file position for writing one group.
pub(crate) struct GroupIo<D: Disk> {
    pub(crate) lsn: Lsn,
    pub(crate) file: D::File,
    /// The bytes to write, including the segment header if it is due.
    pub(crate) bytes: GroupBytes<D>,
    pub(crate) pos: u64,
    pub(crate) started_us: u64,
}

/// Writes and syncs a group, then processes the result. This task is never cancelled, because its write would
/// continue, and the group would never get an outcome.
pub(crate) async fn run_group<D: Disk>(inner: Rc<OpenStore<D>>, io: GroupIo<D>) {
    if planted!(AckBeforeWrite) {
        // With this planted bug, the engine has already acknowledged the hooks. Without a pause, the responses and
        // the write reach the kernel together, and a test's kill rarely falls between them.
        inner.host.sleep(std::time::Duration::from_millis(50)).await;
        inner.finish_group(io.lsn, Ok(()), io.started_us);
        let _ = write_and_sync(&inner, &io).await;
        return;
    }
    if planted!(AckBeforeSync) {
        let written = write(&inner, &io).await;
        let is_written = written.is_ok();
        inner.finish_group(io.lsn, written, io.started_us);
        if is_written {
            let _ = sync(&inner.disk, &io.file, inner.config.sync).await;
        }
        return;
    }
    let result = write_and_sync(&inner, &io).await;
    inner.finish_group(io.lsn, result, io.started_us);
}

async fn write_and_sync<D: Disk>(inner: &OpenStore<D>, io: &GroupIo<D>) -> io::Result<()> {
    write(inner, io).await?;
    inner.check_not_frozen()?;
    if planted!(SkipSyncOfTwo) && inner.is_behind_another(io.lsn) {
        return Ok(());
    }
    sync(&inner.disk, &io.file, inner.config.sync).await
}

async fn write<D: Disk>(inner: &OpenStore<D>, io: &GroupIo<D>) -> io::Result<()> {
    match &io.bytes {
        GroupBytes::Aligned(buf, _) => {
            inner.check_not_frozen()?;
            write_all(&inner.disk, &io.file, Rc::clone(buf), io.pos).await?;
        }
        GroupBytes::Large(bytes, _) => write_large(inner, io, bytes).await?,
    }
    if io.pos == 0 {
        mutations::point("segment.header_written");
    }
    Ok(())
}

async fn write_large<D: Disk>(
    inner: &OpenStore<D>,
    io: &GroupIo<D>,
    bytes: &[u8],
) -> io::Result<()> {
    let mut pos = io.pos;
    for bytes in bytes.chunks(IO_BYTES_MAX) {
        inner.check_not_frozen()?;
        // Copy one piece at a time. Copying the whole group at once would stall the core.
        let buf = piece(&inner.disk, bytes);
        write_all(&inner.disk, &io.file, buf, pos).await?;
        pos += bytes.len() as u64;
    }
    Ok(())
}

impl<D: Disk> OpenStore<D> {
    /// Fails if the shard is fenced. No write or sync may be issued on a segment after one has failed.
    fn check_not_frozen(&self) -> io::Result<()> {
        if self.writer.borrow().pipeline.is_frozen() && !planted!(RetryFailedSync) {
            return Err(io::Error::other(
                "the shard was fenced during the operation",
            ));
        }
        Ok(())
    }

    /// Whether an earlier group is not yet durable. The planted bug `skip_sync_of_two` then wrongly relies on that
    /// group's sync.
    fn is_behind_another(&self, lsn: Lsn) -> bool {
        lsn > self.writer.borrow().pipeline.durable().next()
    }

    /// Processes the result of a group's write and sync: advances the durable LSN, or fences the shard.
    fn finish_group(self: &Rc<Self>, lsn: Lsn, result: io::Result<()>, started_us: u64) {
        let took_us = self.host.mono_us().saturating_sub(started_us);
        let mut writer = self.writer.borrow_mut();
        writer.stats.last_group_us = took_us;
        if let Err(error) = &result {
            writer.stats.io_failures += 1;
            tracing::error!(shard = %self.config.shard, %lsn, %error, "group write or sync failed");
        }
        let step = writer.pipeline.complete(lsn, result.is_ok());
        if let Step::Durable(durable) = step {
            while writer
                .applied
                .front()
                .is_some_and(|group| group.lsn <= durable)
            {
                let Some(mut group) = writer.applied.pop_front() else {
                    break;
                };
                writer.spare.keep_records(std::mem::take(&mut group.others));
                writer.durable_end = group.end;
                writer.recorded.recorded(group.recorded_durable, durable);
                writer.last_durable = Some(group);
            }
            assert_eq!(writer.durable_end.lsn, durable);
            writer.cache.trim(durable, self.state.borrow().finished());
        }
        drop(writer);
        match step {
            Step::Waiting => {}
            Step::Durable(durable) => {
                let mut state = self.state.borrow_mut();
                state.settle(durable);
                // The dedupe keys of durable groups may now be written to their own files.
                state.move_dedupe_ready(&mut self.maintenance.borrow_mut().dedupe_rows);
                drop(state);
                self.wake_settled();
                self.start_idle_timer();
            }
            Step::Froze { durable } => {
                self.undo(durable);
                self.wake_settled();
            }
        }
        let writer = self.writer.borrow();
        let is_fence_due = writer.pipeline.is_frozen() && writer.pipeline.inflight() == 0;
        drop(writer);
        if is_fence_due && !self.is_fencing.replace(true) {
            self.host
                .spawn(TaskClass::Commit, Box::pin(fence::recover(Rc::clone(self))));
        }
        self.wake_ready();
        self.progress.signal();
    }

    /// Rolls back the hooks of all groups above the frozen durable LSN, and returns their other records to
    /// the queue. Groups up to that LSN are not affected.
    fn undo(self: &Rc<Self>, durable: Lsn) {
        let mut writer = self.writer.borrow_mut();
        let mut state = self.state.borrow_mut();
        writer.stats.fences += 1;
        let undone = state.undo_above(durable);
        tracing::error!(
            shard = %self.config.shard, %durable, applied = %writer.pipeline.applied(),
            hooks_undone = undone.len(), "fenced after a failed write or sync"
        );
        writer.recorded.rolled_back(durable);
        let groups: Vec<Applied> = writer.applied.drain(..).collect();
        let mut rewritten = Vec::new();
        for group in groups.into_iter().rev() {
            assert!(group.lsn > durable, "a durable group in the undo set");
            for before in group.before.iter().rev() {
                if state.apply_in_steps(before, durable) {
                    self.free_confirmed_hooks();
                }
            }
            for record in group.others.into_iter().rev() {
                if let Record::Resequenced(mark) = &record {
                    state.forget_resequenced(mark);
                } else if is_kept_through_a_fence(&record) {
                    rewritten.push(record);
                }
            }
        }
        rewritten.reverse();
        writer.queue.put_back_fenced(rewritten);
        // Only the planted bug `undo_at_mark` takes this branch.
        if Pipeline::undo_above(durable) < durable
            && let Some(group) = writer.last_durable.take()
        {
            for seq in group.hooks {
                let gone = Record::Finished {
                    first: seq,
                    last: seq,
                };
                state.apply(&gone, durable);
            }
        }
        writer.cache.drop_above(durable);
    }
}

/// Whether a record of a fenced group is written again. An offset or watermark is restored to its previous value
/// instead, because it may cover hooks that were rolled back. A `Resequenced` record notes that recovery has
/// stored a hook under a new seq. The caller drops such a record before it calls this, because its hook is
/// rolled back too.
fn is_kept_through_a_fence(record: &Record) -> bool {
    !matches!(record, Record::Offset(_) | Record::Watermark(_))
}
