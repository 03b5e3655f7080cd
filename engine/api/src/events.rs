//! Responses about the history on disk, erasure, previews and traffic.
//!
//! An *event* is one row of a search: a hook or a refused request, with what the history knows about it. An *erasure*
//! permanently removes hooks. A *preview* shows what each sink would receive for a hook, and sends nothing.

use std::collections::BTreeMap;

pub(super) use super::LastAttempt;

responses! {
    /// One page of a search in the history.
    pub struct Events {
        /// The hooks and refused requests that match the filters.
        pub items: Vec<Event>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
        /// False if the time limit ended the page before it was full, or if a member below names a gap.
        pub complete: bool,
        /// Parts of the history or the archive that could not be read and were skipped.
        pub damaged: u64,
        /// Hooks that are left out because a filter has no result for them: the request is no longer kept,
        /// the expression failed, or only some events of a whole batch may match.
        pub unevaluated: u64,
        /// Up to 20 of those hooks for each node.
        pub undecided: Vec<UndecidedHook>,
        /// Other nodes that have objects in the archive, which were not searched. `archived=true` searches them.
        pub other_writers: Vec<String>,
        /// With `field`, up to 20 sources of each node that were not searched because their index lacks it, as
        /// `tenant/source`. `text` searches them.
        pub unindexed_sources: Vec<String>,
        /// About the time of the oldest event on the node's disk. Null with `archived`.
        pub kept_since: Option<u64>,
        /// With `scope=fleet`, the rescued and retired nodes whose history of the period the search needs and lacks.
        pub departed: Vec<String>,
        /// Why the archive was not searched.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub archive_error: Option<String>,
    }

    /// A hook for which a filter of the search has no result.
    pub struct UndecidedHook {
        /// The hook id.
        pub id: String,
        /// Why it is not known whether the hook matches. The wording can change.
        pub reason: String,
    }

    /// An accepted or quarantined hook, or a refused request.
    pub struct Event {
        /// The hook id. It is also a valid `cursor`, which continues after this row.
        pub id: String,
        /// When the request was received, in milliseconds since 1970.
        pub received_at: u64,
        /// What has become of the hook or request as a whole.
        #[schemars(extend("enum" = ankusa_jobs::replay::job::STATES))]
        pub state: String,
        /// The tenant that owns the source. Null if it is not known.
        pub tenant: Option<String>,
        /// The name of the source. Null if it is not known, as for a path that no source has.
        pub source: Option<String>,
        /// The result of the source's `event_type`, if it has one.
        pub event_type: Option<String>,
        /// The result of the source's `group_by`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub group: Option<String>,
        /// For a decision, the sink that decides it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub decided_by: Option<String>,
        /// For an element of a batch, the id of its request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub batch_id: Option<String>,
        /// The key by which a retry of the event is recognized. Null if there is none, or it is not known.
        pub dedupe_key: Option<String>,
        /// True for a mismatch, which a resend takes only by its ID or with the `status` `mismatch`. Otherwise absent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub mismatch: Option<bool>,
        /// Bytes of the body.
        pub size: Option<u64>,
        /// Why the request was refused or put in quarantine.
        pub reason: Option<String>,
        /// The client's address, for a refused request.
        pub client: Option<String>,
        /// The path of a request that no source has, without its query.
        pub path: Option<String>,
        /// The hook's delivery to each sink.
        pub deliveries: Vec<EventDelivery>,
    }

    /// What the history knows about the delivery of a hook to one sink.
    pub struct EventDelivery {
        /// The name of the sink, unique within its source.
        pub sink: String,
        /// How the delivery has ended, or `waiting`. It is `unknown` if the history lacks its end.
        #[schemars(extend("enum" = ["waiting", "delivered", "dead", "purged", "superseded", "discarded", "handed_over", "unknown"]))]
        pub outcome: String,
        /// The newer hook that `debounce` delivers in place of this one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub superseded_by: Option<String>,
        /// The time of the last successful attempt.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub delivered_at: Option<u64>,
        /// Set if that time is approximate, because a lost host made the delivery. It was at most this much earlier.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub delivered_within_ms: Option<u64>,
        /// The attempts that the history has.
        pub attempts: u64,
        /// The result of the last attempt.
        #[serde(flatten)]
        pub last: LastAttempt,
    }

    /// What an erasure has removed, and where copies may remain.
    pub struct Erasure {
        /// The erased hooks and batches. None of them is shown or resent any more.
        pub ids: Vec<String>,
        /// How many of these hooks were waiting, dead, quarantined or not yet archived.
        pub removed: u64,
        /// Whether the archive has a marker for each id. False if there is no archive.
        pub marked: bool,
        /// When the WAL, the archive, the backups and an intake log in `backup.store` are due to have lost the bytes.
        pub cleared_by: Option<u64>,
        /// When the last copy expires, apart from those in `kept_by`.
        pub expires_at: Option<u64>,
        /// The settings and stores that may keep a copy for longer. The wording can change.
        pub kept_by: Vec<String>,
        /// The erased deliveries to sinks with `debounce`. Nothing is delivered for the hooks that they superseded.
        pub debounced: Vec<DebouncedDelivery>,
        /// The requests that are kept whole, and still have the content of an erased element. Erase them too.
        pub whole_batches: Vec<String>,
        /// The dead letters that are kept as a mismatch of an erased hook. Erase those that are retries of its event.
        pub mismatches: Vec<String>,
        /// A search could not examine every hook, so matching hooks or elements of a batch may remain, or there are `whole_batches` or `mismatches`.
        pub incomplete: bool,
        /// With filters, the hooks of this step and the gaps of their search. Its `next` is the `cursor` of the next step.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub search: Option<Events>,
    }

    /// An erased delivery to a sink with `debounce`, which may have superseded earlier hooks.
    pub struct DebouncedDelivery {
        /// The erased hook, as `superseded_by` names it.
        pub id: String,
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The name of the sink, unique within its source.
        pub sink: String,
        /// The `since` of a search for the hooks of its burst.
        pub since: u64,
    }

    /// What the current settings of its source do with a hook.
    pub struct Preview {
        /// The hook id. Null if the request is not a stored hook.
        pub id: Option<String>,
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The result of the source's `event_type`, if it has one.
        pub event_type: Option<String>,
        /// Why `event_type` has no result.
        pub event_type_error: Option<String>,
        /// The result of the source's `group_by`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub group: Option<String>,
        /// Why `group_by` has no result.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub group_error: Option<String>,
        /// For an element of a batch, its number and their count, such as `2/5`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub element: Option<String>,
        /// Why `sink test` could not split the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub split_error: Option<String>,
        /// One entry for each sink of the source, in the order of the settings.
        pub sinks: Vec<SinkPreview>,
    }

    /// What one sink would receive for the hook.
    pub struct SinkPreview {
        /// The name of the sink, unique within its source.
        pub sink: String,
        /// Whether the hook passes the sink's `events` and `when` filters.
        pub matches: bool,
        /// The filter that skips the hook. Null if none does.
        #[schemars(extend("enum" = ["events", "when"]))]
        pub skipped_by: Option<String>,
        /// Set if the filter cannot be evaluated. The delivery would then become a dead letter.
        pub filter_error: Option<String>,
        /// Why the content for the sink cannot be built.
        pub transform_error: Option<String>,
        /// Probable mistakes in the sink's expressions.
        pub hints: Vec<String>,
        /// The result of `key_from`.
        pub key: Option<String>,
        /// Why `key_from` has no result.
        pub key_error: Option<String>,
        /// The method and what the sink adds to its URL, such as `PUT URL/users/7`.
        pub request: Option<String>,
        /// The content type that the sink would receive. Null if it would receive nothing.
        pub content_type: Option<String>,
        /// Names and values. Secrets are `[REDACTED]`.
        pub headers: Vec<[String; 2]>,
        /// The body that the sink would receive. Null if it is not UTF-8, or if the sink would receive nothing.
        pub body: Option<String>,
        /// The same body in base64. Null if the sink would receive nothing.
        pub body_base64: Option<String>,
        /// The message that carries the body. Absent for an HTTP sink and a log sink.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub message: Option<MessagePreview>,
    }

    /// What a broker, a queue, a database or a file would hold for a hook.
    pub struct MessagePreview {
        /// The names and values that are stored beside the message's value.
        pub headers: Vec<[String; 2]>,
        /// The value: a JSON message that has the body in `body_base64`. Null if the value is the body itself.
        pub envelope: Option<String>,
    }

    /// The requests of the last hour, by source and over time.
    pub struct Traffic {
        /// The period that both lists cover, or less since the node started.
        pub window_ms: u64,
        /// Up to 1,000 sources that had a request, most requests first.
        pub items: Vec<SourceTraffic>,
        /// One entry every 10 seconds, oldest first.
        pub samples: Vec<TrafficSample>,
    }

    /// The requests to one source in the last `window_ms`.
    pub struct SourceTraffic {
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// New hooks and duplicates.
        pub accepted: u64,
        /// Counts by reason.
        pub refused: BTreeMap<String, u64>,
    }

    /// The counters since the node started, and the ack latency of the last minute.
    pub struct TrafficSample {
        /// When the sample was taken, in milliseconds since 1970.
        pub at: u64,
        /// New hooks that were acknowledged.
        pub accepted: u64,
        /// Delivery attempts that succeeded.
        pub delivered: u64,
        /// Requests that were rejected, or refused because the node was unavailable.
        pub refused: u64,
        /// The median ack latency in microseconds. Null without an ack in that minute.
        pub p50_us: Option<u64>,
        /// The 99th percentile of the ack latency in microseconds. Null without an ack in that minute.
        pub p99_us: Option<u64>,
    }

    /// The extent of the history on the node's disk.
    pub struct HistoryStatus {
        /// The size of the history's files.
        pub disk_bytes: u64,
        /// About the time of the oldest event.
        pub kept_since: u64,
    }
}

impl Events {
    /// Whether the period that was searched may have further matches.
    pub fn has_gap(&self) -> bool {
        self.damaged > 0
            || self.unevaluated > 0
            || !self.departed.is_empty()
            || self.archive_error.is_some()
    }
}
