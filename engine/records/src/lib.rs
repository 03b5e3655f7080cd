//! What a node knows besides its waiting hooks: its [`health`], the replay [`jobs`], the [`archive`], the [`history`],
//! the hourly [`counts`] and the [`quarantine`], and their erasure.
//!
//! Tasks on the cores collect the data. The archive, the history and the search index write and read it on threads of
//! their own.

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

pub mod archive;
pub mod counts;
pub mod erase;
pub mod erase_mismatches;
pub mod health;
pub mod history;
mod index;
pub mod jobs;
mod losses;
pub mod quarantine;
mod traces;
pub mod uptime;

pub use losses::{QuarantineLoss, WARNING_MS, was_quarantining};
