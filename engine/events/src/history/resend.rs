//! The replay kind `events`: resends the hooks that a search finds, oldest first.
//!
//! A hook's dead letters are retried, and its other sinks get nothing. A hook that is still waiting is
//! skipped. Any other accepted hook is stored again, from the store or the archive. Runs on shard 0, and
//! its cursor is the id of the last hook that it has handled, followed by one more byte.
//!
//! A cursor without that byte continues newest first. A dry run has one, and so can a job that release 0.13.0 has begun.
//!
//! A *copy* is a hook that the job has stored again. A *group* is the hooks that an ordered sink delivers in order.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_jobs::replay::job::{Page, Replayer, Selection, Step};
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::RowState;
use ankusa_wal::{HookId, Host, SinkName};

use super::Writers;
use super::resend_letters::{retry, until_started};
use super::resend_order::LastCopies;
use super::resend_stream::{BODIES_BYTES_MAX, READ_TIME, Stream, objects_for};
use super::resend_window::Window;
use super::search::{Purpose, Reach, Row, Search};
use super::times::{first_id, time};
use crate::Events;
use crate::archive::layout::Period;
use crate::archive::read_ahead::Objects;
use crate::archive::{PAGE_BYTES, Target, period_of};

/// The most hooks in one step.
const STEP_HOOKS: usize = 256;
/// A job reports that it waits for an earlier hook after this time.
const ORDER_TIMEOUT: Duration = Duration::from_secs(30);
const ORDER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state of one job between its steps.
pub struct Resend {
    core: Rc<Core>,
    events: Events,
    search: Search,
    target: Target,
    shard: Rc<Shard<NodeDisk>>,
    window: Cell<Window>,
    /// Whether one of the selected sinks keeps an order. `None` before the first step.
    is_ordered: Cell<Option<bool>>,
    copies: RefCell<LastCopies>,
    /// The hooks that were read ahead of the cursor. `None` before the first step, and after one that has failed.
    stream: Cell<Option<Stream>>,
    objects: Arc<Objects>,
    /// Whether the search has met something that it could not examine.
    has_gap: Cell<bool>,
}

#[derive(Debug, thiserror::Error)]
#[error("waiting for the delivery of hook {0}, which precedes a dead letter of its group")]
struct WaitsForCopy(HookId);

type Rows = (Vec<Row>, Option<HookId>);

enum Action {
    Retry,
    Copy,
    Skip,
}

impl Replayer for Resend {
    fn step(self: Rc<Self>, page: Page) -> LocalFuture<Result<Step, Box<dyn Error>>> {
        Box::pin(async move { self.next_page(page).await })
    }
}

fn action(row: &Row, selection: &Selection) -> Action {
    let has = |wanted| {
        let mut outcomes = row.outcomes.iter();
        outcomes.any(|(sink, outcome)| *outcome == wanted && selection.has_sink(sink.as_bytes()))
    };
    if has("dead") {
        Action::Retry
    } else if has("waiting") || !row.is_accepted() {
        Action::Skip
    } else {
        Action::Copy
    }
}

impl Resend {
    /// Returns `None` if the history is not kept on disk, or `where` does not compile.
    pub fn new(
        core: Rc<Core>,
        events: Events,
        shard: Rc<Shard<NodeDisk>>,
        selection: &Selection,
        writers: Writers,
    ) -> Option<Resend> {
        super::status(&events)?;
        let search = Search::new(selection.clone(), None, Purpose::Resend).ok()?;
        Some(Resend {
            events: events.clone(),
            search: search.with_reach(Reach::WithArchive(writers)),
            target: Target::new(Rc::clone(&core), events.clone(), Rc::clone(&shard)),
            shard,
            window: Cell::default(),
            is_ordered: Cell::default(),
            copies: RefCell::default(),
            stream: Cell::default(),
            objects: objects_for(&core, selection),
            has_gap: Cell::new(false),
            core,
        })
    }

    /// Up to `limit` hooks below `before`, and where to continue.
    async fn newest(
        &self,
        search: &Search,
        before: HookId,
        limit: usize,
    ) -> Result<Rows, Box<dyn Error>> {
        let found = search
            .find(&self.core, &self.events, Some(before), limit, READ_TIME)
            .await?;
        if let Some(error) = found.archive_error {
            return Err(error.into());
        }
        self.has_gap.set(self.has_gap.get() || found.has_gap());
        Ok((found.rows, found.next))
    }

