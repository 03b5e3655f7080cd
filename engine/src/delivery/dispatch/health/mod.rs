//! What the recent attempts say about a sink: its circuit breaker, its failures since the last success, and the
//! symptoms that `status` reports.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! Several modules record the failures of a sink. Their records end at different events, so merging
//! them would change the retries:
//!
//! - The record in `failures` ends when a hook is delivered.
//! - The breaker's record ends when a hook is delivered or is rejected for its content. If the
//!   breaker is open, that attempt must have begun after it opened.
//! - The record of the *pacer*, which slows down an overloaded sink, ends when a hook is delivered or
//!   rejected, whenever its attempt began.
//! - The rejections in `event_types` end when a hook with an event type is delivered.
//!
//! The tables of failed rows differ in the same way. A row leaves those of `retry::outage` when its
//! outage ends and, for the limit on early retries, when it is finished. It leaves the list in `gate`
//! when the breaker's record ends, and the table of `scheduler::pacing` when it is finished or pacing
//! is turned off.
//!
//! All cores share one `SinkHealth` for each sink, which includes the records of `failures`, `results`
//! and `event_types`. Each shard has its own `gate`, `breaker` and `added_tries`, and uses them only on
//! its core.

pub(crate) mod added_tries;
pub mod breaker;
pub(crate) mod event_types;
pub(crate) mod failures;
pub(crate) mod gate;
pub(crate) mod results;
pub(crate) mod shared;
