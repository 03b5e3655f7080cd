//! Slots: preallocated, reusable files that each hold one segment at a time.
//!
//! Invariants:
//! - A `.wal` file is fully written and synced, including its directory entry, before it is used.
//! - After a failed write or sync, a slot is reused only with a new descriptor and after a probe write.
//! - A slot never holds two segments that are both needed.
//! - The last empty slot is reserved for the next open, which may find the disk full.
//!
//! This module tracks the state of each slot, and `store/housekeeping.rs` does the I/O. Runs on the shard core.

pub(crate) mod list;
mod surplus;

use std::collections::BTreeMap;

use crate::checkpoint::SegmentUse;
use crate::disk::Disk;
use crate::format::segment::SEGMENT_DATA_OFFSET;
use crate::ids::{Lsn, SegmentId};

/// The number in a slot's file name. A deleted slot leaves a gap, which the next new slot fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotNo(pub u32);

impl std::fmt::Display for SlotNo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(&self.0, f)
    }
}

impl SlotNo {
    /// The name of the slot's file.
    pub fn file_name(self) -> String {
        format!("slot-{:04}.wal", self.0)
    }

    /// The temporary name of the file while the slot is being created.
    pub fn temp_name(self) -> String {
        format!("slot-{:04}.tmp", self.0)
    }

    /// Parses the slot number from a file name. Returns `None` for any other file.
    pub fn parse(name: &str) -> Option<SlotNo> {
        let digits = name.strip_prefix("slot-")?.strip_suffix(".wal")?;
        if digits.len() < 4 || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let no = SlotNo(digits.parse().ok()?);
        (no.file_name() == name).then_some(no)
    }
}

/// An entry of the shard's `slots.list`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedSlot {
    /// The number in the slot's file name.
    pub no: u32,
    /// The length of the slot's file, or 0 if the list does not record it.
    pub bytes: u64,
}

/// The damage reported for a truncated slot that holds the newest segment or has no intact header.
pub(crate) const SLOT_CUT_SHORT: &str = "the file is truncated; any data at its end is lost";
/// The damage reported for a slot with no recognizable content. A power cut cannot cause this: a header fits
/// in one sector, so it is written completely or not at all.
pub(crate) const SLOT_OVERWRITTEN: &str = "neither header nor groups can be recognised";

/// The state of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotUse {
    /// Open and ready for a new segment.
    Spare,
    /// Holds a segment of the WAL.
    Segment(SegmentId),
    /// Its segment is no longer needed, so it can be prepared for reuse.
    Free,
    /// A write or sync failed. Reuse requires a new descriptor and a probe write.
    Suspect,
    /// Its file is about to be deleted. It may be missing from `slots.list`, so it is never used again.
    Deleting,
}

/// A slot, its descriptor and the segment that it holds.
pub struct Slot<D: Disk> {
    /// The number in the slot's file name.
    pub no: SlotNo,
    /// The current state of the slot.
    pub use_: SlotUse,
    /// The length of the slot's file.
    pub bytes: u64,
    /// Descriptor for writing; `None` until it is opened.
    pub file: Option<D::File>,
    /// A write or sync of this descriptor failed.
    pub is_tainted: bool,
    /// Salt of the segment it holds.
    pub salt: u64,
    /// The random id of the segment's last move to another slot, or 0 if it was never moved.
    pub move_id: u32,
    /// The offset at which the segment ends, once it is sealed.
    pub end: u64,
    /// The segment's last LSN, once it is sealed.
    pub last_lsn: Option<Lsn>,
    /// The checkpoints completed since the open, or since the last one that listed the slot was begun.
    pub omitted_by: usize,
}

impl<D: Disk> Slot<D> {
    /// Whether the slot is spare or free: it holds no needed segment and has had no I/O failure.
    fn is_empty(&self) -> bool {
        matches!(self.use_, SlotUse::Spare | SlotUse::Free)
    }
}

/// The slots of one shard.
pub struct Slots<D: Disk> {
    slots: Vec<Slot<D>>,
    /// The slot in which the last attempt to start a segment failed. The next attempt uses another one.
    last_abandoned: Option<SlotNo>,
    /// The offset from which each slot has only zeros, if that is known. Ignores the current segment.
    zeros_from: BTreeMap<SlotNo, u64>,
}

impl<D: Disk> Default for Slots<D> {
    fn default() -> Self {
        Slots {
            slots: Vec::new(),
            last_abandoned: None,
            zeros_from: BTreeMap::new(),
        }
    }
}

