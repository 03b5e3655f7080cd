//! What must confirm a hook before it is acknowledged: the WAL, or the sinks under `wal.type: none`.
//!
//! The pipeline submits every hook to an [`Acceptor`], so its other steps are the same in both cases. Each core has
//! one, and only that core uses it.

use std::rc::Rc;

use ankusa_commit::group::{Commit, Item, LogHalf, NotTaken};
use ankusa_wal::{Disk, Refusal};

/// Delivers hooks without storing them.
pub trait DirectDelivery {
    /// Starts the deliveries of a hook. On `Ok`, the result is passed to `Item::settle` later. The timeout counts
    /// from `since_us`.
    fn submit(self: Rc<Self>, item: Rc<dyn Item>, since_us: u64) -> Result<(), NotTaken>;
}

/// Confirms a hook before it is acknowledged. Its methods behave like those of [`Commit`].
pub enum Acceptor<D: Disk> {
    /// The hook is committed to the core's home shard, and delivered later.
    Wal(Commit<D>),
    /// The hook is not stored. Every sink that wants it must confirm it while the request waits.
    Sinks(Rc<dyn DirectDelivery>),
}

impl<D: Disk> From<Commit<D>> for Acceptor<D> {
    fn from(commit: Commit<D>) -> Acceptor<D> {
        Acceptor::Wal(commit)
    }
}

impl<D: Disk> Acceptor<D> {
    pub(super) fn wal(&self) -> Option<&Commit<D>> {
        match self {
            Acceptor::Wal(commit) => Some(commit),
            Acceptor::Sinks(_) => None,
        }
    }

    pub(super) fn admit(&self) -> Result<(), Refusal> {
        self.wal().map_or(Ok(()), Commit::admit)
    }

    pub(super) fn log(&self) -> Option<&Rc<dyn LogHalf>> {
        self.wal()?.log()
    }

    pub(super) fn submit(&self, item: Rc<dyn Item>, since_us: u64) -> Result<(), NotTaken> {
        match self {
            Acceptor::Wal(commit) => commit.submit(item, since_us),
            Acceptor::Sinks(sinks) => Rc::clone(sinks).submit(item, since_us),
        }
    }
}
