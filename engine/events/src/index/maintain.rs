//! The thread that builds missing tables, merges small ones, and deletes those of deleted objects.
//!
//! Nodes that share an archive may do all of this at once: a table is deleted only after its replacement is
//! stored. A lease only saves them from doing the same work.
//!
//! A *table* is an immutable file of the search index for one day, and *covers* the objects from which it was built.
//! The *lease* is an empty file among the tables, whose name has a time and a node. Each index has one such thread,
//! named `index`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_bucket::is_in_cold_storage;
use ankusa_limits::budget::Shortage;
use ankusa_ring::lock;
use ankusa_wal::Envelope;

use super::table::{self, Contents, Header, TableFile};
use super::terms::{is_covered, object_id};
use super::{Extractor, Index};
use crate::archive::ArchiveError;
use crate::archive::layout::{self, ALWAYS, DAY_MS, Entry, HISTORY_PREFIX, HOUR_MS, Listing};
use crate::archive::readers::Pacer;
use crate::history::requests::OpenObject;
use crate::history::{FORMAT, Place};

const INTERVAL: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);
/// The pause after a failure grows by this step, up to [`INTERVAL`].
const RETRY_STEP: Duration = Duration::from_secs(10);
/// How often a day of the archive is listed without a cause, for objects that were added without a table.
const LIST_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// An older day of the archive is not read to give it its first table.
const BACKFILL_DAYS: u64 = 35;
/// The limits of one table that is built from stored objects.
const BUILT_OBJECTS_MAX: usize = 256;
const BUILT_POSTINGS_MAX: usize = 1 << 19;
/// How many tables of the current day are merged at least, and how many of any day at most.
pub(super) const MERGED_MIN: usize = 8;
const MERGED_MAX: usize = 64;
/// When tables are chosen for a merge, a smaller one counts as having this size.
const SMALL_BYTES: u64 = 64 << 10;
/// A merge uses one thread for every `CORES_PER_THREAD` cores. Each thread takes about `THREAD_BYTES` of memory.
const CORES_PER_THREAD: u64 = 4;
const THREAD_BYTES: u64 = 16 << 20;
const LEASE_PREFIX: &str = "lease-";
const LEASE_MS: u64 = 15 * 60_000;
/// A file takes a multiple of this on disk.
const DISK_BLOCK_BYTES: u64 = 4096;

pub(super) struct Maintainer {
    index: Arc<Index>,
    /// When the objects of each day were last compared with its tables, and those tables.
    compared: BTreeMap<u64, (Instant, Vec<TableFile>)>,
    /// The objects that cannot be indexed because they are damaged.
    damaged: BTreeSet<u64>,
    /// The days that are in cold storage, and when each is tried again.
    cold: BTreeMap<u64, Instant>,
    /// Whether the store is known to allow deletions. See `check_deletion`.
    may_delete: bool,
    /// The path of this node's lease.
    lease: Option<String>,
    is_leased_by_peer: bool,
    shortage: Option<Shortage>,
}

/// How many of the first `files`, which are sorted by size, to merge. A table is merged only with enough other data,
/// which limits how often each entry is rewritten.
pub(super) fn merge_count(files: &[TableFile], is_past: bool, bytes_max: u64) -> usize {
    let (mut count, mut bytes, mut weight) = (0, 0, 0);
    for (index, file) in files.iter().take(MERGED_MAX).enumerate() {
        let own = file.size.max(SMALL_BYTES);
        let is_worthwhile = match is_past {
            true => own <= 16 * weight,
            false => index + 1 >= MERGED_MIN && own <= weight / 4,
        };
        (bytes, weight) = (bytes + file.size, weight + own);
        if is_worthwhile && bytes <= bytes_max {
            count = index + 1;
        }
    }
    count
}

