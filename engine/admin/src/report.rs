//! `GET /v1/report`: what became of the hooks of a period, by source and sink.
//!
//! Each shard keeps counts by hour, so a period consists of whole hours. This file adds up the shards of one node. It
//! then adds the *gaps*, in which events may not have been stored, and the *findings*, which are possible losses that
//! no count shows. `ankusa_api::verdict` judges the result, and `fleet/report.rs` combines several nodes. Runs on the
//! admin core; each shard is read on its own core.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ankusa_api::verdict::Coverage;
use ankusa_api::{
    DeliveryCounts, InexactPeriod, OlderCounts, Report, ReportHour, ReportSink, ReportSource,
    RequestCounts, UnverifiedCounts,
};
use ankusa_cores::Core;
use ankusa_cores::ingest::{
    DUPLICATES, EXPIRED_STRAY, REFUSED, REFUSED_KEPT, REFUSED_STRAY, Sender, Unverified,
};
use ankusa_delivery::End;
use ankusa_fleet::Fleet;
use ankusa_health::counts::{self, Counts, Scope, Sum};
use ankusa_jobs::replay::Wanted;
use ankusa_jobs::scan::unfinished::{Scan, Unfinished};
use ankusa_routing::yield_if_due;
use ankusa_runtime::gaps::{Record, UNNAMED};
use ankusa_wal::Host;
use ankusa_wal::state::tally::{self, HOUR_MS};
use serde_json::Map;

use super::access::Principal;
use super::gather::every_shard;
use super::input::{Query, invalid};
use super::replays::parse_selection;
use super::reply::{self, Refused, Reply};
use super::status::findings;
use super::{Admin, gaps};
use crate::Services;

const PERIOD_DEFAULT_MS: u64 = 24 * HOUR_MS;
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
struct Question {
    scope: Scope,
    /// The time of the request plus one millisecond, so that a period which ends here includes everything recorded so
    /// far.
    now_ms: u64,
    before_ms: Option<u64>,
    is_hourly: bool,
    /// Whether the caller is limited to tenants. Counts that belong to no tenant are then shown as 0.
    is_of_tenant: bool,
    after: String,
    limit: usize,
}

pub(super) async fn show(
    admin: &Admin,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let core = &admin.core;
    let host = core.host();
    // Reading the traffic can record new gaps. They must end before the time of the report, so the clock is read
    // afterwards.
    let traffic = admin.traffic.report().await;
    let question = Question::parse(query, who, host.wall_ms())?;
    if !core.is_serving() {
        return Err(Refused::unavailable("starting"));
    }
    // IMPORTANT: read the findings before the counts. While this node copies the hooks of a lost one, they appear in a
    // finding, and afterwards in the counts. In the other order, the report could miss both.
    let of_nodes = findings::of_nodes(core, &admin.services, who, &question.scope).await;
    let shards = every_shard(core, question.clone(), |core, shard, question| async move {
        let scan = Scan {
            host: core.host(),
            shard: &shard,
            wanted: &question.scope.wanted,
            end_ms: start_ms(question.scope.hours.end),
            before_ms: question.before_ms,
        };
        // IMPORTANT: scan the unfinished hooks before reading the counts. A hook that is deleted in between then
        // appears in at least one of the two.
        let unfinished = scan.run().await;
        let sum = counts::sum(core.host(), &shard, &question.scope).await;
        ankusa_health::gaps::flush(&core);
        (unfinished, sum)
    });
    let mut sum = Sum::default();
    let mut unfinished = Some(Unfinished::default());
    for (of_shard, shard) in shards.await? {
        Unfinished::add(&mut unfinished, of_shard);
        sum.kept_from = sum.kept_from.max(shard.kept_from);
        sum.gaps.extend(shard.gaps);
        sum.older.add(&shard.older);
        core.gaps().record().load(shard.record);
        for (kind, count) in shard.unverified {
            *sum.unverified.entry(kind).or_default() += count;
        }
        for (hour, counts) in shard.hours {
            add_both(sum.hours.entry(hour).or_default(), &counts);
        }
        for (name, counts) in shard.rows {
            sum.rows.entry(name).or_default().add(&counts);
            yield_if_due(host).await;
        }
    }
    let of_sources = findings::of_sources(core, who, &question.scope, &sum).await?;
    let of_traffic = findings::of_traffic(&traffic, who, &sum);
    sum.record = current_gaps(core, &admin.services);
    let node = gaps::Node {
        id: admin.services.membership.get().map(|fleet| &*fleet.id),
        ran_until_ms: question.now_ms,
        traffic: Some(&traffic),
    };
    let mut report = question.answer(core, &admin.services, sum, node).await;
    report.unfinished = unfinished;
    findings::merge(
        &mut report.findings,
        [of_nodes, of_sources, of_traffic].concat(),
    );
    report.judge(
        admin
            .services
            .membership
            .shared()
            .map_or(Coverage::Whole, |_| Coverage::OneNode),
    );
    let (hours, items) = (
        std::mem::take(&mut report.hours),
        std::mem::take(&mut report.items),
    );
    let json = reply::fill(host, reply::encode(&report), "hours", hours).await;
    Ok(reply::json_text(
        http::StatusCode::OK,
        reply::fill(host, json, "items", items).await,
    ))
}

