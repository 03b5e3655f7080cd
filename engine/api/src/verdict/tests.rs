use ankusa_config::providers::facts;
use ankusa_runtime::gaps::{Cause, Gap, Record};
use ankusa_runtime::names::SourceId;
use serde_json::json;

use super::missed::Rule;
use super::*;
use crate::Resend;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn the_strict_verdict_covers_missed_events_and_ignores_strangers() -> serde_json::Result<()> {
    for (members, plain, strict) in [
        (r#""older":{"waiting":1}"#, Delivered, Pending),
        (r#""older":{"dead":1}"#, Delivered, Failed),
        (r#""deliveries":{"dead":1}"#, Failed, Failed),
        (r#""missed":[{"resend":"provider"}]"#, Delivered, Pending),
        (r#""missed":[{"resend":"unknown"}]"#, Delivered, Failed),
        (r#""down":[{"cause":"restart"}]"#, Delivered, Delivered),
        // The sources that existed then are in `missed`.
        (
            r#""down":[{"cause":"stop"}],"inexact":[{"cause":"crash"}]"#,
            Delivered,
            Delivered,
        ),
        (
            r#""findings":[{"verdict":"delivered","holds_strict":true}]"#,
            Delivered,
            Pending,
        ),
        (r#""down_kept_since":1"#, Delivered, Pending),
        (r#""unverified":{"dropped":99}"#, Delivered, Delivered),
        (r#""requests":{"expired":1}"#, Failed, Failed),
        (
            r#""requests":{"expired":1,"expired_stray":1}"#,
            Failed,
            Delivered,
        ),
        (r#""requests":{"in_quarantine":1}"#, Pending, Pending),
        (
            r#""requests":{"in_quarantine":1},"unfinished":{}"#,
            Pending,
            Delivered,
        ),
        (r#""unfinished":{"in_quarantine":1}"#, Delivered, Pending),
        (
            r#""deliveries":{"waiting":1},"unfinished":{}"#,
            Pending,
            Pending,
        ),
        (
            r#""deliveries":{"waiting":1,"dead":1},"unfinished":{},"before":1"#,
            Failed,
            Delivered,
        ),
        (r#""deliveries":{"waiting":1},"before":1"#, Pending, Pending),
        (
            r#""unfinished":{"running":1},"before":1"#,
            Delivered,
            Pending,
        ),
        (
            r#""settled":[{"resend":"manual"}],"older":{"dead":1}"#,
            Delivered,
            Failed,
        ),
        (
            r#""settled":[{"causes":["dropped"]}],"unverified":{"dropped_of_verified_clients":1}"#,
            Delivered,
            Delivered,
        ),
        (
            r#""settled":[{"causes":["provider_key"]}],"requests":{"refused":1}"#,
            Failed,
            Delivered,
        ),
        (
            r#""settled":[{"causes":["restore"]}],"inexact":[{"cause":"host_loss"}]"#,
            Failed,
            Failed,
        ),
        // The counts of release 0.6.0.
        (
            r#""requests":{"accepted":1,"refused":1}"#,
            Delivered,
            Pending,
        ),
        (
            r#""requests":{"refused":10,"refused_unsigned":10,"refused_stray":10}"#,
            Failed,
            Delivered,
        ),
        (
            r#""requests":{"refused":10,"refused_unverified":10}"#,
            Failed,
            Failed,
        ),
    ] {
        let mut report: Report = serde_json::from_str(&format!("{{{members}}}"))?;
        report.judge(Coverage::Whole);
        assert_eq!(
            (report.verdict, report.strict_verdict),
            (plain, Some(strict)),
            "{members}"
        );
        assert_eq!(report.passes_strict(), strict == Delivered);
    }
    Ok(())
}

#[test]
fn the_worst_count_or_finding_decides() -> serde_json::Result<()> {
    use crate::verdict::tests::Coverage::{OneNode, Partial, Whole};
    for (json, coverage, expected) in [
        ("{}", Whole, Delivered),
        ("{}", Partial, Pending),
        (r#"{"kept_since":1}"#, Whole, Pending),
        (
            r#"{"requests":{"accepted":1,"refused":9}}"#,
            Whole,
            Delivered,
        ),
        (r#"{"requests":{"refused":9}}"#, Whole, Failed),
        (r#"{"requests":{"purged":1}}"#, Whole, Delivered),
        (r#"{"deliveries":{"purged":1}}"#, Whole, Failed),
        (r#"{"deliveries":{"waiting":1}}"#, Whole, Pending),
        (r#"{"deliveries":{"waiting":1,"dead":1}}"#, Partial, Failed),
        (r#"{"deliveries":{"handed_over":1}}"#, Whole, Delivered),
        (r#"{"deliveries":{"handed_over":1}}"#, OneNode, Pending),
        (r#"{"inexact":[{"cause":"crash"}]}"#, Whole, Delivered),
        (r#"{"inexact":[{"cause":"host_loss"}]}"#, Whole, Failed),
        (
            r#"{"findings":[{"verdict":"delivered"}]}"#,
            Whole,
            Delivered,
        ),
        (r#"{"findings":[{"verdict":"failed"}]}"#, Whole, Failed),
    ] {
        let mut report: Report = serde_json::from_str(json)?;
        report.judge(coverage);
        assert_eq!(report.verdict, expected, "{json}: {}", report.summary);
    }
    Ok(())
}

#[test]
fn without_later_hooks_and_stray_requests_the_strict_verdict_is_never_better()
-> serde_json::Result<()> {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..2000 {
        let mut json = json!(Report::default());
        for part in ["requests", "deliveries", "older"] {
            for (name, count) in json[part].as_object_mut().into_iter().flatten() {
                if random.u8(..16) == 0 && !name.ends_with("stray") {
                    *count = random.u64(..20).into();
                }
            }
        }
        if random.bool() {
            json["unfinished"] = json!({ "in_quarantine": json["requests"]["in_quarantine"], "delayed": random.u8(..2) });
        }
        let mut report: Report = serde_json::from_value(json.clone())?;
        report.judge([Coverage::Whole, Coverage::OneNode, Coverage::Partial][random.usize(..3)]);
        assert!(report.strict_verdict >= Some(report.verdict), "{json}");
        assert_eq!(
            report.headline.matches('.').count(),
            1,
            "{}",
            report.headline
        );
    }
    Ok(())
}

#[test]
fn a_silence_counts_only_if_no_node_has_received_a_hook() -> serde_json::Result<()> {
    for (other_until, coverage, expected) in [
        (100, Coverage::Whole, Delivered),
        (95, Coverage::Whole, Delivered),
        (80, Coverage::Whole, Failed),
        (80, Coverage::OneNode, Pending),
    ] {
        let mut report: Report = serde_json::from_value(json!({ "until": 999, "watched": [
            { "source": "s", "expect_every_ms": 10, "silent": [{ "from": 0, "until": 100 }] },
            { "source": "s", "active": [{ "from": 0, "until": other_until }] },
            { "source": "other", "active": [{ "from": 0, "until": 100 }] },
        ] }))?;
        report.judge(coverage);
        assert_eq!(report.strict_verdict, Some(expected), "{other_until}");
    }
    Ok(())
}

#[test]
fn another_gap_is_subtracted_from_a_silence_and_a_hook_restarts_it() -> serde_json::Result<()> {
    for (other, is_hook, expected) in [
        (47..49, false, Failed),
        (47..49, true, Delivered),
        (20..70, false, Delivered),
    ] {
        let other = json!([{ "from": other.start, "until": other.end }]);
        let mut report: Report = serde_json::from_value(json!({ "until": 999, "watched": [{
            "source": "s", "expect_every_ms": 60, "silent": [{ "from": 0, "until": 96 }],
            "active": other, "receiving": if is_hook { other.clone() } else { json!([]) },
        }] }))?;
        report.judge(Coverage::Whole);
        assert_eq!(report.strict_verdict, Some(expected), "{other} {is_hook}");
    }
    Ok(())
}

fn rule(provider: &str) -> Rule {
    Rule {
        names: SourceId::owned("t", "s"),
        facts: facts(provider),
        backfill_ms: 0,
        created_ms: 0,
        settled: Vec::new(),
        is_refusing: false,
        continuing: Vec::new(),
        paths: Vec::new(),
    }
}

fn record(gaps: impl IntoIterator<Item = Gap>) -> Record {
    let mut record = Record::default();
    gaps.into_iter().for_each(|gap| record.add(None, gap));
    record
}

fn open(rule: &Rule, record: &Record, period: Range<u64>) -> Option<MissedEvents> {
    rule.missed(&rule.gaps_in(record, &period).0)
}

fn resend(rule: &Rule, gaps: impl IntoIterator<Item = Gap>) -> Option<Resend> {
    Some(open(rule, &record(gaps), 0..u64::MAX)?.resend)
}

#[test]
fn the_refusals_of_a_start_count_although_another_node_was_ready() {
    let absence = Gap {
        is_covered: true,
        ..Gap::new(Cause::Restore, 0..60_000)
    };
    let gaps = [absence, Gap::of_request(Cause::Starting, 50_000)];
    assert_eq!(resend(&rule("github"), [absence]), Some(Resend::Peer));
    assert_eq!(resend(&rule("github"), gaps), Some(Resend::Manual));
}

#[test]
fn daily_starts_are_separate_outages_that_need_no_action_if_the_provider_retries() {
    let starts = (0..5).map(|day| Gap::of_request(Cause::Starting, day * 24 * HOUR_MS));
    let missed = open(&rule("stripe"), &record(starts), 0..u64::MAX);
    assert!(missed.is_some_and(|missed| missed.needs_no_action()));
}

#[test]
fn a_gap_is_compared_with_the_retries_of_the_provider() {
    use Cause::{QuarantineExpired, Restart, Starting, Stop, TooLarge, Verification};

    use Resend::{Backfill, Manual, Peer, Provider, Unknown};
    for (provider, backfill_ms, cause, until_ms, is_covered, expected) in [
        ("stripe", 0, Stop, 2 * HOUR_MS, false, Some(Provider)),
        ("stripe", 0, Stop, 80 * HOUR_MS, false, Some(Manual)),
        ("stripe", 0, Verification, 1, false, Some(Provider)),
        ("stripe", 0, TooLarge, 1, false, Some(Manual)),
        ("github", 9, QuarantineExpired, 1, false, Some(Manual)),
        ("github", 0, Stop, 1, false, Some(Manual)),
        ("github", 0, Stop, 1, true, Some(Peer)),
        ("github", 9, Stop, 1, false, Some(Backfill)),
        ("github", 9, Starting, 1, false, Some(Backfill)),
        ("github", 9, Stop, 9, false, Some(Manual)),
        ("github", 0, Restart, 4000, false, None),
        ("slack", 0, Restart, 4000, false, Some(Provider)),
        ("hmac", 0, Restart, 4999, false, None),
        ("hmac", 0, Restart, 5000, false, Some(Unknown)),
        ("hmac", 0, Stop, 1, false, Some(Unknown)),
    ] {
        let gap = Gap {
            is_covered,
            ..Gap::new(cause, 0..until_ms)
        };
        let rule = Rule {
            backfill_ms,
            ..rule(provider)
        };
        assert_eq!(resend(&rule, [gap]), expected, "{provider} {gap:?}");
    }
}

#[test]
fn only_a_failed_verification_warns_that_retries_can_fail_too() {
    for (cause, warns) in [(Cause::Verification, true), (Cause::Refused, false)] {
        let record = record([Gap::of_request(cause, HOUR_MS)]);
        let missed = open(&rule("stripe"), &record, 0..u64::MAX);
        let has_warning = missed.map(|missed| missed.next_step.contains("refused again"));
        assert_eq!(has_warning, Some(warns), "{cause:?}");
    }
}

#[test]
fn the_refused_retries_of_one_event_are_one_outage() {
    for (hours, expected) in [
        (&[0, 1, 3, 7, 15, 39, 71][..], Resend::Manual),
        (&[0, 71], Resend::Provider),
    ] {
        let gaps = hours
            .iter()
            .map(|hour| Gap::of_request(Cause::Refused, hour * HOUR_MS));
        assert_eq!(resend(&rule("stripe"), gaps), Some(expected));
    }
}

#[test]
fn a_gap_affects_only_the_periods_and_sources_that_it_overlaps() {
    let record = record([1, 30].map(|hour| Gap::of_request(Cause::Refused, hour * HOUR_MS + 5)));
    let daily_until = |rule: Rule, hours: std::ops::Range<u64>| {
        let missed = open(&rule, &record, hours.start * HOUR_MS..hours.end * HOUR_MS);
        missed.map(|missed| missed.daily_until / HOUR_MS)
    };
    assert_eq!(daily_until(rule("stripe"), 1..2), Some(26));
    assert_eq!(daily_until(rule("stripe"), 2..30), None);
    assert_eq!(
        daily_until(
            Rule {
                created_ms: 2 * HOUR_MS,
                ..rule("stripe")
            },
            0..30
        ),
        None
    );
}

#[test]
fn a_shortened_list_still_covers_every_period() {
    let record = record((0..50).map(|n| Gap::new(Cause::Stop, n * 10..n * 10 + 1)));
    let all = open(&rule("github"), &record, 0..999)
        .unwrap_or_default()
        .periods;
    assert_eq!((all.len(), all[9].from, all[9].until), (10, 90, 491));
}

#[test]
fn a_broken_connection_extends_no_outage_even_in_a_full_record() {
    let mut random = fastrand::Rng::with_seed(1);
    let rule = rule("stripe");
    for (is_isolated, expected) in [(true, Resend::Provider), (false, Resend::Manual)] {
        let mut record = Record::default();
        for day in 0..90 {
            let at_ms = (24 * day + random.u64(..4)) * HOUR_MS;
            record.add(
                Some(rule.names.as_deref()),
                Gap {
                    is_isolated,
                    ..Gap::of_request(Cause::InvalidRequest, at_ms)
                },
            );
            record.add(None, Gap::new(Cause::Stop, at_ms..at_ms + 12_000));
        }
        assert_eq!(
            open(&rule, &record, 0..u64::MAX).map(|own| own.resend),
            Some(expected)
        );
    }
}

#[test]
fn a_full_record_judges_the_last_day_exactly_and_no_merged_time_as_an_outage() {
    const DAY_MS: u64 = 24 * HOUR_MS;
    let rule = rule("shopify");
    let mut record = Record::default();
    let today = [60 * DAY_MS, 60 * DAY_MS + 5 * HOUR_MS];
    for at_ms in (0..59).map(|day| day * DAY_MS).chain(today) {
        let gap = Gap::of_request(Cause::Verification, at_ms);
        record.add(Some(rule.names.as_deref()), gap);
    }
    let restarts = (0..200).map(|n| n * 7 * HOUR_MS);
    for at_ms in restarts.chain([60 * DAY_MS, 60 * DAY_MS + 20_000]) {
        record.add(None, Gap::new(Cause::Restart, at_ms..at_ms + 1000));
    }
    let daily = open(&rule, &record, 60 * DAY_MS..u64::MAX).unwrap_or_default();
    let periods = Vec::from_iter(daily.periods.iter().map(|own| own.range()));
    assert_eq!(periods, today.map(|at_ms| at_ms..at_ms + 1));
    let all = open(&rule, &record, 0..u64::MAX).unwrap_or_default();
    assert_eq!(
        (all.resend, all.causes),
        (Resend::Provider, vec![Cause::Verification])
    );
}

#[test]
fn merging_never_shortens_an_outage() {
    let mut random = fastrand::Rng::with_seed(1);
    let rule = rule("shopify");
    for _ in 0..100 {
        let pause_max_ms = random.u64(1..6) * HOUR_MS;
        let mut record = Record::default();
        let mut exact = Record::default();
        let mut at_ms = 0;
        // The list of the node has room for all of them.
        for _ in 0..100 {
            at_ms += random.u64(..pause_max_ms);
            let gap = Gap::of_request(Cause::Refused, at_ms);
            record.add(Some(rule.names.as_deref()), gap);
            exact.add(None, gap);
        }
        let longest = |record: &Record| {
            let judged = rule.judge(record).into_iter();
            judged.map(|own| own.outage.end - own.outage.start).max()
        };
        assert!(longest(&record) >= longest(&exact), "{record:?}");
    }
}

#[test]
fn a_settled_gap_counts_toward_its_outage_and_a_later_refusal_opens_it() {
    let gaps = [0, 30, 60].map(|hour| Gap::of_request(Cause::Verification, hour * HOUR_MS));
    let mut rule = rule("stripe");
    rule.settled.push(ankusa_health::gaps::settled::Cover {
        until_ms: gaps[2].until_ms,
        cause: Some(Cause::Verification),
        stamp: Some(gaps[2].until_ms),
        ..Default::default()
    });
    assert_eq!(resend(&rule, gaps), None);
    for (later_ms, expected) in [(1, Resend::Provider), (20 * HOUR_MS, Resend::Manual)] {
        let later = Gap::of_request(Cause::Verification, 60 * HOUR_MS + later_ms);
        assert_eq!(
            resend(&rule, gaps.into_iter().chain([later])),
            Some(expected)
        );
    }
}

#[test]
fn the_summary_promises_nothing_after_refusals() -> serde_json::Result<()> {
    for (members, expected) in [
        (r#""missed":[{"resend":"provider"}]"#, true),
        (
            r#""missed":[{"resend":"provider","causes":["stop"]}]"#,
            true,
        ),
        (
            r#""missed":[{"resend":"provider","continues":true}]"#,
            false,
        ),
        (
            r#""missed":[{"resend":"provider","causes":["invalid_request"]}]"#,
            false,
        ),
        (
            r#""missed":[{"resend":"provider","causes":["stop","verification"]}]"#,
            false,
        ),
    ] {
        let mut report: Report = serde_json::from_str(&format!("{{{members}}}"))?;
        report.judge(Coverage::Whole);
        assert_eq!(report.strict_verdict, Some(Pending));
        assert!(!report.summary.contains("to do"), "{members}");
        assert_eq!(
            report.summary.contains("should arrive"),
            expected,
            "{members}"
        );
    }
    Ok(())
}
