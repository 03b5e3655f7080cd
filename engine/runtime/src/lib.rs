//! What every crate of a node runs on: the [`executor`] and [`disk`] of a core, the [`mesh`] between cores, the
//! [`system`] of a thread that blocks, [`metrics`] and [`logging`].
//!
//! It knows no setting and no hook's path. Each module says on which threads it runs. The fleet simulation replaces the
//! operating system here, through [`system::Simulator`].

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

pub mod advice;
pub mod build;
pub mod directory_store;
pub mod disk;
pub mod element_id;
pub mod erased;
pub mod escape;
pub mod executor;
pub mod exit;
mod flag_file;
pub mod gaps;
pub mod hasher;
pub mod http_client;
mod io_task;
pub mod local_users;
pub mod logging;
pub mod merge;
pub mod mesh;
pub mod metrics;
mod mounts;
pub mod names;
pub mod objects;
mod parallel;
mod pool;
pub mod random;
mod recent_hooks;
pub mod retention;
mod share;
pub mod states;
mod stderr;
pub mod system;
pub mod testing;
pub mod text;
pub mod tls_errors;
mod token_bucket;
mod trusted_time;

pub use flag_file::FlagFile;
pub use io_task::{IoTask, tokio_runtime};
pub use pool::{Pool, PoolError, spawn_workers, with_polling};
pub use recent_hooks::RecentHooks;
pub use share::is_within_share;
pub use token_bucket::{Rate, TokenBucket};
pub use trusted_time::{CONFIRM_MS, JUMP_MS, TrustedClock, TrustedTime};
