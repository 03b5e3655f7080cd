//! The storage engine of one shard: its store, its group commit and, in `dual` mode, its part of the intake log.
//!
//! [`Engine::open`] is the only place that connects them. It runs on the shard's core, as does all else here.

mod stored_keys;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::state::NamesFull;
use ankusa_wal::{
    CloseError, DedupeRow, Disk, Host, OpenError, OpenReport, Seq, ShardId, SinkNo, Store,
    StoreConfig,
};

use crate::dual::{CoreLog, RepublishRequest, Republished, ShardLog, Work, feed};
use crate::group::{Commit, GroupLimits, Listener, LogHalf, QueueLimits};

/// The parts from which an [`Engine`] is built.
pub struct EngineParts<D: Disk> {
    /// The shard's directory.
    pub disk: D,
    /// The core's clock and task executor.
    pub host: Rc<dyn Host>,
    /// Settings of the store.
    pub store: StoreConfig,
    /// Limits of the commit queue.
    pub queue: QueueLimits,
    /// Size limits of a group.
    pub group: GroupLimits,
    /// The core's client of the intake log, in `dual` mode.
    pub log: Option<Rc<CoreLog>>,
    /// Learns of each hook that has become durable.
    pub listener: Rc<dyn Listener>,
}

/// An open shard that commits hooks.
pub struct Engine<D: Disk> {
    /// The shard's number.
    pub id: ShardId,
    /// The shard's store.
    pub store: Store<D>,
    /// The committer, which writes hooks in groups.
    pub commit: Commit<D>,
    /// What opening the store found.
    pub report: OpenReport,
    work: Option<Rc<Work<D>>>,
    /// Dedupe rows of hooks that are not confirmed in the intake log.
    deferred: RefCell<Vec<DedupeRow>>,
}

impl<D: Disk> Drop for Engine<D> {
    fn drop(&mut self) {
        if let Some(log) = self.log() {
            log.close();
        }
    }
}

impl<D: Disk> Engine<D> {
    /// Opens the store and starts the tasks of the commit. None of them runs before the caller yields.
    pub async fn open(parts: EngineParts<D>) -> Result<Engine<D>, OpenError> {
        let (id, hash_key, host) = (parts.store.shard, parts.store.hash_key, parts.host);
        let (store, report) = Store::open(parts.disk, Rc::clone(&host), parts.store).await?;
        let log = parts
            .log
            .map(|core| ShardLog::new(id, store.writer_id(), core));
        let commit = Commit::new(
            store.clone(),
            Rc::clone(&host),
            parts.queue,
            parts.group,
            log.clone().map(|log| log as Rc<dyn LogHalf>),
            parts.listener,
        );
        let work = log.map(|log| Work::new(log, commit.clone(), host, hash_key));
        commit.start();
        if let Some(work) = &work {
            work.start();
        }
        Ok(Engine {
            id,
            store,
            commit,
            report,
            work,
            deferred: RefCell::default(),
        })
    }

    /// The shard's state for the intake log, in `dual` mode.
    pub fn log(&self) -> Option<&Rc<ShardLog>> {
        self.work.as_ref().map(|work| &work.log)
    }

    /// Publishes to the intake log every live hook that is above the watermark or one of its exceptions,
    /// within the limit on pending records. Skips hooks for which `seen` reports that they were just found in
    /// the log. Completes when each hook is confirmed or permanently rejected, which makes it stuck. After
    /// that the watermark can advance. Call it once at every startup, before the shard accepts hooks. With
    /// `timeout`, it also ends if the log answers for no hook for that long.
    pub async fn republish_local(
        &self,
        timeout: Option<Duration>,
        seen: impl Fn(Seq) -> bool,
    ) -> Republished {
        let Some(work) = &self.work else {
            return Republished::default();
        };
        let order = RepublishRequest {
            limit: self.store.next_seq(),
            read_in: work.log.opened_in(),
            seen: &seen,
            timeout,
        };
        feed(work, order).await
    }

    /// Returns the number of a sink in this shard. A new number is queued for the next group, and must be
    /// durable before any hook that refers to it.
    pub fn sink_no(&self, tenant: &[u8], source: &[u8], name: &[u8]) -> Result<SinkNo, NamesFull> {
        let (sink, new) = self.store.state_mut().sink_no(tenant, source, name)?;
        if let Some(new) = new {
            self.store.enqueue(new);
            self.commit.nudge();
        }
        Ok(sink)
    }

    /// Completes the commits that have begun, and closes the store with a checkpoint.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.commit.drain().await;
        self.store.close().await
    }
}
