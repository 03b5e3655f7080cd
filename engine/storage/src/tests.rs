//! Tests the interface on a real disk. The example covers the loss of that disk.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};

use ankusa_intake::Class;
use ankusa_intake::memory::Fault;
use futures_lite::future::zip;

use crate::*;

fn run<F: Future<Output = Result<(), Error>> + 'static>(test: fn(PathBuf) -> F) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    on_core(move || test(path)).unwrap();
}

fn log_in(dir: &Path) -> FileLog {
    let options = FileLogOptions {
        dir: dir.join("log"),
        partitions: 1,
        sync: true,
        retention_bytes: None,
    };
    FileLog::open(options).unwrap()
}

fn options(dir: &Path) -> Options {
    Options {
        segment_bytes: 2 << 20,
        ..Options::new(dir.join("disk"))
    }
}

fn keyed(key: &'static str) -> Hook {
    Hook::new("body").with_key(key)
}

#[test]
fn unfinished_hooks_and_all_keys_survive_a_restart() {
    run(|dir| async move {
        let storage = Storage::open(options(&dir)).await?;
        let mut ids = Vec::new();
        for hook in [keyed("a"), Hook::new(""), Hook::new(""), keyed("b")] {
            ids.push(storage.commit(hook).await?.id);
        }
        storage.finish(ids[0]).await?;
        assert!(matches!(
            Storage::open(options(&dir)).await,
            Err(Error::Directory(_))
        ));
        storage.close().await?;

        let storage = Storage::open(options(&dir)).await?;
        assert_eq!(storage.unfinished(9), ids[1..]);
        assert_eq!(storage.unfinished(1), [ids[1]]);
        assert_eq!(storage.read(ids[3]).await?, keyed("b"));
        assert!(matches!(storage.read(ids[0]).await, Err(Error::Unknown(_))));
        assert!(matches!(
            storage.finish(ids[0]).await,
            Err(Error::Unknown(_))
        ));
        assert_eq!(
            storage.commit(keyed("a")).await?,
            Receipt {
                id: ids[0],
                is_retry: true
            }
        );
        storage.close().await
    });
}

#[test]
fn two_commits_with_one_key_store_one_hook() {
    run(|dir| async move {
        let storage = Storage::open(options(&dir)).await?;
        let (first, second) = zip(storage.commit(keyed("a")), storage.commit(keyed("a"))).await;
        assert_eq!(
            second?,
            Receipt {
                is_retry: true,
                ..first?
            }
        );
        assert_eq!(storage.unfinished(9).len(), 1);
        storage.close().await
    });
}

#[test]
fn the_largest_hook_is_recovered_and_a_larger_one_is_refused() {
    run(|dir| async move {
        let log = log_in(&dir);
        let sized = |key, body| {
            Hook::new(vec![7; Hook::BODY_BYTES_MAX + body])
                .with_key(vec![7; Hook::KEY_BYTES_MAX + key])
        };
        let storage = Storage::open(options(&dir).with_log(log.clone())).await?;
        for hook in [sized(1, 0), sized(0, 1)] {
            assert!(matches!(
                storage.commit(hook).await,
                Err(Error::TooLarge { .. })
            ));
        }
        let id = storage.commit(sized(0, 0)).await?.id;
        storage.close().await?;

        std::fs::remove_dir_all(dir.join("disk")).unwrap();
        let storage = Storage::open(options(&dir).with_log(log)).await?;
        assert!(storage.read(id).await? == sized(0, 0));
        storage.close().await
    });
}

#[test]
fn the_next_open_completes_a_carried_hook_and_needs_the_log() {
    run(|dir| async move {
        let log = log_in(&dir);
        let storage = Storage::open(options(&dir).with_log(log.clone())).await?;
        log.always(Some(Fault::Fail(Class::Unavailable)));
        assert!(matches!(
            storage.commit(keyed("a")).await,
            Err(Error::LogFailed)
        ));
        let carried = storage.unfinished(9);
        storage.close().await?;

        log.always(None);
        assert!(matches!(
            Storage::open(options(&dir)).await,
            Err(Error::NeedsLog)
        ));
        for recovered in [0, 1] {
            let storage = Storage::open(options(&dir).with_log(log.clone())).await?;
            assert_eq!(
                (storage.recovered(), &storage.unfinished(9)),
                (recovered, &carried)
            );
            assert!(storage.commit(keyed("a")).await?.is_retry);
            storage.close().await?;
            std::fs::remove_dir_all(dir.join("disk")).unwrap();
        }
        Ok(())
    });
}

