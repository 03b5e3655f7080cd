//! A sink as dispatch sees it: where it delivers, and its settings of today.
//!
//! The seam between the driver and what is configured. Runs on a shard core.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_wal::SinkName;

use super::backoff::RetryPolicy;
use super::breaker::BreakerPolicy;
use super::health::SinkHealth;
use super::outcome::Outcome;
use super::scheduler::Limits;
use crate::config::DispatchConfig;
use crate::delivery::ReplayId;
use crate::platform::metrics::SinkLabel;

/// The work of one attempt, on its core.
pub type Attempt<'a> = Pin<Box<dyn Future<Output = Outcome> + 'a>>;

/// One sink, ready to be delivered to.
pub trait Target {
    /// Makes one attempt with the bytes of a hook's envelope, on behalf of a replay or not.
    ///
    /// # Cancel safety
    /// Dropping it gives the attempt up; the sink may have the hook all the same.
    fn deliver<'a>(&'a self, envelope: &'a [u8], replay: Option<ReplayId>) -> Attempt<'a>;

    /// The state that all shards share for this sink. With `None`, each shard has its own breaker.
    fn health(&self) -> Option<Arc<SinkHealth>> {
        None
    }

    /// A hash of the address and credentials. A reload that changes it closes the breaker.
    fn fingerprint(&self) -> u64 {
        0
    }

    /// The HTTP status and body of the attempt that just completed. Call it before the next `await`.
    fn take_response(&self) -> Option<(u16, bytes::Bytes)> {
        None
    }

    /// The error text of the attempt that just completed. Call it before the next `await`.
    fn take_error(&self) -> Option<String> {
        None
    }
}

/// A sink as it is configured today.
#[derive(Clone)]
pub struct Plan {
    /// Where it delivers.
    pub target: Rc<dyn Target>,
    /// Maximum concurrent attempts of all shards that share their limits.
    pub concurrency: u32,
    /// Retry settings.
    pub retry: RetryPolicy,
    /// An attempt that takes longer has failed.
    pub timeout_ms: u64,
    /// Its rows wait.
    pub paused: bool,
    /// Its label.
    pub label: SinkLabel,
}

/// Today's sinks.
pub trait SinkTable {
    /// The sink of this name; `None` when it is not configured any more.
    fn plan(&self, name: &SinkName) -> Option<Plan>;

    /// Whether the sink's plan is built on demand, and should not be requested before it is needed.
    fn is_on_demand(&self, _name: &SinkName) -> bool {
        false
    }
}

/// A shard's share of the node's limits when `shards` are at work, of `inflight` deliveries.
pub fn limits(config: &DispatchConfig, inflight: u64, shards: usize) -> Limits {
    let clamped = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
    let node = Limits {
        inflight_max: clamped(inflight),
        inflight_bytes_max: config.max_inflight_bytes,
        breaker: BreakerPolicy {
            failures: clamped(config.breaker_failures),
            open_ms: config.breaker_open_ms,
            open_ms_max: config.breaker_max_open_ms,
        },
    };
    Limits::share(node, clamped(shards as u64))
}
