//! Stores rate limit overrides: one row per tenant in shard 0, with the limits as JSON. Runs on core 0.

use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::{Host, TaskClass};
use futures_lite::FutureExt;

use crate::commit::rows::{Batch, RowError, table};
use crate::config::rate_limits::RateLimit;
use crate::cores::Core;

const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Applies the stored overrides. Must run before any core accepts hooks.
pub(crate) fn load(core: &Core) {
    let Ok(home) = core.home() else { return };
    let state = home.store.state();
    for (tenant, json) in state.table(table::LIMITS).iter() {
        let tenant = String::from_utf8_lossy(tenant);
        let fields = serde_json::from_slice(json).ok();
        match fields.and_then(|fields| RateLimit::from_json(&fields).ok()) {
            Some(limit) => core.rate_limits().set_override(&tenant, Some(limit)),
            None => {
                tracing::error!(%tenant, "ignoring an invalid rate limit override; set it again or delete it")
            }
        }
    }
}

/// Stores or deletes an override, and applies the change once it is durable. After a timeout or
/// cancellation both steps continue, so the limits in effect always match the store.
pub(crate) async fn save(
    core: &Rc<Core>,
    tenant: &str,
    limit: Option<RateLimit>,
) -> Result<(), RowError> {
    let home = core.home().map_err(|_| RowError::Unavailable)?;
    let mut batch = Batch::default();
    match limit {
        Some(limit) => batch.put(table::LIMITS, tenant, limit.to_json().to_string()),
        None => batch.delete(table::LIMITS, tenant),
    }
    let (tenant, limits) = (tenant.to_owned(), core.rate_limits());
    let (done, result) = futures_channel::oneshot::channel();
    core.host.start(TaskClass::Dispatch, async move {
        let written = home.commit.write_rows(batch).await;
        let _ = done.send(written.map(|_| limits.set_override(&tenant, limit)));
    });
    let timeout = async {
        core.host.sleep(WRITE_TIMEOUT).await;
        Ok(Err(RowError::Unavailable))
    };
    result
        .or(timeout)
        .await
        .unwrap_or(Err(RowError::Unavailable))
}
