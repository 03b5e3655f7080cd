//! `GET /v1/status`: the health of the node in one response. It always returns 200, and its cost
//! does not depend on the number of stored hooks. Runs on the admin core.
//!
//! The response has two parts. The *view* has the figures, which this file collects from every core. A *problem* is a
//! condition that needs an operator, with a code, a subject and a next step. `checks.rs` derives the problems from the
//! view, and most other modules here hold the checks of one subject.

mod acknowledged;
mod archive;
mod backfill;
mod batches;
mod blocked;
mod capacity;
mod checks;
mod circumstances;
mod closed;
mod counts;
mod credentials;
mod drops;
mod expressions;
mod filters;
pub(super) mod findings;
mod fleet;
mod groups;
mod guessable_keys;
mod history;
mod host_loss;
mod intake;
mod loss;
mod mismatches;
mod missed;
mod near_misses;
pub(super) mod notifications;
#[cfg(test)]
mod pinned;
mod problems;
mod quarantine;
mod restart;
mod risk;
mod senders;
mod sinks;
mod slow_backup;
mod tenant;
mod traffic;
mod watch;
mod wrong_secret;

pub(super) use acknowledged::acknowledge;
pub(super) use watch::Watch;

use std::collections::BTreeMap;
use std::time::Duration;

use ankusa_api::{AckLatency, BackupStatus, Counters, IntakeStatus, Status, StoreStatus};
use ankusa_backup::Backups;
use ankusa_config::WalType;
use ankusa_cores::log::Intake;
use ankusa_cores::{Core, ask};
use ankusa_delivery::dispatch::GroupStatus;
use ankusa_health::readiness;
use ankusa_jobs::drops as stored_drops;
use ankusa_problems::{Listed, Problem, Scope};
use ankusa_quarantine::by_source;
use ankusa_runtime::metrics::recent::{self, RecentLatency};
use ankusa_runtime::metrics::{DeliveryResult, Metric, RefusedReason, Registry, SourceRefusal};
use ankusa_runtime::names::SinkId;
use ankusa_wal::Host;
use hdrhistogram::Histogram;

use super::Admin;
use super::access::Principal;
use super::reply::{self, Reply};
use crate::Services;

const CORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most problems, and the most tenants at their quota, in a response.
pub(super) const PROBLEMS_MAX: usize = 200;
const TENANTS_MAX: usize = 20;

/// Two counts for each tenant: the waiting and the dead deliveries, or the accepted and the refused requests.
type TenantCounts = BTreeMap<String, [u64; 2]>;

struct CoreReport {
    hooks: u64,
    evicted: Option<ankusa_wal::HookId>,
    acks: Histogram<u64>,
    archive_error: Option<String>,
    active: Vec<(SinkId, sinks::SinkRow)>,
    replays: Vec<(String, String)>,
    groups: Vec<GroupStatus>,
    problems: Vec<Problem>,
    drops: Vec<(stored_drops::Cause, stored_drops::Dropped)>,
    quarantined: Vec<by_source::Quarantined>,
}

pub(super) async fn show(admin: &Admin, who: &Principal) -> Reply {
    let (mut view, problems, _) = gather(admin, who).await;
    let failures = || problems.iter().filter(|listed| listed.is_failure());
    view.healthy = failures().next().is_none();
    view.node_healthy = failures().all(|listed| listed.problem.code.scope() != Scope::Node);
    view.problems_total = problems.len();
    view.problems = problems
        .into_iter()
        .take(PROBLEMS_MAX)
        .map(Into::into)
        .collect();
    view.sinks.truncate(sinks::SINKS_MAX);
    view.tenants_at_quota.truncate(TENANTS_MAX);
    reply::ok(&view)
}

