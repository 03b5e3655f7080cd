//! Fits the provider's largest body to the host.

use super::{InitArgs, SourceArgs};
use crate::cli::service::HOME;
use crate::config::fit::volume::Volume;
use crate::config::{Config, memory, providers};

/// A service has room for this body, which is GitHub's, so that `source add` rarely needs a restart.
const COMMON_BODY_MIB: u64 = 25;
/// What the headers add to a body.
const HEAD_MIB: u64 = 1;
const SEGMENT_MIB_MIN: u64 = 8;
/// A larger body takes at most this part of the memory, because several buffers can hold it.
const MEMORY_DIVISOR: u64 = 12;

impl InitArgs {
    pub(super) fn segment_mib(&self) -> u64 {
        let for_body = |mib: u64| (mib + HEAD_MIB).next_power_of_two();
        let wanted = providers::body_mib(self.options.provider()).unwrap_or(0);
        let fits_memory =
            memory::limit().is_none_or(|limit| wanted << 20 <= limit.bytes / MEMORY_DIVISOR);
        let max = for_body(COMMON_BODY_MIB.max(if fits_memory { wanted } else { 0 }));
        // GitHub does not retry a refused hook.
        let min = match self.system.system || self.options.provider() == "github" {
            true => for_body(COMMON_BODY_MIB),
            false => SEGMENT_MIB_MIN,
        };
        let data_dir = if self.system.system { HOME } else { "data" };
        Volume::inspect(data_dir.as_ref()).map_or(max, |volume| {
            (volume.segment_bytes(2) >> 20).clamp(min, max)
        })
    }

    /// The largest body for which the new node has room.
    pub(super) fn room_mib(&self) -> u64 {
        self.segment_mib() - HEAD_MIB
    }

    /// `intake.max_record_bytes`, unless it keeps its default.
    pub(super) fn record_bytes(&self) -> Option<u64> {
        let body_mib = self.options.body_mib(self.room_mib());
        (self.system.system || body_mib.is_some() || !self.dual.has_broker())
            .then(|| (body_mib.unwrap_or(0).max(COMMON_BODY_MIB) + HEAD_MIB) << 20)
    }
}

/// The largest body for which an existing node has room.
pub(super) fn room_mib(config: &Config) -> u64 {
    let record_bytes = config
        .intake
        .as_ref()
        .map_or(u64::MAX, |intake| intake.max_record_bytes);
    (config.wal.segment_bytes.min(record_bytes) >> 20)
        .saturating_sub(HEAD_MIB)
        .max(1)
}

impl SourceArgs {
    /// `max_body_bytes`, unless it keeps its default.
    pub(super) fn body_mib(&self, room_mib: u64) -> Option<u64> {
        Some(providers::body_mib(self.provider())?.min(room_mib))
    }

    pub(super) fn size_note(&self, room_mib: u64) -> String {
        let too_large = providers::body_mib(self.provider()).filter(|mib| *mib > room_mib);
        too_large.map_or_else(String::new, |mib| format!(
            "\nThis provider can send {mib} MiB, but the node has room for {room_mib} MiB: a larger request gets 413.\n\
             With enough disk space and memory, set the source's max_body_bytes to {mib}MiB and wal.segment_bytes\n\
             to {}MiB, in dual mode also intake.max_record_bytes, and restart the node.\n",
            mib + HEAD_MIB
        ))
    }
}
