//! Work on the stored hooks: replay jobs, scans and counts.
//!
//! May import: `health` and the modules below it.

pub(crate) mod backlog;
pub(crate) mod decisions;
pub(crate) mod redrive;
pub(crate) mod revive;
pub(crate) mod scan;

/// The placeholder sink for hooks whose source is not configured. It is not a valid sink name.
pub const NO_SOURCE: &[u8] = b"(no source)";
