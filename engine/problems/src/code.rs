//! The table of all kinds of problems. To add one, add a row.
//!
//! A row has the variant of [`Code`], the word that users see, the [`Scope`], the alert rule that fires for it, and
//! its [`Effect`] on the verdict of `ankusa report`. Acknowledgements and alert rules contain the words, so those
//! must not change. A *gap* is a period in which an event may have been missed.

use ankusa_runtime::gaps::Cause;

/// Who has a problem. `status --only node` fails only for `Node`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// This node itself.
    Node,
    /// A source or its provider.
    Source,
    /// A sink or its consumer.
    Sink,
    /// Another node.
    Fleet,
}

impl Scope {
    /// The name of the scope in the admin API and in `status --only`.
    pub fn word(self) -> &'static str {
        match self {
            Scope::Node => "node",
            Scope::Source => "source",
            Scope::Sink => "sink",
            Scope::Fleet => "fleet",
        }
    }
}

/// What a problem means for the verdict of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It keeps no event from arriving.
    Harmless,
    /// The affected hooks are stored, so the report counts them.
    Counted,
    /// Events may not be stored. Whatever detects the problem must record a gap with this cause.
    Gap(Cause),
    /// Hooks may be waiting where the report cannot count them.
    Uncounted,
    /// Acknowledged hooks may be lost. The loss has its own stored record.
    Loss,
}

/// The rule in `alerts.yml` that fires for a problem.
#[cfg(test)]
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Alert {
    /// `AnkusaProblem`.
    General,
    /// A rule that is specific to this problem.
    Own,
    /// No rule fires, because the condition is usually intended.
    Never,
}

macro_rules! codes {
    ($($name:ident = $word:literal, $scope:ident, $alert:ident, $effect:ident $(($cause:ident))?;)+) => {
        /// The kind of a problem. With the subject, it makes the problem's ID.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = concat!("The problem that users see as `", $word, "`.")] $name,)+
        }

        impl Code {
            /// Every code, in the order of the table.
            pub const ALL: &[Code] = &[$(Code::$name,)+];

            #[cfg(test)]
            pub(super) const ALERTS: &[(Code, Alert)] = &[$((Code::$name, Alert::$alert),)+];

            /// The code as users see it, for example in IDs and alerts.
            pub fn word(self) -> &'static str {
                match self {
                    $(Code::$name => $word,)+
                }
            }

            /// What the problem means for the verdict of `ankusa report`.
            pub fn effect(self) -> Effect {
                match self {
                    $(Code::$name => Effect::$effect $((Cause::$cause))?,)+
                }
            }

            /// Whether the node, a source, a sink or another node has the problem.
            pub fn scope(self) -> Scope {
                match self {
                    $(Code::$name => Scope::$scope,)+
                }
            }
        }
    };
}

