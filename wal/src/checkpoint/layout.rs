//! The on-disk layout of a checkpoint. Encoding and decoding are pure functions over slices.
//!
//! A checkpoint is a sequence of sealed blocks ([`super::block`]):
//!
//! | kind | block | payload |
//! |---|---|---|
//! | 1 | start (first block) | see below |
//! | 2 | hooks | hook entries |
//! | 3 | finished | ranges: first seq (8), last seq (8) |
//! | 4 | records | records encoded as in the WAL, a stream that may span blocks |
//! | 5 | gone | seqs (8) of hooks in blocks of kind 2 that finished later |
//! | 6 | end (last blocks) | see below; may span blocks |
//!
//! Start: magic `ANKACKP1` (8), format version (4), shard (2), zero (2), store uuid (16), number (8), start
//! LSN (8), hooks expected (8), wall clock in ms (8).
//!
//! Hook entry: seq (8), id (16), segment (4), offset (4), length (4), holds (1), zero (1), rows (2), then per
//! row: sink (2), attempts and state (2: 12 bits and 4), value (8). The state is 0 due, 1 dead, 2 finished.
//! The value is the due time in ms since 1970 (0: immediately), or for a dead row the second it became dead
//! (low 32 bits) and the reason (next 8).
//!
//! End: end LSN (8), hooks (8), ranges (8), gone (8), then counted lists (4): segments (number 8, salt 8,
//! slot 4, flags 4 where 1 = has a live hook and 2 = has records newer than the start, end 8), slots (4),
//! generations (number 8, salt 8, bytes 8, last expiry 8).

use crate::format::bytes::{Put, Take, len32};
use crate::format::{FORMAT_VERSION, FormatError, bad};
use crate::ids::{HookId, Lsn, SegmentId, Seq, ShardId, SinkNo};
use crate::state::{Holds, Hook, Row, RowState, SINKS_PER_HOOK_MAX};

/// The magic number at the start of a checkpoint's first payload.
pub const CHECKPOINT_MAGIC: u64 = u64::from_le_bytes(*b"ANKACKP1");

/// The stored numbers of the block kinds.
pub mod kind {
    /// The first block.
    pub const START: u8 = 1;
    /// Hook entries.
    pub const HOOKS: u8 = 2;
    /// Finished ranges.
    pub const FINISHED: u8 = 3;
    /// Metadata records and keyed rows, encoded as in the WAL.
    pub const RECORDS: u8 = 4;
    /// Seqs finished after their entry was written.
    pub const GONE: u8 = 5;
    /// The last blocks, with the totals and the files that the checkpoint needs.
    pub const END: u8 = 6;
}

/// Bytes of a hook entry without its rows.
pub const HOOK_ENTRY_BYTES: usize = 40;
/// Bytes of one delivery row in a hook entry.
pub const ROW_ENTRY_BYTES: usize = 12;
/// Bytes of a finished range.
pub const RANGE_BYTES: usize = 16;

const START_BYTES: usize = 64;
const _: () = assert!(8 + 4 + 2 + 2 + 16 + 8 + 8 + 8 + 8 == START_BYTES);
const _: () = assert!(8 + 16 + 4 + 4 + 4 + 1 + 1 + 2 == HOOK_ENTRY_BYTES);

const SEGMENT_LIVE: u32 = 1;
const SEGMENT_TAIL: u32 = 2;

/// The content of a checkpoint's first block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// The uuid of the store that the checkpoint belongs to.
    pub store_uuid: [u8; 16],
    /// The shard that the checkpoint belongs to.
    pub shard: ShardId,
    /// The checkpoint's number. Newer checkpoints have higher numbers.
    pub number: u64,
    /// A reader applies the records above this LSN on top of the checkpoint.
    pub start_lsn: Lsn,
    /// The approximate number of hook entries, for sizing the indexes.
    pub hooks_expected: u64,
    /// When the checkpoint was begun, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

