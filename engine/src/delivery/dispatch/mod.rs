//! Dispatch: at-least-once delivery of durable hooks.
//!
//! | Directory | Its part in a hook's way |
//! |---|---|
//! | `store` | Finds the rows that are due, reads their hooks and records results |
//! | `queue` | Holds a row until its group, its due time and its turn allow an attempt |
//! | [`scheduler`] | Decides which row starts next, without I/O or a clock |
//! | [`driver`] | Makes the attempt |
//! | [`outcome`] | Says what its result means |
//! | `retry` | Decides what becomes of the hook |
//! | `health` | Decides whether the sink is failing |
//! | `pace` | Decides how fast the sink gets hooks |
//!
//! A directory imports only from those before it in this order: `outcome`, `pace`, `health`, `retry`, `queue`,
//! `scheduler`, `store`, `driver`. Everything runs on the shard's core.

pub mod driver;
mod health;
pub mod outcome;
mod pace;
mod queue;
mod retry;
pub mod scheduler;
mod store;

#[cfg(test)]
mod tests;

pub use ankusa_wal::state::RowId;
pub use backlog::{Backlog, StoreBacklog};
pub use backoff::{RETRY_AFTER_MS_MAX, RetryPolicy};
pub use breaker::{Breaker, BreakerPolicy, BreakerState};
pub(crate) use driver::Cancelled;
pub use driver::Dispatch;
pub use gauges::Gauges;
pub use health::breaker;
pub(crate) use health::results::Symptoms;
pub use health::shared::SinkHealth;
pub use lanes::{LaneConfig, LaneState, Load, TenantNo};
pub use outcome::{Cause, Outcome};
pub(crate) use pace::sink_pace::SinkPace;
pub(crate) use pace::{AutoShare, OriginLimit};
pub use plan::{Attempt, Plan, SinkTable, Target, limits};
pub(crate) use plan::{Parsed, Report};
pub(crate) use queue::demand::Demand;
pub(crate) use queue::lease;
pub(crate) use retry::dead_code;
pub use retry::{backoff, verdict};
pub use scheduler::{Counts, Decision, Limits, RowFacts, Rows, Scheduler, Start};
pub use store::backlog;
pub(crate) use verdict::RetryOptions;
pub use verdict::{DeadReason, Verdict};

pub mod gauges {
    //! Dispatch gauges, summed over the shards of a core.
    pub use super::scheduler::gauges::*;
}

pub mod lanes {
    //! Fair scheduling between tenants and sinks.
    pub use super::scheduler::lanes::*;
}

pub mod plan {
    //! The dispatcher's view of a sink.
    pub use super::driver::plan::*;
}

/// The log and `status` report a `Retry-After` of at least this length.
pub(crate) const LONG_PAUSE_MS: u64 = 30_000;
/// The stored counter of a sink's failed attempts. Its hour is that of the attempt, not that of the hook. The
/// number has another meaning in the counts of a source.
pub(crate) const FAILED_ATTEMPTS: u8 = ankusa_wal::internal::tally::CALLER + 1;
