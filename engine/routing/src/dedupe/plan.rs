//! The location of a source's dedupe key, the key's normal form, and the `idempotency_key`.
//!
//! Pure. The plan is built at startup and on reload; the rest runs per request.

use ankusa_config::DedupeKeyFrom;
use ankusa_syntax::{JsonPath, JsonScan, KEY_BYTES_MAX, Lookup, PathError, Scalar};
use ankusa_wal::ids::HookId;
use aws_lc_rs::digest;

/// Where a source's requests carry their dedupe key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPlan {
    /// The value of a header, whose name is in lower case.
    Header(Box<str>),
    /// The delivery ID of GitHub.
    GitHub,
    /// The fields that identify an event of Adyen.
    Adyen,
    /// The SHA-256 of the body.
    BodySha256,
    /// The SHA-256 of the body without the values at these paths.
    BodySha256Except(std::sync::Arc<[String]>),
    /// In the id of Standard Webhooks, under either of its names.
    StandardWebhooks,
    /// In the topic, event id and webhook id of Shopify.
    Shopify,
    /// In the JSON body.
    Json(JsonPath),
    /// In this field of a URL-encoded form body.
    Form(Box<str>),
    /// Joined from these parts, none of which is itself `Parts`.
    Parts(Box<[KeyPlan]>),
}

/// The result of looking for the key in a request's headers.
pub enum Extraction {
    /// The key was found.
    Key(DedupeKey),
    /// The request has no key and becomes a new hook.
    Absent,
    /// The key is in the body. Run the scan, then pass its value to [`DedupeKey::of_scalar`].
    Scan(Box<JsonScan>),
}

impl KeyPlan {
    /// Builds the plan from a source's configuration.
    pub fn build(from: &DedupeKeyFrom) -> Result<KeyPlan, PathError> {
        Ok(match from {
            DedupeKeyFrom::GitHub => KeyPlan::GitHub,
            DedupeKeyFrom::Adyen => KeyPlan::Adyen,
            DedupeKeyFrom::BodySha256 { except } => KeyPlan::body_sha256(except[..].into()),
            DedupeKeyFrom::StandardWebhooks => KeyPlan::StandardWebhooks,
            DedupeKeyFrom::Shopify => KeyPlan::Shopify,
            DedupeKeyFrom::Stripe => KeyPlan::Json(JsonPath::parse("id")?),

            DedupeKeyFrom::Header(name) => KeyPlan::Header(name.to_ascii_lowercase().into()),
            DedupeKeyFrom::Json(members) => KeyPlan::Json(JsonPath::new(members)?),
            DedupeKeyFrom::Form(name) => KeyPlan::Form(name.as_str().into()),
            DedupeKeyFrom::Parts(parts) => {
                KeyPlan::Parts(parts.iter().map(KeyPlan::build).collect::<Result<_, _>>()?)
            }
        })
    }

    /// Starts the extraction of a header or JSON key. A header sent twice gives no key: guessing
    /// wrong could lose a hook. For every other key, and gzip bodies, use [`KeyPlan::run`].
    pub fn begin<'h>(&self, headers: impl Fn(&str) -> Lookup<'h>) -> Extraction {
        let key = match self {
            KeyPlan::Json(path) => {
                return Extraction::Scan(Box::new(JsonScan::new(path.clone())));
            }
            KeyPlan::GitHub => github(headers),
            KeyPlan::Header(name) => first_of(std::iter::once(headers(name))),
            KeyPlan::StandardWebhooks => {
                // Use the id that was signed, which the verifier selects by the same header. Someone who
                // replays a request could add an unsigned id under the other name.
                let names = match headers("webhook-signature") {
                    Lookup::Absent => ["svix-id", "webhook-id"],
                    _ => ["webhook-id", "svix-id"],
                };
                first_of(names.into_iter().map(&headers))
            }
            KeyPlan::Shopify => shopify(headers),
            KeyPlan::Form(_)
            | KeyPlan::Parts(_)
            | KeyPlan::Adyen
            | KeyPlan::BodySha256
            | KeyPlan::BodySha256Except(_) => None,
        };
        key.map_or(Extraction::Absent, Extraction::Key)
    }

    /// The plan of `body: sha256` with the paths of `except`.
    pub fn body_sha256(except: std::sync::Arc<[String]>) -> KeyPlan {
        match except.is_empty() {
            true => KeyPlan::BodySha256,
            false => KeyPlan::BodySha256Except(except),
        }
    }

    /// Whether the key, or a part of it, is a hash of the body.
    pub fn hashes_body(&self) -> bool {
        match self {
            KeyPlan::Parts(parts) => parts.iter().any(KeyPlan::hashes_body),
            _ => matches!(self, KeyPlan::BodySha256 | KeyPlan::BodySha256Except(_)),
        }
    }

    /// Whether the key, or a part of it, comes from headers.
    pub fn reads_headers(&self) -> bool {
        match self {
            KeyPlan::Header(_) | KeyPlan::GitHub => true,
            KeyPlan::Adyen | KeyPlan::BodySha256 | KeyPlan::BodySha256Except(_) => false,
            KeyPlan::StandardWebhooks | KeyPlan::Shopify => true,
            KeyPlan::Json(_) | KeyPlan::Form(_) => false,
            KeyPlan::Parts(parts) => parts.iter().any(KeyPlan::reads_headers),
        }
    }

    /// Runs the whole extraction without yielding, for short bodies and work outside the request path.
    pub fn run<'h>(&self, headers: impl Fn(&str) -> Lookup<'h>, body: &[u8]) -> Option<DedupeKey> {
        futures_lite::future::block_on(self.extract(headers, body, || async {})).ok()
    }
}

