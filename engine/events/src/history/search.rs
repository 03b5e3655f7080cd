//! [`Search::find`] finds the hooks of a selection, for show, find, list, resend and erase.
//!
//! Candidates come from the store, the history and the archived requests, and any one of them is enough
//! to find a hook. The shards then say which are waiting, dead or quarantined, because only the store
//! knows that.
//!
//! A result is a *page* of hooks, newest first. The page is filled in *rounds*, each of which examines a limited number
//! of *candidates*, the hooks that may match. A hook is *undecided* if a filter cannot be evaluated for it, for example
//! because its request is gone. The page reports such hooks, and never silently omits them.
//!
//! A search runs on a core, and gives all reading of files to the reader threads.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_jobs::replay::job::Selection;
use ankusa_routing::{Condition, Text};
use ankusa_runtime::system::Size;
use ankusa_syntax::expression::SyntaxError;
use ankusa_wal::{HookId, Host};

use super::candidates::{Candidate, Candidates, Round};
use super::content::{ContentFilter, Undecided};
use super::reader::Reader;
use super::row::resolve;
use super::stored::{self, Stored};
use super::times::{first_id, time};
use super::trace::Trace;
use super::{HistoryError, Place, Writers, bodies, flush, read, read_both, remembered};
use crate::Events;
use crate::archive::coverage;
use crate::archive::layout::{DAY_MS, Period};
use crate::archive::read_ahead::ReadAhead;

pub use super::row::{PRECEDENCE, Row};

/// The limit on the candidates of one round.
const ROUND_HOOKS: usize = 1000;
/// The stored hooks that a page lists at first, and in each further pass over the store.
const FIRST_PASS: Size<usize> = Size {
    real: 4096,
    small: 8,
};
const LATER_PASS: Size<usize> = Size {
    real: 32_768,
    small: 32,
};
/// A search with pages larger than `LOOKUP_HOOKS_MAX`, or of a period of at most `LISTED_MS`, lists every hour of the
/// archive.
const LOOKUP_HOOKS_MAX: usize = 100;
const LISTED_MS: u64 = 2 * DAY_MS;
/// The time of a round after the archive has failed.
const FALLBACK_TIME: Duration = Duration::from_secs(1);
/// The undecided hooks that a page names.
const NAMED_MAX: usize = 20;

/// What the hooks of a search are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To show the hooks of an id or a key. It reads the archive only if the node has no match, and does without
    /// a failing history. By id it reads no archived request, which `archive::search` fetches at less cost.
    Lookup,
    /// To list the hooks, without changing them.
    List,
    /// To deliver the hooks again.
    Resend,
    /// To erase the hooks.
    Erase,
}

impl Purpose {
    /// Whether the `sink` filter names the sink to resend to, which a hook need not have had.
    pub(super) fn sink_is_destination(self, selection: &Selection) -> bool {
        self == Purpose::Resend && selection.state.is_none()
    }

    fn changes_hooks(self) -> bool {
        matches!(self, Purpose::Resend | Purpose::Erase)
    }
}

/// Where a search reads.
#[derive(Clone)]
pub enum Reach {
    /// The store, the quarantine and the history of this node.
    Node,
    /// Those, and the objects of some nodes in the archive, if there is one.
    WithArchive(Writers),
    /// Only the archive, with the objects of all nodes.
    Archive,
}

