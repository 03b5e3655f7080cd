//! How soon hooks arrive after an outage, and what the handler gets meanwhile.

use super::*;

/// The time at which the last event is processed. Each must be processed once.
fn last_run_ms(row: Row) -> u64 {
    let runs = on_executor(|| through_node(row)).runs;
    assert_eq!(runs.len(), row.events().count(), "{row:?}");
    runs.last().unwrap().1
}

#[test]
#[ignore = "slow"]
fn delivery_resumes_within_five_seconds_of_the_first_accepted_connection() {
    for (fault_ms, interval_ms) in [
        (3_000, 400),
        (100_000, 3_000),
        (100_000, 25_000),
        (MINUTE, MINUTE),
        (40 * MINUTE, 5 * MINUTE),
    ] {
        let row = Row {
            fault: Fault::Refused,
            fault_ms,
            interval_ms,
            ..DEPLOY
        };
        assert!(last_run_ms(row) < fault_ms + 5_000, "{row:?}");
    }
}

#[test]
#[ignore = "slow"]
fn after_errors_the_breaker_waits_about_as_long_as_the_outage_has_lasted() {
    for fault in [502, 503, 500, 530].map(Fault::Status) {
        for (fault_ms, interval_ms) in [(3_000, 400), (20_000, 2_500), (MINUTE, 3_000)] {
            let row = Row {
                signs_as_provider: true,
                fault,
                fault_ms,
                interval_ms,
                ..OUTAGE
            };
            let last_ms = last_run_ms(row);
            assert!(last_ms < 2 * fault_ms + 5_000, "{row:?}: {last_ms}");
        }
    }
}

#[test]
fn the_first_success_releases_the_failed_hooks_oldest_first() {
    let row = Row {
        fault: Fault::Status(500),
        fault_ms: 100_000,
        interval_ms: 25_000,
        edit: ["concurrency: auto", "concurrency: 1"],
        ..DEPLOY
    };
    let runs = on_executor(|| through_node(row)).runs;
    assert_eq!(runs.len(), 5);
    assert!(
        runs[2..].is_sorted() && runs[4].1 < runs[1].1 + 1_000,
        "{runs:?}"
    );
}

#[test]
fn a_lone_hook_that_fails_gets_only_its_attempts() {
    for status in [500, 502] {
        let row = Row {
            fault: Fault::StatusOfOne(status),
            fault_ms: 10 * MINUTE,
            retry: Some("base_ms: 10s, max_ms: 60m, max_attempts: 4"),
            ..DEPLOY
        };
        let outcome = on_executor(|| through_node(row));
        assert_eq!(
            (outcome.requests, outcome.dead_letters),
            (1 + 4, 1),
            "{row:?}"
        );
    }
}

#[test]
fn with_one_attempt_an_open_breaker_runs_no_hook_twice() {
    let row = Row {
        fault: Fault::Status(500),
        fault_ms: 25_000,
        interval_ms: 4_000,
        edit: ["dispatch:", "dispatch:\n  retry: { max_attempts: 1 }"],
        ..OUTAGE
    };
    let outcome = on_executor(|| through_node(row));
    assert_eq!(outcome.requests, row.events().count() as u64);
    assert_eq!(outcome.dead_letters, 5);
}

#[test]
fn the_short_periods_of_the_breaker_use_no_attempts() {
    let row = Row {
        fault: Fault::Refused,
        fault_ms: 50_000,
        retry: Some("base_ms: 100, max_ms: 60m, max_attempts: 7"),
        ..DEPLOY
    };
    assert!(last_run_ms(row) < MINUTE);
}

#[test]
#[ignore = "slow"]
fn the_delays_beyond_the_last_attempt_double() {
    for (fault_ms, requests_max) in [(10_000, 2 * 12), (HOUR, 2 * 30)] {
        let row = Row {
            fault: Fault::StatusOfAll(500),
            fault_ms,
            retry: Some("max_attempts: 2"),
            ..OUTAGE
        };
        let outcome = on_executor(|| through_node(row));
        let latest_ms = fault_ms + fault_ms.min(5 * MINUTE) + 5_000;
        assert!(outcome.runs[1].1 < latest_ms, "{:?}", outcome.runs);
        assert!(outcome.requests <= requests_max, "{}", outcome.requests);
    }
}

