//! The node-wide facts of the store while a node runs: read at once, written by a side thread.
//!
//! Invariants: one writer at a time; a change is durable when it completes. Nothing blocks the
//! caller, which may be a shard core.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ankusa_intake::{Answering, AskError, question};
use ankusa_recovery::Stamp;
use ankusa_recovery::port::{NodeState, PortError};
use ankusa_wal::data_dir::{GaveUp, Home, HomeError, STORE_FORMAT, StoreFacts};

use crate::commit::rows::{RowError, Upgrade};

/// The data directory, shared by who changes its facts. It is held until the last clone goes.
#[derive(Clone)]
pub struct HomeKeeper {
    home: Arc<Mutex<Home>>,
    /// As last written: who reads them does not wait for who writes.
    facts: Arc<Mutex<StoreFacts>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl HomeKeeper {
    /// Keeps it.
    pub fn new(home: Home) -> HomeKeeper {
        HomeKeeper {
            facts: Arc::new(Mutex::new(home.facts().clone())),
            home: Arc::new(Mutex::new(home)),
        }
    }

    /// The facts as they are.
    pub fn facts(&self) -> StoreFacts {
        lock(&self.facts).clone()
    }

    /// Blocking.
    fn write(
        &self,
        work: impl FnOnce(&mut Home) -> Result<(), HomeError>,
    ) -> Result<(), HomeError> {
        let mut home = lock(&self.home);
        let done = work(&mut home);
        *lock(&self.facts) = home.facts().clone();
        done
    }

    /// What the facts say about the node's log.
    pub fn node_state(&self) -> NodeState {
        node_state(&self.facts())
    }

    /// Writes down what a shard gives up. Blocking: offline only.
    pub fn note_gave_up(&self, gave_up: GaveUp) -> Result<(), HomeError> {
        self.write(|home| home.change(|facts| facts.note_gave_up(gave_up)))
    }

    /// Writes down where the last backup went. Blocking: on a side thread only.
    pub fn note_backed_up(&self, place: &str) -> Result<(), HomeError> {
        if self.facts().backed_up_to.as_deref() == Some(place) {
            return Ok(());
        }
        self.write(|home| home.change(|facts| facts.backed_up_to = Some(place.into())))
    }

    /// Writes a stamp down. Nothing is written where nothing changes.
    ///
    /// # Cancel safety
    /// Dropping it stops the waiting, not the writing.
    pub async fn stamp(&self, stamp: Stamp) -> Result<(), PortError> {
        let mut after = self.facts();
        put(&mut after, &stamp);
        if after == self.facts() {
            return Ok(());
        }
        self.work(move |home| home.change(|facts| put(facts, &stamp)))
            .await
    }

    /// Adds empty shards up to so many.
    ///
    /// # Cancel safety
    /// Dropping it stops the waiting, not the writing.
    pub async fn grow(&self, shards: u16) -> Result<(), PortError> {
        self.work(move |home| home.grow(shards)).await
    }

    /// The step that records the current store format before a shard writes keyed rows.
    pub(crate) fn format_upgrade(&self) -> Upgrade {
        let keeper = self.clone();
        Box::new(move || Box::pin(keeper.clone().upgrade_format()))
    }

    async fn upgrade_format(self) -> Result<(), RowError> {
        if lock(&self.facts).format >= STORE_FORMAT {
            return Ok(());
        }
        let upgrade = |home: &mut Home| {
            if home.facts().format < STORE_FORMAT {
                home.change(|facts| facts.format = STORE_FORMAT)?;
                tracing::info!(
                    "store upgraded to format {STORE_FORMAT}; release 0.1.0 can no longer open it"
                );
            }
            Ok(())
        };
        let upgraded = self.work(upgrade).await;
        upgraded.map_err(|error| RowError::Upgrade(error.to_string()))
    }

    async fn work(
        &self,
        work: impl FnOnce(&mut Home) -> Result<(), HomeError> + Send + 'static,
    ) -> Result<(), PortError> {
        let (answering, asked): (Answering<Result<(), HomeError>>, _) = question();
        let keeper = self.clone();
        let thread = std::thread::Builder::new().name("ankusa-home".into());
        let spawned = thread.spawn(move || answering.answer(Ok(keeper.write(work))));
        spawned.map_err(failed)?;
        let done = asked
            .await
            .map_err(|_: AskError| failed("a thread exited unexpectedly"))?;
        done.map_err(failed)
    }
}

/// The facts as the driver of a recovery wants them.
pub(crate) fn node_state(facts: &StoreFacts) -> NodeState {
    NodeState {
        node: facts.intake_node.clone(),
        partition: facts.intake_partition,
        log: facts.intake_log.clone(),
        origin: facts.origin,
        incarnation: facts.incarnation,
        gave_up: !facts.gave_up.is_empty(),
    }
}

fn put(facts: &mut StoreFacts, stamp: &Stamp) {
    let Stamp {
        node,
        partition,
        log,
        incarnation,
        origin,
        healed,
    } = stamp.clone();
    facts.intake_node = node.or(facts.intake_node.take());
    facts.intake_partition = partition.or(facts.intake_partition);
    facts.intake_log = log.or(facts.intake_log.take());
    facts.incarnation = incarnation.unwrap_or(facts.incarnation);
    facts.origin = origin.unwrap_or(facts.origin);
    if healed {
        facts.gave_up.clear();
    }
}

/// A port's failure in words.
pub(crate) fn failed(why: impl std::fmt::Display) -> PortError {
    PortError::Failed(why.to_string())
}
