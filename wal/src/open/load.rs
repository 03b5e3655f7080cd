//! Loads the newest valid checkpoint and checks that the files it needs exist.
//!
//! If a checkpoint is damaged, the older one is used, at the cost of a longer WAL scan. A missing segment or
//! slot that the loaded checkpoint lists fails the open, because it may have held live hooks.

use std::rc::Rc;

use crate::DamageKind;
use crate::checkpoint::{self, CHECKPOINTS_KEPT, GenerationRef, LoadError, SegmentNeed};
use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::error::{Damage, OpenError};
use crate::host::Host;
use crate::ids::Lsn;
use crate::open::decide::{Before, Decision, Piece, Place, decide};
use crate::open::survey::{FoundSlot, io_error};
use crate::relocate::Needs;
use crate::slots::SlotNo;
use crate::state::State;

/// The result of loading a checkpoint. It has default values if there is no valid one.
#[derive(Default)]
pub(crate) struct FromCheckpoint {
    pub(crate) state: Option<State>,
    pub(crate) number: Option<u64>,
    pub(crate) start_lsn: Lsn,
    pub(crate) claimed: Lsn,
    /// The segments that the retained checkpoints need, those of the newest first.
    pub(crate) needed: Vec<SegmentNeed>,
    /// The start LSN of the oldest retained checkpoint. With only one checkpoint it is 0, the start of the
    /// WAL.
    pub(crate) oldest_lsn: Lsn,
    pub(crate) generations: Vec<GenerationRef>,
    /// The segments and generations that each retained checkpoint needs, newest checkpoint first.
    pub(crate) kept: Vec<Needs>,
    pub(crate) next_number: u64,
    /// The numbers of the damaged checkpoints that were skipped.
    pub(crate) bad: Vec<u64>,
}

/// Loads the newest valid checkpoint.
pub(crate) async fn newest<D: Disk>(
    disk: &D,
    host: &Rc<dyn Host>,
    config: &StoreConfig,
    slots: &[FoundSlot],
) -> Result<FromCheckpoint, OpenError> {
    let entries = disk.list().await.map_err(io_error("listing checkpoints"))?;
    let mut numbers: Vec<u64> = entries
        .iter()
        .filter_map(|entry| checkpoint::parse_name(&entry.name))
        .collect();
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    let mut from = FromCheckpoint {
        next_number: numbers.first().map_or(1, |newest| newest + 1),
        ..FromCheckpoint::default()
    };
    for number in numbers {
        if from.state.is_some() {
            // From the older checkpoint, read only the list of files that must be retained for it.
            if from.kept.len() < CHECKPOINTS_KEPT
                && let Ok((start, end)) = checkpoint::read_manifest(disk, number).await
            {
                from.kept.push(Needs::of(start.start_lsn, &end));
                from.oldest_lsn = from.oldest_lsn.min(start.start_lsn);
                from.needed.extend(end.segments);
            }
            continue;
        }
        let uuid = config.store_uuid;
        match checkpoint::load(disk, &**host, number, config.shard, uuid).await {
            Ok(loaded) => {
                check_listed(&loaded.end.segments, &loaded.end.slots, slots)?;
                from.kept
                    .push(Needs::of(loaded.start.start_lsn, &loaded.end));
                from.state = Some(loaded.state);
                from.number = Some(number);
                from.start_lsn = loaded.start.start_lsn;
                from.oldest_lsn = from.start_lsn;
                from.claimed = loaded.start.start_lsn.max(loaded.end.end_lsn);
                from.needed = loaded.end.segments;
                from.generations = loaded.end.generations;
            }
            Err(error) => {
                tracing::error!(shard = %config.shard, number, %error, "skipped an unusable checkpoint");
                from.bad.push(number);
                if let LoadError::Io { source, .. } = error {
                    return Err(OpenError::Io {
                        doing: "reading a checkpoint",
                        source,
                    });
                }
            }
        }
    }
    if from.kept.len() < CHECKPOINTS_KEPT {
        // Without a second checkpoint, the fallback is the whole WAL, if it still exists.
        from.oldest_lsn = Lsn(0);
    }
    Ok(from)
}

/// Checks that every segment and slot that a checkpoint lists exists.
fn check_listed(
    segments: &[SegmentNeed],
    listed: &[u32],
    slots: &[FoundSlot],
) -> Result<(), OpenError> {
    let (decision, label) = decide(Piece::Missing, Place::Claimed, Before::Whole);
    debug_assert_eq!(decision, Decision::RefuseDamaged);
    for need in segments {
        let found = slots.iter().filter_map(FoundSlot::header);
        let is_there = found
            .filter(|header| header.segment == need.segment)
            .any(|header| header.salt == need.salt);
        // A segment that had no durable frames at the time of the checkpoint may have been abandoned since.
        if !is_there && (need.has_live || need.has_tail && need.end > 4096) {
            return Err(OpenError::Damaged(Damage {
                kind: DamageKind::SegmentMissing,
                what: "a segment that the checkpoint needs is missing or was replaced",
                file: Some(SlotNo(need.slot).file_name()),
                segment: Some(need.segment),
                offset: 0,
                lsns: None,
                seqs: None,
            }));
        }
    }
    for no in listed {
        if !slots.iter().any(|slot| slot.no.0 == *no) {
            return Err(OpenError::Damaged(Damage {
                kind: DamageKind::SlotMissing,
                what: label,
                file: Some(SlotNo(*no).file_name()),
                segment: None,
                offset: 0,
                lsns: None,
                seqs: None,
            }));
        }
    }
    Ok(())
}
