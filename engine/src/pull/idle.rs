//! Counts the backlog of each pull queue, warns of those without a consumer, and applies
//! `discard_after_ms`. Runs on every core.
//!
//! Age alone never discards a hook: the queue must also have been idle for longer than the warning
//! takes. A slow consumer, a replay of old hooks and a node that was off therefore lose nothing unannounced.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_wal::internal::wait_until;
use ankusa_wal::state::{RowId, RowState};
use ankusa_wal::{Disk, Host, SinkNo};

use super::{Port, Warning};
use crate::config::full_name;
use crate::cores::Core;
use crate::delivery::history::{Event, EventKind};
use crate::delivery::sinks::pull::Queue;
use crate::jobs::redrive::Wanted;
use crate::jobs::scan::waiting;
use crate::platform::system::lock;
use crate::routing::yield_if_due;
use crate::shard::Shard;

const INTERVAL: Duration = Duration::from_millis(500);
const IDLE_TIME_MAX: Duration = Duration::from_secs(3600);
/// The hooks that one scan discards.
const SCAN_ROWS_MAX: usize = 4096;
const WARNINGS_MAX: usize = 20;

/// How long a queue must be idle before it discards. The warning comes after a quarter of this.
fn idle_time(discard_after: Option<Duration>) -> Duration {
    discard_after.map_or(IDLE_TIME_MAX, |age| age.min(IDLE_TIME_MAX))
}

pub(super) fn warnings(port: &Port, sees: impl Fn(&str) -> bool) -> Vec<Warning> {
    let config = port.config();
    let warning = |queue: Arc<Queue>| {
        let usage = lock(&queue.usage);
        let (waiting, discarded) = (usage.waiting.values().sum::<u64>(), usage.discarded);
        let age = (waiting + discarded > 0)
            .then(|| config.pull_sink(&queue.name))??
            .discard_after;
        let name = full_name(&queue.name.each_ref().map(String::as_str));
        let (code, consequence) = match (age, discarded) {
            (_, 1..) => (
                "sink_discarding",
                format!("Discarded after discard_after_ms: {discarded}."),
            ),
            (Some(_), _) => (
                "sink_not_polled",
                "They will be discarded after discard_after_ms.".into(),
            ),
            (None, _) => ("sink_not_polled", "They stay in the store.".into()),
        };
        (usage.used_at.elapsed() >= idle_time(age) / 4).then(|| Warning {
            code,
            message: format!(
                "No consumer polls the sink {name}. Waiting hooks: {waiting}. {consequence}"
            ),
            next_step: "Start the consumer, or remove the sink if it is no longer needed.",
        })
    };
    port.queues
        .all()
        .into_iter()
        .filter(|queue| sees(&queue.name[0]))
        .filter_map(warning)
        .take(WARNINGS_MAX)
        .collect()
}

/// Runs until the core stops.
pub(crate) async fn watch(core: Rc<Core>, port: Arc<Port>) {
    let (host, mut logged) = (&*core.host, BTreeSet::new());
    let mut next_scans_us = BTreeMap::new();
    while !core.is_stopping() {
        let (config, shards) = (port.config(), core.shards.borrow().clone());
        let is_unreached = port.peers.exchange_failures();
        for queue in port.queues.all() {
            {
                let mut usage = lock(&queue.usage);
                if is_unreached || usage.waiting.values().all(|count| *count == 0) {
                    usage.exempt_at = Instant::now();
                }
            }
            for shard in &shards {
                let Some(sink) = count(shard, &queue) else {
                    continue;
                };
                let next_us = next_scans_us.entry((shard.id, sink)).or_insert(0);
                if host.mono_us() >= *next_us
                    && let Some(age) = config
                        .pull_sink(&queue.name)
                        .and_then(|sink| sink.discard_after)
                    && !discard(&core, shard, &queue, sink, age).await
                {
                    *next_us = host.mono_us() + idle_time(Some(age)).as_micros() as u64 / 20;
                }
            }
            yield_if_due(host).await;
        }
        if core.index == 0 {
            let warnings = super::warnings(&core);
            for Warning {
                code,
                message,
                next_step,
            } in warnings.iter().filter(|w| !logged.contains(w.code))
            {
                tracing::warn!(code, "{message} {next_step}");
            }
            logged = warnings.iter().map(|warning| warning.code).collect();
        }
        host.sleep(INTERVAL).await;
    }
}

/// Records the queue's backlog in a shard. Returns the sink's number if there is a backlog.
fn count<D: Disk>(shard: &Shard<D>, queue: &Queue) -> Option<SinkNo> {
    let (state, [tenant, source, sink]) = (
        shard.store.state(),
        queue.name.each_ref().map(String::as_bytes),
    );
    let sink = state.names().find(tenant, source, sink)?;
    let waiting = state.sink_counts(sink).waiting;
    lock(&queue.usage).waiting.insert(shard.id.0, waiting);
    (waiting > 0).then_some(sink)
}

/// Discards the oldest hooks that have reached `age`. Returns whether there may be many more.
async fn discard<D: Disk>(
    core: &Core,
    shard: &Shard<D>,
    queue: &Queue,
    sink: SinkNo,
    age: Duration,
) -> bool {
    let is_idle = || {
        let usage = lock(&queue.usage);
        usage.used_at.max(usage.exempt_at).elapsed() >= idle_time(Some(age)) && !core.is_stopping()
    };
    if !is_idle() {
        return false;
    }
    let [tenant, source, name] = queue.name.clone().map(Some);
    let oldest = waiting::oldest(
        &*core.host,
        shard,
        &Wanted {
            tenant,
            source,
            sink: name,
        },
        SCAN_ROWS_MAX,
    )
    .await;
    if !is_idle() {
        return false;
    }
    let (now_ms, mut rows, mut last_seq) = (core.host.wall_ms(), Vec::new(), None);
    let expired = oldest.range(..(now_ms.saturating_sub(age.as_millis() as u64), 0));
    for (&(_, row), found) in expired.clone() {
        let stored = shard.store.state().row(RowId(row));
        let hook = shard.store.state().hook(stored.slot);
        // The scan yields, so the row may belong to another hook by now.
        if let Some(hook) = hook.filter(|hook| hook.id == found.id && stored.sink == sink)
            && shard.dispatch.discard(RowId(row))
        {
            let event = Event {
                sink,
                sinks: hook.rows,
                attempt: stored.attempts,
                ..Event::new(hook.id, now_ms, EventKind::Purged)
            };
            shard
                .dispatch
                .history()
                .borrow_mut()
                .record(event, &[], &[]);
            rows.push((RowId(row), sink));
            last_seq = Some(hook.seq);
        }
    }
    let Some(last_seq) = last_seq else {
        return false;
    };
    let is_applied = || {
        let state = shard.store.state();
        !(state.row_of(last_seq, sink))
            .is_some_and(|row| matches!(state.row(row).state, RowState::Due { .. }))
    };
    // IMPORTANT: no timeout, because the rows must be unscheduled whenever the records are applied.
    while !wait_until(&shard.store, INTERVAL, &is_applied).await && !core.is_stopping() {}
    shard.dispatch.unschedule(&rows);
    lock(&queue.usage).discarded += rows.len() as u64;
    let ([tenant, source, sink], hooks) = (&queue.name, rows.len());
    tracing::warn!(
        tenant,
        source,
        sink,
        hooks,
        "discarded hooks that no consumer pulled within discard_after_ms"
    );
    hooks == SCAN_ROWS_MAX || hooks < expired.count()
}
