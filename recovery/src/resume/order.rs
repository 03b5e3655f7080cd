//! Finds the deliveries of a sink with `ordered` or `debounce` that must be repeated although they have ended.
//!
//! Suppose that the lost host has delivered `paid` and then `shipped`, but that only the end of `shipped` has reached the
//! intake log. If `paid` alone were repeated, the consumer would end on the older state. Every later hook of the group is
//! therefore repeated too.
//!
//! The same holds if a replacement has repeated `paid`, and was lost before it repeated `shipped`. Both ends are then in
//! the log, but that of the earlier hook is from the later host. The *turn* of a delivery is the incarnation of the
//! host that has made it last, and the turns in a group must never fall.
//!
//! A dead letter that does not block its group has no place in that order, but a replay sends the dead letters of a group
//! in their order too. If the end of a later one is known and that of an earlier one is not, the later one stays a dead
//! letter, so that the next replay sends both. A sink thus has two *lines* of deliveries, which are examined separately.
//!
//! A hook is *later* than another if it has a higher stamp, or a higher seq in the same shard. The two orders can
//! disagree for requests that overlapped. A *cut* divides the hooks so that none before it is later than one after it.
//! The hooks are repeated from the last cut before the first one that has not ended, or whose turn is higher than that
//! of the next. No I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use ankusa_wal::state::RowState;
use ankusa_wal::{HookId, planted};

use super::{DELIVERED, End, HookKey};

/// The turn of a delivery that this host will make.
const NEXT_TURN: u32 = u32::MAX;

/// An unfinished delivery to the sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The hook of the delivery.
    pub hook: HookKey,
    /// The first half of the hook's ID, which orders the hooks of all shards.
    stamp: u64,
    is_delivered: bool,
    /// It is a dead letter that does not block its group.
    is_skipped: bool,
    turn: u32,
    /// A hash of the hook's group, once it is known. A collision only causes more repeats.
    pub group: Option<u64>,
}

impl Member {
    /// `None` for a delivery that the order does not concern, because it was purged or erased, or is a mismatch that
    /// nobody has sent. `blocks` is `on_dead_letter: block`.
    pub fn new(
        hook: HookKey,
        id: HookId,
        end: Option<End>,
        state: RowState,
        blocks: bool,
    ) -> Option<Member> {
        let is_mismatch = matches!(state, RowState::Mismatch { .. });
        let is_member = end.map_or(!is_mismatch, |end| end.number == DELIVERED);
        is_member.then_some(Member {
            hook,
            stamp: (u128::from_be_bytes(id.0) >> 64) as u64,
            is_delivered: end.is_some(),
            is_skipped: matches!(state, RowState::Failed { .. }) && !blocks,
            turn: (end.filter(|end| !end.precedes_removal))
                .map_or(NEXT_TURN, |end| end.incarnation),
            group: None,
        })
    }
}

/// Divides the members of a sink into its two lines: the deliveries that are or will be made, and the skipped dead letters.
pub fn lines(mut members: Vec<Member>) -> [Vec<Member>; 2] {
    let letters = Vec::from_iter(members.iter().filter(|own| own.is_skipped).copied());
    members.retain(|own| own.is_delivered || !own.is_skipped);
    [members, letters]
}

/// Sorts the members, and returns the indexes of all cuts in ascending order, from 0 to their number.
fn sort_and_cut(members: &mut [Member]) -> Vec<usize> {
    members.sort_unstable_by_key(|member| (member.stamp, member.hook.shard, member.hook.seq));
    // For each member, the lowest index of those that its shard has stored with or after it.
    let mut reach = vec![0; members.len()];
    let mut by_seq = Vec::from_iter(0..members.len());
    by_seq.sort_by_key(|at| (members[*at].hook.shard, members[*at].hook.seq));
    for of_shard in by_seq.chunk_by(|a, b| members[*a].hook.shard == members[*b].hook.shard) {
        let mut lowest = usize::MAX;
        for &at in of_shard.iter().rev() {
            lowest = lowest.min(at);
            reach[at] = lowest;
        }
    }
    let (mut cuts, mut lowest) = (vec![members.len()], usize::MAX);
    for at in (0..members.len()).rev() {
        lowest = lowest.min(reach[at]);
        if lowest == at {
            cuts.push(at);
        }
    }
    cuts.reverse();
    cuts
}

