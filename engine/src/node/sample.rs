//! Copies the current state of a core and its shards into the core's gauges.
//!
//! Runs on that core in each *sweep*, its periodic task. A scrape of the metrics can then read the gauges from any
//! thread, and they are about 100 ms old at most unless the core has stalled.

use ankusa_cores::shard::{BusyReading, Shard, store_config};
use ankusa_delivery::dispatch::SinkGauges;
use ankusa_net::server::Gauges;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::{Disk, Host, ShardId};

use super::running::Running;

/// Writes the gauges of the core.
pub(super) fn sample(core: &Running, server: Option<&Gauges>) {
    let observer = &core.observer();
    let m = &observer.metrics;
    let mut sums = Sums::default();
    let mut deliveries = ankusa_delivery::dispatch::Gauges::default();
    let mut sinks = SinkGauges::default();
    for shard in core.shards().iter() {
        sums.add(shard);
        shard.commit.report_space();
        deliveries.add(&shard.dispatch.gauges());
        // Dispatch caches labels, and those of managed sinks do not exist before that.
        if core.config().managed.is_loaded() {
            sinks.add(&shard.dispatch, &shard.store.state());
        }
    }
    deliveries.write(m);
    sinks.write(m);
    m.set(Metric::StoreHooks, sums.hooks);
    m.set(Metric::StoreDeliveries, sums.deliveries);
    m.set(Metric::StoreLiveBytes, sums.live_bytes);
    m.set(Metric::StoreDeadBytes, sums.dead_bytes);
    m.set(Metric::StoreOldestLiveSeq, sums.oldest_live.unwrap_or(0));
    m.set(Metric::StoreDiskBytes, sums.disk_bytes);
    m.set(Metric::StoreFreeBytes, sums.free_bytes);
    let store = store_config(&core.config(), core.facts_at_start(), ShardId(0), 1);
    m.set(Metric::StoreMinFreeBytes, store.min_free_bytes);
    m.set(Metric::StoreSlots, sums.slots);
    m.set(Metric::StoreSlotsSpare, sums.slots_spare);
    m.set(Metric::StoreAppendedBytes, sums.appended_bytes);
    m.set(Metric::StoreHookBytes, sums.hook_bytes);
    m.set(Metric::StoreCheckpointBytes, sums.checkpoint_bytes);
    m.set(Metric::StoreDedupeRowsDropped, sums.dedupe_rows_dropped);
    m.set(Metric::WalFences, sums.fences);
    m.set(Metric::WalReadFailures, sums.read_failures);
    m.set(Metric::CommitQueue, sums.queue);
    m.set(Metric::CommitQueueBytes, sums.queue_bytes);
    m.set(Metric::CoreQueueDepth, sums.queue);
    let (keys, _, evicted, _) = core.claims().counts();
    m.set(Metric::DedupeKeys, keys as u64);
    m.set(Metric::DedupeEvicted, evicted);
    observer
        .dedupe_window
        .sample(core.claims(), &core.config(), core.host().wall_ms(), m);
    if let Some(server) = server {
        m.set(Metric::CoreConnections, server.connections_open.get());
        m.set(Metric::IngestBodyBytes, server.body_bytes_held.get());
        m.set(
            Metric::IngestHandshakeFailures,
            server.handshakes_failed.get(),
        );
        m.set(Metric::IngestEvicted, server.connections_evicted.get());
        m.set(Metric::IngestAcceptFailures, server.accept_failures.get());
    }
    let dropped = ankusa_runtime::logging::dropped_count();
    m.registry().node_set(Metric::LogLinesDropped, dropped);
    let (now_us, busy_us) = (core.host().mono_us(), core.host().busy().as_micros() as u64);
    observer.acks.borrow_mut().advance(now_us);
    if let Some(late_us) = observer.stalls.beat(now_us) {
        m.inc(Metric::CoreStalls);
        m.add(Metric::CoreStalledTime, late_us);
    }
    m.set(Metric::CoreBusyTime, busy_us);
    let previous = observer.last_busy.replace(BusyReading {
        at_us: now_us,
        busy_us,
    });
    let span_us = now_us.saturating_sub(previous.at_us).max(1);
    let share = busy_us.saturating_sub(previous.busy_us) * 1000 / span_us;
    m.set(Metric::CoreBusy, share.min(1000));
}

#[derive(Default)]
struct Sums {
    hooks: u64,
    deliveries: u64,
    live_bytes: u64,
    dead_bytes: u64,
    oldest_live: Option<u64>,
    disk_bytes: u64,
    free_bytes: u64,
    slots: u64,
    slots_spare: u64,
    appended_bytes: u64,
    hook_bytes: u64,
    checkpoint_bytes: u64,
    dedupe_rows_dropped: u64,
    fences: u64,
    read_failures: u64,
    queue: u64,
    queue_bytes: u64,
}

impl Sums {
    fn add<D: Disk>(&mut self, shard: &Shard<D>) {
        let stats = shard.store.stats();
        let (waiting, waiting_bytes, _) = shard.commit.depth();
        let oldest = shard.store.state_mut().oldest_live().map(|seq| seq.0);
        self.oldest_live = self.oldest_live.into_iter().chain(oldest).min();
        let state = shard.store.state();
        let counts = state.counts();
        self.hooks += counts.hooks;
        self.deliveries += counts.rows_pending + counts.rows_scheduled + counts.rows_dead;
        self.live_bytes += state.live_bytes();
        drop(state);
        self.dead_bytes += stats.dead_bytes;
        self.disk_bytes += shard.disk_bytes();
        self.free_bytes = stats.free_bytes;
        self.slots += u64::from(stats.slots);
        self.slots_spare += u64::from(stats.slots_spare);
        self.appended_bytes += stats.bytes;
        self.hook_bytes += stats.hook_bytes;
        self.checkpoint_bytes += stats.checkpoint_bytes;
        self.dedupe_rows_dropped += stats.dedupe_rows_dropped;
        self.fences += stats.fences;
        self.read_failures += stats.read_failures;
        self.queue += waiting as u64;
        self.queue_bytes += waiting_bytes as u64;
    }
}
