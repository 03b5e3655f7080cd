//! The stored form of a quarantined hook: its index entry and its envelope.
//!
//! The *index* is a table of the shard with one row for each quarantined hook, so that a listing reads no request.
//! The *envelope* is the stored request. It also has the request line and the headers as they were received, so that
//! a release can verify the request again. Both are stored formats. Pure.

use ankusa_net::server::Request;
use ankusa_runtime::names::SourceId;
use ankusa_syntax::RAW_HEAD;
use ankusa_wal::format::envelope;
use ankusa_wal::{Envelope, Headers, HookDraft, HookExtra, HookId, Seq, Verification};
use bytes::Bytes;

use crate::ingest::Source;
use crate::ingest::item::Kept;

const COPY: &[u8] = b"copy";
const STRAY: &[u8] = b"stray";
const DECISION: &[u8] = b"decision";

/// A row of the index. Its value is the time of receipt and the body size, in 8 bytes each, and then the text
/// `tenant/source/reason`. That is followed by `/copy`, `/stray` and `/decision` if the fields `is_copy`,
/// `is_stray` and `is_decision` are set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The hook's ID, which is the key of the row. A release keeps it.
    pub id: HookId,
    /// When the request was received, in milliseconds since 1970.
    pub received_at_ms: u64,
    /// The size of the body in bytes.
    pub size: u64,
    /// The tenant that owns the source.
    pub tenant: &'a [u8],
    /// The name of the source that received the request.
    pub source: &'a [u8],
    /// The word for the reason why verification failed.
    pub reason: &'a [u8],
    /// The hook was copied from another node, after that node was lost.
    pub is_copy: bool,
    /// The request has nothing that its source expects in a hook, so it is probably not from the provider.
    pub is_stray: bool,
    /// The provider waited for the consumer's answer to this request, and got no 2xx.
    pub is_decision: bool,
}

impl<'a> Entry<'a> {
    /// The tenant and the source.
    pub fn names(&self) -> SourceId {
        SourceId::lossy(self.tenant, self.source)
    }

    /// Whether a provider may have got a 2xx for it, and so will not send it again.
    pub fn may_be_acknowledged_event(&self) -> bool {
        !self.is_stray && !self.is_decision
    }

    /// Encodes the value of the row. [`Entry::read`] decodes it.
    pub fn value(&self) -> Vec<u8> {
        let mut value = [self.received_at_ms, self.size]
            .map(u64::to_le_bytes)
            .concat();
        let mut names = vec![self.tenant, self.source, self.reason];
        names.extend(self.is_copy.then_some(COPY));
        names.extend(self.is_stray.then_some(STRAY));
        names.extend(self.is_decision.then_some(DECISION));
        value.extend(names.join(&b'/'));
        value
    }

    /// Reads a row. If a repair lost the value, only the id and the time in the id are known.
    pub fn read(key: &[u8], value: &'a [u8]) -> Entry<'a> {
        let id = HookId(key.try_into().unwrap_or_default());
        let parse = || {
            let (time, rest) = value.split_first_chunk()?;
            let (size, text) = rest.split_first_chunk()?;
            let mut names = text.split(|byte| *byte == b'/');
            Some(Entry {
                id,
                received_at_ms: u64::from_le_bytes(*time),
                size: u64::from_le_bytes(*size),
                tenant: names.next()?,
                source: names.next()?,
                reason: names.next()?,
                is_copy: names.clone().any(|flag| flag == COPY),
                is_stray: names.clone().any(|flag| flag == STRAY),
                is_decision: names.any(|flag| flag == DECISION),
            })
        };
        parse().unwrap_or(Entry {
            id,
            received_at_ms: (u128::from_be_bytes(id.0) >> 80) as u64,
            ..Entry::default()
        })
    }
}

struct WithRawHead<'a>(&'a [u8], Kept<'a>);

impl Headers for WithRawHead<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        each(RAW_HEAD, self.0);
        self.1.visit(each);
    }
}

/// Encodes the envelope to store for a request. Its sequence number is assigned when it is written.
pub(super) fn to_envelope(request: &Request, source: &Source, entry: &Entry<'_>) -> Vec<u8> {
    let head = request.head();
    let draft = HookDraft {
        id: entry.id,
        received_at_ms: entry.received_at_ms,
        tenant: &source.tenant,
        source: &source.name,
        method: head.method(),
        target: &source.endpoint.stored_target(head.target()),
        headers: &WithRawHead(request.head_bytes(), Kept::of(request, source)),
        content_type: head.header("content-type").unwrap_or_default(),
        body: &request.body,
        dedupe_key: None,
        dedupe_ttl_s: 0,
        verification: Verification::Flagged,
        client: request.peer,
        extra: HookExtra::default(),
    };
    let mut bytes = vec![0; envelope::encoded_len(&draft)];
    envelope::encode(&draft, Seq(0), &mut bytes);
    bytes
}

/// The request that a quarantined envelope was made from.
pub(super) fn to_request(envelope: &Envelope<'_>) -> Option<Request> {
    let (_, head) = envelope.headers().find(|(name, _)| *name == RAW_HEAD)?;
    let [head, body] = [head, envelope.body].map(Bytes::copy_from_slice);
    Request::of(head, body, envelope.client)
}
