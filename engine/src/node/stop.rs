//! The clean shutdown of a core: finishes its deliveries, stops accepting, saves each shard's intake log
//! offset and closes the shards.
//!
//! If a supervisor keeps the socket, the next process follows, so this one starts no further delivery. Otherwise
//! nothing may follow, so it delivers for as long as it accepts hooks.
//!
//! Waiting steps have timeouts, and a step that times out is reported. Runs on a shard core.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ankusa_events::{archive, history};
use ankusa_host_loss::{log_monitor, takeover};
use ankusa_net::server::Server;
use ankusa_wal::Host;
use futures_lite::FutureExt;

use super::running::Running;

/// How long an idle connection may take to send one more request, whose response then ends it. Closing
/// it at once would fail a request in transit.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(3);

/// The same for the first request of a new connection, if the port closes.
const FIRST_REQUEST_WAIT: Duration = Duration::from_millis(500);

/// How long the hooks that were accepted during the shutdown may wait for their attempt, after the port has closed.
const LAST_HOOKS_WAIT: Duration = Duration::from_secs(5);

/// Minimum time for the last requests, even if the deliveries have used up `node.shutdown_ms`.
const REQUEST_GRACE: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Minimum time for writing the accepted hooks, even if `node.shutdown_ms` has already passed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for saving a shard's intake log offset.
const MARKS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a shutdown waits for admin responses in flight.
const ADMIN_GRACE: Duration = Duration::from_secs(1);

/// Returns when `is_done` does, or after `timeout`.
async fn wait_until(core: &Running, timeout: Duration, mut is_done: impl FnMut() -> bool) {
    let end_us = core.host().mono_us() + timeout.as_micros() as u64;
    while !is_done() && core.host().mono_us() < end_us {
        core.host().sleep(POLL_INTERVAL).await;
    }
}

/// Stops delivering, and waits for the running deliveries and for the connections that may be reused.
async fn prepare_restart(core: &Running, server: Option<&Server>, left: impl Fn() -> Duration) {
    let shards = core.shards();
    for shard in &shards {
        shard.dispatch.begin_stop();
    }
    for shard in &shards {
        shard.dispatch.stop(left()).await;
    }
    if let Some(server) = server {
        server
            .drain_pools(LAST_REQUEST_WAIT)
            .or(core.host().sleep(left()))
            .await;
    }
}

/// Accepts hooks until the running deliveries have ended, then finishes the requests and closes the shards.
/// `server` is `None` if the node has not served yet. Returns the faults of an unclean shutdown.
pub(super) async fn shut_down(
    core: &Rc<Running>,
    server: Option<Server>,
    is_socket_stored: bool,
) -> Option<String> {
    let grace = Duration::from_millis(core.config().node.shutdown_ms);
    core.services.health.begin_drain(core);
    let shards = core.shards();
    let began_us = core.host().mono_us();
    let left = || {
        let taken_us = core.host().mono_us().saturating_sub(began_us);
        grace.saturating_sub(Duration::from_micros(taken_us))
    };
    let is_retiring = || {
        core.services
            .membership
            .get()
            .is_some_and(|fleet| fleet.is_retiring())
    };
    let is_socket_kept = is_socket_stored && !is_retiring();
    let mut last_work = Vec::new();
    if core.is_serving() {
        if is_socket_kept {
            prepare_restart(core, server.as_ref(), left).await;
        } else {
            last_work.extend(shards.iter().map(|shard| shard.dispatch.last_work()));
            let have_ended = || last_work.iter_mut().all(|work| work.have_attempts_ended());
            wait_until(core, left(), have_ended).await;
        }
        let busy = &core.process.busy_cores;
        assert!(busy.fetch_sub(1, Ordering::SeqCst) > 0, "the core served");
        wait_until(core, left(), || busy.load(Ordering::SeqCst) == 0).await;
    }
    core.begin_stop();
    core.services.health.uptime().set_stopped();
    // A probe can still arrive on an open connection, and a 503 would make the balancer withhold hooks.
    if !core.services.health.stays_ready(core)
        && let Some(ingest) = core.ingest()
    {
        ingest.close();
    }
    let mut faults = Vec::new();
    if let Some(server) = server {
        let wait = if is_socket_kept {
            LAST_REQUEST_WAIT
        } else {
            FIRST_REQUEST_WAIT
        };
        server.stop_accepting(wait).await;
        let report = server.stop(left().max(REQUEST_GRACE)).await;
        if report.connections_left > 0 {
            faults.push(format!(
                "{} connections were still busy",
                report.connections_left
            ));
        }
    }
    ankusa_health::gaps::flush(core);
    let are_tried = || last_work.iter_mut().all(|work| work.are_hooks_tried());
    wait_until(core, left().min(LAST_HOOKS_WAIT), are_tried).await;
    for shard in &shards {
        shard.dispatch.begin_stop();
    }
    for shard in &shards {
        ankusa_health::gaps::copy::write(core, shard).await;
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
            core.host().sleep(left().max(DRAIN_TIMEOUT)).await;
            false
        };
        if !drained.or(late).await {
            faults.push(format!(
                "shard {}: hooks were still being written",
                shard.id
            ));
        }
    }
    archive::wait_until_flushed(core, &core.services.events).await;
    if let Some(intake) = core.intake().filter(|_| core.is_serving()) {
        log_monitor::ask_head(intake, core.host()).await;
        takeover::wait_until_read(intake, core.host()).await;
    }
    for shard in shards {
        if core.log.borrow().is_some() && !shard.commit.settle_marks(MARKS_TIMEOUT).await {
            faults.push(format!(
                "shard {}: cannot save the intake log offset; the next start replays from an earlier one",
                shard.id
            ));
        }
        ankusa_health::counts::upkeep::stop(core, &shard);
        if let Err(error) = shard.store.close().await {
            faults.push(format!("shard {}: {error}", shard.id));
        }
    }
    history::send_batches(core, &core.services.events);
    if let Some(log) = core.log.borrow_mut().take() {
        log.stop();
    }
    // Stop the admin port last, so that an operator can watch the shutdown.
    // A retiring node keeps it until the process exits.
    let admin = core.admin.borrow_mut().take_if(|_| !is_retiring());
    if let Some(admin) = admin {
        admin.stop(ADMIN_GRACE).await;
    }
    (!faults.is_empty()).then(|| faults.join("; "))
}
