//! The breaker as providers see it.

#![allow(clippy::unwrap_used)]

use ankusa_commit::dual::{BreakerState, DualSettings, Event, NodeLog};
use ankusa_commit::testing::Mode;
use ankusa_intake::{Class, PermanentAbout, Readiness};

use super::rig::{Rig, UNAVAILABLE, rig_with, settings};

fn three() -> Rig {
    rig_with(DualSettings {
        breaker_failures: 3,
        ..settings()
    })
    .serve()
}

#[test]
fn the_breaker_opens_refuses_before_anything_is_written_and_closes_on_the_republishs_confirm() {
    let rig = three();
    rig.log_down();
    let mut sent = 0;
    while rig.node.breaker() == BreakerState::Closed {
        assert_eq!(rig.posted(&format!("k{sent}")).answered().status, 503);
        sent += 1;
        assert!(sent < 5, "three failed attempts in a row");
    }
    let hooks = rig.shard.store.next_seq();
    let refused = rig.posted("x");
    assert_eq!(refused.response(), (503, "intake_unavailable".into()));
    assert_eq!(rig.shard.store.next_seq(), hooks, "no seq was handed out");
    rig.run_ms(10_000);
    // While the log is down, carried records are the probes and no new hook is admitted.
    assert_eq!(rig.posted("y").response().1, "intake_unavailable");
    assert_eq!(rig.shard.store.next_seq(), hooks);
    rig.log_up();
    rig.run_ms(1_100);
    assert_eq!(rig.node.breaker(), BreakerState::Closed);
    assert_eq!(rig.posted("x").answered().status, 201);
    for n in 0..sent {
        assert!(rig.posted(&format!("k{n}")).answered().duplicate);
    }
}

#[test]
fn a_half_open_breaker_admits_one_group_and_closes_when_the_log_confirms_it() {
    let rig = three();
    rig.node.set_readiness(Readiness::NoLeader);
    assert_eq!(rig.node.breaker(), BreakerState::Open);
    rig.run_ms(5_000);
    assert_eq!(
        rig.node.breaker(),
        BreakerState::Open,
        "not before the adapter says that it is there"
    );
    rig.node.set_readiness(Readiness::Up);
    rig.run_ms(50);
    assert_eq!(rig.node.breaker(), BreakerState::HalfOpen);
    rig.script.set(Mode::Silent);
    let probe = rig.post("a");
    rig.run_ms(10);
    assert!(probe.is_open());
    assert_eq!(
        rig.posted("b").response().1,
        "intake_unavailable",
        "one only"
    );
    rig.script.let_go();
    rig.until(|| !probe.is_open());
    assert_eq!(probe.answered().status, 201);
    assert_eq!(rig.node.breaker(), BreakerState::Closed);
}

/// Two cores time the same open breaker. The slower core's timeout must not apply to the probe that
/// the faster core has admitted meanwhile, or a second probe would be admitted.
#[test]
fn an_outdated_breaker_timer_does_not_end_a_running_probe() {
    let node = NodeLog::new(settings(), 2);
    node.breaker_on(Event::NotReady);
    let seen = node.breaker_value();
    node.breaker_elapsed(seen);
    assert!(node.breaker_on(Event::ProbeTaken));
    node.breaker_elapsed(seen);
    assert_eq!(node.breaker(), BreakerState::Probing);
}

#[test]
fn a_failed_probe_reopens_the_breaker_and_its_hook_is_carried() {
    let rig = three();
    rig.node.set_readiness(Readiness::NoLeader);
    rig.node.set_readiness(Readiness::Up);
    rig.run_ms(1_100);
    rig.log_down();
    let probe = rig.posted("a");
    assert_eq!(probe.response(), (503, "intake_unavailable".into()));
    assert_eq!(rig.node.breaker(), BreakerState::Open);
    assert_eq!(rig.log().facts().carried, 1);
    rig.log_up();
    rig.run_ms(2_000);
    assert!(rig.posted("a").answered().duplicate);
}