/// A filter that does not compile.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSearch {
    /// The `where` expression has a syntax error.
    #[error(transparent)]
    Where(#[from] SyntaxError),
    /// The `text` filter cannot be compiled into a pattern.
    #[error(transparent)]
    Text(#[from] regex::Error),
}

/// A selection, with its `text` and `where` compiled.
#[derive(Clone)]
pub struct Search {
    selection: Arc<Selection>,
    conditions: Arc<[Condition]>,
    key: Option<String>,
    purpose: Purpose,
    reach: Reach,
    ahead: Option<Arc<ReadAhead>>,
}

/// One page of a search.
#[derive(Default)]
pub struct Page {
    pub rows: Vec<Row>,
    /// The search continues below this id.
    pub next: Option<HookId>,
    /// The time limit ended the page before it was full.
    pub is_cut: bool,
    /// Parts of the history or the archive that could not be read.
    pub damaged: u64,
    /// The number of undecided hooks. `undecided` has up to `NAMED_MAX` of them.
    pub unevaluated: u64,
    pub undecided: Vec<(HookId, Undecided)>,
    /// The nodes whose objects in the archive were left out.
    pub other_writers: BTreeSet<String>,
    /// Why the archive was not searched.
    pub archive_error: Option<HistoryError>,
    /// Why a lookup did without the history on disk, or without its last events.
    pub history_error: Option<HistoryError>,
    /// Whether a lookup found nothing on the node and went on to the archive.
    pub is_from_archive: bool,
    /// One of the selected ids has been erased.
    pub has_erased_id: bool,
}

impl Page {
    /// Whether the period of the page may have further matches.
    pub fn has_gap(&self) -> bool {
        self.damaged > 0
            || self.unevaluated > 0
            || self.archive_error.is_some()
            || self.history_error.is_some()
    }

    /// Counts the hooks of `unknown`, whose outcome is not recorded, as undecided. Shortens this page if `unknown` ends
    /// earlier.
    fn add_unknown(&mut self, unknown: Page) {
        self.is_cut |= unknown.next > self.next;
        self.next = self.next.max(unknown.next);
        self.rows.retain(|row| Some(row.trace.id) >= self.next);
        self.damaged = self.damaged.max(unknown.damaged);
        self.unevaluated = self.unevaluated.max(unknown.unevaluated);
        self.archive_error = self.archive_error.take().or(unknown.archive_error);
        let listed = BTreeSet::from_iter(self.rows.iter().map(|row| row.trace.id));
        for id in unknown.rows.iter().map(|row| row.trace.id) {
            if Some(id) >= self.next && !listed.contains(&id) {
                self.unevaluated += 1;
                self.undecided.push((id, Undecided::NoOutcome));
            }
        }
        self.undecided.truncate(NAMED_MAX);
    }
}

impl Search {
    /// A search of this node. `tenants` are those of a caller who may not see all.
    pub fn new(
        mut selection: Selection,
        tenants: Option<&BTreeSet<String>>,
        purpose: Purpose,
    ) -> Result<Search, InvalidSearch> {
        let mut conditions = Vec::new();
        if let Some(text) = &selection.text {
            conditions.push(Condition::Text(Text::new(text)?.into()));
        }
        if let Some(expression) = &selection.condition {
            conditions.push(Condition::compile(expression)?);
        }
        selection.visible = tenants.cloned();
        Ok(Search {
            conditions: conditions.into(),
            selection: Arc::new(selection),
            key: None,
            purpose,
            reach: Reach::Node,
            ahead: None,
        })
    }

    /// Sets where the search reads. A new search has [`Reach::Node`].
    pub fn with_reach(self, reach: Reach) -> Search {
        Search { reach, ..self }
    }

    /// Reads the archive through what a job keeps of it.
    pub(super) fn with_read_ahead(self, ahead: &Arc<ReadAhead>) -> Search {
        let ahead = Some(Arc::clone(ahead));
        Search { ahead, ..self }
    }

    /// Selects only the hooks that were received in a part of the search's period.
    pub(super) fn within(&self, period: &Period) -> Search {
        let selection = Selection {
            since: Some(*period.start()),
            until: Some(*period.end()),
            ..Selection::clone(&self.selection)
        };
        Search {
            selection: Arc::new(selection),
            ..self.clone()
        }
    }

    /// Selects the hooks whose dedupe key is `key`, or has it as a part.
    pub fn with_key(self, key: Option<String>) -> Search {
        Search { key, ..self }
    }

    /// Up to `limit` hooks below the id `before`, newest first.
    pub async fn find(
        &self,
        core: &Rc<Core>,
        events: &Events,
        before: Option<HookId>,
        limit: usize,
        time_limit: Duration,
    ) -> Result<Page, HistoryError> {
        let mut page = self.page(core, events, before, limit, time_limit).await?;
        let is_unknown = page.rows.is_empty() && !page.has_erased_id;
        if self.purpose == Purpose::Lookup && is_unknown && events.has_archive() {
            let archived = self.clone().with_reach(Reach::Archive);
            match archived.page(core, events, before, limit, time_limit).await {
                Ok(more) => {
                    page.rows = more.rows;
                    page.next = page.next.max(more.next);
                    page.damaged += more.damaged;
                    page.unevaluated += more.unevaluated;
                    page.has_erased_id = more.has_erased_id;
                    page.is_from_archive = true;
                }
                Err(error) => page.archive_error = Some(error),
            }
        }
        if let Some(search) = self.of_unknown_outcomes(events, page.next) {
            page.add_unknown(
                search
                    .page(core, events, before, ROUND_HOOKS, time_limit)
                    .await?,
            );
        }
        debug_assert!(page.rows.is_sorted_by(|a, b| a.trace.id > b.trace.id));
        Ok(page)
    }

    /// Returns a search for the hooks down to `last` that this one misses because their outcome is not recorded. `None`
    /// if no such search is needed.
    fn of_unknown_outcomes(&self, events: &Events, last: Option<HookId>) -> Option<Search> {
        let selects_sink = self.purpose == Purpose::Erase && self.selection.sink.is_some();
        let mut selection = self.selection.with_unknown_outcome(selects_sink)?;
        selection.since = selection.since.max(last.map(time));
        if !self.purpose.changes_hooks() {
            // A search that changes nothing needs the second search only for the outcome `delivered`. The report counts
            // as delivered also those hooks whose record the history lost in a crash, so the list behind that count
            // must name them. For a rare outcome, the second search would take far longer than the first.
            let is_of_report = self.selection.outcome.as_deref() == Some("delivered");
            let history = super::status(events).filter(|_| is_of_report)?;
            selection.since = selection.since.max(Some(history.since_ms));
        }
        Some(Search {
            selection: Arc::new(selection),
            ..self.clone()
        })
    }

    async fn page(
        &self,
        core: &Rc<Core>,
        events: &Events,
        before: Option<HookId>,
        limit: usize,
        time_limit: Duration,
    ) -> Result<Page, HistoryError> {
        let indexed_from = self.indexed_from(core, events);
        if !self.purpose.changes_hooks() && limit <= LOOKUP_HOOKS_MAX {
            return self
                .read_page(core, events, before, limit, time_limit, indexed_from)
                .await;
        }
        // IMPORTANT: a resend or an erasure must not miss a stored hook because someone has deleted its object from the
        // archive. A page that relies on the archive's index is therefore used only if all objects still exist. They
        // are checked after the search, to notice a deletion during it. Otherwise the page is read again from all
        // stored hooks.
        if let Some(first) = indexed_from
            && let Some(since_ms) = coverage::verifiable_since_ms(core, events)
        {
            let first = first.max(first_id(since_ms));
            let page = self
                .read_page(core, events, before, limit, time_limit, Some(first))
                .await?;
            if page.damaged == 0
                && page.archive_error.is_none()
                && coverage::is_intact(core, events, time(first)).await
            {
                return Ok(page);
            }
        }
        self.read_page(core, events, before, limit, time_limit, None)
            .await
    }

    async fn read_page(
        &self,
        core: &Rc<Core>,
        events: &Events,
        before: Option<HookId>,
        limit: usize,
        time_limit: Duration,
        mut indexed_from: Option<HookId>,
    ) -> Result<Page, HistoryError> {
        let filter = self.filter(core);
        let mut page = Page::default();
        // IMPORTANT: the store is read first. A hook that leaves it during the search is then found in the history or
        // the archive, which are read later.
        let stored = self
            .stored(core, events, before, indexed_from, FIRST_PASS)
            .await?;
        let flushed_ms = core.host().wall_ms();
        if !matches!(self.reach, Reach::Archive)
            && let Err(error) = flush(core, events).await
        {
            self.tolerate(error, &mut page)?;
        }
        let mut round = Round {
            filter,
            stored,
            purpose: self.purpose,
            lists_archive: !self.is_lookup(limit, flushed_ms),
            before,
            // The first round examines only as many candidates as the page needs. Each further round takes four times
            // as many, up to `ROUND_HOOKS`.
            count: limit,
            deadline: core.system().deadline(time_limit),
        };
        loop {
            let mut found = self.candidates(core, events, &round, &mut page).await?;
            let has_archive = page.archive_error.is_none();
            if !has_archive && indexed_from.take().is_some() {
                round.stored = self
                    .stored(core, events, round.before, None, FIRST_PASS)
                    .await?;
                continue;
            }
            decide(
                core,
                events,
                &round.filter,
                &mut found,
                time_limit,
                has_archive,
            )
            .await?;
            (page.next, page.damaged) = (found.next, page.damaged.max(found.damaged));
            page.other_writers.append(&mut found.other_writers);
            page.has_erased_id |= found.has_erased_id;
            self.add(core, found.hooks, flushed_ms, limit, &mut page)
                .await?;
            if page.next.is_none() || page.rows.len() == limit {
                return Ok(page);
            }
            if round.deadline.has_passed() {
                page.is_cut = true;
                return Ok(page);
            }
            (round.before, round.count) = (page.next, (round.count * 4).min(ROUND_HOOKS));
            if page.next == round.stored.floor {
                round.stored = self
                    .stored(core, events, page.next, indexed_from, LATER_PASS)
                    .await?;
            }
        }
    }

    /// Whether a page is small and covers a long period, so that listing the archive for it would cost too much.
    fn is_lookup(&self, limit: usize, now_ms: u64) -> bool {
        let since = self.selection.since.unwrap_or(0);
        let until = self.selection.until.unwrap_or(now_ms);
        !self.purpose.changes_hooks()
            && limit <= LOOKUP_HOOKS_MAX
            && until.saturating_sub(since) > LISTED_MS
    }

    fn filter(&self, core: &Core) -> Arc<ContentFilter> {
        Arc::new(ContentFilter {
            selection: Arc::clone(&self.selection),
            conditions: Arc::clone(&self.conditions),
            key: self.key.clone(),
            config: core.config(),
            key_plans: Default::default(),
        })
    }

    fn is_by_value(&self) -> bool {
        self.key.is_some() || self.selection.field.is_some()
    }

    /// The ID from which stored hooks that are archived need not be read, because the archive's index finds them.
    /// `None` if the search cannot rely on that index.
    fn indexed_from(&self, core: &Core, events: &Events) -> Option<HookId> {
        let s = &self.selection;
        let reads_archive =
            self.purpose == Purpose::Lookup || matches!(self.reach, Reach::WithArchive(_));
        let selects_deliveries = s.state.is_some() || s.outcome.is_some() || s.sink.is_some();
        if !self.is_by_value() || !reads_archive || selects_deliveries {
            return None;
        }
        let expired_ms = match core.config().archive.retention_days {
            0 => 0,
            days => core.host().wall_ms().saturating_sub(days * DAY_MS),
        };
        let volume = events.archive().volume_usage();
        let evicted_ms = volume.and_then(|usage| usage.evicted_until_ms);
        Some(first_id(expired_ms.max(evicted_ms.unwrap_or(0)) + 1))
    }

    /// Fails unless the search can continue after this error of the history on disk.
    fn tolerate(&self, error: HistoryError, page: &mut Page) -> Result<(), HistoryError> {
        match error {
            HistoryError::Disabled => {}
            _ if self.purpose == Purpose::Lookup => page.history_error = Some(error),
            _ => return Err(error),
        }
        Ok(())
    }

    /// The candidates that the cores have.
    async fn stored(
        &self,
        core: &Rc<Core>,
        events: &Events,
        before: Option<HookId>,
        indexed_from: Option<HookId>,
        count: Size<usize>,
    ) -> Result<Arc<Stored>, HistoryError> {
        if matches!(self.reach, Reach::Archive) {
            return Ok(Arc::default());
        }
        let mut remembered = Vec::new();
        if self.purpose == Purpose::Lookup || self.selection.with_elements {
            remembered = remembered::list(core, self.filter(core)).await?;
        }
        let mut stored = Stored::default();
        // If the dedupe table has the whole key, it names the hook, and no pass over the store is needed.
        if !remembered.iter().any(|trace| trace.holds_key) {
            stored = stored::list(
                core,
                Arc::clone(&self.selection),
                before,
                indexed_from,
                count,
            )
            .await?;
        }
        if self.is_by_value() && (1..=ROUND_HOOKS).contains(&stored.hooks.len()) {
            drop_mismatches(core, events, self.clone(), &mut stored).await?;
        }
        stored.add(remembered);
        Ok(Arc::new(stored))
    }

    /// Runs a round. If the archive fails, the rest of the page does without it.
    async fn candidates(
        &self,
        core: &Core,
        events: &Events,
        round: &Round,
        page: &mut Page,
    ) -> Result<Candidates, HistoryError> {
        let reads_archive =
            events.has_archive() && page.archive_error.is_none() && !round.selects_only_stored();
        let run = |round: Round| {
            let ahead = self.ahead.clone();
            move |reader: &mut Reader<'_>| {
                reader.ahead = ahead;
                round.run(reader)
            }
        };
        if matches!(self.reach, Reach::Archive) {
            return read(core, events, Place::Archive, run(round.clone())).await;
        }
        if reads_archive && let Reach::WithArchive(writers) = &self.reach {
            match read_both(core, events, writers.clone(), run(round.clone())).await {
                Ok(found) => return Ok(found),
                Err(error) => page.archive_error = Some(error),
            }
        }
        let mut round = round.clone();
        if page.archive_error.is_some() {
            // The archive may have used up the time.
            round.deadline = core.system().deadline(FALLBACK_TIME);
        }
        match read(core, events, Place::Local, run(round.clone())).await {
            Ok(found) => return Ok(found),
            Err(error) => self.tolerate(error, page)?,
        }
        // Without files, a round only sorts the candidates of the cores.
        let work = super::with_node_state(core, events, run(round));
        Ok(super::on_new_thread(core, move || work(Reader::empty())).await??)
    }

    /// Adds the matches to a page. Moves `page.next` back if it is full before the last candidate.
    async fn add(
        &self,
        core: &Rc<Core>,
        mut hooks: Vec<Candidate>,
        flushed_ms: u64,
        limit: usize,
        page: &mut Page,
    ) -> Result<(), HistoryError> {
        let is_resend = self.purpose.sink_is_destination(&self.selection);
        hooks.retain(|hook| {
            !matches!(hook.verdict, Some(Ok(false))) && is_candidate(&self.selection, &hook.trace)
        });
        let (traces, verdicts): (_, Vec<_>) = hooks
            .into_iter()
            .map(|hook| (hook.trace, hook.verdict))
            .unzip();
        for (row, verdict) in resolve(core, traces, flushed_ms)
            .await?
            .into_iter()
            .zip(verdicts)
        {
            if page.rows.len() == limit {
                page.next = page.rows.last().map(|row| row.trace.id);
                break;
            }
            match verdict.unwrap_or(Err(Undecided::NoRequest)) {
                _ if !row.is_selected(&self.selection, is_resend) => {}
                Ok(_) => page.rows.push(row),
                // A hook that was never accepted is not reported as undecided in two cases. A resend could not send it
                // anyway, and if it has reached a final state, such as a purge from quarantine, no request is left to
                // examine.
                Err(_)
                    if !row.is_accepted() && (is_resend || row.trace.final_state().is_some()) => {}
                Err(why) => {
                    page.unevaluated += 1;
                    page.undecided.push((row.trace.id, why));
                }
            }
        }
        // The hooks without a request go last, because an operator can do something about the others.
        page.undecided
            .sort_by_key(|(_, why)| matches!(why, Undecided::NoRequest));
        page.undecided.truncate(NAMED_MAX);
        Ok(())
    }
}

