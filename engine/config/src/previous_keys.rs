//! The dedupe keys that presets had in earlier releases.
//!
//! A provider can retry an event across an upgrade. When a preset's key changes, its old key is added
//! here, so that the retry is still a duplicate. Old keys are looked up, but never stored.

use super::DedupeKeyFrom::{self, Json, Parts};

#[derive(Clone, Debug, PartialEq)]
pub struct PreviousKey<K = DedupeKeyFrom> {
    pub key: K,
    /// Different events can share the key, so it matches only a hook with the same body.
    pub needs_same_body: bool,
}

/// The previous key of a source with this provider and this key. A source that sets another key has none.
pub(super) fn of(provider: &str, current: &DedupeKeyFrom) -> Option<PreviousKey> {
    let json = |name: &str| Json(vec![name.into()]);
    let hash = DedupeKeyFrom::BodySha256 { except: Vec::new() };
    let hash_except = |path: &str| DedupeKeyFrom::BodySha256 {
        except: vec![path.into()],
    };
    let (preset, key, needs_same_body) = match provider {
        "docusign" => (hash_except("retryCount"), hash, false),
        "line" => (
            hash_except("events.*.deliveryContext.isRedelivery"),
            hash,
            false,
        ),
        "paypal" => (
            Parts(vec![json("id"), json("event_type")]),
            json("id"),
            true,
        ),
        "xero" => (hash_except("entropy"), hash, false),
        _ => return None,
    };
    (*current == preset).then_some(PreviousKey {
        key,
        needs_same_body,
    })
}
