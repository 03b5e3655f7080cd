//! Opens the configured backup stores. Opening a store sends no request to it.
//!
//! Runs at boot, on a backup thread and offline.

use std::io;
use std::sync::Arc;

use ankusa_bucket::Traffic;
use ankusa_config::{Config, Secret};
use ankusa_recovery::backup::SigningKey;
use ankusa_recovery::objects::BackupStore;
use ankusa_recovery::restore::search::{self, Found, NodeNames};
use ankusa_runtime::system::System;

/// One of the two backup stores, in the order of the `store` metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `backup.store`, which every node with backups has.
    Primary,
    /// `backup.secondary`, an optional store that gets its own backups.
    Secondary,
}

/// A backup store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// This configuration key is not set.
    #[error("{0} is not set")]
    Missing(&'static str),
    /// The client of the store with this configuration key cannot be created.
    #[error("{0}: {1}")]
    Client(&'static str, io::Error),
}

/// A backup store does not answer, or refuses access.
#[derive(Debug, thiserror::Error)]
#[error("backup_store_unavailable: cannot read {} ({place}): {cause}", role.key())]
pub struct Unavailable {
    /// Which of the two stores has failed.
    pub role: Role,
    place: String,
    cause: String,
}

/// An open backup store.
pub struct Store {
    /// Whether it is the primary or the secondary store.
    pub role: Role,
    /// The client of the bucket or directory. Its calls block.
    pub objects: Arc<dyn BackupStore>,
}

/// The backup stores of a node, primary first, and what is needed to read them.
pub struct Stores {
    /// The open stores. A [`Found`] names its store by the index in this list.
    pub list: Vec<Store>,
    /// Verifies the manifests of backups.
    pub key: SigningKey,
    /// The names under which this node may have written backups.
    pub names: NodeNames,
    /// Starts threads and tells the time, also in a simulation.
    pub system: System,
}

impl Role {
    /// `primary` or `secondary`, for messages.
    pub fn name(self) -> &'static str {
        match self {
            Role::Primary => "primary",
            Role::Secondary => "secondary",
        }
    }

    /// The configuration key of the store.
    pub fn key(self) -> &'static str {
        match self {
            Role::Primary => "backup.store",
            Role::Secondary => "backup.secondary",
        }
    }
}

impl Store {
    /// Creates the client of one configured store. A simulation gets the simulator's store instead.
    pub fn open(system: &System, config: &Config, role: Role) -> Result<Store, SetupError> {
        if let Some(simulator) = system.simulator() {
            let objects = simulator.backup_store().into();
            return Ok(Store { role, objects });
        }
        config
            .store(role.key())
            .ok_or(SetupError::Missing(role.key()))?;
        let objects = config
            .open_store(role.key(), Traffic::Background)
            .map_err(|error| SetupError::Client(role.key(), error))?;
        Ok(Store {
            role,
            objects: objects.into(),
        })
    }

    /// Makes the error for a failed request to this store, with the store's location.
    pub fn unavailable(&self, cause: &dyn std::error::Error) -> Unavailable {
        Unavailable {
            role: self.role,
            place: self.objects.describe(),
            cause: cause.to_string(),
        }
    }
}

impl Stores {
    /// Opens one store, or every configured store if `only` is `None`.
    pub fn open(
        system: &System,
        config: &Config,
        only: Option<Role>,
    ) -> Result<Stores, SetupError> {
        let mut list = vec![Store::open(system, config, only.unwrap_or(Role::Primary))?];
        if only.is_none() && config.backup.secondary.is_some() {
            list.push(Store::open(system, config, Role::Secondary)?);
        }
        let key = signing_key(config).ok_or(SetupError::Missing("backup.signing_key"))?;
        Ok(Stores {
            list,
            key,
            names: names_of(config),
            system: system.clone(),
        })
    }

    /// Returns the prefixes that may be this node's, and the stores that could not be read. Blocking.
    pub fn scan(&self) -> (Vec<Found>, Vec<Unavailable>) {
        let (mut found, mut unavailable) = (Vec::new(), Vec::new());
        for (index, store) in self.list.iter().enumerate() {
            match search::scan(&*store.objects, index, &self.key, &self.names) {
                Ok(prefixes) => found.extend(prefixes),
                Err(error) => unavailable.push(store.unavailable(&error)),
            }
        }
        (found, unavailable)
    }

    /// The locations of the stores, for messages.
    pub fn describe(&self) -> String {
        let places: Vec<String> = self.list.iter().map(|s| s.objects.describe()).collect();
        places.join(" or ")
    }
}

/// `backup.signing_key`: the first key signs and all verify.
pub(super) fn signing_key(config: &Config) -> Option<SigningKey> {
    ankusa_recovery::backup::SigningKey::of_all(config.backup_signing_keys().map(Secret::expose))
}

/// The names under which the node may have backups.
pub(super) fn names_of(config: &Config) -> NodeNames {
    NodeNames {
        prefix: config.store_prefix(),
        name: config.node.name.clone(),
        node_id: config.backup_node_id().map(Into::into),
    }
}
