//! Builds, lists and selects for deletion the sealed objects of the history.
//!
//! To *seal* is to turn the compressed *blocks* of the open file into immutable objects, one for each hour. An object's
//! name has the time of its seal, and objects are deleted in that order. The functions run on the history's threads,
//! and [`list`] blocks.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use ankusa_recovery::objects::BackupStore;

use super::block::{Block, BlockBuilder, FORMAT, TEXT_BYTES};
use crate::archive::layout::{self, ALWAYS, Entry, Listing, Period};
use crate::archive::object::Container;
use crate::archive::readers::Pacer;

/// A file takes a multiple of this on disk.
const DISK_BLOCK_BYTES: u64 = 4096;
/// An upper bound on the bytes that a frame adds to an object, besides its own and the index entries of its lines.
const FRAME_OVERHEAD_BYTES: usize = 32;

/// One object for each hour of `blocks`. Small blocks are merged, because they compress badly.
pub(super) fn objects(
    blocks: &[Arc<Block>],
    builder: &mut BlockBuilder,
) -> io::Result<Vec<(Vec<u8>, Period)>> {
    let mut by_hour = BTreeMap::<u64, Vec<&Block>>::new();
    for block in blocks {
        by_hour.entry(block.hour).or_default().push(block);
    }
    let (mut objects, mut pacer) = (Vec::new(), Pacer::new());
    for (hour, blocks) in by_hour {
        let bytes = blocks
            .iter()
            .map(|block| block.frame.len() + size_of_val(&block.hooks[..]) + FRAME_OVERHEAD_BYTES);
        let (mut container, mut first_ms, mut last_ms) =
            (Container::with_capacity(bytes.sum()), u64::MAX, 0);
        let mut add = |block: &Block| {
            let period = block.period();
            (first_ms, last_ms) = (first_ms.min(*period.start()), last_ms.max(*period.end()));
            container.add(&block.frame, block.text_size, &block.hooks);
        };
        for block in blocks {
            pacer.pause();
            if block.text_size >= TEXT_BYTES / 4 {
                add(block);
                continue;
            }
            builder.text.extend(block.text()?);
            builder.hooks.extend(&block.hooks);
            if builder.text.len() >= TEXT_BYTES {
                builder.finish(hour)?.iter().for_each(&mut add);
            }
        }
        builder.finish(hour)?.iter().for_each(&mut add);
        objects.push((container.finish(FORMAT), first_ms..=last_ms));
    }
    Ok(objects)
}

/// The path of an object that `node` sealed at `sealed_ms`.
pub(super) fn path(
    prefix: &str,
    period: &Period,
    (sealed_ms, node): (u64, &str),
    bytes: &[u8],
) -> String {
    layout::prefixed_path(
        prefix,
        period,
        &format!("{sealed_ms:013}-{node:.64}"),
        bytes,
    )
}

/// The objects of hooks from `period`, in the order in which they were sealed.
pub(super) fn list(
    store: &dyn BackupStore,
    prefix: &str,
    period: &Period,
) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for hour in layout::hours(store, period)? {
        entries.extend(Listing::of(store, hour)?.objects(prefix, &ALWAYS));
    }
    entries.sort_by_cached_key(|entry| entry.sealed().0);
    Ok(entries)
}

pub(super) fn disk_bytes(entries: &[Entry]) -> u64 {
    entries
        .iter()
        .map(|entry| entry.size.next_multiple_of(DISK_BLOCK_BYTES))
        .sum()
}

/// How many of the first `entries` must be deleted, so that the others fit in `bytes_max` and none was
/// sealed before `cutoff_ms`. Deleting in this order never removes a later event of a hook, such as
/// its erasure, while an earlier one stays.
pub(super) fn expired(entries: &[Entry], bytes_max: u64, cutoff_ms: u64) -> usize {
    let mut bytes = disk_bytes(entries);
    let is_expired = |entry: &&Entry| {
        let is_expired = bytes > bytes_max || entry.sealed().0 < cutoff_ms;
        bytes -= disk_bytes(std::slice::from_ref(entry));
        is_expired
    };
    entries.iter().take_while(is_expired).count()
}
