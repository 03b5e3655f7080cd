//! Responses about hooks and their deliveries.
//!
//! A *hook* is an accepted request, and has one *delivery* for each sink. A *dead letter* is a delivery that is no
//! longer retried. The *quarantine* keeps requests that failed verification. In `dual` mode, the write to disk and the
//! publish to the intake log are the two *halves* of a hook's commit.

use ankusa_jobs::replay::job::Kind;
use ankusa_jobs::scan::history::EventView as HistoryEvent;

use super::Names;

/// The values of `waits_for`, for the schema.
const WAITS_FOR: [&str; 7] = [
    "turn",
    "next_attempt",
    "failing_sink",
    "paused_sink",
    "debounce",
    "earlier_hook",
    "dead_letter",
];

responses! {
    /// One page of the dead letters, which are the deliveries that are no longer retried.
    pub struct DeadLetters {
        /// Newest first, without their bodies.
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

    /// The delivery of one hook to one sink that is no longer retried.
    pub struct DeadLetter {
        /// The hook id.
        pub id: String,
        /// The tenant, source and sink.
        #[serde(flatten)]
        pub names: Names,
        /// Why the delivery became a dead letter.
        #[schemars(extend("enum" = Kind::Dlq.reasons()))]
        pub reason: Option<String>,
        /// The result of the last attempt.
        #[serde(flatten)]
        pub last: LastAttempt,
        /// The attempts that counted toward `max_attempts`.
        pub attempts: u16,
        /// Milliseconds since 1970.
        pub received_at: u64,
        /// Milliseconds since 1970.
        pub died_at: u64,
        /// The number of the shard that stores the hook.
        pub shard: u16,
        /// The hook's sequence number in its shard.
        pub seq: u64,
        /// Present with `details=true`.
        #[serde(flatten)]
        pub details: Option<Details>,
    }

    /// The dead letters, counted by sink and by their last failure.
    pub struct DeadLetterCauses {
        /// Up to 1,000 groups, sorted by `group`.
        pub items: Vec<DeadLetterCause>,
        /// Always null.
        pub next: Option<String>,
        /// False if there are more groups; narrow the filter.
        pub complete: bool,
    }

    /// The dead letters of one sink that have the same last failure.
    pub struct DeadLetterCause {
        /// The names and `status`, joined.
        pub group: String,
        /// The tenant, source and sink.
        #[serde(flatten)]
        pub names: Names,
        /// The `status` filter that selects the group in a list, a replay or a purge.
        pub status: String,
        /// The reason of the newest dead letter.
        pub reason: Option<String>,
        /// The number of dead letters in the group.
        pub count: u64,
        /// How many are decisions; a lower bound for a large group. Null if the sink decides nothing.
        pub decisions: Option<u64>,
        /// The time of the newest failure.
        pub died_at: u64,
    }

    /// The result of the last attempt of a delivery.
    pub struct LastAttempt {
        /// The HTTP status of the last attempt.
        pub last_status: Option<u16>,
        /// The failure of the last attempt, such as status:404 or timeout.
        pub last_failure: Option<String>,
    }

    /// The members that `details=true` adds to a dead or waiting delivery.
    pub struct Details {
        /// Whether it is a dead letter of a decision, which a replay would run again.
        pub decision: bool,
        /// The key by which a retry of the event is recognized. Null if there is none, or it is not known.
        pub dedupe_key: Option<String>,
        /// The first 256 bytes of the response body. Null for the read-only token.
        pub response: Option<String>,
        /// The error text of the last failed attempt, if the history has one.
        pub error: Option<String>,
        /// The failed requests that the history has, including those that have used no attempt.
        pub requests: u32,
    }

    /// The deliveries that are neither finished nor dead. The list has no further pages.
    pub struct Waiting {
        /// Up to `limit` deliveries, oldest hook first.
        pub items: Vec<WaitingDelivery>,
    }

    /// The delivery of one hook to one sink that is still to be made.
    pub struct WaitingDelivery {
        /// The hook id.
        pub id: String,
        /// The tenant, source and sink.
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
        /// Present with `details=true`.
        #[serde(flatten)]
        pub details: Option<Details>,
        /// The result of the last attempt.
        #[serde(flatten)]
        pub last: Option<LastAttempt>,
    }

    /// A hook that the node still stores, because a delivery is waiting or dead.
    pub struct Hook {
        /// The hook id.
        pub id: String,
        /// The number of the shard that stores the hook.
        pub shard: u16,
        /// The hook's sequence number in its shard.
        pub seq: u64,
        /// The WAL segment that holds the hook.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub segment: Option<u64>,
        /// Whether the hook is synced to this node's disk.
        pub is_durable: bool,
        /// The hook's delivery to each sink.
        pub deliveries: Vec<Delivery>,
        /// Present in dual mode only.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub halves: Option<Halves>,
        /// The request. Absent if the hook cannot be read.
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

    /// The request with which a hook arrived, without its headers and body.
    pub struct HookRequest {
        /// Milliseconds since 1970.
        pub received_at: u64,
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The HTTP method of the request.
        pub method: String,
        /// The path and query of the request.
        pub target: String,
        /// The `Content-Type` of the request.
        pub content_type: String,
        /// Bytes of the body.
        pub size: u64,
        /// The key by which a retry of the event is recognized. Null if there is none, or it is not known.
        pub dedupe_key: Option<String>,
        /// For a mismatch, the hook that had its dedupe key first.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub mismatch_of: Option<String>,
        /// `none` if the source does not verify, and `flagged` if the hook was accepted although verification failed.
        #[schemars(extend("enum" = ["none", "verified", "flagged"]))]
        pub verification: String,
        /// The client's IP address.
        pub client: String,
    }

    /// The delivery of a hook to one sink.
    pub struct Delivery {
        /// The name of the sink. Null if it is no longer known.
        pub sink: Option<String>,
        /// Null only in a hook's history, if the number is no longer known.
        pub attempts: Option<u16>,
        /// Only in a hook's history: the requests that were sent, including those that have used no attempt.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub requests: Option<u32>,
        /// `due` while the delivery waits, `dead` for a dead letter, and otherwise `finished`.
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
        /// Present for dead letters only.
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
        /// The result of the last attempt.
        #[serde(flatten)]
        pub last: Option<LastAttempt>,
    }

    /// When and why a delivery became a dead letter.
    pub struct DeadDelivery {
        /// Present for dead letters only.
        pub died_at: u64,
        /// Why the delivery became a dead letter.
        #[schemars(extend("enum" = Kind::Dlq.reasons()))]
        pub reason: Option<String>,
    }

    /// The two halves of a commit in dual mode: the write to the local disk, and the publish to the intake log.
    pub struct Halves {
        /// The state of the write to the local disk.
        #[schemars(extend("enum" = ["durable", "pending", "missing"]))]
        pub local: String,
        /// The state of the publish to the intake log.
        #[schemars(extend("enum" = ["confirmed", "pending", "missing"]))]
        pub log: String,
        /// Present while the node repeats a missing half: `both_pending`, `half_local` or `half_log`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub carried: Option<String>,
        /// With `carried`, whether the hook is past the reconcile deadline, or the intake log rejects it permanently.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub stuck: Option<bool>,
        /// With `carried`, how long the commit has been incomplete.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub age_ms: Option<u64>,
    }

    /// The release of a hook from quarantine.
    pub struct HookRelease {
        /// Null if the history does not have the time.
        pub at: Option<u64>,
        /// Why the hook was put in quarantine.
        pub quarantine_reason: Option<String>,
    }

    /// What the node knows about one hook, also after its deliveries have finished.
    pub struct HookHistory {
        /// The hook id.
        pub id: String,
        /// What has become of the hook as a whole.
        #[schemars(extend("enum" = ["waiting", "delivered", "dead", "purged", "quarantined", "skipped", "superseded", "discarded", "expired", "handed_over", "duplicate", "split", "refused", "erased", "unknown"]))]
        pub state: String,
        /// The places that know the hook.
        #[schemars(extend("items" = { "type": "string", "enum": ["store", "history", "quarantine", "archive", "dedupe"] }))]
        pub found_in: Vec<String>,
        /// When the request was received, in milliseconds since 1970.
        pub received_at: Option<u64>,
        /// The tenant that owns the source. Null if it is not known.
        pub tenant: Option<String>,
        /// The name of the source. Null if it is not known.
        pub source: Option<String>,
        /// The key by which a retry of the event is recognized. Null if there is none, or it is not known.
        pub dedupe_key: Option<String>,
        /// For a mismatch, the hook that had its dedupe key first. Present if the store or the archive has the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub mismatch_of: Option<String>,
        /// Bytes of the body. Null if the size is not known.
        pub size: Option<u64>,
        /// The number of the shard that stores the hook.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub shard: Option<u16>,
        /// The hook's sequence number in its shard.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub seq: Option<u64>,
        /// The WAL segment that holds the hook.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub segment: Option<u64>,
        /// Whether the hook is synced to this node's disk.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub is_durable: Option<bool>,
        /// The hook's delivery to each sink.
        pub deliveries: Vec<Delivery>,
        /// Present in dual mode only.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub halves: Option<Halves>,
        /// Why it cannot be read now.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub read_error: Option<String>,
        /// The HTTP method of the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub method: Option<String>,
        /// The path and query of the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub target: Option<String>,
        /// The `Content-Type` of the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub content_type: Option<String>,
        /// `none`, `verified` or `flagged`. Present if the store or the archive has the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub verification: Option<String>,
        /// The client's IP address.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub client: Option<String>,
        /// The archive object that holds the hook.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub object: Option<String>,
        /// Names and values; with `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers: Option<Vec<[String; 2]>>,
        /// Why the hook was put in quarantine.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub quarantine_reason: Option<String>,
        /// Present if the hook was released from quarantine.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub release: Option<HookRelease>,
        /// For a refused request, why it was refused.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub refusal_reason: Option<String>,
        /// The result of the source's `event_type`, if it has one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub event_type: Option<String>,
        /// The result of the source's `group_by`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub group: Option<String>,
        /// For an element of a batch, the id of its request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub batch_id: Option<String>,
        /// How long the hook's commit took, in milliseconds. Present if the history on disk has recorded it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub commit_ms: Option<u32>,
        /// The steps that the history has recorded for the hook, such as its delivery attempts.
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
        /// Why the archive could not be searched.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub archive_error: Option<String>,
        /// With `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub body_base64: Option<String>,
    }

    /// Recent steps of hooks, from the history in memory.
    pub struct History {
        /// The steps that match the filters.
        pub items: Vec<HistoryEvent>,
        /// The history is complete from this time. Null if it is disabled.
        pub history_since: Option<u64>,
    }

    /// The result of a search by the provider's event id.
    pub struct Search {
        /// The hooks that were found.
        pub items: Vec<HookHistory>,
        /// False if the search reached a limit or could not read something.
        pub complete: bool,
        /// The history is complete from this time. Null if it is disabled.
        pub history_since: Option<u64>,
    }

    /// One page of the requests that were kept after they failed verification.
    pub struct Quarantine {
        /// The quarantined hooks that match the filters.
        pub items: Vec<Quarantined>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
        /// All quarantined hooks, regardless of the filters.
        pub total: u64,
        /// Their stored size.
        pub bytes: u64,
    }

    /// A request that was kept after it failed verification. It is delivered only if it is released.
    pub struct Quarantined {
        /// The hook id.
        pub id: String,
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// When the request was received, in milliseconds since 1970.
        pub received_at: u64,
        /// Why the hook was put in quarantine.
        pub reason: String,
        /// Bytes of the body.
        pub size: u64,
        /// In the first 100 items of a list, the event ID that the unverified request states. Absent if it has none, or was not read in time.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub dedupe_key: Option<String>,
        /// Likewise its event type.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub event_type: Option<String>,
        /// The HTTP method of the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub method: Option<String>,
        /// The path and query of the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub target: Option<String>,
        /// The `Content-Type` of the request.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub content_type: Option<String>,
        /// The client's IP address.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub client: Option<String>,
        /// Names and values; with `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers: Option<Vec<[String; 2]>>,
        /// Why the request cannot be read now.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub read_error: Option<String>,
        /// The body in base64; with `body=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub body_base64: Option<String>,
    }

    /// A hook in the archive.
    pub struct ArchivedHook {
        /// The hook id.
        pub id: String,
        /// The request with which the hook arrived.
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

    /// The result of a search in the archive.
    pub struct ArchiveSearch {
        /// The hooks that were found.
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
