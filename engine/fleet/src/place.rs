//! The backup stores as the fleet uses them: the shared prefix, and the backups of other nodes.
//!
//! A [`Place`] holds the open stores and the keys. Each node has a *prefix* in each store, named by its id. Store 0 is
//! the *primary* one, and only it has the fleet's objects. An object is *sealed* if it is encrypted as well as signed.
//!
//! Requests to a store block, so they must not run on a core.

use std::io;

use ankusa_backup::last_run::{self, RunInfo};
use ankusa_backup::stores::{SetupError, Stores};
use ankusa_config::{Config, Secret};
use ankusa_recovery::backup::{CatalogError, Folder, Manifest, catalog};
use ankusa_runtime::objects::{Objects, StoreError};
use ankusa_runtime::system::System;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::keys::{Invalid, Keys, signer};

/// The prefix of the objects that all nodes use. `=` is not valid in a node name.
pub const SHARED: &str = "fleet=shared";

/// The open backup stores of a node, with the keys that sign and encrypt the fleet's objects in them.
pub struct Place {
    /// The primary store, which has the fleet's objects, and the secondary one if it is configured.
    pub stores: Stores,
    pub(super) keys: Keys,
    /// The keys for requests between nodes. `None` if the signing key is a placeholder, which anyone could guess.
    pub(super) peer_keys: Option<Keys>,
}

/// The content of an encrypted and signed object.
pub struct Sealed<T> {
    /// The verified and decrypted content.
    pub value: T,
    /// Whether the current signing key has signed it. If not, it must be written again before the old key is removed.
    pub has_current_key: bool,
}

/// Why an encrypted and signed object cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SealedError {
    /// The request to the backup store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The object at this location cannot be verified, decrypted or decoded.
    #[error("{0} cannot be used: {1}")]
    Invalid(String, Invalid),
}

impl SealedError {
    /// Whether the object is signed with a key that this node does not have.
    pub fn is_unknown_key(&self) -> bool {
        matches!(self, SealedError::Invalid(_, Invalid::UnknownKey))
    }
}

/// A backup with a valid manifest.
pub(super) struct Backup {
    /// The index of its store.
    pub(super) store: usize,
    pub(super) manifest: Manifest,
    run: Option<RunInfo>,
}

/// The backups of one node.
pub(super) struct NodeBackups {
    pub(super) newest: Option<Backup>,
    /// The highest manifest number in each store, valid or not: 0 if there is none, and `None` if the
    /// secondary store is unavailable.
    pub(super) numbers: Vec<Option<u64>>,
    /// Why newer backups of the primary store cannot be used.
    pub(super) invalid: Vec<String>,
}

impl Backup {
    /// Whether the node took this backup when it stopped, and has not used its prefix since.
    pub(super) fn is_final(&self) -> bool {
        (self.run.as_ref()).is_some_and(|run| run.ended_with(&self.manifest))
    }

    /// Whether the node ran in `dual` mode.
    pub(super) fn is_dual(&self) -> bool {
        last_run::was_dual(self.run.as_ref(), &self.manifest)
    }

    /// Whether the intake log was given every hook that the node accepted after this backup.
    pub(super) fn is_continued_by_log(&self) -> bool {
        self.is_dual() && self.run.as_ref().is_none_or(|run| !run.has_left_dual)
    }

    /// The node's `backup.interval_ms`, if it is known.
    pub(super) fn interval_ms(&self) -> Option<u64> {
        self.run.as_ref()?.interval_ms
    }
}

impl Place {
    /// Opens the stores and derives the keys. Sends no request.
    pub fn open(system: &System, config: &Config) -> Result<Place, SetupError> {
        let keys = Keys::derive(config.backup_signing_keys().map(Secret::expose));
        Ok(Place {
            keys: keys.ok_or(SetupError::Missing("backup.signing_key"))?,
            peer_keys: Keys::derive(config.peer_keys().map(Secret::expose)),
            stores: Stores::open(system, config, None)?,
        })
    }

    /// This node's id: the name of its prefix.
    pub fn node(&self) -> &str {
        &self.stores.names.prefix
    }

    /// A prefix of the primary store.
    pub(super) fn objects(&self, prefix: &str) -> Objects {
        Objects(self.folder(0, prefix))
    }

