//! `GET /v1/hooks/{id}/history`, `/v1/search` and `/v1/history`: what happened to a hook.
//!
//! Combines the store, the quarantine, the in-memory history, the dedupe table and the archive.
//! Runs on the admin core; each shard is read on its own core.

mod outcome;
mod search;

use std::cmp::Reverse;
use std::rc::Rc;

use ankusa_net::types::StatusCode;
use ankusa_wal::state::SINKS_PER_HOOK_MAX;
use ankusa_wal::{HookId, Host};
use serde_json::{Value, json};

pub(super) use search::search;

use super::gather::every_shard;
use super::input::Query;
use super::reply::{self, Refused, Reply};
use super::{archive, hooks, quarantine};
use crate::cores::Core;
use crate::services::redrive::Wanted;
use crate::services::scan::dead_letters::received_ms;
use crate::services::scan::history::{EventView, events};

/// The most events returned for one hook.
const EVENTS_MAX: usize = 100;

/// `GET /v1/hooks/{id}/history`. A sink's response can quote the hook, so these routes return
/// responses only if `is_admin`.
pub(super) async fn show(
    core: &Rc<Core>,
    id: &str,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let id = HookId::parse(id).ok_or_else(Refused::not_found)?;
    let with_body = query.flag("body")?;
    let (mut view, body) = lookup(core, id, with_body, is_admin).await?;
    let is_stored = !view["method"].is_null();
    let text = match body {
        Some(body) => hooks::whole(&*core.host, &view, &body).await,
        None if is_stored || !(with_body || view["size"].is_null()) => view.to_string(),
        None => match archive::by_id(core, id, with_body).await {
            Ok(Some(archived)) => with_archived(view, id, archived),
            Ok(None) => view.to_string(),
            Err(refused) => {
                view["archive_error"] = json!(
                    refused
                        .more
                        .first()
                        .map_or(refused.word, |(_, reason)| reason.as_str())
                );
                view.to_string()
            }
        },
    };
    Ok(reply::text(StatusCode::OK, "application/json", text))
}

/// Encodes the view together with the archived request.
fn with_archived(mut view: Value, id: HookId, mut archived: Value) -> String {
    let body = archived
        .as_object_mut()
        .and_then(|facts| facts.shift_remove("body_base64"));
    add_facts(&mut view, id, "archive", archived);
    let mut text = view.to_string();
    // A body can be large and needs no escapes, so it bypasses the encoder.
    if let Some(Value::String(body)) = body {
        text.pop();
        text.extend([r#","body_base64":""#, &body, r#""}"#]);
    }
    text
}

/// `GET /v1/history`: the newest events of all hooks.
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
            events(&*core.host, &shard, &wanted, limit, |_| true).await
        },
    );
    let mut newest = Vec::new();
    for more in shards.await? {
        newest.extend(more);
        newest.sort_by_key(|event| Reverse(event.order()));
        newest.truncate(limit);
        core.host.yield_now().await;
    }
    let items = newest
        .into_iter()
        .map(|event| event_json(event, is_admin).to_string());
    let (items, since) = (
        reply::listed(&*core.host, items).await,
        complete_since(core).await?,
    );
    let page = format!(r#"{{"items":[{items}],"history_since":{since}}}"#);
    Ok(reply::text(StatusCode::OK, "application/json", page))
}

/// Everything that the shards know about a hook, and its body if requested and stored.
async fn lookup(
    core: &Rc<Core>,
    id: HookId,
    with_body: bool,
    is_admin: bool,
) -> Result<(Value, Option<Vec<u8>>), Refused> {
    let shards = every_shard(
        core,
        (id, with_body),
        |core, shard, (id, with_body)| async move {
            // The store first: a hook that leaves it meanwhile is in the history by then.
            let stored = match hooks::find(&*core.host, &shard, id, with_body).await {
                None => quarantine::find(&shard, id, with_body).await,
                stored => stored,
            };
            let any = Wanted::default();
            (
                stored,
                events(&*core.host, &shard, &any, SINKS_PER_HOOK_MAX, |entry| {
                    entry.event.id == id
                })
                .await,
            )
        },
    );
    let (stored, events): (Vec<_>, Vec<_>) = shards.await?.into_iter().unzip();
    let mut events = events.concat();
    events.sort_by_key(EventView::order);
    let mut view = json!({
        "id": id.to_string(), "state": null, "found_in": [], "received_at": null,
        "tenant": null, "source": null, "dedupe_key": null, "size": null,
    });
    // An archive replay stores a newer copy under the same id.
    let stored = stored
        .into_iter()
        .flatten()
        .max_by_key(|(facts, _)| outcome::is_unfinished(facts));
    let body = stored.and_then(|(mut facts, body)| {
        // Only the view of a quarantined hook has a reason.
        let reason = facts
            .as_object_mut()
            .and_then(|facts| facts.shift_remove("reason"));
        add_facts(
            &mut view,
            id,
            if reason.is_some() {
                "quarantine"
            } else {
                "store"
            },
            facts,
        );
        if let Some(reason) = reason {
            view["state"] = json!("quarantined");
            view["quarantine_reason"] = reason;
        }
        body
    });
    if let Some(event) = events.iter().max_by_key(|event| event.size) {
        let facts = json!({ "tenant": event.tenant, "source": event.source, "dedupe_key": event.dedupe_key, "size": event.size });
        add_facts(&mut view, id, "history", facts);
    }
    outcome::resolve(&mut view, &events);
    let skipped = events.len().saturating_sub(EVENTS_MAX);
    view["events"] = events
        .into_iter()
        .skip(skipped)
        .map(|event| event_json(event, is_admin))
        .collect();
    view["history_since"] = complete_since(core).await?;
    Ok((view, body))
}

/// Notes that `place` has the hook, and fills in the members that are still unknown.
fn add_facts(view: &mut Value, id: HookId, place: &str, facts: Value) {
    if let Value::Object(facts) = facts {
        for (name, value) in facts {
            if view[&name].is_null() {
                view[&name] = value;
            }
        }
    }
    if view["received_at"].is_null() {
        view["received_at"] = json!(received_ms(&id.0));
    }
    if let Some(places) = view["found_in"].as_array_mut() {
        places.push(json!(place));
    }
}

fn event_json(mut event: EventView, is_admin: bool) -> Value {
    event.response.take_if(|_| !is_admin);
    json!(event)
}

/// The time from which the history of every shard is complete.
async fn complete_since(core: &Rc<Core>) -> Result<Value, Refused> {
    let shards = every_shard(core, (), |_, shard, ()| async move {
        shard.dispatch.history().borrow().since_ms()
    });
    Ok(json!(shards.await?.into_iter().flatten().max()))
}
