//! Starts the new segment of an open. The frames not yet known to be durable are copied and synced first, and
//! then the header is written and synced on its own.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use crate::checkpoint::CHECKPOINTS_KEPT;
use crate::config::StoreConfig;
use crate::disk::{BLOCK_BYTES, Disk, IO_BYTES_MAX};
use crate::error::OpenError;
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::format::segment::{Cut, Moved, SEGMENT_DATA_OFFSET, SegmentHeader};
use crate::generation::{GenerationConfig, Generations};
use crate::host::Host;
use crate::ids::{Lsn, SegmentId, Seq};
use crate::open::fold::apply_frame;
use crate::open::load::FromCheckpoint;
use crate::open::moving;
use crate::open::reader::{FrameAt, SlotReader};
use crate::open::scan::{Scanned, TailFrame};
use crate::open::survey::{self, FoundSlot, SlotHead, io_error};
use crate::slots::{ListedSlot, Slot, SlotNo, SlotUse, Slots, list};
use crate::state::State;
use crate::store::OpenStore;
use crate::store::checkpoint::Maintenance;
use crate::store::fill::unpaced;
use crate::store::housekeeping::{create_slot, open_slot};
use crate::store::inner::{Current, LogEnd, Writer};
use crate::writer::io::{piece, sync, write_all};
use crate::{mutations, planted};

/// Copied frames are buffered until they reach this size, and then written.
pub(super) const GATHER_BYTES: usize = IO_BYTES_MAX;

/// Starts the new segment and builds the store's shared state.
pub(crate) async fn start<D: Disk>(
    disk: D,
    host: Rc<dyn Host>,
    config: StoreConfig,
    mut found: Vec<FoundSlot>,
    mut scanned: Scanned,
    loaded: FromCheckpoint,
    listed: Vec<ListedSlot>,
) -> Result<OpenStore<D>, OpenError> {
    if planted!(TrustAboveMark) {
        trust_tail(&mut scanned);
    }
    let next_segment = next_segment(&found);
    let has_unused = found.iter().any(|slot| is_unused(&scanned, slot));
    if !has_unused && loaded.kept.len() < CHECKPOINTS_KEPT {
        // With no unused slot, release the segments that are kept only as the fallback for a single
        // checkpoint.
        scanned.older.clear();
    }
    let (no, is_last_free) = choose_slot(&disk, &host, &config, &mut found, &scanned).await?;
    let capacity = found
        .iter()
        .find(|slot| slot.no == no)
        .map_or(0, |slot| slot.bytes);
    mutations::point("open.slot_chosen");
    let slots = survey::listed(&found);
    let mut is_listed = listed == slots;
    if !is_listed {
        let written = list::write(&disk, (config.store_uuid, config.shard), &slots).await;
        is_listed = written.is_ok();
        if let Err(error) = written {
            // This can happen on a full disk. The open continues, and the running store retries the write.
            tracing::warn!(shard = %config.shard, %error, "{} was not updated", list::NAME);
        }
    }
    let file = open_slot(&disk, no, config.sync)
        .await
        .map_err(io_error("opening a slot"))?;
    let next_seq = first_seq(&scanned);
    let moved = match is_last_free {
        false => None,
        true => {
            let (found, to) = (&mut found, (no, &file));
            moving::last_segment(&disk, &host, &config, found, &scanned, to, next_seq).await?
        }
    };
    let begun = match moved {
        Some(begun) => begun,
        None => {
            let new = (next_segment, host.random(), next_seq, found.len() as u32);
            new_segment(&disk, &host, &config, &file, new, &mut scanned).await?
        }
    };
    let Begun { header, pos, end } = begun;
    mutations::point("open.rewritten");
    // IMPORTANT: write the header last and separately, after all frames of the segment are durable. The old
    // tail stays valid until the header is durable.
    let mut block = disk.alloc(BLOCK_BYTES);
    header.encode(block.as_mut());
    let failed = io_error("writing the header of the new segment");
    write_all(&disk, &file, Rc::new(block), 0)
        .await
        .map_err(&failed)?;
    mutations::point("open.header_written");
    sync(&disk, &file, config.sync).await.map_err(&failed)?;
    mutations::point("open.header_synced");
    let slots = slots_of(found, &scanned, no, &header, &file);
    let current = Current {
        slot: no,
        file,
        segment: header.segment,
        salt: header.salt,
        pos,
        capacity,
        is_header_due: false,
    };
    let lsns = (scanned.last_lsn, scanned.next_lsn.prev());
    let mut writer = Writer::new(&config, current, end, lsns, header.claims());
    writer.next_segment = next_segment.max(writer.next_segment);
    let listed = loaded.generations.iter();
    writer.stats.dedupe_bytes = listed.map(|g| g.bytes).sum();
    let maintenance = maintenance(&disk, &config, &mut scanned.state, loaded).await?;
    mutations::point("open.done");
    let state = scanned.state;
    let inner = OpenStore::new(
        disk,
        host,
        config,
        state,
        next_seq,
        slots,
        writer,
        maintenance,
    );
    if !is_listed {
        inner.supply.borrow_mut().list_outdated();
    }
    Ok(inner)
}

