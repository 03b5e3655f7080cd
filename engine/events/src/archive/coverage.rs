//! Remembers which stored hooks the archive has, so that a search can use its index instead of reading the backlog.
//!
//! The shards know the seqs that they have archived, and this module knows the objects that were written. While all
//! objects from some hour on exist, so do the archived hooks from that hour on. `archived.json` in the data directory
//! carries both across a restart. If it is lost or outdated, a search only reads more hooks.
//!
//! A *run* is a range of archived seqs of one shard. A task on each core saves them, and the reader threads do the I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use ankusa_cores::Core;
use ankusa_cores::shard::Run;
use ankusa_recovery::objects::BackupStore;
use ankusa_ring::lock;
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::system::Size;
use ankusa_wal::Host;
use serde::{Deserialize, Serialize};

use super::layout::{ALWAYS, HOUR_MS, Listing};
use super::object::fingerprint;
use super::readers;
use crate::Events;

const FILE: &str = "archived.json";
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
const OBJECTS_MAX: usize = 1 << 16;
/// Reading this many stored hooks costs about as much as listing one hour of the archive.
const HOOKS_PER_LISTING: Size<u64> = Size {
    real: 256,
    small: 2,
};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Known {
    /// Identifies the data directory's store, its incarnation and the node's name. Seqs and objects are valid only for
    /// these.
    owner: String,
    /// Objects of earlier hours are missing or forgotten.
    first_hour: u64,
    /// The hour of each object, and the fingerprint of its path.
    objects: BTreeSet<(u64, u32)>,
    runs: BTreeMap<u16, Vec<Run>>,
}

impl Known {
    fn forget_before(&mut self, hour: u64) {
        self.first_hour = self.first_hour.max(hour);
        self.objects = self.objects.split_off(&(self.first_hour, 0));
    }

    /// The hours with objects, newest first.
    fn hours(&self) -> impl Iterator<Item = u64> {
        let before = |hour: &u64| {
            self.objects
                .range(..(*hour, 0))
                .next_back()
                .map(|object| object.0)
        };
        std::iter::successors(before(&u64::MAX), before)
    }
}

#[derive(Default)]
pub struct Coverage {
    /// The known objects and runs. The lock is never held during I/O.
    known: Mutex<Known>,
    /// Whether the file has been read. Locked while it is read or written, and never on a core.
    is_loaded: Mutex<bool>,
}

impl Coverage {
    /// Records an object that has been written. Call it before the object's hooks count as archived.
    pub(super) fn add_object(&self, at_ms: u64, path: &str) {
        let mut known = lock(&self.known);
        known
            .objects
            .insert((at_ms / HOUR_MS, fingerprint(&[path.as_bytes()])));
        if let Some(&(oldest, _)) = known
            .objects
            .first()
            .filter(|_| known.objects.len() > OBJECTS_MAX)
        {
            known.forget_before(oldest + 1);
        }
    }

    /// Lists the hours from `first_hour` on. Returns whether they have all their objects. Blocking.
    fn verify(&self, store: &dyn BackupStore, first_hour: u64) -> io::Result<bool> {
        let expected = Vec::from_iter(lock(&self.known).objects.range((first_hour, 0)..).copied());
        for objects in expected.chunk_by(|a, b| a.0 == b.0).rev() {
            let hour = objects[0].0;
            let listed = Listing::of_names(store, hour)?.objects("", &ALWAYS);
            let listed = BTreeSet::from_iter(
                listed
                    .iter()
                    .map(|entry| fingerprint(&[entry.path.as_bytes()])),
            );
            if !objects.iter().all(|(_, path)| listed.contains(path)) {
                lock(&self.known).forget_before(hour + 1);
                break;
            }
        }
        Ok(lock(&self.known).first_hour <= first_hour)
    }

    /// Reads the file once, and keeps the runs whose objects still exist. Blocking.
    fn load(&self, store: &dyn BackupStore, file: &File) -> io::Result<()> {
        // Fail at once if another thread is loading. Every core calls this, so a store that hangs would otherwise block
        // one reader thread for each core.
        let mut is_loaded = self
            .is_loaded
            .try_lock()
            .map_err(|_| io::ErrorKind::WouldBlock)?;
        if !*is_loaded && let Some(mut saved) = file.read() {
            {
                let mut known = lock(&self.known);
                known.objects.append(&mut saved.objects);
                known.forget_before(saved.first_hour);
            }
            self.verify(store, saved.first_hour)?;
            let mut known = lock(&self.known);
            for runs in saved.runs.values_mut() {
                runs.retain(|run| run.oldest_ms / HOUR_MS >= known.first_hour);
            }
            known.runs = saved.runs;
        }
        *is_loaded = true;
        Ok(())
    }

