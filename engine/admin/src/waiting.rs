//! `GET /v1/hooks`: lists pending deliveries, oldest hook first, with what each is waiting for.
//!
//! Use it to find stuck deliveries. Every shard scans its live hooks in batches and keeps the oldest `limit`
//! deliveries. There is no paging, because the order changes with every delivery. Runs on the admin core.
//! Each shard is scanned on its own core.

use std::rc::Rc;

use ankusa_api as api;
use ankusa_api::{Names, WaitingDelivery};
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_delivery::dispatch::{BreakerState, LaneState};
use ankusa_jobs::scan::waiting::{TIMEOUT, Waiting, oldest};
use ankusa_wal::{Disk, Host, Seq, SinkNo};

use super::input::Query;
use super::reply::{self, Refused, Reply};
use crate::Services;

/// Returns the oldest waiting deliveries. Sink responses are included only if `is_admin`.
pub(crate) async fn list(
    core: &Rc<Core>,
    services: &Services,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let limit = query.limit()?;
    let wanted = query.wanted()?;
    let task = move |core: Rc<Core>| -> ankusa_wal::host::LocalFuture<Vec<WaitingDelivery>> {
        let wanted = wanted.clone();
        Box::pin(async move {
            let shards = core.shards();
            let mut all = Vec::new();
            for shard in shards {
                let oldest = oldest(core.host(), &shard, &wanted, limit).await;
                for (n, ((received_ms, _), one)) in oldest.into_iter().enumerate() {
                    if n % reply::SLICE_ITEMS == reply::SLICE_ITEMS - 1 {
                        core.host().yield_now().await;
                    }
                    all.push(view(core.host(), &shard, received_ms, &one));
                }
                core.host().yield_now().await;
            }
            all
        })
    };
    let mut items: Vec<WaitingDelivery> = Vec::new();
    for answer in ask::every_core(core, TIMEOUT, task).await {
        // Fail if a core does not reply, because it may have the oldest hooks.
        let mut shards = answer?.into_iter();
        while shards.len() > 0 {
            items.extend(shards.by_ref().take(limit.max(1)));
            items.sort_by_key(|item| item.received_at);
            items.truncate(limit);
            core.host().yield_now().await;
        }
    }
    if query.flag("details")? {
        let page = items.iter().map(|item| (&item.id, &item.names));
        for (index, details, last) in
            super::details::of_page(core, services, page, is_admin).await?
        {
            items[index].details = Some(details);
            items[index].last = Some(last);
        }
    }
    Ok(reply::page(core.host(), &api::Waiting::default(), items).await)
}

pub(super) fn view<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    received_ms: u64,
    one: &Waiting,
) -> WaitingDelivery {
    let state = shard.store.state();
    WaitingDelivery {
        id: one.id.to_string(),
        names: Names::of(state.names().get(one.sink)),
        attempts: one.attempts,
        received_at: received_ms,
        due_at: one.due_ms.max(received_ms),
        waits_for: waits_for(host, shard, one.seq, one.sink, one.due_ms).into(),
        details: None,
        last: None,
    }
}

/// The code for what a pending delivery is waiting for.
pub(super) fn waits_for<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    seq: Seq,
    sink: SinkNo,
    due_ms: u64,
) -> &'static str {
    let is_open = shard.dispatch.breaker(sink) != BreakerState::Closed;
    match shard.dispatch.sink_state(sink) {
        LaneState::Live(config) if config.paused => "paused_sink",
        _ if is_open => "failing_sink",
        _ if due_ms > host.wall_ms() => "next_attempt",
        _ => shard.dispatch.group_wait(seq, sink).unwrap_or("turn"),
    }
}
