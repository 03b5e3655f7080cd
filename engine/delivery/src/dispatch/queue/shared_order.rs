//! Decides when the first row that this shard has of an ordered group may go, given the other
//! shards.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! Each hook has a *rank*, normally the *stamp* in its ID, a number that orders the hooks of all shards
//! by their arrival. For each group, a shard publishes its *group head*: the rank of its oldest hook
//! that is unfinished, or whose result is not synced. The shard with the lowest head gets the group's
//! *turn*, the right to deliver. The whole protocol is in
//! `docs/internals/decisions/0013-shards-take-turns-in-an-ordered-group.md`.
//!
//! The sink's [`Sequence`] keeps this shard's rows of each group in a *chain*, or in a *burst* while
//! `debounce` delays them. When a row is first in its chain, the caller *offers* it, that is, asks for
//! the turn. The row then waits for three things, in this order:
//!
//! 1. If it is replayed, the other shards, which each run a part of the replay, must have passed its
//!    ID.
//! 2. The other shards must have read all their earlier hooks. A hook's group is unknown until it is
//!    read, so it could be this one.
//! 3. It must get the group's turn.
//!
//! Invariant: a group head stays published until the result of its hook is synced. Otherwise this
//! could happen:
//!
//! 1. This shard delivers hook A, and withdraws its head.
//! 2. Another shard delivers the next hook, B, and syncs that result.
//! 3. The power fails. A's result is lost, so A is delivered again, after B.
//!
//! It does no I/O and reads no clock. Each sink with groups has one [`SharedOrder`] per shard, on the
//! shard's core. The published heads are in a table that all cores share.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ankusa_routing::order::{CAUGHT_UP, GroupHead, NodeOrder, Rank, Seat, Token, Turn};
use ankusa_wal::{Seq, ShardId, planted};

use super::sequence::{Change, Key, Sequence};

/// A *resent* hook, which a replay has stored again under its old ID, has a mark by which it is
/// recognized after a restart. It then gets a new stamp, which puts it last in its group. At most this
/// many rows have such a stamp for that reason. The number is below the limit on the chains of a
/// `Sequence`, at which a shard stops reading hooks. Otherwise two shards at that limit could wait for
/// each other.
const MARKED_MAX: usize = 10_000;

/// The shard's rows of the sink.
#[derive(Clone, Copy)]
pub(crate) struct Local<'a> {
    pub(crate) sequence: &'a Sequence,
    /// The stamp of a row's ID. `None` if the hook is gone.
    pub(crate) stamp_of: &'a dyn Fn(Seq) -> Option<u64>,
}

/// The place of a *late* row, which was stored long after it got its ID, such as a resent hook. It goes
/// last in its group.
#[derive(Clone, Copy)]
pub(crate) struct Late {
    /// The stamp that ranks the row in place of that in its ID.
    pub stamp: u64,
    /// The replay that has stored the row, if other shards store rows for it too.
    pub replay: Option<u64>,
}

/// Stands for the rows of a group that have ended, but whose results may not be synced.
#[derive(Clone, Copy)]
struct Ended {
    /// The rank that the group head keeps until then.
    rank: Rank,
    /// The number of the sync that covers them.
    sync: u64,
}

#[derive(Default)]
struct Group {
    /// What this shard has published for the group.
    head: Option<GroupHead>,
    ended: Option<Ended>,
    /// The offered row, once it waits only for the turn.
    candidate: Option<Seq>,
    /// The row that has the turn.
    active: Option<Seq>,
}

