//! Decides when the rows of a sink with `debounce` or `ordered` enter the scheduler.
//!
//! A *row* is the delivery of one hook to one sink. The *scheduler* starts the attempts of the rows
//! that it has, in no particular order.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get its row IDs, but
//! never its seq.
//!
//! A row passes through up to three stages:
//!
//! 1. It is *unread* until the caller has read its hook and found its group.
//! 2. With `debounce`, it waits in the group's *burst*. When the group has been quiet for long
//!    enough, the newest hook of the burst goes on, and supersedes the others.
//! 3. It waits in the group's *chain*. Without `ordered`, a hook that has no group skips this stage. A newer hook then
//!    also supersedes a row that has failed, and one of an earlier burst that still waits.
//!
//! Invariant: only the *head* of a chain, its first row, is in the scheduler. The next row follows when the head has
//! ended. A group can have hooks on several shards, so the module `shared_order` also decides when a head may go.
//!
//! Nothing here is stored. After a restart, the chains are built again from the seqs, and all rows
//! of unfinished bursts are delivered, in their order. It does no I/O and reads no clock. Runs on the shard's core.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use ankusa_config::grouping::SequenceRules;
use ankusa_routing::{GroupKey, HashedGroup};
use ankusa_wal::{HookId, Seq, planted};

/// The limit on the bursts of a sink on one shard, and on its chains, which bounds their memory. At the
/// limit of bursts, a new one makes the burst with the earliest end finish at once. At the limit of
/// chains, later rows stay unread.
const GROUPS_MAX: usize = 100_000;
/// A burst ends early at this many hooks.
const BURST_HOOKS_MAX: usize = 10_000;

/// The whole key of a group. Groups are never compared by their hashes alone, or a hook could
/// supersede one of another group.
pub(super) type Key = Rc<HashedGroup>;

/// A change of which `shared_order` must tell the other shards.
pub(super) struct Change {
    /// The group that has changed, if it is known.
    pub(super) key: Option<Key>,
    /// The row that has ended, if that is the change.
    pub(super) ended: Option<Seq>,
}

/// The oldest rows of a group.
#[derive(Clone, Copy, Default)]
pub(super) struct First {
    pub(super) of_chain: Option<Seq>,
    pub(super) of_burst: Option<Seq>,
    /// The head of the chain is a dead letter.
    pub(super) is_blocked: bool,
}

/// What the caller must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Schedule the row, and call [`Sequence::end`] when it has ended.
    Deliver(Seq),
    /// Discard the row, because this hook is delivered in its place.
    Supersede(Seq, HookId),
    /// A newer row now waits for this head. Discard the head if it waits for a retry.
    Review(Seq),
}

struct Burst {
    hooks: Vec<(HookId, Seq)>,
    began_ms: u64,
    end_ms: u64,
}

struct Chain {
    head: Seq,
    waiting: BTreeSet<Seq>,
    /// The hook of the last burst that has joined `waiting`.
    debounced: Option<(HookId, Seq)>,
}

/// The waiting rows of one sink on one shard.
#[derive(Default)]
pub(crate) struct Sequence {
    rules: SequenceRules,
    /// The unread rows, each with whether this process has accepted its hook.
    unread: BTreeMap<Seq, bool>,
    /// The group of each row that is in a burst or a chain.
    members: BTreeMap<Seq, Key>,
    bursts: BTreeMap<Key, Burst>,
    /// The bursts by the time of their end.
    ends: BTreeSet<(u64, Key)>,
    chains: BTreeMap<Key, Chain>,
    /// The heads that are dead letters. With `on_dead_letter: block`, their groups wait until they
    /// are replayed or purged.
    blocked: BTreeSet<Seq>,
    /// The last chain that [`Sequence::heads_to_check`] has returned.
    checked: Option<Key>,
    /// The steps that the caller has not fetched yet.
    steps: VecDeque<Step>,
    /// The changes that `shared_order` has not taken yet. `None` unless the node has other shards.
    pub(super) changes: Option<VecDeque<Change>>,
}

impl Sequence {
    pub(crate) fn new(rules: SequenceRules) -> Sequence {
        Sequence {
            rules,
            ..Sequence::default()
        }
    }

