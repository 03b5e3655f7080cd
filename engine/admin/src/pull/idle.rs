//! Counts the backlog of each pull queue, logs the warnings, and applies `discard_after_ms`. Runs on every core.
//!
//! A queue's *idle period* begins when a consumer last polled it or held a lease. The queue is *idle* once that period
//! reaches `idle_time`, which is `discard_after_ms` but at most one hour. Hooks are discarded only from a queue that a
//! *check* has found idle on every node of the fleet; `activity.rs` makes those checks.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::LaneState;
use ankusa_delivery::sinks::pull::{Queue, idle_time};
use ankusa_jobs::drops::{self, Cause, Dropped};
use ankusa_jobs::replay::Wanted;
use ankusa_jobs::scan::waiting;
use ankusa_problems::{Code, Problem};
use ankusa_ring::lock;
use ankusa_routing::yield_if_due;
use ankusa_wal::{Disk, Host, SinkNo};

use super::Port;
use crate::Services;

const INTERVAL: Duration = Duration::from_millis(500);
/// The most hooks that one scan discards.
const SCAN_ROWS_MAX: usize = 4096;

/// Counts the backlog of each queue in this core's shards, and discards from the idle ones, until the core stops.
pub(super) async fn watch(core: Rc<Core>, services: Services, port: Arc<Port>) {
    let (host, mut logged) = (core.host(), BTreeSet::new());
    // For each shard and sink, the time of the check that allowed its last scan. A check allows only one scan, because
    // a consumer may have polled another node since.
    let mut used_checks = BTreeMap::new();
    while !core.is_stopping() {
        let (config, shards) = (port.config(), core.shards());
        for queue in port.queues.all() {
            for shard in &shards {
                let Some(sink) = count(shard, &queue) else {
                    continue;
                };
                let Some(age) = config
                    .pull_sink(&queue.name)
                    .and_then(|own| own.discard_after)
                else {
                    // The idle period does not run while `discard_after_ms` is unset. Otherwise a reload that sets it
                    // would discard hooks at once, before any warning.
                    lock(&queue.usage).restart(port.queues.clock.now());
                    continue;
                };
                let pass = Pass {
                    port: &port,
                    queue: &queue,
                    shard,
                    sink,
                    age,
                    began_at: port.queues.clock.now(),
                };
                if let Some(check) = pass.allowing_check()
                    && used_checks.insert((shard.id, sink), check) != Some(check)
                {
                    pass.discard(&core).await;
                }
            }
            yield_if_due(host).await;
        }
        if core.index() == 0 {
            let warnings = super::warnings(&services);
            let key = |warning: &Problem| (warning.code, warning.subject.clone());
            for new in warnings.iter().filter(|own| !logged.contains(&key(own))) {
                tracing::warn!(code = new.code.word(), "{} {}", new.message, new.advice);
            }
            logged = warnings.iter().map(key).collect();
        }
        host.sleep(INTERVAL).await;
    }
}

/// Records the queue's backlog in a shard. Returns the sink's number if there is a backlog.
fn count<D: Disk>(shard: &Shard<D>, queue: &Queue) -> Option<SinkNo> {
    let state = shard.store.state();
    let sink = queue.name.number(&state)?;
    let waiting = state.sink_counts(sink).waiting;
    let (ready, leased) = shard.dispatch.sink_load(sink);
    let mut usage = lock(&queue.usage);
    usage.waiting.insert(shard.id.0, waiting);
    usage
        .delayed
        .insert(shard.id.0, waiting.saturating_sub((ready + leased).into()));
    (waiting > 0).then_some(sink)
}

/// One attempt to discard from a queue's backlog in a shard.
struct Pass<'a, D: Disk> {
    port: &'a Port,
    queue: &'a Queue,
    shard: &'a Rc<Shard<D>>,
    sink: SinkNo,
    /// The sink's `discard_after_ms`: the age from which a hook may be discarded.
    age: Duration,
    began_at: Instant,
}

impl<D: Disk> Pass<'_, D> {
    /// Returns the time of the check that found the queue idle on all nodes, or `None` if hooks may not be discarded
    /// now. The idle period starts again if the sink is paused or otherwise not running.
    fn allowing_check(&self) -> Option<Instant> {
        let state = self.shard.dispatch.sink_state(self.sink);
        let is_running = matches!(state, LaneState::Live(lane) if !lane.paused);
        let (idle_time, mut usage) = (idle_time(Some(self.age)), lock(&self.queue.usage));
        let arrival_age = Duration::from_millis(self.queue.demand.take_arrival_age_ms());
        // A hook that was already old when it entered the queue has had little chance to be pulled, so it also restarts
        // the idle period. `arrival_age` is the highest such age since the previous call.
        if !is_running || arrival_age >= idle_time / 4 {
            usage.restart(self.port.queues.clock.now());
        }
        usage.discard_check(idle_time, self.began_at)
    }

    /// Discards the oldest hooks that have reached the age.
    async fn discard(&self, core: &Core) {
        let name = &self.queue.name;
        let wanted = Wanted {
            tenant: Some(name.tenant.clone()),
            source: Some(name.source.clone()),
            sink: Some(name.sink.clone()),
        };
        let oldest = waiting::oldest(core.host(), self.shard, &wanted, SCAN_ROWS_MAX).await;
        let before_ms = core
            .host()
            .expiry_ms()
            .saturating_sub(self.age.as_millis() as u64);
        let expired = Vec::from_iter(oldest.range(..(before_ms, 0)).map(|(_, row)| row.seq));
        // The scan can yield to other tasks, so a consumer may have polled since the discard was allowed.
        if expired.is_empty() || self.allowing_check().is_none() || core.is_stopping() {
            return;
        }
        let hooks = self.shard.dispatch.discard(self.sink, &expired);
        if hooks == 0 {
            return;
        }
        // More expired hooks may remain. The next scan needs a new check, so ask for one ahead of its schedule.
        if hooks == SCAN_ROWS_MAX || hooks < expired.len() {
            lock(&self.queue.usage).request_check();
        }
        tracing::warn!(
            code = Code::SinkDiscarding.word(),
            tenant = name.tenant,
            source = name.source,
            sink = name.sink,
            hooks,
            "discarded hooks that no consumer pulled within discard_after_ms"
        );
        let times_ms = || oldest.keys().take(expired.len()).map(|(at_ms, _)| *at_ms);
        let dropped = Dropped {
            hooks: hooks as u64,
            from_ms: times_ms().min().unwrap_or(0),
            until_ms: times_ms().max().unwrap_or(before_ms),
            at_ms: core.host().wall_ms(),
        };
        let row = [(Cause::Discarded(self.queue.name.clone()), dropped)].into();
        while drops::record(self.shard, &row).await.is_err() && !core.is_stopping() {
            core.host().sleep(Duration::from_secs(1)).await;
        }
    }
}
