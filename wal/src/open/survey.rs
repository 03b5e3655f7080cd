//! The first step of an open: lists the slots and reads their headers.

use crate::DamageKind;
use crate::config::StoreConfig;
use crate::data_dir::shards::UNUSED_FILE;
use crate::disk::{BLOCK_BYTES, Disk};
use crate::error::{Damage, OpenError};
use crate::format::segment::SegmentHeader;
use crate::format::{FORMAT_VERSION, FormatErrorKind};
use crate::ids::Seq;
use crate::open::decide::{Before, Decision, Piece, Place, decide};
use crate::slots::{ListedSlot, SLOT_CUT_SHORT, SlotNo, list};

const SLOT_ABSENT: &str = "a slot file is missing, with all data written to it";

/// The content of a slot's first block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotHead {
    /// An intact header of this store and shard.
    Header(SegmentHeader),
    /// The header of a segment that has been moved to another slot. This slot's content is not needed.
    MovedOut,
    /// Nothing but zeros.
    Blank,
    /// Neither an intact header nor zeros.
    Bad,
}

/// A slot file found in the directory.
#[derive(Clone, Debug)]
pub(crate) struct FoundSlot {
    pub(crate) no: SlotNo,
    pub(crate) bytes: u64,
    pub(crate) head: SlotHead,
}

impl FoundSlot {
    pub(crate) fn header(&self) -> Option<&SegmentHeader> {
        match &self.head {
            SlotHead::Header(header) => Some(header),
            _ => None,
        }
    }

    /// Whether the slot has no intact header, so that its content is unknown.
    pub(crate) fn is_headless(&self) -> bool {
        matches!(self.head, SlotHead::Blank | SlotHead::Bad)
    }
}

pub(crate) fn io_error(doing: &'static str) -> impl Fn(std::io::Error) -> OpenError {
    move |source| OpenError::Io { doing, source }
}

/// Removes the temporary files of slots whose creation was interrupted. Returns whether the directory has the
/// `unused` marker of a shard that has never been opened.
pub(crate) async fn remove_half_made<D: Disk>(disk: &D) -> Result<bool, OpenError> {
    let mut is_marked = false;
    let listed = disk.list().await;
    for entry in listed.map_err(io_error("listing the directory"))? {
        is_marked |= entry.name == UNUSED_FILE;
        if entry.name.starts_with("slot-") && entry.name.ends_with(".tmp") {
            let removed = disk.remove(&entry.name).await;
            removed.map_err(io_error("removing an incomplete slot"))?;
        }
    }
    Ok(is_marked)
}

/// Removes the `unused` marker. From then on, a missing WAL is reported as lost data.
pub(crate) async fn unmark<D: Disk>(disk: &D) -> Result<(), OpenError> {
    let failed = io_error("removing the shard's `unused` marker");
    disk.remove(UNUSED_FILE).await.map_err(&failed)?;
    disk.sync_dir().await.map_err(failed)
}

/// Lists the slots, ascending by number. Writes nothing.
pub(crate) async fn survey<D: Disk>(
    disk: &D,
    config: &StoreConfig,
) -> Result<Vec<FoundSlot>, OpenError> {
    let mut found = Vec::new();
    for entry in disk
        .list()
        .await
        .map_err(io_error("listing the directory"))?
    {
        let Some(no) = SlotNo::parse(&entry.name) else {
            continue;
        };
        let head = read_head(disk, config, &entry.name).await?;
        found.push(FoundSlot {
            no,
            bytes: entry.bytes / BLOCK_BYTES as u64 * BLOCK_BYTES as u64,
            head,
        });
    }
    found.sort_by_key(|slot| slot.no);
    let headers: Vec<SegmentHeader> = found
        .iter()
        .filter_map(FoundSlot::header)
        .copied()
        .collect();
    for slot in &mut found {
        let is_moved_out = |old: &SegmentHeader| headers.iter().any(|new| new.replaces(old));
        if slot.header().is_some_and(is_moved_out) {
            slot.head = SlotHead::MovedOut;
        }
    }
    Ok(found)
}

/// The entries that `slots.list` should have for these slots.
pub(crate) fn listed(found: &[FoundSlot]) -> Vec<ListedSlot> {
    let listed = |slot: &FoundSlot| ListedSlot {
        no: slot.no.0,
        bytes: slot.bytes,
    };
    let mut slots: Vec<ListedSlot> = found.iter().map(listed).collect();
    slots.sort_unstable_by_key(|slot| slot.no);
    slots
}

