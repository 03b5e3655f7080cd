//! Assembles one shard from its storage engine and its dispatcher, and derives their settings from the configuration.
//!
//! The *engine* makes hooks durable, in *groups* that share one sync. The *dispatcher* schedules their deliveries.
//! This file connects the two: the engine announces each durable hook to the dispatcher, and the dispatcher's results
//! are written with the engine's next group. A shard is used only on the core that has opened it.
//!
//! The submodules also have a core's metrics observer, and the writer of the store's node-wide metadata.

pub(crate) mod archived;
pub(crate) mod dedupe_files;
pub(crate) mod dedupe_window;
mod durable;
pub mod fixture;
mod history;
pub mod home;
pub(crate) mod observe;
mod sink_names;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::dual::CoreLog;
use ankusa_commit::group::{GroupLimits, Listener, QueueLimits};
use ankusa_commit::{Engine, EngineParts};
use ankusa_config::Config;
use ankusa_delivery::dispatch::{Dispatch, EarlierEnd, Limits, SinkTable, StoreBacklog};
use ankusa_limits::budget::Budgets;
use ankusa_recovery::apply::Resumed;
use ankusa_runtime::metrics::Metric;
use ankusa_storage::recover::RecoveredShard;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::state::{HOOKS_ADMITTED_MAX, NamesFull};
use ankusa_wal::{Disk, Host, OpenError, Outcome, Seq, ShardId, SinkNo, StoreConfig};
pub use archived::{ArchivedSeqs, Run};
pub use dedupe_window::window_s;
pub use observe::{BusyReading, CoreObserver, SWEEP};

/// An open shard: its [`Engine`], to which it dereferences, and the deliveries of its hooks.
pub struct Shard<D: Disk> {
    engine: Engine<D>,
    /// The dispatcher, which schedules deliveries.
    pub dispatch: Dispatch<StoreBacklog<D>>,
    /// The size of one segment.
    pub segment_bytes: u64,
    /// The sinks whose hourly counts of hooks did not add up at the last check. Each entry has `tenant/source`, the
    /// sink's name and the difference. `status` reports them.
    pub differences: RefCell<Vec<((String, String), u64)>>,
    /// The numbers of the hooks that this shard has sent to the archive, so that a search need not read those hooks
    /// from the WAL.
    pub archived: RefCell<archived::ArchivedSeqs>,
    /// What routing has found in the bodies of the newest hooks, so that the archive need not parse them again.
    pub body_scans: Rc<ankusa_routing::BodyScans>,
    listener: Rc<ShardListener<D>>,
    sink_users: sink_names::SinkUsers,
}

impl<D: Disk> Deref for Shard<D> {
    type Target = Engine<D>;

    fn deref(&self) -> &Engine<D> {
        &self.engine
    }
}

impl<D: Disk> RecoveredShard<D> for Shard<D> {
    fn resumed(&self, deliveries: &[Resumed]) {
        for resumed in deliveries {
            self.dispatch.record_earlier_end(&EarlierEnd {
                id: resumed.id,
                sink: resumed.delivery.sink,
                sinks: resumed.sinks,
                end: resumed.delivery.reason,
                period_ms: resumed.since_ms..=resumed.delivery.due_ms,
                dedupe_key: &resumed.subject.dedupe_key,
                body_bytes: resumed.subject.body_bytes,
            });
        }
    }
}

impl<D: Disk> Drop for Shard<D> {
    /// Breaks the reference cycle from the committer through the listener and the dispatcher back to the
    /// committer. Otherwise the store would outlive its shard.
    fn drop(&mut self) {
        self.listener.dispatch.borrow_mut().take();
    }
}

/// Returns the settings of a shard's store. The node's limits on hooks and dedupe keys are divided by `homes`, the
/// number of shards that take new hooks. Pass 1 for a shard that uses [`Shard::share_limits`].
pub fn store_config(
    config: &Config,
    facts: &StoreFacts,
    shard: ShardId,
    homes: usize,
) -> StoreConfig {
    let shards = u64::from(facts.shards.max(1));
    let homes = homes.max(1) as u64;
    let wal = &config.wal;
    StoreConfig {
        shard,
        store_uuid: facts.uuid.0,
        hash_key: facts.hash_key.0,
        segment_bytes: wal.segment_bytes,
        sync: wal.sync,
        groups_inflight: wal.groups_inflight as usize,
        group_bytes_max: wal.group_max_bytes as usize,
        group_records_max: wal.group_max_records as usize,
        min_free_bytes: wal.min_free_bytes.unwrap_or(2 * wal.segment_bytes * shards),
        shards_on_disk: u32::from(facts.shards),
        max_live_hooks: (wal.max_live_hooks / homes).clamp(1, u64::from(HOOKS_ADMITTED_MAX)),
        stall_ms: wal.stall_ms,
        relocate_below_percent: wal.relocate_below_percent,
        dedupe_keys_max: (config.dedupe.max_keys / homes).max(1),
        // Each group records that the earlier groups are durable. If no group follows within this time, the shard
        // writes an empty frame for that purpose. With more shards, each gets new hooks less often, so the time grows
        // with their number to avoid needless writes.
        idle_claim_ms: (25 * shards).clamp(100, 1000),
        ..StoreConfig::default()
    }
}

