#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use ankusa_delivery::dispatch::AttemptCause;
use ankusa_delivery::history::{Arrival, Event, EventKind, Fate, History as Memory};
use ankusa_runtime::metrics::MetricsConfig;
use ankusa_runtime::system::Deadline;
use ankusa_wal::{HookId, Seq, SinkName, SinkNo};

use super::block::BlockBuilder;
use super::copies::Copies;
use super::scan::{PENDING_LINES_MAX, Range};
use super::times::Times;
use super::trace::Trace;
use super::writer::OPEN_FILE;
use super::*;
use crate::archive::layout::{self, ALWAYS, DAY_MS, HISTORY_PREFIX, HOUR_MS};

/// 2027-01-01T00:00:00Z.
const MIDNIGHT: u64 = 1_798_761_600_000;
const LIMITS: Limits = Limits {
    bytes_max: 1 << 30,
    days: 3650,
    free_bytes_min: 0,
    serves_eviction: false,
};

fn id(ms: u64) -> HookId {
    HookId(
        (u128::from(ms) << 80 | u128::from(ms.wrapping_mul(0x9E37_79B9_7F4A_7C15))).to_be_bytes(),
    )
}

/// A shard's side of the history. The seq of a hook is its time.
struct Events(Memory);

impl Events {
    fn new() -> Events {
        let mut memory = Memory::new(1 << 20, 0);
        memory.feed = Some(Feed::default());
        Events(memory)
    }

    fn arrive(&mut self, ms: u64, fate: Fate, details: [&[u8]; 2]) {
        self.0.feed.as_mut().unwrap().arrival(&Arrival {
            tags: [&[]; 3],
            id: id(ms),
            fate,
            tenant: b"default",
            source: b"pay",
            body_bytes: Some(1024),
            details,
        });
    }

    /// The key is like a random UUID.
    fn accept(&mut self, ms: u64) -> String {
        let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &ms.to_be_bytes());
        let key = HookId(hash.as_ref()[..16].try_into().unwrap()).to_string();
        self.arrive(
            ms,
            Fate::Accepted {
                commit_us: 0,
                seq: Seq(ms),
                sinks: 1,
            },
            [key.as_bytes(), b"charge.refunded"],
        );
        key
    }

    fn attempt(&mut self, ms: u64, attempt: u16, status: u16) {
        let kind = if status < 300 {
            EventKind::Delivered
        } else {
            EventKind::Failed(AttemptCause::Status(status))
        };
        let event = Event {
            sinks: 1,
            attempt,
            status,
            duration_ms: 3,
            body_bytes: 1024,
            ..Event::new(id(ms), ms + 10 * u64::from(attempt), kind)
        };
        self.0.record_for(
            Some(Seq(ms)),
            event,
            b"",
            format!("CANARY-{status} \"é\"").as_bytes(),
        );
    }

    fn take(&mut self) -> Named {
        let name = |sink: SinkNo| SinkName {
            sink,
            tenant: b"default"[..].into(),
            source: b"pay"[..].into(),
            name: b"app"[..].into(),
        };
        Named::new(
            self.0
                .feed
                .as_mut()
                .unwrap()
                .take(&Default::default())
                .unwrap(),
            |sink| Some(name(sink)),
        )
    }
}

/// Runs a writer until it has handled `messages`. It ends like one that is killed.
fn write(dir: &Path, limits: Limits, messages: Vec<Message>) -> Arc<Shared> {
    let registry = Registry::new(MetricsConfig {
        cores: 1,
        sources: Vec::new(),
        sinks: Vec::new(),
        with_intake: false,
    });
    let (shared, (sender, queue)) = (Arc::default(), mpsc::channel());
    messages
        .into_iter()
        .for_each(|message| sender.send(message).unwrap());
    drop(sender);
    Writer::new(local(dir), "n-1", limits, &shared, &registry)
        .unwrap()
        .run(&queue);
    shared
}

