//! The readiness state of each core: its cached results, and whether it drains before a stop.
//!
//! Each core has its own [`ReadyCache`], and only that core uses it. The checks that fill it are in `readiness`.

use std::cell::{Cell, RefCell};

use ankusa_cores::ingest::Readiness;
use ankusa_cores::{Core, Flag};
use ankusa_runtime::states::StoreState;

use crate::Health;

/// A core's last readiness results, for itself and for the node.
#[derive(Default)]
pub(crate) struct ReadyCache {
    /// The last result for this core, with its monotonic time in microseconds.
    pub(crate) own: Cell<Option<(u64, CoreReadiness)>>,
    /// The period in which this core last took its turn to test the disk, as the time divided by `PROBE_PERIOD_MS`.
    pub(crate) probed_in: Cell<u64>,
    /// The last response for the whole node, with its monotonic time in microseconds.
    pub(crate) node: RefCell<Option<(u64, Readiness)>>,
    /// Whether a task of this core is checking the whole node.
    pub(crate) is_checking: Cell<bool>,
    /// Set when the drain period of a shutdown begins.
    pub(crate) draining: Flag,
    /// Set if the core keeps reporting that it is ready during its stop. See `Health::stay_ready`.
    pub(crate) stays_ready: Cell<bool>,
}

impl Health {
    /// Begins the *drain* of a core: it reports that it is not ready, and still accepts hooks, so that a balancer has time to
    /// move away. This takes effect without waiting for the cached result to expire.
    pub fn begin_drain(&self, core: &Core) {
        let cache = self.ready.get(core);
        cache.draining.set();
        cache.node.take();
    }

    /// Whether the drain of a core has begun.
    pub fn is_draining(&self, core: &Core) -> bool {
        self.ready.get(core).draining.is_set()
    }

    /// Completes when the drain of a core begins. Only one task of that core may wait.
    pub async fn until_drain(&self, core: &Core) {
        self.ready.get(core).draining.wait().await;
    }

    /// Makes a core keep reporting that it is ready during its stop. Call it if new requests will wait on the listening
    /// socket for the next process, and no other node could take them. A 503 would then only make the load balancer
    /// withhold hooks.
    pub fn stay_ready(&self, core: &Core) {
        self.ready.get(core).stays_ready.set(true);
    }

    /// Whether [`Health::stay_ready`] was called for a core.
    pub fn stays_ready(&self, core: &Core) -> bool {
        self.ready.get(core).stays_ready.get()
    }

    /// Whether the drain makes the readiness check fail.
    pub fn reports_drain(&self, core: &Core) -> bool {
        self.is_draining(core) && !self.stays_ready(core)
    }
}

/// The readiness of one core.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoreReadiness {
    pub(crate) serves: bool,
    pub(crate) store: StoreState,
}
