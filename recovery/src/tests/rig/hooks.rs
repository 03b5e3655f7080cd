//! Generates numbered test hooks and their log records.

use ankusa_intake::Replayed;
use ankusa_wal::format::envelope;
use ankusa_wal::{HookDraft, HookExtra, HookId, Seq, Verification};

use super::{Entry, NODE};

pub(crate) fn id_of(number: u64) -> HookId {
    let mut id = [7; 16];
    id[8..].copy_from_slice(&number.to_be_bytes());
    HookId(id)
}

pub(crate) fn body_of(number: u64) -> Vec<u8> {
    let bytes = 60 + (number * 37 % 900) as usize;
    (0..bytes)
        .map(|at| (number as usize * 31 + at) as u8)
        .collect()
}

/// Draft of hook `number` of a source.
pub(crate) fn draft<'a>(number: u64, source: &'a [u8], body: &'a [u8]) -> HookDraft<'a> {
    HookDraft {
        id: id_of(number),
        received_at_ms: 1_767_225_600_000,
        tenant: b"acme",
        source,
        method: b"POST",
        target: b"/",
        headers: &[],
        content_type: b"",
        body,
        dedupe_key: Some(b"key"),
        dedupe_ttl_s: 3_000_000_000,
        verification: Verification::None,
        client: ([127, 0, 0, 1], 1).into(),
        extra: HookExtra::default(),
    }
}

/// The log record of hook `number`, as this node would publish it.
pub(crate) fn record(shard: u16, seq: u64, number: u64) -> Entry {
    record_of(shard, seq, number, b"github", 1)
}

pub(crate) fn record_of(
    shard: u16,
    seq: u64,
    number: u64,
    source: &[u8],
    incarnation: u32,
) -> Entry {
    let body = body_of(number);
    let draft = draft(number, source, &body);
    let mut value = vec![0; envelope::encoded_len(&draft)];
    envelope::encode(&draft, Seq(seq), &mut value);
    Entry::Hook(
        NODE.into(),
        Replayed {
            position: 0,
            shard,
            seq,
            id: id_of(number).0,
            incarnation,
            value: value.into(),
            sinks: Default::default(),
            quarantine: None,
        },
    )
}
