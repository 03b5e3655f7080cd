//! Collects the backlog, the circuit breaker and the signs of failure of every sink, for the status.
//!
//! A sink is *active* if it is paused, has failed or has unfinished deliveries, and otherwise *idle*. Each core lists
//! the active sinks of its shards. The admin core adds them up, and takes the idle ones from the configuration.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ankusa_api::{MissedReplies, Queue, SinkStatus};
use ankusa_config::{Config, RetryConfig};
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_limits::Backoff;
use ankusa_routing::yield_if_due;
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_runtime::states::SinkBreaker;
use ankusa_wal::{Disk, Host, SinkNo};

use crate::access::Principal;
use crate::sources::{SinkLoad, type_name};

/// The most sinks in a response.
pub(super) const SINKS_MAX: usize = 1000;
/// For how long it is reported that requests time out while others succeed slowly.
const QUEUEING_MS: u64 = 2 * 60_000;

#[derive(Default)]
pub(super) struct SinkRow {
    /// The type of the sink, such as `http`. `None` if the sink is no longer configured.
    kind: Option<&'static str>,
    forbidden_broker: Option<String>,
    load: SinkLoad,
    waiting: u64,
    repeatedly_failed: u64,
    has_failed_retry: bool,
    dead: u64,
    mismatches: u64,
}

/// The sinks of this core's shards that are paused, have failed or have unfinished deliveries.
/// Without a WAL, all sinks.
pub(super) async fn active(core: &Core) -> Vec<(SinkId, SinkRow)> {
    let shards = core.shards();
    let mut rows = Vec::new();
    if let Some(direct) = core.direct() {
        let config = core.config();
        for source in &config.sources {
            rows.extend(source.sinks.iter().filter_map(|sink| {
                let (state, mut row) = (
                    direct.sink_state(&source.name, &sink.name)?,
                    SinkRow::default(),
                );
                row.load.in_flight = state.in_flight.into();
                row.load.last_failure = state.last_failure;
                Some((SinkId::owned(&source.tenant, &source.name, &sink.name), row))
            }));
            yield_if_due(core.host()).await;
        }
    }
    for shard in shards {
        let sinks: Vec<SinkNo> = shard
            .store
            .state()
            .names()
            .iter()
            .map(|name| name.sink)
            .collect();
        for sink in sinks {
            rows.extend(active_row(&shard, sink));
            yield_if_due(core.host()).await;
        }
    }
    rows
}

fn active_row<D: Disk>(shard: &Shard<D>, sink: SinkNo) -> Option<(SinkId, SinkRow)> {
    let counts = shard.store.state().sink_counts(sink);
    if counts.waiting + counts.dead_letters() == 0 && !shard.dispatch.has_failure_or_pause(sink) {
        return None;
    }
    let row = SinkRow {
        kind: None,
        forbidden_broker: None,
        load: SinkLoad::of(shard, sink),
        waiting: counts.waiting,
        repeatedly_failed: shard.store.state().repeatedly_failed(sink),
        has_failed_retry: shard.dispatch.has_failed_retry(sink),
        dead: counts.dead_letters(),
        mismatches: counts.mismatches,
    };
    let state = shard.store.state();
    let name = state.names().get(sink)?;
    Some((SinkId::of(name), row))
}