/// The queue limits, divided by `cores`. Pass 1 for a shard that uses [`Shard::share_limits`].
pub fn queue_limits(config: &Config, cores: usize) -> QueueLimits {
    let cores = cores.max(1);
    QueueLimits {
        records_max: (config.queue.max_records as usize).div_ceil(cores),
        bytes_max: (config.queue.max_bytes as usize).div_ceil(cores),
        deadline_us: config.http.limits.request_deadline_ms * 1000,
    }
}

/// The size limits of a group.
pub fn group_limits(config: &Config) -> GroupLimits {
    GroupLimits {
        bytes_max: config.wal.group_max_bytes as usize,
        records_max: config.wal.group_max_records as usize,
    }
}

/// The parts from which a shard is built.
pub struct ShardParts<D: Disk> {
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
    /// Limits of the dispatcher.
    pub deliveries: Limits,
    /// The currently configured sinks.
    pub sinks: Rc<dyn SinkTable>,
    /// The core's metrics.
    pub observer: Rc<CoreObserver>,
    /// The core's client of the intake log, in `dual` mode.
    pub log: Option<Rc<CoreLog>>,
}

impl<D: Disk> Shard<D> {
    /// Opens the store and starts the commit. Deliveries start with [`Dispatch::start`].
    pub async fn open(parts: ShardParts<D>) -> Result<Shard<D>, OpenError> {
        let StoreConfig {
            segment_bytes,
            queued_records_max: queued_max,
            shards_on_disk: shards,
            ..
        } = parts.store;
        let listener = Rc::new(ShardListener {
            host: Rc::clone(&parts.host),
            observer: Rc::clone(&parts.observer),
            dispatch: RefCell::new(None),
        });
        let engine = Engine::open(EngineParts {
            disk: parts.disk,
            host: Rc::clone(&parts.host),
            store: parts.store,
            queue: parts.queue,
            group: parts.group,
            log: parts.log,
            listener: Rc::clone(&listener) as Rc<dyn Listener>,
        })
        .await?;
        let (store, commit) = (&engine.store, &engine.commit);
        let (queued, delivered) = (commit.clone(), commit.clone());
        let synced = commit.clone();
        let dispatch = Dispatch::new(
            parts.host,
            StoreBacklog::new(store.clone(), Rc::new(move || queued.nudge()), queued_max)
                .on_delivered(Rc::new(move || delivered.defer(shards)))
                .on_sync(Box::new(move || {
                    let commit = synced.clone();
                    Box::pin(async move { commit.sync_queued().await })
                })),
            parts.sinks,
            parts.deliveries,
            Rc::clone(&parts.observer.metrics),
        );
        dispatch.set_shard(engine.id);
        if let Some(log) = engine.log() {
            let (log, store) = (Rc::clone(log), store.clone());
            dispatch.report_ends(move |seq, sink, end| {
                log.note_end(&store.state(), seq, sink, end as u8);
            });
        }
        *listener.dispatch.borrow_mut() = Some(dispatch.clone());
        Ok(Shard {
            engine,
            dispatch,
            segment_bytes,
            sink_users: Default::default(),
            differences: RefCell::default(),
            archived: RefCell::default(),
            body_scans: Rc::default(),
            listener,
        })
    }

    /// Applies the queue limits, the delivery limits and `live_hooks_max` to all shards with the same
    /// `budgets` together. Call it directly after [`Shard::open`].
    pub fn share_limits(&self, budgets: &Arc<Budgets>, live_hooks_max: u64) {
        self.commit.share_limits(budgets, live_hooks_max);
        self.dispatch.share_limits(budgets);
    }

    /// The total size of the shard's segment slots and dedupe files.
    pub fn disk_bytes(&self) -> u64 {
        let stats = self.store.stats();
        u64::from(stats.slots) * self.segment_bytes + stats.dedupe_bytes
    }

    /// Like [`Engine::sink_no`], and notes that the number is in use.
    pub fn sink_no(&self, tenant: &[u8], source: &[u8], name: &[u8]) -> Result<SinkNo, NamesFull> {
        let sink = self.engine.sink_no(tenant, source, name)?;
        self.sink_users.requested(sink);
        Ok(sink)
    }
}

/// Forwards the committer's events to the dispatcher and the core's metrics.
struct ShardListener<D: Disk> {
    host: Rc<dyn Host>,
    observer: Rc<CoreObserver>,
    dispatch: RefCell<Option<Dispatch<StoreBacklog<D>>>>,
}

impl<D: Disk> Listener for ShardListener<D> {
    fn durable(&self, seq: Seq) {
        if let Some(dispatch) = self.dispatch.borrow().as_ref() {
            dispatch.durable(seq);
        }
    }

    fn accepted(&self, seq: Seq) {
        if let Some(dispatch) = self.dispatch.borrow().as_ref() {
            dispatch.accepted(seq);
        }
    }

    fn makes_room(&self) -> bool {
        let dispatch = self.dispatch.borrow();
        dispatch.as_ref().is_some_and(Dispatch::makes_room)
    }

    fn group_started(&self, records: usize, _bytes: usize) {
        let metrics = &self.observer.metrics;
        metrics.observe(Metric::WalCommitBatchSize, records as u64);
    }

    fn group_settled(&self, outcome: Outcome, micros: u64) {
        self.observer
            .group_settled(outcome, micros, self.host.mono_us());
    }
}
