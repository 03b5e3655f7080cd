//! Finds hooks in the history on disk by id or by dedupe key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use ankusa_wal::HookId;

use super::trace::Trace;
use super::{HistoryError, Place, read};
use crate::cores::Core;
use crate::jobs::redrive::Wanted;
use crate::jobs::scan::by_key::has_source;

const KEY_SEARCH_LIMIT: Duration = Duration::from_secs(3);

/// The hooks among `ids` that `place` has. After `limit`, older hooks are left out. The most recent
/// events are included only after [`flush`](super::flush).
pub(crate) async fn by_ids(
    core: &Core,
    place: Place,
    ids: BTreeSet<HookId>,
    limit: Duration,
) -> Result<BTreeMap<HookId, Trace>, HistoryError> {
    let system = core.node.system.clone();
    read(core, place, move |reader| {
        reader.find(&ids, &system.deadline(limit))
    })
    .await
}

/// The ids of hooks with this whole key, and whether the whole history was examined. The search stops once
/// it has more than `limit`.
pub(crate) async fn by_key(
    core: &Core,
    place: Place,
    wanted: Wanted,
    key: String,
    limit: usize,
) -> Result<(BTreeSet<HookId>, bool), HistoryError> {
    let system = core.node.system.clone();
    let search = read(core, place, move |reader| {
        let mut ids = BTreeSet::new();
        let has_ended = reader.find_key(&key, &system.deadline(KEY_SEARCH_LIMIT), |line| {
            let [tenant, source] =
                [&line.tenant, &line.source].map(|name| name.as_deref().unwrap_or_default());
            ids.extend(has_source(&wanted, tenant, source).then_some(line.id));
            match ids.len() > limit {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        Ok((ids, has_ended && reader.damaged == 0))
    });
    search.await
}
