//! Reports the faults of the dedupe keys that several nodes share in Redis. Pure.
//!
//! There are two faults. Redis may have lost keys. Or a node has stopped renewing its *lease*, the entry in Redis which
//! shows that it runs, so the other nodes ignore its keys. Neither fault loses a hook, but a provider's retry may be
//! delivered again.

use ankusa_config::Config;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::metrics::{Metric, Registry};

/// How long a loss of keys is reported.
const WINDOW_S: u64 = 3600;

pub(super) fn problem(registry: &Registry, now_ms: u64) -> Option<Problem> {
    let reset_s = registry.total(Metric::DedupeFleetLastReset, 0);
    let age_s = (now_ms / 1000).saturating_sub(reset_s);
    (reset_s > 0 && age_s < WINDOW_S).then(|| {
        Problem::warning(
            Code::FleetKeysLost,
            Subject::Node,
            format!("Redis may have lost dedupe keys {age_s} seconds ago, in an eviction, restart, failover \
             or flush. No hook is lost, but a retry at another node may be delivered again."),
            Advice::new()
                .run(
                    "Read the cause in the node's log, and check Redis",
                    "ankusa doctor",
                )
                .step("Redis needs enough maxmemory, maxmemory-policy noeviction and appendonly yes."),
        )
    })
}

/// Warns if other nodes have stopped renewing their leases. With `fleet.shared` there is no warning, because the
/// heartbeats already report an absent node, and also show whether it was rescued.
pub(super) fn lapsed_leases(registry: &Registry, config: &Config) -> Option<Problem> {
    let nodes = match registry.total(Metric::DedupeFleetAbsentNodes, 0) {
        0 => return None,
        1 => "Another node has stopped renewing its lease".to_owned(),
        count => format!("{count} other nodes have stopped renewing their leases"),
    };
    (!config.sharing.is_shared).then(|| {
        Problem::warning(
            Code::PeerLeaseLapsed,
            Subject::Node,
            format!(
                "{nodes} in Redis, and may have undelivered hooks. Earlier dedupe keys are ignored, so \
                 resent events are accepted, and a retry may be delivered again."
            ),
            Advice::new()
                .step("This node's log names each absent node. Start it again.")
                .step("If its host is lost, replace it, and ask the providers to resend the events that the consumers lack."),
        )
    })
}
