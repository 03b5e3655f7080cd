//! Writes an error message about a stuck hook, which is a carried hook that is past its deadline or that the intake
//! log does not accept. An outage can leave thousands, so each shard logs at most one per minute for each cause.
//!
//! Runs on the shard core.

use ankusa_wal::Seq;
use ankusa_wal::format::envelope;

use super::super::reconciler::Stuck;
use super::ShardLog;

impl ShardLog {
    pub(super) fn warn_of_stuck(&self, seq: Seq, why: Stuck, reason: &'static str) {
        let pending = self.pending.borrow();
        let now_us = self.now_us();
        let Some(entry) = pending.get(seq) else {
            return;
        };
        if !self.reconciler.borrow_mut().is_warning_due(why, now_us) {
            return;
        }
        let value = &entry.kept.envelope;
        let (hook, tenant, source) = envelope::peek(value);
        let remedy = match why {
            Stuck::Refused => {
                "the intake log rejects the record. If it is too large, raise max.message.bytes \
                 (Kafka) or max_msg_size and max_payload (JetStream)"
            }
            Stuck::Unanswered => {
                "this record times out while others are confirmed. If it is large, raise \
                 intake.publish_timeout_ms"
            }
            Stuck::Late => "check the intake log and the local disk",
        };
        tracing::error!(
            shard = %self.id, %seq, %hook,
            tenant = %tenant.escape_ascii(), source = %source.escape_ascii(),
            bytes = value.len(), halves = entry.done().word(), reason,
            stuck = pending.stuck() + self.parked.refused(),
            "the commit of a hook is stuck and will be retried: {remedy}"
        );
    }
}
