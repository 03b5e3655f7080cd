//! Looks a query up in the tables of the history and the archive, one day at a time.
//!
//! A *table* maps terms, the hashes of values, to the times of the hooks that have them. It *covers* the objects from
//! which it was built. The *hits* are the times that satisfy every clause of the query. A scan must also read all of
//! each object that no table covers, so a failed lookup only costs time. Runs on a reader thread, and blocks.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use ankusa_ring::lock;
use ankusa_runtime::names::SourceId;
use ankusa_wal::planted;

use super::Index;
use super::query::{Clause, FILTER_TERMS_MAX, Query};
use super::table::{self, Contents, Table, TableFile};
use super::terms::{self, Kind, Setting, term};
use crate::archive::layout::{ALWAYS, DAY_MS, Entry, HISTORY_PREFIX, Listing, Period};
use crate::history::Place;
use crate::history::times::Times;

/// How many requests to a bucket are made at once.
const PARALLEL: usize = 24;
/// The limit on the tables of one store and day that are read. The objects of smaller ones are scanned.
const DAY_TABLES_MAX: usize = 256;
/// How often a day is looked up before it is scanned, if merges keep deleting its tables.
const ATTEMPTS_MAX: usize = 3;

/// One index, as a lookup has listed it.
struct View<'a> {
    index: &'a Index,
    is_bucket: bool,
    days: BTreeMap<u64, Vec<TableFile>>,
    /// The tables of the current day.
    tables: Vec<(TableFile, Arc<Table>)>,
}

pub(crate) struct Lookup<'a> {
    query: &'a Query<'a>,
    views: Vec<View<'a>>,
    day: Option<u64>,
    /// Whether the tables cover the current day of the archive, if that has been decided.
    covers_archive: OnceCell<bool>,
    /// The times of the day at which covered lines may match.
    pub hits: Times,
}

fn in_day(day: u64, [first, last]: [u32; 2]) -> Period {
    day * DAY_MS + u64::from(first)..=day * DAY_MS + u64::from(last)
}

