//! Reports each past outage whose events will not come again by themselves, for a day.

use std::ops::Range;

use crate::admin::api::{Resend, Status};
use crate::admin::verdict::missed::Judged;
use crate::admin::{Admin, gaps};
use crate::health::problems::{Code, Problem, Subject};
use crate::host_loss::backup::text::time;
use crate::host_loss::lost_periods::WARNING_MS;
use crate::ingest::counts::MINUTE_MS;
use crate::platform::gaps::{Cause, join};
use crate::routing::yield_if_due;

/// A shorter down period is taken for a restart.
const RESTART_MS: u64 = 10_000;
/// A provider with unknown retries is assumed to retry for this long.
const ASSUMED_RETRIES_MS: u64 = 5 * MINUTE_MS;
/// Refusals, or the lack of a certificate, have ended if they have not continued for this long.
const SETTLED_MS: u64 = 90_000;
/// Outages that are closer than this are one problem.
const DISTANCE_MS: u64 = 60 * MINUTE_MS;
const NAMES_MAX: usize = 10;

pub(super) async fn problems(admin: &Admin, view: &Status) -> Vec<Problem> {
    let core = &admin.core;
    let config = core.config.borrow().clone();
    if view.ready {
        admin.watch.ready_ms.set(view.now);
    }
    let ready_ms = admin.watch.ready_ms.get().max(view.started_at);
    // The next heartbeats show whether another node was running.
    let peers_ms = match config.sharing().is_shared {
        true => 3 * config.sharing().heartbeat.as_millis() as u64,
        false => 0,
    };
    let times = Times {
        started_ms: view.started_at,
        ready_ms,
        peers_ms,
    };
    let mut record = core.node.gaps.record().clone();
    record.unready = None;
    let last_day = view.now.saturating_sub(WARNING_MS)..u64::MAX;
    let mut affected = Vec::new();
    let mut all = Vec::new();
    for (rule, _) in gaps::sources(core, &record, &last_day).await {
        // Any client can choose the name of a source that does not exist.
        if config.has_source(&rule.names.tenant, &rule.names.source) {
            let periods = unrecovered(rule.judge(&record), &times);
            all = join([all, periods.clone()].concat(), DISTANCE_MS);
            affected.push((rule.names.full_name(), periods));
        }
        yield_if_due(&*core.host).await;
    }
    let mut found = Vec::new();
    for outage in all.iter().filter(|own| view.now < own.end + WARNING_MS) {
        let mut names = Vec::new();
        for (name, periods) in &affected {
            if periods.iter().any(|own| outage.contains(&own.start)) {
                names.push(name.as_str());
            }
            yield_if_due(&*core.host).await;
        }
        found.push(problem(outage, &names));
    }
    found
}

struct Times {
    started_ms: u64,
    /// When the node was last found ready.
    ready_ms: u64,
    /// How long it takes to learn that another node was running.
    peers_ms: u64,
}

/// The outages of a source that have ended and need an operator.
fn unrecovered(mut judged: Vec<Judged>, times: &Times) -> Vec<Range<u64>> {
    judged.retain(
        |Judged {
             gap,
             outage,
             resend,
         }| {
            let has_ended = match gap.cause.is_absence() {
                true => gap.until_ms + times.peers_ms <= times.ready_ms,
                false => {
                    gap.until_ms < times.started_ms || gap.until_ms + SETTLED_MS <= times.ready_ms
                }
            };
            let is_notable = match gap.cause {
                // The last two have problems of their own.
                Cause::Restart | Cause::QuarantineExpired | Cause::MissingSink => false,
                cause if cause.is_absence() => gap.until_ms >= gap.from_ms + RESTART_MS,
                // So do unverified requests, which must not let a stranger cause further alerts.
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
    // The start is the problem's ID, so it must not move when another gap of the outage ends.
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
        format!("Events may have been missed between {from} and {until}, when the node was down or refused hooks. The providers of these sources may not resend them: {names}. This warning ends at {end}."),
        format!("Resend the failed deliveries at each provider. Find the periods with `ankusa report --since {from}`."),
    )
    .with_count(outage.end.saturating_sub(outage.start) / MINUTE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::verdict::missed::Rule;
    use crate::config::providers::facts;
    use crate::platform::gaps::{Gap, Record};
    use crate::platform::names::SourceId;

    fn reported(provider: &str, gaps: &[Gap], ready_ms: u64) -> Vec<Range<u64>> {
        let rule = Rule {
            names: SourceId::owned("t", "s"),
            facts: facts(provider),
            backfill_ms: 0,
            created_ms: 0,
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
        ] {
            let gap = Gap {
                requests: 1000,
                ..Gap::new(cause, 0..9)
            };
            assert_eq!(reported("github", &[gap], 999_000).len(), expected);
        }
    }
}
