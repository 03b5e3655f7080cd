//! Asks the other nodes whether a queue that is idle here has consumers there. Runs on the thread of the pull port.
//!
//! A consumer's `ReceiveMessage` request is passed on only until a node has a message, so the remaining nodes do not
//! see that poll. Without this check, they would take the queue for abandoned, warn about it, and discard its hooks
//! after `discard_after_ms`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_config::Secret;
use ankusa_delivery::sinks::pull::{Activity, Queue, idle_time, signed};
use ankusa_ring::lock;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::json;

use super::Port;
use super::peers::Peer;

/// The name of the additional member with which a node reports the activity of a queue, in its response to a
/// forwarded `GetQueueAttributes`.
pub(super) const MEMBER: &str = "Activity";
const INTERVAL: Duration = Duration::from_millis(250);
/// The most queues that are checked at the same time.
const CHECKS_MAX: usize = 8;

/// Checks the idle queues at every `INTERVAL`, until the process ends.
pub(super) async fn watch(port: &Port) {
    let (clock, mut known) = (&port.queues.clock, Vec::new());
    loop {
        clock.sleep(INTERVAL).await;
        let (peers, queues) = (port.peers.all(), port.queues.all());
        // Restart the idle time of every queue if this node may have missed a poll: another node cannot reach it, a
        // node that may have served a poll has left, or the port is not serving.
        let has_left = |old: &Peer| peers.iter().all(|peer| peer.id != old.id);
        if port.peers.exchange_failures()
            || known.iter().any(has_left)
            || !port.is_serving.load(Ordering::SeqCst)
        {
            (queues.iter()).for_each(|queue| lock(&queue.usage).restart(clock.now()));
        }
        futures_util::stream::iter(&queues)
            .for_each_concurrent(CHECKS_MAX, |queue| check(port, &peers, queue))
            .await;
        known = peers;
    }
}

async fn check(port: &Port, peers: &[Peer], queue: &Queue) {
    let (now, has_hooks) = (port.queues.clock.now(), lock(&queue.usage).backlog() > 0);
    let sink = has_hooks.then(|| port.config().pull_sink(&queue.name));
    let Some(sink) = sink.flatten() else {
        return lock(&queue.usage).restart(now);
    };
    if lock(&queue.usage).needs_check(idle_time(sink.discard_after), now) {
        let peers = peers
            .iter()
            .filter(|_| !ankusa_wal::planted!(PollCountsOnOneNode));
        let answers = join_all(peers.map(|peer| ask(port, peer, queue, &sink.secrets))).await;
        lock(&queue.usage).checked(now, answers);
    }
}

/// Asks `peer` for the activity of its queue. Each secret is tried, because the other node may have only one of
/// them during a rotation.
async fn ask(port: &Port, peer: &Peer, queue: &Queue, secrets: &[Secret]) -> Option<Activity> {
    let body = json!({ "QueueName": queue.name.join(".") });
    for secret in secrets.iter().take_while(|_| !port.peers.is_skipped(peer)) {
        let now_ms = port.queues.clock.system().wall_ms();
        let request = signed("GetQueueAttributes", &body, secret.expose_str(), now_ms);
        if let Some(reply) = port.peers.call(peer, &request).await {
            return serde_json::from_value(reply[MEMBER].clone()).ok();
        }
    }
    None
}
