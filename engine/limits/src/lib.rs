//! Limits that the shards of a node share, the [`budget`]s, and limits on how often something repeats: [`Backoff`] for
//! retries, and [`log_limited!`] for log messages.
//!
//! Everything here runs on any thread, and does no I/O.

#![warn(unreachable_pub, clippy::print_stderr)]

mod backoff;
pub mod budget;
mod log_rate;

pub use backoff::Backoff;
pub use log_rate::Site;
