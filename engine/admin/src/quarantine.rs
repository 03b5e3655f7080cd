//! `/v1/quarantine`: lists, shows and purges hooks that failed verification.
//!
//! A quarantined hook is stored, but is delivered only if a replay job *releases* it. Runs on the admin core; each
//! shard is read on its own core.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_api::{Quarantine, QuarantinePurge, Quarantined, lossy};
use ankusa_commit::rows::table;
use ankusa_cores::Core;
use ankusa_cores::ingest::{Entry, Summary, Usage, is_kept};
use ankusa_cores::shard::Shard;
use ankusa_delivery::End;
use ankusa_jobs::replay::job::{Kind, Selection};
use ankusa_net::types::{Request, StatusCode};
use ankusa_quarantine::Direction;
use ankusa_wal::{Disk, Envelope, HookId, Host};
use bytes::Bytes;
use serde_json::{Map, json};

use super::access::Principal;
use super::audit::{AuditedAction, Caller, Effect};
use super::gather::try_every_shard;
use super::input::{Query, invalid};
use super::invalid::out_of_range;
use super::replays::{audit_detail, parse_selection};
use super::reply::{self, Refused, Reply};
use super::{ActionGuard, Admin, hooks};

const PURGE_LIMIT_DEFAULT: usize = 1000;
const PURGE_LIMIT_MAX: usize = 10_000;
/// A list reads the requests of this many rows for their event IDs and types, and each shard for at most this long.
const SUMMARIES_MAX: usize = 100;
const SUMMARIES_US: u64 = 500_000;

fn selection(query: &Query<'_>) -> Result<Selection, Refused> {
    let mut members = Map::new();
    members.insert("kind".into(), Kind::Quarantine.word().into());
    for key in ["tenant", "source", "reason", "since", "until"] {
        members.extend(query.get(key).map(|value| (key.into(), value.into())));
    }
    if let Some(ids) = query.get("id") {
        members.insert("ids".into(), ids.split(',').collect());
    }
    parse_selection(&members, |key| if key == "ids" { "id" } else { key })
}

fn view(id: HookId, value: &[u8]) -> Quarantined {
    let entry = Entry::read(&id.0, value);
    Quarantined {
        id: id.to_string(),
        tenant: lossy(entry.tenant),
        source: lossy(entry.source),
        received_at: entry.received_at_ms,
        reason: lossy(entry.reason),
        size: entry.size,
        ..Quarantined::default()
    }
}

#[derive(Default)]
struct Found {
    rows: Vec<(HookId, Vec<u8>)>,
    has_more: bool,
    /// All quarantined hooks of the node, selected or not.
    total: Usage,
}

/// The first `limit` selected hooks of the node that follow `cursor`.
async fn search(
    core: &Rc<Core>,
    selection: Selection,
    direction: Direction,
    cursor: Option<HookId>,
    limit: usize,
) -> Result<Found, Refused> {
    let answers = try_every_shard(core, move |core, shard| async move {
        let rows = ankusa_quarantine::scan(
            core.host(),
            &shard,
            &selection,
            direction,
            cursor,
            limit + 1,
        )
        .await;
        let mut usage = Usage::default();
        usage.add_shard(&shard.store.state());
        Ok((rows, usage))
    });
    let mut found = Found::default();
    for (rows, usage) in answers.await? {
        found.total.hooks += usage.hooks;
        found.total.bytes += usage.bytes;
        found.rows.extend(rows);
        found.rows.sort_by(|a, b| match direction {
            Direction::OldestFirst => a.0.cmp(&b.0),
            Direction::NewestFirst => b.0.cmp(&a.0),
        });
        found.has_more |= found.rows.len() > limit;
        found.rows.truncate(limit);
        core.host().yield_now().await;
    }
    Ok(found)
}

/// `GET /v1/quarantine`: newest first.
pub(crate) async fn list(
    core: &Rc<Core>,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let cursor = query
        .get("cursor")
        .map(|text| HookId::parse(text).ok_or_else(|| invalid("cursor")))
        .transpose()?;
    let (selection, limit) = (selection(query)?, query.limit()?);
    let mut found = search(core, selection, Direction::NewestFirst, cursor, limit).await?;
    if who.is_limited() {
        let counts = ankusa_quarantine::by_source::of_node(core)
            .await?
            .into_iter();
        found.total = Usage::default();
        found.total.hooks = counts
            .filter(|count| who.sees(&count.tenant))
            .map(|count| count.hooks)
            .sum();
    }
    let next = found.rows.last().filter(|_| found.has_more);
    let page = Quarantine {
        items: Vec::new(),
        next: next.map(|(id, _)| id.to_string()),
        total: found.total.hooks,
        bytes: found.total.bytes,
    };
    let ids = found.rows.iter().take(SUMMARIES_MAX).map(|(id, _)| *id);
    let mut summaries = summaries(core, ids.collect()).await?;
    let items = found.rows.iter().map(|(id, row)| {
        let summary = summaries.remove(id).unwrap_or_default();
        Quarantined {
            dedupe_key: summary.dedupe_key,
            event_type: summary.event_type,
            ..view(*id, row)
        }
    });
    Ok(reply::page(core.host(), &page, items).await)
}

/// The summaries of those hooks that can be read in time.
async fn summaries(
    core: &Rc<Core>,
    ids: Arc<[HookId]>,
) -> Result<BTreeMap<HookId, Summary>, Refused> {
    let answers = try_every_shard(core, move |core, shard| async move {
        let (end_us, mut found) = (core.host().mono_us() + SUMMARIES_US, Vec::new());
        for id in ids.iter().take_while(|_| core.host().mono_us() < end_us) {
            let seq = shard.store.state().quarantined(*id);
            if let Some(seq) = seq
                && let Ok(stored) = shard.store.read(seq).await
                && let Ok(hook) = Envelope::parse(&stored)
            {
                found.push((*id, Summary::of(&core, &hook).await));
            }
        }
        Ok(found)
    });
    Ok(answers.await?.into_iter().flatten().collect())
}

