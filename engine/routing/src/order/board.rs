//! The group heads that all shards have for one sink. The lock is held for one lookup of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use ankusa_ring::lock;
use ankusa_wal::planted;
use smallvec::SmallVec;

use super::{Grouping, NOT_STARTED};
use crate::HashedGroup;

/// A hook's place in the order of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub stamp: u64,
    /// If `stamp` is not that of the hook's ID, the latter. It orders the hooks of one replay.
    pub original: u64,
}

/// A shard's oldest hook of a group that is unfinished, or whose result is not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupHead {
    pub rank: Rank,
    pub is_dead_letter: bool,
    pub has_turn: bool,
}

/// The answer to a request for a group's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    Taken,
    /// [`Seat::next_changed`] reports the group when that may have changed.
    Behind,
    Paused,
}

/// What the other shards have of a group.
#[derive(Clone, Copy, Debug, Default)]
pub struct Others {
    pub has_earlier: bool,
    pub has_earlier_dead_letter: bool,
    pub has_later: bool,
    /// The highest stamp in the ID of one of their heads.
    pub newest: u64,
    has_turn: bool,
}

type GroupHeads = SmallVec<(u64, GroupHead), 1>;

struct Occupant {
    /// Its shard has removed the sink.
    is_abandoned: bool,
    grouping: Grouping,
    unread: Arc<AtomicU64>,
    /// The groups in which it has the lowest head, and which another shard has changed.
    changed: BTreeSet<HashedGroup>,
}

#[derive(Default)]
struct State {
    groups: BTreeMap<HashedGroup, GroupHeads>,
    seats: BTreeMap<u64, Occupant>,
    last_seat: u64,
    /// A reload has reached only some shards, so heads may be missing or have other keys.
    is_mixed: bool,
}

impl State {
    fn compare_groupings(&mut self) {
        let mut groupings = self.seats.values().map(|own| &own.grouping);
        let first = groupings.next();
        self.is_mixed =
            groupings.any(|other| Some(other) != first) && !planted!(OrderIgnoresReloads);
    }
}

pub(super) struct Board {
    state: Mutex<State>,
    /// Counts the changes of `state`, so that a waiting shard need not take the lock.
    version: AtomicU64,
    pauses: Arc<AtomicUsize>,
}

impl Board {
    pub(super) fn new(pauses: Arc<AtomicUsize>) -> Board {
        Board {
            state: Mutex::default(),
            version: AtomicU64::new(0),
            pauses,
        }
    }

    pub(super) fn has_seats(&self) -> bool {
        !lock(&self.state).seats.is_empty()
    }
}

/// One shard's access to a board. Dropping it keeps its heads, because the hooks of a stopped shard are unfinished.
pub struct Seat {
    board: Arc<Board>,
    no: u64,
    unread: Arc<AtomicU64>,
}

impl Seat {
    pub(super) fn at(board: &Arc<Board>, grouping: Grouping) -> Seat {
        let unread = Arc::new(AtomicU64::new(NOT_STARTED));
        let occupant = Occupant {
            is_abandoned: false,
            grouping,
            unread: Arc::clone(&unread),
            changed: BTreeSet::new(),
        };
        let mut state = lock(&board.state);
        state.last_seat += 1;
        let no = state.last_seat;
        state.seats.insert(no, occupant);
        state.compare_groupings();
        Seat {
            board: Arc::clone(board),
            no,
            unread,
        }
    }

    pub fn abandon(&self) {
        let mut state = lock(&self.board.state);
        state
            .seats
            .get_mut(&self.no)
            .expect("the shard has not left")
            .is_abandoned = true;
    }

    pub fn is_any_abandoned(&self) -> bool {
        lock(&self.board.state)
            .seats
            .values()
            .any(|own| own.is_abandoned)
    }

    /// Call it after all heads have been withdrawn.
    pub fn leave(&self) {
        let mut state = lock(&self.board.state);
        let occupant = state.seats.remove(&self.no);
        state.compare_groupings();
        drop(state);
        drop(occupant);
    }

    pub fn version(&self) -> u64 {
        self.board.version.load(SeqCst)
    }

    /// Says that hooks up to this stamp need not wait for those that the shard has not read.
    pub fn set_unread(&self, stamp: u64) {
        self.unread.store(stamp, SeqCst);
    }

    pub fn unread(&self) -> u64 {
        self.unread.load(SeqCst)
    }

    /// The lowest such stamp of the other shards.
    pub fn unread_of_others(&self) -> u64 {
        let state = lock(&self.board.state);
        if state.is_mixed {
            return NOT_STARTED;
        }
        let others = state.seats.iter().filter(|(no, _)| **no != self.no);
        others
            .map(|(_, own)| own.unread.load(SeqCst))
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Sets or withdraws the shard's head. Returns whether another shard has one.
    pub fn set_head(&self, key: &HashedGroup, head: Option<GroupHead>) -> bool {
        let State { groups, seats, .. } = &mut *lock(&self.board.state);
        let heads = groups.entry(key.clone()).or_default();
        heads.retain(|(no, _)| *no != self.no);
        let has_others = !heads.is_empty();
        heads.extend(head.map(|head| (self.no, head)));
        match heads.iter().min_by_key(|(no, head)| (head.rank, *no)) {
            None => drop(groups.remove(key)),
            Some((no, _)) if *no == self.no => {}
            Some((no, _)) => {
                let lowest = seats.get_mut(no).expect("a head has a seat");
                lowest.changed.insert(key.clone());
            }
        }
        self.board.version.fetch_add(1, SeqCst);
        has_others
    }

    pub fn next_changed(&self) -> Option<HashedGroup> {
        lock(&self.board.state)
            .seats
            .get_mut(&self.no)?
            .changed
            .pop_first()
    }

    /// Compares a hook of this shard with the heads of the others.
    pub fn others(&self, key: &HashedGroup, rank: Rank) -> Others {
        let state = lock(&self.board.state);
        state
            .groups
            .get(key)
            .map(|heads| self.compare(heads, rank))
            .unwrap_or_default()
    }

    fn compare(&self, heads: &GroupHeads, rank: Rank) -> Others {
        let mut others = Others::default();
        for (no, head) in heads.iter().filter(|(no, _)| *no != self.no) {
            let is_earlier = (head.rank, *no) < (rank, self.no);
            others.has_earlier |= is_earlier && !planted!(OrderWithinShards);
            others.has_earlier_dead_letter |= is_earlier && head.is_dead_letter;
            others.has_later |= !is_earlier;
            others.newest = others.newest.max(match head.rank.original {
                0 => head.rank.stamp,
                original => original,
            });
            others.has_turn |= head.has_turn;
        }
        others
    }

    /// The shard must have a head in the group.
    pub fn take_turn(&self, key: &HashedGroup, rank: Rank) -> Turn {
        let mut state = lock(&self.board.state);
        if state.is_mixed {
            return Turn::Paused;
        }
        let heads = state.groups.get_mut(key).expect("the group has a head");
        let others = self.compare(heads, rank);
        if others.has_earlier || others.has_turn {
            return Turn::Behind;
        }
        // IMPORTANT: read under the lock. Every earlier result was then synced before a pause began.
        if self.board.pauses.load(SeqCst) > 0 {
            return Turn::Paused;
        }
        let own = heads.iter_mut().find(|(no, _)| *no == self.no);
        own.expect("the shard has a head").1.has_turn = true;
        Turn::Taken
    }
}
