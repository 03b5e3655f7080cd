#![allow(clippy::unwrap_used)]

use std::fs;
use std::time::Duration;

use ankusa_recovery::objects::LocalStore;
use ankusa_runtime::system::{Deadline, System};
use ankusa_wal::{Envelope, HookId, Verification};

use super::layout::{self, ALWAYS, DAY_MS, HOUR_MS, Listing};
use super::line::{Line, Text};
use super::object::Builder;
use super::search::{Wanted, fetch, search};
use super::walk::{Next, Position, Walk};
use super::*;

/// 2027-01-01T00:00:00Z.
const MIDNIGHT: u64 = 1_798_761_600_000;

fn text(bytes: impl Into<Vec<u8>>) -> Text<'static> {
    Text(bytes.into().into())
}

pub(super) fn hook(at_ms: u64, body_bytes: usize) -> Line<'static> {
    Line {
        id: HookId((u128::from(at_ms) << 80).to_be_bytes()),
        received_at: at_ms,
        tenant: text("default"),
        source: text("app"),
        method: text("POST"),
        target: text("/webhooks/app?a=b"),
        content_type: text("text/plain"),
        dedupe_key: Some(text(at_ms.to_string())),
        verification: Verification::Flagged,
        client: "127.0.0.1:9".parse().unwrap(),
        headers: vec![(text("x-a"), text(*b"\xff")), (text("x-a"), text("é\"\t"))],
        body: text("x".repeat(body_bytes)),
    }
}

fn new_store() -> (tempfile::TempDir, LocalStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = LocalStore(dir.path().join("archive"));
    (dir, store)
}

/// Writes one hook per millisecond, and returns the object's path.
pub(crate) fn put(
    store: &LocalStore,
    times: impl Iterator<Item = u64>,
    body_bytes: usize,
) -> String {
    let mut builder = Builder::new().unwrap();
    for at_ms in times {
        builder.push(&hook(at_ms, body_bytes)).unwrap();
    }
    let (bytes, period) = builder.finish().unwrap();
    let path = layout::object_path(&period, &"n".repeat(253), &bytes);
    layout::put(store, &path, &bytes).unwrap();
    path
}

fn later() -> Deadline {
    System::REAL.deadline(Duration::from_secs(3600))
}

#[test]
fn version_1_line_is_read_and_written_unchanged() {
    let stored = r#"{"id":"00000000-0007-0000-0000-000000000000","received_at":7,"tenant":"default","source":"app","method":"POST","target":"/webhooks/app?a=b","content_type":"text/plain","dedupe_key":"7","verification":"flagged","client":"127.0.0.1:9","headers":[["x-a",{"base64":"/w=="}],["x-a","é\"\t"]],"body":"xx"}"#;
    let line: Line<'_> = serde_json::from_str(stored).unwrap();
    assert_eq!(line, hook(7, 2));
    let envelope = line.to_envelope();
    let line = Line::of(&Envelope::parse(&envelope).unwrap());
    let mut written = Vec::new();
    line.write(&mut written).unwrap();
    assert_eq!(str::from_utf8(&written).unwrap(), stored);
}

#[test]
fn a_body_is_escaped_as_serde_json_does_it_at_any_position() {
    let specials = (0..=127).map(char::from).chain("é\u{2028}😀".chars());
    for (index, special) in specials.enumerate() {
        for before in (0..140)
            .skip(index % 3)
            .step_by(3)
            .chain((special == '\\').then_some(300 << 10))
        {
            let body = format!("{}{special}\"{}", "x".repeat(before), "y".repeat(index));
            let mut line = hook(7, 0);
            line.body = Text(body.into_bytes().into());
            let mut written = Vec::new();
            line.write(&mut written).unwrap();
            let end = format!("\"body\":{}}}", serde_json::to_string(&line.body).unwrap());
            assert!(written.ends_with(end.as_bytes()), "{special:?} at {before}");
        }
    }
}

#[test]
fn search_crosses_days_and_reports_where_it_stopped() {
    let (_dir, store) = new_store();
    let old = MIDNIGHT - 30 * HOUR_MS;
    // This object has several frames, and an index larger than the first read.
    let path = put(&store, old..old + 4200, 0);
    assert!(path.starts_with("date=2026-12-30/hour=18/"), "{path}");
    put(&store, MIDNIGHT..MIDNIGHT + 2, 0);
    let last = hook(old + 4199, 0);
    assert_eq!(
        fetch(&store, last.id, &later()).unwrap().unwrap().line,
        last
    );
    assert!(
        fetch(&store, HookId([255; 16]), &later())
            .unwrap()
            .is_none()
    );

    let find = |tenant: &str, period, deadline: &Deadline| {
        let wanted = Wanted::Key {
            tenant: Some(tenant.into()),
            source: "app".into(),
            key: last.received_at.to_string(),
        };
        let found = search(&store, &wanted, &period, deadline).unwrap();
        (found.hooks.len(), found.stopped_at_ms)
    };
    assert_eq!(find("default", ALWAYS, &later()), (1, Some(old - 1)));
    assert_eq!(find("other", ALWAYS, &later()), (0, None));
    assert_eq!(find("default", 0..=old, &later()), (0, None));
    assert_eq!(
        find(
            "default",
            0..=MIDNIGHT,
            &System::REAL.deadline(Duration::ZERO)
        ),
        (0, Some(MIDNIGHT))
    );
}