    /// Adds `runs` and writes the file, or deletes it if no run is left. Does nothing until the file has been loaded.
    /// Blocking.
    fn save(&self, file: File, runs: BTreeMap<u16, Vec<Run>>) -> io::Result<()> {
        let is_loaded = lock(&self.is_loaded);
        if !*is_loaded {
            return Ok(());
        }
        lock(&self.known).runs.extend(runs);
        let mut known = lock(&self.known).clone();
        let Some(oldest_ms) = known.runs.values().flatten().map(|run| run.oldest_ms).min() else {
            return fs::remove_file(file.path);
        };
        known.forget_before(oldest_ms / HOUR_MS);
        known.owner = file.owner;
        // Not synced: a damaged file is ignored.
        let temporary = file.path.with_extension("tmp");
        fs::write(&temporary, serde_json::to_vec(&known)?)?;
        fs::rename(temporary, file.path)
    }
}

struct File {
    path: PathBuf,
    owner: String,
}

impl File {
    fn of(core: &Core) -> File {
        let config = core.config();
        let facts = core.store().facts();
        File {
            path: config.node.data_dir.join(FILE),
            owner: format!(
                "{} {} {}",
                hex::encode(facts.uuid.0),
                facts.incarnation,
                config.store_prefix()
            ),
        }
    }

    fn read(&self) -> Option<Known> {
        let known: Known = serde_json::from_slice(&fs::read(&self.path).ok()?).ok()?;
        (known.owner == self.owner).then_some(known)
    }
}

fn of(events: &Events) -> Arc<Coverage> {
    let index = events.archive().index.as_ref();
    index
        .map(|index| Arc::clone(&index.coverage))
        .unwrap_or_default()
}

/// Restores the archived seqs of a core's shards, and then saves them periodically.
pub(super) async fn maintain(core: Rc<Core>, events: Events) {
    for failures in 0.. {
        let coverage = of(&events);
        let file = File::of(&core);
        if readers::read(&core, &events, LIST_TIMEOUT, move |store| {
            Ok(coverage.load(store, &file)?)
        })
        .await
        .is_ok()
        {
            break;
        }
        core.host()
            .sleep(SAVE_INTERVAL.min(Duration::from_millis(50) * failures))
            .await;
    }
    for shard in core.shards().iter() {
        let runs = lock(&of(&events).known).runs.get(&shard.id.0).cloned();
        shard
            .archived
            .borrow_mut()
            .restore(runs.unwrap_or_default());
    }
    loop {
        core.host().sleep(SAVE_INTERVAL).await;
        save(&core, &events).await;
    }
}

/// Saves the archived seqs of a core's shards, if they have changed. None are saved for a shard with so few hooks that
/// reading them costs less than listing the archive.
pub(super) async fn save(core: &Core, events: &Events) {
    let coverage = of(events);
    let mut changed = BTreeMap::new();
    for shard in core.shards().iter() {
        let mut state = shard.store.state_mut();
        let oldest = state
            .oldest_live()
            .filter(|_| state.live_hooks() >= core.system().size(HOOKS_PER_LISTING));
        let runs = oldest.map_or(Vec::new(), |seq| shard.archived.borrow().stored(seq));
        if lock(&coverage.known)
            .runs
            .get(&shard.id.0)
            .map_or(&[][..], Vec::as_slice)
            != runs
        {
            changed.insert(shard.id.0, runs);
        }
    }
    let file = File::of(core);
    if !changed.is_empty()
        && let Err(error) = readers::read(core, events, SAVE_TIMEOUT, move |_| {
            Ok(coverage.save(file, changed)?)
        })
        .await
    {
        tracing::debug!(%error, "cannot save which stored hooks are archived");
    }
}

/// The earliest time from which [`is_intact`] costs less than reading the stored hooks. `None` if there is no such
/// time.
pub(crate) fn verifiable_since_ms(core: &Core, events: &Events) -> Option<u64> {
    let listings =
        core.registry().total(Metric::StoreHooks, 0) / core.system().size(HOOKS_PER_LISTING);
    let coverage = of(events);
    let known = lock(&coverage.known);
    // Hours before the oldest stored hook need no listing.
    let oldest_ms = known.runs.values().flatten().map(|run| run.oldest_ms).min();
    let hours = known
        .hours()
        .take_while(|hour| Some(*hour) >= oldest_ms.map(|ms| ms / HOUR_MS));
    let hour = hours.take(listings as usize).last()?;
    Some(hour.max(known.first_hour) * HOUR_MS)
}

/// Whether the archive still has all objects that this node has written for the hooks since `since_ms`.
pub(crate) async fn is_intact(core: &Core, events: &Events, since_ms: u64) -> bool {
    let coverage = of(events);
    let verified = readers::read(core, events, LIST_TIMEOUT, move |store| {
        Ok(coverage.verify(store, since_ms / HOUR_MS)?)
    });
    verified.await.unwrap_or(false)
}
