//! Permanently discards dead letters of one shard.

use std::time::Duration;

use ankusa_wal::state::{DeadCursor, RowState};
use ankusa_wal::{Delivery, DeliveryState, Disk, Host, Record, State};

use crate::services::redrive::Wanted;
use crate::shard::Shard;

/// How long the rows of one slice may take to be durable.
const PATIENCE: Duration = Duration::from_millis(500);

/// Letters looked at in one turn.
const SLICE: usize = 256;

/// How far one shard got.
pub(crate) struct Done {
    pub(crate) shard: u16,
    pub(crate) purged: u64,
    pub(crate) to: DeadCursor,
}

/// Discards what is wanted of a shard's letters, newest first, until `end_us`.
pub(crate) async fn discard<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    wanted: &Wanted,
    from: DeadCursor,
    end_us: u64,
) -> Result<Done, &'static str> {
    let mut done = Done {
        shard: shard.id.0,
        purged: 0,
        to: from,
    };
    while done.to.0 > 0 && host.mono_us() < end_us {
        let (rows, next) = look(&shard.store.state(), wanted, done.to);
        done.to = next;
        if let Some(&last) = rows.last() {
            done.purged += rows.len() as u64;
            let is_discarded = move |state: &State| {
                let row = state.row_of(last.seq, last.sink);
                !row.is_some_and(|row| matches!(state.row(row).state, RowState::Dead { .. }))
            };
            let records = rows.into_iter().map(Record::Delivery).collect();
            if !shard.write(host, records, is_discarded, PATIENCE).await {
                return Err("store_unavailable");
            }
        }
        host.yield_now().await;
    }
    Ok(done)
}

fn look(state: &State, wanted: &Wanted, from: DeadCursor) -> (Vec<Delivery>, DeadCursor) {
    let (found, next) = state.dead_letters(from, SLICE);
    if found.is_empty() {
        return (Vec::new(), DeadCursor(0));
    }
    let mut rows = Vec::new();
    for row in found.into_iter().map(|row| state.row(row)) {
        let Some(hook) = state.hook(row.slot) else {
            continue;
        };
        // `None`: a repair gave the sink's name up.
        let name = state.names().get(row.sink);
        if name.map_or(wanted.is_all(), |name| wanted.is(name)) {
            rows.push(Delivery {
                seq: hook.seq,
                sink: row.sink,
                attempts: row.attempts,
                due_ms: 0,
                state: DeliveryState::Discarded,
                reason: 0,
            });
        }
    }
    (rows, next)
}
