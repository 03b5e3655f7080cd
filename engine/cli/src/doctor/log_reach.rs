//! Checks that the intake log reaches back to the backup that a replacement host would restore.

use ankusa_backup::Stores;
use ankusa_config::{Config, IntakeType};
use ankusa_cores::log::{Adapter, Topic};
use ankusa_intake::{AskError, Bounds};
use ankusa_recovery::backup::Manifest;
use ankusa_recovery::boot::{LogIdentity, log_identity};
use ankusa_recovery::restore::{self, search};
use ankusa_runtime::system::System;
use ankusa_runtime::text;
use ankusa_wal::data_dir::{Restoring, StoreOrigin};
use futures_lite::future::block_on;

use super::Check;

const NAME: &str = "log since backup";

/// Other checks report a store or a log that cannot be read, and a node without a backup.
pub(super) fn check(config: &Config) -> Vec<Check> {
    compare(config).into_iter().collect()
}

fn compare(config: &Config) -> Option<Check> {
    let intake = config
        .intake
        .as_ref()
        .filter(|intake| intake.kind != IntakeType::Memory)?;
    let manifest = newest_backup(config)?;
    // A backup from disk mode has no position in the log.
    let partition = manifest.store.intake_partition?;
    let (topic, adapter) = (
        Topic::of(config, intake),
        Adapter::open(config, intake).ok()?,
    );
    let identity = match adapter.bucket().map(|log| log.prefix().identity()) {
        // `verify` would create a missing log.
        Some(Ok(identity)) => identity.unwrap_or_else(|| "none".into()),
        Some(Err(error)) => return Some(Check::warning(NAME, error)),
        None => {
            block_on(adapter.log().verify(topic.expected))
                .ok()?
                .identity
        }
    };
    let backup = format!(
        "backup {} of {}",
        manifest.number,
        text::time(manifest.began_at_ms)
    );
    let name = &topic.name;
    let is_replacement = Restoring::is_vacant(&config.node.data_dir);
    let bounds = match block_on(adapter.log().bounds(partition)) {
        Ok(bounds) => bounds,
        Err(AskError::NotFound(_)) => {
            let detail =
                format!("{backup} refers to partition {partition}, which {name} does not have");
            return Some(match is_replacement {
                true => Check::failed(NAME, detail),
                false => Check::warning(NAME, detail + ". The node chooses another when it starts"),
            });
        }
        Err(error) => return Some(Check::failed(NAME, error)),
    };
    let advice = match is_replacement {
        true => "See docs/operate/host-loss.md before you start this node",
        false => "Run `ankusa backup now` while the node serves",
    };
    let advice = config.in_commands(advice);
    let wanted = manifest.offset().map_or(0, |offset| offset + 1);
    let Bounds { earliest, head } = bounds;
    let highest = manifest
        .shards
        .iter()
        .filter_map(|shard| shard.offset)
        .max();
    let known = manifest.store.intake_log.as_deref();
    let found = log_identity(
        known,
        &identity,
        highest,
        head,
        StoreOrigin::Restored,
        false,
    );
    Some(if found == LogIdentity::Refuse {
        let detail = format!(
            "{name} is not the log of {backup}, or has lost records, so a restore would stop with \
             intake_recreated. Check the intake settings. {advice}"
        );
        // A node that has its store moves to another log by republishing its hooks.
        match is_replacement {
            true => Check::failed(NAME, detail),
            false => Check::warning(NAME, detail),
        }
    } else if earliest > wanted {
        Check::failed(
            NAME,
            format!(
                "{backup} needs position {wanted}, but {name} starts at {earliest}, so a restore would \
                 stop with intake_truncated. Check the retention. {advice}"
            ),
        )
    } else {
        Check::ok(
            NAME,
            format!(
                "{name} reaches back to {backup}: it starts at position {earliest}, and recovery at {wanted}"
            ),
        )
    })
}

/// The first backup in the order of a restore whose manifest is valid.
fn newest_backup(config: &Config) -> Option<Manifest> {
    let stores = Stores::open(&System::REAL, config, None).ok()?;
    let found = search::select(stores.scan().0, &stores.names).ok()?;
    search::order(found, &stores.names)
        .into_iter()
        .find_map(|candidate| {
            let folder = stores.list[candidate.store]
                .objects
                .folder(&candidate.prefix);
            let plan = restore::prepare(&*folder, &stores.key, &candidate.prefix, candidate.number);
            plan.ok().map(|plan| plan.manifest)
        })
}
