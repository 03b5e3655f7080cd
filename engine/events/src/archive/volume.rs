//! Watches an archive that is on the data volume: measures it, and evicts hooks when space is low.
//!
//! The *data volume* is the file system of the data directory, where the archive competes with the WAL for space. To
//! *evict* is to delete delivered hooks from the archive before their retention ends. Runs on the thread
//! `archive-volume`, which ends at once if the archive is on another device.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io};

use ankusa_config::Config;
use ankusa_config::fit::free_bytes;
use ankusa_cores::NodeState;
use ankusa_ring::lock;
use ankusa_runtime::metrics::{Metric, Registry};

use super::evict::Evictor;
use super::{Archive, layout};
use crate::history::History;

const INTERVAL: Duration = Duration::from_millis(250);
/// After a measurement, and after an eviction pass that freed nothing, the thread waits these multiples of the time
/// that it took.
const MEASURE_PAUSES: u32 = 1000;
const EVICTION_PAUSES: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Holds [`VolumeUsage::evicted_until_ms`] in decimal, so that `status` has it after a restart.
const EVICTED_FILE: &str = ".evicted-until";

/// The last measurement of an archive that shares its volume with the data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct VolumeUsage {
    /// The disk space that the files of the archive take.
    pub archive_bytes: u64,
    /// The free space above what the WAL and the history need.
    pub room_bytes: u64,
    /// No hook that was received after this time has been evicted. `None` if no hook has been evicted.
    pub evicted_until_ms: Option<u64>,
}

impl Archive {
    /// `None` unless the archive is on the data volume.
    pub fn volume_usage(&self) -> Option<VolumeUsage> {
        *lock(&self.volume)
    }

    /// Starts the thread for an archive in a directory.
    pub fn watch_volume(
        &self,
        state: &NodeState,
        config: &Arc<Config>,
        shards: usize,
        history: Option<Arc<History>>,
        registry: &Arc<Registry>,
    ) -> io::Result<()> {
        let (Some(root), Some(store), Some(index)) = (
            config.store_identity("archive.store").map(|own| own.root),
            self.store(),
            self.index.clone(),
        ) else {
            return Ok(());
        };
        let system = state.system();
        // A simulation must be deterministic, so it cannot depend on the free space of the real disk.
        if system.simulator().is_some() {
            return Ok(());
        }
        let data_dir = config.node.data_dir.clone();
        // Eviction begins while there is still room for one more archive object and one WAL segment, so that it frees
        // space before the history has to give up its own.
        let segment_bytes = config.wal.segment_bytes;
        let margin = segment_bytes + config.archive.roll_bytes as u64;
        let reserve = config.wal_reserve_bytes(shards) + margin;
        let headroom = Arc::clone(state.headroom());
        // If the archive is inside the data directory, objects with another node name were written by this node under
        // an earlier name, such as a container's former host name. They are evicted too. With `fleet.shared`, the
        // objects of all nodes are evicted.
        let owns_all = config.sharing.is_shared || root.starts_with(&data_dir);
        let writer = (!owns_all).then(|| format!("{:.64}", config.store_prefix()));
        let history = history.filter(|_| config.archive.evict_delivered);
        let mut evictor =
            history.map(|history| Evictor::new(store.get(), Arc::clone(&index), history, writer));
        let shared = Arc::clone(&self.volume);
        let registry = Arc::clone(registry);
        let clock = system.clone();
        system.spawn("archive-volume", move || {
            // The devices are compared on this thread, because a network file system can hang.
            if device(&root) != device(&data_dir) {
                return;
            }
            index.is_on_data_volume.store(true, Ordering::Relaxed);
            // An erasure takes disk space for a short time. That space counts as free, so that no hook is evicted for
            // it.
            let room = || {
                headroom
                    .usable(free_bytes(&data_dir).unwrap_or(u64::MAX))
                    .saturating_add(headroom.returning_bytes().min(margin))
                    .saturating_sub(reserve)
            };
            let stored = fs::read_to_string(root.join(EVICTED_FILE)).ok();
            let mut usage = VolumeUsage {
                evicted_until_ms: stored.and_then(|text| text.parse().ok()),
                ..VolumeUsage::default()
            };
            let mut saved_ms = usage.evicted_until_ms;
            let mut measure_at = clock.now();
            loop {
                let mut pause = INTERVAL;
                if let Some(evictor) = evictor.as_mut().filter(|_| room() == 0) {
                    let started = clock.now();
                    let evicted = evictor.pass(clock.wall_ms(), segment_bytes, &|| room() == 0);
                    registry.node_add_series(Metric::ArchiveEvicted, 0, evicted.hooks);
                    usage.evicted_until_ms = usage.evicted_until_ms.max(evicted.until_ms);
                    if evicted.hooks == 0 {
                        pause = pause
                            .max((clock.now() - started) * EVICTION_PAUSES)
                            .min(PAUSE_MAX);
                    }
                }
                if let Some(ms) = usage.evicted_until_ms.filter(|ms| saved_ms != Some(*ms))
                    && layout::put(&*store.get(), EVICTED_FILE, ms.to_string().as_bytes()).is_ok()
                {
                    saved_ms = Some(ms);
                }
                let started = clock.now();
                // Measure early if the free space has changed by much.
                if started >= measure_at
                    || room().abs_diff(usage.room_bytes) > usage.archive_bytes / 8
                {
                    usage.archive_bytes = disk_bytes(&root);
                    usage.room_bytes = room();
                    registry.node_set_series(Metric::ArchiveDiskBytes, 0, usage.archive_bytes);
                    measure_at = started + (clock.now() - started) * MEASURE_PAUSES;
                }
                *lock(&shared) = Some(usage);
                clock.sleep(pause);
            }
        })
    }
}

/// The device of a directory, or of its nearest parent that exists.
fn device(dir: &Path) -> Option<u64> {
    let dir = std::path::absolute(dir).ok()?;
    dir.ancestors()
        .find_map(|path| Some(path.metadata().ok()?.dev()))
}

/// The space that the files below `dir` take. Links are not followed.
fn disk_bytes(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(file) if file.is_dir() => disk_bytes(&entry.path()),
        Ok(file) => file.blocks() * 512,
        Err(_) => 0,
    };
    // The markers of erased hooks are skipped to save a system call each. They are empty files, and can far outnumber
    // the objects.
    let has_content = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        !name
            .as_encoded_bytes()
            .starts_with(layout::ERASED_PREFIX.as_bytes())
    };
    fs::read_dir(dir).map_or(0, |entries| {
        entries.flatten().filter(has_content).map(size).sum()
    })
}
