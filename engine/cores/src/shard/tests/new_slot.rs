//! Hooks that arrive faster than a new slot is made.

use ankusa_wal::Refusal;

use super::*;

/// Blocks the creation of slots, and commits hooks until one has to wait.
fn waiting_hook() -> (Rig, Rc<Post>) {
    let rig = rig();
    rig.run_ms(500);
    rig.disk
        .set_faults(FaultPlan::none().nth_during(OpKind::Create, 0..u64::MAX, Fault::Hang));
    let waiting = (1..100).find_map(|n| {
        assert_eq!(rig.shard.commit.admit(), Ok(()));
        let post = rig.post_of(n, 10_000);
        rig.run_ms(50);
        rig.verdict(&post).is_none().then_some(post)
    });
    assert_eq!(rig.shard.store.admit(), Err(Refusal::Full));
    (rig, waiting.unwrap())
}

#[test]
fn a_hook_waits_for_a_slot_that_is_being_made() {
    let (rig, post) = waiting_hook();
    rig.disk.set_faults(FaultPlan::none());
    rig.disk.release_hangs();
    rig.run_ms(200);
    assert_eq!(rig.verdict(&post), Some(Verdict::Committed));
}

#[test]
fn a_waiting_hook_is_refused_if_the_slot_cannot_be_made() {
    let (rig, post) = waiting_hook();
    rig.disk
        .set_faults(FaultPlan::none().nth_during(OpKind::Rename, 0..u64::MAX, Fault::ENOSPC));
    rig.disk.release_hangs();
    rig.run_ms(200);
    assert_eq!(rig.verdict(&post), Some(Verdict::StoreUnavailable));
    assert_eq!(rig.shard.commit.admit(), Err(Refusal::Full));
}
