//! A token bucket that the shards of a node use in turn, to keep a sink within its rate.
//!
//! Each attempt takes a token. The bucket is refilled at the rate, and holds at most its *burst*. A
//! shard that finds none joins a queue, and is told when to ask again.
//!
//! Invariant: a shard takes a token only if there is also one for every shard ahead of it in the
//! queue. A busy shard therefore starves no other. A stalled shard blocks none either, because
//! those behind it need not wait until it has taken its token.
//!
//! It does no I/O and reads no clock. All cores share the bucket, and the caller holds the lock of the
//! sink's *pacer*, which decides when an attempt may start.

/// Timers fire late. While a shard waits, the bucket keeps the tokens of this many milliseconds in
/// addition to its burst, so that the delay does not lower the rate.
pub(super) const LATE_MS: u64 = 20;
/// Replaces [`LATE_MS`] if exceeding the consumer's rate causes a `Retry-After` pause or a timeout.
/// Saved tokens are used in a burst, and a consumer that allows none would refuse it.
pub(super) const LATE_MS_STRICT: u64 = 2;
/// A shard loses its place if it has not returned this long after the time that it was given.
const PLACE_KEPT_MS: u64 = 500;

/// Identifies a shard in the queue.
pub(crate) type ShardId = u64;

/// A shard's place in the queue.
#[derive(Debug)]
struct Waiting {
    shard: ShardId,
    kept_until_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Bucket {
    /// The number of tokens at `at_ms`, minus one. The default is therefore a bucket with one
    /// token.
    extra: f64,
    at_ms: u64,
    /// The waiting shards, in the order of their turns.
    queue: Vec<Waiting>,
    /// After a `refund`, the next shard to ask goes first. The waiting shards do not know of the
    /// refund, and would come too late to use it.
    has_refund: bool,
}

impl Bucket {
    /// Takes a token, or returns the time at which to ask again. `rate` is per second.
    pub(super) fn take(
        &mut self,
        shard: ShardId,
        rate: f64,
        burst: u32,
        late_ms: u64,
        now_ms: u64,
    ) -> Result<(), u64> {
        let per_ms = rate / 1000.0;
        self.queue.retain(|waiting| waiting.kept_until_ms >= now_ms);
        let elapsed_ms = now_ms.saturating_sub(self.at_ms);
        self.at_ms += elapsed_ms;
        let idle_max = f64::from(burst) - 1.0;
        let late = per_ms * late_ms as f64;
        let max = match self.queue.len() {
            0 if elapsed_ms > late_ms => idle_max,
            0 => self.extra.clamp(idle_max, idle_max + late),
            waiting => idle_max + late + (waiting - 1) as f64,
        };
        self.extra = (self.extra + per_ms * elapsed_ms as f64).min(max);
        if std::mem::take(&mut self.has_refund) {
            self.queue.retain(|waiting| waiting.shard != shard);
            self.queue.insert(
                0,
                Waiting {
                    shard,
                    kept_until_ms: now_ms,
                },
            );
        }
        let place = self.queue.iter().position(|waiting| waiting.shard == shard);
        let missing = place.unwrap_or(self.queue.len()) as f64 - self.extra;
        if missing <= 1e-9 {
            // The tokens of stalled shards are dropped, or they would be used in a burst.
            self.extra = self.extra.min(idle_max + late) - 1.0;
            self.queue.retain(|waiting| waiting.shard != shard);
            return Ok(());
        }
        let again_ms = now_ms + (missing / per_ms).ceil() as u64;
        let entry = Waiting {
            shard,
            kept_until_ms: again_ms + PLACE_KEPT_MS,
        };
        match place {
            Some(place) => self.queue[place] = entry,
            None => self.queue.push(entry),
        }
        Err(again_ms)
    }

    /// Gives back a part of a token, but fills the bucket to one token at most. The pacer does that
    /// after the consumer has refused a single attempt, because the consumer will soon have room
    /// again.
    pub(super) fn refund(&mut self, tokens: f64) {
        self.extra = self.extra.max((self.extra + tokens).min(0.0));
        self.has_refund = true;
    }
}
