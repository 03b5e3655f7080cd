//! The temporary files of a rescue, in `rescue/` of the data directory. The functions block, so they must not run on a
//! core.
//!
//! The directory has one shard of the other node's backup at a time, a *spool* of log records for each shard, the
//! *chunks* of copies that wait to be sorted, and the *deferred* hooks that a limit keeps out for now. It may take at
//! most half of the free space. Nothing in it must survive a crash, because a restart reads it all again.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::shard::store_config;
use ankusa_fleet_dedupe::wall_ms;
use ankusa_intake::{Replayed, wait_for};
use ankusa_limits::budget::Headroom;
use ankusa_recovery::backup::manifest::ShardEntry;
use ankusa_recovery::backup::{CatalogError, Folder, Manifest, catalog};
use ankusa_wal::disk::blocking::BlockingDisk;
use ankusa_wal::disk::flush;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::open::read_only;
use ankusa_wal::store::envelope_of_record;
use ankusa_wal::{Host, OpenError, SegmentId, Seq, ShardId, State, TaskClass, segment_files};

use super::RescueError;

const DIR: &str = "rescue";
const SYNC_BYTES: usize = 256 << 10;
/// The free space is checked again after this many bytes.
const RESERVATION_BYTES: u64 = 16 << 20;

pub(super) struct Scratch {
    dir: PathBuf,
    reserve_bytes: u64,
    /// The node's account of free disk space. Unlike `statvfs`, it allows for what checkpoints need, but it is up to a
    /// second old.
    pub(super) headroom: Arc<Headroom>,
    written: u64,
    reserved: u64,
    /// The log records of each shard.
    spools: BTreeMap<u16, BufWriter<SyncedFile>>,
    /// The envelopes of deferred hooks.
    deferred: AppendFile,
    /// The chunks of the copies that wait to be sorted.
    chunks: AppendFile,
}

/// A file to which pieces are appended, and from which each is read again by its range.
struct AppendFile {
    file: SyncedFile,
    bytes: u64,
}

/// A file that is synced in small steps. A large writeback would delay the syncs of the WAL.
struct SyncedFile {
    file: File,
    unsynced: usize,
}

impl SyncedFile {
    fn create(path: &Path) -> io::Result<SyncedFile> {
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)?;
        Ok(SyncedFile { file, unsynced: 0 })
    }
}

impl Write for SyncedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= SYNC_BYTES {
            flush::sync_data(&self.file)?;
            self.unsynced = 0;
        }
        let written = self.file.write(&bytes[..bytes.len().min(SYNC_BYTES)])?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One shard of a backup.
pub(super) struct BackupShard {
    pub(super) state: State,
    dir: PathBuf,
    names: BTreeMap<SegmentId, String>,
    open: Option<(SegmentId, File)>,
}

/// Deletes what an earlier process has left.
pub(super) fn clear(config: &Config) {
    let _ = fs::remove_dir_all(config.node.data_dir.join(DIR));
}

impl Scratch {
    pub(super) fn create(config: &Config, reserve_bytes: u64) -> Result<Scratch, RescueError> {
        clear(config);
        let dir = config.node.data_dir.join(DIR);
        let created = DirBuilder::new().mode(0o700).create(&dir);
        created.map_err(RescueError::Scratch)?;
        let deferred = SyncedFile::create(&dir.join("deferred")).map_err(RescueError::Scratch)?;
        let chunks = SyncedFile::create(&dir.join("chunks")).map_err(RescueError::Scratch)?;
        Ok(Scratch {
            deferred: AppendFile {
                file: deferred,
                bytes: 0,
            },
            chunks: AppendFile {
                file: chunks,
                bytes: 0,
            },
            dir,
            reserve_bytes,
            headroom: Arc::default(),
            written: 0,
            reserved: 0,
            spools: BTreeMap::new(),
        })
    }

    /// Accounts for `bytes`, unless the rescue would then use more than half of the free space.
    pub(super) fn take(&mut self, bytes: u64) -> Result<(), RescueError> {
        if self.written + bytes > self.reserved {
            let space =
                rustix::fs::statvfs(&self.dir).map_err(|e| RescueError::Scratch(e.into()))?;
            let free = (space.f_bavail * space.f_frsize).saturating_sub(self.reserve_bytes);
            let limit = (free.min(self.headroom.disk_bytes()) + self.written) / 2;
            if self.written + bytes > limit {
                return Err(RescueError::Space(self.written + bytes));
            }
            self.reserved = limit.min(self.written + bytes + RESERVATION_BYTES);
        }
        self.written += bytes;
        Ok(())
    }

    fn spool_path(&self, shard: u16) -> PathBuf {
        self.dir.join(format!("log-{shard}"))
    }

