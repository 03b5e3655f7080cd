//! One archived hook as a line of JSON.
//!
//! A [`Line`] has the whole request except its credentials, and converts to and from the *envelope* in which the WAL
//! stores a hook. Other tools read these lines, so their format must not change. This file does no I/O.

use std::borrow::Cow;
use std::net::SocketAddr;

use ankusa_cores::ingest::is_kept;
use ankusa_syntax::{
    BATCH_HEADERS, BATCH_SINGLE, DECISION_MARK, EVENT_SINKS, TEST_MARK, as_json_text, is_plain_json,
};
use ankusa_wal::format::{envelope, mismatch};
use ankusa_wal::hook::Headers;
use ankusa_wal::{Envelope, HookDraft, HookExtra, HookId, Seq, Verification};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The limit on a body for the faster escaping, which reserves six times its size.
const FAST_ESCAPE_BYTES_MAX: usize = 256 << 10;

/// Every line begins with this text and its ID.
const START: &[u8] = br#"{"id":""#;

/// The field names are part of the object format.
#[derive(Debug, PartialEq, Deserialize)]
pub struct Line<'a> {
    #[serde(deserialize_with = "read_id")]
    pub id: HookId,
    pub received_at: u64,
    pub tenant: Text<'a>,
    pub source: Text<'a>,
    pub method: Text<'a>,
    pub target: Text<'a>,
    pub content_type: Text<'a>,
    pub dedupe_key: Option<Text<'a>>,
    #[serde(with = "VerificationName")]
    pub verification: Verification,
    pub client: SocketAddr,
    pub headers: Vec<(Text<'a>, Text<'a>)>,
    pub body: Text<'a>,
}

/// Bytes that are written as a JSON string if they are text, and as `{"base64": …}` otherwise.
#[derive(Debug, PartialEq)]
pub struct Text<'a>(pub Cow<'a, [u8]>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Encoded {
    Text(String),
    Binary { base64: String },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Verification", rename_all = "lowercase")]
pub(crate) enum VerificationName {
    None,
    Verified,
    Flagged,
}

impl<'a> Line<'a> {
    pub(super) fn of(hook: &Envelope<'a>) -> Line<'a> {
        let text = |bytes: &'a [u8]| Text(bytes.into());
        // Credentials are never archived, even if the WAL has them.
        let kept = hook.headers().filter(|(name, _)| {
            is_kept(name)
                || BATCH_HEADERS.contains(name)
                || [
                    BATCH_SINGLE,
                    DECISION_MARK,
                    EVENT_SINKS,
                    mismatch::MARK,
                    TEST_MARK,
                ]
                .contains(name)
        });
        let mut headers = Vec::with_capacity(hook.headers().count());
        headers.extend(kept.map(|(name, value)| (text(name), text(value))));
        Line {
            id: hook.id,
            received_at: hook.received_at_ms,
            tenant: text(hook.tenant),
            source: text(hook.source),
            method: text(hook.method),
            target: text(hook.target),
            content_type: text(hook.content_type),
            dedupe_key: hook.dedupe_key.map(text),
            verification: hook.verification,
            client: hook.client,
            headers,
            body: text(hook.body),
        }
    }

    /// The lines of a frame with their IDs, which are found without parsing the rest. `None` if a line has none.
    pub(super) fn split(text: &[u8]) -> Option<Vec<(HookId, &[u8])>> {
        let mut start = 0;
        let line = |end: usize| {
            let line = &text[std::mem::replace(&mut start, end + 1)..end];
            let id = line.strip_prefix(START)?.first_chunk::<36>()?;
            Some((HookId::parse(str::from_utf8(id).ok()?)?, line))
        };
        memchr::memchr_iter(b'\n', text).map(line).collect()
    }

    /// Appends the line, without a line feed.
    pub(super) fn write(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
        let mut id = [0; 36];
        self.id.write_text(&mut id);
        out.extend_from_slice(START);
        out.extend_from_slice(&id);
        out.extend_from_slice(b"\",\"received_at\":");
        serde_json::to_writer(&mut *out, &self.received_at)?;
        for (name, text) in [
            (",\"tenant\":", Some(&self.tenant)),
            (",\"source\":", Some(&self.source)),
            (",\"method\":", Some(&self.method)),
            (",\"target\":", Some(&self.target)),
            (",\"content_type\":", Some(&self.content_type)),
            (",\"dedupe_key\":", self.dedupe_key.as_ref()),
        ] {
            out.extend_from_slice(name.as_bytes());
            match text {
                Some(text) => text.write(out)?,
                None => out.extend_from_slice(b"null"),
            }
        }
        out.extend_from_slice(b",\"verification\":");
        VerificationName::serialize(
            &self.verification,
            &mut serde_json::Serializer::new(&mut *out),
        )?;
        out.extend_from_slice(b",\"client\":");
        write_address(self.client, out)?;
        out.extend_from_slice(b",\"headers\":[");
        for (at, (name, value)) in self.headers.iter().enumerate() {
            out.extend_from_slice(if at == 0 { b"[" } else { b",[" });
            name.write(out)?;
            out.push(b',');
            value.write(out)?;
            out.push(b']');
        }
        out.extend_from_slice(b"],\"body\":");
        self.body.write(out)?;
        out.push(b'}');
        Ok(())
    }

    /// Encodes the hook for the WAL. It keeps its dedupe key, from which the idempotency key is
    /// derived, but does not claim the key again.
    pub fn to_envelope(&self) -> Vec<u8> {
        let draft = HookDraft {
            id: self.id,
            received_at_ms: self.received_at,
            tenant: &self.tenant.0,
            source: &self.source.0,
            method: &self.method.0,
            target: &self.target.0,
            headers: self,
            content_type: &self.content_type.0,
            body: &self.body.0,
            dedupe_key: self.dedupe_key.as_ref().map(|key| &*key.0),
            dedupe_ttl_s: 0,
            verification: self.verification,
            client: self.client,
            extra: HookExtra::default(),
        };
        let mut bytes = vec![0; envelope::encoded_len(&draft)];
        envelope::encode(&draft, Seq(0), &mut bytes);
        bytes
    }
}

impl Headers for Line<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        for (name, value) in &self.headers {
            each(&name.0, &value.0);
        }
    }
}

