//! Delivers durable hooks at least once. [`dispatch`] schedules attempts and retries, and [`sinks`] performs them.
//!
//! A dispatcher runs on the core of its shard, and so do HTTP deliveries. File sinks and the clients of brokers and
//! databases have threads of their own.

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

pub mod dispatch;
mod end;
pub mod history;
mod replay_id;
pub mod reply;
pub mod signing;
pub mod sinks;
mod throttle;

pub use end::{End, Ending};
pub use replay_id::ReplayId;
pub use throttle::Throttle;
