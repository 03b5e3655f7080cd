//! What a node keeps besides waiting hooks: the archive, the history, the hourly counts and the quarantine, and their erasure.
//!
//! May import: `host_loss` and the modules below it.

pub mod archive;
pub(crate) mod counts;
pub(crate) mod erase;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod quarantine;
pub(crate) mod traces;
pub(crate) mod uptime;
