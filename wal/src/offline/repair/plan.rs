//! Builds a repair plan: fixes the first damage and checks again, until none is left. This module changes
//! only copies in memory.

use std::hash::{BuildHasher, RandomState};

use super::RepairPlan;
use crate::DamageKind;
use crate::disk::{BLOCK_BYTES, DirEntry, Disk};
use crate::error::{Damage, span};
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader, PayloadSum};
use crate::format::padded;
use crate::format::record::{encode_record, record_len};
use crate::format::segment::{
    Cut, Moved, SEGMENT_DATA_OFFSET, SEGMENT_FLAG_GAP, SegmentHeader, store_tag,
};
use crate::ids::{Lsn, SegmentId, Seq};
use crate::offline::OfflineError;
use crate::offline::checkpoints::{newest_valid, read_checkpoints};
use crate::offline::judge::{
    CheckpointClaim, Expect, Found, Judgement, Piece, Placed, find_headless, judge,
};
use crate::offline::lost::{Changed, lost_hooks};
use crate::offline::scan::{ShardScan, SlotScan, read_slot, scan, scan_slot};
use crate::record::Record;

/// An upper bound on the seqs that one lost group can have assigned.
const SEQS_PER_GROUP_MAX: u64 = 1 << 16;

pub(super) struct Work<'a, D: Disk> {
    pub(super) disk: &'a D,
    expect: Expect,
    pub(super) checkpoint: Option<CheckpointClaim>,
    pub(super) scan: ShardScan,
    /// The new content of the slots that the plan changes.
    pub(super) changed: Changed,
    pub(super) plan: RepairPlan,
}

/// Adds repair steps until the shard would have no damage.
pub(crate) async fn make_plan<D: Disk>(
    disk: &D,
    expect: Expect,
) -> Result<RepairPlan, OfflineError> {
    let mut scan = scan(disk, &mut |_, _| {}).await?;
    let checkpoints = read_checkpoints(disk, expect, &mut scan).await?;
    let checkpoint = newest_valid(&checkpoints).cloned();
    let plan = RepairPlan::default();
    let mut work = Work {
        disk,
        expect,
        checkpoint,
        scan,
        changed: Changed::new(),
        plan,
    };
    // Each round permanently fixes one damage, so a limit of twice the possible number is never reached.
    let rounds_max = 16
        + work.scan.unreadable_generations.len()
        + work.scan.unreadable_checkpoints.len()
        + 2 * work
            .scan
            .slots
            .iter()
            .map(|s| s.frames.len() + 2)
            .sum::<usize>();
    for _ in 0..rounds_max {
        let judgement = judge(&work.scan, work.expect, work.checkpoint.as_ref());
        let Some(found) = judgement.found.first().cloned() else {
            let (scan, changed) = (&work.scan, &work.changed);
            let lost = lost_hooks(disk, scan, changed, &judgement, &checkpoints).await?;
            let last = match lost.is_empty() {
                true => None,
                false => Some(work.give_up_hooks(&judgement, &lost).await?),
            };
            work.plan.lost_hooks = lost;
            work.plan.replace = work.changed.into_iter().chain(last).collect();
            return Ok(work.plan);
        };
        work.fix(&judgement, &found).await?;
    }
    Err(OfflineError::NoRepair(
        "damage remains after the maximum number of repair steps".to_owned(),
    ))
}

