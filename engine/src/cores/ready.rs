//! The cached readiness results of a core.

use std::cell::{Cell, RefCell};

use super::Flag;
use crate::ingest::Readiness;
use crate::platform::states::StoreState;

/// A core's last readiness results, for itself and for the node.
#[derive(Default)]
pub struct ReadyCache {
    pub(crate) own: Cell<Option<(u64, Own)>>,
    /// The number of the period in which this core last tested the disk.
    pub(crate) probed_in: Cell<u64>,
    pub(crate) node: RefCell<Option<(u64, Readiness)>>,
    pub(crate) is_checking: Cell<bool>,
    /// Set when the drain period of a shutdown begins.
    pub(crate) draining: Flag,
    /// Set before a stop during which requests wait on the socket, and no other node would take them.
    pub(crate) stays_ready: Cell<bool>,
}

impl ReadyCache {
    /// Unless the core stays ready, makes it permanently unready, without waiting for the cached result to expire.
    pub(crate) fn begin_drain(&self) {
        self.draining.set();
        self.node.take();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.set.get()
    }

    /// Whether the drain makes the readiness check fail.
    pub(crate) fn reports_drain(&self) -> bool {
        self.is_draining() && !self.stays_ready.get()
    }
}

/// The readiness of one core.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    pub(crate) serves: bool,
    pub(crate) store: StoreState,
}
