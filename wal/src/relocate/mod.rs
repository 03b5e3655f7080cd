//! Decides which segment to relocate, how fast, and which slots may be reused. It does no I/O and reads no
//! clock.
//!
//! Relocation keeps a few live hooks from occupying a whole slot. They are appended again under their seqs,
//! and the index moves to the copies once those are durable ([`crate::state::State::settle`]). The slot is
//! free when no retained checkpoint needs the segment.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::checkpoint::{End, SegmentUse};
use crate::ids::{Lsn, SegmentId};
use crate::planted;
use crate::state::{HookSlot, State};

/// The approximate limit on hook slots that one call of [`Stragglers::next`] examines.
const SLOTS_PER_CALL: usize = 4096;

/// Picks the next segment to relocate. It must be sealed and fully durable, and live hooks must occupy less
/// than `below_percent` of it. The emptiest is chosen, because it frees the most space per byte copied. A
/// segment without live hooks needs no relocation.
pub fn pick(
    segments: &[SegmentUse],
    state: &State,
    segment_bytes: u64,
    below_percent: u8,
) -> Option<SegmentId> {
    let sealed = segments
        .iter()
        .filter(|s| s.last_lsn.is_some_and(|last| last <= state.durable()));
    let live = sealed.map(|s| (state.live_in(s.segment).bytes, s.segment));
    let limit = segment_bytes * u64::from(below_percent) / 100;
    live.filter(|&(bytes, _)| bytes > 0 && bytes < limit)
        .min()
        .map(|(_, segment)| segment)
}

/// Finds the live hooks of one segment incrementally. Hooks may be added and removed between calls, but every
/// hook that stays live is found.
#[derive(Clone, Copy, Debug)]
pub struct Stragglers {
    segment: SegmentId,
    from: u32,
}

impl Stragglers {
    /// Starts a scan for the live hooks of `segment`.
    pub fn of(segment: SegmentId) -> Stragglers {
        Stragglers { segment, from: 0 }
    }

    /// Returns the next live hook, or `Ok(None)` at the end. `Err(())` means that none was found in this
    /// step: yield, then call again.
    #[allow(clippy::result_unit_err)]
    pub fn next(&mut self, state: &State) -> Result<Option<HookSlot>, ()> {
        for _ in 0..SLOTS_PER_CALL {
            match state.next_hook(self.from) {
                Ok(None) => return Ok(None),
                Err(next) => {
                    self.from = next;
                    return Err(());
                }
                Ok(Some(slot)) => {
                    self.from = slot.0 + 1;
                    let hook = state.hook(slot);
                    if hook.is_some_and(|h| h.location.segment == self.segment && h.is_durable) {
                        return Ok(Some(slot));
                    }
                }
            }
        }
        Err(())
    }
}

/// A rate limiter for bytes. Work may run ahead of the rate by at most one burst.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    bytes_per_s: u64,
    /// The time at which the work done so far would be complete at the configured rate.
    paid_until_us: u64,
    burst_us: u64,
}

/// How far work may run ahead of its rate.
const BURST_US: u64 = 50_000;

impl Pace {
    /// Creates a limiter for `bytes_per_s`. A rate of 0 is treated as 1.
    pub fn new(bytes_per_s: u64) -> Pace {
        Pace {
            bytes_per_s: bytes_per_s.max(1),
            paid_until_us: 0,
            burst_us: BURST_US,
        }
    }

    /// Sets how far work may run ahead of its rate.
    pub fn with_burst(self, burst_us: u64) -> Pace {
        Pace { burst_us, ..self }
    }

    /// Accounts for `bytes` of work and returns how long to wait before continuing, in microseconds.
    pub fn spend(&mut self, now_us: u64, bytes: u64) -> u64 {
        let cost_us = u128::from(bytes) * 1_000_000 / u128::from(self.bytes_per_s);
        let cost_us = u64::try_from(cost_us).unwrap_or(u64::MAX);
        self.paid_until_us = self.paid_until_us.max(now_us).saturating_add(cost_us);
        self.paid_until_us
            .saturating_sub(now_us)
            .saturating_sub(self.burst_us)
    }
}

/// The segments and dedupe generations that a checkpoint or a running backup needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    listed: BTreeSet<SegmentId>,
    /// Segments with records above this LSN are also needed, which includes those started after the
    /// checkpoint. With `None`, only the listed segments are needed.
    start_lsn: Option<Lsn>,
    /// Dedupe generations, by number.
    generations: BTreeSet<u64>,
}

impl Needs {
    /// The needs of the checkpoint with this start LSN and these end blocks.
    pub fn of(start_lsn: Lsn, end: &End) -> Needs {
        Needs {
            listed: end.segments.iter().map(|s| s.segment).collect(),
            start_lsn: Some(start_lsn),
            generations: end.generations.iter().map(|g| g.number).collect(),
        }
    }

    /// Restricts the needs to exactly these segments, with the same generations. A backup's set of files is
    /// fixed when it begins, so a slow backup does not retain later segments.
    pub fn only(self, segments: impl IntoIterator<Item = SegmentId>) -> Needs {
        Needs {
            listed: segments.into_iter().collect(),
            start_lsn: None,
            ..self
        }
    }

    /// Whether the file of this dedupe generation must be kept.
    pub fn has_generation(&self, number: u64) -> bool {
        self.generations.contains(&number)
    }

    /// Whether `segment` must be kept unchanged.
    pub fn has(&self, segment: &SegmentUse) -> bool {
        let is_newer = |start| segment.last_lsn.is_none_or(|last| last > start);
        self.listed.contains(&segment.segment) || self.start_lsn.is_some_and(is_newer)
    }
}

/// Whether the slot of `segment` may be reused: no retained checkpoint or running backup needs it. Without a
/// checkpoint, no slot may be reused.
///
/// # Panics
/// If a segment that is not needed contains a live hook, which means that a checkpoint is wrong.
pub fn may_recycle(segment: &SegmentUse, kept: &[Needs], state: &State) -> bool {
    if planted!(RecycleEarly) {
        return state.live_in(segment.segment).hooks == 0 && segment.last_lsn.is_some();
    }
    if kept.is_empty() || kept.iter().any(|needs| needs.has(segment)) {
        return false;
    }
    assert_eq!(
        state.live_in(segment.segment).hooks,
        0,
        "segment {} holds live hooks and no checkpoint needs it",
        segment.segment
    );
    true
}
