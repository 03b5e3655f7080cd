//! The clean shutdown of a core: finishes its deliveries, stops accepting, saves each shard's intake log
//! offset and closes the shards.
//!
//! Waiting steps have timeouts, and a step that times out is reported. Runs on a shard core.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_net::internal::{drain_pools, stop_accepting};
use ankusa_net::server::Server;
use ankusa_wal::Host;
use futures_lite::FutureExt;

use crate::cores::Core;
use crate::host_loss::log_monitor;
use crate::host_loss::takeover;
use crate::records::{archive, history, uptime};

/// How long an idle connection may take to send one more request, whose response then ends it. Closing
/// it at once would fail a request in transit.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(3);

/// Minimum time for the last requests, even if the deliveries have used up `node.shutdown_ms`.
const REQUEST_GRACE: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Minimum time for writing the accepted hooks, even if `node.shutdown_ms` has already passed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for saving a shard's intake log offset.
const MARKS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a shutdown waits for admin responses in flight.
const ADMIN_GRACE: Duration = Duration::from_secs(1);

/// Returns when no core has a running delivery or a connection that may be reused, or after `grace`.
async fn wait_until_quiet(core: &Core, server: Option<&Server>, grace: Duration) {
    let waited = {
        let began_us = core.host.mono_us();
        move || Duration::from_micros(core.host.mono_us() - began_us)
    };
    let shards = core.shards.borrow().clone();
    for shard in shards {
        shard.dispatch.stop(grace.saturating_sub(waited())).await;
    }
    if let Some(server) = server {
        let late = core.host.sleep(grace.saturating_sub(waited()));
        futures_lite::future::or(drain_pools(server, LAST_REQUEST_WAIT), late).await;
    }
    let busy = &core.node.busy_cores;
    assert!(busy.fetch_sub(1, Ordering::SeqCst) > 0, "the core served");
    while busy.load(Ordering::SeqCst) > 0 && waited() < grace {
        core.host.sleep(POLL_INTERVAL).await;
    }
}

/// Accepts hooks until the running deliveries have ended, then finishes the requests and closes the shards.
/// `server` is `None` if the node has not served yet. Returns the faults of an unclean shutdown.
pub(super) async fn shut_down(core: &Rc<Core>, server: Option<Server>) -> Option<String> {
    let grace = Duration::from_millis(core.config.borrow().node.shutdown_ms);
    core.ready.begin_drain();
    let shards = core.shards.borrow().clone();
    for shard in &shards {
        shard.dispatch.begin_stop();
    }
    let began_us = core.host.mono_us();
    let left = || {
        let taken_us = core.host.mono_us().saturating_sub(began_us);
        grace.saturating_sub(Duration::from_micros(taken_us))
    };
    if core.is_serving() {
        wait_until_quiet(core, server.as_ref(), grace).await;
    }
    core.begin_stop();
    uptime::get(&core.node).inspect(|uptime| uptime.set_stopped());
    if let Some(ingest) = core.ingest.borrow().as_ref() {
        ingest.close();
    }
    let mut faults = Vec::new();
    if let Some(server) = server {
        stop_accepting(&server, LAST_REQUEST_WAIT).await;
        let report = server.stop(left().max(REQUEST_GRACE)).await;
        if report.connections_left > 0 {
            faults.push(format!(
                "{} connections were still busy",
                report.connections_left
            ));
        }
    }
    for shard in &shards {
        if !shard.dispatch.stop(left()).await {
            faults.push(format!(
                "shard {}: deliveries were still in progress",
                shard.id
            ));
        }
        // A write that cannot finish (a full or hung disk) must not keep the other shards open.
        let drained = async {
            shard.commit.drain().await;
            true
        };
        let late = async {
            core.host.sleep(left().max(DRAIN_TIMEOUT)).await;
            false
        };
        if !drained.or(late).await {
            faults.push(format!(
                "shard {}: hooks were still being written",
                shard.id
            ));
        }
    }
    archive::wait_until_flushed(core).await;
    if let Some(intake) = core.intake.as_ref().filter(|_| core.is_serving()) {
        log_monitor::ask_head(intake, &*core.host).await;
        takeover::wait_until_read(intake, &*core.host).await;
    }
    for shard in shards {
        if core.log.borrow().is_some() && !shard.commit.settle_marks(MARKS_TIMEOUT).await {
            faults.push(format!(
                "shard {}: cannot save the intake log offset; the next start replays from an earlier one",
                shard.id
            ));
        }
        crate::records::counts::upkeep::stop(core, &shard);
        if let Err(error) = shard.store.close().await {
            faults.push(format!("shard {}: {error}", shard.id));
        }
    }
    history::send_batches(core);
    if let Some(log) = core.log.borrow_mut().take() {
        log.stop();
    }
    // Stop the admin port last, so that an operator can watch the shutdown.
    // A retiring node keeps it until the process exits.
    let is_retiring = crate::fleet::get(core).is_some_and(|fleet| fleet.is_retiring());
    let admin = core.admin.borrow_mut().take_if(|_| !is_retiring);
    if let Some(admin) = admin {
        admin.stop(ADMIN_GRACE).await;
    }
    (!faults.is_empty()).then(|| faults.join("; "))
}
