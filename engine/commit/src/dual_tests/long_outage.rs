//! Tests a hook whose publish always times out, for example because it is too large for the link.
//! It looks like an outage of the log, but must not block anything else.

use std::sync::Arc;

use crate::dual::{BreakerState, DualSettings};
use ankusa_wal::HookId;

use super::rig::{Rig, rig_with};
use crate::testing::settings;

/// Creates local-only hooks that are republished one at a time. The first always times out.
fn carried(hooks: usize) -> (Rig, Vec<HookId>) {
    let rig = rig_with(DualSettings {
        breaker_failures: 3,
        group_bytes_max: 1,
        ..settings()
    })
    .serve();
    rig.log_down();
    for n in 0..hooks {
        rig.post(&format!("k{n}"));
    }
    rig.run_ms(10);
    let ids: Vec<HookId> = {
        let state = rig.engine.store.state();
        state.hooks().map(|s| state.hook(s).unwrap().id).collect()
    };
    assert_eq!(ids.len(), hooks);
    rig.script.outlasts.borrow_mut().insert(ids[0]);
    rig.log_up();
    (rig, ids)
}

#[test]
fn the_others_are_completed_and_it_goes_on_once_a_minute() {
    let (rig, ids) = carried(4);
    rig.run_ms(15_000);
    assert_eq!(rig.logged(), ids[1..], "the first kept its turn for ever");
    assert_eq!(rig.log().facts().carried, 1);
    for n in 0..10 {
        assert!(rig.posted(&format!("new{n}")).is_acked());
        rig.run_ms(3_000);
    }
    assert_eq!(rig.log().facts().stuck, 1);
    let calls = || {
        let calls = rig.script.calls.borrow();
        let seq = calls[0][0];
        calls.iter().filter(|call| **call == [seq]).count()
    };
    let before = calls();
    rig.run_ms(120_000);
    assert!((1..=2).contains(&(calls() - before)));
    rig.script.outlasts.borrow_mut().clear();
    rig.run_ms(62_000);
    assert_eq!(rig.log().facts().carried, 0);
}

/// Simulates the node's probe records: the log confirms one every five seconds while a hook is
/// suspect.
fn confirms_others(rig: &Rig, seconds: u64) {
    for second in (5..seconds).step_by(5) {
        let node = Arc::clone(&rig.node);
        rig.world.after(second * 1_000_000, move || {
            if node.pending().doubtful > 0 {
                node.note_confirmed(100 + second, node.ask_head());
            }
        });
    }
}

/// If the failing hook were the breaker's only probe, new hooks would be refused indefinitely.
#[test]
fn a_breaker_that_it_opened_closes_though_it_never_gets_through() {
    let (rig, _) = carried(1);
    rig.run_ms(2_500);
    assert_ne!(rig.node.breaker(), BreakerState::Closed);
    confirms_others(&rig, 100);
    rig.run_ms(20_000);
    assert!(rig.posted("new").is_acked());
    rig.run_ms(60_000);
    assert_eq!(rig.node.breaker(), BreakerState::Closed, "not by it again");
}

#[test]
fn a_boot_ends_without_it_once_the_log_confirms_others() {
    let (rig, ids) = carried(4);
    let rig = rig.crash_with(settings());
    rig.script.outlasts.borrow_mut().insert(ids[0]);
    confirms_others(&rig, 100);
    let republished = rig.engine.republish_local(None, |_| false);
    let republished = rig.world.block_on(republished).unwrap();
    assert_eq!((republished.records, republished.refused), (4, 1));
    let mut logged = rig.logged();
    logged.sort_unstable();
    assert_eq!(logged, ids[1..]);
}

/// Such hooks are retried every minute. Three consecutive failures of them must not open the
/// breaker.
#[test]
fn many_of_them_leave_the_breaker_closed_also_after_a_boot() {
    let (rig, ids) = carried(12);
    rig.script.outlasts.borrow_mut().extend(ids.iter().copied());
    confirms_others(&rig, 1_000);
    rig.run_ms(300_000);
    let takes_hooks = |rig: &Rig, life: &str| {
        for n in 0..60 {
            // Post one at a time, because a half-open breaker admits only one hook.
            let sent = rig.posted(&format!("{life}{n}"));
            assert!(sent.is_acked(), "{life} {n}");
            rig.run_ms(3_100);
        }
    };
    takes_hooks(&rig, "first");
    let rig = rig.crash_with(DualSettings {
        breaker_failures: 3,
        ..settings()
    });
    rig.script.outlasts.borrow_mut().extend(ids);
    confirms_others(&rig, 1_000);
    let republished = rig.engine.republish_local(None, |_| false);
    let republished = rig.world.block_on(republished).unwrap();
    assert_eq!(republished.refused, 12);
    let rig = rig.serve();
    takes_hooks(&rig, "second");
}
