//! `GET /v1/events`: lists and searches the history on disk.
//!
//! This file turns the query into a `Search`, which `ankusa_events::history` runs. A search's *reach* says whether it
//! reads this node's history, the archive or both. A *writer* is a node that has stored objects in the archive, and a
//! search can be limited to the objects of some writers. A page ends at a time limit, so a short page can still have a
//! cursor. Runs on the admin core.

use std::rc::Rc;
use std::time::Duration;

use ankusa_api::{Event, EventDelivery, Events, LastAttempt, UndecidedHook};
use ankusa_config::resolved::Source;
use ankusa_cores::Core;
use ankusa_events::history::{
    self, HistoryError, InvalidSearch, Purpose, Reach, Row, Search, Writers,
};
use ankusa_jobs::replay::job::{Kind, Selection};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_net::types::StatusCode;
use ankusa_wal::HookId;
use serde_json::Map;

use super::search::stored_key;
use crate::Services;
use crate::access::Principal;
use crate::input::{Query, invalid};
use crate::invalid::invalid_because;
use crate::replays::parse_selection;
use crate::reply::{self, Refused, Reply};
use crate::routes::EVENTS;

/// After this time a request returns what it has found, with a cursor.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(2);
/// The most sources that a response lists in `unindexed_sources`. A search by `field` leaves those sources out, because
/// they do not index that field.
const UNINDEXED_MAX: usize = 20;

impl From<HistoryError> for Refused {
    fn from(error: HistoryError) -> Refused {
        let refused = match error {
            HistoryError::Archive(error) => return error.into(),
            HistoryError::Core(error) => return error.into(),
            HistoryError::Disabled => Refused::new(StatusCode::CONFLICT, "history_disabled"),
            _ => Refused::unavailable("history_unavailable"),
        };
        refused.with("reason", error.to_string())
    }
}

/// Whether a source has the field `name` in its index. `None` if the selection excludes the source.
fn has_field(source: &Source, selection: &Selection, name: &str) -> Option<bool> {
    let id = source.id();
    let mut fields = source
        .routing()
        .into_iter()
        .flat_map(|own| own.fields_named(name));
    let is_selected = selection.has_source(id.tenant.as_bytes(), id.source.as_bytes());
    is_selected.then(|| fields.next().is_some())
}

/// The sources that the caller has selected, and that a search by `field` leaves out.
async fn unindexed_sources(core: &Core, selection: &Selection, who: &Principal) -> Vec<String> {
    let mut found = Vec::new();
    let Some((name, _)) = &selection.field else {
        return found;
    };
    let config = core.config();
    for source in config.catalog().iter() {
        let id = source.id();
        if who.sees(id.tenant) && has_field(&source, selection, name) == Some(false) {
            found.push(format!("{}/{}", id.tenant, id.source));
        }
        if found.len() == UNINDEXED_MAX {
            break;
        }
        ankusa_routing::yield_if_due(core.host()).await;
    }
    found
}

/// Compiles the `text` and the `where` of a selection, and checks that a selected source has its `field`.
pub(crate) fn compile(
    core: &Core,
    selection: Selection,
    who: &Principal,
    purpose: Purpose,
) -> Result<Search, Refused> {
    if let Some((name, _)) = &selection.field {
        let config = core.config();
        let is_indexed = |source| has_field(&source, &selection, name) == Some(true);
        if !config.catalog().iter().any(is_indexed) {
            return Err(invalid_because(
                "field",
                format!(
                    "no selected source has the field {name} in its index; add it there, or search with `text`"
                ),
            ));
        }
    }
    Search::new(selection, who.tenants.as_ref(), purpose).map_err(|error| match error {
        InvalidSearch::Where(error) => invalid_because("where", error.to_string()),
        InvalidSearch::Text(error) => invalid_because("text", error.to_string()),
    })
}

fn selection(query: &Query<'_>) -> Result<Selection, Refused> {
    let mut members = Map::new();
    members.insert("kind".into(), Kind::Events.word().into());
    members.extend(
        EVENTS
            .iter()
            .filter_map(|key| Some((key.to_string(), query.get(key)?.into()))),
    );
    parse_selection(&members, |key| key)
}

/// Whether a search with this query needs a node's history, because the archived hooks alone cannot answer it.
pub(crate) fn needs_history(query: &str) -> bool {
    let Ok(query) = Query::parse(query, EVENTS) else {
        return true;
    };
    query.get("archived").is_some()
        || selection(&query).is_ok_and(|own| own.depends_on_history() || own.sink.is_some())
}

