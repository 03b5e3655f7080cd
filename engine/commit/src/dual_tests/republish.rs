//! Tests that hooks stored only locally are republished, even if the log rejects some or the
//! pending limits are reached.

use std::time::Duration;

use crate::dual::{DualSettings, Lease, Republished};
use ankusa_intake::{Class, PermanentAbout};
use ankusa_wal::HookId;

use super::rig::Reply;
use super::rig::{Rig, logged_while, rig, rig_with};
use crate::group::Verdict;
use crate::testing::Mode;
use crate::testing::settings;

/// Settings with a pending limit of `records`.
fn room(records: u64) -> DualSettings {
    DualSettings {
        pending_max_records: records,
        ..settings()
    }
}

/// Restarts a node whose hooks are in its store but not in the log. Also returns their ids.
fn local_only(hooks: usize, settings: DualSettings) -> (Rig, Vec<HookId>) {
    let rig = rig().serve();
    rig.consumer.pause();
    rig.script.set(Mode::Lost);
    for n in 0..hooks {
        rig.post(&format!("k{n}"));
        rig.run_ms(20);
    }
    let again = rig.crash_with(settings);
    let ids: Vec<HookId> = {
        let state = again.engine.store.state();
        state.hooks().map(|s| state.hook(s).unwrap().id).collect()
    };
    assert_eq!(ids.len(), hooks);
    (again, ids)
}

fn republish(rig: &Rig, timeout: Option<Duration>) -> Republished {
    let republished = rig.engine.republish_local(timeout, |_| false);
    rig.world.block_on(republished).unwrap()
}

/// Rejected hooks must free their pending capacity, or a startup with more of them than the limit
/// would never finish.
#[test]
fn a_boot_ends_and_new_hooks_are_taken_though_more_are_refused_than_there_is_room_for() {
    let (rig, ids) = local_only(5, room(1));
    rig.script.refuses.borrow_mut().extend(ids[..4].to_vec());
    let republished = republish(&rig, None);
    assert_eq!((republished.records, republished.refused), (5, 4));
    rig.engine.restore_deferred(&rig.claims, 0);
    assert_eq!(rig.logged(), ids[4..]);
    assert!(rig.posted("new").is_acked());
    rig.run_ms(1_200);
    let sums = rig.node.pending();
    assert_eq!((sums.records, sums.carried, sums.stuck), (0, 4, 4));
    let (_, exceptions, _) = rig.stored_marks();
    assert_eq!(exceptions.len(), 4, "each is named: {exceptions:?}");
    for id in &ids[..4] {
        let state = rig.engine.store.state();
        let hook = state.hook(state.slot_of_id(*id).unwrap()).unwrap();
        assert!(rig.log().parked(hook.seq).unwrap().stuck);
    }
    rig.run_ms(62_000);
    assert_eq!(rig.node.pending().stuck, 4, "tried again, refused again");
    assert_eq!(rig.posted("k0").reply(), Reply::Carried);
    rig.script.refuses.borrow_mut().clear();
    rig.run_ms(62_000);
    assert!(ids.iter().all(|id| rig.logged().contains(id)));
    assert_eq!(rig.node.pending().carried, 0);
    assert_eq!(rig.stored_marks().1, [0; 0]);
    assert_eq!(rig.posted("k0").id(), ids[0]);
}

#[test]
fn a_hook_refused_at_a_boot_is_named_in_the_log_once_a_minute() {
    let (rig, ids) = local_only(3, room(1));
    rig.script.refuses.borrow_mut().extend(ids);
    let said = logged_while("a hook is stuck", || {
        republish(&rig, None);
        rig.run_ms(50_000);
    });
    assert_eq!(said.len(), 1, "{said:?}");
    assert!(said[0].contains("max.message.bytes"), "{said:?}");
    let said = logged_while("a hook is stuck", || rig.run_ms(60_000));
    assert_eq!(said.len(), 1, "{said:?}");
    assert!(said[0].contains("max.message.bytes"), "{said:?}");
}

