//! Deletes old backups and the objects that no manifest needs.
//!
//! Invariants:
//!
//! - The newest `keep` valid manifests are kept.
//! - An object is kept as long as any manifest names it. While a kept manifest is unreadable, no
//!   object is deleted.
//! - The deletion of a manifest is durable before any object that only it named is deleted.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use ankusa_wal::mutations;

use super::folder::Folder;
use super::layout::{self, MANIFESTS};
use super::manifest::Manifest;
use super::owner::{self, Owner};
use super::{Prefix, SendError, catalog};

/// Deletes expired backups and returns the number of deleted objects, or `None` if some remain.
/// `listed` are the files of all shards from the start of this backup; what it has added since is needed.
pub(super) fn prune<'a>(
    prefix: &Prefix,
    listed: impl Iterator<Item = &'a String>,
) -> Result<Option<u64>, SendError> {
    let Prefix { key, me, keep, .. } = prefix;
    let folder = &*prefix.folder;
    let listing = |e| SendError::io("listing", MANIFESTS, e);
    let numbers = catalog::numbers(folder).map_err(listing)?;
    let (mut readable, mut stay) = (0, Vec::new());
    let mut go = Vec::new();
    for number in numbers {
        if readable < *keep {
            readable += usize::from(catalog::read(folder, key, number).is_ok());
            stay.push(number);
        } else {
            go.push(number);
        }
    }
    owner::check(folder, me)?;
    for number in go.iter().rev() {
        let path = layout::manifest_path(*number);
        let removed = folder.remove_oldest(&path);
        removed.map_err(|e| SendError::io("removing", &path, e))?;
    }
    mutations::point("backup.manifests_removed");
    // IMPORTANT: sync before deleting their objects. Otherwise a manifest could reappear after a
    // power loss and name missing objects.
    let synced = folder.sync_dir(MANIFESTS);
    synced.map_err(|e| SendError::io("syncing", MANIFESTS, e))?;
    let needed = match needed(folder, &stay) {
        Ok(needed) => needed,
        Err(UnreadableManifest(path)) => {
            tracing::warn!(
                path,
                "cannot read a backup manifest; unused objects are kept until it expires or is deleted"
            );
            return Ok(None);
        }
    };
    let mut removed = 0;
    for path in listed.filter(|path| !needed.contains(*path)) {
        if prefix.is_pruning_deferred() {
            return Ok(None);
        }
        owner::check(folder, me)?;
        match folder.remove(path) {
            Ok(()) => removed += 1,
            // A temporary file that this backup has reused and renamed.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(SendError::io("removing", path, error)),
        }
    }
    removed += clear(
        folder,
        me,
        vec![MANIFESTS.to_owned(), String::new()],
        &|_| false,
    )?;
    mutations::point("backup.pruned");
    Ok(Some(removed))
}

/// Cleans up after an interrupted backup: deletes temporary files and checkpoints that no manifest
/// names. Segments are kept, because the next backup reuses them.
pub(super) fn remove_leftovers(folder: &dyn Folder, me: &Owner) -> Result<(), SendError> {
    let listing = |e| SendError::io("listing", MANIFESTS, e);
    let numbers = catalog::numbers(folder).map_err(listing)?;
    let needed = needed(folder, &numbers).ok();
    let is_old = |path: &str| {
        let is_checkpoint = path.contains("/checkpoint-");
        is_checkpoint && needed.as_ref().is_some_and(|n| !n.contains(path))
    };
    let mut dirs = vec![MANIFESTS.to_owned(), String::new()];
    // Shards are numbered from 0 without a gap.
    for shard in 0..u16::MAX {
        let dir = layout::shard_dir(shard);
        let listed = folder.list(&dir);
        let listed = listed.map_err(|e| SendError::io("listing", &dir, e))?;
        if listed.is_empty() {
            break;
        }
        dirs.push(dir);
    }
    clear(folder, me, dirs, &is_old).map(|_| ())
}

/// The path of a manifest that cannot be read, and whose objects are therefore unknown.
struct UnreadableManifest(String);

/// Every object that these manifests name.
fn needed(folder: &dyn Folder, numbers: &[u64]) -> Result<BTreeSet<String>, UnreadableManifest> {
    let mut needed = BTreeSet::new();
    for number in numbers {
        let bytes = catalog::bytes(folder, *number).ok();
        match bytes.and_then(|bytes| Manifest::unverified(&bytes).ok()) {
            Some(manifest) => needed.extend(manifest.parts().map(|part| part.object.clone())),
            None => return Err(UnreadableManifest(layout::manifest_path(*number))),
        }
    }
    Ok(needed)
}

/// Deletes temporary files and those for which `is_old` is true. Returns how many it deleted.
fn clear(
    folder: &dyn Folder,
    me: &Owner,
    dirs: Vec<String>,
    is_old: &dyn Fn(&str) -> bool,
) -> Result<u64, SendError> {
    let mut removed = 0;
    for dir in dirs {
        let listed = match dir.as_str() {
            MANIFESTS => folder.list_series(&dir),
            _ => folder.list(&dir),
        };
        for (name, _) in listed.map_err(|e| SendError::io("listing", &dir, e))? {
            let path = match dir.as_str() {
                "" => name.clone(),
                dir => format!("{dir}/{name}"),
            };
            if !layout::is_unnamed(&name) && !is_old(&path) {
                continue;
            }
            owner::check(folder, me)?;
            let gone = folder.remove(&path);
            gone.map_err(|e| SendError::io("removing", &path, e))?;
            removed += 1;
        }
    }
    Ok(removed)
}
