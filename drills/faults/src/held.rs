//! Opens a stopped node's store in this process, to tell whether an undelivered hook is late or lost.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::data_dir::{Home, shard_dir};
use ankusa_wal::disk::blocking::{BlockingDisk, block_on};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::RowId;
use ankusa_wal::{Host, ShardId, Store, StoreConfig, TaskClass};
use anyhow::{Context, Result};

use crate::envelope;
use crate::ledger::{MARK, Sent};
use crate::oracle::{Delivered, judge};
use crate::sim::book::Hex;

/// Reads every hook that the store in `dir` still has to deliver. Opening the store starts a new segment.
pub fn held(dir: &Path, segment_bytes: u64) -> Result<Vec<Delivered>> {
    let facts = Home::peek(dir)?;
    let mut held = Vec::new();
    for shard in (0..facts.shards).map(ShardId) {
        let disk = BlockingDisk::open(&shard_dir(dir, shard))?;
        let config = StoreConfig {
            shard,
            store_uuid: facts.uuid.0,
            hash_key: facts.hash_key.0,
            segment_bytes,
            min_free_bytes: 0,
            ..StoreConfig::default()
        };
        block_on(async {
            let (store, _) = Store::open(disk, Rc::new(StillHost), config).await?;
            // Find hooks through their delivery rows, because a hook without one never reaches a sink.
            let seqs: BTreeSet<_> = {
                let state = store.state();
                let rows = (0..state.row_ids_end()).map(|row| state.row(RowId(row)));
                let hooks = rows.filter_map(|row| state.hook(row.slot));
                hooks.map(|hook| hook.seq).collect()
            };
            for seq in seqs {
                let stored = store.read(seq).await?;
                held.push(as_delivered(&stored).context("not an envelope")?);
            }
            anyhow::Ok(())
        })?;
    }
    Ok(held)
}

/// Converts a stored envelope to the delivery that a sink would receive, using only documented formats.
fn as_delivered(stored: &[u8]) -> Option<Delivered> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let hook = envelope::read(stored)?;
    let id = Hex(&hook.id).to_string();
    let mark = hook
        .headers
        .iter()
        .find(|(name, _)| *name == MARK.as_bytes());
    Some(Delivered {
        idempotency_key: match hook.key {
            Some(key) => [hook.tenant, hook.source, key].map(text).join(":"),
            None => id.clone(),
        },
        id,
        body: hook.body.to_vec(),
        content_type: text(hook.content_type),
        mark: mark.map(|(_, value)| text(value)).unwrap_or_default(),
    })
}

/// Describes how many acked but undelivered hooks are still in the store in `dir`, and how many are lost.
pub fn late_or_gone(
    sent: &BTreeMap<u64, Sent>,
    delivered: &[Delivered],
    dir: &Path,
    segment_bytes: u64,
) -> String {
    let missing = judge(sent, delivered, usize::MAX).missing;
    match held(dir, segment_bytes) {
        Ok(held) => {
            let gone = judge(sent, &[delivered, &held].concat(), usize::MAX).missing;
            let late = missing - gone;
            format!("{late} of {missing} are in the store, not delivered yet; {gone} are lost")
        }
        Err(error) => format!("the store does not open: {error:#}"),
    }
}

/// A host with a stopped clock that runs no background tasks. The store is only opened, read and dropped.
struct StillHost;

impl Host for StillHost {
    fn wall_ms(&self) -> u64 {
        1
    }
    fn mono_us(&self) -> u64 {
        1
    }
    fn sleep(&self, _: Duration) -> LocalFuture<()> {
        Box::pin(ready(()))
    }
    fn spawn(&self, _: TaskClass, _: LocalFuture<()>) {}
    fn must_yield(&self) -> bool {
        false
    }
    fn yield_now(&self) -> LocalFuture<()> {
        Box::pin(ready(()))
    }
    fn random(&self) -> u64 {
        // Salts must differ between two uses of a slot.
        use std::hash::{BuildHasher, RandomState};
        RandomState::new().hash_one(0)
    }
}
