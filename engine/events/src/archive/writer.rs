//! Chooses the encoder for the hooks of a core.
//!
//! Each core has an encoder, but the cores of a group use the first one for as long as it keeps up. A low rate
//! thus gives few and large objects. Memory is limited to one queue for the group, the open objects and one
//! object per uploader. While uploads fail the queue fills up, and further hooks wait in the WAL.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use ankusa_limits::budget::Headroom;

use super::encoder::Queue;
use super::feeder::{Batch, Outlet};
use super::uploader::Uploaders;
use crate::archive::LastUploadError;

/// How many cores share a queue limit and their uploaders.
pub(super) const GROUP_CORES: usize = 4;
/// The limit on batches that wait for the encoders of a group. Each core may exceed it by one batch.
const QUEUE_BYTES_MAX: usize = 12 << 20;
/// With this much waiting, the first encoder does not keep up.
const BEHIND_BYTES: usize = QUEUE_BYTES_MAX / 3;

/// The threads of a group of cores.
pub(super) struct Group {
    /// The queue of each core's encoder.
    pub(super) encoders: Vec<Queue>,
    pub(super) uploaders: Uploaders,
    pub(super) headroom: Arc<Headroom>,
    /// About the most memory that an open object takes.
    pub(super) object_bytes: u64,
}

/// A core's handle to its group.
#[derive(Clone)]
pub(super) struct Writer {
    group: Arc<Group>,
    /// The index of the core's own encoder.
    own: usize,
}

impl Group {
    /// The handles of its cores. The threads end when all of them are dropped.
    pub(super) fn into_writers(self) -> impl Iterator<Item = Writer> {
        assert!((1..=GROUP_CORES).contains(&self.encoders.len()));
        let group = Arc::new(self);
        (0..group.encoders.len()).map(move |own| Writer {
            group: Arc::clone(&group),
            own,
        })
    }

    /// Whether another encoder would help, and there is memory for its object.
    fn needs_encoder(&self) -> bool {
        self.encoders[0].bytes() >= BEHIND_BYTES
            && !self.uploaders.are_all_busy()
            && self.headroom.check_memory(self.object_bytes).is_ok()
    }
}

impl Writer {
    pub(super) fn last_error(&self) -> &LastUploadError {
        &self.group.uploaders.last_error
    }

    /// Writes the open objects without waiting for `archive.roll_ms`.
    pub(super) fn flush(&self) {
        self.group.encoders[0].flush();
        self.group.encoders[self.own].flush();
    }
}

impl Outlet for Writer {
    fn has_room(&self) -> bool {
        self.group.encoders.iter().map(Queue::bytes).sum::<usize>() < QUEUE_BYTES_MAX
    }

    /// Sends a batch to the group's first encoder, or to the core's own if the first does not keep up. The core returns
    /// to the first only after its own has caught up and written its open objects, so that its later hooks are not
    /// stored before its earlier ones.
    fn send(&self, batch: Batch) {
        let own = &self.group.encoders[self.own];
        if own.is_active() || self.group.needs_encoder() {
            own.send(batch);
        } else {
            self.group.encoders[0].send(batch);
        }
    }
}
