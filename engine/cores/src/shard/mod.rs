//! Assembles one shard from its store, committer and dispatcher, on the core that owns it. Also owns
//! the metrics observer of a core and the writer of the store's node-wide metadata.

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
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub use crate::shard::observe::CoreObserver;
use ankusa_commit::claims::{Claim, ClaimRouter, KeyHash};
use ankusa_commit::dual::{CoreLog, Republished, ShardLog, Work};
use ankusa_commit::dual::{RepublishRequest, feed};
use ankusa_commit::group::{Commit, GroupLimits, Listener, LogHalf, QueueLimits};
use ankusa_config::Config;
use ankusa_delivery::dispatch::{Dispatch, Limits, SinkTable, StoreBacklog};
use ankusa_limits::budget::Budgets;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::generation::{GenerationDamage, GenerationFault, is_gone};
use ankusa_wal::state::{HOOKS_ADMITTED_MAX, HookSlot, NamesFull};
use ankusa_wal::{
    DedupeRow, Disk, Host, OpenError, OpenReport, Outcome, Seq, ShardId, SinkNo, Store,
    StoreConfig, planted,
};
pub use archived::{ArchivedSeqs, Run};
pub use dedupe_window::window_s;
pub use observe::SWEEP;

/// Dedupe rows restored between two chances to yield.
const ROWS_SLICE: usize = 1024;

/// An open shard.
pub struct Shard<D: Disk> {
    /// The shard's number.
    pub id: ShardId,
    /// The shard's store.
    pub store: Store<D>,
    /// The committer, which writes hooks in groups.
    pub commit: Commit<D>,
    /// The dispatcher, which schedules deliveries.
    pub dispatch: Dispatch<StoreBacklog<D>>,
    /// What opening the store found.
    pub report: OpenReport,
    /// The size of one segment.
    pub segment_bytes: u64,
    /// By how much the hourly counts do not add up, by `tenant/source` and sink.
    pub differences: RefCell<Vec<((String, String), u64)>>,
    pub archived: RefCell<archived::ArchivedSeqs>,
    pub body_scans: Rc<ankusa_routing::BodyScans>,
    work: Option<Rc<Work<D>>>,
    /// Dedupe rows of hooks that are not confirmed in the intake log.
    deferred: RefCell<Vec<DedupeRow>>,
    listener: Rc<ShardListener<D>>,
    sink_users: sink_names::SinkUsers,
}

impl<D: Disk> Drop for Shard<D> {
    /// Breaks the reference cycle from the committer through the listener and the dispatcher back to the
    /// committer. Otherwise the store would outlive its shard.
    fn drop(&mut self) {
        self.listener.dispatch.borrow_mut().take();
        if let Some(work) = &self.work {
            work.log.close();
        }
    }
}

