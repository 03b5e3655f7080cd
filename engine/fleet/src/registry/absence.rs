//! Records when this node last served, so that it can tell at startup whether it was stopped for a long time.
//!
//! After a rescue, the rescuer keeps checking the intake log for new hooks of the absent node. When [`WATCH_MS`] has
//! passed, it *retires* the node, which removes it from the fleet. A node that may have been retired must therefore
//! check the backup store before it acknowledges a hook. The functions block.

use std::io;
use std::path::{Path, PathBuf};

const HOUR_MS: u64 = 3_600_000;
/// How long a rescuer checks the intake log for new hooks of a rescued node, before it retires that node.
pub(crate) const WATCH_MS: u64 = 48 * HOUR_MS;
/// A node that was stopped for longer may have been retired. The difference to [`WATCH_MS`] allows for wrong clocks.
const STOPPED_MS_MAX: u64 = 24 * HOUR_MS;

/// The file with the time at which the node last served. It is updated once an hour.
fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("served-at")
}

fn read(data_dir: &Path) -> Option<u64> {
    std::fs::read_to_string(file(data_dir)).ok()?.parse().ok()
}

/// Records that the node is serving. If a crash loses the update, the earlier time remains, which only makes the
/// absence seem longer.
pub(super) fn note_serving(data_dir: &Path, now_ms: u64) -> io::Result<()> {
    if read(data_dir).is_some_and(|at_ms| at_ms.abs_diff(now_ms) < HOUR_MS) {
        return Ok(());
    }
    let temporary = file(data_dir).with_extension("new");
    std::fs::write(&temporary, now_ms.to_string())?;
    ankusa_wal::disk::flush::sync_data(&std::fs::File::open(&temporary)?)?;
    std::fs::rename(temporary, file(data_dir))
}

pub(crate) fn was_stopped_long(data_dir: &Path, now_ms: u64) -> bool {
    read(data_dir).is_some_and(|at_ms| now_ms.saturating_sub(at_ms) > STOPPED_MS_MAX)
}
