//! Searches the simulated disks directly, without the store.

use ankusa_wal::disk::sim::{CrashMode, SimDisk};

/// Whether a WAL file would contain this id after a power cut that loses all unflushed data. It reads every
/// WAL file, so call it sparingly.
pub fn holds(disks: &[SimDisk], id: &[u8; 16]) -> bool {
    disks.iter().any(|disk| {
        let image = disk.snapshot().image(&CrashMode::NOTHING);
        let names = image.names();
        names
            .iter()
            .filter(|name| name.ends_with(".wal"))
            .filter_map(|name| image.read(name))
            .any(|content| find(&content, id).is_some())
    })
}

/// The offset of an id in `content`.
pub fn find(content: &[u8], id: &[u8; 16]) -> Option<usize> {
    memchr::memmem::find(content, id)
}
