//! Stores rate limit overrides: one row per tenant in shard 0, with the limits as JSON. Runs on core 0.

use std::rc::Rc;

use ankusa_commit::rows::{Batch, table};
use ankusa_config::rate_limits::RateLimit;
use ankusa_cores::Core;

use crate::Membership;
use crate::settings::{self, Proposal, SettingsError};

/// Applies the stored overrides. Must run before any core accepts hooks.
pub fn load(core: &Core) {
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
pub async fn save(
    core: &Rc<Core>,
    membership: &Membership,
    tenant: &str,
    limit: Option<RateLimit>,
) -> Result<(), SettingsError> {
    let proposal = Proposal {
        changes: vec![(
            format!("{}{tenant}", settings::LIMIT),
            limit.map(RateLimit::to_json),
        )],
        expected: None,
    };
    let commit = async |core, membership| {
        settings::commit(&core, &membership, proposal, Batch::default()).await
    };
    settings::detached(core, membership, commit).await
}