impl Text<'_> {
    /// Appends the value as JSON. It gives the same bytes as `serde_json`, but is faster.
    fn write(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
        if is_plain_json(&self.0) {
            out.push(b'"');
            out.extend_from_slice(&self.0);
            out.push(b'"');
        } else if self.0.len() <= FAST_ESCAPE_BYTES_MAX
            && let Some(text) = as_json_text(&self.0)
        {
            json_escape_simd::escape_into(text, out);
        } else {
            serde_json::to_writer(out, self)?;
        }
        Ok(())
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match as_json_text(&self.0) {
            Some(text) => to.serialize_str(text),
            None => Encoded::Binary {
                base64: STANDARD.encode(&self.0),
            }
            .serialize(to),
        }
    }
}

impl<'de> Deserialize<'de> for Text<'_> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Text(Cow::Owned(match Encoded::deserialize(from)? {
            Encoded::Text(text) => text.into_bytes(),
            Encoded::Binary { base64 } => STANDARD.decode(base64).map_err(D::Error::custom)?,
        })))
    }
}

fn write_address(address: SocketAddr, out: &mut Vec<u8>) -> serde_json::Result<()> {
    let SocketAddr::V4(address) = address else {
        return serde_json::to_writer(out, &address);
    };
    out.push(b'"');
    ankusa_syntax::write_ipv4(*address.ip(), out);
    out.push(b':');
    serde_json::to_writer(&mut *out, &address.port())?;
    out.push(b'"');
    Ok(())
}

fn read_id<'de, D: Deserializer<'de>>(from: D) -> Result<HookId, D::Error> {
    HookId::parse(&String::deserialize(from)?).ok_or_else(|| D::Error::custom("invalid hook id"))
}