/// Sorts the members, and returns the range of those whose groups matter. All before it were delivered in the lowest
/// turn, and none after it is delivered. Finding a group takes a read of the hook, and this range is usually short.
pub fn undecided(members: &mut [Member]) -> Range<usize> {
    let cuts = sort_and_cut(members);
    let lowest = members.iter().map(|member| member.turn).min();
    let is_in_doubt = |member: &Member| member.turn == NEXT_TURN || Some(member.turn) > lowest;
    let first_in_doubt = members.iter().position(is_in_doubt);
    let last_delivered = members.iter().rposition(|member| member.is_delivered);
    let (Some(first_in_doubt), Some(last_delivered)) = (first_in_doubt, last_delivered) else {
        return 0..0;
    };
    let start = cuts[cuts.partition_point(|cut| *cut <= first_in_doubt) - 1];
    let end = cuts[cuts.partition_point(|cut| *cut <= last_delivered)];
    start..end.max(start)
}

/// Sorts the members of one group, and returns the cut from which they are repeated.
///
/// IMPORTANT: where the turn falls, the hook with the higher turn is repeated too. If it ended, a recovery that is
/// interrupted and starts again would find no reason to repeat the later ones.
fn first_repeated(group: &mut [Member]) -> usize {
    let cuts = sort_and_cut(group);
    let (mut previous_cut, mut previous_turn) = (0, 0);
    for &[cut, next_cut] in cuts.array_windows() {
        let turn = group[cut].turn;
        let turns = || group[cut..next_cut].iter().map(|member| member.turn);
        if turns().any(|own| own < previous_turn) {
            return previous_cut;
        }
        if turn == NEXT_TURN || turns().any(|own| own != turn) {
            return cut;
        }
        (previous_cut, previous_turn) = (cut, turn);
    }
    group.len()
}

/// The delivered hooks that must be repeated. If the group of a member is not known, all count as one group.
pub fn repeated(members: &[Member]) -> Vec<HookKey> {
    if planted!(ProgressIgnoresOrder) {
        return Vec::new();
    }
    let are_known = members.iter().all(|member| member.group.is_some());
    let mut groups: BTreeMap<Option<u64>, Vec<Member>> = BTreeMap::new();
    for member in members {
        let group = member.group.filter(|_| are_known);
        groups.entry(group).or_default().push(*member);
    }
    let mut hooks = Vec::new();
    for mut group in groups.into_values() {
        let first = first_repeated(&mut group);
        let delivered = group[first..].iter().filter(|member| member.is_delivered);
        hooks.extend(delivered.map(|member| member.hook));
    }
    hooks
}

#[cfg(test)]
mod tests {
    use ankusa_wal::Seq;
    use ankusa_wal::sim::SimWorld;

    use super::*;

    /// A hook of shard 0. It has a turn if it was delivered.
    fn member(number: u64, turn: Option<u32>, group: Option<u64>) -> Member {
        Member {
            hook: HookKey {
                shard: 0,
                writer: None,
                seq: Seq(number),
            },
            stamp: number,
            is_delivered: turn.is_some(),
            is_skipped: false,
            turn: turn.unwrap_or(NEXT_TURN),
            group,
        }
    }

