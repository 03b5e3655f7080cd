//! How far each shard's part of a replay has come. A hook that one part has replayed waits for the older ones of the
//! other parts. Times are monotonic milliseconds.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ankusa_ring::lock;
use ankusa_wal::ShardId;

/// A part that has not reported for this long holds no hook. It is paused, or has never started.
const LEASE_MS: u64 = 30_000;

#[derive(Clone, Copy)]
struct Part {
    /// It has replayed the hooks up to this stamp. `None` before its first report.
    reached: Option<u64>,
    until_ms: u64,
}

struct Replay {
    /// The stamp of the hooks that it stores again.
    stamp: u64,
    parts: Vec<Part>,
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
        let unknown = Part {
            reached: None,
            until_ms: now_ms + LEASE_MS,
        };
        let mut all = lock(&self.all);
        all.retain(|_, replay| replay.parts.iter().any(|part| now_ms < part.until_ms));
        let replay = all.entry(id).or_insert_with(|| Replay {
            stamp: stamp(),
            parts: vec![unknown; self.shards],
        });
        replay.parts[usize::from(shard.0)] = Part {
            reached: Some(reached),
            ..unknown
        };
    }

    /// Records that a part had ended before it could report.
    pub fn skip(&self, id: u64, shard: ShardId) {
        if let Some(replay) = lock(&self.all).get_mut(&id) {
            replay.parts[usize::from(shard.0)]
                .reached
                .get_or_insert(u64::MAX);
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
            .unwrap_or(u64::MAX)
    }
}
