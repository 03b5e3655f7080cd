//! Salvages the intact records of a damaged group. Each record has its own checksum, so only those that fail
//! it are discarded.
//!
//! A record's position follows from the lengths of the records before it, and a length can itself be damaged.
//! A request body can also imitate a record, so a record is accepted only if its position is proven. The
//! proof is the frame's checksum over the record checksums. If several record headers are lost, the proof is
//! that the seqs of the following hooks run consecutively up to the frame's next seq, which no client knows.
//! This module changes only copies in memory.

use super::plan::Work;
use crate::DamageKind;
use crate::disk::Disk;
use crate::error::Damage;
use crate::format::Envelope;
use crate::format::bytes::Take;
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader, PayloadSum};
use crate::format::record::{
    RECORD_FLAG_RELOCATED, RECORD_HEADER_BYTES, RawRecord, kind, read_record, seal,
};
use crate::ids::{HookId, Seq};
use crate::offline::OfflineError;
use crate::offline::scan::{FrameScan, SlotScan};

/// The minimum size of a filler record that replaces lost ones: a record header and a seq.
const FILLER_BYTES_MIN: usize = RECORD_HEADER_BYTES + 8;

/// The offset of the seq in an envelope. The id follows it.
const ENVELOPE_SEQ_OFFSET: usize = 8;

/// A byte range of a group whose records are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lost {
    /// The offset of the range in the frame.
    offset: u64,
    /// The seqs that new hooks in the range can have: the first, and one past the last.
    seqs: (Seq, Seq),
}

impl Lost {
    /// The seq and id of the hook at the start of the range, if they can be read from the damaged bytes. They
    /// let the operator ask the provider to resend it.
    fn hook_in(&self, frame: &[u8]) -> Option<(Seq, HookId)> {
        let mut take = Take::new(frame.get(self.offset as usize..)?);
        take.u64().ok()?;
        let is_hook = take.u8().ok()? == kind::HOOK;
        take.bytes(3).ok()?;
        let extra_bytes = take.u32().ok()? as usize;
        take.bytes(extra_bytes + ENVELOPE_SEQ_OFFSET).ok()?;
        let (seq, id) = (Seq(take.u64().ok()?), HookId(take.array().ok()?));
        let (first, end) = self.seqs;
        (is_hook && first <= seq && seq < end).then_some((seq, id))
    }
}

impl<D: Disk> Work<'_, D> {
    /// Discards only the damaged records of a group. Returns false if the frame header is also damaged, or if
    /// no record can be kept.
    pub(super) async fn keep_records(&mut self, damage: &Damage) -> Result<bool, OfflineError> {
        let is_named = |s: &SlotScan| Some(&s.name) == damage.file.as_ref();
        let slot = self.scan.slots.iter().position(is_named);
        let (Some((lsn, _)), Some(slot)) = (damage.lsns, slot) else {
            return Ok(false);
        };
        let is_it = |f: &&FrameScan| (f.offset, f.header.lsn) == (damage.offset, lsn);
        let frame = self.scan.slots[slot].own_frames().find(is_it).copied();
        let Some(frame) = frame.filter(|frame| !frame.is_intact()) else {
            return Ok(false);
        };
        let mut content = self.content(slot).await?;
        let next_seq = damage.seqs.map_or(Seq(0), |(first, _)| first);
        let bytes = content.get_mut(frame.offset as usize..frame.end() as usize);
        let before = bytes
            .as_ref()
            .map(|bytes| bytes.to_vec())
            .unwrap_or_default();
        let Some(lost) = bytes.and_then(|bytes| blank_damaged_records(bytes, next_seq)) else {
            return Ok(false);
        };
        self.plan.steps.push(format!(
            "keep the intact records of LSN {lsn} in {}, and discard the rest ({} ranges)",
            self.scan.slots[slot].name,
            lost.len()
        ));
        let named = lost.iter().filter_map(|one| one.hook_in(&before));
        self.plan.likely_hooks.extend(named);
        self.plan.lost.extend(lost.iter().map(|one| Damage {
            kind: DamageKind::Data,
            what: "records that cannot be read",
            file: damage.file.clone(),
            segment: damage.segment,
            offset: frame.offset + one.offset,
            lsns: Some((lsn, lsn)),
            seqs: Some(one.seqs),
        }));
        self.put(slot, content);
        Ok(true)
    }
}

