//! A simulated directory and disk that can inject a fault into any operation. For tests and drills.
//!
//! It models what a real disk can do to a program: completed writes and directory entries that are not
//! durable, writes in flight at a power cut, failures that leave the content unknown, and syncs that falsely
//! report success. Its behaviour is determined by the virtual clock and the disk's seed.
//!
//! Each file has a durable image and an ordered list of unflushed writes (module `contents`). A sync makes
//! durable the file's length and every write to it that *completed before the sync was issued*. Directory
//! entries are durable only after `sync_dir`. A failed sync leaves each unflushed sector either durable or
//! permanently lost, and no later sync changes that. A power cut (module `crash`) keeps any subset of the
//! unflushed sectors. Module `fault` defines the faults, and `shared_cache` extends them to other shards.
//!
//! The disk also detects violations of the [`Disk`](super::Disk) contract and counts them in [`SimCounters`]:
//! overlapping writes in flight, a sync retried after a failure, and a descriptor that is never closed.

mod contents;
mod crash;
mod device;
mod fault;
mod ops;
pub(crate) mod shared_cache;
#[cfg(test)]
mod tests;

pub use shared_cache::share_cache;

pub use crash::{CrashMode, Grain, LenFate, NameFate, SimImage, SimSnapshot, WriteFate};
pub use device::{FlushEdge, OpOutcome, OpRecord, SimBuf, SimDisk, SimDiskConfig, SimFile};
pub use fault::{Fate, Fault, FaultPlan, FaultRates, OpKind, SimCounters};
