//! What the log of the node says of stuck hooks: one of them by name, once a minute for each way of
//! being stuck.
//!
//! Runs on the shard core.

use ankusa_wal::Seq;
use ankusa_wal::format::envelope;

use super::super::reconciler::Stuck;
use super::ShardLog;

impl ShardLog {
    pub(super) fn say_stuck(&self, seq: Seq, why: Stuck, reason: &'static str) {
        let pending = self.pending.borrow();
        let now_us = self.now_us();
        let Some(entry) = pending.get(seq) else {
            return;
        };
        if !self.reconciler.borrow_mut().is_time_to_say(why, now_us) {
            return;
        }
        let value = &entry.kept.envelope;
        let (hook, _, source) = envelope::peek(value);
        let remedy = match why {
            Stuck::Refused => {
                "the intake log refuses it for good; where it is too large, raise max.message.bytes \
                 of the topic"
            }
            Stuck::Unanswered => {
                "the intake log confirms others, and never this one in time; where it is large, raise \
                 intake.publish_timeout_ms"
            }
            Stuck::Late => "see whether the intake log confirms and the disk can be written",
        };
        tracing::error!(
            shard = %self.id, %seq, %hook, source = %String::from_utf8_lossy(source),
            bytes = value.len(), halves = entry.done().word(), reason,
            stuck = pending.stuck() + self.aside.refused(),
            "a hook is in one of its two places only; it is kept and tried again: {remedy}"
        );
    }
}
