//! The interface between the dispatcher and the configuration.
//!
//! A [`SinkTable`] has the configured sinks, and gives the dispatcher a [`Plan`] for each. A plan
//! has the sink's settings and its [`Target`], which sends a hook. A reload replaces the table. An
//! attempt keeps its own copy of the plan, so a reload does not change an attempt in flight.
//!
//! These types stay on the core that has built them.
//!
//! An *envelope* is the stored form of a hook, with its ID, headers and body.

use std::borrow::Cow;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::DispatchConfig;
use ankusa_net::client::Response;
use ankusa_routing::order::Grouping;
use ankusa_runtime::metrics::SinkLabel;
use ankusa_syntax::encodings;
use ankusa_wal::SinkName;
use ankusa_wal::format::{Envelope, FormatError};

use crate::ReplayId;
use crate::dispatch::health::breaker::BreakerPolicy;
use crate::dispatch::health::shared::SinkHealth;
use crate::dispatch::outcome::AttemptOutcome;
use crate::dispatch::queue::lease::Grant;
use crate::dispatch::retry::backoff::RetryPolicy;
use crate::dispatch::scheduler::Limits;
use crate::sinks::NamedSink;

/// The future of one attempt. It stays on its core.
pub type Attempt<'a> = Pin<Box<dyn Future<Output = AttemptOutcome> + 'a>>;

/// A sink to which hooks can be delivered.
pub trait Target {
    /// Makes one attempt to deliver a hook's envelope. `replay` is the replay job that requested it, if any.
    ///
    /// # Cancel safety
    /// Dropping the future abandons the attempt. The sink may still have received the hook.
    fn deliver<'a>(&'a self, envelope: &'a [u8], replay: Option<ReplayId>) -> Attempt<'a>;

    /// The state that all shards share for this sink, such as its failures and its rate limits. With
    /// `None`, each shard has its own breaker.
    fn health(&self) -> Option<Arc<SinkHealth>> {
        None
    }

    /// A hash of the address and credentials. A reload that changes it closes the breaker, because the
    /// change may have repaired the sink.
    fn fingerprint(&self) -> u64 {
        0
    }

    /// Whether the rate and the concurrency are lowered after responses that mean overload.
    fn adapts_pace(&self) -> bool {
        false
    }

    /// Whether the concurrency follows the response time.
    fn has_auto_concurrency(&self) -> bool {
        false
    }

    /// The limit on attempts per second of all shards, and its burst: how many may start at once after
    /// an idle time.
    fn rate_limit(&self) -> Option<(f64, u32)> {
        None
    }

    /// `Some` for the node's own sinks, which are called directly, without a boxed future.
    fn as_named_sink(&self) -> Option<&NamedSink> {
        None
    }
}

/// The bytes of an envelope, and the result of parsing them.
pub struct Parsed<'a> {
    pub bytes: &'a [u8],
    pub hook: Result<Envelope<'a>, FormatError>,
    /// The number of the attempt that is about to be made.
    pub attempt: u32,
    /// The hashes of bodies that were computed for dedupe keys when the hooks arrived.
    pub hashed: Option<&'a ankusa_routing::dedupe::HashedKeys>,
    /// The core's hasher, which hashes several bodies at once.
    pub hasher: Option<&'a Rc<ankusa_runtime::hasher::Hasher>>,
}

