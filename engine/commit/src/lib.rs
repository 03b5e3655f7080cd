//! The storage engine above the WAL: it makes accepted hooks durable, and recognizes a retry.
//!
//! It knows no configuration file, HTTP or Redis. `ankusa-cores` connects it to the sockets.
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
//! 5. **Settle.** When each half has an outcome, the hook gets its [`group::Verdict`]. Only a hook whose halves have both
//!    succeeded is acknowledged, and only then is its claim promoted.
//! 6. **Carry.** If one half has failed, the request gets an error, but the hook and its claim are kept.
//!    `dual/reconciler.rs` decides when the missing half is repeated.
//!
//! [`rows`] writes keyed rows, such as the state of a job, through the same groups.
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
pub mod group;
pub mod rows;
