//! Deletes the oldest delivered hooks from the archive, to free disk space.
//!
//! IMPORTANT: the archive can hold the only copy of a hook that was filtered, superseded or discarded. So a hook
//! is deleted only if the history records a successful delivery of it. An object that also has other hooks
//! is replaced with one that has only those. Erasure markers are never deleted.
//!
//! This applies only to an archive on the data volume. It runs on the thread `archive-volume`, and blocks.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_recovery::objects::BackupStore;
use ankusa_wal::{Envelope, HookId};

use super::ArchiveError;
use super::layout::{self, ALWAYS, Entry, HISTORY_PREFIX, Listing};
use super::object::{Builder, Frame, fingerprint};
use crate::history::History;
use crate::index::{Extractor, Index};

/// The longest delay before an object without delivered hooks is examined again.
const DELAY_MAX_MS: u64 = 600_000;
/// The limit on the entries of `Evictor::kept`.
const KEPT_MAX: usize = 1 << 16;

pub(super) struct Evictor {
    store: Arc<dyn BackupStore>,
    index: Arc<Index>,
    history: Arc<History>,
    /// The node whose objects are evicted, or `None` for all.
    writer: Option<String>,
    /// The objects that were examined and kept, by path.
    kept: HashMap<String, Examined>,
}

#[derive(Clone, Copy)]
struct Examined {
    first_ms: u64,
    last_ms: u64,
    /// The size of the object's delivered hooks, estimated from their share of its hooks.
    delivered_bytes: u64,
}

impl Examined {
    /// Whether to examine the object again. The longer it has been kept, the less often that is due.
    fn is_due(self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.last_ms)
            >= (self.last_ms.abs_diff(self.first_ms) / 4).min(DELAY_MAX_MS)
    }
}

/// The result of a pass.
#[derive(Default)]
pub(super) struct Evicted {
    pub(super) hooks: u64,
    /// The end of the newest object that lost hooks.
    pub(super) until_ms: Option<u64>,
}

impl Evictor {
    pub(super) fn new(
        store: Arc<dyn BackupStore>,
        index: Arc<Index>,
        history: Arc<History>,
        writer: Option<String>,
    ) -> Evictor {
        Evictor {
            store,
            index,
            history,
            writer,
            kept: HashMap::new(),
        }
    }

    /// Evicts hooks, oldest first, while `is_short` says that disk space is low. Does nothing unless it could free
    /// `bytes_min`, because the hooks would otherwise be deleted for no gain.
    pub(super) fn pass(
        &mut self,
        now_ms: u64,
        bytes_min: u64,
        is_short: &dyn Fn() -> bool,
    ) -> Evicted {
        if self.kept.len() >= KEPT_MAX {
            self.kept.clear();
        }
        let mut evicted = Evicted::default();
        let result = layout::hours(&*self.store, &ALWAYS).and_then(|hours| {
            if !self.can_free(&hours, now_ms, bytes_min)? {
                return Ok(());
            }
            let mut hours = hours.into_iter().take_while(|_| is_short());
            hours.try_for_each(|hour| self.evict_hour(hour, now_ms, is_short, &mut evicted))
        });
        if let Err(error) = result {
            log_failure(&error.into());
        }
        if evicted.hooks > 0 {
            ankusa_limits::log_limited!(
                warn,
                Duration::from_secs(600),
                "disk space is low: deleting the oldest delivered hooks from the archive"
            );
        }
        evicted
    }

    fn is_own(&self, writer: &str) -> bool {
        self.writer.as_ref().is_none_or(|node| node == writer)
    }

