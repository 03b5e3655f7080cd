//! Reads the objects of archived requests for a scan. Blocking.
//!
//! The index of such an object has no times. A scan therefore reads the whole object once to learn the
//! period of each frame, and later pages read only their own frames.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use ankusa_recovery::objects::BackupStore;
use ankusa_ring::lock;

use super::times::time;
use super::trace::id_of;
use crate::archive::ArchiveError;
use crate::archive::layout::{Entry, Period};
use crate::archive::object::Frame;

/// The limit on bytes that are read in addition to a frame.
const READ_AHEAD_MAX: u64 = 4 << 20;
const CACHED_OBJECTS_MAX: usize = 256;

/// The periods of the frames of recently read objects, by path. The content of a path never changes.
#[derive(Default)]
pub(super) struct FramePeriods(Mutex<VecDeque<(String, Arc<[Period]>)>>);

impl FramePeriods {
    pub(super) fn get(&self, path: &str) -> Option<Arc<[Period]>> {
        let all = lock(&self.0);
        let (_, periods) = all.iter().find(|(own, _)| own == path)?;
        Some(Arc::clone(periods))
    }

    pub(super) fn insert(&self, path: &str, periods: Arc<[Period]>) {
        let mut all = lock(&self.0);
        all.push_front((path.into(), periods));
        all.truncate(CACHED_OBJECTS_MAX);
    }
}

/// The period of the lines in `text`. `None` if there are none, or one has no id.
pub(super) fn period_of(text: &str) -> Option<Period> {
    let mut times = text
        .split_terminator('\n')
        .map(|line| id_of(line.as_bytes()).map(time));
    let first = times.next()??;
    times.try_fold(first..=first, |all, ms| {
        Some(ms?.min(*all.start())..=ms?.max(*all.end()))
    })
}

/// An object whose frames are read from the last to the first, with few requests.
pub(crate) struct OpenObject {
    pub(crate) entry: Entry,
    buffer: RefCell<LastRead>,
}

/// The part of an object that the last request has returned.
#[derive(Default)]
struct LastRead {
    offset: u64,
    bytes: Vec<u8>,
}

impl OpenObject {
    pub(crate) fn new(entry: Entry) -> OpenObject {
        let buffer = RefCell::default();
        OpenObject { entry, buffer }
    }

    pub(crate) fn text(
        &self,
        store: &dyn BackupStore,
        frame: &Frame,
    ) -> Result<Vec<u8>, ArchiveError> {
        let (mut buffer, wanted) = (self.buffer.borrow_mut(), frame.bytes());
        let (start, size) = (buffer.offset, buffer.bytes.len() as u64);
        if wanted.start < start || wanted.end > start + size {
            let is_sequential = (start..=start + size).contains(&wanted.end);
            let ahead = if is_sequential {
                (8 * size).min(READ_AHEAD_MAX)
            } else {
                0
            };
            let start = wanted.start.saturating_sub(ahead);
            let size = u32::try_from(wanted.end - start).unwrap_or(u32::MAX);
            *buffer = LastRead {
                offset: start,
                bytes: self.entry.read(store, start, size)?,
            };
        }
        let [from, to] = [wanted.start, wanted.end].map(|at| (at - buffer.offset) as usize);
        self.entry.decompress(frame, &buffer.bytes[from..to])
    }
}
