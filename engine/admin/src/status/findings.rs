//! Lists possible losses that the counts of a report cannot show, such as an incomplete rescue. Runs on the admin core.
//!
//! A *finding* is a problem together with the best verdict that the report can still have: `Delivered`, `Pending` or
//! `Failed`. A finding with `Delivered` is only a note, unless it limits the stricter verdict of `report --strict`:
//! `holds_strict` keeps that pending, and `fails_strict` fails it. An operator's acknowledgement of a problem does not
//! change its finding.

use std::ops::Range;
use std::rc::Rc;

use ankusa_api::{Finding, FleetNode, Nodes, Verdict};
use ankusa_backup::Conflict;
use ankusa_cores::ingest::{DUPLICATES, REFUSED};
use ankusa_cores::{Core, ask};
use ankusa_fleet::Fleet;
use ankusa_health::counts::{Scope, Sum};
use ankusa_host_loss::lost_periods::MARGIN_MS;
use ankusa_jobs::drops::{self, Cause};
use ankusa_problems::{Code, Effect, Loss, Problem, Severity, Subject};
use ankusa_ring::lock;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps;
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_runtime::states::{Presence, Reported, RescueState};
use ankusa_wal::Host;
use ankusa_wal::state::tally::{HOUR_MS, WAITING};

use super::{CORE_TIMEOUT, PROBLEMS_MAX, loss, mismatches, quarantine, traffic};
use crate::Services;
use crate::access::Principal;
use crate::fleet::{nodes, problems};
use crate::reply::Refused;

fn period_ms(scope: &Scope) -> Range<u64> {
    u64::from(scope.hours.start) * HOUR_MS..u64::from(scope.hours.end) * HOUR_MS
}

/// The findings about this node and the others for the period of `scope`.
pub(crate) async fn of_nodes(
    core: &Core,
    services: &Services,
    who: &Principal,
    scope: &Scope,
) -> Vec<Finding> {
    let period = period_ms(scope);
    let mut found = Vec::from_iter(search_store(core, services).await);
    let nodes = nodes::cached(core, services);
    for (loss, problem) in loss::all(core, services, &nodes) {
        let is_unlikely = loss.after_clean_stop || (loss.only_quarantined && !loss.is_likely);
        found.push((
            if is_unlikely {
                Verdict::Delivered
            } else {
                Verdict::Failed
            },
            problem,
        ));
    }
    found.extend(problems::others(&nodes).filter_map(of_rescue));
    found.extend(of_peers(&nodes));
    found.extend(of_backups(services));
    found.extend(of_takeover(core));
    found.retain(|(_, problem)| {
        problem
            .loss
            .as_ref()
            .is_none_or(|loss| overlaps(loss, &period))
    });
    found
        .into_iter()
        .filter_map(|(verdict, problem)| view(who, &nodes.node, verdict, problem))
        .chain(
            of_configuration(core, services, who, &nodes.node)
                .filter(|_| period.end > core.host().wall_ms()),
        )
        .collect()
}

/// Returns a finding that keeps the strict verdict pending while the configuration file lacks a source or sink that the
/// node expects. It does not fail the verdict, because the removal may be intended.
fn of_configuration(
    core: &Core,
    services: &Services,
    who: &Principal,
    own_id: &str,
) -> Option<Finding> {
    let missing = lock(&core.gaps().missing).clone();
    if missing.sources.is_empty() && missing.sinks_of.is_empty() {
        return None;
    }
    let mut problems = services.membership.get()?.configuration.problems();
    let problem = problems.find(|own| own.code.effect() != Effect::Harmless)?;
    Some(Finding {
        verdict: Verdict::Delivered,
        holds_strict: true,
        ..view(who, own_id, Verdict::Pending, problem)?
    })
}

/// Adds findings, and keeps the most serious ones without repetitions.
pub(crate) fn merge(own: &mut Vec<Finding>, other: Vec<Finding>) {
    let key = |found: &Finding| {
        (
            std::cmp::Reverse((found.verdict, found.fails_strict, found.holds_strict)),
            found.id.clone(),
            found.node.clone(),
        )
    };
    own.extend(other);
    own.sort_by_cached_key(key);
    own.dedup_by(|a, b| key(a) == key(b) && a.loss == b.loss);
    own.truncate(PROBLEMS_MAX);
}

fn overlaps(loss: &Loss, period: &Range<u64>) -> bool {
    loss.from.is_none_or(|from| from < period.end)
        && loss.until.is_none_or(|until| until >= period.start)
}

