//! Marks archived hooks as erased, so that every reader skips them, and then removes their content from the objects.
//!
//! A *marker* is an empty object that is named after the hook, in the directory of its hour. A *blank* line has the
//! hook's id, but none of its content. The marker must be durable before the line is blanked, or a reader would take
//! that line for a hook. The functions that take a store block, so they must not run on a core.

use std::io;

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::element_id::ErasedSet;
use ankusa_wal::HookId;
use aws_lc_rs::digest;

use super::ArchiveError;
use super::blank::{self, Blanked};
use super::layout::{self, Entry, HOUR_MS};
use super::read_ahead::Objects;
use super::readers::Pacer;
use crate::Events;
use crate::index::Index;

/// An object of up to this size is read with one request.
const WHOLE_BYTES_MAX: u64 = 16 << 20;

/// The number of erasures on this node. A reader of the archive compares it before and after a read, to notice a new
/// one.
pub(crate) fn count(events: &Events) -> u64 {
    events.erased().archive_erasures()
}

/// Durably stores a marker for each hook, whether or not it has been archived yet. Blocking.
pub(crate) fn mark(store: &dyn BackupStore, ids: &[HookId]) -> io::Result<()> {
    let hour_of = |id: &HookId| received_ms(&id.0) / HOUR_MS;
    let mut hours = ids.chunk_by(|a, b| hour_of(a) == hour_of(b));
    hours.try_for_each(|ids| layout::put_markers(store, ids))
}

/// The outcome of one call of [`rewrite`].
#[derive(Debug, PartialEq)]
pub enum Rewrite {
    /// The object has no content of an erased hook.
    Needless,
    /// The object has been replaced by one in which the erased hooks are blank.
    Done,
    /// Another node has changed the object since it was read.
    Conflict,
    /// The object is unchanged, because it would grow. Call [`replace`].
    TooLarge,
}

/// Replaces an object by one with the same name, size and index, in which the erased hooks are blank.
/// `marked` are the markers of its hour, and `writer` names this node. Blocking.
///
/// Other nodes may rewrite the object at the same time. The caller must therefore list the markers and call this again
/// until it is needless.
pub fn rewrite(
    store: &dyn BackupStore,
    mut entry: Entry,
    marked: &ErasedSet,
    is_erased: impl Fn(HookId) -> bool,
    writer: &str,
) -> Result<Rewrite, ArchiveError> {
    entry.whole = Some(Objects::new(2 * WHOLE_BYTES_MAX));
    let is_erased = |id| marked.contains(&id) || is_erased(id);
    let (mut bytes, mut unmarked) = (Vec::new(), Vec::new());
    let (mut has_changed, mut pacer) = (false, Pacer::new());
    let mut old_hash = digest::Context::new(&digest::SHA256);
    for frame in entry.frames(store)? {
        pacer.pause();
        let old = entry.compressed(store, &frame)?;
        old_hash.update(&old);
        // Parsing verifies the frame's checksum. If another node replaced the object during the read, the mixed bytes
        // therefore cause an error and are not written back.
        let lines = entry.parse(&frame, &old)?;
        let ids = lines.iter().map(|line| line.id);
        unmarked.extend(ids.filter(|id| is_erased(*id) && !marked.contains(id)));
        match blank::frame_without(&lines, old.len(), is_erased)? {
            Blanked::Unchanged => bytes.extend(old),
            // The new frame must also decompress within the text size that the index records.
            Blanked::Frame(new) if entry.parse(&frame, &new).is_ok() => {
                bytes.extend(new);
                has_changed = true;
            }
            Blanked::Frame(_) | Blanked::TooLarge => return Ok(Rewrite::TooLarge),
        }
    }
    // The missing markers are stored before the object is replaced, because a reader would take a blank line without a
    // marker for a hook.
    mark(store, &unmarked)?;
    if !has_changed {
        return Ok(Rewrite::Needless);
    }
    let index_at = bytes.len() as u64;
    bytes.extend(entry.read(store, index_at, (entry.size - index_at) as u32)?);
    old_hash.update(&bytes[index_at as usize..]);
    match layout::replace_unchanged(store, &entry.path, old_hash.finish(), &bytes, writer)? {
        true => Ok(Rewrite::Done),
        false => Ok(Rewrite::Conflict),
    }
}

/// Replaces an object by one with another name that lacks the erased hooks, as an eviction does. Use it if `rewrite`
/// returns `TooLarge`. Blocking.
pub fn replace(
    store: &dyn BackupStore,
    index: &Index,
    entry: &Entry,
    is_erased: impl Fn(HookId) -> bool,
    writer: &str,
) -> Result<(), ArchiveError> {
    let frames = entry.frames(store)?;
    super::evict::remove_hooks(store, index, entry, &frames, is_erased, writer).map(drop)
}