    /// About `wanted` hooks of the job that follow `after`, oldest first, and where to continue.
    async fn oldest(
        &self,
        search: &Search,
        page: &Page,
        after: HookId,
        wanted: usize,
    ) -> Result<Rows, Box<dyn Error>> {
        let period = period_of(page);
        let next = HookId((u128::from_be_bytes(after.0) + 1).to_be_bytes());
        let left = time(next).max(*period.start())..=*period.end();
        if left.is_empty() {
            return Ok((Vec::new(), None));
        }
        let (mut window, rows_max) = (self.window.get(), (2 * wanted).max(STEP_HOOKS));
        loop {
            let (period, mut rows) = (window.of(&left), Vec::new());
            let is_divisible = period.start() < period.end();
            let add = |row: Row| {
                rows.extend((row.trace.id > after).then_some(row));
                !is_divisible || rows.len() <= rows_max
            };
            if !self.each_in(search, &period, rows_max + 1, add).await? {
                let [newest, oldest] = [&rows[0], &rows[rows_max]].map(|row| time(row.trace.id));
                window.narrow(&period, &(oldest..=newest));
                continue;
            }
            window.advance(&period, rows.len(), wanted);
            self.window.set(window);
            rows.reverse();
            // Only a limited number of rows is returned. Each row has the hook's current state, which would be outdated
            // by the time the job reached the further ones.
            let next = if rows.len() > 2 * wanted {
                rows.truncate(2 * wanted);
                rows.last().map(|row| row.trace.id)
            } else {
                let end = u128::from_be_bytes(first_id(period.end() + 1).0) - 1;
                (period.end() < left.end()).then_some(HookId(end.to_be_bytes()))
            };
            return Ok((rows, next));
        }
    }

