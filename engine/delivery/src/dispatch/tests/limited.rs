//! Models of consumers that limit their load, in virtual time.

use std::collections::VecDeque;

/// What a consumer can take.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    None,
    /// Hooks per second, and the size of the bucket.
    Bucket(f64, f64),
    /// Hooks per window, and the length of the window in milliseconds.
    Window(u32, u64),
    /// Concurrent requests.
    Concurrency(usize),
    /// Workers behind an unlimited queue. They also process requests that have timed out.
    Queue(usize),
    /// One worker, and this many connections in its listen queue. The kernel drops further ones.
    Listen(usize),
}

/// How a consumer refuses a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Refuses {
    Status(u16),
    /// 429 with a `Retry-After` in whole seconds.
    RetryAfter,
    Hang,
}

/// The response to one request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Answer {
    /// After this many microseconds.
    Accepted(u64),
    Refused(u16, Option<u64>),
    Never,
    /// The connection attempt was dropped.
    Dropped,
}

pub(super) struct Limiter {
    pub(super) limit: Limit,
    refuses: Refuses,
    /// The mean processing time. Each request takes between half and one and a half times that.
    latency_us: u64,
    /// The tokens used from the bucket, and the time or window to which that figure refers.
    used: (f64, u64),
    busy_until_us: VecDeque<u64>,
}

impl Limiter {
    pub(super) fn new(limit: Limit, refuses: Refuses, latency_ms: u64) -> Limiter {
        Limiter {
            limit,
            refuses,
            latency_us: latency_ms * 1_000,
            used: (0.0, 0),
            busy_until_us: VecDeque::new(),
        }
    }

    /// The shortest time in which the consumer can accept `hooks`, starting at time 0.
    pub(super) fn best_ms(&self, hooks: usize) -> f64 {
        let (hooks, latency_ms) = (hooks as f64, self.latency_us as f64 / 1000.0);
        match self.limit {
            Limit::None => 0.0,
            Limit::Bucket(rate, size) => (hooks - size) / rate * 1000.0 + latency_ms,
            Limit::Window(quota, ms) => (hooks / f64::from(quota) - 0.5) * ms as f64 + latency_ms,
            Limit::Listen(_) => hooks * latency_ms,
            Limit::Concurrency(n) | Limit::Queue(n) => hooks * latency_ms / n as f64,
        }
    }

    pub(super) fn request(&mut self, now_us: u64, random: u64) -> Answer {
        let work_us = self.latency_us / 2 + random % (self.latency_us + 1);
        self.busy_until_us.retain(|until_us| *until_us > now_us);
        let wait_us = match self.limit {
            Limit::None => 0,
            Limit::Bucket(rate, size) => {
                let used = (self.used.0 - (now_us - self.used.1) as f64 * rate / 1e6).max(0.0);
                let wait_us = ((used + 1.0 - size) / rate * 1e6) as u64;
                self.used = (used + f64::from(wait_us == 0), now_us);
                wait_us
            }
            Limit::Window(quota, ms) => {
                let window = now_us / (ms * 1_000);
                let used = if window == self.used.1 {
                    self.used.0
                } else {
                    0.0
                };
                self.used = (used + 1.0, window);
                u64::from(used >= f64::from(quota)) * ((window + 1) * ms * 1_000 - now_us)
            }
            Limit::Concurrency(n) if self.busy_until_us.len() >= n => 1,
            Limit::Concurrency(_) => {
                self.busy_until_us.push_back(now_us + work_us);
                0
            }
            Limit::Listen(n) if self.busy_until_us.len() > n => return Answer::Dropped,
            Limit::Listen(_) => {
                let done_us = self.busy_until_us.back().unwrap_or(&now_us) + work_us;
                self.busy_until_us.push_back(done_us);
                return Answer::Accepted(done_us - now_us);
            }
            Limit::Queue(n) => {
                self.busy_until_us.make_contiguous().sort_unstable();
                let is_full = self.busy_until_us.len() >= n;
                let free_us = is_full.then(|| self.busy_until_us.pop_front()).flatten();
                let done_us = free_us.unwrap_or(now_us) + work_us;
                self.busy_until_us.push_back(done_us);
                return Answer::Accepted(done_us - now_us);
            }
        };
        match self.refuses {
            _ if wait_us == 0 => Answer::Accepted(work_us),
            Refuses::Status(status) => Answer::Refused(status, None),
            Refuses::RetryAfter => Answer::Refused(429, Some(wait_us.div_ceil(1_000_000) * 1_000)),
            Refuses::Hang => Answer::Never,
        }
    }
}
