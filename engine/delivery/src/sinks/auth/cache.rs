//! The token of one sink, and when to fetch another. All cores share it, so a node makes one request
//! at a time. Pure; times are in milliseconds.

use std::sync::Arc;

use ankusa_config::Secret;
use ankusa_limits::Backoff;
use ankusa_wal::HookId;

/// The delay after a failed fetch. It doubles with each further failure.
const BACKOFF_MS_MIN: u64 = 500;
const BACKOFF_MS_MAX: u64 = 8_000;
/// A token that replaced a rejected one, and was never accepted, is not replaced for this long.
/// Otherwise a sink that rejects every token would cause one fetch per hook.
const TRIAL_MS: u64 = 10_000;
/// A new token is used for at least this long, whatever its lifetime.
const USE_MS_MIN: u64 = 500;
/// The hooks whose rejection is remembered.
const REJECTIONS_MAX: usize = 256;

/// The value of an `Authorization` header, or AWS credentials.
pub(super) type Token = Arc<Secret>;

/// A token, and its times from the start of the fetch.
pub(super) struct Fetched {
    pub(super) header: Secret,
    pub(super) renew_after_ms: u64,
    pub(super) expires_after_ms: u64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Lookup {
    Ready(Token),
    Fetching,
    Failed { error: String, again_ms: u64 },
}

#[derive(Default)]
pub(in crate::sinks) struct TokenCache {
    token: Option<Token>,
    renew_at_ms: u64,
    expires_at_ms: u64,
    /// When the fetch in progress started.
    fetching_since_ms: Option<u64>,
    /// The last error, and the number of failures in a row.
    failure: Option<(String, u32)>,
    is_rejected: bool,
    trial_until_ms: u64,
    /// The requests that the sink did not answer with 401 or 403.
    accepted: u64,
    /// Hooks that got 401 with this token, each with `accepted` at that time.
    rejections: Vec<(HookId, u64)>,
    /// The last argument of [`TokenCache::note_resets`].
    resets: u64,
}

impl TokenCache {
    /// Discards the token if `sink retry` has run since the last call.
    pub(super) fn note_resets(&mut self, resets: u64) {
        if resets > self.resets {
            (self.resets, self.failure, self.is_rejected) = (resets, None, false);
            (self.renew_at_ms, self.expires_at_ms) = (0, 0);
        }
    }

    /// Returns true if the caller must fetch a token and then call [`TokenCache::finish_fetch`].
    pub(super) fn start_fetch(&mut self, now_ms: u64) -> bool {
        let is_due = self.fetching_since_ms.is_none() && now_ms >= self.renew_at_ms;
        if is_due {
            self.fetching_since_ms = Some(now_ms);
        }
        is_due
    }

    pub(super) fn lookup(&self, now_ms: u64) -> Lookup {
        match (&self.token, &self.failure) {
            (Some(token), _) if now_ms < self.expires_at_ms => Lookup::Ready(Arc::clone(token)),
            (_, Some((error, _))) if self.fetching_since_ms.is_none() => Lookup::Failed {
                error: error.clone(),
                again_ms: self.renew_at_ms.saturating_sub(now_ms),
            },
            _ => Lookup::Fetching,
        }
    }

    /// After a failure, the previous token stays in use until it expires.
    pub(super) fn finish_fetch(&mut self, result: Result<Fetched, String>, now_ms: u64) {
        let started_ms = self.fetching_since_ms.take().unwrap_or(now_ms);
        let fetched = match result {
            Ok(fetched) => fetched,
            Err(error) => {
                let count = self.failure.take().map_or(0, |(_, count)| count);
                self.renew_at_ms = now_ms
                    + Backoff {
                        first_ms: BACKOFF_MS_MIN,
                        max_ms: BACKOFF_MS_MAX,
                    }
                    .delay_ms(count.saturating_add(1));
                self.failure = Some((error, count.saturating_add(1)));
                return;
            }
        };
        if self.token.as_deref() != Some(&fetched.header) {
            self.token = Some(Arc::new(fetched.header));
            self.rejections.clear();
        }
        let at = |after_ms: u64| started_ms.saturating_add(after_ms).max(now_ms + USE_MS_MIN);
        self.renew_at_ms = at(fetched.renew_after_ms);
        self.expires_at_ms = at(fetched.expires_after_ms);
        self.trial_until_ms = if self.is_rejected {
            now_ms + TRIAL_MS
        } else {
            0
        };
        (self.failure, self.is_rejected) = (None, false);
    }

