//! `POST /v1/erasures`: permanently erases hooks by id. `ankusa_events::erase` turns a selection into ids.
//!
//! `ankusa_operations::erasure` does the erasing. This file first finds the hooks, to learn their tenants for the
//! authorization and the audit trail, and afterwards describes what may remain. A *batch* is a request that is split
//! into several hooks, its *elements*. Runs on the admin core.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ankusa_api::{DebouncedDelivery, Erasure, lossy};
use ankusa_cores::Core;
use ankusa_events::erase::{Debounced, debounced};
use ankusa_events::history::{Purpose, Reach, Row, Trace};
use ankusa_jobs::replay::job::Selection;
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_operations::erasure::{self, Incomplete};
use ankusa_runtime::element_id;
use ankusa_wal::{HookId, Host};
use serde_json::{Map, Value, json};

use super::access::Principal;
use super::audit::{self, AuditedAction, Caller, Trail};
use super::history::{compile, usual_reach};
use super::invalid::invalid_because;
use super::reply::{self, Refused, Reply};
use crate::Services;

/// The most ids in one request. Each id is one write to the archive, and the audit record lists all of them.
pub(super) const IDS_MAX: usize = 100;
/// The page size of a search by ids. It has room for every id and for the batch that each may be an element of.
const PAGE_HOOKS: usize = 2 * IDS_MAX + 1;
const ACTION: &str = "hook.erase";
/// How many of the newest audit rows a repeated erasure searches for the tenants of its hooks.
const REPEAT_ROWS: usize = 1000;
/// A *burst* is a series of hooks of which a sink with `debounce` gets only the last. If that hook is erased, the
/// response says since when the skipped ones were received. That time is moved back by this margin, because a hook can
/// be received some time before its burst starts.
const BURST_DELAY_MS: u64 = 600_000;
/// The elements of a batch that release 0.4.0 has split have unrelated ids. They are searched for among the hooks that
/// were received up to this long after the batch.
const ELEMENT_DELAY_MS: u64 = 600_000;
/// The time limit of one page of a search, and of all searches for such elements.
const PAGE_TIME: Duration = Duration::from_secs(2);
const ELEMENTS_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Found {
    /// What is known of the hook with each id, or of one of its elements.
    hooks: BTreeMap<HookId, Trace>,
    /// The batches that have one of the requested ids as an element, and whose whole body is also still kept. That
    /// happens if a replay has split a batch after it was stored.
    whole_batches: BTreeSet<HookId>,
}

impl From<Incomplete> for Refused {
    fn from(error: Incomplete) -> Refused {
        Refused::unavailable("erasure_incomplete")
            .with("reason", format!("{error}; repeat the request"))
    }
}

