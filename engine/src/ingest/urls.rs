//! Tells apart the copies of one event that a provider sends to several URLs of a source.

use std::hash::Hasher as _;

use aws_lc_rs::digest::{SHA256, digest};
use siphasher::sip::SipHasher13;

use super::Source;
use super::pipeline::accept::NewHook;
use crate::config::dedupe_key::UrlRule;
use crate::config::resolved::url_repeats::Sighting;
use crate::dedupe::DedupeKey;
use crate::syntax::target;

/// A hash of the sub-path and the query, which can contain secrets. `None` if there is neither.
fn hash(source: &Source, target: &[u8]) -> Option<u128> {
    let stored = source.endpoint.stored_target(target);
    let stored = String::from_utf8_lossy(&stored);
    let (path, query) = target::split(&stored);
    let sub_path = source.endpoint.below(path).filter(|rest| *rest != "/");
    if sub_path.is_none_or(str::is_empty) && query.is_empty() {
        return None;
    }
    let text = format!("{}?{query}", sub_path.unwrap_or_default());
    Some(u128::from_be_bytes(
        *digest(&SHA256, text.as_bytes()).as_ref().first_chunk()?,
    ))
}

/// What `dedupe.per_url` adds to the key of a request.
pub(super) fn scope(source: &Source, target: &[u8]) -> Option<u128> {
    match source.endpoint.config.options.urls {
        UrlRule::Separate(_) => hash(source, target),
        UrlRule::Merge | UrlRule::Report(_) => None,
    }
}

pub(super) fn scoped(key: DedupeKey, source: &Source, target: &[u8]) -> DedupeKey {
    let extend =
        |hash| DedupeKey::of_bytes(&[key.as_bytes(), format!(":{hash:032x}").as_bytes()].concat());
    scope(source, target).and_then(extend).unwrap_or(key)
}

/// Lets `status` notice retries that `dedupe.per_url` takes for new events. `key` does not include the URL.
pub(super) fn watch_for_retries(hook: &NewHook, key: &DedupeKey) {
    let UrlRule::Separate(repeats) = &hook.source.endpoint.config.options.urls else {
        return;
    };
    let target = hook.request.head().target();
    let query_at = memchr::memchr(b'?', target);
    if !repeats.wants(query_at.is_some()) {
        return;
    }
    let stored = hook.source.endpoint.stored_target(target);
    let mut parts = stored.splitn(2, |byte| *byte == b'?');
    let path = parts.next().unwrap_or_default();
    let query = parts.next().unwrap_or_default();
    // Another sub-path is another destination, so it makes another event.
    let mut event = SipHasher13::new();
    event.write(path);
    event.write(key.as_bytes());
    let mut names = SipHasher13::new();
    for parameter in query.split(|byte| *byte == b'&') {
        names.write(super::fields::split(parameter, b'=').0);
    }
    let request = Sighting {
        key: event.finish(),
        url: SipHasher13::new().hash(&stored) as u32,
        names: names.finish() as u32,
    };
    repeats.note(request, hook.received_at_ms);
}

fn short_hash(hook: &NewHook) -> u32 {
    hash(&hook.source, hook.request.head().target()).unwrap_or(0) as u32
}

pub(super) fn remember(hook: &NewHook) {
    if let UrlRule::Report(recent) = &hook.source.endpoint.config.options.urls {
        recent.insert(hook.id, short_hash(hook));
    }
}

/// Whether `original` is known to have had another URL.
pub(super) fn differs(hook: &NewHook, original: ankusa_wal::HookId) -> bool {
    match &hook.source.endpoint.config.options.urls {
        UrlRule::Report(recent) => recent
            .get(original)
            .is_some_and(|url| url != short_hash(hook)),
        UrlRule::Merge | UrlRule::Separate(_) => false,
    }
}
