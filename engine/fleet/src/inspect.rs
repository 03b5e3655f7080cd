//! Reads the fleet's objects as a starting node would, for `ankusa doctor`. Writes nothing. Blocking.

use std::io;
use std::time::{Duration, Instant};

use ankusa_backup::stores::SetupError;
use ankusa_config::Config;
use ankusa_recovery::backup::{CatalogError, SigningKey, catalog};
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::system::System;

use super::place::Place;
use super::registry::directory::Directory;
use super::{erasures, settings};

/// What [`inspect`] has found in the backup store.
pub struct Inspection {
    /// The number of nodes that the registry lists.
    pub nodes: usize,
    /// How long the listing of the heartbeats took.
    pub listing: Duration,
    /// The objects that this node cannot use.
    pub faults: Vec<String>,
}

/// Why the fleet's objects cannot be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The configuration does not give a usable backup store and signing key.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// A request for the shared objects failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The backups of another node cannot be listed or read.
    #[error("cannot read the backups of the other nodes: {0}")]
    Backups(#[from] io::Error),
}

/// Verifies the settings log, the erasures and the objects of each node. An unusable one is a fault in the result.
pub fn inspect(config: &Config) -> Result<Inspection, InspectError> {
    let place = Place::open(&System::REAL, config)?;
    let (directory, mut faults) = (Directory::of(&place), Vec::new());
    faults.extend(
        settings::verify(&place)
            .err()
            .map(|error| error.to_string()),
    );
    faults.extend(
        erasures::verify(&place)
            .err()
            .map(|error| error.to_string()),
    );
    // Those requests have opened the connection, so its setup is not measured.
    let began = Instant::now();
    let (nodes, listing) = (directory.list()?, began.elapsed());
    for (id, names) in &nodes {
        for (what, why) in directory.verify(id, names)? {
            faults.push(format!("the {what} of node {id} cannot be used: {why}"));
        }
    }
    let nodes = nodes.len();
    Ok(Inspection {
        nodes,
        listing,
        faults,
    })
}

/// The other nodes whose newest backup is signed with `key`.
pub fn peers_signed_with(config: &Config, key: &SigningKey) -> Result<Vec<String>, InspectError> {
    let (place, mut peers) = (Place::open(&System::REAL, config)?, Vec::new());
    for id in place
        .prefixes()?
        .into_iter()
        .filter(|id| id != place.node())
    {
        let folder = place.folder(0, &id);
        let newest = catalog::numbers(&*folder)?.first().copied();
        match newest.map(|number| catalog::read(&*folder, key, number)) {
            Some(Ok(_)) => peers.push(id),
            Some(Err(CatalogError::Io { source, .. })) => return Err(source.into()),
            _ => {}
        }
    }
    Ok(peers)
}

/// The nodes that an operator has retired, and that have not started since.
pub fn retired(place: &Place) -> Result<Vec<String>, StoreError> {
    let directory = Directory::of(place);
    let mut found = Vec::new();
    for (id, names) in directory.list()? {
        if let Some(&number) = names.retirements.last()
            && let Some(Ok(retirement)) = directory.retirement(&id, number)?
            && !retirement.is_automatic
            && !names.has_beat_after(retirement.heartbeat)
        {
            found.push(id);
        }
    }
    Ok(found)
}
