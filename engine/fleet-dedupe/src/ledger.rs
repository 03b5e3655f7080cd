//! The node's open fleet claims, and the writes that Redis has not confirmed yet.
//!
//! Promotions and releases are retried until they succeed, so keys accepted during an outage reach the other nodes
//! afterwards. This file does no I/O, and runs on the Redis thread.
//!
//! A *claim* reserves a dedupe key while its hook is committed. It is *open* until a *promotion* makes it a committed
//! key, or a *release* frees it. Redis expires an open claim, so a slow one is *renewed*. The *backlog* is the queue of
//! these writes.

use std::collections::{HashMap, VecDeque};

use ankusa_commit::claims::FleetAnswer;
use ankusa_wal::HookId;

use super::protocol::{Action, Digest, Op};

/// What a core asks for. Every claim is followed by a promotion or a release.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Claim(HookId, Digest),
    /// Makes the claim a committed key, with this TTL in seconds.
    Promote(HookId, u32),
    Release(HookId),
    /// Releases the key in Redis, but allows a later promotion.
    Suspend(HookId),
}

struct OpenClaim {
    digest: Digest,
    /// Whether Redis may hold the claim. A claim that timed out may have been written.
    is_sent: bool,
    /// Whether the claim was already open at the previous renewal.
    is_old: bool,
}

pub(super) struct Ledger {
    open: HashMap<HookId, OpenClaim, foldhash::fast::RandomState>,
    backlog: VecDeque<Op>,
    backlog_max: usize,
    is_abandoned: bool,
}

impl Ledger {
    pub(super) fn new(backlog_max: usize) -> Ledger {
        Ledger {
            open: HashMap::default(),
            backlog: VecDeque::new(),
            backlog_max,
            is_abandoned: false,
        }
    }

    /// Records a request. For a claim, returns the operation that must be sent now. Other writes are queued in the
    /// backlog.
    pub(super) fn record(
        &mut self,
        request: Request,
        is_connected: bool,
        now_ms: u64,
    ) -> Option<Op> {
        match request {
            Request::Claim(id, digest) => {
                self.open.insert(
                    id,
                    OpenClaim {
                        digest,
                        is_sent: is_connected,
                        is_old: false,
                    },
                );
                return Some(Op::new(Action::Claim, digest, id));
            }
            Request::Promote(id, ttl_s) => {
                let digest = self.open.remove(&id)?.digest;
                let expiry_ms = now_ms + u64::from(ttl_s) * 1000;
                self.backlog
                    .push_back(Op::new(Action::Promote { expiry_ms }, digest, id));
            }
            Request::Release(id) => {
                self.suspend(id);
                self.open.remove(&id);
            }
            Request::Suspend(id) => self.suspend(id),
        }
        None
    }

    fn suspend(&mut self, id: HookId) {
        if let Some(claim) = self.open.get_mut(&id)
            && std::mem::take(&mut claim.is_sent)
        {
            self.backlog
                .push_back(Op::new(Action::Release, claim.digest, id));
        }
    }

    /// Records the answer to a claim. A claim that lost to another hook needs no release.
    pub(super) fn answered(&mut self, id: HookId, answer: FleetAnswer) {
        if matches!(answer, FleetAnswer::Duplicate(_) | FleetAnswer::Pending) {
            self.open.remove(&id);
        }
    }

    /// Queues a renewal for each claim that has stayed open since the previous call.
    pub(super) fn renew(&mut self) {
        if self.is_abandoned {
            return;
        }
        for (id, claim) in &mut self.open {
            if std::mem::replace(&mut claim.is_old, true) && claim.is_sent {
                // The renewal goes to the front of the backlog, so that the claim does not expire while it waits.
                self.backlog
                    .push_front(Op::new(Action::Renew, claim.digest, *id));
            }
        }
    }

