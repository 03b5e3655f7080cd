//! The recent results of each sink on one shard, as operators see them in `status` and in the
//! *timeline*, which has counts for each minute.
//!
//! Invariant: when a removed sink has no deliveries left, `forget` clears its last failure and its
//! counts. The store gives its number to another sink, which must not inherit them.
//!
//! Runs on the shard's core.

use std::collections::{BTreeMap, HashMap};

use ankusa_runtime::metrics::minutes::Minute;
use ankusa_wal::{Seq, SinkNo};

use crate::dispatch::outcome::AttemptCause;

/// The last failed attempt of a sink.
#[derive(Clone, Debug)]
pub struct LastFailure {
    /// When the attempt ended, in wall-clock milliseconds.
    pub at_ms: u64,
    pub cause: AttemptCause,
    /// The error text, where the cause has one.
    pub error: Option<String>,
    /// The target of a redirect, or else the start of the response's body. It can contain secrets.
    pub response: Option<String>,
}

#[derive(Default)]
pub(crate) struct SinkResults {
    last_failures: HashMap<SinkNo, LastFailure>,
    /// The hook of each sink's last failed retry, so that `status` can ask whether that hook still
    /// waits.
    failed_retries: BTreeMap<SinkNo, Seq>,
    /// The counts that the timeline has not taken yet, by sink number.
    activity: Vec<Minute>,
}

impl SinkResults {
    /// Counts a delivery that succeeded `delay_ms` after its hook arrived.
    #[inline]
    pub(crate) fn note_delivery(&mut self, sink: SinkNo, delay_ms: u64) {
        let activity = self.activity(sink);
        activity.delivered += 1;
        activity.delay_ms = activity.delay_ms.max(delay_ms);
    }

    pub(crate) fn note_failure(&mut self, sink: SinkNo, failure: LastFailure) {
        self.last_failures.insert(sink, failure);
        self.activity(sink).failed += 1;
    }

    pub(crate) fn last_failure(&self, sink: SinkNo) -> Option<&LastFailure> {
        self.last_failures.get(&sink)
    }

    pub(crate) fn note_failed_retry(&mut self, sink: SinkNo, seq: Seq) {
        self.failed_retries.insert(sink, seq);
    }

    pub(crate) fn last_failed_retry(&self, sink: SinkNo) -> Option<Seq> {
        self.failed_retries.get(&sink).copied()
    }

    /// The counts since the last call.
    pub(crate) fn take_activity(&mut self, sink: SinkNo) -> Minute {
        std::mem::take(self.activity(sink))
    }

    /// Forgets a removed sink that has no deliveries left.
    pub(crate) fn forget(&mut self, sink: SinkNo) {
        self.last_failures.remove(&sink);
        *self.activity(sink) = Minute::default();
    }

    #[inline]
    fn activity(&mut self, sink: SinkNo) -> &mut Minute {
        let at = usize::from(sink.0);
        if self.activity.len() <= at {
            self.activity.resize(at + 1, Minute::default());
        }
        &mut self.activity[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_sink_leaves_nothing_to_the_next_one_with_its_number() {
        let mut results = SinkResults::default();
        let failure = LastFailure {
            at_ms: 1,
            cause: AttemptCause::Timeout,
            error: None,
            response: None,
        };
        let sinks = [SinkNo(0), SinkNo(1)];
        for sink in sinks {
            results.note_failure(sink, failure.clone());
        }
        results.forget(SinkNo(0));
        assert_eq!(
            sinks.map(|sink| results.last_failure(sink).is_some()),
            [false, true]
        );
        assert_eq!(sinks.map(|sink| results.take_activity(sink).failed), [0, 1]);
    }
}
