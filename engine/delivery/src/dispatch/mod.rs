//! Dispatch: delivers each durable hook to each of its sinks, at least once.
//!
//! A *row* is the delivery of one hook to one sink, and a *lane* is the queue of one sink on one
//! shard. `docs/internals/delivery.md` follows a row from the store to its consumer.
//!
//! | Directory | Its part |
//! |---|---|
//! | `store` | Finds the rows that are due, reads their hooks and queues their results |
//! | `queue` | Holds a row until its group, its due time and its turn allow an attempt |
//! | `scheduler` | Decides which row starts next, without I/O or a clock |
//! | `driver` | Makes the attempt |
//! | `outcome` | Says what the result of an attempt means |
//! | `retry` | Decides whether and when a failed row is tried again |
//! | `health` | Decides whether the sink is failing |
//! | `pace` | Decides how fast the sink gets hooks |
//!
//! A directory imports only from those before it in this order: `outcome`, `pace`, `health`,
//! `retry`, `queue`, `scheduler`, `store`, `driver`. Everything runs on the shard's core. A sink's
//! health (its breaker and its recent failures), its pace (the limits on its rate) and its limits
//! on concurrent attempts are shared with the other cores.

pub(crate) mod driver;
mod health;
pub(crate) mod outcome;
mod pace;
pub mod queue;
pub mod retry;
pub(crate) mod scheduler;
mod store;

#[cfg(test)]
mod tests;

pub use ankusa_wal::state::RowId;
pub use driver::plan::{Attempt, Parsed, Plan, Report, SinkTable, Target, limits};
pub use driver::{
    BlockedGroups, Cancelled, Dispatch, EarlierEnd, GroupStatus, LastFailure, SinkGauges, group_of,
};
pub use health::breaker::BreakerState;
pub use health::results::Symptoms;
pub use health::shared::SinkHealth;
pub use outcome::{AttemptCause, AttemptOutcome};
pub use pace::sink_pace::SinkPace;
pub(crate) use pace::{AutoShare, OriginLimit};
pub(crate) use queue::demand::Demand;
pub(crate) use retry::backoff::RETRY_AFTER_MS_MAX;
pub use retry::backoff::RetryPolicy;
pub use retry::verdict::DeadReason;
pub(crate) use retry::verdict::RetryOptions;
pub use scheduler::Limits;
pub use scheduler::gauges::Gauges;
pub use scheduler::lanes::LaneState;
pub use store::backlog::StoreBacklog;

/// The log and `status` report a sink's `Retry-After` pause only if it is at least this long.
pub const LONG_PAUSE_MS: u64 = 30_000;
/// The store keeps numbered counters for each hour, and this is the number of the one for a sink's
/// failed attempts. It counts in the hour of the attempt, and not in that in which the hook arrived.
/// Counters are numbered separately for sinks and for sources, so a source's counter may have the same
/// number.
pub const FAILED_ATTEMPTS: u8 = ankusa_wal::state::tally::CALLER + 1;

/// The placeholder sink for hooks whose source is not configured. It is not a valid sink name.
pub const NO_SOURCE: &[u8] = ankusa_wal::format::no_source::SINK;
