//! Reads every slot of a shard and lists the headers and frames in it. [`super::judge`] interprets the
//! result.
//!
//! It looks for a frame at every 4 KiB, regardless of the slot's header, so it also finds the intact frames
//! of a slot whose header is damaged.

use crate::disk::{BLOCK_BYTES, DirEntry, Disk, IO_BYTES_MAX};
use crate::format::frame::{FRAME_HEADER_BYTES, FRAME_MAGIC, FrameHeader};
use crate::format::record::{check_payload, kind, records};
use crate::format::segment::{SEGMENT_DATA_OFFSET, SegmentHeader};
use crate::format::{Envelope, FormatError, FormatErrorKind};
use crate::generation;
use crate::ids::Seq;
use crate::slots::{ListedSlot, SlotNo, list};

use super::{OfflineError, io_error};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A frame whose header is intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameScan {
    /// The offset of the frame in its slot.
    pub offset: u64,
    /// The frame's verified header.
    pub header: FrameHeader,
    /// Why the payload is invalid, or `None` if all checksums are correct.
    pub fault: Option<FormatError>,
    /// The lowest seq of the frame's hooks, not counting relocated or quarantined ones.
    pub first_new_seq: Option<Seq>,
    /// The number of hooks in the frame, including relocated ones.
    pub hooks: u32,
    /// Whether the frame has a *given up* record, which a repair writes for data that it discards.
    pub has_given_up: bool,
}

impl FrameScan {
    /// The offset at which the frame ends, including its padding.
    pub fn end(&self) -> u64 {
        self.offset + self.header.frame_bytes()
    }

    /// Whether all checksums of the frame are correct.
    pub fn is_intact(&self) -> bool {
        self.fault.is_none()
    }
}

/// The header and frames found in one slot.
#[derive(Clone, Debug)]
pub struct SlotScan {
    /// The name of the slot file.
    pub name: String,
    /// The size of the slot file.
    pub bytes: u64,
    /// The segment header, or why there is no valid one.
    pub header: Result<SegmentHeader, FormatError>,
    /// Whether the first block is all zeros, as in a slot that is unused or has been probed.
    pub is_blank: bool,
    /// Whether everything after the first block is zeros.
    pub is_empty: bool,
    /// The frames with an intact header, by offset. Includes those left over from earlier segments.
    pub frames: Vec<FrameScan>,
    /// Blocks that cannot be read, by offset.
    pub unreadable: Vec<u64>,
}

impl SlotScan {
    /// The frames of the slot's current segment, identified by its salt.
    pub fn own_frames(&self) -> impl Iterator<Item = &FrameScan> {
        let salt = self.header.as_ref().ok().map(|h| h.salt);
        self.frames
            .iter()
            .filter(move |f| Some(f.header.salt) == salt)
    }
}

/// The contents of one shard's directory.
#[derive(Clone, Debug, Default)]
pub struct ShardScan {
    /// Slots, by name.
    pub slots: Vec<SlotScan>,
    /// Every other file.
    pub others: Vec<DirEntry>,
    /// Bytes read.
    pub bytes: u64,
    /// The entries of `slots.list`.
    pub listed: Vec<ListedSlot>,
    /// Dedupe generations that cannot be read, and where the first bad block is.
    pub unreadable_generations: Vec<(String, u64)>,
    /// The checkpoints with read errors that are newer than every valid one.
    pub unreadable_checkpoints: Vec<String>,
}

/// Whether an open would treat this file name as a slot. A copy under another name is not one.
pub fn is_slot(name: &str) -> bool {
    SlotNo::parse(name).is_some()
}

