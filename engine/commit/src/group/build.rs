//! Builds a group by encoding queued hooks into the store's buffer. The `Committer` holds the queue. A hook's
//! *envelope* is its encoded request, which is also what the intake log gets.
//!
//! Building a group can take several polls of the commit task. While the limit of groups in flight is reached, new
//! hooks are encoded into the next group, so that it is ready when one of them ends. A large body is copied in
//! steps, with yields in between. In `dual` mode, hooks are published to the intake log as soon as they are
//! encoded. Nothing is applied or written until the group is submitted, and a fence may invalidate it before that.
//!
//! A hook refers to its sinks by number, and must not reach the disk before the *sink name* records that define
//! those numbers. A group takes the queued names when it begins. If another name is queued later, the next hook may
//! need it, so a group that has records takes no further hook.
//!
//! Runs in the commit task on the shard core.

use ankusa_wal::{Disk, GroupBuilder, Host, Seq, Store};

use super::Committer;

/// A hook that may be larger than this is copied in steps of [`STEP_BYTES`].
const LARGE_BYTES: usize = 256 << 10;

/// Bytes copied and checksummed per step, which takes well under 0.1 ms.
const STEP_BYTES: usize = 128 << 10;

/// Bytes encoded between checks of whether the task must yield.
const PAUSE_BYTES: usize = 64 << 10;

/// The space reserved in a group for the watermark and offset, and whether their write was
/// requested. Their values are computed only at submission, because the log may lose records before
/// then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marks {
    pub(super) records: usize,
    pub(super) bytes: usize,
    pub(super) is_due: bool,
}

/// The size and copied prefix of the envelopes that are about to be published.
pub(super) struct NewBytes {
    /// An upper bound on their total size.
    pub(super) most: usize,
    /// The prefix that [`Build::copy_large`] has already copied.
    pub(super) copied: Vec<u8>,
}

/// The number and size of the first records of a group.
#[derive(Clone, Copy)]
struct Prefix {
    records: usize,
    bytes: usize,
}

impl Prefix {
    fn all_of<D: Disk>(builder: &GroupBuilder<D>) -> Prefix {
        Prefix {
            records: builder.records(),
            bytes: builder.bytes(),
        }
    }
}

/// A group that is being built.
pub(super) struct Build<D: Disk> {
    pub(super) builder: GroupBuilder<D>,
    pub(super) marks: Marks,
    /// The start of the group that has been published or needs no publish.
    published: Prefix,
    /// The last hook is large and only partly encoded.
    is_stepping: bool,
    /// The part of the first unpublished hook that has been copied for the log.
    copied: Vec<u8>,
}

impl<D: Disk> Build<D> {
    pub(super) fn new(builder: GroupBuilder<D>, marks: Marks) -> Build<D> {
        Build {
            published: Prefix::all_of(&builder),
            builder,
            marks,
            is_stepping: false,
            copied: Vec::new(),
        }
    }

    /// Adds queued hooks until the group is full or the queue is empty. Returns false if the task
    /// must yield first, and the group must not be submitted then.
    pub(super) fn fill(
        &mut self,
        committer: &mut Committer,
        store: &Store<D>,
        records_max: usize,
        host: &dyn Host,
    ) -> bool {
        let mut from = self.builder.bytes();
        loop {
            if self.is_stepping {
                if !self.step(committer, host) {
                    return false;
                }
                from = self.builder.bytes();
            }
            let Some(bytes) = committer.next_bytes() else {
                return true;
            };
            let builder = &mut self.builder;
            let full = builder.records() + self.marks.records >= records_max
                || !builder.fits(bytes + self.marks.bytes)
                || store.has_names_queued();
            // Records from the store's queue, such as delivery results, go in first. Even the first hook may then
            // not fit, and waits for the next group. An empty group always takes a hook, whatever the group size
            // limit.
            if builder.records() > 0 && full {
                return true;
            }
            self.is_stepping = bytes > LARGE_BYTES;
            let is_large = self.is_stepping;
            committer.take(|item| {
                let mut seq = Seq(0);
                item.draft(&mut |draft| {
                    seq = if is_large {
                        builder.hook_begin(draft)
                    } else {
                        builder.hook(draft)
                    };
                });
                seq
            });
            if builder.bytes() - from > PAUSE_BYTES {
                if host.must_yield() {
                    return false;
                }
                from = builder.bytes();
            }
        }
    }

    /// The envelopes of the hooks added since the last call. Returns `None` if there are none, or
    /// if the last one is only partly encoded.
    pub(super) fn take_new(&mut self) -> Option<(impl Iterator<Item = (Seq, &[u8])>, NewBytes)> {
        let all = Prefix::all_of(&self.builder);
        if self.is_stepping || all.records == self.published.records {
            return None;
        }
        let before = std::mem::replace(&mut self.published, all);
        let new = NewBytes {
            most: all.bytes - before.bytes,
            copied: std::mem::take(&mut self.copied),
        };
        Some((self.builder.hooks(before.records), new))
    }

    /// If the first unpublished hook is large, copies it for the log in steps. Returns false if the
    /// task must yield before the copy is complete.
    pub(super) fn copy_large(&mut self, host: &dyn Host) -> bool {
        if self.is_stepping {
            return true;
        }
        let Some((_, envelope)) = self.builder.hooks(self.published.records).next() else {
            return true;
        };
        if envelope.len() <= LARGE_BYTES {
            return true;
        }
        if self.copied.is_empty() {
            let bytes = self.builder.bytes() - self.published.bytes;
            self.copied.reserve_exact(bytes);
        }
        while self.copied.len() < envelope.len() {
            let from = self.copied.len();
            let to = envelope.len().min(from + STEP_BYTES);
            self.copied.extend_from_slice(&envelope[from..to]);
            if to < envelope.len() && host.must_yield() {
                return false;
            }
        }
        true
    }

    /// Continues encoding the large hook. Returns false if the task must yield before it is
    /// complete.
    fn step(&mut self, committer: &Committer, host: &dyn Host) -> bool {
        let Some(item) = committer.taken_last() else {
            unreachable!("a large hook that was not taken");
        };
        let builder = &mut self.builder;
        loop {
            let mut is_whole = false;
            item.draft(&mut |draft| {
                is_whole = builder.hook_step(draft.body, STEP_BYTES).is_some();
            });
            if is_whole {
                self.is_stepping = false;
                return true;
            }
            if host.must_yield() {
                return false;
            }
        }
    }
}
