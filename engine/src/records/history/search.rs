//! Lists the hooks that match a selection, newest first, within a time limit.
//!
//! Candidates come from the history on disk, its copies in the archive, and the store. The shards then say
//! which of them are waiting, dead or quarantined, because only the store knows that. Last, `where` is evaluated on the requests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, Envelope, HookId, Host};

use super::reader::Range;
use super::reader::Reader;
use super::trace::Trace;
use super::{HistoryError, Place, Writers, bodies, flush, read, stored};
use crate::cores::{Core, ask};
use crate::expression::SyntaxError;
use crate::host_loss::backup::stores::prefix_of;
use crate::jobs::redrive::job::Selection;
use crate::jobs::scan::dead_letters::received_ms;
use crate::jobs::scan::history::{EventView, events_since};
use crate::platform::system::Deadline;
use crate::records::archive::ArchiveError;
use crate::records::archive::layout::HOUR_MS;
use crate::routing::{Condition, matches_event_type};
use crate::shard::Shard;

/// The limits on the candidates of one round, and on their bodies.
const ROUND_HOOKS: usize = 1000;
const ROUND_BYTES: u64 = 8 << 20;
const CORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Hooks that a core looks up or merges between two yields.
const SLICE_HOOKS: usize = 128;
/// The state of a hook is the first of these outcomes that any of its deliveries has.
pub(crate) const PRECEDENCE: [&str; 8] = [
    "dead",
    "waiting",
    "purged",
    "discarded",
    "unknown",
    "handed_over",
    "delivered",
    "superseded",
];

/// A selection, with its `where` compiled.
#[derive(Clone)]
pub(crate) struct Search {
    selection: Arc<Selection>,
    condition: Option<Arc<Condition>>,
    place: Place,
    /// The copies in the archive that are searched besides the disk.
    copies: Option<Writers>,
    /// The sink of the selection is a destination, which a hook need not have had.
    is_resend: bool,
}

/// The candidates of one place.
#[derive(Default)]
struct Found {
    traces: Vec<Trace>,
    /// Every hook that was examined.
    seen: HashSet<HookId>,
    next: Option<HookId>,
    damaged: u64,
}

/// A listed hook.
pub(crate) struct Row {
    pub(crate) trace: Trace,
    pub(crate) state: &'static str,
    /// The outcome of each sink that is known by name.
    pub(crate) outcomes: BTreeMap<String, &'static str>,
}

/// One page of a search.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) rows: Vec<Row>,
    /// The search continues below this id.
    pub(crate) next: Option<HookId>,
    /// The time limit ended the page before it was full.
    pub(crate) is_cut: bool,
    /// Parts of the history or the archive that could not be read.
    pub(crate) damaged: u64,
    /// Hooks for which `where` has no result, because the request is not kept or the expression failed.
    pub(crate) unevaluated: u64,
    /// Why the copies in the archive were not searched.
    pub(crate) archive_error: Option<HistoryError>,
}

/// What the shards know about a hook.
#[derive(Default)]
struct Live {
    is_quarantined: bool,
    /// The sinks whose delivery is `waiting` or `dead`.
    open: Vec<(String, &'static str)>,
    /// Events that may have occurred after the history was read.
    recent: Vec<EventView>,
}

impl Search {
    pub(crate) fn new(selection: Selection, place: Place) -> Result<Search, SyntaxError> {
        let condition = selection.condition.as_deref().map(Condition::compile);
        Ok(Search {
            condition: condition.transpose()?.map(Arc::new),
            selection: Arc::new(selection),
            place,
            copies: None,
            is_resend: false,
        })
    }

    /// Also searches the copies of these nodes in the archive, if there is one.
    pub(crate) fn with_copies(self, writers: Writers) -> Search {
        let is_stored = |state: &str| matches!(state, "waiting" | "dead" | "quarantined");
        let copies =
            Some(writers).filter(|_| !self.selection.state.as_deref().is_some_and(is_stored));
        Search { copies, ..self }
    }

