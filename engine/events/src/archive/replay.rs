//! The replay kind `archive`: stores archived hooks again, oldest first, for the current sinks of their source.
//!
//! Runs on shard 0, which is the home shard of core 0. A reader thread decodes each page.
//!
//! A *page* is the hooks that one step of the job stores. The job's cursor is the position of its [`Walk`]. A page is
//! read again if an erasure has run meanwhile, so that no erased hook is stored. The replay kind `events` uses
//! [`Target`] too.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_jobs::Finder;
use ankusa_jobs::replay::job::{Page, Replayer, Selection, Step};
use ankusa_jobs::replay::split::{self, Splitter};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_limits::budget::{Amount, PAUSE_PERCENT};
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::disk::NodeDisk;
use ankusa_syntax::BATCH_ID;
use ankusa_wal::format::{envelope, mismatch};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Envelope, HookId, Host, SinkNo};

use super::feeder::each_held;
use super::layout::{HOUR_MS, Listing, Period};
use super::read_ahead::{Objects, job_bytes};
use super::readers::read;
use super::walk::{Next, Position, Walk};
use super::{ArchiveError, erase};
use crate::Events;

/// The size limit of a page. A larger hook gets a page of its own.
pub(crate) const PAGE_BYTES: usize = 256 << 10;
/// A page ends after this time, so that a selective job saves its position and shares the readers.
const PAGE_TIME: Duration = Duration::from_millis(250);
/// The space that a commit must have beyond the hook itself, for its sinks and the job's own records.
const OVERHEAD_BYTES: usize = 8 << 10;
const TIMEOUT: Duration = Duration::from_secs(150);
/// A job waits at this backlog of a sink, so that it cannot fill the WAL and stop ingest.
const BACKLOG_MAX: u64 = 10_000;

/// Why a job makes no progress for now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Waiting {
    #[error("waiting for hooks of the selected period to be archived")]
    Archive,
    #[error("waiting for a sink that has more than {BACKLOG_MAX} undelivered hooks")]
    Sink,
    #[error("waiting for the WAL to accept hooks")]
    Wal,
    #[error("the rest of the max_queue or max_queue_bytes of tenant {0} is reserved for new hooks")]
    Tenant(String),
}

/// The state of one job between its steps.
pub struct ArchiveReplay {
    core: Rc<Core>,
    events: Events,
    target: Target,
    walk: RefCell<Option<Walk>>,
    objects: Arc<Objects>,
}

/// Stores hooks again, for the current sinks of their source.
pub(crate) struct Target {
    core: Rc<Core>,
    events: Events,
    shard: Rc<Shard<NodeDisk>>,
    /// The sinks of the last page.
    sinks: RefCell<BTreeSet<SinkNo>>,
}

impl Replayer for ArchiveReplay {
    fn step(self: Rc<Self>, page: Page) -> LocalFuture<Result<Step, Box<dyn Error>>> {
        Box::pin(async move { self.next_page(page).await })
    }
}

impl ArchiveReplay {
    /// Returns `None` if the node has no archive store.
    pub fn new(
        core: Rc<Core>,
        events: Events,
        shard: Rc<Shard<NodeDisk>>,
    ) -> Option<ArchiveReplay> {
        let has_store = core.config().archive.store.is_some();
        let objects = Objects::new(job_bytes(&core.config()));
        has_store.then(|| ArchiveReplay {
            events: events.clone(),
            objects,
            target: Target::new(Rc::clone(&core), events.clone(), shard),
            core,
            walk: RefCell::default(),
        })
    }

    async fn next_page(&self, page: Page) -> Result<Step, Box<dyn Error>> {
        let period = period_of(&page);
        if !page.dry_run {
            self.target.check_room()?;
            if page.cursor.is_empty() && !self.is_archived(&period).await? {
                return Ok(Step::default());
            }
        }
        let position = match &page.cursor[..] {
            [] => Position::default(),
            cursor => serde_json::from_slice(cursor)?,
        };
        // If the last step was not committed, the walk is ahead of the cursor.
        let walk = self.walk.take().filter(|walk| walk.position == position);
        let (selection, limit) = (Selection::clone(&page.selection), page.limit);
        let (erasures, system) = (erase::count(&self.events), self.core.system().clone());
        let objects = Arc::clone(&self.objects);
        let lines_bytes = job_bytes(&self.core.config()) as usize / 2;
        let (walk, (hooks, is_end)) = read(&self.core, &self.events, TIMEOUT, move |store| {
            let new = || Walk::new(system, store, period, position, lines_bytes);
            let mut walk = walk.map_or_else(new, Ok)?;
            walk.whole = Some(objects);
            walk.note_erasures(store, erasures)?;
            let page = read_page(store, &mut walk, &selection, limit)?;
            Ok((walk, page))
        })
        .await?;
        if erasures != erase::count(&self.events) {
            // The page may contain a hook that has just been erased, so it is read again.
            return Ok(Step {
                cursor: page.cursor,
                ..Step::default()
            });
        }
        let mut step = Step {
            cursor: serde_json::to_vec(&walk.position)?,
            is_end,
            ..Step::default()
        };
        self.walk.replace(Some(walk));
        self.objects.allow_rereading();
        self.target.add(hooks, &page, &mut step).await?;
        Ok(step)
    }

