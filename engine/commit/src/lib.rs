//! The storage engine above the WAL: it makes accepted hooks durable, and recognizes a retry.
//!
//! It has no code for the configuration file, HTTP or Redis. [`Engine::open`] opens a shard. `ankusa-cores` connects it to
//! the sockets, and `ankusa-storage` offers it to other programs.
//!
//! # The life of a hook
//!
//! 1. **Claim.** The hook's dedupe key is claimed on the core that owns the key, through [`claims::ClaimStore`]. If a
//!    committed hook holds it, the request is a retry, and nothing is stored. `claims/mod.rs` decides that.
//! 2. **Queue.** The hook, a [`group::Item`], waits in its shard's [`group::Commit`]. A full queue refuses it at once.
//! 3. **Write.** The committer in `group/task.rs` puts the waiting hooks into one *group*. `ankusa_wal::Store` writes the
//!    group and syncs it, so that all its hooks share one sync.
//! 4. **Publish.** In `dual` mode, the shard's [`dual::ShardLog`] publishes the same hooks to the intake log meanwhile.
//!    The write and the publish are the two *halves* of the commit.
//! 5. **Settle.** When each half has an outcome, the hook gets its [`group::Verdict`]. In `disk` mode the write is the only
//!    half. A hook is acknowledged only if all its halves have succeeded. Its claim is then *promoted*, so that a
//!    retry is answered as a duplicate.
//! 6. **Carry.** In `dual` mode, if a half has failed, the request gets an error, but a hook that may have been written
//!    or published is kept with its claim. `dual/reconciler.rs` decides when each missing half is repeated. A retry is
//!    neither stored nor acknowledged until the hook has both.
//!
//! The same groups also write the store's small tables, such as the state of the replay jobs; see [`rows`]. Checkpoints
//! and the opening of a store after a crash belong to `ankusa_wal`.
//!
//! # Threads
//!
//! Each shard has one committer, which runs on the shard's core and takes no lock. A claim for a key of another core is
//! a message, [`claims::ClaimMessage`]. The cores share only the atomics of [`dual::NodeLog`].
//!
//! Time, tasks and I/O come from `ankusa_wal::Host`, `ankusa_wal::Disk` and `ankusa_intake::Publisher`, so the
//! simulations run this code unchanged.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod claims;
pub mod dual;
#[cfg(test)]
mod dual_tests;
mod engine;
pub mod group;
pub mod rows;
pub mod testing;

pub use engine::{Engine, EngineParts};
