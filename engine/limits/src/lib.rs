//! Limits that the shards of a node share, and limits on how often something repeats.
//!
//! - A [`budget::Budget`] limits a number of items and their bytes across all shards, such as the queued hooks.
//! - [`budget::Headroom`] pauses background work before the disk or the memory is so full that hooks are refused.
//! - [`Backoff`] computes the delays between retries, and [`log_limited!`] limits the rate of a log message.
//!
//! Everything here runs on any thread, and does no I/O.

#![warn(unreachable_pub, clippy::print_stderr)]

mod backoff;
pub mod budget;
mod log_rate;

pub use backoff::Backoff;
pub use log_rate::Site;
