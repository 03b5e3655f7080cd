//! Deletes quarantined hooks from a shard, for a purge, an expiry or an erasure. Runs on the shard's core.

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_delivery::{End, Ending};
use ankusa_runtime::names::SourceId;
use ankusa_wal::state::tally;
use ankusa_wal::{Disk, HookId, State};

use crate::Core;
use crate::ingest::{EXPIRED_STRAY, Entry, Usage};
use crate::shard::Shard;

/// Rows that are deleted in one write.
const SLICE_ROWS: usize = 512;

/// The stored size of a quarantined hook, if the shard has it.
pub fn quarantined_bytes(state: &State, id: HookId) -> Option<u64> {
    state.table(table::QUARANTINE).get(&id.0)?;
    let location = state.quarantined(id).and_then(|seq| state.location(seq));
    Some(location.map_or(0, |location| location.len.into()))
}

/// Permanently deletes those of the hooks that the shard has, and returns their number and size.
pub async fn delete_quarantined<D: Disk>(
    core: &Core,
    shard: &Shard<D>,
    ids: &[HookId],
    end: End,
) -> Result<Usage, RowError> {
    let mut deleted = Usage::default();
    for ids in ids.chunks(SLICE_ROWS) {
        let (mut batch, mut rows) = (Batch::default(), Vec::new());
        for &id in ids {
            let state = shard.store.state();
            if let Some(bytes) = quarantined_bytes(&state, id) {
                rows.extend(
                    state
                        .table(table::QUARANTINE)
                        .get(&id.0)
                        .map(|row| (id, row.to_vec(), bytes)),
                );
                batch.delete(table::QUARANTINE, id.0);
                deleted.hooks += 1;
                deleted.bytes += bytes;
            }
        }
        if rows.is_empty() {
            continue;
        }
        shard.commit.write_rows(batch).await?;
        for (id, row, bytes) in rows {
            let Entry {
                tenant,
                source,
                size,
                is_stray,
                ..
            } = Entry::read(&id.0, &row);
            if let Some(quarantine) = core.quarantine() {
                quarantine.free(SourceId::lossy(tenant, source), bytes);
            }
            if is_stray && matches!(end, End::Expired) {
                let owner = tally::Owner::Source(tenant, source);
                tally::add(
                    &mut shard.store.state_mut(),
                    owner,
                    tally::hour_of(id),
                    EXPIRED_STRAY,
                );
            }
            let ending = Ending::Hook {
                id,
                tenant,
                source,
                dedupe_key: &[],
                body_bytes: size as u32,
            };
            shard.dispatch.end(ending, end);
        }
    }
    Ok(deleted)
}
