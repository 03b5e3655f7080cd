//! Responses about tenants, sources, sinks and rate limits.
//!
//! A *tenant* owns *sources*, which receive hooks, and each source delivers to its *sinks*. A *managed* source is
//! created through the admin API instead of the configuration file.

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
    /// One page of the tenants that have a matching source or sink, in the configuration or in stored hooks.
    pub struct Tenants {
        /// Sorted by name.
        pub items: Vec<Tenant>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
        /// The matching tenants on all pages.
        pub total: usize,
    }

    /// A tenant, with the backlog of its matching sources and sinks.
    pub struct Tenant {
        /// The name of the tenant.
        pub tenant: String,
        /// False if the tenant has only stored hooks under these names.
        pub configured: bool,
        /// Deliveries that are neither finished nor dead.
        pub waiting: u64,
        /// Dead letters.
        pub dead: u64,
        /// 0 if `sink` is given.
        pub quarantined: u64,
    }

    /// One page of the sources.
    pub struct Sources {
        /// The sources, each with the names of its sinks.
        pub items: Vec<SourceSummary>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
    }

    // `S` is the name of a sink or its state.
    /// An endpoint that receives hooks, with its settings.
    #[schemars(rename = "Source")]
    pub struct Source<S: Default> {
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The tenant that owns the source.
        pub tenant: String,
        /// The sinks to which its hooks are delivered.
        pub sinks: Vec<S>,
        /// True if the source was created through this API, and false if it is in the configuration file.
        pub managed: bool,
        /// Null for a source of the configuration file.
        pub revision: Option<u64>,
        /// The path to which the provider sends hooks, including the tenant.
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
        /// source, and what becomes of the undelivered hooks of removed or changed sinks.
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

    /// A source in a list, with only the names of its sinks.
    pub struct SourceSummary {
        /// The source and its settings.
        #[serde(flatten)]
        pub source: Source<String>,
    }

    /// A setting that is valid, but is probably a mistake or has an unwanted effect.
    pub struct SourceWarning {
        /// The key that the warning is about.
        pub key: String,
        /// The warning as text. The wording can change.
        pub message: String,
    }

    /// What a change to a managed source would do. Nothing was stored.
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

    /// What a client needs to offer a form for a managed source.
    pub struct Providers {
        /// The presets that `provider` can name.
        pub items: Vec<Provider>,
        /// Whether managed sources can be created and changed.
        pub writable: bool,
        /// The choices of the key `type` are the sink types.
        pub sink_keys: Vec<ankusa_config::managed::form::SinkKey>,
    }

    /// A preset with the settings for one sender of webhooks.
    pub struct Provider {
        /// The value of `provider`.
        pub name: String,
        /// The source keys that the preset requires.
        pub parameters: Vec<ProviderParameter>,
        /// Whether sinks can select hooks with `events`.
        pub has_event_type: bool,
    }

    /// A source key that a preset requires.
    pub struct ProviderParameter {
        /// The name of the key in the source's settings.
        pub key: String,
        /// Whether the value is a secret, which responses do not show.
        pub secret: bool,
        /// Markdown.
        pub description: String,
    }

    /// A destination of a source's hooks, with the state of its deliveries.
    pub struct Sink {
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The name of the sink, unique within its source.
        pub sink: String,
        /// The sink type.
        #[serde(rename = "type")]
        #[schemars(extend("enum" = ankusa_config::sink_types::names()))]
        pub kind: String,
        /// The whole URL of an HTTP sink; only with `reveal=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub url: Option<String>,
        /// Whether deliveries to the sink are paused.
        pub paused: bool,
        /// Deliveries that are due now, excluding those waiting for a retry.
        pub waiting: u64,
        /// Attempts in progress.
        pub in_flight: u64,
        /// The state of the circuit breaker, which is `open` while deliveries wait for a failing sink.
        #[schemars(extend("enum" = BREAKER_STATES))]
        pub breaker: Reported<SinkBreaker>,
        /// When the open breaker next probes the sink, milliseconds since 1970.
        pub next_probe_at: Option<u64>,
        /// End of the pause that the sink requested with `Retry-After`, milliseconds since 1970.
        pub retry_after_until: Option<u64>,
        /// The rate of deliveries and what limits it. Null if it is not known.
        pub pace: Option<Pace>,
        /// The last failed attempt.
        #[serde(flatten)]
        pub failure: SinkFailure,
    }

    /// How fast a sink gets its deliveries, and what limits them.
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

    /// The last failed attempt of a sink.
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

    /// The stored hooks by sink and source, which show what a change of the configuration would affect.
    pub struct Backlogs {
        /// `node.name` of the node that answers.
        pub instance: String,
        /// The sinks that have waiting deliveries or dead letters.
        pub items: Vec<SinkBacklog>,
        /// The sources that have quarantined hooks.
        pub quarantined: Vec<QuarantinedSource>,
    }

    /// The unfinished deliveries of one sink.
    pub struct SinkBacklog {
        /// The names of the sink and its counts.
        #[serde(flatten)]
        pub backlog: backlog::Backlog,
        /// False if the sink was removed or renamed.
        pub configured: bool,
        /// True if a managed source has the sink.
        pub managed: bool,
    }

    /// The quarantined hooks of one source.
    pub struct QuarantinedSource {
        /// The names of the source and its count.
        #[serde(flatten)]
        pub count: by_source::Quarantined,
        /// False if the source was removed or renamed.
        pub configured: bool,
        /// True if the source was created through this API.
        pub managed: bool,
    }
}

/// The default limits, and one page of the tenants that have their own.
#[derive(Serialize, schemars::JsonSchema)]
pub struct RateLimits {
    /// The limits of the other tenants. Null if there are none.
    pub default: Option<Limits>,
    /// Sorted by name.
    pub tenants: Vec<RateLimit>,
    /// The `cursor` of the next page; null at the end.
    pub next: Option<String>,
}

/// The limits in effect for a tenant, and its backlog.
#[derive(Serialize, schemars::JsonSchema)]
pub struct RateLimit {
    /// The limits in effect.
    #[serde(flatten)]
    pub limits: Limits,
    /// The name of the tenant.
    pub tenant: String,
    /// Where the limits come from. An `override` was set through this API, and `config` is the tenant's entry in the
    /// file.
    #[schemars(extend("enum" = ["override", "config", "default", "none"]))]
    pub source: &'static str,
    /// Undelivered hooks, including dead letters.
    pub queue: u64,
    /// The size of the hooks in `queue`.
    pub queue_bytes: u64,
}
