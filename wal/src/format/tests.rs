//! Tests the on-disk format against fixtures, and the decoders against arbitrary input.
#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;
use crate::checkpoint::{GenerationRef, Loader};
use crate::disk::sim::{SimDisk, SimDiskConfig};
use crate::generation::{self, GenerationConfig};
use crate::hook::Verification;
use crate::record::*;
use crate::sim::SimWorld;
use crate::state::RowState;
use crate::{HookId, LogOffset, Seq, ShardId, SinkNo, Store, StoreConfig};

/// A version 1 segment, generated from `wal/storage.md` by a program that shares no code with this one. It
/// has a header, a frame with a hook, a delivery and a sink name, and an empty frame.
const V1_SEGMENT: &[u8] = include_bytes!("fixtures/v1-segment.bin");

/// A checkpoint generated in the same way. It has two hooks, one of which finished later, a finished range,
/// two sink names, and the list of files that it needs.
const V1_CHECKPOINT: &[u8] = include_bytes!("fixtures/v1-checkpoint.bin");

/// A dedupe generation generated in the same way. It has two keys and a tombstone for one of them.
const V1_GENERATION: &[u8] = include_bytes!("fixtures/v1-generation.bin");

const STORE: [u8; 16] = *b"store-of-a-test!";
const SALT: u64 = 0x1122_3344_5566_7788;

#[test]
fn a_checkpoint_of_version_1_is_read() {
    let mut loader = Loader::new(1);
    for block in V1_CHECKPOINT.chunks(4096) {
        loader.block(block).unwrap();
    }
    let loaded = loader.finish(ShardId(0), STORE).unwrap();
    let (start, end, state) = (loaded.start, loaded.end, loaded.state);
    assert_eq!((start.number, start.start_lsn.0), (7, 40));
    assert_eq!((end.end_lsn.0, end.slots), (41, vec![0, 1]));
    let need = end.segments[0];
    assert_eq!(
        (need.segment.0, need.salt, need.end),
        (3, 0xab_cdef, 12_288)
    );
    assert!(need.has_live && need.has_tail);
    let generation = end.generations[0];
    assert_eq!((generation.number, generation.salt), (4, SALT));
    assert_eq!(state.live_hooks(), 1, "seq 9 finished later");
    let slot = state.slot_of_id(HookId([5; 16])).unwrap();
    let hook = state.hook(slot).unwrap();
    assert_eq!(
        (hook.seq, hook.location.offset, hook.location.len),
        (Seq(5), 4160, 300)
    );
    let rows: Vec<_> = state.rows(slot).map(|row| state.row(row)).collect();
    let due_ms = 1_767_225_601_000;
    assert_eq!(
        (rows[0].attempts, rows[0].state),
        (2, RowState::Due { due_ms })
    );
    let (at_s, reason) = (1_767_225_700, 2);
    assert_eq!(
        (rows[1].attempts, rows[1].state),
        (84, RowState::Failed { at_s, reason })
    );
    assert_eq!(&*state.names().get(SinkNo(2)).unwrap().name, b"copy");
    assert_eq!(state.next_seq(), Seq(10));
}

#[test]
fn a_dedupe_generation_of_version_1_is_read() {
    let world = SimWorld::new(1);
    let mut image = SimDisk::new(&world, SimDiskConfig::new(1))
        .snapshot()
        .as_seen();
    image.put(&generation::file_name(4), V1_GENERATION);
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(1), &image);
    let listed = GenerationRef {
        number: 4,
        salt: SALT,
        bytes: 8192,
        last_expiry_s: 1_767_229_200,
    };
    let config = GenerationConfig::new(ShardId(0), STORE);
    let rows = world.block_on(async {
        let mut rows = generation::rows_of(&disk, config, &[listed]);
        rows.next_block(0).await.unwrap().unwrap()
    });
    let row = |key, id, expires_at_s| DedupeRow {
        hash: [key; 16],
        id: HookId([id; 16]),
        seq: Seq(u64::from(id)),
        expires_at_s,
    };
    let known = [
        row(1, 5, 1_767_229_200),
        row(2, 9, 1_767_229_100),
        row(2, 9, 0),
    ];
    assert_eq!(rows.unwrap(), known);
}

