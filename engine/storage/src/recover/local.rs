//! A recovery target whose shards all run on the current core.
//!
//! It is generic over the disk. The caller supplies the storage for node-wide facts and a way to open shards.

use std::cell::RefCell;
use std::rc::Rc;

use ankusa_recovery::CurrentSources;
use ankusa_recovery::port::{PortFuture, Progress};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Disk, Host, ShardId};

use super::adapter::{RecoveryPort, RecoveryTarget};
use super::shard::{Part, RecoveredShard, ShardRecovery};
use super::{Facts, failed};

/// Opens a shard that was added.
pub type OpenShard<D> =
    Box<dyn Fn(ShardId) -> LocalFuture<Result<Rc<dyn RecoveredShard<D>>, String>>>;

/// The dependencies of a [`LocalPort`].
pub struct LocalParts<D: Disk> {
    /// The clock and task scheduler.
    pub host: Rc<dyn Host>,
    /// The node-wide facts of the store.
    pub facts: Rc<dyn Facts>,
    /// The currently configured sources.
    pub today: Rc<dyn CurrentSources>,
    /// Returns the recovery settings of a shard.
    pub part_of: Box<dyn Fn(ShardId) -> Part>,
    /// Opens a newly added shard.
    pub open: OpenShard<D>,
    /// Receives progress reports.
    pub told: Box<dyn Fn(&Progress)>,
}

/// The recovery port of a node whose shards are all on the current core.
pub type LocalPort<D> = RecoveryPort<LocalTarget<D>>;

/// The shards behind a [`LocalPort`].
pub struct LocalTarget<D: Disk> {
    parts: LocalParts<D>,
    shards: RefCell<Vec<Rc<ShardRecovery<D>>>>,
}

impl<D: Disk> LocalPort<D> {
    /// Creates a port over `shards`, which must be ordered by shard number.
    pub fn new(parts: LocalParts<D>, shards: Vec<Rc<dyn RecoveredShard<D>>>) -> LocalPort<D> {
        let target = LocalTarget {
            parts,
            shards: RefCell::default(),
        };
        shards.into_iter().for_each(|shard| target.add(shard));
        RecoveryPort(target)
    }

    /// The recovery state of each shard.
    pub fn shards(&self) -> Vec<Rc<ShardRecovery<D>>> {
        self.0.shards.borrow().clone()
    }
}

impl<D: Disk> LocalTarget<D> {
    fn add(&self, shard: Rc<dyn RecoveredShard<D>>) {
        let (host, sources) = (Rc::clone(&self.parts.host), Rc::clone(&self.parts.today));
        let part = (self.parts.part_of)(shard.id);
        let recovery = ShardRecovery::new(shard, host, sources, part);
        self.shards.borrow_mut().push(Rc::new(recovery));
    }
}

impl<D: Disk> RecoveryTarget for LocalTarget<D> {
    type Disk = D;

    fn host(&self) -> &dyn Host {
        &*self.parts.host
    }

    fn facts(&self) -> &dyn Facts {
        &*self.parts.facts
    }

    fn shard_count(&self) -> u16 {
        self.shards.borrow().len() as u16
    }

    fn open_shard(&self, shard: ShardId) -> PortFuture<'_, ()> {
        Box::pin(async move {
            self.add((self.parts.open)(shard).await.map_err(failed)?);
            Ok(())
        })
    }

    fn on_shard<T, W>(&self, shard: ShardId, work: W) -> PortFuture<'_, T>
    where
        T: Send + 'static,
        W: FnOnce(Rc<ShardRecovery<D>>) -> PortFuture<'static, T> + Send + 'static,
    {
        let part = self.shards.borrow().get(usize::from(shard.0)).cloned();
        let part = part.ok_or_else(|| failed(format_args!("shard {shard} is not open")));
        Box::pin(async move { work(part?).await })
    }

    fn progress(&self, progress: Progress) {
        (self.parts.told)(&progress);
    }
}
