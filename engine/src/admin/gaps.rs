//! Puts the gaps of one node into its report. Runs on the admin core.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::api::{DownPeriod, MissedPeriod, Report, WatchedSource};
use super::verdict::missed::{self, Rule};
use crate::config::providers::facts;
use crate::cores::Core;
use crate::ingest::counts::{REFUSED_KEPT, Sender};
use crate::platform::gaps::{Cause, Gap, Record, overlap, subtract};
use crate::platform::names::{SinkId, SourceId};
use crate::records::counts::{Scope, Sum};
use crate::routing::yield_if_due;

const WATCHED_MAX: usize = 1000;

/// The sources that can have a gap in `period` or that set `expect_every_ms`, each with that setting.
pub(super) async fn sources(
    core: &Core,
    record: &Record,
    period: &Range<u64>,
) -> Vec<(Rule, Option<u64>)> {
    let config = Arc::clone(&core.config.borrow());
    let affects_all = record.of_node().any(|gap| overlap(&gap.period(), period));
    let mut with_gaps = BTreeSet::from_iter(record.sources());
    let mut found = Vec::new();
    for source in config.catalog().iter() {
        let names = SourceId::owned(source.id().tenant, source.id().source);
        let options = source.options();
        if with_gaps.remove(&names) || affects_all || options.expect_every_ms.is_some() {
            let rule = Rule {
                names,
                facts: facts(&options.sender),
                backfill_ms: options.backfill.as_ref().map_or(0, |own| own.window_ms),
                created_ms: record.created_ms(source.id(), source.is_managed()),
            };
            found.push((rule, options.expect_every_ms));
        }
        yield_if_due(&*core.host).await;
    }
    // These sources do not exist, so they have only their own gaps.
    let absent = |names| Rule {
        names,
        facts: facts(""),
        backfill_ms: 0,
        created_ms: u64::MAX,
    };
    found.extend(with_gaps.into_iter().map(|names| (absent(names), None)));
    found
}

/// Adds the gaps of `sum` to the report of a node that ran until `ran_until_ms`.
pub(super) async fn add(
    core: &Core,
    scope: &Scope,
    sum: &Sum,
    node: Option<&str>,
    ran_until_ms: u64,
    report: &mut Report,
) {
    let record = &sum.record;
    let period = report.since..report.before.unwrap_or(u64::MAX).min(report.until + 1);
    report.down_kept_since = record.kept_since_ms;
    let down = record
        .of_node()
        .filter(|gap| gap.cause.is_down() && overlap(&gap.period(), &period));
    report.down.extend(down.map(|gap| DownPeriod {
        node: node.map(String::from),
        from: gap.from_ms,
        until: gap.until_ms,
        cause: gap.cause,
    }));
    for (rule, expect_every_ms) in sources(core, record, &period).await {
        yield_if_due(&*core.host).await;
        let SourceId { tenant, source } = &rule.names;
        if !scope.has(SinkId::new(tenant.as_bytes(), source.as_bytes(), b"")) {
            continue;
        }
        if let Some(mut missed) = rule.missed(record, &period) {
            if let Some(counts) = sum.rows.get(&(missed.name.clone(), String::new())) {
                missed.refused = counts
                    .get(Sender::Verified as u8)
                    .saturating_sub(counts.get(REFUSED_KEPT));
            }
            report.missed.push(missed);
        }
        let gaps = record.of_source(rule.names.as_deref()).iter();
        let silences = gaps
            .filter(|gap| gap.cause == Cause::Silence)
            .map(Gap::period);
        let silent = Vec::from_iter(silences.filter(|own| overlap(own, &period)));
        if expect_every_ms.is_some() || !silent.is_empty() {
            let mut active = subtract(rule.created_ms..ran_until_ms, silent.clone());
            // An outage explains a silence, and is judged by the provider's retries.
            let others = rule
                .judge(record)
                .into_iter()
                .filter(|own| !own.gap.is_covered);
            active.extend(
                others
                    .map(|own| own.gap.period())
                    .filter(|own| overlap(own, &period)),
            );
            report.watched.push(WatchedSource {
                tenant: tenant.clone(),
                source: source.clone(),
                expect_every_ms: expect_every_ms.unwrap_or(0),
                silent: silent.into_iter().map(MissedPeriod::from).collect(),
                active: active.into_iter().map(MissedPeriod::from).collect(),
            });
        }
    }
    missed::keep_most_serious(&mut report.missed);
    report.watched.sort_by_key(|own| own.silent.is_empty());
    report.watched.truncate(WATCHED_MAX);
}
