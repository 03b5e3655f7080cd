//! Reads the history on the disk, its copies in the archive, and the archived requests.
//!
//! The lines of one hook can be in several objects, but all of them are in the hour of its id. A damaged
//! object or frame is skipped and counted.
//!
//! A [`Reader`] serves one query on a reader thread, and blocks. It opens the data as [`Part`]s, from an hour to its
//! objects and then to their compressed frames, so that a scan reads only what it needs. It also collects the erasures
//! that it meets.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::element_id::{self, ErasedSet};
use ankusa_runtime::system::System;
use ankusa_wal::HookId;

use super::block::{Block, FORMAT};
use super::requests::{FramePeriods, OpenObject, period_of};
use super::times::{Times, time};
use super::trace::Trace;
use super::{Place, Writers};
use crate::archive::ArchiveError;
use crate::archive::layout::{self, ALWAYS, Entry, HISTORY_PREFIX, HOUR_MS, Listing, Period};
use crate::archive::object::Frame;
use crate::archive::read_ahead::ReadAhead;
use crate::archive::readers::Pacer;
use crate::index::{Index, Lookup};

/// What the line of an erasure contains.
pub(super) const ERASURE: &str = "\"erased_at\":";

pub(super) struct Reader<'a> {
    pub(super) system: System,
    pub(super) ahead: Option<Arc<ReadAhead>>,
    local: Option<&'a dyn BackupStore>,
    pub(super) archive: Option<&'a dyn BackupStore>,
    open: Vec<Arc<Block>>,
    /// The hooks that the archive marks as erased, for each hour that was listed.
    erased: BTreeMap<u64, ErasedSet>,
    /// The hooks whose erasure is recorded in the lines that were read. The erasure of a request also hides the hooks
    /// into which it was split.
    noted: ErasedSet,
    /// The sorted IDs in the backup store's list of erased hooks, whose erasure this node may have missed.
    pub(super) recorded: Arc<[HookId]>,
    pub(super) writers: Writers,
    /// The nodes whose objects `writers` has excluded.
    pub(super) other_writers: BTreeSet<String>,
    pub(super) frame_periods: Arc<FramePeriods>,
    pub(super) indexes: Vec<Arc<Index>>,
    /// How many objects evictions had replaced before anything was listed. A later change explains a missing object.
    replacements_before: u64,
    pub(super) pacer: Pacer,
    /// The number of parts that could not be read.
    pub(super) damaged: u64,
}

/// Something that holds lines.
pub(super) enum Part {
    Hour(u64),
    /// An object of the history.
    Object(Place, Entry),
    Frame(Place, Rc<OpenObject>, Frame),
    Block(Arc<Block>),
    /// An object of archived requests.
    Requests(Entry),
    RequestFrame(Rc<OpenObject>, Frame, Period),
}

impl Part {
    /// The hour and the index entries of a frame or block of the history.
    fn index(&self) -> (u64, &[[u32; 2]]) {
        match self {
            Part::Frame(_, object, frame) => (object.entry.first_ms / HOUR_MS, &frame.hooks),
            Part::Block(block) => (block.hour, &block.hooks),
            _ => (0, &[]),
        }
    }

    /// The period of a frame or block of the history.
    pub(super) fn indexed_period(&self) -> Option<Period> {
        let (hour, hooks) = self.index();
        let (own, start) = (|| hooks.iter().map(|hook| hook[0]), hour * HOUR_MS);
        Some(start + u64::from(own().min()?)..=start + u64::from(own().max()?))
    }

    /// The latest of `times` that it may have a line for.
    pub(super) fn latest(&self, times: &Times) -> Option<u64> {
        match self {
            Part::Hour(hour) => times.latest_in(layout::hour_period(*hour)),
            Part::Object(_, entry) | Part::Requests(entry) => {
                times.latest_in(entry.first_ms..=entry.last_ms)
            }
            Part::RequestFrame(_, _, period) => times.latest_in(period.clone()),
            Part::Frame(..) | Part::Block(_) => {
                let (hour, hooks) = self.index();
                // Most frames have none of the times, which their period shows at less cost.
                times.latest_in(self.indexed_period()?)?;
                super::block::times(hour, hooks)
                    .filter(|ms| times.contains(*ms))
                    .max()
            }
        }
    }
}

