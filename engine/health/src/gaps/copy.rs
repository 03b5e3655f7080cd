//! Copies the node's record of gaps into shard 0 before each backup, so that it outlives the host. Runs on that shard's
//! core.
//!
//! A *gap* is a period in which an event may not have been stored. The record is normally kept in `uptime.json`, which
//! is in no backup. A failed copy must not stop a backup, so it only leaves a row that marks the copy as incomplete.

use std::collections::BTreeSet;
use std::time::Duration;

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_routing::yield_if_due;
use ankusa_runtime::gaps::Record;
use ankusa_wal::{Disk, Host, State};
use futures_lite::FutureExt;
use serde_json::json;

/// The timeouts for writing the copy, and for marking it as incomplete. A store that cannot write delays a backup
/// or a stop by at most their sum.
const TIMEOUT: Duration = Duration::from_secs(2);
const MARK_TIMEOUT: Duration = Duration::from_millis(500);
const BATCH_BYTES: usize = 32 << 10;

/// Reads the copy. `None` if the shard has none, or if the first attempt to write one did not complete.
pub(crate) fn read(state: &State) -> Option<Record> {
    let rows = state.table(table::GAPS);
    rows.get(b"node")?;
    let mut record = Record::default();
    for (_, value) in rows.iter() {
        record.load(serde_json::from_slice(value).ok()?);
    }
    Some(record)
}

/// Writes the rows that have changed, if this shard holds the copy.
pub async fn write<D: Disk>(core: &Core, shard: &Shard<D>) {
    // Until the node serves, it may not have loaded the stored copy, which a write would then replace.
    if shard.id.0 != 0 || !core.is_serving() || !core.config().backup.enabled {
        return;
    }
    super::flush(core);
    let record = core.gaps().record().clone();
    let late = async |timeout| {
        core.host().sleep(timeout).await;
        Err(RowError::Unavailable)
    };
    if let Err(error) = write_changes(core.host(), shard, record)
        .or(late(TIMEOUT))
        .await
    {
        tracing::warn!(%error, "this backup may lack the newest gaps of `ankusa report`; hooks are not affected");
        // This row marks the copy as incomplete: a reader treats the gaps before `kept_since_ms` as unknown. The next
        // complete copy deletes the row.
        let mut batch = Batch::default();
        batch.put(
            table::GAPS,
            "incomplete",
            json!({ "kept_since_ms": core.host().wall_ms() }).to_string(),
        );
        let mark = async { shard.commit.write_rows(batch).await.map(drop) };
        let _ = mark.or(late(MARK_TIMEOUT)).await;
    }
}

async fn write_changes<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    record: Record,
) -> Result<(), RowError> {
    let mut batch = Batch::default();
    let mut keys = BTreeSet::new();
    for (key, part) in record.into_parts() {
        let value = json!(part).to_string();
        if shard.store.state().table(table::GAPS).get(key.as_bytes()) != Some(value.as_bytes()) {
            batch.put(table::GAPS, &key, value);
        }
        keys.insert(key.into_bytes());
        if batch.bytes() >= BATCH_BYTES {
            shard.commit.write_rows(std::mem::take(&mut batch)).await?;
        }
        yield_if_due(host).await;
    }
    for (key, _) in shard.store.state().table(table::GAPS).iter() {
        if !keys.contains(key) && batch.bytes() < BATCH_BYTES {
            batch.delete(table::GAPS, key);
        }
    }
    if batch.bytes() > 0 {
        shard.commit.write_rows(batch).await?;
    }
    Ok(())
}
