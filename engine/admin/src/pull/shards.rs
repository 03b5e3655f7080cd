//! Passes deletes and changes of leases from the thread of the pull port to the core of their shard.
//!
//! A received message is *leased* to its consumer, and a `Settlement` deletes it or changes the length of that lease.
//! Only the shard's core may change a delivery, so each core registers a channel here and serves it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_delivery::dispatch::queue::lease::{LeaseError, Settlement};
use ankusa_delivery::sinks::pull::{Clock, Queue};
use ankusa_ring::lock;
use ankusa_routing::yield_if_due;
use ankusa_wal::ShardId;
use futures_channel::oneshot;
use futures_util::StreamExt;
use tokio::sync::mpsc;

/// Limit on the requests that a core handles at once, and on those in its queue. Further ones wait.
const REQUESTS_MAX: usize = 1024;
/// How long a request waits if its shard is not registered yet. The cores register their shards just after the port
/// has begun to serve.
const REGISTRATION_TIME: Duration = Duration::from_millis(500);

type Request = (
    Arc<Queue>,
    Settlement,
    oneshot::Sender<Result<(), LeaseError>>,
);

#[derive(Default)]
pub(super) struct Shards(Mutex<BTreeMap<ShardId, mpsc::Sender<Request>>>);

impl Shards {
    pub(super) async fn settle(
        &self,
        clock: &Clock,
        queue: &Arc<Queue>,
        request: Settlement,
    ) -> Result<(), LeaseError> {
        let find = || lock(&self.0).get(&request.receipt.shard).cloned();
        if find().is_none() {
            clock.sleep(REGISTRATION_TIME).await;
        }
        let Some(core) = find() else {
            return request.without_message();
        };
        let (reply, result) = oneshot::channel();
        core.send((Arc::clone(queue), request, reply))
            .await
            .map_err(|_| LeaseError::Busy)?;
        result.await.unwrap_or(Err(LeaseError::Busy))
    }

    /// Handles the requests for the shards of a core, until it is dropped.
    pub(super) async fn serve(&self, core: &Core) {
        let (sender, mut requests) = mpsc::channel::<Request>(REQUESTS_MAX);
        lock(&self.0).extend(core.shards().iter().map(|shard| (shard.id, sender.clone())));
        futures_util::stream::poll_fn(|cx| requests.poll_recv(cx))
            .for_each_concurrent(REQUESTS_MAX, |(queue, request, reply)| async move {
                yield_if_due(core.host()).await;
                let result = settle(core, &queue, &request).await;
                let _ = reply.send(result.unwrap_or_else(|| request.without_message()));
            })
            .await;
    }
}

/// Applies the settlement in its shard. Returns `None` if the shard or the sink no longer exists.
async fn settle(
    core: &Core,
    queue: &Queue,
    request: &Settlement,
) -> Option<Result<(), LeaseError>> {
    let shard = core
        .shards()
        .iter()
        .find(|shard| shard.id == request.receipt.shard)
        .cloned()?;
    let sink = queue.name.number(&shard.store.state())?;
    Some(shard.dispatch.settle(sink, request).await)
}
