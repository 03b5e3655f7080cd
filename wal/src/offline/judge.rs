//! Decides which of the scanned data is part of the WAL, which is damaged, and which is only a torn tail.
//!
//! The rules, in order:
//! 1. The newest segment has the highest number among this store's intact headers. Each header's cut gives
//!    the previous segment and its end. Older data that no cut refers to is not part of the WAL.
//! 2. D is the highest LSN recorded as durable by a frame (even in a slot without a header), a cut or a
//!    checkpoint.
//! 3. Every LSN from the checkpoint's start (or from the first LSN) up to D must be intact and at its
//!    position in the chain. Any that is not is damaged acked data.
//! 4. Above D, intact frames are kept up to the first bad one. The rest is an ordinary torn tail.
//! 5. Unreadable blocks can prevent an open even if they contain none of this data, and are also reported.
//!
//! This module does no I/O. Its submodule `place` checks the frames.

mod place;

mod unreadable;

use std::collections::{BTreeMap, BTreeSet};

use super::scan::{FrameScan, ShardScan, SlotScan};
use crate::DamageKind;
use crate::checkpoint::SegmentNeed;
use crate::disk::BLOCK_BYTES;
use crate::error::Damage;
use crate::format::FormatErrorKind;
use crate::format::segment::{Cut, SEGMENT_DATA_OFFSET, SegmentHeader, store_tag};
use crate::ids::{Lsn, SegmentId, Seq, ShardId};
use crate::slots::{SLOT_CUT_SHORT, SLOT_OVERWRITTEN, SlotNo};

pub(crate) use place::find_headless;
use place::place_frames;
use unreadable::check_unreadable;

/// The store and shard that the directory should belong to, where they are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expect {
    /// The expected store uuid.
    pub store_uuid: Option<[u8; 16]>,
    /// The expected shard number.
    pub shard: Option<ShardId>,
    /// The files are from a backup, where each slot is truncated to the end of its segment.
    pub is_backup: bool,
}

/// What a checkpoint records about the WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointClaim {
    /// The uuid of the checkpoint's store.
    pub store_uuid: [u8; 16],
    /// The checkpoint's shard.
    pub shard: ShardId,
    /// The checkpoint reflects all records up to this LSN.
    pub start_lsn: Lsn,
    /// The checkpoint records everything up to this LSN as durable.
    pub end_lsn: Lsn,
    /// The segments that the checkpoint needs.
    pub needs: Vec<SegmentNeed>,
    /// The numbers of the slots that must exist.
    pub slots: Vec<u32>,
}

/// One segment in the chain of headers and cuts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The index of the segment's slot in the scan.
    pub slot: usize,
    /// The segment's header.
    pub header: SegmentHeader,
    /// The next segment's cut, which ends this one. `None` for the newest, or if its successor is missing.
    pub cut: Option<Cut>,
}

/// A frame, and the slot and segment that contain it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The index of the frame's slot in the scan.
    pub slot: usize,
    /// The segment that contains the frame.
    pub segment: SegmentId,
    /// The frame's position, header and checksum result.
    pub frame: FrameScan,
}

/// One instance of damage, and how to resolve it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// What is damaged, and where.
    pub damage: Damage,
    /// Intact copies of the missing frames that were found in another slot.
    pub salvage: Vec<Placed>,
    /// Advice for the operator.
    pub advice: &'static str,
}

/// The result of checking a shard's WAL.
#[derive(Clone, Debug, Default)]
pub struct Judgement {
    /// The store uuid, if it was given or found in a header or checkpoint.
    pub store_uuid: Option<[u8; 16]>,
    /// The shard number, if it was given or found in a header or checkpoint.
    pub shard: Option<ShardId>,
    /// The segments of the WAL, oldest first.
    pub chain: Vec<Piece>,
    /// D, the highest LSN recorded as durable.
    pub claimed: Lsn,
    /// The intact frames that are at their expected positions, in LSN order, up to the first gap above D.
    pub kept: Vec<Placed>,
    /// Intact frames above D that follow a bad frame. The next open drops them if the bad frame is also above
    /// D.
    pub dropped: Vec<Placed>,
    /// The damage to acked data, and the read errors that prevent an open.
    pub found: Vec<Found>,
    /// The ranges of LSNs that an earlier repair discarded.
    pub given_up: Vec<(Lsn, Lsn)>,
    /// Observations for the operator that require no action.
    pub notes: Vec<String>,
}

const HEAL: &str = "in dual mode, `ankusa recover` restores the hooks from the intake log; otherwise `ankusa \
     wal repair` discards the damaged data and lists what is lost";
const MISSING: &str = "put the file back if you have an intact copy; otherwise run `ankusa recover` in dual mode, \
     or `ankusa wal repair`";
