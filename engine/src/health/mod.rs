//! What a node reports about itself: readiness, traffic, and lifecycle events.
//!
//! May import: `cores` and the modules below it.

pub(crate) mod lifecycle;
pub(crate) mod readiness;
pub(crate) mod traffic;
