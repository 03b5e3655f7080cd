//! The JSON message that represents a hook in file and broker sinks.
//!
//! `v` stays 1 until a field is removed or changes its meaning. Readers ignore unknown fields. `body_base64`
//! holds the exact body. Header names are in lower case, and repeated headers are joined with a comma, as
//! HTTP allows. A header that is not UTF-8 is read as ISO 8859-1.
//!
//! A [`MessageWriter`] encodes the body directly into one buffer of the final size, in steps between which
//! the caller may yield.
//!
//! Does no I/O. Runs on a shard core, in the delivery's task.

use std::io::Write as _;

use ankusa_routing::dedupe::idempotency_key;
use ankusa_wal::Host;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::Delivery;
use super::forward::ForwardRule;
use super::origin::Origin;
use super::shaping::Additions;
use super::stamp::{Digests, Signer};

/// The value of `v`.
pub(crate) const MESSAGE_VERSION: u32 = 1;

/// Body bytes encoded per step. A multiple of 3, so that the base64 pieces join without padding.
const STEP_BYTES: usize = 48 * 1024;

/// Encodes the message of a hook, yielding during a large body. Reserves `tail_bytes` of capacity.
pub(super) async fn encode(
    host: &dyn Host,
    delivery: &Delivery<'_>,
    added: Additions<'_>,
    forward: &ForwardRule,
    tail_bytes: usize,
) -> Vec<u8> {
    let sha256 = body_sha256(host, delivery, added).await;
    let mut message = MessageWriter::begin(delivery, added, forward, &sha256, tail_bytes);
    while message.step() {
        if host.must_yield() {
            host.yield_now().await;
        }
    }
    message.finish()
}

/// The message without `body_base64`.
pub(super) async fn metadata(
    host: &dyn Host,
    delivery: &Delivery<'_>,
    added: Additions<'_>,
    forward: &ForwardRule,
) -> Vec<u8> {
    let sha256 = body_sha256(host, delivery, added).await;
    metadata_with(delivery, added, forward, &sha256)
}

/// Like [`metadata`], with the hash of the body.
pub(super) fn metadata_with(
    delivery: &Delivery<'_>,
    added: Additions<'_>,
    forward: &ForwardRule,
    sha256: &[u8; 32],
) -> Vec<u8> {
    let mut json = head(delivery, added, forward, sha256);
    json.push(b'}');
    json
}

async fn body_sha256(host: &dyn Host, delivery: &Delivery<'_>, added: Additions<'_>) -> [u8; 32] {
    let (unsigned, body) = (Signer::default(), delivery.hook.body);
    Digests::of(host, &unsigned, b"", 0, body, &added)
        .await
        .sha256
}

/// Encodes a message incrementally.
pub(crate) struct MessageWriter<'a> {
    body: &'a [u8],
    out: Vec<u8>,
}

impl<'a> MessageWriter<'a> {
    /// Writes everything except the body. `sha256` is the hash of the body, and `tail_bytes` is extra
    /// capacity for the caller to append to.
    pub(super) fn begin(
        delivery: &Delivery<'a>,
        added: Additions<'_>,
        forward: &ForwardRule,
        sha256: &[u8; 32],
        tail_bytes: usize,
    ) -> MessageWriter<'a> {
        let (hook, mut head) = (&delivery.hook, head(delivery, added, forward, sha256));
        head.extend_from_slice(b",\"body_base64\":\"");
        head.reserve_exact(hook.body.len().div_ceil(3) * 4 + 2 + tail_bytes);
        MessageWriter {
            body: hook.body,
            out: head,
        }
    }

    /// Encodes the next piece of the body; false when there was none left.
    pub(super) fn step(&mut self) -> bool {
        let (piece, rest) = self.body.split_at(self.body.len().min(STEP_BYTES));
        if piece.is_empty() {
            return false;
        }
        self.body = rest;
        let at = self.out.len();
        self.out.resize(at + piece.len().div_ceil(3) * 4, 0);
        let written = STANDARD.encode_slice(piece, &mut self.out[at..]);
        // Encoding cannot fail, because the buffer has exactly the required size.
        self.out.truncate(at + written.unwrap_or_default());
        true
    }

    /// Encodes the rest of the body and returns the complete message.
    pub(super) fn finish(mut self) -> Vec<u8> {
        while self.step() {}
        self.out.extend_from_slice(b"\"}");
        self.out
    }
}

