//! Reads the history by id, by key, or newest first. Blocking.
//!
//! The lines of one hook can be in several objects, but all of them are in the hour of its id, and the
//! index has the time of each line. A damaged object or frame is skipped and counted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashSet};
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_recovery::objects::BackupStore;
use ankusa_wal::HookId;

use super::block::{Block, FORMAT, key_fingerprint, times};
use super::trace::{Trace, id_of};
use crate::jobs::scan::dead_letters::received_ms;
use crate::platform::system::Deadline;
use crate::records::archive::ArchiveError;
use crate::records::archive::layout::{
    self, ALWAYS, Entry, HISTORY_PREFIX, HOUR_MS, Listing, Period,
};
use crate::records::archive::object::Frame;
use crate::records::archive::readers::Pacer;

/// The limit on lines that a scan holds. Beyond it, the older half is dropped and read again later.
pub(super) const PENDING_LINES_MAX: usize = if cfg!(test) { 2000 } else { 40_000 };

type SealFilter = Box<dyn Fn((u64, &str)) -> bool>;

pub(super) struct Reader<'a> {
    store: &'a dyn BackupStore,
    /// What the names of the objects start with.
    prefix: &'static str,
    open: Vec<Arc<Block>>,
    /// The markers of the hours that were listed. Only the archive has any.
    erased: HashSet<HookId>,
    /// The sorted erasures in the backup store, which this node may have missed.
    recorded: Arc<[HookId]>,
    /// Selects objects by the time at which they were sealed, and their node.
    pub(super) is_wanted: SealFilter,
    pacer: Pacer,
    /// The number of parts that could not be read.
    pub(super) damaged: u64,
}

/// Something that holds lines.
enum Part {
    Hour(u64),
    Object(Entry),
    Frame(Rc<Entry>, Frame),
    Block(Arc<Block>),
}

/// Selects the hooks of a scan.
pub(super) struct Range<'a> {
    pub(super) period: Period,
    /// Only hooks with a lower id.
    pub(super) before: Option<HookId>,
    /// Text that every line of a wanted hook contains, except that of an erasure.
    pub(super) needle: Option<&'a str>,
}

/// The lowest id of a millisecond.
fn first_id(ms: u64) -> HookId {
    HookId((u128::from(ms.min((1 << 48) - 1)) << 80).to_be_bytes())
}

fn time(id: HookId) -> u64 {
    received_ms(&id.0)
}

impl Part {
    /// The hour and the index entries of a frame or block.
    fn index(&self) -> (u64, &[[u32; 2]]) {
        match self {
            Part::Frame(entry, frame) => (entry.first_ms / HOUR_MS, &frame.hooks),
            Part::Block(block) => (block.hour, &block.hooks),
            Part::Hour(_) | Part::Object(_) => (0, &[]),
        }
    }

    /// The latest time in `period` that it may have a line for.
    fn latest(&self, period: &Period) -> Option<u64> {
        match self {
            Part::Hour(hour) => Some(((hour + 1) * HOUR_MS - 1).min(*period.end())),
            Part::Object(entry) => Some(entry.last_ms.min(*period.end())),
            _ => {
                let (hour, hooks) = self.index();
                times(hour, hooks).filter(|ms| period.contains(ms)).max()
            }
        }
    }
}

/// The parts that a scan has not read, by the latest time that each may have.
#[derive(Default)]
struct Unread {
    parts: BTreeMap<(u64, usize), Part>,
    count: usize,
}

impl Unread {
    fn extend(&mut self, parts: impl IntoIterator<Item = Part>, period: &Period) {
        for mut part in parts {
            if let Some(latest_ms) = part.latest(period) {
                if let Part::Frame(_, frame) = &mut part {
                    // A scan needs no more of the index.
                    frame.hooks = Vec::new();
                }
                self.count += 1;
                self.parts.insert((latest_ms, self.count), part);
            }
        }
    }

    fn latest_ms(&self) -> Option<u64> {
        self.parts.last_key_value().map(|((ms, _), _)| *ms)
    }
}

