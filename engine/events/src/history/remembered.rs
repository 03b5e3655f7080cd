//! Finds hooks by id or dedupe key in the history in memory and in the dedupe table. They can know a hook
//! that no other place has.
//!
//! The *dedupe table* has the key and the id of each recent hook, in order to recognize retries. Each core searches its
//! own share.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::claims::{KeyHash, dedupe_hash};
use ankusa_cores::{Core, ask};
use ankusa_delivery::history::Entry;
use ankusa_jobs::scan::by_key::has_part;
use ankusa_jobs::scan::history::events;
use ankusa_runtime::names::SourceId;
use ankusa_wal::Host;

use super::HistoryError;
use super::content::ContentFilter;
use super::times::time;
use super::trace::Trace;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The most matching events that are read from a shard, per kind.
const EVENTS_MAX: usize = 1000;

/// The hooks that match the filter's key or IDs. A hook can be listed several times.
pub(super) async fn list(
    core: &Rc<Core>,
    filter: Arc<ContentFilter>,
) -> Result<Vec<Trace>, HistoryError> {
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let filter = Arc::clone(&filter);
        Box::pin(async move {
            let mut found = key_holders(&core, &filter).await;
            let shards = core.shards();
            let wanted = filter.selection.wanted();
            let matches = |entry: &Entry<'_>| match &filter.key {
                Some(key) => has_part(entry.key, key.as_bytes()),
                None => filter
                    .selection
                    .has_hook(entry.event.id, time(entry.event.id)),
            };
            for shard in shards {
                let events = events(core.host(), &shard, &wanted, EVENTS_MAX, matches).await;
                found.extend(events.into_iter().map(|event| Trace {
                    tenant: event.tenant,
                    source: event.source,
                    is_remembered: true,
                    ..Trace::new(event.hook)
                }));
            }
            found
        })
    });
    let answers: Result<Vec<Vec<Trace>>, _> = answers.await.into_iter().collect();
    Ok(answers?.concat())
}

/// Looks the key up in this core's part of the dedupe table, once for each selected source.
async fn key_holders(core: &Core, filter: &ContentFilter) -> Vec<Trace> {
    let Some(key) = &filter.key else {
        return Vec::new();
    };
    let selection = &filter.selection;
    // A source that was removed can still have keys.
    let named = selection.tenant.as_deref().zip(selection.source.as_deref());
    let sources = filter
        .config
        .catalog()
        .iter()
        .map(|source| SourceId::owned(source.id().tenant, source.id().source))
        .chain(named.map(|(tenant, source)| SourceId::owned(tenant, source)));
    let now_s = (core.host().steady_ms() / 1000) as u32;
    let secret = &core.hash_key();
    let mut found = Vec::new();
    for SourceId { tenant, source } in sources {
        ankusa_routing::yield_if_due(core.host()).await;
        if !selection.has_source(tenant.as_bytes(), source.as_bytes()) {
            continue;
        }
        let hash = dedupe_hash(secret, tenant.as_bytes(), source.as_bytes(), key.as_bytes());
        // The table may hold an alias instead of a hook's ID. An alias is an extra entry for a hook whose URL has a
        // query, and whose own key is therefore longer. It is skipped, because the search finds that hook by matching
        // this key as a part of the longer one.
        let holder = (core.claims().holder(KeyHash(hash), now_s))
            .filter(|id| !ankusa_runtime::element_id::is_alias(*id));
        found.extend(holder.map(|id| Trace {
            tenant: Some(tenant),
            source: Some(source),
            key: Some(key.clone()),
            is_remembered: true,
            holds_key: true,
            ..Trace::new(id)
        }));
    }
    found
}
