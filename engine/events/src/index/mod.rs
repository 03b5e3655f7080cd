//! The search index of the history on disk, and that of the archive.
//!
//! A table maps hashed terms to the *times* of their hooks, and names the objects that it covers. A search
//! scans those times, and all of any object that no table covers. So every hit is confirmed against its
//! record, and a missing or damaged table costs only time.
//!
//! A *term* is a hash of something that a search can ask for, such as a source or a part of a dedupe key. The archive's
//! uploaders add a table for each new object. One thread for each [`Index`] builds the missing tables and merges small
//! ones (`maintain`), and searches read them on the reader threads (`lookup`).

mod extract;
mod lookup;
mod maintain;
mod pages;
mod postings;
mod query;
mod table;
mod terms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ankusa_config::Config;
use ankusa_limits::budget::{Headroom, Shortage};
use ankusa_ring::lock;
use ankusa_runtime::system::{Signal, System};

use self::table::{Table, TableFile};
use crate::archive::SharedStore;
use crate::archive::coverage::Coverage;
use crate::archive::layout::DAY_MS;
use crate::history::Place;

pub(crate) use self::extract::Extractor;
pub(crate) use self::lookup::Lookup;
pub(crate) use self::query::Query;
pub(crate) use self::table::Contents;

/// The limit on tables whose headers stay in memory.
const OPEN_TABLES_MAX: usize = 128;
/// The limit on the objects in [`SealedTerms`].
const SEALED_MAX: usize = 8;

/// The terms of the last sealed objects of the history, by path. They save parsing the objects.
#[derive(Default)]
pub struct SealedTerms(Mutex<VecDeque<(String, Contents)>>);

impl SealedTerms {
    pub fn insert(&self, path: &str, terms: Contents) {
        let mut all = lock(&self.0);
        all.push_front((path.into(), terms));
        all.truncate(SEALED_MAX);
    }

    pub fn take(&self, path: &str) -> Option<Contents> {
        let mut all = lock(&self.0);
        let at = all.iter().position(|(own, _)| own == path)?;
        all.remove(at).map(|(_, terms)| terms)
    }
}

/// The index of one store.
pub struct Index {
    system: System,
    pub place: Place,
    pub(super) store: Arc<SharedStore>,
    /// Tables are not merged beyond this size.
    table_bytes_max: u64,
    config: Mutex<Arc<Config>>,
    state: Mutex<State>,
    headroom: Arc<Headroom>,
    pub(crate) is_on_data_volume: AtomicBool,
    /// The number of tables that [`Index::add`] has stored.
    added: AtomicU64,
    /// The number of objects that an eviction has replaced with smaller ones.
    pub replacements: AtomicU64,
    pub sealed: SealedTerms,
    /// The stored hooks that the index of the archive can find.
    pub coverage: Arc<Coverage>,
    wake: Signal,
}

/// What the index knows about its tables. Its lock is never held during I/O.
#[derive(Default)]
struct State {
    open: BTreeMap<TableFile, Arc<Table>>,
    damaged: BTreeSet<TableFile>,
    /// The past days whose objects were all covered when they were last listed, with their tables then.
    covered: BTreeMap<u64, Vec<TableFile>>,
    /// The days in which a search has met an object that no table covers.
    uncovered: BTreeSet<u64>,
    /// Set while the disk is short of space, or the store refuses deletions, which merges need.
    is_suspended: bool,
    /// Why the last pass has left work undone.
    shortage: Option<Shortage>,
    disk_bytes: u64,
    error: Option<String>,
}

