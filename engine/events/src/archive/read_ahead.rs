//! What a replay job keeps of the archive between its steps: a listing, its markers, and whole objects.
//!
//! A *marker* is an empty object that says that a hook is erased. An object changes only when its erased hooks are
//! blanked, so only the listing and the markers can become outdated. If the archive is a directory, only the markers
//! are kept.
//!
//! The methods that take a store block, and run on the reader threads. No lock is held during a request, so a core may
//! call the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::objects::BackupStore;
use ankusa_ring::lock;
use ankusa_runtime::element_id::ErasedSet;
use ankusa_runtime::system::{Deadline, System};
use ankusa_wal::HookId;

use super::ArchiveError;
use super::layout::{self, Entry, HOUR_MS, Listing};

/// How long a listing and the markers are kept. They limit how late a job notices the objects and erasures of other
/// nodes.
const LISTING_AGE_MAX: Duration = Duration::from_secs(60);
const MARKERS_AGE_MAX: Duration = Duration::from_secs(1);
/// A job's objects get this fraction of the node's memory for transfers.
const JOB_SHARES: u64 = 8;
/// The limit on the objects that are read whole between two calls of [`Objects::allow_rereading`].
const READ_PATHS_MAX: usize = 4096;

/// The memory for the objects of one job.
pub(crate) fn job_bytes(config: &Config) -> u64 {
    config.transfer_bytes() / JOB_SHARES
}

/// A cache of the objects that a job has downloaded whole. Any other object is read one *frame*, or compressed group of
/// hooks, at a time.
///
/// Over a slow link, a download can take longer than its step may. The job therefore keeps the cache after a failed
/// step, so that the next step does not start the same download again.
pub(crate) struct Objects {
    bytes_max: u64,
    state: Mutex<OpenObjects>,
}

#[derive(Default)]
struct OpenObjects {
    /// The cached objects with their paths, oldest first.
    open: VecDeque<(String, Arc<Vec<u8>>)>,
    bytes: u64,
    /// The objects whose download has been started, by path. If such an object is not in `open`, it is read by frame,
    /// so that a job which needs more objects than fit does not download them repeatedly.
    read: BTreeMap<String, Download>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Download {
    /// It is running, or has failed.
    Unfinished,
    Finished,
}

impl Objects {
    pub(crate) fn new(bytes_max: u64) -> Arc<Objects> {
        Arc::new(Objects {
            bytes_max,
            state: Mutex::default(),
        })
    }

    /// Allows the objects that were evicted from the cache to be downloaded again. Call it only after the job has made
    /// progress, or a step that needs more objects than fit could time out for ever.
    pub(crate) fn allow_rereading(&self) {
        let read = &mut lock(&self.state).read;
        read.retain(|_, download| *download == Download::Unfinished);
    }

