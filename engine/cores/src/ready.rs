//! The cached readiness results of a core.

use std::cell::{Cell, RefCell};

use ankusa_runtime::states::StoreState;

use super::Flag;
use crate::ingest::Readiness;

/// A core's last readiness results, for itself and for the node.
#[derive(Default)]
pub struct ReadyCache {
    pub own: Cell<Option<(u64, Own)>>,
    /// The number of the period in which this core last tested the disk.
    pub probed_in: Cell<u64>,
    pub node: RefCell<Option<(u64, Readiness)>>,
    pub is_checking: Cell<bool>,
    /// Set when the drain period of a shutdown begins.
    pub draining: Flag,
    /// Set before a stop during which requests wait on the socket, and no other node would take them.
    pub stays_ready: Cell<bool>,
}

impl ReadyCache {
    /// Unless the core stays ready, makes it permanently unready, without waiting for the cached result to expire.
    pub fn begin_drain(&self) {
        self.draining.set();
        self.node.take();
    }

    pub fn is_draining(&self) -> bool {
        self.draining.set.get()
    }

    /// Whether the drain makes the readiness check fail.
    pub fn reports_drain(&self) -> bool {
        self.is_draining() && !self.stays_ready.get()
    }
}

/// The readiness of one core.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    pub serves: bool,
    pub store: StoreState,
}
