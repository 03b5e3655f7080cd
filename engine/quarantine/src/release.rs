//! The replay job of kind `quarantine`, which *releases* hooks: it verifies them again with the current settings of
//! their source, and commits those that pass. The others stay in quarantine.
//!
//! The job runs in *steps* of a few hooks, oldest first, and ignores the hooks that arrived after it started. Its
//! *cursor* is the ID of the last hook that it has handled. The cursor never passes a hook whose commit has failed,
//! so the next step tries that hook again. Runs on the core that owns the shard.

use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::rows::table;
use ankusa_cores::Core;
use ankusa_cores::ingest::{Entry, NotReleased, Released};
use ankusa_cores::shard::Shard;
use ankusa_delivery::history::ReleasedAs;
use ankusa_delivery::{End, ReplayId};
use ankusa_jobs::replay::job::{self, Kind, Page, Replayer, Step};
use ankusa_jobs::replay::{parts, split};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::erased::ErasedIds;
use ankusa_runtime::metrics::{IngestOutcome, Metric};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::RowState;
use ankusa_wal::{Envelope, HookId, Host, ReadError, Seq, SinkName, SinkNo};
use futures_util::future::join_all;

use super::{Direction, SLICE_ROWS, is_selected, scan};

/// The most hooks and bytes in one step. They limit its memory, because the hooks of a step are committed concurrently
/// unless a sink is `ordered` or a source has `split`.
const STEP_HOOKS: usize = 64;
const STEP_BYTES: u64 = 1 << 20;

/// Returns the ID of a running or paused release job that has yet to handle one of the hooks in `rows`, which are
/// results of [`scan`].
pub async fn pending_release(
    host: &dyn Host,
    shard: &Shard<NodeDisk>,
    rows: &[(HookId, Vec<u8>)],
) -> Option<ReplayId> {
    let unfinished: Vec<_> = parts(&shard.store.state())
        .filter(|(_, part)| !part.state.is_ended())
        .collect();
    for (_, part) in unfinished {
        let selection = job::selection_of(&shard.store.state(), &part);
        let Some(selection) = selection.filter(|s| s.kind == Kind::Quarantine) else {
            continue;
        };
        let is_pending = |(id, row): &(HookId, Vec<u8>)| {
            let state = shard.store.state();
            state.quarantined(*id).is_some()
                && id.0.as_slice() > job::cursor_of(&state, part.id)
                && received_ms(&id.0) <= part.started_at_ms
                && is_selected(&selection, &Entry::read(&id.0, row))
        };
        for slice in rows.chunks(SLICE_ROWS) {
            if slice.iter().any(is_pending) {
                return Some(part.id);
            }
            host.yield_now().await;
        }
    }
    None
}

/// Releases the quarantined hooks of one shard, oldest first.
pub struct Release {
    /// The core that owns the shard. Its pipeline verifies and commits the hooks.
    pub core: Rc<Core>,
    /// The IDs of erased hooks. If a request is split into several hooks, the erased ones are not stored again.
    pub erased: Arc<ErasedIds>,
    /// The shard that holds the quarantined hooks. The released ones go to the core's *home shard*, the one that
    /// takes its new hooks.
    pub shard: Rc<Shard<NodeDisk>>,
}

impl Replayer for Release {
    fn step(self: Rc<Self>, page: Page) -> LocalFuture<Result<Step, Box<dyn Error>>> {
        Box::pin(async move { Ok(self.release_page(page).await?) })
    }

    fn upcoming(self: Rc<Self>, page: Page) -> LocalFuture<Vec<HookId>> {
        Box::pin(async move { self.next_ids(&page, &page.cursor).await })
    }
}

