//! `slots.list` records a shard's slots and their lengths, to detect a missing or truncated file.
//!
//! A slot is listed before a segment starts in it, and leaves the list before its file is deleted. No
//! checkpoint may list the newest segment yet, so without this list the loss of its file would go unnoticed.
//! The list is replaced atomically: write a temporary file, sync, rename, sync the directory. A missing list
//! is not an error, and the next open writes one.
//!
//! The file is one sealed block ([`crate::checkpoint::block`]) of kind 1. Its payload is the magic `ANKASLT2`
//! (8), format version (4), shard (2), zero (2), store uuid (16), then for each slot its number (4) and its
//! length in blocks of 4096 bytes (4). With the magic `ANKASLT1` the lengths are omitted.

use std::io;
use std::rc::Rc;

use crate::checkpoint::block::{BLOCK_HEAD_BYTES, BlockHead, open, seal};
use crate::disk::{BLOCK_BYTES, Disk, DiskBuf, IO_BYTES_MAX, create};
use crate::format::bytes::{Put, Take, len32};
use crate::format::{FORMAT_VERSION, FormatError, bad, padded};
use crate::ids::ShardId;
use crate::slots::ListedSlot;
use crate::writer::io::write_all;

pub(crate) const NAME: &str = "slots.list";
const TEMP_NAME: &str = "slots.list.tmp";

const MAGIC: u64 = u64::from_le_bytes(*b"ANKASLT2");
const MAGIC_WITHOUT_LENGTHS: u64 = u64::from_le_bytes(*b"ANKASLT1");
const KIND: u8 = 1;
const HEAD_BYTES: usize = 8 + 4 + 2 + 2 + 16;

/// The number of slots that fit in the list's single block: 16 TiB of 128 MiB segments.
const SLOTS_MAX: usize = (IO_BYTES_MAX - BLOCK_HEAD_BYTES - HEAD_BYTES) / 8;

/// Replaces the list. The new list is durable when this returns successfully.
pub(crate) async fn write<D: Disk>(
    disk: &D,
    (store_uuid, shard): ([u8; 16], ShardId),
    slots: &[ListedSlot],
) -> io::Result<()> {
    let slots = &slots[..slots.len().min(SLOTS_MAX)];
    let payload = HEAD_BYTES + 8 * slots.len();
    let mut buf = disk.alloc(padded(BLOCK_HEAD_BYTES + payload));
    let mut put = Put::new(&mut buf.as_mut()[BLOCK_HEAD_BYTES..]);
    put.u64(MAGIC);
    put.u32(FORMAT_VERSION);
    put.u16(shard.0);
    put.u16(0);
    put.bytes(&store_uuid);
    for slot in slots {
        put.u32(slot.no);
        put.u32(u32::try_from(slot.bytes / BLOCK_BYTES as u64).unwrap_or(u32::MAX));
    }
    let head = BlockHead {
        salt: 0,
        number: 0,
        kind: KIND,
        items: len32(slots.len()),
        payload_bytes: len32(payload),
    };
    let bytes = seal(&head, buf.as_mut());
    buf.truncate(bytes);
    // An interrupted attempt may have left the temporary file.
    let _ = disk.remove(TEMP_NAME).await;
    let file = create(disk, TEMP_NAME).await?;
    let written = match write_all(disk, &file, Rc::new(buf), 0).await {
        Ok(()) => disk.sync_in_background(&file).await,
        Err(error) => Err(error),
    };
    disk.close(file).await;
    if let Err(error) = written {
        let _ = disk.remove(TEMP_NAME).await;
        return Err(error);
    }
    // IMPORTANT: sync the content, rename, then sync the directory, so that a crash leaves a complete list.
    disk.rename(TEMP_NAME, NAME).await?;
    disk.sync_dir().await
}

/// Reads the list. Returns `None` if the file does not exist.
pub(crate) async fn read<D: Disk>(
    disk: &D,
) -> io::Result<Option<Result<Vec<ListedSlot>, FormatError>>> {
    let file = match disk.open(NAME).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let read = disk.read_at(&file, 0, IO_BYTES_MAX).await;
    disk.close(file).await;
    let (buf, filled) = read?;
    Ok(Some(decode(&buf.as_ref()[..filled])))
}

fn decode(bytes: &[u8]) -> Result<Vec<ListedSlot>, FormatError> {
    let (head, payload) = open(bytes, None, 0)?;
    let mut take = Take::new(payload);
    let magic = take.u64()?;
    if head.kind != KIND || ![MAGIC, MAGIC_WITHOUT_LENGTHS].contains(&magic) {
        return Err(bad("not a list of slots"));
    }
    if take.u32()? > FORMAT_VERSION {
        return Err(bad("slot list was written by a newer release"));
    }
    take.bytes(2 + 2 + 16)?;
    let mut slots = Vec::new();
    for _ in 0..head.items {
        let no = take.u32()?;
        let blocks = match magic {
            MAGIC => take.u32()?,
            _ => 0,
        };
        let bytes = u64::from(blocks) * BLOCK_BYTES as u64;
        slots.push(ListedSlot { no, bytes });
    }
    take.end()?;
    Ok(slots)
}

const _: () = assert!(BLOCK_HEAD_BYTES + HEAD_BYTES < BLOCK_BYTES);

#[cfg(test)]
mod tests {
    use super::*;

    /// A list without lengths, generated from `wal/storage.md` by a program that shares no code with this
    /// one.
    const V1_SLOTS: &[u8] = include_bytes!("../format/fixtures/v1-slots.bin");

    /// A list with lengths, generated in the same way.
    const V1_SLOTS_LENGTHS: &[u8] = include_bytes!("../format/fixtures/v1-slots-lengths.bin");

    #[test]
    fn a_list_with_lengths_is_read() {
        let slots = [(0, 128 << 20), (1, 128 << 20), (2, 45_056), (7, 0)];
        let slots = slots.map(|(no, bytes)| ListedSlot { no, bytes });
        assert_eq!(decode(V1_SLOTS_LENGTHS), Ok(slots.to_vec()));
    }

    #[test]
    fn a_list_without_lengths_is_read_and_any_flipped_byte_of_it_is_told() {
        let slots = [0, 1, 2, 7].map(|no| ListedSlot { no, bytes: 0 });
        assert_eq!(decode(V1_SLOTS), Ok(slots.to_vec()));
        for at in 0..BLOCK_HEAD_BYTES + HEAD_BYTES + 4 * 4 {
            let mut bad = V1_SLOTS.to_vec();
            bad[at] ^= 0x10;
            assert!(decode(&bad).is_err(), "{at}");
        }
    }
}
