//! Tells apart the copies of one event that a provider sends to several URLs of a source.
//!
//! The URLs of a source differ in their *sub-path*, the part after the source's own path, and in their query. The
//! source's `UrlRule` decides which of those parts belong to the dedupe key, so that each copy is a hook of its own,
//! and which are only compared with the first request. Runs on the request's core.

use std::hash::Hasher as _;

use ankusa_config::counts::Sighting;
use ankusa_config::dedupe_key::UrlRule;
use ankusa_routing::dedupe::DedupeKey;
use ankusa_syntax::target;
use aws_lc_rs::digest::{SHA256, digest};
use siphasher::sip::SipHasher13;

use super::Source;
use super::pipeline::accept::NewHook;

/// How the node notices that a request repeats an event with another query.
pub(super) enum UrlCheck {
    None,
    /// The query is not part of the dedupe key, so a repeat has the same key. It is recognized by comparing this
    /// checksum of the URL with that of the first request.
    Checksum(u32),
    /// The query is part of the dedupe key, so a repeat has another key. Each request with a query therefore also
    /// reserves this key, which lacks the query, and a repeat finds it taken.
    BareKey(Box<DedupeKey>),
}

/// What a request's URL adds to that of its source. It can contain secrets, so only hashes of it leave this type.
#[derive(Default)]
pub(super) struct Url {
    /// `SUB_PATH?QUERY`, or empty if there is neither.
    text: String,
    sub_path_bytes: usize,
}

impl Url {
    #[inline]
    pub(super) fn of(source: &Source, target: &[u8]) -> Url {
        match source.endpoint.config.sub_paths || memchr::memchr(b'?', target).is_some() {
            true => Url::parse(source, target),
            false => Url::default(),
        }
    }

    fn parse(source: &Source, target: &[u8]) -> Url {
        let stored = source.endpoint.stored_target(target);
        let stored = String::from_utf8_lossy(&stored);
        let (path, query) = target::split(&stored);
        let sub_path = source.endpoint.sub_path(path).unwrap_or_default();
        if sub_path.is_empty() && query.is_empty() {
            return Url::default();
        }
        Url {
            text: [sub_path, "?", query].concat(),
            sub_path_bytes: sub_path.len(),
        }
    }

    /// The part that belongs to the dedupe key. It can be empty.
    #[inline]
    pub(super) fn part_of_key(&self, source: &Source) -> &str {
        match source.endpoint.config.urls {
            UrlRule::Separate | UrlRule::OneQuery => &self.text,
            UrlRule::SubPath if self.sub_path_bytes > 0 => &self.text[..=self.sub_path_bytes],
            UrlRule::SubPath | UrlRule::Compare | UrlRule::Merge => "",
        }
    }

    /// Adds to a key the part of the URL that belongs to it.
    #[inline]
    pub(super) fn scope(&self, key: DedupeKey, source: &Source) -> DedupeKey {
        match self.part_of_key(source) {
            "" => key,
            part => key.with(hash(part).as_bytes()),
        }
    }

    pub(super) fn hash(&self) -> String {
        hash(&self.text)
    }

    /// How a copy for another URL is recognized. `key` does not include the URL.
    #[inline]
    pub(super) fn check(&self, source: &Source, key: &DedupeKey) -> UrlCheck {
        match source.endpoint.config.urls {
            UrlRule::SubPath | UrlRule::Compare if self.text.is_empty() => UrlCheck::Checksum(0),
            UrlRule::SubPath | UrlRule::Compare => {
                UrlCheck::Checksum(checksum(self.text.as_bytes()))
            }
            UrlRule::OneQuery if self.text.len() > self.sub_path_bytes + 1 => {
                UrlCheck::BareKey(Box::new(self.without_query(key)))
            }
            UrlRule::OneQuery | UrlRule::Separate | UrlRule::Merge => UrlCheck::None,
        }
    }

    /// The key that the request would have without its query.
    fn without_query(&self, key: &DedupeKey) -> DedupeKey {
        match self.sub_path_bytes {
            0 => key.clone(),
            end => key.with(hash(&self.text[..=end]).as_bytes()),
        }
    }
}

/// Returns the first 16 bytes of the SHA-256 of `text`, in hex. The result is part of stored keys, so this
/// definition must never change.
fn hash(text: &str) -> String {
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..16])
}

pub(super) fn checksum(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

/// With `dedupe.per_url`, a provider that changes the query on each retry has every retry accepted as a new event. This
/// function records the request so that `status` can warn about that. `key` does not include the URL.
pub(super) fn watch_for_retries(hook: &NewHook, key: &DedupeKey) {
    if hook.source.endpoint.config.urls != UrlRule::Separate {
        return;
    }
    let repeats = &hook.source.counts.url_repeats;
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
