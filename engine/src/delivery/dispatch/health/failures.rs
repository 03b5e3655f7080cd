//! The failures of a sink since its last success.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::platform::system::lock;

/// A run of this many failed hooks is an outage.
const OUTAGE_HOOKS_MIN: u64 = 2;

/// The hooks that have failed since a sink's last success.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Run {
    pub(crate) number: u64,
    hooks: u64,
    /// The earlier runs that were outages.
    pub(crate) outages_before: u64,
}

/// A sink's current [`Run`] on all shards. Deliveries to a working sink only read the flag.
#[derive(Debug, Default)]
pub(crate) struct SharedRun {
    has_begun: AtomicBool,
    run: Mutex<Run>,
}

impl SharedRun {
    pub(crate) fn add_hook(&self) -> Run {
        let mut run = lock(&self.run);
        self.has_begun.store(true, Relaxed);
        run.hooks += 1;
        *run
    }

    pub(crate) fn current(&self) -> Run {
        *lock(&self.run)
    }

    pub(crate) fn end(&self) {
        if self.has_begun.load(Relaxed) {
            let mut run = lock(&self.run);
            self.has_begun.store(false, Relaxed);
            *run = Run {
                number: run.number + 1,
                hooks: 0,
                outages_before: run.outages_before + u64::from(run.hooks >= OUTAGE_HOOKS_MIN),
            };
        }
    }
}
