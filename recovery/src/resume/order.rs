//! Finds the deliveries of a sink with `ordered` or `debounce` that must be repeated although they have ended.
//!
//! Suppose that the lost host has delivered `paid` and then `shipped`, but that only the end of `shipped` has reached the
//! intake log. If `paid` alone were repeated, the consumer would end on the older state. Every later hook of the group is
//! therefore repeated too.
//!
//! A hook is *later* than another if it has a higher stamp, or a higher seq in the same shard. The two orders can
//! disagree for requests that overlapped. A *cut* divides the hooks so that none before it is later than one after it.
//! The hooks are repeated from the last cut before the first one that has not ended. No I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use ankusa_wal::{HookId, mutations};

use super::{DELIVERED, End, HookKey};

/// An unfinished delivery to the sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The hook of the delivery.
    pub hook: HookKey,
    /// The first half of the hook's ID, which orders the hooks of all shards.
    stamp: u64,
    is_delivered: bool,
    /// A hash of the hook's group, once it is known. A collision only causes more repeats.
    pub group: Option<u64>,
}

impl Member {
    /// `None` for a delivery that the order does not concern, because nobody will make it: it was purged or erased,
    /// or it is a dead letter that `is_skipped` by its group.
    pub fn new(hook: HookKey, id: HookId, end: Option<End>, is_skipped: bool) -> Option<Member> {
        let is_member = end.map_or(!is_skipped, |end| end.number == DELIVERED);
        is_member.then_some(Member {
            hook,
            stamp: (u128::from_be_bytes(id.0) >> 64) as u64,
            is_delivered: end.is_some(),
            group: None,
        })
    }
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

/// Sorts the members, and returns the range of those whose groups matter. All before it are delivered, and none after
/// it is. Finding a group takes a read of the hook, and this range is usually short.
pub fn undecided(members: &mut [Member]) -> Range<usize> {
    let cuts = sort_and_cut(members);
    let first_open = members.iter().position(|member| !member.is_delivered);
    let last_delivered = members.iter().rposition(|member| member.is_delivered);
    let (Some(first_open), Some(last_delivered)) = (first_open, last_delivered) else {
        return 0..0;
    };
    let start = cuts[cuts.partition_point(|cut| *cut <= first_open) - 1];
    let end = cuts[cuts.partition_point(|cut| *cut <= last_delivered)];
    start..end.max(start)
}

/// The delivered hooks that must be repeated. If the group of a member is not known, all count as one group.
pub fn repeated(members: &[Member]) -> Vec<HookKey> {
    if mutations::is("progress_ignores_order") {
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
        let range = undecided(&mut group);
        let delivered = group[range].iter().filter(|member| member.is_delivered);
        hooks.extend(delivered.map(|member| member.hook));
    }
    hooks
}

#[cfg(test)]
mod tests {
    use ankusa_wal::Seq;
    use ankusa_wal::sim::SimWorld;

    use super::*;

    /// Repeats hooks one at a time, until no delivered hook is later than one that is not.
    fn model(members: &[Member]) -> Vec<HookKey> {
        let mut now = members.to_vec();
        let follows = |a: &Member, b: &Member| {
            let is_later_in_shard = a.hook.shard == b.hook.shard && a.hook.seq > b.hook.seq;
            a.group == b.group && (a.stamp > b.stamp || is_later_in_shard)
        };
        let is_ahead = |now: &[Member], a: &Member| {
            a.is_delivered && now.iter().any(|b| !b.is_delivered && follows(a, b))
        };
        let mut hooks = Vec::new();
        while let Some(at) = now.iter().position(|a| is_ahead(&now, a)) {
            now[at].is_delivered = false;
            hooks.push(now[at].hook);
        }
        hooks
    }

    #[test]
    fn exactly_the_hooks_after_a_repeated_one_of_their_group_are_repeated() {
        let mut with_repeats = 0;
        for seed in 0..500 {
            let world = SimWorld::new(seed);
            let below = |limit| world.random() % limit;
            let (count, jitter, open_one_in) = (below(30), 1 + below(4), 2 + below(12));
            let mut members = Vec::from_iter((0..count).map(|number| Member {
                hook: HookKey {
                    shard: below(3) as u16,
                    writer: None,
                    seq: Seq(number),
                },
                stamp: (number + below(jitter)) * 100 + number,
                is_delivered: below(open_one_in) > 0,
                group: Some(below(3)),
            }));
            let mut expected = model(&members);
            let range = undecided(&mut members);
            let mut found = repeated(&members[range]);
            expected.sort_by_key(|hook| hook.seq);
            found.sort_by_key(|hook| hook.seq);
            assert_eq!(found, expected, "seed {seed}");
            with_repeats += u32::from(!found.is_empty());
        }
        assert!(with_repeats > 200, "{with_repeats}");
    }

    #[test]
    fn a_hook_of_an_unknown_group_is_followed_by_all_groups() {
        let member = |number, is_delivered, group| Member {
            hook: HookKey {
                shard: 0,
                writer: None,
                seq: Seq(number),
            },
            stamp: number,
            is_delivered,
            group,
        };
        let members = [
            member(1, true, Some(1)),
            member(2, false, None),
            member(3, true, Some(1)),
        ];
        assert_eq!(repeated(&members), [members[2].hook]);
    }
}
