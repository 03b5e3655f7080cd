//! Metric families that were added after release 0.2.0.
//!
//! A new variant of [`Metric`] would break exhaustive matches, so new families go in the private
//! table here. The registry stores and renders both tables in the same way.

use std::sync::atomic::Ordering;

use super::families::{Family, Kind, LabelSet, Metric, Scale, families, words};
use super::{CoreMetrics, Registry, SourceSinkLabel};
use crate::platform::runtime::Backend;

use Kind::{Counter, GaugeMax, GaugeSum};
use LabelSet::{SourceSinks, Sources, Words};
use Scale::{Milli, Whole};

words! {
    /// Why a source refused a request.
    SourceRefusal {
        MissingSignature = "missing_signature", MalformedSignature = "malformed_signature",
        NoMatch = "no_match", BadScheme = "bad_scheme", BadSecret = "bad_secret",
        TimestampTooOld = "timestamp_too_old", TimestampInFuture = "timestamp_in_future",
        AddressNotAllowed = "address_not_allowed",
        PayloadTooLarge = "payload_too_large", RateLimited = "rate_limited",
        ProviderUnavailable = "provider_unavailable", QuarantineLimit = "quarantine_limit",
        Unavailable = "unavailable", DeliveryLoop = "delivery_loop",
    }
}
words! {
    /// A group of refusals that have one remedy.
    RefusalCause {
        Verification = "verification", TooLarge = "payload_too_large", RateLimited = "rate_limited",
        ProviderUnavailable = "provider_unavailable", QuarantineLimit = "quarantine_limit",
        Unavailable = "unavailable", DeliveryLoop = "delivery_loop",
    }
}

words! {
    /// Why a request or handshake ended before it could be verified.
    UnservedReason {
        ConnectionLimit = "connection_limit", ConnectionMemory = "connection_memory", BodyMemory = "body_memory",
        HandshakeTimeout = "handshake_timeout", TlsIncompatible = "tls_incompatible", TlsAlert = "tls_alert",
        TlsInvalid = "tls_invalid", ProxyHeader = "proxy_header",
    }
}

impl UnservedReason {
    /// Whether the node dropped it at a limit. Otherwise a handshake failed.
    pub(crate) fn is_limit(self) -> bool {
        matches!(
            self,
            Self::ConnectionLimit | Self::ConnectionMemory | Self::BodyMemory
        )
    }
}

words! {
    /// What keeps a sink's due deliveries waiting.
    PaceLimit { Rate = "rate", Concurrency = "concurrency", Overload = "overload", Ramp = "ramp", Token = "token", Auto = "auto", }
}

words! {
    /// What a sink's `events` and `when` said about a hook.
    FilterResult { Matched = "matched", Skipped = "skipped", Error = "error" }
}

words! {
    /// Whether a request got its sink's reply, or why not.
    ReplyResult { Returned = "returned", Failed = "failed", Timeout = "timeout", Held = "held", Incomplete = "incomplete" }
}

words! {
    /// Why a backfill may leave events missing.
    BackfillFault { Failing = "failing", GaveUp = "gave_up", Gap = "gap" }
}

impl SourceRefusal {
    /// Every refusal without a cause of the same name is a failed verification.
    pub(crate) fn cause(self) -> RefusalCause {
        match self {
            Self::PayloadTooLarge => RefusalCause::TooLarge,
            Self::RateLimited => RefusalCause::RateLimited,
            Self::ProviderUnavailable => RefusalCause::ProviderUnavailable,
            Self::QuarantineLimit => RefusalCause::QuarantineLimit,
            Self::Unavailable => RefusalCause::Unavailable,
            Self::DeliveryLoop => RefusalCause::DeliveryLoop,
            _ => RefusalCause::Verification,
        }
    }
}

