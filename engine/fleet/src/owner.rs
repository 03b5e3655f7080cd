//! The thread `fleet-owner`, which tells a starting node with the same ID that this one still accepts hooks.
//!
//! Only one host may run under an ID. A replacement therefore asks through the backup store before it takes over, and
//! waits while the current *owner* answers. This node answers only while it is ready. The exchange itself is in
//! `ankusa_host_loss::takeover::liveness`.

use ankusa_health::readiness;
use ankusa_host_loss::takeover::liveness::{self, ANSWER_INTERVAL, SILENCE};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_ring::lock;

use super::Fleet;

/// Answers the requests of starting nodes until the process ends.
pub(super) fn run(fleet: &Fleet) {
    fleet.wait_until_serving();
    let mut answered = Vec::new();
    let is_ready = || {
        let check = fleet.on_core(ANSWER_INTERVAL, {
            let health = fleet.node.health.clone();
            move |core| Box::pin(async move { readiness::whole(&core, &health).await.is_ready })
        });
        check.unwrap_or(false)
    };
    loop {
        let config = fleet.config();
        // A node that stores its configuration answers even if it would not itself wait for an owner, because a
        // replacement that starts from the stored configuration always asks.
        if config.waits_for_owner() || config.stores_configuration() {
            match liveness::answer(&fleet.place().stores, &mut answered, is_ready) {
                Ok(true) => *lock(&fleet.replacement_waits) = Some(fleet.system.deadline(SILENCE)),
                Ok(false) => {}
                // This is logged only at debug level, because the backups already report an unavailable store.
                Err(error) => tracing::debug!(%error, "cannot answer a starting node"),
            }
        }
        fleet.system.sleep(ANSWER_INTERVAL);
    }
}

/// A warning if another host has recently asked to take over this node's id.
pub fn problem(fleet: &Fleet) -> Option<Problem> {
    lock(&fleet.replacement_waits)
        .as_ref()
        .filter(|until| !until.has_passed())?;
    Some(Problem::warning(
        Code::ReplacementWaiting,
        Subject::Node,
        format!(
            "Another host waits to become node {}. If this one is down for {SILENCE:?}, as in a reboot, the other takes over, and this one then refuses all hooks.",
            fleet.id
        ),
        "Unless you are moving the traffic there, stop and disable the service on the other host. Its log says owner_running.",
    ))
}
