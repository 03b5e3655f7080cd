//! `details=true`: adds the dedupe key and the last failure to a page of dead or waiting deliveries.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_wal::format::Envelope;
use ankusa_wal::{Disk, HookId, Host};
use serde_json::{Value, json};

use super::gather::every_shard;
use super::reply::Refused;
use crate::cores::Core;
use crate::delivery::history::{Entry, EventKind};
use crate::services::redrive::Wanted;
use crate::services::scan::history::{EventView, events};
use crate::shard::Shard;

/// How long a shard may read hooks from disk for their keys. Later keys stay unknown.
const READ_US: u64 = 100_000;

struct Row {
    /// The position in the page.
    index: usize,
    id: HookId,
    sink: Option<String>,
}

pub(super) async fn add(
    core: &Rc<Core>,
    items: &mut [Value],
    is_admin: bool,
) -> Result<(), Refused> {
    let rows = items.iter().enumerate().filter_map(|(index, item)| {
        Some(Row {
            index,
            id: HookId::parse(item["id"].as_str()?)?,
            sink: item["sink"].as_str().map(str::to_owned),
        })
    });
    let shards = every_shard(
        core,
        rows.collect::<Arc<[Row]>>(),
        |core, shard, rows| async move { details(&*core.host, &shard, &rows).await },
    );
    for (index, event) in shards.await?.into_iter().flatten() {
        items[index]["dedupe_key"] = json!(event.dedupe_key);
        items[index]["response"] = json!(event.response.filter(|_| is_admin));
        items[index]["error"] = json!(event.error);
        if items[index]["last_failure"].is_null() {
            items[index]["last_status"] = json!(event.status);
            items[index]["last_failure"] = json!(event.failure);
        }
    }
    Ok(())
}

async fn details<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    page: &[Row],
) -> Vec<(usize, EventView)> {
    let seq_of = |id| {
        let state = shard.store.state();
        Some(state.hook(state.slot_of_id(id)?)?.seq)
    };
    let own: Vec<_> = page
        .iter()
        .filter_map(|row| Some((row, seq_of(row.id)?)))
        .collect();
    let ids: foldhash::HashSet<HookId> = own.iter().map(|(row, _)| row.id).collect();
    let mut seen = BTreeSet::new();
    let is_last_failure = |Entry { event, .. }: &Entry<'_>| {
        matches!(event.kind, EventKind::Failed(_))
            && ids.contains(&event.id)
            && seen.insert((event.id, event.sink))
    };
    // The limit leaves room for failures at the hooks' other sinks.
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
        details.push((row.index, detail));
        if host.must_yield() {
            host.yield_now().await;
        }
    }
    details
}
