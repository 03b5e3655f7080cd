//! What is whole in a damaged group: every record has a checksum of its own, so that only those
//! which fail it are given up.
//!
//! Where a record begins is known from the lengths of those before it, and a length may be what is
//! damaged. So nothing is taken for a record unless its place is proven: bytes that a client sent
//! may look like one. The proof is the group's own checksum over the records' checksums; where the
//! heads of several are gone, that the seqs of the hooks behind them go on to the group's next seq,
//! which no client knows. Works on copies in memory.

use super::plan::Work;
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

/// What a record that stands for lost ones takes at least: its header and a seq.
const FILLER_BYTES_MIN: usize = RECORD_HEADER_BYTES + 8;

/// Where an envelope has its seq; its id follows.
const ENVELOPE_SEQ_OFFSET: usize = 8;

/// A stretch of a group that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lost {
    /// Where it begins in the frame.
    offset: u64,
    /// New hooks in it have seqs from the first on and below the second.
    seqs: (Seq, Seq),
}

impl Lost {
    /// The hook that it began with, as far as its damaged bytes say: for its sender to be told.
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
    /// Gives up the records of a damaged group that are not whole, and no other. False when its
    /// header is gone too, or nothing in it is whole.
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
        let Some(lost) = bytes.and_then(|bytes| keep_whole(bytes, next_seq)) else {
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

/// Replaces what is lost in `frame` by records that say nothing; all others stay where they are.
/// `next_seq` is that before the group. `None`: nothing of it can be kept.
fn keep_whole(frame: &mut [u8], next_seq: Seq) -> Option<Vec<Lost>> {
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
            // What was lost before it has lower seqs.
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

/// The stretches without a whole record, rising. None: all checksums hold once one that was damaged
/// itself is computed again.
fn holes(header: &FrameHeader, payload: &mut [u8]) -> Option<Vec<(usize, usize)>> {
    if let Some(places) = proven_places(header, payload) {
        let is_bad = |place: &&(usize, usize)| read_record(payload, place.0).is_err();
        return Some(places.iter().filter(is_bad).copied().collect());
    }
    // The records in front of the first bad one.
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
        .find(|from| is_rest(header, payload, *from, left, &sum))
        .unwrap_or(payload.len());
    Some(vec![(at, behind)])
}

/// Where each record lies, when their lengths and checksums are those that the group was sealed
/// with.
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
    // One record whose own checksum is all that is damaged.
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

/// Whether whole records lie from `from` to the end of the payload, and are the group's own. `left`
/// are those behind the first bad one, `before` the checksums up to that one.
fn is_rest(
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