impl Release {
    /// Runs one step: releases the next hooks, and deletes their quarantined copies. The returned cursor stops
    /// before the first hook that must be tried again.
    async fn release_page(&self, page: Page) -> Result<Step, NotReleased> {
        let mut ids = self.next_ids(&page, &page.cursor).await;
        let is_end = ids.is_empty();
        ids.retain(|id| page.reaches(*id));
        // Read the time before the commits, so that the event history shows a hook's release before its deliveries.
        let began_ms = self.core.host().wall_ms();
        let is_selected = |sink: &SinkName| page.selection.has_source(&sink.tenant, &sink.source);
        let is_ordered = self.shard.dispatch.has_ordered(is_selected).await;
        let is_serial = is_ordered || ids.iter().any(|id| self.may_split(*id));
        let (mut results, mut extra_hooks) = (Vec::new(), 0);
        for together in ids.chunks(if is_serial { 1 } else { STEP_HOOKS }) {
            if let (Some(replay), Ok(home), true) = (page.replay, self.core.home(), is_ordered) {
                together
                    .iter()
                    .for_each(|id| home.dispatch.expect_release(*id, replay));
            }
            let own = join_all(together.iter().map(|id| self.release(*id, page.dry_run))).await;
            extra_hooks += own
                .iter()
                .flatten()
                .map(|released| released.hooks.len() - 1)
                .sum::<usize>();
            results.extend(own);
            if !matches!(results.last(), Some(Ok(_) | Err(NotReleased::Unverified)))
                || results.len() + extra_hooks >= page.limit
            {
                break;
            }
        }
        let mut step = Step {
            cursor: page.cursor.clone(),
            is_end,
            extra_hooks,
            ..Step::default()
        };
        let (mut failure, mut released) = (None, Vec::new());
        for (id, result) in ids.into_iter().zip(results) {
            match result {
                Ok(own) => {
                    let mismatches = self.count_mismatches(&own.hooks);
                    step.moved += u64::from(mismatches < own.hooks.len());
                    step.mismatches += mismatches as u64;
                    step.duplicates += u64::from(own.form == ReleasedAs::Duplicate);
                    step.deliveries.extend(self.deliveries(&own.hooks));
                    released.push((id, own));
                }
                Err(NotReleased::Unverified) => step.skipped += u64::from(failure.is_none()),
                Err(error) => failure = Some(error),
            }
            if failure.is_none() {
                step.cursor = id.0.into();
            }
        }
        // A request that was split counts as many hooks for the rate limit. Check for the end now, so that the job
        // does not wait for its rate only to find nothing left.
        if extra_hooks > 0 && failure.is_none() {
            step.is_end = self.next_ids(&page, &step.cursor).await.is_empty();
        }
        if !page.dry_run {
            // A commit removes the quarantined copy only if it stores the same hook in the same shard. The copy of a
            // duplicate, of a split request, or of a hook that moved to the core's home shard must be deleted here.
            let ids = Vec::from_iter(released.iter().map(|(id, _)| *id));
            (super::delete(&self.core, &self.shard, &ids, End::Moved).await)
                .map_err(|_| NotReleased::Refused(IngestOutcome::StoreUnavailable))?;
            if let Some(feed) = &mut self.shard.dispatch.history().borrow_mut().feed {
                for (id, own) in &released {
                    feed.released(*id, &own.names, began_ms, own.form);
                }
            }
            self.core
                .metrics()
                .add(Metric::QuarantineReleased, released.len() as u64);
        }
        match failure {
            Some(error) if released.is_empty() && step.skipped == 0 => Err(error),
            _ => Ok(step),
        }
    }

    async fn next_ids(&self, page: &Page, cursor: &[u8]) -> Vec<HookId> {
        let cursor = cursor.try_into().ok().map(HookId);
        let (host, limit) = (self.core.host(), page.limit.min(STEP_HOOKS));
        let found = scan(
            host,
            &self.shard,
            &page.selection,
            Direction::OldestFirst,
            cursor,
            limit,
        )
        .await;
        let (mut ids, mut bytes) = (Vec::new(), 0);
        for (id, _) in found {
            if bytes >= STEP_BYTES || received_ms(&id.0) > page.started_at_ms {
                break;
            }
            bytes +=
                ankusa_cores::ingest::quarantined_bytes(&self.shard.store.state(), id).unwrap_or(0);
            ids.push(id);
        }
        ids
    }

    fn may_split(&self, id: HookId) -> bool {
        let state = self.shard.store.state();
        let entry = Entry::read(
            &id.0,
            state
                .table(table::QUARANTINE)
                .get(&id.0)
                .unwrap_or_default(),
        );
        split::source_of(&self.core, entry.tenant, entry.source).is_some()
    }

    async fn release(&self, id: HookId, dry_run: bool) -> Result<Released, NotReleased> {
        let store = &self.shard.store;
        let seq = store
            .state()
            .quarantined(id)
            .ok_or(NotReleased::Unverified)?;
        let stored = store.read(seq).await.map_err(|error| {
            if !matches!(error, ReadError::NotFound(_)) {
                tracing::error!(%id, %error, "cannot read a quarantined hook; run `ankusa wal verify`");
            }
            NotReleased::Unverified
        })?;
        if self.core.host().must_yield() {
            self.core.host().yield_now().await;
        }
        // An earlier attempt may have reached only the intake log. The node then completes that commit in the
        // background, so the hook must not be committed again.
        let is_carried =
            |shard: &Rc<Shard<_>>| shard.log().is_some_and(|log| log.halves(id).is_some());
        if !dry_run && self.core.shards().iter().any(is_carried) {
            return Err(NotReleased::InProgress);
        }
        let envelope = Envelope::parse(&stored).map_err(|_| NotReleased::Unverified)?;
        let ingest = self.core.ingest();
        let ingest = ingest.ok_or(NotReleased::InProgress)?;
        let is_erased =
            |element| self.erased.contains(element) || store.state().quarantined(id).is_none();
        ingest.release(&envelope, dry_run, is_erased).await
    }

    /// How many of these released hooks had the dedupe key of another hook but other content, and so are dead letters.
    fn count_mismatches(&self, hooks: &[HookId]) -> usize {
        let Ok(home) = self.core.home() else { return 0 };
        let state = home.store.state();
        let slots = hooks.iter().filter_map(|id| state.slot_of_id(*id));
        let is_mismatch = |row| matches!(state.row(row).state, RowState::Mismatch { .. });
        slots
            .filter(|slot| state.rows(*slot).any(is_mismatch))
            .count()
    }

    /// The deliveries of released hooks in this shard.
    fn deliveries(&self, hooks: &[HookId]) -> Vec<(Seq, SinkNo)> {
        let state = self.shard.store.state();
        let slots = hooks.iter().filter_map(|id| state.slot_of_id(*id));
        let rows = slots
            .flat_map(|slot| state.rows(slot))
            .map(|row| state.row(row));
        rows.filter_map(|row| Some((state.hook(row.slot)?.seq, row.sink)))
            .collect()
    }
}
