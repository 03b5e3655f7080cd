//! The thread `fleet-config`, which stores the node's configuration in the backup store, so that a replacement host can
//! start from it.
//!
//! Each stored configuration has a *number*, which counts the changes. A configuration is *shared* if the nodes of a
//! fleet follow each other's changes. A node is *behind* if the store has a newer configuration that differs from its
//! own. It then stores nothing, warns, and applies the longer of the two retentions, so that an outdated file deletes
//! no data.
//!
//! The data directory records the number of the configuration that it last ran with. That file is in no backup, so a
//! restored node counts as current only if its configuration has the same content as the stored one.

pub mod record;

use std::borrow::Cow;
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_config::snapshot::Snapshot;
use ankusa_limits::Backoff;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_recovery::backup::owner;
use ankusa_ring::lock;
use ankusa_runtime::FlagFile;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::Missing;
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::retention::{Hold, RetentionHold};
use ankusa_runtime::system::Signal;

use self::record::{OBJECT, RELEASE, Record, is_shared};
use super::Fleet;
use super::place::{Place, SealedError};

/// The file in the data directory that has the number of the configuration that the node last ran with.
pub const NUMBER_FILE: &str = "configuration-number";
const TICK: Duration = Duration::from_secs(1);
/// How often an unchanged configuration is compared again, in case its object was deleted.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const RETRIES: Backoff = Backoff {
    first_ms: 200,
    max_ms: 10_000,
};
const DIFFERENCES_SHOWN_MAX: usize = 50;

/// What the `fleet-config` thread has found, for `status` and the heartbeats.
#[derive(Default)]
pub struct Service {
    retention: Arc<RetentionHold>,
    /// The number of this node's stored configuration, for its heartbeats. It is 0 unless that configuration is shared.
    pub(super) shared_number: AtomicU64,
    outdated: Mutex<Option<Problem>>,
    failure: Mutex<Option<Problem>>,
    exposed: Mutex<Option<Vec<String>>>,
    pub(super) wake: Signal,
}

