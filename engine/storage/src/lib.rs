//! The storage engine of `ankusa` as a library. It keeps each hook until you have finished with it, and never loses
//! one whose commit has succeeded.
//!
//! ```no_run
//! use ankusa_storage::{Hook, Options, Storage, on_core};
//!
//! let done = on_core(|| async {
//!     let storage = Storage::open(Options::new("data")).await?;
//!     storage.commit(Hook::new("a payment").with_key("evt_1")).await?;
//!     for id in storage.unfinished(100) {
//!         println!("{:?}", storage.read(id).await?.body);
//!         storage.finish(id).await?;
//!     }
//!     storage.close().await
//! });
//! ```
//!
//! `examples/lose_a_disk.rs` adds a log, and recovers from the loss of the disk.
//!
//! # Guarantees
//!
//! - [`Storage::commit`] succeeds only after the hook is synced to the disk and, if [`Options::log`] is set, confirmed by
//!   that log. Commits that wait at the same time share one sync.
//! - A hook with the key of a committed hook is a *retry*. It is not stored again, even if the first hook is finished, or
//!   has another body.
//! - After an error, a hook may be stored all the same. Repeat the commit with the same key until it succeeds.
//! - If the directory is lost, [`Storage::open`] recovers every hook from the log, with its key. That includes the hooks
//!   that were finished while the store had its log, so a consumer must tolerate a repeat.
//!   It recognizes one by its [`HookId`].
//!
//! # Threads
//!
//! A [`Storage`] is one shard, and stays on the core that has opened it. [`on_core`] starts a core. Do not block it, because
//! the engine's own tasks run there too. To commit several hooks at once, poll their futures together.
//!
//! # The node
//!
//! A node opens the same [`ankusa_commit::Engine`] on each of its cores, and recovers it with the same code, [`recover`].
//! It adds backups, so that the log need not keep every hook, and it watches the log's settings while it runs.

#![warn(unreachable_pub, clippy::print_stderr)]

mod connection;
mod error;
mod hook;
mod open;
mod options;
pub mod recover;
mod storage;
#[cfg(test)]
mod tests;
mod thread;

pub use ankusa_intake::memory::{MemoryLog as FileLog, MemoryOptions as FileLogOptions};
pub use ankusa_wal::HookId;
pub use error::Error;
pub use hook::{Hook, Receipt};
pub use options::{Log, Options};
pub use storage::Storage;
pub use thread::on_core;
