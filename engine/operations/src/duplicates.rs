//! `retry.on_duplicate`: makes the dead letters of a hook due again when its provider resends it.
//!
//! The original can be in any shard, and with fleet dedupe on any node. The search runs in the background, in
//! batches. If it fails, the delivery stays a dead letter.
//!
//! Each core queues the IDs that its own requests report, and runs its own search. A shard is changed on its own core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::Batch;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_delivery::dispatch::LaneState;
use ankusa_delivery::dispatch::retry::dead_code::CANCELLED;
use ankusa_fleet::Membership;
use ankusa_fleet::peers::{self, Message};
use ankusa_wal::state::RowState;
use ankusa_wal::{Delivery, DeliveryState, Disk, HookId, Host, Record, Seq, SinkNo, TaskClass};
use futures_util::StreamExt;
use serde_json::json;

/// The admin route through which a node passes the IDs to the other nodes of its fleet.
pub const ROUTE: &str = "/v1/fleet/duplicates";
/// The limit on the IDs that wait on one core.
const QUEUED_MAX: usize = 100_000;
/// The most IDs in a search, and the most records in a write.
const BATCH_MAX: usize = 500;
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Queue {
    ids: RefCell<BTreeSet<HookId>>,
    is_draining: Cell<bool>,
}

/// The function to which a core's pipeline reports the original of a duplicate.
pub fn listener(core: &Rc<Core>, membership: &Membership) -> Box<dyn Fn(HookId)> {
    let (core, membership) = (Rc::clone(core), membership.clone());
    let queue = Rc::new(Queue::default());
    Box::new(move |id| {
        if queue.ids.borrow().len() >= QUEUED_MAX {
            return log_failure("too many duplicates are waiting");
        }
        queue.ids.borrow_mut().insert(id);
        if !queue.is_draining.replace(true) {
            core.host().start(
                TaskClass::Dispatch,
                drain(Rc::clone(&core), membership.clone(), Rc::clone(&queue)),
            );
        }
    })
}

fn log_failure(error: impl std::fmt::Display) {
    ankusa_limits::log_limited!(warn, LOG_INTERVAL, %error, "the dead letters of a resent hook may not be retried");
}

async fn drain(core: Rc<Core>, membership: Membership, queue: Rc<Queue>) {
    while !core.is_stopping() && !queue.ids.borrow().is_empty() {
        let ids = std::iter::from_fn(|| queue.ids.borrow_mut().pop_first());
        let ids: Arc<[HookId]> = ids.take(BATCH_MAX).collect();
        retry_here(&core, Arc::clone(&ids)).await;
        retry_on_peers(&core, &membership, &ids).await;
        core.host().sleep(BATCH_INTERVAL).await;
    }
    queue.is_draining.set(false);
}

async fn retry_on_peers(core: &Core, membership: &Membership, ids: &[HookId]) {
    let Some(fleet) = membership.shared() else {
        return;
    };
    let body = json!({ "ids": Vec::from_iter(ids.iter().map(HookId::to_string)) }).to_string();
    let message = Message {
        method: "POST",
        target: ROUTE,
        body: body.as_bytes(),
    };
    let live = fleet.live_nodes();
    let others = fleet
        .peers()
        .into_iter()
        .filter(|peer| live.contains(&peer.id));
    let tell = |peer: peers::Peer| async move {
        match peer
            .call(core, fleet, peers::Access::OWN_ADMIN, message, TIMEOUT)
            .await
        {
            Ok((status, _)) if status.is_success() => {}
            Ok((status, _)) => log_failure(format!("node {} answers {status}", peer.id)),
            Err(error) => log_failure(format!("node {}: {error}", peer.id)),
        }
    };
    futures_util::stream::iter(others)
        .for_each_concurrent(peers::CONCURRENCY, tell)
        .await;
}

/// Retries this node's dead letters of these hooks, and returns their number.
pub async fn retry_here(core: &Rc<Core>, ids: Arc<[HookId]>) -> u64 {
    let counts = ask::every_core(core, TIMEOUT, move |core| {
        let ids = Arc::clone(&ids);
        Box::pin(async move {
            let shards = core.shards();
            let mut count = 0;
            for shard in shards
                .iter()
                .filter(|_| core.is_serving() && !core.is_stopping())
            {
                for rows in dead_letters(shard, &ids).chunks(BATCH_MAX) {
                    count += make_due(shard, rows, core.host().wall_ms()).await;
                }
            }
            count
        })
    });
    counts.await.into_iter().flatten().sum::<u64>()
}

/// Returns the hook and sink of each dead letter that these hooks have in a shard. It leaves out cancelled deliveries,
/// those of sinks that are no longer configured, and *mismatches*. A mismatch is a hook that had the dedupe key of
/// another hook but different content.
fn dead_letters<D: Disk>(shard: &Shard<D>, ids: &[HookId]) -> Vec<(Seq, SinkNo)> {
    let state = shard.store.state();
    let slots = ids.iter().filter_map(|id| state.slot_of_id(*id));
    slots
        .flat_map(|slot| state.rows(slot))
        .map(|row| state.row(row))
        .filter(|row| matches!(row.state, RowState::Failed { reason, .. } if reason != CANCELLED))
        .filter(|row| shard.dispatch.sink_state(row.sink) != LaneState::Gone)
        .filter_map(|row| Some((state.hook(row.slot)?.seq, row.sink)))
        .collect()
}

async fn make_due<D: Disk>(shard: &Shard<D>, rows: &[(Seq, SinkNo)], due_ms: u64) -> u64 {
    let mut batch = Batch::default();
    for &(seq, sink) in rows {
        batch.record(Record::Delivery(Delivery {
            seq,
            sink,
            attempts: 0,
            due_ms,
            state: DeliveryState::Due,
            reason: 0,
        }));
    }
    // The delivery records have changed the state in memory even if the write fails, so the deliveries are scheduled in
    // either case.
    if let Err(error) = shard.commit.write_rows(batch).await {
        log_failure(error);
    }
    let mut count = 0;
    for &(seq, sink) in rows {
        let state = shard.store.state();
        if let Some(RowState::Due { .. }) = state.row_of(seq, sink).map(|row| state.row(row).state)
        {
            shard.dispatch.made_due(seq, sink);
            count += 1;
        }
    }
    count
}