pub(crate) struct SharedOrder {
    node: Arc<NodeOrder>,
    shard: ShardId,
    /// This shard's access to the heads that all shards have published for the sink. Through it, the
    /// shard also publishes its `unread` stamp: hooks up to that stamp need not wait for those that
    /// it has not read. `CAUGHT_UP` means that it has read all.
    seat: Seat,
    groups: BTreeMap<Key, Group>,
    /// The offered rows that do not have the turn yet.
    offered: BTreeSet<Seq>,
    /// Those that wait for the other shards' parts of a replay: by replay ID, and then by the stamps of
    /// their IDs.
    before_replay: BTreeMap<u64, BTreeSet<(u64, Seq)>>,
    /// Those that wait for the other shards to read their earlier hooks, by the stamps of their ranks.
    before_reading: BTreeSet<(u64, Seq)>,
    /// The groups that must be looked at again, because their head or their turn may have changed.
    touched: VecDeque<Key>,
    late: BTreeMap<Seq, Late>,
    /// The stamp of each ordinary row that directly follows a late one. It limits the rank of the
    /// late rows before it.
    after_late: BTreeMap<Seq, u64>,
    /// The highest seq whose hook has been read. `highest_stamp` is the highest stamp among those
    /// hooks.
    last_placed: Seq,
    highest_stamp: u64,
    /// The groups whose results the next sync covers.
    unsynced: Vec<Key>,
    /// Whether another shard waits for one of them.
    is_sync_awaited: bool,
    syncs_begun: u64,
    syncs_ended: u64,
    /// The version of the shared heads up to which the changes have been taken.
    seen_version: u64,
    /// Keeps the node's counter of stamps from following a clock that goes back, which would rank
    /// new hooks before older ones. It is held while the sink has unfinished hooks.
    counter: Option<Token>,
}

impl SharedOrder {
    pub(crate) fn join(
        node: &Arc<NodeOrder>,
        shard: ShardId,
        seat: Seat,
        sequence: &mut Sequence,
    ) -> SharedOrder {
        sequence.changes = Some(VecDeque::new());
        SharedOrder {
            seat,
            counter: Some(node.hold_counter()),
            node: Arc::clone(node),
            shard,
            groups: BTreeMap::new(),
            offered: BTreeSet::new(),
            before_replay: BTreeMap::new(),
            before_reading: BTreeSet::new(),
            touched: VecDeque::new(),
            late: BTreeMap::new(),
            after_late: BTreeMap::new(),
            last_placed: Seq(0),
            highest_stamp: 0,
            unsynced: Vec::new(),
            is_sync_awaited: false,
            syncs_begun: 0,
            syncs_ended: 0,
            seen_version: 0,
        }
    }

    pub(crate) fn seat(&self) -> &Seat {
        &self.seat
    }

    /// Withdraws one head of a sequence that a reload has replaced. Returns false after the last.
    pub(crate) fn withdraw(&mut self) -> bool {
        let Some((key, _)) = self.groups.pop_first() else {
            self.seat.leave();
            return false;
        };
        self.seat.set_head(&key, None);
        true
    }

    /// Notes a row whose group has not been read yet. The later hooks of other shards wait until it
    /// has. `stamp` is that of its ID. `observe` makes all new stamps exceed it.
    pub(crate) fn add(&mut self, seq: Seq, stamp: u64, late: Option<Late>) {
        self.counter.get_or_insert_with(|| self.node.hold_counter());
        self.node.observe(stamp);
        self.late.extend(late.map(|late| (seq, late)));
        let stamp = late.map_or(stamp, |late| late.stamp);
        if stamp < self.seat.unread() {
            self.seat.set_unread(stamp);
        }
    }

    /// Call it for each row that has been read. A hook `is_marked` if it was resent, and then gets
    /// a late stamp unless it has one.
    pub(crate) fn note_read(&mut self, seq: Seq, stamp: u64, is_marked: bool) {
        if seq <= self.last_placed {
            return;
        }
        let follows_late = self.late.contains_key(&self.last_placed);
        self.last_placed = seq;
        self.node.observe(stamp);
        match self.late.get(&seq) {
            Some(late) => self.highest_stamp = self.highest_stamp.max(late.stamp),
            None if is_marked && self.late.len() < MARKED_MAX => {
                let stamp = self.node.stamp_after(self.node.counter());
                self.late.insert(
                    seq,
                    Late {
                        stamp,
                        replay: None,
                    },
                );
            }
            None => {
                self.after_late.extend(follows_late.then_some((seq, stamp)));
                self.highest_stamp = self.highest_stamp.max(stamp);
            }
        }
    }

    fn rank(&self, seq: Seq, local: Local<'_>) -> Option<Rank> {
        let id_stamp = (local.stamp_of)(seq)?;
        let Some(late) = self.late.get(&seq) else {
            return Some(Rank {
                stamp: id_stamp,
                original: 0,
            });
        };
        // On its own shard, a late row goes before the rows that were stored after it. It must
        // therefore not rank later than they do, or they would wait for hooks that came after them.
        let next = self
            .after_late
            .range(seq..)
            .next()
            .filter(|_| late.replay.is_none());
        Some(Rank {
            stamp: next.map_or(late.stamp, |(_, stamp)| late.stamp.min(*stamp)),
            original: id_stamp,
        })
    }