#[test]
fn a_boot_ends_though_others_have_all_the_room() {
    let (rig, ids) = local_only(3, room(2));
    let others = Lease::default();
    assert!(others.take(&rig.node.limits, 1) && others.take(&rig.node.limits, 1));
    let republished = republish(&rig, None);
    assert_eq!((republished.records, republished.refused), (3, 0));
    assert_eq!(rig.logged(), ids);
}

/// Rejected hooks that fill the pending limit must not block the republish after a loss of log
/// records.
#[test]
fn a_lost_log_gets_everything_again_though_refused_hooks_have_all_the_room() {
    let rig = rig_with(room(2)).serve();
    rig.consumer.pause();
    let mut acked: Vec<HookId> = ["a", "b", "c"].map(|key| rig.posted(key).id()).into();
    rig.node.note_head(3, rig.node.ask_head());
    rig.script
        .set(Mode::Fail(Class::Permanent(PermanentAbout::Record), 1));
    for key in ["d", "e"] {
        assert_eq!(
            rig.posted(key).reply(),
            Reply::Failed(Verdict::IntakeUnavailable)
        );
    }
    rig.run_ms(500);
    assert_eq!(rig.node.pending().stuck, 2);
    {
        let state = rig.engine.store.state();
        let ids = state.hooks().map(|slot| state.hook(slot).unwrap().id);
        let refused = ids.filter(|id| !acked.contains(id));
        rig.script.refuses.borrow_mut().extend(refused);
    }
    rig.log_up();
    rig.script.lose_all();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(2_000);
    acked.push(rig.posted("f").id());
    let logged = rig.logged();
    assert!(acked.iter().all(|id| logged.contains(id)), "in one place");
    assert_eq!(rig.node.pending().stuck, 2);
}

#[test]
fn how_far_it_is_is_said_while_the_log_keeps_a_boot_waiting() {
    let (rig, ids) = local_only(3, settings());
    rig.log_down();
    let script = std::rc::Rc::clone(&rig.script);
    rig.world
        .after(35_000_000, move || script.set(Mode::Confirm(1)));
    let said = logged_while("republishing unconfirmed hooks", || {
        assert_eq!(republish(&rig, None).records, 3);
    });
    assert_eq!(said.len(), 3, "{said:?}");
    assert!(said[0].contains("open=3"), "{said:?}");
    let mut logged = rig.logged();
    logged.sort_unstable();
    assert_eq!(logged, ids);
}

/// Offline recovery has a timeout. Hooks that it did not republish must stay above the watermark.
#[test]
fn a_log_that_answers_for_nothing_is_given_up_where_somebody_says_when() {
    let (rig, ids) = local_only(3, room(2));
    rig.script.set(Mode::Lost);
    let given_up = republish(&rig, Some(Duration::from_secs(10)));
    assert!(given_up.is_given_up);
    rig.run_ms(1_200);
    assert_eq!(rig.stored_marks().0, 0, "the watermark stands");
    let again = rig.crash();
    assert_eq!(republish(&again, Some(Duration::from_secs(10))).records, 3);
    assert_eq!(again.logged(), ids);
}

/// The provider got 503 for this hook. Its retry must not be treated as a duplicate of a hook that
/// neither the log nor the store can supply.
#[test]
fn a_hook_that_cannot_be_read_for_the_log_keeps_no_key() {
    for is_readable in [true, false] {
        let (rig, ids) = local_only(1, settings());
        let seq = {
            let state = rig.engine.store.state();
            state.hook(state.slot_of_id(ids[0]).unwrap()).unwrap().seq
        };
        if !is_readable {
            rig.log().note_unreadable(seq);
        }
        rig.engine.restore_deferred(&rig.claims, 0);
        assert_eq!(rig.posted("k0").is_duplicate(), is_readable);
    }
}
