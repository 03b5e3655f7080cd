//! The keys that this process wrote last, to write them again after Redis has lost them.
//!
//! The store cannot supply them: it holds a keyed hash, from which the Redis key cannot be derived. This file does no
//! I/O, and runs on the Redis thread.

use std::collections::VecDeque;

use ankusa_wal::HookId;

use super::protocol::{Action, Digest, Op};

/// After a rewrite, the next one waits this many times its duration. A server that keeps losing
/// keys thus gets little extra load.
const PAUSE_FACTOR: u64 = 10;

/// A key that this process has promoted, and the hook that holds it.
struct PromotedKey {
    digest: Digest,
    id: HookId,
    expiry_ms: u64,
}

/// One pass that writes all remembered keys to Redis again.
#[derive(Clone, Copy)]
struct RunningRewrite {
    started_ms: u64,
    /// How many of the oldest keys it has not taken yet.
    remaining: usize,
}

pub(super) struct RecentKeys {
    /// The remembered keys, oldest first.
    keys: VecDeque<PromotedKey>,
    keys_max: usize,
    is_requested: bool,
    running: Option<RunningRewrite>,
    next_start_ms: u64,
}

impl RecentKeys {
    pub(super) fn new(keys_max: usize) -> RecentKeys {
        RecentKeys {
            keys: VecDeque::new(),
            keys_max,
            is_requested: false,
            running: None,
            next_start_ms: 0,
        }
    }

    /// Remembers the promotions among `ops`. Forgets the oldest keys if they have expired or exceed
    /// the limit.
    pub(super) fn remember(&mut self, ops: &[Op], now_ms: u64) {
        for op in ops {
            if let Action::Promote { expiry_ms } = op.action {
                self.keys.push_back(PromotedKey {
                    digest: op.digest,
                    id: op.id,
                    expiry_ms,
                });
            }
        }
        while (self.keys.front())
            .is_some_and(|key| key.expiry_ms <= now_ms || self.keys.len() > self.keys_max)
        {
            self.keys.pop_front();
            if let Some(running) = &mut self.running {
                running.remaining = running.remaining.saturating_sub(1);
            }
        }
    }

    pub(super) fn request_rewrite(&mut self) {
        self.is_requested = true;
    }

    /// Whether a rewrite is running or waits for its start.
    pub(super) fn has_work(&self) -> bool {
        self.is_requested || self.running.is_some()
    }

    /// The next writes of the rewrite, newest first, because recent events are retried most often.
    pub(super) fn take(&mut self, count_max: usize, now_ms: u64) -> Vec<Op> {
        if self.running.is_none() && self.is_requested && now_ms >= self.next_start_ms {
            self.is_requested = false;
            self.running = Some(RunningRewrite {
                started_ms: now_ms,
                remaining: self.keys.len(),
            });
        }
        let Some(RunningRewrite {
            started_ms,
            remaining: end,
        }) = self.running
        else {
            return Vec::new();
        };
        let start = end.saturating_sub(count_max);
        self.running = (start > 0).then_some(RunningRewrite {
            started_ms,
            remaining: start,
        });
        self.next_start_ms = now_ms + (now_ms - started_ms) * PAUSE_FACTOR;
        let keys = self.keys.range(start..end).rev();
        keys.map(|key| {
            let expiry_ms = key.expiry_ms;
            Op::new(Action::Rewrite { expiry_ms }, key.digest, key.id)
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewrite_takes_the_newest_keys_first_and_the_next_one_waits() {
        let promote = |n| {
            Op::new(
                Action::Promote { expiry_ms: 500 },
                Digest([n; 16]),
                HookId([n; 16]),
            )
        };
        let take = |recent: &mut RecentKeys, now_ms| -> Vec<u8> {
            recent.take(2, now_ms).iter().map(|op| op.id.0[0]).collect()
        };
        let mut recent = RecentKeys::new(4);
        recent.remember(&[1, 2, 3, 4, 5].map(promote), 0);
        assert!(take(&mut recent, 0).is_empty());
        recent.request_rewrite();
        assert_eq!(take(&mut recent, 0), [5, 4]);
        recent.remember(&[promote(6)], 0);
        recent.request_rewrite();
        assert_eq!(take(&mut recent, 10), [3]);
        assert!(take(&mut recent, 109).is_empty() && recent.has_work());
        assert_eq!(take(&mut recent, 110), [6, 5]);
        recent.remember(&[], 500);
        assert!(take(&mut recent, 500).is_empty() && !recent.has_work());
    }
}
