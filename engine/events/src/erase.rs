//! Erases hooks: ends their deliveries, removes them from quarantine, and hides them in the history
//! and the archive.
//!
//! Every step can be repeated. The marker in the archive comes first, so that a replay from the archive cannot store a
//! new copy after the shards have been cleared.
//!
//! An erasure runs on the core that handles the admin request, and asks the others. A *marker* is an empty object that
//! makes every reader of the archive skip a hook. An *element* is one event of a request that was split.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::RowError;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_delivery::{End, Ending};
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::element_id;
use ankusa_wal::state::{Holds, RowState};
use ankusa_wal::{HookId, Host, Record, Seq};

use crate::Events;
use crate::archive::{self, ArchiveError, readers};
use crate::history::{self, HistoryError};

const TIMEOUT: Duration = Duration::from_secs(20);
/// Stored hooks that are examined between two yields.
const SLICE_HOOKS: usize = 1024;

/// An erasure is incomplete and must be repeated.
#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    /// The markers that hide the hooks in the archive could not be stored.
    #[error("cannot store the marker in the archive: {0}")]
    Archive(#[from] ArchiveError),
    /// A core did not answer in time.
    #[error(transparent)]
    Core(#[from] ask::NoAnswer),
    /// A shard could not make the removal durable.
    #[error(transparent)]
    Store(#[from] RowError),
    /// The history's writer is busy, or did not answer.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The history's writer could not make the record of the erasure durable.
    #[error("cannot write the history")]
    HistoryWrite,
}

/// What an erasure did.
pub struct Erased {
    /// The hooks that were waiting, dead, quarantined or not yet archived.
    pub stored: BTreeSet<HookId>,
    /// Whether markers were stored in the archive. False if the node has no archive.
    pub has_markers: bool,
}

/// Erases `ids`, which must be sorted. The id of a request stands for all its elements.
pub async fn erase(
    core: &Rc<Core>,
    events: &Events,
    ids: Arc<[HookId]>,
) -> Result<Erased, EraseError> {
    let marked = Arc::clone(&ids);
    let has_markers = match readers::read(core, events, TIMEOUT, move |store| {
        Ok(archive::erase::mark(store, &marked)?)
    })
    .await
    {
        Ok(()) => true,
        Err(ArchiveError::Disabled) => false,
        Err(error) => return Err(error.into()),
    };
    events.erased().note_archive_erasure();
    let stored = remove(core, Some(Arc::clone(&ids))).await?;
    let home = core.home().map_err(|_| RowError::Unavailable)?;
    for id in ids.iter() {
        (home.dispatch.history().borrow_mut()).record_erasure(*id, core.host().wall_ms());
    }
    match history::seal(core, events).await {
        Ok(true) | Err(HistoryError::Disabled) => {}
        Ok(false) => return Err(EraseError::HistoryWrite),
        Err(error) => return Err(error.into()),
    }
    Ok(Erased {
        stored,
        has_markers,
    })
}

/// An unfinished delivery to a sink with `debounce`, which may stand for hooks that it has superseded.
pub struct Debounced {
    /// The hook that waits for the delivery.
    pub id: HookId,
    /// The sink that debounces it.
    pub sink: ankusa_wal::SinkName,
    /// The longest time for which the sink holds a hook back to wait for a newer one.
    pub burst_ms_max: u64,
}

/// The debounced deliveries that an erasure of the sorted `ids` would end.
pub async fn debounced(core: &Rc<Core>, ids: Arc<[HookId]>) -> Result<Vec<Debounced>, EraseError> {
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let (ids, shards) = (Arc::clone(&ids), core.shards());
        Box::pin(async move {
            let mut found = Vec::new();
            for shard in shards {
                let sinks = shard.dispatch.debouncing_sinks();
                if sinks.is_empty() {
                    continue;
                }
                for (id, seq) in copies(core.host(), &shard, Some(&ids[..])).await {
                    let state = shard.store.state();
                    let rows = state
                        .slot_of_seq(seq)
                        .into_iter()
                        .flat_map(|slot| state.rows(slot));
                    let unfinished = rows
                        .map(|row| state.row(row))
                        .filter(|row| row.state != RowState::Finished);
                    found.extend(unfinished.filter_map(|row| {
                        Some(Debounced {
                            id,
                            burst_ms_max: *sinks.get(&row.sink)?,
                            sink: state.names().get(row.sink)?.clone(),
                        })
                    }));
                }
            }
            found
        })
    });
    let mut all = Vec::new();
    for answer in answers.await {
        all.extend(answer?);
    }
    Ok(all)
}