impl<'a> Parsed<'a> {
    pub fn new(bytes: &'a [u8]) -> Parsed<'a> {
        let hook = Envelope::parse(bytes);
        Parsed {
            bytes,
            hook,
            attempt: 1,
            hashed: None,
            hasher: None,
        }
    }
}

/// What a sink reports about an attempt, in addition to its outcome. A worker reuses it for the
/// next attempt.
#[derive(Default)]
pub struct Report {
    /// The status is 0 if there was no HTTP response.
    pub response: Response,
    /// The error text for operators, if the attempt has one.
    pub error: Option<String>,
    /// A database sink has inserted nothing, because its table already had an entry with the hook's
    /// idempotency key.
    pub is_skipped: bool,
    /// The hook is a test without the provider's signature. The handler is expected to reject it,
    /// so the result says nothing about the sink.
    pub is_unsigned_test: bool,
    /// The hook's event type, if the handler was written for its provider. `ankusa status` names the types that it
    /// rejects.
    pub event_type: Option<ankusa_routing::EventType>,
    /// The shard that makes the attempt. A *pull sink*, whose consumers fetch its hooks, puts it into
    /// the receipt with which a consumer deletes the message. The caller sets it.
    pub shard: ankusa_wal::ShardId,
    /// Set if a consumer of a pull sink has received the message. The attempt then lasts until the end
    /// of that consumer's *lease*, the time for which no other consumer gets the message.
    pub lease: Option<Grant>,
}

impl Report {
    /// The target of a redirect, or else the start of the response's decoded body. It can contain secrets.
    pub(crate) fn response_text(&self) -> Cow<'_, [u8]> {
        const BYTES_MAX: usize = 256;
        let response = &self.response;
        match &response.location {
            Some(target) => target[..target.len().min(BYTES_MAX)].into(),
            None => encodings::start_of(&response.body, &response.content_encoding, BYTES_MAX),
        }
    }

    /// `Report::response_text` on one line.
    pub fn excerpt(&self) -> Option<String> {
        let bytes = self.response_text();
        let text = String::from_utf8_lossy(&bytes);
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        (self.response.status != 0 && !text.is_empty()).then_some(text)
    }

    /// Forgets the response and the error, and frees the buffer of a large response. `shard` and
    /// `lease` are kept.
    pub fn clear(&mut self) {
        const KEPT_BYTES_MAX: usize = 1024;
        (self.response.status, self.error) = (0, None);
        self.is_skipped = false;
        self.is_unsigned_test = false;
        self.event_type = None;
        self.response.location = None;
        self.response.relay = None;
        let response = &mut self.response;
        for buffer in [
            &mut response.body,
            &mut response.content_type,
            &mut response.content_encoding,
        ] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES_MAX);
        }
    }
}

/// The current configuration of a sink.
#[derive(Clone)]
pub struct Plan {
    /// The destination of deliveries.
    pub target: Rc<dyn Target>,
    /// The limit on the sink's concurrent attempts. A running node calls `share_limits` for each shard, so the limit
    /// applies to all its shards together. Without that call, it applies to each shard separately.
    pub concurrency: u32,
    /// Retry settings.
    pub retry: RetryPolicy,
    /// The timeout of one attempt.
    pub timeout_ms: u64,
    /// Whether deliveries to the sink are paused.
    pub paused: bool,
    /// The sink's metric label.
    pub label: SinkLabel,
}

impl Plan {
    /// Like [`Target::deliver`], and describes the attempt in `report`, which must be empty.
    pub async fn attempt(
        &self,
        stored: &Parsed<'_>,
        replay: Option<ReplayId>,
        report: &mut Report,
    ) -> AttemptOutcome {
        if let Some(sink) = self.target.as_named_sink() {
            return sink.attempt(stored, replay, report).await;
        }
        self.target.deliver(stored.bytes, replay).await
    }
}

/// The currently configured sinks.
pub trait SinkTable {
    /// The sink of this name; `None` when it is not configured any more.
    fn plan(&self, name: &SinkName) -> Option<Plan>;

    /// The sink's rules for `debounce` and `ordered`, and how to find the group of a hook.
    fn grouping(&self, _name: &SinkName) -> Option<Grouping> {
        None
    }

    /// Whether the sink's plan is built on demand, as for the sinks of managed sources. The dispatcher normally does
    /// not request such a plan until the sink is first used.
    fn is_on_demand(&self, _name: &SinkName) -> bool {
        false
    }
}

/// A shard's share of the node's limits, given `shards` active shards and a node-wide limit of `inflight`
/// deliveries.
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