#[test]
fn explicit_breaker_times_still_delay_events() {
    let row = Row {
        fault: Fault::Status(502),
        fault_ms: 3_000,
        interval_ms: 400,
        edit: ["dispatch:", "dispatch:\n  breaker_open_ms: 1m"],
        ..DEPLOY
    };
    assert!(on_executor(|| through_node(row)).runs[1].1 >= MINUTE);
}

#[test]
fn the_hooks_that_the_breaker_has_held_also_arrive_oldest_first() {
    let row = Row {
        fault: Fault::Status(502),
        fault_ms: 25_000,
        interval_ms: 1_000,
        edit: ["concurrency: auto", "concurrency: 1"],
        ..DEPLOY
    };
    let runs = on_executor(|| through_node(row)).runs;
    assert_eq!(runs.len(), row.events().count());
    assert!(runs[2..].is_sorted(), "{runs:?}");
}

#[test]
fn the_success_of_another_group_releases_an_ordered_one() {
    let row = Row {
        fault: Fault::StatusUntil {
            status: 502,
            until_ms: 179_000,
        },
        fault_ms: 181_000,
        interval_ms: 10_000,
        other_events: 19,
        edit: [
            "    sinks:\n      - name: app",
            "    group_by: body.type\n    sinks:\n      - name: app\n        ordered: true",
        ],
        ..DEPLOY
    };
    assert!(last_run_ms(row) < 185_000);
}

#[test]
#[ignore = "slow"]
fn early_retries_add_few_runs_of_events_that_always_fail() {
    let requests = |edit| {
        let row = Row {
            fault: Fault::ErrorOfPairs,
            fault_ms: 3 * MINUTE,
            interval_ms: 6_000,
            edit,
            ..DEPLOY
        };
        on_executor(|| through_node(row)).requests
    };
    let early = requests(["", ""]);
    let usual = requests(["dispatch:", "dispatch:\n  breaker_open_ms: 1s"]);
    assert!(10 * early <= 11 * usual, "{early} against {usual}");
}

#[test]
fn a_hook_with_few_attempts_keeps_its_schedule_after_an_error_of_the_handler() {
    let row = Row {
        fault: Fault::ErrorOfPairs,
        fault_ms: 150_000,
        interval_ms: 5_000,
        retry: Some("base_ms: 60s, max_ms: 60m, max_attempts: 3, jitter: false"),
        ..DEPLOY
    };
    let outcome = on_executor(|| through_node(row));
    assert_eq!(outcome.dead_letters, 0);
    let (_, first_ms) = outcome.runs.iter().find(|(event, _)| *event == 1).unwrap();
    assert!((180_000..185_000).contains(first_ms), "{:?}", outcome.runs);
}

#[test]
fn delivery_resumes_within_a_period_of_the_breaker_after_dropped_packets_or_a_wrong_certificate() {
    for (fault, fault_ms, interval_ms) in [
        (Fault::DroppedPackets, 200_000, 10_000),
        (Fault::WrongCertificate, 70_000, 5_000),
        (Fault::WrongCertificate, 40_000, 40_000),
    ] {
        let row = Row {
            fault,
            fault_ms,
            interval_ms,
            ..DEPLOY
        };
        let last_ms = last_run_ms(row);
        assert!(last_ms < fault_ms + 5 * MINUTE, "{row:?}: {last_ms}");
    }
}

#[test]
fn probes_do_not_use_up_the_attempts_of_a_rejected_client_certificate() {
    let row = Row {
        fault: Fault::RejectedClientCertificate,
        fault_ms: 2 * MINUTE,
        retry: Some("base_ms: 10s, max_ms: 60m, max_attempts: 6"),
        ..DEPLOY
    };
    let outcome = on_executor(|| through_node(row));
    assert_eq!((outcome.runs.len(), outcome.dead_letters), (2, 0));
    assert!(
        outcome.failed_connections <= 5,
        "{}",
        outcome.failed_connections
    );
}

#[test]
fn beside_successes_early_retries_add_at_most_one_run() {
    for status in [500, 502, 530] {
        let row = Row {
            fault: Fault::StatusOfSix(status),
            fault_ms: 40_000,
            interval_ms: 1_000,
            retry: Some("base_ms: 10s, max_ms: 60m, max_attempts: 2"),
            ..DEPLOY
        };
        let outcome = on_executor(|| through_node(row));
        let failed_runs = outcome.requests - outcome.runs.len() as u64;
        assert_eq!(outcome.dead_letters, 6, "{status}");
        assert!(failed_runs <= 6 * (2 + 1), "{status}: {failed_runs}");
    }
}
