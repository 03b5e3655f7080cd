//! The cached readiness results of a core.

use std::cell::{Cell, RefCell};

use crate::ingest::Readiness;

/// The last answers of a core: for itself, and for the node.
#[derive(Default)]
pub struct ReadyCache {
    pub(crate) own: Cell<Option<(u64, Own)>>,
    pub(crate) node: RefCell<Option<(u64, Readiness)>>,
    pub(crate) is_asking: Cell<bool>,
}

/// What one core says of itself.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    pub(crate) serves: bool,
    pub(crate) store: &'static str,
}
