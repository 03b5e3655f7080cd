//! Builds the status for a caller that is limited to some tenants. Each member is copied explicitly, so that a member
//! which is added to the node's status later is hidden from tenants by default. This file does no I/O.

use ankusa_api::{HistoryStatus, Queue, Status, StoreStatus};

/// Reduces the status to the members that such a caller may see. The caller of this function must already have
/// limited the sinks, refusals and quotas in `all`, and the count `quarantined`, to the visible tenants.
pub(super) fn narrow(all: Status, quarantined: u64) -> Status {
    Status {
        instance: all.instance,
        version: all.version,
        tenants: all.tenants,
        mode: all.mode,
        now: all.now,
        started_at: all.started_at,
        ready: all.ready,
        promise: all.promise,
        refusals: all.refusals,
        store: all.store.map(|store| StoreStatus {
            state: store.state,
            ..StoreStatus::default()
        }),
        history: all.history.map(|history| HistoryStatus {
            kept_since: history.kept_since,
            ..HistoryStatus::default()
        }),
        has_archive: all.has_archive,
        queue: Queue {
            waiting: all.queue.waiting,
            in_flight: all.queue.in_flight,
            dead: all.queue.dead,
            quarantined,
            ..Queue::default()
        },
        tenants_at_quota: all.tenants_at_quota,
        sinks_total: all.sinks_total,
        sinks: all.sinks,
        ..Status::default()
    }
}
