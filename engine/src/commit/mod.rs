//! Makes accepted hooks durable.
//!
//! [`group`] batches hooks into WAL writes and decides each hook's result. In `dual` mode, [`dual`]
//! publishes the same hooks to the intake log and completes those for which one half failed.
//! `log` opens the intake log and holds its status. [`rows`] writes keyed rows.
//!
//! May import: `dedupe` and the modules below it.

pub mod dual;
pub mod group;
pub(crate) mod log;
pub(crate) mod replay_mark;
pub mod rows;
