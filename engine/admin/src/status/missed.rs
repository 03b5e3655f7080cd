//! Reports the open gaps of the last day as problems in the status. Runs on the admin core.
//!
//! A *gap* is a period in which an event may not have been stored, and gaps that are close together form an *outage*.
//! A gap is *open* until an operator *settles* it, that is, records that it has been dealt with.
//!
//! If an outage has ended and the provider will not resend its events, it is reported as a problem that sends a
//! notification. Any other gap gets only a warning without a notification. That warning is left out if another problem
//! already shows the gap's cause.

use std::ops::Range;

use ankusa_api::verdict::missed::{Judged, merge};
use ankusa_api::verdict::silence;
use ankusa_api::verdict::warnings::{self, Shown};
use ankusa_api::{MissedEvents, Resend, Status};
use ankusa_cores::ingest::MINUTE_MS;
use ankusa_health::{WARNING_MS, traffic};
use ankusa_problems::{Code, Problem, Set, Subject};
use ankusa_routing::yield_if_due;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::{Cause, join};
use ankusa_runtime::text::time;

use crate::{Admin, gaps, report};

/// A shorter down period counts as a restart, and causes no notification.
const RESTART_MS: u64 = 10_000;
/// A provider with unknown retries is assumed to retry for this long.
const ASSUMED_RETRIES_MS: u64 = 5 * MINUTE_MS;
/// A gap of refusals or of a missing certificate counts as ended once it has not grown for this long.
const QUIET_MS: u64 = 90_000;
/// Outages that are closer than this are one problem.
const DISTANCE_MS: u64 = 60 * MINUTE_MS;
const NAMES_MAX: usize = 10;

/// Returns the problems for the outages that need an operator, followed by the warnings for the other open gaps.
/// `others` has the problems that the status already shows.
pub(super) async fn problems(
    admin: &Admin,
    view: &Status,
    traffic: &traffic::Report,
    others: &Set,
) -> Vec<Problem> {
    let core = &admin.core;
    let config = core.config();
    let times = Times::of(admin, view);
    let record = core.gaps().record().clone();
    let last_day = report::daily_since_ms(view.now)..u64::MAX;
    let node = gaps::Node {
        id: admin.services.membership.get().map(|fleet| &*fleet.id),
        ran_until_ms: view.now,
        traffic: Some(traffic),
    };
    let intended = |path: &str| Some(core.ingest()?.sources().intended(path.as_bytes()));
    let shown = Shown::by(others.iter(), intended);
    // The gaps of the whole node are normally combined into one problem. A caller that is limited to tenants cannot see
    // that problem, so it gets those gaps under each of its sources.
    let sees_node = view.tenants.is_none();
    // `affected` collects the outages that send a notification. The other gaps become warnings without one: `of_node`
    // collects those of the whole node, and `quiet` has at most one warning for each source.
    let mut affected = Vec::new();
    let mut of_node = Vec::new();
    let mut quiet = Vec::new();
    for (rule, expect_every_ms) in
        gaps::sources(core, &admin.services, node, &record, &last_day).await
    {
        // Only a configured source can cause a notification, because any client can send requests to a name that does
        // not exist.
        let mut notified = Vec::new();
        if sees_node && config.has_source(&rule.names.tenant, &rule.names.source) {
            let (mut open, _) = rule.gaps_in(&record, &(0..u64::MAX));
            // `record.unready` is the period for which the node is unready now. It has not ended, and may yet turn out
            // not to be a gap.
            open.retain(|own| Some(own.gap) != record.unready);
            notified = unrecovered(open, &times);
        }
        let (mut open, _) = rule.gaps_in(&record, &last_day);
        // A gap needs no warning if the problem for its outage, or another problem, already shows it.
        open.retain(|Judged { gap, .. }| {
            let is_notified = view.now < gap.until_ms + WARNING_MS
                && notified.iter().any(|own| own.end == gap.until_ms);
            !is_notified && !shown.has(&rule.names, gap.cause)
        });
        let common =
            Vec::from_iter(open.extract_if(.., |own| sees_node && own.gap.cause.is_of_node()));
        let common = rule.missed(&common).map(|own| MissedEvents {
            name: String::new(),
            ..own
        });
        merge(&mut of_node, Vec::from_iter(common));
        let mut own = Vec::from_iter(rule.missed(&open));
        // A *silence* is a period without any hook. In a fleet, another node may have received the hooks, so this node
        // does not judge it alone.
        if !config.sharing.is_shared && !shown.has(&rule.names, Cause::Silence) {
            let watched = gaps::watched(&rule, expect_every_ms, node, &record, &last_day);
            merge(
                &mut own,
                silence::of_all_nodes(watched.as_slice(), &last_day).open,
            );
        }
        quiet.extend(
            own.first()
                .map(|own| warnings::of_source(own, last_day.start)),
        );
        affected.push((rule.names.full_name(), notified));
        yield_if_due(core.host()).await;
    }
    let mut found = outages(admin, view, &affected).await;
    // These warnings say that `ankusa report` on the last day will fail. A node without a WAL has no such report.
    if config.has_wal() {
        found.extend(of_node.first().map(warnings::of_node));
        found.extend(
            (record.kept_since_ms > last_day.start)
                .then(|| warnings::unrecorded(record.kept_since_ms)),
        );
        found.extend(quiet);
    }
    found
}

