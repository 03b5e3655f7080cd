//! One core's access to the intake log. It owns the core's *publisher*, which is its client of the log. It admits
//! new hooks, and passes each publish result to its shard.
//!
//! A *probe* of the breaker is a publish that tests whether the intake log works again.
//!
//! It runs as two tasks on that core. One receives the results. The other wakes periodically to time out publishes
//! and the breaker's state, to let the shards retry their carried hooks, and to report the core's totals. Only the
//! `NodeLog` is shared with other cores.
//!
//! The *head* is the position of the log's next record, as far as it is known. The *epoch* increases whenever the
//! node finds that the log has lost records. A confirmation from an earlier epoch must never count, because its
//! record may be gone. The *pending limits*, `intake.pending`, bound the hooks that do not have both copies yet.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use ankusa_intake::{Answer, Class, Failure, PermanentAbout, Publisher};
use ankusa_wal::host::next_tick;
use ankusa_wal::{Host, TaskClass};

use super::breaker::{BreakerState, Event};
use super::node_log::{NodeLog, PendingSums};
use super::quota::Lease;
use super::shard_log::ShardLog;
use crate::claims::ClaimStore;
use crate::dual::LogObserver;
use crate::group::driver::{Admitted, LogAnswer};
use crate::group::{IntakeRefusal, OutageShare};

/// The interval between timer checks.
pub(crate) const TICK: Duration = Duration::from_millis(20);
/// The interval while the log is reachable and no hook of this core counts against the pending limits.
const IDLE_TICK: Duration = Duration::from_millis(100);

/// Replaces the result of an attempt that began before the log lost records.
pub(super) const ANOTHER_LOG: Failure = Failure {
    class: Class::Unavailable,
    reason: "the intake log lost records",
};

/// Replaces a confirmation while the topic's settings allow a confirmed record to be lost.
const UNSAFE_TOPIC: Failure = Failure {
    class: Class::Permanent(PermanentAbout::Access),
    reason: "the topic settings are unsafe",
};

/// The dependencies of a [`CoreLog`].
pub struct CoreLogParts {
    /// The state shared by all cores.
    pub node: Arc<NodeLog>,
    /// The core's number.
    pub core: usize,
    /// The core's publisher, pinned to the node's partition.
    pub publisher: Rc<dyn Publisher>,
    /// The clock and the task spawner.
    pub host: Rc<dyn Host>,
    /// Promotes and frees the claims of carried hooks.
    pub claims: Rc<dyn ClaimStore>,
    /// Receives the results of publishes and retries.
    pub observer: Rc<dyn LogObserver>,
}

/// One core's publisher, and its share of the pending limits.
pub struct CoreLog {
    parts: CoreLogParts,
    /// What this core has taken of the pending limits.
    pub(super) lease: Lease,
    shards: RefCell<Vec<Weak<ShardLog>>>,
    /// The node's epoch, as of this core's last tick.
    epoch: Cell<u64>,
    /// The head that was last passed to the publisher. A confirmation below the publisher's head shows that the log
    /// has lost records.
    head_reported: Cell<u64>,
    seen: Cell<SeenBreaker>,
    stopped: Cell<bool>,
}

/// The breaker's state as this core last saw it. The clocks of two cores are not comparable, so each core times the
/// state from when it first saw it.
#[derive(Clone, Copy, Default)]
struct SeenBreaker {
    changes: u32,
    since_us: u64,
}

impl CoreLog {
    /// Creates the core's state. [`CoreLog::start`] runs it.
    pub fn new(parts: CoreLogParts) -> Rc<CoreLog> {
        Rc::new(CoreLog {
            epoch: Cell::new(parts.node.epoch()),
            parts,
            lease: Lease::default(),
            shards: RefCell::default(),
            head_reported: Cell::new(0),
            seen: Cell::default(),
            stopped: Cell::new(false),
        })
    }

    /// Spawns the result and timer tasks. Call it once.
    pub fn start(self: &Rc<Self>) {
        let host = &self.parts.host;
        host.spawn(TaskClass::Commit, Box::pin(receive(Rc::clone(self))));
        host.spawn(TaskClass::Commit, Box::pin(tick(Rc::clone(self))));
    }

    /// Stops the tasks. Attempts in flight get no result.
    pub fn stop(&self) {
        self.stopped.set(true);
    }

    /// The state shared by all cores.
    pub fn node(&self) -> &Arc<NodeLog> {
        &self.parts.node
    }

    /// The core's publisher.
    pub fn publisher(&self) -> &Rc<dyn Publisher> {
        &self.parts.publisher
    }

    pub(super) fn host(&self) -> &Rc<dyn Host> {
        &self.parts.host
    }

    pub(super) fn claims(&self) -> &Rc<dyn ClaimStore> {
        &self.parts.claims
    }