families! {
    pub(crate) AddedMetric:
    DedupeFleetLastReset "ankusa_dedupe_fleet_last_reset_timestamp_seconds" GaugeMax(Whole), [], false,
        "When Redis was last found to have possibly lost keys, or 0.";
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
        "New hooks that a sink's filter matched, skipped, or passed because of an error.";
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
pub(crate) const PEER_FAMILIES: [(&str, &str); 5] = [
    ("ankusa_peer_silent", "1 while the node sends no heartbeat and is not rescued."),
    ("ankusa_peer_undelivered_hooks", "The undelivered hooks that a silent node last reported."),
    ("ankusa_peer_log_deadline_timestamp_seconds", "When the intake log stops covering a silent node."),
    ("ankusa_peer_rescue_failed", "1 while the rescue of the node is incomplete or paused."),
    ("ankusa_peer_sources_differ", "1 while the node's file has other sources than most nodes'."),
];

/// The tenants that get their own series.
pub(crate) const TENANT_SERIES_MAX: usize = 1000;

/// The name, type and help of the families that the admin port renders from its periodic status.
#[rustfmt::skip]
pub(crate) const STATUS_FAMILIES: [(&str, &str, &str); 6] = [
    ("ankusa_problems", "gauge", "The problems of status that are not acknowledged."),
    ("ankusa_problems_acknowledged", "gauge", "The problems of status that are acknowledged."),
    ("ankusa_tenant_backlog", "gauge", "The tenant's waiting deliveries."),
    ("ankusa_tenant_dead_letters", "gauge", "The tenant's dead letters."),
    ("ankusa_tenant_accepted_total", "counter", "New hooks and duplicates of the tenant's sources."),
    ("ankusa_tenant_refused_total", "counter", "Requests that the tenant's sources refused."),
];

/// A family of either table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MetricId(usize);

impl MetricId {
    const COUNT: usize = Metric::ALL.len() + AddedMetric::ALL.len();

    /// Every family, in the order of the exposition.
    pub(crate) fn all() -> impl Iterator<Item = MetricId> {
        (0..Self::COUNT).map(MetricId)
    }

    pub(super) fn index(self) -> usize {
        self.0
    }

    pub(crate) fn family(self) -> &'static Family {
        match self.0.checked_sub(Metric::ALL.len()) {
            None => Metric::ALL[self.0].family(),
            Some(added) => AddedMetric::ALL[added].family(),
        }
    }
}

impl From<Metric> for MetricId {
    fn from(metric: Metric) -> MetricId {
        MetricId(metric as usize)
    }
}

impl From<AddedMetric> for MetricId {
    fn from(metric: AddedMetric) -> MetricId {
        MetricId(Metric::ALL.len() + metric as usize)
    }
}

impl Registry {
    /// Adds to one series of a counter, from any thread.
    pub(crate) fn node_add_series(&self, metric: impl Into<MetricId>, label: usize, by: u64) {
        if let Some(at) = self.at(metric, label) {
            self.node.cell(at).fetch_add(by, Ordering::Relaxed);
        }
    }
}

impl CoreMetrics {
    pub(crate) fn discarded(&self, sink: SourceSinkLabel) {
        self.add_at(AddedMetric::SinkDiscarded, sink.0 as usize, 1);
    }

    pub(crate) fn filter_result(&self, sink: SourceSinkLabel, result: FilterResult) {
        let label = sink.0 as usize * FilterResult::WORDS.len() + result as usize;
        self.add_at(AddedMetric::SinkFilterResults, label, 1);
    }

    pub(crate) fn reply_result(&self, sink: SourceSinkLabel, result: ReplyResult) {
        let label = sink.0 as usize * ReplyResult::WORDS.len() + result as usize;
        self.add_at(AddedMetric::SinkReplies, label, 1);
    }

    pub(crate) fn row_skipped(&self, sink: SourceSinkLabel) {
        self.add_at(AddedMetric::SinkSkippedRows, sink.0 as usize, 1);
    }

    /// Sets one series of a gauge of this core.
    pub(crate) fn set_at(&self, metric: impl Into<MetricId>, label: usize, value: u64) {
        if let Some(cell) = self.cell(metric, label, 0) {
            cell.store(value, Ordering::Relaxed);
        }
    }
}
