//! Dispatch: at-least-once delivery of durable hooks.
//!
//! [`scheduler`] makes the decisions, without I/O or a clock. It uses intrusive lists (`links`), a timer
//! wheel (`wheel`), fair queues and concurrency windows (`lanes`), the backoff, circuit breakers (`gate`
//! per shard, `health` per node) and pacing (`pace`). [`driver`] executes the decisions, and reaches the store through
//! [`backlog`]. Everything runs on the shard's core.

pub mod backlog;
pub mod backoff;
pub mod breaker;
pub(crate) mod dead_code;
pub mod driver;
pub mod gauges;
pub mod lanes;
pub(crate) mod lease;
pub mod outcome;
pub mod plan;
pub mod scheduler;
pub mod verdict;

mod added_cause;
mod deadlines;
mod demand;
mod event_types;
mod gate;
mod health;
mod links;
mod oldest;
mod outage;
mod pace;
mod ready;
mod replayed;
mod results;
mod sequence;
mod sink_pace;
mod turns;
mod unapplied;
mod wheel;

#[cfg(test)]
mod tests;

pub use ankusa_wal::state::RowId;
pub use backlog::{Backlog, StoreBacklog};
pub use backoff::{RETRY_AFTER_MS_MAX, RetryPolicy};
pub use breaker::{Breaker, BreakerPolicy, BreakerState};
pub(crate) use demand::Demand;
pub(crate) use driver::Cancelled;
pub use driver::Dispatch;
pub use gauges::Gauges;
pub use health::SinkHealth;
pub use lanes::{LaneConfig, LaneState, Load, TenantNo};
pub use outcome::{Cause, Outcome};
pub(crate) use pace::{AutoShare, OriginLimit};
pub use plan::{Attempt, Plan, SinkTable, Target, limits};
pub(crate) use plan::{Parsed, Report};
pub(crate) use results::Symptoms;
pub use scheduler::{Counts, Decision, Limits, RowFacts, Rows, Scheduler, Start};
pub(crate) use sink_pace::SinkPace;
pub(crate) use verdict::Persistence;
pub use verdict::{DeadReason, Verdict};

/// The log and `status` report a `Retry-After` of at least this length.
pub(crate) const LONG_PAUSE_MS: u64 = 30_000;
/// The stored counter of a sink's failed attempts. Its hour is that of the attempt, not that of the hook. The
/// number has another meaning in the counts of a source.
pub(crate) const FAILED_ATTEMPTS: u8 = ankusa_wal::internal::tally::CALLER + 1;