    fn note_change(&mut self, key: Option<&Key>, ended: Option<Seq>) {
        if let Some(changes) = &mut self.changes {
            let key = key.cloned();
            changes.push_back(Change { key, ended });
        }
    }

    pub(super) fn first(&self, key: &HashedGroup) -> First {
        let chain = self.chains.get(key);
        First {
            of_chain: chain.map(|chain| {
                chain
                    .waiting
                    .first()
                    .map_or(chain.head, |seq| chain.head.min(*seq))
            }),
            of_burst: self
                .bursts
                .get(key)
                .and_then(|burst| Some(burst.hooks.first()?.1)),
            is_blocked: chain.is_some_and(|chain| self.blocked.contains(&chain.head)),
        }
    }

    pub(super) fn key_of(&self, seq: Seq) -> Option<&Key> {
        self.members.get(&seq)
    }

    /// The row's group, if the row is the head of its chain and no dead letter.
    pub(super) fn key_of_head(&self, seq: Seq) -> Option<&Key> {
        let is_head = |key: &&Key| self.chains.get(*key).is_some_and(|chain| chain.head == seq);
        self.key_of(seq)
            .filter(is_head)
            .filter(|_| !self.blocked.contains(&seq))
    }

    pub(crate) fn first_unread(&self) -> Option<Seq> {
        self.unread.keys().next().copied()
    }

    /// Adds a row. A hook `is_new` if this process has just accepted it, and only such hooks are
    /// debounced. A replayed, recovered or rescued hook may be older than its ID or its seq
    /// suggests, so it must not supersede another.
    pub(crate) fn add(&mut self, seq: Seq, is_new: bool) {
        match self.members.get(&seq) {
            // The row is a head already, but the scheduler may not have it. Either a replay has made it due again, or
            // this has happened:
            //
            // 1. An operator erases hook 7 while its attempt is in flight. Its row has the ID 3.
            // 2. The store gives the ID 3 to the new hook 9, which becomes the head of its chain.
            // 3. The scheduler ignores hook 9, because the ID 3 is still in flight.
            // 4. The attempt for hook 7 ends, and the dispatcher adds hook 9 again.
            Some(key) if self.chains.get(key).is_some_and(|chain| chain.head == seq) => {
                self.blocked.remove(&seq);
                self.steps.push_back(Step::Deliver(seq));
            }
            Some(_) => {}
            None => {
                self.unread.entry(seq).or_insert(is_new);
            }
        }
    }

    /// What a row waits for, as a code of the admin API. `None` if it is unread, a head or unknown.
    pub(crate) fn waits_for(&self, seq: Seq) -> Option<&'static str> {
        match self.chains.get(self.members.get(&seq)?) {
            Some(chain) if chain.head == seq => None,
            Some(chain) if chain.waiting.contains(&seq) => match self.blocked.contains(&chain.head)
            {
                true => Some("dead_letter"),
                false => Some("earlier_hook"),
            },
            _ => Some("debounce"),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.chains.len() >= GROUPS_MAX
    }

    fn has_excess_burst(&self) -> bool {
        self.bursts.len() > GROUPS_MAX
    }

    /// Whether other rows of the group wait for this one.
    pub(crate) fn has_followers(&self, seq: Seq) -> bool {
        let chain = self.members.get(&seq).and_then(|key| self.chains.get(key));
        chain.is_some_and(|chain| !chain.waiting.is_empty())
    }

    /// The last row that waits behind this one, if this one is a head.
    pub(crate) fn last_follower(&self, seq: Seq) -> Option<Seq> {
        self.chains
            .get(self.key_of_head(seq)?)?
            .waiting
            .last()
            .copied()
    }

    /// Call it before an attempt. Returns true if the row must leave the scheduler instead, because a replay
    /// has put an earlier row into its chain.
    pub(crate) fn gives_way(&mut self, seq: Seq) -> bool {
        let chain = self
            .members
            .get(&seq)
            .and_then(|key| self.chains.get_mut(key));
        let Some(chain) = chain.filter(|chain| chain.head == seq) else {
            return false;
        };
        let Some(earlier) = chain.waiting.first().copied().filter(|first| *first < seq) else {
            return false;
        };
        chain.waiting.remove(&earlier);
        chain.waiting.insert(seq);
        chain.head = earlier;
        self.steps.push_back(Step::Deliver(earlier));
        true
    }