    pub(super) fn observer(&self) -> &dyn LogObserver {
        &*self.parts.observer
    }

    /// The epoch with which this core tags its publish attempts.
    pub(super) fn epoch(&self) -> u64 {
        self.epoch.get()
    }

    pub(super) fn attach(&self, shard: &Rc<ShardLog>) {
        self.shards.borrow_mut().push(Rc::downgrade(shard));
    }

    /// Admits a hook of `bytes` and counts it against the pending limits. Refuses it if the topic's settings are
    /// unsafe, the breaker or those limits do not allow it, or another process has taken over the node ID.
    pub(super) fn admit(&self, bytes: u64) -> Result<Admitted, IntakeRefusal> {
        let node = &self.parts.node;
        let state = node.breaker();
        if node.is_unsafe() || state == BreakerState::Open || state == BreakerState::Probing {
            return Err(IntakeRefusal::Breaker);
        }
        if state == BreakerState::HalfOpen && node.has_probes() {
            // The republish of a carried hook will test the log, so no new hook has to.
            return Err(IntakeRefusal::Breaker);
        }
        if node.overlap.is_superseded() {
            return Err(IntakeRefusal::Breaker);
        }
        if !self.lease.take(&node.limits, bytes) {
            return Err(IntakeRefusal::Backlog);
        }
        let is_probe = state == BreakerState::HalfOpen;
        if is_probe && !node.breaker_on(Event::ProbeTaken) {
            // Another core took the probe first.
            self.lease.give(&node.limits, 1, bytes);
            return Err(IntakeRefusal::Breaker);
        }
        Ok(Admitted { is_probe })
    }

    /// Admits a hook of a source with `on_intake_down: keep`, although the breaker has refused it.
    pub(super) fn admit_to_carry(
        &self,
        bytes: u64,
        share: OutageShare,
    ) -> Result<Admitted, IntakeRefusal> {
        let node = &self.parts.node;
        // Another process has taken over the node ID, so this one could never complete the commit.
        if node.overlap.is_superseded() {
            return Err(IntakeRefusal::Breaker);
        }
        if !self.lease.take_within(&node.limits, bytes, share) {
            ankusa_limits::log_limited!(
                warn,
                Duration::from_secs(60),
                "a hook with `on_intake_down: keep` is not stored: its share of an intake.pending limit is in use"
            );
            return Err(IntakeRefusal::Backlog);
        }
        Ok(Admitted { is_probe: false })
    }

    pub(super) fn unadmit(&self, bytes: u64, admitted: Admitted) {
        self.free(1, bytes);
        if admitted.is_probe {
            self.parts.node.breaker_on(Event::ProbeGivenBack);
        }
    }

    pub(super) fn free(&self, records: u64, bytes: u64) {
        self.lease.give(&self.parts.node.limits, records, bytes);
    }

    /// Passes the publisher's answers to their shards and advances the known head of the log. A *late* confirmation
    /// is for an attempt that was already reported as timed out, so an invalid one needs no further answer.
    fn route(&self, answers: &mut Vec<Answer>) {
        let shards = self.shards.borrow();
        let is_unsafe = self.parts.node.is_unsafe();
        let mut holds_below = 0;
        for answer in answers.drain(..) {
            let (token, result, is_late, went_back, position) = match answer {
                Answer::Confirmed {
                    token,
                    confirm,
                    late,
                } => {
                    let went_back = confirm.log_went_back();
                    (token, Ok(()), late, went_back, confirm.position)
                }
                Answer::Failed { token, failure } => (token, Err(failure), false, false, None),
            };
            let token = Token::unpack(token);
            // A result from before the log lost records is invalid. The token has the epoch in which the attempt
            // began.
            let is_stale = token.epoch != Token::epoch_of(self.epoch.get());
            if is_stale && result.is_ok() {
                // This confirmation has raised the publisher's head to a position from before the loss.
                self.parts.publisher.forget_head();
                self.head_reported.set(0);
            }
            if is_stale && is_late {
                continue;
            }
            if went_back && !is_stale {
                self.parts.node.log_went_back(None, self.epoch.get());
            }
            if let Some(position) = position.filter(|_| !is_stale && !went_back) {
                holds_below = holds_below.max(position + 1);
            }
            let result = match result {
                _ if is_stale => Err(ANOTHER_LOG),
                Ok(()) if is_unsafe && is_late => continue,
                Ok(()) if is_unsafe => Err(UNSAFE_TOPIC),
                result => result,
            };
            let is_this = |s: &Rc<ShardLog>| s.id().0 == token.shard;
            if let Some(shard) = shards.iter().filter_map(Weak::upgrade).find(is_this) {
                shard.receive(LogAnswer {
                    seq: ankusa_wal::Seq(token.seq),
                    result,
                    is_late,
                });
            }
        }
        // Share the head, so that any core can detect the loss of a record that this core
        // confirmed.
        if holds_below > 0 {
            self.parts.node.holds_below(holds_below, self.epoch.get());
        }
        for shard in shards.iter().filter_map(Weak::upgrade) {
            shard.wake();
        }
    }