/// Replaces the damaged records in `frame` with filler records, leaving all others in place. `next_seq` is
/// the next seq before the group. Returns `None` if nothing can be kept.
fn blank_damaged_records(frame: &mut [u8], next_seq: Seq) -> Option<Vec<Lost>> {
    let mut header = FrameHeader::decode(frame).ok()?;
    let end = FRAME_HEADER_BYTES + header.payload_bytes as usize;
    let payload = frame.get_mut(FRAME_HEADER_BYTES..end)?;
    let holes = holes(&header, payload)?;
    let is_fit = |hole: &(usize, usize)| hole.1 - hole.0 >= FILLER_BYTES_MIN;
    if holes == [(0, payload.len())] || !holes.iter().all(is_fit) {
        return None;
    }
    for (from, to) in &holes {
        let filler = &mut payload[*from..*to];
        filler.fill(0);
        seal(kind::GIVEN_UP, 0, 0, filler);
    }
    let mut lost: Vec<Lost> = Vec::new();
    let (mut sum, mut at, mut next) = (PayloadSum::default(), 0, next_seq);
    header.records = 0;
    while at < payload.len() {
        let (record, crc) = read_record(payload, at).ok()?;
        sum.add(crc);
        header.records += 1;
        if holes.iter().any(|(from, _)| *from == at) {
            lost.push(Lost {
                offset: (FRAME_HEADER_BYTES + at) as u64,
                seqs: (next, header.next_seq.max(next)),
            });
        } else if let Some(seq) = new_seq(&record) {
            // This hook's seq is an upper bound for the hooks lost before it.
            for open in lost
                .iter_mut()
                .filter(|l| l.seqs.0 == next && l.seqs.1 > seq)
            {
                open.seqs.1 = seq.max(next);
            }
            next = next.max(seq.next());
        }
        at += record.len;
    }
    header.payload_sum = sum.finish();
    header.encode(frame);
    Some(lost)
}

/// The seq of a hook that is not a relocation.
fn new_seq(record: &RawRecord<'_>) -> Option<Seq> {
    let is_new = record.kind == kind::HOOK && record.flags & RECORD_FLAG_RELOCATED == 0;
    let envelope = Envelope::parse(record.body).ok().filter(|_| is_new)?;
    Some(envelope.seq)
}

/// The byte ranges without an intact record, ascending. The list is empty if the only damage was in one
/// record's checksum field, which has then been recomputed.
fn holes(header: &FrameHeader, payload: &mut [u8]) -> Option<Vec<(usize, usize)>> {
    if let Some(places) = proven_places(header, payload) {
        let is_bad = |place: &&(usize, usize)| read_record(payload, place.0).is_err();
        return Some(places.iter().filter(is_bad).copied().collect());
    }
    // Count the intact records before the first damaged one.
    let (mut at, mut count, mut sum) = (0, 0, PayloadSum::default());
    while let Ok((record, crc)) = read_record(payload, at) {
        at += record.len;
        count += 1;
        sum.add(crc);
        if count >= header.records {
            return None;
        }
    }
    let left = header.records - count - 1;
    sum.add(Take::new(payload.get(at..)?).u32().ok()?);
    let behind = (at + RECORD_HEADER_BYTES..payload.len())
        .find(|from| is_intact_to_end(header, payload, *from, left, &sum))
        .unwrap_or(payload.len());
    Some(vec![(at, behind)])
}

/// The byte range of each record, if the stored lengths and checksums agree with the frame header.
fn proven_places(header: &FrameHeader, payload: &mut [u8]) -> Option<Vec<(usize, usize)>> {
    let mut places = Vec::new();
    let mut at = 0;
    for _ in 0..header.records {
        let mut take = Take::new(payload.get(at..)?);
        let body = (take.u32().ok()?, take.u32().ok()?).1 as usize;
        let end = at + RECORD_HEADER_BYTES + body;
        places.push((at, end));
        at = end;
    }
    if at != payload.len() {
        return None;
    }
    let stored = |payload: &[u8], at: usize| Take::new(&payload[at..]).u32().unwrap_or_default();
    let sum_of = |payload: &[u8]| {
        let mut sum = PayloadSum::default();
        places.iter().for_each(|p| sum.add(stored(payload, p.0)));
        sum.finish()
    };
    if sum_of(payload) == header.payload_sum {
        return Some(places);
    }
    // Handle the case in which only the checksum field of one record is damaged.
    let mut bad = places.iter().filter(|p| read_record(payload, p.0).is_err());
    let (only, None) = (*bad.next()?, bad.next()) else {
        return None;
    };
    let (was, crc) = (
        stored(payload, only.0),
        crc32fast::hash(&payload[only.0 + 4..only.1]),
    );
    payload[only.0..only.0 + 4].copy_from_slice(&crc.to_le_bytes());
    if sum_of(payload) == header.payload_sum {
        return Some(places);
    }
    payload[only.0..only.0 + 4].copy_from_slice(&was.to_le_bytes());
    None
}

/// Whether the bytes from `from` to the end of the payload are intact records that provably belong to the
/// group. `left` is the number of records after the first damaged one, and `before` is the payload checksum
/// up to and including that one.
fn is_intact_to_end(
    header: &FrameHeader,
    payload: &[u8],
    from: usize,
    left: u32,
    before: &PayloadSum,
) -> bool {
    let (mut at, mut count, mut sum) = (from, 0, before.clone());
    let (mut first, mut next): (Option<Seq>, Option<Seq>) = (None, None);
    while at < payload.len() {
        let Ok((record, crc)) = read_record(payload, at) else {
            return false;
        };
        let seq = new_seq(&record);
        if at == from {
            first = seq;
        }
        if seq.is_some() && next.is_some() && seq != next {
            next = Some(Seq(u64::MAX));
        } else if let Some(seq) = seq {
            next = Some(seq.next());
        }
        sum.add(crc);
        count += 1;
        at += record.len;
    }
    let is_sealed = count == left && sum.finish() == header.payload_sum;
    is_sealed || count <= left && first.is_some() && next == Some(header.next_seq)
}
