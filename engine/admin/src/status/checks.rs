//! Runs every check of the status, and returns the problems that they find. Runs on the admin core.
//!
//! A *problem* is a condition that needs an operator. The responses, the metrics and the notifications all use this one
//! list, so they cannot disagree. A check reports everything that it finds, for all tenants. The `Set` that collects
//! the problems hides those that the caller may not see. The list is shortened only when a response is built.

use std::sync::Arc;

use ankusa_api::Status;
use ankusa_config::sharing::{NODE_DEDUPE, NODE_DEDUPE_STEP};
use ankusa_health::traffic::Report;
use ankusa_jobs::drops::{self, Cause, Dropped};
use ankusa_problems::{Code, Listed, Problem, Set, Subject};
use ankusa_quarantine::by_source::Quarantined;
use ankusa_ring::lock;
use ankusa_routing::yield_if_due;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::Host;

use super::{
    acknowledged, backfill, capacity, filters, fleet, history, host_loss, loss, mismatches,
    problems, quarantine, restart, risk, traffic,
};
use crate::Admin;

/// What the checks need from the cores, apart from the status view.
#[derive(Default)]
pub(super) struct Inputs {
    pub(super) silent_cores: usize,
    /// The number of cores that have not answered the readiness check, if that is the only reason why the store
    /// counts as down.
    pub(super) late_cores: usize,
    /// The newest hook whose dedupe key was evicted.
    pub(super) evicted: Option<ankusa_wal::HookId>,
    pub(super) traffic: Report,
    pub(super) drops: Vec<(Cause, Dropped)>,
    pub(super) quarantined: Vec<Quarantined>,
    /// The problems that the cores have found in their own shards.
    pub(super) of_cores: Vec<Problem>,
}