codes! {
    ArchiveBehind = "archive_behind", Node, Own, Harmless;
    ArchiveEvicted = "archive_evicted", Node, General, Harmless;
    ArchiveFailing = "archive_failing", Node, General, Harmless;
    ArchiveFillsDisk = "archive_fills_disk", Node, General, Harmless;
    ArchiveOnDataDisk = "archive_on_data_disk", Node, General, Harmless;
    ArchiveRetentionFailing = "archive_retention_failing", Node, General, Harmless;
    BacklogNearLimit = "backlog_near_limit", Node, General, Harmless;
    BackupFailed = "backup_failed", Node, Own, Harmless;
    BackupStale = "backup_stale", Node, Own, Harmless;
    BackupsOnDataDisk = "backups_on_data_disk", Node, General, Harmless;
    AcmeFailing = "acme_failing", Node, General, Gap(Certificate);
    CertificateExpired = "certificate_expired", Node, General, Gap(Certificate);
    CertificateExpiring = "certificate_expiring", Node, General, Harmless;
    CredentialExpiring = "credential_expiring", Node, General, Harmless;
    CredentialsPending = "credentials_pending", Node, General, Harmless;
    CertificateNotStored = "certificate_not_stored", Node, General, Harmless;
    ConfigurationNotStored = "configuration_not_stored", Node, General, Harmless;
    ConfigurationOutdated = "configuration_outdated", Node, General, Gap(MissingSink);
    ClockJumped = "clock_jumped", Node, General, Harmless;
    ConnectionsFailing = "connections_failing", Node, General, Gap(Connection);
    CoreUnavailable = "core_unavailable", Node, General, Gap(Unready);
    DataDirNotDurable = "data_dir_not_durable", Node, General, Harmless;
    DedupePerNode = "dedupe_per_node", Node, General, Harmless;
    DedupeWindowShort = "dedupe_window_short", Node, Own, Harmless;
    DiskLow = "disk_low", Node, Own, Harmless;
    ErasureOverdue = "erasure_overdue", Node, General, Harmless;
    ErasuresNotApplied = "erasures_not_applied", Node, General, Harmless;
    EventsMayBeMissed = "events_may_be_missed", Node, General, Harmless;
    FleetDedupeDown = "fleet_dedupe_down", Node, Own, Gap(Refused);
    FleetKeysLost = "fleet_keys_lost", Node, Own, Harmless;
    HeartbeatFailing = "heartbeat_failing", Node, General, Harmless;
    HistoryFailing = "history_failing", Node, General, Harmless;
    IndexFailing = "index_failing", Node, General, Harmless;
    HistoryNotArchived = "history_not_archived", Node, General, Harmless;
    HistoryWindowShort = "history_window_short", Node, General, Harmless;
    HooksMayBeLost = "hooks_may_be_lost", Node, Own, Loss;
    HooksUnavailable = "hooks_unavailable", Node, Own, Gap(Refused);
    IntakeNotTrimmed = "intake_not_trimmed", Node, General, Harmless;
    IntakeReplicasMissing = "intake_replicas_missing", Node, General, Harmless;
    IntakeStuck = "intake_stuck", Node, Own, Counted;
    IntakeUnavailable = "intake_unavailable", Node, Own, Gap(Unready);
    IssuerUnavailable = "issuer_unavailable", Node, General, Harmless;
    KeyIsPlaceholder = "key_is_placeholder", Node, General, Harmless;
    MemoryLow = "memory_low", Node, General, Gap(Refused);
    NotReady = "not_ready", Node, Own, Gap(Unready);
    NotificationTest = "notification_test", Node, General, Harmless;
    QuarantineMayBeLost = "quarantine_may_be_lost", Node, General, Loss;
    ReloadFailed = "reload_failed", Node, General, Harmless;
    ReplayBlocked = "replay_blocked", Node, General, Counted;
    ReplayRestored = "replay_restored", Node, General, Harmless;
    ReplacementWaiting = "replacement_waiting", Node, General, Harmless;
    RestartNeeded = "restart_needed", Node, General, Harmless;
    SettingsConflict = "settings_conflict", Node, Own, Harmless;
    SettingsForked = "settings_forked", Node, Own, Harmless;
    SettingsInvalid = "settings_invalid", Node, Own, Harmless;
    SettingsUnavailable = "settings_unavailable", Node, Own, Harmless;
    StoreFull = "store_full", Node, Own, Gap(Unready);
    StoreUnavailable = "store_unavailable", Node, Own, Gap(Unready);
    TracesFailing = "traces_failing", Node, General, Harmless;

    BackfillFailing = "backfill_failing", Source, General, Harmless;
    BackfillGap = "backfill_gap", Source, General, Harmless;
    BackfillGaveUp = "backfill_gave_up", Source, General, Harmless;
    BackfillRateLimited = "backfill_rate_limited", Source, Never, Harmless;
    BatchUnsplit = "batch_unsplit", Source, General, Harmless;
    BatchLinesInvalid = "batch_lines_invalid", Source, General, Harmless;
    QueryNotForwarded = "query_not_forwarded", Source, General, Harmless;
    DedupeKeyMissing = "dedupe_key_missing", Source, Own, Harmless;
    DedupeKeyStopped = "dedupe_key_stopped", Source, Never, Harmless;
    DedupeMismatch = "dedupe_mismatch", Source, Own, Loss;
    DedupeUrlChanges = "dedupe_url_changes", Source, Never, Harmless;
    DeliveryLoop = "delivery_loop", Source, General, Gap(Refused);
    ExpressionInvalid = "expression_invalid", Source, General, Harmless;
    GroupMissing = "group_missing", Source, General, Harmless;
    // This code must raise no alert. Its word begins with `hooks_` because the general rule `AnkusaProblem` ignores
    // that prefix, also in the older versions of the rule that users have installed.
    HooksGap = "hooks_gap", Source, Never, Harmless;
    HooksRateLimited = "hooks_rate_limited", Source, Own, Gap(RateLimited);
    HooksTooLarge = "hooks_too_large", Source, Own, Gap(TooLarge);
    ProviderUnavailable = "provider_unavailable", Source, Own, Gap(ProviderKey);
    QuarantineExpired = "quarantine_expired", Source, General, Gap(QuarantineExpired);
    QuarantineRefusing = "quarantine_refusing", Source, Own, Gap(Verification);
    Quarantined = "quarantined", Source, General, Counted;
    RequestsDropped = "requests_dropped", Source, General, Gap(Dropped);
    SourceClosed = "source_closed", Source, General, Gap(Verification);
    SourceOnSeveralNodes = "source_on_several_nodes", Source, General, Harmless;
    SourceOnlyRefuses = "source_only_refuses", Source, General, Harmless;
    SourceQuarantining = "source_quarantining", Source, General, Counted;
    SourceSilent = "source_silent", Source, Own, Gap(Silence);
    UnknownSource = "unknown_source", Source, General, Gap(UnknownSource);
    VerificationFailing = "verification_failing", Source, Own, Gap(Verification);

    BacklogOld = "backlog_old", Sink, Own, Counted;
    DeadLetters = "dead_letters", Sink, Own, Counted;
    FilterErrors = "filter_errors", Sink, General, Harmless;
    FilterIgnored = "filter_ignored", Sink, General, Harmless;
    FilterMatchesNothing = "filter_matches_nothing", Sink, General, Counted;
    NotificationFailing = "notification_failing", Sink, General, Harmless;
    CountsDiffer = "counts_differ", Node, General, Counted;
    SinkDiscarding = "sink_discarding", Sink, General, Counted;
    SinkEventTypesFailing = "sink_event_types_failing", Sink, General, Counted;
    SinkFailing = "sink_failing", Sink, Own, Counted;
    SinkForbidden = "sink_forbidden", Sink, General, Counted;
    SinkGroupsBlocked = "sink_groups_blocked", Sink, General, Counted;
    SinkGroupsFull = "sink_groups_full", Sink, General, Counted;
    SinkLeasesFull = "sink_leases_full", Sink, General, Counted;
    SinkNotPolled = "sink_not_polled", Sink, General, Counted;
    SinkOrderNotKept = "sink_order_not_kept", Sink, General, Harmless;
    SinkPaused = "sink_paused", Sink, Never, Counted;
    SinkPollsRefused = "sink_polls_refused", Sink, General, Counted;
    SinkRejecting = "sink_rejecting", Sink, General, Counted;
    SinkRetrying = "sink_retrying", Sink, General, Counted;
    SinkRepliesMissed = "sink_replies_missed", Sink, General, Counted;
    SinkRetryAfter = "sink_retry_after", Sink, General, Counted;
    SinkTimingOut = "sink_timing_out", Sink, General, Counted;
    SinkWithoutPullPort = "sink_without_pull_port", Sink, General, Counted;
    SinkWithoutToken = "sink_without_token", Sink, General, Counted;
    TenantAtQuota = "tenant_at_quota", Sink, General, Gap(Refused);

    NodeUnanswered = "node_unanswered", Fleet, General, Uncounted;
    PeerHooksMayBeLost = "peer_hooks_may_be_lost", Fleet, General, Loss;
    PeerHooksStranded = "peer_hooks_stranded", Fleet, General, Uncounted;
    PeerInvalid = "peer_invalid", Fleet, General, Uncounted;
    PeerLeaseLapsed = "peer_lease_lapsed", Fleet, General, Harmless;
    PeerMissing = "peer_missing", Fleet, General, Harmless;
    PeerPullFailing = "peer_pull_failing", Fleet, General, Counted;
    PeerQuarantineMayBeLost = "peer_quarantine_may_be_lost", Fleet, General, Loss;
    PeerRescueIncomplete = "peer_rescue_incomplete", Fleet, Own, Loss;
    PeerRescuePaused = "peer_rescue_paused", Fleet, Own, Uncounted;
    PeerRescueReopened = "peer_rescue_reopened", Fleet, General, Uncounted;
    PeerRescueRunning = "peer_rescue_running", Fleet, Never, Uncounted;
    PeerRescueWarning = "peer_rescue_warning", Fleet, General, Loss;
    PeerSettingsDiffer = "peer_settings_differ", Fleet, General, Harmless;
    PeerSilent = "peer_silent", Fleet, Own, Uncounted;
    PeerSourcesDiffer = "peer_sources_differ", Fleet, General, Harmless;
    PeerWithoutHeartbeat = "peer_without_heartbeat", Fleet, General, Uncounted;
}

