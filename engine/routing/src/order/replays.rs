//! Merges the parts of a replay, of which each shard has one. Times are monotonic milliseconds.
//!
//! The parts advance in *rounds*. Each part *offers* its next hooks. When all have done so, the oldest of those hooks
//! become the next round, and each part gets a *grant* for its share. It offers again when it has sent that share.
//!
//! The hooks of one round go side by side. At an ordered sink, each also waits until the other parts have *reached* it.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ankusa_ring::lock;
use ankusa_wal::{HookId, ShardId, planted};

/// A part that has not reported for this long holds no hook. It is paused, or has never started.
const LEASE_MS: u64 = 30_000;

/// A part that has ended reports this stamp.
pub const ENDED: u64 = u64::MAX;

#[derive(Clone, Default)]
struct Part {
    /// It has replayed the hooks before this stamp. `None` before its first report.
    reached: Option<u64>,
    until_ms: u64,
    /// Its next hooks, oldest first. Empty unless it waits for a round.
    offer: Vec<HookId>,
    /// The last hook of a round in which it has a share that it has not taken yet.
    grant: Option<HookId>,
    must_pause: bool,
}

/// The latest round of a replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// The number of hooks that it could have had.
    pub planned: usize,
    /// The number that it had, with the further elements of its batches.
    pub hooks: usize,
    pub began_ms: u64,
}

/// The answer to an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// The part must send its hooks up to this one.
    Until(HookId),
    /// The part must offer again later.
    NotYet(Round),
}

struct Replay {
    /// The stamp of the hooks that it stores again.
    stamp: u64,
    parts: Vec<Part>,
    round: Round,
}

impl Replay {
    /// Begins a round if every running part has made an offer, and `size` returns a number of hooks.
    fn begin_round(
        &mut self,
        now_ms: u64,
        size: impl FnOnce(Round) -> Option<usize>,
    ) -> Option<()> {
        let is_running = |part: &&mut Part| now_ms < part.until_ms && part.reached != Some(ENDED);
        let running = Vec::from_iter(self.parts.iter_mut().filter(is_running));
        // A part may have further hooks that directly follow its offer.
        let known = *running.iter().map(|part| part.offer.last()).min()??;
        let planned = size(self.round)?;
        let offered = running.iter().flat_map(|part| &part.offer).copied();
        let mut ids = Vec::from_iter(offered.filter(|id| *id <= known));
        let least = planned.clamp(1, ids.len());
        let (_, until, later) = ids.select_nth_unstable(least - 1);
        // A hook is offered once for each of its dead letters, and is granted with all of them.
        let hooks = least + later.iter().filter(|id| *id == until).count();
        for part in running {
            if part.offer[0] <= *until {
                part.offer.clear();
                part.grant = Some(*until);
            }
        }
        self.round = Round {
            planned,
            hooks,
            began_ms: now_ms,
        };
        Some(())
    }
}

/// The running replays, by ID.
pub struct Replays {
    shards: usize,
    all: Mutex<BTreeMap<u64, Replay>>,
}

impl Replays {
    pub(super) fn new(shards: usize) -> Replays {
        Replays {
            shards,
            all: Mutex::default(),
        }
    }

    /// `stamp` is called for the first report of a replay.
    pub fn report(
        &self,
        id: u64,
        shard: ShardId,
        reached: u64,
        now_ms: u64,
        stamp: impl FnOnce() -> u64,
    ) {
        let until_ms = now_ms + LEASE_MS;
        let unknown = Part {
            until_ms,
            ..Part::default()
        };
        let mut all = lock(&self.all);
        all.retain(|_, replay| replay.parts.iter().any(|part| now_ms < part.until_ms));
        let replay = all.entry(id).or_insert_with(|| Replay {
            stamp: stamp(),
            parts: vec![unknown; self.shards],
            round: Round::default(),
        });
        let part = &mut replay.parts[usize::from(shard.0)];
        (part.reached, part.until_ms) = (Some(reached), until_ms);
    }

    /// Offers the next hooks of a part that has just reported. `size` gets the latest round, and returns the size of the
    /// next one if that is due.
    pub fn offer(
        &self,
        id: u64,
        shard: ShardId,
        upcoming: &[HookId],
        now_ms: u64,
        size: impl FnOnce(Round) -> Option<usize>,
    ) -> Grant {
        assert!(!upcoming.is_empty(), "a part without hooks ends");
        let (mut all, own) = (lock(&self.all), usize::from(shard.0));
        let Some(replay) = all.get_mut(&id) else {
            return Grant::NotYet(Round::default());
        };
        if planted!(ReplayIgnoresShards) {
            return Grant::Until(upcoming[upcoming.len() - 1]);
        }
        if replay.parts[own].grant.is_none() {
            upcoming.clone_into(&mut replay.parts[own].offer);
            replay.begin_round(now_ms, size);
        }
        let grant = replay.parts[own].grant.take();
        grant.map_or(Grant::NotYet(replay.round), Grant::Until)
    }