pub(super) async fn erase(
    core: &Rc<Core>,
    services: &Services,
    trail: &Trail,
    caller: &Caller,
    body: &Map<String, Value>,
) -> Result<Reply, Refused> {
    let invalid = || invalid_because("ids", format!("expected a list of 1 to {IDS_MAX} hook ids"));
    let ids = body.get("ids").and_then(super::purge::sorted_ids);
    let mut ids = ids.filter(|ids| ids.len() <= IDS_MAX).ok_or_else(invalid)?;
    ids.dedup();
    if let Some(key) = body.keys().find(|key| *key != "ids" && *key != "batches") {
        return Err(invalid_because(key, "cannot be combined with ids"));
    }
    let has_batches = body.get("batches").map_or(Some(true), Value::as_bool);
    let has_batches =
        has_batches.ok_or_else(|| invalid_because("batches", "expected a boolean"))?;
    let who = &caller.principal;
    let mut found = Found::default();
    let mut searched = find(core, services, &ids, who, Reach::Node, &mut found).await;
    if searched.is_ok() && (who.is_limited() || has_batches) && services.events.has_archive() {
        searched = find(core, services, &ids, who, Reach::Archive, &mut found).await;
    }
    // A caller who is limited to tenants needs the search to prove that the hooks are its own. Any other caller may
    // erase the named hooks even if the search has failed.
    if who.is_limited() {
        searched.clone()?;
    }
    let mut response = Erasure::default();
    if has_batches && ankusa_events::history::status(&services.events).is_some() {
        response.incomplete = searched.is_err()
            || add_old_elements(core, services, &ids, who, &mut found).await != Ok(true);
        ids.extend(found.hooks.keys());
        ids.sort();
        ids.dedup();
    }
    let owner = |(id, trace): (HookId, Trace)| Some((id, trace.tenant?));
    let mut owners = BTreeMap::from_iter(found.hooks.into_iter().filter_map(owner));
    if who.is_limited() && owners.len() < ids.len() {
        add_erased(core, &ids, &mut owners).await?;
    }
    ids.retain(|id| who.sees_owner(owners.get(id).map(String::as_str)));
    for ids in ids.chunks(IDS_MAX) {
        let debounced = debounced(core, ids.into())
            .await
            .map_err(Incomplete::from)?;
        let work = async { Ok(erasure::erase(core, &services.erasures, ids.into()).await?) };
        let audited = audit_rows(ids, &owners);
        let erased = trail
            .run_all(core, services, caller, &audited, work)
            .await?;
        let removed = erased.stored.len() as u64;
        tracing::info!(hooks = ids.len(), removed, "hooks were erased");
        response.ids.extend(ids.iter().map(HookId::to_string));
        response.removed += removed;
        response.marked = erased.has_markers;
        response.debounced.extend(debounced.iter().map(describe));
    }
    // Erasing a whole batch would also erase its other events, so that is left to the operator.
    let is_left = |batch: &&HookId| {
        element_id::has_element_of(&ids, **batch) && !services.events.erased().contains(**batch)
    };
    let left = found.whole_batches.iter().filter(is_left);
    response.whole_batches = left.map(HookId::to_string).collect();
    response.incomplete |= !response.whole_batches.is_empty();
    // Report the remaining *mismatches* of these hooks: the requests that had the same dedupe key, but different
    // content. An erasure by filters sets `batches` to false and skips this, because its search has already
    // selected the mismatches that match.
    if has_batches && !ids.is_empty() {
        let tenants = ids.iter().map(|id| Some(owners.get(id)?.as_bytes().into()));
        let left =
            ankusa_events::erase_mismatches::find(core, ids[..].into(), tenants.collect()).await;
        response.incomplete |= left.has_gap || !left.ids.is_empty();
        response.mismatches = left.ids.iter().map(HookId::to_string).collect();
    }
    if !ids.is_empty() {
        let deadline_ms = erasure::bytes::deadline_ms(&core.config());
        response.cleared_by = Some(core.host().wall_ms() + deadline_ms);
        response.expires_at = response.cleared_by;
        response.kept_by = erasure::copies::kept_by(core, &services.erasures);
    }
    Ok(reply::ok(&response))
}

/// Builds the audit rows of an erasure, one for each tenant.
fn audit_rows(ids: &[HookId], owners: &BTreeMap<HookId, String>) -> Vec<AuditedAction> {
    let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
    for id in ids {
        let tenant = owners.get(id).cloned();
        by_tenant.entry(tenant).or_default().push(id.to_string());
    }
    Vec::from_iter(by_tenant.into_iter().map(|(tenant, ids)| AuditedAction {
        action: ACTION,
        tenant,
        resource: "hooks".into(),
        before: None,
        after: json!({ "ids": ids }),
    }))
}

