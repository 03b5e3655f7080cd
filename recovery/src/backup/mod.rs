//! Writes and reads the backups of a store.
//!
//! Suggested reading order: [`layout`] (file names), [`manifest`] (one signed backup), [`owner`]
//! (who may write), [`folder`] and [`source`] (I/O interfaces), [`prefix`] and [`send`] (writing),
//! [`catalog`] (reading) and [`disk`] (a backup as a shard directory).
//!
//! The caller schedules backups. All calls block, so they belong on a background thread or offline.

pub mod layout;

pub mod manifest;

pub mod owner;

pub mod folder;

pub mod source;

pub mod frames;

pub mod prefix;

pub mod send;

pub(crate) mod shard_copy;

mod error;

mod prune;

mod rollback;

pub mod catalog;

pub mod disk;

#[cfg(test)]
mod tests;

pub use catalog::{CatalogError, Listed, Progress, check_objects};
pub use disk::BackupDisk;
pub use folder::{Folder, LocalFolder};
pub use manifest::{MANIFEST_FORMAT, Manifest, ManifestError, ShardEntry, SigningKey, hex};
pub use owner::Owner;
pub use prefix::Prefix;
pub use send::{Meter, Run, SendError, Sent};
pub use shard_copy::{CopiedFile, CopiedShard, ShardCopy, ShardFile};
pub use source::{ShardDir, ShardFiles};