/// A segment whose frames have been written and synced, but whose header has not.
pub(super) struct Begun {
    pub(super) header: SegmentHeader,
    /// The offset for the next frame.
    pub(super) pos: u64,
    /// The end of the WAL once the header is durable.
    pub(super) end: LogEnd,
}

/// Prepares a new segment that begins with copies of the frames above the durable LSN. Its cut ends the old
/// segment before the originals.
async fn new_segment<D: Disk>(
    disk: &D,
    host: &Rc<dyn Host>,
    config: &StoreConfig,
    file: &D::File,
    (segment, salt, next_seq, slots): (SegmentId, u64, Seq, u32),
    scanned: &mut Scanned,
) -> Result<Begun, OpenError> {
    let pos = rewrite(disk, config, file, segment, salt, scanned).await?;
    let first = scanned.unproven.first().map(|frame| frame.header.lsn);
    let header = SegmentHeader {
        store_uuid: config.store_uuid,
        shard: config.shard,
        flags: 0,
        segment,
        first_lsn: first.unwrap_or(scanned.next_lsn),
        salt,
        cut: Cut {
            segment: scanned.end.segment,
            offset: scanned.end.offset,
            lsn: scanned.end.lsn,
        },
        next_seq,
        made_at_ms: host.wall_ms(),
        slots,
        moved: Moved::default(),
    };
    let end = match first {
        Some(_) => LogEnd {
            segment,
            offset: pos,
            lsn: scanned.last_lsn,
        },
        None => scanned.end,
    };
    Ok(Begun { header, pos, end })
}

/// Builds the maintenance state from the checkpoint's generations and the newer dedupe rows in the WAL.
async fn maintenance<D: Disk>(
    disk: &D,
    config: &StoreConfig,
    state: &mut State,
    loaded: FromCheckpoint,
) -> Result<Maintenance<D>, OpenError> {
    let generation = GenerationConfig::new(config.shard, config.store_uuid);
    let generation = generation.keeping(config.dedupe_keys_max);
    let mut generations = Generations::open(disk.clone(), generation, &loaded.generations)
        .await
        .map_err(io_error("opening the dedupe generations"))?;
    if !loaded.bad.is_empty() {
        generations.spoil();
    }
    let rows = state.take_dedupe_ready();
    Ok(Maintenance {
        next_number: loaded.next_number,
        kept: loaded.kept,
        newest: None,
        is_running: false,
        unproductive: 0,
        rest_until_us: 0,
        is_relocating: false,
        suspended_until: BTreeMap::new(),
        bad_numbers: loaded.bad,
        boot_rows: Some(crate::store::checkpoint::BootRows {
            in_generations: generations.rows(),
            in_wal: rows.clone(),
        }),
        generations: Some(generations),
        dedupe_rows: rows,
        pins: Rc::default(),
    })
}

/// The `trust_above_mark` mutation: keeps the frames above the durable LSN without rewriting them.
fn trust_tail(scanned: &mut Scanned) {
    if let Some(last) = scanned.unproven.pop() {
        let (no, header) = match scanned.chain.last() {
            Some(last) => *last,
            None => return,
        };
        debug_assert_eq!(Some(no), scanned.unproven_slot);
        scanned.end = LogEnd {
            segment: header.segment,
            offset: last.pos + last.header.frame_bytes(),
            lsn: last.header.lsn,
        };
        scanned.unproven.clear();
    }
}

/// A segment number that has never been used. Each slot without a valid header may have had one of the next
/// numbers, so those are skipped.
fn next_segment(found: &[FoundSlot]) -> SegmentId {
    let newest = found
        .iter()
        .filter_map(FoundSlot::header)
        .map(|h| h.segment)
        .max();
    let headless = found.iter().filter(|slot| slot.is_headless()).count() as u64;
    SegmentId(newest.unwrap_or_default().0 + headless + 1)
}

/// The first seq that may be assigned: far above every seq found, or without a gap in a new store.
pub(super) fn first_seq(scanned: &Scanned) -> Seq {
    let seen = scanned.state.next_seq().max(scanned.next_seq);
    if scanned.chain.is_empty() && scanned.last_lsn.0 == 0 {
        seen.max(Seq(1))
    } else {
        seen.leap()
    }
}