    /// Whether the delivered hooks and their history take about `bytes_min` or more. Reads no hook.
    fn can_free(&mut self, hours: &[u64], now_ms: u64, bytes_min: u64) -> io::Result<bool> {
        let mut bytes = 0;
        for hour in hours {
            let listing = Listing::of(&*self.store, *hour)?;
            let mut copies = listing.objects(HISTORY_PREFIX, &ALWAYS);
            copies.retain(|copy| self.is_own(copy.sealed().1));
            bytes += copies.iter().map(|copy| copy.size).sum::<u64>();
            for entry in listing.objects("", &ALWAYS) {
                if bytes < bytes_min && self.is_own(entry.writer()) {
                    bytes += self
                        .delivered_bytes(&entry, now_ms)
                        .inspect_err(log_failure)
                        .unwrap_or(0);
                }
            }
            if bytes >= bytes_min {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn delivered_bytes(&mut self, entry: &Entry, now_ms: u64) -> Result<u64, ArchiveError> {
        let known = self.kept.get(&entry.path).copied();
        if let Some(known) = known.filter(|known| !known.is_due(now_ms)) {
            return Ok(known.delivered_bytes);
        }
        let frames = entry.frames(&*self.store)?;
        let hooks: usize = frames.iter().map(|frame| frame.hooks.len()).sum();
        let delivered = self.delivered(entry, &frames)?.len();
        let examined = Examined {
            first_ms: known.map_or(now_ms, |known| known.first_ms),
            last_ms: now_ms,
            delivered_bytes: (entry.size * delivered as u64).div_ceil(hooks.max(1) as u64),
        };
        self.kept.insert(entry.path.clone(), examined);
        Ok(examined.delivered_bytes)
    }

    /// The delivered hooks that have the fingerprint of a hook in the object.
    fn delivered(&self, entry: &Entry, frames: &[Frame]) -> Result<HashSet<HookId>, ArchiveError> {
        let hooks = frames.iter().flat_map(|frame| &frame.hooks);
        let fingerprints = HashSet::<u32>::from_iter(hooks.map(|hook| hook[0]));
        let may_have = |id: HookId| fingerprints.contains(&fingerprint(&[&id.0]));
        self.history
            .delivered(&*self.store, entry.first_ms..=entry.last_ms, &may_have)
    }

    fn evict_hour(
        &mut self,
        hour: u64,
        now_ms: u64,
        is_short: &dyn Fn() -> bool,
        evicted: &mut Evicted,
    ) -> io::Result<()> {
        let listing = Listing::of(&*self.store, hour)?;
        let mut objects = listing.objects("", &ALWAYS);
        objects.retain(|entry| self.is_own(entry.writer()));
        let mut copies = listing.objects(HISTORY_PREFIX, &ALWAYS);
        copies.retain(|entry| self.is_own(entry.sealed().1));
        for entry in objects {
            let undelivered = self
                .kept
                .get(&entry.path)
                .filter(|kept| kept.delivered_bytes == 0);
            let mut examined_ms = undelivered.map_or(0, |kept| kept.last_ms);
            if undelivered.is_none_or(|kept| kept.is_due(now_ms)) && is_short() {
                let hooks = self.evict_object(&entry).inspect_err(log_failure);
                examined_ms = if hooks.is_ok() { now_ms } else { 0 };
                let first_ms = self
                    .kept
                    .remove(&entry.path)
                    .map_or(now_ms, |kept| kept.first_ms);
                match hooks {
                    Ok(0) => {
                        let examined = Examined {
                            first_ms,
                            delivered_bytes: 0,
                            last_ms: now_ms,
                        };
                        self.kept.insert(entry.path.clone(), examined);
                    }
                    Ok(hooks) => {
                        evicted.hooks += hooks;
                        evicted.until_ms = evicted.until_ms.max(Some(entry.last_ms));
                    }
                    // The pass continues after an error. If the disk was too full for this object's replacement,
                    // evicting a later object may free the space.
                    Err(_) => {}
                }
            }
            // `copies` are the objects of the history in the archive. One is deleted only if each object of hooks that
            // it may describe was examined after the copy was sealed (completed). Otherwise it may record a delivery
            // whose hook has yet to be evicted.
            copies.retain(|copy| copy.last_ms < entry.first_ms || copy.sealed().0 < examined_ms);
        }
        copies
            .iter()
            .try_for_each(|copy| layout::remove(&*self.store, &copy.path))
    }

    /// Deletes the delivered hooks of an object, and returns their number.
    fn evict_object(&self, entry: &Entry) -> Result<u64, ArchiveError> {
        let _writing = self.index.store.begin_write();
        let store = &*self.store;
        let frames = entry.frames(store)?;
        let delivered = self.delivered(entry, &frames)?;
        if delivered.is_empty() {
            return Ok(0);
        }
        let is_delivered = |id| delivered.contains(&id);
        remove_hooks(
            store,
            &self.index,
            entry,
            &frames,
            is_delivered,
            entry.writer(),
        )
    }
}

/// Replaces an object by one that lacks some hooks, and returns their number. `node` names this node.
pub(super) fn remove_hooks(
    store: &dyn BackupStore,
    index: &Index,
    entry: &Entry,
    frames: &[Frame],
    is_removed: impl Fn(HookId) -> bool,
    node: &str,
) -> Result<u64, ArchiveError> {
    let period = entry.first_ms..=entry.last_ms;
    let config = index.config();
    let mut rest = Builder::new()?;
    let mut terms = Extractor::default();
    let mut has_rest = false;
    let mut removed = 0;
    for frame in frames {
        // Fingerprints can collide, so only the ID in a line decides.
        for line in entry.lines(store, frame)? {
            if is_removed(line.id) {
                removed += 1;
                continue;
            }
            let envelope = line.to_envelope();
            let hook = Envelope::parse(&envelope).map_err(|error| entry.damaged(error))?;
            terms.add_request(&hook, rest.frame, &config);
            rest.push(&line)?;
            has_rest = true;
        }
    }
    if removed == 0 {
        return Ok(0);
    }
    if has_rest {
        let (bytes, _) = rest.finish()?;
        // The replacement is named with the period of the old object, even if its first or last hook is gone. A running
        // replay stores its position as an object's name, so the replacement must sort at the same place.
        let path = layout::object_path(&period, entry.writer(), &bytes);
        assert_ne!(path, entry.path, "the name has the hash of the content");
        layout::replace(store, &path, &bytes, node)?;
        index.add(entry.first_ms, &mut terms.finish(&path))?;
        index.replacements.fetch_add(1, Ordering::SeqCst);
    }
    layout::remove(store, &entry.path)?;
    Ok(removed)
}

fn log_failure(error: &ArchiveError) {
    ankusa_limits::log_limited!(warn, Duration::from_secs(60), %error, "cannot evict hooks from the archive; this is retried");
}