impl Index {
    /// Starts the thread.
    pub fn start(self: &Arc<Index>) -> io::Result<()> {
        let (index, mut maintainer) = (Arc::clone(self), Maintainer::new(self));
        self.system.spawn("index", move || {
            let mut failures = 0_u32;
            loop {
                index.system.sleep(PAUSE);
                let result = match maintainer.pass() {
                    // A damaged table is not reported as a failure, because the next pass deletes it.
                    Err(error) if error.kind() == ErrorKind::InvalidData && !lock(&index.state).damaged.is_empty() => Ok(true),
                    result => result,
                };
                // An error is reported only from the second failure in a row. A single one is normal if another node
                // has merged and deleted a table.
                failures = if result.is_err() { failures + 1 } else { 0 };
                let error = result.as_ref().err().filter(|_| failures > 1).map(io::Error::to_string);
                if let Some(error) = &error {
                    ankusa_limits::log_limited!(warn, Duration::from_secs(600), %error, "cannot maintain the search index; this is retried");
                }
                lock(&index.state).error = error;
                match result {
                    Ok(false) => index.wake.wait(&index.system, INTERVAL),
                    Err(_) if failures > 1 => index.system.sleep(INTERVAL.min(RETRY_STEP * (failures - 1))),
                    _ => {}
                }
            }
        })
    }
}

impl Maintainer {
    pub(super) fn new(index: &Arc<Index>) -> Maintainer {
        Maintainer {
            index: Arc::clone(index),
            compared: BTreeMap::new(),
            damaged: BTreeSet::new(),
            cold: BTreeMap::new(),
            may_delete: index.place == Place::Local,
            lease: None,
            is_leased_by_peer: false,
            shortage: None,
        }
    }

    /// Takes one step for each day, newest first. Returns whether it has changed anything.
    pub(super) fn pass(&mut self) -> io::Result<bool> {
        let index = Arc::clone(&self.index);
        let (files, now_ms) = (index.list()?, index.system.wall_ms());
        let mut days = table::by_day(&files);
        {
            let (listed, mut state) = (
                BTreeSet::from_iter(days.values().flatten()),
                lock(&index.state),
            );
            state.open.retain(|file, _| listed.contains(file));
            state.damaged.retain(|file| listed.contains(file));
            state.disk_bytes = listed
                .iter()
                .map(|file| file.size.next_multiple_of(DISK_BLOCK_BYTES))
                .sum();
        }
        let first_ms = match index.place {
            Place::Local => 0,
            Place::Archive => now_ms.saturating_sub(BACKFILL_DAYS * DAY_MS),
        };
        let with_objects = layout::hours(&*index.store.get(), &ALWAYS)?;
        for hour in with_objects
            .into_iter()
            .filter(|hour| hour * HOUR_MS >= first_ms || self.compared.contains_key(&(hour / 24)))
        {
            days.entry(hour / 24).or_default();
        }
        if days.is_empty() {
            return Ok(false);
        }
        self.check_deletion()?;
        self.read_leases(&files, now_ms)?;
        let mut has_changed = false;
        let now = index.system.now();
        self.cold.retain(|_, retry_at| now < *retry_at);
        days.retain(|day, _| !self.cold.contains_key(day));
        for (day, files) in days.into_iter().rev() {
            let is_past = (day + 1) * DAY_MS + HOUR_MS <= now_ms;
            match self.step(day, files, is_past) {
                Err(error) if is_in_cold_storage(&error) => {
                    tracing::warn!(%error, "the search index skips a day; limit lifecycle transitions to the prefix date=");
                    self.cold.insert(day, now + LIST_INTERVAL);
                }
                result => has_changed |= result?,
            }
        }
        lock(&index.state).shortage = self.shortage.take();
        self.lease
            .take()
            .map_or(Ok(()), |path| self.remove(&path))?;
        Ok(has_changed)
    }

