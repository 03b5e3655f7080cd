//! The response of `GET /v1/status`, and those of the routes for notifications and acknowledgements.
//!
//! A *problem* is a condition that needs an operator, with a code, a subject and a next step. An *acknowledgement*
//! keeps a known problem from counting against `healthy` for a time. Fields with `serde(skip)` are inputs of the node's
//! own checks, and are not sent.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_cores::log::Obstacle;
use ankusa_problems::{Listed, Loss, Severity};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SinkId;
use ankusa_runtime::states::{BackupState, LogState, Mode, Reported, SinkBreaker, StoreState};
use serde_json::{Map, Value};

use super::SinkFailure;

responses! {
    /// The health of a node, with its problems and what to do about them.
    pub struct Status {
        /// `node.name` of the node that answers.
        pub instance: String,
        /// The release of ankusa that the node runs.
        pub version: String,
        /// Set if the caller is limited to these tenants. The figures of the whole node are then 0 or null.
        pub tenants: Option<BTreeSet<String>>,
        /// Where a hook is stored before it is acknowledged, as set by `wal.type`.
        #[schemars(extend("enum" = ["disk", "dual", "none"]))]
        pub mode: Reported<Mode>,
        /// `io_uring` or `epoll`.
        pub io_backend: String,
        /// How the WAL is made durable: `fdatasync` or `dsync`. Null if `wal.type` is `none`.
        pub wal_sync: Option<String>,
        /// Set if the node does not run the production build.
        pub build_notice: Option<String>,
        /// The clock of the node that answers, in milliseconds since 1970.
        pub now: u64,
        /// When the node started, in milliseconds since 1970.
        pub started_at: u64,
        /// Whether the node is ready to accept hooks.
        pub ready: bool,
        /// What a 2xx response guarantees in this mode, as text for people.
        pub promise: String,
        /// What the loss of this host would lose now, as text for people.
        pub at_risk: String,
        /// Totals since the node started.
        pub counters: Counters,
        /// The requests that were recently refused.
        pub refusals: Refusals,
        /// How long recent requests waited for their acknowledgement.
        pub ack_latency: AckLatency,
        /// The local store. Null if `wal.type` is `none`.
        pub store: Option<StoreStatus>,
        /// The intake log. Null unless the node runs in dual mode.
        pub intake: Option<IntakeStatus>,
        /// The newest backup. Null if backups are disabled.
        pub backup: Option<BackupStatus>,
        /// Null if the history is not kept on disk.
        pub history: Option<super::HistoryStatus>,
        /// Whether `archive.store` is set.
        pub has_archive: bool,
        /// The undelivered hooks of all sinks.
        pub queue: Queue,
        /// Up to 20 tenants that have no room for another hook of their average size.
        pub tenants_at_quota: Vec<TenantAtQuota>,
        /// The error of each running job whose last step failed, by job id.
        pub blocked_replays: BTreeMap<String, String>,
        /// Why the last write to the archive failed.
        pub archive_error: Option<String>,
        /// The number of sinks, including those that are left out of `sinks`.
        pub sinks_total: usize,
        /// The keys that the last reload found changed and that are not in effect until a restart.
        pub restart_needed: Vec<String>,
        /// The settings with which a replacement host would miss hooks until the restart.
        pub replacement_unsafe: Vec<String>,
        /// Up to 1,000 sinks, those that most need attention first.
        pub sinks: Vec<SinkStatus>,
        /// The ids of the jobs that a restore has paused.
        pub restored_replays: BTreeSet<String>,
        /// True if no problem is an error, except acknowledged ones.
        pub healthy: bool,
        /// The same, for the problems whose `scope` is `node`.
        pub node_healthy: bool,
        /// Up to 200: errors first, and acknowledged problems last.
        pub problems: Vec<Problem>,
        /// Includes the problems that are left out of `problems`. They count for `healthy`.
        pub problems_total: usize,
    }

    /// Totals since the node started.
    pub struct Counters {
        /// New hooks that were acknowledged.
        pub accepted: u64,
        /// Requests that were recognized as a retry of an accepted event.
        pub duplicate: u64,
        /// Requests that were put in quarantine.
        pub quarantined: u64,
        /// Requests that were refused because they were invalid, failed verification or exceeded a rate limit.
        pub rejected: u64,
        /// Requests that were refused because the node could not take them, for example under overload.
        pub unavailable: u64,
        /// Delivery attempts that succeeded.
        pub delivered: u64,
        /// Delivery attempts that failed, whether or not they are retried.
        pub failed_attempts: u64,
        /// Deliveries that became dead letters.
        pub dead_lettered: u64,
    }

    /// Refused requests in the last `window_ms`.
    pub struct Refusals {
        /// The length of the period that the counts cover.
        pub window_ms: u64,
        /// Up to 1,000 sources that refused a request, most refusals first.
        pub sources: Vec<SourceRefusals>,
        /// Up to 20 paths without a source that received hooks. A count restarts after `window_ms` without
        /// a request.
        pub unknown_paths: Vec<UnknownPath>,
        /// Unverified requests that the node dropped at a limit, and failed handshakes, by reason. Empty for a
        /// caller that is limited to tenants.
        #[schemars(with = "BTreeMap<String, u64>")]
        pub unserved: Map<String, Value>,
    }

    /// The recent requests of a source that has refused some.
    pub struct SourceRefusals {
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The requests that it accepted in the same period.
        pub accepted: u64,
        /// Counts by reason.
        #[schemars(with = "BTreeMap<String, u64>")]
        pub refused: Map<String, Value>,
    }

    /// A path that has received requests, although no source has it.
    pub struct UnknownPath {
        /// The path as the client sent it, without its query.
        pub path: String,
        /// The number of requests to it.
        pub requests: u64,
    }

    /// How long recent requests waited for their acknowledgement. The times are null if `count` is 0.
    pub struct AckLatency {
        /// The length of the period that the figures cover.
        pub window_ms: u64,
        /// The acknowledgements in that period.
        pub count: u64,
        /// The median, in microseconds.
        pub p50_us: Option<u64>,
        /// The 90th percentile, in microseconds.
        pub p90_us: Option<u64>,
        /// The 99th percentile, in microseconds.
        pub p99_us: Option<u64>,
        /// The 99.9th percentile, in microseconds.
        pub p999_us: Option<u64>,
        /// The maximum, in microseconds.
        pub max_us: Option<u64>,
    }

    /// The state and size of the node's local store.
    pub struct StoreStatus {
        /// The worst state of any core's store.
        pub state: Reported<StoreState>,
        /// The hooks that are stored now.
        pub hooks: u64,
        /// The size of the store's files.
        pub disk_bytes: u64,
        /// Free bytes of the store's file system.
        pub free_bytes: u64,
        /// The free space below which hooks are refused: `wal.min_free_bytes` or its default.
        pub min_free_bytes: u64,
        /// The size of the archive, if it is on the data volume.
        pub archive_bytes: Option<u64>,
    }

    /// The state of the intake log, which holds the second copy of each hook in dual mode.
    pub struct IntakeStatus {
        /// Whether the node can publish to the log.
        pub state: Reported<LogState>,
        /// Why the log is not up, if that is known.
        pub reason: Option<String>,
        /// What keeps the node from using the log. It selects the advice of a problem.
        #[serde(skip)]
        pub obstacle: Option<Obstacle>,
        /// The name of the brokers' product, for messages.
        #[serde(skip)]
        pub service: Option<String>,
        /// Whether the state of the log lets the node accept hooks.
        #[serde(skip)]
        pub accepts_hooks: bool,
        /// The state of the log's circuit breaker: `closed`, `half_open` or `open`.
        pub breaker: String,
        /// The name of the log's topic.
        pub topic: String,
        /// Hooks not yet confirmed both on disk and in the intake log.
        pub pending: u64,
        /// Incomplete hooks that are past the reconcile deadline, or that the log rejects permanently.
        pub stuck: u64,
    }

    /// The newest backup in any store.
    pub struct BackupStatus {
        /// Whether there is a backup, and whether it is recent enough.
        pub state: Reported<BackupState>,
        /// The time since the newest backup began. Null if there is none.
        pub age_ms: Option<u64>,
        /// Why the last run in a store failed. Null if none did.
        pub error: Option<String>,
        /// What limits a backup that has been running for more than a minute, as text for people.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub delay: Option<String>,
    }

    /// The undelivered hooks of all sinks.
    pub struct Queue {
        /// Deliveries that are neither finished nor dead.
        pub waiting: u64,
        /// Attempts in progress.
        pub in_flight: u64,
        /// Dead letters.
        pub dead: u64,
        /// Hooks in quarantine.
        pub quarantined: u64,
        /// The age of the oldest undelivered hook, including those that wait for a retry.
        pub oldest_age_ms: u64,
        /// The quarantined hooks that no backup has. In `disk` mode, they are lost with the host.
        pub quarantined_not_backed_up: u64,
    }

    /// A tenant whose backlog has no room for another hook of its average size.
    pub struct TenantAtQuota {
        /// The name of the tenant.
        pub tenant: String,
        /// The limit that the tenant has reached.
        #[schemars(extend("enum" = ["max_queue", "max_queue_bytes"]))]
        pub key: String,
        /// The value of that limit, in hooks or in bytes.
        pub limit: u64,
    }

    /// The backlog of one sink, and the signs that it is failing.
    pub struct SinkStatus {
        /// The tenant that owns the source.
        pub tenant: String,
        /// The name of the source, unique within its tenant.
        pub source: String,
        /// The name of the sink, unique within its source.
        pub sink: String,
        /// Null if the sink is no longer configured.
        #[serde(rename = "type")]
        pub kind: Option<String>,
        /// Whether deliveries to the sink are paused.
        pub paused: bool,
        /// An address of a managed sink that is not in `egress.brokers`.
        pub forbidden_broker: Option<String>,
        /// All undelivered hooks except dead letters.
        pub waiting: u64,
        /// Attempts in progress.
        pub in_flight: u64,
        /// Dead letters.
        pub dead: u64,
        /// Those of the dead letters whose reason is `mismatch`.
        pub mismatches: u64,
        /// The state of the circuit breaker, which is `open` while deliveries wait for a failing sink.
        #[schemars(extend("enum" = super::BREAKER_STATES))]
        pub breaker: Reported<SinkBreaker>,
        /// When the open breaker next probes the sink, in milliseconds since 1970.
        pub next_probe_at: Option<u64>,
        /// The end of the pause that the sink requested with `Retry-After`.
        pub retry_after_until: Option<u64>,
        /// The rate of deliveries and what limits it. Null if it is not known.
        pub pace: Option<super::Pace>,
        /// If the sink is failing, the earliest time at which a waiting hook can run out of attempts. Null if that
        /// can happen now.
        pub retried_until: Option<u64>,
        /// Most recent hooks were rejected, and some are still waiting or dead. Also true if the last 20 decisions
        /// were refused.
        pub rejecting: bool,
        /// The waiting deliveries that have failed at least three times.
        pub repeatedly_failed: u64,
        /// A waiting delivery has failed a retry. With long delays, that precedes a third failure by minutes.
        #[serde(skip)]
        pub has_failed_retry: bool,
        /// The last attempt has failed, or retries fail while other hooks succeed.
        pub still_failing: bool,
        /// Up to 20 event types that fail at an adopted handler while others succeed.
        pub failing_event_types: Vec<String>,
        /// Those of them that have got a 4xx, and have not succeeded since the node started.
        pub unused_event_types: Vec<String>,
        /// Up to 20 event types of which the handler accepts some hooks and rejects others.
        pub partly_accepted_event_types: Vec<String>,
        /// A waiting hook was redirected.
        pub redirecting: bool,
        /// A test hook was rejected, and no hook has succeeded since the node started.
        pub test_rejected: bool,
        /// For 40 seconds, HTTP requests without a response have kept waiting hooks from being sent.
        pub hanging: bool,
        /// The last retry timed out, and hooks are waiting.
        pub timing_out: bool,
        /// In the last two minutes, an HTTP request timed out while others succeeded slowly, and hooks are waiting.
        pub queueing: bool,
        /// Null if no reply was missed since the node started.
        pub missed_replies: Option<MissedReplies>,
        /// The last failed attempt.
        #[serde(flatten)]
        pub failure: SinkFailure,
    }

    /// The requests that did not get the sink's reply.
    pub struct MissedReplies {
        /// The number of such requests since the node started.
        pub count: u64,
        /// Why the last of them did not get the reply.
        #[schemars(extend("enum" = ["failed", "timeout", "held", "incomplete"]))]
        pub last_reason: String,
        /// The time of the last of them, in milliseconds since 1970.
        pub last_at: u64,
        /// Those of `count` that needed no reply, because only a buyer waited for the first attempt.
        pub checkouts: u64,
        /// The time of the last of the others.
        pub last_reply_at: Option<u64>,
    }

    /// A condition that needs an operator's attention, with the next step.
    pub struct Problem {
        /// An error makes `healthy` false, unless it is acknowledged.
        pub severity: Severity,
        /// The kind of problem. Programs should use this instead of `message`.
        pub code: String,
        /// The problem as text. The wording can change.
        pub message: String,
        /// `advice` on one line.
        pub next_step: String,
        /// What the operator should do, as separate steps.
        pub advice: Advice,
        /// True for a warning about an outage whose events the provider should resend by itself.
        pub note: bool,
        /// The code and the name of the subject. It names the problem in an acknowledgement.
        pub id: String,
        /// Who has the problem: this node, a source and its provider, a sink and its consumer, or another node.
        #[schemars(extend("enum" = ["node", "source", "sink", "fleet"]))]
        pub scope: String,
        /// When its acknowledgement ends, in milliseconds since 1970. Null if it is not acknowledged.
        pub acknowledged_until: Option<u64>,
        /// What the problem is about.
        pub subject: ProblemSubject,
        /// Set if acknowledged hooks are or may be lost.
        pub loss: Option<Loss>,
        /// The id of the open problem from which this one follows. It can be a problem of another node.
        pub follows: Option<String>,
        /// True if it follows from a problem that is at least as severe, and reports no loss.
        pub redundant: bool,
    }

    /// What a problem is about.
    pub struct ProblemSubject {
        /// The kind of thing that `name` names.
        #[schemars(extend("enum" = [
            "node", "peer", "tenant", "source", "sink", "lifecycle_sink", "replay", "certificate", "path", "outage",
        ]))]
        pub kind: String,
        /// Null for the node itself.
        pub name: Option<String>,
        /// The tenant to which the subject belongs, if any.
        pub tenant: Option<String>,
        /// The source to which the subject belongs, if any.
        pub source: Option<String>,
        /// The name of the sink, if the subject is one.
        pub sink: Option<String>,
    }

    /// What this node has told the lifecycle sinks about problems.
    pub struct Notifications {
        /// The lifecycle sinks that take problem notifications.
        pub items: Vec<NotifiedSink>,
    }

    /// The problems of which one lifecycle sink has been notified.
    pub struct NotifiedSink {
        /// The name of the lifecycle sink.
        pub sink: String,
        /// Equal on the nodes that configure the sink alike. Null without `fleet.shared`.
        pub signature: Option<String>,
        /// By problem id. Excludes the problems whose `scope` is `node`, and events that failed or were skipped.
        pub problems: BTreeMap<String, ankusa_health::notifications::Notification>,
    }

    /// The result of sending a test notification.
    pub struct NotificationTest {
        /// One entry for each lifecycle sink that was tested.
        pub items: Vec<TestedSink>,
    }

    /// The result of a test notification for one lifecycle sink.
    pub struct TestedSink {
        /// The name of the lifecycle sink.
        pub sink: String,
        /// `skipped` if its `events` or `when` do not match the test.
        #[schemars(extend("enum" = ["delivered", "skipped", "failed"]))]
        pub result: String,
        /// Why the test failed. Null if it did not.
        pub error: Option<String>,
    }

    /// A record that a problem is known, so that it does not count against `healthy` for a time.
    pub struct Acknowledgement {
        /// The problem id or code that it covers.
        pub id: String,
        /// Null if it has ended.
        pub until: Option<u64>,
    }
}