const SALVAGE: &str = "`ankusa wal repair` copies the intact frames into a new segment; nothing is \
                       lost";
const NEEDED: &str = "put the file back if it was moved; otherwise restore and recover the node (dual mode), or \
     run `ankusa wal repair`, which replaces it with an empty segment: the hooks in it are lost";
/// The damage reported for a missing segment that a checkpoint lists.
const NEEDED_ABSENT: &str = "a segment that the newest checkpoint needs is missing";
/// The damage reported for a missing slot that a checkpoint or `slots.list` lists.
const SLOT_ABSENT: &str =
    "a slot file is missing, with all data written to it since the newest checkpoint";
const FOREIGN: &str = "move the file away: it belongs to another store or shard";

impl Judgement {
    /// True when nothing acked is damaged.
    pub fn is_sound(&self) -> bool {
        self.found.is_empty()
    }

    /// The last kept frame before an LSN.
    pub(crate) fn kept_before(&self, lsn: Lsn) -> Option<&Placed> {
        self.kept.iter().rfind(|p| p.frame.header.lsn < lsn)
    }

    /// The first frame after `lsn` that will be in the WAL once `lsn` is repaired. Above the durable LSN,
    /// only the frame with the very next LSN qualifies, because only then is nothing missing in between.
    pub(crate) fn kept_after(&self, lsn: Lsn) -> Option<&Placed> {
        let kept = self.kept.iter().find(|p| p.frame.header.lsn > lsn);
        let is_next = |p: &&Placed| p.frame.header.lsn == lsn.next();
        kept.or_else(|| self.dropped.iter().find(is_next))
    }

    /// The last LSN an open keeps.
    pub fn last_kept(&self) -> Lsn {
        self.kept.last().map_or(Lsn(0), |p| p.frame.header.lsn)
    }
}

/// Applies the recovery rules to a scan, and reports what an open would keep and what is damaged.
pub fn judge(scan: &ShardScan, expect: Expect, checkpoint: Option<&CheckpointClaim>) -> Judgement {
    let mut out = Judgement::default();
    let headers = own_headers(scan, expect, checkpoint, &mut out);
    let checkpoint =
        checkpoint.filter(|c| Some(c.store_uuid) == out.store_uuid && Some(c.shard) == out.shard);
    link_chain(&headers, &mut out);
    out.claimed = highest_claim(scan, &out, checkpoint);
    place_frames(scan, checkpoint, &mut out);
    check_needs(&headers, checkpoint, &mut out);
    check_slots(scan, checkpoint, &mut out);
    check_slot_contents(scan, &mut out);
    check_unreadable(scan, checkpoint, &mut out);
    note_orphans(scan, expect.is_backup, &mut out);
    out
}

fn damage(
    kind: DamageKind,
    what: &'static str,
    file: &SlotScan,
    segment: Option<SegmentId>,
    offset: u64,
) -> Damage {
    Damage {
        kind,
        what,
        file: Some(file.name.clone()),
        segment,
        offset,
        lsns: None,
        seqs: None,
    }
}

/// The intact headers of this shard, by segment number. Foreign, duplicate and newer-format headers are
/// reported as damage.
fn own_headers(
    scan: &ShardScan,
    expect: Expect,
    checkpoint: Option<&CheckpointClaim>,
    out: &mut Judgement,
) -> BTreeMap<SegmentId, (usize, SegmentHeader)> {
    let newest = scan
        .slots
        .iter()
        .filter_map(|s| s.header.as_ref().ok())
        .max_by_key(|h| h.segment);
    let identity = newest.map(|h| (h.store_uuid, h.shard));
    let identity = identity.or(checkpoint.map(|c| (c.store_uuid, c.shard)));
    out.store_uuid = expect.store_uuid.or(identity.map(|t| t.0));
    out.shard = expect.shard.or(identity.map(|t| t.1));
    let mut headers = BTreeMap::new();
    for (slot, file) in scan.slots.iter().enumerate() {
        let header = match &file.header {
            Ok(header) => *header,
            Err(error) => {
                if error.kind == FormatErrorKind::NewerVersion {
                    let damage = damage(DamageKind::NewerVersion, error.what, file, None, 0);
                    let advice = "use the newer release that wrote it";
                    out.found.push(Found {
                        damage,
                        salvage: Vec::new(),
                        advice,
                    });
                }
                continue;
            }
        };
        let foreign = if Some(header.store_uuid) != out.store_uuid {
            Some("segment of another store")
        } else if Some(header.shard) != out.shard {
            Some("segment of another shard")
        } else if headers.contains_key(&header.segment) {
            Some("duplicate segment")
        } else {
            None
        };
        match foreign {
            Some(what) => {
                let damage = damage(DamageKind::Data, what, file, Some(header.segment), 0);
                out.found.push(Found {
                    damage,
                    salvage: Vec::new(),
                    advice: FOREIGN,
                });
            }
            None => {
                headers.insert(header.segment, (slot, header));
            }
        }
    }
    headers
}

