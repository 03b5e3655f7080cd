//! Keeps a resend to an `ordered` sink in order when it both retries dead letters and stores copies. This file does no
//! I/O.
//!
//! A sink delivers a group in the order of storage. A retried dead letter keeps its old place, so it would
//! overtake the copy of an older hook. The job therefore retries it only after that copy has been delivered.

use std::collections::HashMap;

use ankusa_wal::HookId;

use super::trace::Trace;

/// The last copy of each tenant, source and group.
#[derive(Default)]
pub(super) struct LastCopies(HashMap<Group, HookId>);

#[derive(PartialEq, Eq, Hash)]
struct Group {
    tenant: String,
    source: String,
    key: Option<String>,
}

fn group_of(trace: &Trace) -> Group {
    Group {
        tenant: trace.tenant().into(),
        source: trace.source().into(),
        key: trace.group.clone(),
    }
}

impl LastCopies {
    pub(super) fn add(&mut self, trace: &Trace) {
        let last = self.0.entry(group_of(trace)).or_default();
        *last = trace.id.max(*last);
    }

    /// The copy that must be delivered before this hook.
    pub(super) fn before(&self, trace: &Trace) -> Option<HookId> {
        self.0
            .get(&group_of(trace))
            .copied()
            .filter(|id| *id < trace.id)
    }

    pub(super) fn retain(&mut self, is_waiting: impl Fn(HookId) -> bool) {
        self.0.retain(|_, id| is_waiting(*id));
    }
}
