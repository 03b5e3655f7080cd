//! Progress records: a new or restored store ends the deliveries that they name, and no others.

use ankusa_intake::record::progress::{BYTES_MAX, DELIVERED, ERASED, Ends, Progress, SinkNames};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::disk::sim::CrashMode;
use ankusa_wal::state::SeqSet;
use ankusa_wal::{Delivery, DeliveryState, Record};

use super::killed::killed_after;
use super::*;

const PURGED: u8 = 5;

/// Appends the record with which a shard of `node` reports these deliveries.
fn report(node: &Node, shard: u16, sink: &str, delivered: &[Seq]) {
    report_end(node, node, shard, sink, DELIVERED, delivered);
}

/// Appends the record with which `node` reports an end of hooks that `writer` has stored.
fn report_end(node: &Node, writer: &Node, shard: u16, sink: &str, end: u8, ended: &[Seq]) {
    let mut seqs = SeqSet::new();
    for seq in ended {
        seqs.insert(*seq);
    }
    let ends = vec![Ends {
        writer: writer.shard(shard.into()).store().writer_id().get(),
        names: SinkNames::new(b"acme", b"github", sink.as_bytes()),
        end,
        seqs,
    }];
    let progress = Progress {
        at_ms: 1,
        since_ms: 0,
        incarnation: node.facts.borrow().incarnation,
        ends,
    };
    let value = progress.encode(BYTES_MAX);
    node.log.push(Entry::Progress(shard, value.into()));
}

/// The numbers of the hooks that are due for a sink.
fn due(node: &Node, sink: &str) -> Vec<u8> {
    with_row(node, &format!("{sink} due"))
}

/// The numbers of the hooks that have a row with this description.
fn with_row(node: &Node, row: &str) -> Vec<u8> {
    let hooks = node.content().into_values();
    let hooks = hooks.filter(|(.., rows)| rows.iter().any(|own| own == row));
    let mut numbers = Vec::from_iter(hooks.map(|(id, ..)| id.0[15]));
    numbers.sort_unstable();
    numbers
}

/// A node that has started, and its backup.
fn with_backup(log: &TestLog, shards: usize) -> (Rc<Node>, Remains) {
    let node = Node::fresh(log, shards);
    node.run().unwrap();
    let mut backup = node.stop();
    backup.facts.origin = StoreOrigin::Restored;
    (node, backup)
}

#[test]
fn a_replacement_ends_only_the_named_deliveries_and_keeps_every_dedupe_key() {
    let log = TestLog::new();
    let (lost, backup) = with_backup(&log, 1);
    let seqs = lost.ingest(0, 0..6);
    report(&lost, 0, "first", &[seqs[0], seqs[1], seqs[4]]);
    report(&lost, 0, "renamed", &seqs);
    log.push(Entry::Progress(0, b"{".into()));
    let node = Node::reopen_seeded(9, &log, &backup);
    assert_eq!(node.run().unwrap().resumed, 3);
    assert_eq!(due(&node, "first"), [2, 3, 5]);
    assert_eq!(due(&node, "second"), [0, 1, 2, 3, 4, 5]);
    assert_eq!(node.today.remembered.borrow().len(), 6);
    assert_eq!(node.offset(0), Some(log.head() - 1));
}

#[test]
pub(crate) fn progress_of_another_writer_ends_no_hook_with_the_same_seq() {
    let log = TestLog::new();
    let (_, backup) = with_backup(&log, 1);
    let [a, b] = [10, 11].map(|seed| Node::reopen_seeded(seed, &log, &backup));
    a.run().unwrap();
    b.run().unwrap();
    let seqs = a.ingest(0, 0..3);
    assert_eq!(seqs, b.ingest(0, 10..13));
    report(&b, 0, "first", &seqs);
    let node = Node::reopen_seeded(12, &log, &backup);
    node.run().unwrap();
    assert_eq!(due(&node, "first")[..3], [0, 1, 2]);
}

#[test]
fn a_run_that_is_killed_at_any_operation_repeats_the_same_hooks_of_an_ordered_group() {
    let log = TestLog::new();
    let (lost, backup) = with_backup(&log, 2);
    let [early, late] = [lost.ingest(0, 0..4), lost.ingest(1, 4..8)];
    report(&lost, 1, "second", &late);
    report(&lost, 0, "second", &early[..3]);
    for _ in 0..20 {
        log.push(Entry::Other);
    }
    for ops in 0.. {
        let (killed, is_finished) = killed_after(&log, &backup, ops);
        let left = killed.remains(&CrashMode::drawn(ops));
        killed.world.crash();
        let next = Node::reopen(&log, &left);
        next.run().unwrap();
        assert_eq!(due(&next, "second"), [3, 5, 7], "after {ops} operations");
        if is_finished {
            return assert!(ops > 5, "{ops}");
        }
    }
}

