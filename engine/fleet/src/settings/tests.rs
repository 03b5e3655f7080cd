#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ankusa_recovery::backup::LocalFolder;
use ankusa_runtime::objects::Objects;
use ankusa_wal::sim::SimRng;
use serde_json::{Value, json};

use super::SettingsError;
use super::log::Remote;
use super::replica::{Proposal, Replica, Row};
use crate::keys::{self, Invalid, Keys};

/// A node that restarts before every step, so that each also tests the stored copy.
struct Node {
    rows: BTreeMap<String, Vec<u8>>,
    keys: Keys,
}

fn source(revision: u64, url: &str) -> Value {
    json!({ "revision": revision, "settings": { "url": url } })
}

impl Node {
    fn new(secrets: &[&str]) -> Node {
        Node {
            rows: BTreeMap::new(),
            keys: keys::for_test(secrets),
        }
    }

    fn with(settings: &[(&str, Value)]) -> Node {
        let mut node = Node::new(&["k"]);
        let row = |(key, value): &(&str, Value)| (key.to_string(), value.to_string().into());
        node.rows.extend(settings.iter().map(row));
        node
    }

    /// Synchronizes and commits `proposal`. `between` runs after the node has read the log.
    fn step(
        &mut self,
        store: &Path,
        proposal: &Proposal,
        between: impl FnOnce(&mut Replica),
    ) -> Result<Replica, SettingsError> {
        let remote = Remote {
            objects: Objects(Box::new(LocalFolder::new(store, "fleet"))),
            keys: &self.keys,
            node: "n",
            is_shared: true,
            may_upload: &|| true,
        };
        let mut replica = Replica::from_rows(self.rows.clone(), true);
        let mut write = |rows: Vec<Row>| {
            for (key, value) in rows {
                match value {
                    Some(value) => self.rows.insert(key, value),
                    None => self.rows.remove(&key),
                };
            }
            Ok(())
        };
        let synced = replica.sync(&remote, true, 1, &mut write);
        between(&mut replica);
        if synced.is_err() {
            replica.sync(&remote, true, 1, &mut write)?;
        }
        while !replica.propose(&remote, proposal)? {
            replica.sync(&remote, false, 1, &mut write)?;
        }
        replica.write(true, 1, &mut write).map(|()| replica)
    }

    fn sync(&mut self, store: &Path) -> Result<Replica, SettingsError> {
        self.step(store, &Proposal::default(), |_| {})
    }

    fn set(&mut self, store: &Path, key: &str, value: Option<Value>) -> Result<(), SettingsError> {
        let proposal = Proposal {
            changes: vec![(key.into(), value)],
            expected: None,
        };
        self.step(store, &proposal, |_| {}).map(drop)
    }

    fn sources(&self) -> BTreeMap<String, Value> {
        let rows = self
            .rows
            .iter()
            .filter(|(key, _)| key.starts_with("source/"));
        rows.map(|(key, row)| (key.clone(), serde_json::from_slice(row).unwrap()))
            .collect()
    }
}

fn entry(store: &Path, number: u64) -> std::path::PathBuf {
    store.join(format!("fleet/settings/{number:010}.entry"))
}

#[test]
fn nodes_converge_after_seeded_changes_lost_copies_and_an_emptied_store() {
    for seed in 0..4 {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), SimRng::new(seed));
        let store = dir.path();
        let mut nodes = [(); 3].map(|()| Node::new(&["k"]));
        let mut expected = BTreeMap::new();
        for step in 0..40 {
            let node = &mut nodes[rng.below(3) as usize];
            let key = format!("source/t/{}", rng.below(4));
            match rng.below(10) {
                0 => node.rows.clear(),
                1 => {
                    node.sync(store).unwrap();
                    let _ = fs::remove_dir_all(store.join("fleet"));
                    node.sync(store).unwrap();
                }
                2 | 3 => {
                    node.set(store, &key, None).unwrap();
                    expected.remove(&key);
                }
                _ => {
                    node.set(store, &key, Some(source(step, "u"))).unwrap();
                    expected.insert(key, source(step, "u"));
                }
            }
        }
        for node in nodes.iter_mut().chain([&mut Node::new(&["k"])]) {
            node.sync(store).unwrap();
            assert_eq!(node.sources(), expected, "seed {seed}");
        }
    }
}

#[test]
fn of_two_concurrent_changes_to_one_source_the_second_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut b) = (Node::new(&["k"]), Node::new(&["k"]));
    let create = |key: &str| Proposal {
        changes: vec![(key.into(), Some(source(1, "a")))],
        expected: Some((key.into(), None)),
    };
    let mut other = |key: &str| b.set(dir.path(), key, Some(source(1, "b"))).unwrap();
    (a.step(dir.path(), &create("source/t/x"), |_| other("source/t/y"))).unwrap();
    let lost = a.step(dir.path(), &create("source/t/z"), |_| other("source/t/z"));
    assert!(matches!(lost, Err(SettingsError::Concurrent)));
    assert_eq!(a.sources().len(), 3);
    assert_eq!(a.sources()["source/t/z"], source(1, "b"));
}

