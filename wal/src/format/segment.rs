//! The header block of a segment. It identifies the store and the segment, and records where the previous
//! segment ends.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `ANKASEG1` |
//! | 8 | 4 | format version |
//! | 12 | 2 | shard |
//! | 14 | 2 | flags: 1 = a repair discarded the LSNs between the cut and `first_lsn` |
//! | 16 | 16 | store uuid |
//! | 32 | 8 | segment number |
//! | 40 | 8 | first LSN |
//! | 48 | 8 | salt, unique to this use of the slot |
//! | 56 | 8 | cut: number of the previous segment (0: none) |
//! | 64 | 8 | cut: offset where it ends |
//! | 72 | 8 | cut: last LSN it keeps; everything up to it is durable |
//! | 80 | 8 | next seq when the header was made |
//! | 88 | 8 | wall clock, milliseconds (informational) |
//! | 96 | 4 | number of slots |
//! | 100 | 4 | how often the segment was moved to another slot |
//! | 104 | 8 | last move: the last LSN copied; everything up to it is durable |
//! | 112 | 8 | last move: next seq at that time |
//! | 120 | 4 | last move: random id (0: never moved) |
//! | 124 | 4 | CRC-32 of bytes 0..124 |
//!
//! The rest of the block is zero and is not checked.

use super::bytes::{Put, Take};
use super::{FORMAT_VERSION, FormatError, bad};
use crate::ids::{Lsn, SegmentId, Seq, ShardId};

/// The magic number at the start of every segment.
pub const SEGMENT_MAGIC: u64 = u64::from_le_bytes(*b"ANKASEG1");
/// The part of the header block that is used.
pub const SEGMENT_HEADER_BYTES: usize = 128;
/// Where the first frame of a segment starts.
pub const SEGMENT_DATA_OFFSET: u64 = crate::disk::BLOCK_BYTES as u64;
/// Flag: a repair discarded the LSNs between the cut and `first_lsn`.
pub const SEGMENT_FLAG_GAP: u16 = 1;

const CRC_AT: usize = SEGMENT_HEADER_BYTES - 4;
const _: () = assert!(SEGMENT_HEADER_BYTES <= crate::disk::BLOCK_BYTES);
const _: () = assert!(8 + 4 + 2 + 2 + 16 + 8 * 8 + 4 + 4 + 8 + 8 + 4 == CRC_AT);

/// Records where the previous segment ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// The number of the previous segment, or 0 if there is none.
    pub segment: SegmentId,
    /// The offset at which the valid data of the previous segment ends.
    pub offset: u64,
    /// The last LSN in that data. Everything up to it is durable.
    pub lsn: Lsn,
}

/// Describes the last move of a segment to another slot. All zero if it was never moved.
///
/// A moved segment keeps its number, salt and offsets, so references into it stay valid. If two slots contain
/// the segment, the copy with the higher move count is the valid one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// How often the segment has been moved.
    pub times: u32,
    /// The last LSN that the move copied. Everything up to it is durable.
    pub lsn: Lsn,
    /// The next seq at the time of the move.
    pub next_seq: Seq,
    /// A random number drawn for each move. It distinguishes this segment from the same segment in an older
    /// copy of the store, which may have appended different hooks to it.
    pub id: u32,
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The uuid of the store that the segment belongs to.
    pub store_uuid: [u8; 16],
    /// The shard that the segment belongs to.
    pub shard: ShardId,
    /// [`SEGMENT_FLAG_GAP`] or zero.
    pub flags: u16,
    /// The segment's number.
    pub segment: SegmentId,
    /// The LSN of its first frame.
    pub first_lsn: Lsn,
    /// A random number, unique to this use of the slot. It distinguishes the segment's frames from stale
    /// ones.
    pub salt: u64,
    /// Where the previous segment ends.
    pub cut: Cut,
    /// The next seq when the header was made.
    pub next_seq: Seq,
    /// The creation time in milliseconds since the Unix epoch. Informational.
    pub made_at_ms: u64,
    /// The number of slots that the shard had when the header was made.
    pub slots: u32,
    /// The last move of the segment to another slot.
    pub moved: Moved,
}

