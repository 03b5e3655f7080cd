//! Finds the backup that an empty data directory would be restored from. Verifies manifests, but not
//! the objects that they list.

use ankusa_backup::Stores;
use ankusa_host_loss::restore::is_damage;
use ankusa_recovery::restore::search::{self, Found};
use ankusa_recovery::restore::{self, Plan};
use ankusa_runtime::text;

use super::{About, Check};

const NAME: &str = "restore";
const PREFIXES_SHOWN: usize = 10;

/// Tries the backups in the order of a restore. Reports the first invalid one and the first valid one.
pub(super) fn check(stores: &Stores, found: Vec<Found>) -> Vec<Check> {
    let candidates = match search::select(found, &stores.names) {
        Ok(found) => search::order(found, &stores.names),
        Err(error) => return vec![Check::failed(NAME, error)],
    };
    if candidates.is_empty() {
        return vec![no_backup(stores)];
    }
    let mut checks = Vec::new();
    for candidate in candidates {
        let folder = stores.list[candidate.store]
            .objects
            .folder(&candidate.prefix);
        let (number, place) = (candidate.number, folder.describe());
        match restore::prepare(&*folder, &stores.key, &candidate.prefix, number) {
            Ok(Plan { manifest, .. }) => {
                let time = text::time(manifest.began_at_ms);
                let detail = format!(
                    "an empty data directory is restored from backup {number} in {place}, taken at {time}"
                );
                checks.push(Check::ok(NAME, detail));
                break;
            }
            Err(error) if !is_damage(&error) => {
                checks.push(Check::failed(NAME, format!("{place}: {error}")));
                break;
            }
            Err(error) if checks.is_empty() => {
                checks.push(Check::failed(
                    NAME,
                    format!("{place}: {error}. Check backup.signing_key"),
                ));
            }
            Err(_) => {}
        }
    }
    checks
}

/// Lists the other nodes in the stores, so that a mistyped name is easy to see.
fn no_backup(stores: &Stores) -> Check {
    let node = &stores.names.prefix;
    let mut detail = format!(
        "node {node} has no backup, so an empty data directory starts as a new store. If this host \
         replaces another, check intake.node_id, node.name and backup.store"
    );
    let prefixes = stores
        .list
        .iter()
        .flat_map(|store| store.objects.nodes().unwrap_or_default());
    let mut others: Vec<_> = prefixes
        .filter(|prefix| prefix != node && ankusa_fleet::is_node_id(prefix))
        .collect();
    others.sort();
    others.dedup();
    others.truncate(PREFIXES_SHOWN);
    if !others.is_empty() {
        detail += &format!(". Other nodes in the store: {}", others.join(", "));
    }
    Check::warning(NAME, detail).about(About::NewNode {
        other_nodes: others,
    })
}