impl<D: Disk> Slots<D> {
    /// Adds a slot whose file already exists.
    pub fn push(&mut self, slot: Slot<D>) {
        self.slots.push(slot);
    }

    /// The number of slots.
    pub fn count(&self) -> u32 {
        self.slots.len() as u32
    }

    /// The numbers of all slots.
    pub fn numbers(&self) -> impl Iterator<Item = SlotNo> {
        self.slots.iter().map(|slot| slot.no)
    }

    /// Keeps segments out of an unused slot until it is prepared again. Returns its state and length.
    pub fn withdraw(&mut self, no: SlotNo) -> (SlotUse, u64) {
        let Some(slot) = self.get_mut(no) else {
            unreachable!("slot {no} does not exist");
        };
        assert!(!matches!(slot.use_, SlotUse::Segment(_)));
        if slot.use_ == SlotUse::Spare {
            slot.use_ = SlotUse::Free;
        }
        (slot.use_, slot.bytes)
    }

    /// The offset from which an unused slot, or that of a sealed segment, is known to have only zeros.
    pub fn zeros_from(&self, no: SlotNo) -> Option<u64> {
        self.zeros_from.get(&no).copied()
    }

    /// Records that a slot is durably filled with zeros.
    pub fn note_zeroed(&mut self, no: SlotNo) {
        self.zeros_from.insert(no, 0);
    }

    /// Records that a slot may have data at any offset, as after a failed write.
    pub fn forget_zeros(&mut self, no: SlotNo) {
        self.zeros_from.remove(&no);
    }

    /// The number of slots that are ready for a new segment.
    pub fn spares(&self) -> u32 {
        self.slots
            .iter()
            .filter(|slot| slot.use_ == SlotUse::Spare)
            .count() as u32
    }

    /// The number and total size of the empty slots of at least `bytes_min`, not counting the one that is
    /// reserved for the next open.
    pub fn reusable(&self, bytes_min: u64) -> (u32, u64) {
        let is_large = |slot: &&Slot<D>| slot.is_empty() && slot.bytes >= bytes_min;
        let mut bytes: Vec<u64> = self
            .slots
            .iter()
            .filter(is_large)
            .map(|s| s.bytes)
            .collect();
        bytes.pop();
        (bytes.len() as u32, bytes.iter().sum())
    }

    /// Whether starting a segment would still leave an empty slot for the next open.
    pub fn has_more_than_last(&self) -> bool {
        self.slots.iter().filter(|slot| slot.is_empty()).count() > 1
    }

    /// Whether there is an empty slot for the next open.
    pub fn has_empty(&self) -> bool {
        self.slots.iter().any(Slot::is_empty)
    }

    /// Whether a slot is ready and can be used without taking the one reserved for the next open.
    pub fn has_spare(&self) -> bool {
        self.spares() > 0 && self.has_more_than_last()
    }

    /// The number that a new slot takes: the lowest unused one.
    pub fn next_no(&self) -> SlotNo {
        let mut is_used = vec![false; self.slots.len()];
        for slot in &self.slots {
            if let Some(used) = is_used.get_mut(slot.no.0 as usize) {
                *used = true;
            }
        }
        let free = is_used.iter().position(|used| !used);
        SlotNo(free.unwrap_or(is_used.len()) as u32)
    }

    /// A slot by number.
    pub fn get(&self, no: SlotNo) -> Option<&Slot<D>> {
        self.slots.iter().find(|slot| slot.no == no)
    }

    /// A slot by number.
    pub fn get_mut(&mut self, no: SlotNo) -> Option<&mut Slot<D>> {
        self.slots.iter_mut().find(|slot| slot.no == no)
    }

    /// The slot that holds a segment.
    pub fn of_segment(&self, segment: SegmentId) -> Option<&Slot<D>> {
        self.slots
            .iter()
            .find(|slot| slot.use_ == SlotUse::Segment(segment))
    }

    /// The segments of the WAL in ascending order, in the form that a checkpoint lists.
    pub fn segments(&self) -> Vec<SegmentUse> {
        let mut segments: Vec<SegmentUse> = self
            .slots
            .iter()
            .filter_map(|slot| match slot.use_ {
                SlotUse::Segment(segment) => Some(SegmentUse {
                    segment,
                    salt: slot.salt,
                    slot: slot.no.0,
                    end: slot.end,
                    last_lsn: slot.last_lsn,
                }),
                _ => None,
            })
            .collect();
        segments.sort_by_key(|segment| segment.segment);
        segments
    }

