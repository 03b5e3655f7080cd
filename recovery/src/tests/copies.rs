//! Several stores that share a node id and therefore assign the same seqs to different hooks.

use std::collections::BTreeSet;

use ankusa_wal::Record;
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::sim::SimWorld;

use super::*;
use crate::boot::{History, Start, run_with};

fn replay_all(node: &Rc<Node>) -> Applied {
    let options = Options {
        start: Start::Earliest,
        ..options()
    };
    node.run_with(options).unwrap().counts
}

fn boot(node: &Node, history: &History) -> Result<crate::Summary, Refusal> {
    let options = options();
    node.world
        .block_on(run_with(&node.log, node, &options, history))
        .unwrap()
}

/// Finishes every live hook of shard 0 and returns their ids.
fn deliver(node: &Node) -> Vec<HookId> {
    let content = node.content();
    let seqs: Vec<Seq> = content.keys().map(|key| Seq(key.1)).collect();
    seqs.chunks(32).for_each(|seqs| node.finish(0, seqs));
    content.values().map(|hook| hook.0).collect()
}

/// Stops the node with a checkpoint.
fn close(node: &Node) -> Remains {
    let shard = node.shard(0);
    node.world.block_on(shard.store().close()).unwrap().unwrap();
    node.stop()
}

fn ids(numbers: std::ops::Range<u64>) -> Vec<HookId> {
    numbers.map(id_of).collect()
}

#[test]
pub(crate) fn hooks_of_a_copy_that_used_the_same_seqs_are_delivered_once() {
    for origin in [
        StoreOrigin::Fresh,
        StoreOrigin::Restored,
        StoreOrigin::Existing,
    ] {
        let log = TestLog::new();
        let common = Node::fresh(&log, 1);
        if origin != StoreOrigin::Fresh {
            common.run().unwrap();
        }
        let mut common = common.stop();
        common.facts.origin = origin;
        let [a, b] = [10, 11].map(|seed| Node::reopen_seeded(seed, &log, &common));
        a.run().unwrap();
        b.run().unwrap();
        assert_eq!(a.ingest(0, 0..60)[..40], b.ingest(0, 100..140));
        assert_eq!(deliver(&a), ids(0..60));

        let a = Node::reopen_seeded(12, &log, &close(&a));
        let counts = replay_all(&a);
        assert_eq!((counts.present, counts.collided), (60, 40), "{origin:?}");
        assert_eq!(deliver(&a), ids(100..140));
        for remains in [a.stop(), close(&a)] {
            let again = Node::reopen_seeded(13, &log, &remains);
            assert_eq!(replay_all(&again).present, 100, "{origin:?}");
        }
    }
}

#[test]
fn records_without_a_writer_id_are_told_apart_by_hook_id() {
    let log = TestLog::new();
    log.push(record(0, 1, 1));
    let node = Node::fresh(&log, 1);
    node.run().unwrap();
    assert_eq!(deliver(&node), ids(1..2));
    log.push(record(0, 1, 2));
    let node = Node::reopen(&log, &close(&node));
    replay_all(&node);
    assert_eq!(deliver(&node), ids(2..3));
    assert_eq!(replay_all(&Node::reopen(&log, &close(&node))).present, 2);
}

#[test]
fn resequenced_hook_that_a_repair_dropped_is_applied_again() {
    let log = TestLog::new();
    // The third record repeats the first within one group.
    for number in [1, 2, 1] {
        log.push(record(0, 1, number));
    }
    let node = Node::fresh(&log, 1);
    assert_eq!(node.run().unwrap().counts.collided, 1);
    node.put(0, vec![Record::GivenUp(Seq(2))]);
    let node = Node::reopen(&log, &node.stop());
    replay_all(&node);
    assert_eq!(deliver(&node), ids(1..3));
}