    /// Returns the whole object, and downloads it first if necessary. `None` if the caller must read it by frame.
    pub(super) fn get(
        &self,
        store: &dyn BackupStore,
        entry: &Entry,
    ) -> Result<Option<Arc<Vec<u8>>>, ArchiveError> {
        {
            let mut state = lock(&self.state);
            if let Some((_, bytes)) = state.open.iter().rfind(|(path, _)| *path == entry.path) {
                return Ok(Some(Arc::clone(bytes)));
            }
            let fits = entry.size <= self.bytes_max / 2 && state.read.len() < READ_PATHS_MAX;
            if !fits || state.read.contains_key(&entry.path) {
                return Ok(None);
            }
            state.read.insert(entry.path.clone(), Download::Unfinished);
        }
        let bytes = Arc::new(entry.request(store, 0, entry.size as u32)?);
        let mut state = lock(&self.state);
        state.read.insert(entry.path.clone(), Download::Finished);
        state.bytes += entry.size;
        state
            .open
            .push_back((entry.path.clone(), Arc::clone(&bytes)));
        while state.bytes > self.bytes_max
            && let Some((_, oldest)) = state.open.pop_front()
        {
            state.bytes -= oldest.len() as u64;
        }
        Ok(Some(bytes))
    }
}

/// The cached listing, markers and objects of a job that resends the hooks of a search.
pub(crate) struct ReadAhead {
    system: System,
    objects: Arc<Objects>,
    state: Mutex<Listed>,
}

#[derive(Default)]
struct Listed {
    keeps_listing: bool,
    listing: Option<KeptListing>,
    /// The markers of each hour that has been listed.
    markers: BTreeMap<u64, Markers>,
}

#[derive(Clone)]
struct KeptListing {
    hour: u64,
    listing: Arc<Listing>,
    expires: Deadline,
}

struct Markers {
    erased: ErasedSet,
    expires: Deadline,
}

fn hour_of(id: &HookId) -> u64 {
    received_ms(&id.0) / HOUR_MS
}

impl ReadAhead {
    pub(crate) fn new(system: &System, objects: &Arc<Objects>) -> Arc<ReadAhead> {
        Arc::new(ReadAhead {
            system: system.clone(),
            objects: Arc::clone(objects),
            state: Mutex::default(),
        })
    }

    /// Call this before each search for the job's next hooks. `is_archived` is true if this node has already uploaded
    /// all of them. Only then is a listing kept, because it would otherwise miss the hooks that are uploaded later.
    pub(crate) fn begin_search(&self, is_archived: bool) {
        let mut state = lock(&self.state);
        state.keeps_listing = is_archived;
        let kept = state.listing.as_ref().map(|kept| kept.hour);
        state.markers.retain(|hour, _| Some(*hour) == kept);
    }

    pub(crate) fn listing(&self, store: &dyn BackupStore, hour: u64) -> io::Result<Arc<Listing>> {
        let (kept, keeps_listing) = {
            let state = lock(&self.state);
            (state.listing.clone(), state.keeps_listing)
        };
        if let Some(kept) = kept.filter(|kept| kept.hour == hour && !kept.expires.has_passed()) {
            return Ok(kept.listing);
        }
        let is_bucket = layout::is_bucket(store);
        let mut listing = Listing::for_scan(&self.system, store, hour, true)?;
        listing.whole = is_bucket.then(|| Arc::clone(&self.objects));
        self.set_markers(hour, listing.erased());
        let listing = Arc::new(listing);
        if is_bucket && keeps_listing {
            lock(&self.state).listing = Some(KeptListing {
                hour,
                listing: Arc::clone(&listing),
                expires: self.system.deadline(LISTING_AGE_MAX),
            });
        }
        Ok(listing)
    }

    fn set_markers(&self, hour: u64, erased: ErasedSet) {
        let expires = self.system.deadline(MARKERS_AGE_MAX);
        lock(&self.state)
            .markers
            .insert(hour, Markers { erased, expires });
    }

    /// The listed hours of these hooks that need [`ReadAhead::refresh_markers`]. Does not block.
    pub(crate) fn outdated_hours(&self, ids: impl Iterator<Item = HookId>) -> BTreeSet<u64> {
        let state = lock(&self.state);
        let is_outdated = |hour: &u64| {
            state
                .markers
                .get(hour)
                .is_some_and(|own| own.expires.has_passed())
        };
        ids.map(|id| hour_of(&id)).filter(is_outdated).collect()
    }

    pub(crate) fn refresh_markers(&self, store: &dyn BackupStore, hour: u64) -> io::Result<()> {
        self.set_markers(hour, Listing::markers(store, hour)?);
        Ok(())
    }

    /// Whether the cached markers say that the hook is erased. Does not block.
    pub(crate) fn is_erased(&self, id: HookId) -> bool {
        let state = lock(&self.state);
        state
            .markers
            .get(&hour_of(&id))
            .is_some_and(|own| own.erased.contains(&id))
    }
}
