//! `details=true`: adds the dedupe key and the last failure to a page of dead or waiting deliveries.
//!
//! The failure comes from the history in memory, or else from the history on disk. The details also say whether a
//! delivery is a *decision*: one for which the sink's reply is passed on to the provider, as in a card authorization.
//! Recognizing a decision requires reading the hook. All reads have a time limit, after which the remaining rows lack
//! these details. Runs on the admin core; each shard is read on its own core.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_api::{Details, LastAttempt, Names};
use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::history::{Entry, EventKind};
use ankusa_events::history::{Purpose, Search};
use ankusa_jobs::Finder;
use ankusa_jobs::replay::Wanted;
use ankusa_jobs::replay::job::Selection;
use ankusa_jobs::scan::history::{EventView, events};
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::format::Envelope;
use ankusa_wal::{Disk, HookId, Host, SinkNo};

use super::gather::every_shard;
use super::reply::Refused;
use crate::Services;

/// How long a shard may read hooks from disk for their dedupe keys. Later keys stay unknown. The search in the
/// history on disk has the same limit.
const READ_US: u64 = 100_000;
/// How long a shard may read hooks from disk to recognize decisions.
const DECISIONS_US: u64 = 1_000_000;

struct Row {
    /// The position in the page.
    index: usize,
    id: HookId,
    sink: Option<String>,
}

/// What is known about the delivery at position `index` in the page: its last failure, and in `requests` the number of
/// failed requests that the history has.
struct Found {
    index: usize,
    last: EventView,
    requests: u32,
}

/// Returns the index in `page`, the details and the last failure of each delivery that is still stored. `page` has
/// the hook id and the names of each delivery. The responses of sinks are included only if `is_admin`.
pub(super) async fn of_page<'a>(
    core: &Rc<Core>,
    services: &Services,
    page: impl Iterator<Item = (&'a String, &'a Names)>,
    is_admin: bool,
) -> Result<Vec<(usize, Details, LastAttempt)>, Refused> {
    let rows = page.enumerate().filter_map(|(index, (id, names))| {
        Some(Row {
            index,
            id: HookId::parse(id)?,
            sink: names.sink.clone(),
        })
    });
    let rows: Arc<[Row]> = rows.collect();
    let shards = every_shard(core, Arc::clone(&rows), |core, shard, rows| async move {
        details(core.host(), &shard, &rows).await
    });
    let mut found: Vec<_> = shards.await?.into_iter().flatten().collect();
    add_from_disk(core, services, &rows, &mut found).await;
    let decisions = BTreeSet::from_iter(every_shard(core, rows, decisions).await?.concat());
    let found = found.into_iter().map(
        |Found {
             index,
             last: event,
             requests,
         }| {
            let details = Details {
                decision: decisions.contains(&index),
                dedupe_key: event.dedupe_key,
                response: event.response.filter(|_| is_admin),
                error: event.error,
                requests,
            };
            let last = LastAttempt {
                last_status: event.status,
                last_failure: event.failure,
            };
            (index, details, last)
        },
    );
    Ok(found.collect())
}

/// The positions of the shard's dead letters that are decisions.
async fn decisions(core: Rc<Core>, shard: Rc<Shard<NodeDisk>>, page: Arc<[Row]>) -> Vec<usize> {
    let locate = |row: &Row| {
        let state = shard.store.state();
        let slot = state.slot_of_id(row.id)?;
        let name = row.sink.as_ref()?.as_bytes();
        let mut sinks = state.rows(slot).map(|own| state.row(own).sink);
        let sink = sinks.find(|no| state.names().get(*no).is_some_and(|own| *own.name == *name))?;
        Some((state.hook(slot)?.seq, sink))
    };
    let mut finder = Finder::new(&core.config(), &shard.store);
    let end_us = core.host().mono_us() + DECISIONS_US;
    let mut found = Vec::new();
    for row in page.iter().take_while(|_| core.host().mono_us() < end_us) {
        if let Some((seq, sink)) = locate(row)
            && finder.is_decision(seq, sink).await == Some(true)
        {
            found.push(row.index);
        }
    }
    found
}