/// A segment that a checkpoint needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentNeed {
    /// The number of the segment.
    pub segment: SegmentId,
    /// The random salt that distinguishes the segment's frames from older ones in the same slot.
    pub salt: u64,
    /// The number of the slot that holds the segment.
    pub slot: u32,
    /// The offset at which the segment ends, or had ended so far if it was still being written.
    pub end: u64,
    /// The segment contains a hook that is live in the checkpoint.
    pub has_live: bool,
    /// The segment contains records above the checkpoint's start LSN.
    pub has_tail: bool,
}

/// A dedupe generation that a checkpoint lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GenerationRef {
    /// The number in the generation's file name.
    pub number: u64,
    /// The salt of the file's blocks.
    pub salt: u64,
    /// The synced length of the file. Only the bytes below it are valid.
    pub bytes: u64,
    /// When the last row expires, in seconds since the Unix epoch. The file may be deleted from then on.
    pub last_expiry_s: u64,
}

/// The content of a checkpoint's last blocks. A checkpoint without them is incomplete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct End {
    /// The newest group that the checkpoint may reflect.
    pub end_lsn: Lsn,
    /// The number of hook entries.
    pub hooks: u64,
    /// The number of finished ranges.
    pub ranges: u64,
    /// The number of hooks that finished after their entry was written.
    pub gone: u64,
    /// The segments that the checkpoint needs, in ascending order.
    pub segments: Vec<SegmentNeed>,
    /// The numbers of the slots that must exist. Those that the shard may delete are omitted.
    pub slots: Vec<u32>,
    /// The dedupe generations, in ascending order.
    pub generations: Vec<GenerationRef>,
}

pub(super) fn encode_start(start: &Start, put: &mut Put<'_>) {
    put.u64(CHECKPOINT_MAGIC);
    put.u32(FORMAT_VERSION);
    put.u16(start.shard.0);
    put.u16(0);
    put.bytes(&start.store_uuid);
    put.u64(start.number);
    put.u64(start.start_lsn.0);
    put.u64(start.hooks_expected);
    put.u64(start.wall_ms);
}

pub(super) fn start_bytes() -> usize {
    START_BYTES
}

/// Reads the first block's payload.
pub fn decode_start(payload: &[u8]) -> Result<Start, FormatError> {
    let mut take = Take::new(payload);
    if take.u64()? != CHECKPOINT_MAGIC {
        return Err(bad("not a checkpoint"));
    }
    if take.u32()? > FORMAT_VERSION {
        return Err(bad("checkpoint was written by a newer release"));
    }
    let shard = ShardId(take.u16()?);
    take.u16()?;
    let start = Start {
        store_uuid: take.array()?,
        shard,
        number: take.u64()?,
        start_lsn: Lsn(take.u64()?),
        hooks_expected: take.u64()?,
        wall_ms: take.u64()?,
    };
    take.end()?;
    Ok(start)
}

/// A hook entry without its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HookHead {
    /// The hook's number within its shard.
    pub seq: Seq,
    /// The hook's id.
    pub id: HookId,
    /// The segment that contains the hook's record.
    pub segment: SegmentId,
    /// The offset of the record in the segment.
    pub offset: u32,
    /// The length of the record, including its header.
    pub len: u32,
    /// What keeps the hook live besides its deliveries.
    pub holds: Holds,
}

pub(super) fn hook_bytes(hook: &Hook) -> usize {
    HOOK_ENTRY_BYTES + usize::from(hook.rows) * ROW_ENTRY_BYTES
}

pub(super) fn encode_hook(hook: &Hook, rows: impl Iterator<Item = Row>, put: &mut Put<'_>) {
    put.u64(hook.seq.0);
    put.bytes(&hook.id.0);
    put.u32(hook.location.segment.0 as u32);
    put.u32(hook.location.offset as u32);
    put.u32(hook.location.len);
    put.u8(hook.holds.to_bits());
    put.u8(0);
    put.u16(hook.rows);
    for row in rows {
        let (state, value) = match (row.state, row.state.dead_letter()) {
            (RowState::Due { due_ms }, _) => (0, due_ms),
            (_, Some(dead)) => (1, u64::from(dead.reason) << 32 | u64::from(dead.at_s)),
            (_, None) => (2, 0),
        };
        put.u16(row.sink.0);
        put.u16(row.attempts | state << 12);
        put.u64(value);
    }
}

