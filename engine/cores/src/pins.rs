//! The WAL segments that a core keeps for running backups.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use ankusa_wal::store::Pin;

/// Segments pinned by running backups.
#[derive(Default)]
pub struct Pins {
    last_no: Cell<u64>,
    held: RefCell<HashMap<u64, Pin>>,
}

impl Pins {
    pub fn hold(&self, pin: Pin) -> u64 {
        let no = self.last_no.get() + 1;
        self.last_no.set(no);
        self.held.borrow_mut().insert(no, pin);
        no
    }

    /// Releases a pin, so that its segments can be reused.
    pub fn release(&self, no: u64) {
        self.held.borrow_mut().remove(&no);
    }
}
