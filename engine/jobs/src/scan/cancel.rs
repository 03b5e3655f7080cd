//! Turns the selected waiting deliveries of one shard into dead letters.
//!
//! The scan visits the shard's hook slots in *slices*, and makes the cancellations of each durable before it continues.
//! It stops at a time limit, and returns the slot at which the caller can continue. Runs on the shard's core.

use std::time::Duration;

use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::Cancelled;
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, Host, State};

use super::dead_letters::received_ms;
use super::purge::Selection;
use super::waiting::Waiting;

/// Hooks and rows examined between two yields. The last hook's rows may exceed this.
const SLICE: usize = 1024;
/// The most deliveries that a dry run lists.
pub const EXAMPLES_MAX: usize = 20;
/// How long the records of one slice may take to become durable.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a slice waits for deliveries that cannot be cancelled yet.
const BUSY_US: u64 = 2_000_000;
const BUSY_INTERVAL: Duration = Duration::from_millis(10);

/// A cancellation is incomplete, and must be repeated.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum CancelError {
    /// The dispatcher could not cancel some deliveries within the time limit.
    #[error("the node has not scheduled all of these deliveries yet; repeat the request")]
    Busy,
    /// The shard did not confirm in time that the cancellations are durable.
    #[error("the cancellation may not be stored; repeat the request")]
    NotDurable,
}

/// What one call of [`run`] has found and done.
#[derive(Default)]
pub struct Progress {
    /// The number of waiting deliveries that the selection matches.
    pub matched: u64,
    /// How many of them have become dead letters at once.
    pub cancelled: u64,
    /// How many of them have an attempt in flight, and are cancelled only after it.
    pub running: u64,
    /// The time of receipt of the newest matching hook.
    pub newest_ms: Option<u64>,
    /// In a dry run, the first matches, up to [`EXAMPLES_MAX`].
    pub examples: Vec<Waiting>,
    /// The hook slot at which to continue. `None` if the scan is complete.
    pub next: Option<u32>,
}

/// Cancels the selected deliveries, from the hook slot `from` until the monotonic time `end_us`. Does nothing if `from`
/// is `None`.
pub async fn run<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    selection: &Selection,
    from: Option<u32>,
    end_us: u64,
) -> Result<Progress, CancelError> {
    let mut progress = Progress {
        next: from,
        ..Progress::default()
    };
    while let Some(from) = progress.next.filter(|_| host.mono_us() < end_us) {
        let mut found = Vec::new();
        progress.next = select(&shard.store.state(), selection, from, &mut found);
        progress.matched += found.len() as u64;
        let newest_ms = found.iter().map(|one| received_ms(&one.id.0)).max();
        progress.newest_ms = progress.newest_ms.max(newest_ms);
        if selection.dry_run {
            progress.examples.append(&mut found);
            progress.examples.truncate(EXAMPLES_MAX);
        } else {
            cancel(host, shard, found, &mut progress).await?;
        }
        host.yield_now().await;
    }
    Ok(progress)
}

/// Finds the selected deliveries of one slice. Returns the slot of the next slice.
fn select(
    state: &State,
    selection: &Selection,
    mut from: u32,
    found: &mut Vec<Waiting>,
) -> Option<u32> {
    let mut scanned = 0;
    while scanned < SLICE {
        let slot = match state.next_hook(from) {
            Ok(slot) => slot?,
            Err(next) => return Some(next),
        };
        from = slot.0 + 1;
        scanned += 1;
        let hook = state.hook(slot);
        let Some(hook) = hook.filter(|hook| hook.is_durable && selection.has_id(hook.id)) else {
            continue;
        };
        for row in state.rows(slot).map(|row| state.row(row)) {
            scanned += 1;
            if let RowState::Due { due_ms } = row.state
                && selection.filter.has_hook_and_sink(state, &hook, &row)
            {
                found.push(Waiting {
                    id: hook.id,
                    seq: hook.seq,
                    sink: row.sink,
                    attempts: row.attempts,
                    due_ms,
                });
            }
        }
    }
    Some(from)
}

async fn cancel<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    mut pending: Vec<Waiting>,
    progress: &mut Progress,
) -> Result<(), CancelError> {
    let end_us = host.mono_us() + BUSY_US;
    while !pending.is_empty() {
        if host.mono_us() >= end_us {
            return Err(CancelError::Busy);
        }
        for one in std::mem::take(&mut pending) {
            match shard.dispatch.cancel(one.seq, one.sink) {
                Cancelled::Now => progress.cancelled += 1,
                Cancelled::AfterAttempt => progress.running += 1,
                Cancelled::NotYet => pending.push(one),
                Cancelled::AlreadyEnded => {}
            }
        }
        let is_applied = |state: &State| shard.dispatch.are_cancellations_applied(state);
        if !shard
            .write(host, Vec::new(), is_applied, WRITE_TIMEOUT)
            .await
        {
            return Err(CancelError::NotDurable);
        }
        if !pending.is_empty() {
            host.sleep(BUSY_INTERVAL).await;
        }
    }
    Ok(())
}