/// Whether a hook can match the filters that do not depend on its content.
pub(super) fn is_candidate(selection: &Selection, trace: &Trace) -> bool {
    let has_state = |state: &str| match trace.final_state() {
        Some(own) => own == state,
        None => !matches!(state, "skipped" | "refused"),
    };
    let mut attempts = trace
        .events
        .iter()
        .filter(|step| selection.has_sink(step.sink.as_deref().unwrap_or_default().as_bytes()));
    let reason = trace.refused.as_ref().or(trace.quarantined.as_ref());
    selection.has_hook(trace.id, time(trace.id))
        && selection.has_source(trace.tenant().as_bytes(), trace.source().as_bytes())
        && selection.has_reason(reason.map_or(&[], |reason| reason.as_bytes()))
        && (selection.has_stored_state() || selection.state.as_deref().is_none_or(has_state))
        && (!selection.reads_requests() || trace.refused.is_none())
        && selection.delivered_period().is_none_or(|period| {
            let mut times = trace.delivered_at(selection.sink.as_deref());
            times.any(|own| own.start() <= period.end() && period.start() <= own.end())
        })
        && selection.attempt_status().is_none_or(|status| {
            attempts.any(|step| {
                step.failure
                    .as_ref()
                    .is_some_and(|failure| status.matches_attempt(step.status, failure))
            })
        })
}

