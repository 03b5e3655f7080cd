//! Merges the lines of the history and the archive into hooks, newest first. Runs on a reader thread, and blocks.
//!
//! The lines of one hook can be in several *parts*: hours, objects and frames. A scan always opens the unread part that
//! may have the latest hook. Lines are *pending* until no unread part can have another line of their hook. If too many
//! are pending, the older half is dropped, and a further *pass* reads them again.
//!
//! The disk and the archive advance together, so nothing that a page has read from one is discarded because the other
//! is behind.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use ankusa_runtime::system::{Deadline, Size};
use ankusa_wal::HookId;

use super::reader::{Part, Reader};
use super::times::{Times, first_id, time};
use super::trace::{Trace, id_of};
use crate::archive::ArchiveError;
use crate::archive::layout::Period;
use crate::index::{Lookup, Query};

/// The limits on lines that a scan holds. Beyond them, the older half is dropped and read again later.
pub(super) const PENDING_LINES_MAX: Size<usize> = Size {
    real: 40_000,
    small: 2000,
};
const PENDING_BYTES_MAX: usize = 32 << 20;
/// The limit on the time that a scan adds because it was slow to start.
const EXTENSION_MAX: Duration = Duration::from_secs(2);

/// Selects the hooks of a scan.
#[derive(Default)]
pub(super) struct Range<'a> {
    pub(super) times: Times,
    /// Only hooks with a lower id.
    pub(super) before: Option<HookId>,
    /// Whether the archived requests are read besides the history.
    pub(super) with_requests: bool,
    /// Text that every line of a wanted hook contains, except that of an erasure.
    pub(super) needle: Option<&'a str>,
    /// `needle` is not required of hooks from this time on.
    pub(super) needle_ends_ms: Option<u64>,
    /// Text that at least one line of a wanted hook contains.
    pub(super) in_any_line: Option<&'a str>,
    /// The terms that a wanted hook has.
    pub(super) query: Option<Query<'a>>,
    /// Hooks of these times are wanted without `in_any_line` and `query`.
    pub(super) exempt: Times,
    /// Set if `query` has terms that only archived requests have. From this time on, the scan also reads the history of
    /// the periods without archived requests, because the index cannot rule those out.
    pub(super) unarchived_since_ms: Option<u64>,
}

impl Range<'_> {
    /// The periods of those parts of the history that no object of requests overlaps.
    fn unarchived(&self, parts: &[Part]) -> Vec<Period> {
        let Some(since_ms) = self.unarchived_since_ms else {
            return Vec::new();
        };
        let (mut archived, mut periods) = (Vec::new(), Vec::new());
        for part in parts {
            match part {
                Part::Requests(entry) => archived.push(entry.first_ms..=entry.last_ms),
                Part::Object(_, entry) => periods.push(entry.first_ms..=entry.last_ms),
                _ => periods.extend(part.indexed_period()),
            }
        }
        let archived = Times::from_iter(archived);
        periods.retain(|own| since_ms <= *own.end() && archived.latest_in(own.clone()).is_none());
        periods
    }

    /// Whether some lines, of which none is later than `latest_ms`, may be wanted.
    fn admits(&self, text: &str, latest_ms: u64) -> bool {
        self.needle_ends_ms
            .is_some_and(|end_ms| latest_ms >= end_ms)
            || self
                .needle
                .is_none_or(|needle| text.contains(needle) || text.contains(super::reader::ERASURE))
    }
}

/// The parts that a scan has not read, by the latest time that each may have.
#[derive(Default)]
struct Unread {
    parts: BTreeMap<(u64, usize), Part>,
    count: usize,
}

