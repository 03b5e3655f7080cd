//! The envelope: a hook as the provider sent it, also the value of its intake record.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 2 | version (1) |
//! | 2 | 1 | verification: 0 none, 1 verified, 2 flagged |
//! | 3 | 1 | flags: 1 = has a dedupe key |
//! | 4 | 4 | dedupe time to live, seconds |
//! | 8 | 8 | seq |
//! | 16 | 16 | hook id |
//! | 32 | 8 | received at, milliseconds since the epoch |
//! | 40 | 16 | client address (IPv6, or IPv4 mapped) |
//! | 56 | 2 | client port |
//! | 58 | 2 | number of headers |
//! | 60 | 4 | tenant bytes |
//! | 64 | 4 | source bytes |
//! | 68 | 4 | method bytes |
//! | 72 | 4 | target bytes |
//! | 76 | 4 | content type bytes |
//! | 80 | 4 | dedupe key bytes |
//! | 84 | 4 | header block bytes |
//! | 88 | 4 | body bytes |
//! | 92 | 4 | writer id; zero if written by release 0.1.0 |
//!
//! Then tenant, source, method, target, content type, dedupe key, header block, body, without
//! gaps. Header block: per header the name's length (4), the value's length (4), name, value.
//! Decoding copies nothing.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::bytes::{Put, Take, len32};
use super::{FormatError, bad};
use crate::hook::{Headers, HookDraft, HookExtra, HookFacts, Verification};
use crate::ids::{HookId, Seq, WriterId};

/// The envelope version that this release writes.
pub const ENVELOPE_VERSION: u16 = 1;
/// The size of the fixed part, which precedes the tenant.
pub const ENVELOPE_FIXED_BYTES: usize = 96;
/// The offset of the seq, which can be set after the envelope has been encoded.
pub const ENVELOPE_SEQ_OFFSET: usize = 8;
/// Flag: a dedupe key is present.
pub const ENVELOPE_FLAG_DEDUPE: u8 = 1;

const WRITER_OFFSET: usize = 92;
const HEADER_FIXED_BYTES: usize = 8;
const _: () = assert!(2 + 1 + 1 + 4 + 8 + 16 + 8 + 16 + 2 + 2 + 8 * 4 + 4 == ENVELOPE_FIXED_BYTES);

/// The encoded size of an envelope, computed in one pass over the headers.
#[derive(Clone, Copy, Debug)]
pub struct EnvelopeLen {
    headers: u16,
    headers_bytes: usize,
    /// Bytes before the body.
    pub head: usize,
    /// The size of the whole envelope, including the body.
    pub total: usize,
}

impl EnvelopeLen {
    /// Measures the envelope of a draft. Headers beyond 65,535 are not kept.
    pub fn of(draft: &HookDraft<'_>) -> EnvelopeLen {
        let mut headers_bytes = 0;
        let mut headers = 0u16;
        draft.headers.visit(&mut |name, value| {
            if headers < u16::MAX {
                headers += 1;
                headers_bytes += HEADER_FIXED_BYTES + name.len() + value.len();
            }
        });
        let head = ENVELOPE_FIXED_BYTES
            + draft.tenant.len()
            + draft.source.len()
            + draft.method.len()
            + draft.target.len()
            + draft.content_type.len()
            + draft.dedupe_key.map_or(0, <[u8]>::len)
            + headers_bytes;
        EnvelopeLen {
            headers,
            headers_bytes,
            head,
            total: head + draft.body.len(),
        }
    }
}

/// Bytes that [`encode`] will write for the draft.
pub fn encoded_len(draft: &HookDraft<'_>) -> usize {
    EnvelopeLen::of(draft).total
}

/// Writes the envelope and returns its length. Headers beyond 65,535 are not kept.
///
/// # Panics
/// When `out` is shorter than [`encoded_len`].
pub fn encode(draft: &HookDraft<'_>, seq: Seq, out: &mut [u8]) -> usize {
    let len = EnvelopeLen::of(draft);
    encode_head(draft, &len, seq, &mut out[..len.head]);
    out[len.head..len.total].copy_from_slice(draft.body);
    len.total
}

