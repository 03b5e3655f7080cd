//! Reads the requests of listed hooks from the store or else from the archive.
//!
//! Cores only copy stored hooks. Everything else runs on reader threads.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::{Core, ask};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_runtime::system::Deadline;
use ankusa_wal::{HookId, Host};

use super::search::Purpose;
use super::{HistoryError, off_core};
use crate::Events;
use crate::archive::batch;
use crate::archive::read_ahead::ReadAhead;
use crate::archive::readers::{self, Pacer};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A core yields after copying this many hooks.
const SLICE_HOOKS: usize = 16;
/// The cores together copy no further hook after this many bytes.
const COPY_BYTES: usize = 8 << 20;

/// The results for some hooks.
pub(super) struct Mapped<T> {
    /// A hook whose request is not kept has no entry.
    pub(super) results: HashMap<HookId, T>,
    /// How many of the first ids were dealt with before the deadline. At least one, if there are any.
    pub(super) done: usize,
    pub(super) damaged: u64,
}

/// Applies `map` to the id and the envelope of each of `ids`, which are sorted newest first. The archive is
/// read until `deadline`, and not at all without one.
pub(super) async fn map<T: Send + 'static>(
    core: &Rc<Core>,
    events: &Events,
    mut ids: Vec<HookId>,
    purpose: Purpose,
    deadline: Option<&Deadline>,
    ahead: Option<Arc<ReadAhead>>,
    map: impl Fn(HookId, Vec<u8>) -> T + Clone + Send + 'static,
) -> Result<Mapped<T>, HistoryError> {
    // Quarantined hooks are left out for a resend, because they are not verified and must not be delivered.
    let (stored, done) = stored(core, ids[..].into(), purpose != Purpose::Resend).await?;
    let map_stored = map.clone();
    ids.truncate(done);
    let mut mapped = Mapped {
        results: HashMap::new(),
        done: ids.len(),
        damaged: 0,
    };
    if !stored.is_empty() {
        let work = off_core(core, events, move || {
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
    let reads_archive = !missing.is_empty() && events.has_archive();
    let Some(deadline) = deadline.filter(|_| reads_archive).cloned() else {
        return Ok(mapped);
    };
    let archived = readers::read(core, events, TIMEOUT, move |store| {
        let mut results = Vec::new();
        let each = |line: &crate::archive::line::Line<'_>| {
            results.push((line.id, map(line.id, line.to_envelope())))
        };
        let visited = batch::visit(store, ahead.as_deref(), &missing, &deadline, each)?;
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

/// The envelopes of the hooks that a shard has, and how many of `ids` were looked up.
async fn stored(
    core: &Rc<Core>,
    ids: Arc<[HookId]>,
    with_quarantine: bool,
) -> Result<(Vec<(HookId, Vec<u8>)>, usize), HistoryError> {
    let bytes_max = COPY_BYTES / usize::from(core.shards_at_start()).max(1);
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let (ids, shards) = (Arc::clone(&ids), core.shards());
        Box::pin(async move {
            let (mut found, mut bytes) = (Vec::new(), 0);
            for (done, id) in ids.iter().enumerate() {
                if bytes >= bytes_max {
                    return (found, done);
                }
                for shard in &shards {
                    let seq = {
                        let state = shard.store.state();
                        let hook = state.slot_of_id(*id).and_then(|slot| state.hook(slot));
                        hook.map(|hook| hook.seq)
                            .or_else(|| state.quarantined(*id).filter(|_| with_quarantine))
                    };
                    if let Some(seq) = seq
                        && let Ok(envelope) = shard.store.read(seq).await
                    {
                        bytes += envelope.len();
                        found.push((*id, envelope.to_vec()));
                        if found.len() % SLICE_HOOKS == 0 || core.host().must_yield() {
                            core.host().yield_now().await;
                        }
                    }
                }
            }
            (found, ids.len())
        })
    });
    let (mut found, mut done) = (Vec::new(), usize::MAX);
    for answer in answers.await {
        let (more, count) = answer?;
        found.extend(more);
        done = done.min(count);
    }
    Ok((found, done))
}