/// Reads the shard's directory. `progress` is called with the bytes read so far and the total.
pub async fn scan<D: Disk>(
    disk: &D,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<ShardScan, OfflineError> {
    let mut entries = disk.list().await.map_err(io_error("listing", ""))?;
    entries.sort();
    let total = entries
        .iter()
        .filter(|e| is_slot(&e.name))
        .map(|e| e.bytes)
        .sum();
    let mut shard = ShardScan::default();
    for entry in entries {
        if generation::parse_name(&entry.name).is_some() {
            let (_, unreadable) = read_slot(disk, &entry, |_| {}).await?;
            if let Some(first) = unreadable.first() {
                let bad = (entry.name.clone(), *first);
                shard.unreadable_generations.push(bad);
            }
        }
        if !is_slot(&entry.name) {
            shard.others.push(entry);
            continue;
        }
        let (content, unreadable) = read_slot(disk, &entry, |bytes| {
            shard.bytes += bytes;
            progress(shard.bytes, total);
        })
        .await?;
        shard.slots.push(scan_slot(entry, &content, unreadable));
    }
    forget_moved_out(&mut shard.slots);
    // Ignore an unreadable slot list. The next open rebuilds it.
    if let Ok(Some(Ok(listed))) = list::read(disk).await {
        shard.listed = listed;
    }
    Ok(shard)
}

/// Invalidates the header of each slot whose segment was moved to another slot, as an open does.
fn forget_moved_out(slots: &mut [SlotScan]) {
    let headers: Vec<SegmentHeader> = slots.iter().filter_map(|s| s.header.ok()).collect();
    for slot in slots {
        let header = slot.header.as_ref().ok();
        if header.is_some_and(|old| headers.iter().any(|new| new.replaces(old))) {
            slot.header = Err(FormatError {
                what: "its segment was moved to another slot",
                kind: FormatErrorKind::MovedOut,
            });
        }
    }
}

/// Reads a file whole. Blocks that cannot be read come back as zeros and are listed.
pub(crate) async fn read_slot<D: Disk>(
    disk: &D,
    entry: &DirEntry,
    mut progress: impl FnMut(u64),
) -> Result<(Vec<u8>, Vec<u64>), OfflineError> {
    let name = &entry.name;
    let file = disk.open(name).await.map_err(io_error("opening", name))?;
    let mut content = Vec::with_capacity(entry.bytes as usize);
    let mut unreadable = Vec::new();
    while (content.len() as u64) < entry.bytes {
        let pos = content.len() as u64;
        let left = (entry.bytes - pos) as usize;
        let want = left.next_multiple_of(BLOCK_BYTES).min(IO_BYTES_MAX);
        match disk.read_at(&file, pos, want).await {
            Ok((_, 0)) => break,
            Ok((buf, filled)) => content.extend_from_slice(&buf.as_ref()[..filled]),
            Err(_) => read_blocks(disk, &file, pos, want, &mut content, &mut unreadable).await,
        }
        progress(content.len() as u64 - pos);
    }
    disk.close(file).await;
    content.truncate(entry.bytes as usize);
    Ok((content, unreadable))
}

/// Reads a range one block at a time, to isolate the unreadable blocks after a larger read failed.
async fn read_blocks<D: Disk>(
    disk: &D,
    file: &D::File,
    pos: u64,
    bytes: usize,
    content: &mut Vec<u8>,
    unreadable: &mut Vec<u64>,
) {
    for at in (pos..pos + bytes as u64).step_by(BLOCK_BYTES) {
        let start = content.len();
        content.resize(start + BLOCK_BYTES, 0);
        match disk.read_at(file, at, BLOCK_BYTES).await {
            Ok((buf, filled)) => {
                content[start..start + filled].copy_from_slice(&buf.as_ref()[..filled]);
            }
            Err(_) => unreadable.push(at),
        }
    }
}

/// Finds the header and the frames of a slot's content.
pub(crate) fn scan_slot(entry: DirEntry, content: &[u8], unreadable: Vec<u64>) -> SlotScan {
    let head = content.get(..BLOCK_BYTES).unwrap_or(content);
    let mut slot = SlotScan {
        header: SegmentHeader::decode(head),
        is_blank: head.iter().all(|b| *b == 0) && !unreadable.contains(&0),
        is_empty: content.iter().skip(BLOCK_BYTES).all(|b| *b == 0),
        name: entry.name,
        bytes: entry.bytes,
        frames: Vec::new(),
        unreadable,
    };
    let mut at = SEGMENT_DATA_OFFSET;
    while at + FRAME_HEADER_BYTES as u64 <= content.len() as u64 {
        let frame = frame_at(content, at);
        // Skip an intact frame entirely, because its records could contain bytes that look like a frame.
        at = match &frame {
            Some(frame) if frame.is_intact() => frame.end(),
            _ => at + BLOCK,
        };
        slot.frames.extend(frame);
    }
    slot
}

fn frame_at(content: &[u8], at: u64) -> Option<FrameScan> {
    let bytes = content.get(at as usize..)?;
    if bytes.get(..8)? != FRAME_MAGIC.to_le_bytes() {
        return None;
    }
    let header = FrameHeader::decode(bytes).ok()?;
    let payload = bytes.get(FRAME_HEADER_BYTES..)?;
    let fault = check_payload(&header, payload).err();
    let mut frame = FrameScan {
        offset: at,
        header,
        fault,
        first_new_seq: None,
        hooks: 0,
        has_given_up: false,
    };
    if frame.is_intact() {
        for record in records(&payload[..header.payload_bytes as usize]) {
            frame.has_given_up |= record.kind == kind::GIVEN_UP;
            if record.kind != kind::HOOK {
                continue;
            }
            frame.hooks += 1;
            let seq = Envelope::parse(record.body).ok().map(|e| e.seq);
            if record.flags == 0 && seq.is_some() {
                frame.first_new_seq = frame.first_new_seq.min(seq).or(seq);
            }
        }
    }
    Some(frame)
}
