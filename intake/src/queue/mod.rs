//! A publisher for logs whose own thread stores the records: the memory log, and the log in a bucket.

mod publisher;

pub use publisher::QueuePublisher;

use std::sync::Arc;

use crate::ask::lock;
use crate::attempts::Key;
use crate::log::Failure;
use crate::memory::worker::{Mailbox, Record};

/// A log that stores published records.
pub trait Appender: Send + Sync {
    /// Queues the records without blocking. Each must be passed to [`Queued::answer`].
    fn append(&self, records: Vec<Queued>);
}

/// A published record that has no result yet.
pub struct Queued(pub(crate) Arc<Mailbox>, pub(crate) Key, pub(crate) Record);

impl Queued {
    /// What the record's value is.
    pub fn kind(&self) -> crate::Kind {
        self.2.kind
    }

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