/// Converts a problem to a finding for the caller. A caller that is limited to tenants learns that some other
/// problem affects its verdict, but not the names and paths in it. If it does not affect the verdict, the result is
/// `None`.
fn view(who: &Principal, own_id: &str, verdict: Verdict, problem: Problem) -> Option<Finding> {
    if who.is_limited()
        && !problem
            .subject
            .owners()
            .tenant
            .is_some_and(|tenant| who.sees(tenant))
    {
        return (verdict > Verdict::Delivered).then(|| Finding {
            verdict,
            id: problem.code.word().into(),
            message: "A problem of a node may affect these hooks.".into(),
            next_step: "Ask the operator.".into(),
            advice: "Ask the operator.".into(),
            ..Finding::default()
        });
    }
    Some(Finding {
        verdict,
        fails_strict: false,
        holds_strict: false,
        id: problem.id(),
        node: (problem.subject == Subject::Node).then(|| own_id.into()),
        message: problem.message,
        next_step: problem.advice.to_string(),
        advice: problem.advice,
        loss: problem.loss,
    })
}

/// Updates the list of nodes without a heartbeat from the backup store. If the store does not answer, an earlier
/// list is used. Returns a finding if no search has succeeded yet.
async fn search_store(core: &Core, services: &Services) -> Option<(Verdict, Problem)> {
    let fleet = services.membership.get()?;
    if fleet.is_search_current() != Some(true) {
        let search = |fleet: &Fleet| drop(fleet.registry.search(fleet));
        let _ = fleet.off_core(core.host(), CORE_TIMEOUT, search).await;
    }
    let problem = Problem::warning(
        Code::BackupFailed,
        Subject::Node,
        "This node has not been able to search backup.store for the hooks of other nodes.",
        Advice::check("backup.store"),
    );
    fleet
        .is_search_current()
        .is_none()
        .then_some((Verdict::Pending, problem))
}

/// Returns a finding for the hooks that the *rescue* of a lost node, the copying of its hooks to another node, may
/// have missed. It is returned even after the operator has accepted that loss.
fn of_rescue(node: &FleetNode) -> Option<(Verdict, Problem)> {
    let rescue = node.rescue.as_ref()?;
    let mut loss = rescue.loss.clone()?;
    loss.until = rescue
        .completed_at
        .map(|at_ms| at_ms.saturating_add(MARGIN_MS));
    let id = &node.id;
    let (verdict, code, causes) = if !rescue.faults.is_empty() {
        (
            Verdict::Failed,
            Code::PeerRescueIncomplete,
            rescue.faults.join("; "),
        )
    } else if rescue.was_quarantining && loss.only_quarantined {
        let cause = "it was quarantining hooks, and those after its last backup are lost";
        (Verdict::Failed, Code::PeerRescueWarning, cause.into())
    } else if !rescue.warnings.is_empty() {
        if !loss.only_quarantined {
            // The possible loss has no end. A node in `disk` mode can start again at any time, accept hooks, and be
            // lost before it has written anything to the backup store.
            loss.until = None;
        }
        (
            Verdict::Delivered,
            Code::PeerRescueWarning,
            rescue.warnings.join("; "),
        )
    } else {
        return None;
    };
    let message = format!("After the rescue of node {id}: {causes}.");
    let advice = match rescue.state.known() {
        Some(RescueState::Incomplete) => rescue.advice(id),
        _ if loss.until.is_none() && rescue.completed_at.is_some() => Advice::new().run(
            "If that node stays off, end this note",
            format!("ankusa node rescue {id} --allow-gap"),
        ),
        _ => Advice::new(),
    };
    let problem = Problem::warning(code, Subject::Peer(id.clone()), message, advice);
    Some((verdict, problem.with_loss(loss)))
}

/// Returns a finding for each other node whose hooks are in no report at present, such as a node that is down and has
/// not been rescued.
fn of_peers(nodes: &Nodes) -> impl Iterator<Item = (Verdict, Problem)> {
    let runs = |subject: &Subject| {
        let mut running = nodes
            .items
            .iter()
            .filter(|node| matches!(node.presence, Some(Reported::Known(Presence::Running))));
        running.any(|node| *subject == Subject::Peer(node.id.clone()))
    };
    problems::find(nodes)
        .into_iter()
        .filter_map(move |problem| {
            let verdict = match problem.code {
                Code::PeerHooksStranded if problem.severity == Severity::Error => Verdict::Failed,
                Code::PeerWithoutHeartbeat if !runs(&problem.subject) => return None,
                code if code.effect() == Effect::Uncounted => Verdict::Pending,
                _ => return None,
            };
            Some((verdict, problem))
        })
}