    /// Makes `sink` name a destination. With `state`, it still selects the deliveries to that sink.
    pub(super) fn for_resend(self) -> Search {
        let is_resend = self.selection.state.is_none();
        Search { is_resend, ..self }
    }

    /// Up to `limit` hooks below the id `before`.
    pub(crate) async fn page(
        &self,
        core: &Rc<Core>,
        before: Option<HookId>,
        limit: usize,
        time_limit: Duration,
    ) -> Result<Page, HistoryError> {
        let flushed_ms = core.host.wall_ms();
        if self.place == Place::Local {
            flush(core).await?;
        }
        let deadline = &core.node.system.deadline(time_limit);
        let mut page = Page {
            next: before,
            ..Page::default()
        };
        let s = &self.selection;
        let is_exact = self.condition.is_none() && s.state.is_none() && s.sink.is_none();
        // A search that finds enough early should not pay for a full round.
        let mut count = limit;
        loop {
            let traces = self.candidates(core, count, deadline, &mut page).await?;
            let mut rows = resolve(core, traces, flushed_ms).await?;
            rows.retain(|row| row.is_selected(s, self.is_resend));
            let room = limit - page.rows.len();
            if let Some(condition) = &self.condition {
                rows = evaluate(core, condition, rows, room, deadline, &mut page).await?;
            }
            if rows.len() > room {
                rows.truncate(room);
                page.next = rows.last().map(|row| row.trace.id);
            }
            page.rows.extend(rows);
            if page.next.is_none() || page.rows.len() == limit {
                return Ok(page);
            }
            if deadline.has_passed() {
                page.is_cut = true;
                return Ok(page);
            }
            count = match is_exact {
                true => limit - page.rows.len(),
                false => (count * 4).min(ROUND_HOOKS),
            };
        }
    }

    /// The next hooks that may match, each once. Advances `page.next`.
    async fn candidates(
        &self,
        core: &Rc<Core>,
        count: usize,
        deadline: &Deadline,
        page: &mut Page,
    ) -> Result<Vec<Trace>, HistoryError> {
        let (search, before, until) = (self.clone(), page.next, deadline.clone());
        let work = move |reader: &mut Reader<'_>| {
            search.scan(reader, [before, None], count, &until, HashSet::new())
        };
        let mut found = read(core, self.place, work).await?;
        let has_archive = core.archive.borrow().is_some() && page.archive_error.is_none();
        let has_all = !self.selection.ids.is_empty()
            && self.selection.ids.iter().all(|id| found.seen.contains(id));
        if let Some(writers) = self.copies.clone().filter(|_| has_archive && !has_all) {
            let (search, range, seen) = (self.clone(), [before, found.next], found.seen.clone());
            let (is_wanted, until) = (copies_filter(core, writers), deadline.clone());
            let archived = read(core, Place::Archive, move |reader| {
                reader.is_wanted = Box::new(is_wanted);
                search.scan(reader, range, count, &until, seen)
            });
            match archived.await {
                Ok(more) => {
                    found.traces.extend(more.traces);
                    (found.seen, found.next) = (more.seen, found.next.max(more.next));
                    found.damaged += more.damaged;
                }
                Err(error) => page.archive_error = Some(error),
            }
        }
        if self.place == Place::Local {
            let wanted = stored::Wanted {
                selection: Arc::clone(&self.selection),
                ids: found.next.unwrap_or_default()..before.unwrap_or(HookId([u8::MAX; 16])),
                seen: Arc::new(found.seen),
                count,
            };
            let (mut more, next) = stored::find(core, wanted).await?;
            more.retain(|trace| {
                is_candidate(&self.selection, trace) && !core.node.erased.contains(trace.id)
            });
            found.traces.extend(more);
            found.next = found.next.max(next);
        }
        // Below `next`, some place has not been searched yet.
        found.traces.retain(|trace| Some(trace.id) >= found.next);
        found
            .traces
            .sort_by_key(|trace| std::cmp::Reverse(trace.id));
        found.traces.dedup_by_key(|trace| trace.id);
        (page.next, page.damaged) = (found.next, page.damaged.max(found.damaged));
        Ok(found.traces)
    }

