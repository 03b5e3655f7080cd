//! The table of metric families, with the name, kind, labels and help text of each.
//!
//! Dashboards and alert rules depend on the names and label sets, so changing one is a breaking change. Cells
//! hold integers, and a family's scale converts them to the unit in its name. For example, seconds are stored
//! as microseconds or milliseconds. Pure.

use ankusa_net::server::MalformedPart;

use super::histogram::BUCKETS_COUNT;
use super::words::*;
use crate::executor::Backend;

/// The factor that converts a cell's value to the unit in the family's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// One.
    Whole,
    /// A thousandth (milliseconds of a family in seconds, per mille of a ratio).
    Milli,
    /// A millionth (microseconds of a family in seconds).
    Micro,
}

/// The metric type, and how the cells of all cores are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A counter, summed over the cores.
    Counter,
    /// A gauge, summed over the cores.
    GaugeSum(Scale),
    /// A gauge: the maximum over the cores.
    GaugeMax(Scale),
    /// A gauge with one series per core.
    GaugePerCore(Scale),
    /// A counter with one series per core.
    CounterPerCore,
    /// A histogram whose buckets are summed over the cores.
    Histogram(Scale),
}

/// One label of a family.
#[derive(Clone, Copy, Debug)]
pub enum LabelSet {
    /// A name and its fixed values.
    Words(&'static str, &'static [&'static str]),
    /// `source_id`.
    Sources,
    /// `sink`.
    Sinks,
    /// `source_id` and `sink`, in the combinations that are configured.
    SourceSinks,
}

impl LabelSet {
    pub(super) fn name(&self) -> &'static str {
        match self {
            LabelSet::Words(name, _) => name,
            LabelSet::Sources => "source_id",
            LabelSet::Sinks | LabelSet::SourceSinks => "sink",
        }
    }

    pub(super) fn count(&self, sources: usize, sinks: usize) -> usize {
        match self {
            LabelSet::Words(_, words) => words.len(),
            LabelSet::Sources => sources,
            LabelSet::Sinks | LabelSet::SourceSinks => sinks,
        }
    }
}

/// A metric family.
#[derive(Debug)]
pub struct Family {
    /// The metric name, including its unit.
    pub name: &'static str,
    /// The metric type.
    pub kind: Kind,
    /// Labels, outermost first.
    pub labels: &'static [LabelSet],
    /// Whether the family exists only if an intake log is configured.
    pub only_with_intake: bool,
    /// Help text.
    pub help: &'static str,
}

impl Family {
    pub(super) fn series_count(&self, sources: usize, sinks: usize) -> usize {
        self.labels
            .iter()
            .map(|label| label.count(sources, sinks))
            .product()
    }

    /// The scale of a counter. A counter of time holds microseconds.
    pub(super) fn counter_scale(&self) -> Scale {
        match self.name.ends_with("_seconds_total") {
            true => Scale::Micro,
            false => Scale::Whole,
        }
    }

    /// Cells of one series: a histogram has its buckets and the sum.
    pub(super) fn cells_each(&self) -> usize {
        match self.kind {
            Kind::Histogram(_) => BUCKETS_COUNT + 1,
            _ => 1,
        }
    }
}

macro_rules! families {
    ($visibility:vis $table:ident: $($variant:ident $name:literal $kind:expr, [$($label:expr),*], $intake:literal, $help:literal;)*) => {
        /// Identifies a metric family.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        $visibility enum $table { $($variant),* }

        impl $table {
            /// Every family, in the order of the exposition.
            pub const ALL: &'static [$table] = &[$($table::$variant),*];

            /// The definition of this family.
            pub fn family(self) -> &'static Family {
                const FAMILIES: &[Family] = &[$(Family {
                    name: $name, kind: $kind, labels: &[$($label),*],
                    only_with_intake: $intake, help: $help,
                }),*];
                &FAMILIES[self as usize]
            }
        }
    };
}

