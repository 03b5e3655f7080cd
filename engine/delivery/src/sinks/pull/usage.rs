//! Decides when a pull queue has been idle for long enough to warn or to discard. Pure.
//!
//! Age alone never discards a hook. Every node that may serve the queue must have answered that no
//! consumer has used it, for four times as long as the warning takes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const IDLE_TIME_MAX: Duration = Duration::from_secs(3600);
/// A discard must begin within this time after the other nodes were asked.
const ANSWER_LIFETIME: Duration = Duration::from_secs(1);

/// How long a queue must be idle before it discards. The warning comes after a quarter of this.
pub fn idle_time(discard_after: Option<Duration>) -> Duration {
    discard_after.map_or(IDLE_TIME_MAX, |age| age.min(IDLE_TIME_MAX))
}

/// What a node tells another about the consumers of a queue. Times are in milliseconds before now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Activity {
    used_ms: u64,
    refused: Option<(u64, String)>,
}

pub struct Usage {
    /// The last time at which a consumer polled or held a lease on any node, or the creation of the queue.
    used_at: Instant,
    /// The last time at which the idle time started again for another reason.
    restarted_at: Instant,
    /// The time and the error of the last poll that was not authenticated.
    refused: Option<(Instant, String)>,
    /// When the other nodes were last asked.
    checked_at: Instant,
    is_check_requested: bool,
    /// Undelivered hooks, by shard.
    pub waiting: BTreeMap<u16, u64>,
    /// Those of them that wait for a retry delay.
    pub delayed: BTreeMap<u16, u64>,
    /// Since when the limit on leases has blocked every receive.
    pub blocked_since: Option<Instant>,
    /// Counts the receives, which take turns among the nodes of a fleet.
    pub turn: usize,
}

impl Usage {
    pub(super) fn new(now: Instant) -> Usage {
        Usage {
            used_at: now,
            restarted_at: now,
            refused: None,
            checked_at: now,
            is_check_requested: false,
            waiting: BTreeMap::new(),
            delayed: BTreeMap::new(),
            blocked_since: None,
            turn: 0,
        }
    }

    pub fn backlog(&self) -> u64 {
        self.waiting.values().sum()
    }

    pub(super) fn note_use(&mut self, at: Instant) {
        self.used_at = self.used_at.max(at);
    }

    pub(super) fn note_receive(&mut self, at: Instant, is_blocked: bool) {
        self.note_use(at);
        self.blocked_since = is_blocked.then_some(self.blocked_since.unwrap_or(at));
    }

    /// A consumer with an old secret or a wrong clock still wants its hooks.
    pub fn note_refusal(&mut self, at: Instant, error: String) {
        self.refused = self.refused.take().max(Some((at, error)));
        self.restart(at);
    }

    pub fn restart(&mut self, at: Instant) {
        self.restarted_at = self.restarted_at.max(at);
    }

    pub fn activity(&self, now: Instant) -> Activity {
        let age_ms = |at| now.duration_since(at).as_millis() as u64;
        Activity {
            used_ms: age_ms(self.used_at),
            refused: self.refused.clone().map(|(at, error)| (age_ms(at), error)),
        }
    }

    pub fn request_check(&mut self) {
        self.is_check_requested = true;
    }

    /// Whether the other nodes should be asked now.
    pub fn needs_check(&self, idle_time: Duration, now: Instant) -> bool {
        now - self.used_at >= idle_time / 4
            && (self.is_check_requested || now - self.checked_at >= idle_time / 20)
    }

    /// Records the answers of all other nodes, with `None` for each that gave none.
    pub fn checked(&mut self, asked_at: Instant, answers: Vec<Option<Activity>>) {
        (self.checked_at, self.is_check_requested) = (asked_at, false);
        let time = |age_ms| asked_at.checked_sub(Duration::from_millis(age_ms));
        for answer in answers {
            let Some(Activity { used_ms, refused }) = answer else {
                self.restart(asked_at);
                continue;
            };
            self.note_use(time(used_ms).unwrap_or(self.used_at));
            if let Some((Some(at), error)) = refused.map(|(age_ms, error)| (time(age_ms), error)) {
                self.note_refusal(at, error);
            }
        }
    }

    /// Whether hooks wait, and no consumer has polled for the time after which the node warns.
    pub fn is_unpolled(&self, idle_time: Duration) -> bool {
        self.backlog() > 0 && self.checked_at - self.used_at >= idle_time / 4
    }

    /// The error of a recent poll, if hooks wait and no poll has succeeded since.
    pub fn refusal(&self, idle_time: Duration, now: Instant) -> Option<&str> {
        let (at, error) = self.refused.as_ref()?;
        (self.backlog() > 0 && *at > self.used_at && now - *at < idle_time).then_some(error)
    }

    /// The time of the check that allows a discard which began at `began_at`, if one does.
    pub fn discard_check(&self, idle_time: Duration, began_at: Instant) -> Option<Instant> {
        let is_idle = self.checked_at - self.used_at.max(self.restarted_at) >= idle_time;
        (is_idle && began_at - self.checked_at <= ANSWER_LIFETIME).then_some(self.checked_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_discard_needs_a_recent_answer_from_every_node_that_no_consumer_came() {
        let (start, idle) = (Instant::now(), Duration::from_secs(8));
        let at = |seconds| start + Duration::from_secs(seconds);
        let peer = |change: &dyn Fn(&mut Usage)| {
            let mut peer = Usage::new(start);
            change(&mut peer);
            Some(peer.activity(at(10)))
        };
        for (answer, discards, warns, refusal) in [
            (peer(&|_| {}), true, true, None),
            (None, false, true, None),
            (peer(&|own| own.note_use(at(3))), false, true, None),
            (peer(&|own| own.note_use(at(9))), false, false, None),
            (
                peer(&|own| own.note_refusal(at(3), "secret".into())),
                false,
                true,
                Some("secret"),
            ),
        ] {
            let mut usage = Usage::new(start);
            usage.waiting.insert(0, 1);
            assert!(usage.needs_check(idle, at(10)));
            assert_eq!(usage.discard_check(idle, at(10)), None);
            usage.checked(at(10), vec![peer(&|_| {}), answer]);
            assert_eq!(usage.discard_check(idle, at(10)).is_some(), discards);
            assert_eq!(usage.is_unpolled(idle), warns);
            assert_eq!(usage.refusal(idle, at(10)), refusal);
            assert_eq!(usage.discard_check(idle, at(12)), None);
        }
    }
}