#[test]
fn a_log_that_has_dropped_hooks_does_not_replace_a_disk() {
    run(|dir| async move {
        let log = log_in(&dir);
        let storage = Storage::open(options(&dir).with_log(log.clone())).await?;
        for key in ["a", "b"] {
            storage.commit(keyed(key)).await?;
        }
        storage.close().await?;
        std::fs::remove_dir_all(dir.join("disk")).unwrap();
        log.drop_below(0, 1).await.unwrap();
        assert!(matches!(
            Storage::open(options(&dir).with_log(log)).await,
            Err(Error::Recovery(_))
        ));
        Ok(())
    });
}

#[test]
fn closing_a_store_releases_its_log() {
    run(|dir| async move {
        for is_retry in [false, true] {
            let storage = Storage::open(options(&dir).with_log(log_in(&dir))).await?;
            assert_eq!(storage.commit(keyed("a")).await?.is_retry, is_retry);
            storage.close().await?;
        }
        Ok(())
    });
}

#[test]
fn an_empty_key_is_refused() {
    run(|dir| async move {
        let storage = Storage::open(options(&dir)).await?;
        assert!(matches!(
            storage.commit(keyed("")).await,
            Err(Error::EmptyKey)
        ));
        assert!(storage.unfinished(1).is_empty());
        storage.close().await
    });
}

#[test]
fn a_new_log_gets_the_unfinished_hooks() {
    run(|dir| async move {
        let storage = Storage::open(options(&dir).with_log(log_in(&dir))).await?;
        let id = storage.commit(keyed("a")).await?.id;
        storage.close().await?;

        let new_log = || log_in(&dir.join("other"));
        Storage::open(options(&dir).with_log(new_log()))
            .await?
            .close()
            .await?;
        std::fs::remove_dir_all(dir.join("disk")).unwrap();
        let storage = Storage::open(options(&dir).with_log(new_log())).await?;
        assert_eq!(storage.unfinished(9), [id]);
        storage.close().await
    });
}

#[test]
fn a_store_that_is_dropped_during_a_commit_completes_it_and_unlocks() {
    run(|dir| async move {
        let log = log_in(&dir);
        let storage = Storage::open(options(&dir).with_log(log.clone())).await?;
        let begun = futures_lite::future::poll_once(storage.commit(keyed("a"))).await;
        assert!(begun.is_none());
        let directory = std::rc::Rc::downgrade(&storage.directory);
        drop(storage);
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
        while directory.strong_count() > 0 {
            assert!(std::time::Instant::now() < deadline, "it is still locked");
            ankusa_ring::sleep(std::time::Duration::from_millis(5)).await;
        }
        let storage = Storage::open(options(&dir).with_log(log)).await?;
        assert!(storage.commit(keyed("a")).await?.is_retry);
        storage.close().await
    });
}

#[test]
fn a_commit_and_the_hooks_that_are_finished_with_it_share_one_group() {
    run(|dir| async move {
        let storage = Storage::open(options(&dir)).await?;
        let mut ids = Vec::new();
        for _ in 0..3 {
            ids.push(storage.commit(Hook::new("old")).await?.id);
        }
        let store = &storage.engine.store;
        let (before, applied) = (store.stats(), store.applied_lsn());
        let finish = async |at: usize| {
            storage.finish(ids[at]).await.unwrap();
            assert!(store.durable_lsn() > applied);
        };
        let all = zip(zip(finish(0), finish(1)), finish(2));
        let (_, new) = zip(all, storage.commit(Hook::new("new"))).await;
        assert_eq!(store.stats().groups, before.groups + 1);
        assert_eq!(storage.unfinished(9), [new?.id]);
        storage.close().await
    });
}