/// Drops the stored hooks whose request has another key or field value than the search asks for. Each hook that stays
/// would cost a read of the history and one of the archive.
async fn drop_mismatches(
    core: &Rc<Core>,
    events: &Events,
    mut search: Search,
    stored: &mut Stored,
) -> Result<(), HistoryError> {
    search.selection = Arc::new(Selection {
        field: search.selection.field.clone(),
        ..Selection::default()
    });
    search.conditions = Arc::default();
    let by_value = search.filter(core);
    let verdict = move |id, envelope: Vec<u8>| by_value.by_request(&mut Trace::new(id), &envelope);
    let ids = stored.hooks.iter().map(|(id, _)| *id).collect();
    let read = bodies::map(core, events, ids, Purpose::List, None, None, verdict).await?;
    let may_match = |id: &HookId| !matches!(read.results.get(id), Some(Ok(false)));
    stored.hooks.retain(|(id, _)| may_match(id));
    Ok(())
}

/// Reads the requests of the candidates that have no verdict. Drops those that it does not reach.
///
/// It gets a new time limit. If the scan has used up that of the page, nearly all its candidates would otherwise be
/// dropped unread.
async fn decide(
    core: &Rc<Core>,
    events: &Events,
    filter: &Arc<ContentFilter>,
    found: &mut Candidates,
    time_limit: Duration,
    has_archive: bool,
) -> Result<(), HistoryError> {
    let open = found.hooks.iter().filter(|hook| hook.verdict.is_none());
    let traces = BTreeMap::from_iter(open.map(|hook| (hook.trace.id, hook.trace.clone())));
    let ids = Vec::from_iter(traces.keys().rev().copied());
    let traces = Arc::new(traces);
    let own = Arc::clone(filter);
    let examine = move |id: HookId, envelope: Vec<u8>| {
        let mut trace = traces[&id].clone();
        let verdict = Some(own.by_request(&mut trace, &envelope));
        Candidate { trace, verdict }
    };
    if ids.is_empty() {
        return Ok(());
    }
    let deadline = core.system().deadline(time_limit);
    let deadline = has_archive.then_some(&deadline);
    let mut mapped = bodies::map(
        core,
        events,
        ids.clone(),
        Purpose::List,
        deadline,
        None,
        examine,
    )
    .await?;
    found.damaged += mapped.damaged;
    if let Some(unread) = ids.get(mapped.done) {
        found.hooks.retain(|hook| hook.trace.id > *unread);
        found.next = found.hooks.last().map(|hook| hook.trace.id);
    }
    for hook in found.hooks.iter_mut().filter(|hook| hook.verdict.is_none()) {
        match mapped.results.remove(&hook.trace.id) {
            Some(examined) => *hook = examined,
            None => hook.verdict = (!filter.is_set()).then_some(Ok(true)),
        }
    }
    Ok(())
}