/// Adds up each sink over the shards, and adds the idle sinks of the configuration. Returns the total number of sinks,
/// and their views with those that most need attention first. Beyond `SINKS_MAX`, idle sinks are counted but get no
/// view.
pub(super) async fn views(
    host: &dyn Host,
    config: &Config,
    active: Vec<(SinkId, SinkRow)>,
    oldest_age_ms: u64,
    who: &Principal,
) -> (usize, Vec<SinkStatus>) {
    let mut rows: BTreeMap<SinkId, SinkRow> = BTreeMap::new();
    for (name, row) in active {
        let sum = rows.entry(name).or_default();
        sum.load.add(row.load);
        sum.waiting += row.waiting;
        sum.repeatedly_failed += row.repeatedly_failed;
        sum.has_failed_retry |= row.has_failed_retry;
        sum.dead += row.dead;
        sum.mismatches += row.mismatches;
        yield_if_due(host).await;
    }
    let mut omitted = 0;
    for settings in config.catalog().iter() {
        let SourceId { tenant, source } = settings.id();
        for sink in settings.sinks.iter().filter(|_| who.sees(tenant)) {
            let forbidden = config.forbidden_broker(&settings, sink);
            let of_operator = config
                .managed
                .pauses()
                .stored(&format!("{tenant}/{source}/{}", sink.name));
            let is_paused = of_operator.unwrap_or(sink.paused) || forbidden.is_some();
            let is_full = rows.len() >= SINKS_MAX && !is_paused;
            let row = match rows.entry(SinkId::owned(tenant, source, &sink.name)) {
                Entry::Occupied(row) => row.into_mut(),
                Entry::Vacant(_) if is_full => {
                    omitted += 1;
                    continue;
                }
                Entry::Vacant(idle) => {
                    let row = idle.insert(SinkRow::default());
                    row.load.is_paused = is_paused;
                    row
                }
            };
            row.kind = Some(type_name(&sink.kind));
            row.forbidden_broker = forbidden.map(String::from);
        }
        yield_if_due(host).await;
    }
    let mut rows: Vec<_> = rows
        .iter()
        .filter(|(_, row)| row.kind.is_some() || row.waiting + row.dead > 0)
        .collect();
    rows.sort_by_key(|(_, row)| {
        let is_failing =
            row.load.breaker() != SinkBreaker::Closed || row.forbidden_broker.is_some();
        Reverse((is_failing, row.dead > 0, row.load.is_paused))
    });
    let mut views = Vec::new();
    for (name, row) in &rows {
        let mut failure = row.load.failure();
        failure.last_response.take_if(|_| !who.reads_content());
        let symptoms = row.load.symptoms.clone().unwrap_or_default();
        let retried_until = symptoms
            .failing_since_ms
            .filter(|_| row.waiting > 0)
            .and_then(|since_ms| {
                let source = config.source(&name.tenant, &name.source)?;
                let failing_ms = (host.mono_us() / 1000).saturating_sub(since_ms);
                let outage_left_ms = match row.load.breaker() {
                    SinkBreaker::Closed => 0,
                    _ => config
                        .dispatch
                        .outage_ms_of(&source)
                        .saturating_sub(failing_ms),
                };
                let left_ms =
                    retries_left_ms(&source.retry, oldest_age_ms.max(failing_ms), outage_left_ms);
                (left_ms > 0).then(|| host.wall_ms() + left_ms)
            });
        views.push(SinkStatus {
            retried_until,
            tenant: name.tenant.clone(),
            source: name.source.clone(),
            sink: name.sink.clone(),
            kind: row.kind.map(String::from),
            paused: row.load.is_paused,
            forbidden_broker: row.forbidden_broker.clone(),
            waiting: row.waiting,
            in_flight: row.load.in_flight,
            dead: row.dead,
            mismatches: row.mismatches,
            breaker: row.load.breaker().into(),
            next_probe_at: row.load.next_probe_at_ms,
            retry_after_until: row.load.retry_after_until_ms,
            pace: row.load.pace(),
            rejecting: symptoms.is_refusing_decisions
                || (symptoms.is_rejecting && row.waiting + row.dead > row.mismatches),
            repeatedly_failed: row.repeatedly_failed,
            has_failed_retry: row.has_failed_retry,
            still_failing: symptoms.is_still_failing && row.waiting > 0,
            failing_event_types: symptoms.failing_event_types,
            unused_event_types: symptoms.unused_event_types,
            partly_accepted_event_types: symptoms.partly_accepted_event_types,
            redirecting: symptoms.is_redirecting && row.waiting > 0,
            test_rejected: symptoms.has_rejected_test,
            hanging: row.kind == Some("http")
                && row.waiting > row.load.in_flight
                && row.load.pace.is_some_and(|pace| pace.is_hanging()),
            queueing: row.kind == Some("http")
                && row.waiting > 0
                && (symptoms.slow_timeout_ms)
                    .is_some_and(|at_ms| host.mono_us() / 1000 < at_ms + QUEUEING_MS),
            timing_out: symptoms.is_timing_out && row.waiting > 0,
            missed_replies: symptoms.missed_replies.map(|missed| MissedReplies {
                count: missed.count,
                last_reason: missed.last_reason.word().into(),
                last_at: missed.last_at_ms,
                checkouts: missed.checkouts,
                last_reply_at: missed.last_reply_at_ms,
            }),
            failure,
        });
        yield_if_due(host).await;
    }
    (rows.len() + omitted, views)
}

/// Returns a lower bound on how much longer a hook of this age is retried. During an outage of the sink, hooks are
/// retried beyond `retry.max_attempts`. `outage_left_ms` is how much longer that applies.
fn retries_left_ms(retry: &RetryConfig, age_ms: u64, outage_left_ms: u64) -> u64 {
    let backoff = Backoff {
        first_ms: retry.base_ms,
        max_ms: retry.max_ms,
    };
    let whole_ms: u64 = (1..retry.max_attempts)
        .map(|attempt| backoff.delay_ms(attempt))
        .sum();
    let schedule_ms = if retry.jitter { whole_ms / 2 } else { whole_ms };
    let left_ms = schedule_ms.saturating_sub(age_ms);
    // That extension begins only once the outage has lasted for `retry.max_ms`. With a shorter retry schedule, a hook
    // can run out of attempts before then.
    match schedule_ms >= retry.max_ms {
        true => left_ms.max(outage_left_ms),
        false => left_ms,
    }
}

/// The waiting, in-flight and dead deliveries of all sinks.
pub(super) fn totals(active: &[(SinkId, SinkRow)]) -> Queue {
    let sum = |count: fn(&SinkRow) -> u64| active.iter().map(|(_, row)| count(row)).sum::<u64>();
    Queue {
        waiting: sum(|row| row.waiting),
        in_flight: sum(|row| row.load.in_flight),
        dead: sum(|row| row.dead),
        ..Queue::default()
    }
}

/// The waiting and the dead deliveries of each tenant.
pub(super) async fn by_tenant(
    host: &dyn Host,
    active: &[(SinkId, SinkRow)],
) -> super::TenantCounts {
    let mut counts = super::TenantCounts::new();
    for (SinkId { tenant, .. }, row) in active {
        let [waiting, dead] = counts.entry(tenant.clone()).or_default();
        *waiting += row.waiting;
        *dead += row.dead;
        yield_if_due(host).await;
    }
    counts
}
