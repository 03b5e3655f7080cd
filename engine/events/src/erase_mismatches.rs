//! Finds the mismatches of erased hooks. Each core reads those in its own shards, for a limited time.
//!
//! A *mismatch* is a request that has the dedupe key of an earlier hook, its *first hook*, but another body or URL. It
//! may be a retry with the same content, or another event. An erasure therefore only names it, and the operator
//! decides.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::{Core, ask};
use ankusa_runtime::element_id;
use ankusa_wal::{Envelope, HookId, Host, ReadError};

/// How long a core reads its mismatches.
const SEARCH_US: u64 = 5_000_000;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most mismatches that a core names. It equals the number of hooks that one command can erase.
const NAMED_MAX: usize = 100;

/// The result of [`find`].
#[derive(Default)]
pub struct Mismatches {
    /// The ids of the mismatches, sorted.
    pub ids: Vec<HookId>,
    /// Whether there may be others, because a core has reached a limit, could not read a hook, or did not answer.
    pub has_gap: bool,
}

/// The mismatches in this node's store whose first hook is one of the sorted `erased`, or an element of one.
///
/// `tenants` are those of the erased hooks, if all are known. The mismatches of other tenants are then not read, so that
/// they cannot use up the time of the search.
pub async fn find(
    core: &Rc<Core>,
    erased: Arc<[HookId]>,
    tenants: Option<BTreeSet<Box<[u8]>>>,
) -> Mismatches {
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let (erased, tenants) = (Arc::clone(&erased), tenants.clone());
        Box::pin(async move { of_core(&core, &erased, tenants.as_ref()).await })
    });
    let mut all = Mismatches::default();
    for answer in answers.await {
        all.has_gap |= answer.as_ref().is_ok_and(|own| own.has_gap) || answer.is_err();
        all.ids.extend(answer.into_iter().flat_map(|own| own.ids));
    }
    all.ids.sort_unstable();
    all.ids.dedup();
    all
}

async fn of_core(
    core: &Core,
    erased: &[HookId],
    tenants: Option<&BTreeSet<Box<[u8]>>>,
) -> Mismatches {
    let (mut found, end_us) = (Mismatches::default(), core.host().mono_us() + SEARCH_US);
    let shards = core.shards();
    for shard in shards {
        let next = |from| {
            let state = shard.store.state();
            let slot = state.next_mismatch(from)?;
            let sink = state.rows(slot).next().map(|row| state.row(row).sink);
            let name = sink.and_then(|sink| state.names().get(sink));
            let is_foreign =
                (tenants.zip(name)).is_some_and(|(own, name)| !own.contains(&name.tenant));
            Some((slot.0 + 1, state.hook(slot)?, is_foreign))
        };
        let mut from = 0;
        while let Some((after, hook, is_foreign)) = next(from) {
            from = after;
            ankusa_routing::yield_if_due(core.host()).await;
            if is_foreign {
                continue;
            }
            if found.ids.len() == NAMED_MAX || core.host().mono_us() > end_us {
                found.has_gap = true;
                return found;
            }
            // Only the stored request names the first hook.
            match shard.store.read(hook.seq).await {
                Ok(bytes) => {
                    let first = Envelope::parse(&bytes)
                        .ok()
                        .and_then(|own| own.mismatch_of());
                    if first.is_some_and(|first| element_id::covers(erased, first))
                        && !element_id::covers(erased, hook.id)
                    {
                        found.ids.push(hook.id);
                    }
                }
                Err(ReadError::NotFound(_)) => {}
                Err(_) => found.has_gap = true,
            }
        }
    }
    found
}
