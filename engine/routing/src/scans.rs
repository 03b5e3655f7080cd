//! Passes the scan of a body from the filters to the archive's index, which reads the same fields.
//!
//! No result depends on this. A hook whose scan is missing, or was made for other fields, is scanned again.

use std::cell::RefCell;
use std::sync::Arc;

use ankusa_config::routing::RoutingConfig;
use ankusa_syntax::field_scan::FoundFields;
use ankusa_wal::HookId;

use super::Reading;

/// The limit on the scans of one shard. The archive takes them every 50 ms.
pub(super) const SCANS_MAX: usize = 1024;

/// Where the fields of `config` are in one body.
pub struct BodyScan {
    config: Arc<RoutingConfig>,
    found: FoundFields,
}

/// The scans of a shard's newest hooks.
#[derive(Default)]
pub struct BodyScans(RefCell<foldhash::HashMap<HookId, Box<BodyScan>>>);

impl BodyScans {
    pub fn insert(&self, id: HookId, config: &Arc<RoutingConfig>, found: FoundFields) {
        let mut scans = self.0.borrow_mut();
        // Nobody takes the scans of duplicates and refused requests.
        if scans.len() == SCANS_MAX {
            scans.clear();
        }
        let config = Arc::clone(config);
        scans.insert(id, Box::new(BodyScan { config, found }));
    }

    pub fn take(&self, id: HookId) -> Option<Box<BodyScan>> {
        self.0.borrow_mut().remove(&id)
    }
}

impl Reading<'_> {
    /// `None` unless an expression has needed the whole body.
    pub fn into_found(self) -> Option<FoundFields> {
        self.body.into_found()
    }

    /// Call it before anything is read.
    pub fn reuse(&mut self, scan: &BodyScan) {
        if std::ptr::eq(&*scan.config, self.config) || scan.config.fields == self.config.fields {
            self.body.reuse(&scan.found);
        }
    }
}