/// How a pass of a scan ended.
enum Pass {
    End,
    /// The scan stops, and can continue below this id.
    Stop(HookId),
    /// Lines were dropped, so another pass must continue below this id.
    Again(HookId),
}

impl<'a> Reader<'a> {
    pub(super) fn local(store: &'a dyn BackupStore, open: Vec<Arc<Block>>) -> Reader<'a> {
        Reader {
            store,
            prefix: "",
            open,
            erased: HashSet::new(),
            recorded: Arc::default(),
            is_wanted: Box::new(|_| true),
            pacer: Pacer::new(),
            damaged: 0,
        }
    }

    pub(super) fn archived(store: &'a dyn BackupStore) -> Reader<'a> {
        Reader {
            prefix: HISTORY_PREFIX,
            ..Reader::local(store, Vec::new())
        }
    }

    /// Treats the hooks with these sorted ids as erased.
    pub(super) fn hiding(self, recorded: Arc<[HookId]>) -> Reader<'a> {
        Reader { recorded, ..self }
    }

    fn is_erased(&self, id: HookId) -> bool {
        self.erased.contains(&id) || self.recorded.binary_search(&id).is_ok()
    }

    /// The hooks among `ids` that the history has. It stops at the deadline, after the newest hour.
    pub(super) fn find(
        &mut self,
        ids: &BTreeSet<HookId>,
        deadline: &Deadline,
    ) -> Result<BTreeMap<HookId, Trace>, ArchiveError> {
        let mut found = BTreeMap::<HookId, Trace>::new();
        let wanted_ms: BTreeSet<u64> = ids.iter().map(|id| time(*id)).collect();
        let hours: BTreeSet<u64> = wanted_ms.iter().map(|ms| ms / HOUR_MS).collect();
        for hour in hours.into_iter().rev() {
            let in_hour = wanted_ms.range(hour * HOUR_MS..(hour + 1) * HOUR_MS);
            let offsets: foldhash::HashSet<u32> = in_hour.map(|ms| (ms % HOUR_MS) as u32).collect();
            let mut add = |line: Trace| {
                if ids.contains(&line.id) {
                    found
                        .entry(line.id)
                        .or_insert_with(|| Trace::new(line.id))
                        .merge(line);
                }
            };
            let is_wanted = |hook: &[u32; 2]| offsets.contains(&hook[0]);
            for block in self
                .open
                .clone()
                .into_iter()
                .filter(|block| block.hour == hour)
            {
                self.select(&Part::Block(block), is_wanted, &mut add)?;
            }
            for entry in self.objects(hour, &ALWAYS)? {
                if wanted_ms
                    .range(entry.first_ms..=entry.last_ms.max(entry.first_ms))
                    .next()
                    .is_some()
                {
                    for frame in self.frames(entry)? {
                        self.select(&frame, is_wanted, &mut add)?;
                    }
                }
            }
            if deadline.has_passed() {
                break;
            }
        }
        for id in ids.iter().filter(|id| self.is_erased(**id)) {
            found
                .entry(*id)
                .or_insert_with(|| Trace::new(*id))
                .erased_at
                .get_or_insert(0);
        }
        found.values_mut().for_each(Trace::sort);
        Ok(found)
    }

    /// Calls `each` with the lines that have this dedupe key, newest object first, until it breaks.
    /// Returns false if the deadline passed.
    pub(super) fn find_key(
        &mut self,
        key: &str,
        deadline: &Deadline,
        mut each: impl FnMut(Trace) -> ControlFlow<()>,
    ) -> Result<bool, ArchiveError> {
        let fingerprint = key_fingerprint(key.as_bytes());
        let hours = layout::hours(self.store, &ALWAYS)?
            .into_iter()
            .map(Part::Hour);
        let mut parts: Vec<Part> = hours
            .chain(self.open.iter().cloned().map(Part::Block))
            .collect();
        let mut is_done = false;
        while let Some(part) = parts.pop().filter(|_| !is_done) {
            if deadline.has_passed() {
                return Ok(false);
            }
            match part {
                Part::Hour(hour) => {
                    parts.extend(self.objects(hour, &ALWAYS)?.into_iter().map(Part::Object))
                }
                Part::Object(entry) => parts.extend(self.frames(entry)?),
                part => self.select(&part, |hook| hook[1] == fingerprint, &mut |line| {
                    is_done |= line.key.as_deref() == Some(key) && each(line).is_break();
                })?,
            }
        }
        Ok(true)
    }

    /// Calls `each` with every hook of `range` that is not erased, newest first, until it breaks or the
    /// deadline passes. Returns the id below which the scan can continue, or `None` at its end. It always
    /// makes progress, even after the deadline.
    pub(super) fn scan(
        &mut self,
        range: &Range<'_>,
        deadline: &Deadline,
        mut each: impl FnMut(Trace) -> ControlFlow<()>,
    ) -> Result<Option<HookId>, ArchiveError> {
        let end = first_id(range.period.end().saturating_add(1));
        let mut before = range.before.map_or(end, |before| before.min(end));
        loop {
            match self.pass(range, before, deadline, &mut each)? {
                Pass::End => return Ok(None),
                Pass::Stop(id) => return Ok(Some(id)),
                Pass::Again(id) => before = id,
            }
        }
    }

    fn pass(
        &mut self,
        range: &Range<'_>,
        before: HookId,
        deadline: &Deadline,
        each: &mut impl FnMut(Trace) -> ControlFlow<()>,
    ) -> Result<Pass, ArchiveError> {
        let period = *range.period.start()..=time(before);
        let (mut unread, mut lines) = (Unread::default(), BinaryHeap::<(HookId, Box<[u8]>)>::new());
        // Lines below this id are not kept in this pass.
        let (mut floor, mut has_dropped) = (first_id(*period.start()), false);
        unread.extend(
            layout::hours(self.store, &period)?
                .into_iter()
                .map(Part::Hour),
            &period,
        );
        unread.extend(self.open.iter().cloned().map(Part::Block), &period);
        loop {
            // No unread part has a line for a hook at or above this id.
            let complete = unread
                .latest_ms()
                .map_or(floor, |ms| first_id(ms + 1).max(floor));
            while let Some(id) = lines.peek().map(|(id, _)| *id).filter(|id| *id >= complete) {
                let trace = self.pop_hook(id, &mut lines);
                let is_erased = trace.erased_at.is_some() || self.is_erased(id);
                if (!is_erased && each(trace).is_break()) || deadline.has_passed() {
                    let is_last = lines.is_empty() && complete == floor && !has_dropped;
                    return Ok(if is_last { Pass::End } else { Pass::Stop(id) });
                }
            }
            let Some((_, part)) = unread.parts.pop_last().filter(|_| complete > floor) else {
                return Ok(if has_dropped {
                    Pass::Again(floor)
                } else {
                    Pass::End
                });
            };
            if complete < before && deadline.has_passed() {
                return Ok(Pass::Stop(complete));
            }
            match part {
                Part::Hour(hour) => unread.extend(
                    self.objects(hour, &period)?.into_iter().map(Part::Object),
                    &period,
                ),
                Part::Object(entry) => unread.extend(self.frames(entry)?, &period),
                part => self.add_lines(&part, floor..before, range.needle, &mut lines)?,
            }
            if lines.len() > PENDING_LINES_MAX {
                let mut sorted = lines.into_vec();
                let middle = sorted.len() / 2;
                floor = sorted
                    .select_nth_unstable_by_key(middle, |(id, _)| Reverse(*id))
                    .1
                    .0;
                sorted.retain(|(id, _)| *id >= floor);
                (lines, has_dropped) = (sorted.into(), true);
            }
        }
    }

    /// Merges the lines of the newest hook, which is `id`.
    fn pop_hook(&mut self, id: HookId, lines: &mut BinaryHeap<(HookId, Box<[u8]>)>) -> Trace {
        self.pacer.pause();
        let mut trace = Trace::new(id);
        while lines.peek().is_some_and(|(own, _)| *own == id) {
            match lines.pop().and_then(|(_, line)| Trace::parse(&line)) {
                Some(line) => trace.merge(line),
                None => self.damaged += 1,
            }
        }
        trace.sort();
        trace
    }

    fn add_lines(
        &mut self,
        part: &Part,
        ids: std::ops::Range<HookId>,
        needle: Option<&str>,
        lines: &mut BinaryHeap<(HookId, Box<[u8]>)>,
    ) -> Result<(), ArchiveError> {
        let text = self.text(part)?;
        let is_wanted = |text: &str| {
            needle.is_none_or(|needle| text.contains(needle) || text.contains("\"erased_at\":"))
        };
        if !is_wanted(&text) {
            return Ok(());
        }
        for line in text.split_terminator('\n').filter(|line| is_wanted(line)) {
            self.pacer.pause();
            match id_of(line.as_bytes()) {
                Some(id) if ids.contains(&id) => lines.push((id, line.as_bytes().into())),
                Some(_) => {}
                None => self.damaged += 1,
            }
        }
        Ok(())
    }

    /// Calls `each` with the lines of a frame or block whose index entries are wanted.
    fn select(
        &mut self,
        part: &Part,
        is_wanted: impl Fn(&[u32; 2]) -> bool,
        each: &mut impl FnMut(Trace),
    ) -> Result<(), ArchiveError> {
        let (_, hooks) = part.index();
        if !hooks.iter().any(&is_wanted) {
            return Ok(());
        }
        let text = self.text(part)?;
        for (line, _) in text
            .split_terminator('\n')
            .zip(hooks)
            .filter(|(_, hook)| is_wanted(hook))
        {
            match Trace::parse(line.as_bytes()) {
                Some(line) => each(line),
                None => self.damaged += 1,
            }
        }
        Ok(())
    }

    fn objects(&mut self, hour: u64, period: &Period) -> Result<Vec<Entry>, ArchiveError> {
        let listing = Listing::of(self.store, hour)?;
        self.erased.extend(listing.erased());
        let mut entries = listing.objects(self.prefix, period);
        entries.retain(|entry| (self.is_wanted)(entry.sealed()));
        Ok(entries)
    }

    fn frames(&mut self, entry: Entry) -> Result<Vec<Part>, ArchiveError> {
        let frames = self.skip_if_damaged(entry.index(self.store, FORMAT))?;
        let entry = Rc::new(entry);
        Ok(frames
            .into_iter()
            .map(|frame| Part::Frame(Rc::clone(&entry), frame))
            .collect())
    }

    /// The lines of a frame or block.
    fn text(&mut self, part: &Part) -> Result<String, ArchiveError> {
        let bytes = match part {
            Part::Frame(entry, frame) => self.skip_if_damaged(entry.text(self.store, frame))?,
            Part::Block(block) => block.text()?,
            Part::Hour(_) | Part::Object(_) => Vec::new(),
        };
        let text = String::from_utf8(bytes).inspect_err(|_| self.damaged += 1);
        Ok(text.unwrap_or_default())
    }

    /// Replaces the result of a damaged or deleted part with nothing. An unavailable archive is an error.
    fn skip_if_damaged<T: Default>(
        &mut self,
        result: Result<T, ArchiveError>,
    ) -> Result<T, ArchiveError> {
        self.pacer.pause();
        match result {
            Ok(value) => Ok(value),
            Err(ArchiveError::Store(error)) if error.kind() == ErrorKind::NotFound => {
                Ok(T::default())
            }
            Err(error @ ArchiveError::Store(_)) if self.prefix == HISTORY_PREFIX => Err(error),
            Err(error) => {
                let store = self.store.describe();
                crate::log_limited!(warn, Duration::from_secs(60), store, %error, "a damaged part of the history was skipped");
                self.damaged += 1;
                Ok(T::default())
            }
        }
    }
}
