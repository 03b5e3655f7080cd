//! Delivers durable hooks at least once. [`dispatch`] schedules attempts and retries, and `sinks`
//! performs them.
//!
//! May import: `ingest` and the modules below it.

pub(crate) mod direct;
pub mod dispatch;
pub(crate) mod end;
pub(crate) mod history;
mod replay_id;
pub(crate) mod signing;
pub(crate) mod sinks;

pub use replay_id::ReplayId;