/// `GET /v1/quarantine/{id}`.
pub(crate) async fn show(
    core: &Rc<Core>,
    id: &str,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let with_body = query.flag("body")?;
    let id = HookId::parse(id).ok_or_else(Refused::not_found)?;
    let answers = try_every_shard(core, move |_, shard| async move {
        Ok(find(&shard, id, with_body).await)
    });
    let found = answers
        .await?
        .into_iter()
        .flatten()
        .find(|(view, _)| who.sees(&view.tenant));
    let (view, body) = found.ok_or_else(Refused::not_found)?;
    let json = hooks::encode_with_body(core.host(), &view, body).await;
    Ok(reply::json_text(StatusCode::OK, json))
}

/// Returns the view of a quarantined hook. With `with_body`, it also has the method, the target, the body, and the
/// headers other than credentials.
pub(super) async fn find<D: Disk>(
    shard: &Shard<D>,
    id: HookId,
    with_body: bool,
) -> Option<(Quarantined, Option<Vec<u8>>)> {
    let store = &shard.store;
    let mut view = view(id, store.state().table(table::QUARANTINE).get(&id.0)?);
    let seq = store.state().quarantined(id);
    let Some(seq) = seq.filter(|_| with_body) else {
        return Some((view, None));
    };
    let stored = store.read(seq).await;
    let Some(envelope) = hooks::parse_envelope(stored.as_deref(), &mut view.read_error) else {
        return Some((view, None));
    };
    view.method = Some(lossy(envelope.method));
    view.target = Some(lossy(envelope.target));
    view.content_type = Some(lossy(envelope.content_type));
    view.client = Some(envelope.client.to_string());
    let headers = envelope.headers().filter(|(name, _)| is_kept(name));
    view.headers = Some(
        headers
            .map(|(name, value)| [lossy(name), lossy(value)])
            .collect(),
    );
    Some((view, Some(envelope.body.to_vec())))
}

impl Admin {
    /// `DELETE /v1/quarantine`: deletes the oldest selected hooks.
    pub(super) async fn purge_quarantine(
        &self,
        request: &Request<Bytes>,
        query: &Query<'_>,
    ) -> Result<Reply, Refused> {
        let (core, selection) = (&self.core, selection(query)?);
        if query.flag("all")? != selection.filters().is_empty() {
            return Err(invalid("all"));
        }
        let limit = match query.get("limit").map(str::parse) {
            None => PURGE_LIMIT_DEFAULT,
            Some(Ok(limit @ 1..=PURGE_LIMIT_MAX)) => limit,
            Some(_) => return Err(out_of_range("limit", PURGE_LIMIT_MAX)),
        };
        if !core.is_serving() {
            return Err(Refused::unavailable("starting"));
        }
        if self.is_changing.replace(true) {
            return Err(Refused::unavailable("busy"));
        }
        let _guard = ActionGuard(&self.is_changing);
        let caller = Caller::of(request, core.host().random())?;
        let audited = AuditedAction {
            action: "quarantine.purge",
            tenant: selection.tenant.clone(),
            resource: "quarantine".into(),
            before: None,
            after: audit_detail(&selection, json!({ "limit": limit })),
        };
        let work = purge(core, selection, limit);
        let describe = |done: &QuarantinePurge| Effect::affecting(done.deleted);
        let done = self
            .trail
            .run_described(core, &self.services, &caller, &[audited], work, describe)
            .await?;
        Ok(reply::ok(&done))
    }
}

/// Refuses the purge if a running or paused release job has not yet handled some of the hooks in `rows`. That job may
/// still find them genuine and deliver them. Admin actions run one at a time, so no release can start between this
/// check and the purge.
async fn check_no_release(
    core: &Rc<Core>,
    rows: Arc<Vec<(HookId, Vec<u8>)>>,
) -> Result<(), Refused> {
    let jobs = try_every_shard(core, move |core, shard| async move {
        Ok(ankusa_quarantine::pending_release(core.host(), &shard, &rows).await)
    });
    let Some(id) = jobs.await?.into_iter().flatten().next() else {
        return Ok(());
    };
    let reason = format!(
        "release {id} has not handled some of these hooks yet, and they may be valid; let it \
         finish, or cancel it with `ankusa replay cancel {id}`"
    );
    Err(Refused::new(StatusCode::CONFLICT, "release_in_progress")
        .with("id", id.to_string())
        .with("reason", reason))
}

async fn purge(
    core: &Rc<Core>,
    selection: Selection,
    limit: usize,
) -> Result<QuarantinePurge, Refused> {
    let found = search(core, selection, Direction::OldestFirst, None, limit).await?;
    let rows = Arc::new(found.rows);
    check_no_release(core, Arc::clone(&rows)).await?;
    let answers = try_every_shard(core, move |core, shard| async move {
        let ids: Vec<HookId> = rows.iter().map(|(id, _)| *id).collect();
        Ok(ankusa_quarantine::delete(&core, &shard, &ids, End::Purged).await?)
    });
    let deleted = answers.await?;
    Ok(QuarantinePurge {
        deleted: deleted.iter().map(|usage| usage.hooks).sum(),
        bytes: deleted.iter().map(|usage| usage.bytes).sum(),
        more: found.has_more,
    })
}
