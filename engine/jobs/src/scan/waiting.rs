//! Finds the oldest waiting deliveries of one shard.
//!
//! The store has no index by age, so the scan visits every hook, and keeps only the oldest matches so far. Runs on the
//! shard's core.

use std::collections::BTreeMap;
use std::time::Duration;

use ankusa_cores::shard::Shard;
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, HookId, Host, Seq, SinkNo};

use super::dead_letters::received_ms;
use crate::replay::Wanted;

/// The time limit of a scan. Scanning millions of hooks on a busy shard can take longer.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Hooks and rows examined between yields. The last hook's rows may exceed this.
const SLICE: usize = 1024;

/// A pending delivery.
pub struct Waiting {
    /// The id of the hook, which also gives its time of receipt.
    pub id: HookId,
    /// The hook's sequence number in its shard.
    pub seq: Seq,
    /// The shard's number for the sink.
    pub sink: SinkNo,
    /// The number of attempts that have been made.
    pub attempts: u16,
    /// When the next attempt is due, in milliseconds since 1970.
    pub due_ms: u64,
}

/// The pending deliveries of one shard, ordered by the receive time of their hooks.
pub type Oldest = BTreeMap<(u64, u32), Waiting>;

/// Finds the `limit` oldest waiting deliveries to the `wanted` sinks. After [`TIMEOUT`], it returns those found so far.
pub async fn oldest<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    wanted: &Wanted,
    limit: usize,
) -> Oldest {
    let mut oldest = Oldest::new();
    let end_us = host.mono_us() + TIMEOUT.as_micros() as u64;
    let mut from = Some(0);
    // Stop at the time limit, because the caller has stopped waiting by then.
    while let Some(at) = from.filter(|_| host.mono_us() < end_us) {
        from = scan_batch(shard, wanted, limit, at, &mut oldest);
        host.yield_now().await;
    }
    oldest
}

/// Scans one batch. Returns the slot at which to continue, or `None` at the end.
fn scan_batch<D: Disk>(
    shard: &Shard<D>,
    wanted: &Wanted,
    limit: usize,
    mut from: u32,
    oldest: &mut Oldest,
) -> Option<u32> {
    let state = shard.store.state();
    let mut scanned = 0;
    while scanned < SLICE {
        let slot = match state.next_hook(from) {
            Ok(Some(slot)) => slot,
            Ok(None) => return None,
            Err(next) => return Some(next),
        };
        from = slot.0 + 1;
        scanned += 1;
        let Some(hook) = state.hook(slot) else {
            continue;
        };
        let received_ms = received_ms(&hook.id.0);
        let is_younger = |(last, _): (&(u64, u32), _)| last.0 <= received_ms;
        if oldest.len() >= limit && oldest.last_key_value().is_some_and(is_younger) {
            continue;
        }
        for row_id in state.rows(slot) {
            scanned += 1;
            let row = state.row(row_id);
            let RowState::Due { due_ms } = row.state else {
                continue;
            };
            let name = state.names().get(row.sink);
            if !name.map_or(wanted.is_all(), |name| wanted.is(name)) {
                continue;
            }
            let waiting = Waiting {
                id: hook.id,
                seq: hook.seq,
                sink: row.sink,
                attempts: row.attempts,
                due_ms,
            };
            oldest.insert((received_ms, row_id.0), waiting);
        }
        while oldest.len() > limit {
            oldest.pop_last();
        }
    }
    Some(from)
}
