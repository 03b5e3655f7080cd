//! Plans the repair of missing and truncated files. A listed segment or slot is recreated, empty if none of
//! its data remains. This module changes only copies in memory.

use super::plan::{Work, cut_after};
use crate::DamageKind;
use crate::disk::{BLOCK_BYTES, DirEntry, Disk};
use crate::error::Damage;
use crate::format::segment::{SEGMENT_FLAG_GAP, SegmentHeader};
use crate::ids::Lsn;
use crate::offline::OfflineError;
use crate::offline::judge::{Found, Judgement};
use crate::offline::scan::{FrameScan, SlotScan, scan_slot};
use crate::slots::SlotNo;

impl<D: Disk> Work<'_, D> {
    /// Rebuilds the header of a segment that a checkpoint needs, or replaces the segment with an empty one.
    pub(super) async fn restore_needed(
        &mut self,
        j: &Judgement,
        found: &Found,
    ) -> Result<(), OfflineError> {
        let needs = self.checkpoint.iter().flat_map(|c| c.needs.clone());
        let need = needs
            .into_iter()
            .find(|n| Some(n.segment) == found.damage.segment);
        let (Some(need), Some((store_uuid, shard))) = (need, j.store_uuid.zip(j.shard)) else {
            return Err(OfflineError::NoRepair(found.damage.to_string()));
        };
        let mut header = SegmentHeader {
            store_uuid,
            shard,
            segment: need.segment,
            first_lsn: Lsn(1),
            salt: need.salt,
            slots: self.scan.slots.len() as u32,
            ..SegmentHeader::default()
        };
        // A moved segment left a copy in its old slot. Prefer the longer copy, which was appended to later.
        let own = |s: &SlotScan| {
            let frames = s.frames.iter().filter(|f| f.header.salt == need.salt);
            frames.map(FrameScan::end).max()
        };
        let headless = self.scan.slots.iter().enumerate();
        let headless = headless.filter(|(_, s)| s.header.is_err() && own(s).is_some());
        if let Some((slot, _)) = headless.max_by_key(|(_, s)| own(s)) {
            let frames = &self.scan.slots[slot].frames;
            let own = frames.iter().find(|f| f.header.salt == need.salt);
            header.first_lsn = own.map_or(Lsn(1), |f| f.header.lsn);
            header.cut.lsn = header.first_lsn.prev();
            let mut content = self.content(slot).await?;
            header.encode(&mut content[..BLOCK_BYTES]);
            let name = &self.scan.slots[slot].name;
            self.plan.steps.push(format!(
                "rebuild the header of {name} (segment {}) from the checkpoint",
                need.segment
            ));
            self.put(slot, content);
            return Ok(());
        }
        if need.segment.0 > j.chain.last().map_or(0, |p| p.header.segment.0) {
            // This will be the newest segment, so its header must continue the WAL.
            header.first_lsn = j.claimed.max(j.last_kept()).next();
            header.cut = cut_after(j, j.kept.last(), header.first_lsn);
            header.flags = SEGMENT_FLAG_GAP;
        }
        self.plan.lost.push(found.damage.clone());
        let wanted = SlotNo(need.slot).file_name();
        let is_taken = self.scan.slots.iter().any(|s| s.name == wanted);
        let name = if is_taken {
            self.free_slot_name()
        } else {
            wanted
        };
        self.plan.steps.push(format!(
            "create an empty segment {} in {name}",
            need.segment
        ));
        self.add_header_slot(name, &header);
        Ok(())
    }

    /// Creates an empty slot in place of a listed one that is missing.
    pub(super) fn blank_slot(&mut self, damage: &Damage) -> Result<(), OfflineError> {
        let Some(name) = damage.file.clone() else {
            return Err(OfflineError::NoRepair(damage.to_string()));
        };
        self.plan.lost.push(damage.clone());
        self.plan.steps.push(format!("create an empty slot {name}"));
        self.put_file(name, |_| {});
        Ok(())
    }

    /// Extends a truncated slot to its listed length, or zeroes a slot with unrecognizable content.
    pub(super) async fn restore_slot(&mut self, damage: &Damage) -> Result<(), OfflineError> {
        let is_named = |s: &SlotScan| Some(&s.name) == damage.file.as_ref();
        let Some(slot) = self.scan.slots.iter().position(is_named) else {
            return Err(OfflineError::NoRepair(damage.to_string()));
        };
        let name = self.scan.slots[slot].name.clone();
        let no = SlotNo::parse(&name).map(|no| no.0);
        let listed = self.scan.listed.iter().find(|s| Some(s.no) == no);
        let bytes = listed.map_or(0, |s| s.bytes) as usize;
        let mut content = self.content(slot).await?;
        content.resize(bytes.max(content.len()), 0);
        let step = if damage.kind == DamageKind::SlotTruncated {
            format!("extend {name} to its original length")
        } else {
            content.fill(0);
            format!("empty {name}")
        };
        self.plan.steps.push(step);
        self.plan.lost.push(damage.clone());
        self.put(slot, content);
        Ok(())
    }

    /// The highest segment number in any header or in the checkpoint.
    pub(super) fn newest_segment(&self) -> u64 {
        let number = |s: &SlotScan| s.header.as_ref().ok().map(|h| h.segment.0);
        let needed = self
            .checkpoint
            .iter()
            .flat_map(|c| &c.needs)
            .map(|n| n.segment.0);
        self.scan
            .slots
            .iter()
            .filter_map(number)
            .chain(needed)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn free_slot_name(&self) -> String {
        let taken = |name: &String| self.scan.slots.iter().any(|s| s.name == *name);
        let mut names = (0..).map(|n| SlotNo(n).file_name());
        names.find(|n| !taken(n)).unwrap_or_default()
    }

    /// Adds a new slot that contains only a segment header.
    pub(super) fn add_header_slot(&mut self, name: String, header: &SegmentHeader) {
        self.put_file(name, |content| header.encode(&mut content[..BLOCK_BYTES]));
    }

    fn put_file(&mut self, name: String, fill: impl FnOnce(&mut [u8])) {
        let bytes = self
            .scan
            .slots
            .iter()
            .map(|s| s.bytes)
            .max()
            .unwrap_or(1 << 20);
        let mut content = vec![0; bytes as usize];
        fill(&mut content);
        let entry = DirEntry {
            name: name.clone(),
            bytes,
        };
        self.scan.slots.push(scan_slot(entry, &content, Vec::new()));
        self.changed.insert(name, content);
    }
}
