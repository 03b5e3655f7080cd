//! Publishes quarantined requests. Each is durable in the shard before its publish, and is published only once, because
//! its sender gets 503 if that fails. The result does not affect the breaker. Runs on the shard's core.

use ankusa_intake::question;
use ankusa_wal::format::envelope;
use ankusa_wal::{Seq, State};
use bytes::Bytes;

use super::ShardLog;
use crate::dual::BreakerState;
use crate::group::driver::LogAnswer;

impl ShardLog {
    /// Publishes `sealed`, the encrypted form of the `envelope` at `seq`. The future returns whether the log has
    /// confirmed it.
    pub fn publish_quarantined(
        &self,
        state: &State,
        seq: Seq,
        envelope: &[u8],
        sealed: Bytes,
    ) -> impl Future<Output = bool> + use<> {
        let (node, (reply, confirmed)) = (self.core.node(), question());
        if node.breaker() != BreakerState::Open
            && !node.is_unsafe()
            && !node.overlap.is_superseded()
        {
            self.quarantined.borrow_mut().insert(seq, reply);
            let (id, tenant, source) = envelope::peek(envelope);
            let incarnation = state.meta().incarnation_of(seq).unwrap_or(0);
            let record = self.outgoing(seq, id, incarnation, tenant, source, sealed);
            self.hand_over(&mut std::iter::once(record), &|_, _| {});
        }
        async { confirmed.await.unwrap_or(false) }
    }

    /// Passes a result to the quarantined request that waits for it. Returns false if it is for a hook.
    #[inline]
    pub(super) fn answered_quarantined(&self, answer: &LogAnswer) -> bool {
        let reply = self.quarantined.borrow_mut().remove(&answer.seq);
        let answered = reply.map(|reply| reply.answer(Ok(answer.result.is_ok())));
        answered.is_some()
    }
}
