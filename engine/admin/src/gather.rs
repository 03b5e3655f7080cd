//! Runs a query on every shard of this node, and collects the results on the calling core.
//!
//! A shard may be used only on its own core, so the query is sent there. The cores work concurrently, and each queries
//! its shards one after another.

use std::rc::Rc;
use std::time::Duration;

use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, ask};
use ankusa_runtime::disk::NodeDisk;

use super::reply::Refused;

/// The timeout for the answer of a core. It allows for reads from a busy disk.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Calls `query` for every shard, on the shard's core, with a copy of `input`. Fails if a core does
/// not respond, because a partial result would look complete.
pub(super) async fn every_shard<I, T, F>(
    core: &Rc<Core>,
    input: I,
    query: fn(Rc<Core>, Rc<Shard<NodeDisk>>, I) -> F,
) -> Result<Vec<T>, Refused>
where
    I: Clone + Send + 'static,
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let answers = ask::every_core(core, TIMEOUT, move |core| {
        let (input, shards) = (input.clone(), core.shards());
        Box::pin(async move {
            let mut results = Vec::new();
            for shard in shards {
                results.push(query(Rc::clone(&core), shard, input.clone()).await);
            }
            results
        })
    });
    let mut results = Vec::new();
    for answer in answers.await {
        results.extend(answer?);
    }
    Ok(results)
}

/// Like [`every_shard`], for a closure that can fail. Returns the first error.
pub(super) async fn try_every_shard<T, W, F>(core: &Rc<Core>, work: W) -> Result<Vec<T>, Refused>
where
    T: Send + 'static,
    W: FnOnce(Rc<Core>, Rc<Shard<NodeDisk>>) -> F + Clone + Send + 'static,
    F: Future<Output = Result<T, Refused>> + 'static,
{
    let results = every_shard(core, work, |core, shard, work: W| work(core, shard));
    results.await?.into_iter().collect()
}
