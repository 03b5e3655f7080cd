//! Bursts of events whose requests wait for the handler.

use super::*;

/// Three times what the handler can process.
const SALE: Row = Row {
    signs_as_provider: true,
    fault: Fault::Workers {
        count: 4,
        work_ms: 400,
    },
    fault_ms: 20_000,
    interval_ms: 33,
    event_type: "checkout.session.completed",
    ..OUTAGE
};
/// Every event then waits for a reply, for 1.9 seconds.
const WITH_REPLIES: [&str; 2] = [
    "      - name: app\n",
    "      - name: app\n        reply_timeout_ms: 1900\n        decisions: none\n",
];

#[test]
#[ignore = "slow"]
fn a_sale_runs_no_checkout_twice_with_a_fixed_concurrency() {
    let row = Row {
        edit: ["concurrency: auto", "concurrency: 4"],
        ..SALE
    };
    let outcome = on_executor(|| through_node(row));
    assert_eq!(outcome.runs.len(), row.events().count());
    assert_eq!(outcome.open_max, 4);
}

#[test]
#[ignore = "slow"]
fn checkouts_do_not_wait_while_the_handler_has_free_workers() {
    for work_ms in [1_000, 10_000] {
        let row = Row {
            fault: Fault::Workers {
                count: 256,
                work_ms,
            },
            fault_ms: 4_000,
            interval_ms: 18,
            ..SALE
        };
        let runs = on_executor(|| through_node(row)).runs;
        assert_eq!(runs.len(), row.events().count());
        let took_ms = runs.last().unwrap().1 - runs[0].1;
        assert!(took_ms <= row.fault_ms + 100, "{runs:?}");
    }
}

#[test]
#[ignore = "slow"]
fn checkouts_that_hang_do_not_hold_a_later_one() {
    let row = Row {
        fault: Fault::HangUntil(9_000),
        fault_ms: 10_000,
        interval_ms: 100,
        ..SALE
    };
    let runs = on_executor(|| through_node(row)).runs;
    let (last, sent_ms) = row.events().last().unwrap();
    let is_prompt = |&(event, at_ms): &(usize, u64)| event == last && at_ms < sent_ms + 1_900;
    assert!(runs.iter().any(is_prompt), "{runs:?}");
}

#[test]
#[ignore = "slow"]
fn a_reply_in_time_is_returned_in_a_burst_and_beside_events_that_hang() {
    let many_workers = Fault::Workers {
        count: 100,
        work_ms: 1_800,
    };
    for (fault, replies) in [(many_workers, 101), (Fault::HangOfHalf, 51)] {
        let row = Row {
            fault,
            fault_ms: 4_000,
            interval_ms: 40,
            edit: WITH_REPLIES,
            ..SALE
        };
        assert_eq!(
            on_executor(|| through_node(row)).replies,
            replies,
            "{row:?}"
        );
    }
}

#[test]
fn timeouts_of_a_proxy_do_not_delay_the_events_for_free_workers() {
    let row = Row {
        fault: Fault::SlowWithFourTimeouts,
        fault_ms: 2 * MINUTE,
        interval_ms: 2_000,
        ..DEPLOY
    };
    let runs = on_executor(|| through_node(row)).runs;
    for (event, sent_ms) in row.events().skip(6) {
        let is_prompt = |&(own, at_ms): &(usize, u64)| own == event && at_ms < sent_ms + 1_000;
        assert!(runs.iter().any(is_prompt), "event {event} of {runs:?}");
    }
}

#[test]
fn a_fixed_concurrency_ends_the_repeats_behind_the_timeout_of_a_proxy() {
    // Four workers finish 24 requests within the proxy's timeout, and the automatic limit is 32.
    let row = Row {
        fault: Fault::Workers {
            count: 4,
            work_ms: 5_000,
        },
        fault_ms: 20_000,
        interval_ms: 200,
        edit: [
            "      - name: app\n",
            "      - name: app\n        concurrency: 4\n",
        ],
        ..DEPLOY
    };
    let outcome = on_executor(|| through_node(row));
    assert_eq!(outcome.runs.len(), row.events().count());
}

#[test]
fn the_advice_for_timeouts_in_the_queue_of_a_slow_handler_ends_the_repeats() {
    let row = Row {
        fault: Fault::Workers {
            count: 4,
            work_ms: 7_500,
        },
        fault_ms: 90_000,
        interval_ms: 1_000,
        ..OUTAGE
    };
    let unchanged = on_executor(|| through_node(row));
    let advice =
        "Set the sink's concurrency to the number of the consumer's workers, and its timeout_ms";
    assert!(
        unchanged.problems.contains(advice),
        "{}",
        unchanged.problems
    );
    let repaired = Row {
        edit: [
            "      - name: app\n",
            "      - name: app\n        concurrency: 4\n",
        ],
        ..row
    };
    let outcome = on_executor(|| through_node(repaired));
    assert_eq!(outcome.runs.len(), row.events().count());
    assert!(
        !outcome.problems.contains("sink_timing_out"),
        "{}",
        outcome.problems
    );
}