    /// The rank of the first row of a group's chain. If that hook has left the store, the group
    /// keeps its published rank until the end is reported.
    fn chain_rank(&self, key: &Key, local: Local<'_>) -> Option<Rank> {
        let first = local.sequence.first(key).of_chain?;
        let published = || Some(self.groups.get(key)?.head?.rank);
        Some(
            self.rank(first, local)
                .or_else(published)
                .unwrap_or_default(),
        )
    }

    /// Takes the changes of the sequence. Pass them to [`SharedOrder::publish`].
    pub(crate) fn changes(sequence: &mut Sequence) -> Changes {
        Changes(
            sequence
                .changes
                .as_mut()
                .map(std::mem::take)
                .unwrap_or_default(),
        )
    }

    /// Brings the group heads up to date, and only then tells the other shards that these hooks
    /// have been read. In the opposite order, a hook would be invisible to them for a moment.
    pub(crate) fn publish(&mut self, changes: Changes, local: Local<'_>) {
        for Change { key, ended } in changes.0 {
            if let Some(seq) = ended {
                self.note_end(seq, key.as_ref(), local);
            }
            if let Some(key) = key {
                self.refresh(&key, local);
            }
        }
        let unread = local.sequence.first_unread().map(|seq| {
            let stamp = self.rank(seq, local).unwrap_or_default().stamp;
            // The first unread row may have an old stamp, but it was stored after the rows that
            // have been read. Any hook that must wait for it is newer than those rows, so the bound
            // need not be lower than their highest stamp.
            match seq > self.last_placed {
                true => stamp.max(self.highest_stamp),
                false => stamp,
            }
        });
        self.seat.set_unread(unread.unwrap_or(CAUGHT_UP));
        if unread.is_some() || !self.groups.is_empty() {
            self.counter.get_or_insert_with(|| self.node.hold_counter());
        } else {
            self.counter = None;
            self.highest_stamp = 0;
        }
    }

    /// Notes that a row has ended. Its group keeps its rank until the next sync has ended.
    fn note_end(&mut self, seq: Seq, key: Option<&Key>, local: Local<'_>) {
        self.offered.remove(&seq);
        if local.sequence.key_of(seq).is_none() && self.late.remove(&seq).is_some() {
            let first_late = self.late.keys().next().copied().unwrap_or(Seq(u64::MAX));
            self.after_late = self.after_late.split_off(&first_late);
        }
        let Some((key, group)) = key.and_then(|key| Some((key, self.groups.get_mut(key)?))) else {
            return;
        };
        group.active.take_if(|active| *active == seq);
        let sync = self.syncs_begun + 1;
        if let Some(head) = group.head.filter(|_| !planted!(OrderBeforeSync)) {
            let before = group.ended.replace(Ended {
                rank: head.rank,
                sync,
            });
            if before.is_none_or(|before| before.sync != sync) {
                self.unsynced.push(Key::clone(key));
            }
            // This makes `refresh` publish the head again, and so learn whether another shard waits
            // for the sync.
            group.head = None;
        }
    }

    /// Computes the group's head from its unsynced results, its chain and its burst, and publishes
    /// it if it has changed.
    fn refresh(&mut self, key: &Key, local: Local<'_>) {
        let first = local.sequence.first(key);
        let of_burst = first.of_burst.and_then(|seq| self.rank(seq, local));
        let of_chain = self.chain_rank(key, local);
        let group = self.groups.entry(Key::clone(key)).or_default();
        group.ended.take_if(|ended| ended.sync <= self.syncs_ended);
        let ranks = [group.ended.map(|ended| ended.rank), of_chain, of_burst];
        let head = ranks.into_iter().flatten().min().map(|rank| GroupHead {
            rank,
            is_dead_letter: first.is_blocked,
            has_turn: group.active.is_some(),
        });
        if head != std::mem::replace(&mut group.head, head) {
            let has_others = self.seat.set_head(key, head);
            self.is_sync_awaited |= has_others && group.ended.is_some();
            if group.candidate.is_some() {
                self.touched.push_back(Key::clone(key));
            }
        }
        if head.is_none() {
            self.groups.remove(key);
        }
    }