impl Unread {
    fn extend(&mut self, parts: Vec<Part>, times: &Times) {
        for mut part in parts {
            if let Some(latest_ms) = part.latest(times) {
                if let Part::Frame(_, _, frame) | Part::RequestFrame(_, frame, _) = &mut part {
                    // The frame's index entries were needed only for `latest_ms`, so their memory is freed.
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

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    id: HookId,
    is_request: bool,
    text: Box<str>,
}

/// The lines of hooks that may have more lines in unread parts.
#[derive(Default)]
struct Pending {
    lines: BinaryHeap<Line>,
    bytes: usize,
    /// Lines below this id have been dropped.
    floor: HookId,
}

impl Pending {
    fn push(&mut self, line: Line) {
        self.bytes += line.text.len();
        self.lines.push(line);
    }

    /// The lines of the newest hook, unless its id is below `lowest`.
    fn pop_hook(&mut self, lowest: HookId) -> Option<(HookId, Vec<Line>)> {
        let (id, mut lines) = (
            self.lines.peek().filter(|line| line.id >= lowest)?.id,
            Vec::new(),
        );
        while self.lines.peek().is_some_and(|line| line.id == id) {
            lines.extend(
                self.lines
                    .pop()
                    .inspect(|line| self.bytes -= line.text.len()),
            );
        }
        Some((id, lines))
    }

    fn enforce_limits(&mut self, lines_max: usize) {
        if self.lines.len() > lines_max || self.bytes > PENDING_BYTES_MAX {
            let mut all = std::mem::take(&mut self.lines).into_vec();
            let middle = (all.len() - 1) / 2;
            self.floor = all
                .select_nth_unstable_by_key(middle, |line| Reverse(line.id))
                .1
                .id;
            all.retain(|line| line.id >= self.floor);
            self.bytes = all.iter().map(|line| line.text.len()).sum();
            self.lines = all.into();
        }
    }
}

/// Ends a scan at its deadline. Each page of a search must list and open its first objects again, so the scan may
/// always continue for as long as that took, up to `EXTENSION_MAX`.
struct Timer<'a> {
    deadline: &'a Deadline,
    started: Instant,
    extension: Option<Deadline>,
}

impl Timer<'_> {
    /// Whether the scan must stop. Do not call it before the scan has advanced, because the first call fixes the
    /// extension.
    fn is_over(&mut self) -> bool {
        let system = &self.deadline.system;
        let extension = (self.extension).get_or_insert_with(|| {
            system.deadline((system.now() - self.started).min(EXTENSION_MAX))
        });
        self.deadline.has_passed() && extension.has_passed()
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

impl Reader<'_> {
    /// Calls `each` with the history and the archived line of every hook of `range` that is not erased,
    /// newest first, until it breaks or the deadline passes. Returns the id below which the scan can
    /// continue, or `None` at its end. It always makes progress, even after the deadline.
    pub(super) fn scan(
        &mut self,
        range: &Range<'_>,
        deadline: &Deadline,
        mut each: impl FnMut(Trace, Option<&str>) -> ControlFlow<()>,
    ) -> Result<Option<HookId>, ArchiveError> {
        let mut before = range.before.unwrap_or(HookId([u8::MAX; 16]));
        let mut timer = Timer {
            deadline,
            started: deadline.system.now(),
            extension: None,
        };
        loop {
            match self.pass(range, before, &mut timer, &mut each)? {
                Pass::End => return Ok(None),
                Pass::Again(id) if !timer.is_over() => before = id,
                Pass::Stop(id) | Pass::Again(id) => return Ok(Some(id)),
            }
        }
    }

    fn pass(
        &mut self,
        range: &Range<'_>,
        before: HookId,
        timer: &mut Timer<'_>,
        each: &mut impl FnMut(Trace, Option<&str>) -> ControlFlow<()>,
    ) -> Result<Pass, ArchiveError> {
        let times: Times = range.times.within(0..=time(before)).collect();
        let (mut unread, mut pending) = (Unread::default(), Pending::default());
        if let Some(period) = times.span() {
            unread.extend(self.hours(&period)?, &times);
        }
        let indexes = self.indexes.clone();
        let mut lookup = range
            .query
            .as_ref()
            .map(|query| Lookup::new(query, &indexes));
        // The times of the current hour that the index does not rule out. Hours are read one after the other.
        let mut hits = times.clone();
        let now_ms = timer.deadline.system.wall_ms();
        loop {
            let (floor, has_dropped) = (pending.floor, pending.floor != HookId::default());
            // No unread part has a line for a hook at or above this id.
            let complete = unread
                .latest_ms()
                .map_or(floor, |ms| first_id(ms + 1).max(floor));
            while let Some((id, lines)) = pending.pop_hook(complete) {
                if self.visit(range, id, &lines, each).is_break() || timer.is_over() {
                    let is_last = pending.lines.is_empty() && complete == floor && !has_dropped;
                    return Ok(if is_last { Pass::End } else { Pass::Stop(id) });
                }
            }
            let Some(((latest_ms, _), part)) = unread.parts.pop_last().filter(|_| complete > floor)
            else {
                return Ok(if has_dropped {
                    Pass::Again(floor)
                } else {
                    Pass::End
                });
            };
            let is_future_hour = matches!(part, Part::Hour(_)) && latest_ms > now_ms;
            if complete < before && !is_future_hour && timer.is_over() {
                return Ok(Pass::Stop(complete));
            }
            let admits = |text: &str| range.admits(text, latest_ms);
            match part {
                Part::Hour(hour) if let Some(lookup) = &mut lookup => {
                    let (parts, left) =
                        self.indexed_parts_of(hour, range.with_requests, lookup, &range.exempt)?;
                    hits = left
                        .within(0..=u64::MAX)
                        .chain(range.unarchived(&parts))
                        .flat_map(|period| times.within(period))
                        .collect();
                    unread.extend(parts, &hits);
                }
                Part::Hour(hour) => {
                    unread.extend(self.parts_of(hour, range.with_requests)?, &times)
                }
                Part::Object(place, entry) => unread.extend(self.frames(place, entry)?, &hits),
                Part::Requests(entry) => {
                    unread.extend(self.request_frames(entry, lookup.as_ref(), admits)?, &hits)
                }
                part => {
                    let is_wanted = |id| (floor..before).contains(&id) && hits.contains(time(id));
                    self.add_lines(&part, admits, is_wanted, &mut pending)?;
                    pending.enforce_limits(timer.deadline.system.size(PENDING_LINES_MAX));
                }
            }
        }
    }

    fn add_lines(
        &mut self,
        part: &Part,
        admits: impl Fn(&str) -> bool,
        is_wanted: impl Fn(HookId) -> bool,
        pending: &mut Pending,
    ) -> Result<(), ArchiveError> {
        let (text, is_request) = (self.text(part)?, matches!(part, Part::RequestFrame(..)));
        if !admits(&text) {
            return Ok(());
        }
        for line in text.split_terminator('\n').filter(|line| admits(line)) {
            self.pacer.pause();
            match id_of(line.as_bytes()) {
                Some(id) if is_wanted(id) => pending.push(Line {
                    id,
                    is_request,
                    text: line.into(),
                }),
                Some(_) => {}
                None => self.damaged += 1,
            }
        }
        Ok(())
    }

    /// Merges the lines of one hook, and calls `each` if it is wanted.
    fn visit(
        &mut self,
        range: &Range<'_>,
        id: HookId,
        lines: &[Line],
        each: &mut impl FnMut(Trace, Option<&str>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.pacer.pause();
        let has = |text: &str| lines.iter().any(|line| line.text.contains(text));
        if !(range.in_any_line.is_none_or(has) || range.exempt.contains(time(id)))
            || self.is_erased(id)
        {
            return ControlFlow::Continue(());
        }
        let mut trace = Trace::new(id);
        for line in lines.iter().filter(|line| !line.is_request) {
            match Trace::parse(line.text.as_bytes()) {
                Some(line) => trace.merge(line),
                None => self.damaged += 1,
            }
        }
        trace.sort();
        let request = lines.iter().find(|line| line.is_request);
        match trace.erased_at {
            Some(_) => ControlFlow::Continue(()),
            None => each(trace, request.map(|line| &*line.text)),
        }
    }
}