    /// The row whose group must be read next.
    pub(crate) fn next_unread(&self) -> Option<Seq> {
        self.first_unread()
            .filter(|_| !self.is_full() && !self.has_excess_burst())
    }

    /// Puts a row that has been read into its group. Does nothing if an earlier row has been added
    /// since [`Sequence::next_unread`], because that one must be placed first. A hook without a
    /// group has the empty key, and is never debounced.
    pub(crate) fn place(&mut self, seq: Seq, id: HookId, key: GroupKey, now_ms: u64) {
        let Some(entry) = self
            .unread
            .first_entry()
            .filter(|first| *first.key() == seq)
        else {
            return;
        };
        let is_new = entry.remove();
        let key = HashedGroup::new(key);
        let known = self.chains.get_key_value(&key).map(|(known, _)| known);
        let known = known.or(self.bursts.get_key_value(&key).map(|(known, _)| known));
        let key = known.cloned().unwrap_or_else(|| Rc::new(key));
        self.note_change(Some(&key), None);
        let Some(debounce) = self.rules.debounce.filter(|_| is_new && !key.is_empty()) else {
            return self.pass(seq, key);
        };
        let burst = self.bursts.entry(Rc::clone(&key)).or_insert(Burst {
            hooks: Vec::new(),
            began_ms: now_ms,
            end_ms: now_ms,
        });
        self.ends.remove(&(burst.end_ms, Rc::clone(&key)));
        burst.hooks.push((id, seq));
        burst.end_ms = match burst.hooks.len() < BURST_HOOKS_MAX {
            true => (now_ms + debounce.quiet_ms).min(burst.began_ms + debounce.max_ms),
            false => now_ms,
        };
        self.ends.insert((burst.end_ms, Rc::clone(&key)));
        self.members.insert(seq, key);
    }

    /// Lets a row whose hook cannot be read go to the scheduler without a group. Its attempts then
    /// report the error and retry the read.
    pub(crate) fn skip(&mut self, seq: Seq) {
        if self.unread.remove(&seq).is_some() {
            self.steps.push_back(Step::Deliver(seq));
        }
    }

    /// Moves a row past the stage of the burst: into its chain, or to the scheduler.
    fn pass(&mut self, seq: Seq, key: Key) {
        if (self.rules.is_ordered || !key.is_empty()) && !planted!(OrderIgnored) {
            self.members.insert(seq, Rc::clone(&key));
            if let Some(chain) = self.chains.get_mut(&key) {
                chain.waiting.insert(seq);
                if !self.rules.is_ordered {
                    self.steps.push_back(Step::Review(chain.head));
                }
                return;
            }
            let chain = Chain {
                head: seq,
                waiting: BTreeSet::new(),
                debounced: None,
            };
            self.chains.insert(key, chain);
        }
        self.steps.push_back(Step::Deliver(seq));
    }

    /// When the next burst ends.
    pub(crate) fn next_end_ms(&self) -> Option<u64> {
        self.ends.first().map(|(end_ms, _)| *end_ms)
    }

    /// The next step at `now_ms`. `is_due` says whether a row still needs a delivery.
    pub(crate) fn next(&mut self, now_ms: u64, is_due: impl Fn(Seq) -> bool) -> Option<Step> {
        while self.steps.is_empty() && (self.next_end_ms()? <= now_ms || self.has_excess_burst()) {
            let (_, key) = self.ends.pop_first()?;
            let mut hooks = self.bursts.remove(&key)?.hooks;
            self.note_change(Some(&key), None);
            hooks.retain(|(_, seq)| self.members.remove(seq).is_some() && is_due(*seq));
            // The newest hook has the highest ID, but not always the highest seq: a hook from
            // quarantine is stored late, and keeps the ID of its arrival.
            hooks.sort_unstable();
            if planted!(DebounceKeepsOldest) {
                hooks.reverse();
            }
            if let Some((newest, seq)) = hooks.pop() {
                // The older hooks are superseded before the newest is delivered. Otherwise a crash
                // in between could deliver an older hook after the newest.
                self.steps
                    .extend(hooks.iter().map(|(_, old)| Step::Supersede(*old, newest)));
                self.supersede_earlier_burst(&key, newest, seq);
                self.pass(seq, key);
            }
        }
        self.steps.pop_front()
    }

