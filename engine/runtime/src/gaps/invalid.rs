//! The invalid requests of each source since its last accepted hook. Pure.

use std::collections::BTreeMap;

use super::record::REFUSAL_DISTANCE_MS;
use crate::names::SourceId;

/// This many show that the source's hooks still fail, for a day after the last one.
const MANY: u64 = 10;
const DAY_MS: u64 = 86_400_000;

struct Run {
    first_ms: u64,
    last_ms: u64,
    requests: u64,
}

/// It has at most one entry for each source that exists.
#[derive(Default)]
pub struct InvalidRuns(BTreeMap<SourceId, Run>);

impl InvalidRuns {
    /// Returns whether the request belongs to the first failure since an accepted hook.
    pub fn add(&mut self, source: &SourceId, now_ms: u64) -> bool {
        let run = self.0.entry(source.clone()).or_insert(Run {
            first_ms: now_ms,
            last_ms: now_ms,
            requests: 0,
        });
        run.last_ms = now_ms;
        run.requests += 1;
        now_ms.abs_diff(run.first_ms) < REFUSAL_DISTANCE_MS
    }

    pub fn end_if(&mut self, has_ended: impl Fn(&SourceId) -> bool) {
        self.0.retain(|source, _| !has_ended(source));
    }

    pub fn continuing(&self, now_ms: u64) -> impl Iterator<Item = SourceId> {
        let runs = self
            .0
            .iter()
            .filter(move |(_, run)| run.requests >= MANY && now_ms < run.last_ms + DAY_MS);
        runs.map(|(source, _)| source.clone())
    }
}