/// Collects what `who` may see. Returns the status view, in which the problems and the `healthy` flags are not filled
/// in yet, the full list of problems, and the backlog of each tenant.
async fn gather(admin: &Admin, who: &Principal) -> (Status, Vec<Listed>, TenantCounts) {
    let core = &admin.core;
    let services = admin.services.clone();
    let reports = ask::every_core(core, CORE_TIMEOUT, move |core| {
        let services = services.clone();
        Box::pin(async move {
            let acks = core.observer().acks.borrow().snapshot();
            let archive_error = services.events.archive().upload_error(&core);
            CoreReport {
                hooks: stored_hooks(&core),
                acks,
                archive_error,
                evicted: core.claims().oldest_and_evicted().1,
                active: sinks::active(&core).await,
                replays: blocked::replays(&core),
                groups: groups::of_core(&core),
                problems: counts::problems(&core),
                drops: stored_drops::of_core(&core),
                quarantined: by_source::estimate(core).await,
            }
        })
    });
    let (ready, reports, host_loss, mut traffic) = futures_util::future::join4(
        readiness::check(core, &admin.services.health, false),
        reports,
        host_loss::Report::gather(core, &admin.services),
        admin.traffic.report(),
    )
    .await;
    traffic
        .sources
        .retain(|source| who.sees(&source.name.tenant));
    if !who.sees_owner(None) {
        traffic.unserved = Default::default();
    }
    let prefix = format!("{}/", core.config().http.prefix.trim_end_matches('/'));
    traffic.unknown_paths.retain(|unknown| {
        let below = unknown.path.strip_prefix(&prefix);
        who.sees_owner(below.and_then(|below| below.split('/').next()))
    });
    let mut inputs = checks::Inputs {
        silent_cores: reports.iter().filter(|report| report.is_err()).count(),
        late_cores: ready.late_cores(),
        traffic,
        ..checks::Inputs::default()
    };
    let hooks: Option<u64> = reports
        .iter()
        .map(|report| report.as_ref().ok().map(|report| report.hooks))
        .sum();
    let (mut acks, mut active, mut quarantined) = (Vec::new(), Vec::new(), Vec::new());
    let (mut replays, mut archive_error) = (BTreeMap::new(), None);
    let mut sink_groups = Vec::new();
    for report in reports.into_iter().flatten() {
        acks.push(report.acks);
        inputs.evicted = inputs.evicted.max(report.evicted);
        inputs.drops.extend(report.drops);
        active.extend(report.active);
        quarantined.push(report.quarantined);
        replays.extend(report.replays);
        archive_error = archive_error.or(report.archive_error);
        inputs.of_cores.extend(report.problems);
        sink_groups.extend(report.groups);
    }
    inputs.of_cores.extend(groups::of_sinks(sink_groups));
    active.retain(|(name, _)| who.sees(&name.tenant));
    inputs.quarantined = by_source::sum(quarantined);
    let config = core.config();
    let registry = core.registry();
    let gauge = |metric| registry.total(metric, 0);

    let mut queue = sinks::totals(&active);
    queue.quarantined = gauge(Metric::QuarantineHooks);
    queue.oldest_age_ms = gauge(Metric::OldestUndeliveredAge);
    let backlogs = sinks::by_tenant(core.host(), &active).await;
    let tenants_at_quota = blocked::tenants(core, &active).await;
    let (sinks_total, sinks) =
        sinks::views(core.host(), &config, active, queue.oldest_age_ms, who).await;
    let store = (config.wal.kind != WalType::None).then(|| StoreStatus {
        state: ready.store.into(),
        // If a core has not answered, use the gauge. It is updated only periodically, but includes that core.
        hooks: hooks.unwrap_or_else(|| gauge(Metric::StoreHooks)),
        disk_bytes: gauge(Metric::StoreDiskBytes),
        free_bytes: gauge(Metric::StoreFreeBytes),
        min_free_bytes: gauge(Metric::StoreMinFreeBytes),
        archive_bytes: archive::usage(&admin.services).map(|usage| usage.archive_bytes),
    });
    let now_ms = core.host().wall_ms();
    let placement = risk::placement(&admin.services);
    let (mode, promise) = risk::promise(&config, &placement);
    let pending = &config.runtime.pending_restart;
    let mut view = Status {
        instance: config.node.name.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        tenants: who.tenants.clone(),
        mode: mode.into(),
        io_backend: admin.services.backend.name().into(),
        wal_sync: config.has_wal().then(|| config.wal.sync.name().into()),
        build_notice: ankusa_runtime::build::notice().map(Into::into),
        now: now_ms,
        started_at: admin.started_at_ms,
        ready: ready.is_ready,
        promise,
        restart_needed: pending.keys.clone(),
        replacement_unsafe: pending.unsafe_keys.clone(),
        counters: counters(registry),
        refusals: traffic::view(&inputs.traffic),
        ack_latency: latency(&recent::merge(&acks)),
        store,
        intake: core.intake().map(|intake| &**intake).map(intake),
        backup: admin
            .services
            .backups
            .is_on()
            .then(|| backup(core, &admin.services, now_ms)),
        history: history::view(&admin.services),
        has_archive: config.archive.store.is_some(),
        queue,
        tenants_at_quota,
        blocked_replays: replays,
        archive_error,
        sinks_total,
        sinks,
        ..Status::default()
    };
    host_loss.add_to(&mut view);
    view.at_risk = risk::at_risk(&config, &placement, &view);
    if who.is_limited() {
        let own = inputs
            .quarantined
            .iter()
            .filter(|count| who.sees(&count.tenant));
        view = tenant::narrow(view, own.map(|count| count.hooks).sum());
    }
    let problems = checks::run(admin, &view, inputs).await;
    (view, problems, backlogs)
}