    /// Lets the hook of a burst take the place of that of the previous burst, if that still waits behind the head.
    /// Otherwise a consumer that is slower than the bursts would fall further and further behind.
    fn supersede_earlier_burst(&mut self, key: &Key, id: HookId, seq: Seq) {
        let Some(chain) = self.chains.get_mut(key).filter(|_| !self.rules.is_ordered) else {
            return;
        };
        if let Some((earlier_id, earlier)) = chain.debounced.replace((id, seq))
            && earlier_id < id
            && chain.waiting.remove(&earlier)
        {
            self.members.remove(&earlier);
            self.steps.push_back(Step::Supersede(earlier, id));
        }
    }

    /// Prepares a waiting row to be cancelled. It leaves its burst, so that it supersedes nothing,
    /// but keeps its place in the order, so that its dead letter can block the group with
    /// `on_dead_letter: block`. Returns whether the row waits here.
    pub(crate) fn withdraw(&mut self, seq: Seq) -> bool {
        if let Some(is_new) = self.unread.get_mut(&seq) {
            *is_new = false;
            return true;
        }
        let Some(key) = self.members.get(&seq).cloned() else {
            return false;
        };
        if let Some(burst) = self.bursts.get_mut(&key)
            && let Some(at) = burst.hooks.iter().position(|(_, member)| *member == seq)
        {
            // The others keep their order, because the first of them is the hook for which the other
            // shards wait.
            burst.hooks.remove(at);
            if self.rules.blocks {
                self.pass(seq, key);
            }
        }
        if let Some(chain) = self
            .members
            .get(&seq)
            .and_then(|key| self.chains.get_mut(key))
        {
            chain.debounced.take_if(|(_, own)| *own == seq);
        }
        !self.blocked.contains(&seq)
    }

    /// Records that a row is finished or is a dead letter. If it was a head and does not block, the
    /// next row of its chain may go.
    pub(crate) fn end(&mut self, seq: Seq, is_dead: bool) {
        let key = self.members.get(&seq).cloned();
        if !(is_dead && self.blocked.contains(&seq)) {
            self.note_change(key.as_ref(), Some(seq));
        }
        let chain = key.as_ref().and_then(|key| self.chains.get_mut(key));
        if is_dead && self.rules.blocks {
            self.blocked
                .extend(chain.map(|chain| chain.head).filter(|head| *head == seq));
            return;
        }
        self.unread.remove(&seq);
        self.members.remove(&seq);
        self.blocked.remove(&seq);
        let Some((chain, key)) = chain.zip(key.as_ref()) else {
            return;
        };
        if chain.head != seq {
            chain.waiting.remove(&seq);
        } else if let Some(next) = chain.waiting.pop_first() {
            chain.head = next;
            self.steps.push_back(Step::Deliver(next));
        } else {
            self.chains.remove(key);
        }
    }

    /// The heads of the next `count` chains, in rotation. A purge or an erasure ends a row without
    /// a call of [`Sequence::end`], so the caller must check them periodically.
    pub(crate) fn heads_to_check(&mut self, count: usize) -> Vec<Seq> {
        let from = self
            .checked
            .take()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let chains = Vec::from_iter(self.chains.range((from, Bound::Unbounded)).take(count));
        self.checked = chains.get(count - 1).map(|(key, _)| Rc::clone(key));
        chains.iter().map(|(_, chain)| chain.head).collect()
    }

    pub(crate) fn has_chains(&self) -> bool {
        !self.chains.is_empty()
    }

    /// The number of rows that wait outside the scheduler.
    pub(crate) fn waiting(&self) -> usize {
        self.unread.len() + self.members.len() - self.chains.len() + self.steps.len()
    }

    /// The number of rows that wait only for an earlier hook of their group. The scheduler uses it to notice a growing
    /// backlog. With `debounce`, rows wait on purpose, so none is counted.
    pub(crate) fn followers(&self) -> usize {
        match self.rules.debounce {
            Some(_) => 0,
            None => self.waiting(),
        }
    }

