//! Dedupe keys that are computed from the body instead of read from one field.
//!
//! Keys are stored and sent to sinks, so their formats must not change. Pure; runs on a shard core.

use std::collections::BTreeSet;
use std::rc::Rc;

use ankusa_runtime::hasher::{self, Hasher};
use ankusa_syntax::{PathSearch, document};
use aws_lc_rs::digest;
use serde_json::Value;

use super::{DedupeKey, MissingKey};

/// Bytes hashed between two chances to yield.
const SLICE_BYTES: usize = 64 * 1024;

/// The members of an Adyen item that its signature covers, in the signed order.
const ADYEN_SIGNED: [&str; 8] = [
    "/pspReference",
    "/originalReference",
    "/merchantAccountCode",
    "/merchantReference",
    "/amount/value",
    "/amount/currency",
    "/eventCode",
    "/success",
];

/// The SHA-256 of the body as received, in hex. An empty body identifies no event.
pub(super) async fn body_sha256<F: Future<Output = ()>>(
    body: &[u8],
    hasher: Option<&Rc<Hasher>>,
    pause: &impl Fn() -> F,
) -> Result<DedupeKey, MissingKey> {
    if body.is_empty() {
        return Err(MissingKey::Empty);
    }
    if let Some(digests) = hasher::join_sha256(hasher, body).await {
        return in_hex(&digests[0]);
    }
    let in_slices = async || {
        let mut sha256 = digest::Context::new(&digest::SHA256);
        for slice in body.chunks(SLICE_BYTES) {
            sha256.update(slice);
            pause().await;
        }
        sha256.finish()
    };
    let sha256 = match body.len() <= SLICE_BYTES {
        true => digest::digest(&digest::SHA256, body),
        // Boxed, so that the hash state does not enlarge the future of every other request.
        false => Box::pin(in_slices()).await,
    };
    in_hex(sha256.as_ref())
}

fn in_hex(sha256: &[u8]) -> Result<DedupeKey, MissingKey> {
    let digits = sha256.first_chunk::<32>().map(ankusa_wal::ids::hex_pairs);
    digits
        .and_then(|digits| DedupeKey::of_bytes(digits.as_flattened()))
        .ok_or(MissingKey::Empty)
}

/// Like [`body_sha256`], without the values at `paths`. Every other byte
/// counts, so a body in which no path exists has the hash of the whole.
pub(super) async fn body_sha256_except<F: Future<Output = ()>>(
    body: &[u8],
    paths: &[String],
    pause: &impl Fn() -> F,
) -> Result<DedupeKey, MissingKey> {
    let paths = Vec::from_iter(paths.iter().map(|path| Vec::from_iter(path.split('.'))));
    let (mut search, mut sha256) = (
        PathSearch::new(body, &paths),
        digest::Context::new(&digest::SHA256),
    );
    let mut hashed = 0;
    while hashed < body.len() {
        let skipped = search.step();
        let end = skipped.as_ref().map_or(search.settled(), |span| span.start);
        for slice in body[hashed..end].chunks(SLICE_BYTES) {
            sha256.update(slice);
            pause().await;
        }
        hashed = skipped.map_or(end, |span| span.end);
        pause().await;
    }
    let key = DedupeKey::of_bytes(hex::encode(sha256.finish()).as_bytes());
    key.filter(|_| !body.is_empty()).ok_or(MissingKey::Empty)
}

/// A `pspReference`, a colon, and the SHA-256 of the signed fields of all items.
///
/// Only signed data counts, so a captured request does not get a new key if its other fields are
/// changed, or if its items are repeated or reordered.
pub(super) fn adyen(body: &[u8]) -> Result<DedupeKey, MissingKey> {
    let root = document::parse(body).ok_or(MissingKey::NotJson)?;
    let items = root["notificationItems"].as_array().into_iter().flatten();
    let messages: BTreeSet<String> = items
        .map(|item| adyen_message(&item["NotificationRequestItem"]))
        .collect();
    let first = messages.first().ok_or(MissingKey::NotFound)?;
    let reference = first.split(':').next().unwrap_or_default();
    if reference.is_empty() {
        return Err(MissingKey::NotFound);
    }
    let mut sha256 = digest::Context::new(&digest::SHA256);
    for message in &messages {
        sha256.update(&(message.len() as u64).to_le_bytes());
        sha256.update(message.as_bytes());
    }
    let key = format!("{reference}:{}", hex::encode(sha256.finish()));
    DedupeKey::of_bytes(key.as_bytes()).ok_or(MissingKey::Empty)
}

fn adyen_message(item: &Value) -> String {
    let text = |pointer| match item.pointer(pointer) {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    ADYEN_SIGNED.map(text).join(":")
}
