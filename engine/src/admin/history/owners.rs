//! Finds the tenants of hooks.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::HookId;

use crate::admin::api::HookHistory;
use crate::admin::gather::every_shard;
use crate::admin::reply::Refused;
use crate::admin::{archive, hooks, quarantine};
use crate::cores::Core;
use crate::jobs::scan::history::events_since;
use crate::records::history::{self, HistoryError, Place, lookup::by_ids};

const HISTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// The tenants of those of the sorted `ids` that are on this node, or `with_archive` also in the archive.
pub(in crate::admin) async fn owners(
    core: &Rc<Core>,
    ids: &[HookId],
    with_archive: bool,
) -> Result<BTreeMap<HookId, String>, Refused> {
    let shards = every_shard(
        core,
        ids.to_vec(),
        |core, shard, ids: Vec<HookId>| async move {
            let mut found = Vec::new();
            for &id in &ids {
                let view = match hooks::find(&*core.host, &shard, id, false).await {
                    Some((hook, _)) => Some(HookHistory::of_stored(id, hook)),
                    None => quarantine::find(&shard, id, false)
                        .await
                        .map(|(hook, _)| HookHistory::of_quarantined(hook)),
                };
                found.extend(view.and_then(|view| Some((id, view.tenant?))));
            }
            let events =
                events_since(&*core.host, &shard, 0, |id| ids.binary_search(&id).is_ok()).await;
            found.extend(
                events
                    .into_iter()
                    .filter_map(|event| Some((event.hook, event.tenant?))),
            );
            found
        },
    );
    let mut owners = BTreeMap::from_iter(shards.await?.into_iter().flatten());
    let unknown = |owners: &BTreeMap<HookId, String>| {
        BTreeSet::from_iter(ids.iter().copied().filter(|id| !owners.contains_key(id)))
    };
    if owners.len() < ids.len() {
        let read = async {
            history::flush(core).await?;
            by_ids(core, Place::Local, unknown(&owners), HISTORY_TIMEOUT).await
        };
        match read.await {
            Ok(traces) => owners.extend(
                traces
                    .into_iter()
                    .filter_map(|(id, trace)| Some((id, trace.tenant?))),
            ),
            Err(HistoryError::Disabled) => {}
            Err(error) => {
                return Err(
                    Refused::unavailable("history_unavailable").with("reason", error.to_string())
                );
            }
        }
    }
    for id in unknown(&owners).into_iter().filter(|_| with_archive) {
        if let Some(hook) = archive::by_id(core, id, false).await? {
            let mut view = HookHistory::default();
            view.add_archived(id, hook);
            owners.extend(view.tenant.map(|tenant| (id, tenant)));
        }
    }
    Ok(owners)
}
