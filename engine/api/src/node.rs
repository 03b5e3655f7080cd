//! Responses that describe the node: health, stores, backups and the audit trail.

use serde_json::Value;

responses! {
    pub struct Health {
        pub status: String,
        /// `node.name`.
        pub instance: String,
        pub version: String,
        pub roles: Vec<String>,
    }

    pub struct Ready {
        /// The worst state of any core.
        #[schemars(extend("enum" = ["up", "recovering", "full", "stalled", "down"]))]
        pub store: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = ["up", "recovering", "down"]))]
        pub intake: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub intake_reason: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("enum" = ["none", "fresh", "stale"]))]
        pub backup: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub draining: Option<bool>,
        pub cores: Vec<CoreState>,
    }

    pub struct CoreState {
        pub core: usize,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub store: Option<String>,
        /// Why the core did not respond.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub error: Option<String>,
    }

    pub struct Access {
        /// `read` for the role `viewer`, and otherwise `admin`.
        #[schemars(extend("enum" = ["admin", "read"]))]
        pub access: String,
        pub token_required: bool,
        /// The caller's name in the audit log.
        pub actor: String,
        #[schemars(extend("enum" = ["viewer", "operator", "admin"]))]
        pub role: String,
        /// Null if the caller is not limited to tenants.
        pub tenants: Option<std::collections::BTreeSet<String>>,
    }

    pub struct SignIn {
        /// A bearer token for this node.
        pub token: String,
        pub valid_ms: u64,
        /// The first of `http.acme.domains`.
        pub domain: Option<String>,
    }

    pub struct Timeline {
        #[serde(flatten)]
        pub names: super::Names,
        /// Counts before this time are missing on at least one node.
        pub kept_since: u64,
        /// Oldest first.
        pub minutes: Vec<ankusa_runtime::metrics::minutes::Minute>,
    }

    pub struct Wal {
        pub instance: String,
        pub wal: WalTotals,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub intake: Option<IntakePosition>,
        pub shards: Vec<Shard>,
        /// Always empty: if a core does not respond, the status is 503.
        pub unanswered: Vec<UnansweredCore>,
    }

    pub struct WalTotals {
        pub next_seq: Option<u64>,
        pub hooks: u64,
        pub deliveries: u64,
        pub disk_bytes: u64,
    }

    pub struct PartialWal {
        #[serde(flatten)]
        pub error: super::Error,
        pub unanswered: Vec<UnansweredCore>,
        pub shards: Vec<Shard>,
    }

    pub struct UnansweredCore {
        pub core: usize,
        pub error: String,
    }

    #[schemars(rename = "IntakePlace")]
    pub struct IntakePosition {
        pub node: String,
        pub topic: String,
        pub partition: Option<u32>,
        /// The minimum over all shards, or null if one has none.
        pub offset: Option<u64>,
        pub earliest: Option<u64>,
        pub head: Option<u64>,
        /// Hooks not yet confirmed both on disk and in the intake log.
        pub pending: u64,
        pub pending_bytes: u64,
        pub carried: u64,
        pub stuck: u64,
        pub oldest_ms: u64,
        #[schemars(extend("enum" = ["up", "recovering", "down"]))]
        pub state: String,
        pub reason: Option<String>,
        pub breaker: String,
        pub log: String,
    }

    pub struct Shard {
        pub shard: u16,
        pub core: usize,
        pub next_seq: u64,
        pub applied_lsn: u64,
        pub durable_lsn: u64,
        pub hooks: u64,
        pub deliveries: u64,
        pub pending: u64,
        pub scheduled: u64,
        pub dead: u64,
        pub live_bytes: u64,
        /// Bytes in retained segments that no live hook needs.
        pub dead_bytes: u64,
        pub oldest_live_seq: Option<u64>,
        pub disk_bytes: u64,
        /// Bytes of dedupe files; included in `disk_bytes`.
        pub dedupe_bytes: u64,
        pub free_bytes: u64,
        pub segments_live: usize,
        pub slots: u32,
        pub slots_spare: u32,
        pub segment_bytes: u64,
        pub is_fenced: bool,
        pub fences: u64,
        pub io_failures: u64,
        pub read_failures: u64,
        pub groups: u64,
        pub records: u64,
        pub appended_bytes: u64,
        pub groups_inflight: usize,
        pub stalled_ms: u64,
        pub last_group_us: u64,
        pub waiting: usize,
        pub waiting_bytes: usize,
        pub records_queued: usize,
        pub cache: Cache,
        pub memory_bytes: usize,
        #[serde(flatten)]
        pub intake: Option<ShardIntake>,
    }

    pub struct Cache {
        pub bytes: usize,
        pub hits: u64,
        pub misses: u64,
    }

    pub struct ShardIntake {
        /// The seq up to which the shard's hooks are confirmed in the intake log.
        pub watermark: u64,
        pub watermark_exceptions: usize,
        /// The intake log position up to which the shard has all its records.
        pub offset: Option<u64>,
        pub hold: Option<u64>,
        pub carried: u64,
        pub stuck: u64,
        pub unreadable: u64,
    }

    pub struct Backups {
        pub enabled: bool,
        pub place: Option<String>,
        #[schemars(extend("enum" = ["off", "none", "fresh", "stale"]))]
        pub backup: String,
        pub running: bool,
        pub runs_begun: u64,
        pub runs_ended: u64,
        pub newest: Option<NewestBackup>,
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

    pub struct KeptBackup {
        pub backup: u64,
        /// Milliseconds since 1970.
        pub began_at: Option<u64>,
        pub hooks: Option<u64>,
        pub bytes: Option<u64>,
        /// Why its manifest cannot be used. The members above are then null.
        pub unusable: Option<String>,
    }

    pub struct NewestBackup {
        pub backup: u64,
        /// Milliseconds since 1970.
        pub began_at: u64,
        pub age_ms: u64,
    }

    pub struct BackupResult {
        pub run: u64,
        /// Milliseconds since 1970.
        pub began_at: u64,
        /// Milliseconds since 1970.
        pub ended_at: u64,
        pub backup: Option<u64>,
        pub bytes_sent: u64,
        pub bytes: u64,
        pub failed: Option<BackupFailure>,
    }

    pub struct BackupFailure {
        pub error: String,
        pub text: String,
    }

    pub struct BackupRun {
        /// The run has finished when `runs_ended` reaches this number.
        pub run: u64,
        /// The run in the secondary store, if one is configured. Compare with `secondary.runs_ended`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub secondary_run: Option<u64>,
    }

    pub struct Audit {
        pub items: Vec<AuditRow<AuditRecord>>,
        /// The `cursor` of the next page; null at the end.
        pub next: Option<String>,
    }

    #[schemars(rename = "AuditRow")]
    pub struct AuditRow<R: Default> {
        // The node returns the stored members unchanged, whichever release wrote them.
        #[serde(flatten)]
        pub record: R,
        pub seq: u64,
        /// Milliseconds since 1970.
        pub at: u64,
    }

    // This is also the stored form of an audit row.
    pub struct AuditRecord {
        pub actor: String,
        pub remote_ip: Option<String>,
        pub action: String,
        pub tenant: Option<String>,
        pub resource: String,
        pub before_hash: Option<String>,
        pub after_hash: Option<String>,
        pub request_id: String,
        /// `begun` while the action runs or if the node stopped during it; afterwards `ok` or the error code.
        pub result: String,
        pub detail: Value,
        /// For `source.update`, the first 50 keys whose values have changed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub changed_keys: Option<Vec<String>>,
        /// The quarantined hooks or the deliveries of this node that a purge, a cancellation, or the removal of a
        /// source or sink has deleted or turned into dead letters.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub affected: Option<u64>,
    }
}
