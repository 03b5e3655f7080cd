//! Fits the provider's largest body to the host.

use ankusa_config::fit::Volume;
use ankusa_config::{memory, providers};

use super::{InitArgs, SourceArgs};
use crate::service::HOME;

/// A service has room for this body, which is GitHub's, so that `source add` rarely needs a restart.
const COMMON_BODY_MIB: u64 = 25;
/// What the headers add to a body.
const HEAD_MIB: u64 = 1;
/// What a record must have beyond the body.
const ENVELOPE_BYTES: u64 = 65_536;
const DEFAULT_BODY_BYTES: u64 = 8_000_000;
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
            (volume.segment_bytes(self.cores.into()) >> 20).clamp(min, max)
        })
    }

    /// The largest body for which the new node has room.
    fn room_bytes(&self) -> u64 {
        room(self.segment_mib() << 20, self.dual.max_record_bytes)
    }

    /// `intake.max_record_bytes`, unless it keeps its default.
    pub(super) fn record_bytes(&self) -> Option<u64> {
        let body_bytes = self.options.body_bytes(self.room_bytes());
        let usual = (self.dual.has_broker() && (self.system.system || body_bytes.is_some()))
            .then(|| body_bytes.unwrap_or(0).max(COMMON_BODY_MIB << 20) + (HEAD_MIB << 20));
        self.dual.max_record_bytes.or(usual)
    }

    /// `http.max_body_bytes`, if the records have no room for its default.
    pub(super) fn lowered_body_bytes(&self) -> Option<u64> {
        Some(self.dual.max_record_bytes? - ENVELOPE_BYTES)
            .filter(|bytes| *bytes < DEFAULT_BODY_BYTES)
    }

    /// What the operator and the consumer must know.
    pub(super) fn notes(&self) -> String {
        let of_limit = self.lowered_body_bytes().map(|bytes| {
            format!("\nA hook with a body above {bytes} bytes gets 413, also at sources that you add later.\n")
        });
        of_limit.unwrap_or_default() + &self.options.notes(self.room_bytes(), false)
    }
}

fn room(segment_bytes: u64, record_bytes: Option<u64>) -> u64 {
    let rounded = |bytes: u64| (bytes >> 20).saturating_sub(HEAD_MIB) << 20;
    // A small record has no whole mebibyte to spare.
    let in_record = |bytes: u64| {
        rounded(bytes).max(bytes.saturating_sub(ENVELOPE_BYTES).min(DEFAULT_BODY_BYTES))
    };
    rounded(segment_bytes)
        .max(1 << 20)
        .min(record_bytes.map_or(u64::MAX, in_record))
}

/// The size in MiB, if that is exact.
fn whole_mib(bytes: u64) -> Option<u64> {
    bytes.is_multiple_of(1 << 20).then_some(bytes >> 20)
}

impl SourceArgs {
    /// The body limit of the preset, if it has one.
    fn body_bytes(&self, room_bytes: u64) -> Option<u64> {
        Some((providers::body_mib(self.provider())? << 20).min(room_bytes))
    }

    pub(super) fn size_note(&self, room_bytes: u64) -> String {
        let room =
            whole_mib(room_bytes).map_or(format!("{room_bytes} bytes"), |mib| format!("{mib} MiB"));
        let too_large = providers::body_mib(self.provider()).filter(|mib| mib << 20 > room_bytes);
        too_large.map_or_else(String::new, |mib| format!(
            "\nThis provider can send {mib} MiB, but the node has room for {room}: a larger request gets 413.\n\
             With enough disk space and memory, set the source's max_body_bytes to {mib}MiB and wal.segment_bytes\n\
             to {}MiB, in dual mode also intake.max_record_bytes and the brokers' limit, and restart the node.\n",
            mib + HEAD_MIB
        ))
    }
}
