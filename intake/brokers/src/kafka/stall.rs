//! Decides when the silence of a partition's leader suggests that it has failed. No I/O.
//!
//! That is a *stall*. The intake log's publisher and a sink's `leader_watch` then request metadata. That can delay the
//! next produce request by a round trip, so a distant leader must not look like a failed one.
//!
//! A publisher uses its clock only on its core. A sink keeps its clock behind a lock.

use ankusa_intake::attempts::Key;

/// A leader is suspected after this many usual request times.
const REQUEST_TIMES: u64 = 3;
/// The lowest stall limit, unless the publish timeout is very short. The request times of nearby brokers vary by more
/// than `REQUEST_TIMES`.
const LIMIT_US_MIN: u64 = 100_000;
/// The usual request time is the median of this many, so a failover does not raise it.
const SAMPLES: usize = 5;

/// A request whose time is being measured.
struct Timed {
    last_record: Key,
    sent_us: u64,
}

pub(super) struct StallClock {
    /// The highest stall limit: a quarter of the publish timeout, which leaves most of it to the next leader.
    limit_us_max: u64,
    limit_us: u64,
    /// Oldest first.
    request_times_us: [u64; SAMPLES],
    timed: Option<Timed>,
    confirmed_us: u64,
}

impl StallClock {
    pub(super) fn new(publish_timeout_ms: u32) -> StallClock {
        let limit_us_max = u64::from(publish_timeout_ms) * 1000 / 4;
        StallClock {
            limit_us_max,
            limit_us: LIMIT_US_MIN.min(limit_us_max),
            request_times_us: [0; SAMPLES],
            timed: None,
            confirmed_us: 0,
        }
    }

    /// Notes that a batch was passed to the Kafka client, and starts timing it unless another is being timed.
    pub(super) fn sent(&mut self, last_record: Key, sent_us: u64) {
        self.timed.get_or_insert(Timed {
            last_record,
            sent_us,
        });
    }

    /// Notes the client's report on a record.
    pub(super) fn reported(&mut self, record: Key, is_confirmed: bool, now_us: u64) {
        let ended = self.timed.take_if(|timed| timed.last_record == record);
        if !is_confirmed {
            return;
        }
        self.confirmed_us = now_us;
        if let Some(request) = ended {
            self.request_times_us[0] = now_us.saturating_sub(request.sent_us);
            self.request_times_us.rotate_left(1);
            let mut sorted = self.request_times_us;
            sorted.sort_unstable();
            let limit_us = LIMIT_US_MIN.max(REQUEST_TIMES * sorted[SAMPLES / 2]);
            self.limit_us = limit_us.min(self.limit_us_max);
        }
    }

    /// Stops timing the current request when the client is replaced, because its result will not arrive here.
    pub(super) fn forget_request(&mut self) {
        self.timed = None;
    }

    /// Whether a wait that began at `since_us` has had no confirmation for too long.
    pub(super) fn has_stalled(&self, since_us: u64, now_us: u64) -> bool {
        now_us.saturating_sub(since_us.max(self.confirmed_us)) >= self.limit_us
    }
}

#[cfg(test)]
mod tests {
    use super::{Key, StallClock};

    #[test]
    fn the_limit_follows_the_usual_request_time() {
        for (requests_ms, timeout_ms, limit_ms) in [
            (&[][..], 2_000, 100),
            (&[], 100, 25),
            (&[3, 20, 5, 20, 20], 2_000, 100),
            (&[900, 3, 3, 1_500], 2_000, 100),
            (&[120, 120, 120], 2_000, 360),
            (&[400, 400, 400], 2_000, 500),
            (&[400, 400, 400, 3, 3, 3], 2_000, 100),
        ] {
            let mut clock = StallClock::new(timeout_ms);
            let mut now_us = 0;
            for request_ms in requests_ms {
                clock.sent(Key(1), now_us);
                // A batch that follows a stall must not prevent the measurement.
                clock.sent(Key(2), now_us + 1);
                now_us += request_ms * 1000;
                clock.reported(Key(1), true, now_us);
            }
            for since_us in [0, now_us + 7] {
                let end_us = now_us.max(since_us) + limit_ms * 1000;
                assert!(!clock.has_stalled(since_us, end_us - 1), "{requests_ms:?}");
                assert!(clock.has_stalled(since_us, end_us), "{requests_ms:?}");
            }
        }
    }

    #[test]
    fn failures_neither_end_a_stall_nor_raise_the_limit() {
        let mut clock = StallClock::new(2_000);
        for second in 0..9 {
            clock.sent(Key(1), second * 1_000_000);
            clock.reported(Key(1), false, (second + 1) * 1_000_000);
        }
        assert!(clock.has_stalled(8_900_000, 9_000_000));
    }
}
