//! The store's node-wide metadata ([`StoreFacts`]) while a node runs. Reads come from memory, and a separate
//! thread does the writes.
//!
//! Invariants: there is one writer at a time, and a change is durable when its call completes. The async
//! methods never block their caller, which may be a shard core.

use std::sync::{Arc, Mutex};

use ankusa_commit::rows::{RowError, Upgrade};
use ankusa_intake::{Answering, AskError, question};
use ankusa_recovery::Stamp;
use ankusa_recovery::port::{NodeState, PortError};
use ankusa_ring::lock;
use ankusa_runtime::system::System;
use ankusa_storage::recover::{Facts, apply_stamp, failed, node_state};
use ankusa_wal::data_dir::{GaveUp, Home, HomeError, STORE_FORMAT, StoreFacts};
use ankusa_wal::host::LocalFuture;

/// A shared handle to the data directory and its metadata. The directory stays locked until the last clone is
/// dropped.
#[derive(Clone)]
pub struct HomeKeeper {
    home: Arc<Mutex<Home>>,
    /// A copy as of the last write, so that readers do not wait for a writer.
    facts: Arc<Mutex<StoreFacts>>,
    system: System,
}

// Only `system` keeps these traits from being derived. It has no state outside a simulation, so a panic cannot leave it
// inconsistent.
impl std::panic::UnwindSafe for HomeKeeper {}
impl std::panic::RefUnwindSafe for HomeKeeper {}

impl HomeKeeper {
    /// Takes ownership of the data directory.
    pub fn new(home: Home) -> HomeKeeper {
        HomeKeeper::on(System::REAL, home)
    }

    /// Like [`HomeKeeper::new`], but `system` starts the writing threads, so that a simulation can control them.
    pub fn on(system: System, home: Home) -> HomeKeeper {
        HomeKeeper {
            system,
            facts: Arc::new(Mutex::new(home.facts().clone())),
            home: Arc::new(Mutex::new(home)),
        }
    }

    /// The current metadata.
    pub fn facts(&self) -> StoreFacts {
        lock(&self.facts).clone()
    }

    /// Runs `work` under the write lock and refreshes the readers' copy. Blocks.
    fn write(
        &self,
        work: impl FnOnce(&mut Home) -> Result<(), HomeError>,
    ) -> Result<(), HomeError> {
        let mut home = lock(&self.home);
        let done = work(&mut home);
        *lock(&self.facts) = home.facts().clone();
        done
    }

    /// The metadata that concerns the node's intake log.
    pub fn node_state(&self) -> NodeState {
        node_state(&self.facts())
    }

    /// Records the damaged data that a repair discards from a shard. Blocks, so it is only for offline commands.
    pub fn note_gave_up(&self, gave_up: GaveUp) -> Result<(), HomeError> {
        self.write(|home| home.change(|facts| facts.note_gave_up(gave_up)))
    }

    /// Records that a backup was completed at `place`. The metadata has one line of text for each of the two backup
    /// stores, and `line` selects it. Blocks.
    pub fn note_backup_store(&self, line: usize, place: &str) -> Result<(), HomeError> {
        self.write(|home| {
            let recorded = home.facts().backed_up_to.clone().unwrap_or_default();
            let mut places: Vec<&str> = recorded.lines().collect();
            places.resize(2, "");
            if std::mem::replace(&mut places[line], place) == place {
                return Ok(());
            }
            let places = places.join("\n");
            home.change(|facts| facts.backed_up_to = Some(places.trim_end_matches('\n').into()))
        })
    }

    /// Stores the values that are set in `stamp`, such as the identity of the intake log, in the metadata. Writes
    /// nothing if they are unchanged.
    ///
    /// # Cancel safety
    /// Dropping the future stops the wait, but not the write.
    pub async fn stamp(&self, stamp: Stamp) -> Result<(), PortError> {
        let mut after = self.facts();
        apply_stamp(&mut after, &stamp);
        if after == self.facts() {
            return Ok(());
        }
        self.work(move |home| home.change(|facts| apply_stamp(facts, &stamp)))
            .await
    }

    /// Adds empty shards until the store has `shards`.
    ///
    /// # Cancel safety
    /// Dropping the future stops the wait, but not the write.
    pub async fn grow(&self, shards: u16) -> Result<(), PortError> {
        self.work(move |home| home.grow(shards)).await
    }

    /// Returns the callback that raises the store's recorded format to the current one. A shard calls it before it
    /// writes table rows.
    pub fn format_upgrade(&self) -> Upgrade {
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
                tracing::info!("store upgraded to format {STORE_FORMAT}");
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
        let spawned = self.system.spawn("ankusa-home", move || {
            answering.answer(Ok(keeper.write(work)))
        });
        spawned.map_err(failed)?;
        let done = asked
            .await
            .map_err(|_: AskError| failed("a thread exited unexpectedly"))?;
        done.map_err(failed)
    }
}

impl Facts for HomeKeeper {
    fn state(&self) -> NodeState {
        self.node_state()
    }

    fn stamp(&self, stamp: Stamp) -> LocalFuture<Result<(), PortError>> {
        let keeper = self.clone();
        Box::pin(async move { HomeKeeper::stamp(&keeper, stamp).await })
    }

    fn grow(&self, shards: u16) -> LocalFuture<Result<(), PortError>> {
        let keeper = self.clone();
        Box::pin(async move { HomeKeeper::grow(&keeper, shards).await })
    }
}
