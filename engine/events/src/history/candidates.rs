//! One *round* of a search: merges the hooks in the store with a scan of the history and the archive, and keeps those
//! that may match. Runs on a reader thread, and blocks.
//!
//! A *trace* is what is known about one hook, and an *outline* is the trace that the store's index gives without a
//! read. A *candidate* is a hook that no filter has excluded so far. Its *verdict* says whether the filters on its
//! content match. A *needle* is text that every wanted line contains, which saves parsing the others.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use ankusa_runtime::system::Deadline;
use ankusa_wal::{HookId, planted};

use super::content::{ContentFilter, Undecided, Verdict};
use super::reader::Reader;
use super::scan::Range;
use super::search::{Purpose, is_candidate};
use super::stored::Stored;
use super::times::{Times, time};
use super::trace::Trace;
use crate::archive::ArchiveError;
use crate::archive::layout::{ALWAYS, DAY_MS};
use crate::archive::line::Line;
use crate::index::Query;

pub(super) struct Candidate {
    pub(super) trace: Trace,
    /// Whether it matches the filters on content. `None` if its request must still be read.
    pub(super) verdict: Option<Verdict>,
}

#[derive(Default)]
pub(super) struct Candidates {
    /// Newest first.
    pub(super) hooks: Vec<Candidate>,
    /// The search continues below this id.
    pub(super) next: Option<HookId>,
    pub(super) damaged: u64,
    pub(super) other_writers: BTreeSet<String>,
    pub(super) has_erased_id: bool,
}

#[derive(Clone)]
pub(super) struct Round {
    pub(super) filter: Arc<ContentFilter>,
    pub(super) stored: Arc<Stored>,
    pub(super) purpose: Purpose,
    /// Whether each day of the archive is listed, to find objects that were just added to a past day without an index
    /// table.
    pub(super) lists_archive: bool,
    pub(super) before: Option<HookId>,
    /// The round ends at this many candidates.
    pub(super) count: usize,
    pub(super) deadline: Deadline,
}

impl Round {
    /// Whether no other hook than a stored one can match.
    pub(super) fn selects_only_stored(&self) -> bool {
        let s = &self.filter.selection;
        let is_by_id = !s.ids.is_empty() && !s.with_elements;
        s.has_stored_state() || (is_by_id && s.ids.len() == self.stored.hooks.len())
    }

    fn stored(&self) -> impl DoubleEndedIterator<Item = &(HookId, Arc<Trace>)> {
        let hooks = self.stored.hooks.iter();
        hooks.filter(|(id, _)| self.before.is_none_or(|before| *id < before))
    }

    fn range<'a>(&'a self, needle: Option<&'a str>, has_archive: bool) -> Range<'a> {
        let s = &self.filter.selection;
        let exempt = Times::of_ids(self.stored().map(|(id, _)| *id));
        let times = match s.ids.is_empty() {
            _ if self.selects_only_stored() => exempt.clone(),
            true => Times::from_iter([ALWAYS]),
            false => Times::of_ids(s.ids.iter().copied()),
        };
        let since = s.since.max(self.stored.floor.map(time)).unwrap_or(0);
        let sink = s
            .sink
            .as_deref()
            .filter(|_| !self.purpose.sink_is_destination(s));
        let needs_history =
            s.depends_on_history() || sink.is_some() || self.purpose == Purpose::Lookup;
        let query = Query::new(
            s,
            self.filter.key.as_deref(),
            sink,
            has_archive,
            &self.filter.config,
        );
        // A stored hook without a sink has no source in its outline. The needle is a source or tenant, and would hide
        // the history lines that name that hook's source, which cost less to read than its request. The needle is
        // therefore not used from the time of the oldest such hook on.
        let oldest_unnamed = self.stored().rfind(|(_, trace)| trace.source.is_none());
        Range {
            times: times.within(since..=s.until.unwrap_or(u64::MAX)).collect(),
            before: self.before,
            with_requests: (self.filter.is_set() || !needs_history)
                && !planted!(SearchTrustsHistory),
            needle,
            needle_ends_ms: oldest_unnamed.map(|(id, _)| time(*id)),
            in_any_line: self.filter.key_text(),
            query: query
                .filter(|_| !self.selects_only_stored())
                .map(|own| own.listing_archive(self.lists_archive)),
            exempt,
            unarchived_since_ms: s.field.as_ref().and(self.unarchived_since_ms(has_archive)),
        }
    }

