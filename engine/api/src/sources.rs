//! Responses about tenants, sources, sinks and rate limits.

use ankusa_config::rate_limits::RateLimit as Limits;
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_jobs::backlog;
use ankusa_quarantine::by_source;
use ankusa_runtime::states::{Reported, SinkBreaker};
use serde::Serialize;
use serde_json::Value;

/// From best to worst.
pub(crate) const BREAKER_STATES: [&str; 3] = ["closed", "half_open", "open"];

responses! {
    pub struct Tenants {
        pub items: Vec<Tenant>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
        pub total: usize,
    }

    pub struct Tenant {
        pub tenant: String,
        /// False if the tenant has only stored hooks under these names.
        pub configured: bool,
        pub waiting: u64,
        pub dead: u64,
        /// 0 if `sink` is given.
        pub quarantined: u64,
    }

    pub struct Sources {
        pub items: Vec<SourceSummary>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
    }

    // `S` is the name of a sink or its state.
    #[schemars(rename = "Source")]
    pub struct Source<S: Default> {
        pub source: String,
        pub tenant: String,
        pub sinks: Vec<S>,
        pub managed: bool,
        /// Null for a source of the configuration file.
        pub revision: Option<u64>,
        pub ingest_path: String,
        /// The path without the tenant, if it reaches this source too.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub short_path: Option<String>,
        /// Only when one source is requested.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub urls: Option<SourceUrls>,
        /// The keys that are set. Secrets are `[REDACTED]`.
        #[schemars(extend("type" = "object"))]
        pub settings: Value,
        /// Only when one managed source is requested: its settings as they were written, without expanding
        /// `provider`. Secrets are `[REDACTED]`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub definition: Option<serde_json::Map<String, Value>>,
        /// Only in the response to `POST` and `PUT`: the warnings that `check-config` would give for this
        /// source, and the backlogs of removed sinks.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub warnings: Option<Vec<SourceWarning>>,
    }

    /// A listener's host is the address that it is bound to, which can be `0.0.0.0` or `[::]`.
    pub struct SourceUrls {
        /// The source at this node's ingest listener.
        pub ingest: String,
        /// The source below `http.public_url`. The source's own `public_url` takes precedence.
        pub public: Option<String>,
        /// The queue of each pull sink at this node's pull listener.
        pub queues: std::collections::BTreeMap<String, String>,
    }

    pub struct SourceSummary {
        #[serde(flatten)]
        pub source: Source<String>,
    }

    pub struct SourceWarning {
        pub key: String,
        pub message: String,
    }

    pub struct SourcePlan {
        /// The stored revision. Null if the source does not exist.
        pub revision: Option<u64>,
        /// Empty if the settings equal the stored ones.
        pub changes: Vec<SourceChange>,
        /// The warnings that the change itself would return.
        pub warnings: Vec<SourceWarning>,
    }

    /// A key whose value differs. Secrets are `[REDACTED]`, so `from` and `to` can look the same.
    pub struct SourceChange {
        /// Such as `secret` or `sinks.app.url`.
        pub key: String,
        /// Null if the key is added.
        pub from: Option<Value>,
        /// Null if the key is removed.
        pub to: Option<Value>,
    }

    pub struct Providers {
        pub items: Vec<Provider>,
        /// Whether managed sources can be created and changed.
        pub writable: bool,
        /// The choices of the key `type` are the sink types.
        pub sink_keys: Vec<ankusa_config::managed::form::SinkKey>,
    }

    pub struct Provider {
        /// The value of `provider`.
        pub name: String,
        /// The source keys that the preset requires.
        pub parameters: Vec<ProviderParameter>,
        /// Whether sinks can select hooks with `events`.
        pub has_event_type: bool,
    }

    pub struct ProviderParameter {
        pub key: String,
        pub secret: bool,
        /// Markdown.
        pub description: String,
    }

    pub struct Sink {
        pub tenant: String,
        pub source: String,
        pub sink: String,
        #[serde(rename = "type")]
        #[schemars(extend("enum" = ankusa_config::sink_types::names()))]
        pub kind: String,
        /// The whole URL of an HTTP sink; only with `reveal=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub url: Option<String>,
        pub paused: bool,
        /// Deliveries that are due now, excluding those waiting for a retry.
        pub waiting: u64,
        pub in_flight: u64,
        #[schemars(extend("enum" = BREAKER_STATES))]
        pub breaker: Reported<SinkBreaker>,
        /// When the open breaker next probes the sink, milliseconds since 1970.
        pub next_probe_at: Option<u64>,
        /// End of the pause that the sink requested with `Retry-After`, milliseconds since 1970.
        pub retry_after_until: Option<u64>,
        pub pace: Option<Pace>,
        #[serde(flatten)]
        pub failure: SinkFailure,
    }

    pub struct Pace {
        /// Deliveries per second in the last 5 to 10 seconds.
        pub per_second: f64,
        /// New hooks per second in the same time.
        pub arrivals_per_second: f64,
        /// The limit on attempts per second, configured or adaptive; null if there is none.
        pub rate_limit: Option<f64>,
        /// The limit on concurrent attempts, configured or adaptive.
        pub concurrency_limit: u32,
        /// Why due deliveries wait: `rate`, `concurrency`, `auto`, `overload`, `ramp` or `token`; null if none
        /// waits for the pace.
        pub limited_by: Option<String>,
        /// Estimated time to make the due deliveries if no others arrive; null if it is unknown.
        pub drain_ms: Option<u64>,
        /// The limit of the node behind which the backlog has grown for a minute, as text for people.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub growing_because: Option<String>,
    }

    pub struct SinkFailure {
        /// Why the last failed attempt failed: `status:503`, `timeout`, `connect` and the like; null when
        /// none has failed since the node started.
        pub last_failure: Option<String>,
        /// The same, on the node that has seen it.
        #[serde(skip)]
        pub cause: Option<AttemptCause>,
        /// The DNS, egress, proxy, connection or TLS error of the last failed attempt.
        pub last_error: Option<String>,
        /// Time of the last failure, milliseconds since 1970.
        pub last_failure_at: Option<u64>,
        /// The `Location` of that attempt's redirect, or else the start of its response body. Null for the
        /// read-only token.
        pub last_response: Option<String>,
    }

    pub struct Backlogs {
        pub instance: String,
        pub items: Vec<SinkBacklog>,
        /// The sources that have quarantined hooks.
        pub quarantined: Vec<QuarantinedSource>,
    }

    pub struct SinkBacklog {
        #[serde(flatten)]
        pub backlog: backlog::Backlog,
        /// False if the sink was removed or renamed.
        pub configured: bool,
        /// True if a managed source has the sink.
        pub managed: bool,
    }

    pub struct QuarantinedSource {
        #[serde(flatten)]
        pub count: by_source::Quarantined,
        /// False if the source was removed or renamed.
        pub configured: bool,
        pub managed: bool,
    }
}

#[derive(Serialize, schemars::JsonSchema)]
pub struct RateLimits {
    pub default: Option<Limits>,
    pub tenants: Vec<RateLimit>,
    /// The `cursor` of the next page; null at the end.
    pub next: Option<String>,
}

#[derive(Serialize, schemars::JsonSchema)]
pub struct RateLimit {
    #[serde(flatten)]
    pub limits: Limits,
    pub tenant: String,
    #[schemars(extend("enum" = ["override", "config", "default", "none"]))]
    pub source: &'static str,
    /// Undelivered hooks, including dead letters.
    pub queue: u64,
    pub queue_bytes: u64,
}
