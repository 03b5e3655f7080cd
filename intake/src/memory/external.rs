//! Lets another crate store the records of a [`MemoryPublisher`](super::MemoryPublisher).
//!
//! The engine's released list of adapters cannot grow, so it also carries such a log in a
//! [`MemoryLog`]. That handle has no files, and answers its own requests with `Closed`.

use std::any::Any;
use std::sync::Arc;

use super::worker::{Mailbox, Record, Shared};
use super::{Closer, MemoryLog};
use crate::ask::lock;
use crate::attempts::Key;
use crate::log::Failure;

/// A log that stores published records.
pub trait Appender: Any + Send + Sync {
    /// Queues the records without blocking. Each must be passed to [`Queued::answer`].
    fn append(&self, records: Vec<Queued>);
}

/// A published record that has no result yet.
pub struct Queued(pub(super) Arc<Mailbox>, pub(super) Key, pub(super) Record);

impl Queued {
    /// The header values in the order of [`header_names`].
    pub fn headers(&self) -> impl Iterator<Item = &[u8]> {
        self.2.headers.iter().map(|(_, value)| value)
    }

    /// The encoded hook.
    pub fn value(&self) -> &[u8] {
        &self.2.value
    }

    /// Confirms the records at consecutive positions from `first` on, or fails them.
    pub fn answer(records: &[Queued], first: Result<u64, Failure>) {
        for (at, Queued(mailbox, key, _)) in (0..).zip(records) {
            lock(&mailbox.answers).push_back((*key, first.map(|first| Some(first + at))));
        }
        records.iter().for_each(|record| record.0.waker.wake());
    }
}

/// The names of a record's headers. A record can end before the last.
pub fn header_names<'a>() -> impl Iterator<Item = &'a str> {
    let names: [&'a str; crate::record::HEADERS] = crate::record::NAMES;
    names.into_iter().chain([crate::record::sinks::NAME])
}

/// A handle whose publishers pass their records to `log`.
pub fn wrap(log: Arc<dyn Appender>) -> MemoryLog {
    let shared = Arc::new(Shared::default());
    shared.close();
    MemoryLog {
        ready: Arc::default(),
        unclean: Arc::default(),
        dir: Default::default(),
        _closer: Arc::new(Closer(Arc::clone(&shared), None)),
        shared,
        external: Some(log),
    }
}

/// Reverses [`wrap`].
pub fn wrapped<T: Appender>(handle: &MemoryLog) -> Option<&T> {
    let log: &dyn Any = handle.external.as_deref()?;
    log.downcast_ref()
}