/// Reads one hook entry; its rows go to `rows`.
pub(super) fn decode_hook(
    take: &mut Take<'_>,
    rows: &mut Vec<(SinkNo, u16, RowState)>,
) -> Result<HookHead, FormatError> {
    let head = HookHead {
        seq: Seq(take.u64()?),
        id: HookId(take.array()?),
        segment: SegmentId(u64::from(take.u32()?)),
        offset: take.u32()?,
        len: take.u32()?,
        holds: Holds::from_bits(take.u8()?),
    };
    take.u8()?;
    let count = usize::from(take.u16()?);
    if head.len == 0 || count > SINKS_PER_HOOK_MAX || head.seq.0 == u64::MAX {
        return Err(bad("invalid hook entry"));
    }
    rows.clear();
    for _ in 0..count {
        let (sink, packed, value) = (SinkNo(take.u16()?), take.u16()?, take.u64()?);
        let state = match packed >> 12 {
            0 => RowState::Due { due_ms: value },
            1 => RowState::dead(value as u32, (value >> 32) as u8),
            2 => RowState::Finished,
            _ => return Err(bad("invalid row state")),
        };
        rows.push((sink, packed & 0x0fff, state));
    }
    Ok(head)
}

pub(super) fn end_bytes(end: &End) -> usize {
    4 * 8 + 12 + 32 * end.segments.len() + 4 * end.slots.len() + 32 * end.generations.len()
}

pub(super) fn encode_end(end: &End, put: &mut Put<'_>) {
    put.u64(end.end_lsn.0);
    put.u64(end.hooks);
    put.u64(end.ranges);
    put.u64(end.gone);
    put.u32(len32(end.segments.len()));
    for need in &end.segments {
        put.u64(need.segment.0);
        put.u64(need.salt);
        put.u32(need.slot);
        let live = if need.has_live { SEGMENT_LIVE } else { 0 };
        put.u32(live | if need.has_tail { SEGMENT_TAIL } else { 0 });
        put.u64(need.end);
    }
    put.u32(len32(end.slots.len()));
    for &slot in &end.slots {
        put.u32(slot);
    }
    put.u32(len32(end.generations.len()));
    for generation in &end.generations {
        put.u64(generation.number);
        put.u64(generation.salt);
        put.u64(generation.bytes);
        put.u64(generation.last_expiry_s);
    }
}

/// Decodes the concatenated payloads of the end blocks.
pub fn decode_end(payload: &[u8]) -> Result<End, FormatError> {
    let mut take = Take::new(payload);
    let mut end = End {
        end_lsn: Lsn(take.u64()?),
        hooks: take.u64()?,
        ranges: take.u64()?,
        gone: take.u64()?,
        ..End::default()
    };
    for _ in 0..take.u32()? {
        let (segment, salt, slot) = (SegmentId(take.u64()?), take.u64()?, take.u32()?);
        let flags = take.u32()?;
        end.segments.push(SegmentNeed {
            segment,
            salt,
            slot,
            end: take.u64()?,
            has_live: flags & SEGMENT_LIVE != 0,
            has_tail: flags & SEGMENT_TAIL != 0,
        });
    }
    for _ in 0..take.u32()? {
        end.slots.push(take.u32()?);
    }
    for _ in 0..take.u32()? {
        end.generations.push(GenerationRef {
            number: take.u64()?,
            salt: take.u64()?,
            bytes: take.u64()?,
            last_expiry_s: take.u64()?,
        });
    }
    take.end()?;
    Ok(end)
}
