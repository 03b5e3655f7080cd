//! Reads the requests of listed hooks from the store or else from the archive.
//!
//! Cores only copy stored hooks. Everything else runs on reader threads.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_wal::{HookId, Host};

use super::{HistoryError, off_core};
use crate::cores::{Core, ask};
use crate::jobs::scan::dead_letters::received_ms;
use crate::platform::system::Deadline;
use crate::records::archive::batch;
use crate::records::archive::readers::{self, Pacer};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A core yields after copying this many hooks.
const SLICE_HOOKS: usize = 16;

/// The results for some hooks.
pub(super) struct Mapped<T> {
    /// A hook whose request is not kept has no entry.
    pub(super) results: HashMap<HookId, T>,
    /// How many of the first ids were dealt with before the deadline. At least one, if there are any.
    pub(super) done: usize,
    pub(super) damaged: u64,
}

/// Applies `map` to the id and the envelope of each of `ids`, which are sorted newest first. The caller
/// limits their total size.
pub(super) async fn map<T: Send + 'static>(
    core: &Rc<Core>,
    ids: Vec<HookId>,
    deadline: &Deadline,
    map: impl Fn(HookId, Vec<u8>) -> T + Clone + Send + 'static,
) -> Result<Mapped<T>, HistoryError> {
    let (stored, map_stored) = (stored(core, ids.as_slice().into()).await?, map.clone());
    let mut mapped = Mapped {
        results: HashMap::new(),
        done: ids.len(),
        damaged: 0,
    };
    if !stored.is_empty() {
        let work = off_core(core, move || {
            let mut pacer = Pacer::new();
            let each = |(id, envelope)| {
                pacer.pause();
                (id, map_stored(id, envelope))
            };
            stored.into_iter().map(each).collect()
        });
        mapped.results = work.await?;
    }
    let missing: Vec<HookId> = ids
        .iter()
        .copied()
        .filter(|id| !mapped.results.contains_key(id))
        .collect();
    if missing.is_empty() || core.archive.borrow().is_none() {
        return Ok(mapped);
    }
    let deadline = deadline.clone();
    let archived = readers::read(core, TIMEOUT, move |store| {
        let mut results = Vec::new();
        let each = |line: &crate::records::archive::line::Line<'_>| {
            results.push((line.id, map(line.id, line.to_envelope())))
        };
        let visited = batch::visit(store, &missing, &deadline, each)?;
        Ok((results, visited))
    });
    let (results, visited) = archived.await?;
    mapped.results.extend(results);
    mapped.damaged = visited.damaged;
    if let Some(stopped_at_ms) = visited.stopped_at_ms {
        let is_done =
            |id: &&HookId| mapped.results.contains_key(id) || received_ms(&id.0) > stopped_at_ms;
        mapped.done = ids.iter().take_while(is_done).count().max(1);
    }
    Ok(mapped)
}

/// The envelopes of the hooks that a shard has. Quarantined hooks are not verified and are left out.
async fn stored(
    core: &Rc<Core>,
    ids: Arc<[HookId]>,
) -> Result<Vec<(HookId, Vec<u8>)>, HistoryError> {
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let (ids, shards) = (Arc::clone(&ids), core.shards.borrow().clone());
        Box::pin(async move {
            let mut found = Vec::new();
            for shard in shards {
                for id in ids.iter() {
                    let hook = {
                        let state = shard.store.state();
                        state.slot_of_id(*id).and_then(|slot| state.hook(slot))
                    };
                    if let Some(hook) = hook
                        && let Ok(envelope) = shard.store.read(hook.seq).await
                    {
                        found.push((*id, envelope.to_vec()));
                        if found.len() % SLICE_HOOKS == 0 || core.host.must_yield() {
                            core.host.yield_now().await;
                        }
                    }
                }
            }
            found
        })
    });
    let mut found = Vec::new();
    for answer in answers.await {
        found.extend(answer?);
    }
    Ok(found)
}