/// One problem for each outage of the last day. `affected` has the name and the outages of each source.
async fn outages(
    admin: &Admin,
    view: &Status,
    affected: &[(String, Vec<Range<u64>>)],
) -> Vec<Problem> {
    let core = &admin.core;
    let mut all = Vec::new();
    for (_, periods) in affected {
        all = join([all, periods.clone()].concat(), DISTANCE_MS);
        yield_if_due(core.host()).await;
    }
    let mut found = Vec::new();
    for outage in all.iter().filter(|own| view.now < own.end + WARNING_MS) {
        let mut names = Vec::new();
        for (name, periods) in affected {
            if periods.iter().any(|own| outage.contains(&own.start)) {
                names.push(name.as_str());
            }
            yield_if_due(core.host()).await;
        }
        found.push(problem(outage, &names));
    }
    found
}

/// The times from which `unrecovered` decides whether a gap has ended.
struct Times {
    started_ms: u64,
    /// When the node was last found ready.
    ready_ms: u64,
    /// How long after the node is ready it takes to learn from the heartbeats whether another node was running. It
    /// is 0 without a fleet.
    peers_ms: u64,
}

impl Times {
    fn of(admin: &Admin, view: &Status) -> Times {
        if view.ready {
            admin.watch.ready_ms.set(view.now);
        }
        let config = admin.core.config();
        Times {
            started_ms: view.started_at,
            ready_ms: admin.watch.ready_ms.get().max(view.started_at),
            // Allow three heartbeat intervals for the news from the other nodes.
            peers_ms: match config.sharing.is_shared {
                true => 3 * config.sharing.heartbeat.as_millis() as u64,
                false => 0,
            },
        }
    }
}

/// The outages of a source that have ended and need an operator.
fn unrecovered(mut judged: Vec<Judged>, times: &Times) -> Vec<Range<u64>> {
    judged.retain(
        |Judged {
             gap,
             outage,
             resend,
         }| {
            let has_ended = match gap.cause.is_absence() || gap.cause == Cause::Starting {
                true => gap.until_ms + times.peers_ms <= times.ready_ms,
                false => {
                    gap.until_ms < times.started_ms || gap.until_ms + QUIET_MS <= times.ready_ms
                }
            };
            let is_notable = match gap.cause {
                // These causes send no notification here. An expired quarantine and a missing sink have problems of their own.
                Cause::Restart | Cause::QuarantineExpired | Cause::MissingSink => false,
                cause if cause.is_absence() => gap.longest_ms(0) >= RESTART_MS,
                // Gaps of unverified requests send no notification either. They have their own problems, and any client
                // can cause them.
                cause => !cause.is_unverified(),
            };
            let needs_operator = match resend {
                Resend::Manual => true,
                Resend::Unknown => outage.end >= outage.start + ASSUMED_RETRIES_MS,
                Resend::Provider | Resend::Backfill | Resend::Peer => false,
            };
            has_ended && is_notable && needs_operator
        },
    );
    // Each period begins with its whole outage instead of its own gap. That start becomes the problem's ID, which must
    // not change when another gap of the same outage ends.
    judged
        .into_iter()
        .map(|own| own.outage.start..own.gap.until_ms)
        .collect()
}

