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

pub mod hash_index;

pub mod state;

pub mod checkpoint;

pub(crate) mod slots;

pub(crate) mod writer;

pub mod open;

pub mod generation;

pub mod relocate;

pub mod store;

pub mod offline;

pub mod replay_mark;
pub mod sim;
pub mod simple_host;

pub mod mutations;

pub use config::{StoreConfig, SyncMode};
pub use disk::{Disk, DiskBuf};
pub use error::{CheckpointError, CloseError, Damage, DamageKind, OpenError, ReadError, Refusal};
pub use format::Envelope;
pub use format::row::{KeyedRow, TableId};
pub use hook::{Headers, HookDraft, HookExtra, HookFacts, Verification};
pub use host::{Host, TaskClass};
pub use ids::{HookId, LogOffset, Lsn, SegmentId, Seq, ShardId, SinkNo, WriterId};
pub use open::survey::segment_files;
pub use record::{
    Counter, DedupeRow, Delivery, DeliveryState, Incarnation, IntakeIdentity, IntakeOffset,
    Location, Record, Resequenced, SinkName, TrailRow, Watermark,
};
pub use slots::is_slot_file;
pub use state::{State, Table};
pub use store::backup::{BackupMarks, BackupSource, FileSource, SegmentSource};
pub use store::{
    CheckpointReport, HookRoom, OpenReport, Outcome, Pin, Settled, Store, StoreStats, StoredHook,
};
pub use writer::GroupBuilder;
pub use writer::group::CopyKind;
