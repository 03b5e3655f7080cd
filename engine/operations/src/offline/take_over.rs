//! The steps that `ankusa take-over` adds to a recovery.

use ankusa_config::Config;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_fleet::host_loss::log_trim::first_needed;
use ankusa_fleet::host_loss::recovery::ShardRecovery;
use ankusa_fleet::host_loss::takeover::Survey;
use ankusa_fleet::rescue::BackupHooks;
use ankusa_recovery::Stamp;
use ankusa_recovery::boot::History;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::{Disk, ShardId};

use super::error::RecoverError;
use super::from_backup;

/// Copies the hooks of the other node's newest backup, which the intake log may no longer have, and notes in
/// `history` which records that replaces. `target` prepares the shard with the given index.
pub(super) async fn copy_backup<D: Disk>(
    config: &Config,
    facts: &StoreFacts,
    history: &mut History,
    target: impl Fn(usize) -> ShardRecovery<D>,
) -> Result<(), RecoverError> {
    let log = facts.intake_log.clone().unwrap_or_default();
    // A node that still runs can take another backup between two shards.
    let mut positions = Vec::new();
    for shard in 0..u16::MAX {
        let hooks = BackupHooks::open(config, facts, ShardId(shard));
        let Some(mut hooks) = hooks.map_err(RecoverError::OtherBackup)? else {
            break;
        };
        from_backup::apply(&mut hooks, &target(usize::from(shard % facts.shards)), &[]).await?;
        positions.push(match hooks.is_complete {
            true => first_needed(&hooks.manifest, &log),
            false => 0,
        });
    }
    if let Some((partition, below)) = facts.intake_partition.zip(positions.into_iter().min()) {
        history.rescued.push((log, partition, below));
    }
    Ok(())
}

/// Raises the store's incarnation above the owner's, which supersedes that one's store permanently.
pub(super) async fn outrank(keeper: &HomeKeeper, survey: &Survey) -> Result<(), RecoverError> {
    let highest = survey.owner_incarnation().max(keeper.facts().incarnation);
    let stamp = Stamp {
        incarnation: Some(highest.saturating_add(1)),
        ..Stamp::default()
    };
    Ok(keeper.stamp(stamp).await?)
}
