//! Tests damage to part of a group with many hooks. A repair must discard only the hooks in that part.

use std::collections::BTreeMap;
use std::future::poll_fn;

use super::log::on;
use super::with_store::{config, open};
use crate::disk::BLOCK_BYTES;
use crate::disk::sim::{SimDisk, SimDiskConfig, SimImage};
use crate::offline::judge::Expect;
use crate::offline::repair;
use crate::record::Location;
use crate::sim::SimWorld;
use crate::{Envelope, HookDraft, HookExtra, HookId, Seq, SinkNo, Verification};

type Hooks = BTreeMap<Seq, Vec<u8>>;

/// Writes one group with these bodies, and a second group that records it as durable.
fn group_of(bodies: &[Vec<u8>]) -> (SimImage, BTreeMap<Seq, Location>) {
    let world = SimWorld::new(3);
    let disk = SimDisk::new(&world, SimDiskConfig::new(3));
    let (store, _) = open(&world, &disk).unwrap();
    let mut places = BTreeMap::new();
    for bodies in [bodies, &[vec![1; 10]]] {
        let mut group = store.try_begin_with(24 << 10, 0).unwrap();
        let mut seqs = Vec::new();
        for (n, body) in bodies.iter().enumerate() {
            seqs.push(group.hook(&HookDraft {
                id: HookId([(places.len() + n) as u8 + 1; 16]),
                received_at_ms: 1,
                tenant: b"t",
                source: b"s",
                method: b"POST",
                target: b"/",
                headers: &[],
                content_type: b"",
                body,
                dedupe_key: None,
                dedupe_ttl_s: 0,
                verification: Verification::None,
                client: ([127, 0, 0, 1], 1).into(),
                extra: HookExtra {
                    sinks: &[SinkNo(1)],
                    ..HookExtra::default()
                },
            }));
        }
        store.submit(group);
        world
            .block_on(poll_fn(|cx| store.poll_settled(cx)))
            .unwrap();
        for seq in seqs {
            places.insert(seq, store.state().location(seq).unwrap());
        }
    }
    (disk.snapshot().as_seen(), places)
}

/// Repairs the image and returns the bodies of the remaining hooks by seq.
fn kept(image: &SimImage) -> Hooks {
    let (report, after) = on(image, async |disk| {
        repair(disk, Expect::default(), &mut |_| true).await
    });
    let report = report.unwrap();
    assert!(report.after.is_sound(), "{report}");
    let world = SimWorld::new(4);
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(4), &after);
    let (store, _) = open(&world, &disk).unwrap_or_else(|e| panic!("{e}\n{report}"));
    let state = store.state();
    let live: Vec<Seq> = state
        .hooks()
        .filter_map(|slot| state.hook(slot).map(|hook| hook.seq))
        .collect();
    drop(state);
    let read = |seq: Seq| {
        let bytes = world.block_on(store.read(seq)).unwrap().unwrap();
        (seq, Envelope::parse(&bytes).unwrap().body.to_vec())
    };
    live.into_iter().map(read).collect()
}

#[test]
fn a_lost_block_costs_the_hooks_that_lie_in_it() {
    let bodies: Vec<Vec<u8>> = (0..20).map(|n| vec![n; 900]).collect();
    let (image, places) = group_of(&bodies);
    let first = places.values().next().unwrap();
    let file = "slot-0000.wal";
    assert!(20 * 900 < config().group_bytes_max);
    // Skip the group's first block, which contains the frame header.
    for block in 2..6 {
        let from = block * BLOCK_BYTES as u64;
        let to = from + BLOCK_BYTES as u64;
        let mut bad = image.clone();
        bad.overwrite(file, from, &[0; BLOCK_BYTES]);
        let is_lost = |at: &Location| at.offset < to && at.offset + u64::from(at.len) > from;
        let whole = places.iter().filter(|(_, at)| !is_lost(at));
        let want: Vec<Seq> = whole.map(|(seq, _)| *seq).collect();
        assert!(want.len() > 10 && want.len() < places.len(), "{block}");
        let kept: Vec<Seq> = kept(&bad).into_keys().collect();
        assert_eq!(
            kept, want,
            "block {block}, the group is at {}",
            first.offset
        );
    }
}

/// The following groups are not yet recorded as durable, but they were acked and must be kept.
#[test]
fn groups_behind_a_large_one_that_is_given_up_stay() {
    let (image, places) = group_of(&[vec![5; 9_000]]);
    let (lost, behind) = (places.keys().next(), places.keys().nth(1));
    let at = places.values().next().unwrap().offset;
    // Damage the frame header, and then the body of the group's only hook.
    for damaged in [at / BLOCK_BYTES as u64 * BLOCK_BYTES as u64, at + 5_000] {
        let mut bad = image.clone();
        assert!(bad.flip("slot-0000.wal", damaged + 3, 1));
        let kept: Vec<Seq> = kept(&bad).into_keys().collect();
        assert_eq!(kept.first(), behind, "{lost:?} at {damaged}");
    }
}

/// A request body ends with a forged record, and the disk loses the record headers of that hook and the one
/// before it. The repair must not accept the forged record.
#[test]
fn a_record_that_a_client_sent_in_a_body_is_not_taken_for_one() {
    let (other, places) = group_of(&[b"never sent to us".to_vec()]);
    let at = places.values().next().unwrap();
    let record = at.offset as usize..at.offset as usize + at.len as usize;
    let record = other.read("slot-0000.wal").unwrap()[record].to_vec();
    let mut bodies: Vec<Vec<u8>> = (0..12).map(|n| vec![n; 900]).collect();
    let mut forged = vec![9; 5_000];
    forged.extend(&record);
    bodies[5] = forged;
    let (image, places) = group_of(&bodies);
    let heads: Vec<u64> = places.values().map(|at| at.offset).collect();
    let mut bad = image.clone();
    for head in &heads[4..6] {
        bad.overwrite("slot-0000.wal", *head, &[0; 64]);
    }
    let kept = kept(&bad);
    assert!(!kept.values().any(|body| body == b"never sent to us"));
    assert_eq!(kept.len(), places.len() - 2);
}

/// The id lets the operator tell the provider which hook was lost.
#[test]
fn a_hook_that_is_given_up_is_named_by_its_id_where_that_is_left() {
    let bodies: Vec<Vec<u8>> = (0..5).map(|n| vec![n; 900]).collect();
    let (image, places) = group_of(&bodies);
    let (seq, at) = places.iter().nth(2).unwrap();
    let mut bad = image.clone();
    assert!(bad.flip("slot-0000.wal", at.offset + u64::from(at.len) - 10, 1));
    let (report, _) = on(&bad, async |disk| {
        repair(disk, Expect::default(), &mut |_| true).await
    });
    let plan = report.unwrap().plan;
    assert_eq!(plan.likely_hooks, [(*seq, HookId([3; 16]))]);
    assert!(plan.to_string().contains(&HookId([3; 16]).to_string()));
}
