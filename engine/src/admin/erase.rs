//! `POST /v1/erasures`: permanently erases hooks by id.

use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_wal::HookId;
use serde_json::{Map, Value, json};

use super::api::{DebouncedDelivery, Erasure};
use super::audit::{self, AuditedAction, Caller, Trail};
use super::invalid::invalid_because;
use super::reply::{self, Refused, Reply};
use crate::cores::Core;
use crate::fleet::erasures::{self, Incomplete};
use crate::jobs::scan::dead_letters::received_ms;
use crate::records::erase::{Debounced, debounced};

/// Each id is one write to the archive, and the audit record lists all of them.
pub(super) const IDS_MAX: usize = 100;
const ACTION: &str = "hook.erase";
/// The newest audit rows in which a repeated erasure finds the tenants of its hooks.
const REPEAT_ROWS: usize = 1000;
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
    let who = &caller.principal;
    let mut owners = match super::history::owners(core, &ids, who.is_limited()).await {
        // They would only label the audit rows, which must not prevent the erasure.
        Err(_) if !who.is_limited() => BTreeMap::new(),
        owners => owners?,
    };
    if who.is_limited() && owners.len() < ids.len() {
        add_erased(core, &ids, &mut owners).await?;
    }
    ids.retain(|id| who.sees_owner(owners.get(id).map(String::as_str)));
    if ids.is_empty() {
        return Ok(reply::ok(&Erasure::default()));
    }
    let texts: Vec<String> = ids.iter().map(HookId::to_string).collect();
    let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
    for id in &ids {
        by_tenant
            .entry(owners.remove(id))
            .or_default()
            .push(id.to_string());
    }
    let audited = Vec::from_iter(by_tenant.into_iter().map(|(tenant, ids)| AuditedAction {
        action: ACTION,
        tenant,
        resource: "hooks".into(),
        before: None,
        after: json!({ "ids": ids }),
    }));
    let debounced = debounced(core, ids.clone().into())
        .await
        .map_err(Incomplete::from)?;
    let work = async { Ok(erasures::erase(core, ids.into()).await?) };
    let erased = trail.run_all(core, caller, &audited, work).await?;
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

/// After an incomplete erasure, only its audit row may still have the tenant of a hook.
async fn add_erased(
    core: &Core,
    ids: &[HookId],
    owners: &mut BTreeMap<HookId, String>,
) -> Result<(), Refused> {
    let home = audit::home(core)?;
    let rows = Vec::from_iter(
        home.store
            .state()
            .meta()
            .audit_before(u64::MAX)
            .take(REPEAT_ROWS)
            .cloned(),
    );
    for row in &rows {
        let record = Value::Object(audit::view(row).record);
        if let Some(tenant) = record["tenant"]
            .as_str()
            .filter(|_| record["action"] == ACTION)
        {
            let erased = super::purge::sorted_ids(&record["detail"]["ids"]).unwrap_or_default();
            for id in erased
                .into_iter()
                .filter(|id| ids.binary_search(id).is_ok())
            {
                owners.entry(id).or_insert_with(|| tenant.into());
            }
        }
        crate::routing::yield_if_due(&*core.host).await;
    }
    Ok(())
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