#[test]
fn a_down_log_never_degrades_to_disk_only() {
    for mode in [
        Mode::Fail(UNAVAILABLE, 1),
        Mode::LandAndFail(UNAVAILABLE, 1),
        Mode::Lost,
        Mode::Fail(Class::NotFound, 1),
        Mode::Fail(Class::Permanent(PermanentAbout::Access), 1),
    ] {
        let rig = three();
        rig.script.set(mode);
        let mut sent = Vec::new();
        for n in 0..40 {
            sent.push(rig.post(&format!("k{}", n % 7)));
            rig.run_ms(1_000);
        }
        let response: Vec<u16> = sent.iter().map(|s| s.answered().status).collect();
        assert!(
            response.iter().all(|status| *status == 503),
            "{mode:?}: {response:?}"
        );
        assert_ne!(rig.node.breaker(), BreakerState::Closed, "{mode:?}");
    }
}

#[test]
fn a_refusal_of_access_opens_the_breaker_at_once_and_claims_are_kept_until_the_deadline() {
    let rig = three();
    let denied = Class::Permanent(PermanentAbout::Access);
    rig.script.set(Mode::Fail(denied, 1));
    assert_eq!(rig.posted("a").response().1, "intake_unavailable");
    assert_eq!(rig.node.breaker(), BreakerState::Open);
    rig.run_ms(10_000);
    assert_eq!(rig.node.pending().stuck, 0);
    assert_eq!(rig.posted("a").response().1, "intake_pending");
    rig.log_up();
    rig.run_ms(2_000);
    assert!(rig.posted("a").answered().duplicate);
}

#[test]
fn a_new_hook_probes_the_log_if_all_carried_records_are_stuck() {
    let rig = three();
    rig.script
        .set(Mode::Fail(Class::Permanent(PermanentAbout::Record), 1));
    assert_eq!(rig.posted("a").response().1, "intake_unavailable");
    rig.run_ms(500);
    assert_eq!(rig.node.pending().stuck, 1);
    rig.node.set_readiness(Readiness::NoLeader);
    rig.node.set_readiness(Readiness::Up);
    rig.run_ms(1_100);
    assert_eq!(rig.node.breaker(), BreakerState::HalfOpen);
    rig.log_up();
    assert_eq!(rig.posted("b").answered().status, 201);
    assert_eq!(rig.node.breaker(), BreakerState::Closed);
}

/// Rejected hooks must not use up the pending limit, or every source would get 503.
#[test]
fn hooks_that_the_log_refuses_for_good_leave_room_for_others() {
    let rig = rig_with(DualSettings {
        pending_max_records: 2,
        ..settings()
    })
    .serve();
    rig.shard.dispatch.set_paused(rig.sink(), true);
    rig.script
        .set(Mode::Fail(Class::Permanent(PermanentAbout::Record), 1));
    for keys in [["a", "b"], ["d", "e"], ["f", "g"]] {
        for key in keys {
            assert_eq!(rig.posted(key).response().1, "intake_unavailable");
        }
        rig.run_ms(500);
    }
    assert_eq!(rig.node.pending().stuck, 6);
    rig.log_up();
    let new = rig.posted("c");
    assert_eq!(new.answered().status, 201);
    rig.run_ms(130_000);
    assert_eq!(rig.node.pending().stuck, 0, "tried again");
    assert_eq!(rig.logged().len(), 7);
    assert!(rig.posted("a").answered().duplicate);
}

#[test]
fn an_unsafe_topic_acknowledges_neither_new_hooks_nor_those_in_flight() {
    let rig = three();
    rig.script.set(Mode::Confirm(50));
    let in_flight = rig.post("a");
    rig.run_ms(10);
    rig.node.set_unsafe(true);
    assert_eq!(
        rig.posted("b").response(),
        (503, "intake_unavailable".into())
    );
    rig.run_ms(30_000);
    assert_eq!(in_flight.response().1, "intake_unavailable");
    assert_eq!(rig.posted("a").response().1, "intake_pending");
    assert!(rig.node.last_error().unwrap().contains("unsafe"));
    rig.node.set_unsafe(false);
    rig.run_ms(2_000);
    assert_eq!(rig.delivered(), [rig.posted("a").id()]);
    assert_eq!(rig.posted("b").answered().status, 201);
    assert_eq!(rig.node.last_error(), None);
}