fn of_takeover(core: &Core) -> Option<(Verdict, Problem)> {
    core.intake()?.log.overlap.is_superseded().then(|| {
        let problem = Problem::error(
            Code::IntakeUnavailable,
            Subject::Node,
            "Another process has taken over this node's ID. This node refuses all hooks, and does not count those that the other has accepted.",
            Advice::new().run("See what to do", "ankusa status"),
        );
        (Verdict::Pending, problem)
    })
}

/// Returns the current problems of refused or quarantined requests as findings, for the sources that had such requests
/// in the report's period.
pub(crate) fn of_traffic(
    report: &ankusa_health::traffic::Report,
    who: &Principal,
    sum: &Sum,
) -> Vec<Finding> {
    let quarantining = report
        .quarantining
        .keys()
        .filter_map(|names| quarantine::failing_source(names.as_deref(), report));
    let note = |problem: Problem| {
        let Subject::Source(SourceId { tenant, source }) = &problem.subject else {
            return None;
        };
        let counts = sum
            .rows
            .get(&(format!("{tenant}/{source}"), String::new()))?;
        let requests = match problem.code.effect() {
            Effect::Counted => counts.get(WAITING),
            // A count of 0 drops the finding. The report already lists the gap of a silence or of occasional 503
            // responses, and that gap also accounts for hooks that were stored after all or reached another node.
            Effect::Gap(gaps::Cause::Silence) => 0,
            Effect::Gap(gaps::Cause::Refused) if problem.severity != Severity::Error => 0,
            _ => counts.get(REFUSED),
        };
        let fails_strict = problem.severity == Severity::Error;
        let found = view(who, "", Verdict::Delivered, problem)?;
        (requests > 0).then_some(Finding {
            fails_strict,
            ..found
        })
    };
    traffic::problems(report)
        .chain(quarantining)
        .filter_map(note)
        .collect()
}

/// Returns a finding for each backup store that may hold hooks under this node's ID which the node lacks.
fn of_backups(services: &Services) -> impl Iterator<Item = (Verdict, Problem)> {
    let stores = std::iter::once(&services.backups).chain(services.backups.secondary());
    stores.filter_map(|store| {
        let (.., last) = store.runs();
        let verdict = match last.conflict? {
            Conflict::OtherHooks => Verdict::Failed,
            Conflict::Shared => Verdict::Pending,
        };
        let (_, text) = last.error?;
        let message = format!("The backups may hold hooks that this node lacks: {text}.");
        Some((
            verdict,
            Problem::error(Code::BackupFailed, Subject::Node, message, Advice::new()),
        ))
    })
}

/// Returns a finding for each source of which a release up to 0.12.0 may have discarded a *mismatch* in the period:
/// a request with a known dedupe key, but another body or URL. Only the times of the first and the last are known.
pub(crate) async fn of_sources(
    core: &Rc<Core>,
    who: &Principal,
    scope: &Scope,
    sum: &Sum,
) -> Result<Vec<Finding>, Refused> {
    let period = period_ms(scope);
    let applies = |SourceId { tenant, source }: &SourceId, first_ms: u64, last_ms: u64| {
        let counts = sum.rows.get(&(format!("{tenant}/{source}"), String::new()));
        scope.has(SinkId::new(tenant.as_bytes(), source.as_bytes(), b""))
            && first_ms < period.end
            && last_ms >= period.start
            && (last_ms < period.end || counts.is_some_and(|counts| counts.get(DUPLICATES) > 0))
    };
    let answers = ask::every_core(core, CORE_TIMEOUT, |core| {
        Box::pin(async move { drops::kept_by(&core) })
    });
    let mut stored = Vec::new();
    for answer in answers.await {
        stored.extend(answer?);
    }
    let config = core.config();
    let mut found = Vec::new();
    for (cause, dropped) in drops::sum(stored) {
        if let Cause::Mismatched(names, digest) = &cause
            && applies(names, dropped.from_ms, dropped.at_ms)
        {
            found.extend(mismatches::discarded(
                &config,
                names.as_deref(),
                digest,
                &dropped,
            ));
        }
    }
    Ok(found
        .into_iter()
        .filter_map(|problem| view(who, "", Verdict::Failed, problem))
        .collect())
}