    /// Calls `each` with the hooks of a period, newest first. Stops and returns false as soon as `each` returns false.
    async fn each_in(
        &self,
        search: &Search,
        period: &Period,
        page_hooks: usize,
        mut each: impl FnMut(Row) -> bool,
    ) -> Result<bool, Box<dyn Error>> {
        let (search, mut next) = (search.within(period), Some(first_id(period.end() + 1)));
        while let Some(before) = next {
            let rows;
            (rows, next) = self.newest(&search, before, page_hooks).await?;
            if !rows.into_iter().all(&mut each) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether one of the selected sinks keeps an order. If so, the first call also finds the copies from before a restart
    /// that still wait. `last` is the last hook that the job has handled.
    async fn is_ordered(&self, page: &Page, last: Option<HookId>) -> Result<bool, Box<dyn Error>> {
        if let Some(is_ordered) = self.is_ordered.get() {
            return Ok(is_ordered);
        }
        let is_selected = |sink: &SinkName| {
            page.selection.has_source(&sink.tenant, &sink.source)
                && page.selection.has_sink(&sink.name)
        };
        let is_ordered = self.shard.dispatch.has_ordered(is_selected).await;
        if let Some(last) = last.filter(|_| is_ordered) {
            let note = |row: Row| {
                if row.trace.id <= last && self.is_waiting(row.trace.id) {
                    self.copies.borrow_mut().add(&row.trace);
                }
                true
            };
            let handled = *period_of(page).start()..=time(last);
            self.each_in(&self.search, &handled, STEP_HOOKS, note)
                .await?;
        }
        self.is_ordered.set(Some(is_ordered));
        Ok(is_ordered)
    }

    /// Whether an `ordered` sink is about to deliver a copy. All copies are in this shard.
    fn is_waiting(&self, id: HookId) -> bool {
        let (state, dispatch) = (self.shard.store.state(), &self.shard.dispatch);
        let rows = state
            .slot_of_id(id)
            .into_iter()
            .flat_map(|slot| state.rows(slot));
        rows.map(|row| state.row(row)).any(|row| {
            // A copy that is blocked by a dead letter of its group does not count as waiting. Only the retry of that
            // dead letter unblocks it, so the job would wait for ever.
            let cause = state
                .hook(row.slot)
                .and_then(|hook| dispatch.group_wait(hook.seq, row.sink));
            matches!(row.state, RowState::Due { .. })
                && dispatch.keeps_order(row.sink)
                && cause != Some("dead_letter")
        })
    }

    /// How many of the first rows a step can send without breaking the order of a group.
    async fn in_order(&self, rows: &[Row], selection: &Selection) -> Result<usize, WaitsForCopy> {
        self.copies.borrow_mut().retain(|id| self.is_waiting(id));
        for (count, row) in rows.iter().enumerate() {
            let earlier = self.copies.borrow().before(&row.trace);
            match (action(row, selection), earlier) {
                (Action::Copy, _) => self.copies.borrow_mut().add(&row.trace),
                (Action::Retry, Some(_)) if count > 0 => return Ok(count),
                (Action::Retry, Some(id)) => self.wait_for(id).await?,
                _ => {}
            }
        }
        Ok(rows.len())
    }

    async fn wait_for(&self, id: HookId) -> Result<(), WaitsForCopy> {
        let deadline = self.core.system().deadline(ORDER_TIMEOUT);
        while self.is_waiting(id) {
            if deadline.has_passed() {
                return Err(WaitsForCopy(id));
            }
            self.core.host().sleep(ORDER_POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn next_page(&self, page: Page) -> Result<Step, Box<dyn Error>> {
        if !page.dry_run {
            self.target.check_room()?;
        }
        let mut stream = Stream::resume(
            &self.core,
            &self.events,
            self.stream.take(),
            &self.objects,
            &page,
        );
        let (wanted, limit) = (&page.selection, page.limit.clamp(1, STEP_HOOKS));
        let (last, is_oldest_first) = match page.cursor.split_first_chunk() {
            Some((id, rest)) => (Some(HookId(*id)), !rest.is_empty()),
            None => (None, !page.dry_run),
        };
        let is_ordered = is_oldest_first && self.is_ordered(&page, last).await?;
        if stream.rows.is_empty() {
            let count = stream.begin_search(&page).await?;
            let search = &self.search.clone().with_read_ahead(&stream.archive);
            let first = first_id(page.started_at_ms + 1);
            (stream.rows, stream.next) = match is_oldest_first {
                true => {
                    self.oldest(search, &page, last.unwrap_or_default(), count)
                        .await?
                }
                false => self.newest(search, last.unwrap_or(first), count).await?,
            };
        }
        let bytes_max = match page.dry_run {
            true => BODIES_BYTES_MAX,
            false => PAGE_BYTES as u64,
        };
        let is_copy = |row: &Row| matches!(action(row, wanted), Action::Copy);
        let ready = stream.ready(bytes_max, is_oldest_first, is_copy).await?;
        let mut count = ready.len().min(limit);
        if is_ordered {
            count = self.in_order(&ready[..count], wanted).await?;
        }
        let (rows, next) = stream.take(count).await?;
        self.has_gap.set(self.has_gap.get() || stream.has_gap);

        let is_end = next.is_none();
        let mut step = Step::default();
        if stream.has_new_erasure() {
            // The page may contain a hook that has just been erased, so it is read again.
            step.cursor = page.cursor;
            return Ok(step);
        }
        // At the end, the cursor is the lowest ID without the extra byte, which means to continue newest first below
        // that ID. A job that waits for a backup can take another step, and that step then finds nothing.
        (step.cursor, step.is_end) = (next.unwrap_or_default().0.into(), is_end);
        step.cursor
            .extend((is_oldest_first && next.is_some()).then_some(1));
        step.has_gap = self.has_gap.get();
        let (mut dead, mut copies) = (Vec::new(), Vec::new());
        for row in &rows {
            match (
                action(row, &page.selection),
                stream.bodies.remove(&row.trace.id),
            ) {
                (Action::Retry, _) => dead.push(row.trace.id),
                (Action::Copy, Some(envelope)) => copies.push(envelope),
                _ => step.skipped += 1,
            }
        }
        // Ordered delivery is paused until every shard has made its dead letters due. Otherwise one shard could deliver
        // a hook before another has scheduled an older one of the same group.
        let order = self.core.order().filter(|_| is_ordered && !dead.is_empty());
        let pause = order.map(|order| order.pause());
        let dead = Arc::from(dead);
        retry(
            &self.core,
            &self.events,
            Arc::clone(&dead),
            &page,
            &mut step,
        )
        .await?;
        drop(pause);
        if step.moved > 0 && !page.dry_run && self.shard.dispatch.replays().is_some() {
            until_started(&self.core, dead).await;
        }
        self.target.add(copies, &page, &mut step).await?;
        stream.end_step(&step.cursor);
        self.stream.set(Some(stream));
        Ok(step)
    }
}
