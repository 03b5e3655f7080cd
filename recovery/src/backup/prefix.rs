//! The writer's view of a node's backup prefix: its ownership and its existing content.
//!
//! Invariant: a process that lost the prefix to another never takes it back. Otherwise two running
//! copies would take it from each other indefinitely. Blocking; runs on a background thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ankusa_wal::data_dir::StoreFacts;

use super::error::KEEP_BOTH;
use super::folder::{Folder, read_small, write_small};
use super::layout::{self, MANIFESTS, NODE_NAME, PARTS_MAX, START_ANEW};
use super::manifest::{FileEntry, Manifest, Part};
use super::owner::{self, Owner};
use super::rollback::RollbackGuard;
use super::send::{Run, SendError, Sent};
use super::{CatalogError, SigningKey, catalog, prune};

/// A node's backup prefix, as held by the process that writes to it.
pub struct Prefix {
    pub(super) folder: Box<dyn Folder>,
    pub(super) key: SigningKey,
    pub(super) me: Owner,
    pub(super) release: String,
    pub(super) keep: usize,
    pub(super) claimed: bool,
    /// The store's last backup went here, so an empty prefix means that backups are missing.
    pub(super) was_here: bool,
    /// The store's incarnation has changed since the owner file was written.
    pub(super) is_row_old: bool,
    /// The newest backup is ahead of this store, so the operator may have set it aside.
    pub(super) is_behind: bool,
    /// The last backup completed, so there are no leftovers to delete.
    pub(super) is_clean: bool,
    /// The last complete backup has deleted all expired ones, with their objects.
    pub(crate) is_pruned: bool,
    pub(crate) follows_own_incarnation: Arc<AtomicBool>,
    /// While it is set, the deletion of expired backups is left to a later backup.
    pub(crate) defers_pruning: Arc<AtomicBool>,
    /// Another process took the prefix. This one never takes it back.
    pub(super) lost: bool,
    /// `node.name`, if it differs from the name of the prefix.
    node_name: Option<String>,
    pub(super) rollback: RollbackGuard,
    /// See [`Prefix::set_newer_backup`].
    pub(super) newer_backup: Option<Manifest>,
    /// What the last run has read and written, if it only copied ahead.
    pub(super) copied_ahead: Option<Known>,
}

impl Prefix {
    /// Prepares to write to `folder` as the owner `me`, keeping the newest `keep` backups.
    pub fn new(folder: Box<dyn Folder>, key: SigningKey, me: Owner, keep: usize) -> Prefix {
        Prefix {
            folder,
            key,
            me,
            release: env!("CARGO_PKG_VERSION").into(),
            keep: keep.max(1),
            claimed: false,
            was_here: false,
            is_row_old: false,
            is_behind: false,
            is_clean: false,
            is_pruned: false,
            follows_own_incarnation: Arc::default(),
            defers_pruning: Arc::default(),
            lost: false,
            node_name: None,
            rollback: RollbackGuard::default(),
            newer_backup: None,
            copied_ahead: None,
        }
    }

    /// Records `node.name` with the next backup, so that a node in disk mode finds this prefix.
    pub fn set_node_name(&mut self, name: &str) {
        self.node_name = (name != self.me.node).then(|| name.into());
    }

    /// Updates the store's metadata. If the incarnation has risen, the next backup records it in the
    /// prefix, which locks out older copies of the store. `backed_up_to` has one line per backup store.
    pub fn set_facts(&mut self, facts: &StoreFacts) {
        self.is_row_old |= self.me.incarnation != facts.incarnation;
        self.me.incarnation = facts.incarnation;
        let places = facts.backed_up_to.as_deref().unwrap_or_default();
        self.was_here = places.lines().any(|place| place == self.describe());
    }

    /// Names a file in the data directory in which a `backup_ahead` error is kept across restarts.
    pub fn set_rollback_file(&mut self, file: std::path::PathBuf) {
        self.rollback = RollbackGuard::load(file);
    }

    /// Sets the node's newest backup if it is in another prefix, so that a rollback is also detected
    /// after a mode switch.
    pub fn set_newer_backup(&mut self, manifest: Option<Manifest>) {
        self.newer_backup = manifest.filter(|manifest| manifest.store.uuid == self.me.store);
    }

    /// Replaces the client of the same location, for example to use new credentials.
    pub fn set_folder(&mut self, folder: Box<dyn Folder>) {
        self.folder = folder;
    }

    pub(super) fn is_pruning_deferred(&self) -> bool {
        self.defers_pruning.load(Ordering::SeqCst)
    }

    /// The path or URL of the prefix, for messages.
    pub fn describe(&self) -> String {
        self.folder.describe()
    }

