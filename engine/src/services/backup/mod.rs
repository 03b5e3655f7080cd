//! Backups of a running node: when one is due, and how it stands.
//!
//! One side thread takes them ([`worker`]); a core only takes a checkpoint and pins what it needs
//! ([`pins`]). Everybody else reads [`Backups`]: atomics, and one lock off the request path.
//! Invariants: one backup at a time; a clean stop ends with one; a backup's age counts from the
//! moment it began, since what was acked later may not be in it.
//!
//! What lies in the folder is the crate `ankusa-recovery`'s. Runs anywhere; never blocks.

pub(crate) mod restore;
mod stamp;
pub(crate) mod stores;
pub(crate) mod text;
mod worker;

pub mod pins;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ankusa_recovery::backup::{LocalFolder, SigningKey};

use crate::config::{Config, ObjectStoreConfig};
use crate::cores::backups::{Backups, LastRun, Order, Shared};
use crate::cores::message::Message;
use crate::platform::mesh::Mesh;
use crate::platform::metrics::Registry;
use crate::shard::home::HomeKeeper;

/// Orders that wait; more are refused.
const ORDERS_MAX: usize = 16;

/// Where a node's backups lie, and the key they are signed with.
#[derive(Debug)]
pub struct Place {
    /// The root of all nodes' prefixes.
    pub root: PathBuf,
    /// This node's name there.
    pub node: String,
    /// The key.
    pub key: SigningKey,
}

impl Place {
    /// What a configuration says, whether or not backups are on.
    ///
    /// # Errors
    /// The key that is missing.
    pub fn of(config: &Config) -> Result<Place, &'static str> {
        let root = match &config.backup.store {
            Some(ObjectStoreConfig::Local { root }) => root.clone(),
            Some(ObjectStoreConfig::S3 { .. }) => {
                return Err("backup.store: s3 is not in this version yet; local is");
            }
            None => return Err("backup.store is not set: it says where backups lie"),
        };
        let key = config.backup.signing_key.as_ref();
        let key = key.ok_or("backup.signing_key is not set: backups are signed with it")?;
        Ok(Place {
            root,
            node: stores::prefix_of(config),
            key: SigningKey::new(key.expose()),
        })
    }

    /// This node's prefix.
    pub fn folder(&self) -> LocalFolder {
        LocalFolder::new(&self.root, &self.node)
    }
}

impl Backups {
    /// Starts the thread, where the configuration wants backups. The first is taken once
    /// [`Backups::begin`] says that the node serves.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn start(
        config: &Config,
        home: &HomeKeeper,
        mesh: &Mesh<Message>,
        registry: &Arc<Registry>,
    ) -> Result<Backups, String> {
        if !config.backup.enabled {
            return Ok(Backups::off());
        }
        let place = Place::of(config)?;
        let shared = Arc::new(Shared {
            max_age_ms: config.backup.max_age_ms,
            require_fresh: config.backup.require_fresh,
            place: place.root.join(&place.node).display().to_string(),
            ..Shared::default()
        });
        let (orders, inbox) = sync_channel(ORDERS_MAX);
        worker::start(worker::Parts {
            place,
            node_name: config.node.name.clone(),
            data_dir: config.node.data_dir.clone(),
            home: home.clone(),
            interval: Duration::from_millis(config.backup.interval_ms),
            keep: config.backup.keep as usize,
            mesh: mesh.clone(),
            registry: Arc::clone(registry),
            shared: Arc::clone(&shared),
            inbox,
        })
        .map_err(|e| format!("cannot start the thread of the backups: {e}"))?;
        Ok(Backups {
            shared,
            orders: Some(orders),
        })
    }
}

/// Milliseconds since 1970.
fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |d| d.as_millis() as u64)
}