    pub(super) fn is_current(&self, token: &Token) -> bool {
        (self.token.as_ref()).is_some_and(|current| Arc::ptr_eq(current, token))
    }

    /// Records a response other than 401 or 403.
    pub(super) fn accepted(&mut self, token: &Token) {
        if self.is_current(token) {
            self.accepted += 1;
            self.trial_until_ms = 0;
        }
    }

    /// Records a 401 or 403, after which the token is fetched again unless it is on trial.
    pub(super) fn rejected(&mut self, token: &Token, now_ms: u64) {
        if self.is_current(token) && now_ms >= self.trial_until_ms && !self.is_rejected {
            (self.is_rejected, self.expires_at_ms) = (true, 0);
            if self.failure.is_none() {
                self.renew_at_ms = 0;
            }
        }
    }

    /// Records a 401 for `hook`. Returns true if the sink has accepted the token since the previous
    /// 401 for this hook, which shows that the token is not the cause.
    pub(super) fn is_about_hook(&mut self, hook: HookId) -> bool {
        if let Some((_, accepted)) = self.rejections.iter().find(|(id, _)| *id == hook) {
            return self.accepted > *accepted;
        }
        if self.rejections.len() == REJECTIONS_MAX {
            self.rejections.remove(0);
        }
        self.rejections.push((hook, self.accepted));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fetch(cache: &mut TokenCache, text: &str, now_ms: u64) -> Token {
        assert!(cache.start_fetch(now_ms) && !cache.start_fetch(now_ms));
        let fetched = Fetched {
            header: text.into(),
            renew_after_ms: 45_000,
            expires_after_ms: 60_000,
        };
        cache.finish_fetch(Ok(fetched), now_ms + 100);
        match cache.lookup(now_ms + 100) {
            Lookup::Ready(token) => token,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_token_is_renewed_early_and_used_until_it_expires_while_the_server_fails() {
        let mut cache = TokenCache::default();
        let token = fetch(&mut cache, "a", 0);
        assert!(!cache.start_fetch(44_999));
        let mut fetches = Vec::new();
        for now_ms in (45_000..70_000).step_by(100) {
            if cache.start_fetch(now_ms) {
                fetches.push(now_ms - 45_000);
                cache.finish_fetch(Err("down".into()), now_ms);
            }
            assert_eq!(
                cache.lookup(now_ms) == Lookup::Ready(token.clone()),
                now_ms < 60_000
            );
        }
        assert_eq!(fetches, [0, 500, 1500, 3500, 7500, 15_500, 23_500]);
        let (error, again_ms) = ("down".into(), 6500);
        assert_eq!(cache.lookup(70_000), Lookup::Failed { error, again_ms });
    }

    #[test]
    fn a_rejected_token_is_replaced_once() {
        let mut cache = TokenCache::default();
        let first = fetch(&mut cache, "a", 0);
        cache.rejected(&first, 1000);
        assert_eq!(cache.lookup(1000), Lookup::Fetching);
        let second = fetch(&mut cache, "b", 1000);
        for token in [&first, &second] {
            cache.rejected(token, 2000);
            assert!(!cache.start_fetch(2000));
        }
        cache.accepted(&second);
        cache.rejected(&second, 3000);
        fetch(&mut cache, "c", 3000);
        cache.note_resets(1);
        let retried = fetch(&mut cache, "d", 4000);
        cache.note_resets(1);
        assert_eq!(cache.lookup(5000), Lookup::Ready(retried));
    }

    #[test]
    fn a_hook_is_the_cause_only_if_others_pass_with_the_same_token() {
        let (mut cache, hook) = (TokenCache::default(), HookId([1; 16]));
        let token = fetch(&mut cache, "a", 0);
        cache.accepted(&token);
        assert!(!cache.is_about_hook(hook) && !cache.is_about_hook(hook));
        let token = fetch(&mut cache, "b", 50_000);
        cache.accepted(&token);
        assert!(!cache.is_about_hook(hook));
        cache.accepted(&token);
        assert!(cache.is_about_hook(hook));
    }
}