    /// Asks for the turn for the head of a chain. Returns true if the row may go at once, because
    /// it has the turn already or no known group. Otherwise [`SharedOrder::advance`] returns it
    /// later.
    pub(crate) fn offer(&mut self, seq: Seq, replay: Option<u64>, local: Local<'_>) -> bool {
        let Some(key) = local.sequence.key_of_head(seq) else {
            return true;
        };
        let group = self.groups.entry(Key::clone(key)).or_default();
        if group.active == Some(seq) {
            return true;
        }
        group.active = None;
        group.candidate = None;
        self.refresh(key, local);
        self.offered.insert(seq);
        let replay = self.late.get(&seq).map_or(replay, |late| late.replay);
        match replay.filter(|_| !planted!(OrderIgnoresReplays)) {
            Some(replay) => {
                let stamp = (local.stamp_of)(seq).unwrap_or(0);
                self.before_replay
                    .entry(replay)
                    .or_default()
                    .insert((stamp, seq));
            }
            None => self.await_reading(seq, local),
        }
        false
    }

    fn await_reading(&mut self, seq: Seq, local: Local<'_>) {
        let rank = self.rank(seq, local).unwrap_or_default();
        self.before_reading.insert((rank.stamp, seq));
    }

    /// Call it before an attempt. Returns true if the row must leave the scheduler instead, because
    /// another shard has got an earlier hook of its group since, for example from a replay. The row
    /// is then offered again.
    pub(crate) fn gives_way(&mut self, seq: Seq, local: Local<'_>) -> bool {
        let Some((key, rank)) = self.key_and_rank(seq, local) else {
            return false;
        };
        let Some(group) = self
            .groups
            .get_mut(key)
            .filter(|_| self.seat.others(key, rank).has_earlier)
        else {
            return false;
        };
        group.active = None;
        !self.offer(seq, None, local)
    }

