//! Gaps: the periods in which an event may not have been stored. Whatever notices a cause adds it to the node's
//! [`Record`]. `ankusa_health::uptime` saves that, `ankusa_health::gaps` copies it into the backups, and `ankusa_api::verdict` judges it.

mod cause;
mod challenges;
mod invalid;
mod record;
mod runs;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use ankusa_ring::lock;

use self::challenges::Challenges;
use self::invalid::InvalidRuns;

pub use cause::Cause;
pub use challenges::RequestKey;
pub use record::{Gap, Record, UNNAMED};

/// The gaps of a node. No lock is held during I/O, so a core may use them.
#[derive(Default)]
pub struct Gaps {
    record: Mutex<Record>,
    invalid: Mutex<InvalidRuns>,
    challenges: Mutex<Challenges>,
    /// Lets a verified request skip the lock.
    pub has_challenges: AtomicBool,
    /// Set when `/ready` answers with 503, until the next sample.
    pub was_unready: AtomicBool,
    /// Whether the last sample was in a period of unreadiness.
    pub is_unready: AtomicBool,
    /// Set before a drain if another node takes the requests.
    pub has_successor: AtomicBool,
    /// Whether a request was recently dropped before its verification. The cores then note their verified clients.
    pub has_drops: AtomicBool,
    pub missing: Mutex<Missing>,
}

/// What a newer stored configuration has, and the node's file lacks.
#[derive(Clone, Default)]
pub struct Missing {
    pub sources: BTreeSet<String>,
    /// The sources that lack a sink.
    pub sinks_of: BTreeSet<String>,
    /// Whether this node had them before, so that they are not merely being added to the fleet.
    pub were_in_use: bool,
}

impl Gaps {
    pub fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }

    pub fn change_challenges<T>(&self, change: impl FnOnce(&mut Challenges) -> T) -> T {
        let mut challenges = lock(&self.challenges);
        let result = change(&mut challenges);
        self.has_challenges
            .store(!challenges.is_empty(), Ordering::Release);
        result
    }

    pub fn invalid(&self) -> MutexGuard<'_, InvalidRuns> {
        lock(&self.invalid)
    }
}

pub fn overlap(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Sorts periods, and joins those that are at most `distance_ms` apart.
pub fn join(mut periods: Vec<Range<u64>>, distance_ms: u64) -> Vec<Range<u64>> {
    periods.sort_by_key(|period| period.start);
    periods.dedup_by(|next, open| {
        let is_near = next.start <= open.end.saturating_add(distance_ms);
        if is_near {
            open.end = open.end.max(next.end);
        }
        is_near
    });
    periods
}

/// The parts of `period` that are in none of `others`.
pub fn subtract(period: Range<u64>, others: Vec<Range<u64>>) -> Vec<Range<u64>> {
    let mut parts = Vec::new();
    let mut start = period.start;
    for other in join(others, 0) {
        parts.push(start..other.start.min(period.end));
        start = start.max(other.end);
    }
    parts.push(start..period.end);
    parts.retain(|part| !part.is_empty());
    parts
}
