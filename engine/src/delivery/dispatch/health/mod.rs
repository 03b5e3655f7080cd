//! What the recent attempts say about a sink: its circuit breaker, its failures since the last success, and the
//! symptoms that `status` reports.

pub(crate) mod added_tries;
pub mod breaker;
pub(crate) mod event_types;
pub(crate) mod failures;
pub(crate) mod gate;
pub(crate) mod results;
pub(crate) mod shared;
