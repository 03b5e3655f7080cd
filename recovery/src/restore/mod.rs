//! Restores a store from a backup into an empty data directory.
//!
//! The signature is checked before anything is written, and every hash while its object is written.
//! The directory becomes a store only when all of it is durable
//! ([`ankusa_wal::data_dir::Restoring`]), so a restore can be killed at any point and repeated. A
//! restored store gets a new incarnation and is marked as restored.
//!
//! The functions block, except [`stamp`], which runs on the executor of the disk that it is given.

mod download;
mod files;
pub mod search;

pub use download::{Download, ForEachFile};

use std::io;
use std::rc::Rc;

use ankusa_wal::data_dir::{HomeError, StoreFacts, StoreOrigin};
use ankusa_wal::{
    CloseError, Disk, Host, Incarnation, OpenError, Record, ShardId, State, Store, StoreConfig,
    TrailRow, mutations,
};
use thiserror::Error;

use crate::backup::catalog::{self, CatalogError};
use crate::backup::folder::Folder;
use crate::backup::manifest::{Manifest, SigningKey};
use crate::backup::owner;

/// Why a restore failed. Startup refuses a partly restored directory, and the next restore clears
/// it.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] CatalogError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// The backup has a format that needs a newer release.
    #[error(
        "newer_format: backup {number} holds format {got}; {known} is the newest that this release supports. Upgrade ankusa"
    )]
    Newer {
        /// The number of the backup.
        number: u64,
        /// The backup's format version.
        got: u32,
        /// The newest format version that this release supports.
        known: u32,
    },
    /// A restored shard cannot be opened.
    #[error("cannot open shard {shard} of the backup: {source}")]
    Open {
        /// The shard that failed to open.
        shard: ShardId,
        /// The error from opening it.
        source: Box<OpenError>,
    },
    /// The new incarnation could not be written to a shard.
    #[error("cannot record the new incarnation in shard {shard}: {why}")]
    Stamp {
        /// The shard that was being written.
        shard: ShardId,
        /// The cause of the failure.
        why: String,
    },
    /// An I/O operation on the data directory failed.
    #[error("{doing} {path}: {source}")]
    Io {
        /// The operation, such as `writing`.
        doing: &'static str,
        /// The affected file or directory.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
}

/// A backup selected for a restore, and the metadata of the resulting store.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The backup's verified manifest.
    pub manifest: Manifest,
    /// `store.json` of the restored store.
    pub facts: StoreFacts,
}

/// Checks the manifest of a backup without reading its objects. [`Download::unpack`] verifies those.
pub fn prepare(
    folder: &dyn Folder,
    key: &SigningKey,
    node: &str,
    number: u64,
) -> Result<Plan, RestoreError> {
    plan_for(folder, key, node, catalog::read(folder, key, number)?)
}

fn plan_for(
    folder: &dyn Folder,
    key: &SigningKey,
    node: &str,
    manifest: Manifest,
) -> Result<Plan, RestoreError> {
    if manifest.node != node {
        return Err(RestoreError::Backup(CatalogError::Foreign {
            number: manifest.number,
            theirs: manifest.node,
            ours: node.into(),
        }));
    }
    for (got, known) in [
        (manifest.store.format, ankusa_wal::data_dir::STORE_FORMAT),
        (manifest.wal_format, ankusa_wal::format::FORMAT_VERSION),
    ] {
        if got > known {
            let number = manifest.number;
            return Err(RestoreError::Newer { number, got, known });
        }
    }
    let facts = StoreFacts {
        incarnation: next_incarnation(folder, key, &manifest)?,
        origin: StoreOrigin::Restored,
        backed_up_to: Some(folder.describe()),
        ..manifest.store.clone()
    };
    Ok(Plan { manifest, facts })
}

/// An incarnation above every one that the prefix records for this store.
fn next_incarnation(
    folder: &dyn Folder,
    key: &SigningKey,
    manifest: &Manifest,
) -> Result<u32, RestoreError> {
    let mut highest = manifest.store.incarnation;
    for listed in catalog::list(folder, key)? {
        if let Ok(other) = listed.manifest
            && other.store.uuid == manifest.store.uuid
        {
            highest = highest.max(other.store.incarnation);
        }
    }
    if let Ok(Some(owner)) = owner::read(folder)
        && owner.store == manifest.store.uuid
    {
        highest = highest.max(owner.incarnation);
    }
    Ok(highest.saturating_add(1))
}

/// The JSON records that announce a restore.
#[derive(Debug, Default)]
pub struct Trail {
    /// The lifecycle event.
    pub event: Option<Box<[u8]>>,
    /// The audit record.
    pub audit: Option<Box<[u8]>>,
}

/// Durably records the new incarnation in an unpacked shard, with its lifecycle event and audit record, and closes the
/// shard with a checkpoint. Also writes the records that `amend` returns for the restored state. A later replay raises
/// the incarnation's first seq.
pub async fn stamp<D: Disk>(
    disk: D,
    host: Rc<dyn Host>,
    config: StoreConfig,
    incarnation: u32,
    Trail { event, audit }: Trail,
    amend: fn(&State) -> Vec<Record>,
) -> Result<(), RestoreError> {
    let shard = config.shard;
    let at_ms = host.wall_ms();
    let opened = Store::open(disk, host, config).await;
    let (store, _) = opened.map_err(|source| RestoreError::Open {
        shard,
        source: source.into(),
    })?;
    let no = store.state().meta().lifecycle_last() + 1;
    let row = event.map(|body| Record::Lifecycle(TrailRow { no, at_ms, body }));
    let no = store.state().meta().audit_last() + 1;
    let audit = audit.map(|body| Record::Audit(TrailRow { no, at_ms, body }));
    let stamp = Record::Incarnation(Incarnation {
        incarnation,
        first_seq: store.next_seq(),
    });
    let failed = |why: String| RestoreError::Stamp { shard, why };
    let amendments = amend(&store.state());
    // The check for the stamp below also covers the records before it.
    let records = [Some(stamp), row, audit].into_iter().flatten();
    for record in amendments.into_iter().chain(records) {
        if !store.enqueue(record) {
            return Err(failed("the write queue is full".into()));
        }
    }
    let closed: Result<(), CloseError> = store.close().await;
    closed.map_err(|error| failed(error.to_string()))?;
    let is_there = {
        let state = store.state();
        state
            .meta()
            .incarnations()
            .any(|row| row.incarnation == incarnation)
    };
    mutations::point("restore.shard_stamped");
    if !is_there || store.durable_lsn() < store.applied_lsn() {
        return Err(failed("the record was not written".into()));
    }
    Ok(())
}
