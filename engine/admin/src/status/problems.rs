//! Finds the problems in a status view, each with the operator's next step. Pure.

mod consumers;
mod remedy;

use ankusa_api::{BackupStatus, IntakeStatus, SinkStatus, Status, StoreStatus, TenantAtQuota};
use ankusa_delivery::dispatch::{AttemptCause, LONG_PAUSE_MS};
use ankusa_jobs::backlog;
use ankusa_problems::{Code, Problem, Severity, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::states::{BackupState, LogState, Mode, SinkBreaker, StoreState};
use ankusa_runtime::text::{duration, size, time};

use super::capacity::Limit;

/// An undelivered hook older than this causes a warning.
const BACKLOG_AGE_MS: u64 = 15 * 60 * 1000;
const CERTIFICATE_WARNING_S: u64 = 14 * 24 * 3600;
const RECENT_FAILURE_MS: u64 = 60_000;
const FREE_MEMORY: &str =
    "Fix failing sinks and replay their dead letters, or add memory and restart.";
const FREE_HOOKS: &str =
    "Fix failing sinks and replay their dead letters, or raise the limit and reload.";

#[derive(Default)]
struct Problems(Vec<Problem>);

const SLOW_CORE_STEP: &str = "Check the node's log and the CPU load of the host.";

/// How many cores have not answered in time, for the request for their status and for the readiness check.
#[derive(Clone, Copy, Default)]
pub(super) struct Unanswered {
    pub(super) status: usize,
    /// The number of cores that have not answered the readiness check. It is set to 0 if another core has reported a
    /// fault of its store, because that fault is then the problem to report.
    pub(super) readiness: usize,
}

/// The problems of the node, apart from its sinks. `limit` is the limit that a full store has most likely reached,
/// and `gauge` reads a metric.
pub(super) fn find(
    status: &Status,
    unanswered: Unanswered,
    limit: Limit,
    gauge: impl Fn(Metric) -> u64,
) -> Vec<Problem> {
    let mut found = Problems::default();
    let has_large_quarantine = gauge(Metric::QuarantineBytes) > gauge(Metric::StoreLiveBytes) / 4;
    let store = status.store.iter().filter(|_| unanswered.readiness == 0);
    store.for_each(|store| {
        found.check_store(
            store,
            limit,
            gauge(Metric::StoreLiveBytes),
            has_large_quarantine,
        )
    });
    status.intake.iter().for_each(|log| found.check_intake(log));
    if unanswered.readiness > 0 && unanswered.status == 0 {
        found.error(
            Code::CoreUnavailable,
            &format!(
                "Cores that did not answer the readiness check in time: {}.",
                unanswered.readiness
            ),
            SLOW_CORE_STEP,
        );
    }
    if !status.ready
        && unanswered.readiness == 0
        && found
            .0
            .iter()
            .all(|problem| problem.severity != Severity::Error)
    {
        found.error(
            Code::NotReady,
            "The node is not ready to receive hooks.",
            "Check the node's log. It may be starting, stopping, or waiting for a backup or the intake log.",
        );
    }
    if let silent_cores @ 1.. = unanswered.status {
        found.error(
            Code::CoreUnavailable,
            &format!("Cores that do not respond and are missing from the counts: {silent_cores}."),
            SLOW_CORE_STEP,
        );
    }
    status
        .backup
        .iter()
        .for_each(|backup| found.check_backup(backup));
    found.check_blocked(status);
    found.check_gauges(status, gauge);
    found.0
}

pub(super) fn of_sink(status: &Status, sink: &SinkStatus) -> Vec<Problem> {
    let mut found = Problems::default();
    match status.mode == Mode::None {
        true => found.check_direct_sink(sink, status.now),
        false => found.check_sink(sink, status.now),
    }
    found.0.extend(consumers::problems(sink, status.now));
    found.0
}

/// Returns the problem of a pull sink on a node without `pull.port`. Call it only on such a node. The sink can
/// exist there because another node has created its managed source.
pub(super) fn without_pull_port(sink: &SinkStatus) -> Option<Problem> {
    (sink.kind.as_deref() == Some("pull")).then(|| {
        Problem::new(
            Severity::error_if(sink.waiting > 0),
            Code::SinkWithoutPullPort,
            Subject::sink(sink.names()),
            format!(
                "Sink {} cannot be pulled from this node, which has no pull.port. Waiting hooks: {}.",
                sink.names().full_name(),
                sink.waiting
            ),
            "Set pull.port on this node and restart it.",
        )
    })
}

impl Problems {
    fn error(&mut self, code: Code, message: &str, advice: impl Into<Advice>) {
        self.add(Severity::Error, code, message, advice);
    }

    fn warning(&mut self, code: Code, message: &str, advice: impl Into<Advice>) {
        self.add(Severity::Warning, code, message, advice);
    }

    fn add(&mut self, severity: Severity, code: Code, message: &str, advice: impl Into<Advice>) {
        self.0
            .push(Problem::new(severity, code, Subject::Node, message, advice));
    }

    fn check_store(
        &mut self,
        store: &StoreStatus,
        limit: Limit,
        live_bytes: u64,
        has_large_quarantine: bool,
    ) {
        let free_space = match has_large_quarantine {
            true => Advice::because("The quarantine takes much of the store.")
                .run("List its hooks", "ankusa quarantine list")
                .step("Release them. Purge only those that are not genuine."),
            false => "Enlarge the volume, or fix failing sinks and replay their dead letters. Delete no file in the data directory.".into(),
        };
        let (free, min_free) = (store.free_bytes, store.min_free_bytes);
        let usable = free.saturating_sub(min_free);
        // The warning at 80 % applies only if live hooks take a good part of the store. After a backlog has drained,
        // the store consists mostly of empty WAL files that will be reused, so its size does not show that space is
        // running out.
        let is_filled = live_bytes >= store.disk_bytes / 4;
        match store.state.known() {
            Some(StoreState::Full) => {
                let (cause, advice) = match limit {
                    Limit::Disk => ("the disk is full", free_space),
                    Limit::Memory => ("the memory is full", FREE_MEMORY.into()),
                    Limit::Hooks => ("wal.max_live_hooks is reached", FREE_HOOKS.into()),
                };
                self.error(
                    Code::StoreFull,
                    &format!("Hooks are refused: {cause}."),
                    advice,
                );
            }
            Some(StoreState::Up) if free > 0 && free / 2 < min_free => self.warning(
                Code::DiskLow,
                "Free disk space is below twice wal.min_free_bytes.",
                free_space,
            ),
            Some(StoreState::Up) if free > 0 && is_filled && store.disk_bytes / 4 >= usable => {
                let message = format!(
                    "The store has taken 80 % or more of the disk space that it can use. \
                     After another {}, hooks are refused.",
                    size(usable)
                );
                self.warning(Code::DiskLow, &message, free_space);
            }
            Some(StoreState::Up) => {}
            _ => self.error(
                Code::StoreUnavailable,
                &format!("The store is {}.", store.state),
                "Check the node's log and the kernel log for disk errors.",
            ),
        }
    }

    fn check_intake(&mut self, intake: &IntakeStatus) {
        if let Some(reason) = intake.reason.as_ref().filter(|_| intake.accepts_hooks) {
            self.error(
                Code::IntakeUnavailable,
                &format!("The node is not ready, but still accepts hooks ({reason})."),
                Advice::because("A load balancer sends no hooks to a node that is not ready.")
                    .run("Check the intake log", "ankusa doctor")
                    .step("Correct the setting before you restart the node, which cannot start until then."),
            );
        } else if let Some(state @ (LogState::Down | LogState::Recovering)) = intake.state.known() {
            let reason = intake
                .reason
                .as_ref()
                .map(|reason| format!(" ({reason})"))
                .unwrap_or_default();
            // An `obstacle` means that the log does not match this store, for example because it has deleted records
            // that the store has not read. The brokers are then not at fault, and the reason begins with an error code.
            let advice = if intake.obstacle.is_some() {
                "Follow the message. docs/operate/host-loss.md explains its error code.".into()
            } else {
                Advice::new()
                    .run("Check the intake log", "ankusa doctor")
                    .step("Do not restart the node during an outage: it recovers by itself, but cannot start without the log.")
                    .step("If doctor passes and the log stays down, as after a change of its password, restart the node.")
            };
            let place = intake
                .service
                .as_ref()
                .map_or(String::new(), |name| format!(" on {name}"));
            self.error(
                Code::IntakeUnavailable,
                &format!("Hooks are refused: the intake log{place} is {state}{reason}."),
                advice,
            );
        }
        if let stuck @ 1.. = intake.stuck {
            self.error(
                Code::IntakeStuck,
                &format!("Hooks whose commit cannot be completed: {stuck}."),
                "Check the node's log for the failing write or publish.",
            );
        }
    }

    fn check_backup(&mut self, backup: &BackupStatus) {
        let advice = Advice::new()
            .run("Check the backup stores", "ankusa doctor")
            .run("Then take a backup", "ankusa backup now");
        if backup.state == BackupState::Stale {
            self.error(
                Code::BackupStale,
                "The newest backup is older than backup.max_age_ms.",
                advice.clone(),
            );
        }
        if let Some(error) = &backup.error {
            let severity = Severity::error_if(backup.state != BackupState::Fresh);
            self.add(
                severity,
                Code::BackupFailed,
                &format!("The last backup failed: {error}"),
                advice,
            );
        }
    }

    fn check_blocked(&mut self, status: &Status) {
        for TenantAtQuota { tenant, key, limit } in &status.tenants_at_quota {
            self.0.push(Problem::error(
                Code::TenantAtQuota,
                Subject::Tenant(tenant.clone()),
                format!("Hooks are refused: tenant {tenant} is at its {key} ({limit})."),
                "Raise the limit, fix the tenant's sinks, or replay its dead letters.",
            ));
        }
        for (id, error) in &status.blocked_replays {
            self.0.push(Problem::warning(
                Code::ReplayBlocked,
                Subject::Replay(id.clone()),
                format!("Replay {id} is blocked: {error}."),
                Advice::new().run(
                    "The node keeps retrying it. Check its state",
                    format!("ankusa replay show {id}"),
                ),
            ));
        }
        if let Some(error) = &status.archive_error {
            self.error(
                Code::ArchiveFailing,
                &format!("Writes to the archive fail, so hooks stay in the WAL: {error}"),
                "Check that archive.store is reachable and writable. The node keeps retrying.",
            );
        }
    }

    fn check_gauges(&mut self, status: &Status, gauge: impl Fn(Metric) -> u64) {
        let now_s = status.now / 1000;
        if gauge(Metric::DedupeFleetDown) > 0 {
            self.error(
                Code::FleetDedupeDown,
                "Redis is unavailable. Hooks with a new dedupe key are refused with 503, unless their source has dedupe.on_fleet_down: node.",
                Advice::check("Redis"),
            );
        }
        if gauge(Metric::ConfigReloadFailed) > 0 {
            self.warning(
                Code::ReloadFailed,
                "The last reload failed. The previous configuration is in effect.",
                Advice::new()
                    .run("Find the error", "ankusa check-config")
                    .run("Fix the file and reload", "ankusa reload"),
            );
        }
        if let age_ms @ BACKLOG_AGE_MS.. = gauge(Metric::OldestUndeliveredAge) {
            let failing = status
                .sinks
                .iter()
                .filter(|sink| sink.waiting > 0 && sink.failure.last_failure.is_some());
            let until_ms = failing.map(|sink| sink.retried_until).min().flatten();
            self.warning(
                Code::BacklogOld,
                &format!(
                    "The oldest undelivered hook is {} minutes old.{}",
                    age_ms / 60_000,
                    backlog_text(status.queue.waiting, until_ms)
                ),
                Advice::new().run("See what the hooks wait for", "ankusa hook waiting"),
            );
        }
        if let age_ms @ BACKLOG_AGE_MS.. = gauge(Metric::ArchiveOldestPending) {
            self.warning(
                Code::ArchiveBehind,
                &format!("The archive is {} minutes behind.", age_ms / 60_000),
                Advice::check("the archive store"),
            );
        }
        for (metric, name, owner) in [
            (Metric::IngestCertificateEnd, "ingest", "ingest port"),
            (Metric::IntakeCertificateEnd, "intake", "intake client"),
        ] {
            let advice = "Replace the certificate files.";
            match gauge(metric) {
                0 => {}
                end_s if end_s <= now_s => self.0.push(Problem::error(
                    Code::CertificateExpired,
                    Subject::Certificate(name.into()),
                    format!("The certificate of the {owner} has expired."),
                    advice,
                )),
                end_s if end_s < now_s + CERTIFICATE_WARNING_S => self.0.push(Problem::warning(
                    Code::CertificateExpiring,
                    Subject::Certificate(name.into()),
                    format!("The certificate of the {owner} expires within 14 days."),
                    advice,
                )),
                _ => {}
            }
        }
    }

    /// Reports a recent failure of a sink on a node without a WAL. Such a sink has no circuit breaker, and each
    /// failure refuses a hook.
    fn check_direct_sink(&mut self, view: &SinkStatus, now_ms: u64) {
        if let Some(cause) = last_cause(view)
            && now_ms < view.failure.last_failure_at.unwrap_or(0) + RECENT_FAILURE_MS
        {
            let sink = view.names().full_name();
            let message =
                format!("Sink {sink} failed in the last minute ({cause}), so hooks were refused.");
            self.0.push(Problem::error(
                Code::SinkFailing,
                Subject::sink(view.names()),
                message,
                Advice::check("the sink"),
            ));
        }
    }

    fn check_sink(&mut self, view: &SinkStatus, now_ms: u64) {
        let sink = view.names().full_name();
        let options = view.names().name_options();
        if let Some(address) = &view.forbidden_broker {
            self.0.push(Problem::error(
                Code::SinkForbidden,
                Subject::sink(view.names()),
                format!("Sink {sink} cannot publish: {address} is not in egress.brokers."),
                "Add the address to egress.brokers and reload, or change the source.",
            ));
        } else if view.paused {
            self.0.push(Problem::warning(
                Code::SinkPaused,
                Subject::sink(view.names()),
                match view.waiting {
                    0 => format!("Sink {sink} is paused."),
                    waiting => format!("Sink {sink} is paused. Waiting hooks: {waiting}."),
                },
                Advice::new().run("Resume it", format!("ankusa sink resume {options}")),
            ));
        } else if view.breaker != SinkBreaker::Closed && view.kind.is_some() {
            let cause = last_cause(view).unwrap_or("cause unknown");
            let response = remedy::last_response(view);
            self.0.push(Problem::new(
                // This is only a warning if the sink has no waiting hooks or failed deliveries. Only a successful
                // delivery closes the circuit breaker, so the consumer may have recovered unnoticed.
                Severity::error_if(view.waiting + view.dead > view.mismatches),
                Code::SinkFailing,
                Subject::sink(view.names()),
                format!(
                    "Sink {sink} is failing ({cause}).{response}{}",
                    backlog_of(view)
                ),
                remedy::advice(view),
            ));
        } else if waits_for_token(view, now_ms) {
            let cause = last_cause(view).unwrap_or("cause unknown");
            self.0.push(Problem::error(
                Code::SinkWithoutToken,
                Subject::sink(view.names()),
                format!(
                    "Sink {sink} has no valid token ({cause}).{}",
                    backlog_of(view)
                ),
                "Check the sink's auth settings, and the token endpoint or file. Hooks wait until then.",
            ));
        }
        let pause_ms = view.retry_after_until.unwrap_or(0).saturating_sub(now_ms);
        if pause_ms >= LONG_PAUSE_MS && !view.paused {
            self.0.push(Problem::warning(
                Code::SinkRetryAfter,
                Subject::sink(view.names()),
                format!(
                    "Sink {sink} has asked for a pause with Retry-After, which ends in {}.{}",
                    duration(pause_ms),
                    backlog_of(view)
                ),
                Advice::new().run(
                    "If that is too long, set the sink's max_retry_after_ms, reload, and retry",
                    format!("ankusa sink retry {options}"),
                ),
            ));
        }
        // Leave out the *mismatches*, the dead letters that had the dedupe key of another hook but different
        // content. They have their own problem, because they have not failed, and an ordinary replay skips them.
        if let dead @ 1.. = view.dead - view.mismatches {
            let mut advice = Advice::new()
                .run("See why they failed", format!("ankusa dlq list {options}"))
                .run(
                    "After the repair, replay them by cause",
                    "ankusa dlq causes",
                );
            if view.kind.is_none() {
                advice = Advice::because("The sink is not configured.")
                    .then(advice)
                    .then(backlog::replay_step(view.names()))
                    .step("If its tenant was changed, configure the source in its old tenant again and replay.");
            }
            self.0.push(
                Problem::warning(
                    Code::DeadLetters,
                    Subject::sink(view.names()),
                    format!("Dead letters of sink {sink}: {dead}."),
                    advice,
                )
                .with_count(dead),
            );
        }
    }
}

fn backlog_of(sink: &SinkStatus) -> String {
    backlog_text(sink.waiting, sink.retried_until)
}

/// Sentences to append to a message: how many hooks wait, and what becomes of them.
fn backlog_text(waiting: u64, retried_until_ms: Option<u64>) -> String {
    let until = retried_until_ms.map_or_else(
        || "their attempts run out".into(),
        |ms| format!("at least {}", time(ms)),
    );
    match waiting {
        0 => String::new(),
        _ => format!(
            " Waiting hooks: {waiting}. They are stored, retried until {until}, and then kept as dead letters."
        ),
    }
}

/// Whether hooks wait because the sink has no valid access token. That does not open the circuit breaker, but the
/// failure is recorded again at least every 20 seconds, so a recent one shows it.
fn waits_for_token(sink: &SinkStatus, now_ms: u64) -> bool {
    let failure = &sink.failure;
    let is_recent = |at_ms| now_ms.saturating_sub(at_ms) < 30_000;
    sink.waiting > 0
        && failure.cause == Some(AttemptCause::Token)
        && failure.last_failure_at.is_some_and(is_recent)
}

fn last_cause(sink: &SinkStatus) -> Option<&str> {
    let failure = &sink.failure;
    failure
        .last_error
        .as_deref()
        .or(failure.last_failure.as_deref())
}

#[cfg(test)]
mod tests {
    use ankusa_problems::Severity::Error;
    use ankusa_problems::Severity::Warning;
    use serde_json::{Value, json};

    use super::*;

    fn find(status: &Status, silent_cores: usize, gauge: impl Fn(Metric) -> u64) -> Vec<Problem> {
        let unanswered = Unanswered {
            status: silent_cores,
            readiness: 0,
        };
        let mut found = super::find(status, unanswered, Limit::Disk, gauge);
        found.extend(status.sinks.iter().flat_map(|sink| of_sink(status, sink)));
        found
    }

    /// The status of a ready node, with `members` changed.
    fn status_with(members: &Value) -> Status {
        let mut status = crate::status::pinned::status(members.clone());
        status.ready = members["ready"] != false;
        status
    }

    #[test]
    fn a_redis_outage_mentions_refused_hooks() {
        let found = find(&status_with(&json!({})), 0, |metric| {
            matches!(metric, Metric::DedupeFleetDown).into()
        });
        assert!(found[0].message.contains("refused with 503"));
    }

    #[test]
    fn a_refused_recovery_is_not_attributed_to_the_brokers() {
        for (reason, names_brokers) in [
            ("intake_truncated: this store needs position 3", false),
            ("the intake log: no broker answers", true),
        ] {
            let status = json!({ "intake": { "state": "down", "reason": reason } });
            let advice = &find(&status_with(&status), 0, |_| 0)[0].advice.to_string();
            assert_eq!(
                advice.contains("Check the intake log"),
                names_brokers,
                "{reason}"
            );
        }
    }

    #[test]
    fn a_sink_problem_gives_its_cause_and_a_long_pause_is_shown() {
        let sink = json!({ "type": "http", "breaker": "open", "last_failure": "redirect:302",
            "last_response": "https://a.example/login", "retry_after_until": 1_200_000 });
        let found = find(&status_with(&json!({ "sinks": [sink] })), 0, |_| 0);
        assert!(
            found[0]
                .message
                .ends_with("It redirects to \"https://a.example/login\".")
        );
        assert!(found[0].advice.to_string().contains("--reveal"));
        assert!(
            found[1].message.contains("Retry-After, which ends in 20"),
            "{found:?}"
        );
    }

    #[test]
    fn only_a_message_quotes_an_event_type() {
        let types = ["@everyone"];
        let sink = json!({ "type": "http", "breaker": "closed", "last_failure": "status:400", "waiting": 1,
            "failing_event_types": types, "unused_event_types": types, "partly_accepted_event_types": types });
        let found = &find(&status_with(&json!({ "sinks": [sink] })), 0, |_| 0)[0];
        assert!(
            found.message.contains('@') && !found.advice.to_string().contains('@'),
            "{found:?}"
        );
    }

    #[test]
    fn a_missed_reply_is_not_hidden_by_a_later_checkout() {
        for (now_ms, text) in [(600_000, "reply of sink"), (1_000_000, "Nothing is lost")] {
            let missed =
                json!({ "count": 2, "checkouts": 1, "last_reply_at": 0, "last_at": 500_000 });
            let status = json!({ "now": now_ms, "sinks": [{ "missed_replies": missed }] });
            assert!(
                find(&status_with(&status), 0, |_| 0)[0]
                    .message
                    .contains(text)
            );
        }
    }

    #[test]
    fn a_full_store_names_the_quarantine_if_that_takes_the_space() {
        let status = status_with(&json!({ "store": { "state": "full" } }));
        for (quarantined, is_named) in [(1, false), (90, true)] {
            let found = find(&status, 0, |metric| match metric {
                Metric::QuarantineBytes => quarantined,
                Metric::StoreLiveBytes => 100,
                _ => 0,
            });
            assert_eq!(found[0].advice.to_string().contains("quarantine"), is_named);
        }
    }

    #[test]
    fn the_disk_warning_appears_at_80_percent_unless_the_segments_are_spare() {
        for (free, live, warns) in [(211, 700, false), (210, 700, true), (210, 0, false)] {
            let store = json!({ "state": "up", "disk_bytes": 800, "free_bytes": free, "min_free_bytes": 10 });
            let found = find(
                &status_with(&json!({ "store": store })),
                0,
                |metric| match metric {
                    Metric::StoreLiveBytes => live,
                    _ => 0,
                },
            );
            assert_eq!(
                found.iter().any(|problem| problem.code == Code::DiskLow),
                warns,
                "{free} {live}"
            );
        }
    }

    #[test]
    fn a_late_core_is_not_a_fault_of_the_store() {
        let view = status_with(&json!({ "ready": false, "store": { "state": "down" } }));
        for (status, readiness, expected) in [
            (0, 1, &[Code::CoreUnavailable][..]),
            (1, 1, &[Code::CoreUnavailable]),
            (1, 0, &[Code::StoreUnavailable, Code::CoreUnavailable]),
        ] {
            let found = super::find(&view, Unanswered { status, readiness }, Limit::Disk, |_| 0);
            assert_eq!(Vec::from_iter(found.iter().map(|own| own.code)), expected);
        }
    }

    #[test]
    fn each_fault_is_reported_once_with_its_severity() {
        let sink = |paused| json!({ "sinks": [{ "type": "http", "breaker": "open", "paused": paused, "waiting": 1 }] });
        for (status, code, severity) in [
            (json!({ "ready": false }), Code::NotReady, Error),
            (
                json!({ "ready": false, "store": { "state": "full" } }),
                Code::StoreFull,
                Error,
            ),
            (
                json!({ "store": { "state": "stalled" } }),
                Code::StoreUnavailable,
                Error,
            ),
            (
                json!({ "store": { "state": "up", "free_bytes": 15, "min_free_bytes": 10 } }),
                Code::DiskLow,
                Warning,
            ),
            (
                json!({ "ready": false, "intake": { "state": "down" } }),
                Code::IntakeUnavailable,
                Error,
            ),
            (
                json!({ "backup": { "state": "stale" } }),
                Code::BackupStale,
                Error,
            ),
            (
                json!({ "backup": { "state": "none", "error": "x" } }),
                Code::BackupFailed,
                Error,
            ),
            (
                json!({ "backup": { "state": "fresh", "error": "x" } }),
                Code::BackupFailed,
                Warning,
            ),
            (sink(false), Code::SinkFailing, Error),
            (
                json!({ "sinks": [{ "type": "http", "breaker": "open" }] }),
                Code::SinkFailing,
                Warning,
            ),
            (sink(true), Code::SinkPaused, Warning),
        ] {
            let found: Vec<_> = find(&status_with(&status), 0, |_| 0)
                .into_iter()
                .map(|p| (p.code, p.severity))
                .collect();
            assert_eq!(found, [(code, severity)], "{status}");
        }
    }
}
