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
//! Three modules also keep tables of failed rows, which differ in the same way. `retry::outage` keeps
//! a row until its outage ends. It also counts the row's *early retries*, which come before its delay
//! is over, until the row is finished. `gate` lists the rows that the breaker has counted, until the
//! breaker's record ends. `scheduler::pacing` counts how often a row was refused for overload, until
//! the row is finished or pacing is turned off.
//!
//! All cores share one `SinkHealth` for each sink, which includes the records of `failures`, `results`
//! and `event_types`. Each shard has its own `gate`, `breaker` and `added_tries`, and uses them only on
//! its core. A *gate* is a shard's copy of the shared state, and `added_tries` times the hooks that a
//! breaker tries during its first open period, so that it notices the end of a short outage.

pub(crate) mod added_tries;
pub(crate) mod breaker;
pub(crate) mod event_types;
pub(crate) mod failures;
pub(crate) mod gate;
pub(crate) mod results;
pub(crate) mod shared;