#[test]
fn ends_that_exceed_the_memory_are_forgotten_and_later_ones_still_count() {
    let log = TestLog::new();
    let (lost, backup) = with_backup(&log, 1);
    let seqs = lost.ingest(0, 0..6);
    report(&lost, 0, "first", &[seqs[0], seqs[2], seqs[4]]);
    report(&lost, 0, "first", &[seqs[5]]);
    let node = Node::reopen_seeded(9, &log, &backup);
    let options = Options {
        ended_bytes_max: 100,
        ..options()
    };
    node.run_with(options).unwrap();
    assert_eq!(due(&node, "first"), [0, 1, 2, 3, 4]);
}

#[test]
fn a_third_host_repeats_what_the_second_had_begun_to_repeat() {
    for (end, expected) in [(DELIVERED, &[1, 3, 5][..]), (PURGED, &[0, 2, 3, 4, 5])] {
        let log = TestLog::new();
        let (first, backup) = with_backup(&log, 2);
        let [early, late] = [first.ingest(0, 0..2), first.ingest(1, 2..6)];
        report(&first, 0, "second", &early[..1]);
        report(&first, 1, "second", &late);
        let second = Node::reopen_seeded(9, &log, &backup);
        second.run().unwrap();
        assert_eq!(due(&second, "second"), [1, 3, 5]);
        report_end(&second, &first, 0, "second", end, &early[1..]);
        for ops in 0.. {
            let (killed, is_finished) = killed_after(&log, &backup, ops);
            let left = killed.remains(&CrashMode::drawn(ops));
            killed.world.crash();
            let third = Node::reopen(&log, &left);
            third.run().unwrap();
            assert_eq!(due(&third, "second"), expected, "after {ops} operations");
            assert!(third.facts.borrow().incarnation > second.facts.borrow().incarnation);
            if is_finished {
                break;
            }
        }
    }
}

#[test]
fn a_replayed_dead_letter_stays_one_if_an_earlier_one_of_its_group_may_not_have_arrived() {
    let log = TestLog::new();
    let (lost, _) = with_backup(&log, 2);
    let seqs = [lost.ingest(0, 0..2), lost.ingest(1, 2..4)];
    for (shard, seqs) in seqs.iter().enumerate() {
        let names = Vec::from_iter(lost.shard(shard).store().state().names().iter().cloned());
        let sink = names
            .iter()
            .find(|own| *own.name == *b"second")
            .unwrap()
            .sink;
        let died = |seq: &Seq| {
            Record::Delivery(Delivery {
                seq: *seq,
                sink,
                attempts: 1,
                due_ms: 1,
                state: DeliveryState::Dead,
                reason: 1,
            })
        };
        lost.put(shard, seqs.iter().map(died).collect());
    }
    let mut backup = lost.stop();
    backup.facts.origin = StoreOrigin::Restored;
    report(&lost, 0, "second", &seqs[0][1..]);
    report(&lost, 1, "second", &seqs[1]);
    let node = Node::reopen_seeded(9, &log, &backup);
    node.run().unwrap();
    assert_eq!(with_row(&node, "second dead 1"), [0, 2]);
}

#[test]
fn a_store_that_repeats_its_deliveries_still_ends_the_erased_ones() {
    let log = TestLog::new();
    let (lost, backup) = with_backup(&log, 1);
    let seqs = lost.ingest(0, 0..3);
    for (seq, end) in seqs.iter().zip([DELIVERED, PURGED, ERASED]) {
        report_end(&lost, &lost, 0, "first", end, &[*seq]);
    }
    let node = Node::reopen_seeded(9, &log, &backup);
    let history = crate::boot::History {
        repeats_deliveries: true,
        ..Default::default()
    };
    let options = options();
    let run = crate::boot::run_with(&node.log, &*node, &options, &history);
    assert_eq!(node.world.block_on(run).unwrap().unwrap().resumed, 1);
    assert_eq!(due(&node, "first"), [0, 1]);
}
