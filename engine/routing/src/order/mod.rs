//! What the shards of a node share to keep the order of a group. Decision 0013 explains it.
//!
//! A *stamp* is the upper half of a hook ID. A hook is first covered by its shard's progress, then by its sink's
//! bound on unread hooks, and then by its group's head. Writers set the later one before they clear the earlier, and
//! readers read them in this order.

mod board;
mod replays;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use ankusa_config::grouping::SequenceRules;
use ankusa_config::routing::RoutingConfig;
use ankusa_ring::lock;
use ankusa_runtime::JUMP_MS;
use ankusa_runtime::names::SinkId;
use ankusa_wal::{HookId, ShardId};

use self::board::Board;

pub use board::{GroupHead, Rank, Seat, Turn};
pub use replays::{ENDED, Grant, Replays, Round};

/// The progress of a shard that has handed all its hooks to their sinks.
pub const CAUGHT_UP: u64 = u64::MAX;
/// The progress of a shard that has not yet scanned its store.
pub const NOT_STARTED: u64 = 0;
/// The version of a UUIDv7, and the lowest value of a request's counter.
const FIRST_IN_MS: u64 = 0x7800;

/// How a sink treats the groups of its hooks.
#[derive(Clone)]
pub struct Grouping {
    pub routing: Arc<RoutingConfig>,
    pub rules: SequenceRules,
}

impl PartialEq for Grouping {
    fn eq(&self, other: &Grouping) -> bool {
        let [own, other] =
            [self, other].map(|of| (of.rules, &of.routing.group_by, &of.routing.event_type));
        own == other
    }
}

/// An element of a batch has the stamp of its request.
pub fn stamp_of(id: HookId) -> u64 {
    (u128::from_be_bytes(id.0) >> 64) as u64 & !0xF000 | FIRST_IN_MS
}

fn successor(stamp: u64) -> u64 {
    match stamp & 0xFFF {
        0xFFF => ((stamp >> 16) + 1) << 16 | FIRST_IN_MS,
        _ => stamp + 1,
    }
}

#[derive(Default)]
#[repr(align(128))]
struct Padded(AtomicU64);

/// Counts as one until it is dropped.
pub struct Token(Arc<AtomicUsize>);

impl Token {
    fn of(count: &Arc<AtomicUsize>) -> Token {
        count.fetch_add(1, SeqCst);
        Token(Arc::clone(count))
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// Exists only in a node with several shards.
pub struct NodeOrder {
    /// The highest stamp so far.
    counter: Padded,
    /// By shard: it has handed to their sinks all hooks that it acknowledged before the counter passed this value.
    progress: Box<[Padded]>,
    /// The requests and sinks that have an unfinished hook.
    users: Arc<AtomicUsize>,
    pauses: Arc<AtomicUsize>,
    boards: Mutex<BTreeMap<SinkId, Arc<Board>>>,
    pub replays: Replays,
}

impl NodeOrder {
    pub fn new(shards: usize) -> NodeOrder {
        NodeOrder {
            counter: Padded(FIRST_IN_MS.into()),
            progress: (0..shards).map(|_| Padded(NOT_STARTED.into())).collect(),
            users: Arc::default(),
            pauses: Arc::default(),
            boards: Mutex::default(),
            replays: Replays::new(shards),
        }
    }

    /// The stamp of a new hook. Keep the token until its request has ended.
    pub fn mint(&self, now_ms: u64, random: u8) -> (u64, Token) {
        let token = self.hold_counter();
        let first = now_ms << 16 | FIRST_IN_MS | u64::from(random);
        let mut stamp = first;
        self.counter.0.update(SeqCst, SeqCst, |last| {
            let may_go_back = (last >> 16) > now_ms + JUMP_MS && self.is_only_user();
            stamp = if may_go_back {
                first
            } else {
                first.max(successor(last))
            };
            stamp
        });
        (stamp, token)
    }

    /// A hook passes from its request to its shard's progress, and from there to its sink.
    fn is_only_user(&self) -> bool {
        let is_alone = || self.users.load(SeqCst) == 1;
        is_alone()
            && self
                .progress
                .iter()
                .all(|own| own.0.load(SeqCst) == CAUGHT_UP)
            && is_alone()
    }

    /// Keeps the counter from going back.
    pub fn hold_counter(&self) -> Token {
        Token::of(&self.users)
    }

    pub fn counter(&self) -> u64 {
        self.counter.0.load(SeqCst)
    }

    /// Makes later stamps exceed this one.
    pub fn observe(&self, stamp: u64) {
        if stamp > self.counter() && !ankusa_wal::planted!(OrderFollowsClock) {
            self.counter.0.fetch_max(stamp, SeqCst);
        }
    }

    /// A stamp directly after `stamp`, and before those that are minted from now on.
    pub fn stamp_after(&self, stamp: u64) -> u64 {
        self.observe(successor(stamp));
        successor(stamp)
    }

    /// False for a shard that was added after deliveries had begun. It has only hooks that another host has accepted.
    pub fn has_shard(&self, shard: ShardId) -> bool {
        usize::from(shard.0) < self.progress.len()
    }

    pub fn set_progress(&self, shard: ShardId, stamp: u64) {
        self.progress[usize::from(shard.0)].0.store(stamp, SeqCst);
    }

    /// The lowest progress of the shards other than `shard`.
    pub fn progress_beside(&self, shard: ShardId) -> u64 {
        let others = (0..).zip(&self.progress).filter(|(no, _)| *no != shard.0);
        others
            .map(|(_, own)| own.0.load(SeqCst))
            .min()
            .unwrap_or(CAUGHT_UP)
    }

    /// Gives no group a turn until the token is dropped. Attempts that have their turn go on.
    pub fn pause(&self) -> Token {
        Token::of(&self.pauses)
    }

    /// Whether any shard has an ordered sink.
    pub fn is_in_use(&self) -> bool {
        lock(&self.boards).values().any(|board| board.has_seats())
    }

    /// Adds a shard to the board of a sink. The others then wait until it calls [`Seat::set_unread`].
    pub fn join(&self, sink: SinkId, grouping: Grouping) -> Seat {
        let mut boards = lock(&self.boards);
        if !boards.contains_key(&sink) && boards.len().is_power_of_two() {
            boards.retain(|_, board| board.has_seats());
        }
        let new = || Arc::new(Board::new(Arc::clone(&self.pauses)));
        Seat::at(boards.entry(sink).or_insert_with(new), grouping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_increase_until_a_large_correction_finds_no_unfinished_hook() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let order = NodeOrder::new(2);
        let mut last = 0;
        for now_ms in [NOW_MS, NOW_MS - 5_000, NOW_MS - 2 * JUMP_MS] {
            for _ in 0..5_000 {
                let (stamp, _) = order.mint(now_ms, 255);
                let id = HookId((u128::from(stamp) << 64).to_be_bytes());
                let element = ankusa_runtime::element_id::derive(id, 3, 4, 0);
                assert!(stamp > last && stamp_of(id) == stamp && stamp_of(element) == stamp);
                last = stamp;
            }
        }
        for shard in 0..2 {
            order.set_progress(ShardId(shard), CAUGHT_UP);
        }
        let backlog = order.hold_counter();
        assert!(order.mint(NOW_MS - 2 * JUMP_MS, 0).0 > last);
        drop(backlog);
        assert!(order.mint(NOW_MS - 5_000, 0).0 > last);
        assert_eq!(
            order.mint(NOW_MS - 2 * JUMP_MS, 0).0 >> 16,
            NOW_MS - 2 * JUMP_MS
        );
    }
}