/// Adds the failures that are no longer in memory, as after a restart.
async fn add_from_disk(core: &Rc<Core>, services: &Services, rows: &[Row], found: &mut [Found]) {
    let row = |index: usize| Some(&rows[rows.binary_search_by_key(&index, |row| row.index).ok()?]);
    let missing = found.iter().filter(|own| own.last.failure.is_none());
    let ids: BTreeSet<HookId> = missing.filter_map(|own| Some(row(own.index)?.id)).collect();
    if ids.is_empty() || ankusa_events::history::status(&services.events).is_none() {
        return;
    }
    let Ok(search) = Search::new(Selection::of_ids(ids), None, Purpose::List) else {
        return;
    };
    let time_limit = Duration::from_micros(READ_US);
    let Ok(page) = search
        .find(core, &services.events, None, rows.len(), time_limit)
        .await
    else {
        return;
    };
    for own in found.iter_mut().filter(|own| own.last.failure.is_none()) {
        let failures = row(own.index).and_then(|row| {
            let hook = page.rows.iter().find(|hook| hook.trace.id == row.id)?;
            let events = hook.trace.views().into_iter();
            Some(events.filter(|event| event.failure.is_some() && event.sink == row.sink))
        });
        for failure in failures.into_iter().flatten() {
            own.last = failure;
            own.requests += 1;
        }
        if core.host().must_yield() {
            core.host().yield_now().await;
        }
    }
}

async fn details<D: Disk>(host: &dyn Host, shard: &Shard<D>, page: &[Row]) -> Vec<Found> {
    let seq_of = |id| {
        let state = shard.store.state();
        Some(state.hook(state.slot_of_id(id)?)?.seq)
    };
    let own: Vec<_> = page
        .iter()
        .filter_map(|row| Some((row, seq_of(row.id)?)))
        .collect();
    let ids: foldhash::HashSet<HookId> = own.iter().map(|(row, _)| row.id).collect();
    let mut counts = BTreeMap::<_, u32>::new();
    let is_last_failure = |Entry { event, .. }: &Entry<'_>| {
        matches!(event.kind, EventKind::Failed(_))
            && ids.contains(&event.id)
            && *counts
                .entry((event.id, event.sink))
                .and_modify(|count| *count += 1)
                .or_insert(1)
                == 1
    };
    // The search also finds the last failure at each other sink of these hooks, so its limit is 16 events for each row.
    let failures = events(
        host,
        shard,
        &Wanted::default(),
        16 * own.len(),
        is_last_failure,
    )
    .await;
    let end_us = host.mono_us() + READ_US;
    let mut details = Vec::new();
    for (row, seq) in own {
        let failure = failures
            .iter()
            .find(|event| event.hook == row.id && event.sink == row.sink);
        let mut detail = failure.cloned().unwrap_or_default();
        if failure.is_none()
            && host.mono_us() < end_us
            && let Ok(stored) = shard.store.read(seq).await
            && let Ok(hook) = Envelope::parse(&stored)
        {
            detail.dedupe_key = hook
                .dedupe_key
                .map(|key| String::from_utf8_lossy(key).into_owned());
        }
        let is_own = |sink| {
            let state = shard.store.state();
            state.names().get(sink).map(|own| &*own.name) == row.sink.as_ref().map(String::as_bytes)
        };
        let mut of_hook = counts.range((row.id, SinkNo(0))..=(row.id, SinkNo(u16::MAX)));
        details.push(Found {
            index: row.index,
            last: detail,
            requests: of_hook
                .find(|((_, sink), _)| is_own(*sink))
                .map_or(0, |(_, count)| *count),
        });
        if host.must_yield() {
            host.yield_now().await;
        }
    }
    details
}
