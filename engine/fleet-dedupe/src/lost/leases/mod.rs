//! Decides from the nodes' leases whose hooks may be lost. This file does no I/O, and runs on the Redis thread.
//!
//! Each node that stores hooks holds a *lease*, a Redis key that it renews in every *round*. The lease has *lapsed* if
//! that key has expired. A *lost period* is a range of receive times whose dedupe keys count as absent, so that a
//! provider can send those events again.
//!
//! A key in Redis does not name its node, and a node can hold hooks of any age. While a lease has lapsed, it therefore
//! counts as a lost period for all earlier keys. That period is not *published* in the shared list at first, because a
//! published one cannot be withdrawn. A node that returns with all its hooks takes a new lease and ends the old one,
//! and the keys are valid again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::periods::{Period, Periods, Successor};
use crate::MARGIN_MS;

/// How much further than [`MARGIN_MS`] a lease reaches ahead, so that most renewals need not change the list.
const EXTENSION_MS: u64 = 60_000;

/// A lapse is reported after this time. When Redis returns, the other nodes need a moment to reconnect.
const REPORT_AFTER_MS: u64 = 5_000;

/// A lapse is published only by a node that has watched it for this long.
const PUBLISH_AFTER_MS: u64 = 30_000;

/// If two rounds are further apart than this, Redis may have been unavailable to all nodes. The time for which each
/// lapse has been watched then starts again.
const PAUSE_MAX_MS: u64 = 5_000;

/// Above this number, the oldest leases are published as lost periods.
const LEASES_MAX: usize = 1024;

/// How many of its earlier leases a node remembers. Redis can list one again after it has loaded a snapshot.
const REPLACED_MAX: usize = 16;

/// An entry of the list in Redis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    /// Also the ID of its lost period.
    id: u32,
    node: String,
    store: String,
    /// No hook of the node has a later time in its ID.
    to_ms: u64,
}

impl Lease {
    fn period(&self) -> Period {
        Period {
            id: self.id,
            from_ms: 0,
            to_ms: self.to_ms,
        }
    }
}

/// What the key of a lease holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Held,
    /// The node has stopped, and the lease has not lapsed yet.
    Stopped,
    /// No hook depends on the lease any longer.
    Ended,
    Lapsed,
}

impl State {
    pub(super) fn word(self) -> &'static str {
        match self {
            State::Held => "held",
            State::Stopped => "stopped",
            State::Ended => "ended",
            State::Lapsed => "",
        }
    }

    /// An unknown value counts as a lapse, which can only cause duplicates.
    pub(super) fn parse(value: &[u8]) -> State {
        [State::Held, State::Stopped, State::Ended]
            .into_iter()
            .find(|state| state.word().as_bytes() == value)
            .unwrap_or(State::Lapsed)
    }
}

/// A node that stores hooks, and what it knows about the earlier processes on its store.
#[derive(Clone, Debug)]
pub struct Holder {
    /// The name under which the node takes its lease.
    pub node: String,
    /// The UUID of the store.
    pub store: String,
    /// The leases that the data directory recorded at the last stop. A directory that was rolled back to a snapshot
    /// lacks the latest lease, and therefore cannot end it.
    pub stopped_leases: Vec<u32>,
    /// Whether the intake log supplies the hooks that the data directory lacks.
    pub has_intake_log: bool,
    /// The end of the lost period of the store's latest restore.
    pub restore_period_end_ms: Option<u64>,
}

impl Holder {
    /// Whether each hook of an earlier process is in this store or in a lost period.
    fn accounts_for(&self, lease: &Lease, state: State) -> bool {
        let is_restored = self
            .restore_period_end_ms
            .is_some_and(|end_ms| lease.to_ms <= end_ms.saturating_add(EXTENSION_MS));
        // A process that crashes does not record its lease in the data directory. If that lease is still held, the
        // restart was so quick that the directory is unlikely to have been rolled back to a snapshot.
        let is_quick_restart = state == State::Held;
        lease.node == self.node
            && lease.store == self.store
            && (self.has_intake_log
                || self.stopped_leases.contains(&lease.id)
                || is_restored
                || is_quick_restart)
    }
}

