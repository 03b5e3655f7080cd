//! The dual commit. A hook's commit has two *halves*, the write to the WAL and the publish to the intake log. This
//! module publishes the hooks, and retries a half that has failed.
//!
//! A record with a failed half is *carried*: the shard's `pending` set keeps its bytes, its claim stays held, and
//! the `reconciler` retries the missing half for as long as it takes. The half that has succeeded is not undone.
//! Records that are still in flight belong to [`crate::group`] and count against the same limits,
//! `intake.pending`.
//!
//! Invariants:
//!
//! - The watermark never passes a seq that the log has not confirmed, unless it lists that seq as
//!   an exception.
//! - The offset never passes a position that may hold a record of this shard that is not locally
//!   durable.
//! - A claim is promoted only when both halves are complete.
//! - An entry leaves the pending set only when it is complete, or when it is locally durable and the log rejects it
//!   permanently or keeps timing out on it alone. In the second case it stays in the store, as an exception of the
//!   watermark.
//!
//! There is one [`NodeLog`] per node, with atomics that the cores share, one [`CoreLog`] per core, with the
//! publisher, and one [`ShardLog`] per shard. The decisions in `breaker`, `quota`, `pending`, `reconciler`
//! and `marks` are functions of state and time. No code here depends on a specific executor, socket or clock. A
//! `CoreLog` and its `ShardLog`s are used only on their own core.

pub(crate) mod breaker;
pub(crate) mod core_log;
pub(crate) mod feeder;
pub(crate) mod marks;
pub(crate) mod node_log;
mod observer;

mod overlap;
pub(crate) mod pending;
mod progress;
pub(crate) mod quota;
pub(crate) mod reconciler;
pub(crate) mod shard_log;
pub(crate) mod work;

pub use breaker::{BreakerState, Event};
pub use core_log::{CoreLog, CoreLogParts};
pub use feeder::{RepublishRequest, Republished, feed};
pub use node_log::{DualSettings, HeadAsked, NodeLog};
pub use observer::{Half, LogObserver};
pub use quota::Lease;
pub use shard_log::{Halves, ShardLog, settle_carried};
pub use work::Work;

/// A failure that the breaker does not count. One write to an intake log in a bucket has many records. If it fails,
/// all but the first get this result, so that one failed write counts once.
pub const UNCOUNTED_FAILURE: ankusa_intake::Failure = ankusa_intake::Failure {
    class: ankusa_intake::Class::Unavailable,
    reason: "a failed write to backup.store",
};
