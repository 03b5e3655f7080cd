//! How long a node may be absent. Its rescuer watches the intake log for [`WATCH_MS`] and then retires
//! it. A node that may have been absent that long must therefore reach the backup store before it
//! acknowledges a hook. Blocking.

use std::io;
use std::path::{Path, PathBuf};

const HOUR_MS: u64 = 3_600_000;
pub(crate) const WATCH_MS: u64 = 48 * HOUR_MS;
/// The difference to [`WATCH_MS`] allows for wrong clocks.
const STOPPED_MS_MAX: u64 = 24 * HOUR_MS;

/// Holds a time, to an hour, at which the node served.
fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("served-at")
}

fn read(data_dir: &Path) -> Option<u64> {
    std::fs::read_to_string(file(data_dir)).ok()?.parse().ok()
}

/// Notes that the node serves. A lost write leaves an earlier time.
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