    /// Up to 30 hooks in three groups and three shards, of which `hosts` have delivered most.
    fn drawn(seed: u64, hosts: u64) -> Vec<Member> {
        let world = SimWorld::new(seed);
        let below = |limit| world.random() % limit;
        let (count, jitter, open_one_in) = (below(30), 1 + below(4), 2 + below(12));
        Vec::from_iter((0..count).map(|number| {
            let turn = (below(open_one_in) > 0).then(|| below(hosts) as u32);
            let mut member = member(number, turn, Some(below(3)));
            member.hook.shard = below(3) as u16;
            member.stamp = (number + below(jitter)) * 100 + number;
            member
        }))
    }

    fn decide(members: &[Member]) -> Vec<HookKey> {
        let mut members = members.to_vec();
        let range = undecided(&mut members);
        let mut found = repeated(&members[range]);
        found.sort_by_key(|hook| hook.seq);
        found
    }

    /// The position of a delivered hook that the consumer gets before an earlier one of its group.
    fn first_ahead(members: &[Member]) -> Option<usize> {
        let follows = |a: &Member, b: &Member| {
            let is_later_in_shard = a.hook.shard == b.hook.shard && a.hook.seq > b.hook.seq;
            a.group == b.group && (a.stamp > b.stamp || is_later_in_shard)
        };
        let is_ahead = |a: &Member| members.iter().any(|b| b.turn > a.turn && follows(a, b));
        members.iter().position(is_ahead)
    }

    #[test]
    fn exactly_the_hooks_after_a_repeated_one_of_their_group_are_repeated() {
        let mut with_repeats = 0;
        for seed in 0..500 {
            let mut members = drawn(seed, 1);
            let (found, mut expected) = (decide(&members), Vec::new());
            while let Some(at) = first_ahead(&members) {
                members[at].turn = NEXT_TURN;
                expected.push(members[at].hook);
            }
            expected.sort_by_key(|hook| hook.seq);
            assert_eq!(found, expected, "seed {seed}");
            with_repeats += u32::from(!found.is_empty());
        }
        assert!(with_repeats > 200, "{with_repeats}");
    }

    #[test]
    fn after_several_hosts_the_repeats_restore_the_order_also_if_recovery_is_interrupted() {
        for seed in 0..500 {
            let members = drawn(seed, 3);
            let found = decide(&members);
            // The first run has ended the other deliveries of two shards.
            let mut left = members.clone();
            left.retain(|own| {
                !own.is_delivered || found.contains(&own.hook) || own.hook.shard == 2
            });
            for hooks in [&found, &decide(&left)] {
                let mut after = members.clone();
                for own in after.iter_mut().filter(|own| hooks.contains(&own.hook)) {
                    own.turn = NEXT_TURN;
                }
                assert_eq!(first_ahead(&after), None, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_group_is_repeated_from_the_last_hook_of_the_later_host() {
        let turns = [1, 2, 2, 1, 1].into_iter().zip(0..);
        let members =
            Vec::from_iter(turns.map(|(turn, number)| member(number, Some(turn), Some(0))));
        assert_eq!(decide(&members), [2, 3, 4].map(|at| members[at].hook));
        assert_eq!(decide(&members[..3]), []);
    }

    #[test]
    fn a_dead_letter_without_an_end_is_followed_only_by_the_replayed_ones_of_its_group() {
        let letter = |number, turn, group| Member {
            is_skipped: true,
            ..member(number, turn, Some(group))
        };
        let members = vec![
            letter(1, Some(1), 0),
            letter(2, None, 0),
            letter(3, Some(1), 0),
            letter(4, Some(1), 1),
            member(5, Some(1), Some(0)),
        ];
        let expected = members[2].hook;
        assert_eq!(
            lines(members).map(|line| decide(&line)),
            [vec![], vec![expected]]
        );
    }

    #[test]
    fn a_hook_of_an_unknown_group_is_followed_by_all_groups() {
        let members = [
            member(1, Some(1), Some(1)),
            member(2, None, None),
            member(3, Some(1), Some(1)),
        ];
        assert_eq!(repeated(&members), [members[2].hook]);
    }
}