    /// Counts what a part has sent beyond its offer, such as the elements of a batch, so that it delays the next round.
    pub fn add_to_round(&self, id: u64, hooks: usize) {
        if let Some(replay) = lock(&self.all).get_mut(&id) {
            replay.round.hooks += hooks;
        }
    }

    /// Asks the other parts to pause, because this one has. They could not go on without breaking the order.
    pub fn pause_others(&self, id: u64, shard: ShardId) {
        if let Some(replay) = lock(&self.all).get_mut(&id) {
            for (no, part) in (0..).zip(&mut replay.parts) {
                part.must_pause = no != shard.0;
            }
        }
    }

    /// Whether another part has asked this one to pause since the last call.
    pub fn take_pause(&self, id: u64, shard: ShardId) -> bool {
        let mut all = lock(&self.all);
        let part = (all.get_mut(&id)).map(|replay| &mut replay.parts[usize::from(shard.0)]);
        part.is_some_and(|part| std::mem::take(&mut part.must_pause))
    }

    /// Records that a part had ended before it could report.
    pub fn skip(&self, id: u64, shard: ShardId) {
        if let Some(replay) = lock(&self.all).get_mut(&id) {
            replay.parts[usize::from(shard.0)]
                .reached
                .get_or_insert(ENDED);
        }
    }

    pub fn stamp(&self, id: u64) -> Option<u64> {
        lock(&self.all).get(&id).map(|replay| replay.stamp)
    }

    /// The stamp that the parts of the other shards have all reached.
    pub fn reached_beside(&self, id: u64, shard: ShardId, now_ms: u64) -> u64 {
        let all = lock(&self.all);
        let parts = all
            .get(&id)
            .into_iter()
            .flat_map(|replay| (0..).zip(&replay.parts));
        let running = parts.filter(|(no, part)| *no != shard.0 && now_ms < part.until_ms);
        running
            .map(|(_, part)| part.reached.unwrap_or(0))
            .min()
            .unwrap_or(ENDED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> HookId {
        HookId([n; 16])
    }

    /// Offers for rounds of three hooks, and returns the grant.
    fn offer(replays: &Replays, shard: u16, hooks: &[u8], now_ms: u64) -> Option<HookId> {
        let hooks = Vec::from_iter(hooks.iter().copied().map(id));
        replays.report(1, ShardId(shard), 0, now_ms, || 0);
        match replays.offer(1, ShardId(shard), &hooks, now_ms, |_| Some(3)) {
            Grant::Until(id) => Some(id),
            Grant::NotYet(_) => None,
        }
    }

    #[test]
    fn a_round_has_the_oldest_hooks_of_all_parts_and_waits_for_the_one_before() {
        let replays = &Replays::new(2);
        assert_eq!(offer(replays, 1, &[3, 8, 9], 0), None);
        assert_eq!(offer(replays, 0, &[1, 2, 4], 0), Some(id(3)));
        assert_eq!(offer(replays, 0, &[4, 5, 6], 0), None);
        assert_eq!(offer(replays, 1, &[3, 8, 9], 0), Some(id(3)));
        // The other part has the whole of the next round.
        assert_eq!(offer(replays, 1, &[8, 9], 0), None);
        assert_eq!(offer(replays, 0, &[4, 5, 6], 0), Some(id(6)));
        // It may have a hook before 8 that it has not offered.
        assert_eq!(offer(replays, 0, &[7], 0), Some(id(7)));
        replays.report(1, ShardId(0), ENDED, 0, || 0);
        assert_eq!(offer(replays, 1, &[8, 9], 0), Some(id(9)));
    }

    #[test]
    fn a_silent_part_holds_the_others_only_for_its_lease() {
        let replays = &Replays::new(2);
        assert_eq!(offer(replays, 0, &[5], 0), None);
        assert_eq!(offer(replays, 0, &[5], LEASE_MS - 1), None);
        assert_eq!(offer(replays, 0, &[5], LEASE_MS), Some(id(5)));
    }
}
