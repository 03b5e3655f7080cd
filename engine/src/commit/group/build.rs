//! A group of hooks while it is built: hooks go from the queue into the store's buffer.
//!
//! It may stay open: while as many groups as may be are in flight, what arrives is encoded into
//! the next one, so that a group whose turn comes is there already; and a large body is copied in
//! steps between which others have the core. Nothing of it is applied or written until it is
//! submitted, and a fence may overtake it. Its hooks are published as soon as they are in it.
//!
//! Invariant: no hook goes in once the name of a sink waits in the store's queue. Names that
//! waited when it was begun are in it; a later one may be of a sink of the next hook.
//!
//! Runs on the shard core, inside one slice of the driver.

use ankusa_wal::{Disk, GroupBuilder, Host, Seq, Store};

use super::Committer;

/// A hook that may take more is copied in steps of [`STEP_BYTES`].
const LARGE_BYTES: usize = 256 << 10;

/// Copied and checksummed at a time: well under a tenth of a millisecond.
const STEP_BYTES: usize = 128 << 10;

/// Encoded between two looks at the clock.
const PAUSE_BYTES: usize = 64 << 10;

/// What the marks of a group are expected to take, and whether someone asked for them. They are
/// taken only when the group is handed over: until then the log may be lost and begun again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marks {
    pub(super) records: usize,
    pub(super) bytes: usize,
    pub(super) is_due: bool,
}

/// The envelopes of new hooks.
pub(super) struct NewBytes {
    /// They take so much at most.
    pub(super) most: usize,
    /// What [`Build::copy_large`] has of them.
    pub(super) copied: Vec<u8>,
}

/// A group that is being built.
pub(super) struct Build<D: Disk> {
    pub(super) builder: GroupBuilder<D>,
    pub(super) marks: Marks,
    /// Records and bytes of it that the log was told of, or need not be.
    published: (usize, usize),
    /// The last hook taken is large and not all there yet.
    is_stepping: bool,
    /// What was copied for the log of the first hook that it was not told of.
    copied: Vec<u8>,
}

impl<D: Disk> Build<D> {
    pub(super) fn new(builder: GroupBuilder<D>, marks: Marks) -> Build<D> {
        Build {
            published: (builder.records(), builder.bytes()),
            builder,
            marks,
            is_stepping: false,
            copied: Vec::new(),
        }
    }

    /// Takes what waits and belongs into it. False when others are to have the core before it goes
    /// on; it may not be submitted then.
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
            // NOTE: a queued record may have gone ahead; then even the first hook may not fit, and
            // has the next group. In an empty group the bound is the hook's own, not this one.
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

    /// The hooks that came since this was asked last, all of them whole: their envelopes.
    pub(super) fn take_new(&mut self) -> Option<(impl Iterator<Item = (Seq, &[u8])>, NewBytes)> {
        let (records, bytes) = (self.builder.records(), self.builder.bytes());
        if self.is_stepping || records == self.published.0 {
            return None;
        }
        let (from, before) = std::mem::replace(&mut self.published, (records, bytes));
        let new = NewBytes {
            most: bytes - before,
            copied: std::mem::take(&mut self.copied),
        };
        Some((self.builder.hooks(from), new))
    }

    /// Copies the first new hook for the log, in steps if it is large; false when others are to have the
    /// core before it goes on.
    pub(super) fn copy_large(&mut self, host: &dyn Host) -> bool {
        if self.is_stepping {
            return true;
        }
        let Some((_, envelope)) = self.builder.hooks(self.published.0).next() else {
            return true;
        };
        if envelope.len() <= LARGE_BYTES {
            return true;
        }
        if self.copied.is_empty() {
            let bytes = self.builder.bytes() - self.published.1;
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

    /// Goes on with the large hook; false when it is not all there and others are to have the core.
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
