//! Work on the stored hooks: replay jobs, scans and counts.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod backlog;
mod decisions;
pub mod drops;
pub mod redrive;
pub mod revive;
pub mod scan;

pub use decisions::{Finder, Tally};