/// Where a search reads unless its request says otherwise.
pub(crate) fn usual_reach(
    core: &Core,
    services: &Services,
    selection: &Selection,
    purpose: Purpose,
) -> Reach {
    // An erasure searches the objects of all writers, because a replay of the archive could send any of them. It does
    // not in a fleet, whose nodes divide the writers among themselves, or with a filter on the current state of a hook,
    // which the archive does not have.
    let is_alone = services.membership.shared().is_none();
    match purpose == Purpose::Erase && is_alone && selection.state.is_none() {
        true => Reach::WithArchive(Writers::ALL),
        false => Reach::WithArchive(services.membership.history_writers(core)),
    }
}

pub(crate) async fn events(
    core: &Rc<Core>,
    services: &Services,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let key = query.get("key").map(stored_key).transpose()?;
    let purpose = match query.get("purpose") {
        None => Purpose::List,
        Some("resend") => Purpose::Resend,
        Some("erase") => Purpose::Erase,
        Some(_) => return Err(invalid_because("purpose", "expected resend or erase")),
    };
    let selection = selection(query)?;
    let is_archived = query.flag("archived")?;
    let reach = match query.get("archived") {
        None => usual_reach(core, services, &selection, purpose),
        Some(_) if is_archived => Reach::Archive,
        Some(_) => Reach::Node,
    };
    let unindexed_sources = unindexed_sources(core, &selection, who).await;
    let search = compile(core, selection, who, purpose)?
        .with_key(key)
        .with_reach(reach);
    let cursor = query
        .get("cursor")
        .map(|text| HookId::parse(text).ok_or_else(|| invalid("cursor")));
    let (cursor, limit) = (cursor.transpose()?, query.limit()?);
    if !core.is_open() {
        // Hooks of a shard that is not open would be listed as unknown.
        return Err(Refused::unavailable("starting"));
    }
    let kept_since = match is_archived {
        true => None,
        false => Some(
            history::status(&services.events)
                .ok_or(HistoryError::Disabled)?
                .since_ms,
        ),
    };
    let page = search
        .find(core, &services.events, cursor, limit, TIME_LIMIT)
        .await?;
    let view = Events {
        items: Vec::new(),
        next: page.next.map(|id| id.to_string()),
        complete: !page.is_cut && !page.has_gap(),
        archive_error: page.archive_error.map(|error| error.to_string()),
        damaged: page.damaged,
        unevaluated: page.unevaluated,
        undecided: page
            .undecided
            .iter()
            .map(|(id, why)| UndecidedHook {
                id: id.to_string(),
                reason: why.to_string(),
            })
            .collect(),
        other_writers: page.other_writers.into_iter().collect(),
        unindexed_sources,
        kept_since,
        departed: Vec::new(),
    };
    Ok(reply::page(core.host(), &view, page.rows.into_iter().map(event)).await)
}

fn event(row: Row) -> Event {
    let mismatch = row.is_mismatch().then_some(true);
    let trace = row.trace;
    let delivery = |(sink, outcome): (String, &str)| {
        let own = trace.events.iter().filter(|step| {
            step.sink.as_ref() == Some(&sink)
                && matches!(step.result.as_str(), "delivered" | "failed")
        });
        let (attempts, last) = (own.clone().count() as u64, own.clone().next_back());
        let delivered = trace.delivered_at(Some(&sink)).max_by_key(|own| *own.end());
        EventDelivery {
            outcome: outcome.into(),
            delivered_at: delivered.as_ref().map(|own| *own.end()),
            delivered_within_ms: (delivered.map(|own| own.end() - own.start()))
                .filter(|ms| *ms > 0),
            superseded_by: (trace.events.iter().rev())
                .filter(|step| outcome == "superseded" && step.sink.as_ref() == Some(&sink))
                .find_map(|step| step.by.clone()),
            attempts,
            last: LastAttempt {
                last_status: last.and_then(|step| step.status),
                last_failure: last.and_then(|step| step.failure.clone()),
            },
            sink,
        }
    };
    Event {
        deliveries: row.outcomes.into_iter().map(delivery).collect(),
        id: trace.id.to_string(),
        received_at: received_ms(&trace.id.0),
        state: row.state.into(),
        tenant: trace.tenant,
        source: trace.source,
        event_type: trace.event_type,
        group: trace.group,
        batch_id: trace.batch,
        decided_by: trace.decided_by,
        dedupe_key: trace.key,
        mismatch,
        size: trace.size,
        reason: trace.refused.or(trace.quarantined),
        client: trace.client,
        path: trace.path,
    }
}
