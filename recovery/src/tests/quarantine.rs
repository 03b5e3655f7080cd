//! Quarantined requests in the intake log return to the quarantine, and are never delivered.

use ankusa_intake::Replayed;
use ankusa_wal::TableId;

use super::*;
use crate::quarantine::QuarantineKeys;

/// A log with the records of `count` hooks. `change` gets each with its number, and returns what replaces it.
fn log_with(count: u8, change: impl Fn(usize, Replayed) -> Vec<Replayed>) -> TestLog {
    let (plain, log) = (TestLog::new(), TestLog::new());
    let lost = Node::fresh(&plain, 1);
    lost.run().unwrap();
    lost.ingest(0, 0..count.into());
    let entries = plain.0.borrow().partitions[0].clone().into_iter();
    let hooks = entries.filter_map(|entry| match entry {
        Entry::Hook(node, record) => Some((node, record)),
        _ => None,
    });
    for (number, (node, record)) in hooks.enumerate() {
        for record in change(number, record) {
            log.push(Entry::Hook(node.clone(), record));
        }
    }
    log
}

fn sealed(secret: &str, record: &Replayed) -> Replayed {
    let keys = QuarantineKeys::derive([secret.as_bytes()].into_iter());
    Replayed {
        value: keys.seal(&record.value, b"entry").unwrap().into(),
        ..record.clone()
    }
}

/// The numbers of the quarantined hooks, and the number of unfinished deliveries.
fn stored(node: &Node) -> (Vec<u8>, usize) {
    let deliveries = node.content().into_values().map(|(.., rows)| rows.len());
    let deliveries = deliveries.sum();
    let shard = node.shard(0);
    let state = shard.store().state();
    let quarantined = state.table(TableId::QUARANTINE).iter().map(|(id, entry)| {
        assert_eq!(entry, b"entry");
        id[15]
    });
    (quarantined.collect(), deliveries)
}

#[test]
fn a_request_is_quarantined_once_with_any_key_of_the_list() {
    let log = log_with(2, |number, record| {
        vec![sealed(["new", "old"][number], &record); 2]
    });
    let node = Node::fresh(&log, 1);
    assert_eq!(node.run().unwrap().counts.applied, 2);
    assert_eq!(stored(&node), (vec![0, 1], 0));
}

#[test]
fn a_request_that_no_key_opens_holds_the_offset() {
    let log = log_with(2, |number, record| {
        vec![sealed(["new", "unknown"][number], &record)]
    });
    let node = Node::fresh(&log, 1);
    assert_eq!(node.run().unwrap().counts.held, 1);
    assert_eq!((stored(&node), node.offset(0)), ((vec![0], 0), Some(0)));
}

#[test]
fn a_release_in_the_same_replay_ends_the_quarantine() {
    let log = log_with(1, |_, record| {
        let mut released = record.value.to_vec();
        let writer = ankusa_wal::format::envelope::writer_of(&released).unwrap();
        ankusa_wal::format::envelope::assign(&mut released, Seq(9), writer);
        let release = Replayed {
            seq: 9,
            value: released.into(),
            ..record.clone()
        };
        vec![sealed("new", &record), release]
    });
    let node = Node::fresh(&log, 1);
    node.run().unwrap();
    assert_eq!(stored(&node), (vec![], 2));
}
