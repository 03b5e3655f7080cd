//! Renews this node's lease in Redis, and reads those of the others. [`super::leases`] decides what to write.
//!
//! A *lease* is a Redis key that shows that a node still runs. It has *lapsed* if the key has expired, and the node's
//! hooks may then be lost. The supervisor runs one *round* in each of its checks, on the Redis thread.

use std::collections::BTreeMap;
use std::time::Duration;

use ankusa_runtime::system::Size;
use futures_util::future::try_join_all;
use redis::RedisResult;

use super::leases::{Holder, Round, State};
use super::{Connection, LostKeys, Period, compare_and_set, get};
use crate::FleetError;
use crate::timer::within;

/// How long a lease lasts without a renewal.
const HELD_TTL_MS: Size<u64> = Size {
    real: 20_000,
    small: 2_500,
};

/// How long a lease lasts after its node has stopped.
const STOPPED_TTL_MS: u64 = HELD_TTL_MS.real;

/// How long Redis keeps the end of a lease. A node that misses it takes the lease for lapsed.
const ENDED_TTL_MS: u64 = 7 * 24 * 3600 * 1000;

impl LostKeys {
    /// Runs one round. Afterwards the list in Redis has the lease of `holder`. `timeout` applies to each round trip.
    pub(crate) async fn renew_lease(
        &self,
        connection: &Connection,
        holder: Option<&Holder>,
        monotonic_ms: u64,
        timeout: Duration,
    ) -> Result<(), FleetError> {
        let (system, key) = (&self.system, format!("{}:leases", self.namespace));
        loop {
            let stored = within(system, timeout, get(connection, key.clone())).await?;
            self.leases.borrow_mut().merge(&stored);
            let ids = self.leases.borrow().ids();
            let states = within(system, timeout, self.lease_states(connection, ids)).await?;
            if self.is_stopped.get() {
                return Ok(());
            }
            let mut random = [0; 4];
            system.fill_random(&mut random);
            let writes = self.leases.borrow_mut().decide(&Round {
                states: &states,
                periods: &self.periods.borrow(),
                holder,
                wall_ms: system.wall_ms(),
                monotonic_ms,
                random: u32::from_le_bytes(random),
            });
            let renewal = self.write_states(connection, writes.renew, State::Held);
            within(system, timeout, renewal).await?;
            if !writes.publish.is_empty() {
                let periods = writes.publish.iter().copied();
                self.periods.borrow_mut().merge(periods, system.expiry_ms());
                within(system, timeout, self.synchronize(connection)).await?;
                self.leases.borrow_mut().remove_published(&writes.publish);
            }
            let list = self.leases.borrow().encode();
            let update = compare_and_set(connection, &key, &stored, &list);
            if within(system, timeout, update).await? {
                // The replaced leases end only after the list has the new one, so that a listed lease covers the hooks
                // at every moment.
                let ends = self.write_states(connection, writes.end, State::Ended);
                return within(system, timeout, ends).await;
            }
        }
    }

    /// Stops renewing. The lease ends if no hook depends on this node, and otherwise lapses.
    pub(crate) async fn stop_lease(
        &self,
        connection: Option<&Connection>,
        is_drained: bool,
    ) -> RedisResult<()> {
        self.is_stopped.set(true);
        let state = if is_drained {
            State::Ended
        } else {
            State::Stopped
        };
        let own = self.leases.borrow().own();
        match connection {
            Some(connection) => self.write_states(connection, own, state).await,
            None => Ok(()),
        }
    }

    /// The leases that the next process on this data directory may end.
    pub(crate) fn own_leases(&self) -> Vec<u32> {
        self.leases.borrow().own_and_replaced()
    }

    /// The names of the nodes whose lease has lapsed.
    pub(crate) fn absent_nodes(&self) -> Vec<String> {
        self.leases.borrow().absent_nodes()
    }

    /// The periods of the leases that had lapsed in the last round, and whose nodes have not returned since.
    pub(super) async fn still_lapsed(&self, connection: &Connection) -> RedisResult<Vec<Period>> {
        let mut periods: Vec<Period> = self.leases.borrow().lapsed().collect();
        let ids = periods.iter().map(|period| period.id).collect();
        let states = self.lease_states(connection, ids).await?;
        periods.retain(|period| states.get(&period.id) == Some(&State::Lapsed));
        Ok(periods)
    }

    async fn lease_states(
        &self,
        connection: &Connection,
        ids: Vec<u32>,
    ) -> RedisResult<BTreeMap<u32, State>> {
        let values =
            try_join_all(ids.iter().map(|id| get(connection, self.lease_key(*id)))).await?;
        let states = values.iter().map(|value| State::parse(value));
        Ok(ids.into_iter().zip(states).collect())
    }

    async fn write_states(
        &self,
        connection: &Connection,
        ids: impl IntoIterator<Item = u32>,
        state: State,
    ) -> RedisResult<()> {
        let ttl_ms = match state {
            State::Held => self.system.size(HELD_TTL_MS),
            State::Stopped | State::Lapsed => STOPPED_TTL_MS,
            State::Ended => ENDED_TTL_MS,
        };
        let writes = ids.into_iter().map(|id| {
            let mut set = redis::cmd("SET");
            set.arg(self.lease_key(id)).arg(state.word());
            set.arg("PX").arg(ttl_ms);
            async move { connection.query::<()>(&set).await }
        });
        try_join_all(writes).await.map(drop)
    }

    fn lease_key(&self, id: u32) -> String {
        format!("{}:lease:{id}", self.namespace)
    }
}
