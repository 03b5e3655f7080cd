//! Reads many archived hooks by id, with one pass over each object.
//!
//! An *object* holds hooks of one hour in compressed *frames*. Its index has a fingerprint of each id, so only the
//! frames that may have a wanted hook are read. Runs on a reader thread, and blocks.

use std::cmp::Reverse;
use std::collections::HashSet;

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::system::Deadline;
use ankusa_wal::HookId;

use super::ArchiveError;
use super::layout::{Entry, HOUR_MS, Listing};
use super::line::Line;
use super::object::fingerprint;
use super::read_ahead::ReadAhead;
use super::readers::Pacer;

/// How far a visit got.
#[derive(Default)]
pub(crate) struct Visited {
    /// Set if the deadline passed. Hooks up to this time may have been missed.
    pub(crate) stopped_at_ms: Option<u64>,
    /// The number of objects that could not be decoded, or are in cold storage.
    pub(crate) damaged: u64,
}

/// Calls `each` once for each of `ids` that is archived and not erased. `ids` are sorted newest
/// first, and the first is always looked for, even after the deadline.
pub(crate) fn visit(
    store: &dyn BackupStore,
    ahead: Option<&ReadAhead>,
    ids: &[HookId],
    deadline: &Deadline,
    mut each: impl FnMut(&Line<'_>),
) -> Result<Visited, ArchiveError> {
    let time = |id: &HookId| received_ms(&id.0);
    let (mut visited, mut pacer) = (Visited::default(), Pacer::new());
    for group in ids.chunk_by(|a, b| time(a) / HOUR_MS == time(b) / HOUR_MS) {
        let period = time(&group[group.len() - 1])..=time(&group[0]);
        if group[0] != ids[0] && deadline.has_passed() {
            visited.stopped_at_ms = Some(*period.end());
            break;
        }
        let hour = period.end() / HOUR_MS;
        let listing = match ahead {
            Some(ahead) => ahead.listing(store, hour)?,
            None => Listing::in_parallel(&deadline.system, store, hour)?.into(),
        };
        let (mut entries, erased) = (listing.objects("", &period), listing.erased());
        let mut missing: HashSet<HookId> = group
            .iter()
            .copied()
            .filter(|id| !erased.contains(id))
            .collect();
        entries.sort_by_key(|entry| Reverse(entry.last_ms));
        for mut entry in entries {
            entry.read_size(store)?;
            // The deadline applies only once the first ID has been found or cannot be in this object, so that every
            // call makes progress.
            let is_due = |missing: &HashSet<HookId>| {
                let has_first = !missing.contains(&ids[0]) || time(&ids[0]) > entry.last_ms;
                has_first && deadline.has_passed()
            };
            match visit_object(store, &entry, &mut missing, is_due, &mut pacer, &mut each) {
                Ok(true) => {}
                Ok(false) => {
                    visited.stopped_at_ms = Some(entry.last_ms);
                    return Ok(visited);
                }
                Err(ArchiveError::Damaged { .. }) => visited.damaged += 1,
                Err(error) if error.is_cold() => visited.damaged += 1,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(visited)
}

/// Visits the `missing` hooks that an object has, and removes them from the set. Returns false if it
/// stopped because of `is_due`.
fn visit_object(
    store: &dyn BackupStore,
    entry: &Entry,
    missing: &mut HashSet<HookId>,
    is_due: impl Fn(&HashSet<HookId>) -> bool,
    pacer: &mut Pacer,
    each: &mut impl FnMut(&Line<'_>),
) -> Result<bool, ArchiveError> {
    let covered = |id: &&HookId| (entry.first_ms..=entry.last_ms).contains(&received_ms(&id.0));
    let wanted = missing
        .iter()
        .filter(covered)
        .map(|id| fingerprint(&[&id.0]));
    let wanted: foldhash::HashSet<u32> = wanted.collect();
    if wanted.is_empty() {
        return Ok(true);
    }
    for frame in entry.frames(store)?.iter().rev() {
        pacer.pause();
        if !frame.hooks.iter().any(|hook| wanted.contains(&hook[0])) {
            continue;
        }
        if is_due(missing) {
            return Ok(false);
        }
        let text = entry.text(store, frame)?;
        let text = str::from_utf8(&text).map_err(|error| entry.damaged(error))?;
        for (line, hook) in text.split('\n').zip(&frame.hooks) {
            pacer.pause();
            if wanted.contains(&hook[0]) {
                // The parser's message may quote a hook's content, so it is not passed on.
                let line: Line<'_> =
                    serde_json::from_str(line).map_err(|_| entry.damaged("invalid line"))?;
                if missing.remove(&line.id) {
                    each(&line);
                }
            }
        }
    }
    Ok(true)
}