impl<D: Disk> Work<'_, D> {
    async fn fix(&mut self, j: &Judgement, found: &Found) -> Result<(), OfflineError> {
        if found.damage.kind == DamageKind::SegmentMissing {
            return self.restore_needed(j, found).await;
        }
        if found.damage.kind == DamageKind::SlotMissing {
            return self.blank_slot(&found.damage);
        }
        if matches!(
            found.damage.kind,
            DamageKind::SlotTruncated | DamageKind::SlotOverwritten
        ) {
            return self.restore_slot(&found.damage).await;
        }
        if found.damage.kind == DamageKind::UnreadableBlocks {
            return self.rewrite_slot(&found.damage).await;
        }
        let Some((first, last)) = found.damage.lsns else {
            return self.plan_rename(&found.damage);
        };
        if self.adopt(j, first, last).await? {
            return Ok(());
        }
        if self.keep_records(&found.damage).await? {
            return Ok(());
        }
        self.plan.lost.push(found.damage.clone());
        match j
            .chain
            .iter()
            .find(|p| Some(p.header.segment) == found.damage.segment)
        {
            Some(piece) => self.fill(j, piece.clone(), found).await,
            None => self.give_up(j, first, last).await,
        }
    }

    /// Rewrites a slot with zeros in place of its unreadable blocks.
    async fn rewrite_slot(&mut self, damage: &Damage) -> Result<(), OfflineError> {
        let is_named = |s: &SlotScan| Some(&s.name) == damage.file.as_ref();
        let Some(slot) = self.scan.slots.iter().position(is_named) else {
            return Err(OfflineError::NoRepair(damage.to_string()));
        };
        let file = &self.scan.slots[slot];
        self.plan.steps.push(format!(
            "rewrite {} with zeros in {} blocks that cannot be read",
            file.name,
            file.unreadable.len()
        ));
        if damage.seqs.is_some() {
            self.plan.lost.push(Damage {
                what: "blocks that cannot be read: they may contain the last acked groups",
                ..damage.clone()
            });
        }
        let content = self.content(slot).await?;
        self.put(slot, content);
        Ok(())
    }

    /// Plans to rename a file so that it is no longer read: a foreign or duplicate segment, or an unreadable
    /// generation or checkpoint.
    fn plan_rename(&mut self, damage: &Damage) -> Result<(), OfflineError> {
        let Some(file) = damage
            .file
            .clone()
            .filter(|_| damage.kind != DamageKind::NewerVersion)
        else {
            return Err(OfflineError::NoRepair(damage.to_string()));
        };
        self.plan
            .steps
            .push(format!("move {file} aside: {}", damage.what));
        self.scan.slots.retain(|s| s.name != file);
        if damage.kind == DamageKind::UnreadableGeneration {
            self.plan.lost.push(damage.clone());
            let rest = &mut self.scan.unreadable_generations;
            rest.retain(|(name, _)| *name != file);
        }
        if damage.kind == DamageKind::UnreadableCheckpoint {
            self.scan
                .unreadable_checkpoints
                .retain(|name| *name != file);
        }
        self.plan.renamed.push(file);
        Ok(())
    }

    pub(super) async fn content(&self, slot: usize) -> Result<Vec<u8>, OfflineError> {
        let file = &self.scan.slots[slot];
        if let Some(content) = self.changed.get(&file.name) {
            return Ok(content.clone());
        }
        let entry = DirEntry {
            name: file.name.clone(),
            bytes: file.bytes,
        };
        let (mut content, _) = read_slot(self.disk, &entry, |_| {}).await?;
        // Extend a truncated file to the size of the largest slot.
        let full = self.scan.slots.iter().map(|s| s.bytes).max().unwrap_or(0) as usize;
        content.resize(full.max(content.len()).next_multiple_of(BLOCK_BYTES), 0);
        Ok(content)
    }

    pub(super) fn put(&mut self, slot: usize, content: Vec<u8>) {
        let name = self.scan.slots[slot].name.clone();
        let entry = DirEntry {
            name: name.clone(),
            bytes: content.len() as u64,
        };
        self.scan.slots[slot] = scan_slot(entry, &content, Vec::new());
        self.changed.insert(name, content);
    }

    /// Rebuilds the header of a slot that contains some of the missing frames. Returns false if there is
    /// none.
    async fn adopt(&mut self, j: &Judgement, first: Lsn, last: Lsn) -> Result<bool, OfflineError> {
        let Some((uuid, shard)) = j.store_uuid.zip(j.shard) else {
            return Ok(false);
        };
        let missing = find_headless(&self.scan, j, first, last);
        let Some(place) = missing.first().copied() else {
            return Ok(false);
        };
        if self.restore_moved(&missing).await? {
            return Ok(true);
        }
        let own: Vec<_> = self.scan.slots[place.slot]
            .frames
            .iter()
            .filter(|f| f.header.salt == place.frame.header.salt && f.is_intact())
            .collect();
        // The frames before the slot's first intact one are also damaged. Each took at least one block, and
        // none has an LSN that is already in the WAL.
        let Some(lowest) = own.iter().min_by_key(|f| f.offset) else {
            return Ok(false);
        };
        let blocks = (lowest.offset - SEGMENT_DATA_OFFSET) / BLOCK_BYTES as u64;
        let lowest_lsn = lowest.header.lsn;
        let hole = lowest.offset - SEGMENT_DATA_OFFSET;
        let mut first_lsn = Lsn(lowest_lsn.0.saturating_sub(blocks))
            .max(first)
            .min(lowest_lsn);
        // The WAL has all earlier LSNs, yet the slot has space before its first intact frame. It held groups
        // that an open had rewritten. Copy them back, or else let an empty group replace the last of them.
        let mut again = Vec::new();
        if hole > 0 && first_lsn == lowest_lsn {
            again = copies_for(j, lowest_lsn, hole);
            first_lsn = again
                .first()
                .map_or(lowest_lsn.prev(), |p| p.frame.header.lsn);
        }
        let before = j.kept_before(first_lsn);
        let cut = cut_after(j, before, first_lsn);
        let next = j.chain.iter().find(|p| p.header.cut.lsn >= first_lsn);
        let newest = j.chain.last().map_or(0, |p| p.header.segment.0);
        let segment = next.map_or(SegmentId(newest + 1), |n| n.header.cut.segment);
        let header = SegmentHeader {
            store_uuid: uuid,
            shard,
            flags: 0,
            segment,
            first_lsn,
            salt: place.frame.header.salt,
            cut,
            next_seq: before.map_or(Seq(0), |p| p.frame.header.next_seq),
            made_at_ms: 0,
            slots: place.frame.header.slots,
            moved: Moved::default(),
        };
        if segment <= cut.segment || first_lsn <= cut.lsn {
            return Ok(false);
        }
        let mut content = self.content(place.slot).await?;
        let mut at = SEGMENT_DATA_OFFSET as usize;
        for placed in &again {
            let from = self.content(placed.slot).await?;
            let bytes = &from[placed.frame.offset as usize..placed.frame.end() as usize];
            content[at..at + bytes.len()].copy_from_slice(bytes);
            FrameHeader {
                salt: header.salt,
                ..placed.frame.header
            }
            .encode(&mut content[at..]);
            at += bytes.len();
        }
        header.encode(&mut content[..BLOCK_BYTES]);
        let name = self.scan.slots[place.slot].name.clone();
        self.plan.steps.push(format!(
            "rebuild the header of {name} (segment {segment}, from LSN {first_lsn}): its frames \
             are intact"
        ));
        self.put(place.slot, content);
        Ok(true)
    }

    /// Repairs a moved segment from its copy in the slot without a header. The frames have the same offsets
    /// in both slots.
    async fn restore_moved(&mut self, missing: &[Placed]) -> Result<bool, OfflineError> {
        let Some(place) = missing.first() else {
            return Ok(false);
        };
        let salt = place.frame.header.salt;
        let is_same = |s: &SlotScan| s.header.as_ref().is_ok_and(|h| h.salt == salt);
        let Some(slot) = self.scan.slots.iter().position(is_same) else {
            return Ok(false);
        };
        let from = self.content(place.slot).await?;
        let mut content = self.content(slot).await?;
        for placed in missing {
            let span = placed.frame.offset as usize..placed.frame.end() as usize;
            content[span.clone()].copy_from_slice(&from[span]);
        }
        self.plan.steps.push(format!(
            "copy {} groups back into {} from {}, which has a copy of the segment",
            missing.len(),
            self.scan.slots[slot].name,
            self.scan.slots[place.slot].name
        ));
        self.put(slot, content);
        Ok(true)
    }

    /// Replaces damaged frames with empty frames that have the same LSNs and total size.
    async fn fill(
        &mut self,
        j: &Judgement,
        piece: Piece,
        found: &Found,
    ) -> Result<(), OfflineError> {
        let damage = &found.damage;
        let Some((first, last)) = damage.lsns else {
            return Ok(());
        };
        let count = last.0 - first.0 + 1;
        let start = damage.offset.max(SEGMENT_DATA_OFFSET);
        let after = j.kept_after(last).filter(|p| p.slot == piece.slot);
        let end = match (after, piece.cut) {
            (Some(next), _) => Some(next.frame.offset),
            (None, Some(cut)) => Some(cut.offset),
            (None, None) => None,
        };
        let room = end
            .unwrap_or(start + count * BLOCK_BYTES as u64)
            .saturating_sub(start);
        if room < count * BLOCK_BYTES as u64 {
            return self.give_up(j, first, last).await;
        }
        let next_seq = match damage.seqs {
            Some((first, Seq(u64::MAX))) => Seq(first.0 + count * SEQS_PER_GROUP_MAX),
            Some((first, _)) => first,
            None => piece.header.next_seq,
        };
        let mut content = self.content(piece.slot).await?;
        let whole = (start + room) as usize;
        if content.len() < whole {
            content.resize(whole, 0);
        }
        let mut at = start as usize;
        for lsn in first.0..=last.0 {
            // Each frame takes one block, except the last, which takes the remaining space.
            let bytes = if lsn == last.0 {
                whole - at
            } else {
                BLOCK_BYTES
            };
            let header = FrameHeader {
                salt: piece.header.salt,
                lsn: Lsn(lsn),
                durable_lsn: Lsn(lsn - 1),
                store_tag: store_tag(&piece.header.store_uuid, piece.header.shard),
                next_seq,
                slots: piece.header.slots,
                ..FrameHeader::default()
            };
            empty_frame(header, &mut content[at..at + bytes]);
            at += bytes;
        }
        let name = self.scan.slots[piece.slot].name.clone();
        self.plan.steps.push(format!(
            "replace {} in {name} (segment {}, offsets {start} to {whole}) by \
             empty groups",
            span("LSN", first.0, last.0),
            piece.header.segment
        ));
        self.put(piece.slot, content);
        Ok(())
    }

    /// Marks the missing LSNs as discarded in the header of the segment that follows them.
    async fn give_up(&mut self, j: &Judgement, first: Lsn, last: Lsn) -> Result<(), OfflineError> {
        let after = j.kept.iter().find(|p| p.frame.header.lsn > last);
        // The segment that starts with the first frame after the gap; else the next one.
        let starts_after = |p: &&Piece| {
            after.is_some_and(|a| a.slot == p.slot && a.frame.offset == SEGMENT_DATA_OFFSET)
        };
        let own = j.chain.iter().find(starts_after);
        let next = || j.chain.iter().find(|p| p.header.first_lsn > last);
        let Some(piece) = own.or_else(next) else {
            return self.new_tail(j, first, last);
        };
        let before = j.kept_before(first);
        let mut header = piece.header;
        if let Some(after) = after.filter(|_| own.is_some()) {
            header.first_lsn = after.frame.header.lsn;
        }
        if header.first_lsn > last.next() {
            let seqs = before.map(|p| (p.frame.header.next_seq, Seq(u64::MAX)));
            self.plan.lost.push(Damage {
                kind: DamageKind::Data,
                what: "groups after the damage that can no longer be linked into the WAL",
                file: None,
                segment: None,
                offset: 0,
                lsns: Some((last.next(), header.first_lsn.prev())),
                seqs: Some(seqs.unwrap_or((Seq(0), Seq(u64::MAX)))),
            });
        }
        header.cut = cut_after(j, before, first);
        header.flags |= SEGMENT_FLAG_GAP;
        let slot = piece.slot;
        let mut content = self.content(slot).await?;
        header.encode(&mut content[..BLOCK_BYTES]);
        let name = self.scan.slots[slot].name.clone();
        self.plan.steps.push(format!(
            "mark {} as discarded in the header of {name} (segment {})",
            span("LSN", first.0, last.0),
            header.segment
        ));
        self.put(slot, content);
        Ok(())
    }

    /// Starts a new segment after the missing LSNs, when no segment follows them.
    fn new_tail(&mut self, j: &Judgement, first: Lsn, last: Lsn) -> Result<(), OfflineError> {
        let before = j.kept_before(first);
        let Some((store_uuid, shard)) = j.store_uuid.zip(j.shard) else {
            return Err(OfflineError::NoRepair(
                "no intact segment identifies the store".to_owned(),
            ));
        };
        let newest = self.newest_segment();
        let header = SegmentHeader {
            store_uuid,
            shard,
            flags: SEGMENT_FLAG_GAP,
            segment: SegmentId(newest + 1),
            first_lsn: last.next(),
            salt: RandomState::new().hash_one(newest),
            cut: cut_after(j, before, first),
            next_seq: before.map_or(Seq(0), |p| p.frame.header.next_seq),
            made_at_ms: 0,
            slots: self.scan.slots.len() as u32 + 1,
            moved: Moved::default(),
        };
        let name = self.free_slot_name();
        self.plan.steps.push(format!(
            "discard {} and start segment {} in {name}",
            span("LSN", first.0, last.0),
            header.segment
        ));
        self.add_header_slot(name, &header);
        Ok(())
    }
}

