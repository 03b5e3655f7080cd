//! The webhook receiver. The `ankusa` binary is a thin caller of this library.
//!
//! The modules are layers that follow a hook's path. From the lowest to the highest: `platform`,
//! `syntax`, `expression`, `config`, `dedupe`, `routing`, `commit`, `ingest`, `delivery`, `shard`,
//! `cores`, `health`, `jobs`, `host_loss`, `records`, `fleet`, `pull`, `operations`, `admin`, `node`, `cli`.
//! A module imports only from lower layers; `tests/layers.rs` checks this.

// These replace the macros of `std`, which panic if the reader of standard error has gone.
#[cfg(not(test))]
macro_rules! eprint {
    ($($text:tt)*) => {
        drop(std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($text)*)))
    };
}
#[cfg(not(test))]
macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($text:tt)*) => { eprint!("{}\n", format_args!($($text)*)) };
}

pub mod admin;
pub mod cli;
pub mod commit;
pub mod config;
mod cores;
pub mod dedupe;
pub mod delivery;
mod expression;
mod fleet;
mod health;
mod host_loss;
pub mod ingest;
mod jobs;
pub mod node;
mod operations;
pub mod platform;
mod pull;
mod records;
mod released;
mod routing;
pub mod services;
pub mod shard;
#[cfg(test)]
mod simulation;
pub mod syntax;

#[doc(hidden)]
pub use released::in_root::*;

/// Items for the other crates of this workspace. They are not offered and may change at any time.
#[doc(hidden)]
pub mod internal {
    pub use crate::host_loss::recovery::adapter::{RecoveryPort, RecoveryTarget};
    pub use crate::host_loss::recovery::current_sources::serving_sources;
    pub use crate::platform::runtime::bench::{BenchCore, BenchCoreError};

    /// The CPUs that this thread may use: one thread of each physical core, then the second threads.
    pub fn cpus_by_thread() -> Vec<Vec<usize>> {
        crate::config::cpus::by_thread(&crate::config::cpus::allowed())
    }
}
