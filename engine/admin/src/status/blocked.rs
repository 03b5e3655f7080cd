//! Finds the tenants that are at their backlog quota, and the replay jobs that make no progress.

use std::collections::BTreeSet;

use ankusa_api::TenantAtQuota;
use ankusa_cores::Core;
use ankusa_jobs::replay::{ReplayState, job, parts};
use ankusa_routing::yield_if_due;
use ankusa_runtime::names::SinkId;

use super::sinks::SinkRow;

/// Returns the tenants whose backlog quota has no room for another hook of their average size. Only the tenants of
/// the sinks in `active` are checked.
pub(super) async fn tenants(core: &Core, active: &[(SinkId, SinkRow)]) -> Vec<TenantAtQuota> {
    let (mut seen, mut full) = (BTreeSet::new(), Vec::new());
    for (SinkId { tenant, .. }, _) in active {
        yield_if_due(core.host()).await;
        if !seen.insert(tenant) {
            continue;
        }
        let (limit, _) = core.rate_limits().of_tenant(tenant);
        let used = core.rate_limits().backlog(tenant).used();
        let average_bytes = used.bytes / used.count.max(1);
        let (key, max) = match (limit.max_queue, limit.max_queue_bytes) {
            (Some(max), _) if used.count >= max => ("max_queue", max),
            (_, Some(max)) if used.bytes + average_bytes > max => ("max_queue_bytes", max),
            _ => continue,
        };
        full.push(TenantAtQuota {
            tenant: tenant.clone(),
            key: key.into(),
            limit: max,
        });
    }
    full
}

/// The id and error of each running job whose last step failed on this core.
pub(super) fn replays(core: &Core) -> Vec<(String, String)> {
    let mut blocked = Vec::new();
    for shard in core.shards().iter() {
        let state = shard.store.state();
        for (_, part) in parts(&state).filter(|(_, part)| part.state == ReplayState::Running) {
            blocked
                .extend(job::error_of(&state, part.id).map(|error| (part.id.to_string(), error)));
        }
    }
    blocked
}