    /// Reads one place from below `before` down to `floor`, and skips the hooks in `seen`. Blocking.
    fn scan(
        &self,
        reader: &mut Reader<'_>,
        [before, floor]: [Option<HookId>; 2],
        count: usize,
        deadline: &Deadline,
        mut seen: HashSet<HookId>,
    ) -> Result<Found, ArchiveError> {
        let (selection, mut traces, mut bytes) = (&self.selection, Vec::new(), 0);
        let bytes_max = self.condition.as_ref().map_or(u64::MAX, |_| ROUND_BYTES);
        let mut each = |trace: Trace| {
            if seen.insert(trace.id) && is_candidate(selection, &trace) {
                bytes += trace.size.unwrap_or(0).min(ROUND_BYTES);
                traces.push(trace);
            }
            match traces.len() >= count || bytes >= bytes_max {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        let next = if selection.ids.is_empty() {
            let name = selection.source.as_ref().map(|name| ("source", name));
            let name = name.or(selection.tenant.as_ref().map(|name| ("tenant", name)));
            let needle = name.map(|(member, name)| format!("\"{member}\":\"{name}\""));
            let since = selection.since.max(floor.map(|id| received_ms(&id.0)));
            let range = Range {
                period: since.unwrap_or(0)..=selection.until.unwrap_or(u64::MAX),
                before,
                needle: needle.as_deref(),
            };
            reader.scan(&range, deadline, each)?
        } else {
            let left =
                (selection.ids.iter().rev()).filter(|id| before.is_none_or(|before| **id < before));
            let ids: std::collections::BTreeSet<HookId> = left.take(count).copied().collect();
            let found = reader.find(&ids, &deadline.system.deadline(super::READ_TIMEOUT))?;
            let mut found = found
                .into_values()
                .rev()
                .filter(|trace| trace.erased_at.is_none());
            let stop = found.find_map(|trace| Some(trace.id).filter(|_| each(trace).is_break()));
            (stop.or(ids.first().copied())).filter(|id| Some(id) != selection.ids.first())
        };
        let damaged = reader.damaged;
        Ok(Found {
            traces,
            seen,
            next,
            damaged,
        })
    }
}

/// Selects the objects of `writers`, except this node's recent ones, which are on its disk.
fn copies_filter(core: &Core, writers: Writers) -> impl Fn((u64, &str)) -> bool + Send + use<> {
    let own = format!("{:.64}", prefix_of(&core.config.borrow()));
    let on_disk_ms =
        super::status(core).map_or(u64::MAX, |status| status.since_ms.saturating_add(HOUR_MS));
    move |(sealed_ms, node)| match &writers {
        _ if node == own => sealed_ms <= on_disk_ms,
        Writers::Own => false,
        Writers::AllExcept(others) => others.iter().all(|other| format!("{other:.64}") != node),
    }
}

/// Whether a hook can match, as far as the history alone shows.
fn is_candidate(selection: &Selection, trace: &Trace) -> bool {
    let [tenant, source] =
        [&trace.tenant, &trace.source].map(|name| name.as_deref().unwrap_or_default().as_bytes());
    let has_type = |patterns: &str| {
        let event = trace.event_type.as_deref();
        event.is_some_and(|event| {
            patterns
                .split(',')
                .any(|pattern| matches_event_type(pattern.trim(), event))
        })
    };
    let has_state = |state: &str| match trace.final_state() {
        Some(own) => own == state,
        None => !matches!(state, "skipped" | "refused"),
    };
    let mut attempts = trace
        .events
        .iter()
        .filter(|step| selection.has_sink(step.sink.as_deref().unwrap_or_default().as_bytes()));
    let reason = trace.refused.as_ref().or(trace.quarantined.as_ref());
    selection.has_hook(trace.id, received_ms(&trace.id.0))
        && selection.has_source(tenant, source)
        && selection.has_reason(reason.map_or(&[], |reason| reason.as_bytes()))
        && selection.event_type.as_deref().is_none_or(has_type)
        && (selection.group.is_none() || selection.group == trace.group)
        && (selection.batch.is_none() || selection.batch == trace.batch)
        && selection.state.as_deref().is_none_or(has_state)
        && (selection.condition.is_none() || trace.refused.is_none())
        && selection.status.is_none_or(|status| {
            attempts.any(|step| {
                step.failure
                    .as_ref()
                    .is_some_and(|failure| status.matches_attempt(step.status, failure))
            })
        })
}

impl Row {
    fn new(mut trace: Trace, live: Live) -> Row {
        if !live.recent.is_empty() {
            live.recent.into_iter().for_each(|event| trace.add(event));
            trace.sort();
        }
        let mut outcomes = BTreeMap::new();
        for (sink, step) in trace.last_steps() {
            let known = PRECEDENCE.into_iter().find(|result| *result == step.result);
            outcomes.insert(sink.to_owned(), known.unwrap_or("unknown"));
        }
        let is_open = !live.open.is_empty();
        outcomes.extend(live.open);
        let has_unnamed = trace
            .sinks
            .is_none_or(|sinks| outcomes.len() < usize::from(sinks));
        let has = |state: &&str| {
            outcomes.values().any(|own| own == state) || (*state == "unknown" && has_unnamed)
        };
        let state = match trace.final_state().filter(|_| !is_open) {
            Some(state) => state,
            None if live.is_quarantined && !is_open => "quarantined",
            None => PRECEDENCE.into_iter().find(has).unwrap_or("unknown"),
        };
        Row {
            trace,
            state,
            outcomes,
        }
    }

    fn is_selected(&self, selection: &Selection, is_resend: bool) -> bool {
        selection
            .state
            .as_ref()
            .is_none_or(|state| state == self.state)
            && selection.sink.as_ref().is_none_or(|sink| {
                is_resend || selection.outcome.is_some() || self.outcomes.contains_key(sink)
            })
            && selection
                .outcome
                .as_ref()
                .is_none_or(|outcome| self.has_outcome(outcome, selection.sink.as_ref()))
    }

    fn has_outcome(&self, outcome: &str, sink: Option<&String>) -> bool {
        let Trace {
            sinks, quarantined, ..
        } = &self.trace;
        let mut own = self
            .outcomes
            .iter()
            .filter(|(name, _)| sink.is_none_or(|sink| sink == *name));
        match outcome {
            "accepted" => sinks.is_some() || !self.outcomes.is_empty(),
            "quarantined" => quarantined.is_some() || self.state == "quarantined",
            "released" => quarantined.is_some() && (sinks.is_some() || self.state == "unknown"),
            "filtered" => {
                own.next().is_none()
                    && sinks.is_some_and(|sinks| self.outcomes.len() >= sinks.into())
            }
            _ => own.any(|(_, own)| *own == outcome),
        }
    }
}

/// Adds what the shards know. The history was flushed at `flushed_ms`.
async fn resolve(
    core: &Rc<Core>,
    traces: Vec<Trace>,
    flushed_ms: u64,
) -> Result<Vec<Row>, HistoryError> {
    if traces.is_empty() {
        return Ok(Vec::new());
    }
    let ids: Arc<[HookId]> = traces.iter().map(|trace| trace.id).collect();
    let answers = ask::every_core(core, CORE_TIMEOUT, move |core| {
        let (ids, shards) = (Arc::clone(&ids), core.shards.borrow().clone());
        Box::pin(async move {
            let mut found = Vec::new();
            for shard in shards {
                found.extend(live(&*core.host, &shard, &ids, flushed_ms).await);
            }
            found
        })
    });
    let mut all = HashMap::<HookId, Live>::new();
    for answer in answers.await {
        for (id, live) in answer? {
            let own = all.entry(id).or_default();
            own.is_quarantined |= live.is_quarantined;
            own.open.extend(live.open);
            own.recent.extend(live.recent);
        }
    }
    let mut rows = Vec::with_capacity(traces.len());
    for trace in traces {
        let live = all.remove(&trace.id).unwrap_or_default();
        rows.push(Row::new(trace, live));
        if rows.len() % SLICE_HOOKS == 0 {
            core.host.yield_now().await;
        }
    }
    Ok(rows)
}

/// What one shard knows about `ids`, which are sorted newest first.
async fn live<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    ids: &[HookId],
    since_ms: u64,
) -> HashMap<HookId, Live> {
    let mut found = HashMap::<HookId, Live>::new();
    for ids in ids.chunks(SLICE_HOOKS) {
        {
            let state = shard.store.state();
            for id in ids {
                if state.quarantined(*id).is_some() {
                    found.entry(*id).or_default().is_quarantined = true;
                }
                for row in state
                    .slot_of_id(*id)
                    .into_iter()
                    .flat_map(|slot| state.rows(slot))
                {
                    let row = state.row(row);
                    let outcome = match row.state {
                        RowState::Due { .. } => "waiting",
                        RowState::Dead { .. } => "dead",
                        RowState::Finished => continue,
                    };
                    let sink = state
                        .names()
                        .get(row.sink)
                        .map(|name| String::from_utf8_lossy(&name.name).into_owned());
                    found
                        .entry(*id)
                        .or_default()
                        .open
                        .push((sink.unwrap_or_default(), outcome));
                }
            }
        }
        host.yield_now().await;
    }
    // The store first: a hook that has left it in the meantime is in the history in memory by now.
    let is_listed = |id: HookId| ids.binary_search_by(|own| id.cmp(own)).is_ok();
    for event in events_since(host, shard, since_ms, is_listed).await {
        found.entry(event.hook).or_default().recent.push(event);
    }
    found
}

/// The first `room` rows for which the condition is true. Moves `page.next` back if it did not examine
/// all rows.
async fn evaluate(
    core: &Rc<Core>,
    condition: &Arc<Condition>,
    rows: Vec<Row>,
    room: usize,
    deadline: &Deadline,
    page: &mut Page,
) -> Result<Vec<Row>, HistoryError> {
    if rows.is_empty() {
        return Ok(rows);
    }
    let (ids, condition) = (
        rows.iter().map(|row| row.trace.id).collect(),
        Arc::clone(condition),
    );
    let types = rows
        .iter()
        .filter_map(|row| Some((row.trace.id, row.trace.event_type.clone()?)));
    let types: Arc<HashMap<HookId, String>> = Arc::new(types.collect());
    let is_true = move |id, envelope: Vec<u8>| {
        let hook = Envelope::parse(&envelope).ok()?;
        condition
            .is_true(&hook, types.get(&id).map(String::as_str))
            .ok()
    };
    let mapped = bodies::map(core, ids, deadline, is_true).await?;
    page.damaged = page.damaged.max(mapped.damaged);
    let (total, mut matching) = (rows.len(), Vec::new());
    for (index, row) in rows.into_iter().enumerate() {
        let id = row.trace.id;
        match mapped.results.get(&id) {
            Some(Some(true)) => matching.push(row),
            Some(Some(false)) => {}
            _ => page.unevaluated += 1,
        }
        if index + 1 < total && (index + 1 == mapped.done || matching.len() == room) {
            page.next = Some(id);
            break;
        }
    }
    Ok(matching)
}
