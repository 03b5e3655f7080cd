//! The components that hold the state of the dispatcher, the part of a shard that delivers its hooks.
//!
//! Each has private fields, and states in its header what must stay true. None of them calls the
//! dispatcher, so the dispatcher can keep each in a `RefCell` and borrow it for a single call. All
//! belong to one shard, and run on its core.

mod batching;
pub(super) mod cancellations;
pub(super) mod deadlines;
pub(super) mod run_state;
pub(super) mod sink_plans;
pub(super) mod sink_results;
pub(super) mod timer;
pub(super) mod unscheduled;
pub(super) mod waiters;
