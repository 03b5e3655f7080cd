//! Eight schedulers that share the node's delivery limits.

use std::collections::VecDeque;

use ankusa_limits::budget::Budgets;
use ankusa_wal::SinkName;

use super::*;
use crate::dispatch::scheduler::Decision;
use crate::dispatch::scheduler::Scheduler;
use crate::dispatch::scheduler::Start;
use crate::dispatch::{AttemptOutcome, Limits};

struct Node {
    shards: Vec<Scheduler>,
    rows: Table,
    running: VecDeque<(usize, Start)>,
}

impl Node {
    /// Each tenant has one sink, with the tenant's number.
    fn new(tenants: u16, concurrency: u32, inflight_max: u32, inflight_bytes_max: u64) -> Node {
        let budgets = Budgets::new(8);
        let limits = Limits {
            inflight_max,
            inflight_bytes_max,
            ..Limits::default()
        };
        let mut shards: Vec<_> = (0..8).map(|_| Scheduler::new(limits, 0)).collect();
        for shard in &mut shards {
            shard.share_limits(&budgets);
            for no in 0..tenants {
                let (sink, tenant) = (SinkNo(no), TenantNo(no.into()));
                let name = SinkName {
                    sink,
                    tenant: no.to_le_bytes().into(),
                    source: Box::default(),
                    name: Box::default(),
                };
                let retry = RetryPolicy::default();
                shard.share_sink(&name, tenant);
                shard.set_sink(
                    sink,
                    LaneState::Live(LaneConfig {
                        tenant,
                        concurrency,
                        retry,
                        paused: false,
                    }),
                );
            }
        }
        Node {
            shards,
            rows: Table::default(),
            running: VecDeque::new(),
        }
    }

    /// Gives a shard 400 due rows of 100 bytes.
    fn add(&mut self, shard: usize, sink: u16, attempts: u32) {
        for _ in 0..400 {
            let row = self.rows.0.borrow().len() as u32;
            let facts = RowFacts {
                sink: SinkNo(sink),
                bytes: 100,
                attempts,
            };
            self.rows.0.borrow_mut().insert(row, facts);
            self.shards[shard].add(RowId(row), 0, 0, &self.rows);
        }
        self.run_from(shard);
    }

    fn run_from(&mut self, first: usize) {
        for shard in (first..first + 24).map(|at| at % 8) {
            self.shards[shard].unblock(false);
            while let Some(Decision::Start(start)) = self.shards[shard].next(&self.rows) {
                self.running.push_back((shard, start));
            }
        }
    }

    /// Finishes the oldest delivery and returns its shard, which is the first to try again.
    fn finish(&mut self) -> usize {
        let (shard, start) = self.running.pop_front().unwrap();
        self.shards[shard].finish(start, AttemptOutcome::Delivered, 0, 0);
        self.run_from(shard);
        shard
    }
}

#[test]
fn one_shard_uses_a_whole_limit_and_eight_share_it_without_starvation() {
    for (mut node, attempts, limit) in [
        (Node::new(1, 32, 4096, 1 << 20), 0, 32),
        (Node::new(1, 1, 4096, 1 << 20), 0, 1),
        (Node::new(1, 32, 16, 1 << 20), 0, 16),
        (Node::new(1, 32, 4096, 300), 0, 3),
        (Node::new(1, 1, 1, 1), 1, 1),
        // Retries get three quarters of a sink, a tenant half of the node, a sink an eighth of its bytes.
        (Node::new(1, 32, 4096, 1 << 20), 1, 24),
        (Node::new(2, 32, 16, 1 << 20), 0, 8),
        (Node::new(2, 32, 4096, 4_000), 0, 5),
    ] {
        for shard in 0..8 {
            node.add(shard, 0, attempts);
            assert_eq!(node.running.len(), limit);
        }
        let mut delivered = [0; 8];
        for _ in 0..800 {
            delivered[node.finish()] += 1;
            assert_eq!(node.running.len(), limit);
        }
        assert!(
            delivered.iter().all(|n| *n >= 80),
            "limit {limit}: {delivered:?}"
        );
    }
}

#[test]
fn hanging_retries_on_all_shards_leave_room_for_new_hooks() {
    let mut node = Node::new(1, 32, 4096, 1 << 20);
    (0..8).for_each(|shard| node.add(shard, 0, 1));
    node.add(5, 0, 0);
    let first_attempts = node.running.iter().filter(|(_, start)| start.attempt == 1);
    assert_eq!((first_attempts.count(), node.running.len()), (8, 32));
}

#[test]
fn a_shard_that_cannot_use_its_turn_passes_it_on() {
    for (concurrency, inflight_max) in [(1, 8), (8, 1)] {
        let mut node = Node::new(1, concurrency, inflight_max, 1 << 20);
        (0..3).for_each(|shard| node.add(shard, 0, 0));
        node.shards[1].set_paused(SinkNo(0), true);
        assert_eq!([node.finish(), node.finish(), node.finish()], [0, 2, 0]);
    }
}

#[test]
fn every_row_is_delivered_when_all_limits_are_contended() {
    let mut node = Node::new(3, 2, 3, 1 << 20);
    for n in 0..12 {
        node.add(n % 4, (n % 3) as u16, (n % 5 / 3) as u32);
    }
    for _ in 0..12 * 400 {
        assert!(node.running.len() <= 3);
        node.finish();
    }
    assert!(node.running.is_empty());
}