/// Follows the cuts back from the newest segment. If a segment is missing, it continues with the newest one
/// before it, so that the loss is not overstated.
fn link_chain(headers: &BTreeMap<SegmentId, (usize, SegmentHeader)>, out: &mut Judgement) {
    let mut cut: Option<Cut> = None;
    let mut next = headers.last_key_value().map(|(segment, _)| *segment);
    while let Some(wanted) = next {
        let Some((segment, (slot, header))) = headers.range(..=wanted).next_back() else {
            break;
        };
        let own_cut = cut.filter(|c| c.segment == *segment);
        out.chain.push(Piece {
            slot: *slot,
            header: *header,
            cut: own_cut,
        });
        cut = Some(header.cut);
        // A valid cut refers to an earlier segment. Stop following the chain if this one does not.
        next = Some(header.cut.segment).filter(|s| s.0 != 0 && s < segment);
    }
    out.chain.reverse();
}

/// Checks that each segment that the checkpoint needs exists and has the expected salt.
fn check_needs(
    headers: &BTreeMap<SegmentId, (usize, SegmentHeader)>,
    checkpoint: Option<&CheckpointClaim>,
    out: &mut Judgement,
) {
    for need in checkpoint
        .iter()
        .flat_map(|c| &c.needs)
        .filter(|n| n.has_live || n.has_tail && n.end > SEGMENT_DATA_OFFSET)
    {
        if headers
            .get(&need.segment)
            .is_some_and(|(_, h)| h.salt == need.salt)
        {
            continue;
        }
        let damage = Damage {
            kind: DamageKind::SegmentMissing,
            what: NEEDED_ABSENT,
            file: None,
            segment: Some(need.segment),
            offset: 0,
            lsns: None,
            seqs: None,
        };
        out.found.push(Found {
            damage,
            salvage: Vec::new(),
            advice: NEEDED,
        });
    }
}

/// Checks that each slot in the checkpoint or in `slots.list` exists. Any of them may have received acked
/// data since it was listed.
fn check_slots(scan: &ShardScan, checkpoint: Option<&CheckpointClaim>, out: &mut Judgement) {
    let is_there = |name: &String| scan.slots.iter().any(|s| s.name == *name);
    let absent_needs = |out: &Judgement| {
        out.found
            .iter()
            .any(|f| f.damage.kind == DamageKind::SegmentMissing)
    };
    let listed = checkpoint.iter().flat_map(|c| &c.slots);
    let listed = listed.copied().chain(scan.listed.iter().map(|s| s.no));
    let listed: BTreeSet<u32> = listed.collect();
    for name in listed.into_iter().map(|no| SlotNo(no).file_name()) {
        // Report a missing needed segment first. Restoring it may restore this slot, and the check runs
        // again.
        if is_there(&name) || absent_needs(out) {
            continue;
        }
        let next = out.kept.last().map_or(Seq(0), |p| p.frame.header.next_seq);
        out.found.push(Found {
            damage: Damage {
                kind: DamageKind::SlotMissing,
                what: SLOT_ABSENT,
                file: Some(name),
                segment: None,
                offset: 0,
                lsns: None,
                seqs: Some((next, Seq(u64::MAX))),
            },
            salvage: Vec::new(),
            advice: MISSING,
        });
    }
}

/// Checks that the newest segment's slot and the slots without a header are neither truncated nor overwritten
/// with unrecognizable data. They may contain the last acked group, which nothing records as durable yet.
fn check_slot_contents(scan: &ShardScan, out: &mut Judgement) {
    let tag = out
        .store_uuid
        .zip(out.shard)
        .map(|(uuid, shard)| store_tag(&uuid, shard));
    for (slot, file) in scan.slots.iter().enumerate() {
        let is_newest = out.chain.last().is_some_and(|p| p.slot == slot);
        let is_headless = file
            .header
            .is_err_and(|error| error.kind != FormatErrorKind::MovedOut);
        let is_named = |f: &Found| f.damage.file.as_ref() == Some(&file.name);
        if !is_newest && !is_headless || out.found.iter().any(is_named) {
            continue;
        }
        let no = SlotNo::parse(&file.name).map(|no| no.0);
        let listed = scan.listed.iter().find(|s| Some(s.no) == no);
        let is_own = |f: &FrameScan| tag.is_none_or(|tag| f.header.store_tag == tag);
        let is_empty = file.is_blank || file.is_empty || !file.unreadable.is_empty();
        let is_entered = !file.is_blank || file.bytes < BLOCK_BYTES as u64;
        let (kind, what) = if is_entered && listed.is_some_and(|listed| file.bytes < listed.bytes) {
            (DamageKind::SlotTruncated, SLOT_CUT_SHORT)
        } else if is_headless && !is_empty && !file.frames.iter().any(is_own) {
            (DamageKind::SlotOverwritten, SLOT_OVERWRITTEN)
        } else {
            continue;
        };
        let segment = file.header.as_ref().ok().map(|h| h.segment);
        let next = out.kept.last().map_or(Seq(0), |p| p.frame.header.next_seq);
        let mut damage = damage(kind, what, file, segment, 0);
        damage.seqs = Some((next, Seq(u64::MAX)));
        if kind == DamageKind::SlotTruncated {
            damage.offset = file.bytes;
        }
        out.found.push(Found {
            damage,
            salvage: Vec::new(),
            advice: MISSING,
        });
    }
}