/// The key in the first of these headers that is present.
fn first_of<'h>(mut values: impl Iterator<Item = Lookup<'h>>) -> Option<DedupeKey> {
    match values.find(|v| *v != Lookup::Absent) {
        Some(Lookup::One(value)) => DedupeKey::of_bytes(value),
        _ => None,
    }
}

/// `delivery:hook`. All webhooks and apps that receive an event get the same delivery id, and their
/// payloads can differ.
fn github<'h>(headers: impl Fn(&str) -> Lookup<'h>) -> Option<DedupeKey> {
    let delivery @ Lookup::One([_, ..]) = headers("x-github-delivery") else {
        return None;
    };
    join_present(&[delivery, headers("x-github-hook-id")])
}

/// `topic:event:webhook`. All topics and subscriptions that one action of a merchant triggers share
/// the event id; the webhook id identifies the delivery.
fn shopify<'h>(headers: impl Fn(&str) -> Lookup<'h>) -> Option<DedupeKey> {
    let webhook = headers("x-shopify-webhook-id");
    match headers("x-shopify-event-id") {
        Lookup::Absent | Lookup::One(b"") => first_of([webhook].into_iter()),
        event => join_present(&[headers("x-shopify-topic"), event, webhook]),
    }
}

/// Joins the headers that are present with colons. A repeated header gives no key.
fn join_present(values: &[Lookup<'_>]) -> Option<DedupeKey> {
    let mut joined = KeyBytes::new();
    for value in values {
        match value {
            Lookup::Absent => continue,
            Lookup::One(value) => joined.extend_from_slice_copy(value),
            Lookup::Many => return None,
        }
        joined.push(b':');
    }
    DedupeKey::of_bytes(joined.strip_suffix(b":")?)
}

/// A key in its normal form: 1 to [`KEY_BYTES_MAX`] bytes of UTF-8 that pass through a header
/// unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DedupeKey(KeyBytes);

/// What the result of [`DedupeKey::of_mismatch`] contains, unless it is so long that it is replaced by its hash.
pub const MISMATCH_PART: &str = ":mismatch:";

/// An id and a hash fit without an allocation.
pub(super) type KeyBytes = smallvec::SmallVec<u8, 112>;

impl DedupeKey {
    /// The normal form of `raw`; `None` when it is empty.
    pub fn of_bytes(raw: &[u8]) -> Option<DedupeKey> {
        if raw.is_empty() {
            return None;
        }
        let sha256 = || digest::digest(&digest::SHA256, raw);
        Some(if raw.len() <= KEY_BYTES_MAX && passes_unchanged(raw) {
            DedupeKey(KeyBytes::from(raw))
        } else {
            DedupeKey::of_digest(sha256().as_ref())
        })
    }

    /// The normal form of what a scan found.
    pub fn of_scalar(value: Scalar) -> Option<DedupeKey> {
        match value {
            Scalar::Short(bytes) => DedupeKey::of_bytes(&bytes),
            Scalar::Long(sha256) => Some(DedupeKey::of_digest(&sha256)),
        }
    }

    /// The key followed by a colon and `part`.
    pub fn with(&self, part: &[u8]) -> DedupeKey {
        let joined = [self.as_bytes(), b":", part].concat();
        DedupeKey::of_bytes(&joined).expect("a key is not empty")
    }

    /// The key of a mismatch, given the hash of what differs. No corrected `dedupe` setting gives this key, so the
    /// provider's resend after a correction is not taken for a duplicate of the mismatch.
    pub fn of_mismatch(&self, hash: &[u8]) -> DedupeKey {
        self.with(&[b"mismatch:", hash].concat())
    }

    /// The bytes of the key.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn of_digest(sha256: &[u8]) -> DedupeKey {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = b"sha256:".to_vec();
        for byte in sha256 {
            text.push(DIGITS[usize::from(byte >> 4)]);
            text.push(DIGITS[usize::from(byte & 15)]);
        }
        DedupeKey(text.into())
    }
}

/// Whether `raw` reaches a sink unchanged, both in a header and in a JSON string.
fn passes_unchanged(raw: &[u8]) -> bool {
    ankusa_net::all_bytes(raw, |byte| byte.is_ascii_graphic())
        || (std::str::from_utf8(raw).is_ok()
            && raw.trim_ascii().len() == raw.len()
            && !raw.iter().any(u8::is_ascii_control))
}

/// The key that sinks dedupe by: `tenant:source:key` (the tenant being `default` when there is
/// none), or the hook's id when it has no dedupe key.
pub fn idempotency_key(tenant: &[u8], source: &[u8], key: Option<&[u8]>, id: HookId) -> Vec<u8> {
    let mut out = Vec::with_capacity(tenant.len() + source.len() + key.map_or(36, <[u8]>::len) + 9);
    write_idempotency_key(&mut out, tenant, source, key, id);
    out
}

/// Appends [`idempotency_key`] to `out`.
pub fn write_idempotency_key(
    out: &mut Vec<u8>,
    tenant: &[u8],
    source: &[u8],
    key: Option<&[u8]>,
    id: HookId,
) {
    match key {
        Some(key) => {
            out.extend_from_slice(if tenant.is_empty() {
                b"default"
            } else {
                tenant
            });
            out.push(b':');
            out.extend_from_slice(source);
            out.push(b':');
            out.extend_from_slice(key);
        }
        None => {
            let mut text = [0u8; 36];
            id.write_text(&mut text);
            out.extend_from_slice(&text);
        }
    }
}