#[test]
fn an_import_adds_new_settings_and_keeps_a_conflict_until_it_is_changed() {
    let dir = tempfile::tempdir().unwrap();
    let (store, key) = (dir.path(), "source/t/x");
    let mut a = Node::with(&[(key, source(3, "a"))]);
    let mut b = Node::with(&[(key, source(1, "b")), ("source/t/y", source(1, "y"))]);
    a.sync(store).unwrap();
    for _ in 0..2 {
        assert_eq!(b.sync(store).unwrap().conflicts(), [key]);
        assert_eq!(b.sources()[key], source(1, "b"));
    }
    a.sync(store).unwrap();
    assert_eq!((a.sources().len(), &a.sources()[key]), (2, &source(3, "a")));
    a.set(store, key, Some(source(4, "c"))).unwrap();
    assert!(b.sync(store).unwrap().conflicts().is_empty());
    assert!(b.sync(store).unwrap().conflicts().is_empty());
    assert_eq!(b.sources(), a.sources());
    // A backup from before the import must follow the log.
    let mut restored = Node::with(&[(key, source(3, "a"))]);
    assert!(restored.sync(store).unwrap().conflicts().is_empty());
    assert_eq!(restored.sources(), a.sources());
}

#[test]
fn a_fork_refuses_changes_until_the_node_rejoins() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut a, mut b) = (dir.path(), Node::new(&["k"]), Node::new(&["k"]));
    a.set(store, "source/t/x", Some(source(1, "x"))).unwrap();
    a.set(store, "source/t/y", Some(source(1, "y"))).unwrap();
    fs::remove_file(entry(store, 2)).unwrap();
    b.set(store, "source/t/z", Some(source(1, "z"))).unwrap();
    let refused = a.set(store, "source/t/x", None);
    assert!(matches!(refused, Err(SettingsError::Fork(2))));
    assert_eq!(a.sources().len(), 2);
    (a.step(store, &Proposal::default(), Replica::leave)).unwrap();
    b.sync(store).unwrap();
    assert_eq!((a.sources().len(), a.sources()), (3, b.sources()));
}

#[test]
fn a_modified_or_replayed_entry_is_not_applied() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut a) = (dir.path(), Node::new(&["k"]));
    a.set(store, "source/t/x", Some(source(1, "whsec_old")))
        .unwrap();
    a.set(store, "source/t/x", Some(source(2, "new"))).unwrap();
    let first = fs::read(entry(store, 1)).unwrap();
    assert!(!String::from_utf8_lossy(&first).contains("whsec"));
    let mut modified = first.clone();
    *modified.last_mut().unwrap() ^= 1;
    for bytes in [first, modified] {
        fs::write(entry(store, 3), bytes).unwrap();
        let refused = a.sync(store).map(drop);
        assert!(matches!(
            refused,
            Err(SettingsError::Invalid(_, Invalid::Signature))
        ));
        assert_eq!(a.sources()["source/t/x"], source(2, "new"));
    }
}

#[test]
fn a_rotation_ends_with_a_snapshot_and_a_wrong_key_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut a) = (dir.path(), Node::new(&["old"]));
    a.set(store, "source/t/x", Some(source(1, "x"))).unwrap();
    let is_refused = |result| matches!(result, Err(SettingsError::Invalid(_, Invalid::UnknownKey)));
    assert!(is_refused(Node::new(&["new"]).sync(store).map(drop)));
    a.keys = keys::for_test(&["new"]);
    assert!(is_refused(a.set(store, "source/t/x", None)));
    a.keys = keys::for_test(&["new", "old"]);
    a.sync(store).unwrap();
    let mut b = Node::new(&["new"]);
    b.set(store, "source/t/y", Some(source(1, "y"))).unwrap();
    assert_eq!(b.sources().len(), 2);
    // A node that joined through a snapshot can fill an emptied store.
    fs::remove_dir_all(store.join("fleet")).unwrap();
    b.sync(store).unwrap();
    let mut c = Node::new(&["new"]);
    c.sync(store).unwrap();
    assert_eq!(c.sources(), b.sources());
}

/// `UPDATE_FIXTURES=1` writes the fixture of a new format version.
#[test]
fn a_log_of_format_1_is_read() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/settings-log-1");
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        let mut node = Node::new(&["old"]);
        node.set(&fixture, "source/t/x", Some(source(1, "x")))
            .unwrap();
        node.keys = keys::for_test(&["k", "old"]);
        node.set(&fixture, "source/t/y", Some(source(2, "y")))
            .unwrap();
    }
    let mut node = Node::new(&["k"]);
    assert_eq!(node.sync(&fixture).unwrap().number(), 2);
    let values: Vec<_> = node.sources().into_values().collect();
    assert_eq!(values, [source(1, "x"), source(2, "y")]);
}
