//! Commits hooks to a disk and to a log, loses the disk, and recovers every hook that was acknowledged.
//!
//! Run `cargo run -p ankusa-storage --example lose_a_disk`. It uses a temporary directory.

#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ankusa_intake::Class;
use ankusa_intake::memory::Fault;
use ankusa_storage::{Error, FileLog, FileLogOptions, Hook, HookId, Options, Storage, on_core};
use futures_lite::future::try_zip;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // In production this is a replicated topic. Here it is a file, which outlives the "disk" beside it.
    let log = FileLog::open(FileLogOptions {
        dir: dir.path().join("log"),
        partitions: 1,
        sync: true,
        retention_bytes: None,
    })?;
    let disk = dir.path().join("disk");

    // Each host is one core: a thread with its own io_uring, which shares nothing with the other.
    let (first_disk, first_log) = (disk.clone(), log.clone());
    let acknowledged = on_core(move || async move { first_host(&first_disk, first_log).await })?;

    std::fs::remove_dir_all(&disk)?;
    println!("the disk is gone");

    on_core(move || async move { replacement(&disk, log, acknowledged).await })
}

fn payment(number: u32) -> Hook {
    Hook::new(format!(r#"{{"payment":{number}}}"#)).with_key(format!("evt_{number}"))
}

/// Returns the hooks whose senders were told that they are safe.
async fn first_host(disk: &Path, log: FileLog) -> Result<BTreeMap<HookId, Hook>> {
    let storage = Storage::open(Options::new(disk).with_log(log.clone())).await?;

    // A commit has two halves, which run side by side: a synced write, and a publish to the log.
    // Hooks that wait together form one group, and share its sync.
    let (one, two) = try_zip(storage.commit(payment(1)), storage.commit(payment(2))).await?;
    println!("committed {} and {}", one.id, two.id);

    // The sender has missed our answer, and tries again. The key is known, so nothing is written.
    let retry = storage.commit(payment(1)).await?;
    assert!(retry.is_retry && retry.id == one.id);
    println!("recognized a retry of {}", retry.id);

    // The log fails. The hook is on the disk, but one copy is not enough for an acknowledgement.
    log.always(Some(Fault::Fail(Class::Unavailable)));
    let half = storage.commit(payment(3)).await;
    assert!(matches!(half, Err(Error::LogFailed)));

    // The engine cannot take the hook back, because a publish that has failed may still have arrived.
    // It carries the hook instead: it keeps the key, and repeats the missing half. Until that succeeds,
    // a retry is neither stored nor acknowledged.
    let Err(Error::Pending(carried)) = storage.commit(payment(3)).await else {
        return Err("a hook with one copy must keep its key".into());
    };
    println!("carrying {carried}, which lacks its copy in the log");

    log.always(None);
    let three = loop {
        match storage.commit(payment(3)).await {
            Err(Error::Pending(_)) => ankusa_ring::sleep(Duration::from_millis(20)).await,
            result => break result?,
        }
    };
    assert!(three.is_retry && three.id == carried);
    println!("completed {carried}; its sender's retry is now acknowledged");

    // This host ends without waiting for `close`. The acknowledged hooks do not depend on it.
    Ok(BTreeMap::from([
        (one.id, payment(1)),
        (two.id, payment(2)),
        (three.id, payment(3)),
    ]))
}

async fn replacement(
    disk: &Path,
    log: FileLog,
    acknowledged: BTreeMap<HookId, Hook>,
) -> Result<()> {
    // The directory is empty, so opening it replays the log.
    let storage = Storage::open(Options::new(disk).with_log(log)).await?;
    println!("recovered {} hooks from the log", storage.recovered());

    // Every hook is back under its own ID. It stays in the store until its consumer has finished with it.
    let mut consumed = BTreeMap::new();
    for id in storage.unfinished(100) {
        consumed.insert(id, storage.read(id).await?);
        storage.finish(id).await?;
    }
    assert_eq!(consumed, acknowledged);
    assert_eq!(storage.unfinished(100), []);

    // The keys are back too, and they outlive their hooks.
    assert!(storage.commit(payment(2)).await?.is_retry);
    println!("every acknowledged hook was consumed, and a late retry is still recognized");
    Ok(storage.close().await?)
}

#[test]
fn every_acknowledged_hook_survives_the_loss_of_the_disk() -> Result<()> {
    main()
}
