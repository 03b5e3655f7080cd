//! Fuzzes the decoders of segment headers, frames, records and envelopes.
//!
//! If the first byte is odd, the rest is decoded as it is. Otherwise it describes records to put in a frame,
//! each as kind, flags, length of the extra part, length of the body, and body.
//!
//! - Framed records are read back exactly.
//! - One changed bit in a frame is detected.
//! - Whatever decodes is encoded to the same bytes.
//! - A length field alone cannot cause a large allocation.

use ankusa_wal::format::envelope::{self, Envelope};
use ankusa_wal::format::frame::{FRAME_HEADER_BYTES, FrameHeader};
use ankusa_wal::format::record::{
    RawRecord, check_payload, decode_extra, decode_record, encode_extra, encode_record, extra_len,
    kind, read_record, record_len, records,
};
use ankusa_wal::format::segment::SegmentHeader;
use ankusa_wal::{HookDraft, HookExtra, Lsn};

use crate::memory;

/// Panics if `input` violates one of the module's properties.
pub fn check(input: &[u8]) {
    let Some((first, rest)) = input.split_first() else {
        return;
    };
    memory::within(1024 + 32 * input.len(), || {
        if first % 2 == 1 {
            check_anything(rest);
        }
    });
    if first % 2 == 0 {
        check_framed(rest, crc32fast::hash(input) as usize);
    }
}

fn check_anything(bytes: &[u8]) {
    if let Ok(header) = SegmentHeader::decode(bytes) {
        let mut block = [0; 128];
        header.encode(&mut block);
        assert_eq!(SegmentHeader::decode(&block), Ok(header));
    }
    if let Ok(header) = FrameHeader::decode(bytes) {
        let mut block = [0; FRAME_HEADER_BYTES];
        header.encode(&mut block);
        assert_eq!(block, bytes[..FRAME_HEADER_BYTES]);
        let _ = check_payload(&header, &bytes[FRAME_HEADER_BYTES..]);
    }
    let _ = read_record(bytes, 0).map(|(raw, _)| check_content(&raw));
    check_envelope(bytes);
}

fn check_framed(input: &[u8], drawn: usize) {
    let (payload, written) = framed(input);
    let mut sums = crc32fast::Hasher::new();
    let mut at = 0;
    for len in &written {
        sums.update(&payload[at..at + 4]);
        at += len;
    }
    let header = FrameHeader {
        salt: 5,
        lsn: Lsn(9),
        durable_lsn: Lsn(8),
        payload_bytes: payload.len() as u32,
        records: written.len() as u32,
        payload_sum: sums.finalize(),
        ..FrameHeader::default()
    };
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    header.encode(&mut frame);
    frame.extend_from_slice(&payload);
    assert_eq!(read(&frame), Ok(header), "a sound frame");
    let read_back: Vec<RawRecord<'_>> = records(&payload).collect();
    let lens: Vec<usize> = read_back.iter().map(|raw| raw.len).collect();
    assert_eq!(lens, written, "the records that were written");
    let room = 1024 + 32 * input.len();
    memory::within(room, || read_back.iter().for_each(check_content));

    frame[drawn / 8 % (FRAME_HEADER_BYTES + payload.len())] ^= 1 << (drawn % 8);
    assert!(read(&frame).is_err(), "a changed bit is not noticed");
}

fn read(frame: &[u8]) -> Result<FrameHeader, &'static str> {
    let header = FrameHeader::decode(frame).map_err(|error| error.what)?;
    check_payload(&header, &frame[FRAME_HEADER_BYTES..]).map_err(|error| error.what)?;
    Ok(header)
}

/// Encodes the input's records as `wal/storage.md` specifies. Returns the payload and each record's length.
fn framed(mut input: &[u8]) -> (Vec<u8>, Vec<usize>) {
    let (mut payload, mut lens) = (Vec::new(), Vec::new());
    while let Some(([kind, flags, extra, body], rest)) = input.split_first_chunk() {
        let (body, rest) = rest.split_at(rest.len().min(usize::from(*body)));
        input = rest;
        let extra = usize::from(*extra).min(body.len()) as u32;
        let mut record = (body.len() as u32).to_le_bytes().to_vec();
        record.extend_from_slice(&[*kind, *flags, 0, 0]);
        record.extend_from_slice(&extra.to_le_bytes());
        record.extend_from_slice(body);
        payload.extend_from_slice(&crc32fast::hash(&record).to_le_bytes());
        payload.extend_from_slice(&record);
        lens.push(record.len() + 4);
    }
    (payload, lens)
}

fn check_content(raw: &RawRecord<'_>) {
    if raw.kind == kind::HOOK {
        check_extra(raw.extra);
        return check_envelope(raw.body);
    }
    if let (kind::ROW, Ok(row)) = (raw.kind, ankusa_wal::KeyedRow::decode(raw.body)) {
        let mut again = vec![0; row.record_bytes()];
        row.encode(&mut again);
        assert!(again.ends_with(raw.body));
    }
    let Ok(record) = decode_record(raw.kind, raw.body) else {
        return;
    };
    let mut again = vec![0; record_len(&record)];
    encode_record(&record, &mut again);
    let (raw_again, _) = read_record(&again, 0).expect("just written");
    assert_eq!(decode_record(raw.kind, raw_again.body), Ok(record));
    // The decoder ignores the eight bytes of an absent offset, and anything after the seq in a `GIVEN_UP`
    // record.
    if !matches!(raw.kind, kind::OFFSET | kind::GIVEN_UP) {
        assert_eq!(raw_again.body, raw.body);
    }
}

fn check_extra(bytes: &[u8]) {
    let mut sinks = Vec::new();
    if let Ok(extra) = decode_extra(bytes, &mut sinks) {
        let mut again = vec![0; extra_len(&extra)];
        encode_extra(&extra, &mut again);
        // The second byte is reserved.
        assert_eq!((again[0], &again[2..]), (bytes[0], &bytes[2..]));
    }
}

fn check_envelope(bytes: &[u8]) {
    let Ok(envelope) = Envelope::parse(bytes) else {
        return;
    };
    let headers: Vec<(&[u8], &[u8])> = envelope.headers().collect();
    let draft = HookDraft {
        id: envelope.id,
        received_at_ms: envelope.received_at_ms,
        tenant: envelope.tenant,
        source: envelope.source,
        method: envelope.method,
        target: envelope.target,
        headers: &Pairs(&headers),
        content_type: envelope.content_type,
        body: envelope.body,
        dedupe_key: envelope.dedupe_key,
        dedupe_ttl_s: envelope.dedupe_ttl_s,
        verification: envelope.verification,
        client: envelope.client,
        extra: HookExtra::default(),
    };
    let mut again = vec![0; envelope::encoded_len(&draft)];
    envelope::encode(&draft, envelope.seq, &mut again);
    // Four bytes are reserved.
    assert_eq!((&again[..92], &again[96..]), (&bytes[..92], &bytes[96..]));
}

struct Pairs<'a>(&'a [(&'a [u8], &'a [u8])]);

impl ankusa_wal::hook::Headers for Pairs<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.visit(each);
    }
}