/// Three live copies ack, deliver, and are replaced by any earlier snapshot of any copy.
#[test]
fn every_copy_delivers_every_hook_exactly_once_after_random_clones_and_rollbacks() {
    for seed in 0..12 {
        let (dice, log) = (SimWorld::new(seed), TestLog::new());
        let pick = |count: usize| dice.random() as usize % count;
        let start = |(remains, delivered): &(Remains, Vec<HookId>)| {
            let node = Node::reopen_seeded(dice.random(), &log, remains);
            replay_all(&node);
            (node, delivered.clone())
        };
        let mut snapshots = vec![(Node::fresh(&log, 1).stop(), Vec::new())];
        let mut copies = [(); 3].map(|()| start(&snapshots[0]));
        let mut acked = 0;
        for _ in 0..30 {
            let copy = &mut copies[pick(3)];
            match pick(6) {
                0 | 1 => acked += copy.0.ingest(0, acked..acked + 3).len() as u64,
                2 => copy.1.extend(deliver(&copy.0)),
                3 => snapshots.push((copy.0.stop(), copy.1.clone())),
                4 => *copy = start(&(close(&copy.0), copy.1.clone())),
                _ => *copy = start(&snapshots[pick(snapshots.len())]),
            }
        }
        for (node, delivered) in copies {
            let (node, mut delivered) = start(&(node.stop(), delivered));
            delivered.extend(deliver(&node));
            delivered.sort();
            assert_eq!(delivered, ids(0..acked), "seed {seed}");
            let (again, _) = start(&(close(&node), Vec::new()));
            assert!(again.content().is_empty(), "seed {seed}");
        }
    }
}

/// A backup of one shard, restored onto two cores. The lost host had grown to three shards.
fn restored_onto_more_cores(log: &TestLog) -> Remains {
    let node = Node::fresh(log, 1);
    node.run().unwrap();
    node.ingest(0, 0..3);
    let node = Node::reopen(log, &node.stop());
    node.run().unwrap();
    let mut remains = node.stop();
    remains.facts.origin = StoreOrigin::Restored;
    let added = Node::fresh(log, 2).stop().images.remove(1);
    remains.images.push(added);
    log.set_earliest(3);
    for number in 3..12 {
        log.push(record(number as u16 % 3, 100 + number, number));
    }
    remains
}

#[test]
fn restore_onto_more_cores_needs_the_log_only_from_the_backup_and_survives_any_crash() {
    for operations in 0.. {
        let log = TestLog::new();
        let remains = restored_onto_more_cores(&log);
        let (node, finished) = super::killed::killed_after(&log, &remains, operations);
        let left = node.remains(&ankusa_wal::disk::sim::CrashMode::NOTHING);
        node.world.crash();
        let node = Node::reopen(&log, &left);
        assert_eq!(node.run().unwrap().gap, None);
        let held: BTreeSet<HookId> = node.content().values().map(|hook| hook.0).collect();
        assert_eq!(Vec::from_iter(held), ids(0..12), "crash at {operations}");
        if finished {
            break;
        }
    }
}

#[test]
fn node_declared_new_starts_at_the_head_but_only_once() {
    let log = TestLog::new();
    log.0.borrow_mut().partitions = vec![vec![Entry::Other; 50]; 3];
    log.set_earliest(10);
    let join = |node: &Node| {
        let history = History {
            is_new_node: true,
            ..History::default()
        };
        boot(node, &history).unwrap()
    };
    let node = Node::fresh(&log, 2);
    join(&node);
    assert_eq!(log.0.borrow().asked, [(0, 50)]);
    assert_eq!((node.offset(0), node.offset(1)), (Some(49), Some(49)));
    log.push(record(0, 1, 1));
    assert_eq!(join(&Node::reopen(&log, &node.stop())).counts.applied, 1);
}

#[test]
fn snapshot_is_refused_when_only_a_newer_backup_covers_the_trimmed_records() {
    let log = TestLog::new();
    let node = Node::fresh(&log, 1);
    node.run().unwrap();
    node.ingest(0, 0..2);
    let node = Node::reopen(&log, &node.stop());
    node.run().unwrap();
    let snapshot = node.stop();
    node.ingest(0, 2..5);
    log.set_earliest(5);
    for (identity, offset, is_refused) in
        [("log-1", 4, true), ("log-1", 1, false), ("log-2", 4, true)]
    {
        log.0.borrow_mut().identity = identity.into();
        let history = History {
            backup_offset: Some((identity.into(), offset)),
            ..History::default()
        };
        let refusal = boot(&Node::reopen(&log, &snapshot), &history).err();
        assert_eq!(
            refusal.map(|r| r.word()),
            is_refused.then_some("intake_truncated")
        );
    }
}
