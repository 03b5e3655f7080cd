//! What a node reports about itself: readiness, traffic, lifecycle events, problems and their notifications.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod counts;
pub mod gaps;
pub mod lifecycle;
mod losses;
pub mod memory;
pub mod notifications;
pub mod readiness;
pub mod traffic;
pub mod uptime;

pub use losses::{QuarantineLoss, WARNING_MS, was_quarantining};