/// Durably removes the erased hooks with the sorted `ids` from every shard. With `None`, it removes all hooks, because
/// another node has taken them over. Returns the IDs of those that were stored.
pub async fn remove(
    core: &Rc<Core>,
    ids: Option<Arc<[HookId]>>,
) -> Result<BTreeSet<HookId>, EraseError> {
    let end = ids.as_ref().map_or(End::HandedOver, |_| End::Erased);
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let (ids, shards) = (ids.clone(), core.shards());
        Box::pin(async move {
            let mut stored = Vec::new();
            for shard in shards {
                let mut copies = copies(core.host(), &shard, ids.as_deref()).await;
                // While a request is in the quarantine, a release can split it and store its elements as new hooks. The
                // quarantined copies are therefore removed first, and the shard is then searched again.
                let is_quarantined = |copy: &mut (HookId, Seq)| {
                    ids.is_some() && shard.store.state().quarantined(copy.0) == Some(copy.1)
                };
                let quarantined = Vec::from_iter(copies.extract_if(.., is_quarantined));
                if !quarantined.is_empty() {
                    clear(&core, &shard, &quarantined, end).await?;
                    stored.extend(quarantined.into_iter().map(|(id, _)| id));
                    copies = self::copies(core.host(), &shard, ids.as_deref()).await;
                }
                // The last, empty chunk waits for durability even if no copy is left, because an earlier attempt may
                // have removed the copies without becoming durable.
                for copies in copies.chunks(SLICE_HOOKS).chain([&[][..]]) {
                    clear(&core, &shard, copies, end).await?;
                }
                let history = shard.dispatch.history();
                history
                    .borrow_mut()
                    .forget(ids.as_deref().unwrap_or_default());
                stored.extend(copies.into_iter().map(|(id, _)| id));
            }
            Ok::<_, RowError>(stored)
        })
    });
    let mut stored = BTreeSet::new();
    for answer in answers.await {
        stored.extend(answer??);
    }
    Ok(stored)
}

/// Durably removes stored hooks from one shard.
async fn clear(
    core: &Core,
    shard: &Shard<NodeDisk>,
    copies: &[(HookId, Seq)],
    end: End,
) -> Result<(), RowError> {
    let is_quarantined = |id: &HookId| shard.store.state().quarantined(*id).is_some();
    let ids = copies.iter().map(|(id, _)| *id);
    ankusa_cores::ingest::delete_quarantined(
        core,
        shard,
        &ids.filter(is_quarantined).collect::<Vec<_>>(),
        end,
    )
    .await?;
    let (fences, mut due, mut is_queued) = (shard.store.stats().fences, Vec::new(), true);
    for &(_, seq) in copies {
        let state = shard.store.state();
        let Some(slot) = state.slot_of_seq(seq) else {
            continue;
        };
        for (id, row) in state.rows(slot).map(|id| (id, state.row(id))) {
            match row.state {
                RowState::Finished => continue,
                RowState::Due { .. } => due.push((id, row.sink)),
                RowState::Failed { .. } | RowState::Mismatch { .. } => {}
            }
            is_queued &= shard
                .dispatch
                .end(Ending::delivery(seq, row.sink, row.attempts), end);
        }
        if state
            .hook(slot)
            .is_some_and(|hook| hook.holds.has(Holds::ARCHIVE))
        {
            is_queued &= shard.store.enqueue(Record::Archived(seq));
        }
    }
    shard.commit.nudge();
    let is_applied = || {
        let state = shard.store.state();
        let mut hooks = copies
            .iter()
            .filter_map(|(_, seq)| state.hook(state.slot_of_seq(*seq)?));
        hooks.all(|hook| hook.rows_open == 0 && !hook.holds.has(Holds::ARCHIVE))
    };
    // IMPORTANT: no timeout. However late the deliveries end, they must then be removed from the dispatcher's schedule.
    while !shard.store.wait_until(TIMEOUT, &is_applied).await && is_queued {}
    if !due.is_empty() {
        shard.dispatch.unschedule(&due);
    }
    let is_durable = is_queued
        && shard.settled(core.host(), TIMEOUT).await
        && shard.store.stats().fences == fences;
    is_durable.then_some(()).ok_or(RowError::Unavailable)
}

/// The ID and seq of every stored copy of the sorted `ids`, or of all hooks if that is `None`. It scans the shard,
/// because a replay can store an ID twice and the index by ID has only one copy.
pub async fn copies(
    host: &dyn Host,
    shard: &Shard<NodeDisk>,
    ids: Option<&[HookId]>,
) -> Vec<(HookId, Seq)> {
    let (mut found, mut from) = (Vec::new(), Some(0));
    while let Some(mut at) = from.take() {
        {
            let state = shard.store.state();
            for _ in 0..SLICE_HOOKS {
                match state.next_hook(at) {
                    Ok(None) => return found,
                    Err(next) => at = next,
                    Ok(Some(slot)) => {
                        at = slot.0 + 1;
                        let hook = state
                            .hook(slot)
                            .filter(|hook| ids.is_none_or(|ids| element_id::covers(ids, hook.id)));
                        found.extend(hook.map(|hook| (hook.id, hook.seq)));
                    }
                }
            }
        }
        from = Some(at);
        host.yield_now().await;
    }
    found
}