pub(super) async fn run(admin: &Admin, view: &Status, inputs: Inputs) -> Vec<Listed> {
    let (core, host, now_ms) = (&admin.core, admin.core.host(), view.now);
    let (config, registry) = (core.config(), core.registry());
    let nodes = crate::fleet::nodes::cached(core, &admin.services);
    let mut acknowledged = acknowledged::stored(core);
    acknowledged.retain(|_, until_ms| *until_ms > now_ms);
    let mut set = Set::new(view.tenants.clone(), acknowledged);

    let acme = admin.services.certificate_problem.as_ref();
    set.extend(acme.and_then(|problem| lock(&problem.0).clone()));
    set.extend(problems::find(
        view,
        problems::Unanswered {
            status: inputs.silent_cores,
            readiness: inputs.late_cores,
        },
        capacity::nearest_limit(
            &config,
            admin.services.health.memory().problem().is_some(),
            |metric| registry.total(metric, 0),
        ),
        |metric| match metric {
            // With ACME, the certificate's end is given as 0, which skips the check for its expiry. Such a certificate
            // can be short-lived, and the operator has no files to replace.
            Metric::IngestCertificateEnd if acme.is_some() => 0,
            _ => registry.total(metric, 0),
        },
    ));
    set.extend(restart::problem(view, &config));
    set.extend(admin.services.health.uptime().clock_problem());
    set.extend(host_loss::problems(view));
    set.extend(ankusa_backup::log_trim::problem(core));
    set.extend(ankusa_operations::erasure::bytes::problem(
        core,
        &admin.services.erasures,
    ));
    set.extend(admin.issuer.problem(&config));
    set.extend(super::credentials::problems(&config, now_ms));
    let fleet_state = admin.services.membership.get().map(Arc::as_ref);
    set.extend(super::guessable_keys::problem(&config, fleet_state));
    set.extend(history::problems(&admin.services));
    set.extend(loss::problems(core, &admin.services, &nodes));
    set.extend(fleet::problem(registry, now_ms));
    set.extend(fleet::lapsed_leases(registry, &config));
    // A memory problem replaces the warning about the backlog, whose advice to raise `wal.max_live_hooks` would not
    // help.
    set.extend(
        admin
            .services
            .health
            .memory()
            .problem()
            .or_else(|| capacity::backlog(view, &config)),
    );
    set.extend(super::archive::problems(&admin.services, &config, now_ms));
    set.extend(capacity::history(
        view,
        history::peak_bytes(&admin.services),
        &config,
    ));
    set.extend(capacity::dedupe(inputs.evicted, &config, now_ms));
    set.extend(
        risk::placement(&admin.services)
            .problems(&config)
            .into_iter()
            .map(|(_, problem)| problem),
    );
    if config.lacks_fleet_dedupe() {
        set.report(Problem::warning(
            Code::DedupePerNode,
            Subject::Node,
            NODE_DEDUPE,
            NODE_DEDUPE_STEP,
        ));
    }

    report_many(
        host,
        &mut set,
        inputs.quarantined.iter().map(quarantine::problem),
    )
    .await;
    let failing = inputs
        .quarantined
        .iter()
        .filter_map(|count| quarantine::failing_source(count.names(), &inputs.traffic));
    report_many(host, &mut set, failing).await;
    let of_sinks = view.sinks.iter().flat_map(|sink| {
        let found = with_order_warning(&config, sink, problems::of_sink(view, sink));
        super::wrong_secret::with_rotation(&config, sink, found)
    });
    report_many(host, &mut set, of_sinks).await;
    let forbidden = view
        .sinks
        .iter()
        .filter_map(|sink| super::closed::of_sink(&config, sink));
    report_many(host, &mut set, forbidden).await;
    if config.pull_port().is_none() {
        report_many(
            host,
            &mut set,
            view.sinks.iter().filter_map(problems::without_pull_port),
        )
        .await;
    }
    set.extend(admin.watch.problems());
    set.extend(mismatches::kept(&config, &view.sinks));
    let dropped = drops::sum(inputs.drops)
        .into_iter()
        .filter_map(|row| super::drops::problem(&config, &nodes.node, row));
    report_many(host, &mut set, dropped).await;
    filters::check(host, &config, now_ms, &mut set).await;
    set.extend(super::near_misses::problems(core, &config, now_ms).await);
    report_many(host, &mut set, traffic::problems(&inputs.traffic)).await;
    report_many(host, &mut set, inputs.of_cores).await;
    report_many(host, &mut set, crate::pull::warnings(&admin.services)).await;
    for worker in admin.backfills.workers() {
        set.extend(backfill::problems(&worker, host));
    }

    set.extend(crate::fleet::problems::find(&nodes));
    if let Some(fleet) = admin.services.membership.get() {
        set.extend(crate::fleet::problems::last_node(fleet));
        set.extend(fleet.configuration.problems());
        set.extend(ankusa_fleet::owner::problem(fleet));
    }
    set.extend(
        core.intake()
            .map(|intake| &**intake)
            .and_then(super::intake::missing_replicas),
    );
    // This check runs last, because it leaves out the periods of possibly missed events that other problems already
    // show.
    let of_gaps = super::missed::problems(admin, view, &inputs.traffic, &set).await;
    report_many(host, &mut set, of_gaps).await;
    let mut all = set.into_sorted();
    if let Some(intake) = core
        .intake()
        .map(|intake| &**intake)
        .filter(|_| view.tenants.is_none())
    {
        super::intake::explain(intake, &mut all);
    }
    super::credentials::advise(&config, &mut all);
    let mut tenants = all
        .iter()
        .filter_map(|own| own.problem.subject.owners().tenant);
    if view.has_only_default_tenant() && tenants.all(|name| name == "default") {
        for listed in &mut all {
            listed.problem.advice.omit_default_tenant();
        }
    }
    ankusa_problems::causes::link(
        &mut all,
        &super::circumstances::of(core, &admin.services, &config, view).await,
    );
    all
}

/// Adds the problems to `set`, and yields in between. Use it for a check that can find a problem in every source or
/// sink.
async fn report_many(host: &dyn Host, set: &mut Set, problems: impl IntoIterator<Item = Problem>) {
    for problem in problems {
        set.report(problem);
        yield_if_due(host).await;
    }
}

/// Extends the problems of a sink that delivers in order. The advice on its dead letters warns that a replay can break
/// the order, and a message about failing deliveries says that they hold back later hooks.
fn with_order_warning(
    config: &ankusa_config::Config,
    sink: &ankusa_api::SinkStatus,
    mut problems: Vec<Problem>,
) -> Vec<Problem> {
    if let Some(problem) = problems
        .iter_mut()
        .find(|own| own.code == Code::DeadLetters)
        && let Some(warning) = crate::replay_order::of_dead_letters(config, sink.names())
    {
        problem.advice = std::mem::take(&mut problem.advice).step(warning);
    }
    let routing = config.routing_of(sink.tenant.as_bytes(), sink.source.as_bytes());
    let is_ordered = routing.is_some_and(|routing| {
        (routing.sequence(sink.sink.as_bytes(), true)).is_some_and(|rules| rules.is_ordered)
    });
    let of_retries = problems.iter_mut().filter(|own| {
        matches!(
            own.code,
            Code::SinkRetrying | Code::SinkRejecting | Code::SinkEventTypesFailing
        )
    });
    for problem in of_retries.filter(|_| is_ordered && sink.waiting > 1) {
        problem.message += " The sink is ordered, so a hook that is retried holds back the later hooks of its group.";
    }
    problems
}
