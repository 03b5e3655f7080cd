//! `/v1/hooks/{id}/preview`: what each sink would receive for a stored or archived hook, with the current
//! settings or with unsaved ones.
//!
//! Nothing is sent. The hook is found from the admin core, and its expressions are evaluated on another thread, because
//! that can block.

use std::rc::Rc;
use std::time::Duration;

use ankusa_api as api;
use ankusa_api::lossy;
use ankusa_config::Config;
use ankusa_config::managed::ManagedSource;
use ankusa_config::resolved::Source;
use ankusa_cores::Core;
use ankusa_delivery::sinks::preview::preview;
use ankusa_events::archive::{ArchiveError, readers, search};
use ankusa_events::history;
use ankusa_net::types::{Request, StatusCode};
use ankusa_wal::format::envelope;
use ankusa_wal::{Envelope, HookId};
use bytes::Bytes;

use super::access::Principal;
use super::gather::every_shard;
use super::reply::{self, Refused, Reply};
use super::routes::Route;
use crate::Services;

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(8);
/// The limit on the total size of the bodies in a response, which has a copy of the body for each sink.
const BODIES_BYTES_MAX: usize = 16 << 20;

pub(super) async fn show(
    core: &Rc<Core>,
    services: &Services,
    id: &str,
    who: &Principal,
) -> Result<Reply, Refused> {
    let bytes = visible_request(core, services, id, who).await?;
    let config = core.config();
    Ok(history::off_core(core, &services.events, move || {
        respond(&config, &bytes).unwrap_or_else(Reply::from)
    })
    .await?)
}

/// `POST`: previews the hook with unsaved settings. The body has the name and the settings of a managed source.
pub(super) async fn with_draft(
    core: &Rc<Core>,
    services: &Services,
    request: &Request<Bytes>,
    route: &Route,
    id: &str,
) -> Result<Reply, Refused> {
    let bytes = visible_request(core, services, id, Principal::of(request)?).await?;
    let (name, mut settings) = super::managed::read_body(request, route, None)?;
    let (config, tenant) = (core.config(), lossy(envelope::peek(&bytes).1));
    if let Some(stored) = config.managed.get(&tenant, &name) {
        stored.keep_secrets(&mut settings);
    }
    let (draft, _) = ManagedSource::read(&tenant, &name, 1, &settings)?;
    let draft = config.catalog().resolve_managed(draft.into());
    Ok(history::off_core(core, &services.events, move || {
        evaluate(&config, &draft, &bytes).unwrap_or_else(Reply::from)
    })
    .await?)
}

async fn visible_request(
    core: &Rc<Core>,
    services: &Services,
    id: &str,
    who: &Principal,
) -> Result<Vec<u8>, Refused> {
    let id = HookId::parse(id).ok_or_else(Refused::not_found)?;
    let is_visible = |bytes: &Vec<u8>| who.sees(&lossy(envelope::peek(bytes).1));
    let bytes = request(core, services, id).await?;
    bytes.filter(is_visible).ok_or_else(Refused::not_found)
}

/// Reads the *envelope*, the stored form of the request, of a hook in the store or the archive.
async fn request(
    core: &Rc<Core>,
    services: &Services,
    id: HookId,
) -> Result<Option<Vec<u8>>, Refused> {
    let stored = every_shard(core, id, |_, shard, id| async move {
        let slot = shard.store.state().slot_of_id(id)?;
        let seq = shard.store.state().hook(slot)?.seq;
        Some(shard.store.read(seq).await.ok()?.to_vec())
    });
    if let Some(envelope) = stored.await?.into_iter().flatten().next() {
        return Ok(Some(envelope));
    }
    let deadline = core.system().deadline(ARCHIVE_TIMEOUT);
    let archived = readers::read(core, &services.events, ARCHIVE_TIMEOUT, move |store| {
        Ok(search::fetch(store, id, &deadline)?.map(|found| found.line.to_envelope()))
    });
    match archived.await {
        Err(ArchiveError::Disabled) => Ok(None),
        result => Ok(result?),
    }
}

/// Builds the preview of the stored hook `bytes` with the current settings of its source. Blocks.
fn respond(config: &Config, bytes: &[u8]) -> Result<Reply, Refused> {
    let (_, tenant, name) = envelope::peek(bytes);
    let unknown = Refused::new(StatusCode::NOT_FOUND, "unknown_source");
    evaluate(config, &config.source(tenant, name).ok_or(unknown)?, bytes)
}

/// Builds the preview of the stored hook `bytes` with the settings of `source`. Blocks.
fn evaluate(config: &Config, source: &Source, bytes: &[u8]) -> Result<Reply, Refused> {
    let hook = Envelope::parse(bytes).map_err(|_| Refused::not_found())?;
    if hook.body.len().saturating_mul(source.sinks.len()) > BODIES_BYTES_MAX {
        let refused = Refused::new(StatusCode::CONFLICT, "preview_too_large");
        return Err(refused.with(
            "reason",
            "the bodies for all sinks exceed 16 MiB; use `ankusa sink test`",
        ));
    }
    Ok(reply::ok(&api::Preview::new(
        Some(hook.id.to_string()),
        source,
        preview(config, source, &hook),
    )))
}
