//! Checks what the existing backups show: whether old signing keys are still needed, and whether
//! another host is still writing them.

use std::error::Error;

use ankusa_backup::{RunInfo, Stores};
use ankusa_config::{Config, Secret};
use ankusa_fleet::inspect::peers_signed_with;
use ankusa_recovery::backup::{CatalogError, Folder, ManifestError, SigningKey, catalog};
use ankusa_runtime::system::System;
use ankusa_runtime::text::duration;
use ankusa_wal::data_dir::Restoring;

use super::Check;

const KEY: &str = "backup.signing_key";
/// Added to two backup intervals for the time that a backup takes.
const RECENT_MARGIN_MS: u64 = 60_000;

/// Stores that cannot be read are reported by the check of the stores.
pub(super) fn check(config: &Config) -> Vec<Check> {
    let has_work =
        !config.backup.old_signing_keys.is_empty() || Restoring::is_vacant(&config.node.data_dir);
    let stores =
        (config.backup.enabled && has_work).then(|| Stores::open(&System::REAL, config, None));
    let Some(Ok(stores)) = stores else {
        return Vec::new();
    };
    let (found, unavailable) = stores.scan();
    let folders: Vec<_> = found
        .iter()
        .map(|found| stores.list[found.store].objects.folder(&found.prefix))
        .collect();
    let mut checks = Vec::new();
    if Restoring::is_vacant(&config.node.data_dir) {
        let mut folders = folders.iter();
        checks.extend(folders.find_map(|folder| other_host(config, &**folder, &stores.key)));
    }
    if unavailable.is_empty() {
        checks.extend(old_keys(config, &folders));
    }
    checks
}

/// Warns if the newest backup is so recent that its node is probably still running.
fn other_host(config: &Config, folder: &dyn Folder, key: &SigningKey) -> Option<Check> {
    let number = *catalog::numbers(folder).ok()?.first()?;
    let manifest = catalog::read(folder, key, number).ok()?;
    let run = RunInfo::read(folder, &manifest);
    let now_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).ok()?;
    let age_ms = now_ms.saturating_sub(manifest.made_at_ms);
    let has_stopped = run.as_ref().is_some_and(|run| run.ended_with(&manifest));
    if has_stopped || age_ms > 2 * config.backup.interval_ms + RECENT_MARGIN_MS {
        return None;
    }
    let name = run.map(|run| format!(" (node.name {})", run.node_name));
    let id_key = match config.intake {
        Some(_) => "intake.node_id",
        None => "node.name",
    };
    let effect = match config.waits_for_owner() {
        true => "This host waits while that one runs",
        false => "Starting this host takes over from it",
    };
    let detail = format!(
        "another host{} made backup {number} of node {} {} ago and may still be running. \
         {effect}. If this is an additional node, give it its own {id_key}",
        name.unwrap_or_default(),
        manifest.node,
        duration(age_ms)
    );
    Some(Check::warning("restore", detail))
}

/// One check for each entry of `backup.signing_key` after the first.
fn old_keys(config: &Config, folders: &[Box<dyn Folder>]) -> Vec<Check> {
    let keys = config.backup.old_signing_keys.iter();
    let check = |(key, entry): (&Secret, usize)| match count_signed(
        folders,
        &SigningKey::new(key.expose()),
    ) {
        Ok(None) => Check::warning(
            KEY,
            format!(
                "cannot tell whether key {entry} is still needed: no backup of this node was \
                 found. Keep the key"
            ),
        ),
        Ok(Some(0)) => unused_here(config, key, entry),
        Ok(Some(count)) => Check::ok(
            KEY,
            format!("key {entry} is still needed; backups signed with it: {count}"),
        ),
        Err(error) => Check::warning(
            KEY,
            format!("cannot tell whether key {entry} is still needed: {error}"),
        ),
    };
    keys.zip(2..).map(check).collect()
}

/// The check for a key that no backup of this node needs. A node that has left cannot run `doctor`.
fn unused_here(config: &Config, key: &Secret, entry: usize) -> Check {
    let peers = match config.sharing.is_shared {
        true => peers_signed_with(config, &SigningKey::new(key.expose())),
        false => Ok(Vec::new()),
    };
    match peers {
        Ok(peers) if peers.is_empty() => Check::warning(
            KEY,
            format!(
                "key {entry} is unused: no backup of this node is signed with it. Remove it \
                 when that is true for every node that shares it"
            ),
        ),
        Ok(peers) => Check::ok(
            KEY,
            format!(
                "key {entry} is still needed to restore or rescue these nodes: {}. If one has \
                 been retired permanently, delete its prefix in the backup store",
                peers.join(", ")
            ),
        ),
        Err(error) => Check::warning(
            KEY,
            format!("cannot tell whether key {entry} is still needed: {error}"),
        ),
    }
}

/// The number of backups signed with `key`, or `None` if there is no backup at all.
fn count_signed(
    folders: &[Box<dyn Folder>],
    key: &SigningKey,
) -> Result<Option<usize>, Box<dyn Error>> {
    let (mut count, mut has_backup) = (0, false);
    for folder in folders {
        for number in catalog::numbers(&**folder)? {
            has_backup = true;
            match catalog::read(&**folder, key, number) {
                Ok(_) => count += 1,
                Err(CatalogError::Manifest {
                    source: ManifestError::Signature,
                    ..
                }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(has_backup.then_some(count))
}
