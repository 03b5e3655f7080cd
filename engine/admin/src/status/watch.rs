//! Computes the status periodically, for problem notifications and for the problem and tenant metrics.
//!
//! The status is computed only while someone uses the result: a lifecycle sink takes problem notifications, or
//! `/metrics` was recently scraped. Runs on the admin core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::rc::Rc;
use std::time::Duration;

use ankusa_api as api;
use ankusa_config::access::Role;
use ankusa_health::notifications::{self, Notice, Notices, Notifier};
use ankusa_problems::{Code, Effect, Listed, Problem, Severity, Subject};
use ankusa_runtime::metrics::{STATUS_FAMILIES, TENANT_SERIES_MAX};
use ankusa_wal::{Host, TaskClass};
use serde_json::json;

use crate::Admin;
use crate::access::Principal;

const INTERVAL_MS_MIN: u64 = 200;
const INTERVAL_MS_MAX: u64 = 5000;
/// If no sink takes notifications, the status is computed only until this long after the last scrape of `/metrics`.
const SCRAPE_AGE_US_MAX: u64 = 600_000_000;

#[derive(Default)]
pub(crate) struct Watch {
    pub(super) notifier: Rc<Notifier>,
    /// When a check last found the node ready.
    pub(super) ready_ms: Cell<u64>,
    scraped_us: Cell<Option<u64>>,
    /// The problem and tenant metrics of the last check, in Prometheus text format.
    metrics: RefCell<String>,
}

impl Watch {
    pub(crate) fn start(admin: &Rc<Admin>) {
        let services = admin.services.clone();
        admin.watch.notifier.start(
            &admin.core,
            Box::new(move |core, sink| {
                super::notifications::of_peers(core, services.clone(), sink)
            }),
        );
        admin
            .core
            .host()
            .start(TaskClass::Dispatch, run(Rc::clone(admin)));
    }

    /// Appends the metrics of the last check, and keeps the checks running.
    pub(crate) fn scrape(&self, now_us: u64, out: &mut String) {
        self.scraped_us.set(Some(now_us));
        out.push_str(&self.metrics.borrow());
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.notifier.failures().into_iter().map(|(sink, error)| {
            Problem::warning(
                Code::NotificationFailing,
                Subject::LifecycleSink(sink.clone()),
                format!("Lifecycle sink {sink} does not take problem notifications ({error})."),
                "Check its URL and transform in lifecycle.sinks. The node keeps retrying.",
            )
        })
    }
}

async fn run(admin: Rc<Admin>) {
    let (core, watch) = (&admin.core, &admin.watch);
    // Compute the status as a viewer, so that notifications do not quote the responses of sinks.
    let viewer = Principal::unlimited("system", Role::Viewer);
    let mut current = Notices::new();
    loop {
        let interval_ms = core.config().lifecycle.problem_delay_ms / 4;
        core.host()
            .sleep(Duration::from_millis(
                interval_ms.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX),
            ))
            .await;
        if core.is_stopping() || admin.services.health.is_draining(core) {
            return;
        }
        let is_scraped = watch
            .scraped_us
            .get()
            .is_some_and(|at_us| core.host().mono_us() < at_us + SCRAPE_AGE_US_MAX);
        if !is_scraped && notifications::subscribed(&core.config()).next().is_none() {
            watch.metrics.take();
            continue;
        }
        let (status, problems, backlogs) = super::gather(&admin, &viewer).await;
        watch
            .metrics
            .replace(metrics(&problems, backlogs, &admin.traffic.tenant_totals()));
        // If a core does not respond, its problems are unknown. Keep the previous ones, so that they are not
        // reported as cleared.
        if problems
            .iter()
            .all(|listed| listed.problem.code != Code::CoreUnavailable)
        {
            current.clear();
        }
        for listed in super::senders::for_notification(problems) {
            if listed.problem.code != Code::NotificationFailing {
                current.insert(listed.problem.id(), notice(&status.instance, listed));
            }
            ankusa_routing::yield_if_due(core.host()).await;
        }
        watch.notifier.observe(core, &current);
    }
}

pub(super) fn notice(node: &str, listed: Listed) -> Notice {
    let (count, members) = (listed.problem.count, listed.problem.members.clone());
    let is_harmless = listed.problem.code.effect() == Effect::Harmless;
    let server = listed.problem.server.clone();
    let is_muted = listed.acknowledged_until.is_some() || listed.problem.may_be_repaired;
    let problem = api::Problem::from(listed);
    Notice {
        count,
        members,
        is_error: problem.severity == Severity::Error,
        is_muted,
        is_harmless,
        server,
        named: BTreeMap::new(),
        is_skipped: false,
        data: json!({
            "node": node, "id": problem.id, "code": problem.code, "scope": problem.scope,
            "severity": problem.severity, "message": problem.message, "next_step": problem.next_step,
            "subject": problem.subject, "loss": problem.loss, "summary": problem.message,
            "follows": problem.follows, "redundant": problem.redundant, "advice": problem.advice.for_chat(),
        }),
    }
}

/// Renders the problem and tenant metrics in Prometheus text format. Codes and the names of tenants need no escaping.
fn metrics(
    problems: &[Listed],
    backlogs: super::TenantCounts,
    requests: &super::TenantCounts,
) -> String {
    let count = |is_acknowledged: bool| {
        let mut counts = BTreeMap::<_, u64>::new();
        for Listed {
            problem,
            acknowledged_until,
        } in problems
        {
            if acknowledged_until.is_some() == is_acknowledged {
                *counts
                    .entry((problem.code.word(), problem.severity))
                    .or_default() += 1;
            }
        }
        let labels = |code, severity| format!("code=\"{code}\",severity={}", json!(severity));
        BTreeMap::from_iter(
            counts
                .into_iter()
                .map(|((code, severity), count)| (labels(code, severity), count)),
        )
    };
    let idle = requests
        .keys()
        .filter(|tenant| !backlogs.contains_key(*tenant));
    let mut queues: Vec<_> = backlogs
        .iter()
        .chain(idle.map(|tenant| (tenant, &[0; 2])))
        .collect();
    queues.sort_by_key(|(_, [waiting, dead])| std::cmp::Reverse(waiting + dead));
    queues.truncate(TENANT_SERIES_MAX);
    let requests = Vec::from_iter(requests);
    let column = |rows: &[(&String, &[u64; 2])], at: usize| {
        rows.iter()
            .map(|(tenant, row)| (format!("tenant=\"{tenant}\""), row[at]))
            .collect()
    };
    let series = [
        count(false),
        count(true),
        column(&queues, 0),
        column(&queues, 1),
        column(&requests, 0),
        column(&requests, 1),
    ];
    let mut out = String::new();
    for ((name, kind, help), series) in STATUS_FAMILIES.into_iter().zip(series) {
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in series {
            let _ = writeln!(out, "{name}{{{labels}}} {value}");
        }
    }
    out
}
