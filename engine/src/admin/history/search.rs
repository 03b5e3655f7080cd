//! `GET /v1/search`: finds hooks by the provider's event id.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_wal::{HookId, Host};

use super::{complete_since, lookup};
use crate::admin::api::{ArchivedHook, Search, lossy};
use crate::admin::archive;
use crate::admin::gather::every_shard;
use crate::admin::input::{Query, invalid};
use crate::admin::replays::check_known;
use crate::admin::reply::{self, Refused, Reply};
use crate::cores::Core;
use crate::dedupe::claims::KeyHash;
use crate::dedupe::{DedupeKey, dedupe_hash};
use crate::jobs::redrive::Wanted;
use crate::jobs::scan::by_key::{self, has_key, has_source};
use crate::jobs::scan::history::events;
use crate::records::history::{self, HistoryError};

const RESULTS_MAX: usize = 20;
/// The most matching events that are read from a shard's history, per kind.
const EVENTS_MAX: usize = 1000;
/// The time limit of a scan.
const SCAN_US: u64 = 2_000_000;

/// A place that has a matching hook and that [`lookup`] does not read.
enum Place {
    Dedupe { tenant: String, source: String },
    Archive(Box<ArchivedHook>),
}

type Matches = BTreeMap<HookId, Option<Place>>;

pub(super) fn key_of(query: &Query<'_>) -> Result<DedupeKey, Refused> {
    let key = query
        .get("key")
        .and_then(|key| DedupeKey::of_bytes(key.as_bytes()));
    key.ok_or_else(|| invalid("key"))
}

/// Looks the whole key up in the dedupe table and the history. If they lack it, scans for it, also as a part.
pub(in crate::admin) async fn search(
    core: &Rc<Core>,
    query: &Query<'_>,
    is_admin: bool,
) -> Result<Reply, Refused> {
    let (key, wanted) = (key_of(query)?, query.wanted()?);
    let mut matches = in_memory(core, &wanted, &key).await?;
    let mut whole = Matches::new();
    let mut is_complete = in_history(core, &wanted, &key, &mut whole).await;
    if whole.is_empty() && matches.values().all(Option::is_none) {
        is_complete = scan(core, &wanted, &key, &mut matches).await?;
    }
    for id in whole.into_keys() {
        matches.entry(id).or_default();
    }
    if matches.is_empty()
        && let Err(refused) = check_known(core, &wanted).await
        && refused.code == "unknown_source"
    {
        return Err(refused);
    }
    is_complete &= matches.len() <= RESULTS_MAX;
    let mut items = Vec::new();
    for (id, place) in matches.into_iter().rev().take(RESULTS_MAX) {
        let (mut view, _) = lookup(core, id, false, is_admin).await?;
        if view.state == "erased" {
            continue;
        }
        match place {
            Some(Place::Dedupe { tenant, source }) => {
                let key = Some(lossy(key.as_bytes()));
                view.add_place(id, "dedupe", Some(tenant), Some(source), key);
            }
            Some(Place::Archive(hook)) => view.add_archived(id, *hook),
            None if view.found_in.is_empty() || view.history_archived.is_some() => {
                match archive::by_id(core, id, false).await {
                    Ok(Some(hook)) => view.add_archived(id, hook),
                    other => is_complete &= other.is_ok(),
                }
            }
            None => {}
        }
        items.push(view.to_json());
    }
    let page = Search {
        items: Vec::new(),
        complete: is_complete,
        history_since: complete_since(core).await?,
    };
    Ok(reply::page(&*core.host, &page, items).await)
}

async fn in_memory(core: &Rc<Core>, wanted: &Wanted, key: &DedupeKey) -> Result<Matches, Refused> {
    let shards = every_shard(
        core,
        (wanted.clone(), key.clone()),
        |core, shard, (wanted, key)| async move {
            let events = events(&*core.host, &shard, &wanted, EVENTS_MAX, |entry| {
                has_key(entry.key, &key)
            })
            .await;
            (events, in_dedupe_table(&core, &wanted, &key).await)
        },
    );
    let mut matches = Matches::new();
    for (events, holders) in shards.await? {
        matches.extend(holders);
        for event in events {
            matches.entry(event.hook).or_default();
        }
    }
    Ok(matches)
}

/// Returns false if the history could not be searched to its end.
async fn in_history(
    core: &Rc<Core>,
    wanted: &Wanted,
    key: &DedupeKey,
    matches: &mut Matches,
) -> bool {
    let found = async {
        history::flush(core).await?;
        history::lookup::by_key(
            core,
            history::Place::Local,
            wanted.clone(),
            lossy(key.as_bytes()),
            RESULTS_MAX,
        )
        .await
    };
    match found.await {
        Ok((ids, is_complete)) => {
            for id in ids {
                matches.entry(id).or_default();
            }
            is_complete
        }
        Err(error) => matches!(error, HistoryError::Disabled),
    }
}

