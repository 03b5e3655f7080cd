//! Finds hooks in the history on disk by id or by dedupe key.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use ankusa_wal::HookId;

use super::reader::Range;
use super::trace::Trace;
use super::{HistoryError, Place, read};
use crate::cores::Core;
use crate::jobs::redrive::Wanted;
use crate::jobs::scan::by_key::{has_part, has_source};
use crate::records::archive::layout::ALWAYS;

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

/// The ids of hooks with this key or, if there are none, with it as a part of their key, and whether the whole history was examined. The search stops once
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
        let (ids, deadline) = (
            RefCell::new(BTreeSet::new()),
            &system.deadline(KEY_SEARCH_LIMIT),
        );
        let add = |line: Trace| {
            let [tenant, source] =
                [&line.tenant, &line.source].map(|name| name.as_deref().unwrap_or_default());
            let has_key = line
                .key
                .is_some_and(|own| has_part(own.as_bytes(), key.as_bytes()));
            let mut ids = ids.borrow_mut();
            ids.extend((has_key && has_source(&wanted, tenant, source)).then_some(line.id));
            match ids.len() > limit {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        let mut has_ended = reader.find_key(&key, deadline, &add)?;
        if ids.borrow().is_empty() {
            // The index has only whole keys, so this reads the lines.
            let quoted = serde_json::Value::from(key.as_str()).to_string();
            let range = Range {
                period: ALWAYS,
                before: None,
                needle: Some(&quoted[1..quoted.len() - 1]),
            };
            has_ended = reader.scan(&range, deadline, &add)?.is_none();
        }
        Ok((ids.into_inner(), has_ended && reader.damaged == 0))
    });
    search.await
}