#[test]
fn a_segment_of_version_1_opens() {
    let world = SimWorld::new(1);
    let mut image = SimDisk::new(&world, SimDiskConfig::new(1))
        .snapshot()
        .as_seen();
    let mut slot = V1_SEGMENT.to_vec();
    slot.resize(64 << 10, 0);
    image.put("slot-0000.wal", &slot);
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(1), &image);
    let config = StoreConfig {
        store_uuid: *b"store-of-a-test!",
        segment_bytes: 64 << 10,
        group_bytes_max: 32 << 10,
        ..StoreConfig::default()
    };
    let opened = world
        .block_on(Store::open(disk, world.host(), config))
        .unwrap();
    let (store, report) = opened.unwrap();
    assert_eq!((report.durable_claimed.0, report.last_lsn.0), (1, 2));
    assert_eq!(report.live_hooks, 1);
    let read = world.block_on(store.read(Seq(5))).unwrap().unwrap();
    let envelope = Envelope::parse(&read).unwrap();
    assert_eq!(envelope.tenant, b"acme");
    assert_eq!(envelope.source, b"github");
    assert_eq!(envelope.target, b"/in?x=1");
    assert_eq!(envelope.content_type, b"application/json");
    assert_eq!(envelope.dedupe_key, Some(&b"key-1"[..]));
    assert_eq!(envelope.dedupe_ttl_s, 3600);
    assert_eq!(envelope.verification, Verification::Verified);
    assert_eq!(envelope.received_at_ms, 1_767_225_600_123);
    assert_eq!(envelope.client, ([127, 0, 0, 1], 4000).into());
    let headers: Vec<_> = envelope.headers().collect();
    assert_eq!(headers, [(&b"x-event"[..], &b"push"[..]), (b"x-n", b"")]);
    assert_eq!(envelope.body, br#"{"a":1}"#);
    let state = store.state();
    assert_eq!(
        state.names().find(b"acme", b"github", b"sink"),
        Some(SinkNo(3))
    );
    let row = state.row_of(Seq(5), SinkNo(9)).unwrap();
    assert_eq!(state.row(row).attempts, 2);
}

#[test]
fn every_kind_of_record_comes_back_as_it_went() {
    let text = |t: &[u8]| Box::<[u8]>::from(t);
    let row = TrailRow {
        no: 4,
        at_ms: 5,
        body: text(b"{}"),
    };
    let records = [
        Record::Delivery(Delivery {
            seq: Seq(1),
            sink: SinkNo(2),
            attempts: 3,
            due_ms: 4,
            state: DeliveryState::Dead,
            reason: 5,
        }),
        Record::Finished {
            first: Seq(1),
            last: Seq(9),
        },
        Record::Dedupe(DedupeRow {
            hash: [1; 16],
            id: HookId([2; 16]),
            seq: Seq(3),
            expires_at_s: 4,
        }),
        Record::DedupeGone {
            hash: [1; 16],
            id: HookId([2; 16]),
        },
        Record::Counters(vec![Counter {
            counter: 1,
            value: u64::MAX,
        }]),
        Record::SinkName(SinkName {
            sink: SinkNo(1),
            tenant: text(b"t"),
            source: text(b""),
            name: text(b"n"),
        }),
        Record::Watermark(Watermark {
            seq: Seq(8),
            exceptions: vec![Seq(2), Seq(3)],
        }),
        Record::Offset(IntakeOffset {
            offset: None,
            hold: Some(LogOffset(7)),
        }),
        Record::NextSeq(Seq(5)),
        Record::Incarnation(Incarnation {
            incarnation: 2,
            first_seq: Seq(6),
        }),
        Record::IntakeIdentity(IntakeIdentity {
            node: text(b"node"),
            partition: 3,
            log: text(b"id"),
        }),
        Record::Resequenced(Resequenced {
            old: Seq(1),
            id: HookId([3; 16]),
            new: Seq(2),
        }),
        Record::Archived(Seq(3)),
        Record::Audit(row.clone()),
        Record::Lifecycle(row),
        Record::AuditTrim(9),
        Record::GivenUp(Seq(77)),
    ];
    for expected in records {
        let mut bytes = vec![0; record::record_len(&expected)];
        record::encode_record(&expected, &mut bytes);
        let (raw, _) = record::read_record(&bytes, 0).unwrap();
        assert_eq!(record::decode_record(raw.kind, raw.body).unwrap(), expected);
        assert_eq!(raw.len, bytes.len());
    }
}

proptest! {
    #[test]
    fn decoders_take_anything(bytes in proptest::collection::vec(any::<u8>(), 0..400), kind in 0u8..20) {
        let _ = SegmentHeader::decode(&bytes);
        let _ = FrameHeader::decode(&bytes);
        let _ = Envelope::parse(&bytes);
        let _ = record::decode_record(kind, &bytes);
        let _ = record::read_record(&bytes, 0);
        let _ = record::decode_extra(&bytes, &mut Vec::new());
    }
}