/// The input of one round.
pub(super) struct Round<'a> {
    /// The state of each lease in [`Leases::ids`].
    pub(super) states: &'a BTreeMap<u32, State>,
    pub(super) periods: &'a Periods,
    /// `None` if this node stores no hooks.
    pub(super) holder: Option<&'a Holder>,
    pub(super) wall_ms: u64,
    pub(super) monotonic_ms: u64,
    /// For the ID of a new lease.
    pub(super) random: u32,
}

/// What a round must write to Redis, in this order: the renewal of this node's lease, the periods to publish, the list
/// of leases, and the ends of the leases that were replaced.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) renew: Option<u32>,
    pub(super) publish: Vec<Period>,
    pub(super) end: Vec<u32>,
}

/// This process's copy of the list. It is written back whenever Redis lacks an entry.
#[derive(Default)]
pub(super) struct Leases {
    listed: BTreeMap<u32, Lease>,
    own: Option<u32>,
    /// The earlier leases of this store whose hooks the own lease covers, oldest first.
    replaced: Vec<u32>,
    /// Since when this process has seen each lapsed lease, on the monotonic clock.
    lapsed_since_ms: BTreeMap<u32, u64>,
    last_round_ms: u64,
}

impl Leases {
    /// Adds the list that was read from Redis. One that cannot be decoded adds nothing.
    pub(super) fn merge(&mut self, stored: &[u8]) {
        for lease in serde_json::from_slice::<Vec<Lease>>(stored).unwrap_or_default() {
            let to_ms = lease.to_ms;
            let known = self.listed.entry(lease.id).or_insert(lease);
            known.to_ms = known.to_ms.max(to_ms);
        }
    }

    /// Encodes the list as JSON. An empty list becomes an empty value, which deletes the key.
    pub(super) fn encode(&self) -> Vec<u8> {
        if self.listed.is_empty() {
            return Vec::new();
        }
        let leases: Vec<&Lease> = self.listed.values().collect();
        serde_json::json!(leases).to_string().into_bytes()
    }

    pub(super) fn ids(&self) -> Vec<u32> {
        self.listed.keys().copied().collect()
    }

    pub(super) fn own(&self) -> Option<u32> {
        self.own
    }

    /// The leases that the next process on this data directory may end.
    pub(super) fn own_and_replaced(&self) -> Vec<u32> {
        self.replaced.iter().copied().chain(self.own).collect()
    }

    /// The periods of the leases that had lapsed in the last round.
    pub(super) fn lapsed(&self) -> impl Iterator<Item = Period> {
        let ids = self.lapsed_since_ms.keys();
        ids.filter_map(|id| self.listed.get(id)).map(Lease::period)
    }

    /// The names of the nodes whose lease has lapsed, and that have no other.
    pub(super) fn absent_nodes(&self) -> Vec<String> {
        let is_absent = |lease: &Lease| {
            let since_ms = self.lapsed_since_ms.get(&lease.id);
            since_ms.is_some_and(|since_ms| since_ms + REPORT_AFTER_MS <= self.last_round_ms)
        };
        let mut nodes = BTreeMap::new();
        for lease in self.listed.values() {
            *nodes.entry(&lease.node).or_insert(true) &= is_absent(lease);
        }
        nodes.retain(|_, is_absent| *is_absent);
        nodes.into_keys().cloned().collect()
    }

    /// Removes the leases whose periods Redis now has.
    pub(super) fn remove_published(&mut self, periods: &[Period]) {
        for period in periods {
            self.listed.remove(&period.id);
        }
    }