    /// The dead letters that block a group, oldest first.
    pub(crate) fn blocked(&self) -> &BTreeSet<Seq> {
        &self.blocked
    }

    /// Gives up every row. Freeing all the memory at once could block the core, so the iterator
    /// frees it piece by piece, and yields `None` for a step that has done only that.
    pub(crate) fn into_rows(self) -> impl Iterator<Item = Option<Seq>> {
        let steps = self
            .steps
            .into_iter()
            .map(|(Step::Deliver(seq) | Step::Supersede(seq, _) | Step::Review(seq))| seq);
        let rows = steps
            .chain(self.members.into_keys())
            .chain(self.unread.into_keys());
        let chains = self
            .chains
            .into_values()
            .flat_map(|chain| chain.waiting.into_iter().chain([chain.head]));
        rows.map(Some)
            .chain(chains.chain(self.blocked).map(|_| None))
            .chain(self.bursts.into_values().map(|_| None))
            .chain(self.ends.into_iter().map(|_| None))
    }
}

#[cfg(test)]
mod tests {
    use ankusa_config::grouping::Debounce;

    use super::Step::{Deliver, Supersede};
    use super::*;

    const ORDERED: SequenceRules = SequenceRules {
        debounce: None,
        is_ordered: true,
        blocks: false,
    };
    const DEBOUNCED: SequenceRules = SequenceRules {
        debounce: Some(Debounce {
            quiet_ms: 10,
            max_ms: 25,
        }),
        is_ordered: false,
        blocks: false,
    };

    fn id(n: u64) -> HookId {
        HookId(u128::from(n).to_be_bytes())
    }

    fn arrive(sequence: &mut Sequence, n: u64, key: &str, now_ms: u64) {
        sequence.add(Seq(n), true);
        sequence.place(Seq(n), id(n), GroupKey::new(key), now_ms);
    }

    fn steps(sequence: &mut Sequence, now_ms: u64) -> Vec<Step> {
        std::iter::from_fn(|| sequence.next(now_ms, |_| true)).collect()
    }

    #[test]
    fn a_cancelled_hook_supersedes_nothing() {
        let s = &mut Sequence::new(DEBOUNCED);
        (1..=3).for_each(|n| arrive(s, n, "a", 0));
        assert!(s.withdraw(Seq(3)));
        s.end(Seq(3), true);
        assert!(!s.withdraw(Seq(3)));
        assert_eq!(steps(s, 10), [Supersede(Seq(1), id(2)), Deliver(Seq(2))]);
        assert_eq!(s.waiting(), 0);
    }

    #[test]
    fn a_debounced_group_has_one_hook_in_the_scheduler() {
        let s = &mut Sequence::new(DEBOUNCED);
        for n in 1..=2 {
            s.add(Seq(n), false);
            s.place(Seq(n), id(n), GroupKey::new("a"), 0);
        }
        arrive(s, 3, "a", 0);
        let review = Step::Review(Seq(1));
        assert_eq!(steps(s, 10), [Deliver(Seq(1)), review, review]);
        assert_eq!(s.last_follower(Seq(1)), Some(Seq(3)));
        s.end(Seq(1), false);
        assert_eq!(steps(s, 10), [Deliver(Seq(2))]);
    }

    #[test]
    fn behind_a_slow_delivery_only_the_newest_burst_and_the_resent_hooks_wait() {
        let s = &mut Sequence::new(DEBOUNCED);
        arrive(s, 1, "a", 0);
        assert_eq!(steps(s, 10), [Deliver(Seq(1))]);
        s.add(Seq(2), false);
        s.place(Seq(2), id(2), GroupKey::new("a"), 10);
        arrive(s, 3, "a", 10);
        let review = Step::Review(Seq(1));
        assert_eq!(steps(s, 20), [review, review]);
        arrive(s, 4, "a", 20);
        assert_eq!(steps(s, 30), [Supersede(Seq(3), id(4)), review]);
        for (ended, next) in [(1, 2), (2, 4)] {
            s.end(Seq(ended), false);
            assert_eq!(steps(s, 30), [Deliver(Seq(next))]);
        }
        arrive(s, 5, "a", 30);
        assert_eq!(steps(s, 40), [Step::Review(Seq(4))], "4 is in flight");
    }

