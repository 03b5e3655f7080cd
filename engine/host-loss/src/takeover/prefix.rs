//! Reads the owner of the node's backup prefix, and reads and writes takeover notes.
//!
//! The blocking calls run on a thread of their own, because the backup worker can be busy with one
//! backup for minutes.
//!
//! The *prefix* is the node's folder in the primary backup store. Its *owner* is the one process that may use the node
//! ID, and any other is *superseded*. A *note* asks the owner to read the intake log again from a position. A parameter
//! named `store` describes the node's data directory, whose *incarnation* rises with each restore. A node is *joining*
//! if `ankusa init --join` has just added it to a fleet.

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_backup::last_run::{self, RunInfo, was_dual};
use ankusa_backup::stores::{Role, Stores};
use ankusa_config::Config;
use ankusa_cores::log::Topic;
use ankusa_recovery::Refusal;
use ankusa_recovery::backup::{CatalogError, Folder, Owner, SigningKey, catalog, owner};
use ankusa_recovery::boot::History;
use ankusa_runtime::system::System;
use ankusa_runtime::{FlagFile, Pool};
use ankusa_wal::Host;
use ankusa_wal::data_dir::{StoreFacts, StoreOrigin};

use super::advice::{self, Newest};
use super::verdict::{Superseded, judge};
use crate::lost_periods::LostPeriods;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A note is an empty file named `superseded-<position>-<random>`.
const NOTE_PREFIX: &str = "superseded-";
/// Takes the place of the random number in the note that a joining node leaves for itself.
const OF_JOIN: u64 = 0;

type Cause = Box<dyn Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum PrefixError {
    #[error("backup.store did not answer within {TIMEOUT:?}")]
    Timeout,
    #[error("backup.store: {0}")]
    Failed(Cause),
}

/// Runs calls on the prefix in a thread of its own. One call runs and at most one waits.
pub struct PrefixClient {
    system: System,
    pool: Pool,
    open: Arc<Mutex<Option<OpenStores>>>,
}

/// The stores, and the configuration with which they were opened.
type OpenStores = (Arc<Config>, Stores);

/// A request from a superseded or a joining process to read the log again from `position`.
pub(super) struct Note {
    pub(super) name: String,
    pub(super) position: u64,
}

/// What the prefix holds. The default stands for a prefix that could not be read.
#[derive(Default)]
pub struct Survey {
    /// Whether the prefix could be read.
    is_known: bool,
    /// The data directory records that it was superseded.
    is_flagged: bool,
    /// The data directory has [`FlagFile::NewNode`], which `init --join` sets.
    is_joining: bool,
    pub(super) owner: Option<Owner>,
    pub(super) has_backups: bool,
    /// The newest backup, if it is valid.
    newest: Option<Newest>,
}

impl PrefixClient {
    /// Starts the thread. The store is opened by the first call that needs it.
    pub fn start(system: &System) -> std::io::Result<PrefixClient> {
        Ok(PrefixClient {
            system: system.clone(),
            pool: Pool::start(system, "backup-owner", 1, 1)?,
            open: Arc::default(),
        })
    }

    /// Reads the prefix before a replay. A failure is logged and does not stop the replay.
    pub async fn survey(&self, host: &dyn Host, config: &Arc<Config>) -> Survey {
        let dir = config.node.data_dir.clone();
        let is_flagged = config.waits_for_owner()
            && matches!(
                self.pool
                    .run(host, TIMEOUT, move || FlagFile::Superseded.is_set(&dir))
                    .await,
                Ok(true)
            );
        let dir = config.node.data_dir.clone();
        let survey = self.call(host, config, move |folder, key| {
            Ok(Survey {
                is_joining: FlagFile::NewNode.is_set(&dir),
                ..Survey::read(folder, key, None)?
            })
        });
        let survey = survey.await.unwrap_or_else(|error| {
            tracing::warn!("cannot check whether another node uses this node id: {error}");
            Survey::default()
        });
        Survey {
            is_flagged,
            ..survey
        }
    }

    /// Makes this node's ID known to other nodes if it has no backup yet; see [`last_run::register`].
    pub async fn register(&self, host: &dyn Host, config: Arc<Config>) -> Result<(), PrefixError> {
        let own = Arc::clone(&config);
        self.call(host, &config, move |folder, _| {
            Ok(last_run::register(folder, &own)?)
        })
        .await
    }

    /// Leaves a note that makes the owner of the prefix read its partition from `position` while it serves.
    pub async fn defer_search(
        &self,
        host: &dyn Host,
        config: Arc<Config>,
        position: u64,
    ) -> Result<(), PrefixError> {
        self.call(host, &config, move |folder, _| {
            Note::write(folder, position, OF_JOIN)
        })
        .await
    }

    /// Runs `work` on the thread. The store is reopened when a reload has changed its credentials.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        host: &dyn Host,
        config: &Arc<Config>,
        work: impl FnOnce(&dyn Folder, &SigningKey) -> Result<T, Cause> + Send + 'static,
    ) -> Result<T, PrefixError> {
        let (system, config, open) = (
            self.system.clone(),
            Arc::clone(config),
            Arc::clone(&self.open),
        );
        let result = self.pool.run(host, TIMEOUT, move || {
            let mut open = system.lock(&open);
            let stores = match open.take() {
                Some((before, stores)) if before.has_backup_stores_of(&config) => stores,
                _ => Stores::open(&system, &config, Some(Role::Primary))?,
            };
            let (_, stores) = open.insert((config, stores));
            work(
                &*stores.list[0].objects.folder(&stores.names.prefix),
                &stores.key,
            )
        });
        (result.await.map_err(|_| PrefixError::Timeout)?).map_err(PrefixError::Failed)
    }
}