/// Everything before `body_base64`.
fn head(
    delivery: &Delivery<'_>,
    added: Additions<'_>,
    forward: &ForwardRule,
    sha256: &[u8; 32],
) -> Vec<u8> {
    let hook = &delivery.hook;
    let mut head = Vec::with_capacity(1024);
    // Writing to a vector does not fail.
    let _ = write!(
        head,
        "{{\"v\":{MESSAGE_VERSION},\"id\":\"{}\",\"source_id\":",
        hook.id
    );
    write_text(&mut head, hook.source);
    head.extend_from_slice(b",\"tenant_id\":");
    write_text(&mut head, hook.tenant);
    let _ = write!(
        head,
        ",\"received_at\":{},\"content_type\":",
        hook.received_at_ms
    );
    write_optional(&mut head, Some(hook.content_type).filter(|t| !t.is_empty()));
    let _ = write!(head, ",\"size\":{},\"dedupe_key\":", hook.body.len());
    write_optional(&mut head, hook.dedupe_key);
    head.extend_from_slice(b",\"replay_id\":");
    write_optional(&mut head, delivery.replay_id.map(str::as_bytes));
    head.extend_from_slice(b",\"idempotency_key\":");
    let key = idempotency_key(hook.tenant, hook.source, hook.dedupe_key, hook.id);
    write_text(&mut head, &key);
    if let Some(event_type) = added.event_type {
        head.extend_from_slice(b",\"event_type\":");
        write_text(&mut head, event_type.as_bytes());
    }
    if let count @ 1.. = ankusa_syntax::hops::of(hook.headers()) {
        let _ = write!(head, ",\"hops\":{count}");
    }
    write_origin(&mut head, &Origin::of(hook, &forward.prefix));
    if hook.method != b"POST" {
        head.extend_from_slice(b",\"method\":");
        write_text(&mut head, hook.method);
    }
    if let Some(own) = added.request {
        let sign_as = if own.signs_as_provider() {
            "provider"
        } else {
            "standard_webhooks"
        };
        let request = serde_json::json!({ "method": own.method, "path": own.path, "query": own.query, "sign_as": sign_as });
        let _ = write!(head, ",\"request\":{request}");
    }
    head.extend_from_slice(b",\"headers\":");
    write_headers(&mut head, delivery, added, forward);
    let _ = write!(head, ",\"sha256\":\"{}\"", hex::encode(sha256));
    head
}

fn write_origin(out: &mut Vec<u8>, origin: &Origin<'_>) {
    out.extend_from_slice(b",\"path\":");
    write_text(out, origin.path);
    out.extend_from_slice(b",\"sub_path\":");
    write_optional(out, origin.sub_path);
    out.extend_from_slice(b",\"query\":");
    write_optional(out, origin.query);
    let _ = write!(
        out,
        r#","client_ip":"{}","verification":{{"status":"{}","flagged":{}}}"#,
        origin.client_ip, origin.verification, origin.is_flagged
    );
}

fn write_headers(
    out: &mut Vec<u8>,
    delivery: &Delivery<'_>,
    added: Additions<'_>,
    forward: &ForwardRule,
) {
    let mut wanted: Vec<_> = forward
        .select(delivery.hook.headers())
        .filter(|(name, _)| !added.hides(name))
        .collect();
    for (name, value) in added.headers() {
        wanted.push((name.as_bytes(), value));
    }
    // The stable sort keeps the values of a repeated header in order.
    wanted.sort_by(|(a, _), (b, _)| {
        let lower = u8::to_ascii_lowercase;
        a.iter().map(lower).cmp(b.iter().map(lower))
    });
    out.push(b'{');
    let groups = wanted.chunk_by(|(a, _), (b, _)| a.eq_ignore_ascii_case(b));
    for (index, group) in groups.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        let name_start = out.len();
        write_text(out, group[0].0);
        out[name_start..].make_ascii_lowercase();
        out.push(b':');
        if let [(_, value)] = group {
            write_text(out, value);
        } else {
            let values: Vec<&[u8]> = group.iter().map(|(_, value)| *value).collect();
            write_text(out, &values.join(&b", "[..]));
        }
    }
    out.push(b'}');
}

fn write_optional(out: &mut Vec<u8>, text: Option<&[u8]>) {
    match text {
        Some(text) => write_text(out, text),
        None => out.extend_from_slice(b"null"),
    }
}

/// Writes a JSON string. Text that is not UTF-8 is read as ISO 8859-1.
fn write_text(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    let is_plain = |byte: u8| (b' '..0x80).contains(&byte) & (byte != b'"') & (byte != b'\\');
    if ankusa_net::all_bytes(text, is_plain) {
        out.extend_from_slice(text);
    } else if let Ok(text) = std::str::from_utf8(text) {
        text.chars().for_each(|c| write_char(out, c));
    } else {
        text.iter().for_each(|b| write_char(out, char::from(*b)));
    }
    out.push(b'"');
}

fn write_char(out: &mut Vec<u8>, c: char) {
    match c {
        '"' => out.extend_from_slice(b"\\\""),
        '\\' => out.extend_from_slice(b"\\\\"),
        '\0'..='\x1F' => {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        }
        _ => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
    }
}
