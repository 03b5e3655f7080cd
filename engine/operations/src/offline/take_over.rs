//! The steps that `ankusa take-over` adds to a recovery.
//!
//! A take-over moves a node ID from another host's store, the *owner*, to this one. It copies the owner's newest
//! backup, replays the intake log, and then raises this store's *incarnation*: of two stores with the same ID, the one
//! with the lower incarnation is superseded. Runs on the single core of the command.

use ankusa_backup::log_trim::first_needed;
use ankusa_config::Config;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_fleet::rescue::BackupHooks;
use ankusa_host_loss::takeover::Survey;
use ankusa_recovery::Stamp;
use ankusa_recovery::boot::History;
use ankusa_runtime::eprintln;
use ankusa_storage::recover::ShardRecovery;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::{Disk, ShardId};

use super::error::RecoverError;
use super::from_backup;

/// The limit on the attempts of one command.
const ATTEMPTS_MAX: usize = 10;

/// Repeats `attempt` if the other node has deleted records of the intake log that it needed. That node deletes only
/// what a newer backup has, so the next attempt copies that backup and continues from there.
pub(super) fn repeat_while_overtaken<T>(
    mut attempt: impl FnMut() -> Result<T, RecoverError>,
) -> Result<T, RecoverError> {
    let mut log_start = None;
    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            Err(RecoverError::Overtaken { earliest })
                if log_start.replace(earliest) != Some(earliest) =>
            {
                eprintln!(
                    "the other node has trimmed the intake log; continuing from its newer backup"
                );
            }
            result => return result,
        }
    }
    attempt()
}

/// Copies the hooks of the other node's newest backup, which the intake log may no longer have, and notes in `history`
/// the log position below which the records are therefore not needed. `target` prepares the shard with the given index.
pub(super) async fn copy_backup<D: Disk>(
    config: &Config,
    facts: &StoreFacts,
    history: &mut History,
    target: impl Fn(usize) -> ShardRecovery<D>,
) -> Result<(), RecoverError> {
    let log = facts.intake_log.clone().unwrap_or_default();
    // Each shard has its own log position, because a node that still runs can take another backup between two
    // shards.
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

/// Raises this store's incarnation above the owner's, so that the owner's store is superseded permanently.
pub(super) async fn outrank(keeper: &HomeKeeper, survey: &Survey) -> Result<(), RecoverError> {
    let highest = survey.owner_incarnation().max(keeper.facts().incarnation);
    let stamp = Stamp {
        incarnation: Some(highest.saturating_add(1)),
        ..Stamp::default()
    };
    Ok(keeper.stamp(stamp).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each attempt finds the log starting at the next of `starts`, and succeeds if there is none. Returns the
    /// number of attempts, and the error.
    fn attempts(mut starts: impl Iterator<Item = u64>) -> (usize, Option<String>) {
        let mut count = 0;
        let result = repeat_while_overtaken(|| {
            count += 1;
            (starts.next()).map_or(Ok(()), |earliest| Err(RecoverError::Overtaken { earliest }))
        });
        (count, result.err().map(|error| error.to_string()))
    }

    #[test]
    fn an_attempt_is_repeated_while_the_log_moves_and_no_error_advises_a_loss() {
        assert_eq!(attempts(5..8), (4, None));
        for ((count, error), expected) in [
            (attempts(std::iter::repeat(5)), 2),
            (attempts(5..), ATTEMPTS_MAX),
        ] {
            assert_eq!(count, expected);
            assert!(
                error.is_some_and(
                    |text| text.contains("stop its node") && !text.contains("allow-gap")
                )
            );
        }
    }
}