/// Searches for those of `ids` that are not in `found` yet. For an id that names an element, it also searches for the
/// batch.
async fn find(
    core: &Rc<Core>,
    services: &Services,
    ids: &[HookId],
    who: &Principal,
    reach: Reach,
    found: &mut Found,
) -> Result<(), Refused> {
    let has_archive = services.events.has_archive();
    let mut before = Some(HookId([u8::MAX; 16]));
    while before.is_some() {
        let is_wanted = |id: &HookId| element_id::is_derived(*id) || !found.hooks.contains_key(id);
        let mut selection = Selection::of_ids(ids.iter().copied().filter(is_wanted).collect());
        if selection.ids.is_empty() {
            break;
        }
        selection.with_elements = true;
        // Limit the period too, because it rules out a stored hook faster than a comparison of ids does.
        selection.since = selection.ids.first().map(|id| received_ms(&id.0));
        selection.until = selection.ids.last().map(|id| received_ms(&id.0));
        let search = compile(core, selection, who, Purpose::Erase)?.with_reach(reach.clone());
        let page = search
            .find(core, &services.events, before, PAGE_HOOKS, PAGE_TIME)
            .await?;
        for row in page.rows {
            let Row { trace, .. } = &row;
            for &id in ids
                .iter()
                .filter(|id| element_id::covers(&[**id], trace.id))
            {
                found.hooks.insert(id, trace.clone());
            }
            let has_body = matches!(row.state, "waiting" | "dead" | "quarantined")
                || (has_archive && row.is_accepted());
            if has_body
                && !element_id::is_derived(trace.id)
                && element_id::has_element_of(ids, trace.id)
            {
                found.whole_batches.insert(trace.id);
            }
        }
        before = page.next;
    }
    Ok(())
}

/// Adds the elements of requests that release 0.4.0 has split. Their ids are not derived from that of the
/// request, so its erasure does not cover them. Returns whether the search was complete.
async fn add_old_elements(
    core: &Rc<Core>,
    services: &Services,
    ids: &[HookId],
    who: &Principal,
    found: &mut Found,
) -> Result<bool, Refused> {
    let deadline = core.system().deadline(ELEMENTS_TIME);
    let mut is_complete = true;
    for &id in ids.iter().filter(|id| !element_id::is_derived(**id)) {
        // Skip an id that was found as an ordinary hook, because it was not split. A quarantined request is the
        // exception, because it may have been split when it was released.
        if found
            .hooks
            .get(&id)
            .is_some_and(|trace| trace.quarantined.is_none())
        {
            continue;
        }
        let selection = Selection {
            batch: Some(id.to_string()),
            since: Some(received_ms(&id.0)),
            until: Some(received_ms(&id.0) + ELEMENT_DELAY_MS),
            ..Selection::default()
        };
        let reach = usual_reach(core, services, &selection, Purpose::Erase);
        let search = compile(core, selection, who, Purpose::Erase)?.with_reach(reach);
        let mut before = Some(HookId([u8::MAX; 16]));
        while before.is_some() && !deadline.has_passed() {
            let page = search
                .find(core, &services.events, before, IDS_MAX, PAGE_TIME)
                .await?;
            is_complete &= !page.has_gap();
            before = page.next;
            for Row { trace, .. } in page.rows {
                if !element_id::covers(&[id], trace.id) {
                    found.hooks.insert(id, trace.clone());
                    found.hooks.insert(trace.id, trace);
                }
            }
        }
        is_complete &= before.is_none();
    }
    Ok(is_complete)
}

/// Adds to `owners` the tenants that earlier erasures of these `ids` have recorded in the audit trail. When a limited
/// caller repeats an incomplete erasure, the audit trail may be the only place that still has a hook's tenant.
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
        ankusa_routing::yield_if_due(core.host()).await;
    }
    Ok(())
}

fn describe(delivery: &Debounced) -> DebouncedDelivery {
    DebouncedDelivery {
        id: delivery.id.to_string(),
        tenant: lossy(&delivery.sink.tenant),
        source: lossy(&delivery.sink.source),
        sink: lossy(&delivery.sink.name),
        since: received_ms(&delivery.id.0).saturating_sub(delivery.burst_ms_max + BURST_DELAY_MS),
    }
}
