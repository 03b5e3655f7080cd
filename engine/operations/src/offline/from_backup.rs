//! Takes the hooks that a damaged shard lacks from the newest backup, because the intake log may have only
//! later ones.
//!
//! This runs before the replay of the log, which clears the record of the damage. An interrupted run
//! therefore reads the backup again.

use ankusa_commit::rows;
use ankusa_fleet::rescue::BackupHooks;
use ankusa_recovery::apply::{Batch, is_present};
use ankusa_storage::recover::ShardRecovery;
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Disk, Seq, TableId};

use super::error::RecoverError;

const BATCH_BYTES: usize = 1 << 20;

/// Stores the hooks of the backup that the shard lacks, and returns their sequence numbers. `damaged` has the
/// sorted sequence numbers of the hooks that the shard lists but cannot read.
pub(super) async fn apply<D: Disk>(
    hooks: &mut BackupHooks,
    target: &ShardRecovery<D>,
    damaged: &[Seq],
) -> Result<SeqSet, RecoverError> {
    let store = &target.shard.store;
    let mut recovered = SeqSet::new();
    let mut batch = Batch::default();
    let mut bytes = 0;
    while let Some(hook) = hooks.read_next()? {
        let record = hook.record;
        if is_present(&store.state(), &record, damaged) {
            continue;
        }
        let seq = Seq(record.seq);
        recovered.insert(seq);
        // IMPORTANT: a quarantined hook must go back into quarantine, because applying its record would deliver it.
        // A hook in `damaged` is the exception, since its record only replaces the unreadable bytes.
        if let Some(entry) = hook
            .quarantine
            .filter(|_| damaged.binary_search(&seq).is_err())
        {
            if store
                .state()
                .table(TableId::QUARANTINE)
                .get(&record.id)
                .is_none()
            {
                let mut rows = rows::Batch::default();
                rows.quarantine(record.value.to_vec(), &entry);
                target.shard.commit.write_rows(rows).await?;
            }
            continue;
        }
        bytes += record.value.len();
        batch.records.push(record);
        if bytes >= BATCH_BYTES {
            let next = Batch {
                turn: batch.turn + 1,
                ..Batch::default()
            };
            target
                .apply
                .apply(std::mem::replace(&mut batch, next))
                .await?;
            bytes = 0;
        }
    }
    if !batch.records.is_empty() {
        target.apply.apply(batch).await?;
    }
    Ok(recovered)
}