    pub(super) fn add(&mut self, partition: u32, record: &Replayed) -> Result<(), RescueError> {
        let (value, sinks) = (&record.value[..], record.sinks.as_bytes());
        let [value_bytes, sinks_bytes] = [value, sinks].map(|part| part.len() as u64);
        let numbers = [
            partition.into(),
            record.position,
            record.seq,
            value_bytes,
            sinks_bytes,
        ]
        .map(u64::to_le_bytes);
        let parts = [numbers.as_flattened(), &record.id, value, sinks];
        self.take(parts.iter().map(|part| part.len() as u64).sum())?;
        let path = self.spool_path(record.shard);
        let mut write = || {
            let spool = match self.spools.entry(record.shard) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(BufWriter::new(SyncedFile::create(&path)?)),
            };
            parts.into_iter().try_for_each(|part| spool.write_all(part))
        };
        write().map_err(RescueError::Scratch)
    }

    /// Saves the envelope of a hook that cannot be stored yet, and returns its place.
    pub(super) fn defer(&mut self, envelope: &[u8]) -> Result<Range<u64>, RescueError> {
        self.take(envelope.len() as u64)?;
        append(&mut self.deferred, envelope)
    }

    pub(super) fn read_deferred(&self, place: &Range<u64>) -> Result<Vec<u8>, RescueError> {
        read(&self.deferred.file, place)
    }

    /// Saves a chunk of copies, and returns its range in the file. Returns `None` unless there is also room for a
    /// second copy of all chunks, because each hook in them may later be written to the file of deferred hooks.
    pub(super) fn add_chunk(&mut self, chunk: &[u8]) -> Result<Option<Range<u64>>, RescueError> {
        let spare = self.chunks.bytes + chunk.len() as u64;
        match self.take(chunk.len() as u64 + spare) {
            Err(RescueError::Space(_)) => return Ok(None),
            taken => taken?,
        }
        self.written -= spare;
        append(&mut self.chunks, chunk).map(Some)
    }

    pub(super) fn read_chunk(&self, place: &Range<u64>) -> Result<Vec<u8>, RescueError> {
        read(&self.chunks.file, place)
    }

    pub(super) fn clear_chunks(&mut self) -> Result<(), RescueError> {
        let file = SyncedFile::create(&self.dir.join("chunks")).map_err(RescueError::Scratch)?;
        self.written -= std::mem::replace(&mut self.chunks, AppendFile { file, bytes: 0 }).bytes;
        Ok(())
    }

    /// The shards that have log records.
    pub(super) fn shards(&self) -> Vec<u16> {
        self.spools.keys().copied().collect()
    }

    /// A shard's records with their partitions, in the order in which they were added.
    pub(super) fn records(
        &mut self,
        shard: u16,
    ) -> io::Result<impl Iterator<Item = io::Result<(u32, Replayed)>> + use<>> {
        let mut reader = None;
        if let Some(mut spool) = self.spools.remove(&shard) {
            spool.flush()?;
            reader = Some(BufReader::new(File::open(self.spool_path(shard))?));
            fs::remove_file(self.spool_path(shard))?;
        }
        Ok(std::iter::from_fn(move || {
            read_record(reader.as_mut()?, shard).transpose()
        }))
    }

    /// Downloads one shard of a backup and reads its index. The caller has reserved the space.
    pub(super) fn load(
        &self,
        config: &Config,
        folder: &dyn Folder,
        manifest: &Manifest,
        shard: &ShardEntry,
    ) -> Result<BackupShard, RescueError> {
        let dir = self.dir.join("backup");
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).map_err(RescueError::Scratch)?;
        for file in shard.files.iter().filter(|file| is_needed(&file.file)) {
            let mut out =
                SyncedFile::create(&dir.join(&file.file)).map_err(RescueError::Scratch)?;
            let mut written = Ok(());
            for part in &file.parts {
                let streamed = catalog::stream(folder, part, &mut |bytes| {
                    if written.is_ok() {
                        written = out.write_all(bytes);
                    }
                    Ok(())
                });
                streamed.map_err(|error| match error {
                    CatalogError::Io { source, .. } => RescueError::Backups(source),
                    error => RescueError::Unusable(error.to_string()),
                })?;
            }
            written.map_err(RescueError::Scratch)?;
        }
        BackupShard::open(config, manifest, ShardId(shard.shard), &dir)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Appends a piece, and returns its range in the file.
fn append(to: &mut AppendFile, bytes: &[u8]) -> Result<Range<u64>, RescueError> {
    to.file.write_all(bytes).map_err(RescueError::Scratch)?;
    let start = to.bytes;
    to.bytes += bytes.len() as u64;
    Ok(start..to.bytes)
}

fn read(file: &SyncedFile, place: &Range<u64>) -> Result<Vec<u8>, RescueError> {
    let mut bytes = vec![0; (place.end - place.start) as usize];
    let read = file.file.read_exact_at(&mut bytes, place.start);
    read.map(|()| bytes).map_err(RescueError::Scratch)
}

/// Whether a file of the backup must be downloaded. A rescue does not use those with dedupe keys.
fn is_needed(file: &str) -> bool {
    !file.ends_with(".dedupe")
}