impl Survey {
    /// Reads the owner, and the newest backup unless `own_writer` is the owner. Blocking.
    pub(super) fn read(
        folder: &dyn Folder,
        key: &SigningKey,
        own_writer: Option<&str>,
    ) -> Result<Survey, Cause> {
        let mut survey = Survey {
            is_known: true,
            owner: owner::read(folder)?,
            ..Survey::default()
        };
        if own_writer.is_some_and(|own| survey.is_owned_by(own)) {
            return Ok(survey);
        }
        if let Some(&number) = catalog::numbers(folder)?.first() {
            survey.has_backups = true;
            survey.newest = match catalog::read(folder, key, number) {
                Ok(manifest) => Some(Newest {
                    run: RunInfo::read(folder, &manifest),
                    manifest,
                }),
                Err(error @ CatalogError::Io { .. }) => return Err(error.into()),
                Err(_) => None,
            };
        }
        Ok(survey)
    }

    pub(super) fn is_owned_by(&self, writer: &str) -> bool {
        self.owner
            .as_ref()
            .is_some_and(|owner| owner.writer == writer)
    }

    /// Whether no process has used the prefix.
    pub(super) fn is_unused(&self) -> bool {
        self.is_known && self.owner.is_none() && !self.has_backups
    }

    /// Whether the node may serve before it has searched the intake log for earlier hooks with its ID. That is allowed
    /// at the first start of a joining node whose prefix was never used. See `defer_search`.
    pub fn may_defer_search(&self, store: &StoreFacts) -> bool {
        self.is_joining && self.is_unused() && store.intake_partition.is_none()
    }

    /// Returns the reason if a process that starts on `store` is superseded.
    pub fn supersedes(&self, store: &StoreFacts) -> Option<Superseded> {
        match &self.owner {
            Some(owner) => judge(store, owner, self.has_backups, self.is_flagged),
            None => (self.is_flagged && !self.is_known).then_some(Superseded::Copy),
        }
    }

    /// Whether the prefix was read, and does not belong to another data directory than `store`.
    pub fn is_of(&self, store: &StoreFacts) -> bool {
        self.is_known && self.supersedes(store) != Some(Superseded::OtherStore)
    }

    /// The incarnation of the store that owns the prefix, or 0 if no owner is known.
    pub fn owner_incarnation(&self) -> u32 {
        self.owner.as_ref().map_or(0, |owner| owner.incarnation)
    }

    /// Whether the newest backup was taken in `dual` mode with the intake log of `store`.
    pub fn shares_log(&self, store: &StoreFacts) -> bool {
        self.newest
            .as_ref()
            .is_some_and(|Newest { manifest, run }| {
                was_dual(run.as_ref(), manifest) && manifest.store.intake_log == store.intake_log
            })
    }

    /// The incarnation that `store` needs to take the prefix back from a restored copy.
    pub fn incarnation_to_resume(&self, store: &StoreFacts) -> Option<u32> {
        match self.supersedes(store)? {
            Superseded::Restored(incarnation) => Some(incarnation.saturating_add(1)),
            Superseded::Copy | Superseded::OtherStore | Superseded::InSecondary => None,
        }
    }

    /// Returns what a replay of the intake log needs to know about the node's past: whether its ID is new, the log
    /// position of its newest backup, and whether to repeat deliveries. `intake.new_node` is ignored if another store
    /// has used the prefix, or if the prefix could not be read.
    pub fn history(&self, config: &Config, store: &StoreFacts) -> History {
        let is_ours = self
            .owner
            .as_ref()
            .is_some_and(|owner| owner.store == store.uuid);
        let newest = self.newest.as_ref().map(|newest| &newest.manifest);
        let newest = newest.filter(|backup| backup.store.uuid == store.uuid);
        let mut history = History::default();
        history.is_new_node = config
            .intake
            .as_ref()
            .is_some_and(|intake| intake.is_new_node)
            && (self.is_unused() || is_ours);
        history.backup_offset =
            newest.and_then(|backup| backup.store.intake_log.clone().zip(backup.offset()));
        history.repeats_deliveries = store.origin == StoreOrigin::Restored
            && LostPeriods::read(&config.node.data_dir).repeats_deliveries;
        history
    }

    /// The message for a refused recovery of `store`, with the next step.
    pub fn explain(&self, refusal: &Refusal, topic: &Topic, store: &StoreFacts) -> String {
        advice::explain(refusal, topic, store, self.newest.as_ref())
    }
}

impl Note {
    /// Writes and syncs the note. This blocks.
    pub(super) fn write(folder: &dyn Folder, position: u64, random: u64) -> Result<(), Cause> {
        folder
            .create(&format!("{NOTE_PREFIX}{position}-{random:016x}"))?
            .sync()?;
        Ok(folder.sync_dir("")?)
    }

    pub(super) fn is_of_join(&self) -> bool {
        self.name.ends_with(&format!("-{OF_JOIN:016x}"))
    }

    /// The note with the lowest position. Blocking.
    pub(super) fn first(folder: &dyn Folder) -> Result<Option<Note>, Cause> {
        let notes = folder.list("")?.into_iter().filter_map(|(name, _)| {
            let position = name
                .strip_prefix(NOTE_PREFIX)?
                .split_once('-')?
                .0
                .parse()
                .ok()?;
            Some(Note { name, position })
        });
        Ok(notes.min_by_key(|note| note.position))
    }
}
