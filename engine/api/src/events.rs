//! Responses about the history on disk, erasure, previews and traffic.

use std::collections::BTreeMap;

pub(super) use super::LastAttempt;

responses! {
    pub struct Events {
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

    pub struct UndecidedHook {
        pub id: String,
        /// Why it is not known whether the hook matches. The wording can change.
        pub reason: String,
    }

    /// An accepted or quarantined hook, or a refused request.
    pub struct Event {
        /// The hook id. It is also a valid `cursor`, which continues after this row.
        pub id: String,
        pub received_at: u64,
        #[schemars(extend("enum" = ankusa_jobs::redrive::job::STATES))]
        pub state: String,
        pub tenant: Option<String>,
        pub source: Option<String>,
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
        pub dedupe_key: Option<String>,
        /// Bytes of the body.
        pub size: Option<u64>,
        /// Why the request was refused or put in quarantine.
        pub reason: Option<String>,
        /// The client's address, for a refused request.
        pub client: Option<String>,
        /// The path of a request that no source has, without its query.
        pub path: Option<String>,
        pub deliveries: Vec<EventDelivery>,
    }

    pub struct EventDelivery {
        pub sink: String,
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
        #[serde(flatten)]
        pub last: LastAttempt,
    }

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

    pub struct DebouncedDelivery {
        /// The erased hook, as `superseded_by` names it.
        pub id: String,
        pub tenant: String,
        pub source: String,
        pub sink: String,
        /// The `since` of a search for the hooks of its burst.
        pub since: u64,
    }

    /// What the current settings of its source do with a hook.
    pub struct Preview {
        pub id: Option<String>,
        pub tenant: String,
        pub source: String,
        pub event_type: Option<String>,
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
        pub sinks: Vec<SinkPreview>,
    }

    pub struct SinkPreview {
        pub sink: String,
        pub matches: bool,
        #[schemars(extend("enum" = ["events", "when"]))]
        pub skipped_by: Option<String>,
        /// Set if the filter cannot be evaluated. The delivery would then become a dead letter.
        pub filter_error: Option<String>,
        pub transform_error: Option<String>,
        /// Probable mistakes in the sink's expressions.
        pub hints: Vec<String>,
        /// The result of `key_from`.
        pub key: Option<String>,
        pub key_error: Option<String>,
        /// The method and what the sink adds to its URL, such as `PUT URL/users/7`.
        pub request: Option<String>,
        pub content_type: Option<String>,
        /// Names and values. Secrets are `[REDACTED]`.
        pub headers: Vec<[String; 2]>,
        /// Null if it is not UTF-8.
        pub body: Option<String>,
        pub body_base64: Option<String>,
    }

    pub struct Traffic {
        /// The period that both lists cover, or less since the node started.
        pub window_ms: u64,
        /// Up to 1,000 sources that had a request, most requests first.
        pub items: Vec<SourceTraffic>,
        /// One entry every 10 seconds, oldest first.
        pub samples: Vec<TrafficSample>,
    }

    pub struct SourceTraffic {
        pub tenant: String,
        pub source: String,
        /// New hooks and duplicates.
        pub accepted: u64,
        /// Counts by reason.
        pub refused: BTreeMap<String, u64>,
    }

    /// The counters since the node started, and the ack latency of the last minute.
    pub struct TrafficSample {
        pub at: u64,
        pub accepted: u64,
        pub delivered: u64,
        pub refused: u64,
        pub p50_us: Option<u64>,
        pub p99_us: Option<u64>,
    }

    pub struct HistoryStatus {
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
