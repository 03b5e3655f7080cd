//! Writes an empty frame on an idle shard, so that its last groups are recorded as durable.
//!
//! Each frame records the LSN that was durable when it was written. Suppose that frame 42 is acknowledged, and no
//! further hook arrives. If the disk then damaged frame 42, an open would take that for an interrupted write, and drop
//! the frame silently. An empty frame 43 that records 42 prevents this. [`crate::writer::recorded`] has the state.
//!
//! Runs on the shard's core.

use std::rc::{Rc, Weak};
use std::time::Duration;

use super::Store;
use super::inner::OpenStore;
use super::submit::Purpose;
use crate::disk::Disk;
use crate::error::Refusal;
use crate::host::TaskClass;
use crate::ids::Lsn;

impl<D: Disk> OpenStore<D> {
    /// Whether every frame that has records is recorded as durable on disk.
    pub(crate) fn is_recorded_durable(&self) -> bool {
        !self.writer.borrow().recorded.needs_frame()
    }

    /// Starts the timer for an empty frame if some group is not yet recorded as durable and no timer is running.
    pub(crate) fn start_idle_timer(self: &Rc<Self>) {
        let mut writer = self.writer.borrow_mut();
        if !writer.recorded.take_idle_timer() {
            return;
        }
        let applied = writer.pipeline.applied();
        drop(writer);
        let task = record_durable_when_idle(
            Rc::downgrade(self),
            self.idle_interval(),
            applied,
            Rc::clone(&self.host),
        );
        self.host.spawn(TaskClass::Maintenance, Box::pin(task));
    }

    fn idle_interval(&self) -> Duration {
        Duration::from_millis(self.config.idle_claim_ms.max(1))
    }

    /// Submits an empty frame if the last groups are durable but not yet recorded as such. Returns true if it
    /// was submitted or is not needed.
    pub(crate) fn record_durable_now(self: &Rc<Self>) -> bool {
        {
            let writer = self.writer.borrow();
            if !writer.recorded.needs_frame() {
                return true;
            }
            if writer.pipeline.inflight() > 0
                || writer.pipeline.durable() < writer.recorded.last_with_records()
            {
                return false;
            }
        }
        self.submit_empty_frame()
    }

    /// Writes an empty frame if that lets a shard that is out of space free a slot. After an open or a fence, the
    /// last durable group is in the previous segment, whose slot cannot be reused until a group is written to the
    /// new one, because the WAL still ends there. A shard that refuses hooks and has none to deliver would never
    /// write that group.
    pub(super) fn leave_previous_segment(self: &Rc<Self>) {
        let writer = self.writer.borrow();
        let end = writer.durable_end.segment;
        let is_held = end != writer.current.segment
            && writer.pipeline.inflight() == 0
            && self.slots.borrow().of_segment(end).is_some();
        drop(writer);
        if is_held && self.admit() == Err(Refusal::Full) {
            self.submit_empty_frame();
        }
    }

    fn submit_empty_frame(self: &Rc<Self>) -> bool {
        match self.begin(0, 0, Purpose::EmptyFrame) {
            Some(group) => {
                self.submit(group, true);
                true
            }
            None => false,
        }
    }
}

impl<D: Disk> Store<D> {
    /// All frames after this LSN are empty.
    pub fn last_record_lsn(&self) -> Lsn {
        self.inner.writer.borrow().recorded.last_with_records()
    }

    /// Submits an empty frame if the store is open and idle. Returns whether it has.
    pub fn write_empty_frame(&self) -> bool {
        let inner = &self.inner;
        let is_idle = inner.writer.borrow().pipeline.inflight() == 0;
        is_idle && !inner.is_closed.get() && inner.submit_empty_frame()
    }
}

/// Writes the empty frame once no group has been submitted for a whole `pause`. After a fence, the new segment
/// starts the timer again.
async fn record_durable_when_idle<D: Disk>(
    weak: Weak<OpenStore<D>>,
    pause: Duration,
    mut applied: Lsn,
    host: Rc<dyn crate::host::Host>,
) {
    loop {
        host.sleep(pause).await;
        let Some(inner) = weak.upgrade() else { return };
        let now = inner.writer.borrow().pipeline.applied();
        let is_idle = now == applied;
        applied = now;
        let is_frozen = inner.writer.borrow().pipeline.is_frozen();
        if inner.is_closed.get() || is_frozen || is_idle && inner.record_durable_now() {
            inner.writer.borrow_mut().recorded.idle_timer_ended();
            return;
        }
    }
}
