//! Responses that describe the node: health, stores, backups and the audit trail.
//!
//! A *shard* is one WAL with its hooks, and belongs to one core. A *seq* numbers the hooks of a shard. In `dual` mode,
//! each hook is also published to the *intake log*, and a hook that lacks one of its two copies is *carried* until the
//! node has repeated the missing write.

use serde_json::Value;

responses! {
    /// Shows that the process runs. It does not show whether the node can accept hooks.
    pub struct Health {
        /// Always `ok`.
        pub status: String,
        /// `node.name`.
        pub instance: String,
        /// The release of ankusa that the node runs.
        pub version: String,
        /// Always `ingest`, `dispatch` and `admin`.
        pub roles: Vec<String>,
    }

    /// Whether the node can accept hooks. The HTTP status is 503 if it cannot.
    pub struct Ready {
        /// The worst state of any core.
        #[schemars(extend("enum" = ["up", "recovering", "full", "stalled", "down"]))]
        pub store: String,
        /// The state of the intake log. Present in dual mode only.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = ["up", "recovering", "down"]))]
        pub intake: Option<String>,
        /// Why the intake log is not up, if that is known.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub intake_reason: Option<String>,
        /// Whether there is a recent backup. Present if backups are enabled.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = ["none", "fresh", "stale"]))]
        pub backup: Option<String>,
        /// Present and true while the node drains before it stops.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub draining: Option<bool>,
        /// One entry for each core.
        pub cores: Vec<CoreState>,
    }

    /// The readiness of one core.
    pub struct CoreState {
        /// The number of the core, from 0.
        pub core: usize,
        /// The state of the core's store. Absent if the core did not respond.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub store: Option<String>,
        /// Why the core did not respond.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub error: Option<String>,
    }

    /// Who the caller is, and what the caller may do.
    pub struct Access {
        /// `read` for the role `viewer`, and otherwise `admin`.
        #[schemars(extend("enum" = ["admin", "read"]))]
        pub access: String,
        /// Whether `admin.token` is set.
        pub token_required: bool,
        /// The caller's name in the audit log.
        pub actor: String,
        /// The role that decides which routes the caller may use.
        #[schemars(extend("enum" = ["viewer", "operator", "admin"]))]
        pub role: String,
        /// Null if the caller is not limited to tenants.
        pub tenants: Option<std::collections::BTreeSet<String>>,
    }

    /// The token of a sign-in link or of a console session.
    pub struct SignIn {
        /// A bearer token for this node.
        pub token: String,
        /// How long the token is valid from now.
        pub valid_ms: u64,
        /// The first of `http.acme.domains`.
        pub domain: Option<String>,
    }

    /// The requests, attempts, backlog and delay of each recent minute.
    pub struct Timeline {
        /// The tenant, source and sink.
        #[serde(flatten)]
        pub names: super::Names,
        /// Counts before this time are missing on at least one node.
        pub kept_since: u64,
        /// Oldest first.
        pub minutes: Vec<ankusa_runtime::metrics::minutes::Minute>,
    }

    /// The state of the write-ahead log of each shard.
    pub struct Wal {
        /// `node.name` of the node that answers.
        pub instance: String,
        /// The totals of all shards.
        pub wal: WalTotals,
        /// The node's position in the intake log. Present in dual mode only.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub intake: Option<IntakePosition>,
        /// Sorted by their number.
        pub shards: Vec<Shard>,
        /// Always empty: if a core does not respond, the status is 503.
        pub unanswered: Vec<UnansweredCore>,
    }

    /// The totals of all shards of a node.
    pub struct WalTotals {
        /// The highest `next_seq` of any shard. Null if there is no shard.
        pub next_seq: Option<u64>,
        /// The stored hooks.
        pub hooks: u64,
        /// The waiting deliveries and the dead letters.
        pub deliveries: u64,
        /// The size of the shards' files.
        pub disk_bytes: u64,
    }

    /// The response if a core did not respond. It has no totals, because they would look complete.
    pub struct PartialWal {
        /// The code is `core_unavailable`.
        #[serde(flatten)]
        pub error: super::Error,
        /// The cores whose shards are missing.
        pub unanswered: Vec<UnansweredCore>,
        /// The shards of the other cores, sorted by their number.
        pub shards: Vec<Shard>,
    }

    /// A core that did not respond in time.
    pub struct UnansweredCore {
        /// The number of the core, from 0.
        pub core: usize,
        /// The failure as text. The wording can change.
        pub error: String,
    }

    /// The node's position in the intake log, which holds the second copy of each hook in dual mode.
    #[schemars(rename = "IntakePlace")]
    pub struct IntakePosition {
        /// The node id under which the hooks are published.
        pub node: String,
        /// The name of the log's topic.
        pub topic: String,
        /// The partition to which the node publishes. Null until it is known.
        pub partition: Option<u32>,
        /// The minimum over all shards, or null if one has none.
        pub offset: Option<u64>,
        /// The first position that the log still has. Null until it is known.
        pub earliest: Option<u64>,
        /// The end of the log, as the node last saw it. Null until it is known.
        pub head: Option<u64>,
        /// Hooks not yet confirmed both on disk and in the intake log.
        pub pending: u64,
        /// The size of the `pending` hooks.
        pub pending_bytes: u64,
        /// Hooks for which the node repeats the write to disk or the publish.
        pub carried: u64,
        /// Carried hooks that are past the reconcile deadline, or that the log rejects permanently.
        pub stuck: u64,
        /// The age of the oldest carried hook.
        pub oldest_ms: u64,
        /// Whether the node can publish to the log.
        #[schemars(extend("enum" = ["up", "recovering", "down"]))]
        pub state: String,
        /// Why the log is not up, if that is known.
        pub reason: Option<String>,
        /// The state of the log's circuit breaker: `closed`, `half_open` or `open`.
        pub breaker: String,
        /// The state of the connection to the log, as text for people.
        pub log: String,
    }

    /// One write-ahead log and its hooks. Counts of events start when the shard is opened.
    pub struct Shard {
        /// The number of the shard, from 0.
        pub shard: u16,
        /// The core that runs the shard.
        pub core: usize,
        /// The sequence number that the next hook gets.
        pub next_seq: u64,
        /// The WAL position up to which records are applied to the state in memory.
        pub applied_lsn: u64,
        /// The WAL position up to which records are synced to disk.
        pub durable_lsn: u64,
        /// The stored hooks.
        pub hooks: u64,
        /// The sum of `pending`, `scheduled` and `dead`.
        pub deliveries: u64,
        /// Deliveries that wait for their first attempt.
        pub pending: u64,
        /// Deliveries that are scheduled for a retry.
        pub scheduled: u64,
        /// Dead letters.
        pub dead: u64,
        /// The size of the hooks that the shard must still keep.
        pub live_bytes: u64,
        /// Bytes in retained segments that no live hook needs.
        pub dead_bytes: u64,
        /// The sequence number of the oldest such hook. Null if there is none.
        pub oldest_live_seq: Option<u64>,
        /// The size of the shard's files.
        pub disk_bytes: u64,
        /// Bytes of dedupe files; included in `disk_bytes`.
        pub dedupe_bytes: u64,
        /// Free bytes of the file system at the last check.
        pub free_bytes: u64,
        /// The segments that are still in use.
        pub segments_live: usize,
        /// The shard's slots, including spare ones. A slot is a reusable file that holds one segment.
        pub slots: u32,
        /// Slots that are ready for a new segment.
        pub slots_spare: u32,
        /// The size of one segment.
        pub segment_bytes: u64,
        /// True while the shard accepts no writes, because a write or a sync has failed.
        pub is_fenced: bool,
        /// How often the shard was fenced.
        pub fences: u64,
        /// Writes and syncs that failed.
        pub io_failures: u64,
        /// Failures to read a hook that had to be moved to a newer segment.
        pub read_failures: u64,
        /// The groups that were submitted. The records of a group share one write and one sync.
        pub groups: u64,
        /// The records in those groups.
        pub records: u64,
        /// The size of those groups.
        pub appended_bytes: u64,
        /// Groups whose write or sync has not ended.
        pub groups_inflight: usize,
        /// How long the oldest of those groups has been waiting.
        pub stalled_ms: u64,
        /// The time that the last group's write and sync took, in microseconds.
        pub last_group_us: u64,
        /// Hooks that are queued for the next groups.
        pub waiting: usize,
        /// The size of the `waiting` hooks.
        pub waiting_bytes: usize,
        /// Other records that are queued, such as the results of deliveries.
        pub records_queued: usize,
        /// The cache of recently written hooks.
        pub cache: Cache,
        /// The size of the shard's state in memory.
        pub memory_bytes: usize,
        /// Present in dual mode only.
        #[serde(flatten)]
        pub intake: Option<ShardIntake>,
    }

    /// The cache of recent groups, which serves the reads that follow soon after an ack.
    pub struct Cache {
        /// The size of the cache.
        pub bytes: usize,
        /// Reads that the cache has served.
        pub hits: u64,
        /// Reads that went to the disk.
        pub misses: u64,
    }

    /// A shard's position in the intake log.
    pub struct ShardIntake {
        /// The seq up to which the shard's hooks are confirmed in the intake log.
        pub watermark: u64,
        /// The number of stuck hooks below `watermark`, which are not confirmed in the log.
        pub watermark_exceptions: usize,
        /// The intake log position up to which the shard has all its records.
        pub offset: Option<u64>,
        /// The position of a record that only a newer release can read. `offset` stays below it. Null if there is none.
        pub hold: Option<u64>,
        /// Hooks for which the node repeats the write to disk or the publish.
        pub carried: u64,
        /// Carried hooks that are past the reconcile deadline, or that the log rejects permanently.
        pub stuck: u64,
        /// Hooks that could not be read from disk to be published again.
        pub unreadable: u64,
    }

    /// The state of the node's backups in one store.
    pub struct Backups {
        /// Whether the node makes backups.
        pub enabled: bool,
        /// The location of the backups. Null if they are disabled.
        pub place: Option<String>,
        /// `off` if backups are disabled, `none` if there is none yet, and otherwise whether the newest is recent
        /// enough.
        #[schemars(extend("enum" = ["off", "none", "fresh", "stale"]))]
        pub backup: String,
        /// Whether a run is in progress.
        pub running: bool,
        /// The runs that have begun since the node started.
        pub runs_begun: u64,
        /// The runs that have ended since the node started, including failed ones.
        pub runs_ended: u64,
        /// The newest complete backup. Null if there is none.
        pub newest: Option<NewestBackup>,
        /// The last run that ended. Null if none has ended since the node started.
        pub last: Option<BackupResult>,
        /// With `kept=true`, the newest 20 backups of this node in the store, newest first.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub kept: Option<Vec<KeptBackup>>,
        /// Why they could not be listed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub kept_error: Option<String>,
        /// The same fields for `backup.secondary`, if it is configured.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub secondary: Option<Box<Backups>>,
    }

    /// A backup that the store still has.
    pub struct KeptBackup {
        /// The number of the backup. A later backup has a higher one.
        pub backup: u64,
        /// Milliseconds since 1970.
        pub began_at: Option<u64>,
        /// The hooks that it contains.
        pub hooks: Option<u64>,
        /// The size of the whole backup.
        pub bytes: Option<u64>,
        /// Why its manifest cannot be used. The members above are then null.
        pub unusable: Option<String>,
    }

    /// The newest complete backup of the node.
    pub struct NewestBackup {
        /// The number of the backup. A later backup has a higher one.
        pub backup: u64,
        /// Milliseconds since 1970.
        pub began_at: u64,
        /// The time since the backup began.
        pub age_ms: u64,
    }

    /// The result of one backup run.
    pub struct BackupResult {
        /// The number of the run, counted from the start of the node.
        pub run: u64,
        /// Milliseconds since 1970.
        pub began_at: u64,
        /// Milliseconds since 1970.
        pub ended_at: u64,
        /// The number of the resulting backup. Null if there is none.
        pub backup: Option<u64>,
        /// The bytes that this run has uploaded.
        pub bytes_sent: u64,
        /// The size of the whole backup, including the parts that earlier runs uploaded.
        pub bytes: u64,
        /// Null if the run succeeded.
        pub failed: Option<BackupFailure>,
    }

    /// Why a backup run failed.
    pub struct BackupFailure {
        /// The error code.
        pub error: String,
        /// The cause. The wording can change.
        pub text: String,
    }

    /// A backup run that was requested.
    pub struct BackupRun {
        /// The run has finished when `runs_ended` reaches this number.
        pub run: u64,
        /// The run in the secondary store, if one is configured. Compare with `secondary.runs_ended`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub secondary_run: Option<u64>,
    }

    /// One page of the audit trail, which records the actions that were requested through this API.
    pub struct Audit {
        /// Newest first.
        pub items: Vec<AuditRow<AuditRecord>>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
    }

    /// One action in the audit trail.
    #[schemars(rename = "AuditRow")]
    pub struct AuditRow<R: Default> {
        // The node returns the stored members unchanged, whichever release wrote them.
        /// The action and its result.
        #[serde(flatten)]
        pub record: R,
        /// The number of the row. A later row of the same node has a higher one.
        pub seq: u64,
        /// Milliseconds since 1970.
        pub at: u64,
    }

    // This is also the stored form of an audit row.
    /// Who requested an action, what it changed, and how it ended.
    pub struct AuditRecord {
        /// The name of the caller.
        pub actor: String,
        /// The caller's IP address. Null if it is not known.
        pub remote_ip: Option<String>,
        /// The name of the action, such as `replay.start`.
        pub action: String,
        /// The affected tenant. Null if the action is not limited to one.
        pub tenant: Option<String>,
        /// What the action was applied to, such as `backups`.
        pub resource: String,
        /// The SHA-256 of the previous state, in hexadecimal. Null if none was recorded.
        pub before_hash: Option<String>,
        /// The SHA-256 of `detail`, in hexadecimal.
        pub after_hash: Option<String>,
        /// The caller's `x-request-id`, or a generated id.
        pub request_id: String,
        /// `begun` while the action runs or if the node stopped during it; afterwards `ok` or the error code.
        pub result: String,
        /// The requested state, or what the action has done. Its members depend on `action`.
        pub detail: Value,
        /// For `source.update`, the first 50 keys whose values have changed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub changed_keys: Option<Vec<String>>,
        /// The quarantined hooks or the deliveries of this node that a purge or a cancellation has deleted or turned
        /// into dead letters. For the removal of a source or sink, the waiting deliveries of all nodes.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub affected: Option<u64>,
        /// For a change of a source, the nodes that did not answer. Their deliveries are not in `affected`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub uncounted_nodes: Option<Vec<String>>,
    }
}
