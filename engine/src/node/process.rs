//! Samples the process's memory and file descriptors from `/proc`. Blocks briefly; runs on the main thread.

use std::fs;

use ankusa_config::memory::resident_bytes;
use ankusa_runtime::metrics::{Metric, Registry};

/// Sets the gauges of the process.
pub(super) fn sample(registry: &Registry) {
    if let Some(bytes) = resident_bytes() {
        registry.node_set(Metric::ProcessResidentMemory, bytes);
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        registry.node_set(Metric::ProcessOpenFds, open.count() as u64);
    }
}
