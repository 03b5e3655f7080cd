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

mod admin;
pub mod cli;
pub mod commit;
pub mod config;
mod cores;
pub mod dedupe;
pub mod delivery;
mod expression;
mod fleet;
mod health;
pub mod host_loss;
pub mod ingest;
mod jobs;
mod node;
mod operations;
pub mod platform;
mod pull;
pub mod records;
mod routing;
pub mod shard;
#[cfg(test)]
mod simulation;
pub mod syntax;