/// Checks that every slot in `slots.list` exists, and is not truncated where that could hide a loss. Returns
/// the list's entries. A missing or unreadable list does not fail the open, and yields none.
pub(crate) async fn check_list<D: Disk>(
    disk: &D,
    found: &[FoundSlot],
    next_seq: Seq,
) -> Result<Vec<ListedSlot>, OpenError> {
    let listed = match list::read(disk).await {
        Ok(None) => return Ok(Vec::new()),
        Ok(Some(Ok(listed))) => listed,
        Ok(Some(Err(error))) => {
            tracing::error!(%error, "{} is damaged and will be rebuilt", list::NAME);
            return Ok(Vec::new());
        }
        Err(error) => {
            tracing::error!(%error, "{} cannot be read and will be rebuilt", list::NAME);
            return Ok(Vec::new());
        }
    };
    let headers = found.iter().filter_map(FoundSlot::header);
    let newest = headers.map(|header| header.segment).max();
    for slot in &listed {
        let there = found.iter().find(|there| there.no.0 == slot.no);
        // Truncation matters only if the end of the data is unknown. An older segment's end is recorded in
        // its successor's cut, and a complete header of zeros shows that the slot holds no segment.
        let is_open_ended = |there: &FoundSlot| match &there.head {
            SlotHead::Header(header) => Some(header.segment) == newest,
            SlotHead::Blank => there.bytes == 0,
            SlotHead::MovedOut => false,
            SlotHead::Bad => true,
        };
        let (kind, what, offset) = match there {
            None => (DamageKind::SlotMissing, SLOT_ABSENT, 0),
            Some(there) if there.bytes < slot.bytes && is_open_ended(there) => {
                (DamageKind::SlotTruncated, SLOT_CUT_SHORT, there.bytes)
            }
            Some(_) => continue,
        };
        return Err(OpenError::Damaged(Damage {
            kind,
            what,
            file: Some(SlotNo(slot.no).file_name()),
            segment: there.and_then(FoundSlot::header).map(|h| h.segment),
            offset,
            lsns: None,
            seqs: Some((next_seq, Seq(u64::MAX))),
        }));
    }
    Ok(listed)
}

async fn read_head<D: Disk>(
    disk: &D,
    config: &StoreConfig,
    name: &str,
) -> Result<SlotHead, OpenError> {
    let failed = io_error("reading a segment header");
    let file = disk.open(name).await.map_err(&failed)?;
    let read = disk.read_at(&file, 0, BLOCK_BYTES).await;
    disk.close(file).await;
    let (buf, got) = read.map_err(&failed)?;
    let block = buf.as_ref().get(..got).unwrap_or_default();
    let (piece, head) = match SegmentHeader::decode(block) {
        Ok(header) if header.store_uuid != config.store_uuid => {
            (Piece::ForeignStore, SlotHead::Header(header))
        }
        Ok(header) if header.shard != config.shard => (Piece::WrongShard, SlotHead::Header(header)),
        Ok(header) => (Piece::Intact, SlotHead::Header(header)),
        Err(error) if error.kind == FormatErrorKind::NewerVersion => (Piece::Newer, SlotHead::Bad),
        Err(_) if block.iter().all(|byte| *byte == 0) => (Piece::Bad, SlotHead::Blank),
        Err(_) => (Piece::Bad, SlotHead::Bad),
    };
    // A bad header is not an error yet: only the scan shows whether the slot held acked data.
    let (decision, _) = decide(piece, Place::Unclaimed, Before::Whole);
    let file = name.to_owned();
    match (decision, &head) {
        (Decision::RefuseForeign, SlotHead::Header(header)) => Err(OpenError::ForeignStore {
            file,
            got: header.store_uuid,
            expected: config.store_uuid,
        }),
        (Decision::RefuseShard, SlotHead::Header(header)) => Err(OpenError::WrongShard {
            file,
            got: header.shard,
            expected: config.shard,
        }),
        (Decision::RefuseNewer, _) => {
            let version = block
                .get(8..12)
                .and_then(|v| v.try_into().ok())
                .unwrap_or_default();
            let got = u32::from_le_bytes(version);
            Err(OpenError::NewerFormat {
                file,
                got,
                known: FORMAT_VERSION,
            })
        }
        _ => Ok(head),
    }
}

/// The name of the slot file that holds each segment.
pub async fn segment_files<D: Disk>(
    disk: &D,
    config: &StoreConfig,
) -> Result<std::collections::BTreeMap<crate::SegmentId, String>, OpenError> {
    let slots = survey(disk, config).await?;
    let named = |slot: &FoundSlot| Some((slot.header()?.segment, slot.no.file_name()));
    Ok(slots.iter().filter_map(named).collect())
}
