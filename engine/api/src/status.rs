//! The response of `GET /v1/status`.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_cores::log::Obstacle;
use ankusa_problems::{Listed, Loss, Severity};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SinkId;
use ankusa_runtime::states::{BackupState, LogState, Mode, Reported, SinkBreaker, StoreState};
use serde_json::{Map, Value};

use super::SinkFailure;

responses! {
    pub struct Status {
        pub instance: String,
        pub version: String,
        /// Set if the caller is limited to these tenants. The figures of the whole node are then 0 or null.
        pub tenants: Option<BTreeSet<String>>,
        #[schemars(extend("enum" = ["disk", "dual", "none"]))]
        pub mode: Reported<Mode>,
        /// `io_uring` or `epoll`.
        pub io_backend: String,
        /// Set if the node does not run the production build.
        pub build_notice: Option<String>,
        pub now: u64,
        pub started_at: u64,
        pub ready: bool,
        pub promise: String,
        pub at_risk: String,
        pub counters: Counters,
        pub refusals: Refusals,
        pub ack_latency: AckLatency,
        pub store: Option<StoreStatus>,
        pub intake: Option<IntakeStatus>,
        pub backup: Option<BackupStatus>,
        /// Null if the history is not kept on disk.
        pub history: Option<super::HistoryStatus>,
        /// Whether `archive.store` is set.
        pub has_archive: bool,
        pub queue: Queue,
        /// Up to 20 tenants that have no room for another hook of their average size.
        pub tenants_at_quota: Vec<TenantAtQuota>,
        /// The error of each running job whose last step failed, by job id.
        pub blocked_replays: BTreeMap<String, String>,
        /// Why the last write to the archive failed.
        pub archive_error: Option<String>,
        pub sinks_total: usize,
        /// The keys that the last reload found changed and that are not in effect until a restart.
        pub restart_needed: Vec<String>,
        /// The settings with which a replacement host would miss hooks until the restart.
        pub replacement_unsafe: Vec<String>,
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

    pub struct Counters {
        pub accepted: u64,
        pub duplicate: u64,
        pub quarantined: u64,
        pub rejected: u64,
        pub unavailable: u64,
        pub delivered: u64,
        pub failed_attempts: u64,
        pub dead_lettered: u64,
    }

    /// Refused requests in the last `window_ms`.
    pub struct Refusals {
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

    pub struct SourceRefusals {
        pub tenant: String,
        pub source: String,
        pub accepted: u64,
        /// Counts by reason.
        #[schemars(with = "BTreeMap<String, u64>")]
        pub refused: Map<String, Value>,
    }

    pub struct UnknownPath {
        pub path: String,
        pub requests: u64,
    }

    pub struct AckLatency {
        pub window_ms: u64,
        pub count: u64,
        pub p50_us: Option<u64>,
        pub p90_us: Option<u64>,
        pub p99_us: Option<u64>,
        pub p999_us: Option<u64>,
        pub max_us: Option<u64>,
    }

    pub struct StoreStatus {
        pub state: Reported<StoreState>,
        pub hooks: u64,
        pub disk_bytes: u64,
        pub free_bytes: u64,
        pub min_free_bytes: u64,
        /// The size of the archive, if it is on the data volume.
        pub archive_bytes: Option<u64>,
    }

    pub struct IntakeStatus {
        pub state: Reported<LogState>,
        pub reason: Option<String>,
        #[serde(skip)]
        pub obstacle: Option<Obstacle>,
        #[serde(skip)]
        pub service: Option<String>,
        #[serde(skip)]
        pub accepts_hooks: bool,
        pub breaker: String,
        pub topic: String,
        pub pending: u64,
        pub stuck: u64,
    }

    pub struct BackupStatus {
        pub state: Reported<BackupState>,
        pub age_ms: Option<u64>,
        pub error: Option<String>,
        /// What limits a backup that has been running for more than a minute, as text for people.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub delay: Option<String>,
    }

    pub struct Queue {
        pub waiting: u64,
        pub in_flight: u64,
        pub dead: u64,
        pub quarantined: u64,
        pub oldest_age_ms: u64,
        /// The quarantined hooks that no backup has. In `disk` mode, they are lost with the host.
        pub quarantined_not_backed_up: u64,
    }

    pub struct TenantAtQuota {
        pub tenant: String,
        #[schemars(extend("enum" = ["max_queue", "max_queue_bytes"]))]
        pub key: String,
        pub limit: u64,
    }

    pub struct SinkStatus {
        pub tenant: String,
        pub source: String,
        pub sink: String,
        /// Null if the sink is no longer configured.
        #[serde(rename = "type")]
        pub kind: Option<String>,
        pub paused: bool,
        /// An address of a managed sink that is not in `egress.brokers`.
        pub forbidden_broker: Option<String>,
        /// All undelivered hooks except dead letters.
        pub waiting: u64,
        pub in_flight: u64,
        pub dead: u64,
        /// Those of the dead letters whose reason is `mismatch`.
        pub mismatches: u64,
        #[schemars(extend("enum" = super::BREAKER_STATES))]
        pub breaker: Reported<SinkBreaker>,
        pub next_probe_at: Option<u64>,
        /// The end of the pause that the sink requested with `Retry-After`.
        pub retry_after_until: Option<u64>,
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
        #[serde(flatten)]
        pub failure: SinkFailure,
    }

    /// The requests that did not get the sink's reply.
    pub struct MissedReplies {
        pub count: u64,
        #[schemars(extend("enum" = ["failed", "timeout", "held", "incomplete"]))]
        pub last_reason: String,
        pub last_at: u64,
        /// Those of `count` that needed no reply, because only a buyer waited for the first attempt.
        pub checkouts: u64,
        /// The time of the last of the others.
        pub last_reply_at: Option<u64>,
    }

    pub struct Problem {
        pub severity: Severity,
        pub code: String,
        pub message: String,
        /// `advice` on one line.
        pub next_step: String,
        pub advice: Advice,
        /// True for a warning about an outage whose events the provider should resend by itself.
        pub note: bool,
        /// The code and the name of the subject. It names the problem in an acknowledgement.
        pub id: String,
        /// Who has the problem: this node, a source and its provider, a sink and its consumer, or another node.
        #[schemars(extend("enum" = ["node", "source", "sink", "fleet"]))]
        pub scope: String,
        pub acknowledged_until: Option<u64>,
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
        #[schemars(extend("enum" = [
            "node", "peer", "tenant", "source", "sink", "lifecycle_sink", "replay", "certificate", "path", "outage",
        ]))]
        pub kind: String,
        /// Null for the node itself.
        pub name: Option<String>,
        pub tenant: Option<String>,
        pub source: Option<String>,
        pub sink: Option<String>,
    }

    pub struct Notifications {
        /// The lifecycle sinks that take problem notifications.
        pub items: Vec<NotifiedSink>,
    }

    pub struct NotifiedSink {
        pub sink: String,
        /// Equal on the nodes that configure the sink alike. Null without `fleet.shared`.
        pub signature: Option<String>,
        /// By problem id. Excludes the problems whose `scope` is `node`, and events that failed or were skipped.
        pub problems: BTreeMap<String, ankusa_health::notifications::Notification>,
    }

    pub struct NotificationTest {
        pub items: Vec<TestedSink>,
    }

    pub struct TestedSink {
        pub sink: String,
        /// `skipped` if its `events` or `when` do not match the test.
        #[schemars(extend("enum" = ["delivered", "skipped", "failed"]))]
        pub result: String,
        pub error: Option<String>,
    }

    pub struct Acknowledgement {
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
    pub fn has_only_default_tenant(&self) -> bool {
        self.sinks_total == self.sinks.len()
            && self.sinks.iter().all(|sink| sink.tenant == "default")
    }
}

impl SinkStatus {
    pub fn names(&self) -> SinkId<&str> {
        SinkId::new(&*self.tenant, &*self.source, &*self.sink)
    }
}