#[derive(Debug, thiserror::Error)]
enum UpdateError {
    #[error(transparent)]
    Object(#[from] SealedError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("this node does not own its prefix in backup.store")]
    NotOwner,
    #[error("cannot write {NUMBER_FILE} in the data directory: {0}")]
    Number(#[from] std::io::Error),
}

impl Service {
    pub(super) fn new(retention: Arc<RetentionHold>) -> Service {
        Service {
            retention,
            ..Service::default()
        }
    }

    /// The current warnings: that this node's configuration is outdated, and that it cannot be stored.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        [&self.outdated, &self.failure]
            .into_iter()
            .filter_map(|problem| lock(problem).clone())
    }

    /// The names of the files and variables in the stored configuration, if that is encrypted with a guessable signing
    /// key.
    pub fn exposed(&self) -> Option<Vec<String>> {
        lock(&self.exposed).clone()
    }

    fn set_outdated(&self, hold: Hold, cause: String, remedy: Advice) {
        self.retention.set(hold);
        let message = format!(
            "{cause}. Meanwhile the longer retention applies, and this node's configuration is not stored."
        );
        let advice = remedy.run(
            "Only if this node's configuration is the right one, keep it with this command on its host, which discards the stored one and applies this node's retentions",
            "ankusa config keep",
        );
        let problem = Problem::warning(
            Code::ConfigurationOutdated,
            Subject::Node,
            message.clone(),
            advice,
        );
        if lock(&self.outdated).replace(problem).is_none() {
            tracing::warn!("{message}");
        }
    }

    fn set_behind(&self, stored: &Record, mut differences: Vec<String>) {
        if differences.len() > DIFFERENCES_SHOWN_MAX {
            let more = differences.drain(DIFFERENCES_SHOWN_MAX..).count();
            differences.push(format!("and {more} more"));
        }
        let remedy = match stored.snapshot.bundle {
            Some(_) => Advice::new().run(
                "On this node's host, pull the stored configuration. The command lists what it replaces, and keeps a copy",
                "sudo ankusa config pull",
            ),
            None => Advice::new().run(
                "Correct the file and its secrets, and reload",
                "ankusa reload",
            ),
        };
        let cause = format!(
            "This node differs from {stored}: {}",
            differences.join("; ")
        );
        self.set_outdated(Hold::Days(stored.snapshot.held_days()), cause, remedy);
    }
}

/// Compares and stores the configuration whenever it or a peer's changes, until the process ends.
pub(super) fn run(fleet: &Fleet) {
    let service = &fleet.configuration;
    let mut failures = 0_u32;
    fleet.wait_until_serving();
    loop {
        let config = fleet.config();
        let peers = peer_numbers(fleet);
        let is_kept = || FlagFile::KeepConfiguration.is_set(&config.node.data_dir);
        let was_kept = is_kept();
        let result = update(fleet, &config, was_kept);
        if was_kept && result.is_ok() {
            FlagFile::KeepConfiguration.take(&config.node.data_dir);
        }
        failures = if result.is_err() {
            failures.saturating_add(1)
        } else {
            0
        };
        let delay_ms = RETRIES.delay_ms(failures);
        let is_reported = delay_ms == RETRIES.max_ms && config.stores_configuration();
        *lock(&service.failure) = result.as_ref().err().filter(|_| is_reported).map(|error| {
            Problem::warning(
                Code::ConfigurationNotStored,
                Subject::Node,
                format!("A replacement may get an outdated configuration, because this one cannot be stored: {error}."),
                Advice::check("backup.store"),
            )
        });
        if result.is_err() {
            service
                .wake
                .wait(&fleet.system, Duration::from_millis(delay_ms));
            continue;
        }
        let due = fleet.system.deadline(CHECK_INTERVAL);
        loop {
            service.wake.wait(&fleet.system, TICK);
            if due.has_passed()
                || is_kept()
                || !Arc::ptr_eq(&config, &fleet.config())
                || peers != peer_numbers(fleet)
            {
                break;
            }
        }
    }
}

/// The ID and the configuration number of each other node that shares its configuration.
fn peer_numbers(fleet: &Fleet) -> Vec<(String, u64)> {
    let view = fleet.registry.view();
    let others = view.iter().filter(|(id, _)| **id != fleet.id);
    others
        .filter_map(|(id, node)| Some((id.clone(), node.heartbeat.as_ref()?.configuration?)))
        .collect()
}

/// Whether a live node has an older shared configuration than this one. That node reports the problem itself.
pub fn is_peer_behind(fleet: &Fleet) -> bool {
    let own = fleet.configuration.shared_number.load(Ordering::SeqCst);
    let live = fleet.live_nodes();
    peer_numbers(fleet)
        .iter()
        .any(|(id, number)| *number < own && live.contains(id))
}

/// Compares the node with the stored configurations, and stores its own unless it is behind. `is_kept` means that the
/// operator has run `ankusa config keep`, so the node does not count as behind.
fn update(fleet: &Fleet, config: &Config, is_kept: bool) -> Result<(), UpdateError> {
    let service = &fleet.configuration;
    let place = fleet.place();
    let snapshot = config.snapshot();
    let number_file = config.node.data_dir.join(NUMBER_FILE);
    let known = fs::read_to_string(&number_file)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(0);
    fleet.check_store(&place)?;
    let stored = match place.read_sealed::<Record>(&fleet.id, OBJECT) {
        Err(SealedError::Invalid(..)) if known > 0 || is_kept => None,
        Err(error @ SealedError::Invalid(..)) => {
            let cause =
                format!("This node cannot compare its configuration with the stored one: {error}");
            service.set_outdated(
                Hold::Everything,
                cause,
                "Check backup.signing_key and the release.".into(),
            );
            return Ok(());
        }
        stored => stored?,
    };
    let is_guessable = config.has_guessable_signing_key();
    *lock(&service.exposed) = (stored.as_ref())
        .filter(|stored| is_guessable && stored.has_current_key)
        .and_then(|stored| stored.value.snapshot.bundle.as_ref())
        .map(|bundle| Vec::from_iter(bundle.files.keys().chain(bundle.variables.keys()).cloned()));
    let own = stored.as_ref().map(|stored| &stored.value);
    let shared = match is_shared(snapshot) {
        true => Record::newest_shared(&place, &other_nodes(&place)?)?,
        false => None,
    };
    let unknown = record::unknown(known, own, shared.as_ref()).filter(|_| !is_kept);
    let differences = unknown
        .map(|newer| snapshot.differences(&newer.snapshot))
        .unwrap_or_default();
    note_missing(fleet, snapshot, unknown);
    if let Some(newer) = unknown.filter(|_| !differences.is_empty()) {
        service.set_behind(newer, differences);
        return Ok(());
    }
    // A reload may have raised a retention that takes effect only at a restart. The hold keeps the data for the new
    // retention until then.
    service.retention.set(Hold::Days(snapshot.held_days()));
    lock(&service.outdated).take();
    // A reload has changed a setting that takes effect only at a restart. A replacement that started from this
    // configuration would not find the hooks, so it is not stored.
    if !config.runtime.pending_restart.unsafe_keys.is_empty() {
        return Ok(());
    }
    let mut storable = Cow::Borrowed(snapshot);
    // IMPORTANT: with a guessable signing key, every reader of the store could decrypt the bundle, which has the
    // configuration's files and secrets. The bundle is therefore left out. If one is already stored, the stored
    // configuration is left unchanged, because a replacement may have no other copy.
    if is_guessable && config.stores_configuration() {
        if let Some(own) = own.filter(|own| own.snapshot.bundle.is_some()) {
            if own.number > known {
                fs::write(number_file, own.number.to_string())?;
            }
            return Ok(());
        }
        storable = Cow::Owned(snapshot.without_bundle());
    }
    let snapshot = &*storable;
    let number = record::next_number(snapshot, known, own, shared.as_ref());
    let is_stored = stored.is_some_and(|stored| {
        let own = &stored.value;
        stored.has_current_key
            && own.number == number
            && own.snapshot == *snapshot
            && own.release == RELEASE
    });
    if !is_stored {
        store(fleet, &place, config, snapshot, number)?;
    }
    if number != known {
        fs::write(number_file, number.to_string())?;
    }
    service.shared_number.store(
        if is_shared(snapshot) { number } else { 0 },
        Ordering::SeqCst,
    );
    Ok(())
}

/// Notes the sources and sinks that only the `newer` configuration has, for the record of the periods in which this
/// node may have missed hooks.
fn note_missing(fleet: &Fleet, own: &Snapshot, newer: Option<&Record>) {
    let mut missing = Missing::default();
    if let Some(newer) = newer {
        missing = own.missing(&newer.snapshot);
        missing.were_in_use = newer.node == *fleet.id;
        for name in &missing.sources {
            fleet
                .gaps
                .record()
                .note_existence(name.clone(), newer.at_ms);
        }
    }
    *lock(&fleet.gaps.missing) = missing;
}

fn other_nodes(place: &Place) -> Result<Vec<String>, StoreError> {
    let mut nodes = place
        .prefixes()
        .map_err(place.objects("").failed("list", ""))?;
    nodes.retain(|node| node != place.node());
    Ok(nodes)
}

fn store(
    fleet: &Fleet,
    place: &Place,
    config: &Config,
    snapshot: &Snapshot,
    number: u64,
) -> Result<(), UpdateError> {
    let owner = owner::read(&*place.folder(0, &fleet.id)).ok().flatten();
    if owner.is_none_or(|owner| Some(&owner.writer) != fleet.node.backups.shared.writer.get()) {
        return Err(UpdateError::NotOwner);
    }
    let record = Record {
        node: fleet.id.clone(),
        number,
        at_ms: fleet.system.wall_ms(),
        release: RELEASE.into(),
        address: config.admin.ip,
        snapshot: snapshot.clone(),
    };
    place.write_sealed(&fleet.id, OBJECT, &record)?;
    tracing::info!(
        with_secrets = snapshot.bundle.is_some(),
        "recorded configuration {number} in backup.store"
    );
    Ok(())
}
