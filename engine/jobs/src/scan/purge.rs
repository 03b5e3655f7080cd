//! Permanently discards dead letters of one shard.
//!
//! The scan reads the shard's list of dead letters in *slices*, and makes the purge of each durable before it
//! continues. It stops at a time limit, and returns the cursor at which the caller can continue. Runs on the shard's
//! core.
//!
//! A *mismatch* has the dedupe key of another hook but other content. It may be an event that was never attempted, so a
//! purge takes it only if the operator has named its ID or its status.

use std::time::Duration;

use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::retry::dead_code::{CANCELLED, StatusFilter};
use ankusa_delivery::{End, Ending};
use ankusa_wal::state::{DeadCursor, Hook, Row, RowId, RowState};
use ankusa_wal::{Disk, HookId, Host, State};

use super::dead_letters::DeadFilter;
use crate::decisions::Finder;

/// How long the records of one slice may take to become durable.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);

/// Dead letters examined between two yields.
const SLICE: usize = 256;

/// The deliveries of a purge or a cancellation.
#[derive(Clone)]
pub struct Selection {
    /// The filters by name, time and status.
    pub filter: DeadFilter,
    /// Only these hooks, sorted. Empty: any hook.
    pub ids: Vec<HookId>,
    /// Limits a purge to the dead letters that are decisions: requests whose provider acts on the answer.
    pub only_decisions: bool,
    /// Whether to count the matches without changing them.
    pub dry_run: bool,
}

impl Selection {
    /// Whether `ids` is empty or has `id`. Callers scan rather than look up the IDs, because an archive replay can
    /// store one ID twice.
    pub(super) fn has_id(&self, id: HookId) -> bool {
        self.ids.is_empty() || self.ids.binary_search(&id).is_ok()
    }

    fn names_mismatches(&self) -> bool {
        !self.ids.is_empty() || self.filter.status == Some(StatusFilter::Mismatch)
    }
}

/// The progress of a purge in one shard.
pub struct Done {
    /// The number of the shard that was scanned.
    pub shard: u16,
    /// How many dead letters were discarded, or would be in a dry run.
    pub matched: u64,
    /// How many mismatches pass the filters, and were left out.
    pub mismatches: u64,
    /// The cursor at which to continue. It is 0 at the end of the shard.
    pub to: DeadCursor,
}

/// Discards the selected dead letters, newest first, until `end_us`.
pub async fn discard<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    mut finder: Finder<'_, D>,
    purge: &Selection,
    from: DeadCursor,
    end_us: u64,
) -> Result<Done, &'static str> {
    let mut done = Done {
        shard: shard.id.0,
        matched: 0,
        mismatches: 0,
        to: from,
    };
    while done.to.0 > 0 && host.mono_us() < end_us {
        let (mut letters, next) = select(&shard.store.state(), purge, done.to);
        if purge.only_decisions {
            for (hook, row) in std::mem::take(&mut letters) {
                if finder.is_decision(hook.seq, row.sink).await == Some(true) {
                    letters.push((hook, row));
                }
            }
            letters.retain(|(hook, row)| finder.is_dead(hook.seq, row.sink));
        }
        if !purge.names_mismatches() {
            let is_mismatch =
                |(_, row): &mut (Hook, Row)| matches!(row.state, RowState::Mismatch { .. });
            done.mismatches += letters.extract_if(.., is_mismatch).count() as u64;
        }
        done.to = next;
        done.matched += letters.len() as u64;
        if !purge.dry_run && !write(host, shard, &letters).await {
            return Err("store_unavailable");
        }
        host.yield_now().await;
    }
    Ok(done)
}

/// The selected dead letters of one slice, and the cursor of the next slice.
fn select(state: &State, purge: &Selection, from: DeadCursor) -> (Vec<(Hook, Row)>, DeadCursor) {
    let (rows, next) = state.dead_letters(from, SLICE);
    let selected = |row: RowId| {
        let row = state.row(row);
        let hook = state.hook(row.slot)?;
        (purge.has_id(hook.id) && purge.filter.matches(state, &hook, &row)).then_some((hook, row))
    };
    (rows.into_iter().filter_map(selected).collect(), next)
}

/// Writes the purge. Returns false if it may not be durable.
async fn write<D: Disk>(host: &dyn Host, shard: &Shard<D>, letters: &[(Hook, Row)]) -> bool {
    let Some((last_hook, last_row)) = letters.last() else {
        return true;
    };
    let is_applied = |state: &State| {
        let row = state.row_of(last_hook.seq, last_row.sink);
        !row.is_some_and(|row| state.row(row).state.is_dead_letter())
    };
    let purge = |(hook, row): &(Hook, Row)| {
        // A cancelled delivery or a mismatch (another hook's dedupe key with other content) was not meant to reach the
        // sink any more. Its purge is therefore recorded differently from that of a failed delivery.
        let end = match row.state {
            RowState::Failed { reason, .. } if reason == CANCELLED => End::PurgedCancelled,
            RowState::Mismatch { .. } => End::PurgedCancelled,
            _ => End::Purged,
        };
        shard
            .dispatch
            .end(Ending::delivery(hook.seq, row.sink, row.attempts), end)
    };
    letters.iter().all(purge)
        && shard
            .write(host, Vec::new(), is_applied, WRITE_TIMEOUT)
            .await
}
