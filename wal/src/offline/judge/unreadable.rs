//! Reports read errors that affect no data recorded as durable, but still fail every open.
//!
//! An open cannot know what an unreadable block contains, and it may be the last acked group, which nothing
//! records as durable yet. The open therefore fails, so that a later attempt can read the block. If the error
//! persists, the operator decides whether to discard it.

use super::{CheckpointClaim, Found, Judgement};
use crate::DamageKind;
use crate::error::Damage;
use crate::format::FormatErrorKind;
use crate::format::segment::SEGMENT_DATA_OFFSET;
use crate::ids::{Lsn, Seq};
use crate::offline::scan::{ShardScan, SlotScan};

/// The damage reported for a dedupe generation with a read error.
const GENERATION_UNREADABLE: &str = "dedupe rows that cannot be read";
const GENERATION_GONE: &str = "the file contains no hooks. If the error persists, `ankusa wal repair` moves it aside: \
     provider retries with the keys in it are then stored again";
/// The damage reported for a checkpoint with a read error, if no newer checkpoint is valid.
const CHECKPOINT_UNREADABLE: &str = "a checkpoint that cannot be read";
const CHECKPOINT_GONE: &str = "the node cannot start. If the error persists, `ankusa wal repair` moves the checkpoint \
     aside: the previous checkpoint and the WAL contain the same data";
/// The damage reported for unreadable blocks that contain nothing recorded as durable.
const BLOCKS_UNREADABLE: &str =
    "blocks that cannot be read and are not known to contain acked data";
const BLOCKS_GONE: &str = "the node cannot start. If the error persists, `ankusa wal repair` rewrites the file with \
     zeros in those blocks";

impl Found {
    /// Whether this is a read error that cannot have affected acked hooks.
    pub(crate) fn is_harmless(&self) -> bool {
        matches!(
            self.damage.kind,
            DamageKind::UnreadableGeneration
                | DamageKind::UnreadableCheckpoint
                | DamageKind::UnreadableBlocks
        ) && self.damage.seqs.is_none()
    }
}

/// Reports the remaining read errors. Call it after the other checks, so that each file is reported once.
pub(super) fn check_unreadable(
    scan: &ShardScan,
    checkpoint: Option<&CheckpointClaim>,
    out: &mut Judgement,
) {
    for (name, offset) in &scan.unreadable_generations {
        let damage = damage(
            DamageKind::UnreadableGeneration,
            GENERATION_UNREADABLE,
            name,
            *offset,
        );
        out.found.push(found(damage, GENERATION_GONE));
    }
    for name in &scan.unreadable_checkpoints {
        let damage = damage(
            DamageKind::UnreadableCheckpoint,
            CHECKPOINT_UNREADABLE,
            name,
            0,
        );
        out.found.push(found(damage, CHECKPOINT_GONE));
    }
    let start = checkpoint.map_or(Lsn(0), |c| c.start_lsn);
    for (slot, file) in scan.slots.iter().enumerate() {
        let is_named = |f: &Found| f.damage.file.as_ref() == Some(&file.name);
        let Some(first) = file.unreadable.first() else {
            continue;
        };
        if !is_read_by_open(slot, file, start, out) || out.found.iter().any(is_named) {
            continue;
        }
        let mut damage = damage(
            DamageKind::UnreadableBlocks,
            BLOCKS_UNREADABLE,
            &file.name,
            *first,
        );
        damage.segment = file.header.as_ref().ok().map(|h| h.segment);
        if may_hold_acked(slot, file, out) {
            let next = out.kept.last().map_or(Seq(0), |p| p.frame.header.next_seq);
            damage.seqs = Some((next, Seq(u64::MAX)));
        }
        out.found.push(found(damage, BLOCKS_GONE));
    }
}

fn damage(kind: DamageKind, what: &'static str, file: &str, offset: u64) -> Damage {
    Damage {
        kind,
        what,
        file: Some(file.to_owned()),
        segment: None,
        offset,
        lsns: None,
        seqs: None,
    }
}

fn found(damage: Damage, advice: &'static str) -> Found {
    Found {
        damage,
        salvage: Vec::new(),
        advice,
    }
}

/// Whether an open reads more of the slot than its header. It does for the segments back to the checkpoint's
/// start, and for slots without a valid header.
fn is_read_by_open(slot: usize, file: &SlotScan, start: Lsn, j: &Judgement) -> bool {
    match j.chain.iter().position(|p| p.slot == slot) {
        Some(at) => {
            let next = j.chain.get(at + 1);
            next.is_none_or(|next| next.header.cut.lsn > start)
        }
        None => file
            .header
            .is_err_and(|error| error.kind != FormatErrorKind::MovedOut),
    }
}

/// Whether the unreadable blocks may contain the last acked group, which nothing records as durable yet.
fn may_hold_acked(slot: usize, file: &SlotScan, j: &Judgement) -> bool {
    let is_newest = j.chain.last().is_some_and(|p| p.slot == slot);
    // A slot with a zeroed header has no acked group, because the header is written with or before the first
    // one.
    if !is_newest && (file.header.is_ok() || file.is_blank) {
        return false;
    }
    let kept = j.kept.last().filter(|p| is_newest && p.slot == slot);
    let at = kept.map_or(SEGMENT_DATA_OFFSET, |p| p.frame.end());
    if file.unreadable.contains(&at) {
        return true;
    }
    let known = j.last_kept().max(j.claimed);
    let next = file.frames.iter().find(|f| f.offset == at);
    next.is_some_and(|next| {
        let is_hit = |block: &u64| (at..next.end()).contains(block);
        next.header.lsn > known && (!is_newest || file.unreadable.iter().any(is_hit))
    })
}