impl<'a> Reader<'a> {
    pub(super) fn local(store: &'a dyn BackupStore, open: Vec<Arc<Block>>) -> Reader<'a> {
        Reader {
            local: Some(store),
            open,
            ..Reader::empty()
        }
    }

    pub(super) fn archived(store: &'a dyn BackupStore) -> Reader<'a> {
        Reader {
            archive: Some(store),
            ..Reader::empty()
        }
    }

    pub(super) fn empty() -> Reader<'a> {
        Reader {
            system: System::REAL,
            ahead: None,
            local: None,
            archive: None,
            open: Vec::new(),
            erased: BTreeMap::new(),
            noted: ErasedSet::default(),
            recorded: Arc::default(),
            writers: Writers::ALL,
            other_writers: BTreeSet::new(),
            frame_periods: Arc::default(),
            indexes: Vec::new(),
            replacements_before: 0,
            pacer: Pacer::new(),
            damaged: 0,
        }
    }

    /// Keeps the indexes of the stores that this reader reads.
    pub(super) fn use_indexes(&mut self, mut indexes: Vec<Arc<Index>>) {
        indexes.retain(|index| self.store(index.place).is_some());
        self.indexes = indexes;
        self.replacements_before = self.replacements();
    }

    fn replacements(&self) -> u64 {
        self.indexes
            .iter()
            .map(|index| index.replacements.load(Ordering::SeqCst))
            .sum()
    }

    fn store(&self, place: Place) -> Option<&'a dyn BackupStore> {
        match place {
            Place::Local => self.local,
            Place::Archive => self.archive,
        }
    }

    pub(super) fn is_erased(&self, id: HookId) -> bool {
        let markers = self.erased.get(&(time(id) / HOUR_MS));
        markers.is_some_and(|markers| markers.contains(&id))
            || self.noted.contains(&id)
            || element_id::covers(&self.recorded, id)
    }

    /// The hours that may have lines of `period`, oldest first.
    pub(super) fn hours(&self, period: &Period) -> Result<Vec<Part>, ArchiveError> {
        let mut hours = BTreeSet::from_iter(self.open.iter().map(|block| block.hour));
        for store in self.local.into_iter().chain(self.archive) {
            hours.extend(layout::hours(store, period)?);
        }
        Ok(hours.into_iter().map(Part::Hour).collect())
    }

    /// The objects and blocks of an hour. Copies of objects that are on the disk are left out.
    pub(super) fn parts_of(
        &mut self,
        hour: u64,
        with_requests: bool,
    ) -> Result<Vec<Part>, ArchiveError> {
        let (mut parts, mut on_disk) = (Vec::new(), HashSet::new());
        for entry in self.on_disk(hour)? {
            on_disk.insert(entry.writer().to_owned());
            parts.push(Part::Object(Place::Local, entry));
        }
        if let Some(store) = self.archive {
            let listing = match &self.ahead {
                Some(ahead) => ahead.listing(store, hour)?,
                None => Listing::for_scan(&self.system, store, hour, with_requests)?.into(),
            };
            self.erased.insert(hour, listing.erased());
            for entry in listing.objects(HISTORY_PREFIX, &ALWAYS) {
                if !on_disk.contains(entry.writer()) && self.admits(entry.sealed().1) {
                    parts.push(Part::Object(Place::Archive, entry));
                }
            }
            for entry in listing.objects("", &ALWAYS) {
                if with_requests && self.admits(entry.writer()) {
                    parts.push(Part::Requests(entry));
                }
            }
        }
        let open = self.open.iter().filter(|block| block.hour == hour);
        parts.extend(open.cloned().map(Part::Block));
        Ok(parts)
    }

    /// Like [`Reader::parts_of`], but also returns the times of the hour that must be scanned: those of `always`, and
    /// those that `lookup` does not rule out.
    pub(super) fn indexed_parts_of(
        &mut self,
        hour: u64,
        with_requests: bool,
        lookup: &mut Lookup<'_>,
        always: &Times,
    ) -> Result<(Vec<Part>, Times), ArchiveError> {
        let unsealed = self
            .open
            .iter()
            .filter(|block| block.hour / 24 == hour / 24);
        lookup.go_to(hour / 24, unsealed.map(|block| block.terms()));
        let in_hour = [&lookup.hits, always].map(|times| times.within(layout::hour_period(hour)));
        let mut periods = Vec::from_iter(in_hour.into_iter().flatten());
        let uncovered = |part: &Part| {
            let (place, entry) = match part {
                Part::Object(place, entry) => (*place, entry),
                Part::Requests(entry) => (Place::Archive, entry),
                _ => return None,
            };
            (!lookup.covers(place, entry)).then_some(entry.first_ms..=entry.last_ms)
        };
        if periods.is_empty() && lookup.covers_archive() {
            let on_disk = self.on_disk(hour)?;
            if on_disk
                .iter()
                .all(|entry| lookup.covers(Place::Local, entry) && !lookup.checks_requests())
            {
                return Ok(Default::default());
            }
        }
        let parts = self.parts_of(hour, with_requests)?;
        periods.extend(parts.iter().filter_map(uncovered));
        Ok((parts, periods.into_iter().collect()))
    }

    fn on_disk(&self, hour: u64) -> Result<Vec<Entry>, ArchiveError> {
        let listing = self
            .local
            .map(|store| Listing::of_names(store, hour))
            .transpose()?;
        Ok(listing.map_or(Vec::new(), |listing| listing.objects("", &ALWAYS)))
    }