/// Chooses the slot for the new segment: an unused one if possible, or else a new one. Also returns whether
/// it is the last unused slot.
async fn choose_slot<D: Disk>(
    disk: &D,
    host: &Rc<dyn Host>,
    config: &StoreConfig,
    found: &mut Vec<FoundSlot>,
    scanned: &Scanned,
) -> Result<(SlotNo, bool), OpenError> {
    let tail: u64 = scanned
        .unproven
        .iter()
        .map(|frame| frame.header.frame_bytes())
        .sum();
    let need = SEGMENT_DATA_OFFSET + tail;
    // Skip short slots (truncated, or created with a smaller setting), which must be extended before use.
    let need = need.max(config.segment_bytes);
    let is_free = |slot: &&FoundSlot| slot.bytes >= need && is_unused(scanned, slot);
    let by_preference = [
        |head: &SlotHead| matches!(head, SlotHead::Blank),
        |head: &SlotHead| matches!(head, SlotHead::Header(_) | SlotHead::MovedOut),
        |head: &SlotHead| matches!(head, SlotHead::Bad),
    ];
    let is_last = found.iter().filter(is_free).count() == 1;
    for preferred in by_preference {
        let free = found
            .iter()
            .filter(is_free)
            .find(|slot| preferred(&slot.head));
        if let Some(slot) = free {
            return Ok((slot.no, is_last));
        }
    }
    let mut no = SlotNo(0);
    while found.iter().any(|slot| slot.no == no) {
        no = SlotNo(no.0 + 1);
    }
    if let Err(error) = create_slot(disk, no, need, unpaced(&**host)).await {
        let _ = disk.remove(&no.temp_name()).await;
        // If no slot can be created, use the largest short one, provided that the copied frames fit.
        let short = found
            .iter()
            .filter(|slot| is_unused(scanned, slot))
            .max_by_key(|slot| slot.bytes);
        return match short.filter(|slot| slot.bytes > SEGMENT_DATA_OFFSET + tail) {
            Some(slot) => Ok((slot.no, true)),
            None => Err(io_error("creating a new slot")(error)),
        };
    }
    found.push(FoundSlot {
        no,
        bytes: need,
        head: SlotHead::Blank,
    });
    Ok((no, false))
}

/// Whether the slot may be overwritten: it holds no needed segment, and no frames newer than the WAL.
fn is_unused(scanned: &Scanned, slot: &FoundSlot) -> bool {
    !scanned.log().any(|(no, _)| *no == slot.no)
        && !is_needed(scanned, slot)
        && !scanned.set_aside.contains(&slot.no)
}

/// Whether a retained checkpoint needs the segment in this slot.
fn is_needed(scanned: &Scanned, slot: &FoundSlot) -> bool {
    let header = slot.header();
    scanned
        .needed
        .iter()
        .any(|need| header.is_some_and(|h| (h.segment, h.salt) == (need.segment, need.salt)))
}

/// Copies the frames above the durable LSN into the new slot, after the space for its header, and syncs them.
/// Returns the offset for the next frame.
async fn rewrite<D: Disk>(
    disk: &D,
    config: &StoreConfig,
    file: &D::File,
    segment: SegmentId,
    salt: u64,
    scanned: &mut Scanned,
) -> Result<u64, OpenError> {
    let mut pos = SEGMENT_DATA_OFFSET;
    let Some(from) = scanned
        .unproven_slot
        .filter(|_| !scanned.unproven.is_empty())
    else {
        return Ok(pos);
    };
    let failed = io_error("rewriting the last frames");
    let old = disk.open(&from.file_name()).await.map_err(&failed)?;
    let bytes = scanned
        .unproven
        .last()
        .map_or(0, |last| last.pos + last.header.frame_bytes());
    let mut reader = SlotReader::new(disk, &old, bytes);
    let mut gathered: Vec<u8> = Vec::new();
    let frames: Vec<TailFrame> = scanned.unproven.clone();
    let mut result = Ok(());
    for frame in frames {
        let at = pos + gathered.len() as u64;
        result = copy_frame(
            &mut reader,
            frame,
            salt,
            segment,
            at,
            &mut gathered,
            scanned,
        )
        .await;
        if result.is_ok() && gathered.len() >= GATHER_BYTES {
            result = flush(disk, file, &mut gathered, &mut pos)
                .await
                .map_err(&failed);
        }
        if result.is_err() {
            break;
        }
    }
    drop(reader);
    disk.close(old).await;
    result?;
    flush(disk, file, &mut gathered, &mut pos)
        .await
        .map_err(&failed)?;
    sync(disk, file, config.sync).await.map_err(&failed)?;
    Ok(pos)
}

