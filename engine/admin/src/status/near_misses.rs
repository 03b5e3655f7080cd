//! Reports a source without signature verification that has accepted no hook, and refuses many requests because of
//! their method or sub-path. Its sender is then probably being turned away.
//!
//! Whether a source has accepted a hook is read from the stored hourly counts. A working source that is merely quiet is
//! therefore not reported, even after a restart. A node without a WAL has no such counts, and reports nothing.

use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::Config;
use ankusa_config::counts::NearMiss;
use ankusa_cores::ingest::DUPLICATES;
use ankusa_cores::{Core, ask};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_routing::yield_if_due;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SourceId;
use ankusa_wal::state::tally;

use super::CORE_TIMEOUT;

/// How long after the latest refusal the problem is reported.
const SHOWN_MS: u64 = 24 * 3_600_000;

/// A source with many refusals.
struct Candidate {
    names: SourceId,
    refusals: u64,
    cause: NearMiss,
    test_hooks: u64,
}

pub(super) async fn problems(core: &Rc<Core>, config: &Config, now_ms: u64) -> Vec<Problem> {
    let mut candidates = Vec::new();
    for source in config.catalog().iter() {
        let counts = &source.counts.near_misses;
        if let Some((refusals, cause)) = counts.many_since(now_ms.saturating_sub(SHOWN_MS)) {
            let names = source.id();
            candidates.push(Candidate {
                names: SourceId::owned(names.tenant, names.source),
                refusals,
                cause,
                test_hooks: counts.test_hooks(),
            });
        }
        yield_if_due(core.host()).await;
    }
    if candidates.is_empty() || !config.has_wal() {
        return Vec::new();
    }
    let candidates = Arc::<[Candidate]>::from(candidates);
    let asked = Arc::clone(&candidates);
    let answers = ask::every_core(core, CORE_TIMEOUT, move |core| {
        Box::pin(accepted_hooks(core, Arc::clone(&asked)))
    });
    // Report nothing if a core does not answer, because its shards may have counted hooks of the source.
    let Ok(of_cores) = Result::<Vec<_>, _>::from_iter(answers.await) else {
        return Vec::new();
    };
    let accepted = |at: usize| of_cores.iter().map(|counts| counts[at]).sum::<u64>();
    let unused = (0..candidates.len()).filter(|at| accepted(*at) <= candidates[*at].test_hooks);
    unused.map(|at| problem(&candidates[at])).collect()
}

/// For each candidate, the hooks and duplicates that the shards of this core have counted.
async fn accepted_hooks(core: Rc<Core>, candidates: Arc<[Candidate]>) -> Vec<u64> {
    let shards = core.shards();
    let mut accepted = Vec::new();
    for Candidate { names, .. } in &*candidates {
        let of_shards = shards.iter().map(|shard| {
            tally::total_of_source(
                &shard.store.state(),
                names.tenant.as_bytes(),
                names.source.as_bytes(),
                &[tally::ACCEPTED, DUPLICATES],
            )
        });
        accepted.push(of_shards.sum());
        yield_if_due(core.host()).await;
    }
    accepted
}

fn problem(candidate: &Candidate) -> Problem {
    let (finding, step) = match candidate.cause {
        NearMiss::Method => (
            "had a method that the source does not accept",
            "add that method to the source's methods",
        ),
        NearMiss::SubPath => (
            "had a path below the source's",
            "set the source's sub_paths to true",
        ),
        NearMiss::MethodAndSubPath => (
            "had a path below the source's, and a method that it does not accept",
            "set the source's sub_paths to true, add the method to its methods",
        ),
    };
    Problem::warning(
        Code::SourceOnlyRefuses,
        Subject::Source(candidate.names.clone()),
        format!(
            "Source {} has accepted no hook on this node, and has refused {} requests with 404 or 405. The latest {finding}.",
            candidate.names.full_name(),
            candidate.refusals
        ),
        Advice::from(format!(
            "If they come from your sender, {step}, and reload."
        ))
        .step("Then have the sender repeat them."),
    )
}