    /// Whether the objects of a node are read. Notes the node if they are not.
    fn admits(&mut self, node: &str) -> bool {
        let is_read = self.writers.contains(node);
        if !is_read {
            self.other_writers.insert(node.into());
        }
        is_read
    }

    pub(super) fn frames(
        &mut self,
        place: Place,
        mut entry: Entry,
    ) -> Result<Vec<Part>, ArchiveError> {
        let frames = self.read(place, |store| entry.read_size(store)?.index(store, FORMAT))?;
        let object = Rc::new(OpenObject::new(entry));
        let part = |frame| Part::Frame(place, Rc::clone(&object), frame);
        Ok(frames.into_iter().map(part).collect())
    }

    /// The frames of an object of requests. Those whose text is not wanted may be left out.
    pub(super) fn request_frames(
        &mut self,
        mut entry: Entry,
        lookup: Option<&Lookup<'_>>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<Part>, ArchiveError> {
        let frames = self.read(Place::Archive, |store| {
            entry.read_size(store)?.frames(store)
        })?;
        let known = self
            .frame_periods
            .get(&entry.path)
            .filter(|known| known.len() == frames.len());
        let known = known.or_else(|| {
            lookup
                .filter(|_| frames.len() > 1)?
                .frame_periods(&entry, frames.len())
        });
        let object = Rc::new(OpenObject::new(entry));
        let part = |(frame, period)| Part::RequestFrame(Rc::clone(&object), frame, period);
        if let Some(known) = known {
            return Ok(frames
                .into_iter()
                .zip(known.iter().cloned())
                .map(part)
                .collect());
        }
        let (entry, mut periods, mut parts) = (&object.entry, Vec::new(), Vec::new());
        for frame in frames.into_iter().rev() {
            let bytes = self.read(Place::Archive, |store| object.text(store, &frame))?;
            let text = self.decode(bytes);
            let period = period_of(&text).unwrap_or(entry.first_ms..=entry.last_ms);
            periods.push(period.clone());
            if !text.is_empty() && is_wanted(&text) {
                parts.push(part((frame, period)));
            }
        }
        periods.reverse();
        self.frame_periods.insert(&entry.path, periods.into());
        Ok(parts)
    }

    /// The lines of a frame or block.
    pub(super) fn text(&mut self, part: &Part) -> Result<String, ArchiveError> {
        let bytes = match part {
            Part::Frame(place, object, frame) => {
                self.read(*place, |store| object.text(store, frame))?
            }
            Part::RequestFrame(object, frame, _) => {
                self.read(Place::Archive, |store| object.text(store, frame))?
            }
            Part::Block(block) => block.text()?,
            Part::Hour(_) | Part::Object(..) | Part::Requests(_) => Vec::new(),
        };
        let text = self.decode(bytes);
        if !matches!(part, Part::RequestFrame(..)) && text.contains(ERASURE) {
            let lines = text.lines().filter(|line| line.contains(ERASURE));
            let traces = lines.filter_map(|line| Trace::parse(line.as_bytes()));
            self.noted
                .0
                .extend(traces.filter_map(|trace| trace.erased_at.map(|_| trace.id)));
        }
        Ok(text)
    }

    fn decode(&mut self, bytes: Vec<u8>) -> String {
        let text = String::from_utf8(bytes).inspect_err(|_| self.damaged += 1);
        text.unwrap_or_default()
    }

    /// Runs a read, and returns an empty result if the part is damaged, deleted or in cold storage. An unavailable
    /// archive is an error.
    fn read<T: Default>(
        &mut self,
        place: Place,
        work: impl FnOnce(&dyn BackupStore) -> Result<T, ArchiveError>,
    ) -> Result<T, ArchiveError> {
        self.pacer.pause();
        let store = self.store(place).ok_or(ArchiveError::Disabled)?;
        match work(store) {
            Ok(value) => Ok(value),
            Err(ArchiveError::Store(error)) if error.kind() == ErrorKind::NotFound => {
                if self.replacements() != self.replacements_before {
                    // The object was deleted after it was listed, and an eviction has run since. Its remaining hooks
                    // may now be in a replacement that was not listed, so the result counts as incomplete.
                    ankusa_limits::log_limited!(
                        warn,
                        Duration::from_secs(60),
                        "an eviction replaced an archive object during a search; repeat the search"
                    );
                    self.damaged += 1;
                }
                Ok(T::default())
            }
            Err(error @ ArchiveError::Store(_)) if place == Place::Archive && !error.is_cold() => {
                Err(error)
            }
            Err(error) => {
                let store = store.describe();
                ankusa_limits::log_limited!(warn, Duration::from_secs(60), store, %error, "a search skipped damaged data or cold storage");
                self.damaged += 1;
                Ok(T::default())
            }
        }
    }
}