fn stored_hooks(core: &Core) -> u64 {
    let mut hooks = 0;
    for shard in core.shards().iter() {
        hooks += shard.store.state().counts().hooks;
    }
    hooks
}

pub(super) fn counters(registry: &Registry) -> Counters {
    use ankusa_runtime::metrics::IngestOutcome as Outcome;
    let requests = |outcome| registry.total_requests(outcome);
    let mut rejected = 0;
    let mut unavailable = registry.total_refusals(SourceRefusal::ProviderUnavailable);
    for &outcome in Outcome::ALL {
        match outcome {
            Outcome::Committed | Outcome::Duplicate | Outcome::Quarantined => {}
            Outcome::Rejected | Outcome::RateLimited | Outcome::QuarantineRateLimited => {
                rejected += requests(outcome)
            }
            _ => unavailable += requests(outcome),
        }
    }
    for &reason in RefusedReason::ALL {
        let count = registry.total(Metric::IngestRefused, reason as usize);
        match reason {
            RefusedReason::Overload
            | RefusedReason::TooManyConnections
            | RefusedReason::Starting => unavailable += count,
            _ => rejected += count,
        }
    }
    let attempts = |result| registry.total_attempts(result);
    Counters {
        accepted: requests(Outcome::Committed),
        duplicate: requests(Outcome::Duplicate),
        quarantined: requests(Outcome::Quarantined),
        rejected,
        unavailable,
        delivered: attempts(DeliveryResult::Delivered),
        failed_attempts: attempts(DeliveryResult::Retry) + attempts(DeliveryResult::Permanent),
        dead_lettered: registry.total(Metric::DispatchDeadLettered, 0),
    }
}

pub(super) fn latency(acks: &Histogram<u64>) -> AckLatency {
    let at = |quantile| (!acks.is_empty()).then(|| acks.value_at_quantile(quantile));
    AckLatency {
        window_ms: RecentLatency::WINDOW_MS,
        count: acks.len(),
        p50_us: at(0.5),
        p90_us: at(0.9),
        p99_us: at(0.99),
        p999_us: at(0.999),
        max_us: at(1.0),
    }
}

fn intake(intake: &Intake) -> IntakeStatus {
    let pending = intake.log.pending();
    IntakeStatus {
        state: intake.state().into(),
        obstacle: intake.status.obstacle(),
        service: intake.topic.service.map(String::from),
        accepts_hooks: intake.accepts_hooks(),
        reason: intake.reason(),
        breaker: intake.log.breaker().word().into(),
        topic: intake.topic.name.clone(),
        pending: pending.records,
        stuck: pending.stuck,
    }
}

/// The newest backup in any store, and the error of a store whose last run failed.
fn backup(core: &Core, services: &Services, now_ms: u64) -> BackupStatus {
    let backups = &services.backups;
    let stores = || std::iter::once(backups).chain(backups.secondary());
    let newest_ms = stores()
        .filter_map(Backups::newest)
        .map(|(_, at_ms)| at_ms)
        .max();
    let failure = stores().find_map(|store| store.runs().2.error);
    BackupStatus {
        state: backups.state(now_ms).into(),
        age_ms: newest_ms.map(|at_ms| now_ms.saturating_sub(at_ms)),
        error: failure.map(|(_, text)| text),
        delay: stores().find_map(|store| slow_backup::delay(&store.shared, core.system())),
    }
}