    fn step(&mut self, day: u64, files: Vec<TableFile>, is_past: bool) -> io::Result<bool> {
        Ok(self.remove_damaged(day, &files)?
            || self.merge(day, &files, is_past)?
            || self.compare(day, files, is_past)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        match self.index.store.get().folder("").remove(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Fails unless the store allows deletions. Without them, tables would pile up, so the index is suspended and
    /// writes none.
    fn check_deletion(&mut self) -> io::Result<()> {
        if !self.may_delete {
            let result = self.remove(&format!("{}/probe", table::DIR));
            lock(&self.index.state).is_suspended = result
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
            result.map_err(|error| {
                io::Error::other(format!("cannot delete in {}: {error}", table::DIR))
            })?;
            self.may_delete = true;
        }
        Ok(())
    }

    /// Deletes the leases that have expired, or that this node has left.
    fn read_leases(&mut self, files: &[(String, u64)], now_ms: u64) -> io::Result<()> {
        (self.lease, self.is_leased_by_peer) = (None, false);
        for (name, _) in files {
            let Some((at_ms, node)) = name
                .strip_prefix(LEASE_PREFIX)
                .and_then(|rest| rest.split_once('-'))
            else {
                continue;
            };
            match node != self.node()
                && at_ms
                    .parse()
                    .is_ok_and(|at_ms| now_ms.abs_diff(at_ms) < LEASE_MS)
            {
                true => self.is_leased_by_peer = true,
                false => self.remove(&format!("{}/{name}", table::DIR))?,
            }
        }
        Ok(())
    }

    fn node(&self) -> String {
        format!("{:.64}", self.index.config().store_prefix())
    }

    /// Whether this node may write a table now.
    fn acquire(&mut self) -> io::Result<bool> {
        if self.is_leased_by_peer || lock(&self.index.state).is_suspended {
            return Ok(false);
        }
        self.shortage = match self.index.room_bytes() {
            0 => Some(Shortage::Disk),
            _ => self.index.headroom.check_memory(0).err(),
        };
        if self.shortage.is_some() {
            return Ok(false);
        }
        if self.index.place == Place::Archive && self.lease.is_none() {
            let path = format!(
                "{}/{LEASE_PREFIX}{}-{}",
                table::DIR,
                self.index.system.wall_ms(),
                self.node()
            );
            layout::put(&*self.index.store.get(), &path, &[])?;
            self.lease = Some(path);
        }
        Ok(true)
    }

    fn remove_damaged(&mut self, day: u64, files: &[TableFile]) -> io::Result<bool> {
        let damaged = Vec::from_iter(
            files
                .iter()
                .filter(|file| lock(&self.index.state).damaged.contains(*file)),
        );
        for file in &damaged {
            self.compared
                .entry(day)
                .or_insert((self.index.system.now(), Vec::new()));
            lock(&self.index.state).uncovered.insert(day);
            self.remove(&file.path)?;
        }
        Ok(!damaged.is_empty())
    }

    /// Makes a request for each table, to a bucket in parallel.
    fn for_each<T: Send>(
        &self,
        files: &[TableFile],
        request: impl Fn(&TableFile) -> io::Result<T> + Sync,
    ) -> io::Result<Vec<T>> {
        let threads = match layout::is_bucket(&*self.index.store.get()) {
            true => self.index.config().parallel_requests(),
            false => 1,
        };
        self.index.system.try_map(files, threads, request)
    }

    fn header(&self, files: &[TableFile]) -> io::Result<Header> {
        let tables = self.for_each(files, |file| {
            self.index.read(file, |table| Ok(Arc::clone(table)))
        })?;
        Ok(Header::union(tables.iter().map(|table| &table.header)))
    }

    fn merge_threads(&self) -> usize {
        let threads = self.index.config().core_count().div_ceil(CORES_PER_THREAD);
        match self.index.headroom.check_memory(threads * THREAD_BYTES) {
            Ok(()) => threads.max(1) as usize,
            Err(_) => 1,
        }
    }

    fn merge(&mut self, day: u64, files: &[TableFile], is_past: bool) -> io::Result<bool> {
        let files = &files[..merge_count(files, is_past, self.index.room_bytes())];
        if files.is_empty() || !self.acquire()? {
            return Ok(false);
        }
        let (index, bytes) = (&self.index, files.iter().map(|file| file.size).sum());
        table::merge(
            &*index.store.get(),
            &index.new_path(day),
            &self.header(files)?,
            bytes,
            (&index.system, self.merge_threads()),
            |terms| {
                let read = |file: &TableFile| index.read(file, |table| table.get(terms.clone()));
                Ok(self.for_each(files, read)?.concat())
            },
        )?;
        // If the permission was withdrawn, the next pass must find that out before it merges again.
        self.for_each(files, |file| self.remove(&file.path))
            .inspect_err(|_| self.may_delete = false)?;
        Ok(true)
    }

    /// Lists the objects of a day if that is due. Deletes the tables that cover none, and indexes the uncovered.
    fn compare(&mut self, day: u64, files: Vec<TableFile>, is_past: bool) -> io::Result<bool> {
        let (index, now) = (Arc::clone(&self.index), self.index.system.now());
        let is_current = |(at, own): &(Instant, Vec<TableFile>)| {
            now - *at < LIST_INTERVAL && (!is_past || *own == files)
        };
        if index.place == Place::Archive
            && !lock(&index.state).uncovered.contains(&day)
            && self.compared.get(&day).is_some_and(is_current)
        {
            return Ok(false);
        }
        let mut objects = Vec::new();
        for hour in (24 * day..24 * (day + 1)).rev() {
            let listing = Listing::of(&*index.store.get(), hour)?;
            objects.extend(
                ["", HISTORY_PREFIX]
                    .into_iter()
                    .flat_map(|prefix| listing.objects(prefix, &ALWAYS)),
            );
        }
        let (ids, mut has_changed) = (
            BTreeSet::from_iter(objects.iter().map(|entry| object_id(&entry.path))),
            false,
        );
        let covered = self.header(&files)?.objects;
        for file in &files {
            if index.read(file, |table| {
                Ok(table.header.objects.iter().all(|id| !ids.contains(id)))
            })? {
                self.remove(&file.path)?;
                has_changed = true;
            }
        }
        objects.retain(|entry| !is_covered(&covered, entry));
        match is_past && objects.is_empty() {
            true => lock(&index.state).covered.insert(day, files.clone()),
            false => lock(&index.state).covered.remove(&day),
        };
        objects.retain(|entry| !self.damaged.contains(&object_id(&entry.path)));
        if objects.is_empty() {
            lock(&index.state).uncovered.remove(&day);
            // The tables are recorded only for a day that is past. For the current day the list is empty, so that it
            // differs from the tables once the day is past, and the day is compared once more.
            self.compared
                .insert(day, (now, if is_past { files } else { Vec::new() }));
        } else if self.acquire()? {
            self.build(day, objects)?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Stores one table for the first of these objects.
    fn build(&mut self, day: u64, objects: Vec<Entry>) -> io::Result<()> {
        let (mut headers, mut postings) = (Vec::new(), Vec::new());
        let postings_max = BUILT_POSTINGS_MAX
            .min(self.index.room_bytes() as usize / size_of::<super::postings::Posting>());
        for entry in objects.into_iter().take(BUILT_OBJECTS_MAX) {
            let id = object_id(&entry.path);
            match self.extract(&OpenObject::new(entry)) {
                Ok(contents) => {
                    headers.push(contents.header);
                    postings.extend(contents.postings);
                }
                Err(ArchiveError::Store(error)) if error.kind() != ErrorKind::NotFound => {
                    return Err(error);
                }
                // The object is damaged or gone, and stays uncovered. A search scans it and reports any damage.
                Err(_) => drop(self.damaged.insert(id)),
            }
            if postings.len() >= postings_max {
                break;
            }
        }
        if headers.is_empty() {
            return Ok(());
        }
        let header = Header::union(headers.iter());
        Contents { header, postings }.put(&*self.index.store.get(), &self.index.new_path(day))
    }

    fn extract(&self, object: &OpenObject) -> Result<Contents, ArchiveError> {
        let (store, config, entry) = (self.index.store.get(), self.index.config(), &object.entry);
        if let Some(terms) = self.index.sealed.take(&entry.path) {
            return Ok(terms.covering(&entry.path));
        }
        let (mut terms, mut pacer) = (Extractor::default(), Pacer::new());
        if self.index.place == Place::Local || entry.path.contains(&format!("/{HISTORY_PREFIX}")) {
            for frame in entry.index(&*store, FORMAT)?.iter().rev() {
                pacer.pause();
                terms
                    .add_history(&object.text(&*store, frame)?)
                    .ok_or_else(|| entry.damaged("invalid line"))?;
            }
        } else {
            for (number, frame) in entry.frames(&*store)?.iter().enumerate() {
                for line in entry.lines(&*store, frame)? {
                    pacer.pause();
                    let envelope = line.to_envelope();
                    terms.add_request(
                        &Envelope::parse(&envelope).map_err(|error| entry.damaged(error))?,
                        number,
                        &config,
                    );
                }
            }
        }
        Ok(terms.finish(&entry.path))
    }
}
