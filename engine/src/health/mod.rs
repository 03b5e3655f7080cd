//! What a node reports about itself: readiness, traffic, lifecycle events, problems and their notifications.
//!
//! May import: `cores` and the modules below it.

pub(crate) mod gaps;
pub(crate) mod lifecycle;
pub(crate) mod memory;
pub(crate) mod notifications;
pub(crate) mod problems;
pub(crate) mod readiness;
pub(crate) mod traffic;
