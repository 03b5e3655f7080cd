//! Adds the gaps of one node to its report. Runs on the admin core.
//!
//! A *gap* is a period in which an event may not have been stored, such as an outage. The node's `Record` lists the
//! gaps of the whole node and those of single sources. This file builds a `Rule` for each affected source, with which
//! `ankusa_api::verdict` decides whether the provider sends the events again. A *watched* source sets
//! `expect_every_ms`, and a longer time without a hook is a *silence*.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ankusa_api::verdict::missed::{self, Rule};
use ankusa_api::{DownPeriod, MissedEvents, MissedPeriod, Report, WatchedSource};
use ankusa_config::Routing;
use ankusa_config::providers::facts;
use ankusa_cores::Core;
use ankusa_cores::ingest::{REFUSED_KEPT, Sender};
use ankusa_health::counts::{Scope, Sum};
use ankusa_health::gaps::{has_fault, settled};
use ankusa_health::traffic;
use ankusa_ring::lock;
use ankusa_routing::yield_if_due;
use ankusa_runtime::gaps::{Cause, Gap, Record, overlap, subtract};
use ankusa_runtime::names::{SinkId, SourceId};

use crate::Services;

const WATCHED_MAX: usize = 1000;
/// The most existing paths that the advice for a wrong one names.
const PATHS_MAX: usize = 5;

/// The node whose gaps are judged.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    /// The node's id. `None` if backups are disabled.
    pub(super) id: Option<&'a str>,
    pub(super) ran_until_ms: u64,
    /// The node's recent traffic. `None` if it has left the fleet.
    pub(super) traffic: Option<&'a traffic::Report>,
}

/// The causes of gaps that are still present on this node.
fn continuing(core: &Core, services: &Services) -> Vec<Cause> {
    let missing = lock(&core.gaps().missing).clone();
    let causes = [
        (Cause::Refused, has_fault(core, &services.health)),
        (Cause::Unready, has_fault(core, &services.health)),
        (
            Cause::Certificate,
            services.health.uptime().lacks_certificate(),
        ),
        (Cause::UnknownSource, !missing.sources.is_empty()),
        (Cause::MissingSink, !missing.sinks_of.is_empty()),
    ];
    causes
        .into_iter()
        .filter_map(|(cause, continues)| continues.then_some(cause))
        .collect()
}

/// Returns a `Rule` for each source that can have a gap in `period` or that sets `expect_every_ms`. Each comes with the
/// value of that setting.
pub(super) async fn sources(
    core: &Core,
    services: &Services,
    node: Node<'_>,
    record: &Record,
    period: &Range<u64>,
) -> Vec<(Rule, Option<u64>)> {
    let config = core.config();
    let affects_all = record.of_node().any(|gap| overlap(&gap.period(), period));
    let mut with_gaps = BTreeSet::from_iter(record.sources());
    let continuing = node
        .traffic
        .map_or(Vec::new(), |_| continuing(core, services));
    // Builds the rule for a source that is not configured, which also supplies the defaults for a configured one.
    // `created_ms` is `u64::MAX`, so that the gaps of the whole node do not apply to a source that does not exist.
    let absent = |names: SourceId| Rule {
        facts: facts(""),
        backfill_ms: 0,
        created_ms: u64::MAX,
        settled: settled::covers(core, &names, node.id.unwrap_or_default()),
        is_refusing: node
            .traffic
            .is_some_and(|own| own.continuing.contains(&names)),
        continuing: continuing.clone(),
        paths: Vec::new(),
        names,
    };
    let mut found = Vec::new();
    let mut paths = BTreeMap::from_iter(
        with_gaps
            .iter()
            .map(|names| (names.tenant.clone(), Vec::new())),
    );
    for source in config.catalog().iter() {
        let names = SourceId::owned(source.id().tenant, source.id().source);
        let options = source.as_written();
        if let Some(own) = paths
            .get_mut(&names.tenant)
            .filter(|own| own.len() <= PATHS_MAX)
        {
            let prefix = &config.http.prefix;
            own.push(match config.http.routing {
                Routing::Path => format!("{prefix}/{}", names.source),
                Routing::TenantPath => format!("{prefix}/{}/{}", names.tenant, names.source),
            });
        }
        if with_gaps.remove(&names) || affects_all || options.expect_every_ms.is_some() {
            let rule = Rule {
                facts: facts(&options.sender),
                backfill_ms: options.backfill.as_ref().map_or(0, |own| own.window_ms),
                created_ms: record.created_ms(source.id(), source.is_managed()),
                ..absent(names)
            };
            found.push((rule, options.expect_every_ms));
        }
        yield_if_due(core.host()).await;
    }
    paths.retain(|_, own| own.len() <= PATHS_MAX);
    for names in with_gaps {
        let paths = paths.get(&names.tenant).cloned().unwrap_or_default();
        found.push((
            Rule {
                paths,
                ..absent(names)
            },
            None,
        ));
    }
    found
}