    /// Whether the archive has all hooks of the period. Returns false while other nodes may still have unwritten
    /// objects of it, and an error while this node has hooks of it to archive.
    async fn is_archived(&self, period: &Period) -> Result<bool, Box<dyn Error>> {
        let roll_ms = self.core.config().archive.roll_ms;
        if self.core.host().wall_ms() <= period.end() + roll_ms + roll_ms / 4 {
            return Ok(false);
        }
        match has_unarchived(&self.core, period).await? {
            true => Err(Waiting::Archive.into()),
            false => Ok(true),
        }
    }
}

/// Whether this node has hooks of the period that it has yet to archive.
pub(crate) async fn has_unarchived(
    core: &Rc<Core>,
    period: &Period,
) -> Result<bool, ask::NoAnswer> {
    let (first, last) = (*period.start(), *period.end());
    let has_pending = move |core: Rc<Core>| -> LocalFuture<bool> {
        Box::pin(async move {
            let (shards, mut found) = (core.shards(), false);
            for shard in shards {
                each_held(&shard.store, core.host(), |hook| {
                    found |= (first..=last).contains(&received_ms(&hook.id.0));
                })
                .await;
            }
            found
        })
    };
    for answer in ask::every_core(core, TIMEOUT, has_pending).await {
        if answer? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Target {
    pub(crate) fn new(core: Rc<Core>, events: Events, shard: Rc<Shard<NodeDisk>>) -> Target {
        Target {
            events: events.clone(),
            core,
            shard,
            sinks: RefCell::default(),
        }
    }

    pub(crate) fn check_room(&self) -> Result<(), Waiting> {
        self.shard.commit.admit().map_err(|_| Waiting::Wal)?;
        let (state, sinks) = (self.shard.store.state(), self.sinks.borrow());
        if sinks
            .iter()
            .any(|sink| state.sink_counts(*sink).waiting > BACKLOG_MAX)
        {
            return Err(Waiting::Sink);
        }
        Ok(())
    }

    /// Fails if `hooks` would take a tenant above `PAUSE_PERCENT` of its queue limits. A tenant without a backlog
    /// always passes, or the job could never continue.
    fn check_quotas(&self, hooks: &[Vec<u8>]) -> Result<(), Waiting> {
        let mut added = BTreeMap::<_, Amount>::new();
        for hook in hooks {
            let (_, tenant, _) = envelope::peek(hook);
            let own = added.entry(String::from_utf8_lossy(tenant)).or_default();
            *own = own.plus(Amount::new(1, hook.len() as u64));
        }
        let limits = self.core.rate_limits();
        let exceeds =
            |used, max: Option<u64>| max.is_some_and(|max| used > max * PAUSE_PERCENT / 100);
        for (tenant, added) in added {
            let (limit, _) = limits.of_tenant(&tenant);
            let after = limits.backlog(&tenant).used().plus(added);
            if after != added
                && (exceeds(after.count, limit.max_queue)
                    || exceeds(after.bytes, limit.max_queue_bytes))
            {
                return Err(Waiting::Tenant(tenant.into()));
            }
        }
        Ok(())
    }

    /// Adds the envelopes `hooks` to a step. Counts as skipped those that no sink wants. Leaves out any *mismatch* (a
    /// request with another hook's dedupe key but other content) that the job does not name.
    pub(crate) async fn add(
        &self,
        hooks: Vec<Vec<u8>>,
        page: &Page,
        step: &mut Step,
    ) -> Result<(), Box<dyn Error>> {
        if !page.dry_run {
            self.check_quotas(&hooks)?;
        }
        self.sinks.borrow_mut().clear();
        let finder = Finder::new(&self.core.config(), &self.shard.store);
        for mut hook in hooks {
            if mismatch::is_marked(&hook) && !page.selection.names_mismatch(envelope::peek(&hook).0)
            {
                step.mismatches += 1;
                continue;
            }
            let mut sinks = self.sinks_of(&hook, &page.selection);
            ankusa_jobs::replay::apply_filters(&self.core, &self.shard, &mut hook, &mut sinks)
                .await;
            let others = finder
                .without_deciders(self.core.host(), &hook, &sinks)
                .await;
            if others != sinks {
                step.decisions.found += 1;
                match page.selection.skips_decisions {
                    true if others.is_empty() => continue,
                    true => sinks = others,
                    false => {}
                }
            }
            if sinks.is_empty() {
                step.skipped += 1;
            } else {
                step.moved += 1;
                self.sinks.borrow_mut().extend(&sinks);
                if !self.split(&hook, &sinks, page, step).await? {
                    mismatch::release(&mut hook);
                    step.batch.hook(hook, sinks);
                }
            }
        }
        Ok(())
    }

    /// If the hook is a request with several events that was stored unsplit, stores each event as a hook. Returns false
    /// for any other hook.
    async fn split(
        &self,
        hook: &[u8],
        sinks: &[SinkNo],
        page: &Page,
        step: &mut Step,
    ) -> Result<bool, Box<dyn Error>> {
        let is_request = |hook: Envelope<'_>| hook.headers().all(|(name, _)| name != BATCH_ID);
        let is_whole = split::may_be_whole(&self.core, envelope::peek(hook))
            && Envelope::parse(hook).is_ok_and(is_request);
        let Some(replay) = page.replay.filter(|_| is_whole) else {
            return Ok(false);
        };
        let mut splitter = Splitter::new(&self.core, self.events.erased(), &self.shard, replay);
        // Commit the hooks that the step has collected so far. The events are committed at once, and would otherwise be
        // stored before those earlier hooks.
        splitter
            .write(std::mem::take(&mut step.batch), step)
            .await?;
        let hour = received_ms(&envelope::peek(hook).0.0) / HOUR_MS;
        match read(&self.core, &self.events, TIMEOUT, move |store| {
            Ok(Listing::markers(store, hour)?)
        })
        .await
        {
            Err(ArchiveError::Disabled) => {}
            marked => splitter.marked = marked?,
        }
        let is_split = splitter.store(hook, sinks, step).await?;
        // If an erasure has run during the split, the step fails and is repeated, because the later hooks of the page
        // may have been erased.
        splitter.check_erasures()?;
        Ok(is_split)
    }

    /// The selected sinks of a hook's source. Empty if the hook cannot be delivered.
    fn sinks_of(&self, hook: &[u8], selection: &Selection) -> Vec<SinkNo> {
        let (id, tenant, source) = envelope::peek(hook);
        if hook.len() + OVERHEAD_BYTES > self.shard.store.record_bytes_max() {
            tracing::warn!(%id, "a replay skips a hook that is larger than wal.segment_bytes");
            return Vec::new();
        }
        let (ingest, state) = (self.core.ingest(), self.shard.store.state());
        let source = ingest
            .as_ref()
            .and_then(|ingest| ingest.sources().find(tenant, source));
        let mut sinks = source
            .map(|source| source.sinks.to_vec())
            .unwrap_or_default();
        sinks.retain(|sink| {
            state
                .names()
                .get(*sink)
                .is_some_and(|sink| selection.has_sink(&sink.name))
        });
        sinks
    }
}

/// The receive times that a job can select.
pub(crate) fn period_of(page: &Page) -> Period {
    let (selection, time) = (&page.selection, |id: &HookId| received_ms(&id.0));
    let first = selection.since.max(selection.ids.first().map(time));
    let ends = selection
        .until
        .into_iter()
        .chain(selection.ids.last().map(time));
    first.unwrap_or(0)..=ends.fold(page.started_at_ms, u64::min)
}

/// Returns the envelopes of up to `limit` selected hooks, and whether the walk has ended.
fn read_page(
    store: &dyn BackupStore,
    walk: &mut Walk,
    selection: &Selection,
    limit: usize,
) -> Result<(Vec<Vec<u8>>, bool), ArchiveError> {
    let (deadline, mut hooks, mut bytes) = (walk.system.deadline(PAGE_TIME), Vec::new(), 0);
    loop {
        match walk.step(store)? {
            Next::End => return Ok((hooks, true)),
            Next::Hook(line)
                if selection.has_hook(line.id, line.received_at)
                    && selection.has_source(&line.tenant.0, &line.source.0) =>
            {
                let envelope = line.to_envelope();
                bytes += envelope.len();
                hooks.push(envelope);
            }
            _ => {}
        }
        let is_full = bytes > 0 && bytes + walk.next_bytes() > PAGE_BYTES;
        if is_full || hooks.len() >= limit || deadline.has_passed() {
            return Ok((hooks, false));
        }
    }
}
