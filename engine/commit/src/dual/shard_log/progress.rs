//! Publishes a shard's progress records. A record goes out with the next hooks, or alone if none come. Its result
//! affects neither a hook nor the breaker. Runs on the shard's core.

use ankusa_intake::record::OVERHEAD_BYTES_MAX;
use ankusa_intake::{Kind, Outgoing};
use ankusa_wal::{HookId, Seq, SinkNo, State};

use super::ShardLog;
use crate::dual::BreakerState;
use crate::group::driver::LogAnswer;

/// The seq of a progress record. No hook has it.
pub(super) const SEQ: Seq = Seq(0);

impl ShardLog {
    /// Notes the end of a delivery that a replacement must not repeat. `end` is its number in the store. Call it
    /// before the store applies that end.
    pub fn note_end(&self, state: &State, seq: Seq, sink: SinkNo, end: u8) {
        self.progress.borrow_mut().note(state, seq, sink, end);
    }

    pub(super) fn tick_progress(&self, now_us: u64) {
        let bytes_max = self.core.node().settings().max_record_bytes;
        let bytes_max = bytes_max.saturating_sub(OVERHEAD_BYTES_MAX);
        let mut progress = self.progress.borrow_mut();
        progress.tick(now_us, self.core.host().wall_ms(), bytes_max);
        let is_overdue = progress.is_overdue(now_us);
        drop(progress);
        if is_overdue && self.may_publish_progress() {
            self.hand_over(&mut std::iter::empty(), &|_, _| {});
        }
    }

    fn may_publish_progress(&self) -> bool {
        let node = self.core.node();
        node.is_serving()
            && node.breaker() == BreakerState::Closed
            && !node.is_unsafe()
            && !node.overlap.is_superseded()
    }

    /// The progress record that is waiting, if there is one and it may be published.
    #[inline]
    pub(super) fn take_progress(&self) -> Option<Outgoing<'static>> {
        if !self.progress.borrow().is_waiting() || !self.may_publish_progress() {
            return None;
        }
        let record = self.progress.borrow_mut().take()?;
        // JetStream drops a message whose ID it has seen.
        let id = u128::from(self.writer.get()) << 64 | u128::from(record.number);
        let id = HookId(id.to_be_bytes());
        Some(Outgoing {
            kind: Kind::Progress,
            ..self.outgoing(SEQ, id, 0, b"-", b"-", record.value)
        })
    }

    pub(super) fn answered_progress(&self, answer: &LogAnswer) {
        // A late confirmation may be that of an earlier record.
        if !answer.is_late {
            (self.progress.borrow_mut()).answered(answer.result, self.now_us());
        }
    }
}
