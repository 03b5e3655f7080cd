//! Decides what becomes of a row after a failed attempt: when it is retried, or why it is a dead
//! letter.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! `decide` makes that decision, from the delays in `backoff`, and returns it as a `verdict`, the next
//! state of the row. `outage` ends the delays of failed rows early when their sink works again.
//! `dead_code` has the stored form of a dead letter's reason. None of them does I/O or reads a clock.
//! Only `outage` has state, which belongs to one shard and is used on its core.

pub(crate) mod backoff;
pub mod dead_code;
pub(crate) mod decide;
pub(crate) mod outage;
pub(crate) mod verdict;
