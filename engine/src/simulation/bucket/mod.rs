//! The faults of an intake log in the backup store. The adapter is the real one.

mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use ankusa_cores::log::ROOT;

use super::World;
use super::process::Process;
use super::refusals::LOG_RECOVERY_MS;

/// What happens to one write of records.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum WriteFault {
    /// It is stored, and times out.
    LostResponse,
    /// It times out, and is stored up to five seconds later.
    LandsLate,
    /// It takes up to five seconds, and the client sends a second copy after one.
    Slow,
}

const WRITE_FAULTS: [WriteFault; 3] = [
    WriteFault::LostResponse,
    WriteFault::LandsLate,
    WriteFault::Slow,
];

/// Selects requests by their prefix, or conditional writes by their key.
type Requests = fn(&str) -> bool;

#[derive(Default)]
pub(super) struct StoreFaults {
    /// By process: the requests before which its threads are frozen.
    frozen: RefCell<BTreeMap<usize, Requests>>,
    next_write: Cell<Option<WriteFault>>,
    pub(super) ignores_conditions: Cell<bool>,
}

fn is_record(key: &str) -> bool {
    key.starts_with(ROOT) && key.contains("/records/")
}

impl World {
    pub(super) fn has_bucket_log(&self) -> bool {
        self.setup.is_dual && self.setup.choices.has("bucket_log")
    }

    pub(super) fn freeze(&self, process: usize, requests: Requests) {
        self.store_faults
            .frozen
            .borrow_mut()
            .insert(process, requests);
    }

    pub(super) fn is_frozen(&self, process: usize, key: &str) -> bool {
        self.store_faults
            .frozen
            .borrow()
            .get(&process)
            .is_some_and(|selects| selects(key))
    }

    pub(super) fn write_fault(&self, host: usize, key: &str) -> Option<WriteFault> {
        if !is_record(key) {
            return None;
        }
        if self.has_bucket_log() && !self.is_settling.get() && self.below(16) == 0 {
            let fault = self.pick(&WRITE_FAULTS)?;
            self.note("log write fault", format_args!("{fault:?} {key}"));
            let host = &self.hosts[host];
            let previous_ms = host.failed_write_ms.replace(self.now_ms());
            if fault == WriteFault::Slow {
                host.write_outage_ms.set(self.now_ms() + 1_000);
            } else if previous_ms > 0 && self.now_ms() < previous_ms + LOG_RECOVERY_MS {
                host.write_outage_ms.update(|ms| ms.max(self.now_ms()));
            }
            return Some(fault);
        }
        self.store_faults.next_write.take()
    }

    /// Freezes a process while its replacement starts, takes backups and trims. Its writer then wakes
    /// before the thread that would notice the takeover.
    pub(super) async fn take_over_frozen(&self, old: &Rc<Process>) {
        self.note("frozen takeover", old.id());
        let number = self
            .processes
            .borrow()
            .iter()
            .position(|process| Rc::ptr_eq(process, old))
            .unwrap();
        self.freeze(number, |_| true);
        let new = self.start_replacement(old);
        for _ in 0..5 {
            self.sleep_ms(700).await;
            self.send_requests().await;
            self.back_up().await;
        }
        self.freeze(number, |key| !key.starts_with(ROOT));
        for _ in 0..3 {
            self.sleep_ms(self.below(600)).await;
            if old.is_serving() {
                self.send_request(old);
            }
        }
        self.sleep_ms(self.below(300)).await;
        old.kill();
        self.resolve_race(&new).await;
    }
}