use crate::metrics::families::Kind::{
    Counter, CounterPerCore, GaugeMax, GaugePerCore, GaugeSum, Histogram,
};
use crate::metrics::families::LabelSet::{Sinks, SourceSinks, Sources, Words};
use crate::metrics::families::Scale::{Micro, Milli, Whole};

families! {
    pub Metric:
    IngestRequests "ankusa_ingest_requests_total" Counter, [Sources, Words("outcome", IngestOutcome::WORDS)], false,
        "Requests to a configured source, by outcome.";
    IngestDuration "ankusa_ingest_duration_seconds" Histogram(Micro), [], false,
        "Time from receiving the complete request to the response.";
    IngestWait "ankusa_ingest_wait_seconds" Histogram(Micro), [Words("stage", WaitStage::WORDS)], false,
        "A hook's time until the result of its commit, divided into stages that add up to that time.";
    IngestRefused "ankusa_ingest_refused_total" Counter, [Words("reason", RefusedReason::WORDS)], false,
        "Requests rejected before a source processed them, by reason.";
    IngestMalformed "ankusa_ingest_malformed_total" Counter, [Words("reason", MalformedPart::WORDS)], false,
        "Malformed HTTP requests, by reason.";
    IngestBodyBytes "ankusa_ingest_body_bytes" GaugeSum(Whole), [], false,
        "Bytes of request bodies held in memory.";
    IngestEvicted "ankusa_ingest_connections_evicted_total" Counter, [], false,
        "Idle connections closed to make room for new ones.";
    IngestHandshakeFailures "ankusa_ingest_handshake_failures_total" Counter, [], false,
        "Connections whose TLS handshake or PROXY protocol header was invalid or timed out.";
    IngestCertificateEnd "ankusa_ingest_certificate_end_timestamp_seconds" GaugeMax(Whole), [], false,
        "Expiry of the certificate in use on the ingest port, in seconds since 1970; 0 without TLS.";
    IngestAcceptFailures "ankusa_ingest_accept_failures_total" Counter, [], false,
        "Failures to accept a connection, usually because file descriptors ran out.";
    RateLimited "ankusa_rate_limited_total" Counter, [Words("scope", LimitScope::WORDS)], false,
        "Requests rejected by a rate limit or by a tenant's backlog quota.";
    RateLimitEvictions "ankusa_rate_limit_evictions_total" Counter, [], false,
        "Client addresses replaced in the rate limit table before their bucket was full.";
    VerifyFailures "ankusa_verify_failures_total" Counter, [], false,
        "Requests whose signature did not verify.";
    SourceVerifyFailures "ankusa_source_verify_failures_total" Counter, [Sources], false,
        "Requests whose signature did not verify, by source.";
    LoadShed "ankusa_load_shed_total" Counter, [], false,
        "Requests rejected because a queue was full.";
    WalCommitDuration "ankusa_wal_commit_duration_seconds" Histogram(Micro), [], false,
        "Time from queueing a hook until its group is durable and, in dual mode, the intake log has confirmed it.";
    WalSyncDuration "ankusa_wal_sync_duration_seconds" Histogram(Micro), [], false,
        "Time to write and sync a group. Each group counts once, however many hooks wait for it.";
    WalCommitBatchSize "ankusa_wal_commit_batch_size" Histogram(Whole), [], false,
        "Records per group.";
    WalFences "ankusa_wal_fences_total" Counter, [], false,
        "Failed writes or syncs that started a new segment.";
    WalReadFailures "ankusa_wal_read_failures_total" Counter, [], false,
        "Live hooks that could not be read for relocation; each counts once a minute.";
    DispatchDeliveries "ankusa_dispatch_deliveries_total" Counter, [Words("result", DeliveryResult::WORDS), Sinks], false,
        "Delivery attempts, by result.";
    DispatchAttemptDuration "ankusa_dispatch_attempt_duration_seconds" Histogram(Micro), [], false,
        "Duration of a delivery attempt, including reading the hook.";
    DispatchDeliveryLatency "ankusa_dispatch_delivery_latency_seconds" Histogram(Milli), [], false,
        "Time from the receipt of a hook to its successful delivery, including retries and replays.";
    DispatchDeadLettered "ankusa_dispatch_dead_lettered_total" Counter, [], false,
        "Deliveries moved to the dead-letter queue.";
    DispatchBreakerTransitions "ankusa_dispatch_breaker_transitions_total" Counter, [], false,
        "State changes of sink breakers.";
    DispatchReadFailures "ankusa_dispatch_read_failures_total" Counter, [], false,
        "Hooks that could not be read for delivery; they stay due.";
    DispatchBreakersOpen "ankusa_dispatch_breakers_open" GaugeMax(Whole), [], false,
        "Sinks whose breaker is not closed.";
    DispatchPausedSinks "ankusa_dispatch_paused_sinks" GaugeMax(Whole), [], false,
        "Sinks that are paused.";
    DispatchPausedHooks "ankusa_dispatch_paused_hooks" GaugeSum(Whole), [], false,
        "Deliveries that wait for a paused sink.";
    SinkDeliveries "ankusa_sink_deliveries_total" Counter, [SourceSinks, Words("result", DeliveryResult::WORDS)], false,
        "Delivery attempts to the sink, by result.";
    SinkAttemptTime "ankusa_sink_attempt_seconds_total" Counter, [SourceSinks], false,
        "Total duration of the attempts that ankusa_sink_deliveries_total counts.";
    SinkDeliveryLatency "ankusa_sink_delivery_latency_seconds_total" Counter, [SourceSinks], false,
        "Total time from receipt to delivery, for the successful attempts that ankusa_sink_deliveries_total counts.";
    SinkDeadLettered "ankusa_sink_dead_lettered_total" Counter, [SourceSinks], false,
        "Deliveries of the sink that were moved to the dead-letter queue.";
    SinkDeadLetters "ankusa_sink_dead_letters" GaugeSum(Whole), [SourceSinks], false,
        "Dead letters of the sink.";
    SinkBacklog "ankusa_sink_backlog" GaugeSum(Whole), [SourceSinks], false,
        "Deliveries of the sink that are due, in progress or waiting for a retry.";
    SinkBreakerOpen "ankusa_sink_breaker_open" GaugeMax(Whole), [SourceSinks], false,
        "1 if the sink's breaker is not closed and the sink is not paused.";
    SinkPaused "ankusa_sink_paused" GaugeMax(Whole), [SourceSinks], false,
        "1 if the sink is paused.";
    SinkOldestDueAge "ankusa_sink_oldest_due_age_seconds" GaugeMax(Milli), [SourceSinks], false,
        "How long the sink's oldest due delivery has waited to start.";
    SinkOldestUndeliveredAge "ankusa_sink_oldest_undelivered_age_seconds" GaugeMax(Milli), [SourceSinks], false,
        "Age of the oldest hook in the sink's backlog.";
    QueuePending "ankusa_queue_pending" GaugeSum(Whole), [], false,
        "Deliveries that are due and have not started.";
    QueueScheduled "ankusa_queue_scheduled" GaugeSum(Whole), [], false,
        "Deliveries waiting for their next attempt.";
    QueueInflight "ankusa_queue_inflight" GaugeSum(Whole), [], false,
        "Deliveries in progress.";
    QueueInflightBytes "ankusa_queue_inflight_bytes" GaugeSum(Whole), [], false,
        "Bytes of the deliveries in progress.";
    QueueDead "ankusa_queue_dead" GaugeSum(Whole), [], false,
        "Dead letters.";
    OldestDueAge "ankusa_dispatch_oldest_due_age_seconds" GaugeMax(Milli), [], false,
        "How long the oldest due delivery has waited to start.";
    OldestUndeliveredAge "ankusa_dispatch_oldest_undelivered_age_seconds" GaugeMax(Milli), [], false,
        "Age of the oldest undelivered hook, including hooks waiting for a retry.";
    StoreHooks "ankusa_store_hooks" GaugeSum(Whole), [], false,
        "Live hooks.";
    StoreDeliveries "ankusa_store_deliveries" GaugeSum(Whole), [], false,
        "Unfinished deliveries.";
    StoreDiskBytes "ankusa_store_disk_bytes" GaugeSum(Whole), [], false,
        "Bytes of the store's segment slots and dedupe files.";
    StoreLiveBytes "ankusa_store_live_bytes" GaugeSum(Whole), [], false,
        "Bytes of the records of live hooks.";
    StoreDeadBytes "ankusa_store_dead_bytes" GaugeSum(Whole), [], false,
        "WAL bytes that no live hook needs; checkpoints and relocation free them.";
    StoreOldestLiveSeq "ankusa_store_oldest_live_seq" GaugePerCore(Whole), [], false,
        "Lowest seq of a live hook on the core; 0 if there is none.";
    StoreFreeBytes "ankusa_store_free_bytes" GaugeMax(Whole), [], false,
        "Free bytes of the store's file system.";
    StoreMinFreeBytes "ankusa_store_min_free_bytes" GaugeMax(Whole), [], false,
        "Free disk space below which hooks are refused: wal.min_free_bytes or its default.";
    StoreSlots "ankusa_store_slots" GaugeSum(Whole), [], false,
        "Segment slots.";
    StoreSlotsSpare "ankusa_store_slots_spare" GaugeSum(Whole), [], false,
        "Segment slots ready for use.";
    StoreAppendedBytes "ankusa_store_appended_bytes_total" Counter, [], false,
        "Bytes appended to the WAL, including padding.";
    StoreHookBytes "ankusa_store_hook_bytes_total" Counter, [], false,
        "Bytes of new hook records appended to the WAL.";
    StoreCheckpointBytes "ankusa_store_checkpoint_bytes_total" Counter, [], false,
        "Bytes of checkpoints written.";
    StoreDedupeRowsDropped "ankusa_store_dedupe_rows_dropped_total" Counter, [], false,
        "Dedupe keys removed from disk before they expired; they are lost at a restart.";
    CommitQueue "ankusa_commit_queue_records" GaugeSum(Whole), [], false,
        "Hooks waiting for a commit.";
    CommitQueueBytes "ankusa_commit_queue_bytes" GaugeSum(Whole), [], false,
        "Bytes of the hooks waiting for a commit.";
    DedupeKeys "ankusa_dedupe_keys" GaugeSum(Whole), [], false,
        "Dedupe keys in memory.";
    DedupeEvicted "ankusa_dedupe_evicted_total" Counter, [], false,
        "Dedupe keys evicted before their TTL because dedupe.max_keys was reached.";
    DedupeMismatches "ankusa_dedupe_mismatches_total" Counter, [], false,
        "Requests that had the dedupe key of another hook, but another body or URL.";
    DedupeKeyMissing "ankusa_dedupe_key_missing_total" Counter, [Sources], false,
        "Requests that lacked the dedupe key configured for their source.";
    DedupeWindow "ankusa_dedupe_window_seconds" GaugePerCore(Whole), [], false,
        "How long dedupe keys are kept: the longest TTL, or less after evictions.";
    DedupeOldestKeyAge "ankusa_dedupe_oldest_key_age_seconds" GaugeMax(Whole), [], false,
        "Age of the oldest dedupe key in memory.";
    DedupeFleetClaims "ankusa_dedupe_fleet_claims_total" Counter, [Words("result", FleetClaimResult::WORDS)], false,
        "Fleet claims by result. Refused and fallback mean that Redis was unavailable.";
    DedupeFleetDuration "ankusa_dedupe_fleet_duration_seconds" Histogram(Micro), [], false,
        "Round-trip time of one batch to Redis.";
    DedupeFleetDown "ankusa_dedupe_fleet_down" GaugeMax(Whole), [], false,
        "1 while fleet dedupe is configured and Redis is unavailable.";
    DedupeFleetBacklog "ankusa_dedupe_fleet_backlog" GaugeMax(Whole), [], false,
        "Key updates that Redis has not confirmed yet.";
    DedupeFleetDropped "ankusa_dedupe_fleet_dropped_total" Counter, [], false,
        "Key updates dropped because the backlog was full.";
    DedupeFleetResets "ankusa_dedupe_fleet_resets_total" Counter, [], false,
        "Checks that found an eviction, restart, failover or flush of Redis.";
    QuarantineHooks "ankusa_quarantine_hooks" GaugeSum(Whole), [], false,
        "Hooks in quarantine.";
    QuarantineBytes "ankusa_quarantine_bytes" GaugeSum(Whole), [], false,
        "Stored size of the hooks in quarantine.";
    QuarantineReleased "ankusa_quarantine_released_total" Counter, [], false,
        "Hooks released from quarantine.";
    QuarantineExpired "ankusa_quarantine_expired_total" Counter, [], false,
        "Quarantined hooks deleted at the end of their retention.";
    ArchivePending "ankusa_archive_pending_hooks" GaugeSum(Whole), [], false,
        "Accepted hooks that are not archived yet.";
    ArchiveOldestPending "ankusa_archive_oldest_pending_seconds" GaugeMax(Milli), [], false,
        "Age of the oldest hook that is not archived yet.";
    ArchiveHooks "ankusa_archive_hooks_total" Counter, [], false,
        "Hooks written to the archive.";
    ArchiveBytes "ankusa_archive_bytes_total" Counter, [], false,
        "Compressed bytes written to the archive.";
    ArchiveFailures "ankusa_archive_failures_total" Counter, [], false,
        "Failed writes to the archive store. Each is retried.";
    ArchiveDiscarded "ankusa_archive_discarded_total" Counter, [], false,
        "Hooks that were never archived because the archive store was removed from the configuration.";
    BackupRuns "ankusa_backup_runs_total" Counter, [Words("result", BackupResult::WORDS)], false,
        "Backup runs, by result.";
    BackupAge "ankusa_backup_age_seconds" GaugeMax(Milli), [], false,
        "Age of the newest backup in any store.";
    BackupStoreAge "ankusa_backup_store_age_seconds" GaugeMax(Milli), [Words("store", &["primary", "secondary"])], false,
        "Age of the newest backup in each store; 0 for a store that is not configured.";
    BackupStoreFailures "ankusa_backup_store_failures_total" Counter, [Words("store", &["primary", "secondary"])], false,
        "Failed backups in each store.";
    LogLinesDropped "ankusa_log_lines_dropped_total" Counter, [], false,
        "Log lines dropped because standard error was not read fast enough.";
    LifecyclePending "ankusa_lifecycle_pending_events" GaugeMax(Whole), [], false,
        "Lifecycle events that the slowest lifecycle sink has not confirmed.";
    ConfigReloadFailed "ankusa_config_reload_failed" GaugeMax(Whole), [], false,
        "1 if the last configuration reload was refused and the old configuration is still in effect.";
    ProcessResidentMemory "ankusa_process_resident_memory_bytes" GaugeMax(Whole), [], false,
        "Resident memory of the process.";
    ProcessOpenFds "ankusa_process_open_fds" GaugeMax(Whole), [], false,
        "Open file descriptors of the process.";
    CoreQueueDepth "ankusa_core_queue_depth" GaugePerCore(Whole), [], false,
        "Requests waiting on the core.";
    CoreStalls "ankusa_core_reactor_stalls_total" CounterPerCore, [], false,
        "Stalls of the core's event loop.";
    CoreStalledTime "ankusa_core_stalled_seconds_total" CounterPerCore, [], false,
        "Time by which stalls have delayed the core's event loop. Delays of up to 50 ms are not counted.";
    CoreBusy "ankusa_core_busy_ratio" GaugePerCore(Milli), [], false,
        "Fraction of the last 100 ms in which the core was busy.";
    CoreBusyTime "ankusa_core_busy_seconds_total" CounterPerCore, [], false,
        "Time in which the core was not waiting for work.";
    CoreHooks "ankusa_core_hooks_total" CounterPerCore, [], false,
        "Hooks that the core has received and committed.";
    CoreConnections "ankusa_core_connections" GaugePerCore(Whole), [], false,
        "Open ingest connections of the core.";

    IntakePublishDuration "ankusa_intake_publish_duration_seconds" Histogram(Micro), [Words("outcome", PublishOutcome::WORDS)], true,
        "Time to publish a record to the intake log.";
    IntakeFailures "ankusa_intake_failures_total" Counter, [Words("class", IntakeClass::WORDS)], true,
        "Failed publishes to the intake log, by error class.";
    IntakePendingRecords "ankusa_intake_pending_records" GaugeSum(Whole), [], true,
        "Hooks not yet confirmed both on disk and in the intake log.";
    IntakePendingBytes "ankusa_intake_pending_bytes" GaugeSum(Whole), [], true,
        "Bytes of the hooks not yet confirmed both on disk and in the intake log.";
    IntakeReconcileOldestAge "ankusa_intake_reconcile_oldest_age_seconds" GaugeMax(Milli), [], true,
        "Age of the oldest hook whose local write or publish is being retried.";
    IntakeReconcileStuck "ankusa_intake_reconcile_stuck" GaugeSum(Whole), [], true,
        "Hooks whose commit is still incomplete after intake.reconcile_deadline_ms.";
    IntakeReconciled "ankusa_intake_reconciled_total" Counter, [Words("half", Half::WORDS)], true,
        "Local writes and publishes that succeeded on a retry.";
    IntakeRefused "ankusa_intake_refused_total" Counter, [Words("reason", IntakeRefusal::WORDS)], true,
        "Hooks rejected because of the intake log, by reason.";
    IntakeOffsetLag "ankusa_intake_offset_lag_seconds" GaugeMax(Milli), [], true,
        "Age of this node's oldest record after the stored intake offset; 0 when idle.";
    IntakeReady "ankusa_intake_ready" GaugeMax(Whole), [], true,
        "1 while the intake log is reachable and correctly configured.";
    IntakeCertificateEnd "ankusa_intake_certificate_end_timestamp_seconds" GaugeMax(Whole), [], true,
        "Earliest expiry of the intake client's certificates, in Unix seconds; 0 if there is none.";
    IntakeReplay "ankusa_intake_replay_total" Counter, [Words("result", ReplayResult::WORDS)], true,
        "Records replayed from the intake log.";
    IntakeReplayDuration "ankusa_intake_replay_duration_seconds" Histogram(Micro), [], true,
        "Duration of the intake log replay at startup.";
    IntakeThrottle "ankusa_intake_throttle_seconds" GaugeMax(Milli), [], true,
        "Longest delay that a Kafka quota imposed on a publish in about the last minute.";
    IntakeSuperseded "ankusa_intake_superseded" GaugeMax(Whole), [], true,
        "1 if another node has taken over this intake.node_id, so that this node refuses hooks.";
    IntakeAdopted "ankusa_intake_adopted_total" Counter, [], true,
        "Hooks of another node with the same intake.node_id that this node stored while serving.";
    DedupeFleetLastReset "ankusa_dedupe_fleet_last_reset_timestamp_seconds" GaugeMax(Whole), [], false,
        "When Redis was last found to have possibly lost keys, or 0.";
    DedupeFleetAbsentNodes "ankusa_dedupe_fleet_absent_nodes" GaugeMax(Whole), [], false,
        "Nodes whose lease in Redis has lapsed in about the last 15 minutes, and that have not returned.";
    SourceDedupeMismatches "ankusa_source_dedupe_mismatches_total" Counter, [Sources], false,
        "Requests that had the dedupe key of another hook, but another body or URL, by source.";
    WalSyncWait "ankusa_wal_sync_wait_seconds_total" Counter, [], false,
        "Time that completed syncs have waited for other syncs on a disk with a volatile write cache.";
    SinkRateLimit "ankusa_sink_rate_limit" GaugeMax(Milli), [SourceSinks], false,
        "The sink's current limit on attempts per second, configured or adaptive, or 0 if it has none.";
    SinkConcurrencyLimit "ankusa_sink_concurrency_limit" GaugeMax(Whole), [SourceSinks], false,
        "The sink's current limit on concurrent attempts, configured or adaptive.";
    SinkPaceLimited "ankusa_sink_pace_limited" GaugeMax(Whole), [SourceSinks, Words("reason", PaceLimit::WORDS)], false,
        "1 while the sink's due deliveries wait for this limit.";
    SinkDrain "ankusa_sink_drain_seconds" GaugeSum(Milli), [SourceSinks], false,
        "Estimated time to make the sink's due deliveries, or 0 if it is unknown.";
    QuarantineNotBackedUp "ankusa_quarantine_not_backed_up_hooks" GaugeSum(Whole), [], false,
        "Hooks in quarantine that no backup has.";
    ReplayRestored "ankusa_replay_restored" GaugeMax(Whole), [], false,
        "1 while a replay job that a restore paused waits for the operator.";
    PossibleLoss "ankusa_possible_loss_timestamp_seconds" GaugeMax(Whole), [], false,
        "When the node last found that acknowledged hooks may be lost, or 0.";
    PossibleLossResendFrom "ankusa_possible_loss_resend_from_timestamp_seconds" GaugeMax(Whole), [], false,
        "The time from which providers should resend after that loss, or 0 if it is unknown.";
    SourceRefusals "ankusa_source_refusals_total" Counter, [Sources, Words("reason", SourceRefusal::WORDS)], false,
        "Requests that a source refused, by reason.";
    SinkSkippedRows "ankusa_sink_skipped_rows_total" Counter, [SourceSinks], false,
        "Deliveries that added no row, because the table already had their idempotency key.";
    SinkFilterResults "ankusa_sink_filter_results_total" Counter, [SourceSinks, Words("result", FilterResult::WORDS)], false,
        "New hooks that a sink's filter matched, skipped, or could not be evaluated for.";
    SinkReplies "ankusa_sink_replies_total" Counter, [SourceSinks, Words("result", ReplyResult::WORDS)], false,
        "Requests that waited for the sink's reply. Every result but returned is a missed reply.";
    SourceRefusing "ankusa_source_refusing" GaugeMax(Whole), [Sources, Words("cause", RefusalCause::WORDS)], false,
        "1 while status reports the source's refusals of this cause as a problem.";
    UnknownPaths "ankusa_ingest_unknown_paths" GaugeMax(Whole), [], false,
        "1 while status reports hooks for a path that no source has.";
    IngestUnserved "ankusa_ingest_unserved_total" Counter, [Words("reason", UnservedReason::WORDS)], false,
        "Unverified requests that were dropped at a limit, and failed handshakes, by reason.";
    SourceSilent "ankusa_source_silent" GaugeMax(Whole), [Sources], false,
        "1 if the source has received no hook for longer than its expect_every_ms.";
    SourceBackfillFault "ankusa_source_backfill_fault" GaugeMax(Whole), [Sources, Words("fault", BackfillFault::WORDS)], false,
        "1 while status reports this problem of the source's backfill.";
    BatchElements "ankusa_batch_elements_total" Counter, [], false,
        "Hooks that were committed as elements of a batch.";
    BatchesUnsplit "ankusa_batches_unsplit_total" Counter, [], false,
        "Requests to a source with split that were not split.";
    GroupMissing "ankusa_group_missing_total" Counter, [], false,
        "Hooks for which group_by had no result.";
    Superseded "ankusa_superseded_total" Counter, [], false,
        "Deliveries that debounce replaced by that of a newer hook.";
    SinkDiscarded "ankusa_sink_discarded_total" Counter, [SourceSinks], false,
        "Deliveries that a pull queue without a consumer discarded after discard_after_ms.";
    SinkBlockedGroups "ankusa_sink_blocked_groups" GaugeSum(Whole), [SourceSinks], false,
        "Groups of an ordered sink that wait behind a dead letter.";
    IoBackend "ankusa_io_backend" GaugeMax(Whole), [Words("backend", Backend::NAMES)], false,
        "1 for the I/O back end that the cores use.";
    HistoryDiskBytes "ankusa_history_disk_bytes" GaugeMax(Whole), [], false,
        "Disk space that the history uses.";
    HistoryDropped "ankusa_history_dropped_events_total" Counter, [], false,
        "Events that were not written to the history because the disk was slow, failing or short of space.";
    SpansExported "ankusa_traces_exported_spans_total" Counter, [], false,
        "Spans in the requests that the collector accepted.";
    SpansDropped "ankusa_traces_dropped_spans_total" Counter, [], false,
        "Spans that did not fit in the queue, or that the collector refused.";
    ArchiveExpired "ankusa_archive_expired_objects_total" Counter, [], false,
        "Objects deleted from the archive at archive.retention_days.";
    ArchiveEvicted "ankusa_archive_evicted_hooks_total" Counter, [], false,
        "Delivered hooks that were deleted from the archive to free disk space.";
    ArchiveDiskBytes "ankusa_archive_disk_bytes" GaugeMax(Whole), [], false,
        "The size of the archive, if it is on the data volume.";
    MemoryLimit "ankusa_memory_limit_bytes" GaugeMax(Whole), [], false,
        "The memory that the node may use: node.memory_bytes, or the limit of the cgroup or host.";
    SettingsFault "ankusa_settings_fault" GaugeMax(Whole), [], false,
        "1 while the node cannot follow the settings log, or keeps a value that conflicts with it.";
    ConfigRestartNeeded "ankusa_config_restart_needed" GaugeMax(Whole), [], false,
        "1 if the last reload found changed keys that are not in effect until a restart.";
    ConfigReplacementUnsafe "ankusa_config_replacement_unsafe" GaugeMax(Whole), [], false,
        "1 if those changes would make a replacement host miss hooks of this node.";
}