impl From<Listed> for Problem {
    fn from(
        Listed {
            problem,
            acknowledged_until,
        }: Listed,
    ) -> Problem {
        let owners = problem.subject.owners();
        Problem {
            id: problem.id(),
            severity: problem.severity,
            code: problem.code.word().into(),
            message: problem.message,
            next_step: problem.advice.to_string(),
            advice: problem.advice,
            note: problem.is_note,
            scope: problem.code.scope().word().into(),
            acknowledged_until,

            subject: ProblemSubject {
                kind: problem.subject.kind().into(),
                name: problem.subject.name(),
                tenant: owners.tenant.cloned(),
                source: owners.source.cloned(),
                sink: owners.sink.cloned(),
            },
            loss: problem.loss,
            redundant: problem
                .cause
                .as_ref()
                .is_some_and(|cause| cause.is_redundant),
            follows: problem.cause.map(|cause| cause.id),
        }
    }
}

impl Status {
    /// Whether `sinks` is complete and has only the tenant `default`, so that output can omit the tenant.
    pub fn has_only_default_tenant(&self) -> bool {
        self.sinks_total == self.sinks.len()
            && self.sinks.iter().all(|sink| sink.tenant == "default")
    }
}

impl SinkStatus {
    /// The tenant, source and name that identify the sink.
    pub fn names(&self) -> SinkId<&str> {
        SinkId::new(&*self.tenant, &*self.source, &*self.sink)
    }
}
