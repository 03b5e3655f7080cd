//! RocksDB and fjall, with the settings that their documentation advises for synced writes of large values.
//!
//! Both get ascending keys, and one synced batch for each group. Each key is written once and deleted once, so RocksDB uses the
//! kind of deletion that vanishes together with its value.

use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use bytes::Bytes;
use futures_lite::future::block_on;

use super::workload::{Case, Measured, Store, measure};

/// Values of this size are kept apart from their keys, so that compactions do not copy them.
const SEPARATED_BYTES: u32 = 512;

#[derive(Default)]
struct Keys(u64);

impl Keys {
    fn take(&mut self, count: usize) -> Range<u64> {
        let first = self.0;
        self.0 += count as u64;
        first..self.0
    }
}

struct RocksDb {
    db: rocksdb::DB,
    synced: rocksdb::WriteOptions,
    keys: Keys,
}

impl Store for RocksDb {
    type Id = u64;

    async fn commit(&mut self, body: &Bytes, hooks: usize, old: Vec<u64>) -> Result<Vec<u64>> {
        let new = self.keys.take(hooks);
        let mut batch = rocksdb::WriteBatch::with_capacity_bytes(hooks * (body.len() + 64));
        (new.clone()).for_each(|key| batch.put(key.to_be_bytes(), body));
        (old.into_iter()).for_each(|key| batch.single_delete(key.to_be_bytes()));
        self.db.write_opt(batch, &self.synced)?;
        Ok(new.collect())
    }
}

pub(super) fn rocksdb(dir: &Path, case: Case) -> Result<Measured> {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_compression_type(rocksdb::DBCompressionType::None);
    // A sync of a reused log file changes no metadata of the file system.
    options.set_recycle_log_file_num(4);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(SEPARATED_BYTES.into());
    let mut synced = rocksdb::WriteOptions::default();
    synced.set_sync(true);
    let mut store = RocksDb {
        db: rocksdb::DB::open(&options, dir)?,
        synced,
        keys: Keys::default(),
    };
    block_on(measure(&mut store, dir, case))
}

struct Fjall {
    db: fjall::Database,
    hooks: fjall::Keyspace,
    keys: Keys,
}

impl Store for Fjall {
    type Id = u64;

    async fn commit(&mut self, body: &Bytes, hooks: usize, old: Vec<u64>) -> Result<Vec<u64>> {
        let new = self.keys.take(hooks);
        let body = fjall::Slice::from(&body[..]);
        let mut batch = (self.db.batch()).durability(Some(fjall::PersistMode::SyncData));
        (new.clone()).for_each(|key| batch.insert(&self.hooks, key.to_be_bytes(), body.clone()));
        (old.into_iter()).for_each(|key| batch.remove(&self.hooks, key.to_be_bytes()));
        batch.commit()?;
        Ok(new.collect())
    }
}

pub(super) fn fjall(dir: &Path, case: Case) -> Result<Measured> {
    let db = fjall::Database::builder(dir).open()?;
    let hooks = db.keyspace("hooks", || {
        let separation =
            fjall::KvSeparationOptions::default().separation_threshold(SEPARATED_BYTES);
        fjall::KeyspaceCreateOptions::default().with_kv_separation(Some(separation))
    })?;
    let mut store = Fjall {
        db,
        hooks,
        keys: Keys::default(),
    };
    block_on(measure(&mut store, dir, case))
}
