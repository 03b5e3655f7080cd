//! Responses about hooks and their deliveries.

use ankusa_jobs::scan::history::EventView as HistoryEvent;

use super::Names;

const WAITS_FOR: [&str; 7] = [
    "turn",
    "next_attempt",
    "failing_sink",
    "paused_sink",
    "debounce",
    "earlier_hook",
    "dead_letter",
];
use ankusa_jobs::redrive::job::Kind;

responses! {
    pub struct DeadLetters {
        pub items: Vec<DeadLetter>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
        /// Dead letters of the selected sinks. Null with since, until or status.
        pub total: Option<u64>,
        /// Present if the list is empty because the node does not know the source.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = ["unknown_source"]))]
        pub warning: Option<String>,
    }

    pub struct DeadLetter {
        /// The hook id.
        pub id: String,
        #[serde(flatten)]
        pub names: Names,
        /// Why the delivery became a dead letter.
        #[schemars(extend("enum" = Kind::Dlq.reasons()))]
        pub reason: Option<String>,
        #[serde(flatten)]
        pub last: LastAttempt,
        pub attempts: u16,
        /// Milliseconds since 1970.
        pub received_at: u64,
        /// Milliseconds since 1970.
        pub died_at: u64,
        pub shard: u16,
        pub seq: u64,
        #[serde(flatten)]
        pub details: Option<Details>,
    }

    pub struct DeadLetterCauses {
        /// Up to 1,000 groups, sorted by `group`.
        pub items: Vec<DeadLetterCause>,
        /// Always null.
        pub next: Option<String>,
        /// False if there are more groups; narrow the filter.
        pub complete: bool,
    }

    pub struct DeadLetterCause {
        /// The names and `status`, joined.
        pub group: String,
        #[serde(flatten)]
        pub names: Names,
        /// The `status` filter that selects the group in a list, a replay or a purge.
        pub status: String,
        /// The reason of the newest dead letter.
        pub reason: Option<String>,
        pub count: u64,
        /// How many are decisions; a lower bound for a large group. Null if the sink decides nothing.
        pub decisions: Option<u64>,
        /// The time of the newest failure.
        pub died_at: u64,
    }

    pub struct LastAttempt {
        /// The HTTP status of the last attempt.
        pub last_status: Option<u16>,
        /// The failure of the last attempt, such as status:404 or timeout.
        pub last_failure: Option<String>,
    }

    pub struct Details {
        /// Whether it is a dead letter of a decision, which a replay would run again.
        pub decision: bool,
        pub dedupe_key: Option<String>,
        /// The first 256 bytes of the response body. Null for the read-only token.
        pub response: Option<String>,
        pub error: Option<String>,
        /// The failed requests that the history has, including those that have used no attempt.
        pub requests: u32,
    }

    pub struct Waiting {
        pub items: Vec<WaitingDelivery>,
    }

    pub struct WaitingDelivery {
        pub id: String,
        #[serde(flatten)]
        pub names: Names,
        /// The attempts that count toward `max_attempts`.
        pub attempts: u16,
        /// Milliseconds since 1970.
        pub received_at: u64,
        /// When the next attempt may be made.
        pub due_at: u64,
        /// What a due delivery waits for: capacity or an attempt in progress (`turn`), its retry time, a
        /// failing sink, a paused sink, or its group.
        #[schemars(extend("enum" = WAITS_FOR))]
        pub waits_for: String,
        #[serde(flatten)]
        pub details: Option<Details>,
        #[serde(flatten)]
        pub last: Option<LastAttempt>,
    }

    pub struct Hook {
        pub id: String,
        pub shard: u16,
        pub seq: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub segment: Option<u64>,
        pub is_durable: bool,
        pub deliveries: Vec<Delivery>,
        /// Present in dual mode only.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub halves: Option<Halves>,
        #[serde(flatten)]
        pub request: Option<HookRequest>,
        /// Names and values; with `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers: Option<Vec<[String; 2]>>,
        /// Why it cannot be read now.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub read_error: Option<String>,
        /// With `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub body_base64: Option<String>,
    }

    pub struct HookRequest {
        /// Milliseconds since 1970.
        pub received_at: u64,
        pub tenant: String,
        pub source: String,
        pub method: String,
        pub target: String,
        pub content_type: String,
        /// Bytes of the body.
        pub size: u64,
        pub dedupe_key: Option<String>,
        #[schemars(extend("enum" = ["none", "verified", "flagged"]))]
        pub verification: String,
        pub client: String,
    }

    pub struct Delivery {
        pub sink: Option<String>,
        /// Null only in a hook's history, if the number is no longer known.
        pub attempts: Option<u16>,
        /// Only in a hook's history: the requests that were sent, including those that have used no attempt.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub requests: Option<u32>,
        #[schemars(extend("enum" = ["due", "dead", "finished"]))]
        pub state: String,
        /// For a due delivery: the earliest time of the next attempt.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub due_at: Option<u64>,
        /// What a due delivery waits for: capacity or an attempt in progress (`turn`), its retry time, a
        /// failing sink, a paused sink, or its group.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = WAITS_FOR))]
        pub waits_for: Option<String>,
        #[serde(flatten)]
        pub dead: Option<DeadDelivery>,
        /// Only in a hook's history.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub finished_at: Option<u64>,
        /// Set if that time is approximate, because the delivery ended on a lost host. It was at most this much earlier.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub finished_within_ms: Option<u32>,
        /// Only in a hook's history.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = ["waiting", "delivered", "dead", "purged", "superseded", "discarded", "handed_over", "unknown"]))]
        pub outcome: Option<String>,
        /// The newer hook that `debounce` delivers in place of this one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub superseded_by: Option<String>,
        #[serde(flatten)]
        pub last: Option<LastAttempt>,
    }

    pub struct DeadDelivery {
        /// Present for dead letters only.
        pub died_at: u64,
        /// Why the delivery became a dead letter.
        #[schemars(extend("enum" = Kind::Dlq.reasons()))]
        pub reason: Option<String>,
    }

    pub struct Halves {
        #[schemars(extend("enum" = ["durable", "pending", "missing"]))]
        pub local: String,
        #[schemars(extend("enum" = ["confirmed", "pending", "missing"]))]
        pub log: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub carried: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub stuck: Option<bool>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub age_ms: Option<u64>,
    }

    pub struct HookRelease {
        /// Null if the history does not have the time.
        pub at: Option<u64>,
        /// Why the hook was put in quarantine.
        pub quarantine_reason: Option<String>,
    }

    pub struct HookHistory {
        pub id: String,
        #[schemars(extend("enum" = ["waiting", "delivered", "dead", "purged", "quarantined", "skipped", "superseded", "discarded", "expired", "handed_over", "duplicate", "split", "refused", "erased", "unknown"]))]
        pub state: String,
        #[schemars(extend("items" = { "type": "string", "enum": ["store", "history", "quarantine", "archive", "dedupe"] }))]
        pub found_in: Vec<String>,
        pub received_at: Option<u64>,
        pub tenant: Option<String>,
        pub source: Option<String>,
        pub dedupe_key: Option<String>,
        pub size: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub shard: Option<u16>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub seq: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub segment: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub is_durable: Option<bool>,
        pub deliveries: Vec<Delivery>,
        /// Present in dual mode only.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub halves: Option<Halves>,
        /// Why it cannot be read now.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub read_error: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub method: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub target: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub content_type: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub verification: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub client: Option<String>,
        /// The archive object that holds the hook.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub object: Option<String>,
        /// Names and values; with `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers: Option<Vec<[String; 2]>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub quarantine_reason: Option<String>,
        /// Present if the hook was released from quarantine.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub release: Option<HookRelease>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub refusal_reason: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub event_type: Option<String>,
        /// The result of the source's `group_by`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub group: Option<String>,
        /// For an element of a batch, the id of its request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub batch_id: Option<String>,
        pub events: Vec<HistoryEvent>,
        /// The history in memory is complete from this time. Null if it is disabled.
        pub history_since: Option<u64>,
        /// About the time of the oldest event on disk. Absent if the history is not kept there.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub kept_since: Option<u64>,
        /// Why the history on disk could not be read.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub history_error: Option<String>,
        /// True if `events` is from a copy in the archive, because this node's history lacks the hook.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub history_archived: Option<bool>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub archive_error: Option<String>,
        /// With `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub body_base64: Option<String>,
    }

    pub struct History {
        pub items: Vec<HistoryEvent>,
        /// The history is complete from this time. Null if it is disabled.
        pub history_since: Option<u64>,
    }

    pub struct Search {
        pub items: Vec<HookHistory>,
        /// False if the search reached a limit or could not read something.
        pub complete: bool,
        /// The history is complete from this time. Null if it is disabled.
        pub history_since: Option<u64>,
    }

    pub struct Quarantine {
        pub items: Vec<Quarantined>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
        /// All quarantined hooks, regardless of the filters.
        pub total: u64,
        /// Their stored size.
        pub bytes: u64,
    }

    pub struct Quarantined {
        pub id: String,
        pub tenant: String,
        pub source: String,
        pub received_at: u64,
        pub reason: String,
        pub size: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub method: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub target: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub content_type: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub client: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers: Option<Vec<[String; 2]>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub read_error: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub body_base64: Option<String>,
    }

    pub struct ArchivedHook {
        pub id: String,
        #[serde(flatten)]
        pub request: HookRequest,
        /// The path of its object in the archive store.
        pub object: String,
        /// Names and values; with `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers: Option<Vec<[String; 2]>>,
        /// With `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub body_base64: Option<String>,
    }

    pub struct ArchiveSearch {
        pub hooks: Vec<ArchivedHook>,
        /// False if the search stopped at a match or at its time limit.
        pub complete: bool,
        /// Pass it as `until` to continue an incomplete search.
        pub searched_from: u64,
    }
}

impl Details {
    /// The requests that were sent for a delivery that has used `attempts`. The history may have lost some.
    pub fn requests(details: Option<&Details>, attempts: u16) -> u32 {
        details.map_or(0, |own| own.requests).max(attempts.into())
    }
}