    /// For a search of bodies, the time from which a hook without an archived request is reported as undecided. Older
    /// requests have expired. `None` for any other search.
    fn unarchived_since_ms(&self, has_archive: bool) -> Option<u64> {
        if self.filter.selection.field.is_none() && !self.filter.selection.reads_requests() {
            return None;
        }
        Some(match self.filter.config.archive.retention_days {
            days @ 1.. if has_archive => {
                self.deadline.system.wall_ms().saturating_sub(days * DAY_MS)
            }
            _ => 0,
        })
    }

    pub(super) fn run(&self, reader: &mut Reader<'_>) -> Result<Candidates, ArchiveError> {
        let s = &self.filter.selection;
        let name = s.source.as_ref().map(|name| ("source", name));
        let name = name.or(s.tenant.as_ref().map(|name| ("tenant", name)));
        let needle = name.map(|(member, name)| format!("\"{member}\":\"{name}\""));
        let (mut hooks, mut stored) = (Vec::new(), self.stored().peekable());
        let has_archive = reader.archive.is_some() && self.filter.config.archive.enabled;
        let only_stored = |(id, outline): &(HookId, Arc<Trace>)| {
            self.examine(Trace::new(*id), Some(outline), None, has_archive)
        };
        let scanned = reader.scan(
            &self.range(needle.as_deref(), has_archive),
            &self.deadline,
            |trace, request| {
                while hooks.len() <= self.count
                    && let Some(hook) = stored.next_if(|(id, _)| *id > trace.id)
                {
                    hooks.extend(only_stored(hook));
                }
                let outline = stored
                    .next_if(|(id, _)| *id == trace.id)
                    .map(|(_, outline)| &**outline);
                hooks.extend(self.examine(trace, outline, request, has_archive));
                match hooks.len() >= self.count {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            },
        )?;
        let mut next = scanned.max(self.stored.floor);
        let room = (self.count + 1).saturating_sub(hooks.len());
        hooks.extend(stored.filter_map(only_stored).take(room));
        hooks.retain(|hook| Some(hook.trace.id) >= next);
        if hooks.len() > self.count {
            hooks.truncate(self.count);
            next = hooks.last().map(|hook| hook.trace.id);
        }
        // Erased hooks are dropped, except in the search of an erasure by id, which sets `with_elements`. That search
        // must still find this node's stored copy of a hook that another node has just erased.
        hooks.retain(|hook| s.with_elements || !reader.is_erased(hook.trace.id));
        Ok(Candidates {
            hooks,
            next,
            damaged: reader.damaged,
            has_erased_id: s.ids.iter().any(|id| reader.is_erased(*id)),
            other_writers: std::mem::take(&mut reader.other_writers),
        })
    }

    /// Combines the history of a hook, its outline in the store and its archived line. `None` if it does not match.
    pub(super) fn examine(
        &self,
        mut trace: Trace,
        outline: Option<&Trace>,
        request: Option<&str>,
        has_archive: bool,
    ) -> Option<Candidate> {
        let (filter, is_stored) = (&self.filter, outline.is_some());
        if (!is_stored && self.selects_only_stored())
            || !filter.selection.has_hook(trace.id, time(trace.id))
        {
            return None;
        }
        // Whether the filters can be applied to `trace` without reading the request. That is so if the history has the
        // hook's arrival, which records its size, or if there is no request to read.
        let is_described = trace.size.is_some() || !(is_stored || request.is_some());
        trace.has_lines = trace != Trace::new(trace.id);
        if let Some(outline) = outline {
            trace.merge(outline.clone());
        }
        trace.is_archived = request.is_some();
        if (is_described || trace.source.is_some()) && !is_candidate(&filter.selection, &trace) {
            return None;
        }
        let kept_since = self.unarchived_since_ms(has_archive);
        let verdict = match (
            is_described.then(|| filter.by_history(&trace)).flatten(),
            request,
        ) {
            _ if trace.is_remembered => Some(Ok(true)),
            (Some(matches), _) => Some(Ok(matches)),
            (None, Some(line)) => Some(match serde_json::from_str::<Line<'_>>(line) {
                Ok(line) => filter.by_request(&mut trace, &line.to_envelope()),
                Err(_) => Err(Undecided::NoRequest),
            }),
            (None, None) if is_stored || kept_since.is_some_and(|ms| ms <= time(trace.id)) => None,
            (None, None) => return None,
        };
        (!matches!(verdict, Some(Ok(false)))).then_some(Candidate { trace, verdict })
    }
}
