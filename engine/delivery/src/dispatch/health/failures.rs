//! Counts the failures of a sink since its last success, for all shards together.
//!
//! Two things are decided from this record: for how long the sink has been failing, and whether the
//! failures were an outage, whose end lets hooks be retried before their delay is over.
//!
//! Invariant: `has_any` is set whenever the record has a failure. A delivery to a working sink
//! therefore reads only that flag, and takes no lock. All cores share the record, behind that lock.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ankusa_ring::lock;

/// A run of this many failed hooks is an outage. A single failed hook may be at fault itself.
const OUTAGE_HOOKS_MIN: u64 = 2;

#[derive(Clone, Copy, Debug, Default)]
pub struct Failures {
    /// The monotonic time of the first failure.
    pub since_ms: Option<u64>,
    /// The events that the handler has rejected. An *event* here is any hook that is not a decision.
    pub(crate) rejected_events: u32,
    /// The decisions that the handler has answered with a 4xx.
    pub(crate) refused_decisions: u32,
    pub run: Run,
}

/// A *run* is a series of hooks that have failed in a way that an outage would explain, such as a
/// refused connection or a 5xx, with no success between them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Run {
    /// Rises when a run ends, so that a shard notices an end that it has not seen.
    pub number: u64,
    /// The failed hooks of this run. A hook normally counts once. If it holds up an ordered group, its
    /// repeated failures count too, because the next hook of that group cannot be tried.
    hooks: u64,
    /// How many of the earlier runs were outages. A shard that finds a new `number` compares this count
    /// with its own copy, to learn whether an outage has ended meanwhile.
    pub outages_before: u64,
}

#[derive(Debug, Default)]
pub struct SharedFailures {
    has_any: AtomicBool,
    failures: Mutex<Failures>,
}

impl SharedFailures {
    pub fn current(&self) -> Failures {
        *lock(&self.failures)
    }

    /// Returns the state after `change`.
    pub fn change(&self, change: impl FnOnce(&mut Failures)) -> Failures {
        let mut failures = lock(&self.failures);
        change(&mut failures);
        let has_counts = failures.rejected_events > 0
            || failures.refused_decisions > 0
            || failures.run.hooks > 0;
        self.has_any
            .store(has_counts || failures.since_ms.is_some(), Relaxed);
        *failures
    }

    /// Records a failure. Returns whether it is the first.
    pub fn begin(&self, now_ms: u64) -> bool {
        let mut is_first = false;
        self.change(|failures| {
            is_first = failures.since_ms.is_none();
            failures.since_ms.get_or_insert(now_ms.max(1));
        });
        is_first
    }

    pub(crate) fn add_to_run(&self) -> Run {
        self.change(|failures| failures.run.hooks += 1).run
    }

    /// Forgets the failures, because the handler has accepted an event or a decision. The run is left
    /// to `end_run`, which further kinds of result call too.
    #[inline]
    pub fn end(&self) {
        if self.has_any.load(Relaxed) {
            self.change(|failures| {
                *failures = Failures {
                    run: failures.run,
                    ..Failures::default()
                }
            });
        }
    }

    /// Ends the run, because a delivery has completed. A decision that the handler refuses and a test
    /// hook that it accepts do that too, because they show that the handler is up.
    #[inline]
    pub(crate) fn end_run(&self) {
        if self.has_any.load(Relaxed) {
            self.change(|Failures { run, .. }| {
                run.number += u64::from(run.hooks > 0);
                run.outages_before += u64::from(run.hooks >= OUTAGE_HOOKS_MIN);
                run.hooks = 0;
            });
        }
    }
}
