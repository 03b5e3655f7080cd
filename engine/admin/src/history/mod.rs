//! `GET /v1/hooks/{id}/history`, `/v1/search`, `/v1/events` and `/v1/history`: what happened to a hook.
//!
//! `ankusa_events::history` finds the hooks. These routes add what the store, the quarantine, the history and the
//! archive know about each. The *history* records the events of a hook, such as its delivery attempts. The newest
//! events are in memory, and older ones on disk. Runs on the admin core; each shard is read on its own core.

mod events;
mod outcome;
mod search;

use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

use ankusa_net::types::StatusCode;
use ankusa_wal::state::SINKS_PER_HOOK_MAX;
use ankusa_wal::{HookId, Host};

use crate::Services;

pub(super) use self::events::{compile, events as list_events, needs_history, usual_reach};
pub(super) use search::search;

use ankusa_api::History;
use ankusa_api::HookHistory;
use ankusa_cores::Core;
use ankusa_events::history;
use ankusa_events::history::Purpose;
use ankusa_jobs::replay::Wanted;
use ankusa_jobs::replay::job::Selection;
use ankusa_jobs::scan::history::EventView;
use ankusa_jobs::scan::history::events;

use super::access::Principal;
use super::gather::every_shard;
use super::input::Query;
use super::reply::{self, Refused, Reply};
use super::{archive, hooks, quarantine};