    fn tick(&self, answers: &mut Vec<Answer>) {
        let now_us = self.parts.host.mono_us();
        self.parts.publisher.tick(now_us, answers);
        self.route(answers);
        self.follow_epoch();
        self.follow_head();
        self.time_breaker(now_us);
        self.shards.borrow_mut().retain(|s| s.strong_count() > 0);
        let shards: Vec<_> = self
            .shards
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        let (mut sums, mut probes) = (PendingSums::default(), 0);
        for shard in &shards {
            shard.tick(now_us);
            probes += shard.add_to(&mut sums, now_us);
        }
        (sums.records, sums.bytes) = self.lease.used();
        self.parts.node.set_pending(self.parts.core, &sums, probes);
    }

    /// On a new epoch, resets the publisher's known head. Each shard checks the epoch itself.
    fn follow_epoch(&self) {
        let epoch = self.parts.node.epoch();
        if self.epoch.replace(epoch) != epoch {
            self.parts.publisher.forget_head();
            self.head_reported.set(0);
        }
    }

    /// Raises the known head of the node and the publisher to `below`, up to which recovery has read the log.
    pub(super) fn has_read_below(&self, below: u64) {
        self.parts.node.has_read_below(below);
        self.follow_head();
    }

    fn follow_head(&self) {
        if let Some(head) = self.parts.node.head()
            && self.head_reported.replace(head.0) != head.0
        {
            self.parts.publisher.note_head(head.0);
        }
    }

    /// Makes the breaker half open after its pause, or after a probe that never got a result.
    fn time_breaker(&self, now_us: u64) {
        let node = &self.parts.node;
        let breaker = node.breaker_value();
        if self.seen.get().changes != breaker.changes {
            self.seen.set(SeenBreaker {
                changes: breaker.changes,
                since_us: now_us,
            });
        }
        let since_us = now_us.saturating_sub(self.seen.get().since_us);
        let settings = node.settings();
        let is_over = match breaker.state {
            BreakerState::Open => since_us >= settings.probe_us && node.may_answer(),
            BreakerState::Probing => since_us >= settings.publish_timeout_us + settings.probe_us,
            BreakerState::Closed | BreakerState::HalfOpen => false,
        };
        if is_over {
            node.breaker_elapsed(breaker);
        }
    }
}

async fn receive(core: Rc<CoreLog>) {
    let mut answers = Vec::new();
    while !core.stopped.get() {
        poll_fn(|cx| core.parts.publisher.poll_answers(cx, &mut answers)).await;
        core.route(&mut answers);
        // Each poll returns a bounded number of results. Yield before the next.
        core.parts.host.yield_now().await;
    }
}

async fn tick(core: Rc<CoreLog>) {
    let mut answers = Vec::new();
    while !core.stopped.get() {
        let is_idle = core.lease.used().0 == 0 && core.parts.node.is_up();
        next_tick(&*core.parts.host, if is_idle { IDLE_TICK } else { TICK }).await;
        core.tick(&mut answers);
    }
}

/// Identifies a publish attempt in its result. Packed into 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) shard: u16,
    pub(super) epoch: u8,
    pub(super) seq: u64,
}

const SEQ_BITS: u32 = 44;
const EPOCH_BITS: u32 = 4;

impl Token {
    /// The low bits of an epoch, which are all that a token has room for. They are ambiguous only if an attempt
    /// stays in flight for 16 epochs.
    pub(super) fn epoch_of(epoch: u64) -> u8 {
        (epoch & ((1 << EPOCH_BITS) - 1)) as u8
    }

    pub(super) fn pack(self) -> u64 {
        assert!(self.seq < 1 << SEQ_BITS, "a seq beyond all reach");
        u64::from(self.shard) << (SEQ_BITS + EPOCH_BITS)
            | u64::from(self.epoch) << SEQ_BITS
            | self.seq
    }

    pub(super) fn unpack(token: u64) -> Token {
        Token {
            shard: (token >> (SEQ_BITS + EPOCH_BITS)) as u16,
            epoch: (token >> SEQ_BITS) as u8 & ((1 << EPOCH_BITS) - 1),
            seq: token & ((1 << SEQ_BITS) - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_gives_back_what_it_was_made_of() {
        for shard in [0, 1, u16::MAX] {
            for epoch in [0, 1, 15, 16, u64::MAX] {
                for seq in [0, 1, (1 << SEQ_BITS) - 1] {
                    let token = Token {
                        shard,
                        epoch: Token::epoch_of(epoch),
                        seq,
                    };
                    assert_eq!(Token::unpack(token.pack()), token);
                }
            }
        }
    }
}
