//! Walks the chain of segments to find which frames are at their expected positions and which LSNs are
//! missing.

use std::collections::BTreeMap;

use super::{CheckpointClaim, Found, HEAL, Judgement, MISSING, Piece, Placed, SALVAGE};
use crate::DamageKind;
use crate::error::{Damage, span};
use crate::format::segment::{SEGMENT_DATA_OFFSET, store_tag};
use crate::ids::{Lsn, SegmentId, Seq};
use crate::offline::scan::{FrameScan, ShardScan, SlotScan};

/// Classifies the frames of the chain as kept or dropped, and reports missing LSNs as damage.
pub(super) fn place_frames(
    scan: &ShardScan,
    checkpoint: Option<&CheckpointClaim>,
    out: &mut Judgement,
) {
    let replay_from = checkpoint.map_or(Lsn(0), |c| c.start_lsn);
    let chain = std::mem::take(&mut out.chain);
    let mut gaps = Vec::new();
    // The checkpoint must cover everything before the first segment of the chain.
    let mut reached = replay_from;
    if let Some(first) = chain.first() {
        reached = first
            .header
            .first_lsn
            .prev()
            .min(replay_from.max(first.header.cut.lsn));
        if first.header.cut.lsn > replay_from {
            let absent = Some(first.header.cut.segment);
            let (from, last) = (replay_from.next(), first.header.cut.lsn);
            gaps.push(Gap {
                first: from,
                last,
                place: None,
                absent,
                prev: None,
            });
        }
    }
    let mut before: Option<SegmentId> = None;
    for piece in &chain {
        let header = &piece.header;
        // In a header that the store wrote, the LSNs after the cut belonged to fenced groups and were never
        // acked. A header that a repair rebuilt has no time, and there they are lost.
        let needed = match header.made_at_ms == 0 || header.has_gap() {
            true => header.first_lsn.prev(),
            false => header.cut.lsn,
        };
        if needed > reached {
            let missing = (reached.next(), needed);
            if header.has_gap() {
                out.given_up.push(missing);
            } else {
                let absent = Some(header.cut.segment).filter(|s| Some(*s) != before);
                let place = Some((piece.slot, header.segment, SEGMENT_DATA_OFFSET));
                let place = if absent.is_some() { None } else { place };
                let prev = out.kept.last().map(|p| p.frame);
                gaps.push(Gap {
                    first: missing.0,
                    last: missing.1,
                    place,
                    absent,
                    prev,
                });
            }
        }
        before = Some(header.segment);
        reached = walk_piece(&scan.slots[piece.slot], piece, out, &mut gaps);
    }
    out.chain = chain;
    if out.claimed > reached {
        let place = out.chain.last().map(|p| {
            let end = out
                .kept
                .last()
                .filter(|k| k.slot == p.slot)
                .map(|k| k.frame.end());
            (p.slot, p.header.segment, end.unwrap_or(SEGMENT_DATA_OFFSET))
        });
        let prev = out.kept.last().map(|p| p.frame);
        gaps.push(Gap {
            first: reached.next(),
            last: out.claimed,
            place,
            absent: None,
            prev,
        });
    }
    for gap in gaps {
        report_gap(scan, replay_from, gap, out);
    }
}

/// A range of LSNs whose frames are not intact at their expected position.
struct Gap {
    first: Lsn,
    last: Lsn,
    /// The slot, segment and offset at which the frames should start.
    place: Option<(usize, SegmentId, u64)>,
    /// The missing segment that should contain the frames, if that is the cause.
    absent: Option<SegmentId>,
    prev: Option<FrameScan>,
}

/// Checks the frames of one segment, and returns the last LSN that the WAL has reached.
fn walk_piece(slot: &SlotScan, piece: &Piece, out: &mut Judgement, gaps: &mut Vec<Gap>) -> Lsn {
    let header = &piece.header;
    let end = piece.cut.map_or(slot.bytes, |c| c.offset.min(slot.bytes));
    let last = piece.cut.map(|c| c.lsn);
    let mut lsn = header.first_lsn;
    let mut at = SEGMENT_DATA_OFFSET;
    let mut whole = true;
    for frame in slot.own_frames().filter(|f| f.end() <= end) {
        let placed = Placed {
            slot: piece.slot,
            segment: header.segment,
            frame: *frame,
        };
        if !frame.is_intact() || frame.header.lsn < lsn {
            continue;
        }
        let in_order = frame.header.lsn == lsn && frame.offset == at;
        let acked = frame.header.lsn <= out.claimed;
        if !in_order && !acked {
            // The frame is above the durable LSN and follows a bad frame, so it is part of a torn tail.
            whole = false;
        } else if !in_order {
            let place = Some((piece.slot, header.segment, at));
            let prev = out.kept.last().map(|p| p.frame);
            // Frames are contiguous, so space before a frame is damage even if the frame has the next LSN.
            gaps.push(Gap {
                first: lsn,
                last: frame.header.lsn.prev().max(lsn),
                place,
                absent: None,
                prev,
            });
        }
        if whole {
            out.kept.push(placed);
            lsn = frame.header.lsn.next();
            at = frame.end();
        } else {
            out.dropped.push(placed);
        }
    }
    let reached = lsn.prev();
    match last {
        Some(last) if reached < last => {
            let place = Some((piece.slot, header.segment, at));
            let prev = out.kept.last().map(|p| p.frame);
            gaps.push(Gap {
                first: lsn,
                last,
                place,
                absent: None,
                prev,
            });
            last
        }
        _ => reached,
    }
}

