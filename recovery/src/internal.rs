//! Items for the other crates of this workspace. They are not offered to other programs and can
//! change in any release.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ankusa_intake::Verified;
use ankusa_wal::{BackupSource, Disk, Host, Record, State, StoreConfig};

pub use crate::apply::routes::SinkFilter;
pub use crate::backup::shard_copy::{CopiedFile, CopiedShard, ShardCopy, ShardFile};
use crate::backup::{Prefix, Run, SendError, SigningKey};
pub use crate::objects::bucket::is_in_cold_storage;
use crate::objects::{S3Settings, S3Store};
pub use crate::restore::files::{check_file, sync_unpacked, unpack_file};
use crate::restore::{self, RestoreError, Trail};

/// The names that a listing must include. The default is all.
#[derive(Clone, Copy, Debug, Default)]
pub struct NameRange<'a> {
    /// Only names that sort after this one.
    pub after: Option<&'a str>,
    /// Only names up to this one.
    pub through: Option<&'a str>,
    /// The size of the first page, if few names are expected.
    pub first_page: Option<usize>,
}

/// The result of listing a [`NameRange`].
pub struct ListedRange {
    /// Names and sizes, in any order.
    pub files: Vec<(String, u64)>,
    /// Names may be missing that sort after all of `files`.
    pub has_more: bool,
}

/// How objects are uploaded to a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3WriteOptions {
    /// Whether uploads carry a SHA-256 checksum. `None`: only to Amazon S3.
    pub checksum: Option<bool>,
    /// The KMS key for server-side encryption. It must be a valid header value.
    pub kms_key_id: Option<String>,
}

/// What a client of a bucket is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// No provider waits for the requests.
    Background,
    /// A read or a create that makes no progress is sent again after about a second.
    IntakeLog,
}

/// Looks up an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Like [`S3Store::open`], with options for uploads.
pub fn open_s3(
    settings: &S3Settings<'_>,
    writes: &S3WriteOptions,
    traffic: Traffic,
) -> io::Result<S3Store> {
    open_s3_with(settings, writes, &|name| std::env::var(name).ok(), traffic)
}

/// Like [`open_s3`], with the values of the `AWS_` variables from `variables`.
pub fn open_s3_with(
    settings: &S3Settings<'_>,
    writes: &S3WriteOptions,
    variables: Variables<'_>,
    traffic: Traffic,
) -> io::Result<S3Store> {
    S3Store::open_with(settings, writes, variables, traffic)
}

/// Opens `gs://BUCKET/PREFIX` or `az://CONTAINER@ACCOUNT/PREFIX`. Sends no request.
pub fn open_url(url: &str, variables: Variables<'_>, traffic: Traffic) -> io::Result<S3Store> {
    S3Store::open_url(url, variables, traffic)
}

/// Like [`restore::stamp_with`], and also writes the records that `amend` returns for the restored
/// state.
pub async fn stamp_and_amend<D: Disk>(
    disk: D,
    host: Rc<dyn Host>,
    config: StoreConfig,
    incarnation: u32,
    trail: Trail,
    amend: fn(&State) -> Vec<Record>,
) -> Result<(), RestoreError> {
    restore::stamp_and_amend(disk, host, config, incarnation, trail, amend).await
}

/// The part of [`Run::shard`] before the copy. Sends no request.
pub fn plan_shard(run: &mut Run<'_>, source: &BackupSource) -> Result<ShardCopy, SendError> {
    run.plan_shard(source)
}

/// The part of [`Run::shard`] after the copy.
pub fn add_shard(
    run: &mut Run<'_>,
    copied: Result<CopiedShard, SendError>,
) -> Result<(), SendError> {
    run.add_shard(copied)
}

/// Copies the segments and dedupe files of the shards that `add_shards` adds, so that the next backup
/// has little left to read and write. Writes no manifest, so no backup expires.
pub fn copy_ahead<E: From<SendError>>(
    prefix: &mut Prefix,
    now_ms: u64,
    add_shards: impl FnOnce(&mut Run<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut run = prefix.begin(now_ms)?;
    run.is_ahead = true;
    add_shards(&mut run)?;
    Ok(run.end_ahead()?)
}

/// Once another thread sets `flag`, a running deletion of expired backups ends, and no other begins.
pub fn defer_pruning_when(prefix: &mut Prefix, flag: Arc<AtomicBool>) {
    prefix.defers_pruning = flag;
}

/// Sets `flag` before this process takes the prefix from another one with the same store and incarnation.
pub fn report_own_incarnation(prefix: &mut Prefix, flag: Arc<AtomicBool>) {
    prefix.follows_own_incarnation = flag;
}

/// Whether the last complete backup has deleted all expired ones, with their objects.
pub fn is_pruned(prefix: &Prefix) -> bool {
    prefix.is_pruned
}

/// A key that signs with the first of `keys` and verifies with all. `None` if there are none.
pub fn signing_keys<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> Option<SigningKey> {
    let first = SigningKey::new(keys.next()?);
    Some(keys.fold(first, SigningKey::accept))
}

/// The store's partition, unless the topic lacks it. Partitions are never removed, so such a topic is
/// another one than the store used, and the partition must be chosen again.
pub fn existing_partition(stored: Option<u32>, topic: &Verified) -> Option<u32> {
    stored.filter(|partition| topic.partitions == 0 || *partition < topic.partitions)
}

/// Why a record of the intake log is not a hook that this release can read.
pub fn why_unreadable(record: &ankusa_intake::Replayed) -> Option<&'static str> {
    crate::apply::rejected(record).map(|(_, what)| what)
}

/// Whether a shard has the hook of a readable record, or has finished it. `damaged` holds the sorted
/// seqs of the live hooks that cannot be read.
pub fn is_in_state(
    state: &State,
    record: &ankusa_intake::Replayed,
    damaged: &[ankusa_wal::Seq],
) -> bool {
    crate::apply::is_present(state, record, damaged)
}