/// The space that a backup needs. Its shards are downloaded one at a time.
pub(super) fn bytes_needed(manifest: &Manifest) -> u64 {
    let of_shard = |shard: &ShardEntry| {
        let files = shard.files.iter().filter(|file| is_needed(&file.file));
        files.map(|file| file.bytes).sum()
    };
    manifest.shards.iter().map(of_shard).max().unwrap_or(0)
}

fn read_record(reader: &mut BufReader<File>, shard: u16) -> io::Result<Option<(u32, Replayed)>> {
    if io::BufRead::fill_buf(reader)?.is_empty() {
        return Ok(None);
    }
    let (mut numbers, mut id) = ([[0; 8]; 5], [0; 16]);
    reader.read_exact(numbers.as_flattened_mut())?;
    reader.read_exact(&mut id)?;
    let [partition, position, seq, value_bytes, sinks_bytes] = numbers.map(u64::from_le_bytes);
    let [mut value, mut sinks] = [value_bytes, sinks_bytes].map(|bytes| vec![0; bytes as usize]);
    reader.read_exact(&mut value)?;
    reader.read_exact(&mut sinks)?;
    let record = Replayed {
        position,
        shard,
        seq,
        id,
        incarnation: 0,
        value: value.into(),
        sinks: ankusa_intake::WantedSinks::of(&sinks),
        quarantine: None,
    };
    Ok(Some((partition as u32, record)))
}

impl BackupShard {
    fn open(
        config: &Config,
        manifest: &Manifest,
        shard: ShardId,
        dir: &Path,
    ) -> Result<BackupShard, RescueError> {
        let disk = BlockingDisk::open_read_only(dir).map_err(RescueError::Scratch)?;
        let (host, config) = (
            thread_host(),
            store_config(config, &manifest.store, shard, 1),
        );
        let read = wait_for(async {
            let (state, _) = read_only(&disk, &host, &config).await?;
            Ok((state, segment_files(&disk, &config).await?))
        });
        let (state, names) = read.map_err(|error| match error {
            OpenError::Io { source, .. } => RescueError::Scratch(source),
            error => RescueError::Unusable(format!("shard {shard}: {error}")),
        })?;
        Ok(BackupShard {
            state,
            dir: dir.into(),
            names,
            open: None,
        })
    }

    /// The seqs of the live hooks, in ascending order.
    pub(super) fn live_seqs(&self) -> Vec<Seq> {
        let hooks = self.state.hooks().filter_map(|slot| self.state.hook(slot));
        let mut seqs = Vec::from_iter(hooks.map(|hook| hook.seq));
        seqs.sort_unstable();
        seqs
    }

    /// The envelope of a live hook, or `None` if it is damaged.
    pub(super) fn read(&mut self, seq: Seq) -> io::Result<Option<Vec<u8>>> {
        let at = self.state.location(seq);
        let Some((at, name)) = at.and_then(|at| Some((at, self.names.get(&at.segment)?))) else {
            return Ok(None);
        };
        let file = match self.open.take() {
            Some((segment, file)) if segment == at.segment => file,
            _ => File::open(self.dir.join(name))?,
        };
        let mut record = vec![0; at.len as usize];
        let read = file.read_exact_at(&mut record, at.offset);
        self.open = Some((at.segment, file));
        match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read.map(|()| envelope_of_record(&record, seq).map(Vec::from)),
        }
    }
}

/// A host for blocking reads on an ordinary thread.
pub(super) fn thread_host() -> Rc<dyn Host> {
    Rc::new(ThreadHost(std::time::Instant::now()))
}

struct ThreadHost(std::time::Instant);

impl Host for ThreadHost {
    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn mono_us(&self) -> u64 {
        self.0.elapsed().as_micros() as u64
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<()> {
        Box::pin(async move { std::thread::sleep(duration) })
    }

    fn spawn(&self, _class: TaskClass, task: LocalFuture<()>) {
        wait_for(task);
    }

    fn must_yield(&self) -> bool {
        false
    }

    fn yield_now(&self) -> LocalFuture<()> {
        Box::pin(async {})
    }

    fn random(&self) -> u64 {
        let mut bytes = [0; 8];
        ankusa_runtime::random::fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn scratch_files_stop_at_half_of_the_free_space_and_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = ankusa_config::testing::for_test("http: { ip: 127.0.0.1 }");
        config.node.data_dir = dir.path().into();
        let space = rustix::fs::statvfs(dir.path()).unwrap();
        let mut scratch = Scratch::create(&config, 0).unwrap();
        assert!(scratch.take(1000).is_ok());
        let refused = scratch.take(space.f_blocks * space.f_frsize / 2);
        assert!(matches!(refused, Err(RescueError::Space(_))));
        drop(scratch);
        assert!(Scratch::create(&config, u64::MAX).unwrap().take(1).is_err());
        assert!(!dir.path().join(DIR).exists());
    }
}
