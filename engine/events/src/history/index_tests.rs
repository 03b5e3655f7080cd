//! Searches of a month of archived hooks through the index.

#![allow(clippy::unwrap_used)]

use std::fs;

use ankusa_recovery::backup::Folder;
use ankusa_recovery::objects::BackupStore;
use ankusa_routing::Condition;

use super::candidates::Round;
use super::content::ContentFilter;
use super::*;
use crate::archive::layout::{DAY_MS, HOUR_MS};
use crate::archive::tests::put;
use crate::index::Extractor;

/// Each request to a store starts with one of the calls that this counts.
struct Counting(LocalStore, AtomicUsize);

impl BackupStore for Counting {
    fn folder(&self, node: &str) -> Box<dyn Folder> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.folder(node)
    }

    fn nodes(&self) -> io::Result<Vec<String>> {
        self.0.nodes()
    }

    fn directories(&self) -> io::Result<Vec<String>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.directories()
    }

    fn set_aside(&self, node: &str, label: &str) -> io::Result<String> {
        self.0.set_aside(node, label)
    }

    fn describe(&self) -> String {
        self.0.describe()
    }
}

fn round(config: Arc<Config>, key: Option<String>, condition: Option<&str>) -> Round {
    Round {
        filter: Arc::new(ContentFilter {
            selection: Arc::new(ankusa_jobs::replay::job::Selection {
                condition: condition.map(String::from),
                ..Default::default()
            }),
            conditions: Arc::from_iter(condition.map(|text| Condition::compile(text).unwrap())),
            key,
            config,
            key_plans: Mutex::default(),
        }),
        stored: Arc::default(),
        purpose: search::Purpose::List,
        lists_archive: false,
        before: None,
        count: 20,
        deadline: System::REAL.deadline(Duration::from_secs(3600)),
    }
}

#[test]
fn a_missing_body_is_a_gap_only_until_it_has_expired() {
    let file = "archive: { retention_days: 7, store: { type: local, root: /unused } }";
    let round = round(
        ankusa_config::testing::for_test(file).into(),
        None,
        Some("body.a"),
    );
    for (days, is_candidate) in [(6, true), (8, false)] {
        let id = times::first_id(System::REAL.wall_ms() - days * DAY_MS);
        let found = round.examine(trace::Trace::new(id), None, None, true);
        assert_eq!(found.is_some(), is_candidate);
    }
}

/// The number of hooks with the key `ms`, and the requests that the search made.
fn find(store: &Counting, index: &Arc<Index>, ms: u64, lists_archive: bool) -> (usize, usize) {
    let round = Round {
        lists_archive,
        ..round(index.config(), Some(ms.to_string()), None)
    };
    let mut reader = Reader::archived(store);
    reader.use_indexes(vec![Arc::clone(index)]);
    store.1.store(0, Ordering::Relaxed);
    let found = round.run(&mut reader).unwrap();
    assert_eq!((found.next, found.damaged), (None, 0));
    (found.hooks.len(), store.1.load(Ordering::Relaxed))
}

#[test]
fn a_lookup_makes_few_requests_and_is_right_whatever_happens_to_the_tables() {
    let dir = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let store = Arc::new(Counting(LocalStore(dir.path().into()), AtomicUsize::new(0)));
    let (shared, config) = (
        SharedStore::new(store.clone()),
        Arc::new(ankusa_config::testing::for_test("{}")),
    );
    let index = Index::new(
        &System::REAL,
        Place::Archive,
        &shared,
        &config,
        &Arc::default(),
    );
    let first_ms = (System::REAL.wall_ms() / DAY_MS - 29) * DAY_MS;
    for at_ms in (0..60).map(|half_day| first_ms + half_day * 12 * HOUR_MS) {
        put(
            &store.0,
            at_ms..at_ms + 5,
            if at_ms == first_ms { 300_000 } else { 1 },
        );
    }
    let (old, late) = (first_ms + 2, first_ms + HOUR_MS);
    let expect = |ms, hooks, requests: std::ops::Range<usize>| {
        let found = find(&store, &index, ms, false);
        assert!(found.0 == hooks && requests.contains(&found.1), "{found:?}");
    };
    expect(old, 1, 720..2000);
    index.settle();
    expect(old, 1, 0..100);
    expect(late, 0, 0..100);

    // An erasure finds an object without a table, and from then on so does a lookup.
    let copied = first_ms + DAY_MS + HOUR_MS;
    put(&store.0, copied..copied + 1, 1);
    assert_eq!(find(&store, &index, copied, true).0, 1);
    expect(copied, 1, 0..200);

    // Any new table makes a search list its day again.
    put(&store.0, late..late + 1, 1);
    index
        .add(late, &mut Extractor::default().finish("another object"))
        .unwrap();
    expect(late, 1, 0..200);
    index.settle();
    let tables = || {
        Vec::from_iter(
            fs::read_dir(dir.path().join(".index-v1"))
                .unwrap()
                .map(|entry| entry.unwrap().path()),
        )
    };
    assert_eq!(tables().len(), 30);

    for (number, table) in tables().into_iter().enumerate() {
        let bytes = fs::read(&table).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains(&old.to_string()));
        match number % 2 {
            0 => fs::remove_file(table).unwrap(),
            _ => fs::write(table, &bytes[1..]).unwrap(),
        }
    }
    expect(old, 1, 720..2000);
    index.settle();
    expect(old, 1, 0..100);
    expect(late, 1, 0..100);

    let days = store
        .0
        .directories()
        .unwrap()
        .into_iter()
        .filter(|name| name.starts_with("date="));
    days.take(10)
        .for_each(|day| fs::remove_dir_all(dir.path().join(day)).unwrap());
    index.settle();
    assert_eq!(tables().len(), 20);
}

#[test]
fn the_index_pauses_and_says_so_while_disk_or_memory_is_short() {
    let dir = tempfile::tempdir().unwrap();
    let store = LocalStore(dir.path().into());
    let now_ms = System::REAL.wall_ms();
    put(&store, now_ms..now_ms + 1, 1);
    let config = Arc::new(ankusa_config::testing::for_test("{}"));
    let headroom = Arc::<Headroom>::default();
    let index = Index::new(
        &System::REAL,
        Place::Archive,
        &SharedStore::new(Arc::new(store)),
        &config,
        &headroom,
    );
    index.is_on_data_volume.store(true, Ordering::Relaxed);
    for (reserve, memory, cause) in [(u64::MAX, 0, "disk"), (0, 80, "memory"), (0, 79, "")] {
        headroom.set_reserve(reserve, 0);
        headroom.set_memory(memory, 100);
        index.settle();
        assert!(
            index
                .error()
                .map_or(cause.is_empty(), |error| error.contains(cause))
        );
        assert_eq!(
            index.disk_bytes() > 0 && index.error().is_none(),
            cause.is_empty()
        );
    }
}