/// The cut that ends the WAL after the frame `before`, for a segment whose LSNs start at `first` or later.
pub(super) fn cut_after(j: &Judgement, before: Option<&Placed>, first: Lsn) -> Cut {
    match before {
        Some(p) => Cut {
            segment: p.segment,
            offset: p.frame.end(),
            lsn: p.frame.header.lsn,
        },
        // No frame precedes the segment, so use the cut of the chain's first segment if that is earlier.
        None => match j.chain.first() {
            Some(piece) if piece.header.cut.lsn < first => piece.header.cut,
            _ => Cut::default(),
        },
    }
}

/// The kept frames directly before `lsn` whose total size is exactly `hole`. Empty if there is no such run.
fn copies_for(j: &Judgement, lsn: Lsn, hole: u64) -> Vec<Placed> {
    let mut frames = Vec::new();
    let (mut left, mut next) = (hole, lsn);
    for placed in j.kept.iter().rev().filter(|p| p.frame.header.lsn < lsn) {
        let bytes = placed.frame.header.frame_bytes();
        if left == 0 || bytes > left || placed.frame.header.lsn.next() != next {
            break;
        }
        left -= bytes;
        next = placed.frame.header.lsn;
        frames.push(*placed);
    }
    frames.reverse();
    if left == 0 { frames } else { Vec::new() }
}

/// Encodes a frame of exactly `out.len()` bytes that has no effect. It is filled with repeated next seq
/// records.
pub(super) fn empty_frame(mut header: FrameHeader, out: &mut [u8]) {
    let record = Record::NextSeq(header.next_seq);
    let len = record_len(&record);
    out.fill(0);
    let mut at = FRAME_HEADER_BYTES;
    let mut sum = PayloadSum::default();
    while padded(at) < out.len() {
        sum.add(encode_record(&record, &mut out[at..at + len]));
        header.records += 1;
        at += len;
    }
    header.payload_bytes = (at - FRAME_HEADER_BYTES) as u32;
    header.payload_sum = sum.finish();
    header.encode(out);
    assert_eq!(header.frame_bytes(), out.len() as u64);
}
