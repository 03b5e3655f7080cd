//! A handler gets only as many hooks as it can take, also while their requests wait.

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
/// The provider waits for 58 at a time. As many can have just become late, beside the 16 that are allowed.
const OPEN_MAX: usize = 2 * 58 + 16;
/// Every event then waits for a reply, for 1.9 seconds.
const WITH_REPLIES: [&str; 2] = ["decisions: provider", ""];

#[test]
#[ignore = "slow"]
fn a_sale_runs_no_checkout_twice() {
    let outcome = on_executor(|| through_node(SALE));
    assert_eq!(outcome.runs.len(), SALE.events().count());
    assert!(outcome.open_max <= OPEN_MAX, "{}", outcome.open_max);
}

#[test]
#[ignore = "slow"]
fn checkouts_do_not_wait_while_the_handler_has_free_workers() {
    let row = Row {
        fault: Fault::Workers {
            count: 64,
            work_ms: 1_000,
        },
        fault_ms: 3_000,
        interval_ms: 18,
        ..SALE
    };
    let runs = on_executor(|| through_node(row)).runs;
    assert_eq!(runs.len(), row.events().count());
    let took_ms = runs.last().unwrap().1 - runs[0].1;
    assert!(took_ms <= row.fault_ms + 100, "{runs:?}");
}

#[test]
#[ignore = "slow"]
fn events_whose_replies_are_late_do_not_fill_the_queue_of_the_handler() {
    let row = Row {
        edit: WITH_REPLIES,
        ..SALE
    };
    let outcome = on_executor(|| through_node(row));
    assert_eq!(outcome.runs.len(), row.events().count());
    assert!(outcome.open_max <= OPEN_MAX, "{}", outcome.open_max);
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
#[ignore = "slow"]
fn a_checkout_that_misses_its_wait_stays_ahead_of_the_backlog() {
    let row = Row {
        fault: Fault::Workers {
            count: 100,
            work_ms: 8_000,
        },
        fault_ms: 2_160,
        interval_ms: 10,
        other_events: 200,
        edit: ["concurrency: auto", "concurrency: 32"],
        ..SALE
    };
    let runs = on_executor(|| through_node(row)).runs;
    assert_eq!(runs.len(), row.events().count());
    let last_checkout = runs.iter().rposition(|(event, _)| *event >= 200).unwrap();
    assert!(last_checkout < 2 * 32, "{runs:?}");
}
