//! The hourly counts, compared with a model across fences, concurrent checkpoints and crashes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use crate::disk::sim::{Fault, OpKind};
use crate::state::tally::{self, ACCEPTED, CALLER, ENDED, HOUR_MS, Owner, WAITING};
use crate::{Delivery, DeliveryState, HookId, Host, Outcome, Record, Seq, SinkNo, TaskClass};

const HOUR: u32 = 500_000;
const SINK: &str = "acme/github/app";
const SOURCE: &str = "acme/github/";

type Counts = BTreeMap<(String, u32, u8), u64>;

fn observe(rig: &Rig) -> Counts {
    let (state, mut all) = (rig.store.state(), Counts::new());
    for (series, live) in (0..).map_while(|at| tally::series(&state, at)) {
        for (hour, counter, value) in live
            .into_iter()
            .chain([&series.counts])
            .flat_map(|own| own.range(0..u32::MAX))
        {
            all.insert(
                (String::from_utf8_lossy(&series.name).into(), hour, counter),
                value,
            );
        }
    }
    all
}

fn with_sink(seed: u64) -> Rig {
    let rig = fresh(seed);
    let (_, name) = rig
        .store
        .state_mut()
        .sink_no(b"acme", b"github", b"app")
        .unwrap();
    rig.store.enqueue(name.unwrap());
    rig
}

/// Writes a group with one hook of `hour`. Returns its seq if it became durable.
fn put_at(rig: &Rig, number: u64, hour: u32) -> Option<Seq> {
    let write = async {
        let mut group = begin_group(&rig.store, 2048).await;
        let mut hook = draft(number, b"{}");
        hook.id = HookId(
            (u128::from(u64::from(hour) * HOUR_MS) << 80 | u128::from(number)).to_be_bytes(),
        );
        hook.extra.sinks = &[SinkNo(0)];
        let seq = group.hook(&hook);
        rig.store.submit(group);
        (next_settled(&rig.store).await.outcome == Outcome::Durable).then_some(seq)
    };
    rig.run(write)
}

#[test]
fn derived_counts_are_exact_after_fences_checkpoints_and_a_crash() {
    let mut fences = 0;
    for seed in 0..6 {
        let (rig, mut model, mut open) = (with_sink(seed), Counts::new(), Vec::new());
        let (host, store) = (rig.world.host(), rig.store.clone());
        let sleeper = host.clone();
        let checkpoints = async move {
            loop {
                let _ = store.checkpoint().await;
                sleeper.sleep(Duration::from_millis(1 + seed)).await;
            }
        };
        host.spawn(TaskClass::Maintenance, Box::pin(checkpoints));
        for number in 0..40 {
            let mut add = |name: &str, hour, counter, by| {
                let count = model.entry((name.into(), hour, counter)).or_default();
                *count = count.wrapping_add_signed(by);
            };
            if open.len() > 5 {
                let (seq, hour) = open.swap_remove(host.random() as usize % open.len());
                let reason = (host.random() % 3) as u8;
                let first =
                    [DeliveryState::Delivered, DeliveryState::Discarded][usize::from(reason > 0)];
                // Only the first end of a delivery counts.
                for state in [first, DeliveryState::Delivered] {
                    let end = Delivery {
                        seq,
                        sink: SinkNo(0),
                        attempts: 1,
                        due_ms: 0,
                        state,
                        reason,
                    };
                    rig.store.enqueue(Record::Delivery(end));
                }
                add(SINK, hour, ENDED + reason, 1);
                add(SINK, hour, WAITING, -1);
            }
            if number % 13 == 12 {
                rig.fail_next(OpKind::SyncData, Fault::EIO);
            }
            let hour = HOUR + (host.random() % 5) as u32;
            let Some(seq) = put_at(&rig, number, hour) else {
                fences += 1;
                continue;
            };
            open.push((seq, hour));
            for (name, counter) in [(SOURCE, ACCEPTED), (SINK, ACCEPTED), (SINK, WAITING)] {
                add(name, hour, counter, 1);
            }
            model.retain(|_, count| *count > 0);
            assert_eq!(observe(&rig), model, "seed {seed}, hook {number}");
            assert_eq!(
                observe(&reopen(&as_seen(&rig)).unwrap()),
                model,
                "seed {seed}, crash after {number}"
            );
        }
        rig.world.kill(&host);
    }
    assert!(fences > 0);
}

#[test]
fn noted_counts_need_no_group_of_their_own_and_can_be_trimmed() {
    let rig = with_sink(1);
    put_at(&rig, 0, HOUR + 1);
    rig.world.run_for(Duration::from_secs(5));
    let syncs = done_of(&rig.disk, OpKind::SyncData);
    for owner in [
        Owner::SourceOf(SinkNo(0)),
        Owner::Source(b"acme", b"github"),
        Owner::Source(b"acme", b"old"),
    ] {
        tally::add(&mut rig.store.state_mut(), owner, HOUR, CALLER);
    }
    tally::request_save(&mut rig.store.state_mut());
    rig.world.run_for(Duration::from_secs(5));
    assert_eq!(done_of(&rig.disk, OpKind::SyncData), syncs);
    put_at(&rig, 1, HOUR + 1);
    let mut counts = observe(&reopen(&as_seen(&rig)).unwrap());
    assert_eq!(counts[&(SOURCE.into(), HOUR, CALLER)], 2);

    let series = (0..)
        .take_while(|at| tally::trim(&mut rig.store.state_mut(), *at, HOUR + 1))
        .count();
    counts.retain(|(_, hour, _), _| *hour > HOUR);
    assert_eq!(
        (observe(&rig), tally::entries(&rig.store.state())),
        (counts, 2)
    );
    // A new name takes the place of the one without counts.
    tally::add(
        &mut rig.store.state_mut(),
        Owner::Source(b"acme", b"new"),
        HOUR + 1,
        CALLER,
    );
    assert!(tally::series(&rig.store.state(), series).is_none());
}
