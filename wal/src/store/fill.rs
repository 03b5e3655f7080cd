//! Fills a new slot with zeros while commits go on.
//!
//! A commit's sync waits for the zeros that were written before it. While groups are being written,
//! the fill therefore uses small writes with pauses, as long as the slot will be ready in time. If
//! hooks arrive faster than the disk can fill slots, they wait for the slot.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::Store;
use super::inner::Inner;
use crate::disk::{Disk, IO_BYTES_MAX};
use crate::error::Refusal;
use crate::host::Host;
use crate::writer::io::write_all;

/// Size of a paced write.
const PACED_BYTES: usize = 128 << 10;

/// Pause before a paced write.
const PAUSE: Duration = Duration::from_millis(2);

/// Limit of the zeros in the disk's cache, which the next commit would have to flush.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// After this long without a new group, the fill runs at full speed.
const IDLE_US: u64 = 20_000;

/// Writes zeros over `span`. Before each write but the first, `pace` gets the number of bytes left
/// and returns the size of the write.
pub(super) async fn fill<D: Disk>(
    disk: &D,
    file: &D::File,
    span: Range<u64>,
    mut pace: impl AsyncFnMut(u64) -> usize,
) -> io::Result<()> {
    let (mut pos, mut size) = (span.start, IO_BYTES_MAX);
    let mut synced = pos;
    let mut buffers = std::collections::BTreeMap::new();
    while pos < span.end {
        let bytes = (span.end - pos).min(size as u64);
        let zeros = buffers.entry(bytes).or_insert_with(|| {
            let mut zeros = disk.alloc(bytes as usize);
            zeros.as_mut().fill(0);
            Rc::new(zeros)
        });
        write_all(disk, file, Rc::clone(zeros), pos).await?;
        pos += bytes;
        if pos - synced >= UNSYNCED_BYTES_MAX && pos < span.end {
            disk.sync_in_background(file).await?;
            synced = pos;
        }
        size = pace(span.end - pos).await;
    }
    Ok(())
}

/// The pace of a fill that competes with no commit.
pub(crate) fn unpaced(host: &dyn Host) -> impl AsyncFnMut(u64) -> usize {
    async move |_| {
        host.yield_now().await;
        IO_BYTES_MAX
    }
}

impl<D: Disk> Inner<D> {
    /// The pace of a fill in an open store.
    pub(super) fn fill_pace(&self) -> impl AsyncFnMut(u64) -> usize {
        let mut groups = self.writer.borrow().stats.groups;
        let mut busy_until_us = 0;
        async move |left| {
            let now_us = self.host.mono_us();
            let latest = self.writer.borrow().stats.groups;
            if std::mem::replace(&mut groups, latest) != latest {
                busy_until_us = now_us + IDLE_US;
            }
            if left > 0 && now_us < busy_until_us && self.fill_has_time(left) {
                self.host.sleep(PAUSE).await;
                return PACED_BYTES;
            }
            self.host.yield_now().await;
            IO_BYTES_MAX
        }
    }

    /// Whether a fill with `left` bytes to go is on schedule to end while three eighths of the
    /// current segment are unused. Hooks wait when only a quarter is.
    fn fill_has_time(&self, left: u64) -> bool {
        let current = &self.writer.borrow().current;
        let is_urgent = self.is_fencing.get() || self.is_closed.get() || self.is_slotless.get();
        // Without an empty slot, another fill follows this one.
        !is_urgent
            && self.slots.borrow().has_empty()
            && current.room() as u64 > current.capacity / 8 * 3 + left / 2
    }

    /// Whether hooks need a slot that is being prepared.
    pub(super) fn awaits_slot(&self) -> bool {
        !self.is_slotless.get() && !self.is_closed.get() && self.is_last_room()
    }
}

impl<D: Disk> Store<D> {
    /// Like [`Store::admit`], but also admits hooks that must wait for a new slot. The caller keeps
    /// them queued until [`Store::poll_slot`] is ready.
    pub fn admit_queued(&self) -> Result<(), Refusal> {
        self.inner.admit_with(self.inner.awaits_slot())
    }

    /// Pending while hooks must wait for a slot that is being prepared. False if they need one and
    /// none can be made. Shares its waker with [`Store::poll_ready`].
    pub fn poll_slot(&self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.inner.awaits_slot() {
            self.inner.writer.borrow_mut().ready_waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(!self.inner.is_last_room())
    }
}
