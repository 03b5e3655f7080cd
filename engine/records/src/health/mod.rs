//! What a node reports about itself: readiness, traffic, lifecycle events, problems and their notifications.

pub mod gaps;
pub mod lifecycle;
pub mod memory;
pub mod notifications;
pub mod problems;
pub mod readiness;
pub mod traffic;