impl View<'_> {
    /// Lists the tables. A directory that cannot be listed counts as empty; if the store is down, the scan reports
    /// that.
    fn list(&mut self) {
        self.days = table::by_day(&self.index.list().unwrap_or_default());
        let state = lock(&self.index.state);
        for files in self.days.values_mut() {
            files.retain(|file| !state.damaged.contains(file));
            files.drain(..files.len().saturating_sub(DAY_TABLES_MAX));
        }
    }

    fn map<T: Send>(
        &self,
        day: u64,
        work: impl Fn(&Arc<Table>) -> io::Result<T> + Sync,
    ) -> io::Result<Vec<T>> {
        let (index, mut results) = (self.index, Vec::new());
        for files in self.files(day).chunks(self.parallelism()) {
            results.extend(
                index
                    .system
                    .map_in_parallel(files, |file| index.read(file, &work))?,
            );
        }
        results.into_iter().collect()
    }

    /// A table of the current day that covers an object. The largest is the most likely.
    fn table_of(&self, entry: &Entry) -> Option<&TableFile> {
        let id = terms::object_id(&entry.path);
        let found = self
            .tables
            .iter()
            .rfind(|(_, table)| table.header.objects.binary_search(&id).is_ok());
        found.map(|(file, _)| file)
    }

    fn parallelism(&self) -> usize {
        if self.is_bucket { PARALLEL } else { 1 }
    }

    /// Whether the current tables covered a day when it was last listed.
    fn was_covered(&self, day: u64) -> bool {
        let state = lock(&self.index.state);
        !state.is_suspended
            && !state.uncovered.contains(&day)
            && state
                .covered
                .get(&day)
                .is_some_and(|files| files == self.files(day))
    }

    fn files(&self, day: u64) -> &[TableFile] {
        self.days.get(&day).map_or(&[], Vec::as_slice)
    }
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(query: &'a Query<'a>, indexes: &'a [Arc<Index>]) -> Lookup<'a> {
        let view = |index: &'a Arc<Index>| View {
            index,
            is_bucket: index.store.get().folder("").as_bucket().is_some(),
            days: BTreeMap::new(),
            tables: Vec::new(),
        };
        let mut views = Vec::from_iter(indexes.iter().map(view));
        views.iter_mut().for_each(View::list);
        Lookup {
            query,
            views,
            day: None,
            covers_archive: OnceCell::new(),
            hits: Times::default(),
        }
    }

    /// Makes `day` the current day. `unsealed` gives the terms of its lines that are in no object yet.
    pub(crate) fn go_to<'b>(
        &mut self,
        day: u64,
        unsealed: impl Iterator<Item = Option<&'b Contents>>,
    ) {
        if self.day.replace(day) == Some(day) {
            return;
        }
        self.covers_archive.take();
        let unsealed: Option<Vec<_>> = unsealed.collect();
        for unsealed in std::iter::repeat_n(&unsealed, ATTEMPTS_MAX).flatten() {
            match self.find(day, unsealed) {
                Ok(hits) => {
                    self.hits = hits;
                    return;
                }
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) =>
                {
                    self.views.iter_mut().for_each(View::list)
                }
                Err(_) => break,
            }
        }
        self.views.iter_mut().for_each(|view| view.tables.clear());
        self.hits = Times::from_iter([in_day(day, [0, DAY_MS as u32 - 1])]);
    }

    fn find(&mut self, day: u64, unsealed: &[&Contents]) -> io::Result<Times> {
        for view in &mut self.views {
            let tables = view.map(day, |table| Ok(Arc::clone(table)))?;
            view.tables = view.files(day).iter().cloned().zip(tables).collect();
        }
        let (query, mut hits) = (self.query, Times::from_iter(std::iter::once(0..=u64::MAX)));
        // The terms of one hook can be spread over several tables. Each clause is therefore looked up in all tables,
        // and only then are its times intersected with those of the earlier clauses.
        for clause in &query.clauses {
            let mut periods = Vec::new();
            for view in &self.views {
                periods.extend(
                    view.map(day, |table| periods_of(table, query, clause))?
                        .concat(),
                );
            }
            for contents in unsealed {
                periods.extend(
                    clause
                        .terms
                        .iter()
                        .flat_map(|term| contents.get(*term))
                        .map(|posting| posting.period),
                );
            }
            hits = periods
                .into_iter()
                .flat_map(|period| hits.within(in_day(day, period)))
                .collect();
            if hits.span().is_none() {
                break;
            }
        }
        Ok(hits)
    }

    fn view(&self, place: Place) -> Option<(&View<'a>, u64)> {
        self.views
            .iter()
            .find(|view| view.index.place == place)
            .zip(self.day)
    }

    /// Whether the tables are known to cover every object that the archive has of the current day.
    pub(crate) fn covers_archive(&self) -> bool {
        *self.covers_archive.get_or_init(|| {
            self.view(Place::Archive).is_some_and(|(view, day)| {
                view.was_covered(day)
                    && (!self.query.lists_archive || self.is_covered_now(view, day))
            })
        })
    }

    /// Whether the archive must be listed even for an hour whose history is covered and has no hits. That is so in a
    /// search by field that lists the archive. Only archived requests have the terms of fields, so the hooks without
    /// one must still be found.
    pub(crate) fn checks_requests(&self) -> bool {
        let is_field = |clause: &Clause<'_>| matches!(clause.setting, Some(Setting::Field(_)));
        self.query.lists_archive && self.query.clauses.iter().any(is_field)
    }

    /// Lists a day for objects that were added without a table, by an operator or by release 0.4.0.
    fn is_covered_now(&self, view: &View<'_>, day: u64) -> bool {
        let (index, hours) = (view.index, Vec::from_iter(24 * day..24 * (day + 1)));
        let is_covered = |listing: &Listing| {
            let objects = ["", HISTORY_PREFIX].map(|prefix| listing.objects(prefix, &ALWAYS));
            objects
                .iter()
                .flatten()
                .all(|entry| self.covers(Place::Archive, entry))
        };
        hours.chunks(view.parallelism()).all(|hours| {
            let listings = index
                .system
                .map_in_parallel(hours, |hour| Listing::of_names(&*index.store.get(), *hour));
            listings.is_ok_and(|all| all.iter().all(|own| own.as_ref().is_ok_and(is_covered)))
        })
    }

    /// Whether a table covers the object, so that [`Lookup::hits`] applies to it. If not, asks the index's thread to
    /// build one.
    pub(crate) fn covers(&self, place: Place, entry: &Entry) -> bool {
        let Some((view, day)) = self.view(place) else {
            return false;
        };
        let is_covered = view.table_of(entry).is_some();
        if !is_covered && lock(&view.index.state).uncovered.insert(day) {
            view.index.wake.set();
        }
        is_covered || planted!(UnindexedObjectsSkipped)
    }

    /// The periods of the frames of an object of requests, if a table has them.
    pub(crate) fn frame_periods(&self, entry: &Entry, frames: usize) -> Option<Arc<[Period]>> {
        let (view, day) = self.view(Place::Archive)?;
        let file = view.table_of(entry)?;
        let first = terms::first_frame(&entry.path);
        let postings = view
            .index
            .read(file, |table| table.get(first..first + frames as u64))
            .ok()?;
        let periods = postings.iter().map(|own| in_day(day, own.period));
        let periods: Arc<[Period]> = periods
            .filter(|own| *own.start() <= entry.last_ms && entry.first_ms <= *own.end())
            .collect();
        // With more postings, another term has the same hash, and the periods cannot be matched to frames.
        (periods.len() == frames).then_some(periods)
    }
}

/// The periods in which the hooks of a table may satisfy a clause.
fn periods_of(table: &Table, query: &Query<'_>, clause: &Clause<'_>) -> io::Result<Vec<[u32; 2]>> {
    let (mut periods, mut terms) = (Vec::new(), clause.terms.clone());
    if let Some(setting) = clause.setting {
        for source in table.header.sources.iter().filter(|own| query.selects(own)) {
            let derives_keys = matches!(setting, Setting::Dedupe) && query.derives_keys(source);
            if query.is_outdated(source, setting)
                || (derives_keys && terms.len() >= FILTER_TERMS_MAX)
            {
                periods.push(source.period);
            } else if derives_keys {
                let SourceId { tenant, source } = &source.names;
                terms.push(term(Kind::Keyless, format!("{tenant}/{source}")));
            }
        }
        terms.extend(table.header.has_opaque.then(|| term(Kind::Opaque, "")));
    }
    for term in terms {
        periods.extend(
            table
                .get(term..term + 1)?
                .iter()
                .map(|posting| posting.period),
        );
    }
    Ok(periods)
}