fn local(dir: &Path) -> LocalStore {
    LocalStore(dir.join(DIR))
}

fn batch(named: Named) -> Message {
    Message::Batch(Encoders::start(&Arc::default(), 1).unwrap().encode(named))
}

fn sealing() -> Message {
    Message::Seal(Box::new(|is_stored| assert!(is_stored)))
}

fn later() -> Deadline {
    System::SMALL.deadline(Duration::from_secs(3600))
}

/// Every hook, read in pages that each end at `deadline`.
fn scan(reader: &mut Reader<'_>, deadline: &Deadline) -> Vec<Trace> {
    let (mut traces, mut before) = (Vec::new(), None);
    loop {
        let range = Range {
            times: Times::from_iter([ALWAYS]),
            before,
            needle: Some("\"source\":\"pay\""),
            ..Range::default()
        };
        let each = |trace, _: Option<&str>| {
            traces.push(trace);
            ControlFlow::Continue(())
        };
        before = reader.scan(&range, deadline, each).unwrap();
        if before.is_none() {
            return traces;
        }
    }
}

fn all(dir: &Path) -> (Vec<Trace>, u64) {
    let store = local(dir);
    let mut reader = Reader::local(&store, Vec::new());
    (scan(&mut reader, &later()), reader.damaged)
}

/// One hook of each kind.
fn sample() -> Named {
    let mut events = Events::new();
    for ms in MIDNIGHT..MIDNIGHT + 3 {
        events.accept(ms);
    }
    events.attempt(MIDNIGHT, 1, 503);
    events.attempt(MIDNIGHT, 2, 200);
    events.0.record_erasure(id(MIDNIGHT + 1), MIDNIGHT + 50);
    events.arrive(MIDNIGHT + 3, Fate::Refused("no_match"), [b"192.0.2.1", b""]);
    events.arrive(MIDNIGHT + 4, Fate::Quarantined("no_match"), [b"", b""]);
    events.arrive(
        MIDNIGHT + 5,
        Fate::Accepted {
            commit_us: 0,
            seq: Seq(1),
            sinks: 0,
        },
        [b"k\"\\", b""],
    );
    events.take()
}

