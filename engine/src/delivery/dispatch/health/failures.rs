//! The failures of a sink since its last success, on all shards. Deliveries to a working sink only read a flag.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::platform::system::lock;

/// A run of this many failed hooks is an outage.
const OUTAGE_HOOKS_MIN: u64 = 2;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Failures {
    /// The time of the first.
    pub(crate) since_ms: Option<u64>,
    pub(crate) rejected_events: u32,
    pub(crate) refused_decisions: u32,
    pub(crate) run: Run,
}

/// The hooks that have failed in a row, in a way that an outage explains.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Run {
    pub(crate) number: u64,
    hooks: u64,
    /// The earlier runs that were outages.
    pub(crate) outages_before: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SharedFailures {
    has_any: AtomicBool,
    failures: Mutex<Failures>,
}

impl SharedFailures {
    pub(crate) fn current(&self) -> Failures {
        *lock(&self.failures)
    }

    /// Returns the state after `change`.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Failures)) -> Failures {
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
    pub(crate) fn begin(&self, now_ms: u64) -> bool {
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

    /// Records that the handler has accepted an event or a decision.
    #[inline]
    pub(crate) fn end(&self) {
        if self.has_any.load(Relaxed) {
            self.change(|failures| {
                *failures = Failures {
                    run: failures.run,
                    ..Failures::default()
                }
            });
        }
    }

    /// Records any completed delivery. A refused decision and a test hook also show that the handler is up.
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