    /// Lets the open claims expire, because the process may end before their commits do. A core can still promote or
    /// release them during the final backup.
    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    /// Takes the oldest queued writes.
    pub(super) fn take(&mut self, count_max: usize) -> Vec<Op> {
        let count = count_max.min(self.backlog.len());
        self.backlog.drain(..count).collect()
    }

    /// Queues failed writes again. A renewal is not retried, because it could follow its release.
    pub(super) fn retry(&mut self, ops: Vec<Op>) {
        for op in ops
            .into_iter()
            .rev()
            .filter(|op| op.action != Action::Renew)
        {
            self.backlog.push_front(op);
        }
    }

    /// Drops the oldest writes above the limit, and returns their number.
    pub(super) fn trim(&mut self) -> usize {
        let excess = self.backlog.len().saturating_sub(self.backlog_max);
        self.backlog.drain(..excess).count()
    }

    pub(super) fn backlog_len(&self) -> usize {
        self.backlog.len()
    }
}

#[cfg(test)]
mod tests {
    use super::Request::*;
    use super::*;

    const ID: HookId = HookId([1; 16]);
    const CLAIM: Request = Claim(ID, Digest([2; 16]));
    const PROMOTED: Action = Action::Promote { expiry_ms: 7_000 };

    fn after(requests: &[Request], is_connected: bool) -> Ledger {
        let mut ledger = Ledger::new(2);
        for request in requests {
            ledger.record(*request, is_connected, 0);
        }
        ledger
    }

    fn writes(ledger: &mut Ledger) -> Vec<Action> {
        ledger.take(10).iter().map(|op| op.action).collect()
    }

    #[test]
    fn each_ending_writes_only_what_redis_needs_and_closes_the_claim() {
        let cases: &[(&[Request], bool, &[Action])] = &[
            (&[CLAIM, Promote(ID, 7)], true, &[PROMOTED]),
            (&[CLAIM, Promote(ID, 7)], false, &[PROMOTED]),
            (&[CLAIM, Release(ID)], true, &[Action::Release]),
            (&[CLAIM, Release(ID)], false, &[]),
            (
                &[CLAIM, Suspend(ID), Promote(ID, 7)],
                true,
                &[Action::Release, PROMOTED],
            ),
            (&[Promote(ID, 7), Release(ID)], true, &[]),
        ];
        for (requests, is_connected, expected) in cases {
            let mut ledger = after(requests, *is_connected);
            assert_eq!(writes(&mut ledger), *expected, "{requests:?}");
            assert!(ledger.open.is_empty());
        }
    }

    #[test]
    fn only_slow_claims_are_renewed_and_only_until_they_are_stuck() {
        let mut ledger = after(&[CLAIM], true);
        ledger.renew();
        ledger.renew();
        assert_eq!(writes(&mut ledger), [Action::Renew]);
        ledger.record(Suspend(ID), true, 0);
        ledger.renew();
        assert_eq!(writes(&mut ledger), [Action::Release]);
    }

    #[test]
    fn an_abandoned_claim_is_not_renewed_but_can_still_be_released_and_promoted() {
        let mut ledger = after(&[CLAIM], true);
        ledger.abandon();
        ledger.renew();
        ledger.renew();
        assert_eq!(writes(&mut ledger), []);
        ledger.record(Suspend(ID), true, 0);
        assert_eq!(writes(&mut ledger), [Action::Release]);
        ledger.record(Promote(ID, 7), true, 0);
        assert_eq!(writes(&mut ledger), [Action::Promote { expiry_ms: 7000 }]);
    }

    #[test]
    fn failed_writes_keep_their_order_and_the_oldest_is_dropped_at_the_limit() {
        let promote = Promote(ID, 7);
        let mut ledger = after(&[CLAIM, Suspend(ID), promote, CLAIM, promote], true);
        let failed = ledger.take(2);
        ledger.retry(failed);
        assert_eq!(ledger.trim(), 1);
        assert_eq!(writes(&mut ledger), [PROMOTED; 2]);
    }
}