    /// Applies the states that were read from Redis.
    pub(super) fn decide(&mut self, round: &Round<'_>) -> Writes {
        if let Some(holder) = round.holder {
            self.hold(holder, round);
        }
        self.listed.retain(|id, _| {
            Some(*id) == self.own || (round.state(*id) != State::Ended && !round.periods.has(*id))
        });
        self.note_lapses(round);
        let is_listed = |id: &u32| self.listed.contains_key(id);
        Writes {
            renew: self.own,
            publish: self.overdue(round),
            end: self.replaced.iter().copied().filter(is_listed).collect(),
        }
    }

    /// Extends the own lease, or takes a new one.
    fn hold(&mut self, holder: &Holder, round: &Round<'_>) {
        // A lapsed lease is replaced and not renewed. A hook that is committed during a lapse is recorded in Redis as
        // not lost in the period with that lease's ID. If the ID were kept, that record would also apply to a second
        // lapse, in which the hook can be lost.
        let is_intact = |id: &u32| round.state(*id) == State::Held && !round.periods.has(*id);
        let id = self.own.filter(is_intact).unwrap_or_else(|| {
            self.replace_earlier(holder, round);
            Period::id_for(&holder.node, Successor::Rescue, round.random)
        });
        self.own = Some(id);
        self.replaced.retain(|replaced| *replaced != id);
        let replaced = self.replaced.iter().filter_map(|id| self.listed.get(id));
        let inherited_ms = replaced.map(|lease| lease.to_ms).max().unwrap_or(0);
        let lease = self.listed.entry(id).or_insert_with(|| Lease {
            id,
            node: holder.node.clone(),
            store: holder.store.clone(),
            to_ms: inherited_ms,
        });
        if lease.to_ms < round.wall_ms + MARGIN_MS {
            lease.to_ms = round.wall_ms + MARGIN_MS + EXTENSION_MS;
        }
    }

    /// Notes the leases for which a new one takes over.
    fn replace_earlier(&mut self, holder: &Holder, round: &Round<'_>) {
        match self.own {
            Some(own) => self.replaced.push(own),
            None => {
                let earlier = self.listed.values();
                self.replaced = earlier
                    .filter(|lease| holder.accounts_for(lease, round.state(lease.id)))
                    .map(|lease| lease.id)
                    .collect();
            }
        }
        let excess = self.replaced.len().saturating_sub(REPLACED_MAX);
        self.replaced.drain(..excess);
    }

    fn note_lapses(&mut self, round: &Round<'_>) {
        let now_ms = round.monotonic_ms;
        let mut earlier = std::mem::take(&mut self.lapsed_since_ms);
        if now_ms.saturating_sub(self.last_round_ms) > PAUSE_MAX_MS {
            earlier.clear();
        }
        self.last_round_ms = now_ms;
        let own = self.own_and_replaced();
        self.lapsed_since_ms = (self.listed.keys())
            .filter(|id| round.state(**id) == State::Lapsed && !own.contains(id))
            .map(|id| (*id, earlier.get(id).copied().unwrap_or(now_ms)))
            .collect();
    }

    /// The periods of the leases whose nodes are no longer expected back, and of those above the limit.
    fn overdue(&self, round: &Round<'_>) -> Vec<Period> {
        let is_overdue = |lease: &Lease| {
            let since_ms = self.lapsed_since_ms.get(&lease.id);
            lease.to_ms < round.wall_ms
                && since_ms
                    .is_some_and(|since_ms| since_ms + PUBLISH_AFTER_MS <= round.monotonic_ms)
        };
        let mut others: Vec<&Lease> = self.listed.values().collect();
        others.retain(|lease| Some(lease.id) != self.own);
        others.sort_by_key(|lease| lease.to_ms);
        let excess = self.listed.len().saturating_sub(LEASES_MAX);
        (others.into_iter().enumerate())
            .filter(|(rank, lease)| *rank < excess || is_overdue(lease))
            .map(|(_, lease)| lease.period())
            .collect()
    }
}

impl Round<'_> {
    fn state(&self, id: u32) -> State {
        self.states.get(&id).copied().unwrap_or(State::Lapsed)
    }
}

#[cfg(test)]
mod tests;