    /// Reads, verifies and decrypts the object `prefix/name` of the primary store. `None` if it does not exist.
    pub fn read_sealed<T: DeserializeOwned>(
        &self,
        prefix: &str,
        name: &str,
    ) -> Result<Option<Sealed<T>>, SealedError> {
        let objects = self.objects(prefix);
        let Some(bytes) = objects.get(name)? else {
            return Ok(None);
        };
        let text = self
            .keys
            .open::<String>(&format!("{prefix}/{name}"), &bytes);
        let value = text.and_then(|text| self.keys.decrypt(&text));
        Ok(Some(Sealed {
            value: value.map_err(|why| SealedError::Invalid(objects.describe(name), why))?,
            has_current_key: signer(&bytes) == Some(self.keys.id()),
        }))
    }

    /// Encrypts and signs `value`, and replaces the object `prefix/name` of the primary store with it.
    pub fn write_sealed(
        &self,
        prefix: &str,
        name: &str,
        value: &impl Serialize,
    ) -> Result<(), StoreError> {
        let bytes = self
            .keys
            .sign(&format!("{prefix}/{name}"), &self.keys.encrypt(value));
        self.objects(prefix).replace(name, &bytes)
    }

    /// The size of this node's newest backup.
    pub fn backup_bytes(&self) -> io::Result<u64> {
        Ok(self
            .backups(self.node(), &[])?
            .newest
            .map_or(0, |backup| backup.manifest.bytes()))
    }

    pub(super) fn folder(&self, store: usize, prefix: &str) -> Box<dyn Folder> {
        self.stores.list[store].objects.folder(prefix)
    }

    /// The prefixes of the primary store that can belong to a node.
    pub(super) fn prefixes(&self) -> io::Result<Vec<String>> {
        let mut names = self.stores.list[0].objects.directories()?;
        names.retain(|name| is_node_id(name));
        Ok(names)
    }

    /// Returns the highest manifest number of `node` in each store, in the form of [`NodeBackups::numbers`].
    pub(super) fn backup_numbers(&self, node: &str) -> io::Result<Vec<Option<u64>>> {
        let newest = |store| {
            let numbers = catalog::numbers(&*self.folder(store, node));
            numbers.map(|numbers| numbers.first().copied().unwrap_or(0))
        };
        let secondary = (1..self.stores.list.len()).map(|store| newest(store).ok());
        Ok([Some(newest(0)?)].into_iter().chain(secondary).collect())
    }

    /// Finds the newest valid backup of a node. `rejected` holds stores and numbers to skip.
    pub(super) fn backups(&self, node: &str, rejected: &[(usize, u64)]) -> io::Result<NodeBackups> {
        let mut found = NodeBackups {
            newest: None,
            numbers: vec![None; self.stores.list.len()],
            invalid: Vec::new(),
        };
        for store in 0..self.stores.list.len() {
            match self.read_newest(store, node, rejected, &mut found) {
                Err(error) if store == 0 => return Err(error),
                Err(error) => tracing::debug!(node, %error, "cannot read the secondary store"),
                Ok(()) => {}
            }
        }
        Ok(found)
    }

    fn read_newest(
        &self,
        store: usize,
        node: &str,
        rejected: &[(usize, u64)],
        found: &mut NodeBackups,
    ) -> io::Result<()> {
        let folder = self.folder(store, node);
        let numbers = catalog::numbers(&*folder)?;
        found.numbers[store] = Some(numbers.first().copied().unwrap_or(0));
        for number in numbers
            .into_iter()
            .filter(|n| !rejected.contains(&(store, *n)))
        {
            let why = match catalog::read(&*folder, &self.stores.key, number) {
                Ok(manifest) if manifest.node == node => {
                    let age =
                        |manifest: &Manifest| (manifest.store.incarnation, manifest.began_at_ms);
                    let newest = found.newest.as_ref();
                    // A final backup is never replaced: after a clean stop, both stores have the same content.
                    if newest
                        .is_none_or(|own| !own.is_final() && age(&own.manifest) < age(&manifest))
                    {
                        found.newest = Some(Backup {
                            store,
                            run: RunInfo::read(&*folder, &manifest),
                            manifest,
                        });
                    }
                    return Ok(());
                }
                Ok(other) => format!("backup {number} belongs to node {}", other.node),
                Err(CatalogError::Io { source, .. }) => return Err(source),
                Err(error) => error.to_string(),
            };
            found.invalid.extend((store == 0).then_some(why));
        }
        Ok(())
    }
}

/// Whether `text` can be `intake.node_id` or `node.name`, and is safe as a path segment.
pub fn is_node_id(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=253).contains(&text.len()) && !text.starts_with('.') && text.bytes().all(is_plain)
}