/// The highest LSN that a frame, a cut or the checkpoint records as durable.
///
/// In a segment that an open replays, a frame counts only if it has the segment's salt. Anything else in that
/// slot is stale data, or a request body that imitates a frame. Any other slot may have been reused for a
/// segment whose header is lost, so its frames count whatever their salt.
fn highest_claim(scan: &ShardScan, out: &Judgement, checkpoint: Option<&CheckpointClaim>) -> Lsn {
    let tag = out
        .store_uuid
        .zip(out.shard)
        .map(|(uuid, shard)| store_tag(&uuid, shard));
    let start_lsn = checkpoint.map_or(Lsn(0), |c| c.start_lsn);
    let is_replayed = |p: &&Piece| p.cut.is_none_or(|cut| cut.lsn > start_lsn);
    let frames = scan.slots.iter().enumerate().flat_map(|(slot, file)| {
        let piece = out
            .chain
            .iter()
            .filter(is_replayed)
            .find(|p| p.slot == slot);
        let has_salt = move |f: &&FrameScan| piece.is_none_or(|p| p.header.salt == f.header.salt);
        file.frames.iter().filter(has_salt)
    });
    let own = frames.filter(|f| tag.is_none_or(|tag| f.header.store_tag == tag));
    let cuts = out.chain.iter().map(|p| p.header.claims());
    let claims = own.map(|f| f.header.durable_lsn).chain(cuts);
    claims
        .chain(checkpoint.map(|c| c.end_lsn))
        .max()
        .unwrap_or(Lsn(0))
}

fn note_orphans(scan: &ShardScan, is_backup: bool, out: &mut Judgement) {
    let full = scan.slots.iter().map(|s| s.bytes).max().unwrap_or(0);
    let is_as_listed = |s: &SlotScan| {
        let no = SlotNo::parse(&s.name).map(|no| no.0);
        let mut listed = scan.listed.iter().filter(|l| Some(l.no) == no);
        listed.any(|l| l.bytes <= s.bytes)
    };
    let short = scan.slots.iter();
    let short = short.filter(|s| s.bytes < full && !is_backup && !is_as_listed(s));
    let short: Vec<String> = short
        .map(|s| format!("{} ({} bytes)", s.name, s.bytes))
        .collect();
    if !short.is_empty() {
        out.notes.push(format!(
            "shorter than other slots ({full} bytes): {}. This is normal after a restore. \
             Otherwise the files were truncated and data may be lost",
            short.join(", ")
        ));
    }
    for (slot, file) in scan.slots.iter().enumerate() {
        let in_chain = out.chain.iter().any(|p| p.slot == slot);
        match &file.header {
            Ok(header) if !in_chain && Some(header.store_uuid) == out.store_uuid => {
                out.notes.push(format!(
                    "{}: segment {} is not part of the log",
                    file.name, header.segment
                ))
            }
            Err(error) if !file.is_blank => {
                out.notes
                    .push(format!("{}: no segment ({error})", file.name));
            }
            _ => {}
        }
        let is_named = |f: &Found| f.damage.file.as_ref() == Some(&file.name);
        if !file.unreadable.is_empty() && !out.found.iter().any(is_named) {
            out.notes.push(format!(
                "{}: {} blocks cannot be read, the first at offset {}",
                file.name,
                file.unreadable.len(),
                file.unreadable[0]
            ));
        }
    }
    // Frames that directly follow damaged data are not a torn tail, and are kept once that is repaired.
    let is_torn = |p: &Placed| p.frame.header.lsn > out.claimed.next();
    if out.dropped.first().is_some_and(is_torn) {
        out.notes.push(format!(
            "{} intact frames after a torn write were never acked and are dropped at the next \
             start",
            out.dropped.len()
        ));
    }
}
