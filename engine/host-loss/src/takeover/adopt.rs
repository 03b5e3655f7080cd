//! The writes that a serving node makes in its shards when another process has used its node ID.
//!
//! [`store`] *adopts* the hooks that the other process has published to the intake log, so that this node delivers
//! them. It recognizes this process's own records by their writer ID. [`rewind`] lowers each shard's *offset*, the
//! log position up to which it has all records, so that a later recovery reads the other process's records too.
//!
//! Called on core 0. Each shard is written on its own core.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_cores::ask::{self, NoAnswer};
use ankusa_cores::ingest::quarantine_keys;
use ankusa_intake::{AskError, Chunk, Replayed};
use ankusa_recovery::{Applied, PortError};
use ankusa_runtime::erased::ErasedIds;
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::format::envelope::writer_of;
use ankusa_wal::{Host, LogOffset, Outcome, Record, WriterId};

use crate::recovery::mesh::new_part;

/// Timeout of a call to all cores.
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const OFFSET_RECORD_BYTES: usize = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum AdoptError {
    #[error(transparent)]
    Log(#[from] AskError),
    #[error(transparent)]
    Core(#[from] NoAnswer),
    #[error(transparent)]
    Store(#[from] PortError),
    #[error("the record at position {0} needs a newer release")]
    Newer(u64),
}

/// The writer id of each shard of this process.
pub(super) type Writers = BTreeMap<u16, WriterId>;

pub(super) async fn own_writers(core: &Rc<Core>) -> Result<Writers, NoAnswer> {
    let answers = ask::every_core(core, TIMEOUT, |core| {
        Box::pin(async move {
            let shards = core.shards();
            Writers::from_iter(
                shards
                    .iter()
                    .map(|shard| (shard.id.0, shard.store.writer_id())),
            )
        })
    });
    let mut writers = Writers::new();
    for answer in answers.await {
        writers.extend(answer?);
    }
    Ok(writers)
}

/// Durably stores the hooks of `chunk` that this node lacks, and returns their number.
pub(super) async fn store(
    core: &Rc<Core>,
    erased: &Arc<ErasedIds>,
    writers: &Writers,
    chunk: Chunk,
) -> Result<u64, AdoptError> {
    if let Some(newer) = chunk.newer.first() {
        return Err(AdoptError::Newer(newer.position));
    }
    let mut records = chunk.records;
    let keys = quarantine_keys(&core.config());
    records.iter_mut().for_each(|record| keys.open(record));
    records.retain(|record| {
        writer_of(&record.value).is_none_or(|writer| writers.get(&record.shard) != Some(&writer))
    });
    if records.is_empty() {
        return Ok(0);
    }
    let (records, shards) = (
        Arc::<[Replayed]>::from(records),
        writers.len().max(1) as u16,
    );
    let answers = ask::every_core(core, TIMEOUT, {
        let erased = erased.clone();
        move |core| {
            Box::pin(store_on_core(
                core,
                erased.clone(),
                Arc::clone(&records),
                shards,
            ))
        }
    });
    let mut counts = Applied::default();
    for answer in answers.await {
        counts += answer??;
    }
    counts.hold.map_or(Ok(counts.collided), |position| {
        Err(AdoptError::Newer(position))
    })
}

/// Stores the records that belong to this core's shards, and returns the counts. The other process may have more
/// shards, so its shard numbers are taken modulo `shard_count`.
async fn store_on_core(
    core: Rc<Core>,
    erased: Arc<ErasedIds>,
    records: Arc<[Replayed]>,
    shard_count: u16,
) -> Result<Applied, PortError> {
    let mut counts = Applied::default();
    let shards = core.shards();
    for shard in shards {
        let own = records
            .iter()
            .filter(|record| record.shard % shard_count == shard.id.0);
        let own: Vec<Replayed> = own.cloned().collect();
        if !own.is_empty() {
            let part = new_part(&core, &erased, shard.id, StoreOrigin::Existing, false)?;
            counts += part.apply.apply_while_serving(own).await?;
        }
    }
    Ok(counts)
}

/// Lowers the offset of each shard so that it is less than `position`, and retries until that is durable. The caller
/// must first cap the offsets with the intake log's `limit_offset`, or a later commit could raise the offsets again.
pub(super) async fn rewind(core: &Rc<Core>, position: u64) {
    loop {
        let answers = ask::every_core(core, TIMEOUT, move |core| {
            Box::pin(rewind_on_core(core, position))
        });
        if answers.await.iter().all(|answer| *answer == Ok(true)) {
            return;
        }
        core.host().sleep(RETRY_INTERVAL).await;
    }
}

async fn rewind_on_core(core: Rc<Core>, position: u64) -> bool {
    let shards = core.shards();
    let mut is_durable = true;
    for shard in shards {
        let store = shard.store.clone();
        let written =
            shard
                .commit
                .write_group(OFFSET_RECORD_BYTES, OFFSET_RECORD_BYTES, move |group| {
                    let mut row = store.state().meta().offset;
                    row.offset = row.offset.min(position.checked_sub(1).map(LogOffset));
                    group.record(Record::Offset(row));
                });
        is_durable &= written.await == Outcome::Durable;
    }
    is_durable
}