/// Writes everything that precedes the body. `len` must have been computed from `draft`.
///
/// # Panics
/// If the length of `out` is not `len.head`.
pub fn encode_head(draft: &HookDraft<'_>, len: &EnvelopeLen, seq: Seq, out: &mut [u8]) {
    let key = draft.dedupe_key.unwrap_or_default();
    let (fixed, rest) = out.split_at_mut(ENVELOPE_FIXED_BYTES);
    let mut put = Put::new(fixed);
    put.u16(ENVELOPE_VERSION);
    put.u8(draft.verification as u8);
    put.u8(if draft.dedupe_key.is_some() {
        ENVELOPE_FLAG_DEDUPE
    } else {
        0
    });
    put.u32(draft.dedupe_ttl_s);
    put.u64(seq.0);
    put.bytes(&draft.id.0);
    put.u64(draft.received_at_ms);
    put.bytes(&client_bytes(draft.client.ip()));
    put.u16(draft.client.port());
    put.u16(len.headers);
    let short = [
        draft.tenant,
        draft.source,
        draft.method,
        draft.target,
        draft.content_type,
        key,
    ];
    for field in short {
        put.u32(len32(field.len()));
    }
    put.u32(len32(len.headers_bytes));
    put.u32(len32(draft.body.len()));
    put.u32(0);
    let mut put = Put::new(rest);
    for field in short {
        put.bytes(field);
    }
    let mut left = len.headers;
    draft.headers.visit(&mut |name, value| {
        if left > 0 {
            left -= 1;
            put.u32(len32(name.len()));
            put.u32(len32(value.len()));
            put.bytes(name);
            put.bytes(value);
        }
    });
    assert_eq!(put.at() + ENVELOPE_FIXED_BYTES, len.head);
}

/// Sets the seq of an encoded envelope and the writer that assigned it.
///
/// # Panics
/// If `envelope` is shorter than [`ENVELOPE_FIXED_BYTES`].
pub fn assign(envelope: &mut [u8], seq: Seq, writer: WriterId) {
    envelope[ENVELOPE_SEQ_OFFSET..][..8].copy_from_slice(&seq.0.to_le_bytes());
    envelope[WRITER_OFFSET..][..4].copy_from_slice(&WriterId::encode(Some(writer)));
}

/// The writer that assigned the seq of an encoded envelope, if the envelope names one.
pub fn writer_of(envelope: &[u8]) -> Option<WriterId> {
    WriterId::decode(*envelope.get(WRITER_OFFSET..)?.first_chunk()?)
}

/// Extracts the fields that the state needs. It reads only the fixed part and does not validate, so the
/// envelope must have been encoded or fully parsed by this process.
pub(crate) fn facts_of(envelope: &[u8]) -> Result<HookFacts, FormatError> {
    let mut take = Take::new(envelope);
    take.u32()?;
    let facts = HookFacts {
        dedupe_ttl_s: take.u32()?,
        seq: Seq(take.u64()?),
        id: HookId(take.array()?),
        received_at_ms: take.u64()?,
        relocated: false,
    };
    debug_assert_eq!(Envelope::parse(envelope).map(|e| e.facts(false)), Ok(facts));
    Ok(facts)
}

/// Where a valid envelope has the name of its first header, if it has any.
#[inline]
pub(super) fn first_header_name(bytes: &[u8]) -> Option<std::ops::Range<usize>> {
    let fixed = bytes.first_chunk::<ENVELOPE_FIXED_BYTES>()?;
    let (lens, _) = fixed[60..84].as_chunks();
    let before: usize = lens
        .iter()
        .map(|len| u32::from_le_bytes(*len) as usize)
        .sum();
    let header = ENVELOPE_FIXED_BYTES + before;
    let name_bytes = bytes.get(header..)?.first_chunk()?;
    let name = header + HEADER_FIXED_BYTES;
    let has_headers = fixed[58..60] != [0, 0];
    has_headers.then(|| name..name + u32::from_le_bytes(*name_bytes) as usize)
}

fn client_bytes(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    }
}

/// Returns the id, tenant and source of an envelope that [`encode`] wrote, without parsing the rest.
///
/// # Panics
/// If `bytes` is not an envelope.
pub fn peek(bytes: &[u8]) -> (HookId, &[u8], &[u8]) {
    let len = |at: usize| {
        let mut len = [0; 4];
        len.copy_from_slice(&bytes[at..at + 4]);
        u32::from_le_bytes(len) as usize
    };
    let mut id = [0; 16];
    id.copy_from_slice(&bytes[16..32]);
    let source_at = ENVELOPE_FIXED_BYTES + len(60);
    let tenant = &bytes[ENVELOPE_FIXED_BYTES..source_at];
    (HookId(id), tenant, &bytes[source_at..source_at + len(64)])
}