    #[test]
    fn the_oldest_remaining_hook_stands_for_a_burst() {
        let s = &mut Sequence::new(DEBOUNCED);
        (1..=3).for_each(|n| arrive(s, n, "a", 0));
        assert!(s.withdraw(Seq(1)));
        let group = HashedGroup::new(GroupKey::new("a"));
        assert_eq!(s.first(&group).of_burst, Some(Seq(2)));
    }

    #[test]
    fn a_burst_ends_when_it_is_quiet_or_at_its_limit() {
        let s = &mut Sequence::new(DEBOUNCED);
        for (n, key, now_ms) in [
            (1, "a", 0),
            (2, "b", 1),
            (3, "", 2),
            (4, "", 2),
            (5, "a", 9),
        ] {
            arrive(s, n, key, now_ms);
        }
        s.add(Seq(6), false);
        s.place(Seq(6), id(6), GroupKey::new("c"), 9);
        assert_eq!(steps(s, 10), [3, 4, 6].map(|n| Deliver(Seq(n))));
        assert_eq!(steps(s, 11), [Deliver(Seq(2))]);
        arrive(s, 7, "a", 18);
        assert_eq!(steps(s, 24), []);
        assert_eq!(
            steps(s, 25),
            [
                Supersede(Seq(1), id(7)),
                Supersede(Seq(5), id(7)),
                Deliver(Seq(7))
            ]
        );
        assert_eq!(s.waiting(), 0);
    }

    #[test]
    fn neither_an_erased_nor_an_older_hook_supersedes() {
        let s = &mut Sequence::new(DEBOUNCED);
        (5..=6).for_each(|n| arrive(s, n, "a", 0));
        s.add(Seq(7), true);
        s.place(Seq(7), id(1), GroupKey::new("a"), 0);
        assert_eq!(
            s.next(10, |seq| seq != Seq(6)),
            Some(Supersede(Seq(7), id(5)))
        );
        assert_eq!(steps(s, 10), [Deliver(Seq(5))]);
    }

    #[test]
    fn groups_beyond_the_limit_wait_and_no_two_are_merged() {
        let (s, count) = (&mut Sequence::new(ORDERED), GROUPS_MAX as u64);
        (0..count).for_each(|n| arrive(s, n, &n.to_string(), 0));
        s.add(Seq(count), true);
        assert_eq!((steps(s, 0).len(), s.next_unread()), (GROUPS_MAX, None));
        let heads = [(); 2].map(|()| s.heads_to_check(60_000)).concat();
        assert_eq!(BTreeSet::from_iter(heads).len(), GROUPS_MAX);
        s.end(Seq(0), false);
        assert_eq!(s.next_unread(), Some(Seq(count)));
    }

    #[test]
    fn a_burst_beyond_the_limit_ends_the_oldest() {
        let (s, count) = (&mut Sequence::new(DEBOUNCED), GROUPS_MAX as u64);
        (0..count).for_each(|n| arrive(s, n, &n.to_string(), n.min(2)));
        assert_eq!(steps(s, 2), []);
        for n in 0..2 {
            s.add(Seq(count + n), true);
            assert_eq!(s.next_unread(), Some(Seq(count + n)));
            arrive(s, count + n, &format!("new {n}"), 3);
            assert_eq!((steps(s, 3), s.is_full()), (vec![Deliver(Seq(n))], false));
        }
        assert_eq!((steps(s, 13).len(), s.waiting()), (GROUPS_MAX, 0));
    }

    #[test]
    fn a_dead_letter_releases_or_blocks_its_group() {
        for blocks in [false, true] {
            let s = &mut Sequence::new(SequenceRules { blocks, ..ORDERED });
            (1..=2).for_each(|n| arrive(s, n, "a", 0));
            assert_eq!(steps(s, 0), [Deliver(Seq(1))]);
            s.end(Seq(1), true);
            if blocks {
                assert_eq!((steps(s, 0), s.blocked().len()), (vec![], 1));
                s.add(Seq(1), false);
                assert_eq!((steps(s, 0), s.blocked().len()), (vec![Deliver(Seq(1))], 0));
                s.end(Seq(1), false);
            }
            assert_eq!(steps(s, 0), [Deliver(Seq(2))]);
        }
    }
}