#[test]
fn damaged_object_is_never_misread_or_taken_for_absence() {
    let (_dir, store) = new_store();
    let file = store.0.join(put(&store, 5..6, 10));
    let (sound, expected) = (fs::read(&file).unwrap(), hook(5, 10));
    for at in 0..sound.len() {
        let mut flipped = sound.clone();
        flipped[at] ^= 1;
        for bytes in [&flipped, &sound[..at]] {
            fs::remove_file(&file).unwrap();
            fs::write(&file, bytes).unwrap();
            match fetch(&store, expected.id, &later()) {
                Ok(found) => assert_eq!(found.unwrap().line, expected),
                Err(error) => assert!(matches!(error, ArchiveError::Damaged { .. }), "{error}"),
            }
        }
    }
    put(&store, 4..7, 10);
    assert!(fetch(&store, expected.id, &later()).unwrap().is_some());
}

#[test]
fn walk_resumes_at_every_position_and_skips_second_copies() {
    let (_dir, store) = new_store();
    put(&store, MIDNIGHT - 4..MIDNIGHT, 180_000);
    put(&store, MIDNIGHT..MIDNIGHT + 2, 1);
    put(&store, MIDNIGHT + 2..MIDNIGHT + 5, 1);
    let period = MIDNIGHT - 3..=MIDNIGHT + 3;
    let times = |restarts: bool| {
        let open =
            |position| Walk::new(System::REAL, &store, period.clone(), position, 1 << 20).unwrap();
        let (mut walk, mut times) = (open(Position::default()), Vec::new());
        loop {
            let before = walk.position.clone();
            match walk.step(&store).unwrap() {
                Next::Hook(line) => times.push(line.received_at),
                Next::Nothing => {}
                Next::End => return times,
            }
            if restarts && walk.position != before {
                walk = open(walk.position);
            }
        }
    };
    let expected: Vec<u64> = period.clone().collect();
    assert_eq!(times(true), expected);
    put(&store, MIDNIGHT + 1..MIDNIGHT + 3, 1);
    assert_eq!(times(false), expected);
}

/// The times of the hooks that a walk returns from a position, and its position after the first `count`.
fn walked(store: &LocalStore, position: Position, count: usize) -> (Vec<u64>, Position) {
    let mut walk = Walk::new(System::REAL, store, ALWAYS, position, 300_000).unwrap();
    let mut times = Vec::new();
    while times.len() < count {
        match walk.step(store).unwrap() {
            Next::Hook(line) => times.push(line.received_at - MIDNIGHT),
            Next::Nothing => {}
            Next::End => break,
        }
    }
    (times, walk.position)
}

#[test]
fn overlapping_and_unsorted_objects_are_merged_from_every_position() {
    let (_dir, store) = new_store();
    for first in 0..3 {
        put(
            &store,
            (0..8).rev().map(|n| MIDNIGHT + first + 3 * n),
            100_000,
        );
    }
    put(&store, MIDNIGHT + 24..MIDNIGHT + 30, 10);
    for count in 0..=30 {
        let (mut times, position) = walked(&store, Position::default(), count);
        times.extend(walked(&store, position, usize::MAX).0);
        assert_eq!(times, Vec::from_iter(0..30));
    }
}

#[test]
fn a_position_of_objects_and_lines_alone_skips_no_hook() {
    let (_dir, store) = new_store();
    let even = put(&store, (MIDNIGHT..MIDNIGHT + 10).step_by(2), 200_000);
    put(&store, (MIDNIGHT + 1..MIDNIGHT + 10).step_by(2), 10);
    put(&store, MIDNIGHT + 10..MIDNIGHT + 13, 10);
    let read = |cursor| serde_json::from_value(cursor).unwrap();

    // Release 0.13.0 has sent four lines of the first object.
    let old = serde_json::json!({ "hour": MIDNIGHT / HOUR_MS, "object": even, "line": 4 });
    let (first, position) = walked(&store, read(old), 2);
    let rest = walked(&store, position, usize::MAX).0;
    assert_eq!([first, rest].concat(), [1, 3, 5, 7, 8, 9, 10, 11, 12]);

    // It reads a position without `last`.
    let mut new = serde_json::json!(walked(&store, Position::default(), 11).1);
    new.as_object_mut().unwrap().remove("last");
    assert_eq!(walked(&store, read(new), usize::MAX).0, [10, 11, 12]);
}