impl SegmentHeader {
    /// Writes the header into the first bytes of a block and zeroes the rest of it.
    ///
    /// # Panics
    /// When `block` is shorter than [`SEGMENT_HEADER_BYTES`].
    pub fn encode(&self, block: &mut [u8]) {
        block.fill(0);
        let mut put = Put::new(&mut block[..SEGMENT_HEADER_BYTES]);
        put.u64(SEGMENT_MAGIC);
        put.u32(FORMAT_VERSION);
        put.u16(self.shard.0);
        put.u16(self.flags);
        put.bytes(&self.store_uuid);
        put.u64(self.segment.0);
        put.u64(self.first_lsn.0);
        put.u64(self.salt);
        put.u64(self.cut.segment.0);
        put.u64(self.cut.offset);
        put.u64(self.cut.lsn.0);
        put.u64(self.next_seq.0);
        put.u64(self.made_at_ms);
        put.u32(self.slots);
        put.u32(self.moved.times);
        put.u64(self.moved.lsn.0);
        put.u64(self.moved.next_seq.0);
        put.u32(self.moved.id);
        let crc = crc32fast::hash(&block[..CRC_AT]);
        block[CRC_AT..SEGMENT_HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    }

    /// Reads a header block.
    pub fn decode(block: &[u8]) -> Result<SegmentHeader, FormatError> {
        let head = block
            .get(..SEGMENT_HEADER_BYTES)
            .ok_or(bad("segment header too short"))?;
        let mut take = Take::new(head);
        if take.u64()? != SEGMENT_MAGIC {
            return Err(bad("no segment header"));
        }
        let version = take.u32()?;
        let header = SegmentHeader {
            shard: ShardId(take.u16()?),
            flags: take.u16()?,
            store_uuid: take.array()?,
            segment: SegmentId(take.u64()?),
            first_lsn: Lsn(take.u64()?),
            salt: take.u64()?,
            cut: Cut {
                segment: SegmentId(take.u64()?),
                offset: take.u64()?,
                lsn: Lsn(take.u64()?),
            },
            next_seq: Seq(take.u64()?),
            made_at_ms: take.u64()?,
            slots: take.u32()?,
            moved: Moved {
                times: take.u32()?,
                lsn: Lsn(take.u64()?),
                next_seq: Seq(take.u64()?),
                id: take.u32()?,
            },
        };
        if take.u32()? != crc32fast::hash(&head[..CRC_AT]) {
            return Err(bad("segment header checksum mismatch"));
        }
        if version > FORMAT_VERSION {
            return Err(FormatError {
                what: "newer format version",
                kind: super::FormatErrorKind::NewerVersion,
            });
        }
        if header.segment.0 == 0 || header.first_lsn <= header.cut.lsn {
            return Err(bad("invalid segment header fields"));
        }
        Ok(header)
    }

    /// The highest LSN that this header records as durable.
    pub fn claims(&self) -> Lsn {
        self.cut.lsn.max(self.moved.lsn)
    }

    /// The lower bound that this header gives for the next seq, once the segment has been read up to `lsn`.
    pub fn next_seq_at(&self, lsn: Lsn) -> Seq {
        if lsn >= self.moved.lsn {
            self.next_seq.max(self.moved.next_seq)
        } else {
            self.next_seq
        }
    }

    /// Whether `other` is a stale copy of this segment, in a slot that it was moved out of.
    pub fn replaces(&self, other: &SegmentHeader) -> bool {
        (self.store_uuid, self.shard, self.segment, self.salt)
            == (other.store_uuid, other.shard, other.segment, other.salt)
            && self.moved.times > other.moved.times
    }

    /// Whether a repair discarded the LSNs between the cut and the first frame.
    pub fn has_gap(&self) -> bool {
        self.flags & SEGMENT_FLAG_GAP != 0
    }
}

/// The tag that binds a frame to its store and shard.
pub fn store_tag(store_uuid: &[u8; 16], shard: ShardId) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(store_uuid);
    hasher.update(&shard.0.to_le_bytes());
    hasher.finalize()
}