/// Scans the store and the history, and the archive if they have no match. Returns whether the scans have
/// examined all their hooks.
async fn scan(
    core: &Rc<Core>,
    wanted: &Wanted,
    key: &DedupeKey,
    matches: &mut Matches,
) -> Result<bool, Refused> {
    let is_complete = match history::status(core) {
        Some(_) => first_page(core, history::Place::Local, wanted, key, matches).await?,
        None => in_store(core, wanted, key, matches).await?,
    };
    if !matches.is_empty() || core.archive.borrow().is_none() {
        return Ok(is_complete);
    }
    let is_archive_complete = first_page(core, history::Place::Archive, wanted, key, matches)
        .await?
        || (matches.is_empty() && in_archive(core, wanted, key, matches).await);
    Ok(is_complete && is_archive_complete)
}

/// Returns whether the page has examined every hook of the place.
async fn first_page(
    core: &Rc<Core>,
    place: history::Place,
    wanted: &Wanted,
    key: &DedupeKey,
    matches: &mut Matches,
) -> Result<bool, Refused> {
    let search =
        super::compile(core, wanted.clone().into(), place)?.with_key(Some(lossy(key.as_bytes())));
    let Ok(page) = search
        .page(core, None, RESULTS_MAX + 1, Duration::from_micros(SCAN_US))
        .await
    else {
        return Ok(false);
    };
    for row in &page.rows {
        matches.entry(row.trace.id).or_default();
    }
    Ok(page.next.is_none() && !page.has_gap())
}

/// Looks the key up in this core's part of the dedupe table, once for each selected source.
async fn in_dedupe_table(core: &Core, wanted: &Wanted, key: &DedupeKey) -> Matches {
    let config = Arc::clone(&core.config.borrow());
    let managed = config.managed.all();
    // A source that was removed can still have keys.
    let named = wanted.tenant.as_deref().zip(wanted.source.as_deref());
    let sources = config
        .sources
        .iter()
        .map(|source| (source.tenant.as_str(), source.name.as_str()))
        .chain(
            managed
                .iter()
                .map(|source| (source.tenant(), source.name())),
        )
        .chain(named);
    let now_s = (core.host.steady_ms() / 1000) as u32;
    let mut matches = Matches::new();
    for (tenant, source) in sources.filter(|(tenant, source)| has_source(wanted, tenant, source)) {
        let hash = dedupe_hash(
            &core.facts.hash_key.0,
            tenant.as_bytes(),
            source.as_bytes(),
            key.as_bytes(),
        );
        if let Some(id) = core.desk.holder(KeyHash(hash), now_s) {
            let (tenant, source) = (tenant.into(), source.into());
            matches.insert(id, Some(Place::Dedupe { tenant, source }));
        }
        if core.host.must_yield() {
            core.host.yield_now().await;
        }
    }
    matches
}

/// Looks the whole key up in the index of each archived object, which is faster than a scan. Returns
/// whether it has found a hook.
async fn in_archive(core: &Core, wanted: &Wanted, key: &DedupeKey, matches: &mut Matches) -> bool {
    let Some(source) = &wanted.source else {
        return false;
    };
    let key = String::from_utf8_lossy(key.as_bytes());
    let found = match archive::by_key(core, wanted.tenant.as_deref(), source, &key).await {
        Ok(Some(found)) => found,
        _ => return false,
    };
    for hook in found.hooks {
        let id = HookId::parse(&hook.id);
        matches.extend(id.map(|id| (id, Some(Place::Archive(hook.into())))));
    }
    !matches.is_empty()
}

/// Returns whether every stored hook was examined.
async fn in_store(
    core: &Rc<Core>,
    wanted: &Wanted,
    key: &DedupeKey,
    matches: &mut Matches,
) -> Result<bool, Refused> {
    let input = (wanted.clone(), key.clone(), core.host.mono_us() + SCAN_US);
    let shards = every_shard(
        core,
        input,
        |core, shard, (wanted, key, end_us)| async move {
            let (config, mut ids) = (Arc::clone(&core.config.borrow()), Vec::new());
            let is_complete = by_key::search(
                &*core.host,
                &shard,
                &config,
                &wanted,
                &key,
                end_us,
                &mut ids,
            )
            .await;
            (ids, is_complete)
        },
    )
    .await?;
    matches.extend(
        shards
            .iter()
            .flat_map(|(ids, _)| ids.iter().rev().take(RESULTS_MAX + 1))
            .map(|id| (*id, None)),
    );
    Ok(shards.iter().all(|(_, is_complete)| *is_complete))
}