#[test]
fn files_of_version_1_are_read_and_written_with_one_new_member() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures");
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), LIMITS, vec![batch(sample()), sealing()]);
    let (store, mut expected) = (local(dir.path()), all(dir.path()));
    let object = store
        .0
        .join(&seal::list(&store, "", &ALWAYS).unwrap()[0].path);
    let fixture = fs::read(fixtures.join("history-v1.ndjson.zst")).unwrap();
    let text = |bytes: &[u8]| String::from_utf8(zstd::decode_all(bytes).unwrap()).unwrap();
    // The fixture lacks the duration of the commit, which is optional.
    let written = text(&fs::read(&object).unwrap());
    assert_eq!(written.replace(r#","commit_ms":0"#, ""), text(&fixture));
    for trace in &mut expected.0 {
        assert_eq!(trace.commit_ms.take(), trace.sinks.map(|_| 0));
    }
    let states: Vec<_> = expected.0.iter().map(Trace::final_state).collect();
    assert_eq!(
        states,
        [
            Some("skipped"),
            None,
            Some("refused"),
            None,
            Some("delivered")
        ]
    );
    let responses: Vec<_> = expected.0[4]
        .events
        .iter()
        .map(|step| step.response.as_deref())
        .collect();
    assert_eq!(responses, [Some("CANARY-503 \"é\""), None]);

    fs::remove_file(&object).unwrap();
    let name = format!(
        "date=2027-01-01/hour=00/{MIDNIGHT}-{}-{}-n-1-0.ndjson.zst",
        MIDNIGHT + 5,
        System::REAL.wall_ms()
    );
    fs::write(store.0.join(name), &fixture).unwrap();
    assert_eq!(all(dir.path()), expected);
    // The frames of an object are also a valid open file. Its lines now exist twice.
    fs::write(store.0.join(OPEN_FILE), &fixture).unwrap();
    write(dir.path(), LIMITS, Vec::new());
    assert_eq!(seal::list(&store, "", &ALWAYS).unwrap().len(), 2);
    assert_eq!(all(dir.path()), expected);
}

#[test]
fn a_scan_merges_late_events_and_makes_progress_after_its_deadline() {
    let (dir, mut events, mut messages) = (tempfile::tempdir().unwrap(), Events::new(), Vec::new());
    // Two hours. In each batch the times span the whole range, so that a pass must drop lines.
    let count = PENDING_LINES_MAX.small as u64;
    let times: Vec<u64> = (0..count).map(|n| MIDNIGHT - 20 + n).collect();
    let keys: Vec<String> = times.iter().map(|ms| events.accept(*ms)).collect();
    messages.extend([batch(events.take()), sealing()]);
    for (attempt, status) in [(1, 500), (2, 500), (3, 204)] {
        for part in 0..4 {
            times
                .iter()
                .filter(|ms| *ms % 4 == part)
                .for_each(|ms| events.attempt(*ms, attempt, status));
            messages.push(batch(events.take()));
        }
        messages.extend((attempt < 3).then(sealing));
    }
    let (shared, store) = (write(dir.path(), LIMITS, messages), local(dir.path()));
    let mut reader = Reader::local(&store, lock(&shared.open).clone());
    let traces = scan(&mut reader, &later());
    assert!(
        traces
            .iter()
            .map(|trace| trace.id)
            .eq(times.iter().rev().map(|ms| id(*ms)))
    );
    assert!(
        traces
            .iter()
            .all(|trace| trace.events.len() == 3 && trace.final_state() == Some("delivered"))
    );

    let range = |before| Range {
        times: Times::from_iter(std::iter::once(MIDNIGHT - 2..=MIDNIGHT + 1)),
        before,
        ..Range::default()
    };
    let (mut before, mut ids) = (None, Vec::new());
    for _ in 0..10 {
        let each = |trace: Trace, _: Option<&str>| {
            ids.push(trace.id);
            ControlFlow::Continue(())
        };
        before = reader
            .scan(
                &range(before),
                &System::SMALL.deadline(Duration::ZERO),
                each,
            )
            .unwrap();
        if before.is_none() {
            break;
        }
    }
    assert_eq!(
        (before, ids),
        (
            None,
            [1, 0, -1, -2]
                .map(|n| id(MIDNIGHT.saturating_add_signed(n)))
                .into()
        )
    );

    let range = Range {
        times: Times::of_ids([id(times[77]), id(MIDNIGHT + HOUR_MS)]),
        ..Range::default()
    };
    let mut found = Vec::new();
    let each = |trace: Trace, _: Option<&str>| {
        found.extend(trace.key);
        ControlFlow::Continue(())
    };
    assert_eq!(reader.scan(&range, &later(), each).unwrap(), None);
    assert_eq!((&found[..], reader.damaged), (&keys[77..78], 0));
}

#[test]
fn blocks_keep_the_order_of_their_batches_with_several_encoders() {
    let dir = tempfile::tempdir().unwrap();
    let encoders = Encoders::start(&Arc::default(), 32).unwrap();
    let mut events = Events::new();
    let mut messages = Vec::new();
    let mut next_ms = MIDNIGHT;
    // A small batch is encoded sooner than the large one before it.
    for hooks in [1500, 1, 1, 1500, 1, 1] {
        for ms in next_ms..next_ms + hooks {
            events.accept(ms);
        }
        next_ms += hooks;
        messages.push(Message::Batch(encoders.encode(events.take())));
    }
    let shared = write(dir.path(), LIMITS, messages);
    let blocks = lock(&shared.open).clone();
    let times = blocks
        .iter()
        .flat_map(|own| block::times(own.hour, &own.hooks));
    assert!(times.eq(MIDNIGHT..next_ms));
}

#[test]
fn the_open_file_is_not_synced_after_a_slow_wal_write() {
    for (reports, needs_sync) in [(&[][..], true), (&[false], false), (&[true, false], true)] {
        let dir = tempfile::tempdir().unwrap();
        let reports = reports.iter().map(|&is_slow| Message::Wal { is_slow });
        let messages = std::iter::once(batch(sample())).chain(reports);
        let shared = write(dir.path(), LIMITS, messages.collect());
        assert_eq!(shared.needs_sync.load(Ordering::Relaxed), needs_sync);
    }
}

#[test]
fn damage_loses_only_its_block_and_is_never_misread() {
    let (mut events, mut frames) = (Events::new(), Vec::new());
    for ms in MIDNIGHT..MIDNIGHT + 3 {
        events.accept(ms);
        events
            .take()
            .encode(&mut BlockBuilder::new().unwrap(), |block| {
                frames.push(block.frame)
            })
            .unwrap();
    }
    let sound = frames.concat();
    for at in frames[0].len()..frames[0].len() + frames[1].len() {
        let mut flipped = sound.clone();
        flipped[at] ^= 0x41;
        let (blocks, _) = block::recover(&flipped);
        let found: Vec<_> = blocks
            .iter()
            .map(|block| *block.period().start() - MIDNIGHT)
            .collect();
        assert!(found == [0, 2] || found == [0, 1, 2], "{at}: {found:?}");
        assert_eq!(block::recover(&sound[..at]).0.len(), 1);
    }

    let dir = tempfile::tempdir().unwrap();
    events.accept(MIDNIGHT + 9);
    write(
        dir.path(),
        LIMITS,
        vec![batch(sample()), sealing(), batch(events.take()), sealing()],
    );
    let store = local(dir.path());
    let object = store
        .0
        .join(&seal::list(&store, "", &ALWAYS).unwrap()[0].path);
    let sound = fs::read(&object).unwrap();
    for at in [40, sound.len() - 20, sound.len() - 1] {
        let mut flipped = sound.clone();
        flipped[at] ^= 1;
        fs::write(&object, flipped).unwrap();
        let (traces, damaged) = all(dir.path());
        assert_eq!((traces.len(), damaged), (1, 1), "{at}");
    }
}

#[test]
fn a_delivered_hook_takes_less_than_100_bytes_even_if_each_event_is_a_batch() {
    let (dir, mut events, mut messages) = (tempfile::tempdir().unwrap(), Events::new(), Vec::new());
    for ms in (0..1000).map(|n| MIDNIGHT + 300 * n) {
        events.accept(ms);
        messages.push(batch(events.take()));
        events.attempt(ms, 1, 200);
        messages.push(batch(events.take()));
    }
    messages.push(sealing());
    write(dir.path(), LIMITS, messages);
    let bytes = seal::disk_bytes(&seal::list(&local(dir.path()), "", &ALWAYS).unwrap());
    assert!(bytes <= 100 * 1000, "{bytes}");
}

#[test]
fn the_oldest_objects_are_deleted_by_size_by_age_and_for_the_wal() {
    let (dir, mut events, mut messages) = (tempfile::tempdir().unwrap(), Events::new(), Vec::new());
    for ms in MIDNIGHT..MIDNIGHT + 12 {
        events.accept(ms);
        messages.extend([batch(events.take()), sealing()]);
    }
    let small = Limits {
        bytes_max: 8 * 4096,
        ..LIMITS
    };
    let shared = write(dir.path(), small, messages);
    let ids = || {
        all(dir.path())
            .0
            .iter()
            .map(|trace| trace.id)
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(ids(), (MIDNIGHT + 5..MIDNIGHT + 12).map(id).collect());
    assert_eq!(lock(&shared.status).since_ms, MIDNIGHT + 5);

    let store = local(dir.path());
    let old = seal::path(
        "",
        &(5..=5),
        (System::REAL.wall_ms() - 2 * DAY_MS, "n-1"),
        b"",
    );
    layout::put(&store, &old, b"").unwrap();
    write(dir.path(), Limits { days: 1, ..LIMITS }, Vec::new());
    assert_eq!((ids().len(), store.0.join(old).exists()), (7, false));

    events.accept(MIDNIGHT + 99);
    let full = Limits {
        free_bytes_min: u64::MAX,
        ..LIMITS
    };
    let shared = write(dir.path(), full, vec![batch(events.take()), sealing()]);
    assert_eq!(ids().len(), 0);
    assert!(
        lock(&shared.status)
            .write_error
            .as_ref()
            .unwrap()
            .contains("WAL")
    );
}

#[test]
fn a_new_host_gets_the_history_from_the_archive_without_responses() {
    let [old, new, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let archive = LocalStore(old.path().join("archive"));
    let synchronize = |dir: &Path, node: &str, shared| {
        let copies = Copies {
            local: local(dir),
            node: node.into(),
            limits: LIMITS,
            shared,
            started_ms: u64::MAX,
        };
        copies.synchronize(&archive, &mut None).unwrap();
    };
    synchronize(
        old.path(),
        "n-1",
        write(old.path(), LIMITS, vec![batch(sample()), sealing()]),
    );
    assert_eq!(
        seal::list(&archive, HISTORY_PREFIX, &ALWAYS).unwrap().len(),
        1
    );
    synchronize(new.path(), "n-1", Arc::default());
    synchronize(other.path(), "n-2", Arc::default());

    let (mut expected, _) = all(old.path());
    assert!(expected[4].events[0].response.take().is_some());
    assert_eq!(scan(&mut Reader::archived(&archive), &later()), expected);
    assert_eq!(all(new.path()), (expected, 0));
    assert_eq!(all(other.path()), (Vec::new(), 0));
}

#[test]
fn pages_advance_through_the_disk_and_the_archive_together_and_read_no_copy_twice() {
    let (dir, mut events, mut messages) = (tempfile::tempdir().unwrap(), Events::new(), Vec::new());
    let (store, archive) = (local(dir.path()), LocalStore(dir.path().join("archive")));
    let first_ms = System::REAL.wall_ms() / DAY_MS * DAY_MS - DAY_MS;
    for object in 0..4 {
        let times = first_ms + 100 * object..first_ms + 100 * (object + 1);
        // These are of another source.
        crate::archive::tests::put(&archive, times.clone(), 10);
        events.accept(times.start + 50);
        messages.extend([batch(events.take()), sealing()]);
    }
    write(dir.path(), LIMITS, messages);
    for entry in seal::list(&store, "", &ALWAYS).unwrap() {
        let path = seal::path(
            HISTORY_PREFIX,
            &(entry.first_ms..=entry.last_ms),
            entry.sealed(),
            b"",
        );
        layout::put(&archive, &path, b"reading this would count as damage").unwrap();
    }
    let (mut before, mut found, mut pages) = (None, Vec::new(), 0);
    while pages == 0 || before.is_some() {
        let mut reader = Reader::local(&store, Vec::new());
        reader.archive = Some(&archive);
        let range = Range {
            times: Times::from_iter(std::iter::once(0..=first_ms + 1000)),
            before,
            with_requests: true,
            needle: Some("\"source\":\"pay\""),
            ..Range::default()
        };
        let scanned = reader.scan(
            &range,
            &System::SMALL.deadline(Duration::ZERO),
            |trace, _| {
                found.push(trace.id);
                ControlFlow::Continue(())
            },
        );
        (before, pages) = (scanned.unwrap(), pages + 1);
        assert_eq!(reader.damaged, 0);
        assert!(pages <= 16, "a page must advance by objects, not by hooks");
    }
    assert_eq!(found, [350, 250, 150, 50].map(|ms| id(first_ms + ms)));
}