    /// The newest valid backup of this store, whichever process wrote it.
    pub fn newest(&self) -> Result<Option<Manifest>, SendError> {
        let found = catalog::numbers(&*self.folder)
            .map_err(|error| SendError::io("listing", MANIFESTS, error))?;
        for number in found {
            match catalog::read(&*self.folder, &self.key, number) {
                Ok(manifest) if manifest.store.uuid == self.me.store => return Ok(Some(manifest)),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Begins a backup: checks or takes ownership of the prefix, and reads its manifests.
    pub fn begin(&mut self, began_at_ms: u64) -> Result<Run<'_>, SendError> {
        let known = self.take().inspect_err(|error| {
            self.lost |= matches!(error, SendError::Shared { .. });
        })?;
        Ok(Run {
            known,
            began_at_ms,
            entries: BTreeMap::new(),
            dirty: BTreeSet::new(),
            sent: Sent::default(),
            is_ahead: false,
            prefix: self,
        })
    }

    /// Checks that this process may write to the prefix, and takes ownership if it has none yet.
    fn take(&mut self) -> Result<Known, SendError> {
        let folder = &*self.folder;
        let place = folder.describe();
        if self.lost {
            return Err(SendError::Shared {
                prefix: place,
                what: "another process has taken over the prefix".into(),
            });
        }
        let io = |doing, error| SendError::io(doing, &place, error);
        let copied_ahead = self.copied_ahead.take();
        let found = owner::read(folder)?;
        let mut is_reset = false;
        // A superseded copy of this store may have taken a prefix that was emptied.
        let is_older = |o: &Owner| o.store == self.me.store && o.incarnation < self.me.incarnation;
        self.claimed &= !found.as_ref().is_some_and(is_older);
        match &found {
            Some(found) if self.claimed && found.writer == self.me.writer => {}
            Some(_) if self.claimed => owner::check(folder, &self.me)?,
            Some(found) => {
                // A store that was lost before its first backup must not block its replacement.
                let is_abandoned = (found.format, &found.node) == (self.me.format, &self.me.node)
                    && found.store != self.me.store
                    && catalog::numbers(folder)
                        .map_err(|e| io("listing", e))?
                        .is_empty();
                if !is_abandoned {
                    owner::may_claim(&place, found, &self.me)?;
                }
            }
            None => {
                let files = folder.list("").map_err(|e| io("listing", e))?;
                is_reset = files.iter().any(|(name, _)| name == START_ANEW);
                // IMPORTANT: an unmounted directory looks like an unused one. Backups written there
                // would be on the host's own disk, and would be reported as successful.
                if (self.claimed || self.was_here) && !self.is_behind && !is_reset {
                    if folder.as_bucket().is_none() {
                        return Err(SendError::Absent(place));
                    }
                    tracing::warn!(
                        place,
                        "the owner file was deleted from the bucket; creating it again"
                    );
                }
                self.claimed = false;
            }
        }
        // Only the owner adds manifests, and no other process restores this one's ownership.
        let known = match copied_ahead.filter(|_| self.claimed) {
            Some(known) => known,
            None => Known::read(folder, &self.key, &self.me)?,
        };
        if !self.claimed || self.is_row_old {
            folder.make_dir("").map_err(|e| io("creating", e))?;
            if found.as_ref().is_some_and(|owner| {
                owner.store == self.me.store
                    && owner.incarnation == self.me.incarnation
                    && owner.writer != self.me.writer
            }) {
                self.follows_own_incarnation
                    .store(true, std::sync::atomic::Ordering::SeqCst);
            }
            owner::replace(folder, found.as_ref(), &self.me)?;
            folder.make_dir(MANIFESTS).map_err(|e| io("creating", e))?;
            if let Some(name) = self.node_name.as_deref().map(str::as_bytes)
                && read_small(folder, NODE_NAME, name.len()).ok().as_deref() != Some(name)
            {
                write_small(folder, NODE_NAME, name).map_err(|e| io("writing to", e))?;
            }
            (self.claimed, self.is_behind, self.is_row_old) = (true, false, false);
        }
        if is_reset {
            // The marker permits one new start only.
            let _ = folder.remove(START_ANEW);
        }
        if !std::mem::replace(&mut self.is_clean, false) {
            prune::remove_leftovers(folder, &self.me)?;
        }
        Ok(known)
    }

    /// Copies the segments and dedupe files of the shards that `add_shards` adds, so that the next backup
    /// has little left to read and write. Writes no manifest, so no backup expires.
    pub fn copy_ahead<E: From<SendError>>(
        &mut self,
        now_ms: u64,
        add_shards: impl FnOnce(&mut Run<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut run = self.begin(now_ms)?;
        run.is_ahead = true;
        add_shards(&mut run)?;
        Ok(run.end_ahead()?)
    }

    /// Once another thread sets `flag`, a running deletion of expired backups ends, and no other begins.
    pub fn defer_pruning_when(&mut self, flag: Arc<AtomicBool>) {
        self.defers_pruning = flag;
    }

    /// Sets `flag` before this process takes the prefix from another one with the same store and incarnation.
    pub fn report_own_incarnation(&mut self, flag: Arc<AtomicBool>) {
        self.follows_own_incarnation = flag;
    }

    /// Whether the last complete backup has deleted all expired ones, with their objects.
    pub fn is_pruned(&self) -> bool {
        self.is_pruned
    }
}

/// The existing content of the prefix.
#[derive(Default)]
pub(super) struct Known {
    /// The highest number of a manifest, readable or not.
    pub(super) last_number: u64,
    /// The newest manifest of this store with a valid signature.
    pub(super) base: Option<Manifest>,
    /// The newest entry for each file in any verified manifest, by shard and stem.
    pub(super) files: BTreeMap<(u16, String), FileEntry>,
    /// The sizes of the existing objects, by path.
    pub(super) lengths: BTreeMap<String, u64>,
}

impl Known {
    fn read(folder: &dyn Folder, key: &SigningKey, me: &Owner) -> Result<Known, SendError> {
        let io = |error| SendError::io("listing", MANIFESTS, error);
        let numbers = catalog::numbers(folder).map_err(io)?;
        let mut known = Known {
            last_number: numbers.first().copied().unwrap_or(0),
            base: None,
            files: BTreeMap::new(),
            lengths: BTreeMap::new(),
        };
        for number in numbers {
            let manifest = match catalog::read(folder, key, number) {
                Ok(manifest) => manifest,
                // In a bucket, a read error is an outage and not a damaged file.
                Err(CatalogError::Io { path, source })
                    if folder.as_bucket().is_some()
                        && source.kind() == std::io::ErrorKind::Other =>
                {
                    return Err(SendError::io("reading", &path, source));
                }
                Err(error) => {
                    // A permanently unreadable manifest must not block later backups.
                    if let Ok(bytes) = catalog::bytes(folder, number)
                        && let Ok(other) = Manifest::unverified(&bytes)
                    {
                        ours(folder, &other, me)?;
                    }
                    let path = layout::manifest_path(number);
                    tracing::warn!(path, %error, "ignoring an invalid backup manifest");
                    continue;
                }
            };
            ours(folder, &manifest, me)?;
            for shard in &manifest.shards {
                for file in &shard.files {
                    let at = (shard.shard, file.stem.clone());
                    known.files.entry(at).or_insert_with(|| file.clone());
                }
            }
            known.base.get_or_insert(manifest);
        }
        Ok(known)
    }

    /// Only the files of one shard.
    pub(super) fn of_shard(&self, shard: u16) -> Known {
        let files = self.files.iter().filter(|((own, _), _)| *own == shard);
        Known {
            files: files
                .map(|(key, file)| (key.clone(), file.clone()))
                .collect(),
            ..Known::default()
        }
    }

    /// Lists the existing objects of a shard.
    pub(super) fn list_shard(&mut self, folder: &dyn Folder, shard: u16) -> Result<(), SendError> {
        let dir = layout::shard_dir(shard);
        let listed = folder.list(&dir);
        for (name, bytes) in listed.map_err(|e| SendError::io("listing", &dir, e))? {
            self.lengths.insert(format!("{dir}/{name}"), bytes);
        }
        Ok(())
    }

    pub(super) fn has(&self, part: &Part) -> bool {
        self.lengths.get(&part.object) == Some(&part.bytes)
    }

    /// The existing parts that cover the start of a file without a gap. Empty if the file has too
    /// many parts and must be copied again.
    pub(super) fn parts(&self, shard: u16, stem: &str, end: u64) -> Vec<Part> {
        let Some(file) = self.files.get(&(shard, stem.to_owned())) else {
            return Vec::new();
        };
        let mut at = 0;
        let there = file.parts.iter().take_while(|part| {
            at += part.bytes;
            at <= end && self.has(part)
        });
        let parts: Vec<Part> = there.cloned().collect();
        let is_whole = parts.iter().map(|part| part.bytes).sum::<u64>() == end;
        if parts.len() >= PARTS_MAX && !is_whole {
            return Vec::new();
        }
        parts
    }
}

/// Fails if the manifest belongs to another store or node. That can happen if the owner file was
/// deleted or rewritten.
fn ours(folder: &dyn Folder, manifest: &Manifest, me: &Owner) -> Result<(), SendError> {
    if manifest.store.uuid == me.store && manifest.node == me.node {
        return Ok(());
    }
    Err(SendError::Foreign {
        prefix: folder.describe(),
        what: format!(
            "backup {} belongs to another store (node {}). {KEEP_BOTH}",
            manifest.number, manifest.node
        ),
    })
}
