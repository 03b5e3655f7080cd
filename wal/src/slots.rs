//! Slots: the fixed-size files that hold one segment each, written before use and used again.
//!
//! Invariants: a `.wal` file is wholly written and synced, name included, before it counts; a
//! slot whose file had a failed write or sync is used again only through a new descriptor and
//! after a probe write; one slot never holds two segments that are both needed; the last one that
//! holds nothing is left to the next open, which may find a disk where none can be made.
//!
//! This file knows which slot is what; the work is done by `store/keeper.rs`. Runs on the shard
//! core.

pub(crate) mod list;

use crate::checkpoint::SegmentUse;
use crate::disk::Disk;
use crate::format::segment::SEGMENT_DATA_OFFSET;
use crate::ids::{Lsn, SegmentId};

/// The number in a slot's file name. Dense from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotNo(pub u32);

impl std::fmt::Display for SlotNo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(&self.0, f)
    }
}

impl SlotNo {
    /// The slot's file.
    pub fn file_name(self) -> String {
        format!("slot-{:04}.wal", self.0)
    }

    /// The name under which it is prepared.
    pub fn temp_name(self) -> String {
        format!("slot-{:04}.tmp", self.0)
    }

    /// The slot of a file name.
    pub fn parse(name: &str) -> Option<SlotNo> {
        let digits = name.strip_prefix("slot-")?.strip_suffix(".wal")?;
        if digits.len() < 4 || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let no = SlotNo(digits.parse().ok()?);
        (no.file_name() == name).then_some(no)
    }
}

/// A slot as the shard's list has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedSlot {
    /// Its number.
    pub no: u32,
    /// The length of its file; 0 where the list does not say.
    pub bytes: u64,
}

/// The damage of the newest segment's slot, or of one that nothing is known of.
pub(crate) const SLOT_CUT_SHORT: &str = "the file is truncated; any data at its end is lost";
/// The damage of a slot in which nothing can be recognised. No power cut leaves that: a header is
/// within one sector, and so is there or not.
pub(crate) const SLOT_OVERWRITTEN: &str = "neither header nor groups can be recognised";

/// What a slot is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotUse {
    /// Ready: the next header may go there.
    Spare,
    /// Holds a segment of the log.
    Segment(SegmentId),
    /// Its segment is needed no more.
    Free,
    /// A write or sync of it failed: a new descriptor and a probe write first.
    Suspect,
}

/// One slot.
pub struct Slot<D: Disk> {
    /// Its number.
    pub no: SlotNo,
    /// What it is.
    pub use_: SlotUse,
    /// Its size.
    pub bytes: u64,
    /// Descriptor for writing; `None` until it is opened.
    pub file: Option<D::File>,
    /// A write or sync of this descriptor failed.
    pub is_tainted: bool,
    /// Salt of the segment it holds.
    pub salt: u64,
    /// The last move of that segment to another slot; 0: none.
    pub move_id: u32,
    /// One past the segment's last byte, once it is left.
    pub end: u64,
    /// The segment's last LSN, once it is left.
    pub last_lsn: Option<Lsn>,
}

impl<D: Disk> Slot<D> {
    /// Whether it holds nothing of the log, and nothing is in doubt.
    fn is_empty(&self) -> bool {
        matches!(self.use_, SlotUse::Spare | SlotUse::Free)
    }
}

/// The slots of one shard.
pub struct Slots<D: Disk> {
    slots: Vec<Slot<D>>,
    /// The slot of the last abandoned attempt: the next attempt takes another one.
    last_abandoned: Option<SlotNo>,
}

impl<D: Disk> Default for Slots<D> {
    fn default() -> Self {
        Slots {
            slots: Vec::new(),
            last_abandoned: None,
        }
    }
}

impl<D: Disk> Slots<D> {
    /// Adds a slot that exists.
    pub fn push(&mut self, slot: Slot<D>) {
        self.slots.push(slot);
    }

    /// How many there are.
    pub fn count(&self) -> u32 {
        self.slots.len() as u32
    }

    /// How many are ready.
    pub fn spares(&self) -> u32 {
        self.slots
            .iter()
            .filter(|slot| slot.use_ == SlotUse::Spare)
            .count() as u32
    }

    /// Those that hold nothing of the log and are this long at least, but for the one that is left
    /// to the next open: how many, and their bytes.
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

    /// Whether a segment may be started and a slot is left to the next open.
    pub fn has_more_than_last(&self) -> bool {
        self.slots.iter().filter(|slot| slot.is_empty()).count() > 1
    }

    /// Whether there is one for the next open.
    pub fn has_empty(&self) -> bool {
        self.slots.iter().any(Slot::is_empty)
    }

    /// Whether one is ready that may be taken.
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

    /// The segments of the log, as a checkpoint lists them, rising.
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

    /// Bytes that the segments take, of the current one up to `pos`.
    pub fn log_bytes(&self, current: SegmentId, pos: u64) -> u64 {
        let of = |slot: &Slot<D>| match slot.use_ {
            SlotUse::Segment(segment) if segment == current => pos,
            SlotUse::Segment(_) => slot.end,
            _ => 0,
        };
        self.slots.iter().map(of).sum()
    }

    /// The numbers of all slots.
    pub fn numbers(&self) -> Vec<u32> {
        self.slots.iter().map(|slot| slot.no.0).collect()
    }

    /// All slots, as the shard's list is to have them.
    pub fn listed(&self) -> Vec<ListedSlot> {
        let listed = |slot: &Slot<D>| ListedSlot {
            no: slot.no.0,
            bytes: slot.bytes,
        };
        self.slots.iter().map(listed).collect()
    }

    /// The log goes on in `no`; what `left` held ends at `end`.
    pub fn enter(&mut self, no: SlotNo, segment: SegmentId, salt: u64) {
        if let Some(slot) = self.get_mut(no) {
            slot.use_ = SlotUse::Segment(segment);
            slot.salt = salt;
            slot.move_id = 0;
            slot.end = SEGMENT_DATA_OFFSET;
            slot.last_lsn = None;
        }
    }

    /// The segment in `no` is left for good: it ends at `end`, with `last_lsn`.
    pub fn leave(&mut self, no: SlotNo, end: u64, last_lsn: Lsn) {
        if let Some(slot) = self.get_mut(no) {
            slot.end = end;
            slot.last_lsn = Some(last_lsn);
        }
    }

    /// A spare, large enough, that is not the last slot.
    pub fn spare(&self, bytes: u64) -> Option<SlotNo> {
        self.any_spare(bytes).filter(|_| self.has_more_than_last())
    }

    /// A spare, large enough: also the last slot.
    pub fn any_spare(&self, bytes: u64) -> Option<SlotNo> {
        self.slots
            .iter()
            .find(|slot| slot.use_ == SlotUse::Spare && slot.bytes >= bytes)
            .map(|slot| slot.no)
    }

    /// The next slot to make ready: a free one, else a suspect one other than the last abandoned.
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

    /// An attempt to start a segment in this slot failed, or its probe did.
    pub fn abandon(&mut self, no: SlotNo) {
        self.last_abandoned = Some(no);
        if let Some(at) = self.slots.iter().position(|slot| slot.no == no) {
            // The one that failed last is looked at last.
            let mut slot = self.slots.remove(at);
            slot.use_ = SlotUse::Suspect;
            slot.is_tainted = true;
            self.slots.push(slot);
        }
    }

    /// A new segment stands: any slot may be probed again.
    pub fn forget_abandoned(&mut self) {
        self.last_abandoned = None;
    }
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
