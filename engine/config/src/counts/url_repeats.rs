//! Notices that a sender changes the query of its retries, which `dedupe.per_url` takes for new events.
//!
//! A copy for a second fixed URL also has a known key, and is intended. So `?env=prod` and then `?env=staging` must
//! raise nothing, but `?ver=1` and then `?ver=1&retry_count=1` must. A repeat therefore counts as a retry if its
//! parameters have other names than the first request's, or if its URL has not been seen before.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ankusa_ring::lock;

/// The limit on remembered events, and on remembered URLs.
const REMEMBERED_MAX: usize = 200;
/// How long the remembered events are watched. A busy source is sampled, because it would forget the latest events
/// before their retries arrive.
const SAMPLE_MS: u64 = 60_000;
/// The first copy for each fixed URL looks like a retry, so only a run of this many is reported.
const RETRIES_MIN: u64 = 20;

/// Hashes of one request.
#[derive(Clone, Copy, Debug)]
pub struct Sighting {
    /// Of the dedupe key without the URL.
    pub key: u64,
    pub url: u32,
    /// Of the names of the query's parameters.
    pub names: u32,
}

/// What all cores have seen of one source, since its settings were loaded.
#[derive(Debug, Default)]
pub struct UrlRepeats {
    has_seen_query: AtomicBool,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    /// The first request of each event, or `None` once the event has been judged.
    events: HashMap<u64, Option<Sighting>>,
    sampled_since_ms: u64,
    urls: HashSet<u32>,
    /// The retries since the last copy for a fixed URL.
    retries: u64,
    last_retry_ms: u64,
}

impl UrlRepeats {
    /// Whether to call [`UrlRepeats::note`]. A source that never gets a query does no further work.
    pub fn wants(&self, has_query: bool) -> bool {
        let has_seen_query = self.has_seen_query.load(Relaxed);
        if has_query && !has_seen_query {
            self.has_seen_query.store(true, Relaxed);
        }
        has_query || has_seen_query
    }

    pub fn note(&self, request: Sighting, now_ms: u64) {
        // A request may be left out, so no core waits for the lock.
        if let Ok(mut seen) = self.seen.try_lock() {
            seen.note(request, now_ms);
        }
    }

    /// The number of retries at other URLs, if there are many and the latest came after `since_ms`.
    pub fn retries(&self, since_ms: u64) -> Option<u64> {
        let seen = lock(&self.seen);
        (seen.retries >= RETRIES_MIN && seen.last_retry_ms > since_ms).then_some(seen.retries)
    }
}

impl Seen {
    fn note(&mut self, request: Sighting, now_ms: u64) {
        if self.urls.len() == REMEMBERED_MAX {
            self.urls.clear();
        }
        let is_new_url = self.urls.insert(request.url);
        let Some(event) = self.events.get_mut(&request.key) else {
            return self.remember(request, now_ms);
        };
        let Some(first) = event.take_if(|first| first.url != request.url) else {
            return;
        };
        if is_new_url || first.names != request.names {
            self.retries += 1;
            self.last_retry_ms = now_ms;
        } else {
            self.retries = 0;
        }
    }

    fn remember(&mut self, request: Sighting, now_ms: u64) {
        let is_sample_old = now_ms.abs_diff(self.sampled_since_ms) >= SAMPLE_MS;
        if self.events.is_empty() || (self.events.len() == REMEMBERED_MAX && is_sample_old) {
            self.events.clear();
            self.sampled_since_ms = now_ms;
        }
        if self.events.len() < REMEMBERED_MAX {
            self.events.insert(request.key, Some(request));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The URL and the parameter names of a request, given its event and whether it is the repeat.
    type Sender = fn(u32, bool) -> (u32, u32);

    #[test]
    fn changed_retries_are_reported_at_any_rate_but_fixed_urls_are_not() {
        let adds_a_parameter: Sender = |_, is_repeat| (is_repeat.into(), is_repeat.into());
        let adds_the_time: Sender = |event, is_repeat| (2 * event + u32::from(is_repeat), 0);
        let keeps_its_url: Sender = |event, _| (event, 0);
        let has_two_urls: Sender = |_, is_repeat| (is_repeat.into(), 0);
        let has_sixty_urls: Sender = |event, is_repeat| (event % 30 * 2 + u32::from(is_repeat), 0);
        for (sender, is_reported) in [
            (adds_a_parameter, true),
            (adds_the_time, true),
            (keeps_its_url, false),
            (has_two_urls, false),
            (has_sixty_urls, false),
        ] {
            // Each event is repeated after this many others.
            for delay in [0, 5_000] {
                let repeats = UrlRepeats::default();
                let send = |event: u32, is_repeat| {
                    let (url, names) = sender(event, is_repeat);
                    let key = event.into();
                    repeats.note(Sighting { key, url, names }, 1);
                };
                for event in 0..10_000_u32 {
                    send(event, false);
                    if let Some(earlier) = event.checked_sub(delay) {
                        send(earlier, true);
                    }
                }
                assert_eq!(repeats.retries(0).is_some(), is_reported, "{delay}");
            }
        }
    }
}