fn problem(outage: &Range<u64>, sources: &[&str]) -> Problem {
    let mut names = sources[..sources.len().min(NAMES_MAX)].join(", ");
    if sources.len() > NAMES_MAX {
        names += &format!(" and {} more", sources.len() - NAMES_MAX);
    }
    let [from, until, end] = [outage.start, outage.end, outage.end + WARNING_MS].map(time);
    Problem::warning(
        Code::EventsMayBeMissed,
        Subject::Outage(outage.start / 1000),
        format!("Events may have been missed between {from} and {until}, when the node was down or refused hooks. The providers of these sources may not resend them: {names}. This warning ends at {end}, or when the gaps are settled."),
        Advice::new()
            .run("Find the periods", format!("ankusa report --since {from}"))
            .step("Resend the failed deliveries at each provider."),
    )
    .with_count(outage.end.saturating_sub(outage.start) / MINUTE_MS)
}

#[cfg(test)]
mod tests {
    use ankusa_api::verdict::missed::Rule;
    use ankusa_config::providers::facts;
    use ankusa_runtime::gaps::{Gap, Record};
    use ankusa_runtime::names::SourceId;

    use super::*;

    fn reported(provider: &str, gaps: &[Gap], ready_ms: u64) -> Vec<Range<u64>> {
        let rule = Rule {
            names: SourceId::owned("t", "s"),
            facts: facts(provider),
            backfill_ms: 0,
            created_ms: 0,
            settled: Vec::new(),
            is_refusing: false,
            continuing: Vec::new(),
            paths: Vec::new(),
        };
        let mut record = Record::default();
        gaps.iter().for_each(|gap| record.add(None, *gap));
        let times = Times {
            started_ms: 0,
            ready_ms,
            peers_ms: 0,
        };
        join(unrecovered(rule.judge(&record), &times), 0)
    }

    #[test]
    fn refusals_before_a_crash_do_not_move_the_start_of_a_reported_outage() {
        let gaps = [
            Gap::new(Cause::Refused, 0..MINUTE_MS),
            Gap::new(Cause::Crash, 50_000..70_000),
        ];
        for ready_ms in [70_000, 999_000] {
            assert_eq!(reported("github", &gaps, ready_ms)[0], 0..70_000);
        }
    }

    #[test]
    fn refusals_are_reported_after_their_end_unless_the_provider_retries() {
        for (provider, minutes, ready_minute, expected) in [
            ("github", 1, 2, 0),
            ("github", 1, 3, 1),
            ("stripe", 120, 999, 0),
            ("hmac", 1, 999, 0),
            ("hmac", 5, 999, 1),
        ] {
            let gap = Gap::new(Cause::Refused, 0..minutes * MINUTE_MS);
            let found = reported(provider, &[gap], ready_minute * MINUTE_MS);
            assert_eq!(found.len(), expected, "{provider} {minutes} {ready_minute}");
        }
    }

    #[test]
    fn forged_requests_add_no_second_alert() {
        for (cause, expected) in [
            (Cause::Verification, 0),
            (Cause::TooLarge, 0),
            (Cause::UnknownSource, 0),
            (Cause::InvalidRequest, 0),
            (Cause::Refused, 1),
            (Cause::Starting, 1),
        ] {
            let gap = Gap {
                requests: 1000,
                ..Gap::new(cause, 0..9)
            };
            assert_eq!(reported("github", &[gap], 999_000).len(), expected);
        }
    }
}
