//! The faults that can be injected into the memory log, one record at a time.
//!
//! The log's thread applies them.

use std::collections::VecDeque;
use std::time::Duration;

use crate::log::{Class, Failure, PermanentAbout};

/// An injected fault for one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The record is stored, and its confirmation is delayed by this long.
    Late(Duration),
    /// The record is stored twice and confirmed twice.
    Twice,
    /// The record is stored but never confirmed, so the attempt times out.
    Never,
    /// The record is not stored, and the attempt times out.
    Lost,
    /// The record is stored, and confirmed after the results of this many other records.
    AfterNext(u32),
    /// The record is stored, but a failure is reported.
    LandedButFailed(Class),
    /// The record is not stored, and a failure is reported at once.
    Fail(Class),
    /// The record is stored, and its confirmation has no position.
    NoPosition,
}

impl Fault {
    pub(super) fn is_stored(self) -> bool {
        !matches!(self, Fault::Lost | Fault::Fail(_))
    }
}

/// The faults to apply to the coming records, and the latency of confirmations.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) latency: Duration,
    next: VecDeque<(Fault, u64)>,
    always: Option<Fault>,
}

impl Plan {
    pub(super) fn push(&mut self, fault: Fault, records: u64) {
        if records > 0 {
            self.next.push_back((fault, records));
        }
    }

    pub(super) fn set_always(&mut self, fault: Option<Fault>) {
        self.always = fault;
    }

    /// Takes the fault for the next record, if any. Counted faults are for hooks alone, because progress
    /// records come at any time.
    pub(super) fn take(&mut self, kind: crate::Kind) -> Option<Fault> {
        let Some((fault, left)) = self.next.front_mut().filter(|_| kind == crate::Kind::Hook)
        else {
            return self.always;
        };
        let fault = *fault;
        *left -= 1;
        if *left == 0 {
            self.next.pop_front();
        }
        Some(fault)
    }
}

pub(super) fn failure(class: Class) -> Failure {
    let reason = match class {
        Class::NotFound => "injected: not found",
        Class::Unavailable => "injected: unavailable",
        Class::Throttled { .. } => "injected: throttled",
        Class::Permanent(PermanentAbout::Record) => "injected: record refused",
        Class::Permanent(PermanentAbout::Access) => "injected: access refused",
    };
    Failure { class, reason }
}