/// The most events returned for one hook.
const EVENTS_MAX: usize = 100;
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// `GET /v1/hooks/{id}/history`: shows what happened to one hook. A sink's response can quote the hook, so it is
/// included only for a caller who may read the content of hooks.
pub(super) async fn show(
    core: &Rc<Core>,
    services: &Services,
    id: &str,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let id = HookId::parse(id).ok_or_else(Refused::not_found)?;
    let with_body = query.flag("body")?;
    let (mut view, body) = lookup(core, services, id, with_body, who).await?;
    let mut archived_body = None;
    let may_be_archived = !matches!(view.state.as_str(), "erased" | "refused");
    if may_be_archived
        && body.is_none()
        && view.method.is_none()
        && (with_body || view.size.is_none())
    {
        match archive::by_id(core, services, id, with_body).await {
            Ok(Some(mut archived)) => {
                archived_body = archived.body_base64.take();
                view.add_archived(id, archived);
            }
            Ok(None) => {}
            Err(refused) => {
                let reason = refused.members.first();
                view.archive_error = Some(reason.map_or(refused.code, |(_, text)| text).into());
            }
        }
    }
    if !who.sees_owner(view.tenant.as_deref()) {
        // Another tenant's hook gets the same response as an unknown id, so that its existence is not revealed. As for
        // any unknown id, a client can go on to search for the text as a dedupe key.
        let unknown = HookHistory {
            id: view.id,
            state: "unknown".into(),
            history_since: view.history_since,
            kept_since: view.kept_since,
            ..HookHistory::default()
        };
        return Ok(reply::ok(&unknown));
    }
    let mut text = hooks::encode_with_body(core.host(), &view, body).await;
    // The body is appended to the JSON directly, because it can be large and base64 needs no escaping.
    if let Some(body) = archived_body {
        text.pop();
        text.extend([r#","body_base64":""#, &body, r#""}"#]);
    }
    Ok(reply::json_text(StatusCode::OK, text))
}

/// `GET /v1/history`: the newest events in memory, of all hooks.
pub(super) async fn list(
    core: &Rc<Core>,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let limit = query.limit()?;
    let shards = every_shard(
        core,
        (query.wanted()?, limit),
        |core, shard, (wanted, limit)| async move {
            events(core.host(), &shard, &wanted, limit, |_| true).await
        },
    );
    let mut newest = Vec::new();
    for more in shards.await? {
        newest.extend(more);
        newest.sort_by_key(|event| Reverse(event.order()));
        newest.truncate(limit);
        core.host().yield_now().await;
    }
    let items = newest.into_iter().map(|event| redact(event, is_admin));
    let page = History {
        items: Vec::new(),
        history_since: complete_since(core).await?,
    };
    Ok(reply::page(core.host(), &page, items).await)
}

/// Everything that the shards know about a hook, and its body if requested and stored.
async fn lookup(
    core: &Rc<Core>,
    services: &Services,
    id: HookId,
    with_body: bool,
    who: &Principal,
) -> Result<(HookHistory, Option<Vec<u8>>), Refused> {
    // A hook can change while it is looked up. The history on disk is read first, so that any later event is then
    // found in the store or in the history in memory.
    let search = compile(core, Selection::of_ids([id].into()), who, Purpose::Lookup)?;
    let mut found = search
        .find(core, &services.events, None, 1, TIME_LIMIT)
        .await?;
    if found.has_erased_id {
        return Ok((HookHistory::of_erased(id), None));
    }
    let shards = every_shard(
        core,
        (id, with_body),
        |core, shard, (id, with_body)| async move {
            // The store is read before the history in memory, because a hook that leaves the store in between is in
            // that history by then.
            let stored = match hooks::find(core.host(), &shard, id, with_body).await {
                Some((hook, body)) => Some((HookHistory::of_stored(id, hook), body)),
                None => quarantine::find(&shard, id, with_body)
                    .await
                    .map(|(hook, body)| (HookHistory::of_quarantined(hook), body)),
            };
            let any = Wanted::default();
            (
                stored,
                events(core.host(), &shard, &any, SINKS_PER_HOOK_MAX, |entry| {
                    entry.event.id == id
                })
                .await,
            )
        },
    );
    let (stored, events): (Vec<_>, Vec<_>) = shards.await?.into_iter().unzip();
    let mut events = events.concat();
    // Prefer the copy with unfinished deliveries, because an archive replay stores a newer copy under the same id.
    let is_unfinished = |view: &HookHistory| view.deliveries.iter().any(|d| d.state != "finished");
    let stored = stored.into_iter().flatten();
    let (mut view, body) = stored
        .max_by_key(|(view, _)| is_unfinished(view))
        .unwrap_or_default();
    view.id = id.to_string();
    // An error of the archive is ignored here, because `show` reports one when it reads the hook from the archive.
    view.history_error = found.history_error.map(|error| error.to_string());
    let trace = found.rows.pop().map(|row| row.trace);
    if let Some(trace) = trace.filter(|trace| trace.has_lines) {
        view.history_archived = found.is_from_archive.then_some(true);
        let in_memory: Vec<_> = events.iter().map(identity).collect();
        events.extend(
            trace
                .views()
                .into_iter()
                .filter(|event| !in_memory.contains(&identity(event))),
        );
        view.add_trace(trace);
    }
    events.sort_by_key(EventView::order);
    let has_history = view.found_in.iter().any(|place| place == "history");
    if let Some(event) = events
        .iter()
        .max_by_key(|event| event.size)
        .filter(|_| !has_history)
    {
        let event = event.clone();
        view.add_place(id, "history", event.tenant, event.source, event.dedupe_key);
        view.size = view.size.or(event.size.map(u64::from));
    }
    outcome::resolve(&mut view, &events);
    let skipped = events.len().saturating_sub(EVENTS_MAX);
    let newest = events.into_iter().skip(skipped);
    view.events = newest
        .map(|event| redact(event, who.reads_content()))
        .collect();
    view.history_since = complete_since(core).await?;
    view.kept_since = history::status(&services.events).map(|status| status.since_ms);
    Ok((view, body))
}

/// Returns the key by which an event in memory is matched with the same event on disk. The time of a skipped hook
/// is left out, because the history on disk does not have it.
fn identity(event: &EventView) -> (String, Option<String>, u16, u64) {
    let at = if event.result == "skipped" {
        0
    } else {
        event.at
    };
    (event.result.clone(), event.sink.clone(), event.attempt, at)
}

fn redact(mut event: EventView, is_admin: bool) -> EventView {
    event.response.take_if(|_| !is_admin);
    event
}

/// The time from which the history in memory is complete in every shard.
async fn complete_since(core: &Rc<Core>) -> Result<Option<u64>, Refused> {
    let shards = every_shard(core, (), |_, shard, ()| async move {
        shard.dispatch.history().borrow().since_ms()
    });
    Ok(shards.await?.into_iter().flatten().max())
}
