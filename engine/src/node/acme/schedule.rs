//! Decides when to order a certificate. Pure. Times are in seconds since 1970.
//!
//! An *order* is one request to the certificate authority (CA). It is due when a third of the certificate's lifetime
//! remains. After a failure, a growing *pause* keeps the node within the CA's rate limits, also across restarts.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The delay after each consecutive failure. Let's Encrypt allows five failed validations per hour.
const DELAYS_S: [u64; 6] = [10, 60, 300, 900, 2400, 3600];
const ORDERS_PER_HOUR: usize = 5;
const UNREACHABLE_DELAY_S: u64 = 60;
/// The limit on a delay that the CA asks for.
const DELAY_MAX_S: u64 = 7 * 24 * 3600;

/// Stored, so that a restart does not repeat an order early.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Schedule {
    /// The CA and the names to which the other fields refer.
    pub(super) request: String,
    pub(super) is_issued: bool,
    pub(super) failures: usize,
    /// No order starts in this period. It has a start, so that it does not outlast a wrong clock.
    pub(super) pause: Range<u64>,
    pub(super) reason: Option<String>,
    /// When the recent orders that failed or still run began.
    #[serde(default)]
    pub(super) orders_s: Vec<u64>,
    /// The end of the delay that the CA's limits require.
    #[serde(default)]
    pub(super) earliest_s: u64,
}

/// The time at which a third of a certificate's lifetime remains.
pub(super) fn renewal_s(validity: &Range<u64>) -> u64 {
    validity.end - validity.end.saturating_sub(validity.start) / 3
}

impl Schedule {
    pub(super) fn is_due(&self, validity: Option<&Range<u64>>, now_s: u64) -> bool {
        !self.is_issued || validity.is_none_or(|validity| now_s >= renewal_s(validity))
    }

    /// Counts an order as failed before it starts, because the node can crash during it.
    pub(super) fn begin(&mut self, now_s: u64) {
        self.pause = now_s..now_s + DELAYS_S[self.failures.min(DELAYS_S.len() - 1)];
        self.failures += 1;
        self.orders_s
            .retain(|began_s| began_s.abs_diff(now_s) <= 3600);
        self.orders_s.push(now_s);
        let limiting = self.orders_s.iter().rev().nth(ORDERS_PER_HOUR - 1);
        self.earliest_s = limiting.map_or(0, |began_s| began_s + 3601);
        self.pause.end = self.pause.end.max(self.earliest_s);
    }

    /// Ends an order that has not reached the CA, and so counts against none of its limits.
    pub(super) fn withdraw(&mut self, reason: String) {
        self.orders_s.pop();
        self.failures -= 1;
        self.earliest_s = 0;
        self.pause.end = self.pause.start + UNREACHABLE_DELAY_S;
        self.reason = Some(reason);
    }

    /// Shortens the pause as far as the CA's limits allow.
    pub(super) fn hurry(&mut self) {
        self.pause.end = self.pause.end.min(self.earliest_s);
    }

    pub(super) fn fail(&mut self, reason: String, retry_at_s: u64) {
        assert!(self.failures > 0, "no order has begun");
        let latest_s = self.pause.start + DELAY_MAX_S;
        self.pause.end = retry_at_s.clamp(self.pause.end, latest_s);
        self.earliest_s = self.earliest_s.max(retry_at_s);
        self.reason = Some(reason);
    }

    pub(super) fn succeed(&mut self) {
        self.is_issued = true;
        self.failures = 0;
        self.orders_s.clear();
        self.pause = 0..0;
        self.reason = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reloads_stay_within_the_limit_and_an_unreachable_ca_is_tried_every_minute() {
        let mut schedule = Schedule::default();
        for now_s in (0..6000).step_by(60) {
            schedule.begin(now_s);
            schedule.withdraw("unreachable".into());
            assert_eq!(schedule.pause.end, now_s + 60);
        }
        let mut orders = Vec::new();
        for now_s in 6000..9602 {
            schedule.hurry();
            if !schedule.pause.contains(&now_s) {
                schedule.begin(now_s);
                schedule.fail("wrong address".into(), now_s);
                orders.push(now_s);
            }
        }
        assert_eq!(orders, [6000, 6001, 6002, 6003, 6004, 9601]);
    }

    #[test]
    fn no_hour_has_more_than_five_orders_and_the_ca_can_ask_for_fewer() {
        let mut schedule = Schedule::default();
        let mut orders = Vec::new();
        for now_s in 0..86_400 {
            if !schedule.pause.contains(&now_s) {
                schedule.begin(now_s);
                orders.push(now_s);
            }
        }
        assert!(orders.len() > 24 && orders.windows(6).all(|six| six[5] - six[0] > 3600));
        schedule.fail("rate limited".into(), 200_000);
        assert_eq!(schedule.pause.end, 200_000);
        schedule.succeed();
        assert!(!schedule.is_due(Some(&(0..90)), 59) && schedule.is_due(Some(&(0..90)), 60));
    }
}