#[test]
fn writers_with_the_same_name_and_period_keep_both_objects() {
    let (_dir, store) = new_store();
    assert_ne!(put(&store, 1..3, 1), put(&store, 1..3, 2));
    assert_eq!(
        Listing::of(&store, 0).unwrap().objects("", &ALWAYS).len(),
        2
    );
}

#[test]
fn an_erased_hook_is_neither_found_nor_replayed() {
    let (_dir, store) = new_store();
    put(&store, MIDNIGHT..MIDNIGHT + 3, 1);
    let mut walk = Walk::new(System::REAL, &store, ALWAYS, Position::default(), 1 << 20).unwrap();
    let mut next = |erasures| loop {
        walk.note_erasures(&store, erasures).unwrap();
        match walk.step(&store).unwrap() {
            Next::Hook(line) => return Some(line.received_at),
            Next::Nothing => {}
            Next::End => return None,
        }
    };
    assert_eq!(next(0), Some(MIDNIGHT));
    let id = hook(MIDNIGHT + 1, 1).id;
    erase::mark(&store, &[id]).unwrap();
    assert_eq!((next(1), next(1)), (Some(MIDNIGHT + 2), None));
    assert!(fetch(&store, id, &later()).unwrap().is_none());
    let mut visited = 0;
    batch::visit(&store, None, &[id], &later(), |_| visited += 1).unwrap();
    assert_eq!(visited, 0);
}

#[test]
fn retention_deletes_old_objects_of_this_node_and_keeps_markers_that_are_needed() {
    let (_dir, store) = new_store();
    let old = MIDNIGHT - 2 * DAY_MS;
    let (own, recent) = (
        put(&store, old..old + 1, 1),
        put(&store, MIDNIGHT..MIDNIGHT + 1, 1),
    );
    let node = "n".repeat(253);
    let others = layout::object_path(&(old..=old), &format!("other-{}", &node[..58]), b"x");
    let history = layout::prefixed_path(
        layout::HISTORY_PREFIX,
        &(old..=old),
        &format!("{old}-{node:.64}"),
        b"x",
    );
    for path in [&others, &history] {
        layout::put(&store, path, b"x").unwrap();
    }
    let id = hook(old, 1).id;
    erase::mark(&store, &[id]).unwrap();
    let marker = layout::marker_path(id);
    let left =
        || [&own, &history, &others, &marker, &recent].map(|path| store.0.join(path).exists());

    assert_eq!(
        retention::expire(&System::REAL, &store, 1, 0..old / HOUR_MS, None).unwrap(),
        0
    );
    assert_eq!(
        retention::expire(&System::REAL, &store, 1, 0..MIDNIGHT / HOUR_MS, Some(&node)).unwrap(),
        2
    );
    assert_eq!(left(), [false, false, true, true, true]);
    retention::expire(&System::REAL, &store, 1, 0..MIDNIGHT / HOUR_MS, None).unwrap();
    assert_eq!(left(), [false, false, false, false, true]);
    assert!(!store.0.join("date=2026-12-30").exists());
}

#[test]
fn a_replay_reads_the_other_hooks_while_two_nodes_rewrite_their_object() {
    let (dir, store) = new_store();
    let path = put(&store, MIDNIGHT..MIDNIGHT + 30, 100_000);
    let file = dir.path().join("archive").join(path);
    let list = || Listing::of(&store, MIDNIGHT / HOUR_MS).unwrap();
    let rewrite = |listing: &Listing, node| {
        let entry = listing.objects("", &ALWAYS).remove(0);
        erase::rewrite(&store, entry, &listing.erased(), |_| false, node).unwrap()
            == erase::Rewrite::Done
    };
    let mut walk = Walk::new(System::REAL, &store, ALWAYS, Position::default(), 1 << 20).unwrap();
    while !matches!(walk.step(&store).unwrap(), Next::Hook(_)) {}

    // The first node's write is the last, and lacks the second node's erasure.
    let [first, second] = [10, 25].map(|n| hook(MIDNIGHT + n, 0).id);
    let original = fs::read(&file).unwrap();
    erase::mark(&store, &[first]).unwrap();
    let outdated = list();
    erase::mark(&store, &[second]).unwrap();
    assert!(rewrite(&list(), "b"));
    fs::write(&file, &original).unwrap();
    assert!(rewrite(&outdated, "a"));
    assert!(rewrite(&list(), "a"));
    assert!(!rewrite(&list(), "a"));

    let text = zstd::decode_all(&fs::read(&file).unwrap()[..]).unwrap();
    let blank_keys = memchr::memmem::find_iter(&text, r#""dedupe_key":"""#);
    assert_eq!(blank_keys.count(), 2);
    walk.note_erasures(&store, 1).unwrap();
    for n in (1..30).filter(|n| ![10, 25].contains(n)) {
        let next = std::iter::repeat_with(|| walk.step(&store).unwrap())
            .find(|next| !matches!(next, Next::Nothing));
        assert!(matches!(next, Some(Next::Hook(line)) if *line == hook(MIDNIGHT + n, 100_000)));
    }
}
