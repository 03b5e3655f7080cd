//! Optional features of a node, as changes of its settings.

use anyhow::Result;
use serde_json::json;

use super::rig::{SINK_SECRET, Setup};

/// A round waits for its last object, so the default interval is too long.
pub(crate) const ARCHIVE_ROLL_MS: u64 = 1_000;

/// Adds an archive in a directory.
pub(super) fn enable_archive(setup: &mut Setup) {
    let store = json!({ "type": "local", "root": setup.plan.dir.join("archive") });
    setup.config["archive"] =
        json!({ "enabled": true, "roll_ms": ARCHIVE_ROLL_MS, "store": store });
}

/// Sets `dual` mode, with the intake log and the backups in a directory.
pub(super) fn enable_log_in_directory(setup: &mut Setup) -> Result<()> {
    let root = setup.plan.dir.join("bucket");
    std::fs::create_dir_all(&root)?;
    let mode = ("ANKUSA_WAL_TYPE".into(), "dual".into());
    setup.plan.env.push(mode);
    setup.config["intake"] = json!({ "type": "bucket", "node_id": "bench" });
    setup.config["backup"] = json!({
        "enabled": true, "max_age_ms": "1h", "signing_key": SINK_SECRET, "store": { "type": "local", "root": root },
    });
    Ok(())
}
