//! Work on the stored hooks: replay jobs, scans and counts.

pub mod backlog;
pub(crate) mod decisions;
pub mod redrive;
pub mod revive;
pub mod scan;

pub use decisions::{Finder, Tally};
