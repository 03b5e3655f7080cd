//! Past events: the [`archive`] of their bodies, the [`history`] of their deliveries, the search in both, and their
//! erasure.
//!
//! Tasks on the cores collect the data. The archive, the history and the search index write and read it on threads of
//! their own.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod archive;
pub mod erase;
pub mod erase_mismatches;
pub mod history;
mod index;
mod traces;