async fn copy_frame<D: Disk>(
    reader: &mut SlotReader<D>,
    frame: TailFrame,
    salt: u64,
    segment: SegmentId,
    at: u64,
    gathered: &mut Vec<u8>,
    scanned: &mut Scanned,
) -> Result<(), OpenError> {
    let failed = io_error("reading the last frames");
    // IMPORTANT: verify the frame again. Corruption in this read would become permanent in the copy, and the
    // frame's hooks may have been acked.
    let found = reader.frame_at(frame.pos, frame.header.store_tag).await;
    if !matches!(found.map_err(&failed)?, FrameAt::Frame(header) if header == frame.header) {
        let what = "a frame was intact on the first read and damaged on the second";
        return Err(failed(io::Error::new(io::ErrorKind::InvalidData, what)));
    }
    let read = reader.payload(frame.pos, &frame.header).await;
    let payload = read.map_err(&failed)?;
    // Apply the frame at its new position, so that the index points at the copy.
    apply_frame(&mut scanned.state, &frame.header, payload, segment, at)?;
    let header = FrameHeader {
        salt,
        ..frame.header
    };
    let start = gathered.len();
    gathered.resize(start + FRAME_HEADER_BYTES, 0);
    header.encode(&mut gathered[start..]);
    gathered.extend_from_slice(payload);
    gathered.resize(start + header.frame_bytes() as usize, 0);
    Ok(())
}

pub(super) async fn flush<D: Disk>(
    disk: &D,
    file: &D::File,
    gathered: &mut Vec<u8>,
    pos: &mut u64,
) -> io::Result<()> {
    for bytes in gathered.chunks(IO_BYTES_MAX) {
        write_all(disk, file, piece(disk, bytes), *pos).await?;
        *pos += bytes.len() as u64;
    }
    gathered.clear();
    Ok(())
}

/// Builds the slot table of the opened store.
fn slots_of<D: Disk>(
    found: Vec<FoundSlot>,
    scanned: &Scanned,
    current: SlotNo,
    header: &SegmentHeader,
    file: &D::File,
) -> Slots<D> {
    let mut slots = Slots::default();
    for slot in found {
        let is_current = slot.no == current;
        let held = slot.header().and_then(|held| ended_at(scanned, held));
        let use_ = match (is_current, held, slot.head) {
            (true, ..) => SlotUse::Segment(header.segment),
            (false, Some(held), _) => SlotUse::Segment(held.segment),
            (false, None, SlotHead::Bad) => SlotUse::Suspect,
            (false, None, _) => SlotUse::Free,
        };
        let held = held.filter(|_| !is_current);
        slots.push(Slot {
            no: slot.no,
            use_,
            bytes: slot.bytes,
            file: is_current.then(|| file.clone()),
            is_tainted: false,
            omitted_by: 0,
            salt: held.map_or(header.salt, |held| held.salt),
            move_id: held.map_or(header.moved.id, |held| held.move_id),
            end: held.map_or(SEGMENT_DATA_OFFSET, |held| held.end),
            last_lsn: held.map(|held| held.last_lsn),
        });
    }
    slots
}

#[derive(Clone, Copy)]
struct Held {
    segment: SegmentId,
    salt: u64,
    move_id: u32,
    end: u64,
    last_lsn: Lsn,
}

/// The extent of a segment, if it is part of the WAL or needed by a retained checkpoint.
fn ended_at(scanned: &Scanned, held: &SegmentHeader) -> Option<Held> {
    let of = |end, last_lsn| Held {
        segment: held.segment,
        salt: held.salt,
        move_id: held.moved.id,
        end,
        last_lsn,
    };
    let at = scanned
        .log()
        .position(|(_, header)| header.segment == held.segment);
    // The last segment is no longer part of the WAL if the new cut does not refer to it.
    if let Some(at) = at
        && held.segment.0 <= scanned.end.segment.0
    {
        return Some(match scanned.log().nth(at + 1) {
            Some((_, next)) if held.segment != scanned.end.segment => {
                of(next.cut.offset, next.cut.lsn)
            }
            _ => of(scanned.end.offset, scanned.end.lsn),
        });
    }
    let need = scanned
        .needed
        .iter()
        .find(|need| (need.segment, need.salt) == (held.segment, held.salt))?;
    // The segment's last LSN is unknown, but it is not above the checkpoint's start.
    Some(of(need.end, scanned.start_lsn))
}