/// The name and help of the gauges that have one series for each other node. The admin port renders
/// them from the list of nodes.
#[rustfmt::skip]
pub const PEER_FAMILIES: [(&str, &str); 5] = [
    ("ankusa_peer_silent", "1 while the node sends no heartbeat and is not rescued."),
    ("ankusa_peer_undelivered_hooks", "The undelivered hooks that a silent node last reported."),
    ("ankusa_peer_log_deadline_timestamp_seconds", "When the intake log stops covering a silent node."),
    ("ankusa_peer_rescue_failed", "1 while the rescue of the node is incomplete or paused."),
    ("ankusa_peer_sources_differ", "1 while the node's file has other sources than most nodes'."),
];

/// The name, type and help of the families that the admin port renders from its periodic status.
#[rustfmt::skip]
pub const STATUS_FAMILIES: [(&str, &str, &str); 6] = [
    ("ankusa_problems", "gauge", "The problems of status that are not acknowledged."),
    ("ankusa_problems_acknowledged", "gauge", "The problems of status that are acknowledged."),
    ("ankusa_tenant_backlog", "gauge", "The tenant's waiting deliveries."),
    ("ankusa_tenant_dead_letters", "gauge", "The tenant's dead letters."),
    ("ankusa_tenant_accepted_total", "counter", "New hooks and duplicates of the tenant's sources."),
    ("ankusa_tenant_refused_total", "counter", "Requests that the tenant's sources refused."),
];

/// The tenants that get their own series.
pub const TENANT_SERIES_MAX: usize = 1000;