    fn key_and_rank<'a>(&self, seq: Seq, local: Local<'a>) -> Option<(&'a Key, Rank)> {
        let key = local.sequence.key_of_head(seq)?;
        Some((key, self.chain_rank(key, local)?))
    }

    /// Looks at up to `budget` groups, and adds the rows that may go to `due`. Returns true if more remain.
    pub(crate) fn advance(
        &mut self,
        local: Local<'_>,
        now_ms: u64,
        budget: usize,
        due: &mut Vec<Seq>,
    ) -> bool {
        self.pass_replays(local, now_ms, budget);
        self.pass_reading(local, budget);
        self.take_changed(budget);
        for _ in 0..budget {
            let Some(key) = self.touched.pop_front() else {
                return false;
            };
            if !self.groups.contains_key(&key) {
                continue;
            }
            self.refresh(&key, local);
            // No group gets a turn at the moment, so the remaining groups wait for the next call.
            if self.take_turn(&key, local, due) == Some(Turn::Paused) {
                self.touched.push_back(key);
                return false;
            }
        }
        true
    }

    /// Lets the rows go on whose IDs the other shards' parts of their replay have passed.
    fn pass_replays(&mut self, local: Local<'_>, now_ms: u64, budget: usize) {
        for (replay, mut rows) in std::mem::take(&mut self.before_replay) {
            let reached = self.node.replays.reached_beside(replay, self.shard, now_ms);
            for seq in take_until(&mut rows, reached, budget) {
                self.await_reading(seq, local);
            }
            self.before_replay
                .extend((!rows.is_empty()).then_some((replay, rows)));
        }
    }

    /// Lets a row wait for its turn once the other shards have read all hooks that rank before it.
    fn pass_reading(&mut self, local: Local<'_>, budget: usize) {
        if self.before_reading.is_empty() {
            return;
        }
        // Below this stamp, every other shard has passed all its hooks to the sequences of their
        // sinks.
        let progress = self.node.progress_beside(self.shard);
        let read = match planted!(OrderIgnoresUnread) {
            true => CAUGHT_UP,
            false => progress.min(self.seat.unread_of_others()),
        };
        for seq in take_until(&mut self.before_reading, read, budget) {
            if let Some(key) = local.sequence.key_of_head(seq)
                && self.offered.contains(&seq)
                && let Some(group) = self.groups.get_mut(key)
            {
                group.candidate = Some(seq);
                self.touched.push_back(Key::clone(key));
            }
        }
    }

    /// Queues the groups that other shards have changed.
    fn take_changed(&mut self, budget: usize) {
        let version = self.seat.version();
        if version == self.seen_version {
            return;
        }
        for _ in 0..budget {
            let Some(key) = self.seat.next_changed() else {
                self.seen_version = version;
                return;
            };
            if let Some((key, group)) = self.groups.get_key_value(&key) {
                self.is_sync_awaited |= group.ended.is_some();
                self.touched.push_back(Key::clone(key));
            }
        }
    }

    fn take_turn(&mut self, key: &Key, local: Local<'_>, due: &mut Vec<Seq>) -> Option<Turn> {
        let seq = self.groups.get(key)?.candidate?;
        let (_, rank) = self
            .key_and_rank(seq, local)
            .filter(|_| self.offered.contains(&seq))?;
        let turn = self.seat.take_turn(key, rank);
        if turn == Turn::Taken {
            let group = self.groups.get_mut(key)?;
            group.active = group.candidate.take();
            group.head.iter_mut().for_each(|head| head.has_turn = true);
            self.offered.remove(&seq);
            due.push(seq);
        }
        Some(turn)
    }

    /// Returns the groups whose results the caller must sync now, and then pass to
    /// [`SharedOrder::end_sync`]. A sync begins at once if another shard waits for one of them, and
    /// otherwise only if the periodic one `is_due`.
    pub(crate) fn begin_sync(&mut self, is_due: bool) -> Option<Unsynced> {
        let is_running = self.syncs_begun > self.syncs_ended;
        if is_running || self.unsynced.is_empty() || !(is_due || self.is_sync_awaited) {
            return None;
        }
        self.is_sync_awaited = false;
        self.syncs_begun += 1;
        Some(Unsynced(std::mem::take(&mut self.unsynced)))
    }

    pub(crate) fn end_sync(&mut self, synced: Unsynced) {
        self.syncs_ended += 1;
        self.touched.extend(synced.0);
    }

    /// Whether something depends on the other shards, so that the caller must look again.
    pub(crate) fn must_poll(&self) -> bool {
        !self.offered.is_empty() || !self.unsynced.is_empty() || !self.touched.is_empty()
    }

    /// Changes while any shard makes progress.
    pub(crate) fn version(&self) -> u64 {
        self.seat.version()
    }

    /// The number of rows that wait here.
    pub(crate) fn waiting(&self) -> usize {
        self.offered.len()
    }

    /// What a row waits for in other shards, as a code of the admin API. `dead_letter` means that
    /// the sink has `on_dead_letter: block`, and an earlier hook of the group is a dead letter.
    pub(crate) fn waits_for(&self, seq: Seq, local: Local<'_>) -> Option<&'static str> {
        let key = local.sequence.key_of(seq)?;
        let group = self
            .groups
            .get(key)
            .filter(|group| group.active.is_none())?;
        let others = self.seat.others(key, self.chain_rank(key, local)?);
        let is_blocked =
            others.has_earlier_dead_letter && group.head.is_some_and(|head| !head.is_dead_letter);
        match is_blocked {
            true => Some("dead_letter"),
            false => self.offered.contains(&seq).then_some("earlier_hook"),
        }
    }

    /// Whether another shard has a hook of this head's group that was received later.
    pub(crate) fn has_newer(&self, seq: Seq, local: Local<'_>) -> bool {
        let own = self.key_and_rank(seq, local).zip((local.stamp_of)(seq));
        own.is_some_and(|((key, rank), stamp)| self.seat.others(key, rank).newest > stamp)
    }

    /// Whether rows of other shards wait for this one.
    pub(crate) fn has_followers(&self, seq: Seq, local: Local<'_>) -> bool {
        self.key_and_rank(seq, local)
            .is_some_and(|(key, rank)| self.seat.others(key, rank).has_later)
    }
}

pub(crate) struct Changes(VecDeque<Change>);

pub(crate) struct Unsynced(Vec<Key>);

/// Removes up to `count` rows whose stamps do not exceed `limit`.
fn take_until(rows: &mut BTreeSet<(u64, Seq)>, limit: u64, count: usize) -> Vec<Seq> {
    let passed = rows.extract_if(..=(limit, Seq(u64::MAX)), |_| true);
    passed.take(count).map(|(_, seq)| seq).collect()
}
