//! The durable store of one shard, built on an append-only write-ahead log (WAL).
//!
//! A hook stays in the segment to which it was appended, and an in-memory index points at it. Checkpoints
//! shorten startup, and relocation frees old segments. The crate treats tenant and source names as opaque
//! bytes, and knows nothing about HTTP, Kafka or how hooks are delivered.
//!
//! The engine uses [`store`], and `examples/store.rs` is a complete program that does.
//!
//! To learn the internals, read [`ids`] (identifiers), [`host`] and [`disk`] (the interfaces to the runtime
//! and the disk), and [`record`] and [`hook`] (the stored data). Continue with the format, the state, the
//! writer, opening and maintenance.

pub mod ids;

pub mod data_dir;

pub mod host;

pub mod disk;

pub mod record;

pub mod hook;

pub mod config;

pub mod error;

pub mod format;

mod hash_index;

pub mod state;

pub mod checkpoint;

pub(crate) mod slots;

pub(crate) mod writer;

pub mod open;

pub mod generation;

pub mod relocate;

pub mod store;

pub mod offline;

pub mod sim;

pub mod mutations;

pub use config::{StoreConfig, SyncMode};
pub use disk::{Disk, DiskBuf};
pub use error::{CheckpointError, CloseError, Damage, OpenError, ReadError, Refusal};
pub use format::Envelope;
pub use format::row::{KeyedRow, TableId};
pub use hook::{Headers, HookDraft, HookExtra, HookFacts, Verification};
pub use host::{Host, TaskClass};
pub use ids::{HookId, LogOffset, Lsn, SegmentId, Seq, ShardId, SinkNo, WriterId};
pub use record::{
    Counter, DedupeRow, Delivery, DeliveryState, Incarnation, IntakeIdentity, IntakeOffset,
    Location, Record, Resequenced, SinkName, TrailRow, Watermark,
};
pub use state::{State, Table};
pub use store::backup::{BackupMarks, BackupSource, FileSource, SegmentSource};
pub use store::{
    CheckpointReport, HookRoom, OpenReport, Outcome, Pin, Settled, Store, StoreStats, StoredHook,
};
pub use writer::GroupBuilder;

/// The path of [`data_dir`] in release 0.1.0.
#[doc(hidden)]
pub use data_dir as home;

/// Items for the other crates of this workspace. They are not offered and may change at any time.
#[doc(hidden)]
pub mod internal {
    pub use crate::disk::sim::shared_cache::share_cache;
    pub use crate::disk::sys::is_memlock_unlimited;
    pub use crate::disk::write_cache::{WriteCache, flush_error_warning};
    pub use crate::hash_index::{Compact, Index, Tuning};
    pub use crate::open::survey::segment_files;
    pub use crate::state::sink_counts::repeatedly_failed;
    pub use crate::store::empty_frame::{last_record_lsn, write_empty_frame};
    pub use crate::store::read::envelope_of_record;
    pub use crate::store::scrub::{Scrub, ScrubError, ScrubSpace};
    pub use crate::store::sink_names::{free_sink_name, reuse_sink_numbers, sink_has_rows};
    pub use crate::store::space::{ShardSpace, free_finished_segments};
    pub use crate::store::wait::wait_until;

    /// Whether this build has the `mutations` feature.
    pub const HAS_MUTATIONS: bool = cfg!(feature = "mutations");

    /// Why a core cannot use io_uring on this host, or for the files in `dir`. Raises the soft memlock limit
    /// first. `ring_obstacle` says why a core would have no ring of its own.
    pub fn io_uring_obstacle(
        dir: Option<&std::path::Path>,
        ring_obstacle: impl FnOnce() -> Option<String>,
    ) -> Option<String> {
        crate::disk::preflight::io_uring_obstacle(dir, ring_obstacle)
    }

    /// The problems of a data directory that affect both I/O back ends.
    pub fn directory_findings(
        dir: &std::path::Path,
    ) -> std::io::Result<Vec<crate::disk::preflight::Finding>> {
        use crate::disk::preflight::{inspect_directory, judge};
        Ok(judge(&inspect_directory(dir)?, 1))
    }

    /// The names of all mutations in this crate.
    pub fn mutation_names() -> impl Iterator<Item = &'static str> {
        crate::mutations::NAMES
            .into_iter()
            .chain(["ack_before_other_syncs", "failure_ends_delivery"])
    }

    /// Whether the device of an open store has a volatile cache. Each sync then waits for the others that run.
    pub fn has_volatile_cache() -> bool {
        crate::disk::flush::is_volatile()
    }

    /// The total time that completed syncs have waited for other syncs of the store's device.
    pub fn sync_wait_time() -> std::time::Duration {
        crate::disk::flush::waited()
    }

    /// Whether `name` is that of a slot's file.
    pub fn is_slot_file(name: &str) -> bool {
        crate::slots::SlotNo::parse(name).is_some()
    }

    /// The hourly counts of a shard.
    pub mod tally {
        pub use crate::state::tally::*;
    }
    pub use crate::writer::group::{CopyKind, add_copy};

    /// The size of the envelope that `bytes` begins with, if it has the version of this release.
    pub fn envelope_len(bytes: &[u8]) -> Option<usize> {
        crate::format::envelope::stated_len(bytes)
    }

    /// The lower-case hex digits of each byte. Uses no table, so that the compiler handles many bytes per instruction.
    /// Inlined, it would handle them one by one.
    #[inline(never)]
    pub fn hex_pairs<const N: usize>(bytes: &[u8; N]) -> [[u8; 2]; N] {
        let mut pairs = [[0; 2]; N];
        for (pair, byte) in pairs.iter_mut().zip(bytes) {
            let values = u16::from(byte >> 4) | u16::from(byte & 15) << 8;
            let letters = (values + 0x0606) >> 4 & 0x0101;
            *pair = (values + 0x3030 + letters * 39).to_le_bytes();
        }
        pairs
    }
}
