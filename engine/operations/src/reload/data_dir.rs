//! Explains a change of `node.data_dir`, after which a plain restart leaves the stored hooks behind.

use std::path::{Path, PathBuf};

use ankusa_config::Config;

/// What the operator should do about the directory that [`left_behind`] returns.
pub const NEXT_STEP: &str = "Stop the node, move the old directory to the new path, and start \
    the node. Or change the file back and reload.";

/// The data directory in use, if the last reload found another one in the file.
pub fn left_behind(config: &Config) -> Option<PathBuf> {
    let keys = &config.runtime.pending_restart.keys;
    let dir = &config.node.data_dir;
    (config.has_wal() && keys.iter().any(|key| key == "node.data_dir"))
        .then(|| std::path::absolute(dir).unwrap_or_else(|_| dir.clone()))
}

/// The warning that the hooks stay in `dir`. `counts` has the waiting deliveries, dead letters and quarantined hooks,
/// if they are known.
pub fn message(dir: &Path, counts: Option<[u64; 3]>) -> String {
    let counts = counts.map(|[waiting, dead, quarantined]| {
        format!(" ({waiting} waiting, {dead} dead letters, {quarantined} quarantined)")
    });
    format!(
        "A restart does not move data to the new node.data_dir: the stored hooks{} stay in {}.",
        counts.unwrap_or_default(),
        dir.display()
    )
}
