//! The intake log's readiness state (`up`, `recovering` or `down`) and the reason for it.
//!
//! Written by the core that monitors the log and read by every core. Not on the request path.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};

use ankusa_commit::dual::{BreakerState, NodeLog};
use ankusa_intake::Readiness;
use ankusa_recovery::{PortError, Refusal};
use ankusa_ring::lock;
use ankusa_runtime::states::LogState;

/// The progress of startup recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// Recovery is running. The node is not ready.
    Recovering = 0,
    /// Recovery is complete.
    Serving = 1,
    /// Recovery refused to continue and needs an operator.
    Refused = 2,
}

/// Why the node does not serve, if the reason has an error code and its own advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The log no longer has records that the store needs.
    Truncated,
    /// The log is not the one that the store last used, because it was deleted and created again.
    Recreated,
    /// Any other reason whose message says what to do, such as another process that has taken over the node's ID.
    Other,
}

impl Obstacle {
    /// Classifies a refused recovery. `None` if the refusal has no advice of its own.
    pub fn of(refusal: &Refusal) -> Option<Obstacle> {
        match refusal {
            Refusal::Truncated { .. } => Some(Obstacle::Truncated),
            Refusal::Recreated { .. } => Some(Obstacle::Recreated),
            Refusal::NodeMismatch { .. }
            | Refusal::NotRecovered
            | Refusal::Node(PortError::Unconfirmed(_)) => Some(Obstacle::Other),
            _ => None,
        }
    }
}

/// Sentinels for an unknown partition and an unknown position.
const NONE: u32 = u32::MAX;
const NOWHERE: u64 = u64::MAX;

/// The part of the log's state that the commit path does not need. The rest is in [`NodeLog`].
#[derive(Debug)]
pub struct Status {
    phase: AtomicU8,
    partition: AtomicU32,
    earliest: AtomicU64,
    lacks_replicas: AtomicBool,
    /// Why startup is waiting or has refused to continue.
    boot: Mutex<Option<String>>,
    obstacle: Mutex<Option<Obstacle>>,
    /// What is wrong with the topic.
    topic: Mutex<Option<String>>,
}

impl Default for Status {
    fn default() -> Status {
        Status {
            phase: AtomicU8::new(Phase::Recovering as u8),
            partition: AtomicU32::new(NONE),
            earliest: AtomicU64::new(NOWHERE),
            lacks_replicas: AtomicBool::new(false),
            boot: Mutex::default(),
            obstacle: Mutex::default(),
            topic: Mutex::default(),
        }
    }
}

impl Status {
    /// The current phase of startup recovery.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Recovering,
            1 => Phase::Serving,
            _ => Phase::Refused,
        }
    }

    /// Records the phase of startup recovery.
    pub fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// The node's partition, once it is known.
    pub fn partition(&self) -> Option<u32> {
        Some(self.partition.load(Ordering::Acquire)).filter(|p| *p != NONE)
    }

    /// Records the node's partition.
    pub fn set_partition(&self, partition: u32) {
        self.partition.store(partition, Ordering::Release);
    }

    /// The first position that the log still holds, as of the last query.
    pub fn earliest(&self) -> Option<u64> {
        Some(self.earliest.load(Ordering::Acquire)).filter(|p| *p != NOWHERE)
    }

    /// Records the first position that the log still holds.
    pub fn set_earliest(&self, earliest: u64) {
        self.earliest.store(earliest, Ordering::Release);
    }

    /// Records why startup is waiting or has refused to continue. Returns true if the reason
    /// changed.
    pub fn set_boot_reason(&self, why: Option<String>) -> bool {
        self.set_obstacle(None, why)
    }

    pub fn obstacle(&self) -> Option<Obstacle> {
        lock(&self.obstacle).filter(|_| self.phase() != Phase::Serving)
    }

    /// Like [`Status::set_boot_reason`], and also records the kind of the obstacle.
    pub fn set_obstacle(&self, obstacle: Option<Obstacle>, why: Option<String>) -> bool {
        *lock(&self.obstacle) = obstacle;
        let mut now = lock(&self.boot);
        let is_changed = *now != why;
        *now = why;
        is_changed
    }

    /// Whether the last check found too few replicas in sync to confirm a record.
    pub fn lacks_replicas(&self) -> bool {
        self.lacks_replicas.load(Ordering::Acquire)
    }

    pub fn set_lacks_replicas(&self, lacks: bool) {
        self.lacks_replicas.store(lacks, Ordering::Release);
    }

    /// Records what is wrong with the topic. Returns true if the reason changed.
    pub fn set_topic_reason(&self, why: Option<String>) -> bool {
        let mut now = lock(&self.topic);
        let is_changed = *now != why;
        *now = why;
        is_changed
    }

    /// Why the intake log keeps the node unready. `adapter` is the client's view of the brokers.
    pub fn reason(&self, log: &NodeLog, adapter: Readiness) -> Option<String> {
        let boot = lock(&self.boot).clone();
        let topic = lock(&self.topic).clone();
        match self.state(log) {
            LogState::Up => None,
            _ if self.phase() != Phase::Serving => boot.or(topic),
            _ if topic.is_none()
                && log.breaker() == BreakerState::Closed
                && log.is_backlogged() =>
            {
                Some("the intake log: incomplete hooks have reached an intake.pending limit".into())
            }
            _ => topic.or_else(|| {
                let how = match (adapter, log.last_error()) {
                    (Readiness::Up, Some(error)) => format!("publishing fails with {error}"),
                    (Readiness::Up, None) => "waiting for a confirmed publish".to_owned(),
                    _ => adapter.to_string(),
                };
                let breaker = log.breaker().word();
                Some(format!("the intake log: {how}; the breaker is {breaker}"))
            }),
        }
    }

    /// The state that `/ready` reports: `up`, `recovering` or `down`.
    pub fn word(&self, log: &NodeLog) -> &'static str {
        self.state(log).word()
    }

    pub fn state(&self, log: &NodeLog) -> LogState {
        let takes_hooks = log.breaker() == BreakerState::Closed && !log.is_backlogged();
        state(self.phase(), log.is_verified(), takes_hooks)
    }
}

/// Derives the state of the log. It is `up` only while hooks are admitted. After repeated failures the *breaker*
/// refuses hooks until a publish succeeds. An idle node still becomes ready again, because the log monitor then
/// publishes a record without a hook.
fn state(phase: Phase, is_verified: bool, takes_hooks: bool) -> LogState {
    match phase {
        Phase::Refused => LogState::Down,
        Phase::Recovering => LogState::Recovering,
        Phase::Serving if is_verified && takes_hooks => LogState::Up,
        Phase::Serving => LogState::Down,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_up_only_while_it_is_serving_verified_and_takes_hooks() {
        for verified in [true, false] {
            for takes_hooks in [true, false] {
                let of = |phase| state(phase, verified, takes_hooks);
                assert_eq!(of(Phase::Refused), LogState::Down);
                assert_eq!(of(Phase::Recovering), LogState::Recovering);
                let up = verified && takes_hooks;
                assert_eq!(
                    of(Phase::Serving),
                    if up { LogState::Up } else { LogState::Down }
                );
            }
        }
    }

    #[test]
    fn setting_a_boot_reason_reports_only_a_change() {
        let status = Status::default();
        assert!(status.set_boot_reason(Some("a".into())));
        assert!(!status.set_boot_reason(Some("a".into())));
        assert!(status.set_boot_reason(None));
        assert_eq!((status.partition(), status.earliest()), (None, None));
        status.set_partition(3);
        assert_eq!(status.partition(), Some(3));
    }
}