/// The settings of a shard's store. The limits on hooks and dedupe keys are divided by `homes`.
/// Pass 1 for a shard that uses [`Shard::share_limits`].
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
        // The more shards, the longer each waits for its next group, which makes the empty frame unnecessary.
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
        let (id, segment_bytes) = (parts.store.shard, parts.store.segment_bytes);
        let (hash_key, queued_max) = (parts.store.hash_key, parts.store.queued_records_max);
        let shards = parts.store.shards_on_disk;
        let (store, report) = Store::open(parts.disk, Rc::clone(&parts.host), parts.store).await?;
        let listener = Rc::new(ShardListener {
            host: Rc::clone(&parts.host),
            observer: Rc::clone(&parts.observer),
            dispatch: RefCell::new(None),
        });
        let log = parts
            .log
            .map(|core| ShardLog::new(id, store.writer_id(), core));
        let commit = Commit::new(
            store.clone(),
            Rc::clone(&parts.host),
            parts.queue,
            parts.group,
            log.clone().map(|log| log as Rc<dyn LogHalf>),
            Rc::clone(&listener) as Rc<dyn Listener>,
        );
        let work = log.map(|log| Work::new(log, commit.clone(), Rc::clone(&parts.host), hash_key));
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
        dispatch.set_shard(id);
        if let Some(work) = &work {
            let (log, store) = (Rc::clone(&work.log), store.clone());
            dispatch.report_ends(move |seq, sink, end| {
                log.note_end(&store.state(), seq, sink, end as u8);
            });
        }
        *listener.dispatch.borrow_mut() = Some(dispatch.clone());
        commit.start();
        if let Some(work) = &work {
            work.start();
        }
        Ok(Shard {
            id,
            store,
            commit,
            dispatch,
            report,
            segment_bytes,
            work,
            deferred: RefCell::default(),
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

    /// Passes the stored dedupe rows to the cores that own their keys, oldest first, and awaits `rest` after
    /// each slice. Call it once after opening, before [`ClaimRouter::rows_done`].
    ///
    /// Damaged or missing rows can cause a duplicate but never lose a hook, so they are logged and startup
    /// continues. Any other I/O error fails the startup, as it does for a segment: the next attempt may read
    /// the rows, and without them a provider's retry would be stored twice.
    pub async fn restore_claims<F: Future<Output = ()>>(
        &self,
        router: &ClaimRouter,
        now_s: u64,
        rest: impl Fn() -> F,
    ) -> Result<(), OpenError> {
        let Some((mut rows, newest)) = self.store.take_boot_dedupe() else {
            return Ok(());
        };
        // Keys are spread evenly over the cores, so this shard's count estimates this core's.
        router.begin_restore(rows.rows_max(now_s) + newest.len());
        let mut last = None;
        let mut restore = |rows: &[DedupeRow]| {
            let usable = rows.iter().filter(|row| {
                if self.is_given_up(row, &mut last) {
                    return false;
                }
                let is_unconfirmed = self.is_unconfirmed(row.seq);
                if is_unconfirmed {
                    self.deferred.borrow_mut().push(**row);
                }
                !is_unconfirmed
            });
            restore_rows(router, usable, now_s);
        };
        while let Some(block) = rows.next_block(now_s).await {
            match block {
                Ok(block) => restore(&block),
                Err(GenerationDamage {
                    what: GenerationFault::Io(source),
                    ..
                }) if source.kind() != ErrorKind::NotFound => {
                    return Err(OpenError::Io {
                        doing: "reading dedupe rows (if the error persists, `ankusa wal verify` \
                             names the file and `ankusa wal repair` discards its rows)",
                        source,
                    });
                }
                Err(damage) => {
                    tracing::error!(shard = %self.id, %damage, "dedupe rows are lost; provider retries of those events will be stored \
                         again");
                }
            }
            rest().await;
        }
        for slice in newest.chunks(ROWS_SLICE) {
            restore(slice);
            rest().await;
        }
        router.end_restore();
        Ok(())
    }

    /// Whether a repair discarded the hook of a row: it is neither live nor finished. Its key must stay
    /// free for the provider's retry or a replay of the intake log. `last` is the slot of the previous
    /// live hook, which usually saves an index lookup.
    fn is_given_up(&self, row: &DedupeRow, last: &mut Option<HookSlot>) -> bool {
        let state = self.store.state();
        if is_gone(row) || state.finished().contains(row.seq) {
            return false;
        }
        *last = match *last {
            Some(last) => state.slot_behind(last, row.seq),
            None => state.slot_of_seq(row.seq),
        };
        last.is_none()
    }

    /// Whether the hook is live in this shard but not confirmed in the intake log.
    fn is_unconfirmed(&self, seq: Seq) -> bool {
        let state = self.store.state();
        self.work.is_some() && !state.meta().is_confirmed(seq) && state.slot_of_seq(seq).is_some()
    }

    /// Restores the dedupe rows that [`Shard::restore_claims`] held back, after the boot has
    /// republished the local hooks. The key of a stuck hook becomes pending, unless a later hook has
    /// it. The key of an unreadable hook stays free.
    pub fn restore_deferred(&self, router: &ClaimRouter, now_s: u64) {
        let Some(log) = self.log() else { return };
        let mut stuck = Vec::new();
        for row in self.deferred.take() {
            if log.halves(row.id).is_some() || log.parked(row.seq).is_some() {
                stuck.push(row);
            } else if !log.lacks(row.seq) {
                restore_rows(router, std::iter::once(&row), now_s);
            }
        }
        for row in stuck {
            restore_rows(router, std::iter::once(&row), now_s);
            let (key, id) = (KeyHash(row.hash), row.id);
            router.carry(Claim { key, id });
        }
    }

    /// Returns the number of a sink in this shard. A new number is queued for the next group, and must be
    /// durable before any hook that refers to it.
    pub fn sink_no(&self, tenant: &[u8], source: &[u8], name: &[u8]) -> Result<SinkNo, NamesFull> {
        let (sink, new) = self.store.state_mut().sink_no(tenant, source, name)?;
        self.sink_users.requested(sink);
        if let Some(new) = new {
            self.store.enqueue(new);
            self.commit.nudge();
        }
        Ok(sink)
    }
}

fn restore_rows<'a>(router: &ClaimRouter, rows: impl Iterator<Item = &'a DedupeRow>, now_s: u64) {
    if planted!(ForgetKeys) {
        return;
    }
    let keys = rows.map(|row| {
        let expiry_s = u32::try_from(row.expires_at_s).unwrap_or(u32::MAX);
        (KeyHash(row.hash), row.id, expiry_s)
    });
    router.restore_all(keys, now_s as u32);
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