impl<'a> Envelope<'a> {
    /// The fields of this hook with other headers, for encoding a changed copy.
    pub fn draft_with(&self, headers: &'a dyn Headers) -> HookDraft<'a> {
        HookDraft {
            id: self.id,
            received_at_ms: self.received_at_ms,
            tenant: self.tenant,
            source: self.source,
            method: self.method,
            target: self.target,
            headers,
            content_type: self.content_type,
            body: self.body,
            dedupe_key: self.dedupe_key,
            dedupe_ttl_s: self.dedupe_ttl_s,
            verification: self.verification,
            client: self.client,
            extra: HookExtra::default(),
        }
    }
}

/// A parsed envelope that borrows from the encoded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The hook's number within its shard.
    pub seq: Seq,
    /// The hook's id, which stays the same through retries, replays and recovery.
    pub id: HookId,
    /// Arrival time in milliseconds since the Unix epoch.
    pub received_at_ms: u64,
    /// The result of signature verification.
    pub verification: Verification,
    /// The client's address and port.
    pub client: SocketAddr,
    /// The tenant that owns the source.
    pub tenant: &'a [u8],
    /// The name of the source that received the hook.
    pub source: &'a [u8],
    /// The HTTP method of the request.
    pub method: &'a [u8],
    /// Path and query.
    pub target: &'a [u8],
    /// The content type of the request, or empty if it had none.
    pub content_type: &'a [u8],
    /// The provider's id of the event, if one was extracted.
    pub dedupe_key: Option<&'a [u8]>,
    /// The time to live of the dedupe key, in seconds.
    pub dedupe_ttl_s: u32,
    /// The request body, unmodified.
    pub body: &'a [u8],
    headers: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Reads an envelope that fills `bytes` exactly.
    pub fn parse(bytes: &'a [u8]) -> Result<Envelope<'a>, FormatError> {
        let mut take = Take::new(bytes);
        let version = take.u16()?;
        if version != ENVELOPE_VERSION {
            return Err(bad("unknown envelope version"));
        }
        let verification = Verification::from_u8(take.u8()?)
            .ok_or(bad("invalid verification state in envelope"))?;
        let flags = take.u8()?;
        if flags & !ENVELOPE_FLAG_DEDUPE != 0 {
            return Err(bad("invalid envelope flags"));
        }
        let dedupe_ttl_s = take.u32()?;
        let seq = Seq(take.u64()?);
        let id = HookId(take.array()?);
        let received_at_ms = take.u64()?;
        let ip = Ipv6Addr::from(take.array::<16>()?);
        let port = take.u16()?;
        let headers_count = take.u16()?;
        let mut lens = [0usize; 8];
        for len in &mut lens {
            *len = take.u32()? as usize;
        }
        take.u32()?;
        let tenant = take.bytes(lens[0])?;
        let source = take.bytes(lens[1])?;
        let method = take.bytes(lens[2])?;
        let target = take.bytes(lens[3])?;
        let content_type = take.bytes(lens[4])?;
        let key = take.bytes(lens[5])?;
        let headers = take.bytes(lens[6])?;
        let body = take.bytes(lens[7])?;
        take.end()?;
        check_headers(headers, headers_count)?;
        if flags & ENVELOPE_FLAG_DEDUPE == 0 && !key.is_empty() {
            return Err(bad("envelope dedupe key without its flag"));
        }
        let ip = ip.to_ipv4_mapped().map_or(IpAddr::V6(ip), IpAddr::V4);
        Ok(Envelope {
            seq,
            id,
            received_at_ms,
            verification,
            client: SocketAddr::new(ip, port),
            tenant,
            source,
            method,
            target,
            content_type,
            dedupe_key: (flags & ENVELOPE_FLAG_DEDUPE != 0).then_some(key),
            dedupe_ttl_s,
            body,
            headers,
        })
    }

    /// The headers, in order.
    pub fn headers(&self) -> HeaderPairs<'a> {
        HeaderPairs { rest: self.headers }
    }

    /// The fields that the in-memory state needs in order to apply this hook.
    pub fn facts(&self, relocated: bool) -> HookFacts {
        HookFacts {
            id: self.id,
            seq: self.seq,
            received_at_ms: self.received_at_ms,
            dedupe_ttl_s: self.dedupe_ttl_s,
            relocated,
        }
    }
}

fn check_headers(block: &[u8], count: u16) -> Result<(), FormatError> {
    let mut take = Take::new(block);
    for _ in 0..count {
        let name = take.u32()? as usize;
        let value = take.u32()? as usize;
        take.bytes(name)?;
        take.bytes(value)?;
    }
    take.end()
}

/// Iterates an envelope's headers.
#[derive(Clone, Copy, Debug)]
pub struct HeaderPairs<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for HeaderPairs<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (name_bytes, rest) = self.rest.split_first_chunk()?;
        let (value_bytes, rest) = rest.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(u32::from_le_bytes(*name_bytes) as usize)?;
        let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*value_bytes) as usize)?;
        self.rest = rest;
        Some((name, value))
    }
}