impl Code {
    /// Whether every tenant sees the problem. Its text must then name no tenant, host or path.
    pub(super) fn concerns_all_tenants(self) -> bool {
        matches!(
            self,
            Code::NotReady | Code::CoreUnavailable | Code::StoreFull | Code::StoreUnavailable
        )
    }

    /// Whether release 0.4.0 used the code alone as the problem's ID. An acknowledgement that was stored by that
    /// release has no subject, and must still apply.
    pub fn was_an_id(self) -> bool {
        matches!(
            self,
            Code::CertificateExpired
                | Code::CertificateExpiring
                | Code::HooksUnavailable
                | Code::PeerSourcesDiffer
                | Code::Quarantined
                | Code::ReplayBlocked
                | Code::ReplayRestored
                | Code::UnknownSource
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of the manual's table. `manual.txt` must describe every code, with the alerts that fire for it.
    fn manual_table() -> Vec<String> {
        let rules = ankusa_harness::manual::page("docs/ops/alerts.yml");
        let lines = Vec::from_iter(include_str!("manual.txt").lines());
        assert_eq!(lines.len(), Code::ALERTS.len());
        let mut rows = Vec::new();
        for (line, (code, alert)) in lines.into_iter().zip(Code::ALERTS) {
            let [word, meaning, step, alerts] = Vec::from_iter(line.split(" | "))[..] else {
                panic!("expected four fields: {line}");
            };
            assert_eq!(word, code.word());
            assert_eq!(alerts == "-", *alert == Alert::Never, "{word}");
            assert_eq!(
                alerts == "AnkusaProblem",
                *alert == Alert::General,
                "{word}"
            );
            for name in alerts.split(", ").filter(|name| *name != "-") {
                assert!(rules.contains(&format!("alert: {name}\n")), "{name}");
            }
            let alerts = match alert {
                Alert::Never => alerts.into(),
                _ => format!("`{}`", alerts.replace(", ", "`, `")),
            };
            let scope = code.scope().word();
            rows.push(format!(
                "| `{word}` | {scope} | {meaning} | {step} | {alerts} |"
            ));
        }
        rows.sort_by_key(|row| row.replace('`', " "));
        rows.insert(
            0,
            "| Code | Scope | Meaning | Step | Alert |\n|---|---|---|---|---|".into(),
        );
        rows
    }

    #[test]
    fn the_reference_lists_every_problem() {
        ankusa_harness::manual::check_generated("problems.md", &manual_table());
    }

    /// The alternatives of a regular expression that has only groups, `|`, and `.*` at its ends.
    fn alternatives(pattern: &mut std::str::Chars<'_>) -> Vec<String> {
        let (mut all, mut current) = (Vec::new(), vec![String::new()]);
        loop {
            match pattern.next() {
                None | Some(')') => return [all, current].concat(),
                Some('|') => all.extend(std::mem::replace(&mut current, vec![String::new()])),
                Some('(') => {
                    let ends = alternatives(pattern);
                    current = current
                        .iter()
                        .flat_map(|start| ends.iter().map(move |end| format!("{start}{end}")))
                        .collect();
                }
                Some(c) => current.iter_mut().for_each(|text| text.push(c)),
            }
        }
    }

    #[test]
    fn the_general_alert_excludes_exactly_the_codes_that_the_table_names() {
        let rules = ankusa_harness::manual::page("docs/ops/alerts.yml");
        let (_, rule) = rules
            .split_once("alert: AnkusaProblem\n")
            .unwrap_or_default();
        let (rule, _) = rule.split_once("- alert:").unwrap_or_default();
        let patterns = rule
            .split("code!~\"")
            .skip(1)
            .filter_map(|rest| rest.split('"').next());
        let excluded =
            Vec::from_iter(patterns.flat_map(|pattern| alternatives(&mut pattern.chars())));
        for (code, alert) in Code::ALERTS {
            let matches = |text: &String| {
                text == code.word()
                    || text
                        .strip_suffix(".*")
                        .is_some_and(|start| code.word().starts_with(start))
            };
            assert_eq!(
                excluded.iter().any(matches),
                *alert != Alert::General,
                "{code:?}"
            );
        }
    }
}