/// The start of the period of the daily check, which is the report on the last 24 hours.
pub(super) fn daily_since_ms(now_ms: u64) -> u64 {
    start_ms(tally::hour_at(now_ms.saturating_sub(PERIOD_DEFAULT_MS)))
}

fn current_gaps(core: &Core, services: &Services) -> Record {
    let config = core.config();
    // The cores begin to serve just before the node records its start. It is recorded here too, so that a report in
    // between already includes the downtime that has just ended.
    services.health.uptime().set_serving(&config);
    let mut record = core.gaps().record();
    ankusa_health::gaps::note_sources(&mut record, &config, core.host().wall_ms());
    record.clone()
}

/// The reports of the nodes that have left the fleet, or why one cannot be read.
pub(super) async fn of_departed(
    core: &Core,
    services: &Services,
    fleet: &Arc<Fleet>,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Vec<(String, Result<Report, String>)>, Refused> {
    let host = core.host();
    let question = Question::parse(query, who, host.wall_ms())?;
    let mut reports = Vec::new();
    let end_us = host.mono_us() + STORE_TIMEOUT.as_micros() as u64;
    for (id, node) in ankusa_fleet::counts::departed(fleet, &question.scope) {
        let (own_id, scope) = (id.clone(), question.scope.clone());
        let left = Duration::from_micros(end_us.saturating_sub(host.mono_us()));
        let ran_until_ms = ankusa_fleet::counts::ran_until_ms(fleet, &node);
        let read = fleet.off_core(host, left, move |fleet| {
            ankusa_fleet::counts::read(fleet, &own_id, &node, &scope)
        });
        let report = match read.await {
            Ok(Ok(sum)) => {
                let node = gaps::Node {
                    id: Some(&id),
                    ran_until_ms,
                    traffic: None,
                };
                let mut report = question.answer(core, services, sum, node).await;
                report.unfinished = Some(Unfinished::default());
                // `filters` has the search queries that list the hooks behind each count. The one for `handed_over` is
                // removed, because it would list nothing: a node writes that event to its history only when it starts
                // again.
                for sink in report.items.iter_mut().flat_map(|item| &mut item.sinks) {
                    sink.filters.remove("handed_over");
                }
                Ok(report)
            }
            Ok(Err(error)) => {
                // The error names the store, which a tenant must not see.
                tracing::warn!(node = id, "the report lacks a node: {error}");
                Err("it has left the fleet, and its counts cannot be read from backup.store".into())
            }
            Err(timeout) => Err(timeout.to_string()),
        };
        reports.push((id, report));
    }
    Ok(reports)
}

fn add_both(sums: &mut [Counts; 2], counts: &[Counts; 2]) {
    sums.iter_mut()
        .zip(counts)
        .for_each(|(sum, counts)| sum.add(counts));
}

fn start_ms(hour: u32) -> u64 {
    u64::from(hour) * HOUR_MS
}

impl Question {
    fn parse(query: &Query<'_>, who: &Principal, now_ms: u64) -> Result<Question, Refused> {
        let given = ["since", "until"]
            .into_iter()
            .filter_map(|key| Some((key, query.get(key)?)));
        let members = given
            .chain([("kind", "events")])
            .map(|(key, value)| (key.into(), value.into()));
        let period = parse_selection(&Map::from_iter(members), |key| key)?;
        let until = period.until.unwrap_or(now_ms);
        let since = period
            .since
            .unwrap_or(until.saturating_sub(PERIOD_DEFAULT_MS));
        let [first, last] = [since, until].map(|ms| (ms / HOUR_MS).min(1 << 21) as u32);
        if first > last {
            return Err(invalid("since").with("reason", "the period begins after its end"));
        }
        let before = query.get("before").map(str::parse).transpose();
        Ok(Question {
            scope: Scope {
                hours: first..last + 1,
                wanted: match query.get("source") == Some(UNNAMED.source) {
                    true => Wanted {
                        tenant: query.name("tenant")?,
                        source: Some(UNNAMED.source.into()),
                        sink: None,
                    },
                    false => query.wanted()?,
                },
            },
            now_ms: now_ms + 1,
            before_ms: before.map_err(|_| {
                invalid("before").with("reason", "expected milliseconds since 1970")
            })?,
            is_hourly: query.flag("hourly")?,
            is_of_tenant: who.is_limited(),
            after: query.get("cursor").unwrap_or_default().into(),
            limit: query.limit()?,
        })
    }

    async fn answer(
        &self,
        core: &Core,
        services: &Services,
        sum: Sum,
        node: gaps::Node<'_>,
    ) -> Report {
        let (hours, mut totals) = (&self.scope.hours, <[Counts; 2]>::default());
        sum.hours
            .values()
            .for_each(|counts| add_both(&mut totals, counts));
        let inexact = sum.gaps_in(hours).into_iter().map(|gap| InexactPeriod {
            node: node.id.map(String::from),
            from: start_ms(gap.first),
            until: start_ms(gap.last + 1) - 1,
            cause: gap.cause.into(),
        });
        let hourly = sum
            .hours
            .iter()
            .filter(|_| self.is_hourly)
            .map(|(hour, [sources, sinks])| ReportHour {
                at: start_ms(*hour),
                requests: requests(sources),
                deliveries: deliveries(sinks),
                failed_attempts: sinks.get(ankusa_delivery::dispatch::FAILED_ATTEMPTS),
            });
        let unverified = |kind| match self.is_of_tenant {
            true => 0,
            false => sum.unverified.get(&kind).copied().unwrap_or(0),
        };
        let mut report = Report {
            since: start_ms(hours.start),
            until: start_ms(hours.end) - 1,
            now: self.now_ms,
            before: self.before_ms,
            kept_since: start_ms(sum.kept_from),
            requests: requests(&totals[0]),
            deliveries: deliveries(&totals[1]),
            older: OlderCounts {
                waiting: sum.older.get(tally::WAITING),
                dead: sum.older.get(tally::DEAD),
            },
            unverified: UnverifiedCounts {
                dropped: unverified(Unverified::Dropped),
                dropped_of_verified_clients: unverified(Unverified::DroppedOfVerifiedClient),
                failed_handshakes: unverified(Unverified::FailedHandshake),
            },
            inexact: inexact.collect(),
            hours: hourly.collect(),
            ..Report::default()
        };
        gaps::add(core, services, &self.scope, &sum, node, &mut report).await;
        let period = format!("since={}&until={}", report.since, report.until);
        for ((name, sink), counts) in sum
            .rows
            .into_iter()
            .filter(|((name, _), _)| *name > self.after)
        {
            let mut item = match report.items.pop_if(|last| last.name == name) {
                Some(item) => item,
                None if report.items.len() == self.limit => {
                    report.next = report.items.last().map(|last| last.name.clone());
                    break;
                }
                None => {
                    let (tenant, source) = name.split_once('/').unwrap_or_default();
                    ReportSource {
                        tenant: tenant.into(),
                        source: source.into(),
                        name,
                        ..ReportSource::default()
                    }
                }
            };
            add_row(&mut item, sink, &counts, &period);
            report.items.push(item);
            yield_if_due(core.host()).await;
        }
        report
    }
}

/// Adds the counts of a sink to `item`, or those of the source itself if `sink` is empty. Each count above 0 gets an
/// entry in `filters`, which is the query of a search that lists its hooks.
fn add_row(item: &mut ReportSource, sink: String, counts: &Counts, period: &str) {
    let names = [
        ("tenant", &item.tenant),
        ("source", &item.source),
        ("sink", &sink),
    ];
    let names = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(names.into_iter().filter(|(_, name)| !name.is_empty()))
        .finish();
    let filters =
        |members: &[(&str, u64, &str)]| {
            let listed = members.iter().filter(|(_, count, _)| *count > 0);
            BTreeMap::from_iter(listed.map(|(member, _, filter)| {
                (member.to_string(), format!("{names}&{filter}&{period}"))
            }))
        };
    if sink.is_empty() {
        let own = requests(counts);
        item.filters = filters(&[
            ("accepted", own.accepted, "outcome=accepted"),
            ("skipped", own.skipped, "state=skipped"),
            ("refused", own.refused, "state=refused"),
            ("quarantined", own.quarantined, "outcome=quarantined"),
            ("in_quarantine", own.in_quarantine, "state=quarantined"),
            ("released", own.released, "outcome=released"),
            ("expired", own.expired, "state=expired"),
            ("purged", own.purged, "outcome=quarantined&state=purged"),
        ]);
        item.requests = own;
        return;
    }
    let own = deliveries(counts);
    // A test hook that the sink has rejected counts as filtered in the report, but as discarded in the history. If the
    // count consists only of such hooks, the search must ask for that outcome.
    let filtered = match counts.ended(End::Filtered) {
        0 => "outcome=discarded",
        _ => "outcome=filtered",
    };
    let filters = filters(&[
        ("accepted", own.accepted, "outcome=accepted"),
        ("delivered", own.delivered, "outcome=delivered"),
        ("waiting", own.waiting, "outcome=waiting"),
        ("dead", own.dead, "outcome=dead"),
        ("filtered", own.filtered, filtered),
        ("superseded", own.superseded, "outcome=superseded"),
        ("discarded", own.discarded, "outcome=discarded"),
        ("purged", own.purged, "outcome=purged"),
        ("handed_over", own.handed_over, "outcome=handed_over"),
    ]);
    item.sinks.push(ReportSink {
        sink,
        deliveries: own,
        filters,
    });
}

fn requests(counts: &Counts) -> RequestCounts {
    RequestCounts {
        accepted: counts.get(tally::ACCEPTED),
        skipped: counts.ended(End::Filtered),
        duplicates: counts.get(DUPLICATES),
        refused: counts.get(REFUSED),
        refused_verified: counts.get(Sender::Verified as u8),
        refused_unsigned: counts.get(Sender::Unsigned as u8),
        refused_unverified: counts.get(Sender::Unverified as u8),
        refused_stray: counts.get(REFUSED_STRAY),
        refused_kept: counts.get(REFUSED_KEPT),
        quarantined: counts.get(tally::QUARANTINED),
        taken_over: counts.get(tally::TAKEN_OVER),
        in_quarantine: counts.get(tally::WAITING),
        released: counts.get(tally::RELEASED) + counts.ended(End::Moved),
        expired: counts.ended(End::Expired),
        expired_stray: counts.get(EXPIRED_STRAY),
        purged: counts.ended(End::Purged),
        erased: counts.ended(End::Erased),
        handed_over: counts.ended(End::HandedOver),
        difference: counts.difference,
    }
}

fn deliveries(counts: &Counts) -> DeliveryCounts {
    DeliveryCounts {
        accepted: counts.get(tally::ACCEPTED) + counts.ended(End::Filtered),
        replayed: counts.get(tally::REPLAYED),
        taken_over: counts.get(tally::TAKEN_OVER),
        delivered: counts.ended(End::Delivered),
        waiting: counts.get(tally::WAITING),
        dead: counts.get(tally::DEAD),
        filtered: counts.ended(End::Filtered) + counts.ended(End::Tested),
        superseded: counts.ended(End::Superseded),
        discarded: counts.ended(End::Discarded),
        purged: counts.ended(End::Purged) + counts.ended(End::PurgedCancelled),
        purged_cancelled: counts.ended(End::PurgedCancelled),
        rejected_tests: counts.ended(End::Tested),
        erased: counts.ended(End::Erased),
        handed_over: counts.ended(End::HandedOver),
        moved: counts.ended(End::Moved),
        damaged: counts.get(tally::DAMAGED),
        difference: counts.difference,
    }
}