/// Adds the gaps of `sum` to the report of a node.
pub(super) async fn add(
    core: &Core,
    services: &Services,
    scope: &Scope,
    sum: &Sum,
    node: Node<'_>,
    report: &mut Report,
) {
    let record = &sum.record;
    let period = report.period_of_gaps();
    report.down_kept_since = record.kept_since_ms;
    let down = record
        .of_node()
        .filter(|gap| gap.cause.is_down() && overlap(&gap.period(), &period));
    report.down.extend(down.map(|gap| DownPeriod {
        node: node.id.map(String::from),
        from: gap.from_ms,
        until: gap.until_ms,
        cause: gap.cause,
    }));
    for (rule, expect_every_ms) in sources(core, services, node, record, &period).await {
        yield_if_due(core.host()).await;
        let SourceId { tenant, source } = &rule.names;
        if !scope.has(SinkId::new(tenant.as_bytes(), source.as_bytes(), b"")) {
            continue;
        }
        let (open, settled) = rule.gaps_in(record, &period);
        report
            .settled
            .extend(rule.missed(&settled).map(MissedEvents::into_settled));
        if let Some(mut missed) = rule.missed(&open) {
            if let Some(counts) = sum.rows.get(&(missed.name.clone(), String::new())) {
                missed.refused = counts
                    .get(Sender::Verified as u8)
                    .saturating_sub(counts.get(REFUSED_KEPT));
            }
            for listed in &mut missed.listed {
                listed.node = node.id.map(String::from);
            }
            report.missed.push(missed);
        }
        report
            .watched
            .extend(watched(&rule, expect_every_ms, node, record, &period));
    }
    missed::keep_most_serious(&mut report.settled);
    missed::keep_most_serious(&mut report.missed);
    report.watched.sort_by_key(|own| own.silent.is_empty());
    report.watched.truncate(WATCHED_MAX);
}

/// Returns the periods in which a source was silent and those in which it received hooks. `None` unless it sets
/// `expect_every_ms` or was silent in `period`.
pub(super) fn watched(
    rule: &Rule,
    expect_every_ms: Option<u64>,
    node: Node<'_>,
    record: &Record,
    period: &Range<u64>,
) -> Option<WatchedSource> {
    let gaps = record.of_source(rule.names.as_deref()).iter();
    let silences = gaps
        .filter(|gap| gap.cause == Cause::Silence)
        .map(Gap::period);
    let silent = Vec::from_iter(silences.filter(|own| overlap(own, period)));
    if expect_every_ms.is_none() && silent.is_empty() {
        return None;
    }
    let receiving = subtract(rule.created_ms..node.ran_until_ms, silent.clone());
    let mut active = receiving.clone();
    // The source's other gaps are added to `active`, so that an outage is not reported a second time as a silence. A
    // gap that consists only of *stray* requests, which show no sign of being the provider's, is not added. Any client
    // could cause one, and so hide a silence.
    let is_of_strays = |gap: &Gap| gap.cause.is_unverified() && gap.requests == 0;
    let others = rule
        .judge(record)
        .into_iter()
        .filter(|own| !own.gap.is_covered && !own.gap.is_isolated && !is_of_strays(&own.gap));
    active.extend(
        others
            .flat_map(|own| own.gap.ends(0))
            .filter(|own| overlap(own, period)),
    );
    let settled = settled::periods(&rule.settled, &Gap::new(Cause::Silence, 0..0));
    let settled = settled.into_iter().filter(|own| overlap(own, period));
    Some(WatchedSource {
        tenant: rule.names.tenant.clone(),
        source: rule.names.source.clone(),
        expect_every_ms: expect_every_ms.unwrap_or(0),
        silent: silent.into_iter().map(MissedPeriod::from).collect(),
        active: active.into_iter().map(MissedPeriod::from).collect(),
        receiving: Some(receiving.into_iter().map(MissedPeriod::from).collect()),
        settled: settled.map(MissedPeriod::from).collect(),
        is_silent: node
            .traffic
            .map(|own| own.silent.iter().any(|silent| silent.name == rule.names)),
    })
}
