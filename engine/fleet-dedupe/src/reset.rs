//! Detects that Redis may have lost keys, by comparing each check with the previous one.
//!
//! The supervisor *checks* Redis every second, on the Redis thread. A check reads the *markers*, keys with random
//! values that are written only if they are absent. It also writes its own number to this process's *counters*, and
//! reads `INFO`. This file only compares the results, and does no I/O.

use ankusa_wal::HookId;

use super::server_info::ServerInfo;

/// Why Redis may lack keys, and the operator's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Reset {
    #[error("it restarted or failed over; set appendonly yes to lose fewer keys in a restart")]
    Restart,
    #[error("it is full and evicts keys; raise maxmemory and set maxmemory-policy noeviction")]
    Eviction,
    #[error(
        "keys that this node wrote are missing; check for a flush, a restart or a failover, and set appendonly yes"
    )]
    Missing,
}

/// The result of one check.
#[derive(Default)]
pub(super) struct Observation {
    /// The values of the markers, which only a complete loss changes.
    pub(super) markers: Vec<HookId>,
    /// The number that this check wrote to the counters.
    pub(super) number: u128,
    /// The lowest number that the counters held before this check, or zero if one was missing. If it is below the
    /// number of the previous check, Redis has lost its latest writes. This detects a restart from a snapshot even if
    /// the user may not run `INFO`.
    pub(super) previous_number: u128,
    /// The result of `INFO` for each primary. Empty if the command failed.
    pub(super) servers: Vec<ServerInfo>,
}

#[derive(Default)]
pub(super) struct ResetDetector {
    last: Observation,
}

impl ResetDetector {
    pub(super) fn observe(&mut self, mut now: Observation) -> Option<Reset> {
        if now.servers.is_empty() {
            now.servers.clone_from(&self.last.servers);
        }
        let (last, now) = (std::mem::replace(&mut self.last, now), &self.last);
        let current = |old: &ServerInfo| now.servers.iter().find(|new| new.run_id == old.run_id);
        let evicted = |servers: &[ServerInfo]| -> u64 {
            servers.iter().filter_map(|info| info.evicted_keys).sum()
        };
        if last.servers.iter().any(|old| current(old).is_none()) {
            Some(Reset::Restart)
        } else if !last.servers.is_empty() && evicted(&now.servers) > evicted(&last.servers) {
            Some(Reset::Eviction)
        } else if now.previous_number < last.number
            || (!last.markers.is_empty() && last.markers != now.markers)
        {
            Some(Reset::Missing)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_loss_is_reported_once_and_an_unanswered_info_hides_none() {
        let mut detector = ResetDetector::default();
        // The marker, the previous counter, the run ID and evictions of each server, and the result.
        type Case = (u8, u128, &'static [(&'static str, u64)], Option<Reset>);
        let checks: [Case; 10] = [
            (1, 0, &[("a", 5)], None),
            (1, 1, &[("a", 5), ("b", 0)], None),
            (1, 2, &[("b", 1), ("a", 5)], Some(Reset::Eviction)),
            (1, 3, &[], None),
            (1, 4, &[("b", 1), ("c", 0)], Some(Reset::Restart)),
            (1, 5, &[("b", 0), ("c", 0)], None),
            (1, 5, &[], Some(Reset::Missing)),
            (1, 7, &[], None),
            (2, 8, &[], Some(Reset::Missing)),
            (2, 9, &[("b", 0), ("c", 0)], None),
        ];
        for (number, (marker, previous_number, servers, expected)) in (1..).zip(checks) {
            let servers = servers.iter().map(|(run_id, evicted)| ServerInfo {
                run_id: Some((*run_id).into()),
                evicted_keys: Some(*evicted),
                ..ServerInfo::default()
            });
            let observation = Observation {
                markers: vec![HookId([marker; 16])],
                number,
                previous_number,
                servers: servers.collect(),
            };
            assert_eq!(detector.observe(observation), expected, "check {number}");
        }
    }
}