impl Index {
    pub fn new(
        system: &System,
        place: Place,
        store: &Arc<SharedStore>,
        config: &Arc<Config>,
        headroom: &Arc<Headroom>,
    ) -> Arc<Index> {
        Arc::new(Index {
            system: system.clone(),
            place,
            store: Arc::clone(store),
            table_bytes_max: match place {
                // The tables are kept small, because each is deleted only with the last of its objects.
                Place::Local => config.history_max_disk_bytes() / 64,
                Place::Archive => 2 << 30,
            },
            config: Mutex::new(Arc::clone(config)),
            state: Mutex::default(),
            headroom: Arc::clone(headroom),
            is_on_data_volume: AtomicBool::new(place == Place::Local),
            added: AtomicU64::new(0),
            replacements: AtomicU64::new(0),
            sealed: SealedTerms::default(),
            coverage: Arc::default(),
            wake: Signal::default(),
        })
    }

    /// The settings with which requests are indexed now.
    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&lock(&self.config))
    }

    pub fn reload(&self, config: &Arc<Config>) {
        *lock(&self.config) = Arc::clone(config);
    }

    /// Stores the table of a new object with hooks of the time `at_ms`. Blocking.
    ///
    /// IMPORTANT: an upload to the archive is not complete without it. A lookup does not list a past day again until
    /// its tables change, so it would miss an object that has no table.
    pub fn add(&self, at_ms: u64, contents: &mut Contents) -> io::Result<()> {
        if lock(&self.state).is_suspended {
            return Ok(());
        }
        match contents.put(&*self.store.get(), &self.new_path(at_ms / DAY_MS)) {
            // An access policy may allow the objects but not the tables. That must not stop the archive, so the day is
            // only marked as not covered. The index's thread reports the error.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                let mut state = lock(&self.state);
                state.covered.clear();
                state.uncovered.insert(at_ms / DAY_MS);
            }
            result => result?,
        }
        if (self.added.fetch_add(1, Ordering::Relaxed) + 1)
            .is_multiple_of(maintain::MERGED_MIN as u64)
        {
            self.wake.set();
        }
        Ok(())
    }

    /// Tells the index of the history that objects were added or deleted, and whether it may grow.
    pub fn refresh(&self, has_space: bool) {
        lock(&self.state).is_suspended = !has_space;
        self.wake.set();
    }

    pub fn disk_bytes(&self) -> u64 {
        lock(&self.state).disk_bytes
    }

    /// Why the tables are not maintained.
    pub fn error(&self) -> Option<String> {
        let state = lock(&self.state);
        state
            .error
            .clone()
            .or(state.shortage.map(|shortage| shortage.to_string()))
    }

    /// The size limit of the next table. On the data volume it is at most half of the spare space, because a node has
    /// two indexes, and the inputs of a merge stay until it is complete.
    fn room_bytes(&self) -> u64 {
        match self.is_on_data_volume.load(Ordering::Relaxed) {
            true => self.table_bytes_max.min(self.headroom.disk_bytes() / 2),
            false => self.table_bytes_max,
        }
    }

    fn new_path(&self, day: u64) -> String {
        let mut id = [0; 8];
        self.system.fill_random(&mut id);
        table::path(day, u64::from_be_bytes(id))
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.store.get().folder("").list(table::DIR)
    }

    /// Runs `work` on a table. If the table is damaged, has it rebuilt.
    fn read<T>(
        &self,
        file: &TableFile,
        work: impl FnOnce(&Arc<Table>) -> io::Result<T>,
    ) -> io::Result<T> {
        let result = self.open(file).and_then(|table| work(&table));
        if result
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::InvalidData)
            && lock(&self.state).damaged.insert(file.clone())
        {
            tracing::warn!(
                store = self.store.get().describe(),
                table = file.path,
                "a damaged table of the search index is rebuilt"
            );
            self.wake.set();
        }
        result
    }

    fn open(&self, file: &TableFile) -> io::Result<Arc<Table>> {
        if let Some(table) = lock(&self.state).open.get(file) {
            return Ok(Arc::clone(table));
        }
        let table = Arc::new(Table::open(&self.store, file)?);
        let open = &mut lock(&self.state).open;
        open.insert(file.clone(), Arc::clone(&table));
        if open.len() > OPEN_TABLES_MAX {
            // The smallest table is the cheapest to open again.
            open.pop_first();
        }
        Ok(table)
    }
}
