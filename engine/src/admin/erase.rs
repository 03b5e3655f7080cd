//! `POST /v1/erasures`: permanently erases hooks by id.

use std::rc::Rc;

use ankusa_wal::HookId;
use serde_json::{Map, Value, json};

use super::api::{DebouncedDelivery, Erasure};
use super::audit::{AuditedAction, Caller, Trail};
use super::invalid::invalid_because;
use super::reply::{self, Refused, Reply};
use crate::cores::Core;
use crate::fleet::erasures::{self, Incomplete};
use crate::jobs::scan::dead_letters::received_ms;
use crate::records::erase::{Debounced, debounced};

/// Each id is one write to the archive, and the audit record lists all of them.
pub(super) const IDS_MAX: usize = 100;
/// Allows for the time between the receipt of a hook and the start of its burst.
const BURST_DELAY_MS: u64 = 600_000;

impl From<Incomplete> for Refused {
    fn from(error: Incomplete) -> Refused {
        Refused::unavailable("erasure_incomplete")
            .with("reason", format!("{error}; repeat the request"))
    }
}

pub(super) async fn erase(
    core: &Rc<Core>,
    trail: &Trail,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let invalid = || invalid_because("ids", format!("expected a list of 1 to {IDS_MAX} hook ids"));
    let ids = body.get("ids").and_then(super::purge::sorted_ids);
    let mut ids = ids.filter(|ids| ids.len() <= IDS_MAX).ok_or_else(invalid)?;
    ids.dedup();
    let texts: Vec<String> = ids.iter().map(HookId::to_string).collect();
    let audited = AuditedAction {
        action: "hook.erase",
        tenant: None,
        resource: "hooks".into(),
        before: None,
        after: json!({ "ids": texts }),
    };
    let debounced = debounced(core, ids.clone().into())
        .await
        .map_err(Incomplete::from)?;
    let work = async { Ok(erasures::erase(core, ids.into()).await?) };
    let erased = trail.run(core, caller, &audited, work).await?;
    tracing::info!(
        hooks = texts.len(),
        removed = erased.stored.len(),
        "hooks were erased"
    );
    Ok(reply::ok(&Erasure {
        ids: texts,
        removed: erased.stored.len() as u64,
        marked: erased.has_markers,
        debounced: debounced.iter().map(describe).collect(),
    }))
}

fn describe(delivery: &Debounced) -> DebouncedDelivery {
    let name = &delivery.sink;
    let [tenant, source, sink] = [&name.tenant, &name.source, &name.name]
        .map(|part| String::from_utf8_lossy(part).into_owned());
    DebouncedDelivery {
        id: delivery.id.to_string(),
        tenant,
        source,
        sink,
        since: received_ms(&delivery.id.0).saturating_sub(delivery.burst_ms_max + BURST_DELAY_MS),
    }
}