/// Reports a gap as damage, or only as a note if the checkpoint covers all of it.
fn report_gap(scan: &ShardScan, replay_from: Lsn, gap: Gap, out: &mut Judgement) {
    if gap.last <= replay_from && gap.absent.is_some() {
        // The slot was reused or deleted. A segment that the checkpoint needs is checked separately.
        return;
    }
    if gap.last <= replay_from {
        out.notes.push(format!(
            "{}: damaged before the checkpoint's start. Only its live hooks are still needed; \
             unreadable ones are listed separately",
            span("LSN", gap.first.0, gap.last.0)
        ));
        return;
    }
    let first = gap.first.max(replay_from.next());
    let salvage = find_headless(scan, out, first, gap.last);
    let next = out.kept_after(gap.last);
    let seqs = gap.prev.map(|prev| {
        let from = prev.header.next_seq;
        let known = next.map(|n| {
            n.frame
                .first_new_seq
                .filter(|s| *s >= from)
                .unwrap_or(n.frame.header.next_seq)
        });
        (from, known.unwrap_or(Seq(u64::MAX)))
    });
    let (file, segment, offset) = match gap.place {
        Some((slot, segment, offset)) => (Some(&scan.slots[slot]), Some(segment), offset),
        None => (None, gap.absent, 0),
    };
    let what = match file {
        Some(file)
            if file
                .unreadable
                .iter()
                .any(|b| (offset..offset + 4096).contains(b)) =>
        {
            "acked frames cannot be read"
        }
        Some(file) if offset >= file.bytes => "acked frames are missing: the file is truncated",
        Some(_) => "acked frames are damaged",
        None if segment.is_some() => "segment is missing",
        None => "acked frames are missing",
    };
    let missing = gap.last.0 - first.0 + 1;
    let advice = if salvage.len() as u64 == missing {
        SALVAGE
    } else if file.is_none() {
        MISSING
    } else {
        HEAL
    };
    let file = file.map(|f| f.name.clone());
    let damage = Damage {
        kind: DamageKind::Data,
        what,
        file,
        segment,
        offset,
        lsns: Some((first, gap.last)),
        seqs,
    };
    out.found.push(Found {
        damage,
        salvage,
        advice,
    });
}

/// Finds intact frames with these LSNs in a slot that has lost its header.
///
/// Such a slot can also contain frames of an earlier segment, or frames that a fence rolled back and whose
/// LSNs were assigned again. A frame therefore qualifies only if a frame with the same salt records it as
/// durable, or if the next segment's cut points exactly at the end of a frame with that salt.
pub(crate) fn find_headless(
    scan: &ShardScan,
    out: &Judgement,
    first: Lsn,
    last: Lsn,
) -> Vec<Placed> {
    let tag = out
        .store_uuid
        .zip(out.shard)
        .map(|(uuid, shard)| store_tag(&uuid, shard));
    let cut = out
        .chain
        .iter()
        .map(|p| p.header.cut)
        .find(|c| c.lsn >= first);
    let mut best = Vec::new();
    for (slot, file) in scan
        .slots
        .iter()
        .enumerate()
        .filter(|(_, s)| s.header.is_err())
    {
        let mut uses: BTreeMap<u64, Vec<FrameScan>> = BTreeMap::new();
        for frame in file.frames.iter().filter(|f| f.is_intact()) {
            if Some(frame.header.store_tag) == tag {
                uses.entry(frame.header.salt).or_default().push(*frame);
            }
        }
        for frames in uses.into_values() {
            let claimed = frames.iter().map(|f| f.header.durable_lsn).max();
            let at_cut =
                |f: &FrameScan| cut.is_some_and(|c| c.lsn == f.header.lsn && c.offset == f.end());
            let is_cut = frames.iter().any(at_cut);
            let wanted = |f: &FrameScan| {
                let lsn = f.header.lsn;
                first <= lsn && lsn <= last && (is_cut || Some(lsn) <= claimed)
            };
            let placed = |frame| Placed {
                slot,
                segment: SegmentId(0),
                frame,
            };
            let found: Vec<Placed> = frames.into_iter().filter(wanted).map(placed).collect();
            if found.len() > best.len() {
                best = found;
            }
        }
    }
    best
}
