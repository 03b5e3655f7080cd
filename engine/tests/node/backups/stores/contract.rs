//! What the node expects of every store.

use std::io::ErrorKind;
use std::sync::Barrier;

use ankusa_bucket::{S3Store, Traffic};
use ankusa_recovery::backup::Folder;
use ankusa_recovery::backup::folder::{Condition, read_small};
use ankusa_recovery::objects::{BackupStore, LocalStore};

use super::*;
use crate::backups::minio::Minio;
use crate::backups::with_minio::put;

fn check(store: &dyn BackupStore) {
    assert_eq!(store.directories().unwrap(), [""; 0]);
    let folder = store.folder("n");
    folder.make_dir("").unwrap();
    folder.make_dir("a=b").unwrap();
    check_ranges(&*folder);
    check_listings(store, &*folder);
    if folder.as_bucket().is_some() {
        check_conditions(store);
    }
    folder.rename("a=b/00", "moved").unwrap();
    folder.remove("a=b/01").unwrap();
    for gone in ["a=b/00", "a=b/01"] {
        assert_eq!(
            read_small(&*folder, gone, 9).unwrap_err().kind(),
            ErrorKind::NotFound
        );
        assert!(
            folder
                .remove(gone)
                .err()
                .is_none_or(|error| error.kind() == ErrorKind::NotFound)
        );
    }
    assert_eq!(store.directories().unwrap(), ["n"]);
    store.set_aside("n", "1").unwrap();
    assert_eq!(folder.list("a=b").unwrap(), []);
    assert_eq!(
        read_small(&*store.folder("set-aside=1/n"), "moved", 9).unwrap(),
        b"x"
    );
}

fn check_listings(store: &dyn BackupStore, folder: &dyn Folder) {
    let files = Vec::from_iter((0..25).map(|number| (format!("{number:02}"), 1)));
    files
        .iter()
        .for_each(|(name, _)| put(folder, &format!("a=b/{name}"), b"x"));
    put(folder, "a=b-sibling", b"x");
    for (listed, first) in [
        (folder.list("a=b"), 0),
        (store.list_after("n/a=b", "03"), 4),
        (store.list_after("n/a=b", "035"), 4),
        (store.list_after("n/a=b", "24"), 25),
        (folder.list("absent"), 25),
    ] {
        let mut listed = listed.unwrap();
        listed.sort();
        assert_eq!(listed, files[first..]);
    }
}

fn check_conditions(store: &dyn BackupStore) {
    store
        .folder("n")
        .as_bucket()
        .unwrap()
        .check_conditional_writes()
        .unwrap();
    let all_have_read = Barrier::new(4);
    let accept = |_: &[u8]| {
        all_have_read.wait();
        true
    };
    // The first four create the object, and the others replace it.
    let race = |writer: u8| {
        let condition = if writer < 4 {
            Condition::Absent
        } else {
            Condition::Matches(&accept)
        };
        store
            .folder("n")
            .as_bucket()
            .unwrap()
            .put_if("owner", &[writer], condition)
            .unwrap()
    };
    for writers in [[0, 1, 2, 3], [4, 5, 6, 7]] {
        let won = std::thread::scope(|scope| {
            writers
                .map(|writer| scope.spawn(move || race(writer)))
                .map(|thread| thread.join().unwrap())
        });
        let winner = read_small(&*store.folder("n"), "owner", 1).unwrap()[0];
        assert!(writers.contains(&winner));
        assert_eq!(won, writers.map(|writer| writer == winner));
    }
}

fn check_ranges(folder: &dyn Folder) {
    let pattern = (0..251).collect::<Vec<u8>>().repeat(70_000);
    for size in [0, 1, 8 << 20, (16 << 20) + 1] {
        put(folder, "object", &pattern[..size]);
        assert!(
            read_small(folder, "object", size).unwrap() == pattern[..size],
            "{size}"
        );
        let mut file = folder.open("object").unwrap();
        let mut out = [0; 100];
        for pos in [
            size / 2,
            size / 2 + 100,
            0,
            size + 5,
            size.saturating_sub(7),
        ] {
            let count = file.read_at(pos as u64, &mut out).unwrap();
            assert_eq!(out[..count], pattern[pos.min(size)..size.min(pos + 100)]);
        }
    }
}

fn check_url(url: &str, variables: Variables) {
    let variable = |name: &str| {
        variables
            .iter()
            .find(|(own, _)| *own == name)
            .map(|(_, value)| value.clone())
    };
    check(&S3Store::open_url(url, &variable, Traffic::Background).unwrap());
}

#[test]
fn directory() {
    check(&LocalStore(
        tempfile::tempdir().unwrap().path().join("store"),
    ));
}

#[test]
fn google_cloud_storage() {
    check_url("gs://hooks/a/b", gcs::variables(gcs::start(), gcs::ACCOUNT));
}

#[test]
#[ignore = "needs drills/servers/azurite/install"]
fn with_azurite() {
    check_url(ankusa_harness::azurite::URL, azurite().variables());
}

#[test]
#[ignore = "needs minio"]
fn with_minio() {
    check(&Minio::start().store("one"));
}
