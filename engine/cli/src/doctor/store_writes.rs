//! Writes, reads and deletes a test object in each backup store and in the archive.
//!
//! The test objects have names that a node never uses, so a running node is not affected.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use ankusa_backup::{Role, Store};
use ankusa_bucket::Traffic;
use ankusa_config::Config;
use ankusa_cores::log::VERSIONING_ADVICE;
use ankusa_recovery::backup::folder::{Bucket, Condition, read_small};
use ankusa_recovery::backup::{Folder, LocalFolder, hex};
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::objects::hard_link;
use ankusa_runtime::system::System;

use super::Check;

const WRITE_TIME: &str = "backup.store latency";
const CONTENT: &[u8] = b"Written by ankusa doctor.\n";

/// A step of the test and its error.
#[derive(Debug, thiserror::Error)]
#[error("cannot {0}: {1}")]
struct Failed(&'static str, io::Error);

fn step<T>(what: &'static str, result: io::Result<T>) -> Result<T, Failed> {
    result.map_err(|error| Failed(what, error))
}

pub(super) fn primary(config: &Config) -> Vec<Check> {
    backup(config, Role::Primary)
}

pub(super) fn secondary(config: &Config) -> Vec<Check> {
    backup(config, Role::Secondary)
}

fn backup(config: &Config, role: Role) -> Vec<Check> {
    // The check of the backups reports a store that cannot be opened.
    let open = || Store::open(&System::REAL, config, role);
    let Some(Ok(store)) = config.backup.enabled.then(open) else {
        return Vec::new();
    };
    let node = config.store_prefix();
    let has_log = role == Role::Primary && config.has_bucket_log();
    if let Some(identity) = config.store_identity(role.key()) {
        let needs_links = has_log || (role == Role::Primary && config.sharing.is_shared);
        return vec![report(
            role.key(),
            &*store.objects,
            directory(&identity.root.join(node), needs_links),
        )];
    }
    // A policy may limit the credentials to the node's prefix.
    let dir = format!("{node}/{}", unique_name());
    let folder = store.objects.folder(&dir);
    let result = backup_bucket(&*store.objects, &dir, has_log);
    let mut checks = Vec::new();
    if let Some(intake) = config.intake.as_ref().filter(|_| has_log && result.is_ok()) {
        checks.push(match write_time(&*folder) {
            Ok(time) => judge_write_time(time, intake.publish_timeout_ms),
            Err(error) => Check::failed(WRITE_TIME, error),
        });
    }
    if store.objects.keeps_versions() {
        checks.push(Check::warning(
            &format!("{} versioning", role.key()),
            format!("the bucket {VERSIONING_ADVICE}"),
        ));
    }
    checks.insert(0, report(role.key(), &*store.objects, result));
    checks
}

/// The median time of three small writes.
fn write_time(folder: &dyn Folder) -> io::Result<Duration> {
    let mut times = Vec::new();
    for name in ["time-1", "time-2", "time-3"] {
        let began = Instant::now();
        let mut file = folder.create(name)?;
        file.write(CONTENT)?;
        file.sync()?;
        times.push(began.elapsed());
        folder.remove(name)?;
    }
    times.sort();
    Ok(times[1])
}

/// A hook can wait for two writes, and some writes take three times as long as most.
fn judge_write_time(time: Duration, timeout_ms: u64) -> Check {
    let found = format!(
        "a write takes {} ms, and intake.publish_timeout_ms is {timeout_ms}",
        time.as_millis()
    );
    match time * 6 > Duration::from_millis(timeout_ms) {
        true => Check::warning(
            WRITE_TIME,
            format!("{found}, so some hooks will get 503. Raise it, or use a closer bucket"),
        ),
        false => Check::ok(WRITE_TIME, found),
    }
}

pub(super) fn archive(config: &Config) -> Vec<Check> {
    const KEY: &str = "archive.store";
    let open = || config.open_store(KEY, Traffic::Background);
    // A disabled archive may be read-only.
    let Some(Ok(store)) = config.archive.enabled.then(open) else {
        return Vec::new();
    };
    let result = match config.store_identity(KEY) {
        Some(identity) => directory(&identity.root, false),
        None => archive_bucket(&*store.folder(""), &config.store_prefix()),
    };
    vec![report(KEY, &*store, result)]
}

fn report(key: &str, store: &dyn BackupStore, result: Result<String, Failed>) -> Check {
    let (name, place) = (format!("{key} writes"), store.describe());
    match result {
        Ok(detail) => Check::ok(&name, format!("{place} {detail}")),
        Err(error) => Check::failed(&name, format!("{place}: {error}")),
    }
}

fn unique_name() -> String {
    let mut random = [0; 8];
    let _ = aws_lc_rs::rand::fill(&mut random);
    format!(".doctor-{}", hex(&random))
}

fn write_and_read(folder: &dyn Folder, name: &str) -> Result<(), Failed> {
    let written = folder.create(name).and_then(|mut file| {
        file.write(CONTENT)?;
        file.sync()
    });
    step("write", written)?;
    match step("read the test object", read_small(folder, name, 1024))? {
        bytes if bytes == CONTENT => Ok(()),
        _ => Err(Failed(
            "read the test object",
            io::Error::other("its content differs"),
        )),
    }
}

/// Creates no directory: one that root made would lock the node out, and could hide a missing mount.
fn directory(path: &Path, needs_links: bool) -> Result<String, Failed> {
    let path = step("find the directory", std::path::absolute(path))?;
    let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(&path);
    let (folder, name) = (LocalFolder::new(existing, ""), unique_name());
    let mut written = write_and_read(&folder, &name);
    if written.is_ok() && needs_links {
        let link = unique_name();
        let linked = hard_link(&existing.join(&name), &existing.join(&link));
        written = step(
            "link the test file",
            linked.and_then(|()| folder.remove(&link)),
        );
    }
    let removed = step("delete the test file", folder.remove(&name));
    written.and(removed)?;
    Ok(match existing == path {
        true => "accepts writes".into(),
        false => format!("is not in use yet; {} accepts writes", existing.display()),
    })
}

/// `dir` is used by this test alone.
fn backup_bucket(store: &dyn BackupStore, dir: &str, has_log: bool) -> Result<String, Failed> {
    let folder = &*store.folder(dir);
    write_and_read(folder, "object")?;
    let listed = if has_log {
        list_from_offset(store, dir)
    } else {
        Ok(())
    };
    let conditional = folder.as_bucket().map_or(Ok(()), conditional_writes);
    let removed = folder
        .list("")
        .and_then(|objects| objects.iter().try_for_each(|(name, _)| folder.remove(name)));
    step("write conditionally", conditional)?;
    step("list from an offset", listed)?;
    step("delete the test objects", removed)?;
    Ok("accepts writes, conditional writes and deletes".into())
}

/// The intake log lists from a name that need not exist. A store may ignore the offset, but must omit nothing after it.
fn list_from_offset(store: &dyn BackupStore, dir: &str) -> io::Result<()> {
    match store
        .list_after(dir, "a")?
        .iter()
        .any(|(name, _)| name == "object")
    {
        true => Ok(()),
        false => Err(io::Error::other(
            "the listing omits later objects, so the node could not read its intake log. Use another store",
        )),
    }
}

fn conditional_writes(bucket: &dyn Bucket) -> io::Result<()> {
    bucket.check_conditional_writes()?;
    match bucket.put_if("object", b"Replaced.\n", Condition::Matches(&|_| true))? {
        true => Ok(()),
        false => Err(io::Error::other("the store rejects an If-Match that holds")),
    }
}

/// The archive needs no permission to delete. The name is fixed, so at most one object per node stays.
fn archive_bucket(folder: &dyn Folder, node: &str) -> Result<String, Failed> {
    let name = format!(".doctor-{node}");
    write_and_read(folder, &name)?;
    Ok(match folder.remove(&name) {
        Ok(()) => "accepts writes".into(),
        Err(_) => format!("accepts writes; the test object {name} could not be deleted"),
    })
}
