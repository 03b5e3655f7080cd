//! `GET /v1/archive/hooks…`: archived hooks by id or dedupe key. The reader threads of the archive
//! do the reading and encoding.

use std::time::Duration;

use ankusa_api::{ArchiveSearch, ArchivedHook, HookRequest, lossy};
use ankusa_cores::Core;
use ankusa_events::archive::readers::read;
use ankusa_events::archive::search::{self, Match, Wanted};
use ankusa_events::archive::{ArchiveError, Text};
use ankusa_net::types::StatusCode;
use ankusa_wal::HookId;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::access::Principal;
use super::hooks::verification_name;
use super::input::{Query, invalid};
use super::invalid::{check_period, invalid_because};
use super::reply::{self, Refused, Reply};
use crate::Services;

/// After this time a search starts no further read.
const SEARCH_LIMIT: Duration = Duration::from_secs(5);
/// After this time the request fails.
const TIMEOUT: Duration = Duration::from_secs(8);

impl From<ArchiveError> for Refused {
    fn from(error: ArchiveError) -> Refused {
        let refused = match error {
            ArchiveError::Disabled => Refused::new(StatusCode::CONFLICT, "archive_disabled"),
            ArchiveError::Damaged { .. } => Refused::unavailable("archive_damaged"),
            _ => Refused::unavailable("archive_unavailable"),
        };
        refused.with("reason", error.to_string())
    }
}

/// `GET /v1/archive/hooks/{id}`.
pub(super) async fn show(
    core: &Core,
    services: &Services,
    id: &str,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let with_body = query.flag("body")?;
    let id = HookId::parse(id).ok_or_else(Refused::not_found)?;
    let who = who.clone();
    let encode = move |found: Match| {
        who.sees(&lossy(&found.line.tenant.0))
            .then(|| reply::ok(&view(&found, with_body)))
    };
    fetch(core, services, id, encode)
        .await?
        .flatten()
        .ok_or_else(Refused::not_found)
}

/// `GET /v1/archive/hooks`.
pub(super) async fn list(
    core: &Core,
    services: &Services,
    query: &Query<'_>,
) -> Result<Reply, Refused> {
    let wanted = Wanted::Key {
        tenant: query.name("tenant")?,
        source: query.name("source")?.ok_or_else(|| invalid("source"))?,
        key: query.get("key").ok_or_else(|| invalid("key"))?.into(),
    };
    let time = |key, unset: u64| {
        query.get(key).map_or(Ok(unset), |ms| {
            ms.parse()
                .map_err(|_| invalid_because(key, "expected milliseconds since 1970"))
        })
    };
    let period = time("since", 0)?..=time("until", u64::MAX)?;
    check_period(
        ("since", Some(*period.start())),
        ("until", Some(*period.end())),
    )?;
    let deadline = core.system().deadline(SEARCH_LIMIT);
    let found = read(core, &services.events, TIMEOUT, move |store| {
        let found = search::search(store, &wanted, &period, &deadline)?;
        Ok(ArchiveSearch {
            hooks: found.hooks.iter().map(|hook| view(hook, false)).collect(),
            complete: found.stopped_at_ms.is_none(),
            searched_from: found.stopped_at_ms.unwrap_or(*period.start()),
        })
    });
    Ok(reply::ok(&found.await?))
}

/// The view of an archived hook. `None` if there is no archive or the hook is not in it.
pub(super) async fn by_id(
    core: &Core,
    services: &Services,
    id: HookId,
    with_body: bool,
) -> Result<Option<ArchivedHook>, Refused> {
    match fetch(core, services, id, move |found| view(&found, with_body)).await {
        Err(ArchiveError::Disabled) => Ok(None),
        result => Ok(result?),
    }
}

async fn fetch<T: Send + 'static>(
    core: &Core,
    services: &Services,
    id: HookId,
    encode: impl FnOnce(Match) -> T + Send + 'static,
) -> Result<Option<T>, ArchiveError> {
    let deadline = core.system().deadline(TIMEOUT);
    read(core, &services.events, TIMEOUT, move |store| {
        Ok(search::fetch(store, id, &deadline)?.map(encode))
    })
    .await
}

fn view(Match { line, object }: &Match, with_body: bool) -> ArchivedHook {
    let text = |text: &Text<'_>| lossy(&text.0);
    let headers = line
        .headers
        .iter()
        .map(|(name, value)| [text(name), text(value)]);
    let mark =
        (line.headers.first()).filter(|(name, _)| *name.0 == *ankusa_wal::format::mismatch::MARK);
    ArchivedHook {
        id: line.id.to_string(),
        request: HookRequest {
            received_at: line.received_at,
            tenant: text(&line.tenant),
            source: text(&line.source),
            method: text(&line.method),
            target: text(&line.target),
            content_type: text(&line.content_type),
            size: line.body.0.len() as u64,
            dedupe_key: line.dedupe_key.as_ref().map(text),
            mismatch_of: mark.map(|(_, first)| text(first)),
            verification: verification_name(line.verification).into(),
            client: line.client.to_string(),
        },
        object: object.clone(),
        headers: with_body.then(|| headers.collect()),
        body_base64: with_body.then(|| STANDARD.encode(&line.body.0)),
    }
}
