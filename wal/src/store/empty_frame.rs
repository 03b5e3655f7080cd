//! Writes an empty frame on an idle shard, to record that the last groups are durable.
//!
//! Each frame records, or *claims*, the durable LSN at the time it is written. Without a later frame, damage
//! to the last groups would look like a torn write, and they would be dropped silently. An empty frame needs
//! no claim itself.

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
        let writer = self.writer.borrow();
        writer.recorded_durable >= writer.last_with_records
    }

    /// Starts the idle timer if some group is not yet recorded as durable and no timer is running.
    pub(crate) fn start_idle_timer(self: &Rc<Self>) {
        let mut writer = self.writer.borrow_mut();
        if writer.has_idle_timer || writer.recorded_durable >= writer.last_with_records {
            return;
        }
        writer.has_idle_timer = true;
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
            if writer.recorded_durable >= writer.last_with_records {
                return true;
            }
            if writer.pipeline.inflight() > 0
                || writer.pipeline.durable() < writer.last_with_records
            {
                return false;
            }
        }
        self.submit_empty_frame()
    }

    /// Writes an empty frame if that lets a full shard free a slot. After an open or a fence, the WAL ends
    /// in the previous segment until a group is written, and an empty shard that refuses hooks writes none.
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

/// Submits an empty frame if the store is open and idle. Returns whether it has.
pub fn write_empty_frame<D: Disk>(store: &Store<D>) -> bool {
    let inner = &store.inner;
    let is_idle = inner.writer.borrow().pipeline.inflight() == 0;
    is_idle && !inner.is_closed.get() && inner.submit_empty_frame()
}

/// All frames after this LSN are empty.
pub fn last_record_lsn<D: Disk>(store: &Store<D>) -> Lsn {
    store.inner.writer.borrow().last_with_records
}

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
            inner.writer.borrow_mut().has_idle_timer = false;
            return;
        }
    }
}
