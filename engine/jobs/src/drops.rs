//! Stores what the node has dropped by itself, so that `status` shows it for a day, also after a restart.
//!
//! Each shard has at most one row for each cause and subject. Both its key and its value are JSON.
//!
//! A *drop* is a hook that a setting has removed without a delivery, such as `discard_after_ms`. Runs on the shard's
//! core.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_wal::{Disk, Host, State};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// How long `status` shows a drop.
const REPORTED_MS: u64 = 24 * 3_600_000;
const CLEANING_INTERVAL_MS: u64 = 60_000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a `Cause::Mismatched` row is kept. The report needs the row for as long as it keeps the counts of the hour
/// in which the hooks were dropped.
const MISMATCH_KEPT_MS: u64 = 91 * 24 * 3_600_000;
/// Rows that are deleted in one round.
const ROWS_MAX: usize = 256;

/// The setting under which hooks were dropped, and the source or sink that they belonged to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The deliveries to this sink were discarded because of its `discard_after_ms`.
    Discarded(SinkId),
    /// The quarantined hooks of this source expired after `quarantine.retention_days`.
    Expired(SourceId),
    /// Requests to this source were dropped as duplicates, although their body or URL differed from that of the
    /// original. The string is a digest of the source's `dedupe` setting. Only releases up to 0.12.0 stored such rows.
    Mismatched(SourceId, String),
}

/// The hooks that were dropped for one [`Cause`]. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    /// How many were dropped.
    pub hooks: u64,
    /// The start of the period in which the hooks were received.
    pub from_ms: u64,
    /// The end of the period that begins at `from_ms`.
    pub until_ms: u64,
    /// When the last one was dropped.
    pub at_ms: u64,
}

/// The dropped hooks, summed for each cause and subject.
pub type Drops = BTreeMap<Cause, Dropped>;

impl Dropped {
    fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.at_ms) < REPORTED_MS
    }

    fn plus(self, other: Dropped) -> Dropped {
        Dropped {
            hooks: self.hooks.saturating_add(other.hooks),
            from_ms: self.from_ms.min(other.from_ms),
            until_ms: self.until_ms.max(other.until_ms),
            at_ms: self.at_ms.max(other.at_ms),
        }
    }
}

/// Adds up the entries that have the same cause, for example those of several shards.
pub fn sum(parts: impl IntoIterator<Item = (Cause, Dropped)>) -> Drops {
    let mut all = Drops::new();
    for (cause, part) in parts {
        all.entry(cause)
            .and_modify(|sum| *sum = sum.plus(part))
            .or_insert(part);
    }
    all
}

fn key(cause: &Cause) -> String {
    json!(cause).to_string()
}

fn stored(state: &State, cause: &Cause) -> Option<Dropped> {
    serde_json::from_slice(state.table(table::DROPS).get(key(cause).as_bytes())?).ok()
}

/// Adds to the rows of a shard, durably.
pub async fn record<D: Disk>(shard: &Shard<D>, drops: &Drops) -> Result<(), RowError> {
    let mut batch = Batch::default();
    for (cause, new) in drops {
        let old = stored(&shard.store.state(), cause).filter(|old| old.is_recent(new.at_ms));
        let sum = old.map_or(*new, |old| old.plus(*new));
        batch.put(table::DROPS, key(cause), json!(sum).to_string());
    }
    write(shard, batch).await
}

async fn write<D: Disk>(shard: &Shard<D>, batch: Batch) -> Result<(), RowError> {
    if batch.bytes() > 0 {
        shard.commit.write_rows(batch).await?;
    }
    Ok(())
}

fn rows(state: &State) -> impl Iterator<Item = (Cause, Dropped)> {
    let read = |(key, value)| {
        Some((
            serde_json::from_slice(key).ok()?,
            serde_json::from_slice(value).ok()?,
        ))
    };
    state.table(table::DROPS).iter().filter_map(read)
}

/// The drops of the last day in this core's shards.
pub fn of_core(core: &Core) -> Vec<(Cause, Dropped)> {
    let mut all = kept_by(core);
    all.retain(|(_, dropped)| dropped.is_recent(core.host().wall_ms()));
    all
}

/// All stored drops of this core's shards. Unlike [`of_core`], it includes those that are older than a day.
pub fn kept_by(core: &Core) -> Vec<(Cause, Dropped)> {
    let mut all = Vec::new();
    for shard in core.shards().iter() {
        all.extend(rows(&shard.store.state()));
    }
    all
}

/// Deletes the expired rows of a core once a minute, until the core stops. The next round repeats a failed write.
pub async fn maintain(core: Rc<Core>) {
    let mut cleaned_ms = core.host().steady_ms();
    while !core.is_stopping() {
        if core.host().steady_ms() >= cleaned_ms + CLEANING_INTERVAL_MS {
            cleaned_ms = core.host().steady_ms();
            let now_ms = core.host().expiry_ms();
            let shards = core.shards();
            for shard in shards {
                let batch = deletions(&shard.store.state(), now_ms);
                let _ = write(&shard, batch).await;
            }
        }
        core.host().sleep(POLL_INTERVAL).await;
    }
}

fn deletions(state: &State, now_ms: u64) -> Batch {
    let mut batch = Batch::default();
    for (cause, _) in rows(state)
        .filter(|(cause, dropped)| match cause {
            Cause::Mismatched(..) => now_ms.saturating_sub(dropped.at_ms) >= MISMATCH_KEPT_MS,
            _ => !dropped.is_recent(now_ms),
        })
        .take(ROWS_MAX)
    {
        batch.delete(table::DROPS, key(&cause));
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_key_of_a_drop_stores_its_names_as_a_json_array() {
        let discarded = Cause::Discarded(SinkId::owned("t", "s", "out"));
        let expired = Cause::Expired(SourceId::owned("t", "s"));
        for (cause, text) in [
            (discarded, r#"{"discarded":["t","s","out"]}"#),
            (expired, r#"{"expired":["t","s"]}"#),
        ] {
            assert_eq!(key(&cause), text);
            assert_eq!(serde_json::from_str::<Cause>(text).ok(), Some(cause));
        }
    }
}