    /// The total size of all segments, counting the current one up to `pos`.
    pub fn log_bytes(&self, current: SegmentId, pos: u64) -> u64 {
        let of = |slot: &Slot<D>| match slot.use_ {
            SlotUse::Segment(segment) if segment == current => pos,
            SlotUse::Segment(_) => slot.end,
            _ => 0,
        };
        self.slots.iter().map(of).sum()
    }

    /// The entries to write to `slots.list`.
    pub fn listed(&self) -> Vec<ListedSlot> {
        let listed = |slot: &Slot<D>| ListedSlot {
            no: slot.no.0,
            bytes: slot.bytes,
        };
        let kept = self
            .slots
            .iter()
            .filter(|slot| slot.use_ != SlotUse::Deleting);
        kept.map(listed).collect()
    }

    /// Records that a new, empty segment starts in slot `no`.
    pub fn enter(&mut self, no: SlotNo, segment: SegmentId, salt: u64) {
        if let Some(slot) = self.get_mut(no) {
            slot.use_ = SlotUse::Segment(segment);
            slot.salt = salt;
            slot.move_id = 0;
            slot.end = SEGMENT_DATA_OFFSET;
            slot.last_lsn = None;
        }
    }

    /// Seals the segment in slot `no`: it ends at offset `end` with `last_lsn`.
    pub fn leave(&mut self, no: SlotNo, end: u64, last_lsn: Lsn) {
        if let Some(from) = self.zeros_from.get_mut(&no) {
            *from = end.max(*from);
        }
        if let Some(slot) = self.get_mut(no) {
            slot.end = end;
            slot.last_lsn = Some(last_lsn);
        }
    }

    /// A spare slot of at least `bytes`, unless it is the last empty slot.
    pub fn spare(&self, bytes: u64) -> Option<SlotNo> {
        self.any_spare(bytes).filter(|_| self.has_more_than_last())
    }

    /// A spare slot of at least `bytes`, even if it is the last empty slot.
    pub fn any_spare(&self, bytes: u64) -> Option<SlotNo> {
        self.slots
            .iter()
            .find(|slot| slot.use_ == SlotUse::Spare && slot.bytes >= bytes)
            .map(|slot| slot.no)
    }

    /// The next slot to prepare for reuse: a free one, or else a suspect one that is not the last to fail.
    pub fn to_prepare(&self) -> Option<(SlotNo, SlotUse)> {
        let of = |wanted: SlotUse| {
            self.slots
                .iter()
                .filter(move |slot| slot.use_ == wanted)
                .find(|slot| wanted == SlotUse::Free || Some(slot.no) != self.last_abandoned)
                .map(|slot| (slot.no, slot.use_))
        };
        of(SlotUse::Free).or_else(|| of(SlotUse::Suspect))
    }

    /// Marks a slot as suspect after a failed probe or a failed attempt to start a segment in it.
    pub fn abandon(&mut self, no: SlotNo) {
        self.last_abandoned = Some(no);
        self.forget_zeros(no);
        if let Some(at) = self.slots.iter().position(|slot| slot.no == no) {
            // Move the slot to the end, so that the other slots are tried first.
            let mut slot = self.slots.remove(at);
            slot.use_ = SlotUse::Suspect;
            slot.is_tainted = true;
            self.slots.push(slot);
        }
    }

    /// Allows the slot that failed last to be probed again.
    pub fn forget_abandoned(&mut self) {
        self.last_abandoned = None;
    }
}

/// Whether `name` is that of a slot's file.
pub fn is_slot_file(name: &str) -> bool {
    SlotNo::parse(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn a_new_slot_takes_the_lowest_number_that_is_free() {
        let next = |numbers: &[u32]| {
            let mut slots = Slots::<SimDisk>::default();
            for no in numbers {
                slots.push(Slot {
                    no: SlotNo(*no),
                    use_: SlotUse::Free,
                    bytes: 0,
                    file: None,
                    is_tainted: false,
                    salt: 0,
                    move_id: 0,
                    end: 0,
                    last_lsn: None,
                    omitted_by: 0,
                });
            }
            slots.next_no().0
        };
        assert_eq!(next(&[]), 0);
        assert_eq!(next(&[2, 0, 1]), 3);
        assert_eq!(next(&[3, 0, 900]), 1);
        assert_eq!(next(&[1]), 0);
    }
}
